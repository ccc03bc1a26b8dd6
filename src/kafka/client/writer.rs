//! The producer backend for a Kafka cluster, built on librdkafka.

use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use rdkafka::client::ClientContext;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext, PurgeConfig};

use super::cluster::{ClusterConnection, ForwardedSetting, UnavailableSchemaStore, numeric_setting, set_defaults};
use super::reader::commit_offset_list;
use crate::client_types::{OwnedRecord, ProducerRecord, RecordMetadata};
use crate::clock::{Clock, SystemClock};
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{REQUEST_TIMEOUT, partition_count_in};
use crate::kafka::error_mapping::{fatal_producer_error, general_error, is_fenced, record_error, transaction_error};
use crate::kafka::failure::config_failure;
use crate::kafka::flush::flush;
use crate::kafka::threads::{POLL_INTERVAL, spawn};
use crate::producer::{DeliveryReport, PartitionCount, ProducerTransport, TxnOperation};
use crate::queue::{RetryTopic, delayed_record, is_retry_header};
use crate::schedule::ScheduledId;
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, Mutex, OnceLock, Ordering};
use crate::types::{Durability, NO_TIMESTAMP, Timestamp, TopicPartition};
use crate::wait::{Deadlines, OneShot};

/// Producer settings passed to librdkafka. The ranges are those of its `CONFIGURATION.md`.
const FORWARDED_SETTINGS: &[ForwardedSetting] = &[
    ForwardedSetting::unchanged("acks"),
    ForwardedSetting::clamped("batch.size", 1, 2_147_483_647),
    ForwardedSetting::unchanged("client.id"),
    ForwardedSetting::unchanged("compression.type"),
    ForwardedSetting::clamped("delivery.timeout.ms", 1, 2_147_483_647), // 0 would mean no timeout
    ForwardedSetting::unchanged("enable.idempotence"),
    ForwardedSetting::clamped("linger.ms", 0, 900_000),
    ForwardedSetting::clamped("max.in.flight.requests.per.connection", 1, 1_000_000),
    ForwardedSetting::clamped("request.timeout.ms", 1, 900_000),
    ForwardedSetting::unchanged("retries"),
    ForwardedSetting::clamped("retry.backoff.max.ms", 1, 300_000),
    ForwardedSetting::clamped("retry.backoff.ms", 1, 300_000),
    ForwardedSetting::unchanged("transactional.id"),
];

/// Estimated memory use of a small record in bytes. It converts `buffer.memory` into a limit on the number of queued
/// records.
const ESTIMATED_RECORD_BYTES: u64 = 256;

/// The cause of a `RecordTooLarge` error from the cluster, whose response does not include the topic's limit.
const TOPIC_LIMIT_EXCEEDED: &str =
    "that limit is the producer's; the cluster rejected the batch because it exceeds the topic's max.message.bytes";

/// Timeout of each librdkafka flush call, after which the producer checks whether all records are delivered.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) enum ProducerRole {
    Application,
    /// The producer of a queue's handle, which can also schedule jobs for that queue.
    Jobs {
        retry_topic: Arc<RetryTopic>,
        max_job_bytes: usize,
    },
    /// The producer of a queue's retries, dead letters and state.
    Copies {
        is_compressed: bool,
    },
}

pub(super) struct KafkaWriter {
    role: ProducerRole,
    client: Arc<BaseProducer<DeliveryContext>>,
    connection: Arc<ClusterConnection>,
    /// Counters of records that have no delivery report yet. Each counter covers the records sent between two flushes,
    /// and new records are added to the last counter.
    in_flight_counters_by_flush: Mutex<Vec<InFlightCounter>>,
}

impl std::fmt::Debug for KafkaWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KafkaWriter").field("connection", &self.connection).finish_non_exhaustive()
    }
}

/// The librdkafka producer context, which receives delivery reports.
#[derive(Default)]
struct DeliveryContext {
    /// Completed by the next delivery report. Set while a sender waits for space in librdkafka's queue.
    queue_space_signal: Mutex<Option<Arc<OneShot<()>>>>,
    /// Whether a transaction has begun and the producer is not closing. While this is set, a record that librdkafka
    /// purges from its queue fails with `TransactionAborted`.
    is_in_transaction: AtomicBool,
    /// Number of records that failed because their partition does not exist, as after a topic is recreated with fewer
    /// partitions. Senders and the polling thread increment it, and senders then request the partition counts again. A
    /// stale value fails one more record.
    unknown_partition_count: AtomicU64,
    /// The thread that receives the delivery reports. Tasks that it wakes may run on it, and cannot wait for more reports.
    polling_thread: OnceLock<ThreadId>,
    /// Set when the writer is dropped, which stops the polling thread.
    is_dropped: AtomicBool,
    /// The producer's `max.request.size` setting, in bytes.
    max_request_size: usize,
    /// Empty if the producer is not transactional.
    transactional_id: String,
}

