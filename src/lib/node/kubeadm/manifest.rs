//! kubeadm's `etcd.yaml`. It is kept as a JSON value, so that fields unknown to this release stay.

use std::io;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::yaml;
use etcd_operator_types::json::{items, optional_text, strings, text};
use serde_json::{Value, json};

use super::Arguments;
use super::error::ManifestError;

/// The annotation that marks a stand-in. Its value is the fields that the stand-in lacks.
pub(super) const REPLACED: &str = "etcd.database.coreos.com/replaced";
/// The annotation that makes each stand-in a new pod for the kubelet.
pub(super) const INSTALLED_AT: &str = "etcd.database.coreos.com/covered-at";
/// The stand-in's volume with the keeper's binary.
pub(super) const VOLUME: &str = "etcd-operator";
/// The stand-in's subcommand.
pub(super) const SUBCOMMAND: &str = "stand-in";
/// The container's fields that the stand-in lacks or replaces.
pub(super) const REPLACED_FIELDS: [&str; 4] =
    ["livenessProbe", "readinessProbe", "startupProbe", "ports"];
/// The flags that the keeper needs or sets. etcd exits if a flag is also set by its environment
/// variable, so these are moved to the command line.
const KEEPERS_FLAGS: [&str; 14] = [
    "name",
    "data-dir",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "feature-gates",
    "experimental-initial-corrupt-check",
    "experimental-compact-hash-check-enabled",
];

/// The content of `etcd.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The file as it was read.
    pub(super) bytes: Vec<u8>,
    /// kubeadm's pod. For a stand-in, this is without the operator's changes.
    pub(super) pod: Value,
    /// The JSON pointer of the main container. A patch puts its sidecar in front.
    pub(super) container: String,
    /// The main container's arguments as they are written, without the program.
    pub(super) command_line: Arguments,
    is_stand_in: bool,
}

