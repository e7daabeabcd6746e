//! The allow-list: what the agent carries out at all. The API's own validation may be off, old or gone round by whoever can write
//! EtcdMembers, and each field ends in a path, an argument or a manifest that root acts on. So everything is checked here once more,
//! before anything is written to the node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use etcd_operator_api::extra_args;
use etcd_operator_api::member::{
    BackupOrder, BootSpec, Certificates, ENTRIES, EtcdMember, OrderSpec, PreflightSpec,
    RemoteBackup, Role, RollOut, RunSpec, Seat, Settings,
};
use etcd_operator_api::relay::RelaySpec;
use etcd_operator_api::validate::{
    InvalidField, NAME, check_image, count, is_name, shown, validate_pod,
};
use etcd_operator_node::order::DATASTORE_PORT;

use crate::problem::{Problem, Reason};

/// Longest ID or nonce.
const ID: usize = 63;
/// More members than any etcd has.
const MAX_MEMBERS: u16 = 64;
/// Longest PEM of one kind.
const PEM: usize = 64 * 1024;

/// Checks all of it; the first violation ends the check.
///
/// # Errors
/// `InvalidSpec`, naming the field and what is expected.
pub fn validate(member: &EtcdMember) -> Result<(), Problem> {
    let spec = &member.spec;
    name("spec.clusterName", &spec.cluster_name)?;
    name("spec.nodeName", &spec.node_name)?;
    name("metadata.namespace", member.metadata.namespace.as_deref().unwrap_or_default())?;
    if spec.generation < 0 || spec.lineage < 0 {
        return Err(bad("spec.generation, spec.lineage", "must not be negative"));
    }
    if !spec.nonce.is_empty() {
        id("spec.nonce", &spec.nonce)?;
    }
    if let Some(certificates) = &spec.certificates {
        check_certificates(certificates)?;
    }
    match (spec.role, &spec.seat, &spec.boot) {
        (Role::Member, Some(seat), None) => check_seat(seat, &spec.node_name, spec.generation)?,
        (Role::Member, None, _) => return Err(bad("spec.seat", "is required with role Member")),
        (Role::Boot, None, Some(boot)) => check_boot(boot)?,
        (Role::Boot, _, None) => return Err(bad("spec.boot", "is required with role Boot")),
        (Role::Candidate, None, None) => {}
        (Role::Candidate, Some(seat), None) if seat.order.run == RunSpec::Stop => {
            check_seat(seat, &spec.node_name, spec.generation)?;
        }
        (Role::Candidate, Some(_), None) => {
            return Err(bad(
                "spec.seat.order.run",
                "must be Stop with role Candidate, because the node no longer has a member",
            ));
        }
        (_, Some(_), _) => {
            return Err(bad("spec.seat", "is allowed only with roles Member and Candidate"));
        }
        (_, _, Some(_)) => return Err(bad("spec.boot", "is allowed only with role Boot")),
    }
    if let Some(relay) = &spec.relay {
        check_relay(relay)?;
    }
    addresses("spec.countClients", &spec.count_clients)?;
    addresses("spec.countOwn", &spec.count_own)?;
    if let Some(preflight) = &spec.preflight {
        check_preflight(preflight)?;
    }
    if let Some(restore) = &spec.restore {
        // It names a file, and is the token of the restored cluster.
        lower_id("spec.restore.id", &restore.id)?;
        for (place, before) in restore.before.iter().enumerate() {
            id(&format!("spec.restore.before[{place}]"), before)?;
        }
        check_remote("spec.restore.remote", restore.remote.as_ref())?;
    }
    if let Some(drill) = &spec.drill {
        lower_id("spec.drill.id", &drill.id)?;
        check_remote("spec.drill.remote", drill.remote.as_ref())?;
    }
    check_backups(&spec.backups)
}

