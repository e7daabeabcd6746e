//! Validates a spec before anything is written to the node.
//!
//! The API's own validation may be disabled, outdated, or bypassed by a user who can write
//! EtcdMembers, and each field ends up in a path, an argument or a manifest that root acts on.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use etcd_operator_api::extra_args;
use etcd_operator_api::member::{
    BackupRequest, BootSpec, Certificates, ENTRIES, EtcdMember, EtcdMemberSpec, OrderSpec,
    PreflightSpec, RemoteBackup, Role, RollOut, RunSpec, Seat, Settings,
};
use etcd_operator_api::relay::RelaySpec;
use etcd_operator_api::validate::{
    InvalidField, NAME, check_image, count, is_name, shown, validate_pod,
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

/// Validates the spec, and stops at the first violation.
///
/// # Errors
/// `InvalidSpec`, naming the field and what is expected.
pub fn validate(member: &EtcdMember) -> Result<(), Problem> {
    let spec = &member.spec;
    name("spec.clusterName", &spec.cluster_name)?;
    name("spec.nodeName", &spec.node_name)?;
    name("metadata.namespace", member.metadata.namespace.as_deref().unwrap_or_default())?;
    if spec.generation < 0 || spec.lineage < 0 {
        return Err(invalid("spec.generation, spec.lineage", "must not be negative"));
    }
    if !spec.nonce.is_empty() {
        id("spec.nonce", &spec.nonce)?;
    }
    if let Some(certificates) = &spec.certificates {
        check_certificates(certificates)?;
    }
    check_role(spec)?;
    if let Some(relay) = &spec.relay {
        check_relay(relay)?;
    }
    if spec.kubeadm.as_ref().is_some_and(|kubeadm| kubeadm.client_requests.len() > ENTRIES) {
        let rule = format!("has more than {ENTRIES} entries");
        return Err(invalid("spec.kubeadm.clientRequests", &rule));
    }
    addresses("spec.countClients", &spec.count_clients)?;
    addresses("spec.countOwn", &spec.count_operator_connections)?;
    if let Some(preflight) = &spec.preflight {
        check_preflight(preflight)?;
    }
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
    check_backups(&spec.backups)
}

/// Checks that the spec has the sections of its role and no others.
fn check_role(spec: &EtcdMemberSpec) -> Result<(), Problem> {
    match (spec.role, &spec.seat, &spec.boot) {
        (Role::Member, Some(seat), None) => check_seat(seat, spec)?,
        (Role::Member, None, _) => {
            return Err(invalid("spec.seat", "is required with role Member"));
        }
        (Role::Boot, None, Some(boot)) => check_boot(boot)?,
        (Role::Boot, _, None) => return Err(invalid("spec.boot", "is required with role Boot")),
        (Role::Candidate, None, None) => {}
        (Role::Candidate, Some(seat), None) if seat.order.run == RunSpec::Stop => {
            check_seat(seat, spec)?;
        }
        (Role::Candidate, Some(_), None) => {
            return Err(invalid(
                "spec.seat.order.run",
                "must be Stop with role Candidate, because the node no longer has a member",
            ));
        }
        (_, Some(_), _) => {
            return Err(invalid("spec.seat", "is allowed only with roles Member and Candidate"));
        }
        (_, _, Some(_)) => return Err(invalid("spec.boot", "is allowed only with role Boot")),
    }
    Ok(())
}

fn check_relay(relay: &RelaySpec) -> Result<(), Problem> {
    let is_hex = |text: &str, digits: usize| {
        text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    relay.image.iter().try_for_each(|image| check_image("spec.relay.image", image))?;
    if !(1..u16::MAX).contains(&relay.port) {
        return Err(invalid("spec.relay.port", "must be from 1 to 65534"));
    }
    if !is_hex(&relay.cluster_id, 16) {
        return Err(invalid("spec.relay.clusterID", "must be 16 hexadecimal digits"));
    }
    // It names a file.
    if relay.binary.as_ref().is_some_and(|binary| !is_hex(binary, 64)) {
        return Err(invalid("spec.relay.binary", "must be 64 hexadecimal digits"));
    }
    let is_url = |url: &String| strict_address(url).is_some();
    if relay.endpoints.len() > ENTRIES || !relay.endpoints.iter().all(is_url) {
        return Err(invalid(
            "spec.relay.endpoints",
            &format!("must be at most {ENTRIES} URLs of the form https://<IP>:<port>"),
        ));
    }
    Ok(())
}

fn check_remote(field: &str, remote: Option<&RemoteBackup>) -> Result<(), Problem> {
    match remote.filter(|remote| !remote.url.starts_with("https://") || remote.db_bytes < 0) {
        Some(_) => Err(invalid(field, "must have an https:// URL and a size that is not negative")),
        None => Ok(()),
    }
}

/// Checks an ID that becomes part of a file name.
fn lower_id(field: &str, value: &str) -> Result<(), Problem> {
    id(field, value)?;
    if value.bytes().any(|byte| byte.is_ascii_uppercase() || byte == b'_') {
        return Err(invalid(field, "must be lower-case letters, digits or '-'"));
    }
    Ok(())
}

fn check_backups(orders: &[BackupRequest]) -> Result<(), Problem> {
    if orders.len() > ENTRIES {
        return Err(invalid("spec.backups", &format!("has more than {ENTRIES} entries")));
    }
    for (index, order) in orders.iter().enumerate() {
        // It names a directory.
        name(&format!("spec.backups[{index}].name"), &order.name)?;
        lower_id(&format!("spec.backups[{index}].id"), &order.id)?;
        if order.max_age_seconds < 0 || order.timeout_seconds < 1 {
            let fields = format!("spec.backups[{index}].maxAgeSeconds, timeoutSeconds");
            return Err(invalid(
                &fields,
                "maxAgeSeconds must not be negative, and timeoutSeconds must be at least 1",
            ));
        }
        if orders.iter().take(index).any(|other| other.name == order.name) {
            return Err(invalid(&format!("spec.backups[{index}].name"), "is a duplicate"));
        }
    }
    Ok(())
}

fn check_seat(seat: &Seat, spec: &EtcdMemberSpec) -> Result<(), Problem> {
    validate_pod(&seat.pod)?;
    if let Some(image) = &seat.check_image {
        check_image("spec.seat.prove", image)?;
    }
    if let Some(RollOut { id: roll_out, .. }) = &seat.roll_out {
        id("spec.seat.rollOut.id", roll_out)?;
    }
    if let Some(snapshot) = &seat.snapshot {
        id("spec.seat.snapshot", snapshot)?;
    }
    if let Some(hash) = &seat.keeper
        && !(hash.len() == 64 && is_hex(hash))
    {
        return Err(invalid(
            "spec.seat.keeper",
            &format!("{} must be a SHA-256 of 64 lower-case hex digits", shown(hash)),
        ));
    }
    check_order(&seat.order, spec)?;
    let mut ports = BTreeSet::new();
    let listeners = [&seat.order.peer_url, &seat.order.client_url]
        .map(|url| endpoint("", url).map_or(0, |address| address.port()));
    for port in [
        seat.probe_port,
        seat.order.metrics_port,
        seat.order.client_http_port,
        listeners[0],
        listeners[1],
    ] {
        if port == 0 || !ports.insert(port) {
            return Err(invalid(
                "spec.seat.probePort, order.metricsPort, order.clientHttpPort, order.peerURL, \
                 order.clientURL",
                &format!("ports must be 1-65535 and all different; {port} is not"),
            ));
        }
    }
    Ok(())
}

fn check_order(order: &OrderSpec, spec: &EtcdMemberSpec) -> Result<(), Problem> {
    if order.sequence < 0 {
        return Err(invalid("spec.seat.order.sequence", "must not be negative"));
    }
    if order.max_learners > MAX_MEMBERS {
        return Err(invalid("spec.seat.order.maxLearners", &format!("must be 0 to {MAX_MEMBERS}")));
    }
    if let Some(settings) = &order.settings {
        check_settings(settings)?;
    }
    // The name is that of a directory next to the archive and to other members' data, so only this
    // exact value is safe.
    if order.member_name != spec.member_name() {
        return Err(invalid(
            "spec.seat.order.memberName",
            "must be <spec.nodeName>-<spec.generation>, or <spec.nodeName> with spec.kubeadm",
        ));
    }
    check_finalize(order)?;
    endpoint("spec.seat.order.peerURL", &order.peer_url)?;
    endpoint("spec.seat.order.clientURL", &order.client_url)?;
    endpoints("spec.seat.order.ask", &order.peers)?;
    if let Some(cluster) = &order.cluster_id {
        hex_id("spec.seat.order.clusterID", cluster)?;
    }
    if let Some(member) = &order.member_id {
        hex_id("spec.seat.order.memberID", member)?;
    }
    let [restart, adopt, release] = [&order.restart, &order.adopt, &order.release]
        .map(|request| request.as_ref().map(|request| request.id.clone()));
    for (field, value) in [
        ("bootstrap", &order.bootstrap),
        ("drain", &order.drain),
        ("archive", &order.archive),
        ("restart", &restart),
        ("adopt", &adopt),
        ("release", &release),
    ] {
        if let Some(value) = value {
            id(&format!("spec.seat.order.{field}"), value)?;
        }
    }
    Ok(())
}

fn check_settings(settings: &Settings) -> Result<(), Problem> {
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
    if *quota_backend_bytes < 0 || counts.into_iter().any(|value| *value < 0) {
        return Err(invalid("spec.seat.order.settings", "must not be negative"));
    }
    if !extra_args::are_ours(extra_args) {
        return Err(invalid(
            "spec.seat.order.settings.extraArgs",
            "must contain only what spec.etcd.extraArgs of an EtcdCluster allows",
        ));
    }
    Ok(())
}

fn check_finalize(order: &OrderSpec) -> Result<(), Problem> {
    if order.retire && (order.run != RunSpec::Stop || order.archive.is_none()) {
        return Err(invalid("spec.seat.order.retire", "requires run: Stop and archive"));
    }
    // This protects the datastore even from a mistake of the controller.
    if order.retire
        && endpoint("", &order.client_url)
            .is_ok_and(|address| address.port() == Ports::SELF_HOSTED.client)
    {
        return Err(invalid(
            "spec.seat.order.retire",
            "must not be set for the cluster's own datastore (client port 2379)",
        ));
    }
    Ok(())
}

fn check_boot(boot: &BootSpec) -> Result<(), Problem> {
    endpoint("spec.boot.clientEndpoint", &boot.client_endpoint)?;
    for (field, value) in [("snapshot", &boot.snapshot), ("tombstone", &boot.tombstone)] {
        if let Some(value) = value {
            id(&format!("spec.boot.{field}"), value)?;
        }
    }
    if let Some(drain) = &boot.drain {
        id("spec.boot.drain.id", &drain.id)?;
        hex_id("spec.boot.drain.memberID", &drain.member_id)?;
        hex_id("spec.boot.drain.clusterID", &drain.cluster_id)?;
        endpoints("spec.boot.drain.ask", &drain.peers)?;
        if drain.peers.is_empty() {
            return Err(invalid(
                "spec.boot.drain.ask",
                "must name a member other than boot etcd, to confirm the removal",
            ));
        }
        if drain.peers.contains(&boot.client_endpoint) {
            return Err(invalid("spec.boot.drain.ask", "must not name boot etcd itself"));
        }
    }
    Ok(())
}

fn check_preflight(preflight: &PreflightSpec) -> Result<(), Problem> {
    id("spec.preflight.id", &preflight.id)?;
    if let Some(image) = &preflight.image {
        check_image("spec.preflight.image", image)?;
    }
    addresses("spec.preflight.ports", &preflight.ports)?;
    endpoints("spec.preflight.seats", &preflight.seats)?;
    addresses("spec.preflight.reach", &preflight.reach)
}

fn check_certificates(certificates: &Certificates) -> Result<(), Problem> {
    let all = [
        ("ca", Some(&certificates.ca)),
        ("peer", certificates.peer.as_ref()),
        ("server", certificates.server.as_ref()),
        ("client", Some(&certificates.client)),
    ];
    for (field, pem) in all {
        let Some(pem) = pem else { continue };
        let is_allowed = pem.bytes().all(|byte| byte == b'\n' || (b' '..=b'~').contains(&byte));
        if pem.len() > MAX_PEM_BYTES
            || !is_allowed
            || !pem.trim_start().starts_with("-----BEGIN CERTIFICATE-----")
        {
            return Err(invalid(
                &format!("spec.certificates.{field}"),
                "must be a PEM certificate of at most 64 KiB",
            ));
        }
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
    if permitted {
        return Ok(());
    }
    Err(invalid(
        field,
        &format!(
            "{} is not in a repository that this agent allows ({}); see the agent's flag \
             --allowed-image",
            shown(image),
            allowed.join(", ")
        ),
    ))
}

fn addresses(field: &str, list: &[String]) -> Result<(), Problem> {
    count(field, list.len())?;
    for entry in list {
        let address: Result<SocketAddr, _> = entry.parse();
        if !address.is_ok_and(|address| address.port() != 0) {
            return Err(invalid(field, &format!("{} is not <IP>:<port>", shown(entry))));
        }
    }
    Ok(())
}

fn endpoints(field: &str, list: &[String]) -> Result<(), Problem> {
    count(field, list.len())?;
    list.iter().try_for_each(|url| endpoint(field, url).map(drop))
}

/// Accepts only `https://<IP>:<port>`: no host name (which needs DNS), no path and no user.
pub(crate) fn endpoint(field: &str, url: &str) -> Result<SocketAddr, Problem> {
    match strict_address(url) {
        Some(address) if address.port() != 0 && !is_unroutable(address.ip()) => Ok(address),
        _ => Err(invalid(field, &format!("{} is not https://<IP>:<port>", shown(url)))),
    }
}

fn is_unroutable(ip: IpAddr) -> bool {
    ip.is_unspecified() || ip.is_multicast()
}

fn name(field: &str, value: &str) -> Result<(), Problem> {
    if value.len() <= NAME && is_name(value) {
        return Ok(());
    }
    Err(invalid(
        field,
        &format!(
            "{} must be lower-case letters, digits, '-' and '.', begin and end with a letter or \
             digit, and have at most {NAME} characters",
            shown(value)
        ),
    ))
}

/// IDs become parts of file names.
fn id(field: &str, value: &str) -> Result<(), Problem> {
    let is_allowed =
        value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !value.is_empty() && value.len() <= MAX_ID_LENGTH && is_allowed {
        return Ok(());
    }
    Err(invalid(
        field,
        &format!("{} must be 1-{MAX_ID_LENGTH} letters, digits, '-' or '_'", shown(value)),
    ))
}

fn hex_id(field: &str, value: &str) -> Result<(), Problem> {
    if !value.is_empty() && value.len() <= 16 && is_hex(value) {
        return Ok(());
    }
    Err(invalid(field, &format!("{} must be 1-16 lower-case hex digits", shown(value))))
}

fn is_hex(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

fn invalid(field: &str, why: &str) -> Problem {
    InvalidField::new(field, why).into()
}

impl From<InvalidField> for Problem {
    fn from(invalid: InvalidField) -> Self {
        Self::new(ProblemReason::InvalidSpec, invalid.to_string())
    }
}

#[cfg(test)]
mod tests;
