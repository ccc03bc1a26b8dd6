//! The producer backend for a Kafka cluster, built on librdkafka.

use std::time::{Duration, Instant};

use rdkafka::client::ClientContext;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext, PurgeConfig};

use super::cluster::{Connection, NoSchemas};
use super::reader::list_to_commit;
use crate::client::{ProducerRecord, RecordMetadata};
use crate::clock::{Clock, SystemClock};
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::error_mapping::{record_error, transaction_error};
use crate::kafka::failure::{Failure, wrong};
use crate::kafka::flush::flush;
use crate::kafka::threads::keep_looking;
use crate::producer::{Delivery, PartitionCount, Step, Writer};
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Mutex, Ordering};
use crate::types::{Durability, NO_TIMESTAMP, TopicPartition};
use crate::wait::{Deadlines, Outcome};

/// Producer settings passed to librdkafka: thalweg's key, librdkafka's key, and the minimum value that librdkafka
/// accepts.
const SETTINGS: &[(&str, &str, u64)] = &[
    ("acks", "acks", 0),
    ("batch.size", "batch.size", 1),
    ("client.id", "client.id", 0),
    ("compression.type", "compression.type", 0),
    ("delivery.timeout.ms", "delivery.timeout.ms", 0),
    ("enable.idempotence", "enable.idempotence", 0),
    ("linger.ms", "linger.ms", 0),
    ("max.in.flight.requests.per.connection", "max.in.flight.requests.per.connection", 0),
    ("request.timeout.ms", "request.timeout.ms", 0),
    ("retries", "retries", 0),
    ("retry.backoff.max.ms", "retry.backoff.max.ms", 1),
    ("retry.backoff.ms", "retry.backoff.ms", 1),
    ("transactional.id", "transactional.id", 0),
];

/// Estimated memory use of a small record in bytes. It converts `buffer.memory` into a limit on the number of queued
/// records.
const RECORD_MEMORY: u64 = 256;

/// Timeout of each librdkafka flush call, after which the producer checks whether all records are delivered.
const STEP: Duration = Duration::from_millis(100);

pub(super) struct KafkaWriter {
    client: Arc<BaseProducer<Deliveries>>,
    connection: Arc<Connection>,
    is_over: Arc<AtomicBool>,
    /// Counters of in-flight records, one per interval between flushes. New records are counted in the last one.
    generations: Mutex<Vec<Generation>>,
    /// `max.request.size`.
    size_max: usize,
    /// Empty if the producer is not transactional.
    transactional_id: String,
}

impl std::fmt::Debug for KafkaWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaWriter").field("connection", &self.connection).finish_non_exhaustive()
    }
}

/// The librdkafka producer context, which receives delivery reports.
#[derive(Default)]
struct Deliveries {
    /// Completed by the next delivery report. Set while a sender waits for space in librdkafka's queue.
    room: Mutex<Option<Arc<Outcome<()>>>>,
    /// Whether a transaction has begun and the producer is not closing. A purged record then fails with
    /// `TransactionAborted`.
    is_in_transaction: AtomicBool,
    size_max: usize,
}

/// The number of records that were enqueued between two flushes and have no delivery report yet.
type Generation = Arc<AtomicUsize>;

/// The state that accompanies an in-flight record until its delivery report.
struct Sent {
    generation: Generation,
    delivery: Arc<Delivery>,
    key_size: Option<usize>,
    value_size: Option<usize>,
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = Box<Sent>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Box<Sent>) {
        let Sent { generation, delivery, key_size, value_size } = *sent;
        let metadata = |message: &rdkafka::message::BorrowedMessage<'_>| RecordMetadata {
            partition: TopicPartition::new(message.topic(), message.partition()),
            offset: message.offset().max(-1), // unknown with acks=0
            timestamp: message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP),
            key_size,
            value_size,
            durability: Durability::Os,
            durable_offset: 0,
        };
        delivery.settle(match result {
            Ok(message) => Ok(metadata(message)),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::PurgeQueue), _))
                if self.is_in_transaction.load(Ordering::Acquire) =>
            {
                Err(Error::new(ErrorKind::TransactionAborted))
            }
            Err((error, message)) => {
                let partition = TopicPartition::new(message.topic(), message.partition());
                let size = key_size.unwrap_or(0) + value_size.unwrap_or(0);
                Err(record_error(&partition, size, self.size_max, error))
            }
        });
        generation.fetch_sub(1, Ordering::AcqRel);
        if let Some(room) = self.room.lock().take() {
            room.settle(());
        }
    }
}

impl KafkaWriter {
    pub(super) fn new(connection: Arc<Connection>, config: &ProducerConfig) -> Result<Self> {
        let size_max = config.get_max_request_size();
        let mut client = connection.client(&config.to_properties(), SETTINGS);
        client.set("message.max.bytes", size_max.clamp(1000, 1_000_000_000).to_string());
        // librdkafka's byte limit counts only values, so limit the number of records too.
        let messages = (config.get_buffer_memory() / RECORD_MEMORY).clamp(1000, 100_000_000);
        client.set("queue.buffering.max.messages", messages.to_string());
        client
            .set("queue.buffering.max.kbytes", (config.get_buffer_memory() / 1024).clamp(1, 2_000_000_000).to_string());
        let transactional_id = config.get_transactional_id().unwrap_or_default().to_owned();
        if !transactional_id.is_empty() {
            // librdkafka requires a transaction timeout of at least 1 s, and a delivery timeout that does not exceed
            // it.
            let timeout = config.get_transaction_timeout().max(Duration::from_secs(1));
            client.set("transaction.timeout.ms", timeout.as_millis().to_string());
            client.set("delivery.timeout.ms", config.get_delivery_timeout().min(timeout).as_millis().to_string());
        }
        let deliveries = Deliveries { size_max, ..Deliveries::default() };
        let made = BaseProducer::from_config_and_context(&client, deliveries);
        let client = Arc::new(made.map_err(|error| wrong(error).into_error())?);
        let (is_over, own) = (Arc::default(), Arc::clone(&client));
        keep_looking("thalweg-kafka-sent", &is_over, move |time| own.poll(time))?;
        let generations = Mutex::new(vec![Generation::default()]);
        Ok(KafkaWriter { client, connection, is_over, generations, size_max, transactional_id })
    }
}

