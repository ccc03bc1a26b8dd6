//! The settings of a queue, as the command and the web pages show them.

use thalweg::TopicConfig;
use thalweg::queue::QueueConfig;

/// The settings of a queue's topic that concern its jobs.
const TOPIC_KEYS: [&str; 2] = ["durability", "max.message.bytes"];

/// What the keys mean for a queue, by the names of the methods of `QueueConfig`.
const MEANINGS: [(&str, &str); 12] = [
    ("share.delivery.count.limit", "max_attempts"),
    ("max.poll.interval.ms", "job_timeout"),
    ("share.retry.backoff.ms", "retry_backoff"),
    ("share.order", "key, if there is a limit per key"),
    ("share.key.concurrency", "concurrency_per_key, if the order is by key"),
    ("share.rate.limit.records", "rate_limit, or 0 for none"),
    ("share.rate.limit.period.ms", "the period of rate_limit"),
    ("share.rate.limit.burst", "rate_limit_burst"),
    ("max.message.bytes", "the size limit of a job"),
    ("share.record.lock.duration.ms", "not used by a queue's workers"),
    ("share.partition.max.record.locks", "running jobs; 2000 stands for 100,000"),
    ("share.partition.max.waiting.records", "retrying jobs; 100000 stands for 10 million"),
];

pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    pub(crate) is_default: bool,
    /// Empty if the key explains itself.
    pub(crate) meaning: &'static str,
}

/// Returns the settings by name, and those that differ from their defaults first.
pub(crate) fn settings_of_queue(queue: &QueueConfig, topic: &TopicConfig) -> Vec<Setting> {
    let properties = |queue: &QueueConfig, topic: &TopicConfig| {
        let of_topic = topic.to_properties().into_iter().filter(|(key, _)| TOPIC_KEYS.contains(key));
        queue.to_properties().into_iter().chain(of_topic).collect::<Vec<_>>()
    };
    let defaults = properties(&QueueConfig::new(), &TopicConfig::new());
    let meaning_of = |key| MEANINGS.iter().find(|known| known.0 == key).map_or("", |known| known.1);
    let to_setting = |it: (&'static str, String)| Setting {
        is_default: defaults.contains(&it),
        meaning: meaning_of(it.0),
        key: it.0,
        value: it.1,
    };
    let mut settings: Vec<_> = properties(queue, topic).into_iter().map(to_setting).collect();
    settings.sort_by_key(|setting| (setting.is_default, setting.key));
    settings
}
