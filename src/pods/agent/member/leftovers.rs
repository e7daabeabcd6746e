//! Measures what the operator has written on a node and will never remove: `status.leftoverGiB`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_node::contract::Paths;

use super::data_size::size;
use crate::context::MemberContext;

/// Only a new backup prunes a directory. An agent cannot read EtcdBackups, so a directory counts as
/// abandoned once it has had no backup for longer than the interval of a monthly schedule.
const ABANDONED_AFTER: Duration = Duration::from_secs(32 * 86_400);
/// The directory that only a continuous backup has.
const SEGMENTS: &str = "history";

/// The size in GiB, rounded down. `None` means unreadable, not empty.
pub(crate) fn gib(context: &MemberContext) -> Option<i64> {
    let paths = context.paths();
    let current = context.active_seat().map(|seat| paths.member_files(&seat.order.member_name));
    let mut all = directories(&paths.data);
    all.retain(|dir| Some(dir) != current.as_ref());
    all.extend([paths.moved_archive(), paths.snapshots()]);
    all.extend(directories(&paths.backups()).into_iter().filter(|dir| !is_pruned(context, dir)));
    all.extend(of_deleted_clusters(context));
    let bytes = all.iter().map(|dir| size(dir)).sum::<std::io::Result<u64>>().ok()?;
    i64::try_from(bytes >> 30).ok()
}

fn directories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Whether a recorder or a schedule still limits a directory of backups.
fn is_pruned(context: &MemberContext, dir: &Path) -> bool {
    if context.member.spec.recordings.iter().any(|request| dir.ends_with(&request.name)) {
        return true;
    }
    let modified = fs::metadata(dir).and_then(|metadata| metadata.modified()).ok();
    let idle = modified.and_then(|time| time.elapsed().ok());
    context.active_seat().is_some()
        && !dir.join(SEGMENTS).exists()
        && idle.is_none_or(|idle| idle < ABANDONED_AFTER)
}

/// A deleted cluster has no EtcdMember that could report its directories. Only the first of the
/// remaining clusters reports them, so that they are counted once.
fn of_deleted_clusters(context: &MemberContext) -> Vec<PathBuf> {
    let managed = context.agent.managed.borrow().clone();
    if managed.first().is_none_or(|first| first != context.cluster()) {
        return Vec::new();
    }
    let deleted = context.args().clusters().into_iter().filter(|name| !managed.contains(name));
    let of_cluster = |Paths { dir, data, .. }| {
        let outside = (!data.starts_with(&dir)).then_some(data);
        [Some(dir), outside]
    };
    let all = deleted.map(|name| context.args().paths(&name));
    // kubeadm's data directory is never a leftover as a whole.
    all.filter(|paths| !paths.kubeadm_flag().exists()).flat_map(of_cluster).flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use etcd_operator_api::member::{EtcdMember, Role};
    use serde_json::json;

    use super::*;
    use crate::testing;

    /// Each file has its own power of two, so the sum tells which were counted.
    #[test]
    fn all_that_nothing_prunes_is_counted_and_nothing_that_is_in_use() {
        let root = tempfile::tempdir().unwrap();
        let (mut member, args) = (testing::member(), testing::args(root.path()));
        let recording = json!({"name": "recorded", "clusterUID": "a", "windowSeconds": 600});
        member.spec.recordings = vec![serde_json::from_value(recording).unwrap()];
        let (paths, deleted) = (args.paths(&member.spec.cluster_name), args.paths("deleted"));
        let backups = |name: &str| paths.backups().join(name);
        let left = [
            paths.data.join("an-earlier-member"),
            paths.archive(),
            paths.moved_archive(),
            paths.snapshots(),
            backups("stopped/history"),
            backups("abandoned"),
            deleted.archive(),
            deleted.backups(),
        ];
        let own = paths.member(&member.spec.seat.as_ref().unwrap().order.member_name);
        let used =
            [own, backups("nightly"), backups("recorded/history"), args.paths("other").bin()];
        for (power, dir) in left.iter().chain(&used).enumerate() {
            fs::create_dir_all(dir).unwrap();
            fs::File::create(dir.join("sparse")).unwrap().set_len(1 << (30 + power)).unwrap();
        }
        let long_ago = SystemTime::now() - 2 * ABANDONED_AFTER;
        fs::File::open(backups("abandoned")).unwrap().set_modified(long_ago).unwrap();

        let measure = |member: &EtcdMember| {
            let context = testing::context(args.clone(), member.clone());
            let managed = [member.spec.cluster_name.clone(), "other".into()];
            context.agent.managed.send_replace(managed.into());
            gib(&context).unwrap()
        };
        assert_eq!(measure(&member), 0b0000_1111_1111);
        (member.spec.role, member.spec.recordings) = (Role::Candidate, Vec::new());
        assert_eq!(measure(&member), 0b0111_1111_1111);
    }
}
