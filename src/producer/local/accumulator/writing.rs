//! Writing the oldest closed batch: it is appended to the log, retried, or failed. The closed batches after it share its
//! system call if they can.

use std::time::Instant;

use super::direct_append::DirectAppendBackoff;
use super::{BatchLimits, PartitionQueue, PendingBatch, QueueState};
use crate::cap::Cap;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{AppendInfo, FollowingBatches};
use crate::producer::local::batch::{BatchResult, SentBatch};
use crate::producer::local::memory::{BufferReservation, GrantedRequests};
use crate::producer::local::producer_core::ProducerCore;
use crate::producer::local::split::split;
use crate::record::{BatchBuilder, Malformed, add_to_sequence};
use crate::sync::{Arc, MutexGuard, Ordering};
use crate::topic::Partition;
use crate::types::{Compression, Offset};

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
    pub(super) fn write_to_batch_header(&self, builder: &mut BatchBuilder) {
        builder.set_producer(self.producer_id, self.epoch, self.sequence);
    }

    /// Advances the sequence number after `count` records were appended.
    pub(super) fn advance(&mut self, count: i32) {
        self.sequence = add_to_sequence(self.sequence, count);
    }
}

/// A batch that failed with a transient error and waits for its retry.
#[derive(Debug)]
pub(super) struct RetryingBatch {
    pub(super) pending: PendingBatch,
    pub(super) retry_at: Instant,
    attempts: u32,
    /// The error of the last attempt.
    pub(super) error: Error,
}

/// A batch that is written together with an earlier one.
#[derive(Debug)]
struct JoinedBatch {
    pending: PendingBatch,
    /// Set if the log accepted it. Otherwise it returns to the queue.
    appended: Option<AppendInfo>,
}

/// The result of one attempt to write the next batch.
pub(super) enum WriteAttempt {
    /// Another thread holds the writer lock. It checks the queue again after unlocking.
    WriterBusy,
    /// There was nothing to write.
    Empty,
    /// Batches completed. The caller must [notify](PartitionQueue::notify_all) their waiters.
    Completed(CompletedBatches),
    /// The oldest batch is in retry backoff until this time.
    RetryAt(Instant),
}

/// The batches that one write has completed.
#[derive(Debug)]
pub(super) struct CompletedBatches {
    first: Arc<SentBatch>,
    following: Vec<Arc<SentBatch>>,
    /// The blocked senders that were granted their buffer memory.
    granted: GrantedRequests,
}

impl CompletedBatches {
    /// Returns the number of the batch after these.
    pub(super) fn end_number(&self) -> u64 {
        self.following.last().unwrap_or(&self.first).number + 1
    }

    /// Returns whether a thread or task waits for one of the batches, or for their memory.
    pub(super) fn are_awaited(&self) -> bool {
        self.iter().any(|batch| batch.has_waiters()) || !self.granted.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<SentBatch>> {
        std::iter::once(&self.first).chain(&self.following)
    }
}

/// Maximum number of batches that share a system call with the first one.
pub(super) const FOLLOWING_BATCHES_MAX: Cap<usize> = Cap::new(31, 2);

/// Size in bytes from which no further batch joins a write.
const WRITE_BYTES_MAX: Cap<usize> = Cap::new(1 << 20, 1024);

impl PartitionQueue {
    /// Wakes the senders that were granted memory, and notifies the batches' callbacks and waiters. No lock may be held.
    pub(super) fn notify_all(self: &Arc<Self>, mut completed: CompletedBatches) {
        std::mem::take(&mut completed.granted).wake();
        for batch in completed.iter() {
            self.notify_completed(batch);
        }
    }

