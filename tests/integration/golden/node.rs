//! Paths on nodes, the static pod manifest and etcd's flags.

use std::path::Path;

use etcd_operator_agent::AgentArgs;
use etcd_operator_agent::stored::{Replace, write_manifest};
use etcd_operator_etcd::client::{Member, Members};
use etcd_operator_etcd::yaml;
use etcd_operator_node::contract::Paths;
use etcd_operator_node::kubeadm;
use etcd_operator_node::render::{InitialCheck, Start, flags, parse_version};
use etcd_operator_relay::files as relay;
use etcd_operator_types::{ClusterId, MemberId};
use serde_json::{Value, json};

use super::facts::Facts;
use super::{read, repository};

/// The agent's private files are pinned in `literals.rs`.
#[test]
fn paths_on_nodes() {
    let paths = paths();
    let adopted = paths.clone().with_kubeadm(Path::new("/var/lib/etcd"));
    let relay = relay::Paths { dir: paths.dir.clone() };
    let mut facts = Facts::default();
    for (what, path) in [
        ("adopted archive", adopted.archive()),
        ("adopted archive, moved", adopted.moved_archive()),
        ("adopted data marker", adopted.marker()),
        ("adopted flag", adopted.kubeadm_flag()),
        ("adopted member data", adopted.member("MEMBER")),
        ("adopted member is held", kubeadm::HELD.into()),
        ("adopted member's socket", kubeadm::MemberSocket::beside(kubeadm::HELD.as_ref()).path()),
        ("adopted tombstone", adopted.tombstone()),
        ("data on a kubeadm node", paths.own_data()),
        ("kubeadm's manifest, exchanged", kubeadm::EXCHANGED.into()),
        ("kubeadm's manifest, saved", adopted.original_manifest()),
        ("relay", relay.binary()),
        ("relay configuration", relay.config()),
        ("relay pki", relay.pki()),
        ("relay state", relay.state()),
        ("relay, failed", relay::failure_of(&relay.staged("SHA256"))),
        ("relay, staged", relay.staged("SHA256")),
        ("released flag", adopted.released_flag()),
        ("API server's pki", paths.api_server_pki()),
        ("archive", paths.archive()),
        ("backups", paths.backups()),
        ("data marker", paths.marker()),
        ("drill report", paths.drill_report()),
        ("drill snapshot", paths.drill_snapshot("ID")),
        ("etcd log", paths.etcd_log()),
        ("image check", paths.image_check()),
        ("keeper", paths.keeper()),
        ("member data", paths.member("MEMBER")),
        ("next keeper", paths.keeper_next()),
        ("order", paths.order()),
        ("pki", paths.pki()),
        ("previous keeper", paths.keeper_prev()),
        ("recovery request", paths.recovery_request()),
        ("recovery snapshot", paths.snapshot_to_recover("ID")),
        ("snapshots", paths.snapshots()),
        ("state", paths.state()),
    ] {
        facts.add(format!("{what}: {}", path.display()));
    }
    facts.assert_compatible("paths");
}

/// The kubelet restarts etcd when the pod in its manifest changes. The release wrote YAML, and
/// today it is JSON.
fn pod(manifest: &str) -> Value {
    yaml::decode(manifest.as_bytes()).unwrap()
}

#[test]
fn the_static_pod_manifest_is_unchanged() {
    let seat = json!({
        "image": "registry.example/etcd:v3.6.16",
        "probePort": 2383,
        "labels": {"team": "infra"},
        "annotations": {"example.com/note": "a"},
        "requests": {"cpu": "250m"},
        "limits": {"memory": "2Gi"},
        "order": {
            "sequence": 1,
            "run": "Run",
            "memberName": "cp1-1",
            "metricsPort": 2381,
            "clientHttpPort": 2382,
            "peerURL": "https://192.0.2.11:2380",
            "clientURL": "https://192.0.2.11:2379",
        },
    });
    let mut standalone = seat.clone();
    standalone["order"]["clientURL"] = "https://192.0.2.11:22379".into();
    standalone["template"] = 1.into();
    for (name, seat) in [("static-pod.yaml", seat), ("static-pod-standalone.yaml", standalone)] {
        let (file, rendered) =
            (repository(&format!("tests/fixtures/released/{name}")), manifest(seat, "seed"));
        if std::env::var_os("GOLDEN_RECORD").is_some() && !file.exists() {
            std::fs::write(&file, &rendered).unwrap();
        }
        assert_eq!(pod(&rendered), pod(&read(&file)), "{name}");
    }
}

