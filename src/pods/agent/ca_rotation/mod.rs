//! This node's part in `kubectl etcd rotate-ca` (`spec.caRotation`).

mod api_server;
mod proof;

use etcd_operator_api::member::{CaProof, CaRotationReport, EtcdMemberStatus};

use crate::context::MemberContext;
use crate::task::Task;

/// The tasks of one EtcdMember.
#[derive(Default)]
pub(crate) struct CaRotation {
    api_server: api_server::Tasks,
    proof: Task<CaProof>,
}

impl CaRotation {
    /// `status` is what this reconcile has found so far.
    pub(crate) fn reconcile(
        &mut self,
        context: &MemberContext,
        status: &EtcdMemberStatus,
    ) -> Option<CaRotationReport> {
        let Some(request) = &context.member.spec.ca_rotation else {
            self.api_server.cancel();
            self.proof.cancel();
            return None;
        };
        let api_server = self.api_server.observe(context);
        let restart = self.api_server.restart(context, request.restart.as_ref());
        let proof = proof::reconcile(context, &self.proof, request.prove.as_deref(), status);
        let message = restart.and_then(Result::err).or_else(|| proof.clone()?.err());
        Some(CaRotationReport {
            api_server,
            proof: proof.and_then(Result::ok),
            message: message.unwrap_or_default(),
        })
    }
}
