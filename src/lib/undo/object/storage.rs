//! Claims, volumes and volume snapshots. Their data is outside of etcd, so an object that comes back
//! carelessly has the old name and other data.

use etcd_operator_types::json::{items, text};
use serde_json::Value;

use super::{CLAIM, Object, STATEFUL_SET, VOLUME, is_terminating};
use crate::resource::encode;

const SNAPSHOT_GROUPS: [&str; 2] = ["snapshot.storage.k8s.io", "groupsnapshot.storage.k8s.io"];

impl Object {
    /// Whether it must wait for one of these objects: a claim for its volume, and a StatefulSet for a
    /// claim that its controller would otherwise create empty.
    pub fn must_follow<'a>(&self, mut others: impl Iterator<Item = &'a Self>) -> bool {
        match self.volume() {
            Some((name, _)) => others.any(|other| other.is(VOLUME) && other.name() == name),
            None => self.is(STATEFUL_SET) && others.any(|other| other.is_claim_of(self)),
        }
    }

    /// A StatefulSet's claims are named `TEMPLATE-SET-ORDINAL`.
    fn is_claim_of(&self, set: &Self) -> bool {
        let is_from = |template: &Value| {
            let start = format!("{}-{}-", text(template, "/metadata/name"), set.name());
            self.name().strip_prefix(&start).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        };
        self.is(CLAIM)
            && self.namespace() == set.namespace()
            && items(&set.value, "/spec/volumeClaimTemplates").iter().any(is_from)
    }

    /// Why a snapshot of volumes, or its content, cannot come back. If its source is a volume, the
    /// storage would take a new snapshot. A content that was bound is never bound to another object.
    pub(super) fn why_volume_snapshot_is_lost(&self) -> Option<String> {
        let kind = &self.resource.kind;
        if !SNAPSHOT_GROUPS.contains(&self.resource.group.as_str()) || kind.ends_with("Class") {
            return None;
        }
        let why = "created again, it would not have its old data";
        if kind.ends_with("Content") {
            let pointers = [
                "/status/snapshotHandle",
                "/status/volumeGroupSnapshotHandle",
                "/spec/source/snapshotHandle",
            ];
            let handle = pointers
                .into_iter()
                .map(|pointer| self.text(pointer))
                .find(|handle| !handle.is_empty());
            return Some(match handle {
                Some(handle) => format!(
                    "{why}. If the storage still has {handle}, import that as a pre-provisioned snapshot"
                ),
                None => why.into(),
            });
        }
        Some(match self.text(&format!("/status/bound{kind}ContentName")) {
            "" => why.into(),
            content => format!(
                "{why}. If {kind}Content {content} was retained, import the handle in its status as a \
                 pre-provisioned snapshot"
            ),
        })
    }

    /// The name and the path of the volume to which a claim was bound.
    #[must_use]
    pub fn volume(&self) -> Option<(&str, String)> {
        let name = Some(self.text("/spec/volumeName"))
            .filter(|name| self.is(CLAIM) && !name.is_empty())?;
        Some((name, format!("/api/v1/persistentvolumes/{}", encode(name))))
    }

    /// Whether this claim may be bound to the volume again: the volume is not being deleted, and
    /// its `claimRef` names this claim or none.
    #[must_use]
    pub fn may_have(&self, volume: &Value) -> bool {
        let field = |name: &str| text(volume, &format!("/spec/claimRef/{name}"));
        let is_reserved = field("uid").is_empty()
            && [field("namespace"), field("name")] == [self.namespace(), self.name()];
        !is_terminating(volume)
            && (field("uid") == self.uid() || is_reserved || field("name").is_empty())
    }
}

/// Whether a volume's data is deleted once its claim is gone.
#[must_use]
pub fn is_deleted_with_claim(volume: &Value) -> bool {
    ["Delete", "Recycle"].contains(&text(volume, "/spec/persistentVolumeReclaimPolicy"))
}
