//! Renews the certificates of this node's member and relay when no controller can. The existing keys are reused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_node::contract::{Order, Paths, State};
use etcd_operator_node::files::{Found, read, write_text};
use etcd_operator_node::{ask, order};
use etcd_operator_pki::{self as pki, Ca, Names, Usage};
use etcd_operator_types::url::strict_address;
use rcgen::{CertificateParams, KeyPair};

use super::certificates::{CA, LEAVES, judge, time};
use super::{Here, host_name, secret};
use crate::clock;
use crate::output::outln;

#[derive(Args)]
pub(super) struct RenewCerts {
    #[command(flatten)]
    here: Here,
    /// The CA's private key, in PEM format. Default: read from the CA Secret in this node's etcd data.
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// The CA's certificate. Default: the one the member trusts. If that has expired too, pass a new one with the same key to
    /// replace it.
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
    /// Name of the CA Secret (`spec.TLS.ca.secretName`), used when --ca-key is not given.
    #[arg(long, value_name = "NAME", default_value = "etcd-ca")]
    ca_secret: String,
    /// Additional IP addresses for the certificates, if the node has new ones (comma-separated or repeated).
    #[arg(long = "address", value_name = "IP", value_delimiter = ',')]
    addresses: Vec<IpAddr>,
    /// Also renew certificates that have more than a third of their lifetime left.
    #[arg(long)]
    force: bool,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

/// A certificate as it lies here, and what a new one is made of.
struct Leaf {
    name: &'static str,
    usage: Usage,
    file: PathBuf,
    /// Empty = it cannot be read.
    there: String,
    request: String,
}

impl RenewCerts {
    pub(super) fn run(self) -> Result<(), String> {
        let (paths, node) = (self.here.paths(), self.here.node.clone().unwrap_or_else(host_name));
        let (order, others) = member(&paths)?;
        let now_ms = clock::now_ms();
        outln!(
            "{node}: the time on this node is {}; make sure that is correct",
            clock::rfc3339(now_ms)
        );
        let (ca, new_root) = self.authority(&paths, order.as_ref(), now_ms)?;
        // All of them first: either everything can be signed, or nothing is touched.
        let leaves = LEAVES
            .into_iter()
            .map(|(name, usage)| leaf(&paths.pki(), name, usage))
            .collect::<Result<Vec<_>, _>>()?;
        let wanted: Vec<IpAddr> =
            order.iter().flat_map(own).chain(self.addresses.iter().copied()).collect();
        let known: Vec<IpAddr> = wanted.iter().copied().chain(present(&others)).collect();
        let mut new = Vec::new();
        for leaf in &leaves {
            let must_name: &[IpAddr] = if leaf.usage == Usage::Client { &[] } else { &wanted };
            let forced = || self.force.then(|| "is still valid".to_owned());
            let Some(why) = why_anew(leaf, must_name, now_ms).or_else(forced) else {
                let ends =
                    pki::validity(&leaf.there).map(|valid| time(valid.end)).unwrap_or_default();
                outln!(
                    "  {}.crt: valid until {ends}, unchanged (use --force to renew it)",
                    leaf.name
                );
                continue;
            };
            let (ips, dns) = names(&leaf.there, &known);
            let names = if leaf.usage == Usage::Client {
                Names::default()
            } else {
                Names { ips: &ips, dns: &dns }
            };
            let signed = ca
                .sign(&leaf.request, &node, leaf.usage, names, now_ms)
                .map_err(|error| error.to_string())?;
            outln!("  {}.crt {why}: {}", leaf.name, self.words(&signed));
            new.push((&leaf.file, signed));
        }
        if new_root.is_some() {
            outln!("  ca.crt has expired: --ca-cert replaces it, and etcd must be restarted");
        }
        if self.dry_run || (new.is_empty() && new_root.is_none()) {
            return Ok(());
        }
        let root = new_root.is_some();
        let root_file = paths.pki().join("ca.crt");
        // The CA last: where this breaks off, the next run still finds it ended, and says to restart.
        for (file, pem) in new
            .iter()
            .map(|(file, pem)| (*file, pem))
            .chain(new_root.iter().map(|pem| (&root_file, pem)))
        {
            write_text(file, pem.as_bytes())
                .map_err(|error| format!("{}: {error}; run this again", file.display()))?;
        }
        if root {
            outln!(
                "etcd reads its CA only at startup. Restart it on this node: crictl stop $(crictl ps -q --name '^etcd$')"
            );
        } else {
            outln!(
                "etcd, the keeper and the relay use the new certificates for new connections; no restart is needed"
            );
        }
        outln!(
            "Next: run this on every other control-plane node, then check for quorum with `recover inspect`. If the \
             Kubernetes API stays down, check the API servers' own certificates, starting with --etcd-certfile (kubeadm \
             certs renew all)"
        );
        Ok(())
    }

    fn words(&self, signed: &str) -> String {
        let (ips, dns) = pki::names(signed);
        let names: Vec<String> = ips.iter().map(ToString::to_string).chain(dns).collect();
        let of =
            if names.is_empty() { String::new() } else { format!(" for {}", names.join(", ")) };
        let ends = pki::validity(signed).map(|valid| time(valid.end)).unwrap_or_default();
        format!("{}{of}, until {ends}", if self.dry_run { "would be renewed" } else { "renewed" })
    }

