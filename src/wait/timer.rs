//! The timer that runs background tasks when they are due.

use std::time::{Duration, Instant};

use super::panics::PanicCounter;
use crate::clock::Clock;
use crate::collections::{HashMap, SortedMap};
use crate::sync::{Condvar, Mutex, Weak};

/// Background work that the [`Timer`] runs at scheduled times.
pub(crate) trait TimerTask: Send + Sync {
    /// Performs the work that is due at `now`, and returns when the task must run next.
    fn run(&self, now: Instant) -> Option<Instant>;
}

/// Runs each task at its own due time. Scheduling or running one task does not scan the others.
///
/// Several threads can serve a timer. They run one task after the other, until one takes longer than [`SLOW_TASK`]. The others then
/// continue beside it. No two of them run the same task at a time, unless it [allows](Timer::allow_concurrent_run) that.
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
    schedule_order: SortedMap<(Instant, u64), TaskId>,
    tasks_added: u64,
    /// When this many tasks are registered, the timer removes the entries of tasks that have been dropped.
    prune_at_task_count: usize,
    /// When it next does so although no task is added.
    next_prune: Option<Instant>,
    has_thread: bool,
    /// The number of threads that run no task.
    idle_threads: usize,
    /// The times at which the sleeping threads wake by themselves.
    alarms: Vec<Instant>,
    /// The task that was started last, while it runs, and when it counts as slow.
    current: Option<(TaskId, Instant)>,
    stopped: bool,
}

struct TimerEntry {
    task: Weak<dyn TimerTask>,
    /// Orders tasks that are due at the same time. Their addresses would differ between runs.
    number: u64,
    /// When the task is due. Unless it is running, it then has an entry in `schedule_order`.
    due: Option<Instant>,
    is_running: bool,
}

/// Identifies a task by its memory address. No other task can get the same address, because the timer's `Weak`
/// reference keeps the task's allocation alive.
type TaskId = usize;

/// The lower bound for `prune_at_task_count`, the number of registered tasks at which the timer removes the entries of
/// dropped tasks.
const PRUNE_THRESHOLD_MIN: usize = 64;