    /// Writes the oldest closed batch, if there is one. `writer` is `None` if the caller could not get the lock.
    pub(super) fn write_next_batch(
        &self,
        core: &ProducerCore,
        writer: Option<MutexGuard<'_, WriterState>>,
        synced_by_caller: bool,
    ) -> WriteAttempt {
        let Some(mut writer) = writer else { return WriteAttempt::WriterBusy };
        let (mut pending, attempts) = match writer.retrying.take() {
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
        if pending.batch.is_completed() {
            return self.complete_and_release(core, writer, pending, None, Vec::new()); // it has already expired
        }
        let mut state = self.state.lock();
        let limits = state.limits;
        let is_sequenced = writer.sequence_state.is_some() || !core.config.get_enable_idempotence();
        let is_first_attempt = attempts == 0 && pending.write_error.is_none();
        let may_join = is_first_attempt && is_sequenced && limits.can_write_batches_together(core);
        let mut following = if may_join { state.take_batches_that_can_follow(&pending) } else { Vec::new() };
        drop(state);
        let attempted = match pending.write_error.take() {
            Some(error) => Err(error),
            None => {
                let batch = Arc::clone(&pending.batch);
                fail_partition_on_panic(core, &batch.partition, || {
                    self.append(core, &mut writer, &limits, &mut pending, &mut following, synced_by_caller)
                })
            }
        };
        let appended_following = following.iter().take_while(|pending| pending.appended.is_some()).count();
        if appended_following < following.len() {
            self.state.lock().return_unwritten(following.drain(appended_following..));
        }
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
        self.complete_and_release(core, writer, pending, Some(outcome), following)
    }

    /// Returns whether the broker is closing or the queue is retired, in which case a failed write is not retried.
    pub(super) fn is_shutting_down(&self, core: &ProducerCore) -> bool {
        core.is_broker_closing() || self.state.lock().partition.is_none()
    }

    /// Completes a batch and those that were appended with it, removes them from the queue and releases their memory.
    fn complete_and_release(
        &self,
        core: &ProducerCore,
        writer: MutexGuard<'_, WriterState>,
        pending: PendingBatch,
        outcome: Option<BatchResult>,
        following: Vec<JoinedBatch>,
    ) -> WriteAttempt {
        let mut granted = GrantedRequests::default();
        let mut complete = |PendingBatch { reservation, batch, deferred_bytes, .. }, outcome: Option<BatchResult>| {
            // Raise the end offset first, because a flush that sees the completed batch syncs up to that offset.
            if let Some(end) = outcome.as_ref().and_then(BatchResult::end_offset) {
                self.last_append_end_offset.fetch_max(end, Ordering::AcqRel);
            }
            if let Some(outcome) = outcome {
                set_result(core, &batch, outcome);
            }
            core.stats.record_completion(|| core.name(), &batch, reservation.builder.count());
            self.remove_queued_bytes(&reservation, deferred_bytes);
            granted.extend(core.memory.release_without_waking(reservation));
            batch
        };
        let first = complete(pending, outcome);
        let following = following
            .into_iter()
            .map(|batch| complete(batch.pending, batch.appended.map(|appended| BatchResult::Whole(Ok(appended)))))
            .collect();
        self.state.lock().in_flight.clear(); // before unlocking, because the next writer fills it
        MutexGuard::unlock_fair(writer); // the sync leader may be waiting, and many threads wait for it
        WriteAttempt::Completed(CompletedBatches { first, following, granted })
    }

    fn take_next_ready_batch(&self, core: &ProducerCore) -> Option<PendingBatch> {
        let mut state = self.state.lock();
        if state.closed_batches.is_empty() && state.has_ready_batch(core) {
            self.close_open_batch(&mut state);
        }
        let pending = state.closed_batches.pop_front()?;
        state.in_flight.push(Arc::clone(&pending.batch));
        Some(pending)
    }

    /// Appends a batch to the log, splitting it if it is too large. Sets the results of the batches in `following` that
    /// were appended with it.
    ///
    /// After an error, one of two things holds. Either the log contains exactly the parts that `pending.split_progress`
    /// records as written, or the outcome is unknown and the log accepts no further appends.
    fn append(
        &self,
        core: &ProducerCore,
        writer: &mut WriterState,
        limits: &BatchLimits,
        pending: &mut PendingBatch,
        following: &mut [JoinedBatch],
        synced_by_caller: bool,
    ) -> Result<BatchResult> {
        let PendingBatch { reservation: BufferReservation { builder, .. }, batch, durability, split_progress, .. } =
            pending;
        let started = core.engine.clock.instant();
        let bytes = finish_following(following, writer.sequence_state, builder.count());
        let mut finished = FollowingBatches { bytes, error: None };
        let mut append = |builder: &mut BatchBuilder, following: &mut FollowingBatches<'_>| {
            self.append_builder(core, writer, builder, limits, |bytes| {
                batch.partition.append_with_following(bytes, following, *durability, synced_by_caller)
            })
        };
        let whole = if split_progress.has_started() { None } else { Some(append(builder, &mut finished)) };
        let outcome = match whole {
            Some(Err(error)) if is_too_large(&error) && builder.count() > 1 => {
                core.stats.record_split();
                self.ratio.reset_after_split(limits.compression);
                None
            }
            whole => whole.transpose()?,
        };
        let Some(appended) = outcome else {
            split(builder, split_progress, &mut |part| append(part, &mut FollowingBatches::default()))?;
            core.stats.record_append(batch.opened, started, core.engine.clock.instant());
            return Ok(split_progress.take_result());
        };
        let (following_error, ended) = (finished.error, core.engine.clock.instant());
        core.stats.record_append(batch.opened, started, ended);
        let own = AppendInfo { end_offset: appended.base_offset + Offset::from(builder.count()), ..appended };
        let mut base_offset = own.end_offset;
        for JoinedBatch { pending, appended: result } in following {
            if appended.end_offset <= base_offset {
                pending.write_error = following_error;
                break;
            }
            let builder = &pending.reservation.builder;
            let end_offset = base_offset + Offset::from(builder.count());
            *result = Some(AppendInfo { base_offset, end_offset, ..appended });
            base_offset = end_offset;
            if let Some(sequence_state) = &mut writer.sequence_state {
                sequence_state.advance(builder.count());
            }
            core.stats.record_append(pending.batch.opened, started, ended);
            core.stats.record_size(builder.len(), builder.len());
        }
        Ok(BatchResult::Whole(Ok(own)))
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
        if writer.sequence_state.is_none() && core.config.get_enable_idempotence() {
            writer.sequence_state = Some(SequenceState { producer_id: core.producer_id()?, epoch: 0, sequence: 0 });
        }
        if let Some(identity) = writer.sequence_state {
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
            Err(malformed) => Err(encoding_error(malformed)),
        };
        builder.swap_compression_buffer(&mut compressed);
        if is_compressed {
            core.memory.return_compression_buffer(compressed);
        }
        appended
    }
}

impl QueueState {
    /// Takes the closed batches that may be written together with `first`.
    fn take_batches_that_can_follow(&mut self, first: &PendingBatch) -> Vec<JoinedBatch> {
        let mut len = first.reservation.builder.len();
        let can_follow = |next: &&PendingBatch| {
            len += next.reservation.builder.len();
            len <= WRITE_BYTES_MAX.get() && next.durability == first.durability && !next.batch.is_completed()
        };
        let count = self.closed_batches.iter().take(FOLLOWING_BATCHES_MAX.get()).take_while(can_follow).count();
        let take = |pending: PendingBatch| {
            self.in_flight.push(Arc::clone(&pending.batch));
            JoinedBatch { pending, appended: None }
        };
        self.closed_batches.drain(..count).map(take).collect()
    }

