//! Cooperative scheduling for tasks and threads that take records in a loop.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use crate::clock::Stopwatch;
use crate::sync::thread;

/// The number of calls on one thread between two yields.
const CALLS_PER_YIELD: u8 = 8;

thread_local! {
    static CALLS_SINCE_LAST_YIELD: Cell<u8> = const { Cell::new(0) };
}

/// Yields to the async runtime once every few calls. While a queue has a backlog, the next record is always ready, so a
/// task that takes records in a loop would otherwise starve other tasks.
pub(super) async fn yield_periodically() {
    CALLS_SINCE_LAST_YIELD.set((CALLS_SINCE_LAST_YIELD.get() + 1) % CALLS_PER_YIELD);
    if CALLS_SINCE_LAST_YIELD.get() == 0 {
        yield_now().await;
    }
}

/// Lets the async runtime run its other tasks.
pub(super) async fn yield_now() {
    let mut must_yield = true;
    poll_fn(|context| {
        if !std::mem::take(&mut must_yield) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A worker that ends [`CALLS_PER_YIELD`] jobs within this time has probably not slept.
const BUSY_TIME_MAX: Duration = Duration::from_millis(1);

/// The least time that a worker runs between two yields.
const RUN_TIME_MIN: Duration = Duration::from_micros(200);

/// A worker runs this many times as long as its last yield took, which bounds its loss on a busy machine.
const RUN_TIME_PER_YIELD_TIME: u32 = 10;

/// Makes a worker thread yield its processor while short jobs keep it from ever sleeping.
///
/// A thread whose sync has ended can be queued on that processor. Linux may then leave it waiting until the next scheduler tick, which
/// is ten times as long as the sync.
pub(super) struct BusyWorker {
    jobs: u8,
    since_first_job: Stopwatch,
    time_until_yield: Duration,
}

impl BusyWorker {
    pub(super) fn new() -> Self {
        BusyWorker { jobs: 0, since_first_job: Stopwatch::start(), time_until_yield: RUN_TIME_MIN }
    }

    /// Counts a job, and yields if that is due. The caller must hold no lock.
    pub(super) fn on_job_ended(&mut self) {
        self.count_job(thread::yield_now);
    }

    fn count_job(&mut self, yield_processor: impl FnOnce()) {
        self.jobs = (self.jobs + 1) % CALLS_PER_YIELD;
        if self.jobs != 0 {
            return;
        }
        let time = self.since_first_job.elapsed();
        self.time_until_yield = self.time_until_yield.saturating_sub(time);
        if self.time_until_yield.is_zero() && time < BUSY_TIME_MAX {
            let yielding = Stopwatch::start();
            yield_processor();
            self.time_until_yield = RUN_TIME_MIN.max(yielding.elapsed() * RUN_TIME_PER_YIELD_TIME);
        }
        self.since_first_job = Stopwatch::start();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::Simulation;

    /// Returns the number of yields during 800 jobs.
    fn count_yields(job_micros: u64, yield_micros: u64) -> u32 {
        let (mut worker, mut count) = (BusyWorker::new(), 0);
        for _ in 0..800 {
            thread::sleep(Duration::from_micros(job_micros));
            worker.count_job(|| {
                thread::sleep(Duration::from_micros(yield_micros));
                count += 1;
            });
        }
        count
    }

    #[test]
    fn only_a_busy_worker_yields_and_for_a_tenth_of_its_time_at_most() {
        let outcome = Simulation::new(1).run(|| {
            assert_eq!(count_yields(50, 1), 100);
            assert_eq!(count_yields(50, 3000), 2);
            assert_eq!(count_yields(1000, 1), 0);
        });
        assert_eq!(outcome.failure, None);
    }
}
