//! The part of a [`QueueConfig`] that a cluster can honour.

use std::time::Duration;

use crate::config::{ProducerConfig, ShareConsumerConfig, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::queue::queue::QueueConfig;
use crate::topic::{check_topic_name, is_internal};

/// How long a fetched job waits for a worker of this process, before it goes back to the queue.
pub(super) const PREFETCH_TIME: Duration = Duration::from_secs(2);

/// How much longer than the job timeout a record's lock must last: [`PREFETCH_TIME`], and the time to store the outcome.
pub(crate) const LOCK_RESERVE: Duration = Duration::from_secs(5);

/// How much larger than a job its dead letter can be, in bytes.
const DEAD_LETTER_OVERHEAD_BYTES: usize = 16 << 10;

pub(in crate::queue) const BACKOFF_KEY: &str = "share.retry.backoff.ms";
pub(in crate::queue) const JOB_TIMEOUT_KEY: &str = "max.poll.interval.ms";

/// The settings that apply on a cluster, and those that no queue uses. All others must have their defaults.
const ACCEPTED_KEYS: [&str; 7] = [
    JOB_TIMEOUT_KEY,
    "errors.deadletterqueue.topic.name",
    "share.delivery.count.limit",
    "client.id",
    "group.id",
    "max.poll.records",
    "share.acknowledgement.mode",
];

#[derive(Clone, Debug)]
pub(crate) struct ClusterQueueSettings {
    /// `None` unless the application has chosen it.
    pub(crate) job_timeout: Option<Duration>,
    /// `None` if the application has turned dead letters off.
    pub(crate) dead_letter_topic: Option<String>,
    pub(super) max_attempts: i16,
    topic: TopicConfig,
}

impl ClusterQueueSettings {
    /// # Errors
    ///
    /// `InvalidTopic` for an invalid or reserved name, and `InvalidConfig` for a setting that is invalid, or that Kafka cannot provide.
    pub(crate) fn new(queue: &str, config: &QueueConfig) -> Result<Self> {
        check_topic_name(queue)?;
        if is_internal(queue) {
            // Kafka lets a client create an internal topic that it has not used yet, and then keeps the client's settings.
            let reason = "it is an internal topic, which only the broker can create, change or write to";
            return Err(Error::new(ErrorKind::InvalidTopic { topic: queue.to_owned(), reason }));
        }
        let group = config.group_settings().clone().group_id(queue);
        group.check()?;
        let defaults = ShareConsumerConfig::new().to_properties();
        let mut requested = group.to_properties();
        requested.retain(|setting| config.is_explicit(setting.0) || !defaults.contains(setting));
        let is_supported =
            |(key, value): &(&str, String)| ACCEPTED_KEYS.contains(key) || (*key == BACKOFF_KEY && value == "0");
        if let Some((key, value)) = requested.iter().find(|setting| !is_supported(setting)) {
            let expected = match *key {
                BACKOFF_KEY => "0 on a Kafka cluster, which cannot delay a retry: remove retry_backoff",
                _ => "the default on a Kafka cluster, whose queues do not have this feature",
            };
            return Err(Error::new(ErrorKind::InvalidConfig {
                key: (*key).to_owned(),
                value: value.clone(),
                expected,
            }));
        }
        let dead_letter_topic = group.get_dead_letter_topic();
        if let Some(topic) = &dead_letter_topic {
            check_topic_name(topic)?;
            if topic == queue {
                return Err(Error::illegal_argument("a queue cannot be its own dead-letter topic"));
            }
        }
        Ok(ClusterQueueSettings {
            job_timeout: requested
                .iter()
                .any(|(key, _)| *key == JOB_TIMEOUT_KEY)
                .then(|| group.get_max_poll_interval()),
            dead_letter_topic,
            max_attempts: i16::try_from(group.get_share_delivery_count_limit()).unwrap_or(i16::MAX),
            topic: config.topic_settings().clone(),
        })
    }

    /// Returns the settings of a new queue's topic. Kafka's retention would delete unfinished jobs, so it is turned off.
    pub(crate) fn topic_config(&self) -> TopicConfig {
        TopicConfig::new().retention(None).max_message_bytes(self.topic.get_max_message_bytes())
    }

    /// Returns the settings of a new dead-letter topic for jobs of up to `max_job_bytes`.
    pub(crate) fn dead_letter_topic_config(max_job_bytes: usize) -> TopicConfig {
        TopicConfig::new().retention(None).max_message_bytes(dead_letter_bytes_max(max_job_bytes))
    }
}

fn dead_letter_bytes_max(max_job_bytes: usize) -> usize {
    max_job_bytes.saturating_add(DEAD_LETTER_OVERHEAD_BYTES).min(i32::MAX as usize)
}

/// Returns the settings of a producer that gives each job a batch of its own, so that each worker can acquire a single job.
pub(in crate::queue) fn producer_config(max_job_bytes: usize) -> ProducerConfig {
    let defaults = ProducerConfig::new();
    let max_request_size = dead_letter_bytes_max(max_job_bytes).max(defaults.get_max_request_size());
    let buffer_memory = defaults.get_buffer_memory().max(2 * max_request_size as u64);
    defaults.batch_size(1).linger(Duration::ZERO).max_request_size(max_request_size).buffer_memory(buffer_memory)
}
