//! The checks before an adoption, and the end of a release.

use super::*;

fn unreachable(o: &mut Observed, cause: Unreachable) {
    o.etcd = Etcd::Unknown { cause, why: "no answer".into() };
}

#[test]
fn a_check_seats_nobody() {
    let mut o = untouched(3);
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
    kubeadm(&mut o).goal = Goal::Check;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn the_preflight_refuses_members_that_do_not_match_the_nodes() {
    let mut o = untouched(3);
    foreign_member(&mut o);
    holds(&o, HoldReason::AdoptionRefused, "runs on no control-plane node");
    let mut o = untouched(3);
    members(&mut o).pop();
    holds(&o, HoldReason::AdoptionRefused, "does not list the member of cp3");
    let mut o = untouched(3);
    kubeadm(&mut o).nodes[1].image = "etcd:3.6".into();
    holds(&o, HoldReason::AdoptionRefused, "different images");
    o.etcd = Etcd::Unknown { cause: Unreachable::Certificate, why: String::new() };
    waits(&o, WaitFor::ClientCertificate);
}

#[test]
fn a_release_does_not_end_while_a_node_without_a_seat_is_adopted() {
    let mut o = adopted();
    kubeadm(&mut o).goal = Goal::Release;
    o.seats.clear();
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
    kubeadm(&mut o).nodes[..2].iter_mut().for_each(|node| node.custody = PREPARED);
    members(&mut o).pop();
    holds(&o, HoldReason::AdoptionRefused, "cp3 has the operator's pods");
}

#[test]
fn the_preflight_waits_for_all_agents_and_for_healthy_voters() {
    let mut o = untouched(3);
    kubeadm(&mut o).nodes[2].custody = Custody::Unknown;
    waits(&o, WaitFor::Agents);
    let mut o = untouched(3);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    waits(&o, WaitFor::VotersHealthy);
    let mut o = untouched(3);
    member(&mut o, 3).is_learner = true;
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn an_unsupported_manifest_is_reported_even_if_etcd_is_unreachable() {
    let mut o = untouched(3);
    kubeadm(&mut o).nodes[1].custody = unsupported(false);
    holds(&o, HoldReason::AdoptionRefused, "on cp2, the manifest has two containers");
    unreachable(&mut o, Unreachable::Members);
    holds(&o, HoldReason::AdoptionRefused, "on cp2, the manifest has two containers");
    o.seats.push(seat(1));
    holds(&o, HoldReason::EtcdUnreachable, "no answer");
}

#[test]
fn a_failed_check_does_not_keep_an_adopted_cluster_from_getting_its_seats_back() {
    let mut o = adopted();
    o.seats.clear();
    member(&mut o, 3).health = EtcdHealth::Unknown;
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
}

#[test]
fn a_pause_of_more_than_four_seconds_is_refused_before_anything_is_installed() {
    let mut o = untouched(2);
    o.space.databases = vec![database_for(id(1), 1), database_for(id(2), 2)];
    assert_eq!(crate::kubeadm::pause(&o), secs(4));
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
    o.space.databases[1] = database_for(id(2), 3);
    holds(&o, HoldReason::PauseTooLong, "about 5 s");
}

#[test]
fn three_voters_have_no_pause_but_a_learner_is_no_voter() {
    let mut o = untouched(3);
    o.space.databases = vec![database_for(id(1), 8)];
    assert_eq!(crate::kubeadm::pause(&o), Duration::ZERO);
    member(&mut o, 3).is_learner = true;
    assert_eq!(crate::kubeadm::pause(&o), secs(10));
}

#[test]
fn a_release_ends_without_etcd_once_kubeadm_runs_all_members() {
    let mut o = cluster(&[PREPARED, unsupported(false), Custody::Adopted]);
    kubeadm(&mut o).goal = Goal::Release;
    unreachable(&mut o, Unreachable::Members);
    holds(&o, HoldReason::EtcdUnreachable, "no answer");
    kubeadm(&mut o).nodes[2].custody = PREPARED;
    does(&o, Step::LeaveToKubeadm { node: name(1) });
    o.seats.clear();
    waits(&o, WaitFor::MemberHandOver);
    kubeadm(&mut o).nodes.iter_mut().for_each(|node| node.is_installed = false);
    assert_eq!(plan(&o), Plan::Done);
}