/// The number of records that were enqueued between two flushes and have no delivery report yet.
type InFlightCounter = Arc<AtomicUsize>;

/// The state that accompanies an in-flight record until its delivery report.
struct InFlightRecord {
    in_flight_counter: InFlightCounter,
    delivery: Arc<DeliveryReport>,
    key_size: Option<usize>,
    value_size: Option<usize>,
}

impl DeliveryContext {
    /// Converts the error of a record, and invalidates the cached partition counts if the error contradicts them.
    fn on_record_failed(&self, partition: &TopicPartition, size: usize, error: &KafkaError) -> Error {
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::UnknownPartition) {
            self.unknown_partition_count.fetch_add(1, Ordering::Relaxed);
        }
        record_error(partition, size, self.max_request_size, error)
    }
}

impl ClientContext for DeliveryContext {}

impl ProducerContext for DeliveryContext {
    type DeliveryOpaque = Box<InFlightRecord>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Box<InFlightRecord>) {
        let InFlightRecord { in_flight_counter: generation, delivery, key_size, value_size } = *sent;
        delivery.complete(match result {
            Ok(message) => Ok(RecordMetadata {
                partition: TopicPartition::new(message.topic(), message.partition()),
                offset: message.offset().max(-1), // unknown with acks=0
                timestamp: message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP),
                key_size,
                value_size,
                durability: Durability::Os,
                durable_offset: 0,
            }),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::PurgeQueue), _))
                if self.is_in_transaction.load(Ordering::Acquire) =>
            {
                Err(Error::new(ErrorKind::TransactionAborted))
            }
            Err((KafkaError::MessageProduction(code), _)) if is_fenced(*code) => {
                Err(fatal_producer_error(&self.transactional_id, *code, ""))
            }
            Err((error, message)) => {
                let partition = TopicPartition::new(message.topic(), message.partition());
                let size = key_size.unwrap_or(0) + value_size.unwrap_or(0);
                let failure = self.on_record_failed(&partition, size, error);
                // librdkafka checks the producer's limit when it enqueues a record, so this one has exceeded the topic's.
                Err(if error.rdkafka_error_code() == Some(RDKafkaErrorCode::MessageSizeTooLarge) {
                    failure.caused_by_boxed(TOPIC_LIMIT_EXCEEDED.into())
                } else {
                    failure
                })
            }
        });
        generation.fetch_sub(1, Ordering::AcqRel);
        let capacity_signal = self.queue_space_signal.lock().take(); // unlocks, because a woken task may run inline
        if let Some(capacity_signal) = capacity_signal {
            capacity_signal.complete(());
        }
    }
}

