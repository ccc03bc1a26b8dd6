//! The acknowledgement of a sent record.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::local::accumulator::DirectAppend;
use super::local::batch::SentBatch;
use super::local::callbacks::{is_in_callback, run_or_defer_callback};
use crate::client_types::{ProducerRecord, RecordMetadata};
use crate::clock::{Clock, SystemClock};
use crate::config::Acks;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::types::{Durability, Timestamp};
use crate::wait::OneShot;
use crate::wait::{Completion, Waiter};

/// The acknowledgement of one record.
///
/// You can [`wait`](Ack::wait) for it, `await` it, [check it](Ack::try_wait) without blocking,
/// [attach a callback](Ack::on_complete), or [`detach`](Ack::detach) it. The setting `acks` determines when it resolves:
///
/// - [`acks=all`](crate::Acks::All): when consumers can see the record. The record is then as durable as its topic's
///   [`Durability`] and its [own durability](crate::ProducerRecord::durability) require. In mode `fsync`, this is after a
///   successful `fdatasync` that covers the record.
/// - [`acks=1`](crate::Acks::Leader): when the record is in the log.
/// - [`acks=0`](crate::Acks::None): immediately.
#[derive(Debug)]
#[must_use = "write errors go unnoticed unless you call `wait` or `detach` on this acknowledgement, or await it"]
pub struct Ack {
    state: AckState,
    /// Allocated when a task first has to wait.
    waiter: Option<Arc<Waiter>>,
}

#[derive(Clone, Debug)]
enum AckState {
    BatchedRecord(BatchedRecord),
    /// The record was appended directly, and already met its durability requirement when `send` returned.
    Written(DirectAppend, RecordSizesAndTimestamp),
    Rejected(Error),
    /// The record was sent to another process, whose delivery report completes it.
    Transport(Arc<DeliveryReport>),
}

/// Another process's delivery report for one record.
pub(crate) type DeliveryReport = OneShot<Result<RecordMetadata>>;

/// The parts of a record's metadata that are known when it is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordSizesAndTimestamp {
    pub(super) sizes: RecordSizes,
    pub(super) timestamp: Timestamp,
}

/// The sizes of a record's key and value in bytes, or -1 for a missing one.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordSizes {
    key: i32,
    value: i32,
}

/// A record that was added to a batch.
#[derive(Clone, Debug)]
pub(super) struct BatchedRecord {
    pub(super) batch: Arc<SentBatch>,
    /// The record's offset delta within the batch.
    pub(super) offset_delta: i32,
    pub(super) info: RecordSizesAndTimestamp,
    pub(super) requested_durability: Durability,
}

impl RecordSizesAndTimestamp {
    pub(super) fn of(record: &ProducerRecord<'_>, timestamp: Timestamp) -> Self {
        RecordSizesAndTimestamp { sizes: RecordSizes::of(record), timestamp }
    }
}

impl RecordSizes {
    /// Returns the sizes of an accepted record, which `max.request.size` keeps below 2 GiB.
    pub(super) fn of(record: &ProducerRecord<'_>) -> Self {
        let len = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i32);
        RecordSizes { key: len(record.key), value: len(record.value) }
    }

    fn key(self) -> Option<usize> {
        usize::try_from(self.key).ok()
    }

    fn value(self) -> Option<usize> {
        usize::try_from(self.value).ok()
    }

    /// Returns the metadata of a record with these sizes that is `distance` positions after `first`. Both records must
    /// have the same timestamp and be in the same batch, which must not have been split.
    pub(super) fn metadata_after(self, first: &RecordMetadata, distance: i64) -> RecordMetadata {
        RecordMetadata {
            partition: first.partition.clone(),
            offset: if first.offset < 0 { first.offset } else { first.offset + distance }, // unknown with acks=0
            key_size: self.key(),
            value_size: self.value(),
            ..*first
        }
    }
}

impl Ack {
    pub(super) fn from_batched_record(sent: BatchedRecord) -> Self {
        Ack { state: AckState::BatchedRecord(sent), waiter: None }
    }

