//! What one reconcile has read of a cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::cluster::{Intent, SelfHosted};
use etcd_operator_api::member::{EtcdMember, OrderSpec, Role, Seat};
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus};
use etcd_operator_client::clock;
use etcd_operator_etcd::client::MemberStatus;
use etcd_operator_pki::Ca;

use etcd_operator_plan::lifecycle::ca_rotation::{self, Rotation};
use etcd_operator_plan::lifecycle::preflight::ApiServerClient;
use etcd_operator_plan::{Mode, Readiness, admission};
use etcd_operator_types::{
    HoldReason, MemberId, NodeName, PivotPhase, Ports, Timestamp, names, url,
};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource as _, ResourceExt as _};

use crate::error::{CaError, ControllerError, ReadError, Result};
use crate::mode;
use crate::nodes::{self, ips};
use crate::objects::MemberExt as _;
use crate::state::{Listed, Reading, SelectingService};

/// A view is too old to act on after this time, which is shorter than an intent's lifetime.
const STALE_AFTER: Duration = Duration::from_secs(20);

pub(crate) struct View {
    pub(crate) now: Timestamp,
    pub(crate) cluster: EtcdCluster,
    pub(crate) mode: Mode,
    /// The pivot's settings, if the cluster has or had a boot etcd.
    pub(crate) pivot: Option<SelfHosted>,
    /// The cluster's status, with what etcd's own record adds to one that was lost.
    pub(crate) status: EtcdClusterStatus,
    /// The control-plane Nodes, the eligible ones, and those of the EtcdMembers.
    pub(crate) all_nodes: Vec<Node>,
    /// The Nodes that match the selector and have an address.
    pub(crate) nodes: Vec<Node>,
    /// The Node on which boot etcd runs, if it runs on one.
    pub(crate) boot_node: Option<String>,
    /// The Services that may select the members. They are read only for a pivoted cluster.
    pub(crate) services: Vec<SelectingService>,
    /// The address of the Service `kubernetes`, if the controller runs in a pod.
    pub(crate) service_ip: Option<IpAddr>,
    /// The repository of etcd's image.
    pub(crate) repository: String,
    pub(crate) members: Vec<EtcdMember>,
    /// The CA of the controller's own certificate.
    pub(crate) ca: Result<Arc<Ca>, Arc<CaError>>,
    /// `None` until the cluster runs on its own members, and without a usable CA.
    pub(crate) rotation: Option<CaRotation>,
    /// The namespace's Pod Security level. It is read only until the preflight checks have passed.
    pub(crate) pod_security: Option<String>,
    /// The API server's etcd client. It is read only until the preflight checks have passed.
    pub(crate) api_server_client: Option<ApiServerClient>,
    pub(crate) etcd: Result<Reading, Arc<ReadError>>,
}

/// The CAs of a running cluster, whether or not they are being replaced.
pub(crate) struct CaRotation {
    /// The CA in the Secret. The members may not trust it yet.
    pub(crate) secret: Arc<Ca>,
    pub(crate) is_key_in_secret: bool,
    pub(crate) facts: Rotation,
    /// The name of the EtcdMember of each of the facts' nodes.
    pub(crate) names: Vec<String>,
}

impl CaRotation {
    pub(crate) fn node(&self, member: &EtcdMember) -> Option<&ca_rotation::Node> {
        self.facts.nodes.get(self.names.iter().position(|name| *name == member.name_any())?)
    }

    /// The CAs that a node is to trust.
    pub(crate) fn bundle(
        &self,
        node: &ca_rotation::Node,
        members: &[EtcdMember],
    ) -> Option<String> {
        self.with_retained(self.facts.retained(node), members)
    }

    /// The CAs that etcd's clients need in order to trust every member.
    pub(crate) fn client_bundle(&self, members: &[EtcdMember]) -> Option<String> {
        let retained = self.facts.nodes.iter().flat_map(|node| self.facts.retained(node));
        self.with_retained(BTreeSet::from_iter(retained), members)
    }