const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// The longest time for which one task delays the others, if another thread is available.
const SLOW_TASK: Duration = Duration::from_millis(10);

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

    /// Returns when an idle thread must start the next task.
    fn next_start_time(&self) -> Option<Instant> {
        self.next_due_time().map(|due| self.current.map_or(due, |(_, slow_at)| due.max(slow_at)))
    }

    /// Returns whether all sleeping threads would miss the start of the next task.
    fn lacks_alarm(&self) -> bool {
        self.next_start_time().is_some_and(|start| self.alarms.iter().all(|alarm| start < *alarm))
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
        if entry.is_running {
            return false;
        }
        let is_next = self.next_due_time().is_none_or(|next| at < next);
        self.schedule_order.insert((at, number), id);
        is_next
    }

    /// Unschedules the earliest task if it is due at `now`. The caller must pass it to [`Timer::run_task`].
    fn take_due(&mut self, now: Instant) -> Option<Weak<dyn TimerTask>> {
        if self.next_prune <= Some(now) {
            self.next_prune = Some(now + PRUNE_INTERVAL);
            self.prune_dropped_tasks();
        }
        let (_, id) = self.schedule_order.pop_first_if(|(due, _)| *due <= now)?;
        let entry = self.tasks.get_mut(&id)?;
        entry.due = None;
        Some(Weak::clone(&entry.task))
    }

    /// Records that a thread of the timer starts a task.
    fn begin(&mut self, id: TaskId, now: Instant) {
        self.tasks.entry(id).and_modify(|entry| entry.is_running = true);
        (self.current, self.idle_threads) = (Some((id, now + SLOW_TASK)), self.idle_threads - 1);
    }

    /// Schedules a task that has run since `start`, if it was woken meanwhile. It follows the others that were due then.
    fn end(&mut self, id: TaskId, start: Instant) {
        self.idle_threads += 1;
        self.current.take_if(|(current, _)| *current == id);
        self.clear_running(id, Some(start));
    }

    fn clear_running(&mut self, id: TaskId, not_before: Option<Instant>) {
        let Some(entry) = self.tasks.get_mut(&id).filter(|entry| entry.is_running) else { return };
        entry.is_running = false;
        if let Some(due) = entry.due.take() {
            self.schedule(id, due.max(not_before.unwrap_or(due)));
        }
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
        tasks.shrink_to_fit();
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
        state.tasks.insert(task.as_ptr().addr(), TimerEntry { task, number, due: None, is_running: false });
    }

    /// Schedules a registered task for `at`, unless it is already due earlier. The timer thread is notified only if it
    /// would otherwise sleep past `at`, so a steady load causes no extra wake-ups.
    pub(crate) fn wake_at(&self, task: &dyn TimerTask, at: Instant) {
        let mut state = self.state.lock();
        if state.schedule(std::ptr::from_ref(task).addr(), at) && state.lacks_alarm() {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Lets another thread start `task` when it is due, although its current run has not ended.
    pub(crate) fn allow_concurrent_run(&self, task: &dyn TimerTask) {
        self.state.lock().clear_running(std::ptr::from_ref(task).addr(), None);
        self.changed.notify_one();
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
        let tasks: SortedMap<_, _> =
            self.state.lock().tasks.values().map(|entry| (entry.number, Weak::clone(&entry.task))).collect();
        self.state.lock().prune_dropped_tasks();
        let now = clock.instant();
        for task in tasks.values().filter_map(Weak::upgrade) {
            self.panics.catch("a timer task", || task.run(now));
        }
    }

    /// Runs tasks when they are due, until [`stop`](Timer::stop).
    pub(crate) fn run(&self, clock: &dyn Clock) {
        self.run_in_pool(clock, &|| ());
    }

    /// Like [`run`](Timer::run), but calls `add_thread` before a task that leaves no thread idle.
    pub(crate) fn run_in_pool(&self, clock: &dyn Clock, add_thread: &dyn Fn()) {
        let mut state = self.state.lock();
        state.idle_threads += 1;
        while !state.stopped {
            let now = clock.instant();
            match state.next_start_time() {
                None => self.changed.wait(&mut state),
                Some(next) if now < next => {
                    // If another thread will start the task, this one is needed only in case that task is slow.
                    let alarm = if state.lacks_alarm() { next } else { next.checked_add(SLOW_TASK).unwrap_or(next) };
                    state.alarms.push(alarm);
                    self.changed.wait_until(&mut state, alarm);
                    if let Some(index) = state.alarms.iter().position(|other| *other == alarm) {
                        state.alarms.swap_remove(index);
                    }
                }
                Some(_) => {
                    let Some(task) = state.take_due(now) else { continue };
                    state.begin(task.as_ptr().addr(), now);
                    let (has_idle_thread, lacks_alarm) = (0 < state.idle_threads, state.lacks_alarm());
                    drop(state);
                    if !has_idle_thread {
                        add_thread();
                    } else if lacks_alarm {
                        self.changed.notify_one();
                    }
                    self.run_task(&task, now);
                    state = self.state.lock();
                    state.end(task.as_ptr().addr(), now);
                }
            }
        }
    }

    /// Runs the tasks that are due, on the calling thread.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn run_due(&self, clock: &dyn Clock) {
        let (now, mut state) = (clock.instant(), self.state.lock());
        let due: Vec<_> = std::iter::from_fn(|| state.take_due(now)).collect();
        drop(state);
        due.iter().for_each(|task| self.run_task(task, now));
    }

    fn run_task(&self, task: &Weak<dyn TimerTask>, now: Instant) {
        let Some(running) = task.upgrade() else { return };
        let next = self.panics.catch("a timer task", || running.run(now)).unwrap_or(Some(now + RETRY_AFTER_PANIC));
        drop(running); // This may drop the task itself, so no lock may be held.
        if let Some(next) = next {
            self.state.lock().schedule(task.as_ptr().addr(), next);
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
    use crate::scheduler::Simulation;
    use crate::sync::{Arc, AtomicU64, Ordering, thread};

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

    /// A task that takes a second.
    struct SlowTask;

    impl TimerTask for SlowTask {
        fn run(&self, _: Instant) -> Option<Instant> {
            thread::sleep(Duration::from_secs(1));
            None
        }
    }

    #[test]
    fn second_thread_wakes_only_for_the_case_that_a_task_is_slow() {
        let outcome = Simulation::new(1).run(|| {
            let (timer, slow) = (Timer::default(), Arc::new(SlowTask));
            timer.add(Arc::<SlowTask>::downgrade(&slow));
            let (next, due) = (tasks(&timer, 1).remove(0), SystemClock.instant() + SLOW_TASK);
            timer.wake_at(&*slow, due);
            timer.wake_at(&*next, due);
            thread::scope(|scope| {
                (0..2).for_each(|_| _ = scope.spawn(|| timer.run(&SystemClock)));
                thread::sleep(SLOW_TASK / 2);
                assert_eq!(timer.state.lock().alarms, [due, due + SLOW_TASK]);
                for runs in [0, 1] {
                    thread::sleep(SLOW_TASK);
                    assert_eq!(next.0.load(Ordering::Relaxed), runs);
                }
                // Both threads now sleep without an alarm. The one that `wake_at` wakes must wake the other.
                thread::sleep(Duration::from_secs(2));
                timer.wake_at(&*slow, due);
                timer.wake_at(&*next, due);
                thread::sleep(2 * SLOW_TASK);
                assert_eq!(next.0.load(Ordering::Relaxed), 2);
                timer.stop();
            });
        });
        assert_eq!(outcome.failure, None);
    }
}
