//! Whatever pod the controller accepts, the kubelet can read and run. kubectl decodes a file with
//! the kubelet's library, and the API server validates a pod with the kubelet's rules. `TEST_SEED`
//! chooses the cases.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_agent::AgentArgs;
use etcd_operator_agent::stored::{Replace, write_manifest};
use etcd_operator_api::member::{Pod, Seat};
use etcd_operator_controller::check_pod;
use proptest::collection::btree_map;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::{Value, json};

use crate::install::harness::Cluster;

const CASES: usize = 150;
const REPOSITORY: &str = "registry.example/etcd";

/// Words that YAML 1.1 reads as something other than a string.
const NOT_STRINGS: &str =
    "y|n|yes|no|on|off|true|null|0[0-7]{1,3}|0x1f|0o17|0b11|1_000|1e3|2026-12-25";

fn word() -> impl Strategy<Value = String> {
    prop_oneof![3 => NOT_STRINGS, 2 => "Y|No|ON|NULL|1[.]0|1[.]e3", 3 => "[a-zA-Z0-9._-]{1,8}"]
}

fn key() -> impl Strategy<Value = String> {
    let known = "(app|controller|a[.]beta)[.]kubernetes[.]io/(part-of|name|pod-deletion-cost)|\
        kubernetes[.]io/config[.]mirror";
    prop_oneof![8 => word(), 3 => "[a-z][a-z.-]{0,4}[a-z]/[a-z]{1,4}", 1 => known]
}

fn text() -> impl Strategy<Value = String> {
    let odd =
        "[ \t\n\r:#&*!|>'\"%@`~<=,{}\\[\\]\\\\a0\u{a0}\u{2028}\u{feff}\u{fffe}\u{ffff}😀-]{0,12}";
    prop_oneof![word(), odd, "12:30:45|~|[.]inf|---|<<", "\\PC{0,20}"]
}

fn resources() -> impl Strategy<Value = BTreeMap<String, String>> {
    let cpu = "[+]?([0-9]{1,3}[.]?[0-9]{0,4}|[.][0-9]{1,10})(m|u|n|e-[0-9]|E1|K)?";
    let memory = "[0-9]{1,3}([.][0-9]{0,2})?(Mi|Gi|M|G|e9|m|Ei|P|MB)";
    let both = (proptest::option::of(cpu), proptest::option::of(memory));
    both.prop_map(|(cpu, memory)| {
        [("cpu", cpu), ("memory", memory)]
            .into_iter()
            .filter_map(|(k, v)| Some((k.into(), v?)))
            .collect()
    })
}

/// The name of an EtcdCluster, and its pod.
fn case() -> impl Strategy<Value = (String, Pod)> {
    let name =
        prop_oneof!["y|no|on|null|007|0x1f|1e3|2026-12-25", "[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?"];
    let pod =
        (btree_map(key(), word(), 0..3), btree_map(key(), text(), 0..3), resources(), resources());
    let image = format!("{REPOSITORY}:v3.6.16");
    (
        name,
        pod.prop_map(move |(labels, annotations, requests, limits)| Pod {
            image: image.clone(),
            labels,
            annotations,
            requests,
            limits,
            template: 0,
        }),
    )
}

/// Returns the manifest that an agent writes. Given only that file, the agent must read the same
/// pod back.
fn manifest(cluster: &str, pod: &Pod) -> String {
    let root = tempfile::tempdir().unwrap();
    let (namespace, allowed_image_prefixes) = ("kube-system".into(), vec![REPOSITORY.into()]);
    let args = AgentArgs {
        namespace,
        host_root: root.path().into(),
        allowed_image_prefixes,
        ..AgentArgs::default()
    };
    std::fs::create_dir_all(args.static_pods()).unwrap();
    let order = json!({
        "sequence": 1,
        "run": "Run",
        "memberName": "cp1-1",
        "metricsPort": 2381,
        "clientHttpPort": 2382,
        "peerURL": "https://192.0.2.11:2380",
        "clientURL": "https://192.0.2.11:2379",
    });
    let seat = Seat {
        pod: pod.clone(),
        ..serde_json::from_value(json!({"image": "", "probePort": 2383, "order": order})).unwrap()
    };
    assert!(write_manifest(&args, cluster, &seat, None, Replace::No).unwrap());
    std::fs::remove_dir_all(args.local_path(Path::new("/var"))).unwrap();
    assert!(!write_manifest(&args, cluster, &seat, None, Replace::No).unwrap(), "{pod:?}");
    std::fs::read_to_string(args.static_pods().join(format!("etcd-{cluster}.yaml"))).unwrap()
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn an_accepted_pod_is_valid_and_its_strings_stay_strings() {
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut runner =
        TestRunner::new(Config { rng_seed: RngSeed::Fixed(seed), ..Config::default() });
    let generated = std::iter::repeat_with(|| case().new_tree(&mut runner).unwrap().current())
        .take(CASES * 100);
    let accepted: Vec<_> =
        generated.filter(|(_, pod)| check_pod(pod).is_ok()).take(CASES).collect();
    assert_eq!(accepted.len(), CASES, "seed {seed}");

    let cluster = Cluster::empty();
    cluster.run("kubectl create serviceaccount default -n kube-system; mkdir pods").ok();
    for (number, (name, pod)) in accepted.iter().enumerate() {
        std::fs::write(cluster.shell.path(&format!("pods/{number:03}.yaml")), manifest(name, pod))
            .unwrap();
    }
    let output = cluster.run("kubectl create --dry-run=server -f pods -o json").ok();
    let read: Vec<Value> =
        serde_json::Deserializer::from_str(&output).into_iter().map(Result::unwrap).collect();
    assert_eq!(read.len(), CASES);
    for ((name, pod), read) in accepted.iter().zip(&read) {
        let metadata = &read["metadata"];
        assert_eq!(metadata["labels"]["etcd.database.coreos.com/cluster"], *name, "seed {seed}");
        for (field, wanted) in [("labels", &pod.labels), ("annotations", &pod.annotations)] {
            wanted.iter().for_each(|(key, value)| {
                assert_eq!(metadata[field][key], *value, "seed {seed}: {pod:?}")
            });
        }
    }
}
