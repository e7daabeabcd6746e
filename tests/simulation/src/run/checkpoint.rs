//! A cluster after its pivot, from which many cases continue.

use std::time::Duration;

use etcd_operator_model::{Ms, World};
use tokio::time::Instant;

use super::{Simulation, with_paused_clock};
use crate::api_server::Store;
use crate::case::{After, BootIs, Case, Fault, Outcome, Who};
use crate::disk::Disks;
use crate::lock;

/// A settled cluster after its pivot. New processes handle what happens next, so all cases with
/// this setup can continue from here.
pub struct Checkpoint {
    /// The case without its fault.
    case: Case,
    started: Ms,
    took: Duration,
    world: World,
    store: Store,
    disks: Disks,
    keeper_upgrades: Vec<Vec<usize>>,
}

impl Checkpoint {
    /// Runs a case's pivot. Returns `None` if it does not settle, or if the rest of the case needs
    /// the same processes: when nothing follows, for an upgrade, or with a boot command.
    #[must_use]
    pub fn before(case: &Case) -> Option<Self> {
        if matches!(case.after, After::Nothing | After::Upgrade) || case.boot_is != BootIs::Default
        {
            return None;
        }
        let case = undisturbed(case);
        with_paused_clock(async || {
            let started = Instant::now();
            let mut simulation = Simulation::new(&case);
            if !simulation.converges().await {
                return None;
            }
            simulation.processes.iter().for_each(|process| process.task.abort());
            let world = lock(&simulation.world).clone();
            let (store, keeper_upgrades) =
                (simulation.store.copy(), std::mem::take(&mut simulation.keeper_upgrades));
            let Simulation { started: at, disks, .. } = simulation;
            Some(Self {
                case: case.clone(),
                started: at,
                took: started.elapsed(),
                world,
                store,
                disks,
                keeper_upgrades,
            })
        })
    }

    /// Like [`simulate`], but continues from here.
    ///
    /// # Panics
    ///
    /// If the simulation cannot be set up, or the case has another setup.
    #[must_use]
    pub fn simulate(&self, case: &Case) -> Outcome {
        assert_eq!(undisturbed(case), self.case, "another setup");
        with_paused_clock(async || {
            tokio::time::advance(self.took).await;
            let disks = self.disks.copy().expect("temporary files");
            let mut simulation =
                Simulation::of(case, self.started, self.world.clone(), self.store.copy(), disks);
            simulation.keeper_upgrades.clone_from(&self.keeper_upgrades);
            simulation.resume().await
        })
    }
}

fn undisturbed(case: &Case) -> Case {
    Case { who: Who::Controller(0), call: usize::MAX, fault: Fault::Nothing, ..case.clone() }
}
