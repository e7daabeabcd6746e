//! Takes the steps, and shows their progress. Any request may fail, because the operator restarts the
//! very API server that this command uses.

use std::time::Duration;

use etcd_operator_api::condition::ConditionType;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_client::clock;
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_command::output::with_detail;
use etcd_operator_command::progress::checklist::{Checklist, Frame};
use etcd_operator_command::progress::screen::Screen;
use kube::ResourceExt as _;

use super::state::State;
use super::step::{self, Proofs, Stage, Step};
use super::writes::{Request, Writer};
use crate::backup;
use crate::error::KubectlError;
use crate::session::Session;
use crate::verdict::Verdict;
use crate::wait::Operation;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An API server that is stopping may keep a request open.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a failure must last to end the command. The agents and the controller try again.
const FAILURE_GRACE: Duration = Duration::from_secs(90);

/// How the command ends.
pub(super) enum Outcome {
    Replaced {
        proofs: Proofs,
        /// The backup's name, or why there is none yet.
        backup: Result<String, String>,
    },
    FinishedElsewhere,
    Failed(String),
    /// After the timeout or a signal.
    Unfinished,
}

/// What one poll has found.
enum Progress {
    Working(Stage, String),
    Failing(Stage, String),
    Done(Outcome),
}

/// One run of the command.
pub(super) struct Run<'a> {
    session: &'a Session,
    cluster: String,
    request: Request,
    /// The CAs that the user has agreed to replace. It is `None` once a request has been seen, so
    /// that one run never begins a second replacement.
    to_replace: Option<Vec<String>>,
    proofs: Option<Proofs>,
    /// Whether the annotation is gone, so that another run would begin anew.
    is_finished: bool,
}

impl<'a> Run<'a> {
    pub(super) fn new(session: &'a Session, state: &State, request: Request) -> Self {
        Self {
            session,
            cluster: state.cluster.name_any(),
            request,
            to_replace: state.request().is_none().then(|| state.trusted()),
            proofs: None,
            is_finished: false,
        }
    }

    pub(super) async fn until_done(mut self, timeout: Duration) -> Outcome {
        let outcome = tokio::select! {
            outcome = self.follow(timeout) => outcome,
            () = shutdown_signal() => Outcome::Unfinished,
        };
        let Some(proofs) = self.proofs.filter(|_| self.is_finished) else { return outcome };
        let name = self.request.0;
        let backup = match outcome {
            Outcome::Unfinished => Err(format!("its backup {name} is still in progress")),
            Outcome::Failed(why) => Err(why),
            Outcome::Replaced { .. } | Outcome::FinishedElsewhere => return outcome,
        };
        Outcome::Replaced { proofs, backup }
    }

    async fn follow(&mut self, timeout: Duration) -> Outcome {
        let screen = Screen::new();
        let mut follower = screen.follower(timeout).every(POLL_INTERVAL);
        let mut checklist = Checklist::new();
        let mut failing_since = None;
        while follower.next_poll().await {
            let progress = clock::within(POLL_TIMEOUT, self.poll()).await;
            let now = follower.elapsed();
            let current = checklist.current().unwrap_or(Stage::Create);
            let progress = match progress.unwrap_or(Err(KubectlError::TimedOut(POLL_TIMEOUT))) {
                Ok(progress) => progress,
                Err(KubectlError::Unreachable { url, .. }) => {
                    Progress::Working(current, format!("waiting for the API at {url}"))
                }
                Err(error @ (KubectlError::Forbidden(_) | KubectlError::NotFound(_))) => {
                    Progress::Failing(current, error.to_string())
                }
                Err(error) => Progress::Working(current, error.to_string()),
            };
            let is_failing = matches!(progress, Progress::Failing(..));
            failing_since = is_failing.then(|| failing_since.unwrap_or(now));
            let is_lasting = failing_since.is_some_and(|since| now - since >= FAILURE_GRACE);
            let (stage, remark) = match progress {
                Progress::Done(Outcome::Failed(why)) => return Outcome::Failed(why),
                Progress::Done(outcome) => {
                    checklist.complete(now);
                    screen.draw(&frame(&checklist, now, String::new()));
                    return outcome;
                }
                Progress::Failing(_, why) if is_lasting => return Outcome::Failed(why),
                Progress::Working(stage, remark) | Progress::Failing(stage, remark) => {
                    (stage, remark)
                }
            };
            checklist.enter(now, stage);
            follower.show(with_detail(stage.title(), &remark));
            screen.draw(&frame(&checklist, now, remark));
        }
        Outcome::Unfinished
    }

    async fn poll(&mut self) -> Result<Progress, KubectlError> {
        let session = self.session;
        let cluster = session.api::<EtcdCluster>().get(&self.cluster).await;
        let cluster = cluster.map_err(|error| session.explain("etcdclusters", error))?;
        let state = State::of(session, cluster).await?;
        let writer = Writer::new(session, &state);
        if let Some(confirmed) = &self.to_replace {
            let Some(request) = state.request() else {
                if *confirmed != state.trusted() || !state.is_true(ConditionType::CaCurrent) {
                    let why = "the CA's Secret has changed since the plan was shown";
                    return Ok(Progress::Done(Outcome::Failed(why.into())));
                }
                writer.begin(&self.request).await?;
                return Ok(Progress::Working(Stage::Create, String::new()));
            };
            // Another run may have been first.
            self.request = Request(request.to_owned());
            self.to_replace = None;
        }
        if state.request() != Some(&self.request.0) {
            return self.after_the_request().await;
        }
        Ok(match step::next(&state) {
            Step::Wait(stage, remark) => Progress::Working(stage, remark),
            Step::Unproven(why) => Progress::Failing(Stage::Prove, why),
            Step::Edit(stage, bundle, key) => {
                writer.edit(&bundle, key).await?;
                Progress::Working(stage, String::new())
            }
            Step::Finish(proofs) => {
                self.proofs = Some(proofs);
                writer.finish(&self.request).await?;
                Progress::Working(Stage::Backup, String::new())
            }
        })
    }

    /// Only a run that has seen all proofs creates the request's backup.
    async fn after_the_request(&mut self) -> Result<Progress, KubectlError> {
        self.is_finished = true;
        let name = &self.request.0;
        let found = self.session.api::<EtcdBackup>().get_opt(name).await;
        let found = found.map_err(|error| self.session.explain("etcdbackups", error))?;
        let outcome = match (found.as_ref().map(backup::progress), self.proofs.clone()) {
            (None, None) => Outcome::Failed(format!("the request {name} was withdrawn")),
            (None, Some(_)) => Outcome::Failed(format!("its backup {name} was deleted")),
            (Some(_), None) => Outcome::FinishedElsewhere,
            (Some(Operation::Pending(remark)), Some(_)) => {
                return Ok(Progress::Working(Stage::Backup, remark));
            }
            (Some(Operation::Done(Verdict::Healthy)), Some(proofs)) => {
                Outcome::Replaced { proofs, backup: Ok(name.clone()) }
            }
            (Some(Operation::Done(Verdict::Unhealthy | Verdict::Progressing)), Some(_)) => {
                let why = format!("its backup {name} has failed");
                return Ok(Progress::Failing(Stage::Backup, why));
            }
        };
        Ok(Progress::Done(outcome))
    }
}

fn frame(checklist: &Checklist<Stage>, now: Duration, remark: String) -> Frame {
    let stages = Stage::ALL.map(|stage| (stage.title(), checklist.mark(now, stage))).into();
    Frame { now, stages, members: Vec::new(), notice: None, remark }
}
