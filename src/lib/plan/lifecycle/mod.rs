//! The life cycle of an EtcdCluster and its EtcdMembers, apart from changes to etcd itself.

pub mod api_server_restart;
pub mod ca_keys;
pub mod ca_rotation;
pub mod certificates;
pub mod deletion;
pub mod leadership;
pub mod member_sync;
pub mod ownership;
pub mod preflight;
pub mod recovery;
pub mod replicas;
pub mod standalone;