fn check_relay(relay: &RelaySpec) -> Result<(), Problem> {
    let is_hex = |text: &str, digits: usize| {
        text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    relay.image.iter().try_for_each(|image| check_image("spec.relay.image", image))?;
    if !(1..u16::MAX).contains(&relay.port) {
        return Err(bad("spec.relay.port", "must be from 1 to 65534"));
    }
    if !is_hex(&relay.cluster_id, 16) {
        return Err(bad("spec.relay.clusterID", "must be 16 hexadecimal digits"));
    }
    // It names a file.
    if relay.binary.as_ref().is_some_and(|binary| !is_hex(binary, 64)) {
        return Err(bad("spec.relay.binary", "must be 64 hexadecimal digits"));
    }
    let is_url = |url: &String| {
        url.strip_prefix("https://").is_some_and(|address| address.parse::<SocketAddr>().is_ok())
    };
    if relay.endpoints.len() > ENTRIES || !relay.endpoints.iter().all(is_url) {
        return Err(bad(
            "spec.relay.endpoints",
            &format!("must be at most {ENTRIES} URLs of the form https://<IP>:<port>"),
        ));
    }
    Ok(())
}

fn check_remote(field: &str, remote: Option<&RemoteBackup>) -> Result<(), Problem> {
    match remote.filter(|remote| !remote.url.starts_with("https://") || remote.db_bytes < 0) {
        Some(_) => Err(bad(field, "must have an https:// URL and a size that is not negative")),
        None => Ok(()),
    }
}

/// An ID that becomes part of a file's name.
fn lower_id(field: &str, value: &str) -> Result<(), Problem> {
    id(field, value)?;
    if value.bytes().any(|byte| byte.is_ascii_uppercase() || byte == b'_') {
        return Err(bad(field, "must be lower-case letters, digits or '-'"));
    }
    Ok(())
}

fn check_backups(orders: &[BackupOrder]) -> Result<(), Problem> {
    if orders.len() > ENTRIES {
        return Err(bad("spec.backups", &format!("has more than {ENTRIES} entries")));
    }
    for (place, order) in orders.iter().enumerate() {
        // It names a directory.
        name(&format!("spec.backups[{place}].name"), &order.name)?;
        lower_id(&format!("spec.backups[{place}].id"), &order.id)?;
        if order.max_age_seconds < 0 || order.timeout_seconds < 1 {
            let fields = format!("spec.backups[{place}].maxAgeSeconds, timeoutSeconds");
            return Err(bad(
                &fields,
                "maxAgeSeconds must not be negative, and timeoutSeconds must be at least 1",
            ));
        }
        if orders.iter().take(place).any(|other| other.name == order.name) {
            return Err(bad(&format!("spec.backups[{place}].name"), "is a duplicate"));
        }
    }
    Ok(())
}

fn check_seat(seat: &Seat, node: &str, generation: i64) -> Result<(), Problem> {
    validate_pod(&seat.pod)?;
    if let Some(image) = &seat.prove {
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
        return Err(bad(
            "spec.seat.keeper",
            &format!("{} must be a SHA-256 of 64 lower-case hex digits", shown(hash)),
        ));
    }
    check_order(&seat.order, node, generation)?;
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
            return Err(bad(
                "spec.seat.probePort, order.metricsPort, order.clientHttpPort, order.peerURL, order.clientURL",
                &format!("ports must be 1-65535 and all different; {port} is not"),
            ));
        }
    }
    Ok(())
}

