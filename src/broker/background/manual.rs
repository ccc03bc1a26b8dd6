//! The work of the background threads, done by a caller, for a broker that has none.

use crate::broker::Broker;
use crate::error::Result;

impl Broker {
    /// What `thalweg-flush` does, without waiting for the end of a flush interval, and `thalweg-settle`. An error is what the next
    /// append or acknowledgement of the partition gets.
    pub(crate) fn flush_by_hand(&self) {
        let topics = &self.engine().topics;
        topics.with_inherited().iter().for_each(|partition| topics.settle_inherited(partition));
        let flusher = topics.flusher();
        flusher.flush(&flusher.take_all());
        flusher.flush(&flusher.take_all()); // what came after a request is asked for with its end
    }

    /// What `thalweg-timer` and `thalweg-linger` do: fetches that have waited long enough end, batches that have lingered
    /// long enough are written.
    pub(crate) fn run_timer_by_hand(&self) {
        let engine = self.engine();
        engine.timer.run_due(&*engine.clock);
        engine.lingering.run_due(&*engine.clock);
    }

    /// What `thalweg-clean` does every `log.flush.offset.checkpoint.interval.ms`.
    pub(crate) fn tick_by_hand(&self) {
        self.engine().topics.tick();
    }

    /// What `thalweg-clean` does every `log.cleaner.backoff.ms`.
    pub(crate) fn compact_by_hand(&self) {
        while self.engine().topics.compact_next(&|_| true) {}
    }

    /// What `thalweg-clean` does every `offsets.retention.check.interval.ms`.
    pub(crate) fn expire_offsets_by_hand(&self) -> Result<()> {
        let engine = self.engine();
        engine.coordinator.expire(engine.config.get_offsets_retention())
    }

    /// Creates the topic of committed offsets, with fewer partitions than the first commit would create it with.
    pub(crate) fn create_offsets_topic(&self, partitions: i32) -> Result<()> {
        self.engine().coordinator.create_offsets_topic(partitions)
    }
}
