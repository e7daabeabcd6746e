//! Prepares a further node. Its kubelet needs its own API server, and that needs the relay, before an
//! agent can run there.
//!
//! The relay gets no certificate here. It starts with the API server's, which `kubeadm join` downloads.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::output::{errln, say};
use etcd_operator_doctor::is_rejection;
use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_node::boot;
use etcd_operator_node::contract::StaticPod;
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_tls::client_config;
use etcd_operator_types::{Ports, url};
use futures::future::join_all;
use tokio::net::TcpStream;

use super::args::BootArgs;
use super::error::{BootError, Result};
use super::kubeadm::etcd_repository_in;
use super::{create_dir, kubelet, traces};
use crate::node_relay::{NodeRelay, OWN_LINKAGE};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that joins has no configuration that names a version.
const KUBERNETES_OF_KUBEADM: &str = "";
const API_SERVER: &str = "kube-apiserver.yaml";
const KUBELET_KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";

pub(super) async fn prepare(args: &BootArgs, relay: &NodeRelay<'_>) -> Result<()> {
    if relay.is_in_use()? {
        say!("This node's relay has already reached etcd; nothing was changed.");
        warn_of_other_interface(args, relay);
        return Ok(());
    }
    let boot_data = relay.args.local_path(Path::new(boot::DATA_DIR));
    let leftovers = || traces::leftovers(relay, &boot_data);
    if relay.args.static_pods().join(boot::MANIFEST).exists() {
        return Err(traces::refuse_leftovers(&leftovers(), "It was prepared as a first node."));
    }
    check_is_no_worker(relay)?;
    relay.check(OWN_LINKAGE).map_err(BootError::refused)?;
    if args.is_on_own_node() {
        check_reachable(&args.join).await?;
        if let Ok(own) = Tls::read(&relay.paths().pki())
            && is_rejected(&own, &args.join).await
        {
            let why = "The members do not accept its certificate. If that has only expired, run \
                       `etcd-operator recover renew-certs`.";
            return Err(traces::refuse_leftovers(&leftovers(), why));
        }
    }
    let repository = args.image_repository.as_deref().map(etcd_repository_in);
    let image = args.image(repository, &args.etcd_version(KUBERNETES_OF_KUBEADM));
    let manifest = relay.manifest();
    if args.dry_run {
        say!(
            "This is a dry run. It would write {} and the relay's files, for the image {image}.",
            manifest.display()
        );
    } else {
        let earlier = Manifest::read(&manifest).ok().flatten();
        create_dir(&relay.args.static_pods())?;
        if has_other_way_to_etcd(relay)? {
            relay.create_key_dirs()?;
        } else {
            relay.move_keys()?;
        }
        relay.install_anew(args.join.clone(), &image)?;
        report(&manifest, &image, earlier.as_ref().map(Manifest::image));
    }
    warn_of_taken_port(args, relay);
    warn_of_other_interface(args, relay);
    Ok(())
}

/// Whether the node has an API server that may be serving without the relay. Its container would
/// lose the keys that are moved. One that waits for the relay exits, and finds them at its next start.
fn has_other_way_to_etcd(relay: &NodeRelay<'_>) -> Result<bool> {
    let url = relay.url()?;
    Ok(match Manifest::read(&relay.args.static_pods().join(API_SERVER)) {
        Ok(manifest) => manifest.is_some_and(|pod| pod.value("etcd-servers") != Some(url)),
        Err(_) => true,
    })
}

fn report(manifest: &Path, image: &str, earlier_image: Option<&str>) {
    say!("Wrote {} and the relay's files. The relay's image is {image}.", manifest.display());
    // A kubelet that has not reached its API server does not replace a static pod.
    if let Some(earlier) = earlier_image.filter(|earlier| *earlier != image) {
        say!(
            "The image was {earlier}. If `kubeadm join` has already started the kubelet, the new \
             image takes effect only after:\n  systemctl restart kubelet"
        );
    }
    say!("Next:\n  kubeadm join ... --control-plane --certificate-key ...");
}

