//! What the keeper knows about kubeadm's manifest, and whether it runs the member itself.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use etcd_operator_etcd::wal::DataDir;
use etcd_operator_node::contract::{Order, Paths, State};
use etcd_operator_node::files::{Stamp, stamp};
use etcd_operator_node::host::has_address;
use etcd_operator_node::kubeadm::{Arguments, HeldFlag, Listeners, Manifest};
use etcd_operator_node::relay::Status;
use etcd_operator_node::render::{PeerUrlDiffers, Start};
use etcd_operator_node::{disk, identity};
use etcd_operator_types::{EtcdVersion, KeeperReason};

use super::data_dir::DataDirWatch;
use super::member_dir::MemberDirWatch;
use super::table::{Data, Facts, KeeperRole, ManifestFact, Request};
use super::trial::Trial;
use crate::args::KubeadmArgs;
use crate::clock::instant;
use crate::poller::Poller;
use crate::process::readiness::ReadinessWatch;

/// How long `etcd.yaml` may be missing before etcd is stopped.
const ABSENT_AFTER: Duration = Duration::from_secs(5);
/// How often the relay's status is fetched during a trial.
const RELAY_POLL: Duration = Duration::from_millis(250);

/// The keeper's view of a kubeadm node.
pub struct Kubeadm {
    pub(super) args: KubeadmArgs,
    pub(super) held: HeldFlag,
    /// See [`crate::clock::Timing::stall`].
    stall: Duration,
    stamp: Stamp,
    /// The last content of `etcd.yaml` that could be read. `None` if the file is missing.
    manifest: Option<Manifest>,
    /// Why the file cannot be read now.
    pub(super) error: Option<String>,
    absent_since: Option<Instant>,
    pub(super) data_dir: DataDirWatch,
    pub(super) member_dir: MemberDirWatch,
    /// Since when the keeper has failed to run a member that kubeadm's pod might run.
    pub(super) failing_since: Option<Instant>,
    /// Whether the file has been missing, which stops etcd. An administrator may have mounted
    /// another disk in that time.
    pub(super) was_stopped: bool,
    /// Follows the readiness of kubeadm's etcd while that runs the member.
    pub(super) readiness: Option<ReadinessWatch>,
    /// The takeover that has not been verified yet.
    pub(super) trial: Option<Trial>,
    pub(super) relay: Poller<Option<Status>>,
    /// The flags that the image's etcd has accepted in a rehearsal.
    pub(super) accepted_flags: Vec<String>,
}

impl Kubeadm {
    pub fn new(args: KubeadmArgs, paths: &Paths, stall: Duration) -> Self {
        Self {
            held: HeldFlag::new(&args.held, &paths.dir),
            args,
            stall,
            stamp: None,
            manifest: None,
            error: None,
            data_dir: DataDirWatch::new(&paths.data),
            member_dir: MemberDirWatch::new(&paths.data),
            absent_since: None,
            failing_since: None,
            was_stopped: false,
            readiness: None,
            trial: None,
            relay: Poller::new(RELAY_POLL),
            accepted_flags: Vec::new(),
        }
    }

