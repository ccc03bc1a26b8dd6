//! What the actors of one simulated process share. The locks here are invisible to the scheduler, so no call may be made under them.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{Error, ErrorKind, scheduler};

use crate::actors::batches::EncodedBatch;
use crate::devices::{CrashPoint, Traps};
use crate::executor::Signal;
use crate::history::{History, Moment};
use crate::models::clock::{WallClock, timestamp};
use crate::models::faults::{Faults, Need};
use crate::models::{Environment, Models, Span};
use crate::plan::Plan;
use crate::random::{below, one_in};

/// The number of calls for which the end of a process waits for a certain kind of call.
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
    pub(crate) environment: Arc<Environment>,
    pub(crate) root: PathBuf,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) models: Mutex<Models>,
    /// The last batch of an idempotent producer, which the next process repeats.
    pub(crate) last_batch: Mutex<Option<EncodedBatch>>,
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
    pub(crate) data: PathBuf,
    /// The wall-clock time before the broker was opened, in milliseconds.
    pub(crate) started_at: i64,
    pub(crate) start: Moment,
    state: Mutex<State>,
    traps: Mutex<Traps>,
    has_made_its_calls: Signal,
    has_crashed: Signal,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The calls until the process ends, or `None` while nothing waits for that.
    calls_left: Option<usize>,
    /// The kinds of the calls so far.
    kinds: BTreeSet<String>,
    /// The kind of call that must be the last one, unless any will do.
    last_kind: Option<String>,
    awaits_return: bool,
    phase_start: Moment,
    backup: Option<(PathBuf, Span)>,
    /// The time of the replica's newest point after each successful flush.
    flushes: Vec<(i64, Span)>,
}

impl State {
    /// Counts a call, and returns whether it is the last one. Each kind of call is equally likely to be that, because the rare ones
    /// would otherwise hardly meet a crash.
    fn count_call(&mut self, what: &str) -> bool {
        let words = what.split(' ').filter(|word| word.chars().all(char::is_alphabetic));
        let kind: String = words.take(2).collect();
        let is_new = self.kinds.insert(kind.clone());
        let Some(left) = &mut self.calls_left else { return false };
        *left -= 1;
        if *left == EXTRA_CALLS_MAX && !one_in(3) {
            self.last_kind = self.kinds.iter().nth(below(self.kinds.len())).cloned();
        }
        let is_awaited = is_new || self.last_kind.as_ref().is_none_or(|last| *last == kind);
        self.calls_left.take_if(|left| *left == 0 || *left <= EXTRA_CALLS_MAX && is_awaited).is_some()
    }
}

impl Process {
    pub(crate) fn new(world: &Arc<World>, disk: &SimulatedDisk, store: &SimulatedDisk, data: &Path) -> Arc<Self> {
        Arc::new(Process {
            world: Arc::clone(world),
            plan: Arc::clone(&world.environment.plan),
            disk: disk.clone(),
            store: store.clone(),
            data: data.to_owned(),
            started_at: timestamp(),
            start: lock(&world.history).now(),
            state: Mutex::default(),
            traps: Mutex::default(),
            has_made_its_calls: Signal::default(),
            has_crashed: Signal::default(),
        })
    }

    pub(crate) fn faults(&self) -> &Faults {
        &self.world.environment.faults
    }

    pub(crate) fn clock(&self) -> &WallClock {
        &self.world.environment.clock
    }

    pub(crate) fn traps(&self) -> MutexGuard<'_, Traps> {
        lock(&self.traps)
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

    /// Records that the disk begins a sync, which takes `time`.
    pub(crate) fn begin_sync(&self, time: Duration) {
        lock(&self.world.history).begin_sync(time);
    }

    /// Returns whether a fault, a close or a crash may have failed or delayed work with `need` that has begun at `since`.
    pub(crate) fn is_disturbed(&self, need: Need, since: Moment) -> bool {
        Phase::Closing <= self.phase() || self.faults().disturbs(need, since)
    }

    pub(crate) fn crash(&self) {
        if self.phase() != Phase::Dead {
            self.disk.kill();
            self.enter(Phase::Dead); // before another thread can run and find the disk dead
            self.note("* crash");
            self.store.kill();
            self.has_crashed.set();
        }
    }

