//! One run of a scenario.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thalweg::scheduler::{Outcome, Simulation};

use crate::aims::Site;
use crate::history::History;
use crate::lifecycle;
use crate::process::lock;
use crate::world::{Scenario, World};

pub(crate) struct Report {
    pub(crate) scenario: Scenario,
    pub(crate) outcome: Outcome,
    /// After a failure in a branch, the history ends with that branch.
    pub(crate) history: History,
    pub(crate) branches: usize,
    /// The number of operations at each site at which the run could have been interrupted.
    pub(crate) sites: BTreeMap<Site, usize>,
    pub(crate) has_missed_aim: bool,
    pub(crate) passes_filter: bool,
}

pub(crate) fn run(scenario: Scenario) -> Report {
    let parent = if scenario.is_on_real_disk { env!("CARGO_TARGET_TMPDIR") } else { "/dev/shm" };
    let root = tempfile::tempdir_in(parent).or_else(|_| tempfile::tempdir()).unwrap();
    let simulation = Simulation {
        seed: scenario.seed,
        time_slice: [10, 30, 100, 300, 1000][scenario.seed as usize % 5],
        stall_max: Duration::from_millis([0, 4][scenario.seed as usize % 2]),
        time_limit: Duration::from_secs(3600),
    };
    let world = Arc::new(OnceLock::new());
    let (path, shared) = (root.path().canonicalize().unwrap(), Arc::clone(&world));
    let mut outcome = simulation.run(move || {
        let world = shared.get_or_init(|| Arc::new(World::new(scenario, path)));
        if world.passes_filter() {
            lifecycle::run(world);
        }
    });
    let world = world.get().unwrap();
    let history = std::mem::take(&mut *lock(&world.history));
    outcome.digest ^= history.digest();
    let (aims, branches) = (world.aims(), world.branches().taken());
    Report {
        scenario,
        outcome,
        history,
        branches,
        sites: aims.reachable_operations(),
        has_missed_aim: aims.is_waiting(),
        passes_filter: world.passes_filter(),
    }
}
