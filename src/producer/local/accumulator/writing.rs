//! Writing the oldest closed batch: it is appended to the log, retried, or failed.

use std::time::Instant;

use super::direct_append::DirectAppendBackoff;
use super::{BatchLimits, PartitionQueue, PendingBatch};
use crate::error::{Error, ErrorKind, Result};
use crate::log::AppendInfo;
use crate::producer::local::batch::{BatchResult, SentBatch};
use crate::producer::local::memory::{BufferReservation, GrantedRequests};
use crate::producer::local::producer_core::ProducerCore;
use crate::producer::local::split::split;
use crate::record::{BatchBuilder, Malformed};
use crate::sync::{Arc, MutexGuard, Ordering};
use crate::types::Compression;

#[derive(Debug, Default)]
pub(super) struct WriterState {
    /// The idempotent producer's state for this partition, set by the first write.
    pub(super) sequence_state: Option<SequenceState>,
    /// Used instead of `sequence_state` by a transactional producer, which never appends directly.
    txn_sequence_state: Option<SequenceState>,
    pub(super) retrying: Option<RetryingBatch>,
    pub(super) direct_append_backoff: DirectAppendBackoff,
}

/// The id and epoch of an idempotent producer, and the sequence number of its next record in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct SequenceState {
    producer_id: i64,
    epoch: i16,
    sequence: i32,
}

impl SequenceState {
    /// Writes the producer id, epoch and base sequence into the batch header.
    #[inline]
    pub(super) fn write_to_batch_header(&self, builder: &mut BatchBuilder) {
        builder.set_producer(self.producer_id, self.epoch, self.sequence);
    }

    /// Advances the sequence number after `count` records were appended.
    #[inline]
    pub(super) fn advance(&mut self, count: i32) {
        self.sequence = next_sequence(self.sequence, count);
    }
}

/// A batch that failed with a transient error and waits for its retry.
#[derive(Debug)]
pub(super) struct RetryingBatch {
    pub(super) pending: PendingBatch,
    retry_at: Instant,
    attempts: u32,
    /// The error of the last attempt.
    pub(super) error: Error,
}

/// The result of one attempt to write the next batch.
pub(super) enum WriteAttempt {
    /// Another thread holds the writer lock. It checks the queue again after unlocking.
    WriterBusy,
    /// There was nothing to write.
    Empty,
    /// A batch completed, and its buffer memory was granted to these blocked senders. The caller must wake the senders,
    /// and must also notify the batch's waiters and callbacks.
    Completed(Arc<SentBatch>, GrantedRequests),
    /// The oldest batch is in retry backoff until this time.
    RetryAt(Instant),
}

impl PartitionQueue {
    /// Writes the oldest closed batch, if there is one. `writer` is `None` if the caller could not get the lock.
    pub(super) fn write_next_batch(
        &self,
        core: &ProducerCore,
        writer: Option<MutexGuard<'_, WriterState>>,
        synced_by_caller: bool,
    ) -> WriteAttempt {
        let Some(mut writer) = writer else { return WriteAttempt::WriterBusy };
        let (pending, attempts) = match writer.retrying.take() {
            Some(retrying) if core.engine.clock.instant() < retrying.retry_at && !self.is_shutting_down(core) => {
                let at = retrying.retry_at;
                writer.retrying = Some(retrying);
                return WriteAttempt::RetryAt(at);
            }
            Some(RetryingBatch { pending, attempts, .. }) => (pending, attempts),
            None => match self.take_next_ready_batch(core) {
                Some(pending) => (pending, 0),
                None => return WriteAttempt::Empty,
            },
        };
        let mut pending = pending;
        if pending.batch.is_completed() {
            return self.complete_and_release_batch(core, writer, pending, None); // it has already expired
        }
        let attempted = self.append(core, &mut writer, &mut pending, synced_by_caller);
        let outcome = match attempted {
            Ok(outcome) => outcome,
            Err(error) if self.is_shutting_down(core) => pending.split_progress.fail_remaining(error),
            Err(error) => {
                let now = core.engine.clock.instant();
                match core.next_retry_at(&error, attempts, pending.batch.opened, now) {
                    Some(Ok(at)) => {
                        core.stats.record_retry(pending.reservation.builder.count());
                        writer.retrying = Some(RetryingBatch { pending, retry_at: at, attempts: attempts + 1, error });
                        return WriteAttempt::RetryAt(at);
                    }
                    Some(Err(timeout)) => pending.split_progress.fail_remaining(timeout),
                    None => pending.split_progress.fail_remaining(error),
                }
            }
        };
        self.complete_and_release_batch(core, writer, pending, Some(outcome))
    }

