//! EtcdClusters that are not the datastore.

mod lifecycle;
mod node_pressure;