    pub(super) fn from_direct_append(direct: DirectAppend, info: RecordSizesAndTimestamp) -> Self {
        Ack { state: AckState::Written(direct, info), waiter: None }
    }

    pub(super) fn from_delivery_report(delivery: Arc<DeliveryReport>) -> Self {
        Ack { state: AckState::Transport(delivery), waiter: None }
    }

    pub(super) fn rejected(error: Error) -> Self {
        Ack { state: AckState::Rejected(error), waiter: None }
    }

    /// Returns the acknowledgement of the record `distance` positions later in the same batch, which must have the same
    /// timestamp.
    pub(super) fn for_later_record_in_batch(&self, distance: i32, sizes: RecordSizes) -> Self {
        let mut ack = self.duplicate();
        if let AckState::BatchedRecord(sent) = &mut ack.state {
            (sent.offset_delta, sent.info.sizes) = (sent.offset_delta + distance, sizes);
        }
        ack
    }

    /// Returns whether the record's batch was split, so that its records can have different results. Call it after the
    /// batch has completed.
    pub(super) fn is_batch_split(&self) -> bool {
        matches!(&self.state, AckState::BatchedRecord(BatchedRecord { batch, .. }) if batch.is_split())
    }

    /// Returns another acknowledgement for the same record.
    pub(super) fn duplicate(&self) -> Self {
        Ack { state: self.state.clone(), waiter: None }
    }

    /// Blocks until the record is acknowledged. With `acks=all`, it is then as durable as its topic requires.
    ///
    /// The record's batch stops lingering, and is written as soon as it can be synced. The calling thread performs the sync
    /// unless another thread is already syncing. That sync includes the producer's other records that need one, in all
    /// partitions, so that waiting for them afterwards takes no further sync.
    ///
    /// After a transient error, such as a full disk, the batch is retried until `delivery.timeout.ms` expires.
    ///
    /// # Errors
    ///
    /// The record is not in the log after these errors:
    ///
    /// - [`Timeout`](crate::ErrorKind::Timeout), with its cause, unless the message says that the record may be stored.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) or
    ///   [`InvalidTopic`](crate::ErrorKind::InvalidTopic).
    /// - [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge), [`InvalidRecord`](crate::ErrorKind::InvalidRecord) or
    ///   [`InvalidTimestamp`](crate::ErrorKind::InvalidTimestamp).
    /// - [`BufferExhausted`](crate::ErrorKind::BufferExhausted), [`StorageFull`](crate::ErrorKind::StorageFull) or
    ///   [`StoreFull`](crate::ErrorKind::StoreFull).
    /// - [`Closed`](crate::ErrorKind::Closed).
    ///
    /// The record may be in the log after [`Storage`](crate::ErrorKind::Storage) or [`Io`](crate::ErrorKind::Io), and
    /// on a Kafka cluster also after `Timeout` or `Closed`. Sending it again can store it twice.
    ///
    /// Inside a producer's callback, the call fails with [`IllegalState`](crate::ErrorKind::IllegalState) if the record is not
    /// acknowledged yet, because it would deadlock.
    #[inline]
    pub fn wait(self) -> Result<RecordMetadata> {
        if let AckState::Written(direct, info) = &self.state {
            direct.queue.synchronous_senders.add();
            return Ok(direct.metadata(*info));
        }
        self.wait_for_metadata()
    }

    /// Implements [`wait`](Ack::wait) without consuming the acknowledgement.
    pub(super) fn wait_for_metadata(&self) -> Result<RecordMetadata> {
        if let AckState::Transport(delivery) = &self.state
            && !is_in_callback()
        {
            return delivery.wait_until(None).unwrap_or_else(|| Err(missing_result_error()));
        }
        let Some(sent) = self.batched_record_to_await()? else { return self.metadata() };
        let BatchedRecord { batch, requested_durability, offset_delta: delta, .. } = sent;
        let partition = &batch.partition;
        if let Some(metadata) = sent.metadata_if_synced() {
            return Ok(metadata);
        }
        if is_in_callback() {
            return self.try_metadata().and_then(|found| found.ok_or_else(callback_deadlock_error));
        }
        let waits_for_sync = batch.acks == Acks::All;
        if sent.needs_fsync() {
            batch.queue.sync_pending_records(batch)?;
        }
        batch.queue.wait(batch, None);
        let (_, appended) =
            batch.record_offset_and_append_info(*delta).unwrap_or_else(|| Err(missing_result_error()))?;
        if appended.end_offset == appended.base_offset + 1 {
            batch.queue.synchronous_senders.add();
        }
        if waits_for_sync && !partition.meets_durability(appended.end_offset, *requested_durability)? {
            partition.sync_to(appended.end_offset)?;
        }
        self.metadata()
    }

