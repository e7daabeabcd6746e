//! What agents and keepers report that they cannot do, for the EtcdCluster's status.

use etcd_operator_api::EtcdMember;

use super::observe::View;

/// One entry for each refusal. A node that is gone reports nothing any more.
pub(crate) fn all(view: &View) -> Vec<String> {
    view.members.iter().filter(|member| !member.spec.node_gone).flat_map(of).collect()
}

fn of(member: &EtcdMember) -> Vec<String> {
    let Some(status) = &member.status else { return Vec::new() };
    let node = &member.spec.node_name;
    let agent = (!status.problem.is_empty())
        .then(|| format!("agent on {node}: {}: {}", status.problem, status.problem_message));
    let keeper = status
        .keeper
        .as_ref()
        .and_then(|keeper| keeper.refusal())
        .map(|why| format!("keeper on {node}: {why}"));
    [agent, duplicate_of(member), keeper].into_iter().flatten().collect()
}

fn duplicate_of(member: &EtcdMember) -> Option<String> {
    let status = member.status.as_ref().filter(|status| !status.duplicate_manifest.is_empty())?;
    Some(format!("agent on {}: {}", member.spec.node_name, status.duplicate_manifest))
}

/// A rollout would hang on a node where the kubelet can start the old pod from a copy of its manifest.
pub(crate) fn duplicate_manifest(view: &View) -> Option<String> {
    view.seats().into_iter().find_map(duplicate_of)
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::{KeeperStatus, ORDER_REJECTED, Role};
    use serde_json::json;

    use super::*;
    use crate::members;
    use crate::structure::tests::view;

    #[test]
    fn refusals_of_agents_and_keepers_are_named_with_their_node() {
        let member = |node: &str, problem: &str, phase: &str, message: &str| {
            let mut member = EtcdMember::new(node, members::blank("c", node, Role::Member, 1));
            let keeper = KeeperStatus {
                phase: phase.into(),
                reason: "Why".into(),
                message: message.into(),
                ..Default::default()
            };
            let status = json!({"problem": problem, "problemMessage": "bad PEM", "keeper": keeper});
            member.status = Some(serde_json::from_value(status).unwrap());
            member
        };
        let mut view = view(Vec::new());
        view.members = vec![
            member("cp1", "InvalidSpec", "Running", ""),
            member("cp2", "", "Refused", "no data"),
            member("cp3", "", "Running", &format!("{ORDER_REJECTED}: torn")),
            member("cp4", "", "Waiting", "for its turn"),
            member("cp5", "DiskMissing", "Refused", ""),
        ];
        view.members[4].spec.node_gone = true;
        let expected = [
            "agent on cp1: InvalidSpec: bad PEM",
            "keeper on cp2: Why: no data",
            "keeper on cp3: desired state rejected: torn",
        ];
        assert_eq!(all(&view), expected);
    }
}
