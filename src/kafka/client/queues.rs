//! Job queues on a cluster: their topics, the settings of their share groups, and their share consumers.

use std::collections::HashMap;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode;

use super::cluster::Cluster;
#[cfg(doc)]
use crate::broker::Broker;
use crate::config::{ProducerConfig, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{ClusterAdmin, REQUEST_TIMEOUT};
use crate::kafka::failure::{ClusterFailure, cluster_error, config_failure, is_connection_rejected, is_transient};
use crate::kafka::share::{NativeError, NativeShareConsumer};
use crate::kafka::threads::{retry_until, spawn};
use crate::producer::Producer;
use crate::queue::{
    ClusterQueueSettings, FetchedRecord, LOCK_RESERVE, Queue, QueueConfig, ShareClient, ShareTransport,
};
use crate::types::{Offset, TopicPartition};
use crate::wait::Deadlines;

const OFFSET_RESET_KEY: &str = "share.auto.offset.reset";
const LOCK_DURATION_KEY: &str = "share.record.lock.duration.ms";

/// The shortest lock that Kafka allows by default.
const LOCK_DURATION_MIN: Duration = Duration::from_secs(15);

/// The properties that librdkafka rejects for a share consumer. A cluster may have them for its other consumers.
const NOT_FOR_SHARE_CONSUMERS: [&str; 20] = [
    "allow.auto.create.topics",
    "auto.offset.reset",
    "consume.callback.max.messages",
    "enable.auto.commit",
    "enable.partition.eof",
    "fetch.error.backoff.ms",
    "fetch.queue.backoff.ms",
    "group.instance.id",
    "group.protocol",
    "group.protocol.type",
    "group.remote.assignor",
    "heartbeat.interval.ms",
    "isolation.level",
    "message.copy.max.bytes",
    "partition.assignment.strategy",
    "queued.max.messages.kbytes",
    "queued.min.messages",
    "session.timeout.ms",
    "socket.max.fails",
    "topic.blacklist",
];

impl Cluster {
    /// Opens a job queue on the cluster with the default settings. See [`Broker::queue`], and the
    /// [differences](crate::manual::cluster#queues).
    ///
    /// The call creates the topics `name` and `dlq.<name>` unless they exist, and makes the share group `name` start at the first
    /// record. It needs Kafka 4.2 or later. librdkafka's share consumer, which the workers use, is a preview.
    ///
    /// # Errors
    ///
    /// [`InvalidTopic`](ErrorKind::InvalidTopic), or [`Cluster`](ErrorKind::Cluster) if a request fails, a permission is missing
    /// or the cluster has no share groups.
    pub fn queue(&self, name: &str) -> Result<Queue> {
        self.queue_with(name, QueueConfig::new())
    }

    /// Opens a job queue like [`queue`](Cluster::queue), with the given settings. The cluster does not store them, so they apply
    /// only to this handle and its clones.
    ///
    /// # Errors
    ///
    /// The errors of [`queue`](Cluster::queue), and [`InvalidConfig`](ErrorKind::InvalidConfig) for a setting that Kafka cannot
    /// provide.
    pub fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
        self.connection().check_open()?;
        let settings = ClusterQueueSettings::new(name, &config)?;
        let admin = &self.connection().admin;
        let lock_duration = prepare_share_group(admin, name, settings.job_timeout)?;
        admin.ensure_topic(name, 1, &settings.topic_config()).map_err(ClusterFailure::into_error)?;
        let topic = admin.topic_config(name).map_err(ClusterFailure::into_error)?;
        check_not_compacted(name, &topic)?;
        if topic.get_retention().is_some() || topic.get_retention_bytes().is_some() {
            tracing::warn!(queue = name, "the retention of the queue's topic also deletes unfinished jobs");
        }
        let max_job_bytes = topic.get_max_message_bytes();
        if let Some(dead_letters) = &settings.dead_letter_topic {
            let config = ClusterQueueSettings::dead_letter_topic_config(max_job_bytes);
            admin.ensure_topic(dead_letters, 1, &config).map_err(ClusterFailure::into_error)?;
            // Without the permission to read its settings, the topic is trusted.
            if let Ok(Some(config)) = admin.topic_config_or_default(dead_letters) {
                check_not_compacted(dead_letters, &config)?;
            }
        }
        let job_timeout = settings.job_timeout.unwrap_or(lock_duration.saturating_sub(LOCK_RESERVE));
        Queue::for_cluster(Box::new(QueueTransport(self.clone())), name, settings, job_timeout, max_job_bytes)
    }
}