    /// Blocks like [`wait`](Ack::wait), but for at most `timeout`. The calling thread writes the producer's pending batches
    /// to the page cache, but does not perform the sync.
    ///
    /// A timeout does not cancel the write, and you can wait again.
    ///
    /// # Errors
    ///
    /// The errors of [`wait`](Ack::wait), and [`Timeout`](crate::ErrorKind::Timeout) without a cause if `timeout` expires.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<RecordMetadata> {
        let deadline = self.deadline(timeout);
        self.write_batch_now();
        if let Some(found) = self.try_metadata()? {
            return Ok(found);
        }
        if is_in_callback() {
            return Err(callback_deadlock_error());
        }
        let result = self.wait_until(deadline);
        result.unwrap_or_else(|| Err(Error::not_acknowledged_within("the record", timeout)))
    }

    /// Returns the record's result, or `None` if it is not known yet. The call does not block, and does not trigger a write.
    pub fn try_wait(&self) -> Option<Result<RecordMetadata>> {
        self.try_metadata().transpose()
    }

    /// Registers a callback that runs when the acknowledgement resolves.
    ///
    /// The callback runs on the thread that completes the record: a sending thread, a waiting thread, or a background thread. The
    /// callbacks of one partition run one at a time, in the order of sending. If the record is already acknowledged, the callback
    /// runs immediately. A callback that becomes due inside another callback runs after that one.
    ///
    /// Keep callbacks short, because they can delay other writes. A callback may send. Inside a callback,
    /// [`flush`](crate::Producer::flush) and waits for unacknowledged records fail, and [`close`](crate::Producer::close) does
    /// not wait. A panic in a callback is logged.
    pub fn on_complete(self, callback: impl FnOnce(Result<RecordMetadata>) + Send + 'static) {
        let (queue, send_order) = match &self.state {
            AckState::BatchedRecord(BatchedRecord { batch, offset_delta, .. }) => {
                (Arc::clone(&batch.queue), (batch.number, *offset_delta))
            }
            AckState::Written(DirectAppend { queue, send_order, .. }, _) => (Arc::clone(queue), *send_order),
            AckState::Rejected(error) => {
                let error = error.clone();
                return run_or_defer_callback(move || callback(Err(error)));
            }
            AckState::Transport(delivery) => {
                return delivery.on_complete(Box::new(move |outcome| run_or_defer_callback(move || callback(outcome))));
            }
        };
        queue.callbacks.add(send_order, self, Box::new(callback));
        queue.callbacks.run(&queue);
    }

    /// Discards the acknowledgement. The record is still written, but you do not receive its error.
    #[inline(always)]
    pub fn detach(self) {}

    /// Returns the batched record whose result must be awaited, or `None` if there is no local batch to wait for. Fails
    /// if the record was rejected.
    fn batched_record_to_await(&self) -> Result<Option<&BatchedRecord>> {
        match &self.state {
            AckState::Rejected(error) => Err(error.clone()),
            AckState::Written(..) | AckState::Transport(_) => Ok(None),
            AckState::BatchedRecord(sent) if sent.batch.acks == Acks::None => Ok(None),
            AckState::BatchedRecord(sent) => sent.batch.partition.check_not_forked().map(|()| Some(sent)),
        }
    }

    /// Returns the metadata of a record that has been acknowledged.
    fn metadata(&self) -> Result<RecordMetadata> {
        match &self.state {
            AckState::Rejected(error) => Err(error.clone()),
            AckState::Written(direct, info) => Ok(direct.metadata(*info)),
            AckState::BatchedRecord(sent) => sent.metadata(),
            AckState::Transport(delivery) => delivery.try_get().ok_or_else(callback_deadlock_error)?,
        }
    }

    /// Checks without blocking whether the record has been acknowledged or has failed. Returns `Ok(None)` if it is
    /// still pending.
    fn try_metadata(&self) -> Result<Option<RecordMetadata>> {
        if let AckState::Transport(delivery) = &self.state {
            return delivery.try_get().transpose();
        }
        let Some(BatchedRecord { batch, offset_delta: delta, requested_durability, .. }) =
            self.batched_record_to_await()?
        else {
            return self.metadata().map(Some);
        };
        let Some(appended) = batch.record_offset_and_append_info(*delta) else { return Ok(None) };
        let (_, appended) = appended?;
        let partition = &batch.partition;
        if batch.acks == Acks::Leader || partition.meets_durability(appended.end_offset, *requested_durability)? {
            return self.metadata().map(Some);
        }
        partition.log()?.check_not_failed().map(|()| None)
    }

    /// Ends the linger time of the record's batch and writes it, unless it has already completed. If the record needs
    /// an fsync, also starts that for all pending records of the producer.
    pub(super) fn write_batch_now(&self) {
        let Ok(Some(sent @ BatchedRecord { batch, .. })) = self.batched_record_to_await() else { return };
        if sent.needs_fsync() {
            batch.queue.start_sync_of_pending_records(batch);
        } else if !batch.is_completed() {
            batch.queue.write_now(batch);
        }
    }

    /// Registers `waiter` to be woken when the record's batch is appended to the log. If the batch is already appended,
    /// `waiter` is woken when the log is synced instead. The caller must check the record's result again after this
    /// call.
    fn register_for_append_or_sync(&self, waiter: &Arc<Waiter>) {
        if let AckState::Transport(delivery) = &self.state {
            delivery.register(waiter);
        }
        let AckState::BatchedRecord(BatchedRecord { batch, offset_delta: delta, requested_durability, .. }) =
            &self.state
        else {
            return;
        };
        match batch.record_offset_and_append_info(*delta) {
            None => batch.add_waiter(waiter),
            Some(Ok((_, appended))) => {
                batch.partition.waiters().add(appended.end_offset, waiter);
                batch.partition.request_immediate_sync_if_needed(*requested_durability);
            }
            Some(Err(_)) => {}
        }
    }

    fn deadline(&self, timeout: Duration) -> Option<Instant> {
        match &self.state {
            AckState::BatchedRecord(BatchedRecord { batch, .. }) => {
                batch.partition.clock().instant().checked_add(timeout)
            }
            AckState::Written(..) | AckState::Rejected(_) => None,
            AckState::Transport(_) => SystemClock.instant().checked_add(timeout),
        }
    }

    /// Polls for the result like the `Future` implementation, but lets the batch keep lingering.
    pub(super) fn poll_without_flushing(&mut self, context: &mut Context<'_>) -> Poll<Result<RecordMetadata>> {
        if let Some(ready) = self.try_wait() {
            return Poll::Ready(ready);
        }
        let waiter = Arc::clone(self.waiter.get_or_insert_default());
        self.poll_with(&waiter, context)
    }
}

