//! Values that several parts of the agent derive from an EtcdMember's spec.

use std::net::IpAddr;

use etcd_operator_api::member::{EtcdMember, Role, Seat, Settings};
use etcd_operator_node::contract::QUOTA_BYTES;
use etcd_operator_types::url::strict_address;

/// The seat of a node that has a member. A candidate's seat only stops its former member.
pub(crate) fn active_seat(member: &EtcdMember) -> Option<&Seat> {
    member.spec.seat.as_ref().filter(|_| member.spec.role == Role::Member)
}

/// The address on which the node's member listens.
pub(crate) fn member_address(member: &EtcdMember) -> Option<IpAddr> {
    strict_address(&active_seat(member)?.order.peer_url).map(|address| address.ip())
}

/// `--quota-backend-bytes` of a member with these settings.
pub(crate) fn quota(settings: &Settings) -> u64 {
    u64::try_from(settings.quota_backend_bytes)
        .ok()
        .filter(|quota| *quota > 0)
        .unwrap_or(QUOTA_BYTES)
}
