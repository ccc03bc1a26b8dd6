//! The timer that runs background tasks when they are due.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::panics::PanicCounter;
use crate::clock::Clock;
use crate::collections::HashMap;
use crate::sync::{Condvar, Mutex, Weak};

/// Background work that the [`Timer`] runs at scheduled times.
pub(crate) trait TimerTask: Send + Sync {
    /// Performs the work that is due at `now`, and returns when the task must run next.
    fn run(&self, now: Instant) -> Option<Instant>;
}

/// Runs each task at its own due time. Scheduling or running one task does not scan the others.
#[derive(Default)]
pub(crate) struct Timer {
    state: Mutex<TimerState>,
    changed: Condvar,
    pub(crate) panics: PanicCounter,
}

#[derive(Default)]
struct TimerState {
    tasks: HashMap<TaskId, TimerEntry>,
    /// The scheduled tasks, earliest first. Each task has at most one entry.
    schedule_order: BTreeMap<(Instant, u64), TaskId>,
    tasks_added: u64,
    /// When this many tasks are registered, the timer removes the entries of tasks that have been dropped.
    prune_at_task_count: usize,
    has_thread: bool,
    stopped: bool,
}

struct TimerEntry {
    task: Weak<dyn TimerTask>,
    /// Orders tasks that are due at the same time. Their addresses would differ between runs.
    number: u64,
    /// The time of the task's entry in `schedule_order`, if it is scheduled.
    due: Option<Instant>,
}

/// Identifies a task by its memory address. No other task can get the same address, because the timer's `Weak`
/// reference keeps the task's allocation alive.
type TaskId = usize;

/// The lower bound for `prune_at_task_count`, the number of registered tasks at which the timer removes the entries of
/// dropped tasks.
const PRUNE_THRESHOLD_MIN: usize = 64;

/// The delay before a task that panicked runs again. A fixed delay is needed because the task did not return its next
/// due time.
const RETRY_AFTER_PANIC: Duration = Duration::from_secs(1);

impl std::fmt::Debug for Timer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Timer").field("next", &self.state.lock().next_due_time()).finish_non_exhaustive()
    }
}

impl TimerState {
    fn next_due_time(&self) -> Option<Instant> {
        self.schedule_order.first_key_value().map(|((at, _), _)| *at)
    }

    /// Schedules a task for `at`, unless it is already due earlier. Returns whether it is now the earliest task.
    fn schedule(&mut self, id: TaskId, at: Instant) -> bool {
        let Some(entry) = self.tasks.get_mut(&id) else { return false };
        if entry.due.is_some_and(|due| due <= at) {
            return false;
        }
        let number = entry.number;
        if let Some(later) = entry.due.replace(at) {
            self.schedule_order.remove(&(later, number));
        }
        let is_next = self.next_due_time().is_none_or(|next| at < next);
        self.schedule_order.insert((at, number), id);
        is_next
    }

    /// Unschedules and returns the tasks that are due at `now`.
    fn take_due(&mut self, now: Instant) -> Vec<(TaskId, Weak<dyn TimerTask>)> {
        let mut due = Vec::new();
        while let Some(first) = self.schedule_order.first_entry().filter(|first| first.key().0 <= now) {
            let id = first.remove();
            if let Some(entry) = self.tasks.get_mut(&id) {
                entry.due = None;
                due.push((id, Weak::clone(&entry.task)));
            }
        }
        due
    }

    fn prune_dropped_tasks(&mut self) {
        let TimerState { tasks, schedule_order, .. } = self;
        tasks.retain(|_, entry| {
            let is_alive = entry.task.strong_count() > 0;
            if let Some(due) = entry.due.filter(|_| !is_alive) {
                schedule_order.remove(&(due, entry.number));
            }
            is_alive
        });
        self.prune_at_task_count = PRUNE_THRESHOLD_MIN.max(2 * self.tasks.len());
    }
}

impl Timer {
    /// Registers a task without scheduling it; see [`wake_at`](Timer::wake_at). A dropped task is pruned later.
    pub(crate) fn add(&self, task: Weak<dyn TimerTask>) {
        let mut state = self.state.lock();
        if state.prune_at_task_count <= state.tasks.len() {
            state.prune_dropped_tasks();
        }
        state.tasks_added += 1;
        let number = state.tasks_added;
        state.tasks.insert(task.as_ptr().addr(), TimerEntry { task, number, due: None });
    }

    /// Schedules a registered task for `at`, unless it is already due earlier. The timer thread is notified only if it
    /// would otherwise sleep past `at`, so a steady load causes no extra wake-ups.
    pub(crate) fn wake_at(&self, task: &dyn TimerTask, at: Instant) {
        let is_next = self.state.lock().schedule(std::ptr::from_ref(task).addr(), at);
        if is_next {
            self.changed.notify_one();
        }
    }