impl Completion for Ack {
    type Output = Result<RecordMetadata>;

    fn try_get(&self) -> Option<Result<RecordMetadata>> {
        self.try_metadata().transpose()
    }

    fn register(&self, waiter: &Arc<Waiter>) {
        let is_completed =
            || matches!(&self.state, AckState::BatchedRecord(BatchedRecord { batch, .. }) if batch.is_completed());
        let was_completed = is_completed();
        self.register_for_append_or_sync(waiter);
        if !was_completed && is_completed() {
            // The batch completed during the registration above. Register again, so that the waiter also waits for the
            // partition's sync.
            self.register_for_append_or_sync(waiter);
        }
    }

    #[inline(never)]
    fn unregister(&self, waiter: &Arc<Waiter>) {
        if let AckState::Transport(delivery) = &self.state {
            delivery.unregister(waiter);
        }
        if let AckState::BatchedRecord(BatchedRecord { batch, .. }) = &self.state
            && batch.partition.check_not_forked().is_ok()
        {
            batch.remove_waiter(waiter);
            batch.partition.waiters().remove(waiter);
        }
    }
}

impl BatchedRecord {
    /// Returns whether the acknowledgement still waits for an fsync.
    fn needs_fsync(&self) -> bool {
        let SentBatch { partition, acks, .. } = &*self.batch;
        let is_unsynced = |end| partition.durable_end_offset() < end;
        *acks == Acks::All
            && (!self.batch.is_completed() || self.batch.end_offset().is_some_and(is_unsynced))
            && partition.requires_fsync(self.requested_durability).is_ok_and(|is_required| is_required)
    }

