//! `etcd-operator rebuild`: brings a cluster back on a blank machine, from its backup alone (see
//! `docs/design/recovery.md`).
//!
//! | Step | Modules |
//! |---|---|
//! | Read the backup | `source`, `keys`, and `objects` with `stored` |
//! | Check and plan, which changes nothing | `machine`, `old_machines`, `buckets`, and `kubeadm`, or `boot` with `etcd_ca` |
//! | Write the keys and etcd's data | `etcd_data`, `backoff`, `journal` |
//! | Start an adopted cluster | `kubeadm` |

mod args;
mod backoff;
mod boot;
mod buckets;
mod error;
mod etcd_ca;
mod etcd_data;
mod journal;
mod keys;
mod kubeadm;
mod machine;
mod objects;
mod old_machines;
mod plan;
mod source;
mod stored;

use std::process::ExitCode;

use etcd_operator_backup::keys::{Bundle, Unsaved};
use etcd_operator_command::interrupt::interrupted;
use etcd_operator_command::mode::Mode;
use etcd_operator_command::output::{Output, ask, say};
use etcd_operator_command::runtime::{self, IN_DOUBT};
use etcd_operator_plan::sources::{Choice, Consent};
use etcd_operator_types::json::text;

pub use self::args::RebuildArgs;
pub use self::boot::PreparedBoot;
use self::buckets::Buckets;
use self::error::{RebuildError, Result, failed, refuse};
use self::journal::Journal;
use self::kubeadm::{NewNode, Step};
use self::machine::Machine;
use self::objects::Objects;
use self::plan::{Outcome, Plan, Report};
use self::source::Unpacked;

/// The steps that both kinds of clusters have: the keys, and the data.
const WRITING_STEPS: usize = 2;
const KEEP_OFF: &str = "Keep the old machines of the control plane off, and wipe their disks before \
    they return: a majority of them would bring the old cluster back";
const KEEP_ISOLATED: &str = "Keep this machine isolated, and wipe it after the rehearsal: the copy has \
    all of the cluster's credentials and controllers";

/// All that the checks have found.
struct Checked {
    data: Unpacked,
    keys: Bundle,
    plan: Plan,
    node: Option<NewNode>,
}

/// Runs `rebuild`.
pub fn main(args: &RebuildArgs) -> ExitCode {
    runtime::command("etcd-operator rebuild", async {
        let report = tokio::select! {
            biased;
            () = interrupted() => Err(RebuildError::Interrupted),
            report = Box::pin(rebuild(args)) => report,
        }?;
        print_report(args, &report).map(|()| if report.doubts.is_empty() { 0 } else { IN_DOUBT })
    })
}

async fn rebuild(args: &RebuildArgs) -> Result<Report> {
    let refusal = RebuildError::before_changes;
    let machine = Machine::lock(&args.root, args.console()).await.map_err(refusal)?;
    let journal = match Journal::read(&args.root).map_err(refusal)? {
        Some(journal) => {
            journal.check_same(args)?;
            let moment = journal.report.moment();
            args.console().say(format!("An earlier run has already written {moment}; that stays."));
            if args.dry_run {
                return Ok(Report { outcome: Outcome::DryRun, ..journal.report });
            }
            journal
        }
        None => {
            let checked = check(args, &machine).await.map_err(refusal)?;
            print_plan(args, &checked);
            if args.dry_run {
                return Ok(Report { outcome: Outcome::DryRun, ..checked.plan.report });
            }
            obtain_consent(args, &checked.data.choice).await?;
            if !args.rehearse
                && let Some(place) = &checked.data.place
            {
                place.check_recording_has_ended().await.map_err(refusal)?;
            }
            write(args, &machine, checked)?
        }
    };
    start(args, &machine, journal).await
}

async fn check(args: &RebuildArgs, machine: &Machine) -> Result<Checked> {
    machine.check_blank()?;
    args.console().say(format!("Reading {}", args.source));
    let work_dir = machine.work_dir();
    let mut data = source::unpack(args, &work_dir).await?;
    let mut keys = keys::find(args, &mut data, &work_dir).await?;

    let objects = Objects::new(&data.snapshot, &keys);
    let datastore = objects.datastore(data.cluster_uid())?;
    let standalone = lost_standalone_clusters(&objects)?;
    let buckets = Buckets::find(args, &objects)?;
    let (mut plan, node) = match &datastore {
        Some(pivoted) if Mode::of_object(&pivoted.object).needs_pivot => {
            (boot::plan(args, machine, &data, &mut keys, pivoted, &buckets)?, None)
        }
        adopted => {
            let (plan, node) =
                kubeadm::plan(args, machine, &data, &mut keys, adopted.as_ref(), &buckets).await?;
            (plan, Some(node))
        }
    };
    plan.actions.extend(buckets.actions());
    plan.report.warnings.extend(standalone);
    note_what_is_lacking(args, &data, &keys, &mut plan.report);
    if !args.rehearse {
        plan.report.next_steps.extend(buckets.next_steps());
    }
    plan.report.next_steps.push(precaution(args).to_owned());

    machine.check_no_data(&plan.member.data_dir)?;
    machine.check_no_other_keys(&keys)?;
    machine.check_space(&data.snapshot, &plan.member.data_dir)?;
    if let Some(alive) = old_machines::find_alive(&data.snapshot, &plan.old_api).await? {
        let remedy = if args.rehearse {
            "The copy would have its credentials, so rehearse on a network that does not reach it"
        } else {
            "A machine that is left may have newer data than the backup, so run `etcd-operator \
             recover` there. Otherwise switch it off"
        };
        if !args.dry_run {
            return refuse(format!("{alive}. {remedy}"));
        }
        plan.report.warnings.push(format!("{alive}. Without --dry-run, that stops the rebuild"));
    }
    Ok(Checked { data, keys, plan, node })
}

