//! Handling of batches when `linger.ms` or `delivery.timeout.ms` expires, and when their queue is retired.

use std::time::Instant;

use super::writing::{RetryingBatch, WriteAttempt, set_result};
use super::{PartitionQueue, PendingBatch};
use crate::error::Error;
use crate::producer::local::batch::{BatchResult, SentBatch};
use crate::producer::local::producer_core::ProducerCore;
use crate::sync::Arc;
use crate::topic::UnwrittenProducerBatches;

impl PartitionQueue {
    /// Writes the batches whose linger time or retry backoff has expired at `now`.
    pub(in crate::producer) fn write_due_batches(self: &Arc<Self>, core: &ProducerCore, now: Instant) {
        let overdue = {
            let mut state = self.state.lock();
            state.linger_timer_deadline.take_if(|listed| *listed <= now);
            state.deferral.on_timer(now);
            let is_due = |pending: &PendingBatch| {
                pending.linger_deadline <= now || core.is_broker_closing() || core.memory.has_waiters()
            };
            if state.open_batch.as_ref().is_some_and(is_due) {
                self.close_open_batch(&mut state);
            }
            let prompt = state.closed_batches.back().filter(|pending| pending.is_prompt);
            prompt.map(|pending| Arc::clone(&pending.batch.partition))
        };
        if core.is_broker_closing() {
            // The broker is closing, so the linger timer will not run again. If another thread is writing, block on the
            // `writer` lock instead of scheduling another attempt.
            while let WriteAttempt::Completed(completed) = self.write_next_batch(core, Some(self.writer.lock()), false)
            {
                self.notify_all(completed);
            }
        }
        self.write_closed_batches(core);
        self.notify_written();
        if let Some(partition) = overdue {
            partition.request_prompt_sync(); // the expected waiter has not come
        }
        let mut state = self.state.lock();
        if let Some(at) = state.open_batch.as_ref().map(|pending| pending.linger_deadline) {
            self.schedule_timer(&mut state, core, at);
        }
    }

    /// Fails the batches that have exceeded `delivery.timeout.ms` at `now`. Returns whether the queue had any
    /// incomplete batches.
    pub(in crate::producer) fn fail_expired_batches(self: &Arc<Self>, core: &ProducerCore, now: Instant) -> bool {
        let timeout = core.config.get_delivery_timeout();
        // A timeout error that includes the last write error guarantees that the records are not in the log. So a batch
        // that is waiting for a retry must be failed while holding the `writer` lock. The lock keeps another thread
        // from retrying the write at the same time.
        let mut next_retry = None;
        let expired_retry = self.writer.try_lock().and_then(|writer| {
            let RetryingBatch { pending: PendingBatch { batch, .. }, error: cause, retry_at, .. } =
                writer.retrying.as_ref()?;
            next_retry = Some(*retry_at);
            let is_expired = batch.opened + timeout <= now && !batch.is_completed();
            (is_expired && self.fail_expired(core, batch, core.delivery_timeout_error(cause)))
                .then(|| Arc::clone(batch))
        });
        // A thread that found the lock taken here has left its batches, or the retry, to this one.
        match next_retry {
            _ if self.is_shutting_down(core) => self.write_closed_batches(core),
            Some(at) => self.schedule_timer(&mut self.state.lock(), core, at),
            None => self.schedule_write_of_ready_batches(core),
        }
        let (mut expired, mut has_incomplete) = (Vec::new(), expired_retry.is_some());
        if let Some(batch) = &expired_retry {
            self.notify_completed(batch);
        }
        {
            let mut state = self.state.lock();
            if state.open_batch.as_ref().is_some_and(|pending| pending.batch.opened + timeout <= now) {
                self.close_open_batch(&mut state); // only a stuck writer leaves a batch open this long
            }
            let closed = state.in_flight.iter().chain(state.closed_batches.iter().map(|pending| &pending.batch));
            for batch in closed.filter(|batch| !batch.is_completed()) {
                has_incomplete = true;
                if batch.opened + timeout <= now {
                    expired.push(Arc::clone(batch));
                }
            }
            has_incomplete |= state.open_batch.is_some();
        }
        for batch in expired {
            if self.fail_expired(core, &batch, Error::timeout(DELIVERY_TIMEOUT_MESSAGE)) {
                self.notify_completed(&batch);
            }
        }
        has_incomplete
    }

    /// Completes an expired batch with `error`. Returns `false` if the batch already had a result.
    fn fail_expired(&self, core: &ProducerCore, batch: &SentBatch, error: Error) -> bool {
        set_result(core, batch, BatchResult::Whole(Err(error.in_partition(&self.name))))
    }

    /// Stops accepting records, and fails all unwritten batches with `error`. A batch that another thread is writing is
    /// left to that thread, which either writes it or fails it without retrying.
    pub(in crate::producer) fn close_and_fail_unwritten_batches(self: &Arc<Self>, core: &ProducerCore, error: &Error) {
        let mut failed = Vec::new();
        let mut completed = Vec::new();
        {
            // Lock `state` first, so that a thread that holds `writer` now will find the queue retired afterwards.
            let mut state = self.state.lock();
            let mut writer = self.writer.try_lock();
            let retrying = writer.as_mut().and_then(|writer| writer.retrying.take()).map(|retrying| retrying.pending);
            self.close_open_batch(&mut state);
            (state.partition, state.last_batch) = (None, None);
            if retrying.is_some() {
                state.in_flight.clear();
            }
            failed.extend(retrying);
            failed.extend(std::mem::take(&mut state.closed_batches));
            // Set the results before unlocking. A flush or commit that finds the queue empty takes its batches as complete.
            for PendingBatch { batch, split_progress, write_error, .. } in &mut failed {
                // A failed write may have left the batch in the log, which `error` would deny.
                let error = write_error.take().unwrap_or_else(|| error.clone().in_partition(&self.name));
                set_result(core, batch, split_progress.fail_remaining(error));
            }
        }
        for PendingBatch { reservation, batch, deferred_bytes, .. } in failed {
            core.stats.record_completion(|| core.name(), &batch, reservation.builder.count());
            self.remove_queued_bytes(&reservation, deferred_bytes);
            core.memory.release(reservation);
            completed.push(batch);
        }
        core.stats.merge_direct_append_counts(&self.direct_stats);
        // Run the postponed callbacks and wake-ups of written batches now, because the linger timer will not visit this
        // queue again.
        self.notify_written();
        for batch in &completed {
            self.notify_completed(batch);
        }
        self.callbacks.run(self);
    }
}

/// The timeout message for an expired batch that has no known write error.
const DELIVERY_TIMEOUT_MESSAGE: &str =
    "the batch was not written within delivery.timeout.ms; if the write had already started, it may be in the log";
