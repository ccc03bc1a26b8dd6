//! The part of a [`QueueConfig`] that a cluster can honour.

use std::time::Duration;

use super::reader::QueueReader;
use super::topics::QueueTopics;
use super::transport::cluster_error;
use crate::config::{IsolationLevel, ProducerConfig, ShareConsumerConfig, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::queue::queue::QueueConfig;
use crate::share::attempts::AttemptLimit;
use crate::topic::{check_topic_name, is_internal};

const BATCH_BYTES: usize = 16 << 10;

/// How much larger than a job its dead letter can be, in bytes.
const DEAD_LETTER_OVERHEAD_BYTES: usize = 16 << 10;

/// The settings that apply on a cluster.
const SUPPORTED_KEYS: [&str; 6] = [
    "max.poll.interval.ms",
    "share.isolation.level",
    "share.retry.backoff.ms",
    "share.retry.backoff.max.ms",
    "errors.deadletterqueue.topic.name",
    "share.delivery.count.limit",
];

/// The settings that no queue uses. All others must have their defaults.
const UNUSED_KEYS: [&str; 4] = ["client.id", "group.id", "max.poll.records", "share.acknowledgement.mode"];

#[derive(Clone, Debug)]
pub(crate) struct ClusterQueueSettings {
    pub(super) isolation: IsolationLevel,
    /// `None` if the application has turned dead letters off.
    pub(crate) dead_letter_topic: Option<String>,
    pub(super) limit: AttemptLimit,
    pub(super) group: ShareConsumerConfig,
    /// The settings of a new queue's topic. Kafka's retention would delete unfinished jobs, so it is turned off.
    pub(crate) topic: TopicConfig,
    /// How long finished jobs are kept at least, or `None` if the workers delete none. The state topic does not store this.
    pub(super) delete_finished_after: Option<Duration>,
    /// Whether the application has chosen these settings. Otherwise those that a migration has stored apply.
    pub(super) is_given: bool,
}

/// Returns the settings of `group` that differ from the defaults.
fn changed_settings(group: &ShareConsumerConfig) -> impl Iterator<Item = (&'static str, String)> + use<> {
    let defaults = ShareConsumerConfig::new().to_properties();
    group.to_properties().into_iter().filter(move |setting| !defaults.contains(setting))
}

impl ClusterQueueSettings {
    /// # Errors
    ///
    /// `InvalidTopic` for an invalid or reserved name, and `InvalidConfig` for a setting that is invalid, or that Kafka cannot provide.
    pub(crate) fn new(queue: &str, config: Option<&QueueConfig>) -> Result<Self> {
        let (is_given, config) = (config.is_some(), config.cloned().unwrap_or_default());
        check_topic_name(queue)?;
        if is_internal(queue) {
            // Kafka lets a client create an internal topic that it has not used yet, and then keeps the client's settings.
            let reason = "it is an internal topic, which only the broker can create, change or write to";
            return Err(Error::invalid_topic(queue, reason));
        }
        let group = config.group_settings().clone().group_id(queue);
        group.check()?;
        if let Some((key, value)) = Self::unsupported_in(&group).next() {
            let expected = "the default on a Kafka cluster, whose queues do not have this feature";
            return Err(Error::new(ErrorKind::InvalidConfig { key: key.to_owned(), value, expected }));
        }
        let dead_letter_topic = group.get_dead_letter_topic();
        if let Some(topic) = &dead_letter_topic {
            check_topic_name(topic)?;
            if topic == queue {
                return Err(Error::illegal_argument("a queue cannot be its own dead-letter topic"));
            }
        }
        if let Some(topic) =
            [queue].into_iter().chain(dead_letter_topic.as_deref()).find(|name| QueueTopics::is_reserved(name))
        {
            let reason = "the suffixes .thalweg-retry and .thalweg-state are reserved for the topics of other queues";
            return Err(Error::invalid_topic(topic, reason));
        }
        Ok(ClusterQueueSettings {
            isolation: group.get_share_isolation_level(),
            dead_letter_topic,
            limit: AttemptLimit::new(group.get_share_delivery_count_limit()),
            group,
            topic: TopicConfig::new()
                .retention(None)
                .max_message_bytes(config.topic_settings().get_max_message_bytes()),
            delete_finished_after: config.get_delete_finished_after(),
            is_given,
        })
    }

    /// Returns the settings of `group` that a cluster cannot honour.
    pub(crate) fn unsupported_in(group: &ShareConsumerConfig) -> impl Iterator<Item = (&'static str, String)> + use<> {
        changed_settings(group).filter(|(key, _)| !SUPPORTED_KEYS.contains(key) && !UNUSED_KEYS.contains(key))
    }

    /// Returns `group` without the settings that a cluster cannot honour.
    pub(crate) fn supported_part_of(group: &ShareConsumerConfig) -> Result<ShareConsumerConfig> {
        let supported = Vec::from_iter(changed_settings(group).filter(|(key, _)| SUPPORTED_KEYS.contains(key)));
        ShareConsumerConfig::from_properties(supported.iter().map(|(key, value)| (*key, value.as_str())))
    }

    /// Returns the settings as the state topic stores them. The text is empty for the defaults.
    pub(crate) fn to_text(&self) -> String {
        let changed = changed_settings(&self.group).filter(|(key, _)| SUPPORTED_KEYS.contains(key));
        Vec::from_iter(changed.map(|(key, value)| format!("{key}={value}"))).join(" ")
    }

    /// Parses the settings of `queue` from its state topic.
    pub(super) fn from_text(queue: &str, text: &str) -> Result<Self> {
        let parse = |word| match str::split_once(word, '=') {
            Some(pair) if SUPPORTED_KEYS.contains(&pair.0) => Ok(pair),
            _ => Err(Error::illegal_argument(format!("this release does not know the setting {word:?}"))),
        };
        let parsed = text
            .split_whitespace()
            .map(parse)
            .collect::<Result<Vec<_>>>()
            .and_then(ShareConsumerConfig::from_properties);
        let parsed = parsed.and_then(|group| Self::new(queue, Some(&QueueConfig::new().group(group))));
        let advice = "open it with queue_with, whose workers replace them";
        parsed.map_err(|error| {
            cluster_error(format!("the stored settings of queue {queue} are invalid: {error}; {advice}"), false)
        })
    }

    /// Returns the isolation level, unless the stored settings decide it.
    pub(super) fn given_isolation(&self) -> Option<IsolationLevel> {
        self.is_given.then_some(self.isolation)
    }

    /// Returns the settings that apply to a handle with these, given the state of its queue.
    pub(super) fn in_effect(&self, reader: &QueueReader) -> Result<Self> {
        let stored = reader.stored_settings().filter(|_| !self.is_given);
        stored.map_or_else(
            || Ok(self.clone()),
            |text| Ok(Self { is_given: false, ..Self::from_text(&reader.queue().topics.jobs, text)? }),
        )
    }

    /// Returns the settings of a new retry or dead-letter topic for jobs of up to `max_job_bytes`.
    pub(crate) fn config_of_copies(max_job_bytes: usize) -> TopicConfig {
        TopicConfig::new().retention(None).max_message_bytes(copy_bytes_max(max_job_bytes))
    }

    /// Returns the settings of a producer for jobs of up to `max_job_bytes`, and for their copies.
    pub(crate) fn producer_config(max_job_bytes: usize) -> ProducerConfig {
        let defaults = ProducerConfig::new();
        let max_request_size = copy_bytes_max(max_job_bytes).max(defaults.get_max_request_size());
        let buffer_memory = defaults.get_buffer_memory().max(2 * max_request_size as u64);
        let batch_size = BATCH_BYTES.min(max_job_bytes / 2).max(1);
        defaults
            .batch_size(batch_size)
            .linger(Duration::ZERO)
            .max_request_size(max_request_size)
            .buffer_memory(buffer_memory)
    }
}

fn copy_bytes_max(max_job_bytes: usize) -> usize {
    max_job_bytes.saturating_add(DEAD_LETTER_OVERHEAD_BYTES).min(i32::MAX as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_settings_round_trip_and_unknown_ones_are_refused() {
        let text = "share.delivery.count.limit=9 errors.deadletterqueue.topic.name=";
        let settings = ClusterQueueSettings::from_text("q", text).unwrap();
        assert_eq!(
            (settings.limit, &settings.dead_letter_topic, &*settings.to_text()),
            (AttemptLimit::new(9), &None, text)
        );
        for text in ["garbage", "share.delivery.count.limt=2", "share.delivery.count.limit=0", "share.order=key"] {
            assert!(ClusterQueueSettings::from_text("q", text).is_err(), "{text}");
        }
    }
}
