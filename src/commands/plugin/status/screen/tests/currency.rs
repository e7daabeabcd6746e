//! Old reports, and what a current one says about restarts and timers.

use super::*;
use crate::report::Delay;

fn with(status: Value) -> Observed {
    let backups = vec![backup("nightly", verified())];
    observed(status, vec![member(1, NOW, json!(null))], backups, Leadership::Held)
}

fn restarting() -> Value {
    let message = "Waiting for etcd to restart on cp1";
    let overdue = (NOW + Duration::from_secs(245)).to_string();
    let mut status = changed(
        healthy(),
        json!({
            "reason": "MemberRestart",
            "message": message,
            "deadline": {"time": overdue, "next": "reporting the restart of cp1-1 as overdue"},
            "conditions": [
                condition("Available", "True", "QuorumHealthy", ""),
                condition("Degraded", "False", "AsExpected", ""),
                condition("Ready", "False", "MemberRestart", message),
            ],
        }),
    );
    let down = json!({"healthy": false, "restartDeadline": overdue, "lastTransitionTime": NOW.to_string()});
    status["memberStates"][0] = changed(status["memberStates"][0].clone(), down);
    status
}

#[test]
fn an_old_report_is_never_healthy_and_shows_its_age() {
    for (status, delay, headline) in [
        (healthy(), Delay::NewLeader, "Progressing\n  StatusStale: a controller has taken over"),
        (healthy(), Delay::Late, "Progressing\n  StatusStale"),
        (healthy(), Delay::Overdue, "UNHEALTHY\n  StatusStale"),
        (restarting(), Delay::Late, "Progressing\n  MemberRestart"),
        (restarting(), Delay::Overdue, "UNHEALTHY\n  StatusStale"),
        (
            changed(healthy(), json!({"reason": "MemberDown"})),
            Delay::Late,
            "UNHEALTHY\n  MemberDown",
        ),
    ] {
        let mut observed = with(status);
        observed.report.time = Some(NOW - Duration::from_secs(45));
        observed.report.delay = Some(delay);
        assert_shows(&observed, &[headline, "The last report is 45s old"]);
        assert_eq!(observed.overview().deadline, None);
    }
}

#[test]
fn a_member_whose_node_is_gone_is_not_healthy_even_if_its_agents_pod_is_ready() {
    let mut observed = with(healthy());
    observed.nodes.0.insert("cp1".into(), None);
    let headline = "UNHEALTHY\n  AgentSilent: no agent is running on cp1: its Node was deleted";
    assert_shows(&observed, &[headline, "2 of 3 members ready", "tolerates no further failure"]);
}

#[test]
fn a_restart_is_no_fault_and_shows_the_time_left() {
    let observed = with(restarting());
    let left = "  4m05s left, then: reporting the restart of cp1-1 as overdue\n";
    assert_shows(&observed, &["kube-etcd: Progressing\n", left, "restarting for 0s\n"]);
    assert!(!screen(&observed.overview(), NOW).contains("UNHEALTHY"));
}

#[test]
fn members_are_not_shown_as_current_while_etcd_cannot_be_read() {
    let conditions = [condition("Available", "Unknown", "EtcdUnreachable", "no answer")];
    let status = changed(healthy(), json!({"reason": "EtcdUnreachable", "conditions": conditions}));
    let members =
        "The controller cannot read etcd. When etcd last responded:\n3 of 3 members ready";
    assert_shows(&with(status), &["UNHEALTHY\n  EtcdUnreachable", members]);
}
