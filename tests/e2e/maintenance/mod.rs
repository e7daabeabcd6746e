//! Node drains, defragmentation, the quota, and the operator at rest.

mod drain_node;
mod idle;
mod quota;