/// Sorts what the backup lacks into doubts, and facts that no backup could change.
fn note_what_is_lacking(args: &RebuildArgs, data: &Unpacked, keys: &Bundle, report: &mut Report) {
    for unsaved in &keys.unsaved {
        match unsaved {
            Unsaved::Missing { .. } | Unsaved::TooLarge { .. } => &mut report.doubts,
            Unsaved::Kms { .. } | Unsaved::CaKey { .. } | Unsaved::ExternalSigner => {
                &mut report.warnings
            }
        }
        .push(unsaved.to_string());
    }
    // A real run asks for consent, or refuses.
    if args.dry_run && !args.may_lose_writes {
        let way_on = |why| format!("{why}. To go without that part, add --may-lose-writes");
        report.doubts.extend(data.damage.iter().map(way_on));
    } else {
        report.warnings.extend(data.damage.clone());
    }
}

fn lost_standalone_clusters(objects: &Objects<'_>) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for cluster in objects.custom("etcdclusters")?.values() {
        if !Mode::of_object(cluster).is_datastore {
            let name = text(cluster, "/metadata/name");
            warnings.push(format!("the data of EtcdCluster {name} is not in this backup"));
        }
    }
    Ok(warnings)
}

fn print_plan(args: &RebuildArgs, Checked { data, keys, plan, .. }: &Checked) {
    let console = args.console();
    // Anyone who can write to the bucket can encrypt an archive, so each path is shown.
    let paths = keys.files.iter().map(|file| format!("\n       {}", file.path.display()));
    let mut actions = vec![
        format!("Write the cluster's keys and settings:{}", String::from_iter(paths)),
        format!("Write {} to {}", plan.report.moment(), plan.member.data_dir.display()),
    ];
    actions.extend(plan.actions.iter().cloned());
    console.list("Plan:", &actions);
    let losses = data.choice.losses.iter().map(ToString::to_string);
    for warning in plan.report.warnings.iter().cloned().chain(losses) {
        console.say(format!("Note: {warning}"));
    }
    console.list("In doubt:", &plan.report.doubts);
    console.say(format!("{}.", precaution(args)));
}

/// What the administrator must see to, because no check can.
fn precaution(args: &RebuildArgs) -> &'static str {
    if args.rehearse { KEEP_ISOLATED } else { KEEP_OFF }
}

async fn obtain_consent(args: &RebuildArgs, choice: &Choice) -> Result<()> {
    let mut given = Vec::from_iter(args.may_lose_writes.then_some(Consent::MayLoseWrites));
    if args.yes {
        given.push(Consent::Yes);
    } else {
        if !ask("Rebuild the cluster on this machine?".into()).await {
            return refuse("not confirmed; answer yes, or add --yes");
        }
        given.push(Consent::Answer);
    }
    if choice.without_consent(&given).is_empty() {
        return Ok(());
    }
    refuse("the newest part of the backup cannot be read; to go without it, add --may-lose-writes")
}

fn write(args: &RebuildArgs, machine: &Machine, checked: Checked) -> Result<Journal> {
    let Checked { data, keys, plan, node } = checked;
    let journal = Journal {
        arguments: args.binding(),
        data_dir: plan.member.data_dir.clone(),
        cluster_id: plan.member.owner.cluster.to_string(),
        node,
        done: Vec::new(),
        report: plan.report,
    };
    announce(args, &journal, 1, "Writing the keys");
    machine.write_keys(&keys)?;
    announce(args, &journal, 2, "Writing etcd's data");
    plan.member.stage(machine, &data.snapshot)?;
    journal.write(machine)?;
    plan.member.commit(machine)?;
    Ok(journal)
}

/// Takes the steps that the journal does not have yet. Each can be repeated.
async fn start(args: &RebuildArgs, machine: &Machine, mut journal: Journal) -> Result<Report> {
    let Some(node) = journal.node.clone() else { return Ok(journal.report) };
    for (index, step) in Step::ALL.into_iter().enumerate() {
        if !journal.done.contains(&step) {
            announce(args, &journal, WRITING_STEPS + index + 1, step.title());
            step.take(args, machine, &node, &mut journal.report).await?;
            journal.done.push(step);
            journal.write(machine)?;
        }
    }
    Ok(journal.report)
}

fn announce(args: &RebuildArgs, journal: &Journal, number: usize, title: &str) {
    let total = WRITING_STEPS + journal.node.as_ref().map_or(0, |_| Step::ALL.len());
    args.console().say(format!("[{number}/{total}] {title}"));
}

fn print_report(args: &RebuildArgs, report: &Report) -> Result<()> {
    let console = args.console();
    let moment = report.moment();
    match report.outcome {
        Outcome::DryRun => console.say("This was a dry run; nothing was changed."),
        Outcome::Prepared => {
            console.list(&format!("Prepared boot etcd with {moment}. Next:"), &report.next_steps);
        }
        Outcome::Rebuilt => {
            console.list(&format!("Rebuilt the cluster from {moment}. Next:"), &report.next_steps);
        }
    }
    if !matches!(report.outcome, Outcome::DryRun) {
        console.list("In doubt:", &report.doubts);
    }
    if args.format.output == Output::Json {
        say!("{}", serde_json::to_string_pretty(report).map_err(failed)?);
    }
    Ok(())
}
