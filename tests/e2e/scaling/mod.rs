//! Scaling, and replacement of lost members.

mod failover;
mod scale_and_replace;
