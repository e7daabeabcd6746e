//! Checks before anything is changed: of etcd here, of each node by its agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use etcd_operator_api::member::{ENTRIES, EtcdMember, PreflightSpec};
use etcd_operator_node::contract::QUOTA_BYTES;
use etcd_operator_plan::{HoldReason, Preflight, Readiness};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use semver::Version;

use super::api_server::EtcdClient;
use super::members::Ports;
use super::memory::Memory;
use super::observe::{View, ips};
use super::{Context, ControllerError, members, pod_spec, pods, relays, settings};

/// The oldest boot etcd that is accepted: the first 3.5 from which etcd's own upgrade path to 3.6 is safe.
pub(crate) const OLDEST_BOOT: Version = Version::new(3, 5, 26);
/// The part of the quota that boot's database may have, %: what is written during the pivot comes on top.
const MOST_OF_QUOTA: u64 = 80;
/// How far a node's clock may be from the controller's, ms. A certificate begins a day in the past; etcd itself warns at 1 s.
const CLOCK_SKEW_MS: u64 = 10_000;
/// How long an agent may take before it is named as silent, ms.
const AGENT_ANSWERS_MS: u64 = 60_000;
/// How soon failed checks are made again, ms: what was wrong may have been put right.
const REPEAT_AFTER_MS: u64 = 30_000;

/// What the IDs of preflights begin with.
const ID: &str = "preflight";

/// What is known of the preflight.
pub(crate) fn evaluate(view: &View, memory: &Memory) -> Preflight {
    // Of a cluster that begins on its own it counts until there are seats: what listens at their ports is its own then.
    let has_seats = view.is_standalone() && !view.seats().is_empty();
    if has_seats || view.status.has_passed_preflight() {
        return Preflight::Passed;
    }
    if let Some((reason, message)) = of_cluster(view).or_else(|| of_boot(view)) {
        return Preflight::Failed { reason, message };
    }
    let Some((id, asked_ms)) = &memory.preflight else { return Preflight::NotRun };
    // Checks that are made again change nothing until all have answered.
    let before = memory
        .preflight_failed
        .clone()
        .map(|message| Preflight::Failed { reason: HoldReason::PreflightFailed, message });
    let was_asked = |m: &&EtcdMember| m.spec.preflight.as_ref().is_some_and(|p| p.id == *id);
    if !asked(view).iter().all(was_asked) {
        return before.unwrap_or(Preflight::NotRun);
    }
    let mut silent = Vec::new();
    let mut failed = Vec::new();
    for member in asked(view) {
        let status = member.status.clone().unwrap_or_default();
        let Some(answer) = status.preflight.filter(|p| p.id == *id) else {
            // It has answered that it cannot.
            if status.observed_nonce == *id && !status.problem.is_empty() {
                failed.push(format!(
                    "{}: {}: {}",
                    member.spec.node_name, status.problem, status.problem_message
                ));
            }
            silent.push(member.spec.node_name.clone());
            continue;
        };
        failed.extend(
            answer
                .checks
                .iter()
                .filter(|c| !c.ok)
                .map(|c| format!("{}: {}: {}", member.spec.node_name, c.name, c.message)),
        );
        failed.extend(
            clock(view.now_ms, *asked_ms, status.clock_ms)
                .map(|why| format!("{}: Clock: {why}", member.spec.node_name)),
        );
        if !status.problem.is_empty() {
            failed.push(format!(
                "{}: {}: {}",
                member.spec.node_name, status.problem, status.problem_message
            ));
        }
    }
    // A node may have a seat and boot.
    for nodes_say in [&mut failed, &mut silent] {
        nodes_say.sort();
        nodes_say.dedup();
    }
    if !failed.is_empty() {
        return Preflight::Failed {
            reason: HoldReason::PreflightFailed,
            message: failed.join("; "),
        };
    }
    if silent.is_empty() {
        return match boot_process(view) {
            Some((reason, message)) => Preflight::Failed { reason, message },
            None => Preflight::Passed,
        };
    }
    if view.now_ms.saturating_sub(*asked_ms) > AGENT_ANSWERS_MS {
        let message = format!(
            "the agent on {} does not respond; check its pod (kubectl -n {} get pods -l app.kubernetes.io/component=agent -o \
             wide)",
            silent.join(", "),
            view.cluster.namespace().unwrap_or_default()
        );
        return Preflight::Failed { reason: HoldReason::PreflightFailed, message };
    }
    before.unwrap_or_else(|| Preflight::Pending { missing: silent.join(", ") })
}

