//! Stops a boot etcd that is not a pod, by calling `--boot-command` as `PROGRAM drain|kill|start`. The controller requests the drain
//! in the EtcdCluster's status, and this command replies in an annotation. Nothing here decides about membership.
//!
//! This command may die at any time, so the program must guarantee the following. `drain` sends SIGTERM and returns, and restarts
//! boot etcd after 10 s unless `kill` follows. `kill` stops it permanently. `start` starts it unless it is running or was killed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::boot_command::{BOOT_COMMAND, CommandAnswer, CommandStep};
use etcd_operator_api::cluster::CommandOrder;
use futures::future::BoxFuture;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::PivotError;
use super::outcome::Judge;
use crate::clock::{self, Instant};

/// How long a call of the program may take.
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// How long after the signal boot etcd is restarted if it is still a member.
const START_AFTER: Duration = Duration::from_secs(10);
/// Between two calls of `kill`, when the first one failed.
const KILL_AGAIN: Duration = Duration::from_secs(1);
/// The outcome of a pivot in which the program stopped boot etcd.
pub(super) const DONE: &str = "boot etcd is removed and was killed by --boot-command, and all members are healthy. \
    Never start it again: with an empty data directory it would form a second cluster at an address that API servers may still list";

/// What the program is called with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Send SIGTERM; start it again after 10 s unless `kill` came.
    Drain,
    /// Stop it permanently.
    Kill,
    /// Start it, unless it runs or `kill` came.
    Start,
}

impl Verb {
    /// The argument for the program.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Kill => "kill",
            Self::Start => "start",
        }
    }
}

/// What stops and starts a boot etcd that is not a pod.
pub trait BootCommand: Send + Sync {
    /// Runs one step. The error is shown to the user.
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), String>>;
}

/// The program of `--boot-command`.
pub(super) struct Program(PathBuf);

impl Program {
    /// The program, if it can be run at all.
    pub(super) fn at(path: &Path) -> Result<Self, PivotError> {
        use std::os::unix::fs::PermissionsExt as _;
        let usage = |why: &str| {
            PivotError::Usage(format!(
                "--boot-command {}: {why}; specify an executable file; its only argument will be drain, kill or start",
                path.display()
            ))
        };
        // Absolute: without a slash in it, it would be looked for in PATH.
        let program = path.canonicalize().map_err(|error| usage(&error.to_string()))?;
        let metadata = program.metadata().map_err(|error| usage(&error.to_string()))?;
        if !metadata.is_file() || metadata.permissions().mode() & 0o111 == 0 {
            return Err(usage("it is not executable"));
        }
        Ok(Self(program))
    }

    async fn run(&self, verb: Verb) -> Result<(), String> {
        let named = format!("{} {}", self.0.display(), verb.as_str());
        let mut child = tokio::process::Command::new(&self.0)
            .arg(verb.as_str())
            .stdin(Stdio::null())
            .stdout(Stdio::from(std::io::stderr()))
            .stderr(Stdio::inherit())
            // A Ctrl-C is for this command: the process that restarts boot etcd after 10 s must not receive it.
            .process_group(0)
            .spawn()
            .map_err(|error| format!("{named}: cannot be run: {error}"))?;
        match clock::within(CALL_LIMIT, child.wait()).await {
            Some(Ok(status)) if status.success() => Ok(()),
            Some(Ok(status)) => Err(format!("{named}: {status}")),
            Some(Err(error)) => Err(format!("{named}: {error}")),
            None => {
                let _ = child.start_kill();
                Err(format!("{named}: timed out after {}s", CALL_LIMIT.as_secs()))
            }
        }
    }
}

impl BootCommand for Program {
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.run(verb))
    }
}

/// What is known when something has to be decided.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Seen {
    order: Option<CommandOrder>,
    answer: Option<CommandAnswer>,
    /// Whether boot is out of the member list.
    boot: Listed,
    /// How long ago boot was signalled, or the signal was first seen.
    signalled_for: Option<Duration>,
    /// How long ago `kill` failed.
    kill_failed_for: Option<Duration>,
    /// Whether the order was there before this command.
    order_is: Age,
}

/// Whether an order was seen to appear.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Age {
    #[default]
    New,
    /// It was there at the first look: nobody may be left who holds boot's drain open and removes it. Whoever leads takes it back.
    FoundThere,
}

