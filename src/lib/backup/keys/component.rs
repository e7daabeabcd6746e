//! How a node runs the API server, the controller manager and the scheduler.
//!
//! The source is the static pod and not kubeadm's configuration, which lacks the flags that were
//! edited in by hand. On a node without such pods, the source is the process's command line.

use std::fmt;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::yaml;
use etcd_operator_types::flags;
use etcd_operator_types::json::{items, optional_text, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::host::{Host, normalize, resolve};
use super::volumes::Volume;

/// The flags whose values a new node has to choose for itself.
const NODE_FLAGS: [&str; 5] =
    ["advertise-address", "etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"];
/// The values of `--bind-address` that work on any node.
const COMMON_ADDRESSES: [&str; 4] = ["0.0.0.0", "127.0.0.1", "::", "::1"];

/// A program of the control plane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Component {
    /// The image of its static pod. `None` if it is a service of the node, or in an ordinary pod.
    pub image: Option<String>,
    /// All flags, in order. A name may occur several times.
    pub flags: Vec<Flag>,
    /// The node's paths that the pod mounts.
    pub mounts: Vec<Mount>,
    /// The pod's environment variables that have literal values.
    pub env: Vec<Flag>,
    /// The volumes of an ordinary pod. The node's paths for them last only as long as that pod, so
    /// its files are saved under the container's paths, as if it were a service.
    #[serde(skip)]
    pub(super) volumes: Vec<Volume>,
}

/// A flag or an environment variable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flag {
    /// The name, without leading dashes.
    pub name: String,
    /// The value, which may be a credential.
    pub value: String,
}

impl fmt::Debug for Flag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flag").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A mounted `hostPath` volume, in the form of kubeadm's `extraVolumes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    /// The volume's name.
    pub name: String,
    /// The path on the node, including any `subPath`.
    pub host_path: PathBuf,
    /// The path in the container.
    pub mount_path: PathBuf,
    /// Whether the container may only read.
    pub read_only: bool,
    /// The volume's type, such as `DirectoryOrCreate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_type: Option<String>,
}

impl Component {
    /// A flag's last value, which is the one that applies.
    #[must_use]
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().rfind(|flag| flag.name == name).map(|flag| flag.value.as_str())
    }

    /// The flags that another node can repeat: all but this node's addresses and its way to etcd.
    #[must_use]
    pub fn portable_flags(&self) -> Vec<&Flag> {
        let is_portable = |flag: &&Flag| match flag.name.as_str() {
            "bind-address" => COMMON_ADDRESSES.contains(&flag.value.as_str()),
            name => !NODE_FLAGS.contains(&name),
        };
        self.flags.iter().filter(is_portable).collect()
    }

    /// The node's path for a path that the program sees. `None` if no mount has it.
    #[must_use]
    pub fn host_path(&self, in_container: &Path) -> Option<PathBuf> {
        let path = normalize(in_container);
        let (mounted, rest) = self.split_at_mount(&path)?;
        Some(normalize(&mounted.join(rest)))
    }

    /// The node's path for the file that a flag names.
    pub(super) fn path_of(&self, flag: &str) -> Option<PathBuf> {
        self.host_path(Path::new(self.flag(flag).filter(|value| !value.is_empty())?))
    }

    /// Where this process finds a path that the program sees. Links resolve as in the container.
    pub(super) fn locate(&self, host: Host<'_>, in_container: &Path) -> Option<PathBuf> {
        resolve(in_container, |resolved| {
            let (mounted, rest) = if self.volumes.is_empty() {
                self.split_at_mount(resolved)?
            } else {
                self.split_at_volume(resolved)?
            };
            let mut local = host.locate(mounted)?;
            local.extend(rest);
            Some(local)
        })
    }

    /// Where this process finds the file that is to be saved under `path`.
    pub(super) fn locate_saved(&self, host: Host<'_>, path: &Path) -> Option<PathBuf> {
        if self.volumes.is_empty() { host.locate(path) } else { self.locate(host, path) }
    }

    /// Like [`Self::split_at_mount`], for an ordinary pod.
    fn split_at_volume<'a>(&'a self, path: &'a Path) -> Option<(&'a Path, &'a Path)> {
        let containing =
            self.volumes.iter().filter(|volume| path.starts_with(&volume.in_container));
        let volume = containing.max_by_key(|volume| volume.in_container.components().count())?;
        Some((&volume.on_node, path.strip_prefix(&volume.in_container).ok()?))
    }

    /// The node's path of the innermost mount that has `path`, and the part of `path` below it.
    fn split_at_mount<'a>(&'a self, path: &'a Path) -> Option<(&'a Path, &'a Path)> {
        if self.image.is_none() {
            return Some((Path::new("/"), path.strip_prefix("/").ok()?));
        }
        let containing = self.mounts.iter().filter(|mount| path.starts_with(&mount.mount_path));
        let mount = containing.max_by_key(|mount| mount.mount_path.components().count())?;
        Some((&mount.host_path, path.strip_prefix(&mount.mount_path).ok()?))
    }

    /// Reads the container of a pod that runs `program`, directly or through a wrapper.
    pub(super) fn of_pod(pod: &Value, program: &str) -> Option<Self> {
        items(pod, "/spec/containers").iter().find_map(|container| {
            let words = command_line(container, program);
            let start = words.iter().position(|word| is_program(word, program));
            // The image's entry point may be the program.
            let start =
                start.or((optional_text(container, "/name") == Some(program)).then_some(0))?;
            let mounts = items(container, "/volumeMounts").iter();
            Some(Self {
                image: Some(optional_text(container, "/image")?.to_owned()),
                flags: parse_flags(words.get(start..)?),
                mounts: mounts.filter_map(|mount| host_mount(pod, mount)).collect(),
                env: items(container, "/env").iter().filter_map(literal_variable).collect(),
                volumes: Vec::new(),
            })
        })
    }

    /// Reads the content of `/proc/PID/cmdline`, if that process runs `program`.
    pub(super) fn of_process(cmdline: &str, program: &str) -> Option<Self> {
        let words: Vec<&str> = cmdline.split_terminator('\0').collect();
        is_program(words.first()?, program)
            .then(|| Self { flags: parse_flags(&words), ..Self::default() })
    }
}

