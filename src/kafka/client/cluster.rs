//! The handle of a Kafka cluster, which creates producers and consumers as a `Broker` does.

use std::fmt;

use rdkafka::config::ClientConfig;
use rdkafka::error::RDKafkaErrorCode;
use uuid::Uuid;

use super::reader::KafkaReader;
use super::writer::{KafkaWriter, ProducerRole};
#[cfg(doc)]
use crate::broker::Broker;
use crate::collections::SortedSet;
use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
use crate::consumer::Consumer;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::ClusterAdmin;
use crate::kafka::failure::{cluster_error, is_transient};
use crate::kafka::native::NativeError;
use crate::kafka::threads::{TimerThread, WorkerThread};
use crate::producer::Producer;
use crate::queue::QueueTopics;
use crate::serialization::{Allow, DeserializerError, Schemas, SerializerError};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::{TopicDescription, check_topic_name, describe_or_create};

/// A connection to a Kafka cluster. It creates the same [`Producer`], [`Consumer`] and [`Queue`](crate::queue::Queue) types as a [`Broker`], so a
/// program that outgrows one machine only needs different settings, unless it uses unique keys, priorities, cancellation or recurring jobs. The [manual](crate::manual::cluster) has the setup.
///
/// ```no_run
/// use thalweg::kafka::Cluster;
/// use thalweg::{ConsumerConfig, ProducerConfig, ProducerRecord};
///
/// # fn main() -> thalweg::Result<()> {
/// let cluster = Cluster::connect("kafka-1:9092,kafka-2:9092")?;
/// let producer = cluster.producer(ProducerConfig::new())?;
/// producer.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
/// let mut consumer = cluster.consumer(ConsumerConfig::new().group_id("billing"))?;
/// consumer.subscribe(&["orders"])?;
/// # Ok(())
/// # }
/// ```
///
/// Clones share one connection. Producers and consumers keep working after the `Cluster` is dropped.
///
/// # Differences from a broker
///
/// | API or situation | on a cluster | reason |
/// |---|---|---|
/// | `RecordMetadata::durability` | always `Os`; `ProducerRecord::durability` has no effect | Kafka acknowledges a record when the replicas have it, and does not report whether it is on their disks |
/// | the first `poll` after `subscribe` | can return before partitions are assigned | the rebalance involves members on other machines |
/// | `poll` while the cluster is unreachable | returns no records when its timeout ends | librdkafka retries by itself |
/// | positions after `assign`, a rebalance, or a seek to the beginning or end | are looked up in the background, so a short `poll` can return before they are known. The end of a partition is its end when the cluster responds: call `position` before producing records that the consumer must see | a poll does not wait for the cluster beyond its timeout |
/// | `commit_async` while such a seek is pending | commits the result of the seek, but `CommitAck::offsets` and interceptors do not list that partition | the offset is not known when the call returns |
/// | the `poll` in which a pattern loses its last topic | waits for the commits in flight, and until the consumer has left its group | librdkafka has no subscription without topics |
/// | dropping a consumer | blocks until it has left its group. In async code, use `close_async` | librdkafka closes synchronously |
/// | `auto.offset.reset=latest` | also applies to partitions that are added or reassigned later, so records can be missed | Kafka does not report when a partition was created |
/// | `current_lag`, and `position` after a seek to the beginning or end | send a request to the cluster. A transaction marker counts as a record | only the cluster knows the end offset |
/// | assignors | only `range`, `roundrobin` and `cooperative-sticky`. The default list, `range, cooperative-sticky`, selects `range` | librdkafka has no others |
/// | `enforce_rebalance` | has no effect | librdkafka does not support it |
/// | `subscribe_group_pattern` | returns an error | librdkafka does not support it |
/// | `group_metadata` | has no generation or member id | librdkafka does not expose them |
/// | `CloseOptions::membership` | has no effect: a static member stays in the group, and other members leave | librdkafka decides this |
/// | a timestamp of 0 | is replaced with the current time | librdkafka treats 0 as no timestamp |
/// | the first record for a topic | waits for the cluster's metadata, even in `try_send` | the partitioner needs the partition count |
/// | partitions that are added to a topic | are used after at most five minutes, or as soon as a record names one of them | the producer caches the partition count |
/// | `ProducerStats`, `ConsumerMetrics` | count records, bytes, commits and rebalances. All other values are 0 or missing | they describe the local log |
/// | dropping a producer | waits up to 3 s for its records | a new producer must first get a producer id |
/// | `compression.*.level` | has no effect | librdkafka has its own levels: set its `compression.level` |
/// | `unsubscribe`, and a rebalance | wait up to 10 s for commits in flight. Polls return on time during a rebalance | a commit must finish before its partitions are revoked |
/// | `create_topic` | passes on `cleanup.policy`, `max.message.bytes`, `message.timestamp.type`, `retention.ms` and `retention.bytes`, and drops all other settings | a cluster rejects settings that it does not know |
/// | Avro schemas | are neither stored nor checked for compatibility. Give the deserializer every schema that records were written with | only a data directory stores schemas |
/// | `ShareConsumer`, scheduled records other than jobs, `PartitionWriter` | are not available | they need a local `Broker` |
///
/// # Settings
///
/// A number that is valid on a broker is clamped to the range that librdkafka accepts:
///
/// | setting | range on a cluster |
/// |---|---|
/// | `fetch.max.bytes` | 1000000 to 2147483135 |
/// | `fetch.min.bytes` | 1 to 100000000 |
/// | `max.partition.fetch.bytes` | 1 to 1000000000 |
/// | `fetch.max.wait.ms` | at most 5 minutes |
/// | `retry.backoff.ms`, `retry.backoff.max.ms` | 1 ms to 5 minutes |
/// | `session.timeout.ms`, `heartbeat.interval.ms` | 1 ms to 1 hour. With `group.protocol=consumer`, the cluster decides both |
/// | `max.poll.interval.ms` | at most 1 day. With the classic protocol, at least `session.timeout.ms` |
/// | `batch.size` | at least 1 |
/// | `max.request.size` | 1000 to 1000000000 |
/// | `max.in.flight.requests.per.connection` | at most 1000000 |
/// | `request.timeout.ms` | 1 ms to 15 minutes |
/// | `transaction.timeout.ms` | at least 1 s |
/// | `delivery.timeout.ms` | at least 1 ms. For a transactional producer, at most `transaction.timeout.ms` |
/// | `linger.ms` | at most 15 minutes. If it is not below the delivery timeout, it becomes half of that timeout |
///
/// Consumers and the mirror read all four of Kafka's codecs, including zstd, whichever codec features are enabled.
///
/// # Errors
///
/// `poll` hides only errors that pass by themselves: a broken connection, a timeout, a change of leader or coordinator, a subscribed
/// topic that does not exist yet, and a membership that the consumer regains by rejoining. It returns every other error, including a
/// rejected login or certificate, a missing permission, and a code that it does not know. librdkafka reports some errors, such as a
/// missing permission, only once until their cause changes. Later polls are then empty, so do not discard an error.
///
/// `Error::is_retriable` is true for connection errors, timeouts and the codes that Kafka's Java client retries. It is false for a
/// topic that the client may not use, which fails at once instead of after `max.block.ms`. It is also false for every send of a producer
/// that is fenced (`ProducerFenced`) or has had another fatal error: create a new producer.
///
/// # Queues
///
/// | event | result |
/// |---|---|
/// | a worker process crashes | Its jobs run again 3 to 4 s after its `session.timeout.ms`, which is 8 s unless you set that property. It takes up to 10 s more than the session if their partitions had moved, or after an outage. The [rules of a broker](crate::manual::engine#jobs-that-crash-the-process) decide whether they have used an attempt. A delivery is stored before its handler starts, so a kill in between also counts |
/// | a job keeps crashing its process | It becomes a dead letter by the same rules |
/// | a process joins or leaves | Running jobs continue where they are, for as long as they take |
/// | the cluster is unreachable or full, or the group is full | The workers wait, and log a warning when that begins and ends. Running jobs continue. `close` and `close_async` fail within 30 s and an acknowledgement within a minute, but an open handle still stores the outcome later. `status` fails, and `finished` keeps waiting. A process that alone is cut off for longer than its session counts as crashed |
/// | the cluster loses acknowledged records, as in an unclean leader election | If the workers had read one of them, `take`, `work`, `len` and a migration fail, because new jobs may have the offsets of finished ones. Stop the workers, and reset their group in that partition to an offset before the loss. The jobs from there on run again. Keep `unclean.leader.election.enable=false` |
/// | a job is too large for the retry topic | It becomes a dead letter instead of running again |
/// | a job is too large for the dead-letter topic | Its letter has only its position, from where a redrive reads it for as long as the record exists |
/// | the retry topic has a retention | A push whose delay reaches it fails. Workers copy each waiting job after half of it, so they must run at least that often |
/// | the cluster deletes unfinished jobs | The workers log a warning, write one dead letter with the offsets, and continue. The letter has no job, so a redrive removes it and counts it as missing. If it is refused, they try again every minute. A crash just after the write can repeat it. Transaction markers and aborted jobs that were deleted before any worker saw them count as lost too |
/// | the cluster refuses a retry or a dead letter for another reason | The job is kept, the handle starts no other, and `take`, `work` and `close` return the error |
///
/// - Results, progress, cancellation, pausing, job lists, `oldest`, `describe`, `run_due`, priorities, unique and recurring
///   jobs, limits per key and rate limits fail with an error that names them.
/// - Settings apply to the handle that was opened with them. A handle without any uses those that a migration has stored. Of the topic's settings, only `max.message.bytes` is passed on.
/// - Each partition serves one handle at a time, and up to 200 running jobs. **For several worker processes, first create the topic with
///   as many partitions**, and with `retention.ms=-1`. A handle that has had no free worker for 10 s leaves its partitions to the others.
/// - Delayed jobs and retries are divided among as many handles as the retry topic has tens of partitions. A new one gets ten for each
///   partition of the queue, up to 320, and grows with it if the workers have the permission `Alter`. The workers log a warning if it is
///   smaller, as it is if release 0.1.3 or an administrator has created it with ten. You can add partitions to it at any time.
/// - A delay is rounded up by about 0.2 s, or by up to 1.2 s if over 200 jobs have similar delays. Busy workers, a slow cluster,
///   rebalances and differences between the machines' clocks add to that rounding.
/// - `take` can time out while the handle joins its group. While a job is due, it waits at least 1 s for the cluster.
/// - `len` reads all delayed jobs. In a backlog above 1,000 jobs or 1 MiB, it also counts transaction markers and aborted jobs.
/// - Finished jobs keep their disk space, unless the workers have set
///   [`delete_finished_after`](crate::queue::QueueConfig::delete_finished_after). Do not use Kafka's retention, which also deletes
///   unfinished jobs.
/// - To open a topic that already has records as a queue, a program needs `DescribeConfigs` on the group of that name the first time.
///
/// ## The status of a job
///
/// `status` and `finished` read the commits and the dead letters, with requests that all callers of a handle share. `finished` repeats
/// that every 50 ms, and every second once nothing happens. They fail if dead letters are turned off.
///
/// - `Done` has no result, and `Retrying` no `last_failure`. The `started_at` of `Running` is the time at which the job became runnable.
/// - The first answer about an ended job reads all delayed jobs and dead letters. The handle keeps about 150 bytes for each.
/// - A job that was delayed, migrated or redriven may also need the backlog read, and once it has ended, a search from the end of the
///   logs. After 10 s, the search logs a warning, and the job is `Unknown`. Call `finished` before the job ends to avoid the search.
/// - A job without a dead letter is `Unknown` instead of `Done` if its record was deleted, or if a letter or a retry from its time may
///   have been. So is an id of another queue, and a job whose letter release 0.1.3 has redriven or discarded.
///
/// The queue reserves the headers `__retry.id`, `.attempts`, `.exempt`, `.due`, `.timestamp` and `.probe`, and removes them from a pushed job.
///
/// The workers' group, `<queue>.thalweg-workers`, is independent of a queue with the same name in the application of a thalweg server. To work on that queue, use
/// `Broker::connect` or Kafka's share consumer.
///
/// To prove that a share group of release 0.1.2 has no job left, the workers write an empty record with the header `__retry.probe` to each
/// partition that had jobs, and wait until the group delivers it. Handlers never see it, but other consumers of the topic do.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<ClusterConnection>);