impl Writer for KafkaWriter {
    fn ask_for(&self, topic: &str) -> Arc<Outcome<PartitionCount>> {
        let outcome = Arc::<Outcome<PartitionCount>>::default();
        let (answer, admin, topic) = (Arc::clone(&outcome), Arc::clone(&self.connection.admin), topic.to_owned());
        let ask = move || answer.settle(admin.partitions(&topic).map_err(Failure::into_error));
        self.connection.questions.do_later(ask);
        outcome
    }

    fn enqueue(&self, record: &ProducerRecord<'_>, partition: i32, delivery: &Arc<Delivery>) -> Result<bool> {
        let (key_size, value_size) = (record.key.map(<[u8]>::len), record.value.map(<[u8]>::len));
        let generation = {
            let generations = self.generations.lock();
            let generation = generations.last().cloned().unwrap_or_default();
            generation.fetch_add(1, Ordering::AcqRel); // under the lock, so a concurrent flush sees this record
            generation
        };
        let not_taken = Arc::clone(&generation);
        let sent = Box::new(Sent { generation, delivery: Arc::clone(delivery), key_size, value_size });
        let mut out = BaseRecord::<[u8], [u8], _>::with_opaque_to(record.topic, sent).partition(partition);
        (out.key, out.payload, out.timestamp) = (record.key, record.value, record.timestamp);
        if !record.headers.is_empty() {
            let headers = record.headers.iter().map(|(key, value)| Header { key, value: *value });
            out.headers = Some(headers.fold(OwnedHeaders::new(), OwnedHeaders::insert));
        }
        let taken = self.client.send(out);
        if taken.is_err() {
            not_taken.fetch_sub(1, Ordering::AcqRel);
        }
        match taken {
            Ok(()) => Ok(true),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => Ok(false),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::State), _)) => Err(Error::illegal_state(
                "cannot send outside a transaction: begin one, after aborting the previous one if it failed",
            )),
            Err((error, _)) => {
                let size = key_size.unwrap_or(0) + value_size.unwrap_or(0);
                Err(record_error(&TopicPartition::new(record.topic, partition), size, self.size_max, &error))
            }
        }
    }

    fn room(&self) -> Arc<Outcome<()>> {
        Arc::clone(self.client.context().room.lock().get_or_insert_default())
    }

    fn flush(&self, deadline: Option<Instant>) -> bool {
        let before = {
            let mut generations = self.generations.lock();
            generations.retain(|generation| generation.load(Ordering::Acquire) != 0);
            let before = generations.clone();
            generations.push(Generation::default());
            before
        };
        while before.iter().any(|generation| generation.load(Ordering::Acquire) != 0) {
            if deadline.is_some_and(|deadline| deadline <= SystemClock.instant()) {
                return false;
            }
            flush(&self.client, STEP);
        }
        true
    }

    fn transact(&self, step: Step<'_>, timeout: Duration) -> Result<()> {
        let (client, timeout) = (&self.client, timeout.min(Duration::from_millis(i32::MAX as u64)));
        let done = match step {
            Step::Init => client.init_transactions(timeout),
            Step::Begin => {
                client.context().is_in_transaction.store(true, Ordering::Release);
                client.begin_transaction()
            }
            Step::SendOffsets(offsets, group) => {
                let Some(member) = group.of_cluster.0.as_ref().and_then(|member| member.downcast_ref()) else {
                    return Err(Error::illegal_argument(
                        "cannot add the offsets of a local broker's consumer to a transaction on a cluster",
                    ));
                };
                if let Some((name, _)) = offsets.iter().find(|(_, offset)| offset.offset() < 0) {
                    return Err(Error::illegal_argument("a committed offset cannot be negative").in_partition(name));
                }
                client.send_offsets_to_transaction(&list_to_commit(offsets)?, member, timeout)
            }
            Step::Commit if self.flush(Some(SystemClock.instant() + timeout)) => client.commit_transaction(timeout),
            Step::Commit => Err(KafkaError::Flush(RDKafkaErrorCode::OperationTimedOut)),
            Step::Abort => client.abort_transaction(timeout),
        };
        done.map_err(|error| transaction_error(&self.transactional_id, step, &error))
    }

    fn purge(&self) {
        self.client.context().is_in_transaction.store(false, Ordering::Release);
        self.client.purge(PurgeConfig::default().queue().inflight());
        flush(&self.client, STEP); // delivers the reports of the purged records
    }

    fn deadlines(&self) -> &Deadlines {
        &self.connection.alarms.deadlines
    }

    fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(NoSchemas)
    }

    fn check_open(&self) -> Result<()> {
        self.connection.check_open()
    }
}

impl Drop for KafkaWriter {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Release);
    }
}
