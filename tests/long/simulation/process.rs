//! What the actors of one simulated process share. The locks here are invisible to the scheduler, so no call may be made under them.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{Error, ErrorKind, scheduler};

use crate::executor::Signal;
use crate::history::{History, Moment};
use crate::models::{Models, Span};
use crate::plan::{Feature, Plan};
use crate::random::{millis, pick};

/// The number of calls for which the end of a process waits for a certain caller.
const EXTRA_CALLS_MAX: usize = 40;

/// Locks a mutex even after a failed check has poisoned it.
#[track_caller]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    match mutex.try_lock() {
        Ok(guard) => guard,
        Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
        Err(TryLockError::WouldBlock) => panic!("an actor calls the engine while it has locked the models"),
    }
}

/// The state that outlasts the processes of a run.
pub(crate) struct World {
    pub(crate) plan: Arc<Plan>,
    pub(crate) root: PathBuf,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) models: Mutex<Models>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Running,
    /// The faults and the load have stopped, and consumers and workers must catch up.
    Settling,
    Closing,
    /// The process has crashed. Its threads run to their end, but nothing that they see counts.
    Dead,
}

pub(crate) struct Process {
    world: Arc<World>,
    pub(crate) plan: Arc<Plan>,
    pub(crate) disk: SimulatedDisk,
    /// The disk of the replica.
    pub(crate) store: SimulatedDisk,
    /// The wall-clock time before the broker was opened, in milliseconds.
    pub(crate) started_at: i64,
    pub(crate) start: Moment,
    state: Mutex<State>,
    has_made_its_calls: Signal,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The calls until the process ends, or `None` while nothing waits for that.
    calls_left: Option<usize>,
    /// The start of the name of the thread whose call must be the last one.
    last_caller: &'static str,
    phase_start: Moment,
    /// Whether a fault was injected, after which any call may fail.
    is_faulty: bool,
    backup: Option<(PathBuf, Span)>,
    /// The time of the replica's newest point after each successful flush.
    flushes: Vec<(i64, Span)>,
}

impl State {
    /// Counts a call of this thread, and returns whether it is the last one.
    fn count_call(&mut self) -> bool {
        let Some(left) = &mut self.calls_left else { return false };
        *left -= 1;
        let is_awaited = || std::thread::current().name().is_some_and(|name| name.starts_with(self.last_caller));
        self.calls_left.take_if(|left| *left == 0 || *left <= EXTRA_CALLS_MAX && is_awaited()).is_some()
    }
}

impl Process {
    pub(crate) fn new(world: &Arc<World>, disk: &SimulatedDisk, store: &SimulatedDisk) -> Arc<Self> {
        let (world, plan, disk) = (Arc::clone(world), Arc::clone(&world.plan), disk.clone());
        let started_at = scheduler::wall_clock().as_millis() as i64;
        let start = lock(&world.history).now();
        Arc::new(Process {
            start,
            world,
            plan,
            disk,
            store: store.clone(),
            started_at,
            state: Mutex::default(),
            has_made_its_calls: Signal::default(),
        })
    }