/// Whether boot is a member, as the controller saw it last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Listed {
    #[default]
    Yes,
    No,
    /// What stands there may be of another time: after the loss of all machines a backup tells of the boot before, and the one that serves it is all that there is.
    Unclear,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Nothing,
    /// Say that somebody is there now.
    SayReady {
        id: String,
    },
    Drain {
        id: String,
    },
    Start {
        id: String,
    },
    Kill {
        id: String,
    },
}

fn next(seen: &Seen) -> Action {
    if seen.boot == Listed::No {
        // Whether or not anybody knows of a signal: what is no member must not run, and `kill` keeps it from starting.
        return match &seen.answer {
            Some(answer) if answer.step == CommandStep::Gone => Action::Nothing,
            _ if seen.kill_failed_for.is_some_and(|ago| ago < KILL_AGAIN) => Action::Nothing,
            answer => {
                let ordered = seen.order.as_ref().map(|order| order.id.clone());
                let id = ordered.or_else(|| answer.as_ref().map(|answer| answer.id.clone()));
                Action::Kill { id: id.unwrap_or_default() }
            }
        };
    }
    let Some(order) = seen.order.as_ref().filter(|_| seen.boot == Listed::Yes) else {
        return Action::Nothing;
    };
    let id = order.id.clone();
    match seen.answer.as_ref().filter(|answer| answer.id == id).map(|answer| answer.step) {
        // It was given while nobody was here, and must not be begun any more.
        None if order.withdrawn => Action::SayReady { id },
        None if seen.order_is == Age::FoundThere => Action::Nothing,
        None => Action::Drain { id },
        // Once is enough, whoever it was that signalled.
        Some(CommandStep::Signalled)
            if seen.signalled_for.is_some_and(|ago| ago >= START_AFTER) =>
        {
            Action::Start { id }
        }
        Some(
            CommandStep::Signalled
            | CommandStep::Ready
            | CommandStep::StartedAgain
            | CommandStep::Failed
            | CommandStep::Gone,
        ) => Action::Nothing,
    }
}

/// What the last look at the EtcdCluster showed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Looked {
    Never,
    BootIsMember,
    BootIsOut,
}

/// Runs the program during one pivot.
pub struct Attendant {
    command: Arc<dyn BootCommand>,
    /// The order whose signal is known, and since when.
    signalled: Option<(String, Instant)>,
    kill_failed: Option<Instant>,
    /// The order that was open at the first look.
    found_there: Option<String>,
    looked: Looked,
    /// The order after which boot was started again.
    started: Option<String>,
    /// An answer that has not reached the API yet. It counts all the same: nothing is done twice.
    unsent: Option<CommandAnswer>,
}

impl Attendant {
    /// Starts with no knowledge of earlier calls.
    #[must_use]
    pub fn new(command: Arc<dyn BootCommand>) -> Self {
        Self {
            command,
            signalled: None,
            kill_failed: None,
            found_there: None,
            looked: Looked::Never,
            started: None,
            unsent: None,
        }
    }

    /// Whether boot was signalled a short while ago: who is called off now would leave the rest to the program.
    pub(super) fn is_draining(&self) -> bool {
        self.signalled.as_ref().is_some_and(|(_, at)| at.elapsed() < START_AFTER + CALL_LIMIT)
    }

    /// Does what is due, and answers. Returns a note for the user.
    pub async fn look(
        &mut self,
        api: &Api<EtcdCluster>,
        name: &str,
        cluster: &EtcdCluster,
    ) -> Option<String> {
        let seen = self.seen(cluster);
        let (id, step, note) = match next(&seen) {
            Action::Nothing => return self.send(api, name).await,
            Action::SayReady { id } => (id, CommandStep::Ready, None),
            Action::Drain { id } => self.drain(id).await,
            Action::Start { id } => {
                self.start(id, "Restarted boot etcd: it was still a member 10s after SIGTERM").await
            }
            Action::Kill { id } => match self.command.call(Verb::Kill).await {
                Ok(()) => {
                    (id, CommandStep::Gone, Some("Killed boot etcd after its removal".into()))
                }
                Err(why) => {
                    self.kill_failed = Some(clock::instant());
                    return Some(format!(
                        "Failed to kill boot etcd, retrying: {why}. It is removed and must not start again"
                    ));
                }
            },
        };
        self.unsent = Some(CommandAnswer { id, step });
        self.send(api, name).await.or(note)
    }

