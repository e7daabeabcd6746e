//! The settings of a first node that `boot` accepts, although they may not do what the user expects.

use std::fs;
use std::path::Path;

use etcd_operator_pki as pki;

use super::kubeadm::Config;
use crate::node_relay::{CaWithKey, NodeRelay};

/// kubeadm's default of ten years, which is also that of a CA from `boot`.
const DEFAULT_CA_VALIDITY: [&str; 2] = ["87600h", "87600h0m0s"];

/// `found_ca` is `None` if `boot` generates etcd's CA.
pub(super) fn all(
    relay: &NodeRelay<'_>,
    config: &Config,
    found_ca: Option<&CaWithKey>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.endpoint_url().is_none() {
        let text = "without --control-plane-endpoint, kubeadm joins no further control-plane node";
        warnings.push(text.to_owned());
    }
    warnings.extend(config.dropped_settings().into_iter().map(dropped_setting));
    warnings.extend(match found_ca {
        Some(ca) => shared_ca(&relay.args.local_path(&config.pki_dir()), ca),
        None => ignored_ca_validity(relay, config),
    });
    warnings
}

fn dropped_setting(field: &str) -> String {
    let instead = match field {
        "dataDir" => {
            "The members keep their data below /var/lib/etcd. Mount the disk there on each \
             control-plane node, or run `etcd-operator install --data-root DIR` before the pivot"
        }
        "extraArgs" | "extraEnvs" => {
            "After the pivot, put the settings into spec.etcd of the EtcdCluster; see \
             docs/reference/api.md"
        }
        "imageTag" => "Use --etcd-version",
        "serverCertSANs" | "peerCertSANs" => {
            "The operator issues each member's certificates for the addresses of its Node, so \
             connect to those"
        }
        _ => "The EtcdCluster has the members' settings; see docs/reference/api.md",
    };
    format!("etcd.local.{field} of --config has no effect. {instead}")
}

/// etcd gives full access to each certificate from its CA. This is no refusal, because some
/// installers have only one CA.
fn shared_ca(etcd_pki_dir: &Path, ca: &CaWithKey) -> Option<String> {
    let file = etcd_pki_dir.with_file_name("ca.crt");
    pki::same_key(&fs::read_to_string(&file).ok()?, ca.issuer.pem()).then(|| {
        format!(
            "etcd's CA is also the cluster's CA, {}. Any client certificate of the cluster, such as \
             a kubelet's, can then read and change all Secrets in etcd. Give etcd a CA of its own; \
             `boot` generates one if there is none",
            file.display()
        )
    })
}

fn ignored_ca_validity(relay: &NodeRelay<'_>, config: &Config) -> Option<String> {
    let validity = config.ca_validity().filter(|time| !DEFAULT_CA_VALIDITY.contains(time))?;
    Some(format!(
        "caCertificateValidityPeriod of --config has no effect on etcd's CA, which `boot` generates \
         for 10 years. To get {validity}, do this before `kubeadm init`: delete {} and {}, run \
         `kubeadm init phase certs etcd-ca` with your --config, and run `boot` again",
        relay.args.local_path(&config.pki_dir()).display(),
        relay.paths().dir.display()
    ))
}