    pub(crate) fn models(&self) -> MutexGuard<'_, Models> {
        lock(&self.world.models)
    }

    pub(crate) fn now(&self) -> Moment {
        lock(&self.world.history).now()
    }

    /// Adds a line to the history. Short histories include all lines that begin with `*`.
    pub(crate) fn note(&self, what: impl Into<String>) {
        lock(&self.world.history).note(what.into());
    }

    pub(crate) fn phase(&self) -> Phase {
        lock(&self.state).phase
    }

    pub(crate) fn enter(&self, phase: Phase) {
        let mut state = lock(&self.state);
        (state.phase, state.phase_start) = (phase, self.now());
    }

    pub(crate) fn phase_start(&self) -> Moment {
        lock(&self.state).phase_start
    }

    pub(crate) fn is_faulty(&self) -> bool {
        lock(&self.state).is_faulty
    }

    pub(crate) fn announce_fault(&self, what: String) {
        self.note(format!("* {what}"));
        lock(&self.state).is_faulty = true;
        self.models().jobs.on_fault();
    }

    /// Returns a path that no earlier call has returned.
    pub(crate) fn new_directory(&self, name: &str) -> PathBuf {
        self.note(format!("choose a directory for the {name}"));
        self.world.root.join(format!("{name}-{}", lock(&self.world.history).len()))
    }

    pub(crate) fn keep_backup(&self, path: PathBuf, taken: Span) {
        lock(&self.state).backup = Some((path, taken));
    }

    pub(crate) fn backup(&self) -> Option<(PathBuf, Span)> {
        lock(&self.state).backup.clone()
    }

    pub(crate) fn add_flush(&self, point_time: i64, taken: Span) {
        lock(&self.state).flushes.push((point_time, taken));
    }

    pub(crate) fn flushes(&self) -> Vec<(i64, Span)> {
        lock(&self.state).flushes.clone()
    }

    /// Waits until the actors begin their `count`th call from now, or have been too slow for that. Sometimes it then waits for a
    /// call of the operator, whose calls are few, but have the most steps to interrupt.
    pub(crate) fn wait_for_calls(&self, count: usize) {
        let last_caller = pick(&["", "", "operator"]);
        let mut state = lock(&self.state);
        (state.calls_left, state.last_caller) = (Some(count + EXTRA_CALLS_MAX), last_caller);
        drop(state);
        self.has_made_its_calls.wait(Some(scheduler::now() + Duration::from_secs(30)));
    }

    /// Makes a call that may fail only after a fault or during a close. Returns `None` if it may or may not have taken effect.
    #[track_caller]
    pub(crate) fn call<T: Debug>(
        &self,
        what: impl Into<String>,
        call: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<T> {
        self.try_call(what, |_| false, call)?.ok()
    }

    /// Like [`call`](Self::call), for a call that returns a handle, which the history does not show.
    #[track_caller]
    pub(crate) fn open<T>(&self, what: &str, call: impl FnOnce() -> thalweg::Result<T>) -> Option<T> {
        let mut handle = None;
        self.call(what, || call().map(|opened| handle = Some(opened))).and(handle)
    }

    /// Like [`call`](Self::call), but also allows the errors that `is_expected` accepts. Returns `None` only after a crash.
    #[track_caller]
    pub(crate) fn try_call<T: Debug>(
        &self,
        what: impl Into<String>,
        is_expected: impl Fn(&ErrorKind) -> bool,
        call: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<thalweg::Result<T>> {
        if Some(lock(&self.state)).filter(|state| state.phase != Phase::Dead)?.count_call() {
            self.has_made_its_calls.set();
        }
        if self.plan.has(Feature::UnevenSyncs) {
            self.disk.set_sync_time(millis(&[0, 0, 1, 20])); // so that one sync can outlast a whole later call
        }
        let what = what.into();
        let event = lock(&self.world.history).begin(what.clone());
        let result = call();
        let text = match &result {
            _ if self.phase() == Phase::Dead => "interrupted".to_owned(),
            Ok(value) => format!("{value:?}"),
            Err(error) => format!("error: {error}"),
        };
        // The name of the directory is random, and appears in errors and in the failures of jobs.
        lock(&self.world.history).end(event, text.replace(self.world.root.to_str().unwrap(), ""));
        if let Err(error) = &result {
            assert!(is_expected(error.kind()) || self.explains(error), "no fault explains an error: {what}: {error}");
        }
        (self.phase() != Phase::Dead).then_some(result)
    }

    fn explains(&self, error: &Error) -> bool {
        self.is_faulty() || self.phase() == Phase::Dead || self.phase() == Phase::Closing && is_caused_by_close(error)
    }
}

fn is_caused_by_close(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Closed | ErrorKind::TransactionAbortable { .. })
        || error.to_string().contains("closed")
        || error.to_string().contains("files of the deleted topic") // the close has interrupted that deletion
}
