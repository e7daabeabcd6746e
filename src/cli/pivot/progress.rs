//! Prints the progress of a pivot: a checklist on a terminal, otherwise a log, or JSON.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::EtcdMember;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::args::{Output, PivotArgs};
use super::boot_command::{BootCommand, BootCommandError, Verb};
use super::checklist::Checklist;
use super::cluster::CheckResult;
use super::outcome::Outcome;
use super::render::{self, Log};
use super::summary;
use crate::output::{LiveText, Theme, one_line, outln, table};
use etcd_operator_client::clock::{self, Instant};

/// How often an unchanged JSON object or note is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(15);

/// The command's output, shared by the tasks that read the API, run the boot command and redraw the
/// screen.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<State>>);

struct State {
    started: Instant,
    checklist: Checklist,
    members: Vec<EtcdMember>,
    sink: Sink,
    /// Another program is writing to the terminal.
    is_suspended: bool,
    /// The last JSON object or note, and when it was printed.
    last: Option<(String, Instant)>,
}

enum Sink {
    Terminal(LiveText, Theme),
    Log(Log),
    Json,
    /// The checklist is final. Notes are still printed.
    Closed,
}

impl Progress {
    /// `generation` is the first generation of the EtcdCluster whose status belongs to this run.
    pub(super) fn start(args: &PivotArgs, generation: i64) -> Self {
        let sink = match args.output {
            Output::Json => Sink::Json,
            Output::Text => {
                outln!("{}", summary::heading(args));
                LiveText::on_stdout().map_or_else(
                    || Sink::Log(Log::default()),
                    |live| Sink::Terminal(live, Theme::from_environment()),
                )
            }
        };
        let checklist = Checklist::new(args.goal(), &args.namespace, generation);
        let state = State {
            started: clock::instant(),
            checklist,
            members: Vec::new(),
            sink,
            is_suspended: false,
            last: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows the EtcdCluster as it was just read.
    pub(super) fn show(&self, cluster: &EtcdCluster) {
        let state = &mut *self.state();
        state.checklist.observe(state.started.elapsed(), cluster, &state.members);
        if matches!(state.sink, Sink::Json) {
            state.print_json(status_json(cluster));
        }
        state.draw();
    }

    /// Shows that the EtcdCluster could not be read.
    pub(super) fn show_error(&self, error: String) {
        let state = &mut *self.state();
        if matches!(state.sink, Sink::Json) {
            state
                .print_json(json!({"note": format!("no status from the Kubernetes API: {error}")}));
        }
        state.checklist.observe_error(state.started.elapsed(), error);
    }

    /// Keeps the EtcdMembers for the next [`Self::show`].
    pub(super) fn set_members(&self, members: Vec<EtcdMember>) {
        self.state().members = members;
    }

    /// Shows that time has passed.
    pub(super) fn tick(&self) {
        self.state().draw();
    }

    /// Prints a line that stays.
    pub(super) fn note(&self, text: &str) {
        let mut state = self.state();
        if matches!(state.sink, Sink::Json) {
            state.print_json(json!({"note": text}));
        } else if state.is_due(text) {
            match &state.sink {
                Sink::Terminal(live, _) => live.print_above(&one_line(text)),
                Sink::Log(_) | Sink::Json | Sink::Closed => {
                    outln!("{}", render::log_line(state.started.elapsed(), text))
                }
            }
        }
    }

    /// Draws the checklist for the last time.
    pub(super) fn close(&self, outcome: &Outcome) {
        let state = &mut *self.state();
        if matches!(outcome, Outcome::Done { .. }) {
            state.checklist.complete(state.started.elapsed());
        }
        // The terminal's echo of Ctrl-C has moved the cursor, so a redraw would be misplaced.
        if *outcome != Outcome::Interrupted {
            state.draw();
        }
        if !matches!(state.sink, Sink::Json)
            && let Sink::Terminal(live, _) = std::mem::replace(&mut state.sink, Sink::Closed)
        {
            live.leave();
            println!();
        }
    }

    /// Prints the results of the preflight checks.
    pub(super) fn show_checks(&self, checks: &[CheckResult]) {
        let mut state = self.state();
        if matches!(state.sink, Sink::Json) {
            for [node, check, result, message] in checks {
                state.print_json(json!({"note": format!("{node} {result}: {check}: {message}")}));
            }
        } else if !checks.is_empty() {
            let header = ["NODE", "CHECK", "RESULT", "MESSAGE"].map(str::to_owned);
            outln!("{}", table(&[&[header], checks].concat()));
        }
    }

    /// Prints the outcome.
    pub(super) fn finish(&self, args: &PivotArgs, outcome: &Outcome) {
        let state = self.state();
        match args.output {
            Output::Text => outln!(
                "{}",
                summary::text(
                    args,
                    outcome,
                    state.started.elapsed(),
                    state.checklist.etcd_servers()
                )
            ),
            Output::Json => outln!("{}", summary::json(args, outcome)),
        }
    }

    /// Wraps a command that writes to the terminal, so that the checklist is hidden while it runs.
    pub(super) fn suspended_during(
        &self,
        command: impl BootCommand + 'static,
    ) -> Arc<dyn BootCommand> {
        Arc::new(Suspending { progress: self.clone(), command })
    }
}

impl State {
    fn draw(&mut self) {
        let frame = self.checklist.frame(self.started.elapsed());
        match &mut self.sink {
            Sink::Terminal(live, _) if self.is_suspended => live.set(String::new()),
            Sink::Terminal(live, theme) => live.set(render::screen(&frame, *theme)),
            Sink::Log(log) => log.changes(&frame).iter().for_each(|line| outln!("{line}")),
            Sink::Json | Sink::Closed => {}
        }
    }

    fn print_json(&mut self, mut object: Value) {
        if self.is_due(&object.to_string()) {
            if let Some(fields) = object.as_object_mut() {
                fields.insert("seconds".into(), self.started.elapsed().as_secs_f32().into());
            }
            outln!("{object}");
        }
    }

    /// Whether `text` is new or should be repeated. If so, it counts as printed.
    fn is_due(&mut self, text: &str) -> bool {
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(last, at)| last != text || at.elapsed() >= REPEAT_AFTER);
        if is_due {
            self.last = Some((text.to_owned(), clock::instant()));
        }
        is_due
    }
}

fn status_json(cluster: &EtcdCluster) -> Value {
    let Some(status) = cluster.status.as_ref().filter(|status| status.observed_generation != 0)
    else {
        return json!({"note": "waiting for the controller"});
    };
    let phase = status.pivot.as_ref().map(|pivot| pivot.phase.as_str()).unwrap_or_default();
    json!({"phase": phase, "ready": status.members.ready, "unready": status.members.unready,
           "reason": status.reason, "message": status.message})
}

struct Suspending<C> {
    progress: Progress,
    command: C,
}

impl<C: BootCommand> BootCommand for Suspending<C> {
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), BootCommandError>> {
        Box::pin(async move {
            self.progress.state().is_suspended = true;
            self.progress.tick();
            let result = self.command.call(verb).await;
            self.progress.state().is_suspended = false;
            result
        })
    }
}
