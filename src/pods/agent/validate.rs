//! Validates a spec before anything is written to the node.
//!
//! The API's own validation may be disabled, outdated, or bypassed by a user who can write
//! EtcdMembers, and each field ends up in a path, an argument or a manifest that root acts on.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use etcd_operator_api::extra_args;
use etcd_operator_api::member::{
    BackupRequest, BootSpec, Certificates, ENTRIES, EtcdMember, EtcdMemberSpec, OrderSpec,
    PreflightSpec, RemoteBackup, Role, RunSpec, Seat, Settings,
};
use etcd_operator_api::relay::RelaySpec;
use etcd_operator_api::validate::{
    InvalidField, NAME, check_image, count, is_name, require, shown, validate_pod,
};
use etcd_operator_types::Ports;
use etcd_operator_types::url::strict_address;

use crate::problem::{Problem, ProblemReason};

/// The maximum length of an ID or a nonce.
const MAX_ID_LENGTH: usize = 63;
/// More members than any etcd cluster has.
const MAX_MEMBERS: u16 = 64;
/// The maximum size of one PEM field.
const MAX_PEM_BYTES: usize = 64 * 1024;
const NOT_NEGATIVE: &str = "must not be negative";

type Checked = Result<(), InvalidField>;

/// Validates the spec, and stops at the first violation.
///
/// # Errors
/// `InvalidSpec`, naming the field and what is expected.
pub fn validate(member: &EtcdMember) -> Result<(), Problem> {
    let spec = &member.spec;
    name("spec.clusterName", &spec.cluster_name)?;
    name("spec.nodeName", &spec.node_name)?;
    name("metadata.namespace", member.metadata.namespace.as_deref().unwrap_or_default())?;
    require(spec.generation.min(spec.lineage) >= 0, "spec.generation, spec.lineage", NOT_NEGATIVE)?;
    if !spec.nonce.is_empty() {
        id("spec.nonce", &spec.nonce)?;
    }
    spec.certificates.iter().try_for_each(check_certificates)?;
    if let Some(keys) = &spec.ca_keys {
        // The ID becomes the name of a file.
        keys.wanted.iter().try_for_each(|ca| hex_id("spec.caKeys.wanted", ca))?;
    }
    if let Some(restart) = spec.ca_rotation.as_ref().and_then(|request| request.restart.as_ref()) {
        endpoints("spec.caRotation.restart.others", &restart.others)?;
    }
    check_role(spec)?;
    spec.relay.iter().try_for_each(check_relay)?;
    if let Some(kubeadm) = &spec.kubeadm {
        count("spec.kubeadm.clientRequests", kubeadm.client_requests.len())?;
    }
    addresses("spec.countClients", &spec.count_clients)?;
    addresses("spec.countOwn", &spec.count_operator_connections)?;
    spec.preflight.iter().try_for_each(check_preflight)?;
    if let Some(restore) = &spec.restore {
        // The ID names a file, and is the cluster token of the restored cluster.
        lower_id("spec.restore.id", &restore.id)?;
        for (index, before) in restore.before.iter().enumerate() {
            id(&format!("spec.restore.before[{index}]"), before)?;
        }
        check_remote("spec.restore.remote", restore.remote.as_ref())?;
    }
    if let Some(drill) = &spec.drill {
        lower_id("spec.drill.id", &drill.id)?;
        check_remote("spec.drill.remote", drill.remote.as_ref())?;
    }
    count("spec.recordings", spec.recordings.len())?;
    for (index, request) in spec.recordings.iter().enumerate() {
        // The value becomes the name of a directory.
        name(&format!("spec.recordings[{index}].name"), &request.name)?;
        let field = format!("spec.recordings[{index}].windowSeconds");
        require(request.window_seconds >= 1, &field, "must be at least 1")?;
    }
    count("spec.formerRecordings", spec.former_recordings.len())?;
    for (index, request) in spec.former_recordings.iter().enumerate() {
        name(&format!("spec.formerRecordings[{index}].name"), &request.name)?;
    }
    if let Some(keys) = &spec.keys {
        id("spec.keys.clusterUID", &keys.cluster_uid)?;
        keys.backups.iter().try_for_each(|backup| name("spec.keys.backups", backup))?;
    }
    Ok(check_backups(&spec.backups)?)
}

