//! Certificates that are not kubeadm's default.

use crate::support::kubeadm::LIMIT;
use crate::support::objects::NAMESPACE;
use crate::support::usage::leader_metrics;
use crate::support::{Fixture, text_of};

const EXPIRY_POD: &str = "etc/kubernetes/manifests/expiry-etcd-kube-etcd.yaml";
const EXPIRY_REPORT: &str = "var/lib/etcd-operator/kube-system/kube-etcd/agent/expiry.json";

#[test]
#[ignore = "needs a test bed; soak; one core"]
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

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn an_expiring_kubeconfig_is_reported_until_the_advice_is_followed() {
    let fixture = Fixture::kubeadm_customized(1);
    let nodes = fixture.bed.options().all();
    let node = &nodes[0];
    let short_lived = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {}}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
certificatesDir: /etc/kubernetes/ssl
certificateValidityPeriod: 480h
kubernetesVersion: {}",
        node.ip(),
        fixture.run_kubeadm(node, &["version", "-o", "short"])
    );
    std::fs::write(fixture.bed.layout.disk(node, "etc/kubernetes/short.yaml"), short_lived)
        .unwrap();
    let renew = ["certs", "renew", "scheduler.conf", "--config=/etc/kubernetes/short.yaml"];
    fixture.run_kubeadm(node, &renew);
    fixture.adopt(&["--allow-pause"]);

    let status = || text_of(&fixture.operator_command(&["ctl", "status"]).output().unwrap());
    let warning = format!("scheduler.conf certificate of {}: EtcdCertificateExpires", node.name);
    let has_report = || fixture.bed.layout.disk(node, EXPIRY_REPORT).exists();
    fixture.until("the pod has read the certificates", LIMIT, has_report);
    fixture.until("the status warns", LIMIT, || status().contains(&warning));
    let text = status();
    assert!(text.contains("`kubeadm certs renew all` (with --cert-dir"), "{text}");
    assert!(text.contains("Survives the loss of all machines: no; "), "{text}");
    fixture.until("the metrics have kubeadm's certificates", LIMIT, || {
        let metrics = leader_metrics(&nodes);
        ["scheduler.conf", "front-proxy-client", "kubernetes-ca"]
            .iter()
            .all(|usage| metrics.contains(&format!("usage=\"{usage}\"")))
    });
    let has_no_pod = || !fixture.bed.layout.disk(node, EXPIRY_POD).exists();
    fixture.until("the pod is removed", LIMIT, has_no_pod);

    let report = || std::fs::read(fixture.bed.layout.disk(node, EXPIRY_REPORT)).unwrap();
    let before = report();
    fixture.run_kubeadm(node, &["certs", "renew", "all", "--cert-dir=/etc/kubernetes/ssl"]);
    fixture.until("the certificates are read again", LIMIT, || report() != before);
    fixture.until("the warning ends", LIMIT, || {
        let text = status();
        text.contains("Next certificate expiry") && !text.contains("EtcdCertificateExpires")
    });
    fixture.until("the pod is removed again", LIMIT, has_no_pod);
}