/// The address of a Kafka cluster and the client settings for connecting to it.
///
/// ```
/// use thalweg::kafka::ClusterConfig;
///
/// let config = ClusterConfig::new("kafka-1:9092").property("security.protocol", "SASL_SSL").property("sasl.username", "billing");
/// # drop(config);
/// ```
#[derive(Clone)]
pub struct ClusterConfig(pub(in crate::kafka) Vec<(String, String)>);

/// The state shared by a `Cluster` and all of its producers and consumers.
pub(super) struct ClusterConnection {
    properties: Vec<(String, String)>,
    pub(super) admin: Arc<ClusterAdmin>,
    /// Held while a thread reads records through the admin client's consumer, which needs exclusive use.
    pub(super) admin_consumer_lock: Mutex<()>,
    pub(super) metadata_worker: WorkerThread,
    pub(super) timer_thread: TimerThread,
    /// The warnings about the settings of queues' topics that were logged. Each is logged once.
    pub(super) topic_warnings: Mutex<SortedSet<String>>,
    closed: AtomicBool,
}

impl fmt::Debug for ClusterConnection {
    /// Omits the properties, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("closed", &self.closed).finish_non_exhaustive()
    }
}

impl ClusterConfig {
    /// Creates the configuration for a cluster with these `bootstrap.servers`: a comma-separated list of `HOST:PORT`.
    pub fn new(bootstrap_servers: impl Into<String>) -> Self {
        ClusterConfig(vec![("bootstrap.servers".to_owned(), bootstrap_servers.into())])
    }

