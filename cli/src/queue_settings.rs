//! The settings of a queue, as the command and the web pages show them.

use thalweg::TopicConfig;
use thalweg::queue::QueueConfig;

/// The settings of a queue's topic that concern its jobs.
const TOPIC_KEYS: [&str; 2] = ["durability", "max.message.bytes"];

pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    pub(crate) is_default: bool,
}

/// Returns the settings by name, and those that differ from their defaults first.
pub(crate) fn settings_of_queue(queue: &QueueConfig, topic: &TopicConfig) -> Vec<Setting> {
    let properties = |queue: &QueueConfig, topic: &TopicConfig| {
        let of_topic = topic.to_properties().into_iter().filter(|(key, _)| TOPIC_KEYS.contains(key));
        queue.to_properties().into_iter().chain(of_topic).collect::<Vec<_>>()
    };
    let defaults = properties(&QueueConfig::new(), &TopicConfig::new());
    let to_setting =
        |it: (&'static str, String)| Setting { is_default: defaults.contains(&it), key: it.0, value: it.1 };
    let mut settings: Vec<_> = properties(queue, topic).into_iter().map(to_setting).collect();
    settings.sort_by_key(|setting| (setting.is_default, setting.key));
    settings
}
