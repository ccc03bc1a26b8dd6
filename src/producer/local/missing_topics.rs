//! Warnings about records sent to topics or partitions that do not exist.
//!
//! A record waits up to `max.block.ms` for its topic or partition to be created. So that a typo is noticed sooner, a
//! warning is logged once per topic or partition, when the first record starts to wait.

use super::producer_core::ProducerCore;
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind};
use crate::sync::Mutex;

/// The missing topics and partitions for which a warning has been logged. Each entry caches the "similar topic names"
/// hint (empty for a missing partition), with the change counter of the broker's topic list when the hint was computed.
#[derive(Debug, Default)]
pub(super) struct MissingTopics(Mutex<HashMap<MissingTopicKey, (u64, String)>>);

type MissingTopicKey = (String, Option<i32>);

/// Maximum number of entries. The map is cleared when it is full.
const MISSING_TOPIC_ENTRIES_MAX: usize = 1000;

impl ProducerCore {
    /// Returns whether this producer belongs to a handle of the queue `topic`, which was deleted with its group.
    pub(super) fn is_of_deleted_queue(&self, topic: &str) -> bool {
        self.queue.get().is_some_and(|queue| queue == topic) && self.engine.share_groups.is_queue_deleted(topic)
    }

    /// Logs a warning, once, that records are waiting for the topic or partition named in the error `missing`.
    #[cold]
    pub(in crate::producer) fn warn_missing_topic(&self, missing: &Error) {
        let ErrorKind::UnknownTopicOrPartition { topic, partition } = missing.kind() else { return };
        if self.missing.0.lock().contains_key(&(topic.clone(), *partition)) {
            return;
        }
        let (hint, within) = (self.similar_names_hint(missing), self.config.get_max_block());
        match partition {
            None => tracing::warn!(
                topic,
                "topic {topic} does not exist{hint}: its records wait up to {within:?} (max.block.ms) for it to \
                 be created"
            ),
            Some(_) => tracing::warn!("{missing}; its records wait up to {within:?} (max.block.ms) for it to be added"),
        }
    }

    /// Returns a message suffix that lists topics with names similar to the one in the error `missing`. It is empty if
    /// only a partition is missing. The result is cached until the topic list changes.
    pub(super) fn similar_names_hint(&self, missing: &Error) -> String {
        let ErrorKind::UnknownTopicOrPartition { topic, partition } = missing.kind() else { return String::new() };
        let (version, key) = (self.engine.topics.topic_map_version(), (topic.clone(), *partition));
        if let Some((_, hint)) = self.missing.0.lock().get(&key).filter(|(then, _)| *then == version) {
            return hint.clone();
        }
        let hint =
            if partition.is_none() { self.engine.topics.suggest_similar_topic_names(topic) } else { String::new() };
        let mut known = self.missing.0.lock();
        if known.len() == MISSING_TOPIC_ENTRIES_MAX {
            known.clear();
        }
        known.insert(key, (version, hint.clone()));
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::capture_log;
    use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::error::Result;

    fn send(broker: &Broker, topic: &str, count: usize) -> Result<()> {
        let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
        (0..count).for_each(|_| _ = producer.send(ProducerRecord::new(topic, "v")).unwrap().wait().unwrap_err());
        let error = producer.send(ProducerRecord::new(topic, "v"))?.wait().unwrap_err();
        let near = if topic == "Ordres" { " (similar topics: orders)" } else { "" };
        let expected =
            format!("timed out: the topic or partition was not created within 1ms{near}: unknown topic {topic}");
        assert_eq!(error.to_string(), expected);
        Ok(())
    }

    #[test]
    fn missing_topic_is_logged_once_with_similar_names() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        for topic in ["orders", "ordered", "bills"] {
            broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
        }
        let expected = "WARN topic Ordres does not exist (similar topics: orders): its records wait up to 1ms";
        let lines = capture_log(|| send(&broker, "Ordres", 3));
        assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");
        let lines = capture_log(|| send(&broker, "something-else", 0));
        assert!(lines.len() == 1 && lines[0].starts_with("WARN topic something-else does not exist: "), "{lines:?}");
        assert_eq!(capture_log(|| broker.producer(ProducerConfig::new()).map(drop)), Vec::<String>::new());

        let expected =
            "topic orders has no partition 7: the topic's partition count is 1, and partitions are numbered from 0";
        let send_beyond = || {
            let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
            let record = || ProducerRecord::new("orders", "v").partition(7);
            (0..2).for_each(|_| _ = producer.send(record()).unwrap().wait().unwrap_err());
            let error = producer.send(record())?.wait().unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("timed out: the topic or partition was not created within 1ms: {expected}")
            );
            Ok(())
        };
        let lines = capture_log(send_beyond);
        assert_eq!(lines, [format!("WARN {expected}; its records wait up to 1ms (max.block.ms) for it to be added")]);
        let ask = || {
            let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
            producer.partitions_for("bill").map(drop).or(Ok(()))
        };
        assert!(capture_log(ask)[0].starts_with("WARN topic bill does not exist (similar topics: bills)"));

        let subscribe = |topics: &[&str]| {
            let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g"))?;
            consumer.subscribe(topics)?;
            consumer.subscribe(topics)
        };
        let expected = "WARN subscribed to topic bill, which does not exist (similar topics: bills)";
        assert_eq!(capture_log(|| subscribe(&["orders", "bill"])), [expected]);
    }
}