    /// Puts the last batches in flight back at the front of the closed batches.
    fn return_unwritten(&mut self, batches: impl DoubleEndedIterator<Item = JoinedBatch>) {
        for mut batch in batches.rev() {
            if self.partition.is_none() {
                // The queue was retired during the write, and has already failed the batches after these.
                let deleted = batch.pending.batch.partition.check_exists().err();
                batch.pending.write_error.get_or_insert(deleted.unwrap_or_else(Error::closed));
            }
            self.in_flight.pop();
            self.closed_batches.push_front(batch.pending);
        }
    }
}

/// Calls `append`, and turns a panic into an error, so that its batches still complete.
///
/// The partition then accepts no more writes. The log may have a batch that the producer's sequence number does not count,
/// and would acknowledge the next batch as a duplicate of that one.
pub(super) fn fail_partition_on_panic<T>(
    core: &ProducerCore,
    partition: &Partition,
    append: impl FnOnce() -> Result<T>,
) -> Result<T> {
    core.engine.topics.flusher().sync_thread.panics.catch("an append", append).unwrap_or_else(|| {
        if let Some(log) = partition.opened_log() {
            log.fail_after_panic();
        }
        let reason = "an append panicked, so its outcome is unknown; open the broker again";
        Err(Error::storage(reason).in_partition(partition.name()))
    })
}

/// Finishes the batches that follow one of `first_count` records, which gets the sequence number in `sequence_state`.
fn finish_following(
    following: &mut [JoinedBatch],
    mut sequence_state: Option<SequenceState>,
    first_count: i32,
) -> Vec<&mut [u8]> {
    let mut previous_count = first_count;
    let builders = following.iter_mut().map(|batch| &mut batch.pending.reservation.builder);
    let finished = builders.map_while(|builder| {
        if let Some(sequence_state) = &mut sequence_state {
            sequence_state.advance(previous_count);
            sequence_state.write_to_batch_header(builder);
        }
        previous_count = builder.count();
        builder.finish(Compression::None, None).ok()
    });
    finished.collect()
}

/// Sets the result of a batch, unless it already has one, and returns whether it was set. An error fails the current
/// transaction first, so that a commit that sees the result also sees the failure.
pub(super) fn set_result(core: &ProducerCore, batch: &SentBatch, outcome: BatchResult) -> bool {
    if let Some(error) = outcome.error() {
        core.on_record_failed(error);
    }
    batch.complete(outcome)
}

/// Returns the error for a batch that could not be finished.
#[cold]
pub(in crate::producer) fn encoding_error(malformed: Malformed) -> Error {
    match malformed {
        Malformed::UnsupportedCompression(codec) => Error::new(ErrorKind::UnsupportedCompression { codec }),
        malformed => Error::illegal_argument(format!("cannot encode the batch: {malformed}")),
    }
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::RecordTooLarge { .. })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;
    use crate::broker::{BackgroundMode, Broker};
    use crate::client_types::ProducerRecord;
    use crate::clock::{Clock, SystemClock};
    use crate::config::{BrokerConfig, ProducerConfig, TopicConfig};
    use crate::sys::RealDisk;
    use crate::types::Timestamp;