/// Asks the agents once more, some time after a check on a node failed.
pub(crate) async fn repeat(
    context: &Context,
    view: &View,
    memory: &mut Memory,
    seen: &Preflight,
) -> Result<(), ControllerError> {
    let Preflight::Failed { reason: HoldReason::PreflightFailed, message } = seen else {
        return Ok(());
    };
    if memory
        .preflight
        .as_ref()
        .is_some_and(|(_, asked_ms)| view.now_ms.saturating_sub(*asked_ms) > REPEAT_AFTER_MS)
    {
        start(context, view, memory).await?;
        memory.preflight_failed = Some(message.clone());
    }
    Ok(())
}

/// The EtcdMembers whose agents are asked: ready eligible nodes, and boot's.
fn asked(view: &View) -> Vec<&EtcdMember> {
    let usable = |m: &&EtcdMember| {
        let node = view.nodes.iter().find(|n| n.name_any() == m.spec.node_name);
        node.is_some_and(|n| super::observe::readiness(n) != Readiness::NotReady)
    };
    view.members
        .iter()
        .filter(|m| m.spec.role != etcd_operator_api::member::Role::Boot)
        .filter(usable)
        .chain(view.boot_member())
        .collect()
}

fn clock(now_ms: u64, asked_ms: u64, theirs_ms: i64) -> Option<String> {
    let theirs = u64::try_from(theirs_ms).unwrap_or(0);
    let (earliest, latest) = (asked_ms.saturating_sub(CLOCK_SKEW_MS), now_ms + CLOCK_SKEW_MS);
    if (earliest..=latest).contains(&theirs) {
        return None;
    }
    let off = theirs.abs_diff(now_ms) / 1000;
    Some(format!(
        "its clock differs from the controller's by {off} s; set up time synchronisation (chrony)"
    ))
}

fn of_cluster(view: &View) -> Option<(HoldReason, String)> {
    if let Err(why) = &view.ca {
        return Some((HoldReason::CaSecretUnusable, why.clone()));
    }
    let size = usize::try_from(view.cluster.spec.size).unwrap_or(0);
    if view.nodes.is_empty() {
        let labels: Vec<String> = view
            .cluster
            .spec
            .node_selector()
            .into_iter()
            .map(|(k, v)| format!("{k}={v}"))
            .collect();
        let is_selected = |node: &&Node| {
            view.cluster.spec.node_selector().iter().all(|(k, v)| node.labels().get(k) == Some(v))
        };
        let without: Vec<String> =
            view.all_nodes.iter().filter(is_selected).map(ResourceExt::name_any).collect();
        let message = if without.is_empty() {
            format!(
                "no node has the labels {}; label the control-plane nodes or change spec.pod.nodeSelector",
                labels.join(",")
            )
        } else {
            format!(
                "these nodes have no InternalIP address yet: {}; start their kubelets with --node-ip, or start the cloud \
                 controller manager",
                without.join(", ")
            )
        };
        return Some((HoldReason::NoControlNode, message));
    }
    if view.nodes.len() < size {
        let names: Vec<String> = view.nodes.iter().map(ResourceExt::name_any).collect();
        return Some((
            HoldReason::NotEnoughNodes,
            format!(
                "spec.size is {size}, but only {} node(s) match spec.pod.nodeSelector ({}); add nodes or lower spec.size",
                view.nodes.len(),
                names.join(", ")
            ),
        ));
    }
    let (ready, away): (Vec<&Node>, Vec<&Node>) =
        view.nodes.iter().partition(|node| super::observe::readiness(node) != Readiness::NotReady);
    if ready.len() < size {
        let names: Vec<String> = away.into_iter().map(ResourceExt::name_any).collect();
        return Some((
            HoldReason::NotEnoughNodes,
            format!(
                "spec.size is {size}, but these nodes that match spec.pod.nodeSelector are not Ready: {}; start them, or lower \
                 spec.size",
                names.join(", ")
            ),
        ));
    }
    let mut owners = BTreeMap::new();
    for node in &view.nodes {
        for ip in ips(node) {
            if let Some(other) = owners.insert(ip, node.name_any()) {
                let message = format!(
                    "nodes {other} and {} both claim {ip}; certificates contain node IPs, so each must be unique",
                    node.name_any()
                );
                return Some((HoldReason::PreflightFailed, message));
            }
        }
    }
    if let Some(level) = view.pod_security.as_deref().filter(|level| *level != "privileged") {
        let namespace = view.cluster.namespace().unwrap_or_default();
        // The kubelet runs a static pod that admission refuses, but nobody sees it in the API.
        let message = format!(
            "namespace {namespace} enforces the Pod Security level {level:?}, which rejects the member and agent pods; run \
             kubectl label --overwrite namespace {namespace} pod-security.kubernetes.io/enforce=privileged"
        );
        return Some((HoldReason::PreflightFailed, message));
    }
    pod_spec::refusal(view).map(|why| (HoldReason::InvalidSpec, why))
}

