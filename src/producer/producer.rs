//! The producer, as its users see it: whatever it sends to.

use std::time::Duration;

use super::ack::Ack;
use super::local::LocalProducer;
#[cfg(feature = "kafka")]
use super::remote::RemoteProducer;
use super::send_all::SentAll;
use super::send_future::SendFuture;
use super::stats::ProducerStats;
use crate::broker::Broker;
use crate::client::ProducerRecord;
use crate::config::ProducerConfig;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Sends records. Made by [`Broker::producer`]; share one among threads.
///
/// `send` copies the record into its partition's open batch and returns; a full batch is written by the thread that
/// filled it. Records that one thread sends to one partition are in the log in that order.
///
/// All batches together take at most `buffer.memory`. Where the disk does not keep up, [`send`](Producer::send) waits for
/// memory, [`try_send`](Producer::try_send) gives the record back, [`send_async`](Producer::send_async) is a future.
///
/// Dropping it writes what it holds, without waiting for syncs, and for no more than half a second for other threads that are
/// writing; what the disk refuses then has failed. [`close`](Producer::close) waits.
#[derive(Debug)]
pub struct Producer {
    pub(super) side: Side,
}

/// What a producer sends to.
#[derive(Debug)]
pub(super) enum Side {
    /// A broker in this process.
    Local(LocalProducer),
    /// A Kafka cluster.
    #[cfg(feature = "kafka")]
    Cluster(Box<RemoteProducer>),
}

/// Calls the method of the side that there is.
macro_rules! on_side {
    ($side:expr, $method:ident($($argument:expr),*)) => {
        match $side {
            $crate::producer::producer::Side::Local(producer) => producer.$method($($argument),*),
            #[cfg(feature = "kafka")]
            $crate::producer::producer::Side::Cluster(producer) => producer.$method($($argument),*),
        }
    };
}
pub(super) use on_side;

impl Broker {
    /// Makes a producer.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](ErrorKind::InvalidConfig), [`Closed`](ErrorKind::Closed).
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        config.check()?;
        self.engine().check_open()?;
        Ok(Producer { side: Side::Local(LocalProducer::new(self.engine(), config)) })
    }
}

/// A record that [`try_send`](Producer::try_send) did not take.
#[derive(Debug)]
#[non_exhaustive]
pub struct TrySendError<'a> {
    /// The record, as it was.
    pub record: ProducerRecord<'a>,
    /// Why: [`BufferExhausted`](ErrorKind::BufferExhausted), or what [`send`](Producer::send) returns.
    pub error: Error,
}

impl std::fmt::Display for TrySendError<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the record was not taken: {}", self.error)
    }
}

impl std::error::Error for TrySendError<'_> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

impl Producer {
    /// Sends a record. What the topic or a full store refuses, and what goes wrong later, comes with the acknowledgement.
    ///
    /// It waits, for up to `max.block.ms` in all, until there is such a topic and partition, and until its batch has memory
    /// of `buffer.memory`; batches that can be written are, by this thread or another one. The log says at once which topic or
    /// partition is not there. Where the store is full and its `store.full.policy` is
    /// [`block`](crate::StoreFullPolicy::Block), it waits for room as long; with
    /// [`drop-oldest`](crate::StoreFullPolicy::DropOldest) it removes records. Otherwise it does not wait for more than the
    /// writing of batches.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for a negative partition or timestamp,
    /// [`Closed`](ErrorKind::Closed). With a `transactional.id`: [`IllegalState`](ErrorKind::IllegalState) outside a
    /// transaction, and the error of one that has failed.
    pub fn send(&self, record: ProducerRecord<'_>) -> Result<Ack> {
        on_side!(&self.side, send(record))
    }