    /// The Secret no longer has these CAs, so they are taken from the EtcdMembers. The result is
    /// `None` if one is missing there too.
    fn with_retained<'a>(
        &self,
        retained: impl IntoIterator<Item = &'a String>,
        members: &[EtcdMember],
    ) -> Option<String> {
        let mut bundle = self.secret.pem().to_owned();
        for id in retained {
            let issued = members.iter().filter_map(|member| member.spec.certificates.as_ref());
            let mut found =
                issued.map(|issued| etcd_operator_tls::ca_with_id(issued.ca.as_bytes(), id));
            bundle = format!("{}\n{}", bundle.trim_end(), found.find(|pem| !pem.is_empty())?);
        }
        Some(bundle)
    }
}

/// The EtcdCluster.
impl View {
    pub(crate) fn name(&self) -> String {
        self.cluster.name_any()
    }

    /// Whether the view is too old for a step that cannot be undone, as after a pause of the
    /// process.
    pub(crate) fn is_stale(&self) -> bool {
        clock::now().since(self.now) > STALE_AFTER
    }

    /// Why the controller has no client certificate.
    pub(crate) fn credentials_error(&self) -> Option<&Arc<CaError>> {
        self.ca.as_ref().err().filter(|error| !matches!(***error, CaError::OnNodes))
    }

    /// The owners of the cluster's resources. The datastore's are never garbage-collected.
    pub(crate) fn owners(&self) -> Option<Vec<OwnerReference>> {
        self.cluster.owner_ref(&()).filter(|_| self.mode.is_deletable).map(|owner| vec![owner])
    }

    pub(crate) fn ports(&self) -> Ports {
        let recorded = || u16::try_from(self.status.first_port?).ok();
        let first = mode::seat_port(&self.members).or_else(recorded);
        // No port is used before a standalone cluster has been given its own.
        first
            .filter(|port| self.mode.has_own_ports && *port <= Ports::LAST)
            .map_or(Ports::SELF_HOSTED, Ports::starting_at)
    }

    /// The hold that an administrator has overridden.
    pub(crate) fn overruled(&self) -> Option<HoldReason> {
        self.cluster.annotations().get(names::OVERRULE)?.parse().ok()
    }

    /// The step that another controller has announced, while it may still be in progress.
    pub(crate) fn foreign_intent(&self, holder: &str) -> Option<&Intent> {
        let is_open = |intent: &Intent| {
            Timestamp::parse(&intent.expires)
                .is_some_and(|expires| admission::is_open(expires, self.now))
        };
        // A controller's reconciles follow each other, so its own intent belongs to a finished
        // step.
        self.status.intent.as_ref().filter(|intent| intent.holder != holder && is_open(intent))
    }

    pub(crate) fn boot_endpoint(&self) -> Option<&str> {
        Some(&self.pivot.as_ref()?.boot_member_client_endpoint)
    }

    pub(crate) fn is_boot_removed(&self) -> bool {
        self.status.pivot.as_ref().is_some_and(|pivot| pivot.boot_removed.is_some())
    }

    /// Whether boot etcd has yet to be removed.
    pub(crate) fn is_pivoting(&self) -> bool {
        self.boot_endpoint().is_some() && !self.is_boot_removed()
    }

    pub(crate) fn pivot_phase(&self) -> Option<PivotPhase> {
        self.status.pivot.as_ref()?.phase()
    }
}