fn check_not_compacted(topic: &str, config: &TopicConfig) -> Result<()> {
    if config.get_cleanup_policy().compacts() {
        return Err(Error::illegal_argument(format!(
            "topic {topic} is compacted, so it would lose jobs: choose another name"
        )));
    }
    Ok(())
}

/// Makes a share group start at the first record, and lengthens its lock if `job_timeout` needs that. Returns the lock's duration.
fn prepare_share_group(admin: &ClusterAdmin, group: &str, job_timeout: Option<Duration>) -> Result<Duration> {
    let lock_of = |settings: &HashMap<String, String>| {
        Some(Duration::from_millis(settings.get(LOCK_DURATION_KEY)?.parse().ok()?))
    };
    let unreadable = |cause: &str, is_retriable| {
        let needs = "queues need Kafka 4.2 or later, and the permission DescribeConfigs on their group";
        cluster_error(format!("could not read the settings of share group {group}: {cause}; {needs}"), is_retriable)
    };
    let current = admin.group_config(group).map_err(|error| unreadable(&error.text, is_transient(error.code)))?;
    let lock = lock_of(&current).ok_or_else(|| unreadable("it has no lock duration", false))?;
    let needed_lock = job_timeout.map_or(LOCK_DURATION_MIN, |timeout| timeout + LOCK_RESERVE);
    let mut changes = Vec::new();
    if current.get(OFFSET_RESET_KEY).is_none_or(|reset| reset != "earliest") {
        changes.push((OFFSET_RESET_KEY, "earliest".to_owned())); // or the jobs before the first worker would never run
    }
    // The lock is never shortened, because other processes rely on it.
    let new_lock = if lock < needed_lock { needed_lock.max(LOCK_DURATION_MIN) } else { lock };
    if new_lock != lock {
        changes.push((LOCK_DURATION_KEY, new_lock.as_millis().to_string()));
    }
    if changes.is_empty() {
        return Ok(lock);
    }
    admin.alter_group_config(group, &changes).map_err(|error| {
        let settings: Vec<_> = changes.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let advice = match error.code {
            RDKafkaErrorCode::GroupAuthorizationFailed => {
                "; grant AlterConfigs on the group, or have an administrator set this"
            }
            RDKafkaErrorCode::InvalidConfig if new_lock != lock => "; lower job_timeout, or raise the cluster's limit",
            _ => "",
        };
        let reason =
            format!("could not set {} for share group {group}: {}{advice}", settings.join(" and "), error.text);
        cluster_error(reason, is_transient(error.code))
    })?;
    // The controller confirms a change before the brokers apply it.
    let is_applied =
        |settings: &HashMap<String, String>| changes.iter().all(|(key, value)| settings.get(*key) == Some(value));
    let applied =
        retry_until(REQUEST_TIMEOUT, |_| admin.group_config(group).is_ok_and(|found| is_applied(&found)), |done| *done);
    if !applied {
        return Err(cluster_error(
            format!("the cluster has not applied the new settings of share group {group} yet"),
            true,
        ));
    }
    Ok(new_lock)
}

#[derive(Debug)]
struct QueueTransport(Cluster);