impl KafkaWriter {
    pub(super) fn new(connection: Arc<ClusterConnection>, config: &ProducerConfig, role: ProducerRole) -> Result<Self> {
        let max_request_size = config.get_max_request_size();
        let mut client = connection.client_config(&config.to_properties(), FORWARDED_SETTINGS);
        if !matches!(role, ProducerRole::Application) {
            client.set("allow.auto.create.topics", "false"); // a deleted topic would come back with the cluster's retention
        }
        if let ProducerRole::Copies { is_compressed } = role {
            // The original is given up once its copy is acknowledged, whatever the cluster's properties say.
            client.remove("request.required.acks").remove("transactional.id").set("acks", "all");
            client.set("topic.metadata.propagation.max.ms", "2000"); // or a deleted topic would only cause timeouts
            // Reports on running jobs must arrive soon after an outage.
            set_defaults(&mut client, &[("reconnect.backoff.max.ms", "1000")]);
            if is_compressed {
                client.set("compression.type", "gzip");
            }
        }
        client.set("message.max.bytes", max_request_size.clamp(1000, 1_000_000_000).to_string());
        // librdkafka's byte limit counts only values, so limit the number of records too.
        let buffer_bytes = crate::producer::buffer_bytes_max(config) as u64;
        let messages = (buffer_bytes / ESTIMATED_RECORD_BYTES).clamp(1000, 100_000_000);
        client.set("queue.buffering.max.messages", messages.to_string());
        client.set("queue.buffering.max.kbytes", (buffer_bytes / 1024).clamp(1, 2_000_000_000).to_string());
        let transactional_id = config.get_transactional_id().unwrap_or_default().to_owned();
        if !transactional_id.is_empty() {
            // librdkafka requires a transaction timeout of at least 1 s, and a delivery timeout that does not exceed
            // it.
            let timeout = config.get_transaction_timeout().max(Duration::from_secs(1));
            client.set("transaction.timeout.ms", timeout.as_millis().to_string());
            client
                .set("delivery.timeout.ms", config.get_delivery_timeout().min(timeout).as_millis().max(1).to_string());
        }
        if client.get("delivery.timeout.ms").or(client.get("message.timeout.ms")).is_none() {
            // librdkafka's default is 5 minutes, whatever `linger.ms` and `request.timeout.ms` are. It has two names for the setting.
            client.set(
                "delivery.timeout.ms",
                config.get_delivery_timeout().as_millis().min(i32::MAX as u128).to_string(),
            );
        }
        // librdkafka requires that records linger for less than their delivery timeout.
        if let Some(timeout) = numeric_setting(&client, "delivery.timeout.ms").filter(|timeout| 0 < *timeout)
            && numeric_setting(&client, "linger.ms").is_some_and(|linger| timeout <= linger)
        {
            client.set("linger.ms", (timeout / 2).to_string());
        }
        let create = |client: &rdkafka::ClientConfig| {
            let transactional_id = transactional_id.clone();
            let deliveries = DeliveryContext { max_request_size, transactional_id, ..DeliveryContext::default() };
            BaseProducer::from_config_and_context(client, deliveries)
        };
        // Idempotence is on by default here and in Kafka, but not in librdkafka. As in Kafka, that default yields to
        // settings that conflict with it, which librdkafka rejects.
        let created = match config.get_enable_idempotence() && client.get("enable.idempotence").is_none() {
            true => create(client.clone().set("enable.idempotence", "true")).or_else(|_| {
                create(&client).inspect(|_| {
                    tracing::warn!(
                        "the producer's settings conflict with idempotence, so a retry can duplicate records"
                    )
                })
            }),
            false => create(&client),
        };
        let client = Arc::new(created.map_err(config_failure)?);
        let own = Arc::clone(&client);
        spawn("thalweg-kafka-sent", move || {
            own.context().polling_thread.get_or_init(|| thread::current().id());
            while !own.context().is_dropped.load(Ordering::Acquire) {
                own.poll(POLL_INTERVAL);
            }
        })?;
        let generations = Mutex::new(vec![InFlightCounter::default()]);
        Ok(KafkaWriter { role, client, connection, in_flight_counters_by_flush: generations })
    }
}

impl ProducerTransport for KafkaWriter {
    fn request_partition_count(&self, topic: &str) -> Arc<OneShot<PartitionCount>> {
        let outcome = Arc::<OneShot<PartitionCount>>::default();
        let (result, admin, topic) = (Arc::clone(&outcome), Arc::clone(&self.connection.admin), topic.to_owned());
        let client = Arc::downgrade(&self.client);
        let count = move || {
            // The admin client asks first, because the producer's request would create a missing topic.
            if admin.partition_count(&topic)?.is_none() {
                return Ok(None);
            }
            // librdkafka rejects a partition that is not in the producer's own metadata, which it refreshes only every
            // five minutes. This request updates that metadata, so the count from its response is safe to use.
            let client = client.upgrade().ok_or_else(Error::closed)?;
            let metadata = client.client().fetch_metadata(Some(&topic), REQUEST_TIMEOUT);
            let metadata = metadata.map_err(|error| general_error("fetch the metadata of a topic", &error))?;
            partition_count_in(&metadata, &topic)
        };
        self.connection.metadata_worker.submit(move || result.complete(count()));
        outcome
    }

    fn metadata_generation(&self) -> u64 {
        self.client.context().unknown_partition_count.load(Ordering::Relaxed)
    }