fn of_boot(view: &View) -> Option<(HoldReason, String)> {
    let Ok(reading) = &view.etcd else { return None };
    if reading.members.len() > 1 {
        let names: Vec<String> = reading
            .members
            .iter()
            .map(|(m, _)| format!("{} ({})", m.name, m.peer_urls.join(",")))
            .collect();
        return Some((
            HoldReason::BootNotAlone,
            format!(
                "boot etcd must be the only member of its cluster, but the member list has {}; a pivot starts from a single \
                 boot etcd",
                names.join(", ")
            ),
        ));
    }
    let (member, status) = reading.members.first()?;
    if let Some(url) = member
        .peer_urls
        .iter()
        .find(|u| u.contains("//127.") || u.contains("//localhost") || u.contains("//[::1]"))
    {
        return Some((
            HoldReason::BootPeerUrlLoopback,
            format!(
                "boot etcd's peer URL is {url}, which other nodes cannot reach; run `etcdctl member update {} \
                 --peer-urls=https://<boot node IP>:<peer port>`",
                member.id
            ),
        ));
    }
    if let Some(url) = member
        .peer_urls
        .iter()
        .find(|u| members::address(u).parse::<std::net::SocketAddr>().is_err())
    {
        return Some((
            HoldReason::PreflightFailed,
            format!(
                "boot etcd's peer URL is {url}; it must be https://<IP>:<port>, because DNS may depend on this etcd; run \
                 `etcdctl member update {} --peer-urls=https://<boot node IP>:<peer port>`",
                member.id
            ),
        ));
    }
    let bytes = u64::try_from(status.as_ref()?.db_size).unwrap_or(0);
    if bytes > QUOTA_BYTES / 100 * MOST_OF_QUOTA {
        return Some((
            HoldReason::PreflightFailed,
            format!(
                "boot etcd's database is {} MiB, more than {MOST_OF_QUOTA} % of the members' quota of {} MiB, at which etcd \
                 rejects all writes; compact and defragment boot etcd first",
                bytes >> 20,
                QUOTA_BYTES >> 20
            ),
        ));
    }
    let version = status.as_ref()?.version.parse::<Version>().ok()?;
    if version < OLDEST_BOOT {
        return Some((
            HoldReason::BootTooOld,
            format!("boot etcd runs version {version}; upgrade it to {OLDEST_BOOT} or newer first"),
        ));
    }
    let wanted = view.cluster.spec.plain_version().parse::<Version>().ok()?;
    if (wanted.major, wanted.minor) != (version.major, version.minor) {
        return Some((
            HoldReason::InvalidSpec,
            format!(
                "spec.version is {wanted}, but boot etcd runs {version}: they must have the same minor version during the \
                 pivot; set spec.version to {}.{}.x",
                version.major, version.minor
            ),
        ));
    }
    let is_overruled = view
        .cluster
        .annotations()
        .get(etcd_operator_types::names::OVERRULE)
        .is_some_and(|word| *word == MIX.to_string());
    // A relay never sends a request to a learner.
    let client =
        view.etcd_client.filter(|_| !is_overruled && relays::serving_all(view).is_none())?;
    // After the loss of all machines the version is given by the data.
    let mix = || client_mix(client.minor, &version).filter(|_| view.status.lineage <= 1);
    without_retries(client).or_else(mix).map(|message| (MIX, message))
}

