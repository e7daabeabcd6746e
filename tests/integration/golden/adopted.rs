//! What the release 4129e36 left on an adopted node, and in etcd. The digest of the member's pod is
//! tested beside its code, in `src/pods/agent/member/released.rs`.

use std::fs;
use std::path::Path;

use etcd_operator_agent::relay::Relay;
use etcd_operator_etcd::yaml;
use etcd_operator_node::kubeadm::{MANIFEST, Manifest, restore_original};
use etcd_operator_relay::protocol::write::{AttemptId, Receipt};
use etcd_operator_relay::wire::frame;
use etcd_operator_relay::wire::messages::{KeyValue, Range, RangeResponse};
use etcd_operator_relay::wire::txn::{SlotKeys, stored};

use super::node::agent;
use super::{read, repository};

fn fixture(name: &str) -> String {
    read(&repository("tests/fixtures/format-2").join(name))
}

fn put(file: &Path, name: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, fixture(name)).unwrap();
}

#[test]
fn the_stand_in_gives_kubeadms_manifest_back_with_and_without_the_saved_copy() {
    let root = tempfile::tempdir().unwrap();
    let args = agent(root.path(), "");
    let (paths, file) = (args.paths("kube-etcd"), args.static_pods().join(MANIFEST));
    let released = || {
        put(&file, "manifests/etcd.yaml");
        let stand_in = Manifest::read(&file).unwrap().unwrap();
        assert!(stand_in.is_stand_in());
        restore_original(&file, &stand_in, &paths).unwrap();
        read(&file)
    };
    let pod = |text: &str| yaml::decode(text.as_bytes()).unwrap();
    assert_eq!(pod(&released()), pod(&fixture("kubeadm-etcd.yaml")));
    put(&paths.original_manifest(), "kubeadm-etcd.yaml");
    assert_eq!(released(), fixture("kubeadm-etcd.yaml"));
}

/// A new manifest would restart the relay, and close the API server's connections.
#[test]
fn the_relay_keeps_its_manifest_and_finds_its_port_there() {
    let root = tempfile::tempdir().unwrap();
    let mut args = agent(root.path(), "");
    args.keeper_binary = root.path().join("binary");
    fs::write(&args.keeper_binary, "binary").unwrap();
    let relay = Relay::new(&args, "kube-etcd");
    put(&relay.manifest(), "manifests/relay-etcd-kube-etcd.yaml");
    assert_eq!(relay.lost_config().unwrap().unwrap().port, 2384);

    let config = serde_json::from_str(&fixture("documents/relay.json")).unwrap();
    relay.install(&config, Some("registry.example/etcd:v3.6.16")).unwrap();
    assert_eq!(read(&relay.manifest()), fixture("manifests/relay-etcd-kube-etcd.yaml"));
}

/// A worker fences the writes of its predecessor by claiming the same keys.
#[test]
fn receipts_keep_their_keys_and_values() {
    for line in fixture("receipts.txt").lines() {
        let (key, hex) = line.split_once(' ').unwrap();
        let [index, set, node, ..] = key.rsplit('/').collect::<Vec<_>>()[..] else {
            panic!("{key}")
        };
        let request = SlotKeys::new(node, set).read(index.parse().unwrap());
        assert_eq!(frame::decode::<Range>(&request).unwrap().key, key);

        let value = hex::decode(hex).unwrap();
        let kvs = vec![KeyValue { value: value.into(), ..KeyValue::default() }];
        let id = AttemptId(u128::from_str_radix(&hex[2..], 16).unwrap());
        let found = stored(&RangeResponse { kvs, ..RangeResponse::default() });
        assert_eq!(found.receipt, Some(Receipt::Done(id)), "{key}");
    }
}
