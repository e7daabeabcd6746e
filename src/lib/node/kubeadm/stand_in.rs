//! Replaces kubeadm's manifest with a stand-in, and back.
//!
//! The stand-in is kubeadm's own pod with an idle program in front of its command. kubeadm, Cluster
//! API and monitoring find the pod that they expect, and the keeper runs etcd.

use std::path::Path;
use std::{fs, io};

use etcd_operator_etcd::yaml;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::{Map, Value, json};

use super::error::ManifestError;
use super::manifest::{INSTALLED_AT, Manifest, REPLACED, REPLACED_FIELDS, SUBCOMMAND, VOLUME};
use crate::contract::Paths;
use crate::{clock, files};

/// What a stand-in needs of the operator.
#[derive(Clone, Copy, Debug)]
pub struct StandIn<'a> {
    /// The keeper's binary on the node.
    pub keeper: &'a Path,
    /// The keeper's port for probes.
    pub probe_port: u16,
}

/// Saves kubeadm's manifest, and replaces it with a stand-in.
///
/// # Errors
/// When the file is no longer `original`, or the file system fails.
pub fn install_stand_in(
    file: &Path,
    original: &Manifest,
    paths: &Paths,
    stand_in: StandIn<'_>,
) -> Result<(), ManifestError> {
    files::write_text(&paths.original_manifest(), &original.bytes)?;
    exchange(file, &original.bytes, &encode(&stand_in.of(original).ok_or(ManifestError::NotAPod)?)?)
}

/// Puts kubeadm's manifest back, byte for byte. If the stand-in was edited, the edits stay.
///
/// # Errors
/// When the file is no longer `stand_in`, or the file system fails.
pub fn restore_original(
    file: &Path,
    stand_in: &Manifest,
    paths: &Paths,
) -> Result<(), ManifestError> {
    let saved = Manifest::read(&paths.original_manifest()).ok().flatten();
    let bytes = match saved.filter(|saved| saved.pod == stand_in.pod) {
        Some(saved) => saved.bytes,
        None => encode(&stand_in.pod)?,
    };
    exchange(file, &stand_in.bytes, &bytes)
}

impl StandIn<'_> {
    fn of(self, original: &Manifest) -> Option<Value> {
        let mut pod = original.pod.clone();
        let bin = self.keeper.parent()?;
        let container = pod.pointer_mut(&original.container)?.as_object_mut()?;
        let take = |name: &str| container.remove_entry(name);
        let replaced: Map<String, Value> = REPLACED_FIELDS.into_iter().filter_map(take).collect();
        let probe = json!({
            "httpGet": { "host": "127.0.0.1", "path": "/readyz", "port": self.probe_port },
            "periodSeconds": 1,
            "timeoutSeconds": 15,
        });
        container.insert("readinessProbe".into(), probe);
        let prefix = [json!(self.keeper), json!(SUBCOMMAND)];
        container.get_mut("command")?.as_array_mut()?.splice(..0, prefix);
        let mount = json!({ "name": VOLUME, "mountPath": bin, "readOnly": true });
        container.get_mut("volumeMounts")?.as_array_mut()?.push(mount);
        let volume = json!({ "name": VOLUME, "hostPath": { "path": bin, "type": "Directory" } });
        pod.pointer_mut("/spec/volumes")?.as_array_mut()?.push(volume);
        let annotations = pod.pointer_mut("/metadata/annotations")?.as_object_mut()?;
        annotations.insert(REPLACED.into(), Value::Object(replaced).to_string().into());
        annotations.insert(INSTALLED_AT.into(), clock::now().to_string().into());
        Some(pod)
    }
}

/// Replaces the file if it has the expected content. kubeadm takes no lock, so the files are
/// exchanged atomically, and exchanged back if the replaced file had changed in the meantime.
fn exchange(file: &Path, expected: &[u8], bytes: &[u8]) -> Result<(), ManifestError> {
    let is_expected = |path: &Path| fs::read(path).is_ok_and(|found| found == expected);
    // The kubelet ignores a name that starts with a dot.
    let other = file.with_file_name(super::EXCHANGED);
    // Linux reports two moves: the first name to the second, then back. With the names the other
    // way round the kubelet would last see the manifest leave, and run no pod until its next scan.
    let swap = || renameat_with(CWD, file, CWD, &other, RenameFlags::EXCHANGE);
    files::write_text(&other, bytes)?;
    let result = (|| {
        if !is_expected(file) {
            return Err(ManifestError::Changed);
        }
        swap().map_err(io::Error::from)?;
        if is_expected(&other) {
            return Ok(());
        }
        swap().map_err(io::Error::from)?;
        Err(ManifestError::Changed)
    })();
    fs::remove_file(&other)?;
    files::sync_parent(file)?;
    result
}