/// The controller's own requests would fail too, so the learner might never be promoted.
fn without_retries(client: EtcdClient) -> Option<String> {
    (!client.retries).then(|| {
        format!(
            "the API server of Kubernetes 1.{} has the feature gate APIServerTracing on (or the controller lacks the \
             permission to get the non-resource URL /metrics): its etcd client does not retry, and the API would fail while a \
             member joins; restart every API server with --feature-gates=APIServerTracing=false, or put a relay in front of \
             each (etcd-operator relay install){}",
            client.minor,
            etcd_operator_plan::overrule(MIX)
        )
    })
}

const MIX: HoldReason = HoldReason::ClientVersionMix;
/// The first Kubernetes whose API server has an etcd client of 3.6.
const CLIENT_3_6_SINCE: u32 = 34;

/// A learner that a client asks refuses as `Unavailable` up to etcd 3.5, and as `FailedPrecondition` since 3.6; etcd's client goes on to the next member only at what
/// its own version says. API servers list all members, also the one that is just joining.
fn client_mix(api_minor: u32, etcd: &Version) -> Option<String> {
    let client = if api_minor < CLIENT_3_6_SINCE { (3, 5) } else { (3, 6) };
    let is_new = (etcd.major, etcd.minor) >= (3, 6);
    (is_new != (client == (3, 6))).then(|| {
        format!(
            "the API servers of Kubernetes 1.{api_minor} use etcd client {}.{}, but boot etcd runs {etcd}: requests that reach \
             a joining member would fail; use a boot etcd of version {} (Kubernetes 1.33 and older: 3.5, newer: 3.6 and \
             newer){}",
            client.0,
            client.1,
            if is_new { "3.5" } else { "3.6" },
            etcd_operator_plan::overrule(MIX)
        )
    })
}

fn boot_process(view: &View) -> Option<(HoldReason, String)> {
    let member = view.boot_member()?;
    let boot = member.status.clone().unwrap_or_default().boot.unwrap_or_default();
    if (boot.process_found && boot.manifest.is_some()) || super::stopper::is_command(view) {
        return None;
    }
    Some((
        HoldReason::BootProcessNotFound,
        format!(
            "boot etcd responds at {}, but the agent on {} finds {} for it; boot etcd must be a static pod on that node, or be \
             stopped by a command (pivot --boot-command): {}",
            view.boot_endpoint().unwrap_or_default(),
            member.spec.node_name,
            if boot.process_found { "no static pod manifest" } else { "no etcd process" },
            boot.message
        ),
    ))
}

