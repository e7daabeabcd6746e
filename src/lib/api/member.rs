//! EtcdMember: the contract between the controller (spec) and the agent of one node (status).

mod backup;
mod boot;
mod ca_keys;
mod ca_rotation;
mod keeper;
mod kubeadm;
mod preflight;
mod seat;
mod spec;
mod status;

pub use backup::{
    BackupFile, BackupReport, BackupRequest, BackupTaken, DrillReport, DrillRequest, RemoteBackup,
    RemoteChain, RestoreReport, RestoreRequest, RestoreStep, SnapshotStatus,
};
pub use boot::{BootDrain, BootDrainStep, BootSpec, BootStatus};
pub use ca_keys::{CaKeysSpec, CaKeysStatus, EncryptedKey, KeyRequest};
pub use ca_rotation::{
    ApiServerProcess, ApiServerRestart, CaProof, CaRotationReport, CaRotationRequest,
};
pub use etcd_operator_types::Run as RunSpec;
pub use keeper::{HandOverStatus, KeeperHandOverStep, KeeperStatus, ORDER_REJECTED};
pub use kubeadm::{ClientRequest, KubeadmSpec, KubeadmStatus, ManifestStatus};
pub use preflight::{Check, PreflightSpec, PreflightStatus};
pub use seat::{OrderSpec, Pod, RestartSpec, RollOut, Seat, Settings};
pub use spec::{Certificates, ENTRIES, EtcdMember, EtcdMemberSpec, Role, boot_name, lists_url};
pub use status::{
    ApiServerStatus, CertificatesInUse, ClientCount, Csr, DataSize, EtcdMemberStatus, OwnCount,
    PodStatus, ProofStatus, TopConsumer, TrustStatus,
};

pub use crate::serde_helpers::is_zero;
