//! Advice for a member whose data is damaged or gone, in the commands of whatever starts its etcd.
//!
//! While the other members serve, the member is replaced, which loses nothing. A salvage may lose
//! writes, so it is the first advice only for a member that is alone.

use super::{Answer, FIX, Facts, Listing, MANUAL, Node, QUORUM_LOST, Starter, identity};
use crate::base::quorum::may_be_down;

pub(super) const SALVAGE: &str = "docs/damaged-data.md";

fn how_to_stop(node: &Node) -> String {
    // Moving the manifest may not be enough, so the advice adds `kill`. A kubelet that has not
    // reached the API since its start stops no pod.
    let kill = node.process.map(|id| format!(" and run `kill {id}`")).unwrap_or_default();
    match &node.starter {
        Starter::Kubeadm => {
            format!("move /etc/kubernetes/manifests/etcd.yaml out of its directory{kill}")
        }
        Starter::Kubelet(manifest) => format!("move {manifest} out of its directory{kill}"),
        Starter::Unit(unit) => format!("run `systemctl stop {unit}`"),
        Starter::Keeper { .. } | Starter::Other => "stop its container or its service".into(),
    }
}

pub(super) fn how_to_start(node: &Node) -> String {
    match &node.starter {
        Starter::Kubeadm | Starter::Kubelet(_) => "let the kubelet start etcd".into(),
        Starter::Unit(unit) => format!("run `systemctl start {unit}`"),
        Starter::Keeper { .. } | Starter::Other => "start etcd".into(),
    }
}

/// Whether the other members serve without this one.
pub(super) fn others_serve(facts: &Facts, node: &Node) -> bool {
    let listed = facts.listed();
    // A linearizable member list proves that there is a quorum now, but that quorum may need this
    // member. `may_be_down` checks that the others would still form one if it were stopped.
    facts.listing == Listing::Linearizable
        && node.member.is_none_or(|own| may_be_down(&listed, own))
}

pub(super) fn how_to_replace(facts: &Facts, node: &Node) -> String {
    match &node.starter {
        Starter::Keeper { .. } if others_serve(facts, node) => {
            "the operator replaces the member; see `kubectl etcd status`".into()
        }
        Starter::Keeper { recover, others } if others.is_empty() => {
            format!(
                "run `{recover}`, which shows what can be recovered, and asks; see {QUORUM_LOST}"
            )
        }
        Starter::Keeper { recover, others } => format!(
            "do not recover here while another node has its data: run this command on {}. Only if no \
             node has any, run `{recover}` here; see {QUORUM_LOST}. If this node was reset and the \
             API works, join it again",
            others.join(", ")
        ),
        _ if others_serve(facts, node) => format!(
            "replace the member, because the others serve and have the data: see \
             {MANUAL}#replacing-a-member"
        ),
        _ => format!(
            "keep the data, and run this command on the other machines. If they have a quorum, see \
             {MANUAL}#replacing-a-member, and otherwise {MANUAL}#a-lost-quorum"
        ),
    }
}

/// Whether the files say that there is no other member, and no other etcd contradicts them.
fn is_alone(facts: &Facts, node: &Node) -> bool {
    let is_other = |contact: &super::Contact| {
        matches!(contact.answer, Answer::Etcd(_))
            && identity::sign_of_split(facts, contact).is_some()
    };
    node.stored_members.max(facts.members.len()) == 1 && !facts.contacts.iter().any(is_other)
}

/// Whether `--fix` can salvage this etcd: kubeadm's only member, with its log in its data directory.
pub(super) fn can_salvage(facts: &Facts, node: &Node) -> bool {
    is_alone(facts, node) && node.starter == Starter::Kubeadm && node.wal_dir.is_none()
}

/// The way back from damaged data. Each start of etcd overwrites more of it, so stopping it comes first.
pub(super) fn how_to_repair_data(facts: &Facts, node: &Node) -> String {
    match &node.starter {
        Starter::Keeper { recover, others } => {
            // Killing etcd is enough. Its keeper (the operator's supervisor of etcd) checks the
            // database before it starts etcd again.
            let stop = node.process.map(|id| format!("stop this etcd with `kill {id}`; then "));
            let next = if others_serve(facts, node) {
                how_to_replace(facts, node)
            } else {
                how_to_recover(recover, others)
            };
            stop.unwrap_or_default() + &next
        }
        _ if can_salvage(facts, node) => {
            format!("{FIX} at once, because each start of etcd destroys more; see {SALVAGE}")
        }
        _ if others_serve(facts, node) => {
            format!("{}, and {}", how_to_stop(node), how_to_replace(facts, node))
        }
        _ if is_alone(facts, node) => how_to_salvage_by_hand(node),
        _ => format!(
            "{} at once, because each start of etcd destroys more. Then run this command on the \
             other machines. If they have a quorum, see {MANUAL}#replacing-a-member; if all are \
             damaged or gone, {SALVAGE}#any-other-etcd",
            how_to_stop(node)
        ),
    }
}

fn how_to_recover(recover: &str, others: &[String]) -> String {
    if others.is_empty() {
        return format!("run `{recover}`; see {SALVAGE}");
    }
    format!(
        "start the other members ({}), which then replace this one. Only if they are damaged or gone \
         too, run `{recover}`, which shows what can be recovered, and asks; see \
         {QUORUM_LOST}",
        others.join(", ")
    )
}

fn how_to_salvage_by_hand(node: &Node) -> String {
    let dir = &node.data_dir;
    let name = &node.member_name;
    let peers = &node.configured_peer_urls;
    let cluster = Vec::from_iter(peers.iter().map(|url| format!("{name}={url}"))).join(",");
    let wal_dir = node.wal_dir.as_ref();
    let wal_flag = wal_dir.map(|wal| format!(" --wal-dir {wal}")).unwrap_or_default();
    let move_wal = wal_dir.map(|wal| format!(" && mv {wal} {wal}.damaged")).unwrap_or_default();
    let new_wal = wal_dir.map(|wal| format!(" {wal}")).unwrap_or_default();
    // The restore ends its command line, because it exits with 3 if the data has an alarm.
    format!(
        "{} at once, because each start of etcd destroys more. Run `etcd-operator snapshot salvage \
         {dir} {dir}/salvaged.db{wal_flag}`, and read its verdict. Then run `mv {dir}/member \
         {dir}/member.damaged{move_wal} && etcd-operator snapshot restore {dir}/salvaged.db \
         {dir}/restored --{wal_flag} --name {name} --initial-cluster {cluster} \
         --initial-advertise-peer-urls {}`, and `chown -R --reference {dir}/member.damaged \
         {dir}/restored{new_wal} && mv {dir}/restored/member {dir}/`. Then {}, and restart its \
         clients. See {SALVAGE}",
        how_to_stop(node),
        peers.join(","),
        how_to_start(node)
    )
}
