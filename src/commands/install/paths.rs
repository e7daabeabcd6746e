//! The directories of a node that the agent mounts, and how to find out which ones an installation
//! uses.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use etcd_operator_types::flags;
use etcd_operator_types::json::{named, optional_text, strings};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use super::error::FlagError;
use super::kubeadm_dirs::uses_data_root;
use super::names::{ARGS, ENV, MOUNTS, VOLUMES};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodePath {
    StaticPods,
    OperatorRoot,
    DataRoot,
    BootData,
}

impl NodePath {
    pub(crate) const ALL: [Self; 4] =
        [Self::StaticPods, Self::OperatorRoot, Self::DataRoot, Self::BootData];

    /// The flag of `install`, and of the agent where it has one.
    pub(crate) fn flag(self) -> &'static str {
        match self {
            Self::StaticPods => "--static-pod-path",
            Self::OperatorRoot => "--operator-root",
            Self::DataRoot => "--data-root",
            Self::BootData => "--boot-data",
        }
    }

    /// The agent reads boot etcd's data directory from its manifest, so that one is only a mount.
    pub(crate) fn setting(self) -> Option<&'static str> {
        match self {
            Self::StaticPods => Some("ETCD_OPERATOR_STATIC_POD_PATH"),
            Self::OperatorRoot => Some("ETCD_OPERATOR_ROOT"),
            Self::DataRoot => Some("ETCD_OPERATOR_DATA_ROOT"),
            Self::BootData => None,
        }
    }

    /// The volume in `deploy/agent.yaml`.
    pub(crate) fn volume(self) -> &'static str {
        match self {
            Self::StaticPods => "manifests",
            Self::OperatorRoot => "operator",
            Self::DataRoot => "data",
            Self::BootData => "boot-data",
        }
    }

    pub(crate) fn default_path(self) -> &'static str {
        match self {
            Self::StaticPods => "/etc/kubernetes/manifests",
            Self::OperatorRoot => "/var/lib/etcd-operator",
            Self::DataRoot => "/var/lib/etcd",
            Self::BootData => "/var/lib/etcd-boot",
        }
    }

    /// What the installed agent uses, in the order of precedence that the agent itself applies.
    pub(crate) fn installed(
        self,
        agent: Option<&Value>,
        settings: &BTreeMap<String, String>,
    ) -> Option<String> {
        let configured = self.setting().and_then(|key| settings.get(key)).map(String::as_str);
        if let Some(path) = agent.and_then(|agent| self.in_container(agent)).or(configured) {
            return Some(path.to_owned());
        }
        // Without a setting the agent uses its default, unless that is not mounted: then the
        // setting comes from elsewhere, or is lost.
        let mount = self.mount(agent?)?.container;
        let uses_default =
            self.setting().is_some() && Path::new(self.default_path()).starts_with(&mount);
        Some(if uses_default { self.default_path().to_owned() } else { mount })
    }

    /// A value in the container's own `args` or `env`, which takes precedence over the ConfigMap.
    pub(crate) fn in_container(self, agent: &Value) -> Option<&str> {
        let key = self.setting()?;
        let args = Vec::from_iter(strings(agent, ARGS));
        flag_value(&args, self.flag()).or_else(|| optional_text(named(agent, ENV, key)?, "/value"))
    }

    /// How the installed agent mounts it.
    pub(crate) fn mount(self, agent: &Value) -> Option<Mount> {
        let host = optional_text(named(agent, VOLUMES, self.volume())?, "/hostPath/path")?;
        let container = optional_text(named(agent, MOUNTS, self.volume())?, "/mountPath")?;
        Some(Mount { host: host.to_owned(), container: container.to_owned() })
    }

    /// What a running member uses. Its keeper is given `<root>/<namespace>/<cluster>`.
    pub(crate) fn of_member(self, pod: &Pod) -> Option<String> {
        let flag = match self {
            Self::OperatorRoot => "--dir",
            Self::DataRoot => "--data",
            Self::StaticPods | Self::BootData => return None,
        };
        let keeper = pod.spec.as_ref()?.containers.first()?;
        let command: Vec<&str> = keeper.command.iter().flatten().map(String::as_str).collect();
        let dir = flag_value(&command, "--dir")?;
        let path = Path::new(flag_value(&command, flag)?);
        let root = match self {
            // Neither an adopted cluster nor one that was created on a kubeadm node uses the data
            // root.
            Self::DataRoot if !uses_data_root(&command) || path.starts_with(dir) => return None,
            _ => path.parent()?.parent()?,
        };
        Some(root.to_str()?.to_owned())
    }
}

/// A hostPath volume and where the agent sees it. The two differ only in installations that were
/// edited by hand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) host: String,
    pub(crate) container: String,
}

fn flag_value<'a>(args: &[&'a str], flag: &str) -> Option<&'a str> {
    let wanted = flag.trim_start_matches('-');
    flags::parse(args.iter().copied()).into_iter().rfind(|(name, _)| *name == wanted)?.1
}

/// Parses a path flag, and drops redundant slashes.
pub(crate) fn parse(text: &str) -> Result<String, FlagError> {
    let path = Path::new(text);
    let is_plain = path.components().all(|part| part != Component::ParentDir)
        && !text.contains(|c: char| c == ':' || c.is_control());
    if !path.is_absolute() || !is_plain || path.parent().is_none() {
        return Err(FlagError::Expected(
            "an absolute path other than /, without '..' or ':'".into(),
        ));
    }
    Ok(path.components().collect::<PathBuf>().to_string_lossy().into_owned())
}