impl Manifest {
    /// Reads the file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// When it cannot be read, or is not a pod.
    pub fn read(path: &Path) -> Result<Option<Self>, ManifestError> {
        match std::fs::read(path) {
            Ok(bytes) => Self::decode(bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Parses a manifest, or a mirror pod in JSON.
    ///
    /// # Errors
    /// When it is not a pod.
    pub fn parse(text: String) -> Result<Self, ManifestError> {
        Self::decode(text.into_bytes())
    }

    fn decode(bytes: Vec<u8>) -> Result<Self, ManifestError> {
        let mut pod = yaml::decode(&bytes)?;
        let is_main =
            |container: &Value| matches!(text(container, "/name"), "etcd" | "kube-apiserver");
        let index = items(&pod, "/spec/containers").iter().position(is_main).unwrap_or(0);
        let container = format!("/spec/containers/{index}");
        if !pod.pointer(&container).is_some_and(Value::is_object) {
            return Err(ManifestError::NotAPod);
        }
        // The command decides, because it says who runs etcd even if the annotation was removed.
        let is_stand_in =
            pod.pointer(&format!("{container}/command/1")) == Some(&json!(SUBCOMMAND));
        if is_stand_in {
            remove_additions(&mut pod, &container);
        }
        let words_of = |field: &str| strings(&pod, &format!("{container}/{field}"));
        let words = words_of("command").chain(words_of("args"));
        let command_line = Arguments::new(words.skip(1));
        Ok(Self { bytes, pod, container, command_line, is_stand_in })
    }

    /// Whether the pod only idles, so that the keeper has to run etcd.
    #[must_use]
    pub fn is_stand_in(&self) -> bool {
        self.is_stand_in
    }

    /// Whether it has the annotation by which kubeadm finds its members.
    #[must_use]
    pub fn is_kubeadms(&self) -> bool {
        self.field("/metadata/annotations/kubeadm.kubernetes.io~1etcd.advertise-client-urls")
            .is_some()
    }

    /// A field of kubeadm's pod, by its JSON pointer.
    #[must_use]
    pub fn field(&self, pointer: &str) -> Option<&Value> {
        self.pod.pointer(pointer).filter(|value| !value.is_null())
    }

    /// A field of the etcd container.
    #[must_use]
    pub fn of_container(&self, name: &str) -> Option<&Value> {
        self.field(&format!("{}/{name}", self.container))
    }

    fn container_items(&self, list: &str) -> &[Value] {
        items(&self.pod, &format!("{}/{list}", self.container))
    }

    /// The etcd image.
    #[must_use]
    pub fn image(&self) -> &str {
        self.of_container("image").and_then(Value::as_str).unwrap_or_default()
    }

    /// The arguments with which the keeper runs this etcd. They include the flags that it needs
    /// from the environment, and name the data directory by its path on the node.
    #[must_use]
    pub fn arguments(&self) -> Arguments {
        let mut arguments = self.command_line.clone();
        for flag in KEEPERS_FLAGS {
            if let Some(value) = self.value(flag).filter(|value| arguments.get(flag) != Some(value))
            {
                arguments.set(flag, &value);
            }
        }
        let written = arguments.get("data-dir").map(PathBuf::from);
        if let Some(dir) = self.data_dir().filter(|dir| Some(dir) != written.as_ref()) {
            arguments.set("data-dir", &dir.to_string_lossy());
        }
        arguments
    }

    /// The environment that goes with [`Self::arguments`].
    pub fn environment(&self) -> impl Iterator<Item = &Value> {
        let moved = KEEPERS_FLAGS.map(Arguments::variable);
        let is_kept = move |variable: &&Value| {
            moved.iter().all(|name| text(variable, "/name") != name.as_str())
        };
        self.container_items("env").iter().filter(is_kept)
    }

    /// The value that etcd gets for a flag, from its command line or its environment. One that only
    /// the kubelet knows remains a reference, `$(NAME)`.
    #[must_use]
    pub fn value(&self, flag: &str) -> Option<String> {
        let name = Arguments::variable(flag);
        let variables = || self.container_items("env").iter();
        let value = match self.command_line.get(flag) {
            Some(value) => value.to_owned(),
            None if variables().any(|variable| text(variable, "/name") == name) => {
                format!("$({name})")
            }
            None => return None,
        };
        // A variable can refer to those before it.
        let known = variables().rev().filter(|variable| variable.get("valueFrom").is_none());
        let expanded = known.fold(value, |value, variable| {
            let reference = format!("$({})", text(variable, "/name"));
            value.replace(&reference, text(variable, "/value"))
        });
        Some(expanded).filter(|value| !value.is_empty())
    }

    /// Translates a path in the container to the path on the node. Returns `None` unless a hostPath
    /// volume holds it.
    #[must_use]
    pub fn on_node(&self, path: &Path) -> Option<PathBuf> {
        let below =
            |mount| Some((mount, path.strip_prefix(optional_text(mount, "/mountPath")?).ok()?));
        let mounts = self.container_items("volumeMounts").iter().filter_map(below);
        let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.components().count())?;
        if optional_text(mount, "/subPathExpr").is_some() {
            return None;
        }
        let volume = items(&self.pod, "/spec/volumes")
            .iter()
            .find(|volume| volume.get("name") == mount.get("name"))?;
        let root = Path::new(optional_text(volume, "/hostPath/path")?);
        Some(root.join(text(mount, "/subPath")).join(rest).iter().collect())
    }

    /// Where etcd's data is on the node. A restore by hand often changes only the volume's path.
    #[must_use]
    pub fn data_dir(&self) -> Option<PathBuf> {
        self.on_node(self.value("data-dir")?.as_ref())
    }
}

/// Undoes what [`super::install_stand_in`] does to a pod. Other edits stay.
fn remove_additions(pod: &mut Value, container: &str) {
    let annotations = pod.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let replaced = annotations.and_then(|annotations| {
        annotations.remove(INSTALLED_AT);
        serde_json::from_str(annotations.remove(REPLACED)?.as_str()?).ok()
    });
    for list in ["/spec/volumes", &format!("{container}/volumeMounts")] {
        if let Some(Value::Array(items)) = pod.pointer_mut(list) {
            items.retain(|item| item.get("name") != Some(&json!(VOLUME)));
        }
    }
    let Some(Value::Object(container)) = pod.pointer_mut(container) else { return };
    container.remove("readinessProbe");
    if let Some(Value::Object(fields)) = replaced {
        container.extend(fields);
    }
    if let Some(Value::Array(command)) = container.get_mut("command") {
        command.drain(..2);
    }
}