impl ShareTransport for QueueTransport {
    fn join(&self, queue: &str) -> Result<Box<dyn ShareClient>> {
        let mut config = self.0.connection().client_config(&[], []);
        for key in NOT_FOR_SHARE_CONSUMERS {
            config.remove(key);
        }
        // The socket's timeout also bounds a close.
        for (key, default) in [("check.crcs", "true"), ("socket.timeout.ms", "10000")] {
            if config.get(key).is_none() {
                config.set(key, default);
            }
        }
        config.set("group.id", queue).set("share.acknowledgement.mode", "explicit").set("max.poll.records", "1");
        config.set("max.poll.interval.ms", "86400000"); // the job timeout bounds the time between polls
        let mut consumer = NativeShareConsumer::new(&config).map_err(|error| config_failure(error).into_error())?;
        consumer.subscribe(queue).map_err(|error| share_error("subscribe to", queue, &error))?;
        Ok(Box::new(QueueConsumer { consumer, queue: queue.to_owned() }))
    }

    fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        self.0.producer(config)
    }

    fn spawn(&self, run: Box<dyn FnOnce() + Send>) -> Result<()> {
        spawn("thalweg-kafka-job", run)
    }

    fn deadlines(&self) -> &Deadlines {
        &self.0.connection().timer_thread.deadlines
    }

    fn check_open(&self) -> Result<()> {
        self.0.connection().check_open()
    }
}

struct QueueConsumer {
    consumer: NativeShareConsumer,
    queue: String,
}

impl ShareClient for QueueConsumer {
    fn poll(&mut self, timeout: Duration) -> Result<Vec<FetchedRecord>> {
        let polled = match self.consumer.poll(timeout) {
            Err(error) if passes(&error) => {
                tracing::debug!(queue = self.queue, "librdkafka: {}", error.text);
                Vec::new()
            }
            polled => polled.map_err(|error| share_error("take a job from", &self.queue, &error))?,
        };
        match self.consumer.take_connection_error() {
            Some(text) if polled.is_empty() && is_connection_rejected(&text) => {
                Err(cluster_error(format!("could not take a job from queue {}: {text}", self.queue), false))
            }
            _ => Ok(polled),
        }
    }

    fn accept(&mut self, records: &[(&TopicPartition, Offset)]) -> Vec<Result<()>> {
        let marked: Vec<_> =
            records.iter().map(|(partition, offset)| self.consumer.accept(partition, *offset)).collect();
        let committed = self.consumer.commit(REQUEST_TIMEOUT);
        let result_of =
            |(&(partition, offset), marked): (&(&TopicPartition, Offset), std::result::Result<(), NativeError>)| {
                let failures = committed.as_ref().map_err(NativeError::clone);
                let failure = marked
                    .and(failures)
                    .map(|failures| failures.iter().find(|(number, _)| *number == partition.partition()));
                match failure {
                    Ok(None) => Ok(()),
                    Ok(Some((_, error))) => Err(accept_error(&self.queue, offset, error)),
                    Err(error) => Err(accept_error(&self.queue, offset, &error)),
                }
            };
        records.iter().zip(marked).map(result_of).collect()
    }
}

/// Returns whether librdkafka recovers from the error of a poll by itself.
fn passes(error: &NativeError) -> bool {
    use RDKafkaErrorCode::{
        FencedMemberEpoch, InvalidShareSessionEpoch, PollExceeded, ShareSessionLimitReached, ShareSessionNotFound,
        UnknownMemberId,
    };
    let is_of_session = matches!(
        error.code,
        FencedMemberEpoch
            | InvalidShareSessionEpoch
            | PollExceeded
            | ShareSessionLimitReached
            | ShareSessionNotFound
            | UnknownMemberId
    );
    !error.is_fatal && (is_of_session || is_transient(error.code))
}

fn share_error(operation: &str, queue: &str, error: &NativeError) -> Error {
    cluster_error(format!("could not {operation} queue {queue}: {}", error.text), passes(error))
}

fn accept_error(queue: &str, offset: Offset, error: &NativeError) -> Error {
    use RDKafkaErrorCode::{InvalidRecordState, InvalidShareSessionEpoch, ShareSessionNotFound};
    let cause = share_error("acknowledge a job of", queue, error);
    match error.code {
        InvalidRecordState | InvalidShareSessionEpoch | ShareSessionNotFound => {
            Error::new(ErrorKind::InvalidRecordState { offset }).caused_by(cause)
        }
        _ => cause,
    }
}
