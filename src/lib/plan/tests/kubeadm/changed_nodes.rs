//! Nodes that get another address or another name.

use super::*;

const NEW_URL: &str = "https://10.0.9.1:2380";

fn sole_member_over_loopback() -> Observed {
    let mut o = cluster(&[AdoptionState::Outdated]);
    kubeadm(&mut o).was_adopted = true;
    kubeadm(&mut o).is_over_loopback = true;
    o
}

#[test]
fn a_sole_member_follows_once_its_manifest_and_its_certificates_have_the_address() {
    let mut o = sole_member_over_loopback();
    holds(&o, HoldReason::AddressChanged, "into etcd.yaml");
    o.seats[0].address = Address::Moved { to: NEW_URL.into() };
    holds(&o, HoldReason::AddressChanged, NEW_URL);
    kubeadm(&mut o).is_over_loopback = false;
    does(&o, Step::Readdress { node: name(1), member: Some(id(1)) });
}

#[test]
fn a_member_is_released_only_to_a_manifest_that_has_the_new_address() {
    let mut o = sole_member_over_loopback();
    kubeadm(&mut o).goal = Goal::Release;
    holds(&o, HoldReason::AddressChanged, "into etcd.yaml");
    o.seats[0].address = Address::Moved { to: NEW_URL.into() };
    does(&o, Step::ReleaseMember { node: name(1), restart: Restart::Overruled });
}

#[test]
fn a_renamed_node_gets_the_seat_only_once_its_old_node_is_deleted() {
    let mut o = adopted();
    let renamed = KubeadmNode { name: name(4), ..kubeadm(&mut o).nodes[2].clone() };
    kubeadm(&mut o).nodes.push(renamed);
    assert_eq!(plan(&o), Plan::Done);

    o.nodes.remove(2);
    o.seats[2].away_since = Some(NOW);
    kubeadm(&mut o).nodes.remove(2);
    o.seats[2].is_node_deleted = true;
    does(&o, Step::SeatVoter { node: name(4), member: id(3) });

    // The new Node lacks the control-plane label.
    kubeadm(&mut o).nodes.pop();
    holds(&o, HoldReason::MemberUnmanaged, "its Node cp3 is gone");
}