    /// Sets a librdkafka property for all producers and consumers, such as `security.protocol` or `sasl.username`. It
    /// overrides the corresponding setting of their own configurations.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.push((key.into(), value.into()));
        self
    }
}

impl fmt::Debug for ClusterConfig {
    /// Omits the properties, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterConfig").finish_non_exhaustive()
    }
}

impl<T: Into<String>> From<T> for ClusterConfig {
    fn from(bootstrap_servers: T) -> Self {
        ClusterConfig::new(bootstrap_servers)
    }
}

impl Cluster {
    /// Connects to the cluster, with a timeout of 10 seconds.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if an address or a setting is invalid.
    /// [`Cluster`](ErrorKind::Cluster) if no broker responds, or the cluster rejects the connection.
    pub fn connect(config: impl Into<ClusterConfig>) -> Result<Self> {
        let ClusterConfig(properties) = config.into();
        crate::kafka::admin::check_addresses(&properties)?;
        // Its requests are small, and one call must outlast a broker that has fallen silent. A later property overrides this one.
        let admin_defaults = [("socket.timeout.ms".to_owned(), "5000".to_owned())];
        let admin = ClusterAdmin::connect(&[&admin_defaults[..], &properties].concat())?;
        admin.topics()?;
        Ok(Cluster(Arc::new(ClusterConnection {
            properties,
            admin: Arc::new(admin),
            admin_consumer_lock: Mutex::default(),
            metadata_worker: WorkerThread::start("thalweg-kafka-ask")?,
            timer_thread: TimerThread::start()?,
            topic_warnings: Mutex::default(),
            closed: AtomicBool::new(false),
        })))
    }

