//! The producer for a broker in another process, independent of the transport that reaches it.
//!
//! Partitions are chosen here, with the same partitioners as for a local broker.

use std::fmt;
use std::time::{Duration, Instant};

use super::ack::{Ack, DeliveryReport};
use super::interceptors::Interceptors;
use super::local::callbacks::is_in_callback;
use super::local::sending::negative_error;
use super::partitioner::{StickyPartitioner, choose_partition};
use super::producer::{Producer, ProducerBackend};
use super::record_limits::buffer_bytes_max;
use super::schedule::{check_can_schedule, must_choose_partition_when_scheduling};
use super::send_all::{SentAll, TimedOutTopics};
use super::send_future::SendFuture;
use super::stats::{ProducerCounters, ProducerStats};
use super::transactions::{TxnOperation, abortable_error, not_transactional_error};
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::clock::{Clock, SystemClock};
use crate::collections::HashMap;
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::Client;
use crate::schedule::ScheduleAck;
#[cfg(feature = "kafka")]
use crate::schedule::ScheduledId;
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::check_topic_name;
use crate::types::{Timestamp, TopicPartition};
use crate::wait::{CompletionFuture, Deadlines, OneShot, block_on, check_may_wait_for_replies};

/// The result of a metadata request: the topic's partition count, or `None` if the topic does not exist.
pub(crate) type PartitionCount = Result<Option<i32>>;

/// The operations that a producer needs from a Kafka client library, or from the local socket.
pub(crate) trait ProducerTransport: fmt::Debug + Send + Sync {
    /// Requests a topic's partition count. The result arrives asynchronously.
    fn request_partition_count(&self, topic: &str) -> Arc<OneShot<PartitionCount>>;

    /// Asks whether the queue `topic` was deleted with its group, if this producer belongs to a handle of that queue.
    fn request_queue_deletion_status(&self, _topic: &str) -> Option<Arc<OneShot<bool>>> {
        None
    }

    /// Returns a number that changes when the partition counts must be requested again. The default never changes.
    fn metadata_generation(&self) -> u64 {
        0
    }

    /// Returns whether a sender can expect a response to a metadata request. If not, it keeps using an outdated count.
    fn can_wait_for_metadata(&self) -> bool {
        true
    }

