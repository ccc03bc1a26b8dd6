//! Parks and unparks the threads of a simulation, so that only the one whose turn it is runs.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::{Cell, OnceCell, RefCell};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::thread::{self, Thread};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Outcome;
use super::state::{Event, State, ThreadNumber};

thread_local! {
    /// It is initialized before the thread's other thread-locals, so their destructors still run during the thread's turn.
    static CURRENT: OnceCell<SimulatedThread> = const { OnceCell::new() };
    /// The operations that remain of this thread's time slice. It is 0 outside a simulation.
    static TIME_SLICE: Cell<usize> = const { Cell::new(0) };
    /// Whether any thread waited for a lock when this turn began. If not, an unlock has nobody to wake.
    static HAS_CONTENDED_LOCK: Cell<bool> = const { Cell::new(false) };
    static INTERRUPTION: RefCell<Option<Interruption>> = const { RefCell::new(None) };
}

/// A function that a thread calls just before it locks a mutex.
struct Interruption {
    /// The number of mutexes that the thread has locked since the interruption was set.
    locks: usize,
    /// The value of `locks` at which `handler` is called.
    at: usize,
    handler: Option<Box<dyn FnOnce()>>,
}

/// The values of [`Run::turn`] before the first thread runs, and after a failure.
const NOT_STARTED: usize = usize::MAX;
const FAILED: usize = usize::MAX - 1;

struct Run {
    shared: Mutex<Shared>,
    /// The number of the thread that may run.
    turn: AtomicUsize,
    /// Notified when the last thread has ended or halted.
    ended: Condvar,
}

struct Shared {
    state: State,
    threads: Vec<Thread>,
    failure: Option<String>,
    /// Whether the scheduler has found the failure, so that no panic shows where the threads are.
    is_stuck: bool,
    halted_threads: usize,
}

/// A thread's membership of a run. Dropping it passes the turn on for good.
struct SimulatedThread {
    run: Arc<Run>,
    number: ThreadNumber,
}

/// Lets a new thread join a run.
pub(super) struct Admission(Arc<Run>, ThreadNumber);

pub(super) fn run(state: State, thread_name: &str, main: impl FnOnce() + Send + 'static) -> Outcome {
    record_panics();
    let shared = Shared { state, threads: Vec::new(), failure: None, is_stuck: false, halted_threads: 0 };
    let run = Arc::new(Run { shared: Mutex::new(shared), turn: AtomicUsize::new(NOT_STARTED), ended: Condvar::new() });
    let admission = Admission(Arc::clone(&run), 0);
    let builder = thread::Builder::new().name(thread_name.to_owned());
    let first = builder.spawn(move || {
        admission.enter();
        main();
    });
    run.add(first.expect("cannot start the first thread of a simulation").thread());
    run.pass_turn(run.shared.lock());
    let mut shared = run.shared.lock();
    run.ended.wait_while(&mut shared, |shared| shared.halted_threads < shared.state.live_threads().count());
    shared.state.outcome(shared.failure.clone())
}

/// Makes a panic fail its run, even if a background thread catches it.
fn record_panics() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if is_active() {
                with_current(|current| _ = current.run.shared.lock().failure.get_or_insert(panic.to_string()));
            }
            previous(panic);
        }));
    });
}

impl Run {
    fn add(&self, thread: &Thread) -> ThreadNumber {
        let mut shared = self.shared.lock();
        shared.threads.push(thread.clone());
        shared.state.add_thread()
    }

    fn pass_turn(&self, mut shared: MutexGuard<'_, Shared>) {
        match shared.failure.clone().map_or_else(|| shared.state.next_thread(), Err) {
            Ok(Some(next)) => {
                let thread = shared.threads[next].clone();
                drop(shared);
                if self.turn.swap(next, Ordering::Release) != next {
                    thread.unpark();
                }
            }
            Ok(None) => _ = self.ended.notify_all(),
            Err(failure) => {
                shared.is_stuck = shared.failure.replace(failure).is_none();
                self.turn.store(FAILED, Ordering::Release);
                shared.threads.iter().for_each(Thread::unpark);
                self.ended.notify_all();
            }
        }
    }
}

impl SimulatedThread {
    /// Applies `change`, and lets the scheduler choose again. Returns whether this thread's last wait has timed out.
    fn reschedule(&self, change: impl FnOnce(&mut State)) -> bool {
        let mut shared = self.run.shared.lock();
        change(&mut shared.state);
        self.run.pass_turn(shared);
        self.wait_for_turn()
    }

