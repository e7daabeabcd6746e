//! `kubectl etcd rotate-ca` against a real API server. There is no operator, so the test writes the
//! statuses. `kubeadm_pivot::rotation` has the command with the real operator.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use etcd_operator_api::cluster::NEW_CA;
use etcd_operator_test_etcd::pki::Ca;
use etcd_operator_tls::ca_ids;
use serde_json::{Value, json};

use super::harness::{Api, BOOT_ENDPOINT, ROOT, Running, cluster, self_hosted};
use crate::wait::{timeout_flag, until};

const UNFINISHED: i32 = 4;

/// A pivoted cluster with three members, whose Secret has the key, as after an upgrade from 0.7.0.
struct Site {
    api: Api,
    old: Ca,
}

impl Site {
    fn up() -> Self {
        let (api, old) = (Api::up(), Ca::new());
        api.ok(&["apply", "-k", &format!("{ROOT}/crds")], None);
        let timeout = timeout_flag("timeout");
        api.ok(&["wait", "--for=condition=Established", &timeout, "crd", "--all"], None);
        api.create(&cluster("kube-etcd", self_hosted(BOOT_ENDPOINT)));
        let mut ca = object("v1", "Secret", "etcd-ca");
        ca["type"] = "kubernetes.io/tls".into();
        ca["stringData"] = json!({"tls.crt": old.certificate, "tls.key": old.key});
        api.create(&ca);
        api.create(&object("v1", "Secret", "kubeadm-certs"));
        let site = Self { api, old };
        site.set_voters(3);
        site.set_conditions("AsExpected", "AsExpected");
        site.set_status(
            "etcd/kube-etcd",
            &json!({"ca": {"chain": [id(&site.old)], "trusted": []}}),
        );
        site
    }

    fn elect_controller(&self) {
        let mut lease = object("coordination.k8s.io/v1", "Lease", "etcd-operator");
        lease["spec"] = json!({
            "holderIdentity": "test",
            "leaseDurationSeconds": 2_000_000_000,
            "renewTime": "2026-01-01T00:00:00.000000Z",
        });
        self.api.create(&lease);
    }

    fn kubectl(&self, arguments: &[&str]) -> String {
        self.api.ok(&[&["-n", "kube-system"], arguments].concat(), None)
    }

    fn set_status(&self, object: &str, status: &Value) {
        let patch = json!({"status": status}).to_string();
        self.kubectl(&["patch", object, "--subresource=status", "--type=merge", "-p", &patch]);
    }

    fn set_voters(&self, count: u8) {
        let voter = |id: u8| json!({"id": id.to_string(), "role": "Voter", "healthy": true, "lastTransitionTime": TIME});
        self.set_status(
            "etcd/kube-etcd",
            &json!({"memberStates": Vec::from_iter((1..=count).map(voter))}),
        );
    }

    /// Sets the reasons of Ready and CaCurrent.
    fn set_conditions(&self, ready: &str, ca_current: &str) {
        let condition = |(type_, reason): (&str, &str)| {
            let status = if reason == "AsExpected" { "True" } else { "False" };
            json!({"type": type_, "status": status, "reason": reason, "message": "why", "lastTransitionTime": TIME})
        };
        let conditions = [("Ready", ready), ("CaCurrent", ca_current)].map(condition);
        self.set_status("etcd/kube-etcd", &json!({"conditions": conditions}));
    }

    fn add_member(&self, status: &Value) {
        let mut member = cluster(
            "kube-etcd-cp1",
            json!({"clusterName": "kube-etcd", "nodeName": "cp1", "role": "Candidate"}),
        );
        member["kind"] = "EtcdMember".into();
        member["metadata"]["labels"] = json!({"etcd.database.coreos.com/cluster": "kube-etcd"});
        self.api.create(&member);
        self.set_status("etcdmember/kube-etcd-cp1", status);
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(crate::operator_path());
        command.args(["ctl", "rotate-ca"]).args(arguments).env_clear().stdin(Stdio::null());
        command.env("KUBECONFIG", self.api.folder.path().join("admin.kubeconfig"));
        command
    }

    #[track_caller]
    fn expect(&self, arguments: &[&str], code: i32, part: &str) -> String {
        let output = self.command(arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && text.contains(part),
            "{}: {text}",
            output.status
        );
        text
    }

    #[track_caller]
    fn expect_no_change(&self, arguments: &[&str], code: i32, part: &str) -> String {
        let versions = "--output=jsonpath={.items[*].metadata.resourceVersion}";
        let state = || self.kubectl(&["get", "secrets,etcdclusters,etcdbackups", versions]);
        let before = state();
        let text = self.expect(arguments, code, part);
        assert_eq!(state(), before, "{text}");
        text
    }

    fn annotations(&self) -> Value {
        let text = self.api.field("etcd", "kube-etcd", ".metadata.annotations");
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// The IDs of the Secret's CAs, and whether it has a key.
    fn secret(&self) -> (Vec<String>, bool) {
        let entries = r#"--output=go-template={{range .data}}{{base64decode .}}{{end}}"#;
        let text = self.kubectl(&["get", "secret", "etcd-ca", entries]);
        (ca_ids(text.as_bytes()), text.contains("PRIVATE KEY"))
    }

    fn has_kubeadm_certs(&self) -> bool {
        !self.kubectl(&["get", "secret", "kubeadm-certs", "--ignore-not-found"]).is_empty()
    }
}

const TIME: &str = "2026-01-01T00:00:00Z";

fn object(version: &str, kind: &str, name: &str) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "kube-system"}})
}