fn encode(pod: &Value) -> io::Result<Vec<u8>> {
    yaml::encode(pod).map(String::into_bytes).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::mem::MaybeUninit;
    use std::path::PathBuf;

    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

    use super::*;
    use crate::kubeadm::testing::{ORIGINAL, edited};

    struct Node {
        root: tempfile::TempDir,
    }

    impl Node {
        fn new() -> Self {
            let node = Self { root: tempfile::tempdir().unwrap() };
            fs::write(node.file(), ORIGINAL).unwrap();
            node
        }

        fn file(&self) -> PathBuf {
            self.root.path().join("etcd.yaml")
        }

        fn paths(&self) -> Paths {
            Paths::of(self.root.path().into(), PathBuf::new())
        }

        fn read(&self) -> Manifest {
            Manifest::read(&self.file()).unwrap().unwrap()
        }

        fn install_stand_in(&self, original: &Manifest) -> Result<(), ManifestError> {
            let stand_in = StandIn { keeper: "/op/bin/keeper".as_ref(), probe_port: 2383 };
            install_stand_in(&self.file(), original, &self.paths(), stand_in)
        }
    }

    #[test]
    fn a_stand_in_looks_like_kubeadms_pod_but_starts_no_etcd() {
        let node = Node::new();
        let original = node.read();
        node.install_stand_in(&original).unwrap();
        let stand_in = node.read();
        assert!(stand_in.is_stand_in() && !original.is_stand_in());
        assert_eq!(stand_in.pod, original.pod);
        let written: Value = yaml::decode(&stand_in.bytes).unwrap();
        let container = written.pointer(&original.container).unwrap();
        assert_eq!(container["command"][0], "/op/bin/keeper");
        assert_eq!(container["readinessProbe"]["httpGet"]["port"], 2383);
        assert!(container.get("livenessProbe").is_none() && container.get("ports").is_none());
        assert_eq!(written["metadata"]["labels"], original.pod["metadata"]["labels"]);
        // kubeadm waits for the pod's hash to change, and the kubelet would report a UID instead.
        assert!(written["metadata"].get("uid").is_none());
    }

    #[test]
    fn the_original_comes_back_byte_for_byte() {
        let sidecar = edited(&[("  containers:\n", "  containers:\n  - name: backup\n")]);
        for text in
            [ORIGINAL, &format!("\u{feff}# ours\n{ORIGINAL}").replace('\n', "\r\n"), &sidecar]
        {
            let node = Node::new();
            fs::write(node.file(), text).unwrap();
            node.install_stand_in(&node.read()).unwrap();
            assert!(node.read().is_stand_in());
            restore_original(&node.file(), &node.read(), &node.paths()).unwrap();
            assert_eq!(fs::read_to_string(node.file()).unwrap(), text);
        }
    }

    #[test]
    fn the_last_that_the_kubelet_sees_of_the_manifest_is_its_arrival() {
        let node = Node::new();
        let watch = inotify::init(CreateFlags::NONBLOCK).unwrap();
        inotify::add_watch(&watch, node.root.path(), WatchFlags::MOVE | WatchFlags::DELETE)
            .unwrap();
        node.install_stand_in(&node.read()).unwrap();
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&watch, &mut buffer);
        let mut last = None;
        while let Ok(event) = events.next() {
            if event.file_name() == Some(c"etcd.yaml") {
                last = Some(event.events());
            }
        }
        assert_eq!(last, Some(ReadFlags::MOVED_TO));
    }

    #[test]
    fn edits_of_the_stand_in_stay_and_a_lost_copy_does_not_matter() {
        let edit = |text: &str| text.replace("snapshot-count=10000", "snapshot-count=500");
        let node = Node::new();
        node.install_stand_in(&node.read()).unwrap();
        fs::write(node.file(), edit(&fs::read_to_string(node.file()).unwrap())).unwrap();
        restore_original(&node.file(), &node.read(), &node.paths()).unwrap();
        let expected = Manifest::parse(edit(ORIGINAL)).unwrap().pod;
        assert_eq!((node.read().pod, node.read().is_stand_in()), (expected.clone(), false));

        node.install_stand_in(&node.read()).unwrap();
        fs::remove_file(node.paths().original_manifest()).unwrap();
        restore_original(&node.file(), &node.read(), &node.paths()).unwrap();
        assert_eq!((node.read().pod, node.read().is_stand_in()), (expected, false));
    }

    #[test]
    fn a_file_that_kubeadm_has_replaced_or_moved_away_is_left_alone() {
        let node = Node::new();
        let stale = node.read();
        let newer = ORIGINAL.replace("3.6.5-0", "3.6.8-0");
        fs::write(node.file(), &newer).unwrap();
        assert!(matches!(node.install_stand_in(&stale), Err(ManifestError::Changed)));
        assert_eq!(node.read().bytes, newer.as_bytes());
        fs::remove_file(node.file()).unwrap();
        assert!(matches!(node.install_stand_in(&stale), Err(ManifestError::Changed)));
        assert!(!node.file().exists());
    }
}
