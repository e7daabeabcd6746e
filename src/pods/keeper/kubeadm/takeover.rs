//! Waits for kubeadm's etcd to stop during a takeover, and verifies the takeover's result.

use std::time::Duration;

use etcd_operator_node::contract::{Order, Paths, State, Takeover};
use etcd_operator_node::{disk, files, relay};
use etcd_operator_types::url::strict_address;
use etcd_operator_types::{KeeperPhase, KeeperReason};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Kubeadm;
use super::runner::kubeadm_state;
use super::trial::Trial;
use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::process::events::Event;
use crate::process::running::Running;

/// How often the keeper looks for kubeadm's etcd, while the member is down.
pub(super) const POLL: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

impl Kubeadm {
    /// Waits until the agent has stopped kubeadm's etcd, which frees its locks a moment before its
    /// ports.
    pub async fn wait_for_data(keeper: &mut Keeper, order: &Order) -> Next {
        keeper.publish(KeeperPhase::Waiting, KeeperReason::Adopting, "");
        let deadline = instant() + keeper.args.timing.retry;
        while instant() < deadline {
            if disk::lock(&keeper.paths.data).is_ok() && !is_peer_port_open(order).await {
                break;
            }
            if keeper.events.next_idle(instant() + POLL).await == Event::Terminate {
                return Next::Terminate;
            }
        }
        Next::Decide
    }

    /// Starts the trial's timers if the state says that a takeover is on trial.
    pub(super) fn begin_trial(&mut self, keeper: &Keeper) {
        if keeper.file.state.kubeadm.as_ref().is_some_and(|state| state.is_on_trial) {
            self.trial.get_or_insert_with(|| Trial::new(instant(), &keeper.args.timing));
        }
    }

    /// Updates the trial with etcd's readiness and the relay's status, and ends one that passed.
    pub(super) async fn advance_trial(&mut self, keeper: &mut Keeper, running: &Running) {
        // After an in-place upgrade, etcd runs although this process has not begun the trial.
        self.begin_trial(keeper);
        let Some(trial) = &mut self.trial else { return };
        if trial.awaits_etcd() && running.was_ready {
            let expected = current_takeover(keeper).map(|takeover| takeover.connections);
            trial.note_ready(
                instant(),
                running.etcd.started.elapsed(),
                expected,
                &keeper.args.timing,
            );
        }
        if let Some(status) = self.relay.poll(|| relay::fetch_in(keeper.paths.dir.clone())).await {
            trial.note_relay(instant(), status);
        }
        // A member that was removed during the trial gets the stand-in at once, and cannot go back.
        if trial.has_passed() || self.has_stand_in() {
            tracing::info!("the takeover is complete");
            self.trial = None;
            kubeadm_state(keeper).is_on_trial = false;
            keeper.save("takeover verified");
        }
    }
}

/// What the agent has recorded for the last request, before it signalled kubeadm's etcd.
fn current_takeover(keeper: &Keeper) -> Option<Takeover> {
    let takeover = files::read::<Takeover>(&keeper.paths.takeover()).ok()??;
    keeper.file.state.has_consumed(&takeover.id).then_some(takeover)
}

/// Whether a takeover still waits for an etcd that the agent has not signalled. Giving it up is no
/// failure, because repeating it costs the API nothing.
pub(super) fn has_stopped_nothing(state: &State, paths: &Paths) -> bool {
    state.kubeadm.as_ref().is_some_and(|kubeadm| kubeadm.is_on_trial)
        && state.reason() == Some(KeeperReason::Adopting)
        // A file that cannot be read may record a signal.
        && files::read::<Takeover>(&paths.takeover())
            .is_ok_and(|file| file.is_none_or(|takeover| !state.has_consumed(&takeover.id)))
}

/// Whether an etcd listens on the member's peer port.
pub(super) async fn is_peer_port_open(order: &Order) -> bool {
    let Some(address) = strict_address(&order.etcd.peer_url) else { return false };
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use etcd_operator_node::contract::KubeadmState;

    use super::*;

    #[test]
    fn a_takeover_is_repeated_only_if_the_agent_is_known_to_have_signalled_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path(), "kube-system", "kube-etcd");
        let state = State {
            reason: KeeperReason::Adopting.to_string(),
            consumed: vec!["adopt-2".into()],
            kubeadm: Some(KubeadmState { is_on_trial: true, ..KubeadmState::default() }),
            ..State::default()
        };
        assert!(has_stopped_nothing(&state, &paths), "there is no record");
        fs::create_dir_all(paths.takeover().parent().unwrap()).unwrap();
        for (record, expected) in [
            (r#"{"id": "adopt-1", "connections": 1}"#, true),
            (r#"{"id": "adopt-2", "connections": 1}"#, false),
            (r#"{"id": "ado"#, false),
            ("", false),
        ] {
            fs::write(paths.takeover(), record).unwrap();
            assert_eq!(has_stopped_nothing(&state, &paths), expected, "{record}");
        }
        fs::remove_file(paths.takeover()).unwrap();
        fs::create_dir(paths.takeover()).unwrap();
        assert!(!has_stopped_nothing(&state, &paths), "reading it fails");
    }
}
