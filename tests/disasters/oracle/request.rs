//! A call of `recover`, and an administrator who takes the steps that its refusals name.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;

use strum::VariantArray as _;

use super::backups::Step;
use crate::sandbox::{Answer, text};
use crate::sequence::{Recovery, Storage};
use crate::truth::Keyspace;
use crate::world::World;
use crate::world::commands::USAGE;
use crate::world::node::Node;

pub const MAY_LOSE_WRITES: &str = "--may-lose-writes";
pub const ACCEPT_PARTIAL: &str = "--accept-partial";

#[derive(Clone, PartialEq, Eq)]
pub struct Request {
    pub command: Recovery,
    /// The index of the member on whose node it runs.
    pub member: usize,
    pub others: Others,
    pub consent: BTreeSet<&'static str>,
    /// The index of the backup, for `from-snapshot`.
    pub backup: usize,
    pub to: Option<Step>,
    /// The addresses of the buckets that a refusal has called unreadable.
    pub left_out: BTreeSet<String>,
}

/// What the administrator has of the other nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Others {
    Unreachable,
    Inspected,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Run {
    Dry,
    WithKeeper,
}

/// A request that has exited with 0.
pub struct Accepted {
    pub request: Request,
    pub answer: Answer,
    /// What the recovered etcd serves, unless it was a dry run.
    pub served: Option<Keyspace>,
}

/// Why no request was accepted.
pub enum DeadEnd {
    Refused,
    /// This is in the journal already.
    UnknownUsage,
}

impl Recovery {
    pub fn name(self) -> &'static str {
        match self {
            Self::Bare => "recover",
            Self::FromSurvivor => "recover from-survivor",
            Self::FromSalvage => "recover from-salvage",
            Self::FromSnapshot => "recover from-snapshot",
        }
    }
}

impl Accepted {
    /// The source that the bare command has chosen, and null for the others.
    pub fn best_source(&self) -> serde_json::Value {
        let json = self.answer.json();
        let mut sources = json["sources"].as_array().into_iter().flatten();
        sources.find(|source| source["best"] == true).cloned().unwrap_or_default()
    }

    /// Whether etcd is started on the member's data as it is.
    pub fn starts_member(&self) -> bool {
        self.request.command == Recovery::FromSurvivor || self.best_source()["kind"] == "Member"
    }
}

impl Request {
    pub fn new(command: Recovery, member: usize, others: Others) -> Self {
        let (consent, left_out) = Default::default();
        Self { command, member, others, consent, backup: 0, to: None, left_out }
    }

    /// Sends this request, and then the steps that the refusals name, until one is accepted.
    pub fn pursue(&self, world: &World<'_>, run: Run) -> Result<Accepted, DeadEnd> {
        let mut tried = Vec::new();
        let mut transcript = String::new();
        let mut queue = VecDeque::from([self.clone()]);
        while let Some(request) = queue.pop_front() {
            if tried.contains(&request) {
                continue;
            }
            let sent = request.send(world, run);
            transcript = world.journal.prepend(&transcript);
            match sent {
                Ok(accepted) => return Ok(accepted),
                Err(refusal) if refusal.code == Some(USAGE) => return Err(DeadEnd::UnknownUsage),
                Err(refusal) => queue.extend(request.named_steps(world, &refusal)),
            }
            tried.push(request);
        }
        Err(DeadEnd::Refused)
    }

    fn send(&self, world: &World<'_>, run: Run) -> Result<Accepted, Answer> {
        let node = &world.members[self.member];
        let mut args = self.args(world);
        args.extend((run == Run::Dry).then(|| "--dry-run".into()));
        let keeper = (run == Run::WithKeeper).then(|| node.start_keeper(world.sandbox));
        let answer = world.ask(self.command.name(), &args);
        let served = (keeper.is_some() && answer.is_success()).then(|| node.connect().keyspace());
        if let Some(keeper) = keeper {
            keeper.terminate();
        }
        if !answer.is_success() {
            return Err(answer);
        }
        Ok(Accepted { request: self.clone(), answer, served })
    }

    fn args(&self, world: &World<'_>) -> Vec<String> {
        let node = &world.members[self.member];
        let mut args = node.target_flags();
        args.extend(self.consent.iter().map(ToString::to_string));
        if self.command == Recovery::Bare {
            args.extend(["--yes".into(), "--output=json".into()]);
            args.push(format!("--static-pod-path={}/manifests", text(&node.root)));
        } else {
            args.extend(world.gone_flags(node));
        }
        let reads_backups = matches!(self.command, Recovery::Bare | Recovery::FromSalvage);
        if reads_backups && world.storage == Storage::Bucket {
            let addresses = world.backups().into_iter().map(|backup| &backup.address);
            let readable = addresses.filter(|address| !self.left_out.contains(*address));
            args.extend(readable.map(|address| format!("--backup={address}")));
        }
        if self.command == Recovery::FromSnapshot {
            args.push(world.backups()[self.backup].address.clone());
            args.extend(self.to.iter().flat_map(Step::flags));
        } else if self.others == Others::Inspected {
            let all = world.members.iter().chain(&world.former_members);
            let others = all.filter(|other| other.name != node.name);
            args.extend(others.map(|other| format!("--report={}", text(&report_file(other)))));
        }
        args
    }

    /// The steps that a refusal names. A flag for the same command is taken before any other.
    fn named_steps(&self, world: &World<'_>, refusal: &Answer) -> Vec<Self> {
        let json = refusal.json();
        let error = json["error"].as_str().unwrap_or(&refusal.stderr);
        let mut amended = self.clone();
        amended
            .consent
            .extend([MAY_LOSE_WRITES, ACCEPT_PARTIAL].iter().filter(|flag| error.contains(**flag)));
        if self.command == Recovery::FromSnapshot {
            amended.to =
                Step::named_by(refusal, world, world.backups()[self.backup]).or(amended.to);
        }
        let unreadable = error.split_once("--backup ").filter(|_| error.contains("leave it out"));
        amended
            .left_out
            .extend(unreadable.and_then(|(_, rest)| Some(rest.split(' ').next()?.into())));
        if amended != *self {
            return vec![amended];
        }

        let mut steps = Vec::new();
        for (member, node) in world.members.iter().enumerate() {
            if self.others == Others::Inspected && error.contains(&format!(" {}", node.name)) {
                steps.push(Self::new(self.command, member, self.others));
            }
        }
        for command in Recovery::VARIANTS.iter().copied() {
            let phrase = command.name().strip_prefix("recover ").unwrap_or("recover`");
            let step = Self::new(command, self.member, self.others);
            if error.contains(phrase) {
                let choices =
                    if command == Recovery::FromSnapshot { world.backups().len() } else { 1 };
                steps.extend((0..choices).map(|backup| Self { backup, ..step.clone() }));
            }
        }
        steps
    }
}

/// Where the output of `recover inspect` on a node is kept.
pub fn report_file(node: &Node) -> PathBuf {
    node.root.join("report.json")
}
