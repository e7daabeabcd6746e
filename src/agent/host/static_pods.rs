//! The kubelet's static pod directory: the format of what we write there, and what the kubelet finds there.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, PodSpec};

use crate::problem::{Problem, Reason};

/// The kubelet reads no more of a manifest.
const LARGEST: u64 = 10 << 20;

/// The settings of a pod that has to start without the API, cluster DNS or a network add-on.
pub(crate) fn host_pod((class, priority): (&str, i32)) -> PodSpec {
    PodSpec {
        host_network: Some(true),
        dns_policy: Some("Default".into()),
        enable_service_links: Some(false),
        automount_service_account_token: Some(false),
        priority_class_name: Some(class.into()),
        priority: Some(priority),
        ..PodSpec::default()
    }
}

/// A manifest is JSON, whatever its file is called. The kubelet reads YAML 1.1, in which a label such as `yes` or `1_000` is not a
/// string, and it stops the pod of a file that it cannot decode.
pub(crate) fn encode(pod: &Pod) -> Result<String, Problem> {
    let json = serde_json::to_string_pretty(pod);
    json.map(|json| json + "\n").map_err(|error| {
        Problem::new(Reason::NodeFiles, format!("cannot encode a manifest: {error}"))
    })
}

/// JSON, or the YAML of other tools and of earlier releases.
pub(crate) fn decode(text: &str) -> Option<Pod> {
    // A YAML parser would reject or fold some characters that JSON strings may contain.
    serde_json::from_str(text).ok().or_else(|| serde_yaml_ng::from_str(text).ok())
}

/// The pods in `dir`, sorted by file name. Like the kubelet, this reads every file whose name does not start with a dot.
pub(crate) fn list(dir: &Path) -> Result<Vec<(PathBuf, Pod)>, Problem> {
    let read = |path: PathBuf| Some((path.clone(), decode(&std::fs::read_to_string(path).ok()?)?));
    Ok(files(dir)?.into_iter().filter_map(read).collect())
}

fn files(dir: &Path) -> Result<Vec<PathBuf>, Problem> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Problem::file("read", dir, &error)),
    };
    let visible =
        entries.flatten().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let is_small_file = |path: &PathBuf| {
        std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() <= LARGEST)
    };
    let mut paths: Vec<PathBuf> = visible.map(|entry| entry.path()).filter(is_small_file).collect();
    paths.sort();
    Ok(paths)
}

/// Fails if another file beside `manifest` defines the pod `name` in `namespace`. The kubelet would run either of them.
pub(crate) fn check_no_copy(
    manifest: &Path,
    namespace: Option<&str>,
    name: &str,
) -> Result<(), Problem> {
    let is_copy = |path: &PathBuf| {
        // This runs every second, and most files need not be parsed.
        let pod = std::fs::read_to_string(path)
            .ok()
            .filter(|text| text.contains(name))
            .and_then(|text| decode(&text));
        pod.is_some_and(|pod| {
            pod.metadata.name.as_deref() == Some(name)
                && pod.metadata.namespace.as_deref() == namespace
        })
    };
    let others =
        files(manifest.parent().unwrap_or(manifest))?.into_iter().filter(|path| path != manifest);
    let copies: Vec<PathBuf> = others.filter(is_copy).collect();
    if copies.is_empty() {
        return Ok(());
    }
    let file_name =
        |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let names: Vec<String> = copies.iter().map(|path| file_name(path)).collect();
    Err(Problem::new(
        Reason::DuplicateManifest,
        format!(
            "the static pod directory has more than one manifest of pod {name}: {} and {}. The kubelet runs every file whose name \
             does not start with a dot; move the copy out of the directory",
            file_name(manifest),
            names.join(", ")
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_named_whatever_its_suffix_unless_the_kubelet_skips_it() {
        let dir = tempfile::tempdir().unwrap();
        let put = |file: &str, name: &str| {
            let text = format!(
                "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: kube-system}}\n"
            );
            std::fs::write(dir.path().join(file), text).unwrap();
        };
        let check = || check_no_copy(&dir.path().join("etcd.yaml"), Some("kube-system"), "etcd");
        std::fs::create_dir(dir.path().join("old")).unwrap();
        for file in ["etcd.yaml", ".etcd.yaml.swp", "old/etcd.yaml"] {
            put(file, "etcd");
        }
        put("proof.yaml", "proof-etcd");
        assert_eq!(check(), Ok(()));
        put("etcd.yaml.backup", "etcd");
        put("before", "etcd");
        let problem = check().unwrap_err();
        assert_eq!(problem.reason, Reason::DuplicateManifest);
        assert!(problem.message.contains("etcd.yaml and before, etcd.yaml.backup."), "{problem}");
    }
}