    fn wait_for_turn(&self) -> bool {
        loop {
            match self.run.turn.load(Ordering::Acquire) {
                FAILED => self.halt(),
                turn if turn == self.number => break,
                _ => thread::park(),
            }
        }
        let state = &mut self.run.shared.lock().state;
        TIME_SLICE.set(state.next_time_slice());
        HAS_CONTENDED_LOCK.set(state.has_contended_lock());
        state.has_timed_out(self.number)
    }

    /// Stops this thread for good. Unwinding would run destructors that wait for the other threads.
    fn halt(&self) -> ! {
        let mut shared = self.run.shared.lock();
        let trace = if shared.is_stuck { Backtrace::capture() } else { Backtrace::disabled() };
        if let Some(failure) = shared.failure.as_mut().filter(|_| trace.status() == BacktraceStatus::Captured) {
            *failure += &format!("\nthread {}:\n{trace}", thread::current().name().unwrap_or("without a name"));
        }
        shared.halted_threads += 1;
        self.run.ended.notify_all();
        drop(shared);
        loop {
            thread::park();
        }
    }
}

impl Drop for SimulatedThread {
    fn drop(&mut self) {
        TIME_SLICE.set(0);
        let mut shared = self.run.shared.lock();
        shared.state.remove_thread(self.number);
        self.run.pass_turn(shared);
    }
}

impl Admission {
    /// Prepares the start of a thread, if the caller is simulated. It must call [`add_thread`] before its turn ends.
    pub(super) fn prepare() -> Option<Self> {
        let prepare =
            |current: &SimulatedThread| Admission(Arc::clone(&current.run), current.run.shared.lock().threads.len());
        is_active().then(|| with_current(prepare))
    }

    /// Makes the calling thread a part of the run, and waits for its first turn.
    pub(super) fn enter(self) {
        CURRENT.with(|current| current.get_or_init(|| SimulatedThread { run: self.0, number: self.1 }).wait_for_turn());
    }
}

pub(super) fn add_thread(thread: &Thread) -> Option<ThreadNumber> {
    is_active().then(|| with_current(|current| current.run.add(thread)))
}

/// Returns whether the calling thread belongs to a simulation.
#[inline]
pub(crate) fn is_active() -> bool {
    TIME_SLICE.get() != 0
}

fn with_current<T>(access: impl FnOnce(&SimulatedThread) -> T) -> T {
    CURRENT.with(|current| access(current.get().expect("this thread is not in a simulation")))
}

pub(super) fn with_state<T>(access: impl FnOnce(&mut State) -> T) -> T {
    with_current(|current| access(&mut current.run.shared.lock().state))
}

/// Counts one operation, before which other threads may run. Returns whether the caller is simulated.
#[inline]
pub(super) fn step() -> bool {
    match TIME_SLICE.get() {
        0 => return false,
        1 => _ = with_current(|current| current.reschedule(|state| state.preempt(current.number))),
        left => TIME_SLICE.set(left - 1),
    }
    true
}

/// Runs `task`, and calls `handler` just before the task's lock of a mutex that has the index `at`. Returns the task's result, and how
/// many mutexes it has locked. A preemption seldom falls between two particular critical sections, but this can aim there.
pub fn interrupt_at_lock<T>(at: usize, handler: impl FnOnce() + 'static, task: impl FnOnce() -> T) -> (T, usize) {
    INTERRUPTION.set(Some(Interruption { locks: 0, at, handler: Some(Box::new(handler)) }));
    let result = task();
    (result, INTERRUPTION.take().map_or(0, |interruption| interruption.locks))
}

/// Counts that a simulated thread is about to lock a mutex, and calls the handler that is due.
pub(super) fn count_lock() {
    let take_due = |slot: &RefCell<Option<Interruption>>| {
        let mut slot = slot.borrow_mut();
        let interruption = slot.as_mut()?;
        interruption.locks += 1;
        interruption.handler.take_if(|_| interruption.at < interruption.locks)
    };
    // The destructor of another thread-local can lock a mutex after this one is gone.
    if let Ok(Some(handler)) = INTERRUPTION.try_with(take_due) {
        handler();
    }
}

/// Blocks a simulated thread until `event` or `deadline`. Returns whether the deadline came first.
pub(super) fn wait_for(event: Event, deadline: Option<Instant>) -> bool {
    with_current(|current| current.reschedule(|state| state.begin_wait(current.number, event, deadline)))
}

/// Lets the threads that wait for the lock at `address` try again.
#[inline]
pub(super) fn announce_unlock(address: usize) {
    if HAS_CONTENDED_LOCK.get() && is_active() {
        with_state(|state| state.wake(Event::Unlock(address), usize::MAX));
    }
}
