//! The flags that several of the commands share, and the consent that they give.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_backup::Address;
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::location::{AddressParser, BucketCaFlag};
use etcd_operator_plan::sources::Consent;

/// The promise that the other members stay off.
#[derive(Args)]
pub(super) struct GoneFlag {
    /// Address of another node of the cluster that is powered off, has lost its disk, or was fenced
    /// with `recover retire` (comma-separated or repeated).
    ///
    /// Every other member must be listed. A powered-off node must not start where it cannot reach
    /// this node, because two such nodes would form the old cluster again.
    #[arg(long = "gone", value_name = "ADDRESS", value_delimiter = ',')]
    pub(super) gone: Vec<String>,
}

/// What the other members have.
#[derive(Args)]
pub(super) struct ComparisonFlags {
    /// Report (`recover inspect -o json`) from another node that still has data; repeat for each.
    /// This node must have the most recent data.
    #[arg(long = "report", value_name = "FILE")]
    pub(super) reports: Vec<PathBuf>,
    /// Continue although acknowledged writes may be missing from this node's data.
    #[arg(long)]
    may_lose_writes: bool,
}

impl ComparisonFlags {
    pub(super) fn consent(&self) -> Option<Consent> {
        self.may_lose_writes.then_some(Consent::MayLoseWrites)
    }
}

/// What a salvage may use, and what it may yield.
#[derive(Args)]
pub(super) struct SalvageFlags {
    /// A backup, or the directory of a continuous one, in addition to those on this node: a path,
    /// or a URL such as s3://BUCKET/PREFIX. Repeat for each.
    #[arg(long = "backup", value_name = "FILE|DIR|URL", value_parser = AddressParser)]
    pub(super) backups: Vec<Address>,
    #[command(flatten)]
    pub(super) identity: IdentityFlag,
    #[command(flatten)]
    pub(super) bucket_ca: BucketCaFlag,
    /// Continue although the result is partial.
    #[arg(long)]
    accept_partial: bool,
}

impl SalvageFlags {
    pub(super) fn consent(&self) -> Option<Consent> {
        self.accept_partial.then_some(Consent::AcceptPartial)
    }
}
