//! What `pivot` can do by itself on the node where `etcd-operator boot` has run: it finds boot etcd
//! and its CA, and installs the operator.

use std::path::{Path, PathBuf};

use etcd_operator_api::cluster::DEFAULT_REPOSITORY;
use etcd_operator_client::ApiServers;
use etcd_operator_node::boot;
use etcd_operator_node::contract::StaticPod;
use etcd_operator_node::control_plane::STATIC_PODS;
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_types::url::{canonical, is_loopback, strict_address};

use super::args::PivotArgs;
use super::error::PivotError;
use crate::ca::CaPair;
use crate::error::InstallError;
use crate::{InstallArgs, api_servers, install_through};

/// Boot etcd, as its manifest on this machine describes it.
pub(super) struct LocalBoot {
    pub(super) endpoint: String,
    pub(super) version: Option<String>,
    repository: Option<String>,
    data_dir: Option<PathBuf>,
    /// The operator's directory, as the relay's manifest has it.
    operator_root: Option<PathBuf>,
}

impl LocalBoot {
    /// Returns `None` if `--boot-endpoint` names another etcd.
    pub(super) fn find(args: &PivotArgs) -> Option<Self> {
        let manifest = Manifest::read(&Path::new(STATIC_PODS).join(boot::MANIFEST)).ok()??;
        let urls = manifest.value("advertise-client-urls")?;
        let is_usable = |url: &&str| strict_address(url).is_some() && !is_loopback(url);
        let endpoint = canonical(urls.split(',').find(is_usable)?);
        if args.boot_endpoint.as_ref().is_some_and(|given| canonical(given) != endpoint) {
            return None;
        }
        let image = manifest.image().rsplit_once(":v");
        Some(Self {
            endpoint,
            version: image.map(|(_, version)| version.to_owned()),
            repository: image.map(|(repository, _)| repository.to_owned()),
            data_dir: manifest.data_dir(),
            operator_root: operator_root_of_relay(&args.name),
        })
    }
}

fn operator_root_of_relay(cluster: &str) -> Option<PathBuf> {
    let file = Path::new(STATIC_PODS).join(StaticPod::Relay.file_name(cluster));
    let manifest = Manifest::read(&file).ok()??;
    let cluster_dir = manifest.field("/spec/volumes/0/hostPath/path")?.as_str()?;
    Some(Path::new(cluster_dir).parent()?.parent()?.to_owned())
}

/// Installs the operator from this image, unless it runs that already, and waits for it.
pub(super) async fn install_operator(
    servers: &ApiServers,
    args: &PivotArgs,
    image: &str,
    local: Option<&LocalBoot>,
) -> Result<(), PivotError> {
    let repository = args.repository.clone().or_else(|| local?.repository.clone());
    let as_flag = |dir: &Option<PathBuf>| Some(dir.as_ref()?.display().to_string());
    let install = InstallArgs {
        image: Some(image.to_owned()),
        // The data of a rebuild lists the API servers that were lost.
        api_servers: Vec::from_iter(args.restored.then(|| api_servers::AUTO.to_owned())),
        etcd_repository: repository.filter(|repository| repository != DEFAULT_REPOSITORY),
        namespace: Some(args.namespace.clone()),
        cluster: Some(args.name.clone()),
        ca_secret: args.ca_secret.clone(),
        boot_data: local.and_then(|local| as_flag(&local.data_dir)),
        operator_root: local.and_then(|local| as_flag(&local.operator_root)),
        timeout: args.timeout,
        is_part_of_pivot: true,
        ..InstallArgs::default()
    };
    let ca = local.map(|_| CaPair::of_local_boot()).transpose()?.flatten();
    let has_ca = ca.is_some();
    match install_through(servers, &install, ca).await {
        Err(error @ InstallError::Checks(_)) if !has_ca => Err(PivotError::Refused(format!(
            "{error}\nRun this as root on the node where `etcd-operator boot` has run, or install \
             the operator with `etcd-operator install`"
        ))),
        installed => Ok(installed.map(drop)?),
    }
}
