//! Prints the progress of a pivot: a checklist on a terminal, otherwise a log, or JSON.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::EtcdMember;
use etcd_operator_client::clock::{self, Instant};
use etcd_operator_command::output::{say, table};
use etcd_operator_command::progress::screen::Screen;
use serde_json::{Value, json};

use super::args::{Output, PivotArgs};
use super::cluster::CheckResult;
use super::log::Log;
use super::outcome::Outcome;
use super::summary;
use super::view::View;

/// How often an unchanged JSON object or note is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(15);

/// The command's output, shared by the futures that read the API and redraw the screen.
pub(super) struct Reporter<'a> {
    args: &'a PivotArgs,
    screen: &'a Screen,
    started: Instant,
    view: RefCell<View>,
    members: RefCell<Vec<EtcdMember>>,
    uses_kubeadm: Cell<bool>,
    log: RefCell<Log>,
    /// The last JSON object or note, and when it was printed.
    last: RefCell<Option<(String, Instant)>>,
}

impl<'a> Reporter<'a> {
    /// `generation` is the first generation of the EtcdCluster whose status belongs to this run.
    pub(super) fn start(args: &'a PivotArgs, screen: &'a Screen, generation: i64) -> Self {
        if args.output == Output::Text {
            say!("{}", summary::heading(args));
        }
        Self {
            args,
            screen,
            started: clock::instant(),
            view: RefCell::new(View::new(args.goal(), &args.namespace, generation)),
            members: RefCell::default(),
            uses_kubeadm: Cell::new(false),
            log: RefCell::default(),
            last: RefCell::default(),
        }
    }

    /// Shows the EtcdCluster as it was just read.
    pub(super) fn show(&self, cluster: &EtcdCluster) {
        self.view.borrow_mut().observe(self.started.elapsed(), cluster, &self.members.borrow());
        self.print_json(status_json(cluster));
        self.draw();
    }

    /// Shows that the EtcdCluster could not be read.
    pub(super) fn show_error(&self, error: String) {
        self.print_json(json!({"note": format!("no status from the Kubernetes API: {error}")}));
        self.view.borrow_mut().observe_error(self.started.elapsed(), error);
    }

    /// Keeps the EtcdMembers for the next [`Self::show`].
    pub(super) fn set_members(&self, members: Vec<EtcdMember>) {
        self.members.replace(members);
    }

    pub(super) fn draw(&self) {
        let view = self.view.borrow();
        let now = self.started.elapsed();
        match self.args.output {
            Output::Text if self.screen.is_live() => self.screen.draw(&view.frame(now)),
            Output::Text => {
                self.log.borrow_mut().changes(&view, now).iter().for_each(|line| say!("{line}"))
            }
            Output::Json => {}
        }
    }

    /// Prints a line that stays.
    pub(super) fn note(&self, text: &str) {
        match self.args.output {
            Output::Json => self.print_json(json!({"note": text})),
            Output::Text if !self.is_due(text) => {}
            Output::Text => self.screen.note(self.started.elapsed(), text),
        }
    }

    /// Draws the checklist for the last time.
    pub(super) fn close(&self, outcome: &Outcome) {
        if matches!(outcome, Outcome::Done { .. }) {
            self.view.borrow_mut().checklist.complete(self.started.elapsed());
        }
        // The terminal's echo of Ctrl-C has moved the cursor, so a redraw would be misplaced.
        if *outcome != Outcome::Interrupted {
            self.draw();
        }
        self.screen.close();
    }

    /// Prints the results of the preflight checks.
    pub(super) fn show_checks(&self, checks: &[CheckResult]) {
        for [node, check, result, message] in checks {
            self.print_json(json!({"note": format!("{node} {result}: {check}: {message}")}));
        }
        if self.args.output == Output::Text && !checks.is_empty() {
            let header = ["NODE", "CHECK", "RESULT", "MESSAGE"].map(str::to_owned);
            say!("{}", table(&[&[header], checks].concat()));
        }
    }

    /// Makes the last lines say how kubeadm adds nodes. It has configured the API servers.
    pub(super) fn advise_joins(&self) {
        self.uses_kubeadm.set(true);
    }

    /// Prints the outcome.
    pub(super) fn finish(&self, outcome: &Outcome) {
        let took = self.started.elapsed();
        let advice = self.view.borrow().advice(&self.args.name, self.uses_kubeadm.get());
        match self.args.output {
            Output::Text => say!("{}", summary::text(self.args, outcome, took, advice)),
            Output::Json => say!("{}", summary::json(self.args, outcome)),
        }
    }

    /// Prints nothing unless the output is JSON.
    fn print_json(&self, mut object: Value) {
        if self.args.output == Output::Json && self.is_due(&object.to_string()) {
            if let Some(fields) = object.as_object_mut() {
                fields.insert("seconds".into(), self.started.elapsed().as_secs_f32().into());
            }
            say!("{object}");
        }
    }

    /// Whether `text` is new or should be repeated. If so, it counts as printed.
    fn is_due(&self, text: &str) -> bool {
        let mut last = self.last.borrow_mut();
        let is_due =
            last.as_ref().is_none_or(|(last, at)| last != text || at.elapsed() >= REPEAT_AFTER);
        if is_due {
            *last = Some((text.to_owned(), clock::instant()));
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