    /// Returns the metadata if the record is synced and visible, which is the usual case after waiting for an earlier
    /// record.
    fn metadata_if_synced(&self) -> Option<RecordMetadata> {
        let (appended, partition) = (self.batch.appended_whole()?, &self.batch.partition);
        let durable_offset = partition.durable_end_offset();
        let is_synced = appended.end_offset <= durable_offset && partition.check_exists().is_ok();
        is_synced.then(|| RecordMetadata {
            partition: partition.name().clone(),
            offset: appended.base_offset + i64::from(self.offset_delta),
            timestamp: appended.log_append_time.unwrap_or(self.info.timestamp),
            key_size: self.info.sizes.key(),
            value_size: self.info.sizes.value(),
            durability: Durability::Fsync,
            durable_offset,
        })
    }

    fn metadata(&self) -> Result<RecordMetadata> {
        let BatchedRecord {
            batch,
            offset_delta,
            info: RecordSizesAndTimestamp { sizes, timestamp },
            requested_durability,
        } = self;
        let partition = &batch.partition;
        let (offset, timestamp, durability) = match batch.acks {
            Acks::None => (-1, *timestamp, Durability::Os),
            Acks::Leader | Acks::All => {
                let (offset, appended) =
                    batch.record_offset_and_append_info(*offset_delta).ok_or_else(missing_result_error)??;
                let timestamp = appended.log_append_time.unwrap_or(*timestamp);
                (offset, timestamp, partition.durability_reached(appended.end_offset, *requested_durability)?)
            }
        };
        Ok(RecordMetadata {
            partition: partition.name().clone(),
            offset,
            timestamp,
            key_size: sizes.key(),
            value_size: sizes.value(),
            durability,
            // If the partition's log is unavailable, return its error. With `acks=0`, ignore the error and report
            // offset 0.
            durable_offset: partition.log().map_or_else(
                |error| if batch.acks == Acks::None { Ok(0) } else { Err(error) },
                |log| Ok(log.durable_offset()),
            )?,
        })
    }
}

impl DirectAppend {
    fn metadata(&self, RecordSizesAndTimestamp { sizes, timestamp }: RecordSizesAndTimestamp) -> RecordMetadata {
        RecordMetadata {
            partition: self.queue.name.clone(),
            offset: self.offset,
            timestamp,
            key_size: sizes.key(),
            value_size: sizes.value(),
            durability: Durability::Os,
            durable_offset: self.durable,
        }
    }
}

#[cold]
fn missing_result_error() -> Error {
    Error::illegal_state("internal error: the record's batch has no result")
}

#[cold]
pub(super) fn callback_deadlock_error() -> Error {
    Error::illegal_state(
        "cannot wait for an unacknowledged record inside a producer callback, because that could deadlock",
    )
}

/// The future never blocks on a sync. The broker's background thread performs the sync.
impl Future for Ack {
    type Output = Result<RecordMetadata>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.write_batch_now();
        self.poll_without_flushing(context)
    }
}

impl Drop for Ack {
    #[inline]
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiter {
            self.unregister(waiter);
        }
    }
}