/// Asks the agents.
pub(crate) async fn start(
    context: &Context,
    view: &View,
    memory: &mut Memory,
) -> Result<(), ControllerError> {
    let mine = memory.preflight.as_ref().map(|(id, _)| id.as_str());
    let theirs = asked(view)
        .into_iter()
        .filter_map(|m| m.spec.preflight.as_ref())
        .map(|p| p.id.as_str())
        .max();
    let id = members::newer(ID, mine, theirs)
        .map_or_else(|| members::ask(ID, view.now_ms), str::to_owned);
    let boot = view.etcd.as_ref().ok().and_then(|r| r.members.first()).map(|(m, _)| m.clone());
    let mut reach: Vec<String> = view.boot_endpoint().map(members::address).into_iter().collect();
    reach.extend(boot.iter().flat_map(|m| m.peer_urls.iter()).map(|u| members::address(u)));
    let seats = view
        .nodes
        .iter()
        .filter_map(|node| Some(members::url(*ips(node).first()?, view.ports().client)));
    let seats: Vec<String> = seats.take(ENTRIES).collect();
    let image = Some(pods::wanted(view).image);
    let seeded = || {
        view.etcd
            .as_ref()
            .ok()
            .and_then(|r| r.members.first())
            .and_then(|(_, s)| s.as_ref())
            .map(|s| room_for(s.db_size))
    };
    // Its data lies beside that of the datastore, which must not be without room because this one is full.
    let need_bytes = if view.is_standalone() {
        Some(settings::wanted(view).quota_backend_bytes)
    } else {
        seeded()
    };
    for member in asked(view) {
        let node = view.nodes.iter().find(|n| n.name_any() == member.spec.node_name);
        let is_boot = member.spec.role == etcd_operator_api::member::Role::Boot;
        let addresses = node.map(ips).unwrap_or_default();
        let ports = addresses
            .first()
            .filter(|_| !is_boot)
            .map(|ip| ports(view.ports(), *ip))
            .unwrap_or_default();
        let preflight = PreflightSpec {
            id: id.clone(),
            image: image.clone(),
            need_bytes,
            seats: seats.clone(),
            ports,
            reach: reach.clone(),
        };
        members::change(context, member, |spec| {
            spec.nonce.clone_from(&id);
            spec.preflight = Some(preflight.clone());
        })
        .await?;
    }
    let asked_ms = members::asked_at(ID, &id).unwrap_or(view.now_ms);
    memory.preflight = Some((id, asked_ms));
    memory.preflight_failed = None;
    Ok(())
}

/// Bytes that a member of such a database needs: itself, a snapshot of it that is being received, and the log (some segments of 64 MB).
fn room_for(db_size: i64) -> i64 {
    db_size.saturating_mul(2).saturating_add(256 << 20)
}

fn ports(ports: Ports, ip: IpAddr) -> Vec<String> {
    let on_node = [ports.client, ports.peer].map(|p| SocketAddr::new(ip, p).to_string());
    let local = [ports.metrics, ports.client_http, ports.probe].map(|p| format!("127.0.0.1:{p}"));
    on_node.into_iter().chain(local).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::structure::tests::{ca, node, view};

    #[test]
    fn nodes_that_can_take_no_member_are_named_with_what_they_lack() {
        let why = |all: Vec<Node>, with_address: Vec<Node>| {
            let mut view = view(with_address);
            (view.all_nodes, view.ca, view.cluster.spec.size) = (all, Ok(Arc::new(ca())), 2);
            of_cluster(&view).unwrap()
        };
        let control = |name: &str, ips: &[&str], ready: &str| {
            let mut node = node(name, ips);
            node.labels_mut().insert("node-role.kubernetes.io/control-plane".into(), String::new());
            let conditions = serde_json::json!([{"type": "Ready", "status": ready}]);
            node.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
            node
        };
        let (reason, message) = why(vec![node("worker", &["10.0.0.7"])], Vec::new());
        assert_eq!(reason, HoldReason::NoControlNode);
        assert!(message.contains("label the control-plane nodes"), "{message}");
        let (reason, message) = why(vec![control("cp1", &[], "True")], Vec::new());
        assert_eq!(reason, HoldReason::NoControlNode);
        assert!(
            message.contains("InternalIP address yet: cp1; start") && message.contains("--node-ip"),
            "{message}"
        );
        let nodes =
            vec![control("cp1", &["10.0.0.1"], "True"), control("cp2", &["10.0.0.2"], "False")];
        let (reason, message) = why(nodes.clone(), nodes);
        assert_eq!(reason, HoldReason::NotEnoughNodes);
        assert!(
            message.contains("not Ready: cp2; start them") && !message.contains("cp1"),
            "{message}"
        );
    }

    #[test]
    fn api_servers_and_etcd_must_agree_on_how_a_learner_refuses() {
        let mix =
            |minor, version: &str| client_mix(minor, &version.parse().unwrap()).unwrap_or_default();
        for (minor, version) in [(30, "3.5.26"), (33, "3.5.33"), (34, "3.6.4"), (37, "3.7.0")] {
            assert_eq!(mix(minor, version), "");
        }
        assert!(mix(33, "3.6.16").contains("a boot etcd of version 3.5"));
        assert!(mix(34, "3.5.33").contains("a boot etcd of version 3.6"));
    }
}
