//! Decides what to install. For each value, a flag wins over what is installed, and that over the
//! default.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_command::mode::Mode;
use etcd_operator_types::json::{items, optional_text};
use etcd_operator_types::names::CLUSTER_LABEL;
use kube::ResourceExt as _;
use serde_json::Value;

use super::api_servers::AUTO;
use super::args::{DryRun, InstallArgs};
use super::ca::CaPair;
use super::error::InstallError;
use super::installed::Installed;
use super::kubeadm_dirs::KubeadmDirs;
use super::names::{DEFAULT_CLUSTER, SECRET_NAME_IN_POLICY};
use super::objects::name;
use super::paths::{Mount, NodePath};
use super::settings::{
    self, ALLOWED_IMAGES, API_SERVERS, DEFAULT_REPOSITORY, STANDALONE, Settings,
};

const DEFAULT_ETCD_REPOSITORY: &str = etcd_operator_api::cluster::DEFAULT_REPOSITORY;

pub(crate) struct Desired {
    pub(crate) namespace: String,
    pub(crate) image: String,
    pub(crate) cluster: String,
    pub(crate) ca_secret: String,
    /// `None` leaves the Secret as it is.
    pub(crate) ca: Option<CaPair>,
    pub(crate) mode: Mode,
    pub(crate) member_dirs: KubeadmDirs,
    pub(crate) backup_secrets: Vec<String>,
    /// An empty list keeps the installed pull secrets.
    pub(crate) image_pull_secrets: Vec<String>,
    /// `None` keeps the installed SELinux type.
    pub(crate) selinux_type: Option<String>,
    pub(crate) settings: Settings,
    /// The directories that the agent uses.
    pub(crate) paths: BTreeMap<NodePath, String>,
    pub(crate) mounts: BTreeMap<NodePath, Mount>,
}

impl Desired {
    pub(crate) fn merge(
        args: &InstallArgs,
        installed: &Installed,
        discovered: &[String],
    ) -> Result<Self, InstallError> {
        let installed_image = || {
            optional_text(installed.controller.as_ref()?, "/spec/template/spec/containers/0/image")
        };
        let Some(image) = args.image.as_deref().or_else(installed_image) else {
            let message = format!(
                "--image is required: the operator is not installed in namespace {}",
                installed.namespace
            );
            return Err(InstallError::Usage(message));
        };
        let cluster = args.cluster.as_deref().or_else(|| installed_cluster(installed));
        let ca_secret = args.ca_secret.as_deref().or_else(|| installed_ca_secret(installed));
        let member_dirs = args.member_dirs.with_mounts_of(installed.agent.as_ref());
        let mut desired = Self {
            namespace: installed.namespace.clone(),
            image: image.to_owned(),
            cluster: cluster.unwrap_or(DEFAULT_CLUSTER).to_owned(),
            ca_secret: ca_secret.unwrap_or(DEFAULT_CA_SECRET).to_owned(),
            ca: None,
            mode: member_dirs.mode(),
            member_dirs,
            backup_secrets: args.backup_secrets.clone(),
            image_pull_secrets: args.image_pull_secrets.clone(),
            selinux_type: args.selinux_type.clone(),
            settings: merge_settings(args, &installed.settings, discovered)?,
            paths: BTreeMap::new(),
            mounts: BTreeMap::new(),
        };
        NodePath::ALL.into_iter().try_for_each(|path| desired.merge_path(path, args, installed))?;
        Ok(desired)
    }

    fn merge_path(
        &mut self,
        which: NodePath,
        args: &InstallArgs,
        installed: &Installed,
    ) -> Result<(), InstallError> {
        let agent = installed.agent.as_ref();
        let earlier = which.installed(agent, &installed.settings);
        let of_members = || installed.member_pods.iter().find_map(|pod| which.of_member(pod));
        let given = args.path(which);
        let path = given
            .map(str::to_owned)
            .or(earlier)
            .or_else(of_members)
            .unwrap_or_else(|| which.default_path().to_owned());
        // A mount that was edited by hand stays as it is unless a flag names another directory.
        let kept = agent.and_then(|agent| which.mount(agent)).filter(|mount| {
            Path::new(&path).starts_with(&mount.container)
                && (given.is_none() || mount.host == mount.container)
        });
        let mount = kept.unwrap_or_else(|| Mount { host: path.clone(), container: path.clone() });
        if let Some((other, _)) =
            self.mounts.iter().find(|(_, other)| other.container == mount.container)
        {
            let flag = which.flag();
            let other = other.flag();
            let remedy = match which {
                NodePath::BootData => "leave out --boot-data, as that directory is mounted already",
                NodePath::StaticPods | NodePath::DataRoot | NodePath::OperatorRoot => {
                    "each needs a directory of its own"
                }
            };
            return Err(InstallError::Usage(format!(
                "{flag} and {other} are both {path}; {remedy}"
            )));
        }
        if let Some(key) = which.setting() {
            self.settings.insert(key.to_owned(), path.clone());
        }
        self.paths.insert(which, path);
        self.mounts.insert(which, mount);
        Ok(())
    }

