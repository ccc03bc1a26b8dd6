//! Races and changes on a broker whose load has ended.
//!
//! Under load, a later append or sync soon repairs a missed wake-up or timer, and a preemption seldom falls between two particular
//! critical sections. So these checks run alone, and choose the lock before which another thread overtakes a call.

use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::locks::{Condvar, Mutex};
use thalweg::scheduler::{interrupt_at_lock, reach, thread};

use super::Actors;
use crate::history::LATENESS_MAX;
use crate::models::Span;
use crate::models::faults::Need;
use crate::models::fetches::Limits;
use crate::models::topics::{CHANGING, Place, STABLE, TOPICS};
use crate::offline;
use crate::plan::Feature;
use crate::random::{below, one_in};

/// How long an overtaken call waits for the other thread, which may need a lock that the call holds. It exceeds the time of a sync.
const OVERTAKING_TIME_MAX: Duration = Duration::from_millis(3);

/// The longest `flush.ms` that ends within a run.
const FLUSH_INTERVAL_MAX: Duration = Duration::from_millis(600);

/// A backup has taken its cut within about this many locks for each partition.
const CUT_LOCKS_PER_PARTITION: usize = 4;

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Stage {
    #[default]
    Waiting,
    Overtaking,
    Done,
}

#[derive(Default)]
struct Race {
    stage: Mutex<Stage>,
    changed: Condvar,
}

impl Race {
    fn enter(&self, next: Stage) {
        *self.stage.lock() = next;
        self.changed.notify_all();
    }
}

/// Runs `task`, and lets `other` overtake it just before its lock with the index `at`. If the task has fewer locks, `other` does not run.
/// Returns the task's result, and its number of locks.
fn overtake<T>(at: usize, task: impl FnOnce() -> T, other: impl FnOnce() + Send) -> (T, usize) {
    let race = Arc::new(Race::default());
    let shared = Arc::clone(&race);
    let pause = move || {
        shared.enter(Stage::Overtaking);
        shared.changed.wait_while_for(&mut shared.stage.lock(), |stage| *stage < Stage::Done, OVERTAKING_TIME_MAX);
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut stage = race.stage.lock();
            race.changed.wait_while(&mut stage, |stage| *stage == Stage::Waiting);
            if *stage == Stage::Overtaking {
                drop(stage);
                other();
                race.enter(Stage::Done);
            }
        });
        let outcome = interrupt_at_lock(at, pause, task);
        if outcome.1 <= at {
            race.enter(Stage::Done);
        }
        outcome
    })
}

impl Actors<'_> {
    pub(super) fn check_races(&self) {
        let plan = &self.process.plan;
        if plan.sometimes(Feature::Fetches, 3) {
            self.append_during_fetch();
        }
        if plan.has(Feature::Restores) && one_in(2) {
            self.append_during_backup();
        }
        if plan.has(Feature::AlteredTopics) {
            self.check_syncs_follow_settings();
        }
    }

    /// Lets an append overtake a waiting fetch at each of its locks in turn.
    fn append_during_fetch(&self) -> Option<()> {
        let place = self.random_place_in(STABLE);
        let limits = Limits { min_bytes: 1, max_wait: 2 * LATENESS_MAX, ..self.process.plan.fetch_limits() };
        for at in 0.. {
            let fetch = |call: &mut dyn FnMut()| overtake(at, call, || self.append_and_see(&[place])).1;
            if self.fetch_at_end(place, limits, fetch)? <= at {
                break;
            }
        }
        Some(())
    }

    /// Lets appends to all partitions, twice over, overtake a backup while it takes its cut.
    fn append_during_backup(&self) -> Option<()> {
        let process = self.process;
        let (path, start) = (process.new_directory("backup"), process.now());
        let partitions = self.broker.topics().iter().map(|topic| topic.partitions() as usize).sum::<usize>();
        let places: Vec<Place> = self.places().collect();
        let back_up = || process.open(Need::Everything, "* back up", || self.broker.checkpoint(&path));
        let append = || (0..2).for_each(|_| self.append_and_see(&places));
        overtake(below(CUT_LOCKS_PER_PARTITION * (partitions + 2)), back_up, append).0?;
        offline::check_copy(process, &path, Span { start, end: process.now() });
        Some(())
    }

    /// Lets the whole second topic expire, and lets an append overtake its retention.
    pub(super) fn append_during_retention(&self) -> Option<()> {
        let process = self.process;
        let retention = self.broker.topic(TOPICS[CHANGING]).ok()?.config().get_retention()?;
        let places: Vec<Place> = self.places().filter(|place| place.0 == CHANGING).collect();
        let mut at = usize::MAX; // the first round counts the locks
        for _ in 0..6 {
            places.iter().try_for_each(|place| self.send_and_confirm(*place))?;
            thread::sleep(retention + LATENESS_MAX);
            process.models().space.on_enforcement(process.now());
            let enforce = || process.call(Need::Everything, "enforce retention", || self.broker.enforce_retention());
            let (enforced, locks) = overtake(at, enforce, || {
                self.append_and_see(&places);
                reach("an expired log gets a record during its retention");
            });
            enforced?;
            at = below(locks.max(1));
            self.inspect_retention();
        }
        Some(())
    }

    /// Changes a topic's settings while it has unsynced records, and waits for the sync that the new settings require.
    fn check_syncs_follow_settings(&self) -> Option<()> {
        for _ in 0..3 {
            self.alter_topic(STABLE)?;
            thread::sleep(FLUSH_INTERVAL_MAX + 2 * LATENESS_MAX);
            self.places().for_each(|place| _ = self.inspect_syncs(place));
        }
        Some(())
    }
}