fn id(ca: &Ca) -> String {
    ca_ids(ca.certificate.as_bytes()).remove(0)
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn each_refusal_names_its_cause_and_changes_nothing() {
    let site = Site::up();
    let refuses = |arguments: &[&str], cause| {
        site.expect_no_change(&[&["--yes"], arguments].concat(), 1, cause)
    };
    refuses(&[], "no controller is running");
    site.elect_controller();
    site.api.create(&cluster("orders", json!({"size": 3})));
    refuses(&["--cluster=orders"], "a standalone cluster's clients");
    site.api.create(&cluster("adopted", json!({"kubeadm": {}})));
    refuses(&["--cluster=adopted"], "keeps kubeadm's CA");

    site.set_conditions("MembersUnready", "AsExpected");
    refuses(&[], "not Ready (MembersUnready: why)");
    site.set_conditions("AsExpected", "CaKeyNotReplaced");
    refuses(&[], "an edit that is not finished (CaKeyNotReplaced");
    site.set_conditions("AsExpected", "AsExpected");
    site.api.patch_cluster("kube-etcd", r#"{"spec": {"paused": true}}"#);
    refuses(&[], "is paused");
    site.api.patch_cluster("kube-etcd", r#"{"spec": {"paused": false}}"#);
    site.expect_no_change(&[], 1, "it was not confirmed");
    site.expect_no_change(&["--dry-run"], 0, "close etcd's ports first");

    site.set_voters(2);
    refuses(&[], "with 2 members, the API is down");
    site.kubectl(&[
        "annotate",
        "etcd/kube-etcd",
        "etcd.database.coreos.com/overrule=ClientVersionMix",
    ]);
    refuses(&["--allow-pause"], "has the value ClientVersionMix");
    site.set_voters(3);
    site.add_member(&json!({
        "apiServers": [{"etcdServers": []}],
        "directClients": ["192.0.2.7"],
        "trust": {"foreignApiServer": true},
    }));
    refuses(&[], "with 1 API server, the API is down");
    site.kubectl(&["annotate", "etcd/kube-etcd", "etcd.database.coreos.com/overrule-"]);
    let plan = site.expect_no_change(&["--dry-run", "--allow-pause"], 0, "relay at 192.0.2.7");
    assert!(plan.contains("files of the API server on cp1"), "{plan}");

    site.kubectl(&["patch", "secret", "etcd-ca", "-p", r#"{"immutable": true}"#]);
    refuses(&["--allow-pause"], "is immutable");
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn two_runs_continue_a_third_and_outlive_the_restart_of_their_api_server() {
    let mut site = Site::up();
    site.elect_controller();
    site.set_voters(1);
    site.add_member(&json!({"relay": {"endpoint": "https://127.0.0.1:2384"}}));
    site.expect(&["--yes", "--allow-pause", "--timeout=0"], UNFINISHED, "run this command again");
    let request = site.annotations()[NEW_CA].as_str().unwrap().to_owned();
    assert_eq!(site.annotations()["etcd.database.coreos.com/overrule"], "ToleranceTooLow");
    assert!(!site.has_kubeadm_certs());

    let logs = ["one", "two"].map(|name| site.api.folder.path().join(name));
    let mut runs = logs.each_ref().map(|log| {
        let log = File::create(log).unwrap();
        Running(
            site.command(&["--yes"]).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap(),
        )
    });
    let both_say = |text: &str| {
        until(text, || logs.iter().all(|log| fs::read_to_string(log).unwrap().contains(text)));
    };
    both_say("waiting until each control-plane node has the key");
    let certificate = Ca::new().certificate;
    let (old, new) = (id(&site.old), ca_ids(certificate.as_bytes()).remove(0));
    let next = json!({"request": request, "id": new, "certificate": certificate});
    site.set_status("etcd/kube-etcd", &json!({"ca": {"next": next}}));
    until("the new CA is added", || site.secret() == (vec![old.clone(), new.clone()], true));

    site.api.server.stop();
    both_say("waiting for the API");
    site.api.server.start();
    site.set_conditions("AsExpected", "CaKeyNotReplaced");
    until("the new CA signs", || site.secret() == (vec![new.clone(), old.clone()], false));
    site.set_conditions("AsExpected", "OldCaInSecret");
    until("the old CA is removed", || site.secret() == (vec![new.clone()], false));
    site.set_status("etcd/kube-etcd", &json!({"ca": {"chain": [new]}}));
    site.set_conditions("AsExpected", "AsExpected");
    both_say("waiting for the agent on cp1");

    site.api.create(&object("v1", "Secret", "kubeadm-certs"));
    let proof = json!({"accepted": new, "refused": old, "ports": ["relay 127.0.0.1:2384"]});
    site.set_status("etcdmember/kube-etcd-cp1", &json!({"caRotation": {"proof": proof}}));
    until("the annotations are gone", || site.annotations().is_null());
    site.set_status(
        &format!("etcdbackup/{request}"),
        &json!({"succeeded": true, "reason": "Verified"}),
    );
    let exits = runs.each_mut().map(|run| run.0.wait().unwrap().code());
    // The proof goes with the request, so the slower run may not see it.
    let said = logs.map(|log| fs::read_to_string(log).unwrap());
    let expected = said
        .each_ref()
        .map(|said| Some(if said.contains(&format!("{old} refused")) { 0 } else { 3 }));
    assert!(exits == expected && exits.contains(&Some(0)), "{exits:?}: {said:?}");
    assert!(!site.has_kubeadm_certs());
    assert_eq!(site.secret(), (vec![new], false));
    site.expect_no_change(&["--allow-pause"], 1, "Begin a new replacement of the CA?");
}