fn check_order(order: &OrderSpec, node: &str, generation: i64) -> Result<(), Problem> {
    if order.sequence < 0 {
        return Err(bad("spec.seat.order.sequence", "must not be negative"));
    }
    if order.max_learners > MAX_MEMBERS {
        return Err(bad("spec.seat.order.maxLearners", &format!("must be 0 to {MAX_MEMBERS}")));
    }
    if let Some(settings) = &order.settings {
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
        let small = [heartbeat_ms, election_ms, max_request_bytes, max_txn_ops, snapshot_count];
        if *quota_backend_bytes < 0 || small.into_iter().any(|value| *value < 0) {
            return Err(bad("spec.seat.order.settings", "must not be negative"));
        }
        if !extra_args::are_ours(extra_args) {
            return Err(bad(
                "spec.seat.order.settings.extraArgs",
                "must contain only what spec.etcd.extraArgs of an EtcdCluster allows",
            ));
        }
    }
    // It names a directory beside the archive and other members: exactly this one, nothing that merely looks like a name.
    if order.member_name != format!("{node}-{generation}") {
        return Err(bad("spec.seat.order.memberName", "must be <spec.nodeName>-<spec.generation>"));
    }
    if order.retire && (order.run != RunSpec::Stop || order.archive.is_none()) {
        return Err(bad("spec.seat.order.retire", "requires run: Stop and archive"));
    }
    // Whatever the controller believes.
    if order.retire
        && endpoint("", &order.client_url).is_ok_and(|address| address.port() == DATASTORE_PORT)
    {
        return Err(bad(
            "spec.seat.order.retire",
            "must not be set for the cluster's own datastore (client port 2379)",
        ));
    }
    endpoint("spec.seat.order.peerURL", &order.peer_url)?;
    endpoint("spec.seat.order.clientURL", &order.client_url)?;
    endpoints("spec.seat.order.ask", &order.ask)?;
    if let Some(cluster) = &order.cluster_id {
        hex_id("spec.seat.order.clusterID", cluster)?;
    }
    if let Some(member) = &order.member_id {
        hex_id("spec.seat.order.memberID", member)?;
    }
    let restart = order.restart.as_ref().map(|restart| restart.id.clone());
    for (field, value) in [
        ("bootstrap", &order.bootstrap),
        ("drain", &order.drain),
        ("archive", &order.archive),
        ("restart", &restart),
    ] {
        if let Some(value) = value {
            id(&format!("spec.seat.order.{field}"), value)?;
        }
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
        endpoints("spec.boot.drain.ask", &drain.ask)?;
        if drain.ask.is_empty() {
            return Err(bad(
                "spec.boot.drain.ask",
                "must name a member other than boot etcd, to confirm the removal",
            ));
        }
        if drain.ask.contains(&boot.client_endpoint) {
            return Err(bad("spec.boot.drain.ask", "must not name boot etcd itself"));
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
        let clean = pem.bytes().all(|byte| byte == b'\n' || (b' '..=b'~').contains(&byte));
        if pem.len() > PEM || !clean || !pem.trim_start().starts_with("-----BEGIN CERTIFICATE-----")
        {
            return Err(bad(
                &format!("spec.certificates.{field}"),
                "must be a PEM certificate of at most 64 KiB",
            ));
        }
    }
    Ok(())
}

/// Whether this agent allows an image.
pub(crate) fn allow_image(field: &str, image: &str, allowed: &[String]) -> Result<(), Problem> {
    let permitted = allowed.iter().any(|prefix| match image.strip_prefix(prefix.as_str()) {
        // "registry/etcd" must not allow "registry/etcd-of-somebody-else".
        Some(rest) => prefix.ends_with(['/', ':', '@']) || rest.starts_with([':', '@']),
        None => false,
    });
    if permitted {
        return Ok(());
    }
    Err(bad(
        field,
        &format!(
            "{} is not in a repository that this agent allows ({}); see the agent's flag --allowed-image",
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
            return Err(bad(field, &format!("{} is not <IP>:<port>", shown(entry))));
        }
    }
    Ok(())
}

fn endpoints(field: &str, list: &[String]) -> Result<(), Problem> {
    count(field, list.len())?;
    list.iter().try_for_each(|url| endpoint(field, url).map(drop))
}

/// `https://<IP>:<port>` and nothing else: no name (it needs DNS), no path, no user.
pub(crate) fn endpoint(field: &str, url: &str) -> Result<SocketAddr, Problem> {
    let address: Option<SocketAddr> =
        url.strip_prefix("https://").and_then(|rest| rest.parse().ok());
    match address {
        Some(address) if address.port() != 0 && !is_nowhere(address.ip()) => Ok(address),
        _ => Err(bad(field, &format!("{} is not https://<IP>:<port>", shown(url)))),
    }
}

fn is_nowhere(ip: IpAddr) -> bool {
    ip.is_unspecified() || ip.is_multicast()
}

fn name(field: &str, value: &str) -> Result<(), Problem> {
    if value.len() <= NAME && is_name(value) {
        return Ok(());
    }
    Err(bad(
        field,
        &format!(
            "{} must be lower-case letters, digits, '-' and '.', begin and end with a letter or digit, and have at most {NAME} characters",
            shown(value)
        ),
    ))
}

/// IDs become parts of file names.
fn id(field: &str, value: &str) -> Result<(), Problem> {
    let clean = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !value.is_empty() && value.len() <= ID && clean {
        return Ok(());
    }
    Err(bad(field, &format!("{} must be 1-{ID} letters, digits, '-' or '_'", shown(value))))
}

fn hex_id(field: &str, value: &str) -> Result<(), Problem> {
    if !value.is_empty() && value.len() <= 16 && is_hex(value) {
        return Ok(());
    }
    Err(bad(field, &format!("{} must be 1-16 lower-case hex digits", shown(value))))
}

fn is_hex(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

fn bad(field: &str, why: &str) -> Problem {
    InvalidField::new(field, why).into()
}

impl From<InvalidField> for Problem {
    fn from(invalid: InvalidField) -> Self {
        Self::new(Reason::InvalidSpec, invalid.to_string())
    }
}

#[cfg(test)]
mod tests;
