//! The traits that were added after the first release, implemented with only their required methods.

use std::sync::Arc;

use thalweg::admin::TopicDescription;
use thalweg::queue::{End, IntoEnd};
use thalweg::serialization::{Allow, DeserializerError, Schemas, SerializerError};
use thalweg::{Consumer, ConsumerConfig, Producer, ProducerConfig, Store, TopicConfig};

#[derive(Debug)]
struct Own(Box<thalweg::Broker>);

impl IntoEnd for Own {
    fn into_end(self) -> End {
        End::Accept
    }
}

impl Schemas for Own {
    fn find(&self, _: &[u8]) -> Result<Option<Arc<str>>, DeserializerError> {
        Ok(None)
    }

    fn add(&self, _: &[u8], _: &str, _: &Allow<'_>) -> Result<(), SerializerError> {
        Ok(())
    }
}

impl Store for Own {
    fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> thalweg::Result<TopicDescription> {
        self.0.create_topic(name, partitions, config)
    }

    fn topic(&self, name: &str) -> thalweg::Result<TopicDescription> {
        self.0.topic(name)
    }

    fn delete_topic(&self, name: &str) -> thalweg::Result<()> {
        self.0.delete_topic(name)
    }

    fn producer(&self, config: ProducerConfig) -> thalweg::Result<Producer> {
        self.0.producer(config)
    }

    fn consumer(&self, config: ConsumerConfig) -> thalweg::Result<Consumer> {
        self.0.consumer(config)
    }

    fn close(self: Box<Self>) -> thalweg::Result<()> {
        Store::close(self.0)
    }
}

implements! { dyn Store => Send + Sync }
implements! { dyn Schemas => std::fmt::Debug + Send + Sync }
