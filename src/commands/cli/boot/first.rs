//! Prepares the first node. Boot etcd's manifest is written last, so a run that was interrupted has
//! started nothing.

use std::fs;
use std::path::Path;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::output::{errln, say};
use etcd_operator_etcd::http;
use etcd_operator_install::pivot::name_flags;
use etcd_operator_node::boot::{self, PEER_PORT};
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_pki as pki;
use etcd_operator_recover::rebuild::PreparedBoot;
use etcd_operator_tls::insecure_client_config;
use etcd_operator_types::url;

use super::addresses::Addresses;
use super::args::BootArgs;
use super::error::{BootError, Result};
use super::installed_kubeadm::Verdict;
use super::kubeadm::{Config, VERSION_CHECK};
use super::manifest::BootEtcd;
use super::{NewFile, certificates, create_dir, traces, warnings};
use crate::node_relay::{CaWithKey, Installed, NodeRelay, OWN_LINKAGE};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The name of the image in the package.
const PACKAGED_IMAGE: &str = concat!("localhost/etcd-operator:v", env!("CARGO_PKG_VERSION"));
const IF_NEEDED: &str = "If that cluster still runs on other nodes, use `etcd-operator boot --join`. If \
    this was its last node, `etcd-operator rebuild` brings it back from a backup.";

/// How far an earlier run has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Boot etcd has not run, so every setting may still change.
    NotStarted,
    Started,
}

pub(super) async fn prepare(args: &BootArgs, relay: &NodeRelay<'_>) -> Result<()> {
    let rebuilt = PreparedBoot::find(&relay.args.local_path(Path::new("/")));
    let data_dir =
        rebuilt.as_ref().map_or(boot::DATA_DIR.into(), |rebuilt| rebuilt.data_dir.clone());
    let local_data = relay.args.local_path(&data_dir);
    let has_served = relay.has_reached_etcd() && !local_data.join("member").is_dir();
    if traces::has_pivoted(relay, &local_data) || has_served {
        if !relay.manifest().exists() {
            return Err(traces::refuse_leftovers(
                &traces::leftovers(relay, &local_data),
                IF_NEEDED,
            ));
        }
        say!("This node already belongs to a cluster that has pivoted; nothing was changed.");
        return Ok(());
    }

    traces::check_no_other_api_server(relay)?;
    if rebuilt.is_none() && relay.args.local_path(Path::new(PreparedBoot::DIR)).exists() {
        let cure = "A rebuild has begun here, and its data is incomplete or not mounted; run \
                    `etcd-operator rebuild` again.";
        return Err(traces::refuse_leftovers(&traces::leftovers(relay, &local_data), cure));
    }

    let config =
        Config::read(args, rebuilt.as_ref().and_then(|rebuilt| rebuilt.kubeadm_config.as_deref()))?;
    let addresses = Addresses::choose(args, relay, &config, rebuilt.as_ref())?;
    let ip = addresses.node;
    let version = args.etcd_version(config.kubernetes_version());
    let etcd = BootEtcd {
        name: rebuilt.as_ref().map_or(boot::NAME, |rebuilt| &rebuilt.name).to_owned(),
        ip,
        peer_url: rebuilt
            .as_ref()
            .map_or(url::https(ip, PEER_PORT), |rebuilt| rebuilt.peer_url.clone()),
        image: args.image(config.etcd_repository(), &version),
        version,
        data_dir,
        pki_dir: config.pki_dir(),
    };
    let found_ca = certificates::find_ca(args, &relay.args.local_path(&etcd.pki_dir))?;
    let progress = check_earlier_runs(relay, &etcd, found_ca.as_ref(), rebuilt.is_some())?;
    relay.check(OWN_LINKAGE).map_err(BootError::refused)?;
    if progress == Progress::NotStarted && args.is_on_own_node() {
        traces::check_ports_are_free(ip)?;
        check_no_cluster_responds(&config).await?;
    }
    let warnings = warnings::all(args, relay, &config, ip, found_ca.as_ref());
    let client_pki = relay.args.node_paths(&args.node.cluster).api_server_pki();
    let node_ip = addresses.needs_node_ip.then_some(ip);
    let config = config.with_relay(addresses.api_server, node_ip, &relay.url()?, &client_pki)?;
    if args.config.is_some() {
        config.check_no_other_certificate(&client_pki)?;
        check_with_kubeadm(&config)?;
    }
    for warning in warnings {
        errln!("Warning: {warning}");
    }

    let ca = found_ca.map_or_else(certificates::generate_ca, Ok)?;
    let mut groups = certificates::files(relay, &ca, &etcd, &client_pki)?;
    let manifest = args.node.static_pod_path.join(boot::MANIFEST);
    groups.push(vec![NewFile { path: manifest, content: etcd.render(&args.node.namespace) }]);
    if progress == Progress::Started {
        let is_missing = |file: &NewFile| !relay.args.local_path(&file.path).exists();
        groups.retain(|group| group.iter().any(is_missing));
    }
    let mut files = Vec::from_iter(groups.into_iter().flatten());
    files.insert(0, NewFile { path: boot::KUBEADM_CONFIG.into(), content: config.render()? });

    if !args.dry_run {
        write(relay, &files, &ca, &etcd, progress)?;
    }
    report_files(args, relay, &files, &etcd);
    if !args.dry_run {
        report_next_steps(args, rebuilt.as_ref());
    }
    Ok(())
}

