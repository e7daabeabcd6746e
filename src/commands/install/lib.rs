//! Brings the operator into a cluster and takes it out again: `install` and `uninstall`, `adopt` and
//! `release` ([`kubeadm`]), and [`pivot`], which stops boot etcd through [`boot_stopper`].
//!
//! An installation reads the cluster ([`installed`]), merges what it finds with the flags
//! ([`desired`]), checks the result ([`checks`]), renders the manifests of `deploy/`
//! ([`manifests`]), applies them ([`objects`]) and waits ([`rollout`]). Nothing is written before
//! every check and a server-side dry run of every object have passed.

mod api_servers;
mod args;
mod backup_keys;
pub mod boot_stopper;
mod ca;
mod checks;
mod default_backup;
mod desired;
mod error;
mod installed;
pub mod kubeadm;
mod kubeadm_dirs;
mod manifests;
mod names;
mod objects;
mod paths;
pub mod pivot;
mod pull_policy;
mod retry;
mod rollout;
mod scheduling;
mod settings;
pub mod uninstall;

use std::process::ExitCode;
use std::time::Duration;

use args::{DryRun, Output};
pub use args::{InstallArgs, image as parse_image, repository as parse_repository};
use ca::{CaPair, KeyPlace};
use desired::Desired;
pub use error::FlagError;
use error::InstallError;
use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_client::ApiServers;
use etcd_operator_command::output::{count, errln, say};
use etcd_operator_command::runtime;
use etcd_operator_etcd::yaml;
use etcd_operator_types::json::text;
use installed::Installed;
use kube::Client;
use objects::{Changes, Id};
use serde_json::Value;
pub use settings::{own_flag, parse_assignment};
pub use uninstall::UninstallArgs;

/// Runs `install`.
pub fn main(args: &InstallArgs) -> ExitCode {
    runtime::command("etcd-operator install", async { install(args).await.map(|_| 0) })
}

/// Installs or upgrades the operator, and returns what was installed.
pub(crate) async fn install(args: &InstallArgs) -> Result<Desired, InstallError> {
    let given_ca = args
        .ca_cert
        .as_deref()
        .map(|cert| CaPair::read(cert, args.ca_key.as_deref()))
        .transpose()?;
    if args.dry_run == Some(DryRun::Client) {
        return render_offline(args, given_ca);
    }
    install_through(&args.connection.connect().await?, args, given_ca).await
}

/// Like [`install`], with the caller's connection and CA.
pub(crate) async fn install_through(
    servers: &ApiServers,
    args: &InstallArgs,
    given_ca: Option<CaPair>,
) -> Result<Desired, InstallError> {
    let report = |line: String| args.console().say(line);
    let client = servers.client();
    let version = checks::kubernetes_version(&client, &servers.current()).await?;
    let installed = Installed::read(&client, args.namespace.as_deref()).await?;
    let discovered = api_servers::discover(&client, &servers.current(), &installed.nodes).await?;
    let mut desired = Desired::merge(args, &installed, &discovered)?;

    let mut failures = checks::failures(&desired, &installed);
    let key_place = given_ca.as_ref().map_or(KeyPlace::Secret, |ca| ca.key_place(&installed.nodes));
    if desired.mode.manages_certificates {
        let id = Id::new("v1", "Secret", Some(&desired.namespace), &desired.ca_secret);
        match ca::to_write(given_ca.clone(), key_place, objects::get(&client, &id).await?.as_ref())
        {
            Ok(ca) => desired.ca = ca,
            Err(problem) => failures.push(format!("{id} {problem}")),
        }
    }
    if !failures.is_empty() {
        return Err(InstallError::Checks(failures));
    }
    let manifests = manifests::render(&desired, &installed)?;
    let changes = objects::dry_run(&client, &manifests).await?;
    pull_policy::check(&client, &desired, &manifests).await?;
    for warning in checks::warnings(&installed) {
        errln!("Warning: {warning}");
    }
    let verdict = if args.has_more_checks { "Found" } else { "Checks passed:" };
    report(format!(
        "{verdict} Kubernetes {version}, {}",
        count(installed.nodes.len(), "control-plane node")
    ));
    report(format!("API servers: {}", desired.api_servers().join(", ")));

    let cleanups = manifests::cleanups(&desired, &installed);
    let changes = Changes { removed: cleanups.len(), ..changes };
    if args.dry_run.is_some() {
        report(format!("Dry run in namespace {}: {changes}", desired.namespace));
        return args.output.map_or(Ok(()), |Output::Yaml| print_yaml(&manifests)).map(|()| desired);
    }
    if let Some(ca) = given_ca.filter(|_| key_place == KeyPlace::ThisNode) {
        ca.store_key_on_this_node()?;
    }
    objects::apply(&client, &manifests).await?;
    objects::clean_up(&client, &cleanups).await?;
    report(format!("Applied {} in namespace {}: {changes}", desired.image, desired.namespace));
    finish(&client, args, &desired, &installed).await.map(|()| desired)
}

