//! `boot --print-join-command`: prints what a further control-plane node has to run, with a new token
//! and a new certificate key.

use std::path::Path;

use etcd_operator_client::installation::kubeadm::cluster_configuration;
use etcd_operator_client::{ApiServers, ClientOptions};
use etcd_operator_command::output::say;
use etcd_operator_etcd::yaml;
use etcd_operator_install::pivot::read_join_command;
use etcd_operator_types::json::text;

use super::args::BootArgs;
use super::error::{BootError, Result};
use super::installed_kubeadm;
use crate::node_relay::NodeRelay;

/// The `./` is needed. If the path is exactly its default, kubeadm from 1.33.12, 1.34.8, 1.35.5 and
/// 1.36.1 on calls the address of the default route on port 6443 instead of the file's server.
const ADMIN_CONF: &str = "/etc/kubernetes/./admin.conf";

pub(super) async fn print(args: &BootArgs, relay: &NodeRelay<'_>) -> Result<()> {
    let root = relay.args.local_path(Path::new("/")).display().to_string();
    let admin_conf = format!("{}{ADMIN_CONF}", root.trim_end_matches('/'));
    if !Path::new(&admin_conf).exists() {
        return Err(BootError::Refused(
            "this node has no admin.conf of kubeadm; run this command on a running control-plane node"
                .into(),
        ));
    }
    let options = ClientOptions { kubeconfig: Some((&admin_conf).into()), ..Default::default() };
    let servers = ApiServers::connect(&options).await;
    let client = servers.map_err(|error| BootError::Call(error.to_string()))?.client();
    let prepare = read_join_command(client.clone(), &args.node.namespace, &args.node.cluster).await;
    let prepare = prepare.map_err(BootError::Call)?;
    let config = cluster_configuration(&client).await.ok_or_else(|| {
        BootError::Call("cannot read kubeadm's ConfigMap kube-system/kubeadm-config".into())
    })?;
    check_has_endpoint(&config)?;

    let kubeconfig = format!("--kubeconfig={admin_conf}");
    let key = upload_certificates(&kubeconfig, &config)?;
    let join = last_line(&["token", "create", "--print-join-command", &kubeconfig], "")?;
    say!("# Run both commands as root on the new control-plane node, within two hours.");
    say!("{prepare}\n{join} --control-plane --certificate-key {key}");
    Ok(())
}

fn check_has_endpoint(config: &str) -> Result<()> {
    let config = yaml::decode(config.as_bytes()).unwrap_or_default();
    if !text(&config, "/controlPlaneEndpoint").is_empty() {
        return Ok(());
    }
    Err(BootError::Refused(
        "kubeadm joins no further control-plane node to a cluster without a control-plane endpoint; \
         set controlPlaneEndpoint in the ConfigMap kube-system/kubeadm-config"
            .into(),
    ))
}

/// Returns the key. Without the configuration, kubeadm would assume its own etcd, and leave out the
/// API server's certificate for the relay.
fn upload_certificates(kubeconfig: &str, config: &str) -> Result<String> {
    let upload =
        ["init", "phase", "upload-certs", "--upload-certs", "--config=/dev/stdin", kubeconfig];
    let key = last_line(&upload, config)?;
    if key.is_empty() || !key.chars().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(BootError::Call(format!(
            "kubeadm has printed no certificate key, but {key:?}"
        )));
    }
    Ok(key)
}

/// Runs kubeadm, and returns the last line of its output.
fn last_line(args: &[&str], input: &str) -> Result<String> {
    let failed =
        |why: &str| BootError::Call(format!("`kubeadm {}` has failed: {why}", args.join(" ")));
    let output = installed_kubeadm::run(args, input).map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&installed_kubeadm::reason(&output)));
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    Ok(printed.lines().last().unwrap_or_default().trim().to_owned())
}
