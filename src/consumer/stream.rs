//! Polling and closing in asynchronous code. Committing is, wherever: [`CommitAck`](super::CommitAck) is a future.

use std::time::Duration;

use super::consumer::{Consumer, Side};
use super::records::ConsumerRecords;
use crate::error::Result;

impl Consumer {
    /// As [`poll`](Consumer::poll), for asynchronous code: the task is not blocked while it waits. It needs no particular
    /// runtime. Dropping the future ends the wait, and no record is lost by it.
    ///
    /// Records that are not in memory are read from the disk by whoever looks at them, and a rebalance syncs the disk where it
    /// has something to commit or to record: rare, and milliseconds. What the first group of a store has made for it, in the
    /// topic of offsets, is made elsewhere meanwhile. The group takes the consumer for alive as long as the task waits here;
    /// between two polls it has `max.poll.interval.ms`, as everywhere.
    ///
    /// Where there are records the future is ready at once: a task that has much to catch up with, and awaits nothing else, has
    /// to yield now and then to let others on its thread go on.
    ///
    /// With feature `async` the consumer is a `Stream` of polls as well.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, Result, TopicConfig};
    /// async fn bill(broker: &Broker) -> Result<()> {
    ///     let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    ///     let mut consumer = broker.consumer(config.enable_auto_commit(false))?;
    ///     consumer.subscribe(&["orders"])?;
    ///     loop {
    ///         let records = consumer.poll_async(Duration::from_secs(1)).await?;
    ///         if records.is_empty() {
    ///             break;
    ///         }
    ///         records.iter().for_each(|record| println!("{record:?}"));
    ///         consumer.commit_async().await?;
    ///     }
    ///     consumer.close_async().await
    /// }
    /// # fn main() -> Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// # broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("orders", "a pear"))?.wait()?;
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(bill(&broker))
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`poll`](Consumer::poll).
    pub async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        match &mut self.side {
            Side::Local(consumer) => consumer.poll_async(timeout).await,
            #[cfg(feature = "kafka")]
            Side::Cluster(consumer) => consumer.poll_async(timeout).await,
        }
    }

    /// As [`close`](Consumer::close), for asynchronous code: it waits for commits without blocking the task. Dropping the
    /// future drops the consumer.
    ///
    /// # Errors
    ///
    /// As [`close`](Consumer::close).
    pub async fn close_async(mut self) -> Result<()> {
        match &mut self.side {
            Side::Local(consumer) => consumer.close_async().await,
            #[cfg(feature = "kafka")]
            Side::Cluster(consumer) => consumer.close_async().await,
        }
    }
}

#[cfg(feature = "async")]
mod polls {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use futures_core::Stream;

    use super::*;

    /// Each item is what a [poll](Consumer::poll_async) without a time limit returns, and has records, or its error, after which
    /// the stream goes on. It ends when the broker is closed.
    ///
    /// ```
    /// use futures_util::StreamExt;
    /// # use thalweg::{Consumer, Result};
    ///
    /// async fn bill(consumer: &mut Consumer) -> Result<()> {
    ///     while let Some(records) = consumer.next().await {
    ///         records?.iter().for_each(|record| println!("{record:?}"));
    ///         consumer.commit_async().await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    impl Stream for Consumer {
        type Item = Result<ConsumerRecords>;

        fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            match &mut self.get_mut().side {
                Side::Local(consumer) => consumer.poll_next(context),
                #[cfg(feature = "kafka")]
                Side::Cluster(consumer) => consumer.poll_next(context),
            }
        }
    }
}
