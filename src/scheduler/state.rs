//! The decisions of the scheduler: which thread runs next, for how long, and at what time. Nothing here blocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Outcome, Simulation};
use crate::types::SeededRandom;

/// The wall clock at the start: 2023-11-14, 22:13:20 UTC.
const WALL_CLOCK_START: Duration = Duration::from_secs(1_700_000_000);

/// Each reading advances the clock by this much, so that a loop which waits until a deadline has passed ends.
const TICK: Duration = Duration::from_nanos(50);

/// After this many operations without a moment at which all threads wait, some thread counts as being in a busy loop.
const BUSY_OPERATIONS_MAX: u64 = 20_000_000;

/// One of this many preemptions is a stall.
const PREEMPTIONS_PER_STALL: usize = 6;

/// Identifies a thread by the order in which it was started.
pub(super) type ThreadNumber = usize;

/// The event for which a thread waits. Addresses are only compared for equality, so their values do not affect the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Unlock(usize),
    Notification(usize),
    Exit(ThreadNumber),
    Timeout,
    /// The thread is stalled, and still counts as busy.
    Processor,
}

#[derive(Debug)]
struct Waiting {
    thread: ThreadNumber,
    event: Event,
    deadline: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct State {
    settings: Simulation,
    random: SeededRandom,
    /// The threads that can run, including the one that does.
    runnable: Vec<ThreadNumber>,
    /// The other threads that have not ended, in the order in which they began to wait.
    waiting: Vec<Waiting>,
    /// For each thread, whether its last wait ended at its deadline.
    has_timed_out: Vec<bool>,
    origin: Instant,
    pub(super) elapsed: Duration,
    wall_clock_start: Duration,
    /// The time during which at least one thread was stalled.
    pub(super) stalled: Duration,
    /// How many of eight caps have their small value.
    pub(super) lowered_caps_eighths: usize,
    busy_operations: u64,
    digest: u64,
    /// How often each rare path was reached, and the elapsed time at which it last was.
    reached: BTreeMap<&'static str, (u64, Duration)>,
}

impl State {
    pub(super) fn new(settings: Simulation) -> Self {
        State {
            settings,
            random: SeededRandom::new(settings.seed, 1),
            runnable: Vec::new(),
            waiting: Vec::new(),
            has_timed_out: Vec::new(),
            origin: Instant::now(),
            elapsed: Duration::ZERO,
            wall_clock_start: WALL_CLOCK_START,
            stalled: Duration::ZERO,
            lowered_caps_eighths: 0,
            busy_operations: 0,
            digest: 0,
            reached: BTreeMap::new(),
        }
    }

    /// Returns a state without threads that continues this one with other random numbers.
    pub(super) fn branch(&mut self) -> Self {
        State {
            random: SeededRandom::new(self.random.next(), 1),
            runnable: Vec::new(),
            waiting: Vec::new(),
            has_timed_out: Vec::new(),
            busy_operations: 0,
            reached: self.reached.clone(),
            ..*self
        }
    }

    pub(super) fn add_thread(&mut self) -> ThreadNumber {
        self.runnable.push(self.has_timed_out.len());
        self.has_timed_out.push(false);
        self.has_timed_out.len() - 1
    }

    pub(super) fn remove_thread(&mut self, thread: ThreadNumber) {
        self.runnable.retain(|other| *other != thread);
        self.wake(Event::Exit(thread), usize::MAX);
    }

    pub(super) fn live_threads(&self) -> impl Iterator<Item = ThreadNumber> {
        self.runnable.iter().copied().chain(self.waiting.iter().map(|waiting| waiting.thread))
    }

    pub(super) fn begin_wait(&mut self, thread: ThreadNumber, event: Event, deadline: Option<Instant>) {
        self.runnable.retain(|other| *other != thread);
        self.has_timed_out[thread] = false;
        self.waiting.push(Waiting {
            thread,
            event,
            deadline: deadline.map(|at| at.saturating_duration_since(self.origin)),
        });
    }

    pub(super) fn has_timed_out(&self, thread: ThreadNumber) -> bool {
        self.has_timed_out[thread]
    }

    pub(super) fn has_contended_lock(&self) -> bool {
        self.waiting.iter().any(|waiting| matches!(waiting.event, Event::Unlock(_)))
    }

    /// Wakes up to `count` threads that wait for `event`, and returns their number.
    pub(super) fn wake(&mut self, event: Event, count: usize) -> usize {
        let before = self.runnable.len();
        let woken = self.waiting.extract_if(.., |waiting| waiting.event == event).take(count);
        self.runnable.extend(woken.map(|waiting| waiting.thread));
        self.runnable.len() - before
    }

