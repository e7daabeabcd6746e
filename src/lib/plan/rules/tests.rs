use super::*;
use Rule::*;

fn applied(scope: Scope) -> Vec<Rule> {
    RULES.iter().filter(|(_, when)| when.holds(scope)).map(|(rule, _)| *rule).collect()
}

const LEADER: Scope = Scope { is_leader: true, is_paused: false, is_managed: true };

#[test]
fn the_leader_tries_every_rule_once_and_changes_etcd_last() {
    let rules = applied(LEADER);
    for (rule, _) in RULES {
        let count = rules.iter().filter(|other| **other == rule).count();
        assert_eq!(count, usize::from(rule != Standby), "{rule:?}");
    }
    // `NextStep` always ends the reconcile, so a rule after it would never run.
    assert_eq!(rules.last(), Some(&NextStep));
}

#[test]
fn a_paused_or_unmanaged_cluster_still_gets_its_certificates_and_status() {
    for scope in [Scope { is_paused: true, ..LEADER }, Scope { is_managed: false, ..LEADER }] {
        assert_eq!(
            applied(scope),
            [Deletion, Duplicate, Alarm, Kubeadm, Recovery, Certificates, CaKeys, NextStep]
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