    pub(super) fn connection(&self) -> &ClusterConnection {
        &self.0
    }

    /// Creates a producer that sends to the cluster. See [`Broker::producer`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::producer`].
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        self.producer_for(config, ProducerRole::Application)
    }

    pub(super) fn producer_for(&self, config: ProducerConfig, role: ProducerRole) -> Result<Producer> {
        config.check()?;
        self.0.check_open()?;
        let is_for_queue = !matches!(role, ProducerRole::Application);
        let writer = KafkaWriter::new(Arc::clone(&self.0), &config, role)?;
        // librdkafka still batches, but the partitioner changes the partition after each job, so that all processes get work.
        let config = if is_for_queue { config.batch_size(1) } else { config };
        Ok(Producer::for_remote_broker(config, Box::new(writer)))
    }

    /// Creates a consumer that reads from the cluster. See [`Broker::consumer`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::consumer`], and [`IllegalArgument`](ErrorKind::IllegalArgument) if librdkafka supports
    /// none of the configured assignors.
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer> {
        config.check()?;
        self.0.check_open()?;
        let waiter = Arc::default();
        let reader = KafkaReader::new(Arc::clone(&self.0), &config, &waiter)?;
        Ok(Consumer::for_cluster(config, Arc::new(reader), waiter))
    }

    /// Creates a topic on the cluster, with the cluster's default replication factor. See [`Broker::create_topic`].
    ///
    /// Only `cleanup.policy`, `max.message.bytes`, `message.timestamp.type`, `retention.ms` and `retention.bytes` are
    /// passed on; all other settings are dropped. The call waits up to 10 seconds for the topic to appear in a broker's
    /// metadata.
    ///
    /// # Errors
    ///
    /// [`TopicAlreadyExists`](ErrorKind::TopicAlreadyExists), [`InvalidTopic`](ErrorKind::InvalidTopic), or
    /// [`Cluster`](ErrorKind::Cluster) if the request fails.
    pub fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        self.0.check_open()?;
        check_topic_name(name)?;
        if self.0.admin.create_topic(name, partitions, &config, None)? {
            return Ok(TopicDescription::new(name.into(), Uuid::nil(), partitions, config));
        }
        Err(Error::new(ErrorKind::TopicAlreadyExists { topic: name.to_owned() }))
    }

    /// Creates a topic unless it exists, like [`Broker::create_topic_if_missing`].
    ///
    /// # Errors
    ///
    /// The same as [`create_topic`](Cluster::create_topic), except for `TopicAlreadyExists`.
    pub fn create_topic_if_missing(
        &self,
        name: &str,
        partitions: i32,
        config: TopicConfig,
    ) -> Result<TopicDescription> {
        describe_or_create(partitions, &config, &|| self.topic(name), &|config| {
            self.create_topic(name, partitions, config)
        })
    }

    /// Describes a topic, like [`Broker::topic`]. The topic id is not available and is all zeros.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), or [`Cluster`](ErrorKind::Cluster) if the
    /// request fails.
    pub fn topic(&self, name: &str) -> Result<TopicDescription> {
        self.0.check_open()?;
        let partitions = self.0.admin.partition_count(name)?;
        let partitions = partitions.ok_or_else(|| Error::unknown_topic(name))?;
        let config = self.0.admin.topic_config(name)?;
        Ok(TopicDescription::new(name.into(), Uuid::nil(), partitions, config))
    }

    /// Deletes a topic, like [`Broker::delete_topic`]. The topic may remain visible for a short time. The delayed jobs and
    /// retries of a queue are deleted with its topic, unless the cluster denies this client all access to the retry topic.
    ///
    /// # Errors
    ///
    /// The same as for [`topic`](Cluster::topic).
    pub fn delete_topic(&self, name: &str) -> Result<()> {
        self.topic(name)?;
        // The lookup comes first, so that the call can be repeated if it fails.
        let retry = QueueTopics::of(name).retry;
        let is_queue = retry_topic_exists(&retry, self.0.admin.topic_id_and_partitions(&retry).map(drop))?;
        self.0.admin.delete_topic(name)?;
        if is_queue { self.0.admin.delete_topic(&retry) } else { Ok(()) }
    }

    /// Closes the connection. Its producers then accept no more records, and its consumers and queues return
    /// [`Closed`](ErrorKind::Closed). Close them first, as with a broker.
    ///
    /// # Errors
    ///
    /// Currently never fails.
    pub fn close(self) -> Result<()> {
        self.0.closed.store(true, Ordering::Release);
        Ok(())
    }
}

