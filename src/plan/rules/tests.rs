use super::*;
use Rule::*;

fn applied(scope: Scope) -> Vec<Rule> {
    RULES.iter().filter(|(_, when)| when.holds(scope)).map(|(rule, _)| *rule).collect()
}

const LEADER: Scope = Scope { is_leader: true, is_paused: false, is_managed: true };

#[test]
fn the_leader_tries_the_rules_in_this_order() {
    assert_eq!(
        applied(LEADER),
        [
            Deletion,
            Duplicate,
            Alarm,
            Kubeadm,
            Recovery,
            Progress,
            Certificates,
            Standalone,
            Lineage,
            DeletedRestore,
            MemberObjects,
            DataLoss,
            AddressLoss,
            Settings,
            Pods,
            Learners,
            Relays,
            NextStep
        ]
    );
}

#[test]
fn a_paused_or_unmanaged_cluster_still_gets_its_certificates_and_status() {
    for scope in [Scope { is_paused: true, ..LEADER }, Scope { is_managed: false, ..LEADER }] {
        assert_eq!(
            applied(scope),
            [Deletion, Duplicate, Alarm, Kubeadm, Recovery, Progress, Certificates, NextStep]
        );
    }
}

#[test]
fn another_replica_repairs_alarms_and_then_stands_by() {
    assert!(
        applied(Scope { is_leader: false, ..LEADER })
            .starts_with(&[Duplicate, Alarm, Kubeadm, Standby])
    );
}
