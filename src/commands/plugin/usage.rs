//! `usage`: shows what fills the database.
//!
//! An agent reads its member's file. It is asked through `kubectl exec`, because a request in an
//! EtcdMember could not be written while the database is full.

use std::process::Stdio;

use clap::Args;
use etcd_operator_api::cluster::MemberState;
use etcd_operator_client::installation::pods::AGENTS;
use etcd_operator_command::output::{Format, errln};
use etcd_operator_command::usage::show;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::bindings;
use super::error::KubectlError;
use super::session::Session;
use super::verdict::Verdict;

#[derive(Args)]
pub(crate) struct ShowUsage {
    /// The node whose member's database is read. Default: that of a healthy follower.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    format: Format,
}

impl ShowUsage {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let cluster = session.cluster().await?;
        let name = cluster.name_any();
        let mut members = cluster.status.map(|status| status.member_states).unwrap_or_default();
        let all = Vec::from_iter(members.iter().map(|member| member.node.clone())).join(", ");
        members.retain(|member| self.node.as_ref().is_none_or(|node| *node == member.node));
        if let Some(node) = self.node
            && members.is_empty()
        {
            return Err(KubectlError::NoSuchMember { cluster: name, name: node, members: all });
        }
        // Healthy followers come first. The status may be old, so each member is tried in turn.
        members.sort_by_key(|member| (!member.healthy, member.leader));
        let agents: Vec<Pod> = session.list(&ListParams::default().labels(AGENTS)).await?;
        for MemberState { node, .. } in &members {
            let is_there = |pod: &&Pod| {
                pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(node))
            };
            let Some(agent) = agents.iter().find(is_there) else { continue };
            let mut exec = session.kubectl();
            exec.args(["exec", &agent.name_any(), "-c", "agent", "--"]);
            exec.args(["/etcd-operator", "agent", "--print-usage", &name]).stdin(Stdio::null());
            let output = exec.output().await.map_err(KubectlError::NoKubectl)?;
            if output.status.success() {
                show(&serde_json::from_slice(&output.stdout)?, self.format);
                return Ok(Verdict::Healthy);
            }
            let failure = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            if let Some(advice) = bindings::advice(&failure) {
                return Err(KubectlError::NoBinding { refusal: failure, advice });
            }
            errln!("{node}: {failure}");
        }
        Err(KubectlError::NoUsage)
    }
}
