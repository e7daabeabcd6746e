//! Edits the API server's manifest. kubeadm's own phase would drop the administrator's edits.

use std::path::Path;

use etcd_operator_etcd::yaml;
use etcd_operator_node::kubeadm::{Manifest, Member};
use etcd_operator_types::json::{items, items_mut, optional_text, text};
use etcd_operator_types::url;
use serde_json::Value;

/// The name of the API server's certificate and key for etcd, in kubeadm's `certificatesDir`.
pub(super) const CLIENT_PAIR: &str = "apiserver-etcd-client";

/// The manifest with kubeadm's flags for a local etcd, and without the volumes in `own_dirs`. Returns
/// `None` if it is that already.
pub(super) fn without_relay(
    content: &[u8],
    member: &Member,
    own_dirs: &[&Path],
) -> Result<Option<Vec<u8>>, String> {
    let original = yaml::decode(content).map_err(|error| error.to_string())?;
    let server = url::https(member.loopback.ip(), member.loopback.port());
    let client = |extension| member.pki_dir.with_file_name(CLIENT_PAIR).with_extension(extension);
    let files = [
        ("etcd-cafile", member.certificates.ca.clone()),
        ("etcd-certfile", client("crt")),
        ("etcd-keyfile", client("key")),
    ];
    let relay = parse(&original)?.arguments().get("etcd-servers").unwrap_or(&server).to_owned();
    let mut pod = original.clone();
    for container in items_mut(&mut pod, "/spec/containers") {
        if text(container, "/name") != "kube-apiserver" {
            continue;
        }
        for list in ["/command", "/args"] {
            let words = items_mut(container, list);
            edit_flag(words, "etcd-servers", |_| server.clone());
            edit_flag(words, "etcd-servers-overrides", |value| value.replace(&relay, &server));
            for (flag, file) in &files {
                edit_flag(words, flag, |_| file.display().to_string());
            }
        }
    }
    remove_volumes(&mut pod, own_dirs);

    let edited = parse(&pod)?;
    for (flag, file) in &files {
        let on_node = edited.value(flag).and_then(|value| edited.on_node(value.as_ref()));
        if on_node.as_ref() != Some(file) {
            let file = file.display();
            return Err(format!("it needs the flag --{flag}, and a volume that has {file}"));
        }
    }
    if pod == original {
        return Ok(None);
    }
    yaml::encode(&pod).map(|yaml| Some(yaml.into_bytes())).map_err(|error| error.to_string())
}

fn parse(pod: &Value) -> Result<Manifest, String> {
    Manifest::parse(pod.to_string()).map_err(|error| error.to_string())
}

/// Changes the value of each `--flag=value` and `--flag value`.
fn edit_flag(words: &mut [Value], flag: &str, edit: impl Fn(&str) -> String) {
    let (alone, with_value) = (format!("--{flag}"), format!("--{flag}="));
    let mut is_value = false;
    for word in words {
        let Value::String(word) = word else { continue };
        if is_value {
            *word = edit(word);
        } else if let Some(value) = word.strip_prefix(&with_value) {
            *word = format!("{with_value}{}", edit(value));
        }
        is_value = *word == alone;
    }
}

/// The kubelet would create their directories again.
fn remove_volumes(pod: &mut Value, own_dirs: &[&Path]) {
    let is_own = |volume: &&Value| is_within(optional_text(volume, "/hostPath/path"), own_dirs);
    let own = items(pod, "/spec/volumes").iter().filter(is_own);
    let names = Vec::from_iter(own.filter_map(|volume| volume.get("name").cloned()));
    let remove_from = |list: Option<&mut Value>| {
        if let Some(Value::Array(list)) = list {
            list.retain(|item| item.get("name").is_none_or(|name| !names.contains(name)));
        }
    };
    remove_from(pod.pointer_mut("/spec/volumes"));
    for containers in ["/spec/containers", "/spec/initContainers"] {
        for container in items_mut(pod, containers) {
            remove_from(container.get_mut("volumeMounts"));
        }
    }
}

pub(super) fn is_within(path: Option<&str>, dirs: &[&Path]) -> bool {
    path.is_some_and(|path| dirs.iter().any(|dir| Path::new(path).starts_with(dir)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ETCD: &str = include_str!("../../../../../tests/fixtures/kubeadm/etcd.yaml");

    fn pod(words: &[&str], dirs: &[&str]) -> Value {
        let volume = |dir: &&str| json!({"name": dir, "hostPath": {"path": dir}});
        let mount = |dir: &&str| json!({"name": dir, "mountPath": dir});
        let mounts = Vec::from_iter(dirs.iter().map(mount));
        json!({"spec": {
            "containers": [
                {"name": "sidecar", "command": ["log", "--etcd-servers=other"]},
                {"name": "kube-apiserver", "command": words, "volumeMounts": mounts},
            ],
            "volumes": Vec::from_iter(dirs.iter().map(volume)),
        }})
    }

    fn edit(pod: &Value) -> Result<Option<Value>, String> {
        let member = Manifest::parse(ETCD.into()).unwrap().member().unwrap();
        let edited = without_relay(pod.to_string().as_bytes(), &member, &[Path::new("/own")])?;
        Ok(edited.map(|yaml| yaml::decode(&yaml).unwrap()))
    }

    const BEFORE: [&str; 8] = [
        "kube-apiserver",
        "--audit-log-path=/audit/log",
        "--etcd-servers",
        "https://127.0.0.1:2384",
        "--etcd-servers-overrides=/events#https://127.0.0.1:2384,/pods#https://db:2379",
        "--etcd-cafile=/own/api-server/ca.crt",
        "--etcd-certfile=/own/api-server/client.crt",
        "--etcd-keyfile=/own/api-server/client.key",
    ];

    #[test]
    fn only_the_flags_for_etcd_and_the_operators_volumes_change() {
        let after = [
            "kube-apiserver",
            "--audit-log-path=/audit/log",
            "--etcd-servers",
            "https://127.0.0.1:2379",
            "--etcd-servers-overrides=/events#https://127.0.0.1:2379,/pods#https://db:2379",
            "--etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt",
            "--etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt",
            "--etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key",
        ];
        let after = pod(&after, &["/audit", "/etc/kubernetes/pki"]);
        let before = pod(&BEFORE, &["/audit", "/own/api-server", "/etc/kubernetes/pki"]);
        assert_eq!(edit(&before), Ok(Some(after.clone())));
        assert_eq!(edit(&after), Ok(None));
    }

    #[test]
    fn a_pod_that_would_not_see_kubeadms_certificates_is_refused() {
        let why = edit(&pod(&BEFORE, &["/own/api-server"])).unwrap_err();
        assert!(why.contains("a volume that has /etc/kubernetes/pki/etcd/ca.crt"), "{why}");
    }
}