    /// Queues a record, and completes `delivery` when its delivery report arrives. Returns `false` if the client's
    /// buffer is full.
    ///
    /// # Errors
    ///
    /// The record was rejected permanently.
    fn enqueue(&self, record: &ProducerRecord<'_>, partition: i32, delivery: &Arc<DeliveryReport>) -> Result<bool>;

    /// Sends the queued records now, so that later requests cannot overtake them.
    fn send_open_batches(&self) {}

    /// Schedules a record, whose partition is set unless the broker is to choose it.
    fn schedule(&self, _record: &ProducerRecord<'_>, _at: Timestamp) -> Result<ScheduleAck> {
        Err(Error::illegal_state(
            "a Kafka cluster does not support scheduled records: schedule them on a local broker, and mirror it",
        ))
    }

    /// Returns the id and the stored form of a scheduled record, if it is a job that waits in an ordinary topic.
    #[cfg(feature = "kafka")]
    fn delayed_job(&self, _record: &ProducerRecord<'_>, _at: Timestamp) -> Result<Option<(ScheduledId, OwnedRecord)>> {
        Ok(None)
    }

    /// Returns whether the queued records are still delivered after the producer was dropped.
    fn sends_after_drop(&self) -> bool {
        false
    }

    /// Called once, when the producer has been closed or dropped.
    fn on_closed(&self) {}

    /// Returns a signal that completes when buffer space may be available again.
    fn buffer_space_signal(&self) -> Arc<OneShot<()>>;

    /// Blocks until every queued record has a delivery report. Returns `false` if `deadline` passes first, or if
    /// this is the thread that receives the reports.
    fn flush(&self, deadline: Option<Instant>) -> bool;

    /// Performs a transaction operation on the cluster, waiting for at most `timeout`.
    fn transact(&self, step: TxnOperation<'_>, timeout: Duration) -> Result<()>;

    /// Fails all records that have no delivery report yet.
    fn fail_undelivered_records(&self);

    /// Returns the timer that wakes async tasks at their deadlines.
    fn deadlines(&self) -> &Deadlines;

    fn schemas(&self) -> Arc<dyn Schemas>;

    /// Fails if the handle that created the producer has been closed.
    fn check_open(&self) -> Result<()>;
}

/// A producer that sends through a [`ProducerTransport`].
#[derive(Debug)]
pub(super) struct TransportProducer {
    config: ProducerConfig,
    interceptors: Interceptors,
    topics: Arc<MetadataCache>,
    closed: AtomicBool,
    /// The error of the first record in the current transaction that was rejected before it reached the
    /// transport. The transport never saw that record, so this producer must fail the commit itself.
    first_rejection: Mutex<Option<Error>>,
    created_at: Instant,
    /// Only deliveries, errors and transaction timings are recorded in these counters.
    counters: Arc<ProducerCounters>,
    transport: Box<dyn ProducerTransport>,
}

/// Cached metadata of a topic.
#[derive(Debug)]
struct TopicMetadata {
    partitions: i32,
    sticky: StickyPartitioner,
    fetched_at: Instant,
    /// The transport's [generation](ProducerTransport::metadata_generation) before the count was requested.
    generation: u64,
}

#[derive(Debug)]
struct MetadataCache {
    /// `batch.size`.
    batch_size: usize,
    by_name: Mutex<HashMap<Arc<str>, Arc<TopicMetadata>>>,
}

impl MetadataCache {
    fn insert(&self, name: &str, partitions: i32, generation: u64) -> Arc<TopicMetadata> {
        let sticky = StickyPartitioner::new(self.batch_size);
        let known = Arc::new(TopicMetadata { partitions, sticky, fetched_at: SystemClock.instant(), generation });
        self.by_name.lock().insert(name.into(), Arc::clone(&known));
        known
    }
}

/// Age at which a topic's cached metadata is refreshed, because the topic may have gained partitions.
const METADATA_MAX_AGE: Duration = Duration::from_secs(300);

/// Interval between retries while a topic is missing or the buffer is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The reasons for which a send may block.
#[derive(Clone, Copy)]
struct MayWait {
    for_metadata: bool,
    for_room: bool,
}

impl MayWait {
    const ALWAYS: Self = MayWait { for_metadata: true, for_room: true };
    const NEVER: Self = MayWait { for_metadata: false, for_room: false };
}

impl Producer {
    /// Creates a producer that sends through `writer`. `config` must already be validated.
    pub(crate) fn for_remote_broker(config: ProducerConfig, writer: Box<dyn ProducerTransport>) -> Self {
        Producer::new(ProducerBackend::Transport(Box::new(TransportProducer {
            interceptors: Interceptors::new(&config),
            topics: Arc::new(MetadataCache { batch_size: config.get_batch_size(), by_name: Mutex::default() }),
            config,
            closed: AtomicBool::new(false),
            first_rejection: Mutex::default(),
            created_at: SystemClock.instant(),
            counters: Arc::default(),
            transport: writer,
        })))
    }
}

/// Returns whether a record was refused only because the buffer is full at the moment.
fn fits_later(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::BufferExhausted { requested, limit } if requested <= limit)
}

impl TransportProducer {
    pub(super) fn send(&self, record: &ProducerRecord<'_>) -> Result<Ack> {
        block_on(self.send_inner(record, MayWait::ALWAYS))
    }

    pub(super) fn try_send(&self, record: &ProducerRecord<'_>) -> Result<Ack> {
        block_on(self.send_inner(record, MayWait::NEVER))
    }

    pub(super) fn send_async<'a>(&'a self, record: ProducerRecord<'a>) -> SendFuture<'a> {
        SendFuture::for_remote_broker(Box::pin(async move { self.send_inner(&record, MayWait::ALWAYS).await }))
    }