    /// Ends the time slice of `thread`, and sometimes stalls it.
    pub(super) fn preempt(&mut self, thread: ThreadNumber) {
        self.busy_operations += u64::from(self.settings.time_slice);
        if !self.settings.stall_max.is_zero() && self.random.below(PREEMPTIONS_PER_STALL) == 0 {
            let stall = self.settings.stall_max / (1 << self.random.below(14));
            self.begin_wait(thread, Event::Processor, Some(self.origin + self.elapsed + stall));
        }
    }

    /// Returns the number of operations until the next preemption, which is at least 1.
    pub(super) fn next_time_slice(&mut self) -> usize {
        1 + self.random.below(2 * self.settings.time_slice as usize)
    }

    /// Chooses the thread that runs next. Returns `None` if all have ended, and fails if they never will.
    pub(super) fn next_thread(&mut self) -> Result<Option<ThreadNumber>, String> {
        self.busy_operations += 1;
        if self.runnable.is_empty() {
            if self.waiting.is_empty() {
                return Ok(None);
            }
            let next = self.waiting.iter().filter_map(|waiting| waiting.deadline).min();
            let next = next.ok_or("deadlock: all threads wait without a deadline")?;
            if self.elapsed < next {
                if self.waiting.iter().any(|waiting| waiting.event == Event::Processor) {
                    self.stalled += next - self.elapsed;
                } else {
                    self.busy_operations = 0;
                }
                self.elapsed = next;
            }
        }
        if self.settings.time_limit < self.elapsed {
            return Err(format!("the run has not ended after {:?} of virtual time", self.settings.time_limit));
        }
        if BUSY_OPERATIONS_MAX < self.busy_operations {
            return Err("a thread is in a busy loop".to_owned());
        }
        for due in self.waiting.extract_if(.., |waiting| waiting.deadline.is_some_and(|at| at <= self.elapsed)) {
            self.has_timed_out[due.thread] = true;
            self.runnable.push(due.thread);
        }
        let next = self.runnable[self.random.below(self.runnable.len())];
        self.digest =
            SeededRandom::new(self.digest ^ self.random.next() ^ self.elapsed.as_nanos() as u64, next as u64).next();
        Ok(Some(next))
    }

    pub(super) fn outcome(&self, failure: Option<String>) -> Outcome {
        let reached = self.reached.iter().map(|(path, (count, _))| (*path, *count)).collect();
        Outcome { digest: self.digest, failure, reached }
    }

    pub(super) fn reach(&mut self, path: &'static str) {
        let (count, last) = self.reached.entry(path).or_default();
        *count += 1;
        *last = self.elapsed;
    }

    pub(super) fn last_reached(&self, path: &str) -> Option<Duration> {
        self.reached.get(path).map(|(_, last)| *last)
    }

    pub(super) fn random(&mut self) -> u64 {
        self.random.next()
    }

    pub(super) fn is_cap_lowered(&self, line: u32) -> bool {
        SeededRandom::new(self.settings.seed, 2 + u64::from(line)).below(8) < self.lowered_caps_eighths
    }

    pub(super) fn read_monotonic_clock(&mut self) -> Instant {
        self.elapsed += TICK;
        self.origin + self.elapsed
    }

    pub(super) fn read_wall_clock(&mut self) -> Duration {
        self.elapsed += TICK;
        self.wall_clock_start + self.elapsed
    }

    pub(super) fn move_wall_clock(&mut self, by_ms: i64) {
        let (start, by) = (self.wall_clock_start, Duration::from_millis(by_ms.unsigned_abs()));
        self.wall_clock_start = if by_ms < 0 { start.saturating_sub(by) } else { start.saturating_add(by) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the failure of a run with one thread that takes `step` again and again.
    fn failure_of(step: impl Fn(&mut State)) -> Option<String> {
        let settings = Simulation { time_slice: 100_000, stall_max: Duration::from_millis(1), ..Simulation::new(0) };
        let mut state = State::new(settings);
        state.add_thread();
        (0..1000).find_map(|_| {
            step(&mut state);
            state.next_thread().err()
        })
    }

    #[test]
    fn deadlock_busy_loop_and_endless_run_are_reported() {
        let sleep = |seconds| {
            move |state: &mut State| {
                let until = state.read_monotonic_clock() + Duration::from_secs(seconds);
                state.begin_wait(0, Event::Timeout, Some(until));
            }
        };
        assert_eq!(failure_of(sleep(1)), None);
        assert!(failure_of(sleep(3600)).unwrap().contains("has not ended"));
        assert!(failure_of(|state| state.begin_wait(0, Event::Unlock(1), None)).unwrap().contains("deadlock"));
        assert!(failure_of(|state| state.preempt(0)).unwrap().contains("busy loop"));
    }
}
