//! `recover resume` and `recover status`, for a recovery that was requested earlier.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_client::clock;
use etcd_operator_command::console::Console;
use etcd_operator_command::output::{Format, Output, say};
use etcd_operator_node::contract::{Recovery, RecoveryStep, Source, State};
use etcd_operator_node::files::read;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::certificates;
use crate::error::RecoverError;
use crate::follow::{LineageState, describe, follow, print_next_steps, wait_until_serving};
use crate::request;
use crate::target::{Target, keeper_state};

#[derive(Args)]
pub(super) struct Resume {
    #[command(flatten)]
    target: Target,
}

impl Resume {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let paths = self.target.paths();
        let state =
            keeper_state(&paths).ok_or_else(|| RecoverError::UnreadableState(paths.state()))?;
        if let Some(open) = read_json::<Recovery>(paths.recovery_request())?
            && !state.consumed.contains(&open.id)
        {
            follow(&paths, &open, Console::Stdout).await?;
            request::forget(&paths);
            if open.from != Source::Retire {
                print_next_steps();
            }
            return Ok(());
        }
        match &state.recovery {
            Some(last) if LineageState::of(&state, last.lineage) == LineageState::Unrecorded => {
                wait_until_serving(&paths, last.lineage, Console::Stdout).await?;
                request::forget(&paths);
                print_next_steps();
                Ok(())
            }
            Some(last) => Err(RecoverError::NotInProgress(describe(last))),
            None => Err(RecoverError::NeverRequested),
        }
    }
}

#[derive(Args)]
pub(super) struct Status {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: Format,
}

impl Status {
    pub(super) fn run(self) -> Result<(), RecoverError> {
        let paths = self.target.paths();
        let state: State =
            read_json(paths.state())?.ok_or_else(|| RecoverError::MissingState(paths.state()))?;
        match self.format.output {
            Output::Json => {
                let State { recovery, phase, reason, .. } = state;
                say!("{}", json!({"recovery": recovery, "phase": phase, "reason": reason}));
            }
            Output::Table => {
                print_recovery(&state);
                let checked = certificates::check_all(&paths, clock::now());
                say!("certificates: {}", certificates::summary(&checked));
            }
        }
        Ok(())
    }
}

fn print_recovery(state: &State) {
    let Some(recovery) = &state.recovery else {
        say!("no recovery has been requested on this node");
        return;
    };
    say!("{}", describe(recovery));
    if recovery.step == RecoveryStep::Done
        && LineageState::of(state, recovery.lineage) == LineageState::Unrecorded
    {
        say!("etcd is not serving the recovered data yet; do not start any other node until it is");
    }
    say!("keeper: {} {}: {}", state.phase, state.reason, state.message);
}

fn read_json<T: DeserializeOwned>(path: PathBuf) -> Result<Option<T>, RecoverError> {
    read(&path).map_err(|source| RecoverError::UnusableFile { path, source })
}