    /// The directories of the manifest and of the relay's flag.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        [&self.args.manifest, &self.args.held].into_iter().filter_map(|file| file.parent())
    }

    pub fn has_manifest_changed(&self) -> bool {
        stamp(&self.args.manifest) != self.stamp
    }

    pub fn manifest(&mut self) -> ManifestFact {
        if self.has_manifest_changed() || self.error.is_some() {
            self.read();
        }
        if self.manifest.is_some() {
            self.absent_since = None;
            return if self.has_stand_in() {
                ManifestFact::StandIn
            } else {
                ManifestFact::Original
            };
        }
        let is_brief = self.absent_since.get_or_insert_with(instant).elapsed() < ABSENT_AFTER;
        if is_brief { ManifestFact::BrieflyAbsent } else { ManifestFact::Absent }
    }

    /// Keeps the last content if the file is unreadable, because a failing disk or a typo says
    /// nothing about who should run the member.
    fn read(&mut self) {
        self.stamp = stamp(&self.args.manifest);
        match Manifest::read(&self.args.manifest) {
            Ok(manifest) => (self.manifest, self.error) = (manifest, None),
            Err(error) => {
                if self.error.replace(format!("it cannot be read: {error}")).is_none() {
                    tracing::error!(%error, "cannot read etcd.yaml");
                }
            }
        }
    }

    /// Whether an administrator has removed the file to stop etcd. An unreadable file with no
    /// earlier content also counts as absent, but must not stop etcd.
    pub(super) fn is_removed(&self, manifest: ManifestFact) -> bool {
        manifest == ManifestFact::Absent && self.error.is_none()
    }

    /// Why the next cold start would use other data, and lose the writes that etcd accepts now.
    pub(super) fn data_mismatch(&self, paths: &Paths, etcd_pid: u32) -> Option<KeeperReason> {
        if self.names_other_data(paths) {
            return Some(KeeperReason::ManifestMismatch);
        }
        if self.data_dir.is_moved() || self.member_dir.is_replaced_under(etcd_pid) {
            tracing::warn!("etcd's data was moved away while it ran");
            return Some(KeeperReason::ForeignData);
        }
        None
    }

    pub fn has_stand_in(&self) -> bool {
        self.manifest.as_ref().is_some_and(Manifest::is_stand_in)
    }

    /// Whether the file names another data directory, as after a restore by hand.
    pub fn names_other_data(&self, paths: &Paths) -> bool {
        self.manifest.as_ref().is_some_and(|file| file.data_dir().as_ref() != Some(&paths.data))
    }

    /// Whether kubeadm's pod would start an empty cluster in the place of this one.
    fn would_bootstrap(&self, paths: &Paths) -> bool {
        let joins =
            |file: &Manifest| file.arguments().get("initial-cluster-state") == Some("existing");
        !disk::has_files(paths, "")
            && !self.names_other_data(paths)
            && !self.manifest.as_ref().is_some_and(joins)
    }

    /// Marks the takeover as failed if an earlier keeper process of this boot exited
    /// during its trial.
    pub fn note_interrupted_trial(&mut self, state: &State) {
        if state.kubeadm.as_ref().is_some_and(|state| state.is_on_trial) && self.is_held(state) {
            self.trial.get_or_insert_with(|| Trial::interrupted(instant()));
        }
    }

    /// Why the takeover has failed its trial, if it has.
    pub fn trial_failure(&self) -> Option<String> {
        self.trial.as_ref()?.failure(instant())
    }

    pub fn facts(&mut self, paths: &Paths, state: &State, order: Option<&Order>) -> Facts {
        let manifest = self.manifest();
        let is_stalled = self.failing_since.is_some_and(|at| at.elapsed() >= self.stall);
        let has_failed =
            (is_stalled || self.trial_failure().is_some()) && !self.would_bootstrap(paths);
        let own = order.and_then(|order| identity::newest(order, state));
        Facts {
            manifest,
            role: match (self.is_held(state), has_failed) {
                (false, _) => KeeperRole::Idle,
                (true, false) => KeeperRole::Running,
                (true, true) => KeeperRole::Failed,
            },
            request: request(paths, order, state),
            data: match disk::classify(paths, "") {
                Ok(DataDir::Intact(owner)) if Some(owner) == own => Data::Own,
                _ if paths.tombstone().is_file() => Data::Tombstone,
                _ => Data::Other,
            },
        }
    }

    /// Whether the keeper has been running the member in this boot. A reboot clears the
    /// flag, and `kubeadm reset` removes the state, so both are needed.
    fn is_held(&self, state: &State) -> bool {
        state.kubeadm.as_ref().is_some_and(|kubeadm| kubeadm.holds) && self.held.is_set()
    }

    /// Tells the relay whether to take the API server's port. After a failed takeover the relay also
    /// closes its connections.
    pub fn mark_held(&self, is_held: bool) -> io::Result<()> {
        let result = if is_held {
            self.held.set()
        } else if self.trial_failure().is_some() {
            self.held.fail()
        } else {
            self.held.clear()
        };
        result.inspect_err(|error| tracing::error!(%error, "cannot signal the relay"))
    }

    /// Restarts the time after which a member that is down is left to kubeadm's pod.
    pub fn reset_stall_timer(&mut self) {
        self.failing_since = None;
    }

    /// Renders etcd's flags, after it has failed to start so many times in a row.
    pub fn flags(
        &self,
        order: &Order,
        version: &EtcdVersion,
        start: &Start<'_>,
        failures: u32,
    ) -> Result<Vec<String>, PeerUrlDiffers> {
        let listeners =
            if order.etcd.is_on_localhost() { Listeners::Loopback } else { Listeners::Public };
        self.arguments(failures).render(order, version, start, listeners, is_in_environment)
    }

    /// The arguments with which etcd starts after so many failures.
    pub(super) fn arguments(&self, failures: u32) -> Arguments {
        self.bindable_arguments(failures, has_address)
            .unwrap_or_else(|| self.args.arguments.clone())
    }

    /// The arguments whose addresses the node has: those that kubeadm's pod last ran with, or else
    /// those in `etcd.yaml`. After every second failure the file's come first, because an
    /// administrator may have corrected them.
    pub fn bindable_arguments(
        &self,
        failures: u32,
        is_local: fn(IpAddr) -> bool,
    ) -> Option<Arguments> {
        // Flags that were written for another image are not tried, because etcd exits on a flag
        // that it does not know.
        let is_usable = |file: &&Manifest| file.image() == self.args.image && file.member().is_ok();
        let mut candidates = vec![self.args.arguments.clone()];
        candidates.extend(self.manifest.as_ref().filter(is_usable).map(Manifest::arguments));
        if failures % 2 == 1 {
            candidates.reverse();
        }
        candidates.retain(|arguments| arguments.listening_ips().all(is_local));
        // Wildcard listeners can be bound at any address, so the advertised one decides.
        let is_at_own_address =
            |arguments: &&Arguments| arguments.peer().is_some_and(|peer| is_local(peer.ip()));
        candidates.iter().find(is_at_own_address).or(candidates.first()).cloned()
    }

    /// The order with the URLs in `etcd.yaml`, at which kubeadm's etcd listens.
    pub(super) fn with_manifest_urls(&self, order: &Order) -> Order {
        let mut order = order.clone();
        if let Some(Ok(member)) = self.manifest.as_ref().map(Manifest::member) {
            order.etcd.peer_url = format!("https://{}", member.peer);
            order.etcd.client_url = format!("https://{}", member.client);
        }
        order
    }
}