fn retry_topic_exists(topic: &str, lookup: std::result::Result<(), NativeError>) -> Result<bool> {
    let Err(NativeError { code, text }) = lookup else { return Ok(true) };
    match code {
        RDKafkaErrorCode::UnknownTopicOrPartition => {}
        // Kafka also denies the lookup of a topic that does not exist, and a program without queues needs no such permission.
        RDKafkaErrorCode::TopicAuthorizationFailed => tracing::warn!("topic {topic} is kept if it exists: {text}"),
        _ => return Err(cluster_error(format!("could not describe topic {topic}: {text}"), is_transient(code))),
    }
    Ok(false)
}

impl ClusterConnection {
    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(Error::closed()) } else { Ok(()) }
    }

    /// Builds the librdkafka configuration of a producer or consumer.
    ///
    /// The `forwarded` settings are copied from `thalweg_properties`, and the cluster's properties then override them.
    pub(super) fn client_config<'a>(
        &self,
        thalweg_properties: &[(&'static str, String)],
        forwarded: impl IntoIterator<Item = &'a ForwardedSetting>,
    ) -> ClientConfig {
        let mut client_config = ClientConfig::new();
        for setting in forwarded {
            let found = thalweg_properties.iter().find(|(key, value)| *key == setting.key && !value.is_empty());
            let Some((_, value)) = found else { continue };
            match (setting.range, value.parse::<u64>()) {
                (Some((min, max)), Ok(number)) => {
                    client_config.set(setting.librdkafka_key, number.clamp(min, max).to_string())
                }
                _ => client_config.set(setting.librdkafka_key, value),
            };
        }
        client_config.extend(self.properties.iter().cloned());
        client_config
    }
}

