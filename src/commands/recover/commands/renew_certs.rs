//! `recover renew-certs`: renews the certificates that the operator has issued on this node, when no
//! controller can. The existing keys are reused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_client::clock;
use etcd_operator_command::output::say;
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::files::write_text;
use etcd_operator_node::{order, peers, relay};
use etcd_operator_pki::{self as pki, Ca, Names, Usage};
use etcd_operator_tls::{ca_ids, issuer_ids};
use etcd_operator_types::Timestamp;
use etcd_operator_types::url::strict_address;
use rcgen::{CertificateParams, KeyPair};

use crate::certificates::{CA, LEAVES, check, expiry, file_of, leaves};
use crate::collect::DB_FILE;
use crate::error::RecoverError;
use crate::mode;
use crate::secret;
use crate::target::{Target, keeper_state};

const RESTART: &str = "etcd reads its CA only at startup. Restart it on this node, and if the \
    cluster has quorum, only while all other members are healthy: `recover restart etcd`, with the \
    same --cluster";
const NO_RESTART: &str = "etcd, the keeper and the relay use the new certificates for new \
    connections; no restart is needed";
const NEXT_STEPS: &str = "Next: run this on every other control-plane node, then check for quorum \
    with `recover inspect`. If the Kubernetes API stays down, check the API servers' own \
    certificates, starting with --etcd-certfile (kubeadm certs renew all)";

#[derive(Args)]
pub(super) struct RenewCerts {
    #[command(flatten)]
    target: Target,
    /// The CA's private key, in PEM format. Default: the one that each control-plane node has, or
    /// else the one in the CA Secret in this node's etcd data.
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    #[arg(long, default_value = ca_keys::DIR, hide = true)]
    ca_key_dir: PathBuf,
    /// Renew a worker's certificates instead of this node's. DIR has copies of its peer.crt,
    /// server.crt and client.crt, which are replaced. No private key is needed from the worker.
    #[arg(long, value_name = "DIR", conflicts_with = "addresses")]
    copies: Option<PathBuf>,
    /// The CA's certificate. Default: the one the member trusts. If that has expired too, pass a
    /// new one with the same key to replace it.
    #[arg(long, value_name = "FILE")]
    #[arg(alias = "cacert")]
    ca_cert: Option<PathBuf>,
    /// Name of the CA Secret (`spec.TLS.ca.secretName`), used when the node has no key of the CA.
    #[arg(long, value_name = "NAME", default_value = "etcd-ca")]
    ca_secret: String,
    /// Additional IP addresses for the certificates, if the node has new ones (comma-separated or
    /// repeated).
    #[arg(long = "address", value_name = "IP", value_delimiter = ',')]
    addresses: Vec<IpAddr>,
    /// Also renew certificates that have more than a third of their lifetime left.
    #[arg(long)]
    force: bool,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

/// A certificate on this node, and the CSR for its renewal.
struct Leaf {
    name: &'static str,
    usage: Usage,
    file: PathBuf,
    /// The current certificate. Empty if it cannot be read.
    current: String,
    request: String,
}

/// The IP addresses for the renewed certificates.
struct Addresses {
    /// A certificate that lacks one of these is renewed.
    required: Vec<IpAddr>,
    /// A renewed certificate gets these, in addition to those that it had.
    all: Vec<IpAddr>,
}

impl RenewCerts {
    pub(super) fn run(self) -> Result<(), RecoverError> {
        let paths = self.target.paths();
        let node = self.target.node_name();
        if !mode::of_node(&paths, None).manages_certificates {
            return Err(RecoverError::KubeadmCertificates);
        }
        let (order, peers) = member(&paths)?;
        let now = clock::now();
        say!("{node}: the time on this node is {now}; make sure that is correct");
        let (ca, new_root) = self.authority(&paths, order.as_ref(), now)?;
        if let Some(dir) = &self.copies {
            return self.renew_copies(dir, &ca, now);
        }
        // Everything is signed before anything is written, so that a failure changes nothing.
        let leaves = leaves(&paths).into_iter().map(|(name, usage)| read_leaf(&paths, name, usage));
        let leaves = leaves.collect::<Result<Vec<_>, _>>()?;
        let required: Vec<IpAddr> =
            order.iter().flat_map(member_addresses).chain(self.addresses.iter().copied()).collect();
        let all = required.iter().copied().chain(source_addresses(&peers)).collect();
        let addresses = Addresses { required, all };
        let mut files = Vec::new();
        for leaf in leaves {
            if let Some(pem) = self.renew(&leaf, &ca, &node, &addresses, now)? {
                files.push((leaf.file, pem));
            }
        }
        let replaces_ca = new_root.is_some();
        if replaces_ca {
            say!("  ca.crt has expired: --ca-cert replaces it, and etcd must be restarted");
            if paths.api_server_pki().is_dir() {
                say!("  The API server's ca.crt is replaced too, so restart that as well");
            }
        }
        // The CA is written last. After an interruption, the next run then still finds it expired,
        // and asks for the restart.
        for dir in [paths.api_server_pki(), paths.pki()].into_iter().filter(|dir| dir.is_dir()) {
            files.extend(new_root.clone().map(|pem| (dir.join("ca.crt"), pem)));
        }
        if self.dry_run || files.is_empty() {
            return Ok(());
        }
        write_all(files)?;
        say!("{}\n{NEXT_STEPS}", if replaces_ca { RESTART } else { NO_RESTART });
        Ok(())
    }