pub(super) fn is_in_environment(flag: &str) -> bool {
    std::env::var_os(Arguments::variable(flag)).is_some()
}

pub fn request(paths: &Paths, order: Option<&Order>, state: &State) -> Request {
    match order {
        _ if paths.released_flag().exists() => Request::LocalRelease,
        Some(order) if order.release.as_ref().is_some_and(|it| !state.has_consumed(&it.id)) => {
            Request::Release
        }
        Some(order) if order.adopt.as_ref().is_some_and(|it| !state.has_consumed(&it.id)) => {
            Request::Adopt
        }
        _ => Request::None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn paths(dir: &Path) -> Paths {
        Paths::of(dir.into(), dir.into())
    }

    fn args(dir: &Path) -> KubeadmArgs {
        KubeadmArgs {
            manifest: dir.join("etcd.yaml"),
            held: dir.join("held"),
            image: String::new(),
            arguments: Arguments::default(),
        }
    }

    #[test]
    fn a_keeper_that_died_during_its_trial_has_failed_and_one_that_lost_power_has_not() {
        let dir = tempfile::tempdir().unwrap();
        let (args, mut state) = (args(dir.path()), State::default());
        let open = state.kubeadm.get_or_insert_default();
        (open.holds, open.is_on_trial) = (true, true);
        let mut kubeadm = Kubeadm::new(args.clone(), &paths(dir.path()), Duration::ZERO);
        kubeadm.note_interrupted_trial(&state);
        assert_eq!(kubeadm.trial_failure(), None);

        kubeadm.mark_held(true).unwrap();
        kubeadm.note_interrupted_trial(&state);
        assert!(kubeadm.trial_failure().unwrap().contains("the keeper exited"));
        kubeadm.mark_held(false).unwrap();
        assert!(!args.held.exists() && dir.path().join("held.failed").exists());
    }

    #[test]
    fn only_a_manifest_that_is_known_to_be_missing_stops_etcd() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("etcd.yaml");
        fs::write(&file, include_str!("../../../../tests/fixtures/kubeadm/etcd.yaml")).unwrap();
        let args = args(dir.path());
        let mut kubeadm = Kubeadm::new(args.clone(), &paths(dir.path()), Duration::ZERO);
        assert_eq!(kubeadm.manifest(), ManifestFact::Original);

        fs::write(&file, "spec: [").unwrap();
        assert_eq!(kubeadm.manifest(), ManifestFact::Original);
        // Without an earlier reading, the keeper waits and can say why.
        let mut restarted = Kubeadm::new(args, &paths(dir.path()), Duration::ZERO);
        assert_eq!(restarted.manifest(), ManifestFact::BrieflyAbsent);
        assert!(restarted.error.unwrap().contains("not valid YAML"));

        // A link to itself makes every call fail with another error than ENOENT.
        fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
        assert_eq!(kubeadm.manifest(), ManifestFact::Original);

        fs::remove_file(&file).unwrap();
        assert_eq!(kubeadm.manifest(), ManifestFact::BrieflyAbsent);

        kubeadm.absent_since = instant().checked_sub(ABSENT_AFTER);
        let missing = kubeadm.manifest();
        assert!(kubeadm.is_removed(missing));
        fs::write(&file, "spec: [").unwrap();
        let unreadable = kubeadm.manifest();
        assert!(!kubeadm.is_removed(unreadable));
    }
}
