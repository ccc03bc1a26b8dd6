//! The operations that a local broker and a Kafka cluster have in common.

use crate::broker::Broker;
use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
use crate::consumer::Consumer;
use crate::error::{Error, Result};
#[cfg(feature = "kafka")]
use crate::kafka::Cluster;
use crate::producer::Producer;
use crate::queue::{DeadLetter, Queue, QueueConfig, Redriven};
use crate::topic::{TopicDescription, describe_or_create};

/// A [`Broker`] or a Kafka [`Cluster`](crate::manual::cluster), for programs that choose their backend at run time. A cluster
/// refuses unique keys, priorities, cancellation and recurring jobs.
///
/// ```
/// use thalweg::{Broker, ProducerConfig, ProducerRecord, Result, Store, TopicConfig};
///
/// fn order(store: &dyn Store) -> Result<i64> {
///     let producer = store.producer(ProducerConfig::new())?;
///     Ok(producer.send(ProducerRecord::new("orders", "two pears"))?.wait()?.offset)
/// }
///
/// # fn main() -> Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let store: Box<dyn Store> = Box::new(Broker::open(dir.path())?); // or Cluster::connect("kafka:9092")?
/// store.create_topic("orders", 1, TopicConfig::new())?;
/// assert_eq!(order(&*store)?, 0);
/// store.close()
/// # }
/// ```
///
/// Each method behaves like the [`Broker`] method of the same name.
pub trait Store: Send + Sync {
    /// Creates a topic.
    ///
    /// # Errors
    ///
    /// See [`Broker::create_topic`].
    fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription>;

    /// Creates a topic unless it exists.
    ///
    /// # Errors
    ///
    /// See [`Broker::create_topic_if_missing`].
    fn create_topic_if_missing(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        describe_or_create(partitions, &config, &|| self.topic(name), &|config| {
            self.create_topic(name, partitions, config)
        })
    }

    /// Describes a topic.
    ///
    /// # Errors
    ///
    /// See [`Broker::topic`].
    fn topic(&self, name: &str) -> Result<TopicDescription>;

    /// Deletes a topic.
    ///
    /// # Errors
    ///
    /// See [`Broker::delete_topic`].
    fn delete_topic(&self, name: &str) -> Result<()>;

    /// Creates a producer.
    ///
    /// # Errors
    ///
    /// See [`Broker::producer`].
    fn producer(&self, config: ProducerConfig) -> Result<Producer>;

    /// Creates a consumer.
    ///
    /// # Errors
    ///
    /// See [`Broker::consumer`].
    fn consumer(&self, config: ConsumerConfig) -> Result<Consumer>;

    /// Opens a job queue, or creates it.
    ///
    /// # Errors
    ///
    /// See [`Broker::queue`]. The provided method, for stores outside this crate, always fails.
    fn queue(&self, name: &str) -> Result<Queue> {
        self.queue_with(name, QueueConfig::new())
    }

    /// Opens a job queue with the given settings.
    ///
    /// # Errors
    ///
    /// See [`Broker::queue_with`]. The provided method, for stores outside this crate, always fails.
    fn queue_with(&self, name: &str, _config: QueueConfig) -> Result<Queue> {
        Err(no_queues(name))
    }

    /// Lists the dead letters of a queue. See [`Broker::dead_letters`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::dead_letters`]. The default implementation always fails.
    fn dead_letters(&self, queue: &str) -> Result<Vec<DeadLetter>> {
        Err(no_queues(queue))
    }

    /// Resends the dead letters that a filter selects. See [`Broker::redrive`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::redrive`]. The default implementation always fails.
    fn redrive(&self, queue: &str, _filter: &dyn Fn(&DeadLetter) -> bool, _to: Option<&str>) -> Result<Redriven> {
        Err(no_queues(queue))
    }

    /// Discards the dead letters that a filter selects. See [`Broker::discard`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::discard`]. The default implementation always fails.
    fn discard(&self, queue: &str, _filter: &dyn Fn(&DeadLetter) -> bool) -> Result<usize> {
        Err(no_queues(queue))
    }

    /// Closes the broker or the connection. Close producers and consumers first.
    ///
    /// # Errors
    ///
    /// See [`Broker::close`].
    fn close(self: Box<Self>) -> Result<()>;
}

macro_rules! store {
    ($type:ident) => {
        impl Store for $type {
            fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
                $type::create_topic(self, name, partitions, config)
            }

            fn topic(&self, name: &str) -> Result<TopicDescription> {
                $type::topic(self, name)
            }

            fn delete_topic(&self, name: &str) -> Result<()> {
                $type::delete_topic(self, name)
            }

            fn producer(&self, config: ProducerConfig) -> Result<Producer> {
                $type::producer(self, config)
            }

            fn consumer(&self, config: ConsumerConfig) -> Result<Consumer> {
                $type::consumer(self, config)
            }

            fn queue(&self, name: &str) -> Result<Queue> {
                $type::queue(self, name)
            }

            fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
                $type::queue_with(self, name, config)
            }

            fn dead_letters(&self, queue: &str) -> Result<Vec<DeadLetter>> {
                $type::dead_letters(self, queue)
            }

            fn redrive(&self, queue: &str, filter: &dyn Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
                $type::redrive(self, queue, filter, to)
            }

            fn discard(&self, queue: &str, filter: &dyn Fn(&DeadLetter) -> bool) -> Result<usize> {
                $type::discard(self, queue, filter)
            }

            fn close(self: Box<Self>) -> Result<()> {
                $type::close(*self)
            }
        }
    };
}

store!(Broker);
#[cfg(feature = "kafka")]
store!(Cluster);

fn no_queues(name: &str) -> Error {
    Error::illegal_state(format!("cannot open queue {name}: this store has no queues"))
}