    pub(super) fn send_all<'a>(&self, records: impl IntoIterator<Item = ProducerRecord<'a>>) -> Result<SentAll> {
        self.check_open()?;
        let mut sent = SentAll::new();
        let mut timed_out_topics = TimedOutTopics::default();
        for record in records {
            let may_wait = MayWait {
                for_metadata: !timed_out_topics.for_metadata.contains(record.topic),
                for_room: !timed_out_topics.for_room.contains(record.topic),
            };
            let ack = block_on(self.send_inner(&record, may_wait)).unwrap_or_else(|error| {
                if fits_later(&error) {
                    self.counters.record_rejection(); // unlike `try_send`, this call does not return the record
                }
                self.reject(error)
            });
            if let Some(Err(error)) = ack.try_wait() {
                if fits_later(&error) {
                    timed_out_topics.for_room.insert(record.topic.to_owned());
                } else if matches!(error.kind(), ErrorKind::Timeout { .. }) {
                    timed_out_topics.for_metadata.insert(record.topic.to_owned());
                }
            }
            sent.push(ack, &[]);
        }
        Ok(sent)
    }

    pub(super) fn partitions_for(&self, name: &str) -> Result<Vec<TopicPartition>> {
        let topic = block_on(self.topic(name, None, self.max_block_deadline()))?;
        Ok((0..topic.partitions).map(|number| TopicPartition::new(name, number)).collect())
    }

    pub(super) fn transact(&self, step: TxnOperation<'_>) -> Result<()> {
        self.check_open()?;
        self.config.get_transactional_id().ok_or_else(not_transactional_error)?;
        if is_in_callback() {
            return Err(Error::illegal_state(
                "cannot call transaction methods inside a producer callback, because that would deadlock",
            ));
        }
        if let (TxnOperation::Commit, Some(error)) = (step, self.first_rejection.lock().clone()) {
            return Err(abortable_error(error));
        }
        let started = SystemClock.instant();
        let outcome = self.transport.transact(step, self.config.get_max_block());
        self.counters.record_txn_operation(step, SystemClock.instant().saturating_duration_since(started));
        outcome?;
        if let TxnOperation::Begin | TxnOperation::Abort = step {
            *self.first_rejection.lock() = None;
        }
        Ok(())
    }

    pub(super) fn schedule(&self, record: ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        self.check_open()?;
        check_can_schedule(&self.config)?;
        #[cfg(feature = "kafka")]
        if let Some((id, delayed)) = self.transport.delayed_job(&record, at)? {
            let (reply, slot) = crate::wait::Reply::pending();
            self.send(&delayed.as_record())?.on_complete(move |sent| slot.complete(sent.map(drop)));
            return Ok(ScheduleAck::from_reply(id, reply));
        }
        let intercepted = (!self.interceptors.is_empty()).then(|| self.interceptors.on_send(&record));
        let mut record = intercepted.as_ref().map_or(record, OwnedRecord::as_record);
        if must_choose_partition_when_scheduling(&record, &self.config) {
            let topic = block_on(self.topic(record.topic, None, Some(SystemClock.instant())))?;
            record.partition =
                Some(choose_partition(&record, &self.config, &topic.sticky, topic.partitions)?.partition);
        }
        self.transport.schedule(&record, at)
    }

    pub(super) fn write_open_batches(&self) {
        self.transport.send_open_batches();
    }

    pub(super) fn schemas(&self) -> Arc<dyn Schemas> {
        self.transport.schemas()
    }

    /// Returns the statistics. Values that only a local producer can measure are 0.
    pub(super) fn stats(&self) -> ProducerStats {
        let age = SystemClock.instant().saturating_duration_since(self.created_at);
        ProducerStats { buffer_total_bytes: buffer_bytes_max(&self.config) as u64, ..self.counters.snapshot(age, 0, 0) }
    }

    pub(super) fn flush(&self) -> Result<()> {
        if is_in_callback() {
            return Err(Error::illegal_state("cannot flush inside a producer callback, because that would deadlock"));
        }
        if self.transport.flush(None) {
            return Ok(());
        }
        Err(Error::illegal_state("cannot flush on the thread that completes the records, because that would deadlock"))
    }

    pub(super) fn close(&self, timeout: Option<Duration>) -> Result<()> {
        let deadline = timeout.and_then(|timeout| SystemClock.instant().checked_add(timeout));
        let deadline = if is_in_callback() { Some(SystemClock.instant()) } else { deadline };
        if self.closed.swap(true, Ordering::AcqRel) {
            self.transport.flush(deadline); // the first call reports errors
            return Ok(());
        }
        let is_flushed = self.transport.flush(deadline);
        if !is_flushed {
            self.transport.fail_undelivered_records();
        }
        self.transport.on_closed();
        if is_flushed {
            return Ok(());
        }
        Err(Error::timeout(
            "the producer was closed before all records were acknowledged; the remaining records failed",
        ))
    }

