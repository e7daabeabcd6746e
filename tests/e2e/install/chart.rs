//! The packaged chart.

use std::time::Duration;

use crate::support::user::User;

#[test]
#[ignore = "needs a test bed; core soak"]
fn the_packaged_chart_installs_and_the_datastore_outlives_its_release() {
    let user = User::with_release_files();
    let helm = format!(
        "\"$({}/tests/tools.sh helm)/helm\" -n kube-system",
        user.fixture.bed.layout.checkout.display()
    );
    let install =
        format!("{helm} install etcd-operator ./*.tgz --wait --set etcdRepository=etcd.test/etcd");
    let kubectl = user.fixture.bed.layout.bin("kubectl");
    user.run(&format!(
        "{} -n kube-system create secret tls etcd-ca --cert=etcd-ca.crt --key=etcd-ca.key",
        kubectl.display()
    ));
    user.run(&install);
    user.pivot();

    user.run(&format!("{helm} uninstall etcd-operator"));
    user.fixture.until("the operator's pods are gone", Duration::from_secs(120), || {
        user.operator_pods().is_empty()
    });
    user.fixture.bed.kubectl(&["create", "configmap", "written-without-the-operator"]).unwrap();
    assert_eq!(user.fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);

    // A new release adopts the members. Its controller shows that by observing a changed spec.
    user.run(&install);
    user.fixture
        .bed
        .kubectl(&[
            "patch",
            "etcd/kube-etcd",
            "-n",
            "kube-system",
            "--type=merge",
            "-p",
            r#"{"spec":{"etcd":{"defragment":"Never"}}}"#,
        ])
        .unwrap();
    user.fixture.until("the change is observed", Duration::from_secs(120), || {
        let cluster = user.fixture.cluster();
        cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"]
    });
    user.fixture.wait_for("Ready", Duration::from_secs(120));
    assert_eq!(user.fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}
