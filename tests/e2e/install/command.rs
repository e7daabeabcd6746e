//! `etcd-operator install`, with the flags of the README.

use crate::support::user::{IMAGE, User};
use crate::support::{assert_clean, light_load, text_of};

#[test]
#[ignore = "needs a test bed; soak"]
fn the_packaged_command_installs_and_pivots() {
    let mut user = User::with_release_files();
    let install = format!(
        "./etcd-operator install --image {IMAGE} --ca-cert etcd-ca.crt --ca-key etcd-ca.key \
         --etcd-repository etcd.test/etcd"
    );
    assert!(user.run(&install).contains("The operator is running: 2 controllers, 3 agents"));
    assert_clean(&user.fixture.under_witness(Some(3), light_load, || user.pivot()));

    let pods = user.operator_pods();
    assert!(user.run(&install).contains("no changes"));
    let uninstall = user.attempt("./etcd-operator uninstall");
    assert_eq!(uninstall.status.code(), Some(3));
    assert!(text_of(&uninstall).contains("is this cluster's datastore"));
    assert_eq!(user.operator_pods(), pods);

    // New pods find an API server in the discovered list after the temporary one is gone.
    user.fixture.bed.handover(&[]).unwrap();
    user.run("./etcd-operator install --set ETCD_OPERATOR_REPLACE_AFTER=600");
    assert!(
        user.operator_pods().split(' ').all(|uid| !pods.contains(uid)),
        "a changed setting restarts every pod"
    );
    user.run("./kubectl-etcd members");
}
