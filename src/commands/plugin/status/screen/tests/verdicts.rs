//! What makes a cluster count as healthy, progressing or unhealthy.

use super::*;

#[test]
fn a_status_without_a_leading_controller_is_unhealthy() {
    let shown = overview(
        healthy(),
        Vec::new(),
        Vec::new(),
        Leadership::Vacant { last_renewal: Some(NOW - Duration::from_secs(300)) },
    );
    let text = screen(&shown, NOW);
    assert_eq!((shown.verdict, shown.reason.as_str()), (Verdict::Unhealthy, "EtcdOperatorNotLed"));
    assert!(text.contains("no controller has renewed its Lease for 5m,"), "{text}");
    assert!(text.contains("See EtcdOperatorNotLed in docs/runbooks/alerts.md"), "{text}");
}

#[test]
fn the_verdict_follows_the_worst_part_of_the_status() {
    let ready = |status: &str| condition("Ready", status, "x", "");
    for (what, changes, expected) in [
        (
            "a spec change that is not reconciled yet",
            json!({"observedGeneration": 1}),
            Verdict::Progressing,
        ),
        (
            "a block outranks an older generation",
            json!({"observedGeneration": 1, "reason": "MemberDown"}),
            Verdict::Unhealthy,
        ),
        (
            "paused",
            json!({"reason": "Unpause", "conditions": [ready("False")]}),
            Verdict::Progressing,
        ),
        (
            "a check that has passed",
            json!({
                "kubeadm": {"phase": "Checked"},
                "conditions": [condition("Available", "True", "x", ""), ready("False")],
            }),
            Verdict::Healthy,
        ),
        (
            "a check that has passed, of an etcd that no longer responds",
            json!({
                "kubeadm": {"phase": "Checked"},
                "conditions": [condition("Available", "Unknown", "x", ""), ready("False")],
            }),
            Verdict::Unhealthy,
        ),
        ("another namespace", json!({"reason": "WrongNamespace"}), Verdict::Unhealthy),
        (
            "no quorum",
            json!({
                "conditions": [condition("Available", "False", "NoQuorum", ""), ready("False")],
            }),
            Verdict::Unhealthy,
        ),
        (
            "unknown availability",
            json!({"conditions": [condition("Available", "Unknown", "x", ""), ready("False")]}),
            Verdict::Unhealthy,
        ),
        (
            "a cluster that is being created",
            json!({
                "phase": "Creating",
                "conditions": [condition("Available", "Unknown", "x", ""), ready("False")],
            }),
            Verdict::Progressing,
        ),
    ] {
        assert_eq!(
            overview(changed(healthy(), changes), Vec::new(), Vec::new(), Leadership::Held).verdict,
            expected,
            "{what}"
        );
    }
}

#[test]
fn a_cluster_is_not_healthy_while_a_member_has_no_agent() {
    let recording = |n| {
        let mut member = member(n, NOW, json!(null));
        member["spec"]["recordings"] =
            json!([{"name": "default", "windowSeconds": 600, "clusterUID": "u"}]);
        member
    };
    let members = vec![recording(1), recording(2)];
    let backups = vec![backup("default", verified())];
    let mut observed = observed(healthy(), members, backups, Leadership::Held);
    let running = |node| agent(node, "Running", "True");
    let starting = |node| agent(node, "Pending", "False");
    for (pods, headline) in [
        (vec![running("cp1"), running("cp2")], "Healthy\n"),
        (vec![running("cp1")], "UNHEALTHY\n  AgentSilent"),
        (vec![starting("cp1"), starting("cp2")], "Progressing\n  AgentSilent"),
        (vec![running("cp3")], "UNHEALTHY\n  AgentSilent"),
    ] {
        observed.agents = Agents(Ok(pods));
        let text = screen(&observed.overview(), NOW);
        assert!(text.starts_with(&format!("kube-system/kube-etcd: {headline}")), "{text}");
    }

    observed.agents = Agents(Err("pods is forbidden".into()));
    let text = screen(&observed.overview(), NOW);
    assert!(text.starts_with("kube-system/kube-etcd: Healthy, with warnings"), "{text}");
    assert!(text.contains("unknown whether each member has an agent"), "{text}");
}
