//! The relay on a kubeadm node, where it takes over etcd's client port on loopback.

use std::net::Ipv4Addr;

use etcd_operator_node::kubeadm::{HELD, Manifest, Member, RUN_DIR};
use etcd_operator_relay::files::{Config, Kubeadm, TlsPolicy};
use etcd_operator_types::Ports;
use k8s_openapi::api::core::v1::PodSpec;

use super::{Overrides, Relay};
use crate::host;
use crate::host::static_pods::{self, Access};

/// The relay's settings that follow from kubeadm's manifest.
pub(crate) fn overrides(manifest: &Manifest, member: &Member) -> Overrides {
    let local = (Ipv4Addr::LOCALHOST, Ports::SELF_HOSTED.client_http).into();
    let address = member.loopback;
    let member = vec![local, member.client];
    Overrides {
        image: manifest.image().to_owned(),
        tls: TlsPolicy::of(|flag| manifest.value(flag)),
        takeover: Kubeadm { address, held: HELD.into(), member },
    }
}

/// Adds what the relay's pod needs, if the relay is configured for a kubeadm node.
pub(super) fn extend_pod(relay: &Relay<'_>, config: &Config, spec: &mut PodSpec) {
    if config.kubeadm.is_some() {
        static_pods::mount(spec, "run", RUN_DIR.as_ref(), Access::Create);
        host::kubeadm::extend_pod(spec, relay.args, relay.cluster);
    }
}

/// The URL of etcd's port that the relay is configured to take over.
pub(super) fn takeover_url(config: &Config) -> Option<String> {
    config.kubeadm.as_ref().map(|takeover| format!("https://{}", takeover.address))
}
