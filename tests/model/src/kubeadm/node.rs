//! One node of a kubeadm cluster, and the programs that act on it.

use etcd_operator_keeper::kubeadm_table::{
    Action, Data, Facts, KeeperRole, ManifestFact, Request, decide,
};
use etcd_operator_types::MemberId;

/// `etcd.yaml`, with the version that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Manifest {
    Absent,
    Stock(u8),
    StandIn(u8),
}

/// Whose etcd has the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Runner {
    Nobody,
    Kubeadm,
    Keeper,
}

/// A program that acts on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// It starts kubeadm's pod.
    Kubelet,
    /// It follows its table.
    Keeper,
    /// It writes files, and stops kubeadm's etcd.
    Agent,
    /// It goes on with an upgrade, a reset or a join.
    Kubeadm,
}

impl Program {
    pub(super) const ALL: [Self; 4] = [Self::Kubelet, Self::Keeper, Self::Agent, Self::Kubeadm];
}

/// What a program knows about the rest of the cluster.
#[derive(Clone, Copy)]
pub(super) struct Surroundings {
    pub(super) has_api: bool,
    /// Whether the other members are a quorum, or the pause was accepted.
    pub(super) may_stop: bool,
    pub(super) uninstall: bool,
    pub(super) version: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct Node {
    pub(super) id: MemberId,
    pub(super) is_listed: bool,
    pub(super) has_data: bool,
    pub(super) manifest: Manifest,
    pub(super) runner: Runner,
    /// The member ID in its EtcdMember.
    pub(super) seat: Option<MemberId>,
    pub(super) request: Request,
    /// The version of the keeper's pod, if that is installed.
    pub(super) pod: Option<u8>,
    pub(super) holds: bool,
    pub(super) was_stopped_by_us: bool,
    /// Its relay cannot serve its API server, which no check finds.
    pub(super) has_faulty_relay: bool,
    is_on_trial: bool,
    /// A takeover has failed, and the administrator has not asked for another.
    pub(super) has_failed: bool,
}

impl Node {
    pub(super) fn new(index: usize) -> Self {
        Self {
            id: MemberId(index as u64 + 1),
            is_listed: true,
            has_data: true,
            manifest: Manifest::Stock(0),
            runner: Runner::Kubeadm,
            seat: None,
            request: Request::None,
            pod: None,
            holds: false,
            was_stopped_by_us: false,
            has_faulty_relay: false,
            is_on_trial: false,
            has_failed: false,
        }
    }

    pub(super) fn serves(&self) -> bool {
        self.is_listed && self.runner != Runner::Nobody
    }

    pub(super) fn version(&self) -> Option<u8> {
        match self.manifest {
            Manifest::Absent => None,
            Manifest::Stock(version) | Manifest::StandIn(version) => Some(version),
        }
    }

    pub(super) fn is_done_by_kubeadm(&self, version: u8) -> bool {
        self.is_listed && self.version() == Some(version)
    }

    pub(super) fn unseat(&mut self) {
        (self.seat, self.request) = (None, Request::None);
    }

    pub(super) fn request_adoption(&mut self) {
        self.request = Request::Adopt;
    }

    pub(super) fn request_release(&mut self) {
        self.request = Request::Release;
    }

    pub(super) fn cut_power(&mut self) {
        (self.runner, self.holds, self.was_stopped_by_us) = (Runner::Nobody, false, false);
        self.is_on_trial = false;
    }

    pub(super) fn stall(&mut self) {
        if self.holds && self.runner != Runner::Keeper {
            self.keeper(KeeperRole::Failed);
        }
    }

    /// The first phase of `kubeadm reset`. The kubelet still runs.
    pub(super) fn reset(&mut self) {
        (self.is_listed, self.has_data, self.runner) = (false, false, Runner::Nobody);
    }

