//! Certificates that are not kubeadm's default.

use crate::support::objects::NAMESPACE;
use crate::support::{Fixture, text_of};

#[test]
#[ignore = "needs a test bed"]
fn an_external_ca_with_ecdsa_keys_in_another_directory_needs_a_client_certificate() {
    let fixture = Fixture::kubeadm_customized(1);
    let node = &fixture.bed.options().all()[0];
    let manifests = fixture.manifests();
    let file = |name: &str| fixture.bed.layout.disk(node, "etc/kubernetes/ssl/etcd").join(name);
    assert!(std::fs::read_to_string(file("ca.key")).unwrap().contains("EC PRIVATE KEY"));
    std::fs::remove_file(file("ca.key")).unwrap();

    let refused = fixture.adopt_command().output().unwrap();
    let text = text_of(&refused);
    assert!(!refused.status.success() && text.contains("--client-cert"), "{text}");
    assert_eq!(fixture.files(node, "etc/kubernetes/manifests").len(), 4);

    let flag = |flag: &str, name: &str| format!("--{flag}={}", file(name).display());
    fixture.adopt(&[
        &flag("client-cert", "healthcheck-client.crt"),
        &flag("client-key", "healthcheck-client.key"),
        &flag("ca-cert", "ca.crt"),
    ]);
    assert!(fixture.has_stand_in(node) && fixture.is_held(node));
    fixture.power_cut_and_back();

    let report = fixture.succeed(&mut fixture.operator_command(&["release", "--timeout=400"]));
    assert!(report.contains("Kept: the client certificate in Secret etcd-ca"), "{report}");
    fixture.bed.kubectl(&["get", "secret", "etcd-ca", "-n", NAMESPACE]).unwrap();
    assert_eq!(fixture.manifests(), manifests);
}
