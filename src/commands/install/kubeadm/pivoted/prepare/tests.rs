use etcd_operator_pki::Ca;

use super::super::testing::{etcd_manifest, image, pivoted_node, write};
use super::*;

#[test]
fn data_that_cannot_become_kubeadms_is_refused() {
    let refusal = |break_node: fn(&Node)| {
        let root = tempfile::tempdir().unwrap();
        let node = pivoted_node(root.path());
        break_node(&node);
        check_data(&node, &node.order().unwrap()).err().unwrap_or_default()
    };
    assert_eq!(refusal(|_| {}), "");
    let other_data = refusal(|node| write(&node.data_root().join("member/wal/0.wal"), ""));
    assert!(other_data.contains("member belongs to another etcd"), "{other_data}");
    let other_pod = refusal(|node| write(&node.etcd_manifest(), etcd_manifest(node)));
    assert!(other_pod.contains("etcd.yaml belongs to another etcd"), "{other_pod}");
    let empty = refusal(|node| fs::remove_dir_all(node.paths.member("cp1-1")).unwrap());
    assert!(empty.contains("has no data"), "{empty}");
    let shared = refusal(|node| write(&node.data_root().join("photos"), ""));
    assert!(shared.contains("which `kubeadm reset` empties"), "{shared}");
}

#[test]
fn directories_on_two_file_systems_cannot_exchange_and_keep_no_trace() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert!(can_exchange(one.path(), other.path()));
    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let on_disk = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    assert!(!can_exchange(on_disk.path(), in_memory.path()));
    assert!([one, other, in_memory, on_disk].iter().all(|dir| children(dir.path()).is_empty()));
}

#[test]
fn kubeadm_gets_the_signer_first_and_a_node_without_its_key_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let (node, pki_dir) = (pivoted_node(root.path()), root.path().join("ssl/etcd"));
    let [(signer, key), (parent, _), (_, retired_key)] =
        ["signer", "parent", "retired"].map(|name| Ca::generate(name, clock::now()).unwrap());
    write(&node.paths.pki().join("ca.crt"), format!("{parent}{signer}"));
    write(&pki_dir.join("ca.key"), retired_key);
    let why = find_ca(&node, &pki_dir).err().unwrap();
    assert!(why.contains("does not have the key of etcd's CA"), "{why}");

    CaKeys::new(node.keys.join("ca")).store("id", key.as_bytes()).unwrap();
    assert_eq!(find_ca(&node, &pki_dir).unwrap().bundle, format!("{signer}{parent}"));
}

#[test]
fn a_pod_that_is_not_the_running_member_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let node = pivoted_node(root.path());
    let check = |from: &str, to: &str| {
        let manifest = etcd_manifest(&node).replace(from, to);
        check_manifest(&node, &node.order().unwrap(), manifest.as_bytes())
    };
    assert_eq!(check("", ""), Ok(()));
    let data_root = node.data_root().to_str().unwrap();
    for (from, to) in
        [(&*image(&node), "other/etcd:3.5.0"), (data_root, "/empty"), ("10.0.0.1", "10.0.0.2")]
    {
        assert!(check(from, to).unwrap_err().contains("correct etcd.local"), "{to}");
    }
    fs::copy(node.api_server_manifest(), node.static_pods.join("kube-apiserver.yaml.bak")).unwrap();
    assert!(check("", "").unwrap_err().contains("yaml.bak is a second manifest"));
}

#[test]
fn flags_of_another_version_of_etcd_are_refused() {
    let (old, new) =
        ("--experimental-initial-corrupt-check=true", "--feature-gates=InitialCorruptCheck=true");
    for (version, flag, is_known) in [
        ("3.5.26", old, true),
        ("3.5.26", new, false),
        ("3.6.18", old, true),
        ("3.6.18", new, true),
        ("3.7.3", old, false),
        ("3.7.3", new, true),
    ] {
        let container =
            json!({"image": format!("registry/etcd:v{version}"), "command": ["etcd", flag]});
        let manifest = Manifest::parse(json!({"spec": {"containers": [container]}}).to_string());
        assert_eq!(check_flags(&manifest.unwrap()).is_ok(), is_known, "{version} {flag}");
    }
}