    /// Records that a dedicated thread will call [`run`](Timer::run).
    pub(crate) fn mark_thread_started(&self) {
        self.state.lock().has_thread = true;
    }

    /// Returns whether a dedicated thread runs the tasks. Otherwise they run only when a caller asks for it.
    pub(crate) fn has_thread(&self) -> bool {
        self.state.lock().has_thread
    }

    /// Runs every task now, on the calling thread. The schedule is unchanged: the due times that the tasks return are
    /// ignored.
    pub(crate) fn run_all_tasks_now(&self, clock: &dyn Clock) {
        let tasks: BTreeMap<_, _> =
            self.state.lock().tasks.values().map(|entry| (entry.number, Weak::clone(&entry.task))).collect();
        let now = clock.instant();
        for task in tasks.values().filter_map(Weak::upgrade) {
            self.panics.catch("a timer task", || task.run(now));
        }
    }

    /// Runs tasks when they are due, until [`stop`](Timer::stop).
    pub(crate) fn run(&self, clock: &dyn Clock) {
        let mut state = self.state.lock();
        while !state.stopped {
            match state.next_due_time() {
                None => self.changed.wait(&mut state),
                Some(next) if clock.instant() < next => {
                    self.changed.wait_until(&mut state, next);
                }
                Some(_) => {
                    drop(state);
                    self.run_due(clock);
                    state = self.state.lock();
                }
            }
        }
    }

    /// Runs the tasks that are due, on the calling thread.
    pub(crate) fn run_due(&self, clock: &dyn Clock) {
        let now = clock.instant();
        let due = self.state.lock().take_due(now);
        for (id, task) in due {
            let Some(running) = task.upgrade() else { continue };
            let next = self.panics.catch("a timer task", || running.run(now)).unwrap_or(Some(now + RETRY_AFTER_PANIC));
            drop(running); // This may drop the task itself, so no lock may be held.
            if let Some(next) = next {
                self.state.lock().schedule(id, next);
            }
        }
    }

    /// Returns whether a task is due at `now`.
    #[cfg(feature = "simulation")]
    pub(crate) fn has_due_task(&self, now: Instant) -> bool {
        self.state.lock().next_due_time().is_some_and(|due| due <= now)
    }

    /// Makes [`run`](Timer::run) return.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::sync::{Arc, AtomicU64, Ordering};

    /// A task that counts its runs and never reschedules itself.
    #[derive(Default)]
    struct CountingTask(AtomicU64);

    impl TimerTask for CountingTask {
        fn run(&self, _: Instant) -> Option<Instant> {
            self.0.fetch_add(1, Ordering::Relaxed);
            None
        }
    }

    fn tasks(timer: &Timer, count: usize) -> Vec<Arc<CountingTask>> {
        let tasks: Vec<_> = (0..count).map(|_| Arc::new(CountingTask::default())).collect();
        for task in &tasks {
            let weak: Weak<CountingTask> = Arc::downgrade(task);
            timer.add(weak);
        }
        tasks
    }

    #[test]
    fn only_due_tasks_run() {
        let (timer, clock) = (Timer::default(), SystemClock);
        let (tasks, now) = (tasks(&timer, 3), clock.instant());
        let runs = || tasks.iter().map(|task| task.0.load(Ordering::Relaxed)).collect::<Vec<_>>();
        timer.run_due(&clock);
        assert_eq!(runs(), [0, 0, 0]);
        timer.wake_at(&*tasks[0], now + Duration::from_secs(3600));
        timer.wake_at(&*tasks[1], now + Duration::from_secs(3600));
        timer.wake_at(&*tasks[1], now); // The earliest time wins,
        timer.wake_at(&*tasks[1], now + Duration::from_secs(2 * 3600)); // regardless of the order of the calls.
        timer.run_due(&clock);
        timer.run_due(&clock);
        assert_eq!(runs(), [0, 1, 0]);
        assert_eq!(timer.state.lock().next_due_time(), Some(now + Duration::from_secs(3600)));
        timer.run_all_tasks_now(&clock);
        assert_eq!(runs(), [1, 2, 1]);
    }

    #[test]
    fn dropped_tasks_are_pruned() {
        let (timer, now) = (Timer::default(), SystemClock.instant());
        for _ in 0..10_000 {
            timer.wake_at(&*tasks(&timer, 1)[0], now + Duration::from_secs(3600));
        }
        let state = timer.state.lock();
        assert!(state.tasks.len() < 1000 && state.schedule_order.len() <= state.tasks.len());
    }
}