/// A worker never gets the certificate with which the relay starts. The join of a control-plane
/// node writes the API server's manifest before the kubelet's kubeconfig.
fn check_is_no_worker(relay: &NodeRelay<'_>) -> Result<()> {
    let has_joined = relay.args.local_path(Path::new(KUBELET_KUBECONFIG)).exists();
    if !has_joined || relay.args.static_pods().join(API_SERVER).exists() {
        return Ok(());
    }
    Err(BootError::Refused(format!(
        "this node is a worker: it has {KUBELET_KUBECONFIG} and no API server. Only control-plane \
         nodes need `boot --join`. To make it a control-plane node, drain it and run `kubeadm reset` \
         first"
    )))
}

/// kubeadm checks etcd's ports only for its own etcd. This is no refusal, because the join needs only
/// the relay.
fn warn_of_taken_port(args: &BootArgs, relay: &NodeRelay<'_>) {
    let own_member = relay.args.static_pods().join(StaticPod::Member.file_name(&args.node.cluster));
    if let Some((_, source)) = route_to_member(args)
        && !own_member.exists()
        && let Some(why) = traces::taken_port(source, &[])
    {
        errln!("Warning: {why}. Otherwise no member of etcd can start on this node.");
    }
}

/// The address of the first member in `--join`, and the address from which this node reaches it.
fn route_to_member(args: &BootArgs) -> Option<(IpAddr, IpAddr)> {
    let first = args.join.first().filter(|_| args.is_on_own_node())?;
    let member = url::address(first)?.ip();
    Some((member, boot::source_address(member)?))
}

/// kubeadm's own etcd listens at the API server's address. A member listens at the Node's address,
/// which the kubelet chooses without regard to `--apiserver-advertise-address`.
fn warn_of_other_interface(args: &BootArgs, relay: &NodeRelay<'_>) {
    let Some((member, source)) = route_to_member(args) else { return };
    if source.is_loopback() || boot::default_address() == Some(source) {
        return;
    }
    let settings = kubelet::Settings::with_those_of_kubeadm(&relay.args);
    let is_reported = match settings.node_ips() {
        Some(addresses) => addresses.contains(&source),
        None => kubelet::own_choice(&relay.args.node_name) == Some(source),
    };
    if !is_reported {
        errln!(
            "Warning: this node reaches the member at {member} from {source}, which is not the \
             address of its default route. Unless the kubelet reports {source} as the Node's \
             address, this node may get no member of etcd. {}\nIf the node has already joined, run \
             `systemctl restart kubelet` afterwards. Otherwise also pass \
             --apiserver-advertise-address={source} to `kubeadm join`.",
            settings.how_to_set_node_ip(source)
        );
    }
}

/// Otherwise `kubeadm join` would wait for minutes, and name no cause.
async fn check_reachable(members: &[String]) -> Result<()> {
    let connect = async |member: &String| match clock::within(
        PROBE_TIMEOUT,
        TcpStream::connect(url::authority(member)),
    )
    .await
    {
        Some(Ok(_)) => None,
        Some(Err(error)) => Some(format!("{member}: {error}")),
        None => Some(format!("{member}: timed out")),
    };
    let Some(errors): Option<Vec<String>> =
        join_all(members.iter().map(connect)).await.into_iter().collect()
    else {
        return Ok(());
    };
    let Ports { client, peer, .. } = Ports::SELF_HOSTED;
    Err(BootError::Refused(format!(
        "no member responds ({}). Name another member: --join needs the address of a running node \
         with a member of etcd, and not that of the load balancer. `kubectl etcd status` lists those \
         nodes. If the address is right, open the TCP ports {client} and {peer} between the \
         control-plane nodes. A new cluster has a member only after `etcd-operator pivot`",
        errors.join("; ")
    )))
}

/// A node that has kept its certificates from an earlier cluster would start its relay with them.
async fn is_rejected(own: &Tls, members: &[String]) -> bool {
    let Ok(tls) = client_config(&own.ca, Some((&own.cert, &own.key))) else { return true };
    let call = async |member: &String| {
        EtcdClient::like_etcdctl(member, Some(tls.clone())).await?.status(PROBE_TIMEOUT).await
    };
    let responses = join_all(members.iter().map(call)).await;
    responses.iter().all(|response| response.is_err())
        && responses.iter().filter_map(|response| response.as_ref().err()).any(is_rejection)
}