    fn renew_copies(&self, dir: &Path, ca: &Ca, now: Timestamp) -> Result<(), RecoverError> {
        let mut files = Vec::new();
        for (name, usage) in LEAVES {
            let file = dir.join(format!("{name}.crt"));
            let renewed = ca.renew(&read_text(&file)?, usage, now);
            let renewed = renewed.ok_or_else(|| RecoverError::ForeignCopy(file.clone()))?;
            say!("  {}: {}", file.display(), self.describe(&renewed));
            files.push((file, renewed));
        }
        if !self.dry_run {
            write_all(files)?;
            say!("Next: copy these files back to the worker. {NO_RESTART}");
        }
        Ok(())
    }

    /// Signs a new certificate if this one needs it, and prints the decision.
    fn renew(
        &self,
        leaf: &Leaf,
        ca: &Ca,
        node: &str,
        addresses: &Addresses,
        now: Timestamp,
    ) -> Result<Option<String>, RecoverError> {
        let is_client = matches!(leaf.usage, Usage::Client | Usage::ApiServer);
        let required: &[IpAddr] = if is_client { &[] } else { &addresses.required };
        let forced = || self.force.then(|| "is still valid".to_owned());
        let Some(why) = renewal_reason(leaf, required, now).or_else(forced) else {
            let name = leaf.name;
            let expires = expiry(&leaf.current);
            say!("  {name}.crt: valid until {expires}, unchanged (use --force to renew it)");
            return Ok(None);
        };
        let (ips, dns) = merged_names(&leaf.current, &addresses.all);
        let names = if is_client { Names::default() } else { Names { ips: &ips, dns: &dns } };
        let subject = if leaf.usage == Usage::ApiServer { pki::API_SERVER } else { node };
        let signed = ca.sign(&leaf.request, subject, leaf.usage, names, now)?;
        say!("  {}.crt {why}: {}", leaf.name, self.describe(&signed));
        Ok(Some(signed))
    }

    fn describe(&self, signed: &str) -> String {
        let (ips, dns) = pki::names(signed);
        let names: Vec<String> = ips.iter().map(ToString::to_string).chain(dns).collect();
        let names =
            if names.is_empty() { String::new() } else { format!(" for {}", names.join(", ")) };
        let verb = if self.dry_run { "would be renewed" } else { "renewed" };
        format!("{verb}{names}, until {}", expiry(signed))
    }

    /// Finds the CA's key on this node, and says where. The caller checks it against `trusted`.
    fn find_key(
        &self,
        paths: &Paths,
        order: Option<&Order>,
        trusted: &str,
    ) -> Result<(String, Vec<u8>), RecoverError> {
        // While the CA is being replaced, the other nodes may only trust the present issuer.
        let leaf = self.copies.clone().unwrap_or_else(|| paths.pki()).join("client.crt");
        let issuers = issuer_ids(&std::fs::read(leaf).unwrap_or_default(), trusted.as_bytes());
        let on_node = CaKeys::new(&self.ca_key_dir);
        for id in issuers.into_iter().take(1).chain(ca_ids(trusted.as_bytes())) {
            let file = on_node.path(&id);
            match std::fs::read(&file) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                key => {
                    let key = key.map_err(RecoverError::file(&file))?;
                    return Ok((file.display().to_string(), key));
                }
            }
        }
        let key = self.key_in_secret(paths, order);
        let key = key.map_err(|why| RecoverError::NoCaKey { dir: self.ca_key_dir.clone(), why })?;
        Ok((format!("Secret {}", self.ca_secret), key.into()))
    }

    /// The error says why this node's etcd data does not have the key.
    fn key_in_secret(&self, paths: &Paths, order: Option<&Order>) -> Result<String, String> {
        let order = order.ok_or("this node has a relay and no etcd data")?;
        let db = paths.member(&order.member_name).join(DB_FILE);
        let mut data = secret::read(&db, &self.target.namespace, &self.ca_secret)
            .map_err(|error| format!("{} does not show it: {error}", db.display()))?;
        let key = data.remove("tls.key").filter(|key| !key.is_empty());
        key.ok_or_else(|| format!("Secret {} has no key", self.ca_secret))
    }

