//! What the actors of one simulated process share. The locks here are invisible to the scheduler, so no call may be made under them.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{Error, ErrorKind, scheduler};

use crate::actors::batches::EncodedBatch;
use crate::allowances::Allowance;
use crate::devices::{CrashPoint, Traps};
use crate::executor::Signal;
use crate::history::Moment;
use crate::lifecycle::Directory;
use crate::models::clock::{WallClock, timestamp};
use crate::models::faults::{Faults, Need};
use crate::models::{Models, Span};
use crate::plan::{Feature, Plan};
use crate::random::{below, one_in};
use crate::world::World;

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
    pub(crate) store_path: PathBuf,
    pub(crate) data: PathBuf,
    /// The wall-clock time before the broker was opened, in milliseconds.
    pub(crate) started_at: i64,
    pub(crate) start: Moment,
    state: Mutex<State>,
    traps: Mutex<Traps>,
    has_made_its_calls: Signal,
    has_crashed: Signal,
}

#[derive(Clone, Default)]
struct State {
    phase: Phase,
    is_open: bool,
    /// Whether an aim may interrupt the process.
    takes_aims: bool,
    takes_branches: bool,
    /// The calls until the process ends, or `None` while nothing waits for that.
    calls_left: Option<usize>,
    /// The kinds of the calls so far.
    kinds: BTreeSet<String>,
    /// The kind of call that must be the last one, unless any will do.
    last_kind: Option<String>,
    awaits_return: bool,
    phase_start: Moment,
    backup: Option<(PathBuf, Span)>,
    /// The target and the start of the last backup, unless that has succeeded.
    unfinished_backup: Option<(PathBuf, Moment)>,
    /// The time of the replica's newest point after each successful flush.
    flushes: Vec<(i64, Span)>,
}

impl State {
    /// Counts a call, and returns whether it is the last one. Each kind of call is equally likely to be that, because the rare ones
    /// would otherwise hardly meet a crash.
    fn count_call(&mut self, kind: &str) -> bool {
        let is_new = self.kinds.insert(kind.to_owned());
        let Some(left) = &mut self.calls_left else { return false };
        *left -= 1;
        if *left == EXTRA_CALLS_MAX && !one_in(3) {
            self.last_kind = self.kinds.iter().nth(below(self.kinds.len())).cloned();
        }
        let is_awaited = is_new || self.last_kind.as_ref().is_none_or(|last| *last == kind);
        self.calls_left.take_if(|left| *left == 0 || *left <= EXTRA_CALLS_MAX && is_awaited).is_some()
    }
}

/// Returns the first two words of a call's description.
fn kind_of_call(what: &str) -> String {
    what.split(' ').filter(|word| word.chars().all(char::is_alphabetic)).take(2).collect()
}

impl Process {
    pub(crate) fn new(world: &Arc<World>, disk: &SimulatedDisk, store: &Directory, data: &Path) -> Arc<Self> {
        Arc::new(Process {
            world: Arc::clone(world),
            plan: Arc::clone(&world.environment.plan),
            disk: disk.clone(),
            store: store.0.clone(),
            store_path: store.1.clone(),
            data: data.to_owned(),
            started_at: timestamp(),
            start: lock(&world.history).now(),
            state: Mutex::default(),
            traps: Mutex::default(),
            has_made_its_calls: Signal::default(),
            has_crashed: Signal::default(),
        })
    }

    /// Returns this process as it would be after a crash now, without its disks.
    pub(crate) fn crashed_copy(&self) -> Process {
        let copy = Process {
            world: Arc::clone(&self.world),
            plan: Arc::clone(&self.plan),
            disk: SimulatedDisk::new(),
            store: SimulatedDisk::new(),
            store_path: PathBuf::new(),
            data: PathBuf::new(),
            state: Mutex::new(State { unfinished_backup: None, ..lock(&self.state).clone() }),
            traps: Mutex::default(),
            has_made_its_calls: Signal::default(),
            has_crashed: Signal::default(),
            ..*self
        };
        copy.crash();
        copy
    }

    pub(crate) fn world(&self) -> &Arc<World> {
        &self.world
    }

    pub(crate) fn allow(&self, aims: bool, branches: bool) {
        let mut state = lock(&self.state);
        (state.takes_aims, state.takes_branches) = (aims, branches);
    }