    fn enqueue(&self, record: &ProducerRecord<'_>, partition: i32, delivery: &Arc<DeliveryReport>) -> Result<bool> {
        let (key_size, value_size) = (record.key.map(<[u8]>::len), record.value.map(<[u8]>::len));
        let generation = {
            let generations = self.in_flight_counters_by_flush.lock();
            let generation = generations.last().cloned().unwrap_or_default();
            generation.fetch_add(1, Ordering::AcqRel); // under the lock, so a concurrent flush sees this record
            generation
        };
        let sent = Box::new(InFlightRecord {
            in_flight_counter: Arc::clone(&generation),
            delivery: Arc::clone(delivery),
            key_size,
            value_size,
        });
        let mut out = BaseRecord::<[u8], [u8], _>::with_opaque_to(record.topic, sent).partition(partition);
        (out.key, out.payload, out.timestamp) = (record.key, record.value, record.timestamp);
        if !record.headers.is_empty() {
            // Workers would take these headers of a new job for its id and its attempts.
            let is_push = matches!(&self.role, ProducerRole::Jobs { retry_topic, .. } if record.topic == &*retry_topic.queue().topics.jobs);
            let headers = record.headers.iter().filter(|(key, _)| !(is_push && is_retry_header(key)));
            let headers = headers.map(|(key, value)| Header { key, value: *value });
            out.headers = Some(headers.fold(OwnedHeaders::new(), OwnedHeaders::insert));
        }
        let enqueued = self.client.send(out);
        if enqueued.is_err() {
            generation.fetch_sub(1, Ordering::AcqRel);
            // After a fatal error, every call fails with the same generic code. Only the client has the cause.
            if let Some((code, text)) = self.client.client().fatal_error() {
                return Err(fatal_producer_error(&self.client.context().transactional_id, code, &text));
            }
        }
        match enqueued {
            Ok(()) => Ok(true),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => Ok(false),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::State), _)) => Err(Error::illegal_state(
                "cannot send outside a transaction: begin one, after aborting the previous one if it failed",
            )),
            Err((error, _)) => {
                let size = key_size.unwrap_or(0) + value_size.unwrap_or(0);
                Err(self.client.context().on_record_failed(&TopicPartition::new(record.topic, partition), size, &error))
            }
        }
    }

    fn delayed_job(&self, record: &ProducerRecord<'_>, at: Timestamp) -> Result<Option<(ScheduledId, OwnedRecord)>> {
        match &self.role {
            ProducerRole::Jobs { retry_topic, max_job_bytes } if record.topic == &*retry_topic.queue().topics.jobs => {
                delayed_record(retry_topic, *max_job_bytes, record, at).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn buffer_space_signal(&self) -> Arc<OneShot<()>> {
        Arc::clone(self.client.context().queue_space_signal.lock().get_or_insert_default())
    }

    fn flush(&self, deadline: Option<Instant>) -> bool {
        let before = {
            let mut generations = self.in_flight_counters_by_flush.lock();
            generations.retain(|generation| generation.load(Ordering::Acquire) != 0);
            let before = generations.clone();
            generations.push(InFlightCounter::default());
            before
        };
        let is_polling_thread = self.client.context().polling_thread.get() == Some(&thread::current().id());
        while before.iter().any(|generation| generation.load(Ordering::Acquire) != 0) {
            if is_polling_thread || deadline.is_some_and(|deadline| deadline <= SystemClock.instant()) {
                return false;
            }
            flush(&self.client, FLUSH_TIMEOUT);
        }
        true
    }

    fn transact(&self, step: TxnOperation<'_>, timeout: Duration) -> Result<()> {
        let (client, timeout) = (&self.client, timeout.min(Duration::from_millis(i32::MAX as u64)));
        let done = match step {
            TxnOperation::Init => client.init_transactions(timeout),
            TxnOperation::Begin => {
                client.context().is_in_transaction.store(true, Ordering::Release);
                client.begin_transaction()
            }
            TxnOperation::SendOffsets(offsets, group) => {
                let Some(member) = group.cluster_metadata.0.as_ref().and_then(|member| member.downcast_ref()) else {
                    return Err(Error::illegal_argument(
                        "cannot add the offsets of a local broker's consumer to a transaction on a cluster",
                    ));
                };
                if let Some((name, _)) = offsets.iter().find(|(_, offset)| offset.offset() < 0) {
                    return Err(Error::illegal_argument("a committed offset cannot be negative").in_partition(name));
                }
                client.send_offsets_to_transaction(&commit_offset_list(offsets)?, member, timeout)
            }
            TxnOperation::Commit if self.flush(Some(SystemClock.instant() + timeout)) => {
                client.commit_transaction(timeout)
            }
            TxnOperation::Commit => Err(KafkaError::Flush(RDKafkaErrorCode::OperationTimedOut)),
            TxnOperation::Abort => client.abort_transaction(timeout),
        };
        done.map_err(|error| transaction_error(&client.context().transactional_id, step, &error))
    }

    fn fail_undelivered_records(&self) {
        self.client.context().is_in_transaction.store(false, Ordering::Release);
        self.client.purge(PurgeConfig::default().queue().inflight());
        flush(&self.client, FLUSH_TIMEOUT); // delivers the reports of the purged records
    }

    fn deadlines(&self) -> &Deadlines {
        &self.connection.timer_thread.deadlines
    }

    fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(UnavailableSchemaStore)
    }

    fn check_open(&self) -> Result<()> {
        // A queue's member stores its last outcomes and its checkpoint after the connection was closed.
        if matches!(self.role, ProducerRole::Copies { .. }) { Ok(()) } else { self.connection.check_open() }
    }
}

impl Drop for KafkaWriter {
    fn drop(&mut self) {
        self.client.context().is_dropped.store(true, Ordering::Release);
    }
}
