//! Async polling and closing. Commits need no async variant, because [`CommitAck`](super::CommitAck) is a future.

use std::time::Duration;

use super::consumer::{Consumer, ConsumerBackend};
use super::records::ConsumerRecords;
use crate::error::Result;

impl Consumer {
    /// Polls like [`poll`](Consumer::poll), but waits without blocking the task.
    ///
    /// The future works with any runtime. Dropping it cancels the wait and loses no records. The consumer stays in its group
    /// while the task waits here. Between two polls, `max.poll.interval.ms` applies as usual.
    ///
    /// The syncs of a rebalance run on another thread, and `timeout` does not limit the wait for them. Records that are not in memory
    /// still block the thread that accesses them, and so does a rebalance listener that commits.
    ///
    /// The future is ready immediately if records are available. A task with a large backlog that awaits nothing else must yield
    /// occasionally, so that other tasks on its thread can run.
    ///
    /// With the feature `async`, the consumer is also a `Stream` of poll results.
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
    /// The same as [`poll`](Consumer::poll).
    pub async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        match &mut self.backend {
            ConsumerBackend::Local(consumer) => consumer.poll_async(timeout).await,
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(consumer) => consumer.poll_async(timeout).await,
        }
    }

    /// Closes the consumer like [`close`](Consumer::close), but waits for commits without blocking the task. Dropping the future
    /// drops the consumer.
    ///
    /// # Errors
    ///
    /// The same as [`close`](Consumer::close).
    pub async fn close_async(self) -> Result<()> {
        match self.backend {
            ConsumerBackend::Local(mut consumer) => consumer.close_async().await,
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(consumer) => consumer.close_async().await,
        }
    }
}

#[cfg(feature = "async")]
mod polls {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use futures_core::Stream;

    use super::*;
    use crate::consumer::consumer::dispatch;

    /// Each item is the result of a [poll](Consumer::poll_async) without a timeout: either at least one record, or an error. The
    /// stream continues after an error, and ends when the broker is closed.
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
            dispatch!(&mut self.get_mut().backend, poll_next(context))
        }
    }
}
