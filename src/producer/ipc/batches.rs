//! A producer's transport over the local socket.
//!
//! A record is sent at once if its partition has few batches in flight. Otherwise it joins the partition's open batch, which
//! is sent when a response arrives. Batches thus grow with the load, and `linger.ms` is not needed.

use std::time::{Duration, Instant};

use super::calls::{AbandonTransaction, DescribeTopic, IsQueueDeleted, Produce, Produced, ScheduleRecord, WatchTopics};
use super::partition_queue::{PartitionQueue, QueuedRecord, UnreportedBatch, WaitingBatch};
use super::transactions::Transaction;
use crate::broker::ClientSchemas;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::clock::{Clock, SystemClock};
use crate::collections::{HashMap, SortedMap, SortedSet};
use crate::config::{Acks, ProducerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{CallId, Client};
use crate::producer::ack::DeliveryReport;
use crate::producer::local::accumulator::push_record;
use crate::producer::record_limits::{RecordLimits, batch_size_max, buffer_bytes_max, stored_compression};
use crate::producer::transactions::{TxnOperation, is_fatal, not_transactional_error};
use crate::producer::transport::{PartitionCount, ProducerTransport};
use crate::record::BatchBuilder;
use crate::schedule::ScheduleAck;
use crate::serialization::Schemas;
use crate::sync::{Arc, Condvar, Mutex, MutexGuard};
use crate::topic::{TopicDescription, none_if_unknown};
use crate::types::{Compression, Durability, Timestamp, TopicPartition};
use crate::wait::{Deadlines, OneShot, check_may_wait_for_replies};

/// The bytes of a request that are reserved for what accompanies a batch: names, and the growth of incompressible data.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

/// The overhead of a record in `buffer.memory`, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct IpcTransport(Arc<Sender>);

/// The state that a producer shares with the callbacks of its requests.
#[derive(Debug)]
struct Sender {
    client: Arc<Client>,
    config: ProducerConfig,
    buffer_bytes_max: usize,
    /// The queue whose handle owns this producer, if one does.
    queue: Option<Arc<str>>,
    /// Requests are submitted under this lock, which keeps the batches of a partition in order. No application code runs
    /// under it.
    state: Mutex<SenderState>,
    batch_finished: Condvar,
    /// Held during each transactional call of the application.
    transaction_call: Mutex<()>,
}

#[derive(Debug, Default)]
struct SenderState {
    topics: HashMap<Arc<str>, Arc<TopicSettings>>,
    /// The request that waits for a change of the owner's topics.
    topics_watch: Option<CallId>,
    queues: HashMap<TopicPartition, PartitionQueue>,
    last_batch_number: u64,
    in_flight: SortedMap<u64, UnreportedBatch>,
    /// The numbers of the batches whose records have not all been reported.
    unfinished: SortedSet<u64>,
    buffered_bytes: usize,
    space_signal: Option<Arc<OneShot<()>>>,
    transaction: Option<Transaction>,
    is_dropped: bool,
}

#[derive(Debug)]
struct TopicSettings {
    /// The name, which the keys of the topic's queues share.
    name: Arc<str>,
    limits: RecordLimits,
    batch_size: usize,
    compression: (Compression, Option<i32>),
}

/// Batches whose records must be reported once the lock is released.
type Finished = Vec<(UnreportedBatch, Result<Produced>)>;

impl IpcTransport {
    pub(super) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(super) fn config(&self) -> &ProducerConfig {
        &self.0.config
    }

    /// Runs `change` on the transaction state.
    pub(super) fn with_transaction<T>(&self, change: impl FnOnce(&mut Transaction) -> T) -> Result<T> {
        self.0.state.lock().transaction.as_mut().map(change).ok_or_else(not_transactional_error)
    }

    pub(super) fn new(client: &Arc<Client>, config: ProducerConfig, queue: Option<Arc<str>>) -> Self {
        let transaction = config.get_transactional_id().map(|_| Transaction::default());
        IpcTransport(Arc::new(Sender {
            client: Arc::clone(client),
            buffer_bytes_max: buffer_bytes_max(&config),
            config,
            queue,
            state: Mutex::new(SenderState { transaction, ..SenderState::default() }),
            batch_finished: Condvar::new(),
            transaction_call: Mutex::default(),
        }))
    }
}

impl Sender {
    fn remember_topic(&self, topic: &TopicDescription) {
        let name: Arc<str> = topic.name().into();
        let overhead = REQUEST_OVERHEAD_BYTES + self.config.get_transactional_id().map_or(0, str::len);
        let other_limits = [
            (self.buffer_bytes_max, "buffer.memory"),
            (self.client.request_bytes_max().saturating_sub(overhead), "local.socket.request.max.bytes"),
        ];
        let limits = RecordLimits::new(&name, topic.config(), &self.config, other_limits);
        let batch_size = self.config.get_batch_size().min(batch_size_max(topic.config())).min(limits.batch_size_max());
        let compression = stored_compression(&self.config, topic.config());
        self.state
            .lock()
            .topics
            .insert(Arc::clone(&name), Arc::new(TopicSettings { name, limits, batch_size, compression }));
    }

    /// Keeps a request outstanding that reports when the owner's topics have changed.
    fn watch_topics(self: &Arc<Self>, state: &mut SenderState, known: Option<u64>) {
        if state.topics_watch.is_some() || state.is_dropped {
            return;
        }
        let sender = Arc::downgrade(self);
        let on_change = move |version: Result<u64>| {
            let Some(sender) = sender.upgrade() else { return };
            let mut state = sender.state.lock();
            state.topics_watch = None;
            if known.is_some() || version.is_err() {
                sender.client.invalidate_topics();
            }
            if let Ok(version) = version {
                sender.watch_topics(&mut state, Some(version));
            }
        };
        state.topics_watch = self.client.submit(&WatchTopics { known }, on_change).ok();
    }

    /// Sends the batches of a partition that may be sent now. Those that fail are added to `finished`.
    fn send_batches(
        self: &Arc<Self>,
        state: &mut SenderState,
        name: &TopicPartition,
        all: bool,
        finished: &mut Finished,
    ) {
        let SenderState { queues, in_flight, transaction, .. } = state;
        let Some(queue) = queues.get_mut(name) else { return };
        while let Some(mut batch) = queue.pop_sendable(transaction.is_some(), all) {
            let submitted = self.submit(name, &mut batch, transaction.as_mut());
            let sent = batch.unreported;
            match submitted {
                Ok(()) => {
                    queue.in_flight += 1;
                    in_flight.insert(sent.number, sent);
                }
                Err(error) => {
                    transaction.iter_mut().for_each(|transaction| transaction.record_failure(&error));
                    finished.push((sent, Err(error)));
                }
            }
        }
    }

    fn submit(
        self: &Arc<Self>,
        partition: &TopicPartition,
        batch: &mut WaitingBatch,
        transaction: Option<&mut Transaction>,
    ) -> Result<()> {
        let number = batch.unreported.number;
        let WaitingBatch { ref mut builder, compression: (codec, level), durability, .. } = *batch;
        let lease =
            match transaction.map(|transaction| transaction.next_batch(partition, builder.count())).transpose()? {
                Some((producer, sequence)) => {
                    builder.set_producer(producer.id, producer.epoch, sequence);
                    builder.set_transactional(true);
                    None
                }
                None => Some(self.client.stamps().lease_for_batch(partition, builder.count())),
            };
        builder.set_stamp(lease.as_ref().map(|lease| lease.stamp()));
        let encoded =
            builder.finish(codec, level).map_err(|malformed| crate::schedule::encoding_error(&malformed, 0))?;
        let request = Produce {
            partition: partition.clone(),
            batch: encoded.to_vec(),
            durability,
            waits_for_sync: self.config.get_acks() == Acks::All,
            transactional_id: self.config.get_transactional_id().map(str::to_owned),
        };
        let sender = Arc::clone(self);
        let on_response = move |result| {
            drop(lease);
            sender.on_response(number, result);
        };
        self.client.submit(&request, on_response).map(drop)
    }

    fn on_response(self: &Arc<Self>, number: u64, result: Result<Produced>) {
        let mut state = self.state.lock();
        let Some(sent) = state.in_flight.remove(&number) else { return }; // the producer was closed
        if let (Some(transaction), Err(error)) = (&mut state.transaction, &result) {
            transaction.record_failure(error);
        }
        let name = sent.partition.clone();
        let mut finished = Vec::new();
        if let Some(queue) = state.queues.get_mut(&name) {
            queue.in_flight -= 1;
            // Otherwise each group of batches would wait for the owner in turn.
            if let Err(error) = &result
                && error.is_owner_unreachable()
            {
                finished.extend(queue.waiting.drain(..).map(|batch| (batch.unreported, Err(unsent_error(error)))));
            }
        }
        finished.insert(0, (sent, result));
        self.send_batches(&mut state, &name, false, &mut finished);
        self.report(state, finished);
    }

    /// Releases the lock, and reports the results of the records in `finished`.
    fn report(&self, state: MutexGuard<'_, SenderState>, finished: Finished) {
        drop(state);
        for (UnreportedBatch { number, partition, records, size }, result) in finished {
            let signal = {
                let mut state = self.state.lock();
                state.buffered_bytes -= size;
                state.space_signal.take()
            };
            signal.inspect(|signal| signal.complete(()));
            if let (Acks::None, Err(error)) = (self.config.get_acks(), &result) {
                tracing::warn!(%partition, "{} records were not stored: {error}", records.len());
            }
            for (index, record) in (0..).zip(records) {
                record.complete(&partition, index, &result);
            }
            self.state.lock().unfinished.remove(&number);
            self.batch_finished.notify_all();
        }
    }
}

/// Converts the error of a sent batch into the error for the batches that were waiting after it.
fn unsent_error(error: &Error) -> Error {
    match error.kind() {
        ErrorKind::ConnectionLost { directory } => Error::new(ErrorKind::NotRunning { directory: directory.clone() }),
        _ => error.clone(),
    }
}

impl ProducerTransport for IpcTransport {
    fn request_partition_count(&self, topic: &str) -> Arc<OneShot<PartitionCount>> {
        let (sender, count) = (Arc::clone(&self.0), Arc::<OneShot<PartitionCount>>::default());
        sender.watch_topics(&mut sender.state.lock(), None); // first, so that no later change is missed
        let result = Arc::clone(&count);
        let on_response = move |topic: Result<TopicDescription>| {
            let count = topic.inspect(|topic| sender.remember_topic(topic)).map(|topic| topic.partitions());
            result.complete(none_if_unknown(count));
        };
        let request = DescribeTopic { name: topic.into() };
        if let Err(error) = self.0.client.submit(&request, on_response) {
            count.complete(Err(error));
        }
        count
    }

    fn request_queue_deletion_status(&self, topic: &str) -> Option<Arc<OneShot<bool>>> {
        let queue = self.0.queue.clone().filter(|queue| **queue == *topic)?;
        let answer = Arc::<OneShot<bool>>::default();
        let result = Arc::clone(&answer);
        let on_response = move |is_deleted: Result<bool>| result.complete(is_deleted.unwrap_or(false));
        self.0.client.submit(&IsQueueDeleted { queue }, on_response).ok().map(|_| answer)
    }

    fn metadata_generation(&self) -> u64 {
        self.0.client.topics_generation()
    }

    fn can_wait_for_metadata(&self) -> bool {
        self.0.client.session().is_some() && check_may_wait_for_replies().is_ok()
    }

    fn enqueue(&self, record: &ProducerRecord<'_>, partition: i32, delivery: &Arc<DeliveryReport>) -> Result<bool> {
        let (sender, now) = (&self.0, SystemClock.now());
        let mut guard = sender.state.lock();
        let state = &mut *guard;
        state.transaction.as_ref().map_or(Ok(()), Transaction::check_can_send)?;
        let unknown = || Error::unknown_topic(record.topic);
        let (topic, timestamp) = (state.topics.get(record.topic).ok_or_else(unknown)?, record.timestamp.unwrap_or(now));
        let size = RECORD_OVERHEAD_BYTES + topic.limits.validate_record_and_estimate_size(record, timestamp, now)?;
        if 0 < state.buffered_bytes && sender.buffer_bytes_max < state.buffered_bytes + size {
            return Ok(false);
        }
        state.buffered_bytes += size;
        let name = TopicPartition::new(Arc::clone(&topic.name), partition);
        let waiting = &mut state.queues.entry(name.clone()).or_default().waiting;
        let push = |open: &mut WaitingBatch| push_record(&mut open.builder, topic.batch_size, timestamp, record);
        if waiting.back_mut().and_then(push).is_none() {
            state.last_batch_number += 1;
            let (number, mut builder, compression) = (state.last_batch_number, BatchBuilder::new(), topic.compression);
            builder.push(timestamp, record.key, record.value, record.headers.iter().copied());
            state.unfinished.insert(number);
            let unreported = UnreportedBatch { number, partition: name.clone(), records: Vec::new(), size: 0 };
            waiting.push_back(WaitingBatch { builder, compression, durability: Durability::Os, unreported });
        }
        if let Some(open) = waiting.back_mut() {
            open.unreported.records.push(QueuedRecord::new(record, timestamp, delivery));
            open.unreported.size += size;
            open.durability = open.durability.max(record.durability);
        }
        let mut finished = Vec::new();
        sender.send_batches(state, &name, false, &mut finished);
        sender.report(guard, finished);
        if sender.config.get_acks() == Acks::None {
            let unknown =
                Produced { base_offset: -1, log_append_time: None, durability: Durability::Os, durable_offset: 0 };
            QueuedRecord::new(record, timestamp, delivery).complete(&name, 0, &Ok(unknown));
        }
        Ok(true)
    }

    fn send_open_batches(&self) {
        let (mut state, mut finished) = (self.0.state.lock(), Vec::new());
        let waiting = state.queues.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        for name in waiting.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.0.send_batches(&mut state, &name, true, &mut finished);
        }
        self.0.report(state, finished);
    }

    fn schedule(&self, record: &ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        check_may_wait_for_replies()?;
        if let Some(topic) = self.0.state.lock().topics.get(record.topic) {
            topic.limits.validate_record_and_estimate_size(record, at, at)?; // the timestamp will be current when it is due
        }
        let reply =
            self.0.client.start_stamped(|stamp| ScheduleRecord { record: OwnedRecord::from(record), at, stamp });
        reply.wait().map(ScheduleAck::durable)
    }

    fn buffer_space_signal(&self) -> Arc<OneShot<()>> {
        Arc::clone(self.0.state.lock().space_signal.get_or_insert_default())
    }

    fn flush(&self, deadline: Option<Instant>) -> bool {
        if self.0.client.check_not_forked().is_err() {
            return true; // the parent sends the records
        }
        let deadline = if check_may_wait_for_replies().is_ok() { deadline } else { Some(SystemClock.instant()) };
        let mut state = self.0.state.lock();
        let last = state.last_batch_number;
        while state.unfinished.first().is_some_and(|first| *first <= last) {
            match deadline {
                None => self.0.batch_finished.wait(&mut state),
                Some(deadline) if self.0.batch_finished.wait_until(&mut state, deadline).timed_out() => return false,
                Some(_) => {}
            }
        }
        true
    }

    fn transact(&self, step: TxnOperation<'_>, timeout: Duration) -> Result<()> {
        let concurrent = || Error::illegal_state("transaction methods must not be called concurrently");
        let _call = self.0.transaction_call.try_lock().ok_or_else(concurrent)?;
        self.run_transaction_step(step, timeout).inspect_err(|error| {
            if let Some(transaction) = self.0.state.lock().transaction.as_mut().filter(|_| is_fatal(error)) {
                transaction.record_failure(error);
            }
        })
    }

    fn fail_undelivered_records(&self) {
        let (mut state, mut finished) = (self.0.state.lock(), Finished::new());
        let what = "the producer was closed before the record was acknowledged; it may be stored";
        let (timeout, closed) = (Error::timeout(what), Error::closed());
        finished.extend(std::mem::take(&mut state.in_flight).into_values().map(|sent| (sent, Err(timeout.clone()))));
        for queue in state.queues.values_mut() {
            finished.extend(queue.waiting.drain(..).map(|batch| (batch.unreported, Err(closed.clone()))));
        }
        self.0.report(state, finished);
    }

    fn sends_after_drop(&self) -> bool {
        true // the callbacks of the requests keep the sender alive
    }

    fn on_closed(&self) {
        if self.0.client.check_not_forked().is_err() {
            return;
        }
        let mut state = self.0.state.lock();
        state.is_dropped = true;
        let (watch, started) =
            (state.topics_watch.take(), state.transaction.as_ref().and_then(Transaction::producer_if_started));
        drop(state);
        watch.inspect(|id| self.0.client.cancel(*id));
        if let Some((id, producer)) = self.0.config.get_transactional_id().zip(started) {
            // If this fails, the transaction's timeout aborts it.
            let _ = self.0.client.submit(&AbandonTransaction { id: id.to_owned(), producer }, drop);
        }
    }

    fn deadlines(&self) -> &Deadlines {
        self.0.client.deadlines()
    }

    fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(ClientSchemas::new(&self.0.client))
    }

    fn check_open(&self) -> Result<()> {
        self.0.client.check_open()
    }
}
