//! The rule of `create_topic_if_missing`, which brokers, connections and clusters share.

use super::{TopicDescription, none_if_unknown};
use crate::config::TopicConfig;
use crate::error::{ErrorKind, Result};

/// Describes a topic, or else creates it with `partitions` and `config`. An existing topic therefore needs no permission to create one.
/// Each way in which it differs from the arguments is logged.
pub(crate) fn describe_or_create(
    partitions: i32,
    config: &TopicConfig,
    describe: &dyn Fn() -> Result<TopicDescription>,
    create: &dyn Fn(TopicConfig) -> Result<TopicDescription>,
) -> Result<TopicDescription> {
    let existing = match none_if_unknown(describe())? {
        Some(existing) => existing,
        None => match create(config.clone()) {
            Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => describe()?,
            created => return created,
        },
    };
    let (topic, count) = (existing.name(), existing.partitions());
    if count != partitions {
        tracing::warn!(
            topic,
            "the existing topic keeps its partition count of {count} instead of {partitions}; create_partitions raises it"
        );
    }
    for (key, kept, requested) in existing.config().differences(config) {
        if config.is_given(key) {
            tracing::warn!(
                topic,
                "the existing topic keeps {key}={kept} instead of {requested}; alter_topic changes it"
            );
        } else {
            tracing::info!(topic, "the existing topic keeps {key}={kept} instead of the default, {requested}");
        }
    }
    Ok(existing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::{CleanupPolicy, capture_log};

    #[test]
    fn each_difference_from_an_existing_topic_is_logged() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, limited) = (Broker::open(dir.path()).unwrap(), TopicConfig::new().retention_bytes(Some(1 << 30)));
        broker.create_topic("t", 1, limited.clone()).unwrap();
        let log_of = |count, config: TopicConfig| {
            capture_log(|| broker.create_topic_if_missing("t", count, config.clone()).map(drop))
        };
        assert!(log_of(1, limited).is_empty());
        assert_eq!(
            log_of(2, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)),
            [
                "WARN the existing topic keeps its partition count of 1 instead of 2; create_partitions raises it",
                "WARN the existing topic keeps cleanup.policy=delete instead of compact; alter_topic changes it",
                "INFO the existing topic keeps retention.bytes=1073741824 instead of the default, -1",
            ]
        );
    }
}
