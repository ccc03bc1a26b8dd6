//! The background threads of cluster clients. No other file of this module spawns threads.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::wait::{Deadlines, Timer};

/// Timeout of each poll on a polling thread, and the longest backoff between retries.
const LOOK: Duration = Duration::from_millis(100);

type Work = Box<dyn FnOnce() + Send>;

/// A thread that runs tasks in order. After this handle is dropped, the thread finishes the queued tasks and exits; it
/// is not joined.
#[derive(Debug)]
pub(super) struct Worker(Arc<Line>);

#[derive(Default)]
struct Line {
    /// The queued tasks, and whether the worker's handle has been dropped.
    state: Mutex<(VecDeque<Work>, bool)>,
    changed: Condvar,
}

impl std::fmt::Debug for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Line").field("len", &self.state.lock().0.len()).finish_non_exhaustive()
    }
}

impl Worker {
    pub(super) fn start(name: &str) -> Result<Self> {
        let line = Arc::<Line>::default();
        let own = Arc::clone(&line);
        spawn(name, move || own.run())?;
        Ok(Worker(line))
    }

    pub(super) fn do_later(&self, work: impl FnOnce() + Send + 'static) {
        self.0.state.lock().0.push_back(Box::new(work));
        self.0.changed.notify_one();
    }
}

impl Line {
    fn run(&self) {
        let mut state = self.state.lock();
        loop {
            if let Some(work) = state.0.pop_front() {
                drop(state);
                work();
                state = self.state.lock();
            } else if state.1 {
                return;
            } else {
                self.changed.wait(&mut state);
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.state.lock().1 = true;
        self.0.changed.notify_one();
    }
}

/// A thread that wakes async tasks at their deadlines.
#[derive(Debug)]
pub(super) struct Alarms {
    timer: Arc<Timer>,
    pub(super) deadlines: Arc<Deadlines>,
}

impl Alarms {
    pub(super) fn start() -> Result<Self> {
        let timer = Arc::<Timer>::default();
        let deadlines = Deadlines::new(&timer);
        let own = Arc::clone(&timer);
        timer.start();
        spawn("thalweg-kafka-timer", move || own.run(&SystemClock))?;
        Ok(Alarms { timer, deadlines })
    }
}

impl Drop for Alarms {
    fn drop(&mut self) {
        self.timer.stop();
    }
}

/// Spawns a thread that calls `poll` repeatedly until `stop` is set. The argument of `poll` is its timeout.
pub(super) fn keep_looking(
    name: &str,
    is_over: &Arc<AtomicBool>,
    look: impl Fn(Duration) + Send + 'static,
) -> Result<()> {
    let is_over = Arc::clone(is_over);
    spawn(name, move || {
        while !is_over.load(Ordering::Acquire) {
            look(LOOK);
        }
    })
}

/// Repeats `request` with exponential backoff until its result satisfies `is_final` or `time` has elapsed, and returns
/// the last result. `request` receives the remaining time.
pub(super) fn ask_until<T>(time: Duration, ask: impl Fn(Duration) -> T, is_final: impl Fn(&T) -> bool) -> T {
    let (end, mut pause) = (SystemClock.instant() + time, Duration::from_millis(5));
    let left = || end.saturating_duration_since(SystemClock.instant());
    loop {
        let answer = ask(left());
        if is_final(&answer) || left() <= pause + LOOK {
            return answer;
        }
        thread::sleep(pause);
        pause = LOOK.min(pause * 2);
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<()> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned
        .map(drop)
        .map_err(|error| Error::illegal_state("could not spawn a thread for the cluster client").caused_by(error))
}
