//! Other pivot topologies: one member, and boot etcd on another node.

use crate::support::{Fixture, assert_clean};

fn pivot(boot_node: &str, size: u32, members: &[&str]) {
    let fixture = Fixture::with_boot_on(boot_node);
    assert_clean(&fixture.under_witness(Some(size as usize), |_| {}, || fixture.pivot(size)));
    assert_eq!(fixture.members(), members);
}

#[test]
fn one_member_beside_boot_on_the_same_node() {
    pivot("cp1", 1, &["cp1-1"]);
}

#[test]
fn one_member_and_boot_on_another_node() {
    pivot("cp3", 1, &["cp1-1"]);
}

#[test]
fn three_members_and_boot_on_the_third_node() {
    pivot("cp3", 3, &["cp1-1", "cp2-1", "cp3-1"]);
}