    /// Returns whether the broker is closing or the queue is retired, in which case a failed write is not retried.
    pub(super) fn is_shutting_down(&self, core: &ProducerCore) -> bool {
        core.is_broker_closing() || self.state.lock().partition.is_none()
    }

    /// Completes a batch, removes it from the queue and releases its memory.
    fn complete_and_release_batch(
        &self,
        core: &ProducerCore,
        writer: MutexGuard<'_, WriterState>,
        pending: PendingBatch,
        outcome: Option<BatchResult>,
    ) -> WriteAttempt {
        let PendingBatch { reservation, batch, .. } = pending;
        complete_batch(core, &batch, outcome, reservation.builder.count());
        self.queued_bytes.fetch_sub(reservation.builder.len() as u64, Ordering::Relaxed);
        if let Some(end) = batch.end_offset() {
            self.last_append_end_offset.fetch_max(end, Ordering::AcqRel);
        }
        self.state.lock().in_flight = None; // before unlocking, because the next writer sets it
        MutexGuard::unlock_fair(writer); // the sync leader may be waiting, and many threads wait for it
        WriteAttempt::Completed(batch, core.memory.release_without_waking(reservation))
    }

    fn take_next_ready_batch(&self, core: &ProducerCore) -> Option<PendingBatch> {
        let mut state = self.state.lock();
        if state.closed_batches.is_empty() && state.has_ready_batch(core) {
            self.close_open_batch(&mut state);
        }
        let pending = state.closed_batches.pop_front()?;
        state.in_flight = Some(Arc::clone(&pending.batch));
        Some(pending)
    }

