//! Topics and partitions that records were sent to and that are not there.
//!
//! A record waits for its topic, and for its partition of a topic that may grow, as long as `max.block.ms` allows. Whoever has
//! misspelled the name, or miscounted, should not have to: the log says so when the first record begins to wait, once for each.

use std::collections::HashMap;

use super::producer_core::Shared;
use crate::error::{Error, ErrorKind};
use crate::sync::Mutex;

/// By name, what a message says about the topics near it, and which topics there were then. By name and number, nothing about
/// a partition but that its message was there.
#[derive(Debug, Default)]
pub(super) struct MissingTopics(Mutex<HashMap<Missing, (u64, String)>>);

type Missing = (String, Option<i32>);

/// Most names that are remembered.
const NAMES_MAX: usize = 1000;

impl Shared {
    /// Says in the log that a record waits for what `missing` names.
    #[cold]
    pub(super) fn tell_missing(&self, missing: &Error) {
        let ErrorKind::UnknownTopicOrPartition { topic, partition } = missing.kind() else { return };
        if self.missing.0.lock().contains_key(&(topic.clone(), *partition)) {
            return;
        }
        let (near, within) = (self.near(missing), self.config.get_max_block());
        match partition {
            None => tracing::warn!(
                topic,
                "there is no topic {topic}{near}: records for it wait {within:?} for somebody to create it"
            ),
            Some(_) => tracing::warn!("{missing}; records for it wait {within:?} for somebody to add it"),
        }
    }

    /// Which topics are spelled nearly like the one that `missing` names, for the end of a message; nothing where only a
    /// partition is missing. They are looked for once as long as the topics stay the same.
    pub(super) fn near(&self, missing: &Error) -> String {
        let ErrorKind::UnknownTopicOrPartition { topic, partition } = missing.kind() else { return String::new() };
        let (version, key) = (self.engine.topics.version(), (topic.clone(), *partition));
        if let Some((_, near)) = self.missing.0.lock().get(&key).filter(|(then, _)| *then == version) {
            return near.clone();
        }
        let near = if partition.is_none() { self.engine.topics.near(topic) } else { String::new() };
        let mut known = self.missing.0.lock();
        if known.len() == NAMES_MAX {
            known.clear();
        }
        known.insert(key, (version, near.clone()));
        near
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::broker::Broker;
    use crate::client::ProducerRecord;
    use crate::config::producer_tests::logged;
    use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::error::Result;

    fn send(broker: &Broker, topic: &str, count: usize) -> Result<()> {
        let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
        (0..count).for_each(|_| _ = producer.send(ProducerRecord::new(topic, "v")).unwrap().wait().unwrap_err());
        let error = producer.send(ProducerRecord::new(topic, "v"))?.wait().unwrap_err();
        let near = if topic == "Ordres" { ", but there is orders" } else { "" };
        let expected = format!("timed out: nobody created it within 1ms{near}: unknown topic {topic}");
        assert_eq!(error.to_string(), expected);
        Ok(())
    }

    #[test]
    fn a_misspelled_topic_is_told_of_once_with_those_near_it() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        for topic in ["orders", "ordered", "bills"] {
            broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
        }
        let expected = "WARN there is no topic Ordres, but there is orders: records for it wait 1ms";
        let lines = logged(|| send(&broker, "Ordres", 3));
        assert!(lines.len() == 1 && lines[0].starts_with(expected), "{lines:?}");
        let lines = logged(|| send(&broker, "something-else", 0));
        assert!(lines.len() == 1 && lines[0].starts_with("WARN there is no topic something-else: "), "{lines:?}");
        assert_eq!(logged(|| broker.producer(ProducerConfig::new()).map(drop)), Vec::<String>::new());

        let expected = "topic orders has no partition 7: it has 1, numbered from 0";
        let send_beyond = || {
            let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
            let record = || ProducerRecord::new("orders", "v").partition(7);
            (0..2).for_each(|_| _ = producer.send(record()).unwrap().wait().unwrap_err());
            let error = producer.send(record())?.wait().unwrap_err();
            assert_eq!(error.to_string(), format!("timed out: nobody created it within 1ms: {expected}"));
            Ok(())
        };
        let lines = logged(send_beyond);
        assert_eq!(lines, [format!("WARN {expected}; records for it wait 1ms for somebody to add it")]);
        let ask = || {
            let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(1)))?;
            producer.partitions_for("bill").map(drop).or(Ok(()))
        };
        assert!(logged(ask)[0].starts_with("WARN there is no topic bill, but there is bills"));

        let subscribe = |topics: &[&str]| {
            let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g"))?;
            consumer.subscribe(topics)?;
            consumer.subscribe(topics)
        };
        let expected = "WARN subscribed to bill, which is not there, but there is bills";
        assert_eq!(logged(|| subscribe(&["orders", "bill"])), [expected]);
    }
}