    pub(crate) fn allows_standalone(&self) -> bool {
        allows_standalone(&self.settings)
    }

    pub(crate) fn api_servers(&self) -> Vec<&str> {
        settings::items(&self.settings, API_SERVERS)
    }

    /// Whether this run turns standalone clusters off.
    pub(crate) fn ends_standalone(&self, installed: &Installed) -> bool {
        allows_standalone(&installed.settings) && !self.allows_standalone()
    }
}

fn allows_standalone(settings: &Settings) -> bool {
    settings.get(STANDALONE).is_some_and(|value| value == "true")
}

fn merge_settings(
    args: &InstallArgs,
    installed: &Settings,
    discovered: &[String],
) -> Result<Settings, InstallError> {
    let mut merged = installed.clone();
    merged.retain(|key, _| !args.unset.contains(key));
    merged.extend(args.set.iter().cloned());
    if let Some(standalone) = args.standalone {
        merged.insert(STANDALONE.into(), standalone.to_string());
    }

    if !args.api_servers.is_empty() || settings::items(&merged, API_SERVERS).is_empty() {
        let given = if args.api_servers.is_empty() {
            &[AUTO.to_owned()]
        } else {
            args.api_servers.as_slice()
        };
        let urls: Vec<&str> = given
            .iter()
            .flat_map(|url| if url == AUTO { discovered } else { std::slice::from_ref(url) })
            .map(String::as_str)
            .collect();
        merged.insert(API_SERVERS.into(), urls.join(","));
    }

    // An installation that allows images but has no default relies on spec.repository, and gets no
    // default now.
    let is_first =
        !installed.contains_key(DEFAULT_REPOSITORY) && !installed.contains_key(ALLOWED_IMAGES);
    if let Some(repository) =
        args.etcd_repository.as_deref().or(is_first.then_some(DEFAULT_ETCD_REPOSITORY))
    {
        merged.insert(DEFAULT_REPOSITORY.into(), repository.to_owned());
    }
    // The earlier repository stays allowed, because members run its image until the rollout has
    // reached them.
    let is_touched = args.etcd_repository.is_some()
        || is_first
        || merged.get(ALLOWED_IMAGES) != installed.get(ALLOWED_IMAGES);
    if let Some(repository) =
        merged.get(DEFAULT_REPOSITORY).filter(|repository| is_touched && !repository.is_empty())
    {
        let mut allowed = settings::items(&merged, ALLOWED_IMAGES);
        if !allowed.contains(&repository.as_str()) {
            allowed.push(repository);
        }
        let allowed = allowed.join(",");
        merged.insert(ALLOWED_IMAGES.into(), allowed);
    }

    if args.dry_run == Some(DryRun::Client) && settings::items(&merged, API_SERVERS).is_empty() {
        return Err(InstallError::Usage(
            "--dry-run=client cannot discover the API servers; name them with --api-server".into(),
        ));
    }
    Ok(merged)
}

/// Before the pivot, only the controller's Role records the cluster's name. After everything was
/// deleted, only the members' pods do.
fn installed_cluster(installed: &Installed) -> Option<&str> {
    let of_role = || {
        let mut rules = items(installed.role.as_ref()?, "/rules").iter();
        rules.find_map(|rule| optional_text(rule, "/resourceNames/0")?.strip_suffix("-endpoints"))
    };
    let of_pods = || Some(installed.member_pods.first()?.labels().get(CLUSTER_LABEL)?.as_str());
    installed.datastore().map(name).or_else(of_role).or_else(of_pods)
}

/// Before the pivot, the protection policy records the Secret's name.
fn installed_ca_secret(installed: &Installed) -> Option<&str> {
    installed.datastore().map(ca_secret_of).or_else(|| {
        let condition =
            optional_text(installed.protection.as_ref()?, "/spec/matchConditions/0/expression")?;
        condition.split_once(SECRET_NAME_IN_POLICY)?.1.split('\'').nth(1)
    })
}

pub(crate) fn ca_secret_of(cluster: &Value) -> &str {
    optional_text(cluster, "/spec/TLS/ca/secretName").unwrap_or(DEFAULT_CA_SECRET)
}
