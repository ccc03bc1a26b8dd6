//! Synchronous equivalents of the background threads, for simulations that run a broker without threads.

use crate::broker::{Broker, Engine};

/// Limits the rounds of `run_due_background_tasks`, in case a task is always due. Each round sends up to 1000 scheduled records.
const MAX_ROUNDS: usize = 100_000;

impl Engine {
    /// Runs the timers and the flushes until no timer is due.
    pub(crate) fn run_due_background_tasks(&self) {
        for _ in 0..MAX_ROUNDS {
            self.run_timers_manually();
            self.flush_manually();
            let now = self.clock.instant();
            if !self.timer.has_due_task(now) && !self.linger_timer.has_due_task(now) {
                return;
            }
        }
    }

    fn flush_manually(&self) {
        let topics = &self.topics;
        let flusher = topics.flusher();
        flusher.flush(&flusher.take_all(), &*self.clock);
        flusher.flush(&flusher.take_all(), &*self.clock); // a completed flush can schedule another one for later appends
        flusher.maintain_journal();
    }

    /// Does the work of `thalweg-timer` and `thalweg-linger`: completes expired fetches, and writes batches whose
    /// linger time has passed.
    pub(crate) fn run_timers_manually(&self) {
        self.timer.run_due(&*self.clock);
        self.linger_timer.run_due(&*self.clock);
    }
}

impl Broker {
    /// Does the work of the threads `thalweg-flush`, `thalweg-seal` and `thalweg-journal` on the calling thread: runs
    /// all queued flushes without waiting for flush intervals. A flush syncs `os` topics
    /// only as far as an append has requested. An error is reported by the partition's next append or acknowledgement.
    pub(crate) fn flush_manually(&self) {
        self.engine().flush_manually();
    }
}