    /// The CA's key, from the data that lies here: whatever it is, it is compared with the certificate that the member trusts.
    fn stored_key(&self, paths: &Paths, order: Option<&Order>) -> Result<String, String> {
        let order = order
            .ok_or("this node has a relay and no etcd data; pass the CA's key with --ca-key")?;
        let secret =
            secret::read(&paths.member(&order.member_name), &self.here.namespace, &self.ca_secret);
        secret
            .and_then(|mut data| {
                data.remove("tls.key")
                    .ok_or_else(|| format!("Secret {} has no tls.key", self.ca_secret))
            })
            .map_err(|why| {
                format!("{why}. Pass the CA's key with --ca-key; the cluster's installer has it")
            })
    }

    /// The CA that the member trusts, with its key; and its new certificate, where the old one has ended.
    fn authority(
        &self,
        paths: &Paths,
        order: Option<&Order>,
        now_ms: u64,
    ) -> Result<(Ca, Option<String>), String> {
        let trusted_file = paths.pki().join("ca.crt");
        let trusted = text(&trusted_file)?;
        let given_file = self.ca_cert.as_ref().unwrap_or(&trusted_file);
        let given = text(given_file)?;
        if !pki::is_same(&given, &trusted) {
            return Err(format!(
                "{} is not the CA that this node's member trusts ({}), so certificates signed by it would be rejected. Use \
                 the CA that signed the current ones",
                given_file.display(),
                trusted_file.display()
            ));
        }
        let is_over = !judge(CA, &trusted, now_ms).problem.is_empty();
        let root = if is_over { &given } else { &trusted };
        let problem = judge(CA, root, now_ms).problem;
        if !problem.is_empty() {
            return Err(format!(
                "the CA's own certificate {problem} according to this node's clock. If the clock is correct, create a new \
                 one with the same key and subject, and pass it with --ca-cert"
            ));
        }
        let (place, key) = match &self.ca_key {
            Some(file) => (format!("{} and {}", given_file.display(), file.display()), text(file)?),
            None => (
                format!("{} and Secret {}", given_file.display(), self.ca_secret),
                self.stored_key(paths, order)?,
            ),
        };
        let ca = Ca::from_pem(&place, root, &key).map_err(|error| error.to_string())?;
        Ok((ca, is_over.then_some(given)))
    }
}

/// The order of the member that is here, and where the others are. A node with only a relay has neither.
fn member(paths: &Paths) -> Result<(Option<Order>, Vec<String>), String> {
    let state = match read::<State>(&paths.state()) {
        Found::Whole(state) => state,
        Found::Missing | Found::Unusable(_) => State::default(),
    };
    let order = order::load(&paths.order(), &state).order;
    if order.is_none()
        && !(etcd_operator_relay::files::Paths { dir: paths.dir.clone() }).config().exists()
    {
        return Err(format!(
            "there is no member on this node, and no relay: {} has no order file. The controller renews the certificates of such \
             a node once the API is back",
            paths.dir.display()
        ));
    }
    let others = order.iter().flat_map(|order| ask::others(order, &state)).collect();
    Ok((order, others))
}

fn text(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

fn leaf(pki: &Path, name: &'static str, usage: Usage) -> Result<Leaf, String> {
    let (file, key_file) = (pki.join(format!("{name}.crt")), pki.join(format!("{name}.key")));
    let request = KeyPair::from_pem(&text(&key_file)?)
        .and_then(|key| CertificateParams::default().serialize_request(&key))
        .and_then(|request| request.pem())
        .map_err(|error| format!("{}: {error}", key_file.display()))?;
    // What cannot be read is what a new one is for.
    let there = text(&file).unwrap_or_default();
    Ok(Leaf { name, usage, file, there, request })
}

/// Why a certificate is signed anew; `None` = it is good for more than a third of its life.
fn why_anew(leaf: &Leaf, must_name: &[IpAddr], now_ms: u64) -> Option<String> {
    let problem = judge(leaf.name, &leaf.there, now_ms).problem;
    if !problem.is_empty() {
        return Some(problem);
    }
    if !pki::matches(&leaf.there, &leaf.request) {
        return Some("does not match its key".into());
    }
    if pki::is_due(&leaf.there, now_ms) {
        return Some("has less than a third of its lifetime left".into());
    }
    let missing: Vec<String> = must_name
        .iter()
        .filter(|ip| !pki::covers(&leaf.there, &[**ip]))
        .map(ToString::to_string)
        .collect();
    (!missing.is_empty()).then(|| format!("does not include {}", missing.join(", ")))
}

/// What the new one names: all that the old one did, and these. (Loopback stands in each server's anyway.)
fn names(there: &str, known: &[IpAddr]) -> (Vec<IpAddr>, Vec<String>) {
    let (old, dns) = pki::names(there);
    let mut ips = Vec::new();
    for ip in old.into_iter().chain(known.iter().copied()) {
        if !ips.contains(&ip) {
            ips.push(ip);
        }
    }
    (ips, dns)
}

/// Where its member serves.
fn own(order: &Order) -> Vec<IpAddr> {
    [&order.etcd.peer_url, &order.etcd.client_url]
        .into_iter()
        .filter_map(|url| Some(strict_address(url)?.ip()))
        .collect()
}

/// The addresses from which this node reaches the others: they compare them with its peer certificate. Sends nothing.
fn present(others: &[String]) -> Vec<IpAddr> {
    let from = |other: SocketAddr| {
        let any = if other.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            IpAddr::from(Ipv6Addr::UNSPECIFIED)
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(other).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    others.iter().filter_map(|url| from(strict_address(url)?)).collect()
}
