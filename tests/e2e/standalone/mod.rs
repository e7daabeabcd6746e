//! EtcdClusters that are not the datastore.

mod killed_container;
mod lifecycle;
mod node_pressure;