fn is_program(word: &str, program: &str) -> bool {
    !word.starts_with('-') && word.rsplit('/').next() == Some(program)
}

/// A container's command and arguments. A shell script that starts `program` is split into words.
fn command_line<'a>(container: &'a Value, program: &str) -> Vec<&'a str> {
    let mut words = Vec::new();
    let arguments = items(container, "/command").iter().chain(items(container, "/args"));
    for argument in arguments.filter_map(Value::as_str) {
        if argument.split_whitespace().any(|word| is_program(word, program)) {
            words.extend(argument.split_whitespace().filter(|word| *word != "\\"));
        } else {
            words.push(argument);
        }
    }
    words
}

/// Kubernetes takes `_` in a name for `-`.
fn parse_flags(words: &[&str]) -> Vec<Flag> {
    let all = flags::parse(words.iter().copied()).into_iter().map(|(name, value)| Flag {
        name: name.replace('_', "-"),
        value: value.unwrap_or("true").to_owned(),
    });
    all.collect()
}

fn host_mount(pod: &Value, mount: &Value) -> Option<Mount> {
    let name = optional_text(mount, "/name")?;
    let volume = items(pod, "/spec/volumes")
        .iter()
        .find(|volume| optional_text(volume, "/name") == Some(name))?;
    let sub_path = text(mount, "/subPath");
    let path_type = optional_text(volume, "/hostPath/type").filter(|_| sub_path.is_empty());
    Some(Mount {
        name: name.to_owned(),
        host_path: normalize(&Path::new(optional_text(volume, "/hostPath/path")?).join(sub_path)),
        mount_path: normalize(Path::new(optional_text(mount, "/mountPath")?)),
        read_only: mount.get("readOnly") == Some(&Value::Bool(true)),
        path_type: path_type.map(str::to_owned),
    })
}

fn literal_variable(variable: &Value) -> Option<Flag> {
    let name = optional_text(variable, "/name")?.to_owned();
    Some(Flag { name, value: optional_text(variable, "/value")?.to_owned() })
}

/// Parses JSON or the first document of YAML. The parser's error is dropped, as it may quote a key.
pub(super) fn parse_document(content: &[u8]) -> Option<Value> {
    yaml::decode(content).ok()
}
