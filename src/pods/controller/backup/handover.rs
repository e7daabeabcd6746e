//! Asks the recorders that lack the start of the history to copy it from the node that has it.

use std::net::SocketAddr;

use etcd_operator_api::EtcdMember;
use etcd_operator_api::backup::RecordingRequest;
use etcd_operator_backup::handover::Longest;
use etcd_operator_backup::history::Copies;

use super::observe;

/// One node's copy, and the nodes that want it.
pub(super) struct Handover {
    source: String,
    address: SocketAddr,
    receivers: Vec<String>,
}

impl Handover {
    /// `copies` are the reports of the `recorders`. Returns `None` if nothing is to be copied.
    pub(super) fn of(recorders: &[&EtcdMember], copies: Copies<'_>) -> Option<Self> {
        let longest = Longest::of(copies)?;
        let (name, node) = (&longest.copy.name, &longest.copy.node);
        let source = recorders.iter().find(|member| member.spec.node_name == *node)?;
        let address = source.spec.seat.as_ref()?.handover_address()?;
        let wants_it = |member: &&&EtcdMember| {
            let report = observe::recording(member, name);
            let is_asked =
                member.spec.recordings.iter().any(|it| it.name == *name && it.copy_from.is_some());
            // A snapshot that ends after the replacement of the copy would leave a gap in it.
            let is_busy = !is_asked && report.is_some_and(|report| report.needs_snapshot);
            !is_busy && longest.is_wanted_by(report)
        };
        let receivers = recorders.iter().filter(wants_it);
        let receivers = Vec::from_iter(receivers.map(|member| member.spec.node_name.clone()));
        (!receivers.is_empty()).then(|| Self { source: node.clone(), address, receivers })
    }

    /// Adds a node's part to its request.
    pub(super) fn add_to(&self, request: &mut RecordingRequest, member: &EtcdMember) {
        let node = &member.spec.node_name;
        request.offer = *node == self.source;
        request.copy_from = self.receivers.contains(node).then(|| self.address.to_string());
    }
}