    /// As [`send`](Producer::send), without waiting for memory, a topic or room in a full store: where there is no memory
    /// the record comes back, and the other two are refused by the acknowledgement.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// # broker.create_topic("t", 1, thalweg::TopicConfig::new())?;
    /// # let producer = broker.producer(thalweg::ProducerConfig::new())?;
    /// use thalweg::ProducerRecord;
    ///
    /// match producer.try_send(ProducerRecord::new("t", "value")) {
    ///     Ok(ack) => ack.detach(),
    ///     Err(full) => println!("dropped {:?}: {}", full.record, full.error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The record, with [`BufferExhausted`](ErrorKind::BufferExhausted) or an error of [`send`](Producer::send).
    pub fn try_send<'a>(&self, record: ProducerRecord<'a>) -> std::result::Result<Ack, TrySendError<'a>> {
        on_side!(&self.side, try_send(record))
    }

    /// As [`send`](Producer::send), as a future: what `send` blocks for, it awaits, but for room in a full store, which
    /// is refused. Nothing is sent before it is polled, and dropped before it is ready it sends nothing. It needs no
    /// runtime; `max.block.ms` counts from the first poll.
    pub fn send_async<'a>(&'a self, record: ProducerRecord<'a>) -> SendFuture<'a> {
        on_side!(&self.side, send_async(record))
    }

    /// Sends records, in order, with one acknowledgement for all. A record that is refused, or fails, harms no other.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// # broker.create_topic("t", 1, thalweg::TopicConfig::new())?;
    /// # let producer = broker.producer(thalweg::ProducerConfig::new())?;
    /// use thalweg::ProducerRecord;
    ///
    /// let lines = ["one", "two", "three"];
    /// let sent = producer.send_all(lines.iter().map(|line| ProducerRecord::new("t", *line)))?.wait()?;
    /// assert_eq!(sent.iter().map(|record| record.offset).collect::<Vec<_>>(), [0, 1, 2]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed) if no record was taken. What else [`send`](Producer::send) returns comes with the
    /// acknowledgement, in the place of its record. A topic that is not there is waited for once, not for each of its records.
    pub fn send_all<'a>(&self, records: impl IntoIterator<Item = ProducerRecord<'a>>) -> Result<SentAll> {
        on_side!(&self.side, send_all(records))
    }

    /// The partitions of a topic, by number. Waits for the topic as [`send`](Producer::send) does.
    ///
    /// # Errors
    ///
    /// [`Timeout`](ErrorKind::Timeout) if there is no such topic within `max.block.ms`,
    /// [`InvalidTopic`](ErrorKind::InvalidTopic) for a name that no topic can have, [`Closed`](ErrorKind::Closed).
    pub fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        on_side!(&self.side, partitions_for(topic))
    }

    /// Where the schemas of records are kept.
    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        on_side!(&self.side, schemas())
    }

    /// What it has done so far.
    pub fn stats(&self) -> ProducerStats {
        on_side!(&self.side, stats())
    }

    /// Writes everything sent so far, without lingering, and waits until it is as durable as its topics promise. What
    /// became of single records is told by their acknowledgements.
    ///
    /// # Errors
    ///
    /// [`Storage`](ErrorKind::Storage) for the first partition that could not be synced;
    /// [`IllegalState`](ErrorKind::IllegalState) in a callback, which it would wait for.
    pub fn flush(&self) -> Result<()> {
        on_side!(&self.side, flush())
    }

    /// Takes no more records and [flushes](Producer::flush). In a callback it does not wait: what is not written yet fails.
    /// A second call does nothing.
    ///
    /// # Errors
    ///
    /// As [`flush`](Producer::flush).
    pub fn close(&self) -> Result<()> {
        on_side!(&self.side, close())
    }

    /// As [`close`](Producer::close), for at most about `timeout`: what is not written by then fails with
    /// [`Closed`](ErrorKind::Closed), but for a batch whose write goes on.
    ///
    /// # Errors
    ///
    /// As [`close`](Producer::close), and [`Timeout`](ErrorKind::Timeout) if something was left.
    pub fn close_timeout(&self, timeout: Duration) -> Result<()> {
        on_side!(&self.side, close_timeout(timeout))
    }
}
