//! The state that outlasts the processes of a run.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg::simulation::{SimulatedDisk, SyncPoint};

use crate::actors::batches::EncodedBatch;
use crate::aims::{Aim, Aims};
use crate::branches::Branches;
use crate::history::History;
use crate::models::{Environment, Models};
use crate::plan::{Feature, Plan};
use crate::process::lock;

/// What a search prescribes for a run. The seed chooses everything else.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    /// The features that the plan must have.
    pub(crate) focus: &'static [Feature],
    /// The run ends at once if its seed has not chosen all of these features.
    pub(crate) filter: &'static [Feature],
    /// Whether branches follow calls. Otherwise they follow only the hit of the aim, and the omitted sync.
    pub(crate) has_branches: bool,
    pub(crate) aim: Option<Aim>,
    pub(crate) omitted_sync: Option<SyncPoint>,
    pub(crate) is_on_real_disk: bool,
}

pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) environment: Arc<Environment>,
    pub(crate) root: PathBuf,
    pub(crate) history: Mutex<History>,
    pub(crate) models: Mutex<Models>,
    /// The last batch of an idempotent producer, which the next process repeats.
    pub(crate) last_batch: Mutex<Option<EncodedBatch>>,
    aims: Mutex<Aims>,
    branches: Mutex<Branches>,
    directories: AtomicUsize,
}

/// Returns a function that gives a mutex its present value again.
pub(crate) fn preserve<T: Clone>(mutex: &Mutex<T>) -> Box<dyn FnOnce() + '_> {
    let saved = lock(mutex).clone();
    Box::new(move || *lock(mutex) = saved)
}

impl World {
    pub(crate) fn new(scenario: Scenario, root: PathBuf) -> Self {
        let plan = Arc::new(Plan::choose(&scenario));
        let (mut history, mut branches) = (History::default(), Branches::default());
        history.note(format!("{plan:?}"));
        if scenario.has_branches {
            branches.enable(true);
        }
        let environment = Arc::new(Environment { plan, faults: Default::default(), clock: Default::default() });
        World {
            scenario,
            models: Mutex::new(Models::new(&environment)),
            environment,
            root,
            history: Mutex::new(history),
            last_batch: Mutex::default(),
            aims: Mutex::new(Aims::new(scenario.aim)),
            branches: Mutex::new(branches),
            directories: AtomicUsize::new(0),
        }
    }

    pub(crate) fn passes_filter(&self) -> bool {
        self.scenario.filter.iter().all(|feature| self.environment.plan.has(*feature))
    }

    pub(crate) fn aims(&self) -> MutexGuard<'_, Aims> {
        lock(&self.aims)
    }

    pub(crate) fn branches(&self) -> MutexGuard<'_, Branches> {
        lock(&self.branches)
    }

    /// Returns a path that no earlier call has returned, in any branch.
    pub(crate) fn new_directory(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}-{}", self.directories.fetch_add(1, Ordering::Relaxed)))
    }

    pub(crate) fn switch_off_syncs(&self, disk: &SimulatedDisk) {
        self.scenario.omitted_sync.into_iter().for_each(|point| disk.switch_off(point));
    }

    /// Returns a function that undoes all later changes of this state.
    pub(crate) fn preserve(&self) -> impl FnOnce() {
        let parts = [
            preserve(&self.history),
            preserve(&self.models),
            preserve(&self.last_batch),
            preserve(&self.aims),
            preserve(&self.branches),
            self.environment.faults.preserve(),
            self.environment.clock.preserve(),
        ];
        move || parts.into_iter().for_each(|restore| restore())
    }
}