    pub(super) fn step(&mut self, program: Program, around: Surroundings) {
        match program {
            Program::Kubelet => self.kubelet(),
            Program::Keeper if self.is_on_trial && self.runner == Runner::Keeper => {
                if self.has_faulty_relay {
                    self.keeper(KeeperRole::Failed);
                } else {
                    self.is_on_trial = false;
                }
            }
            Program::Keeper => {
                self.keeper(if self.holds { KeeperRole::Running } else { KeeperRole::Idle })
            }
            Program::Agent => self.agent(around),
            Program::Kubeadm => self.kubeadm(around),
        }
        self.was_stopped_by_us &= self.runner == Runner::Nobody;
    }

    fn kubelet(&mut self) {
        // The relay has the port while the keeper holds the member. A pod that kubeadm itself has
        // left on an empty directory is not the operator's doing.
        let may_start =
            matches!(self.manifest, Manifest::Stock(_)) && !self.holds && self.is_listed;
        if may_start && self.runner == Runner::Nobody {
            self.runner = Runner::Kubeadm;
        }
    }

    fn keeper(&mut self, role: KeeperRole) {
        if self.pod.is_none() {
            return;
        }
        let manifest = match self.manifest {
            Manifest::Absent => ManifestFact::BrieflyAbsent,
            Manifest::Stock(_) => ManifestFact::Original,
            Manifest::StandIn(_) => ManifestFact::StandIn,
        };
        let data = if self.has_data { Data::Own } else { Data::Other };
        let action = decide(&Facts { manifest, role, request: self.request, data });
        self.is_on_trial |= action == Action::TakeOver;
        match action {
            Action::Stop => {}
            Action::Run | Action::TakeOver => {
                self.holds = true;
                if self.request == Request::Adopt {
                    self.request = Request::None;
                }
                if self.runner == Runner::Nobody && self.has_data {
                    self.runner = Runner::Keeper;
                }
            }
            Action::LeaveToKubeadm | Action::Release => {
                (self.holds, self.is_on_trial, self.request) = (false, false, Request::None);
                self.has_failed |= role == KeeperRole::Failed;
                self.stop(Runner::Keeper);
            }
        }
    }

    fn agent(&mut self, around: Surroundings) {
        let is_seated = self.seat == Some(self.id) && self.has_data;
        match self.manifest {
            Manifest::Stock(_) if !self.holds && around.uninstall => self.pod = None,
            Manifest::Stock(version) if !self.holds && is_seated => self.pod = Some(version),
            Manifest::Stock(_)
                if self.holds && self.runner == Runner::Kubeadm && around.may_stop =>
            {
                self.stop(Runner::Kubeadm);
            }
            Manifest::Stock(version)
                if self.runner == Runner::Keeper
                    && !self.is_on_trial
                    && self.request != Request::Release =>
            {
                self.manifest = Manifest::StandIn(version);
            }
            Manifest::StandIn(version)
                if self.request == Request::Release && is_seated && around.may_stop =>
            {
                self.manifest = Manifest::Stock(version);
            }
            Manifest::Absent | Manifest::Stock(_) | Manifest::StandIn(_) => {}
        }
    }

    fn kubeadm(&mut self, around: Surroundings) {
        match (self.is_listed, self.version()) {
            // The rest of the reset stops all containers and removes all manifests.
            (false, Some(_)) => {
                (self.manifest, self.pod, self.holds) = (Manifest::Absent, None, false);
                (self.is_on_trial, self.has_failed) = (false, false);
            }
            (false, None) if around.has_api => {
                (self.id, self.request) = (MemberId(self.id.0 + 16), Request::None);
                (self.is_listed, self.has_data) = (true, true);
                self.manifest = Manifest::Stock(around.version);
            }
            // An upgrade moves the manifest away, and then moves the new one in.
            (true, Some(version)) if version < around.version && around.may_stop => {
                self.manifest = Manifest::Absent;
                if self.runner == Runner::Kubeadm {
                    self.runner = Runner::Nobody;
                }
            }
            (true, None) => self.manifest = Manifest::Stock(around.version),
            (false, None) | (true, Some(_)) => {}
        }
    }

    fn stop(&mut self, runner: Runner) {
        if self.runner == runner {
            (self.runner, self.was_stopped_by_us) = (Runner::Nobody, true);
        }
    }
}
