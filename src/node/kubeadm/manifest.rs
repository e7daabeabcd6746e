//! kubeadm's `etcd.yaml`. It is kept as a JSON value, so that fields unknown to this release stay.

use std::io;
use std::path::Path;

use serde_json::{Value, json};

use super::Arguments;

/// The annotation that marks a stand-in. Its value is the fields that the stand-in lacks.
pub(super) const REPLACED: &str = "etcd.database.coreos.com/replaced";
/// The annotation that makes each stand-in a new pod for the kubelet.
pub(super) const COVERED_AT: &str = "etcd.database.coreos.com/covered-at";
/// The stand-in's volume with the keeper's binary.
pub(super) const VOLUME: &str = "etcd-operator";
/// The stand-in's subcommand.
pub(super) const SUBCOMMAND: &str = "stand-in";
/// The container's fields that the stand-in lacks or replaces.
pub(super) const REPLACED_FIELDS: [&str; 4] =
    ["livenessProbe", "readinessProbe", "startupProbe", "ports"];
pub(super) const CONTAINER: &str = "/spec/containers/0";

/// Why `etcd.yaml` cannot be read or replaced.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The file system failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is neither YAML nor JSON.
    #[error("it is not valid YAML: {0}")]
    Syntax(#[from] serde_yaml_ng::Error),
    /// The file is not a pod with a container.
    #[error("it is not a pod with a container")]
    NotAPod,
    /// Another program has written the file since it was read.
    #[error("it was changed by another program in the meantime")]
    Changed,
}

/// The content of `etcd.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The file as it was read.
    pub(super) text: String,
    /// kubeadm's pod. For a stand-in, this is without the operator's changes.
    pub(super) pod: Value,
    is_stand_in: bool,
}

impl Manifest {
    /// Reads the file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// When it cannot be read, or is not a pod.
    pub fn read(path: &Path) -> Result<Option<Self>, ManifestError> {
        match std::fs::read_to_string(path) {
            Ok(text) => Self::parse(text).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Parses a manifest, or a mirror pod in JSON.
    ///
    /// # Errors
    /// When it is not a pod.
    pub fn parse(text: String) -> Result<Self, ManifestError> {
        let mut pod: Value = serde_yaml_ng::from_str(&text)?;
        if !pod.pointer(CONTAINER).is_some_and(Value::is_object) {
            return Err(ManifestError::NotAPod);
        }
        // The command decides, because it says who runs etcd even if the annotation was removed.
        let is_stand_in =
            pod.pointer(&format!("{CONTAINER}/command/1")) == Some(&json!(SUBCOMMAND));
        if is_stand_in {
            remove_additions(&mut pod);
        }
        Ok(Self { text, pod, is_stand_in })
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
        self.field(&format!("{CONTAINER}/{name}"))
    }

    /// The etcd image.
    #[must_use]
    pub fn image(&self) -> &str {
        self.of_container("image").and_then(Value::as_str).unwrap_or_default()
    }

    /// The program, followed by its arguments.
    pub(super) fn command_line(&self) -> impl Iterator<Item = &str> {
        let words = |name| self.of_container(name).and_then(Value::as_array).into_iter().flatten();
        words("command").chain(words("args")).filter_map(Value::as_str)
    }

    /// etcd's arguments.
    #[must_use]
    pub fn arguments(&self) -> Arguments {
        Arguments::new(self.command_line().skip(1))
    }
}

/// Undoes what [`super::cover`] does to a pod. Other edits stay.
fn remove_additions(pod: &mut Value) {
    let annotations = pod.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let replaced = annotations.and_then(|annotations| {
        annotations.remove(COVERED_AT);
        serde_json::from_str(annotations.remove(REPLACED)?.as_str()?).ok()
    });
    for list in ["/spec/volumes", &format!("{CONTAINER}/volumeMounts")] {
        if let Some(Value::Array(items)) = pod.pointer_mut(list) {
            items.retain(|item| item.get("name") != Some(&json!(VOLUME)));
        }
    }
    let Some(Value::Object(container)) = pod.pointer_mut(CONTAINER) else { return };
    container.remove("readinessProbe");
    if let Some(Value::Object(fields)) = replaced {
        container.extend(fields);
    }
    if let Some(Value::Array(command)) = container.get_mut("command") {
        command.drain(..2);
    }
}