    /// While the API does not answer, perhaps since boot is away: what is overdue is done all the same.
    pub(super) async fn look_without_api(&mut self) -> Option<String> {
        let (id, at) = self.signalled.clone()?;
        let is_over = self.looked == Looked::BootIsOut || self.started.as_ref() == Some(&id);
        if is_over || at.elapsed() < START_AFTER {
            return None;
        }
        let (id, step, note) = self
            .start(
                id,
                "Restarted boot etcd: the API did not confirm its removal within 10s of SIGTERM",
            )
            .await;
        self.unsent = Some(CommandAnswer { id, step });
        note
    }

    async fn start(&mut self, id: String, note: &str) -> (String, CommandStep, Option<String>) {
        self.started = Some(id.clone());
        match self.command.call(Verb::Start).await {
            Ok(()) => (id, CommandStep::StartedAgain, Some(note.to_owned())),
            Err(why) => (id, CommandStep::Failed, Some(why)),
        }
    }

    async fn drain(&mut self, id: String) -> (String, CommandStep, Option<String>) {
        match self.command.call(Verb::Drain).await {
            Ok(()) => {
                self.signalled = Some((id.clone(), clock::instant()));
                (id, CommandStep::Signalled, Some("Sent SIGTERM to boot etcd".into()))
            }
            Err(why) => {
                // Whether it was signalled is not known. Where it runs, this does nothing.
                let started = self
                    .command
                    .call(Verb::Start)
                    .await
                    .err()
                    .map(|why| format!("; {why}"))
                    .unwrap_or_default();
                (id, CommandStep::Failed, Some(format!("Failed to stop boot etcd: {why}{started}")))
            }
        }
    }

    fn seen(&mut self, cluster: &EtcdCluster) -> Seen {
        let pivot = cluster.status.as_ref().and_then(|s| s.pivot.clone()).unwrap_or_default();
        let answer = self.unsent.clone().or_else(|| CommandAnswer::of(cluster));
        // A signal that an earlier run of this command sent: how long ago is not known, but the program starts boot by itself.
        if let Some(answer) = answer.as_ref().filter(|answer| answer.step == CommandStep::Signalled)
            && self.signalled.as_ref().is_none_or(|(id, _)| *id != answer.id)
        {
            self.signalled = Some((answer.id.clone(), clock::instant()));
        }
        if self.looked == Looked::Never {
            self.found_there = pivot.boot_drain.as_ref().map(|order| order.id.clone());
        }
        let boot = listed(cluster);
        self.looked = if boot == Listed::Yes { Looked::BootIsMember } else { Looked::BootIsOut };
        let is_found = pivot
            .boot_drain
            .as_ref()
            .is_some_and(|order| self.found_there.as_ref() == Some(&order.id));
        Seen {
            order_is: if is_found { Age::FoundThere } else { Age::New },
            signalled_for: self.signalled.as_ref().map(|(_, at)| at.elapsed()),
            kill_failed_for: self.kill_failed.map(|at| at.elapsed()),
            boot,
            order: pivot.boot_drain,
            answer,
        }
    }

    /// Sends what has not been sent yet.
    async fn send(&mut self, api: &Api<EtcdCluster>, name: &str) -> Option<String> {
        let answer = self.unsent.as_ref()?;
        let patch = json!({"metadata": {"annotations": {BOOT_COMMAND: answer.to_string()}}});
        match api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => {
                self.unsent = None;
                None
            }
            Err(error) => {
                Some(format!("Failed to report the result of the boot command, retrying: {error}"))
            }
        }
    }
}

fn listed(cluster: &EtcdCluster) -> Listed {
    let status = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation.unwrap_or(0);
    // Whoever could ask no member has not seen that boot is out either.
    let is_served = status.conditions.iter().any(|condition| {
        condition.type_ == "Available"
            && condition.status == "True"
            && condition.observed_generation >= generation
    });
    match (Judge::is_boot_removed(cluster), is_served) {
        (false, _) => Listed::Yes,
        (true, true) => Listed::No,
        (true, false) => Listed::Unclear,
    }
}

/// Whether boot is out, as somebody has just seen, and is killed now.
pub(super) fn is_being_killed(cluster: &EtcdCluster) -> bool {
    listed(cluster) == Listed::No && is_to_be_killed(cluster)
}

/// Whether boot is out and not known to be killed.
pub(super) fn is_to_be_killed(cluster: &EtcdCluster) -> bool {
    let is_gone = CommandAnswer::of(cluster).is_some_and(|answer| answer.step == CommandStep::Gone);
    Judge::is_boot_removed(cluster) && !is_gone
}

#[cfg(test)]
mod tests;
