//! `status`: reads the API objects of a cluster, and prints an overview.
//!
//! `observe` gathers all input. `assessment` finds the verdict, and `overview` adds the warnings of
//! `notices` and `agents`, and the advice of `hints`. `restorable` says how far the backups reach, and
//! `survival` whether they would outlive all machines. `screen` renders the text. *Leadership* here is
//! that of the controllers' Lease, and a *vacancy* means that none holds it.

mod agents;
mod assessment;
mod hints;
mod kubeadm;
mod lag;
mod nodes;
mod notices;
mod observed;
mod overview;
mod restorable;
mod screen;
pub(crate) mod survival;

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use etcd_operator_client::clock;
use etcd_operator_client::installation::default_backup;
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_client::installation::pods;
use etcd_operator_command::output::{Format, Output, print, printable};
use kube::ResourceExt as _;
use kube::api::ListParams;
use nodes::Nodes;
use observed::Observed;

use super::error::KubectlError;
use super::format::print_json;
use super::lease::{self, Leadership};
use super::recorders::{self, Agents};
use super::report::Report;
use super::session::{Session, cluster_selector};
use super::trial_write;
use super::vacancy::Vacancy;
use super::verdict::Verdict;

/// How often `--watch` refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct Status {
    /// Refresh every 2 seconds until interrupted.
    #[arg(short, long, conflicts_with = "output")]
    watch: bool,
    #[command(flatten)]
    format: Format,
}

impl Status {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        if self.watch {
            watch(session).await;
            return Ok(Verdict::Healthy);
        }
        let observed = observe(session).await?;
        let overview = observed.overview();
        match self.format.output {
            Output::Json => print_json(&overview)?,
            Output::Table => print(&screen::screen(&overview, observed.now)),
        }
        Ok(overview.verdict)
    }
}

/// Refreshes until stdout is closed. API errors are shown and do not stop the watch.
async fn watch(session: &Session) {
    loop {
        let text = text(session).await.unwrap_or_else(|error| format!("{error}\n"));
        let clear = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        if writeln!(std::io::stdout(), "{clear}{}\n{}", clock::now(), printable(&text)).is_err() {
            return;
        }
        clock::sleep(REFRESH_INTERVAL).await;
    }
}

/// The current status as text.
pub(crate) async fn text(session: &Session) -> Result<String, KubectlError> {
    let observed = observe(session).await?;
    Ok(screen::screen(&observed.overview(), observed.now))
}

async fn observe(session: &Session) -> Result<Observed, KubectlError> {
    let client = session.client();
    let namespace = &session.namespace;
    let cluster = match session.cluster().await {
        // An installation may be stuck before there is a cluster.
        Err(error @ KubectlError::NoCluster { .. }) => {
            let problems = pods::problems(&client, namespace, "").await;
            if problems.is_empty() {
                return Err(error);
            }
            return Err(KubectlError::WithPodProblems { error: Box::new(error), problems });
        }
        found => found?,
    };
    // The controller takes kubeadm's members for foreign ones, so its advice would mislead.
    if let Some(release) = cluster.spec.release() {
        return Err(KubectlError::Releasing(release.done.clone()));
    }
    // This may wait for a new leader and its first report, so everything is read after it.
    let report = Report::of(session, &cluster).await?;
    let leadership = report.leadership;
    let cluster = session.cluster().await?;
    let name = cluster.name_any();
    let selector = cluster_selector(&name);
    let all = ListParams::default();
    let (members, mut backups) = tokio::try_join!(session.list(&selector), session.list(&all))?;
    let lags = match leadership {
        Leadership::Held => lag::lags(session, &name).await,
        Leadership::Vacant { .. } => BTreeMap::new(),
    };
    let (agents, pod_problems, no_default_backup, vacancy, kubeadm_etcd, nodes) = tokio::join!(
        Agents::list(session),
        pods::problems(&client, namespace, &name),
        default_backup::why_missing(&client, &cluster),
        Vacancy::investigate(session, leadership),
        KubeadmEtcd::read(&client),
        Nodes::read(&client, &cluster, &members),
    );
    let (agent_pod_causes, undrained_nodes, now) = tokio::join!(
        agents::pod_causes(session, &agents),
        hints::undrained_nodes(session, &name, &nodes),
        lease::api_time(session),
    );
    crate::stranded::mark_stranded_copies(&mut backups, &cluster, now);
    recorders::mark_doubtful_copies(&mut backups, &agents, leadership, now);
    let mut observed = Observed {
        cluster,
        members,
        backups,
        report,
        vacancy,
        refused_write: None,
        lags,
        agents,
        agent_pod_causes,
        pod_problems,
        no_default_backup,
        kubeadm_etcd,
        nodes,
        undrained_nodes,
        now,
    };
    // A controller whose writes a webhook refuses cannot say so in a status. A dry run finds that
    // out.
    if leadership == Leadership::Held && observed.overview().verdict != Verdict::Healthy {
        observed.refused_write =
            trial_write::refusal_of_own_objects(session, &observed.cluster, &observed.members)
                .await;
    }
    Ok(observed)
}