/// The Nodes.
impl View {
    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.all_nodes.iter().find(|node| node.metadata.name.as_deref() == Some(name))
    }

    pub(crate) fn eligible_node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.metadata.name.as_deref() == Some(name))
    }

    /// Whether a Node is NotReady or deleted.
    pub(crate) fn is_away(&self, name: &str) -> bool {
        self.node(name).is_none_or(|node| nodes::readiness(node) == Readiness::NotReady)
    }

    pub(crate) fn is_cordoned(&self, name: &str) -> bool {
        self.node(name).is_some_and(nodes::is_cordoned)
    }

    /// Whether a Node is down, or is about to be taken down.
    pub(crate) fn is_leaving(&self, name: &str) -> bool {
        self.is_away(name) || self.is_cordoned(name)
    }

    /// A Node's addresses, those of the cluster's IP family first, without those that another
    /// eligible Node claims. What other Nodes claim does not count, because a worker's kubelet can
    /// report anything.
    pub(crate) fn own_ips(&self, node: &Node) -> Vec<IpAddr> {
        if !self.mode.uses_node_addresses {
            // kubeadm uses the API server's address, which need not be one of the Node's.
            let manifest = self.member_of(&node.name_any()).and_then(|member| member.manifest());
            return manifest.and_then(|it| it.address.parse().ok()).into_iter().collect();
        }
        let others = self.nodes.iter().filter(|other| other.metadata.name != node.metadata.name);
        let claimed: Vec<IpAddr> = others.flat_map(ips).collect();
        let mut own: Vec<_> = ips(node).into_iter().filter(|ip| !claimed.contains(ip)).collect();
        let is_ipv6 = self.is_ipv6();
        own.sort_by_key(|ip| ip.is_ipv6() != is_ipv6);
        own
    }

    /// Whether new members prefer IPv6. They follow the existing members, or else boot etcd, or
    /// else the family that a Service has by default.
    fn is_ipv6(&self) -> bool {
        let seats: Vec<_> =
            self.orders().filter_map(|order| url::address(&order.peer_url)).collect();
        if seats.is_empty() {
            return nodes::boot_ip(self.pivot.as_ref())
                .or(self.service_ip)
                .is_some_and(|ip| ip.is_ipv6());
        }
        seats.iter().all(|seat| seat.is_ipv6())
    }

    /// The address that a new member on this eligible Node would have.
    pub(crate) fn member_ip(&self, name: &str) -> Option<IpAddr> {
        self.own_ips(self.eligible_node(name)?).first().copied()
    }

    /// The client URLs that new members on the eligible Nodes would have.
    pub(crate) fn possible_client_urls(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().filter_map(|node| self.client_urls(node).into_iter().next())
    }

    /// The URLs at which a member on this Node would serve clients.
    pub(crate) fn client_urls(&self, node: &Node) -> Vec<String> {
        self.own_ips(node).into_iter().map(|ip| url::https(ip, self.ports().client)).collect()
    }
}

/// The EtcdMembers.
impl View {
    /// The EtcdMembers that have a seat, sorted by node.
    pub(crate) fn seats(&self) -> Vec<&EtcdMember> {
        let mut seats: Vec<&EtcdMember> =
            self.members.iter().filter(|member| member.seated_order().is_some()).collect();
        seats.sort_by_key(|member| &member.spec.node_name);
        seats
    }

    /// The seats' orders.
    pub(crate) fn orders(&self) -> impl Iterator<Item = &OrderSpec> {
        self.members.iter().filter_map(|member| member.seated_order())
    }

    /// The EtcdMembers of the Nodes that exist, without boot etcd's.
    pub(crate) fn node_members(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|member| {
            member.spec.role != Role::Boot && self.node(&member.spec.node_name).is_some()
        })
    }

    pub(crate) fn member_of(&self, node: &str) -> Option<&EtcdMember> {
        self.members
            .iter()
            .find(|member| member.spec.node_name == node && member.spec.role != Role::Boot)
    }

    /// The EtcdMember of a node that a step names.
    pub(crate) fn require(&self, node: &NodeName) -> Result<&EtcdMember> {
        self.member_of(node.as_str()).ok_or_else(|| ControllerError::NoMemberObject(node.clone()))
    }

    /// The same with its seat.
    pub(crate) fn require_seat(&self, node: &NodeName) -> Result<(&EtcdMember, &Seat)> {
        let member = self.require(node)?;
        let seat =
            member.spec.seat.as_ref().ok_or_else(|| ControllerError::NoSeat(node.clone()))?;
        Ok((member, seat))
    }

    pub(crate) fn boot_member(&self) -> Option<&EtcdMember> {
        self.members.iter().find(|member| member.spec.role == Role::Boot)
    }

    /// Whether a node has an etcd that this cluster did not start.
    pub(crate) fn has_foreign_etcd(&self, member: &EtcdMember) -> bool {
        !self.mode.serves_api
            && member.spec.seat.is_none()
            && (member.has_pod() || member.is_etcd_running())
    }
}

/// etcd.
impl View {
    pub(crate) fn reading(&self) -> Result<&Reading> {
        Ok(self.etcd.as_ref().map_err(Arc::clone)?)
    }

