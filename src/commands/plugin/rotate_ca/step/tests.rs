use etcd_operator_api::cluster::NEW_CA;
use etcd_operator_client::clock;
use etcd_operator_pki::Ca;
use k8s_openapi::ByteString;
use serde_json::{Value, from_value, json};

use super::*;

/// The certificates `o` (old), `n` (new) and `x` (of other clients).
struct Cas(BTreeMap<char, String>);

impl Cas {
    fn new() -> Self {
        let generate = |name| (name, Ca::generate("etcd-ca", clock::now()).unwrap().0);
        Self(['o', 'n', 'x'].map(generate).into())
    }

    fn pem(&self, names: &str) -> String {
        names.chars().filter_map(|name| self.0.get(&name).cloned()).collect()
    }

    fn ids(&self, names: &str) -> Vec<String> {
        tls::ca_ids(self.pem(names).as_bytes())
    }

    /// `secret` names the Secret's certificates, and ends with `+` if it has a key.
    fn state(&self, secret: &str, reason: &str, chain: &str) -> State {
        let condition = json!({
            "type": "CaCurrent",
            "status": if reason == "AsExpected" { "True" } else { "False" },
            "reason": reason,
            "message": "why",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let next =
            json!({"request": "first", "id": self.ids("n")[0], "certificate": self.pem("n")});
        let cluster = json!({
            "metadata": {"name": "kube-etcd", "annotations": {NEW_CA: "first"}},
            "spec": {},
            "status": {
                "conditions": [condition],
                "ca": {"chain": self.ids(chain), "trusted": [], "next": next},
            },
        });
        let key = if secret.ends_with('+') { "a key" } else { "" };
        let data = json!({
            "tls.crt": ByteString(self.pem(secret).into()),
            "tls.key": ByteString(key.into()),
        });
        State {
            cluster: from_value(cluster).unwrap(),
            secret: from_value(json!({"metadata": {}, "data": data})).unwrap(),
            members: Vec::new(),
        }
    }

    /// The Secret after the next step, in the form that `state` takes.
    fn edited(&self, state: &State) -> Option<String> {
        let Step::Edit(_, bundle, key) = next(state) else { return None };
        let name = |id| "onx".chars().find(|name| self.ids(&name.to_string())[0] == id).unwrap();
        let names: String = tls::ca_ids(bundle.as_bytes()).into_iter().map(name).collect();
        Some(names + if key == Key::Keep && state.has_key() { "+" } else { "" })
    }
}

fn member(node: &str, role: &str, request: &Value, status: &Value) -> EtcdMember {
    let spec =
        json!({"clusterName": "kube-etcd", "nodeName": node, "role": role, "caRotation": request});
    from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap()
}

#[test]
fn each_edit_waits_for_its_one_reason_however_old_the_status_is() {
    let cas = Cas::new();
    let reasons = [
        "AsExpected",
        "CaNotLoaded",
        "ApiServerRestartNeeded",
        "ApiServerNotConfirmed",
        "CaKeyNotReplaced",
        "CertificatesNotReplaced",
        "OldCaInSecret",
        "OldCaStillTrusted",
        "CaSecretUnusable",
    ];
    for (secret, awaited, edited) in [
        ("o", "AsExpected", "on"),
        ("o+", "AsExpected", "on+"),
        ("on", "CaKeyNotReplaced", "no"),
        ("on+", "CaKeyNotReplaced", "no"),
        ("no", "OldCaInSecret", "n"),
        ("n", "none", ""),
        ("xo+", "AsExpected", "xon+"),
        ("xon+", "CaKeyNotReplaced", "nxo"),
        ("nxo", "OldCaInSecret", "nx"),
    ] {
        for reason in reasons {
            let state = cas.state(secret, reason, "o");
            let expected = (reason == awaited).then(|| edited.to_owned());
            assert_eq!(cas.edited(&state), expected, "{secret}, {reason}");
            assert!(!matches!(next(&state), Step::Finish(_)), "{secret}, {reason}");
        }
    }
}

#[test]
fn the_cas_above_an_old_intermediate_are_removed_too() {
    let cas = Cas::new();
    assert_eq!(cas.edited(&cas.state("nox", "OldCaInSecret", "ox")).unwrap(), "n");
}

#[test]
fn the_ca_of_an_earlier_request_is_not_used() {
    let mut state = Cas::new().state("o", "AsExpected", "o");
    state.cluster.metadata.annotations = Some([(NEW_CA.into(), "second".into())].into());
    assert!(matches!(next(&state), Step::Wait(Stage::Create, _)));
}

#[test]
fn the_new_ca_signs_only_once_the_last_api_server_is_ready() {
    let mut state = Cas::new().state("on", "CaKeyNotReplaced", "o");
    state.members =
        vec![member("cp3", "Member", &json!({"restart": {"process": "p"}}), &json!({}))];
    let step = next(&state);
    assert!(matches!(&step, Step::Wait(Stage::ApiServers, why) if why.contains("cp3")), "{step:?}");
}

#[test]
fn the_end_needs_a_proof_for_the_new_ca_from_each_node_with_a_member_or_a_relay() {
    let cas = Cas::new();
    let proof = |ca: &str| json!({"proof": {"accepted": cas.ids(ca)[0], "ports": ["relay"]}});
    let step = |of_relay: Value| {
        let mut state = cas.state("n", "AsExpected", "n");
        let with_relay = json!({"relay": {"endpoint": "https://[::1]:1"}, "caRotation": of_relay});
        state.members = vec![
            member("worker", "Member", &json!({}), &json!({"caRotation": proof("n")})),
            member("cp4", "Candidate", &json!({}), &with_relay),
            member("idle", "Candidate", &json!({}), &json!({})),
        ];
        next(&state)
    };
    let Step::Finish(proofs) = step(proof("n")) else { panic!("not finished") };
    assert_eq!(Vec::from_iter(proofs.keys()), ["cp4", "worker"]);
    let waiting = Step::Wait(Stage::Prove, "waiting for the agent on cp4".into());
    assert_eq!(step(Value::Null), waiting);
    assert_eq!(step(proof("o")), waiting);
    assert_eq!(step(json!({"message": "no answer"})), Step::Unproven("on cp4, no answer".into()));
}