    fn check_open(&self) -> Result<()> {
        self.transport.check_open()?;
        if self.closed.load(Ordering::Acquire) { Err(Error::closed()) } else { Ok(()) }
    }

    /// Returns the time at which `max.block.ms` expires for a call that starts now, or `None` if it never does.
    fn max_block_deadline(&self) -> Option<Instant> {
        SystemClock.instant().checked_add(self.config.get_max_block())
    }

    async fn send_inner(&self, record: &ProducerRecord<'_>, may_wait: MayWait) -> Result<Ack> {
        self.check_open()?;
        if self.interceptors.is_empty() {
            return self.finish_send(self.partition_and_enqueue(record, may_wait).await, may_wait);
        }
        let owned = self.interceptors.on_send(record);
        let sent = self.finish_send(self.partition_and_enqueue(&owned.as_record(), may_wait).await, may_wait);
        self.interceptors.report_result(owned, sent)
    }

    /// Decides whether an error is returned directly from `send`, or becomes a failed acknowledgement.
    fn finish_send(&self, sent: Result<Ack>, may_wait: MayWait) -> Result<Ack> {
        match sent {
            Err(error) if !may_wait.for_room && fits_later(&error) => Err(error), // `try_send` returns the record to the caller
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::Closed | ErrorKind::IllegalArgument { .. } | ErrorKind::IllegalState { .. }
                ) =>
            {
                self.counters.record_rejection();
                Ok(self.reject(error))
            }
            sent => sent,
        }
    }

    fn reject(&self, error: Error) -> Ack {
        self.first_rejection.lock().get_or_insert_with(|| error.clone());
        Ack::rejected(error)
    }

    async fn partition_and_enqueue(&self, record: &ProducerRecord<'_>, may_wait: MayWait) -> Result<Ack> {
        if let Some(number) = record.partition.filter(|number| *number < 0) {
            return Err(negative_error("partition", number.into()));
        }
        if let Some(timestamp) = record.timestamp.filter(|timestamp| *timestamp < 0) {
            return Err(negative_error("timestamp", timestamp));
        }
        let deadline = self.max_block_deadline();
        let metadata_deadline = if may_wait.for_metadata { deadline } else { Some(SystemClock.instant()) };
        let topic = self.topic(record.topic, record.partition, metadata_deadline).await?;
        let choice = choose_partition(record, &self.config, &topic.sticky, topic.partitions)?;
        let delivery = Arc::<DeliveryReport>::default();
        let counters = Arc::clone(&self.counters);
        delivery.on_complete(Box::new(move |outcome| counters.record_delivery(outcome.is_ok())));
        while !self.transport.enqueue(record, choice.partition, &delivery)? {
            let size = record.payload_len() as u64;
            let (now, limit) = (SystemClock.instant(), buffer_bytes_max(&self.config) as u64);
            // Never wait for buffer space inside a delivery callback. Callbacks run on the thread that frees buffer
            // space.
            if !may_wait.for_room
                || limit < size
                || is_in_callback()
                || deadline.is_some_and(|deadline| deadline <= now)
            {
                return Err(Error::new(ErrorKind::BufferExhausted { requested: size, limit }));
            }
            // The client library signals free buffer space just before it actually frees the space, so also retry on a
            // timer.
            let retry_at = Some(now + RETRY_INTERVAL);
            let _ = self.transport.buffer_space_signal().wait_async(self.transport.deadlines(), retry_at).await;
            self.check_open()?;
        }
        if choice.is_sticky && topic.partitions > 1 {
            topic.sticky.on_append(record.payload_len(), true, topic.partitions, |_| 0);
        }
        Ok(Ack::from_delivery_report(delivery))
    }

    /// Returns a topic's metadata. Waits until `deadline` for the topic, and for `partition` if one is given, to exist.
    async fn topic(&self, name: &str, partition: Option<i32>, deadline: Option<Instant>) -> Result<Arc<TopicMetadata>> {
        let now = SystemClock.instant();
        let is_enough = |topic: &Arc<TopicMetadata>| partition.is_none_or(|number| number < topic.partitions);
        let is_usable = |topic: &Arc<TopicMetadata>| {
            topic.generation == self.transport.metadata_generation() || !self.transport.can_wait_for_metadata()
        };
        let known = self.topics.by_name.lock().get(name).cloned();
        if let Some(known) = known.filter(is_enough).filter(is_usable) {
            if known.fetched_at + METADATA_MAX_AGE <= now {
                self.refresh_metadata(name, known.partitions, known.generation);
            }
            return Ok(known);
        }
        check_topic_name(name)?;
        check_may_wait_for_replies()?;
        loop {
            self.check_open()?;
            let generation = self.transport.metadata_generation();
            let response = self.transport.request_partition_count(name);
            // Wait for the metadata response even after `deadline`, because without a response it is unknown whether
            // the topic exists.
            let response = if self.transport.can_wait_for_metadata() {
                CompletionFuture::new(response).await
            } else {
                let what = "the broker cannot be reached";
                let response = response.wait_async(self.transport.deadlines(), deadline).await;
                response.unwrap_or_else(|| Err(Error::timeout(what)))
            };
            let missing = match response {
                Ok(Some(partitions)) => {
                    let known = self.topics.insert(name, partitions, generation);
                    if is_enough(&known) {
                        return Ok(known);
                    }
                    crate::topic::unknown_partition_error(name, partition.unwrap_or(0), partitions)
                }
                Ok(None) => {
                    let missing = Error::unknown_topic(name);
                    if self.is_own_queue_deleted(name, deadline).await {
                        return Err(missing);
                    }
                    missing
                }
                Err(error) if matches!(error.kind(), ErrorKind::NotRunning { .. }) => return Err(error), // it has waited
                Err(error) if error.is_retriable() => error,
                Err(error) => return Err(error),
            };
            let now = SystemClock.instant();
            if deadline.is_some_and(|deadline| deadline <= now) {
                let what = format!("the topic or partition was not found within {:?}", self.config.get_max_block());
                return Err(Error::timeout(what).caused_by(missing));
            }
            let retry_at = Some(deadline.map_or(now + RETRY_INTERVAL, |deadline| deadline.min(now + RETRY_INTERVAL)));
            let _ = OneShot::<()>::default().wait_async(self.transport.deadlines(), retry_at).await;
        }
    }
}