    thread_local! {
        static MUST_PANIC: Cell<bool> = const { Cell::new(false) };
    }

    /// Panics on request. An append reads the time outside the log's own guard against panics.
    #[derive(Debug)]
    struct PanickingClock;

    impl Clock for PanickingClock {
        fn now(&self) -> Timestamp {
            assert!(!MUST_PANIC.take(), "injected panic");
            SystemClock.now()
        }

        fn instant(&self) -> Instant {
            SystemClock.instant()
        }

        fn uptime(&self) -> Duration {
            SystemClock.uptime()
        }

        fn boot_id(&self) -> Option<String> {
            SystemClock.boot_id()
        }
    }

    /// Starts no threads, because a batch that one of them wrote would miss the thread-local panic.
    fn open_broker(dir: &std::path::Path) -> Broker {
        let (disk, clock) = (Arc::new(RealDisk::default()), Arc::new(PanickingClock));
        Broker::open_configured(dir, disk, clock, BrokerConfig::new(), BackgroundMode::Manual).unwrap()
    }

    #[test]
    fn panic_in_an_append_fails_its_batch_and_only_its_partition() {
        let dir = tempfile::tempdir().unwrap();
        let broker = open_broker(dir.path());
        broker.create_topic("t", 2, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600))).unwrap();
        let send = |number| producer.send(ProducerRecord::new("t", "v").partition(number));
        send(0).unwrap().wait().unwrap();
        let interrupted = send(0).unwrap();
        MUST_PANIC.set(true);
        for error in [interrupted.wait().unwrap_err(), send(0).and_then(|ack| ack.wait()).unwrap_err()] {
            assert!(matches!(error.kind(), ErrorKind::Storage { .. }), "{error}");
        }
        assert_eq!(send(1).unwrap().wait().unwrap().offset, 0);
        assert_eq!(broker.stats().background_panics, 1);
    }

    #[test]
    fn panic_in_an_append_fails_the_partition_while_the_thread_is_unwinding() {
        let dir = tempfile::tempdir().unwrap();
        let broker = open_broker(dir.path());
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let new_producer = || broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600))).unwrap();
        let unwound = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let producer = new_producer();
            producer.send(ProducerRecord::new("t", "v")).unwrap().detach();
            MUST_PANIC.set(true);
            panic!("the application panics, and dropping its producer writes the batch");
        }));
        assert!(unwound.is_err() && broker.stats().background_panics == 1);
        let error = new_producer().send(ProducerRecord::new("t", "v")).and_then(|ack| ack.wait()).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Storage { .. }), "{error}");
    }
}