/// Checks that the spec has the sections of its role and no others.
fn check_role(spec: &EtcdMemberSpec) -> Checked {
    let invalid = |field, why| Err(InvalidField::new(field, why));
    match (spec.role, &spec.seat, &spec.boot) {
        (Role::Member, Some(seat), None) => check_seat(seat, spec),
        (Role::Member, None, _) => invalid("spec.seat", "is required with role Member"),
        (Role::Boot, None, Some(boot)) => check_boot(boot),
        (Role::Boot, _, None) => invalid("spec.boot", "is required with role Boot"),
        (Role::Candidate, None, None) => Ok(()),
        (Role::Candidate, Some(seat), None) => {
            let why = "must be Stop with role Candidate, because the node no longer has a member";
            require(seat.order.run == RunSpec::Stop, "spec.seat.order.run", why)?;
            check_seat(seat, spec)
        }
        (_, Some(_), _) => invalid("spec.seat", "is allowed only with roles Member and Candidate"),
        (_, _, Some(_)) => invalid("spec.boot", "is allowed only with role Boot"),
    }
}

fn check_relay(relay: &RelaySpec) -> Checked {
    let is_hex = |text: &str, digits: usize| {
        text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    relay.image.iter().try_for_each(|image| check_image("spec.relay.image", image))?;
    require((1..u16::MAX).contains(&relay.port), "spec.relay.port", "must be from 1 to 65534")?;
    let is_id = is_hex(&relay.cluster_id, 16);
    require(is_id, "spec.relay.clusterID", "must be 16 hexadecimal digits")?;
    // The value becomes the name of a file.
    let is_hash = relay.binary.as_ref().is_none_or(|binary| is_hex(binary, 64));
    require(is_hash, "spec.relay.binary", "must be 64 hexadecimal digits")?;
    let are_urls = relay.endpoints.iter().all(|url| strict_address(url).is_some());
    let why = format!("must be at most {ENTRIES} URLs of the form https://<IP>:<port>");
    require(relay.endpoints.len() <= ENTRIES && are_urls, "spec.relay.endpoints", why)
}

fn check_remote(field: &str, remote: Option<&RemoteBackup>) -> Checked {
    let is_valid = remote.is_none_or(|remote| {
        let chain = remote.chain.iter().flat_map(|chain| [&chain.snapshot, &chain.changes]);
        let is_confidential = |url: &String| {
            url.starts_with("https://")
                || url.starts_with("http://") && !remote.recipients.is_empty()
        };
        chain.chain([&remote.url]).all(is_confidential) && remote.db_bytes >= 0
    });
    require(
        is_valid,
        field,
        "must have an https:// URL unless it is encrypted, and a size that is not negative",
    )
}

fn check_backups(requests: &[BackupRequest]) -> Checked {
    count("spec.backups", requests.len())?;
    let mut names = BTreeSet::new();
    for (index, request) in requests.iter().enumerate() {
        let field = |name| format!("spec.backups[{index}].{name}");
        // The value becomes the name of a directory.
        name(&field("name"), &request.name)?;
        lower_id(&field("id"), &request.id)?;
        require(
            request.max_age_seconds >= 0 && request.timeout_seconds >= 1,
            &field("maxAgeSeconds, timeoutSeconds"),
            "maxAgeSeconds must not be negative, and timeoutSeconds must be at least 1",
        )?;
        require(names.insert(&request.name), &field("name"), "is a duplicate")?;
    }
    Ok(())
}

fn check_seat(seat: &Seat, spec: &EtcdMemberSpec) -> Checked {
    validate_pod(&seat.pod)?;
    seat.check_image.iter().try_for_each(|image| check_image("spec.seat.prove", image))?;
    optional_id("spec.seat.rollOut.id", seat.roll_out.as_ref().map(|request| &request.id))?;
    optional_id("spec.seat.snapshot", seat.snapshot.as_ref())?;
    if let Some(hash) = &seat.keeper {
        let why = format!("{} must be a SHA-256 of 64 lower-case hex digits", shown(hash));
        require(hash.len() == 64 && is_hex(hash), "spec.seat.keeper", why)?;
    }
    let order = &seat.order;
    check_order(order, spec)?;
    let [peer, client] = [&order.peer_url, &order.client_url].map(|url| port_of(url));
    let mut ports = BTreeSet::new();
    for port in [seat.probe_port, order.metrics_port, order.client_http_port, peer, client] {
        require(
            port != 0 && ports.insert(port),
            "spec.seat.probePort, order.metricsPort, order.clientHttpPort, order.peerURL, \
             order.clientURL",
            format!("ports must be 1-65535 and all different; {port} is not"),
        )?;
    }
    Ok(())
}

fn check_order(order: &OrderSpec, spec: &EtcdMemberSpec) -> Checked {
    let field = |name| format!("spec.seat.order.{name}");
    require(order.sequence >= 0, &field("sequence"), NOT_NEGATIVE)?;
    let why = format!("must be 0 to {MAX_MEMBERS}");
    require(order.max_learners <= MAX_MEMBERS, &field("maxLearners"), why)?;
    order.settings.iter().try_for_each(check_settings)?;
    // The name is that of a directory next to the archive and to other members' data, so only this
    // exact value is safe.
    let why = "must be <spec.nodeName>-<spec.generation>, or <spec.nodeName> with spec.kubeadm";
    require(order.member_name == spec.member_name(), &field("memberName"), why)?;
    if order.retire {
        let is_stopped = order.run == RunSpec::Stop && order.archive.is_some();
        require(is_stopped, &field("retire"), "requires run: Stop and archive")?;
        // This protects the datastore even from a mistake of the controller.
        let why = "must not be set for the cluster's own datastore (client port 2379)";
        require(port_of(&order.client_url) != Ports::SELF_HOSTED.client, &field("retire"), why)?;
    }
    endpoint(&field("peerURL"), &order.peer_url)?;
    endpoint(&field("clientURL"), &order.client_url)?;
    endpoints(&field("ask"), &order.peers)?;
    order.cluster_id.iter().try_for_each(|id| hex_id(&field("clusterID"), id))?;
    order.member_id.iter().try_for_each(|id| hex_id(&field("memberID"), id))?;
    optional_id(&field("bootstrap"), order.bootstrap.as_ref())?;
    optional_id(&field("drain"), order.drain.as_ref())?;
    optional_id(&field("archive"), order.archive.as_ref())?;
    optional_id(&field("restart"), order.restart.as_ref().map(|request| &request.id))?;
    optional_id(&field("adopt"), order.adopt.as_ref().map(|request| &request.id))?;
    optional_id(&field("release"), order.release.as_ref().map(|request| &request.id))
}

fn check_settings(settings: &Settings) -> Checked {
    let Settings {
        quota_backend_bytes,
        heartbeat_ms,
        election_ms,
        max_request_bytes,
        max_txn_ops,
        snapshot_count,
        extra_args,
        expose_metrics: _,
        client_http: _,
    } = settings;
    let counts = [heartbeat_ms, election_ms, max_request_bytes, max_txn_ops, snapshot_count];
    let is_negative = *quota_backend_bytes < 0 || counts.into_iter().any(|value| *value < 0);
    require(!is_negative, "spec.seat.order.settings", NOT_NEGATIVE)?;
    let why = "must contain only what spec.etcd.extraArgs of an EtcdCluster allows";
    require(extra_args::are_ours(extra_args), "spec.seat.order.settings.extraArgs", why)
}

fn check_boot(boot: &BootSpec) -> Checked {
    endpoint("spec.boot.clientEndpoint", &boot.client_endpoint)?;
    optional_id("spec.boot.snapshot", boot.snapshot.as_ref())?;
    optional_id("spec.boot.tombstone", boot.tombstone.as_ref())?;
    let Some(drain) = &boot.drain else { return Ok(()) };
    id("spec.boot.drain.id", &drain.id)?;
    hex_id("spec.boot.drain.memberID", &drain.member_id)?;
    hex_id("spec.boot.drain.clusterID", &drain.cluster_id)?;
    let field = "spec.boot.drain.ask";
    endpoints(field, &drain.peers)?;
    let why = "must name a member other than boot etcd, to confirm the removal";
    require(!drain.peers.is_empty(), field, why)?;
    require(!drain.peers.contains(&boot.client_endpoint), field, "must not name boot etcd itself")
}

fn check_preflight(preflight: &PreflightSpec) -> Checked {
    id("spec.preflight.id", &preflight.id)?;
    preflight.image.iter().try_for_each(|image| check_image("spec.preflight.image", image))?;
    addresses("spec.preflight.ports", &preflight.ports)?;
    endpoints("spec.preflight.seats", &preflight.seats)?;
    addresses("spec.preflight.reach", &preflight.reach)
}

fn check_certificates(certificates: &Certificates) -> Checked {
    let all = [
        ("ca", Some(&certificates.ca)),
        ("peer", certificates.peer.as_ref()),
        ("server", certificates.server.as_ref()),
        ("client", Some(&certificates.client).filter(|pem| !pem.is_empty())),
        ("apiServer", certificates.api_server.as_ref()),
    ];
    for (name, pem) in all {
        let Some(pem) = pem else { continue };
        let is_pem = pem.len() <= MAX_PEM_BYTES
            && pem.bytes().all(|byte| byte == b'\n' || (b' '..=b'~').contains(&byte))
            && pem.trim_start().starts_with("-----BEGIN CERTIFICATE-----");
        let field = format!("spec.certificates.{name}");
        require(is_pem, &field, "must be a PEM certificate of at most 64 KiB")?;
    }
    Ok(())
}

/// Checks that an image is in one of the allowed repositories.
pub(crate) fn allow_image(field: &str, image: &str, allowed: &[String]) -> Result<(), Problem> {
    let permitted = allowed.iter().any(|prefix| match image.strip_prefix(prefix.as_str()) {
        // "registry/etcd" must not allow "registry/etcd-other".
        Some(rest) => prefix.ends_with(['/', ':', '@']) || rest.starts_with([':', '@']),
        None => false,
    });
    let why = format!(
        "{} is not in a repository that this agent allows ({}); see the agent's flag \
         --allowed-image",
        shown(image),
        allowed.join(", ")
    );
    Ok(require(permitted, field, why)?)
}

fn addresses(field: &str, list: &[String]) -> Checked {
    count(field, list.len())?;
    list.iter().try_for_each(|entry| {
        let is_address = entry.parse().is_ok_and(|address: SocketAddr| address.port() != 0);
        require(is_address, field, format!("{} is not <IP>:<port>", shown(entry)))
    })
}

fn endpoints(field: &str, list: &[String]) -> Checked {
    count(field, list.len())?;
    list.iter().try_for_each(|url| endpoint(field, url).map(drop))
}

/// Accepts only `https://<IP>:<port>`: no host name (which needs DNS), no path and no user.
pub(crate) fn endpoint(field: &str, url: &str) -> Result<SocketAddr, InvalidField> {
    let is_routable = |address: &SocketAddr| {
        address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()
    };
    let invalid =
        || InvalidField::new(field, &format!("{} is not https://<IP>:<port>", shown(url)));
    strict_address(url).filter(is_routable).ok_or_else(invalid)
}

/// The port of an [`endpoint`], or 0 if the URL is invalid.
fn port_of(url: &str) -> u16 {
    endpoint("", url).map_or(0, |address| address.port())
}

fn name(field: &str, value: &str) -> Checked {
    let why = format!(
        "{} must be lower-case letters, digits, '-' and '.', begin and end with a letter or \
         digit, and have at most {NAME} characters",
        shown(value)
    );
    require(value.len() <= NAME && is_name(value), field, why)
}

/// IDs become parts of file names.
fn id(field: &str, value: &str) -> Checked {
    let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let why = format!("{} must be 1-{MAX_ID_LENGTH} letters, digits, '-' or '_'", shown(value));
    require((1..=MAX_ID_LENGTH).contains(&value.len()) && is_plain, field, why)
}

fn optional_id(field: &str, value: Option<&String>) -> Checked {
    value.map_or(Ok(()), |value| id(field, value))
}

/// Checks the ID of a backup, a restore or a drill.
fn lower_id(field: &str, value: &str) -> Checked {
    id(field, value)?;
    let is_lower = !value.bytes().any(|byte| byte.is_ascii_uppercase() || byte == b'_');
    require(is_lower, field, "must be lower-case letters, digits or '-'")
}

fn hex_id(field: &str, value: &str) -> Checked {
    let why = format!("{} must be 1-16 lower-case hex digits", shown(value));
    require((1..=16).contains(&value.len()) && is_hex(value), field, why)
}

fn is_hex(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

impl From<InvalidField> for Problem {
    fn from(invalid: InvalidField) -> Self {
        Self::new(ProblemReason::InvalidSpec, invalid.to_string())
    }
}

#[cfg(test)]
mod tests;