/// Waits for an operator that another tool has installed, and returns what that is.
pub(crate) async fn await_installed(
    client: &Client,
    args: &InstallArgs,
    installed: &Installed,
) -> Result<Desired, InstallError> {
    let desired = Desired::merge(args, installed, &[])?;
    finish(client, args, &desired, installed).await.map(|()| desired)
}

/// Waits until an installed operator runs, and prints why it does not to stderr.
///
/// # Errors
/// A description of the problems, after the timeout or when a node lacks the image.
pub async fn until_running(
    client: &Client,
    namespace: &str,
    timeout: Duration,
) -> Result<(), String> {
    match rollout::operator_running(client, namespace, timeout).await {
        Ok(_) => Ok(()),
        Err(InstallError::NotRunning { problems, .. }) => Err(problems.join("; ")),
        Err(error) => Err(error.to_string()),
    }
}

async fn finish(
    client: &Client,
    args: &InstallArgs,
    desired: &Desired,
    installed: &Installed,
) -> Result<(), InstallError> {
    let timeout = Duration::from_secs(args.timeout);
    rollout::crds_established(client, timeout).await?;
    if !args.no_wait {
        let pods = rollout::operator_running(client, &desired.namespace, timeout).await?;
        args.console().say(format!("The operator is running: {pods}"));
    }
    if installed.datastore().is_none() && desired.mode.needs_pivot && !args.is_part_of_pivot {
        let flags = [
            ("--namespace", desired.namespace.as_str(), names::DEFAULT_NAMESPACE),
            ("--cluster", &desired.cluster, names::DEFAULT_CLUSTER),
            ("--ca-secret", &desired.ca_secret, DEFAULT_CA_SECRET),
        ];
        let flags: String = flags
            .iter()
            .filter(|(_, value, default)| value != default)
            .map(|(flag, value, _)| format!(" {flag} {value}"))
            .collect();
        say!("Next: etcd-operator pivot{flags} --boot-endpoint https://<boot etcd's IP>:<port>");
    }
    Ok(())
}

/// `--dry-run=client`: what a first installation would apply, without a cluster.
fn render_offline(args: &InstallArgs, ca: Option<CaPair>) -> Result<Desired, InstallError> {
    let installed = Installed::nothing(args.namespace.as_deref());
    let desired = Desired { ca, ..Desired::merge(args, &installed, &[])? };
    let manifests = manifests::render(&desired, &installed)?;
    match args.output {
        Some(Output::Yaml) => print_yaml(&manifests)?,
        None => manifests.iter().for_each(|object| say!("{}", Id::of(object))),
    }
    Ok(desired)
}

fn print_yaml(manifests: &[Value]) -> Result<(), InstallError> {
    for object in manifests {
        let id = Id::of(object);
        if !text(object, "/data/tls.key").is_empty() {
            errln!("Warning: the output contains the CA's private key");
        }
        let document = yaml::encode(object)
            .map_err(|error| InstallError::Manifest(format!("{id}: {error}")))?;
        say!("---\n{}", document.strip_suffix('\n').unwrap_or(&document));
    }
    Ok(())
}
