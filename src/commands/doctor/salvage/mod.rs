//! Brings back the only member of a kubeadm cluster, from its damaged data to an API that serves.
//!
//! 1. Check what can refuse (`checks`). If etcd still serves, salvage a copy, and get `consent`.
//! 2. Stop the control-plane `pods`.
//! 3. Build the new `data` in a work directory, and archive the old. If this or the previous step
//!    fails, the data is unchanged, and what served is started again.
//! 4. Move the new data into place, start etcd, `record` the repair, and start the other pods.
//!
//! Each change is a rename, and the `journal` records the names, so it can be interrupted anywhere.

mod checks;
mod consent;
mod data;
mod error;
mod journal;
mod pods;
mod record;

use etcd_operator_etcd::restore::REVISION_BUMP;
use etcd_operator_etcd::wal;
use etcd_operator_plan::diagnosis::{Fault, Node};
use etcd_operator_types::links::AMBIGUOUS_BACKUP;

use self::consent::Consents;
pub use self::consent::Console;
use self::data::DataDir;
pub use self::error::{Cause, SalvageError};
use self::journal::{Attempt, Journal, Served, Service};
use self::pods::Pods;
use crate::access::Access;
use crate::local::{CONTROL_PLANE, Machine};

const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// One run of the command.
struct Run<'a> {
    machine: &'a Machine,
    node: &'a Node,
    console: &'a dyn Console,
    pods: Pods<'a>,
    journal: Journal,
    data: DataDir,
}

pub(crate) async fn run(
    machine: &Machine,
    access: &Access,
    node: &Node,
    console: &dyn Console,
) -> Result<(), SalvageError> {
    let run = Run {
        machine,
        node,
        console,
        pods: Pods { machine, access },
        journal: Journal::of(machine),
        data: DataDir::of(machine, node),
    };
    let _repair_lock = run.data.lock_out_other_repairs().map_err(SalvageError::Refused)?;
    // Salvage only data that is damaged now. After an interrupted run, the administrator may have
    // put intact data there.
    let is_damaged = node.faults.iter().any(|fault| matches!(fault, Fault::Damaged(_)));
    let mut archive = run.archive_of_interrupted_run();
    if archive.is_none() && is_damaged {
        match run.build_and_archive().await {
            Ok(name) => archive = Some(name),
            Err(cause) => return Err(run.roll_back(cause).await),
        }
    }
    if let Some(archive) = &archive {
        run.install(archive).await.map_err(SalvageError::Unfinished)?;
    }
    run.start(archive.as_deref()).await.map_err(SalvageError::Unfinished)
}