/// Refuses files that are not those of this attempt.
fn check_earlier_runs(
    relay: &NodeRelay<'_>,
    etcd: &BootEtcd,
    ca: Option<&CaWithKey>,
    is_rebuilt: bool,
) -> Result<Progress> {
    let local_data = relay.args.local_path(&etcd.data_dir);
    let has_data = local_data.join("member").exists();
    let manifest = Manifest::read(&relay.args.static_pods().join(boot::MANIFEST)).ok().flatten();
    let refusal = || traces::refuse_leftovers(&traces::leftovers(relay, &local_data), IF_NEEDED);
    if let Some(manifest) =
        manifest.as_ref().filter(|pod| pod.data_dir().as_ref() != Some(&etcd.data_dir))
    {
        return Err(BootError::Refused(format!(
            "this node has another etcd: its {} keeps its data in {}. To go on with that, use \
             `etcd-operator relay install` and `etcd-operator pivot`",
            boot::MANIFEST,
            manifest.value("data-dir").unwrap_or_default()
        )));
    }
    if is_rebuilt && ca.is_none() {
        let why =
            "The rebuilt cluster's CA for etcd is missing; pass it with --ca-cert and --ca-key.";
        return Err(traces::refuse_leftovers(&traces::leftovers(relay, &local_data), why));
    }
    let is_same_ca = |trusted: String| ca.is_some_and(|ca| pki::is_same(&trusted, ca.issuer.pem()));
    let paths = relay.paths();
    let trusted =
        [paths.pki(), paths.api_server_pki()].map(|dir| fs::read_to_string(dir.join("ca.crt")));
    if !trusted.into_iter().flatten().all(is_same_ca) || has_data && ca.is_none() {
        return Err(refusal());
    }
    // The data of a rebuild exists before boot etcd has started.
    let has_started = if is_rebuilt { relay.has_reached_etcd() } else { has_data };
    if !has_started {
        return Ok(Progress::NotStarted);
    }
    let Some(manifest) = manifest else {
        return if relay.manifest().exists() { Ok(Progress::Started) } else { Err(refusal()) };
    };
    let client_url = manifest.value("advertise-client-urls").unwrap_or_default();
    if manifest.image() == etcd.image && client_url == etcd.client_url() {
        return Ok(Progress::Started);
    }
    let other = format!(
        "Its boot etcd runs {} at {client_url}; to go on with it, repeat those settings.",
        manifest.image()
    );
    Err(traces::refuse_leftovers(&traces::leftovers(relay, &local_data), &other))
}

/// A node that was reinstalled has no trace of its cluster. A load balancer without a server sends
/// none of these responses.
async fn check_no_cluster_responds(config: &Config) -> Result<()> {
    let Some(url) = config.endpoint_url() else { return Ok(()) };
    let request = http::get(&url, insecure_client_config(None).ok(), "/version");
    match clock::within(PROBE_TIMEOUT, request).await {
        Some(Ok(response)) if [200, 401, 403].contains(&response.status.as_u16()) => {
            Err(BootError::Refused(format!(
                "a cluster already responds at {url}, and an empty etcd would put a second one behind \
                 that address. To add this node to it, use `etcd-operator boot --join`"
            )))
        }
        _ => Ok(()),
    }
}

/// Otherwise `kubeadm init` would report the mistake, in a file that the user has not written.
fn check_with_kubeadm(config: &Config) -> Result<()> {
    match config.verdict()? {
        None | Some(Verdict::Accepted) => Ok(()),
        Some(Verdict::Warning(reason)) => {
            errln!("Warning: `kubeadm config validate` says about --config: {reason}");
            Ok(())
        }
        Some(Verdict::Rejected(reason)) => Err(BootError::Usage(format!(
            "--config: `kubeadm config validate` rejects the configuration; correct it, and run \
             this command again:\n{reason}"
        ))),
    }
}

fn write(
    relay: &NodeRelay<'_>,
    files: &[NewFile],
    ca: &CaWithKey,
    etcd: &BootEtcd,
    progress: Progress,
) -> Result<()> {
    let (manifest, others): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| file.path.ends_with(boot::MANIFEST));
    match progress {
        Progress::NotStarted => relay.move_keys()?,
        Progress::Started => relay.create_key_dirs()?,
    }
    others.into_iter().try_for_each(|file| file.write(relay))?;
    create_dir(&relay.args.static_pods())?;
    create_dir(&relay.args.local_path(&etcd.data_dir))?;
    relay.sign(&ca.issuer)?;
    match progress {
        Progress::NotStarted => relay.install_anew(vec![etcd.client_url()], &etcd.image)?,
        Progress::Started => {
            relay.install(vec![etcd.client_url()], &etcd.image, Installed::Keep)?
        }
    }
    manifest.into_iter().try_for_each(|file| file.write(relay))
}

fn report_files(args: &BootArgs, relay: &NodeRelay<'_>, files: &[NewFile], etcd: &BootEtcd) {
    say!("Boot etcd: {} at {}", etcd.image, etcd.client_url());
    say!("{}", if args.dry_run { "This is a dry run. It would write:" } else { "Wrote:" });
    for file in files {
        say!("  {}", file.path.display());
    }
    say!("  {} and the relay's files", relay.manifest().display());
}

fn report_next_steps(args: &BootArgs, rebuilt: Option<&PreparedBoot>) {
    say!("Next (ignore kubeadm's warning {VERSION_CHECK}):");
    say!("  kubeadm init --config {} --upload-certs", boot::KUBEADM_CONFIG);
    // `rebuild` has printed other steps.
    if rebuilt.is_none() {
        let names = name_flags(&args.node.namespace, &args.node.cluster);
        say!("  etcd-operator pivot --image {PACKAGED_IMAGE}{names}");
    }
}
