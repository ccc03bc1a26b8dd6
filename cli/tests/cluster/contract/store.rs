//! Test helpers that work on both an embedded broker and a cluster.

use std::sync::atomic::{AtomicU32, Ordering};

use thalweg::{
    AutoOffsetReset, Consumer, ConsumerConfig, Producer, ProducerConfig, ProducerRecord, Result, TopicConfig,
};

pub(crate) struct TestStore(pub(crate) Box<dyn thalweg::Store>);

impl TestStore {
    pub(crate) fn try_producer(&self, config: ProducerConfig) -> Result<Producer> {
        self.0.producer(config)
    }

    pub(crate) fn producer(&self) -> Producer {
        self.try_producer(ProducerConfig::new()).unwrap()
    }

    pub(crate) fn consumer(&self, config: ConsumerConfig) -> Consumer {
        self.0.consumer(config).unwrap()
    }

    pub(crate) fn create(&self, topic: &str, partitions: i32) -> Result<()> {
        self.0.create_topic(topic, partitions, TopicConfig::new()).map(drop)
    }

    /// Creates a topic with a unique name, and returns the name.
    pub(crate) fn topic(&self, partitions: i32) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("topic-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        self.create(&name, partitions).unwrap();
        name
    }

    /// Creates a topic with one partition that holds these values, and returns its name.
    pub(crate) fn topic_with(&self, values: &[&str]) -> String {
        let topic = self.topic(1);
        let sent = self.producer().send_all(values.iter().map(|value| ProducerRecord::new(&topic, *value))).unwrap();
        sent.wait().unwrap();
        topic
    }
}

/// Returns a consumer configuration whose group is named after `topic` and starts at the earliest offset.
pub(crate) fn group(topic: &str) -> ConsumerConfig {
    ConsumerConfig::new().group_id(topic).auto_offset_reset(AutoOffsetReset::Earliest)
}
