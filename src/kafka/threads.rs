//! The background threads of cluster clients. No other file of this module spawns threads.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::wait::{Deadlines, Timer, contain_panic};

/// Timeout of each poll on a polling thread, and the longest backoff between retries.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

type QueuedTask = Box<dyn FnOnce() + Send>;

/// A thread that runs tasks in order. After this handle is dropped, the thread finishes the queued tasks and exits; it
/// is not joined.
#[derive(Debug)]
pub(super) struct WorkerThread(mpsc::Sender<QueuedTask>);

impl WorkerThread {
    pub(super) fn start(name: &str) -> Result<Self> {
        let (queue, tasks) = mpsc::channel::<QueuedTask>();
        spawn(name, move || tasks.into_iter().for_each(contain_panic))?;
        Ok(WorkerThread(queue))
    }

    pub(super) fn submit(&self, work: impl FnOnce() + Send + 'static) {
        let _ = self.0.send(Box::new(work)); // the thread outlives this handle, even if a task panics
    }
}

/// A thread that wakes async tasks at their deadlines.
#[derive(Debug)]
pub(super) struct TimerThread {
    timer: Arc<Timer>,
    pub(super) deadlines: Arc<Deadlines>,
}

impl TimerThread {
    pub(super) fn start() -> Result<Self> {
        let timer = Arc::<Timer>::default();
        let deadlines = Deadlines::new(&timer);
        let own = Arc::clone(&timer);
        timer.mark_thread_started();
        spawn("thalweg-kafka-timer", move || own.run(&SystemClock))?;
        Ok(TimerThread { timer, deadlines })
    }
}

impl Drop for TimerThread {
    fn drop(&mut self) {
        self.timer.stop();
    }
}

/// Repeats `request` with exponential backoff until its result satisfies `is_final` or `time` has elapsed, and returns
/// the last result. `request` receives the remaining time.
pub(super) fn retry_until<T>(time: Duration, request: impl Fn(Duration) -> T, is_final: impl Fn(&T) -> bool) -> T {
    let (end, mut backoff) = (SystemClock.instant() + time, Duration::from_millis(5));
    let remaining = || end.saturating_duration_since(SystemClock.instant());
    loop {
        let result = request(remaining());
        if is_final(&result) || remaining() <= backoff + POLL_INTERVAL {
            return result;
        }
        thread::sleep(backoff);
        backoff = POLL_INTERVAL.min(backoff * 2);
    }
}

pub(super) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<()> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned
        .map(drop)
        .map_err(|error| Error::illegal_state("could not spawn a thread for the cluster client").caused_by(error))
}