    /// Crashes at `point`, or after a while if the process does not reach it.
    pub(crate) fn crash_at(&self, point: CrashPoint) {
        self.traps().crash = Some(point);
        self.has_crashed.wait(Some(scheduler::now() + Duration::from_millis(500 * self.plan.pace)));
        self.crash();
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

    pub(crate) fn keep_batch(&self, batch: EncodedBatch) {
        *lock(&self.world.last_batch) = Some(batch);
    }

    pub(crate) fn take_batch(&self) -> Option<EncodedBatch> {
        lock(&self.world.last_batch).take()
    }

    pub(crate) fn add_flush(&self, point_time: i64, taken: Span) {
        lock(&self.state).flushes.push((point_time, taken));
    }

    pub(crate) fn flushes(&self) -> Vec<(i64, Span)> {
        lock(&self.state).flushes.clone()
    }

    /// Waits until the actors have made at least `count` more calls, or have been too slow for that. The last of these calls has
    /// just returned if `awaits_return`, and has just begun otherwise.
    pub(crate) fn wait_for_calls(&self, count: usize, awaits_return: bool) {
        let mut state = lock(&self.state);
        (state.calls_left, state.awaits_return) = (Some(count + EXTRA_CALLS_MAX), awaits_return);
        drop(state);
        self.has_made_its_calls.wait(Some(scheduler::now() + Duration::from_secs(30)));
    }

    /// Makes a call that may fail only during a close, or because of a fault in what it needs. Returns `None` if it may or may not
    /// have taken effect.
    #[track_caller]
    pub(crate) fn call<T: Debug>(
        &self,
        need: Need,
        what: impl Into<String>,
        call: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<T> {
        self.try_call(need, what, |_| false, call)?.ok()
    }

    /// Like [`call`](Self::call), for a call that returns a handle, which the history does not show.
    #[track_caller]
    pub(crate) fn open<T>(&self, need: Need, what: &str, call: impl FnOnce() -> thalweg::Result<T>) -> Option<T> {
        let mut handle = None;
        self.call(need, what, || call().map(|opened| handle = Some(opened))).and(handle)
    }

    /// Like [`call`](Self::call), but also allows the errors that `is_expected` accepts. Returns `None` only after a crash.
    #[track_caller]
    pub(crate) fn try_call<T: Debug>(
        &self,
        need: Need,
        what: impl Into<String>,
        is_expected: impl Fn(&Error) -> bool,
        call: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<thalweg::Result<T>> {
        let what = what.into();
        let is_last = Some(lock(&self.state)).filter(|state| state.phase != Phase::Dead)?.count_call(&what);
        if is_last && !lock(&self.state).awaits_return {
            self.has_made_its_calls.set();
        }
        let start = self.now();
        let event = lock(&self.world.history).begin(what.clone());
        let result = call();
        let text = match &result {
            _ if self.phase() == Phase::Dead => "interrupted".to_owned(),
            Ok(value) => format!("{value:?}"),
            Err(error) => format!("error: {error}"),
        };
        // The name of the directory and the id of the process are random, and appear in errors and in the failures of jobs.
        let text = text.replace(&format!("process {}", std::process::id()), "this process");
        lock(&self.world.history).end(event, text.replace(self.world.root.to_str().unwrap(), ""));
        if let Err(error) = &result {
            let is_explained = self.explains(error, need, start) || is_expected(error);
            assert!(is_explained, "no fault explains an error: {what}: {error}");
        }
        if is_last {
            self.has_made_its_calls.set();
        }
        (self.phase() != Phase::Dead).then_some(result)
    }

    /// Returns whether a crash, a close or a fault explains `error` of work with `need` that has begun at `since`.
    pub(crate) fn explains(&self, error: &Error, need: Need, since: Moment) -> bool {
        self.phase() == Phase::Dead
            || self.phase() == Phase::Closing && is_caused_by_close(error)
            || self.faults().explains(error, &self.data, need, since)
    }
}

fn is_caused_by_close(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Closed | ErrorKind::TransactionAbortable { .. })
        || error.to_string().contains("closed")
        || error.to_string().contains("files of the deleted topic") // the close has interrupted that deletion
}