impl Run<'_> {
    /// The name of the old data, if it was archived and etcd has not been started since.
    fn archive_of_interrupted_run(&self) -> Option<String> {
        self.journal.archive().filter(|name| self.pods.is_stopped("etcd") && self.data.has(name))
    }

    /// What served before this run or an interrupted one stopped it.
    fn served_before_stop(&self) -> Option<Served> {
        let served = self.journal.attempt()?.served?;
        served.pods.iter().any(|pod| self.pods.is_stopped(pod)).then_some(served)
    }

    /// Steps 1 to 3. Returns the name of the archived data.
    async fn build_and_archive(&self) -> Result<String, Cause> {
        self.remove_work_dir();
        checks::before_stop(self.machine, self.node, &self.data)?;
        let mut attempt = Attempt::new(self.served_before_stop());
        self.journal.write_attempt(&attempt)?;
        let mut consents = Consents::new(self.console);
        if self.node.may_serve {
            self.rehearse(&attempt, &mut consents).await?;
            // Check again, because the administrator may have taken long to answer.
            checks::before_stop(self.machine, self.node, &self.data)?;
            if attempt.served.is_none() {
                attempt.served = Some(self.pods.what_serves().await);
                self.journal.write_attempt(&attempt)?;
            }
        }
        let archive = self.journal.new_archive()?;

        self.console.say("Stopping etcd and the other control-plane pods");
        self.pods.remove_manifests()?;
        self.pods.stop_processes("etcd").await?;
        // Held until the data is archived, so that an etcd that starts late cannot write to it.
        let _database_lock = self.data.input().lock()?;
        self.build(&attempt, &mut consents)?;
        // End any etcd that has started meanwhile. It waits for the lock with the old file open.
        self.pods.stop_processes("etcd").await?;
        self.data.archive_as(&archive)?;
        Ok(archive)
    }

    /// Finds out what a salvage gives while etcd keeps serving, because it may never start on its
    /// damaged data again. The result is discarded, since clients continue to write.
    async fn rehearse(&self, attempt: &Attempt, consents: &mut Consents<'_>) -> Result<(), Cause> {
        self.console.say("Trying the salvage on a copy, while etcd keeps running");
        let work = self.data.work_dir(attempt);
        work.create()?;
        let copy = work.copy(&self.data.input(), self.pods.etcd_client().await).await?;
        let report = work.salvage(&copy)?;
        work.remove();
        self.console.say(&format!("The result would be {report}"));
        consents.require(&report)
    }

    /// Creates the new directory `member` in the work directory.
    fn build(&self, attempt: &Attempt, consents: &mut Consents<'_>) -> Result<(), Cause> {
        let work = self.data.work_dir(attempt);
        work.create()?;
        self.console.say(&format!("Salvaging {}", self.data.shown));
        let report = work.salvage(&self.data.input())?;
        self.console.say(&format!("The result is {report}"));
        consents.require(&report)?;
        if report.complete {
            self.journal.clear_partial()?;
        } else {
            self.journal.mark_partial()?;
        }
        let cluster = work.restore(report.revision, self.node, &self.data)?;
        self.journal.write_new_cluster(cluster)?;
        self.console.say(&format!("Restored it at revision {}", report.revision + REVISION_BUMP));
        Ok(())
    }

    /// Undoes steps 1 to 3, and says in which state that leaves the node. An etcd that did not serve
    /// stays stopped.
    async fn roll_back(&self, cause: Cause) -> SalvageError {
        // If the old data is archived, only the sync after that rename has failed. Start no pod
        // then, because etcd would start without any data.
        if self.archive_of_interrupted_run().is_some() {
            return SalvageError::Unfinished(cause);
        }
        self.remove_work_dir();
        let error = match self.served_before_stop() {
            Some(served) => match self.serve_again(&served, &cause).await {
                Ok(()) => SalvageError::ServesAgain(cause),
                Err(restart) => SalvageError::NotServingAgain { cause, restart: Box::new(restart) },
            },
            None if self.pods.is_stopped("etcd") => SalvageError::StaysStopped(cause),
            None => SalvageError::Refused(cause),
        };
        if self.machine.stopped_pods().is_empty() {
            self.journal.remove();
        }
        error
    }

    async fn serve_again(&self, served: &Served, cause: &Cause) -> Result<(), Cause> {
        self.console.say(&format!("Starting the control-plane pods again, because: {cause}"));
        for pod in &served.pods {
            self.pods.restore_manifest(pod)?;
        }
        self.pods.until_serving(served.service).await
    }

    /// Moves the new data into place, and ends the pods whose caches may hold what it lacks.
    async fn install(&self, archive: &str) -> Result<(), Cause> {
        self.data.install(self.journal.attempt().as_ref())?;
        self.console.say(&format!("The damaged data is kept in {}/{archive}", self.data.shown));
        for pod in CONTROL_PLANE.into_iter().filter(|pod| self.pods.has_saved_manifest(pod)) {
            self.pods.stop_processes(pod).await?;
        }
        Ok(())
    }

    /// `archive` is the name of the old data, if this run has replaced that.
    async fn start(&self, archive: Option<&str>) -> Result<(), Cause> {
        self.remove_work_dir();
        self.journal.clear_attempt()?;
        checks::kubelet(self.machine)?;
        self.console.say("Starting the control-plane pods");
        // The other pods stay stopped until the record is written, so the next run sees an interruption.
        self.pods.restore_manifest("etcd")?;
        self.pods.until_serving(Service::Etcd).await?;
        if let Some(archive) = archive.map(str::to_owned).or_else(|| self.unrecorded_archive()) {
            self.record(&archive).await?;
        }
        let is_partial = self.journal.is_partial();
        for pod in CONTROL_PLANE {
            if !(is_partial && pod == CONTROLLER_MANAGER) {
                self.pods.restore_manifest(pod)?;
            }
        }
        let service = self.pods.expected_service()?;
        self.pods.until_serving(service).await?;
        self.console.say(&format!("{service} serves."));
        if self.pods.is_stopped(CONTROLLER_MANAGER) {
            self.journal.clear_partial()?;
            self.console.say(
                "kube-controller-manager stays stopped, because it deletes the objects whose owner or \
                 claim is lost. Check the keys that are in doubt with kubectl, and then run this \
                 command again with --fix to start it.",
            );
        } else {
            self.journal.remove();
        }
        Ok(())
    }

    /// The name of the old data, if an interrupted run has started etcd, and that still has the run's data.
    fn unrecorded_archive(&self) -> Option<String> {
        let cluster = wal::owner(&self.data.input().wal_dir).ok()?.cluster;
        self.journal.archive().filter(|_| self.journal.is_new_cluster(cluster))
    }

    /// A record that fails only raises a question later, which must not keep the API down.
    async fn record(&self, archive: &str) -> Result<(), Cause> {
        let old_log = self.data.path.join(archive).join("wal");
        if let Err(why) = record::write(&self.pods, &old_log).await {
            self.console.say(&format!(
                "The repair could not be recorded in etcd: {why}. So your next backup will not \
                 replace the earlier ones until you follow {AMBIGUOUS_BACKUP}"
            ));
        }
        Ok(self.journal.clear_new_cluster()?)
    }

    /// Removes only the work directory that the journal names, and so never a user's directory.
    fn remove_work_dir(&self) {
        if let Some(attempt) = self.journal.attempt() {
            self.data.work_dir(&attempt).remove();
        }
    }
}