    pub(crate) fn takes_aims(&self) -> bool {
        lock(&self.state).takes_aims
    }

    /// Returns whether a branch can continue from here as `ending` says.
    pub(crate) fn may_branch(&self, ending: Feature) -> bool {
        let state = lock(&self.state);
        let has_source = match ending {
            Feature::LostMachines => !state.flushes.is_empty(),
            Feature::Restores => state.backup.is_some(),
            _ => true,
        };
        state.takes_branches && state.phase != Phase::Dead && has_source
    }

    pub(crate) fn on_open(&self) {
        let (now, models, mut state) = (self.now(), &mut *self.models(), lock(&self.state));
        (state.is_open, state.takes_branches) = (true, true);
        models.replica.on_open(now);
        models.space.on_open(self.start);
    }

    pub(crate) fn is_open(&self) -> bool {
        lock(&self.state).is_open
    }

    pub(crate) fn faults(&self) -> &Faults {
        &self.world.environment.faults
    }

    pub(crate) fn clock(&self) -> &WallClock {
        &self.world.environment.clock
    }

    pub(crate) fn may_have_expired_offset(&self, committed_at: Moment) -> bool {
        self.world.environment.may_have_expired_offset(committed_at)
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

    /// Sleeps until `time` of free time has passed since `since`. It gives up if the disk is hardly ever free.
    pub(crate) fn sleep_until_free(&self, since: Moment, time: Duration) {
        for _ in 0..10 {
            scheduler::thread::sleep(time.saturating_sub(self.now().free_since(since)));
        }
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
        if state.phase < Phase::Closing {
            state.phase_start = self.now();
        }
        state.phase = state.phase.max(phase);
    }

    /// Returns when the present phase has begun, or the close that a crash has interrupted.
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
            self.has_made_its_calls.set();
        }
    }

    /// Crashes at `point`, or after a while if the process does not reach it.
    pub(crate) fn crash_at(&self, point: CrashPoint) {
        self.traps().crash = Some(point);
        self.has_crashed.wait(Some(scheduler::now() + Duration::from_millis(500 * self.plan.pace)));
        self.crash();
    }

    pub(crate) fn new_directory(&self, name: &str) -> PathBuf {
        self.world.new_directory(name)
    }

    pub(crate) fn begin_backup(&self, path: PathBuf) {
        lock(&self.state).unfinished_backup = Some((path, self.now()));
    }

    pub(crate) fn unfinished_backup(&self) -> Option<(PathBuf, Moment)> {
        lock(&self.state).unfinished_backup.clone()
    }

    pub(crate) fn keep_backup(&self, path: PathBuf, taken: Span) {
        let mut state = lock(&self.state);
        (state.backup, state.unfinished_backup) = (Some((path, taken)), None);
        self.world.branches().on_rare_event("backup", Feature::Restores);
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
        self.world.branches().on_rare_event("a point", Feature::LostMachines);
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
        let kind = kind_of_call(&what);
        let is_last = Some(lock(&self.state)).filter(|state| state.phase != Phase::Dead)?.count_call(&kind);
        if is_last && !lock(&self.state).awaits_return {
            self.has_made_its_calls.set();
        }
        let start = self.now();
        let event = lock(&self.world.history).begin(what.clone());
        self.world.branches().on_call(&kind);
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
            let is_explained = is_expected(error) || self.explains(error, need, start);
            assert!(is_explained, "no fault explains an error: {what}: {error}");
        }
        self.world.branches().on_return(&kind);
        if is_last {
            self.has_made_its_calls.set();
        }
        (self.phase() != Phase::Dead).then_some(result)
    }

    /// Returns whether a crash, a close or a fault explains `error` of work with `need` that has begun at `since`.
    pub(crate) fn explains(&self, error: &Error, need: Need, since: Moment) -> bool {
        self.phase() == Phase::Dead
            || Allowance::ErrorDuringClose.applies(self.phase() == Phase::Closing && is_caused_by_close(error))
            || Allowance::ErrorAfterFault.applies(self.faults().explains(error, &self.data, need, since))
    }
}

fn is_caused_by_close(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Closed | ErrorKind::TransactionAbortable { .. })
        || error.to_string().contains("closed")
        || error.to_string().contains("files of the deleted topic") // the close has interrupted that deletion
}