impl TransportProducer {
    /// Returns false if there is no answer by `deadline`, or if the owner's release does not know the question.
    async fn is_own_queue_deleted(&self, topic: &str, deadline: Option<Instant>) -> bool {
        let Some(answer) = self.transport.request_queue_deletion_status(topic) else { return false };
        answer.wait_async(self.transport.deadlines(), deadline).await == Some(true)
    }

    /// Refreshes a topic's partition count in the background. The cached count stays in use until the response arrives.
    fn refresh_metadata(&self, name: &str, partitions: i32, generation: u64) {
        self.topics.insert(name, partitions, generation); // resets the age, so that other senders do not refresh too
        let (topics, name) = (Arc::clone(&self.topics), name.to_owned());
        self.transport.request_partition_count(&name).on_complete(Box::new(move |response| {
            if let Ok(Some(now)) = response
                && now != partitions
            {
                topics.insert(&name, now, generation);
            }
        }));
    }
}

impl Drop for TransportProducer {
    fn drop(&mut self) {
        if self.transport.sends_after_drop() && !self.closed.swap(true, Ordering::AcqRel) {
            self.transport.flush(SystemClock.instant().checked_add(Client::DROP_TIMEOUT)); // the process may be about to exit
            self.transport.on_closed();
        } else if let Err(error) = self.close(Some(CLOSE_ON_DROP_TIMEOUT)) {
            tracing::warn!("error while dropping a producer: {error}");
        }
    }
}

/// How long dropping a cluster's producer waits for its records to be acknowledged. A new producer first needs a
/// producer id, which librdkafka requests at intervals of 500 ms.
const CLOSE_ON_DROP_TIMEOUT: Duration = Duration::from_secs(3);