    /// Returns the CA that the member trusts, and its new certificate if the old one has expired.
    fn authority(
        &self,
        paths: &Paths,
        order: Option<&Order>,
        now: Timestamp,
    ) -> Result<(Ca, Option<String>), RecoverError> {
        let trusted_file = paths.pki().join("ca.crt");
        let trusted = read_text(&trusted_file)?;
        let given_file = self.ca_cert.as_ref().unwrap_or(&trusted_file);
        let given = read_text(given_file)?;
        if !pki::is_same(&given, &trusted) {
            return Err(RecoverError::UntrustedCa {
                given: given_file.clone(),
                trusted: trusted_file,
            });
        }
        let is_expired = !check(CA, &trusted, now).problem.is_empty();
        let root = if is_expired { &given } else { &trusted };
        let problem = check(CA, root, now).problem;
        if !problem.is_empty() {
            return Err(RecoverError::InvalidCa(problem));
        }
        let (key_source, key) = match &self.ca_key {
            Some(file) => (file.display().to_string(), read_text(file)?.into()),
            None => self.find_key(paths, order, &trusted)?,
        };
        let ca = Ca::from_pem(&format!("{} and {key_source}", given_file.display()), root, &key)?;
        Ok((ca, is_expired.then_some(given)))
    }
}

/// The order of this node's member, and the endpoints of its peers. A node with only a relay has
/// neither.
fn member(paths: &Paths) -> Result<(Option<Order>, Vec<String>), RecoverError> {
    let state = keeper_state(paths).unwrap_or_default();
    let order = order::load(&paths.order(), &state).order;
    if order.is_none() && !paths.dir.join(relay::CONFIG_FILE).exists() {
        return Err(RecoverError::NothingToRenew(paths.dir.clone()));
    }
    let peers = order.iter().flat_map(|order| peers::other_endpoints(order, &state)).collect();
    Ok((order, peers))
}

fn read_text(file: &Path) -> Result<String, RecoverError> {
    std::fs::read_to_string(file).map_err(RecoverError::file(file))
}

fn write_all(files: Vec<(PathBuf, String)>) -> Result<(), RecoverError> {
    files.into_iter().try_for_each(|(path, pem)| {
        write_text(&path, pem.as_bytes())
            .map_err(|source| RecoverError::WriteCertificate { path, source })
    })
}

fn read_leaf(paths: &Paths, name: &'static str, usage: Usage) -> Result<Leaf, RecoverError> {
    let file = file_of(paths, name);
    let key_file = file.with_extension("key");
    let request = KeyPair::from_pem(&read_text(&key_file)?)
        .and_then(|key| CertificateParams::default().serialize_request(&key))
        .and_then(|request| request.pem())
        .map_err(|source| RecoverError::UnusableKey { path: key_file, source })?;
    // An unreadable certificate is not an error, because it is about to be replaced.
    let current = read_text(&file).unwrap_or_default();
    Ok(Leaf { name, usage, file, current, request })
}

/// Why a certificate needs renewal, or `None` if it does not.
fn renewal_reason(leaf: &Leaf, required: &[IpAddr], now: Timestamp) -> Option<String> {
    let problem = check(leaf.name, &leaf.current, now).problem;
    if !problem.is_empty() {
        return Some(problem);
    }
    if !pki::matches(&leaf.current, &leaf.request) {
        return Some("does not match its key".into());
    }
    if pki::is_due(&leaf.current, now) {
        return Some("has less than a third of its lifetime left".into());
    }
    let missing: Vec<String> = required
        .iter()
        .filter(|ip| !pki::covers(&leaf.current, &[**ip]))
        .map(ToString::to_string)
        .collect();
    (!missing.is_empty()).then(|| format!("does not include {}", missing.join(", ")))
}

/// The SANs of the current certificate, plus `known`. The CA adds loopback to every server
/// certificate.
fn merged_names(current: &str, known: &[IpAddr]) -> (Vec<IpAddr>, Vec<String>) {
    let (old, dns) = pki::names(current);
    let mut ips = Vec::new();
    for ip in old.into_iter().chain(known.iter().copied()) {
        if !ips.contains(&ip) {
            ips.push(ip);
        }
    }
    (ips, dns)
}

/// The addresses on which the member listens.
fn member_addresses(order: &Order) -> Vec<IpAddr> {
    [&order.etcd.peer_url, &order.etcd.client_url]
        .into_iter()
        .filter_map(|url| Some(strict_address(url)?.ip()))
        .collect()
}

/// The source addresses of this node's connections to its peers, which they check against its peer
/// certificate. No packet is sent.
fn source_addresses(peers: &[String]) -> Vec<IpAddr> {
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
    peers.iter().filter_map(|url| from(strict_address(url)?)).collect()
}