    /// The ID of the cluster that responds.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        Some(self.etcd.as_ref().ok()?.cluster_id.to_string())
    }

    /// The listed members. There are none if etcd could not be read.
    pub(crate) fn listed(&self) -> &[Listed] {
        self.etcd.as_ref().map_or(&[], |reading| &reading.members)
    }

    pub(crate) fn by_id(&self, id: MemberId) -> Option<&Listed> {
        self.listed().iter().find(|member| member.id == id)
    }

    pub(crate) fn status_of(&self, id: MemberId) -> Option<&MemberStatus> {
        self.by_id(id)?.status.as_ref()
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &MemberStatus> {
        self.listed().iter().filter_map(|member| member.status.as_ref())
    }

    /// Boot etcd's member ID, as recorded or as listed.
    pub(crate) fn boot_id(&self) -> Option<MemberId> {
        let endpoint = self.boot_endpoint()?;
        let recorded = || self.status.pivot.as_ref()?.boot_member_id.as_deref()?.parse().ok();
        let is_boot = |member: &&Listed| member.client_urls.iter().any(|url| url == endpoint);
        recorded().or_else(|| Some(self.listed().iter().find(is_boot)?.id))
    }

    pub(crate) fn is_boot_listed(&self) -> bool {
        self.boot_id().is_some_and(|id| self.by_id(id).is_some())
    }

    /// Whether boot etcd is a member that runs on a Node, and advertises a Service's address in
    /// place of that Node's.
    pub(crate) fn is_boot_behind_service(&self) -> bool {
        let Some(boot_ip) = nodes::boot_ip(self.pivot.as_ref()) else { return false };
        let Some(node) = self.boot_node.as_deref().and_then(|name| self.node(name)) else {
            return false;
        };
        self.is_boot_listed() && !ips(node).contains(&boot_ip)
    }

    /// The member ID in an order, if that is for the cluster that responds.
    pub(crate) fn ordered_id(&self, member: &EtcdMember) -> Option<MemberId> {
        let (ordered, responding) = (member.order()?.cluster_id.as_ref()?, self.cluster_id()?);
        member.member_id().filter(|_| *ordered == responding)
    }

    /// The listed member whose ID is in the order.
    pub(crate) fn ordered_member(&self, member: &EtcdMember) -> Option<&Listed> {
        self.by_id(self.ordered_id(member)?)
    }

    /// Another seat's member that is listed at the URL of a seat that has none.
    pub(crate) fn url_owner(&self, member: &EtcdMember) -> Option<MemberId> {
        let order = member.order().filter(|_| self.ordered_member(member).is_none())?;
        let id = self.listed_at(order)?.id;
        let is_owner = |other: &&EtcdMember| {
            other.spec.node_name != member.spec.node_name && self.ordered_id(other) == Some(id)
        };
        self.seats().iter().any(is_owner).then_some(id)
    }

    /// A seat's member, by the ID in its order or else by its URL.
    pub(crate) fn listed_member(&self, member: &EtcdMember) -> Option<&Listed> {
        match self.ordered_id(member) {
            Some(id) => self.by_id(id),
            None => self.listed_at(member.order()?).filter(|_| self.url_owner(member).is_none()),
        }
    }

    pub(crate) fn is_voter(&self, member: &EtcdMember) -> bool {
        self.listed_member(member).is_some_and(|listed| !listed.is_learner)
    }

    /// Like [`Self::ordered_member`], whichever cluster the order names.
    pub(crate) fn by_member_id(&self, member: &EtcdMember) -> Option<&Listed> {
        self.by_id(member.member_id()?)
    }

    /// Whether the member whose ID is in the order is healthy.
    pub(crate) fn is_healthy(&self, member: &EtcdMember) -> bool {
        self.by_member_id(member).is_some_and(Listed::is_healthy)
    }

    fn listed_at(&self, order: &OrderSpec) -> Option<&Listed> {
        self.listed().iter().find(|member| member.peer_urls.contains(&order.peer_url))
    }

    /// The endpoints that may respond: boot etcd's until it is removed, the published ones, those
    /// of the seats that were started, and those of members that the operator has not placed.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let boot = self.boot_endpoint().filter(|_| self.is_pivoting()).map(str::to_owned);
        let started =
            self.orders().filter(|order| order.member_id.is_some() || order.bootstrap.is_some());
        let nodes = self.nodes.iter().filter(|_| !self.mode.places_members);
        let mut all: Vec<String> = started
            .map(|order| order.client_url.clone())
            .chain(boot)
            .chain(nodes.flat_map(|node| self.client_urls(node)))
            .chain(self.status.endpoints.clone())
            .collect();
        all.sort();
        all.dedup();
        all
    }

    /// The client URLs of the healthy voters, or the previous ones if there are none.
    pub(crate) fn ready_voters(&self) -> Vec<String> {
        let voters =
            self.listed().iter().filter(|member| !member.is_learner && member.is_healthy());
        let mut urls: Vec<String> =
            voters.filter_map(Listed::remote_client_url).map(str::to_owned).collect();
        urls.sort();
        if urls.is_empty() { self.status.endpoints.clone() } else { urls }
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_etcd::client::Member;
    use etcd_operator_types::MemberId;
    use serde_json::json;

    use crate::cluster::testing::{answer, listed, node, reading, seated, set_spec, view};
    use crate::state::Listed;

    #[test]
    fn a_new_member_follows_the_members_then_boot_etcd_then_services_in_its_ip_family() {
        let (v4, v6) = ("10.0.0.2", "fd00::2");
        let (at_v4, at_v6) = (Some("https://10.0.0.1:2380"), Some("https://[fd00::1]:2380"));
        let (in_v4, in_v6) = ("10.96.0.1", "fd00:96::1");
        for (seat, boot, service, of_node, expected) in [
            (None, None, "", &[v6, v4][..], v4),
            (None, None, in_v4, &[v6, v4], v4),
            (None, None, in_v6, &[v4, v6], v6),
            (None, None, in_v6, &["fe80::2", v4], v4),
            (None, at_v4, in_v6, &[v6, v4], v4),
            (None, at_v6, in_v4, &[v4, v6], v6),
            (None, at_v6, in_v6, &[v4], v4),
            (at_v4, None, in_v6, &[v6, v4], v4),
            (at_v4, at_v6, in_v6, &[v6, v4], v4),
            (at_v6, at_v4, in_v4, &[v4, v6], v6),
        ] {
            let mut view = view(vec![node("cp2", of_node)]);
            view.service_ip = service.parse().ok();
            let hosted = boot.map(|url| json!({"bootMemberClientEndpoint": url}));
            set_spec(&mut view, json!({"selfHosted": hosted}));
            view.members.extend(seat.map(|url| {
                let mut member = seated("etcd", json!({}));
                member.spec.seat.as_mut().unwrap().order.peer_url = url.into();
                member
            }));
            let case = format!("{seat:?} {boot:?} {service} {of_node:?}");
            assert_eq!(view.member_ip("cp2"), expected.parse().ok(), "{case}");
        }
    }

    #[test]
    fn boot_etcd_is_found_and_published_however_it_spells_its_ipv6_address() {
        let endpoint = "https://[fd00::9]:12379";
        let mut view = view(Vec::new());
        set_spec(&mut view, json!({"selfHosted": {"bootMemberClientEndpoint": endpoint}}));
        let boot = Member {
            id: MemberId(9),
            name: "boot".into(),
            peer_urls: Vec::new(),
            client_urls: vec!["https://[::1]:12379".into(), "https://[FD00:0::09]:12379".into()],
            is_learner: false,
        };
        view.etcd = reading(vec![Listed::new(boot, Some(answer()))]);
        assert_eq!(view.boot_id(), Some(MemberId(9)));
        assert_eq!(view.ready_voters(), [endpoint]);
        assert_eq!(crate::nodes::boot_ip(view.pivot.as_ref()), "fd00::9".parse().ok());
    }

    #[test]
    fn only_healthy_voters_are_published_and_the_list_is_never_emptied() {
        let mut view = view(Vec::new());
        view.status.endpoints = vec!["before".into()];
        assert_eq!(view.ready_voters(), ["before"]);
        let learner = Listed { is_learner: true, ..listed(2, Some(answer())) };
        view.etcd = reading(vec![listed(1, Some(answer())), learner, listed(3, None)]);
        assert_eq!(view.ready_voters(), ["https://10.0.0.1:2379"]);
    }
}