#[test]
fn a_member_created_by_the_release_keeps_its_manifest() {
    for release in ["format-1", "release-0.5.0"] {
        let fixture = |name: &str| read(&repository(&format!("tests/fixtures/{release}/{name}")));
        let member: Value =
            serde_json::from_str(&fixture("documents/etcdmembers.member.json")).unwrap();
        assert_eq!(
            pod(&manifest(member["spec"]["seat"].clone(), &fixture("agent/pod-seed"))),
            pod(&fixture("agent/manifest.yaml")),
            "{release}"
        );
    }
}

#[test]
fn etcd_flags_are_unchanged() {
    let order = |settings: Value| {
        let mut order = json!({
            "format": 1,
            "lineage": 1,
            "sequence": 1,
            "memberName": "cp1-1",
            "run": "Run",
            "etcd": {
                "peerUrl": "https://192.0.2.11:2380",
                "clientUrl": "https://192.0.2.11:2379",
                "metricsPort": 2381,
                "clientHttpPort": 2382,
            },
        });
        order["etcd"].as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        serde_json::from_value(order).unwrap()
    };
    let plain = order(json!({}));
    let tuned = order(json!({
        "maxLearners": 1,
        "quotaBackendBytes": 1 << 30,
        "heartbeatMs": 200,
        "electionMs": 2000,
        "maxRequestBytes": 1 << 21,
        "maxTxnOps": 256,
        "snapshotCount": 5000,
        "extraArgs": {"log-level": "warn"},
    }));
    let member = |id| {
        let peer_urls = vec![format!("https://192.0.2.{id}:2380")];
        Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls,
            client_urls: Vec::new(),
            is_learner: false,
        }
    };
    let members = Members { cluster_id: ClusterId(1), members: vec![member(11), member(12)] };
    let mut facts = Facts::default();
    for (version, case, order, start) in [
        ("3.5.26", "restart", &plain, Start::Data(InitialCheck::On)),
        ("3.6.16", "restart", &plain, Start::Data(InitialCheck::On)),
        ("3.7.1", "restart", &plain, Start::Data(InitialCheck::On)),
        ("3.6.16", "tuned", &tuned, Start::Data(InitialCheck::Off)),
        ("3.6.16", "join", &plain, Start::Join(&members, MemberId(11))),
        ("3.6.16", "bootstrap", &plain, Start::New("token")),
    ] {
        let flags = flags(order, &paths(), &parse_version(version).unwrap(), &start).unwrap();
        flags.iter().for_each(|flag| facts.add(format!("{version} {case} {flag}")));
    }
    facts.assert_unchanged("etcd-flags");
}

pub fn agent(host_root: &Path, allowed_image: &str) -> AgentArgs {
    let (namespace, allowed_image_prefixes) = ("kube-system".into(), vec![allowed_image.into()]);
    AgentArgs {
        namespace,
        host_root: host_root.into(),
        allowed_image_prefixes,
        ..AgentArgs::default()
    }
}

fn paths() -> Paths {
    agent(Path::new(""), "").node_paths("kube-etcd")
}

/// The manifest that the agent writes for an EtcdMember's `spec.seat`.
fn manifest(seat: Value, pod_seed: &str) -> String {
    let root = tempfile::tempdir().unwrap();
    let manifests = root.path().join("etc/kubernetes/manifests");
    let agent_dir = root.path().join("var/lib/etcd-operator/kube-system/kube-etcd/agent");
    std::fs::create_dir_all(&manifests).unwrap();
    std::fs::create_dir_all(&agent_dir).unwrap();
    std::fs::write(agent_dir.join("pod-seed"), pod_seed).unwrap();
    let args = agent(root.path(), seat["image"].as_str().unwrap().rsplit_once(':').unwrap().0);
    write_manifest(&args, "kube-etcd", &serde_json::from_value(seat).unwrap(), None, Replace::No)
        .unwrap();
    let manifest = read(&manifests.join("etcd-kube-etcd.yaml"));
    assert_eq!(read(&agent_dir.join("manifest.yaml")), manifest, "the agent's copy");
    manifest
}
