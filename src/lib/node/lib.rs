//! The files on a node, and the rules about them that the agent, the keeper, the relay, the
//! controller and the `recover` command share. Nothing here talks to Kubernetes.

pub mod binary;
pub mod boot;
pub mod ca;
pub mod ca_keys;
pub mod changes;
pub mod clock;
pub mod contract;
pub mod control_plane;
pub mod disk;
pub mod files;
pub mod host;
pub mod identity;
pub mod kubeadm;
pub mod order;
pub mod peers;
pub mod proc;
pub mod quorum;
pub mod recover;
pub mod relay;
pub mod render;
pub mod sockets;
pub mod state_file;
pub mod systemd;

/// The default size limit of the archive, in bytes. It holds several full databases, since etcd's
/// quota is 2 to 8 GiB.
pub const ARCHIVE_LIMIT: u64 = 32 << 30;