/// A producer or consumer setting that is passed to librdkafka.
pub(super) struct ForwardedSetting {
    key: &'static str,
    librdkafka_key: &'static str,
    /// The smallest and the largest number that librdkafka accepts.
    range: Option<(u64, u64)>,
}

impl ForwardedSetting {
    /// Creates a setting whose valid values librdkafka accepts unchanged.
    pub(super) const fn unchanged(key: &'static str) -> Self {
        ForwardedSetting { key, librdkafka_key: key, range: None }
    }

    /// Creates a numeric setting that is clamped to `min..=max`.
    pub(super) const fn clamped(key: &'static str, min: u64, max: u64) -> Self {
        ForwardedSetting { key, librdkafka_key: key, range: Some((min, max)) }
    }

    /// Sets librdkafka's name for the setting, if it differs from Kafka's.
    pub(super) const fn renamed(self, librdkafka_key: &'static str) -> Self {
        ForwardedSetting { librdkafka_key, ..self }
    }
}

pub(super) fn numeric_setting(config: &ClientConfig, key: &str) -> Option<u64> {
    config.get(key)?.parse().ok()
}

/// The schema store of a cluster, which is always empty: only a broker's data directory stores schemas.
#[derive(Debug)]
pub(super) struct UnavailableSchemaStore;

impl Schemas for UnavailableSchemaStore {
    fn find(&self, _: &[u8]) -> std::result::Result<Option<Arc<str>>, DeserializerError> {
        Err("schemas are not stored on a Kafka cluster: pass the writer's schema to the deserializer".into())
    }

    /// Stores nothing. Records still carry their schema's fingerprint, so a deserializer that was given the schema can
    /// find it.
    fn add(&self, _: &[u8], _: &str, _: &Allow<'_>) -> std::result::Result<(), SerializerError> {
        Ok(())
    }
}

/// Sets each of the `defaults` that the application has not set.
pub(super) fn set_defaults(config: &mut ClientConfig, defaults: &[(&str, &str)]) {
    for (key, value) in defaults {
        if config.get(key).is_none() {
            config.set(*key, *value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lookup_of_a_retry_topic_is_an_error() {
        for code in [RDKafkaErrorCode::OperationTimedOut, RDKafkaErrorCode::LeaderNotAvailable] {
            assert!(retry_topic_exists("retry", Err(code.into())).unwrap_err().is_retriable());
        }
    }
}