    /// Appends a batch to the log, splitting it if it is too large.
    ///
    /// After an error, one of two things holds. Either the log contains exactly the parts that `pending.split_progress`
    /// records as written, or the outcome is unknown and the log accepts no further appends.
    fn append(
        &self,
        core: &ProducerCore,
        writer: &mut WriterState,
        pending: &mut PendingBatch,
        synced_by_caller: bool,
    ) -> Result<BatchResult> {
        let limits = self.state.lock().limits;
        let PendingBatch { reservation: BufferReservation { builder, .. }, batch, durability, split_progress, .. } =
            pending;
        let started = core.engine.clock.instant();
        let mut append = |builder: &mut BatchBuilder| {
            let appended = self.append_builder(core, writer, builder, &limits, |bytes| {
                batch.partition.append(bytes, *durability, synced_by_caller)
            })?;
            Ok(appended)
        };
        let whole = if split_progress.has_started() { None } else { Some(append(builder)) };
        let outcome = match whole {
            Some(Err(error)) if is_too_large(&error) && builder.count() > 1 => {
                core.stats.record_split();
                self.ratio.reset_after_split(limits.compression, 1.0);
                None
            }
            Some(appended) => Some(BatchResult::Whole(Ok(appended?))),
            None => None,
        };
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => {
                split(builder, split_progress, &mut append)?;
                split_progress.take_result()
            }
        };
        let ended = core.engine.clock.instant();
        core.stats.record_append(batch.opened, started, ended);
        Ok(outcome)
    }

    /// Stamps the batch with the producer id, epoch and sequence number, then compresses it and passes it to `append`.
    fn append_builder(
        &self,
        core: &ProducerCore,
        writer: &mut WriterState,
        builder: &mut BatchBuilder,
        limits: &BatchLimits,
        append: impl FnOnce(&mut [u8]) -> Result<AppendInfo>,
    ) -> Result<AppendInfo> {
        if let Some(transactional) = &core.transactional {
            let producer = transactional.producer_id_and_epoch();
            let known =
                writer.txn_sequence_state.filter(|it| (it.producer_id, it.epoch) == (producer.id, producer.epoch));
            let first = SequenceState { producer_id: producer.id, epoch: producer.epoch, sequence: 0 };
            let identity = writer.txn_sequence_state.insert(known.unwrap_or(first));
            identity.write_to_batch_header(builder);
            builder.set_transactional(true);
            let append = |bytes: &mut [u8]| transactional.append(core, producer, &self.name, || append(bytes));
            return self
                .compress_and_append(core, builder, limits, append)
                .inspect(|_| identity.advance(builder.count()));
        }
        let identity = match writer.sequence_state {
            None if core.config.get_enable_idempotence() => {
                let identity = SequenceState { producer_id: core.producer_id()?, epoch: 0, sequence: 0 };
                Some(*writer.sequence_state.insert(identity))
            }
            identity => identity,
        };
        if let Some(identity) = identity {
            identity.write_to_batch_header(builder);
        }
        let count = builder.count();
        let appended = self.compress_and_append(core, builder, limits, append);
        if let Some(identity) = &mut writer.sequence_state {
            match &appended {
                Ok(_) => identity.advance(count),
                // The log's sequence number differs from this producer's, so start a new epoch at sequence 0.
                Err(error) if matches!(error.kind(), ErrorKind::OutOfOrderSequence { .. }) => {
                    writer.sequence_state = match identity.epoch.checked_add(1) {
                        Some(epoch) => Some(SequenceState { epoch, sequence: 0, ..*identity }),
                        None => Some(SequenceState { producer_id: core.new_producer_id()?, epoch: 0, sequence: 0 }),
                    };
                }
                Err(_) => {}
            }
        }
        appended
    }

    /// Finishes the batch, compressing it if configured, and passes its bytes to `append`.
    fn compress_and_append(
        &self,
        core: &ProducerCore,
        builder: &mut BatchBuilder,
        limits: &BatchLimits,
        append: impl FnOnce(&mut [u8]) -> Result<AppendInfo>,
    ) -> Result<AppendInfo> {
        let is_compressed = limits.compression != Compression::None;
        let mut compressed = if is_compressed { core.memory.take_compression_buffer() } else { Vec::new() };
        builder.swap_compression_buffer(&mut compressed);
        let uncompressed_len = builder.len();
        let appended = match builder.finish(limits.compression, limits.level) {
            Ok(bytes) => {
                let len = bytes.len();
                self.ratio.record(limits.compression, len as f32 / uncompressed_len as f32);
                append(bytes).inspect(|_| core.stats.record_size(uncompressed_len, len))
            }
            Err(Malformed::UnsupportedCompression(codec)) => {
                Err(Error::new(ErrorKind::UnsupportedCompression { codec }))
            }
            Err(malformed) => Err(Error::illegal_argument(format!("cannot encode the batch: {malformed}"))),
        };
        builder.swap_compression_buffer(&mut compressed);
        if is_compressed {
            core.memory.return_compression_buffer(compressed);
        }
        appended
    }
}

/// Returns the sequence number that follows `count` records starting at `sequence`. It wraps to 0 after `i32::MAX`.
fn next_sequence(sequence: i32, count: i32) -> i32 {
    ((i64::from(sequence) + i64::from(count)) & i64::from(i32::MAX)) as i32
}

/// Sets the result of a batch of `count` records, unless it already has one, and updates the statistics.
pub(super) fn complete_batch(core: &ProducerCore, batch: &SentBatch, outcome: Option<BatchResult>, count: i32) {
    if let Some(outcome) = outcome {
        if let Some(error) = outcome.error() {
            core.on_record_failed(error);
        }
        batch.complete(outcome);
    }
    core.stats.record_completion(|| core.name(), batch, count);
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::RecordTooLarge { .. })
}
