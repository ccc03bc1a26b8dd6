//! Asynchronous commits with safe retries.

use super::commit_ack::CommitAck;
use super::consumer::Consumer;
use crate::error::{Error, ErrorKind, Result};

/// Commits without waiting, and retries a commit that failed with a transient error. It never retries after a newer
/// commit has been sent, because the late retry would undo that commit.
///
/// Kafka applications often implement this by hand, with two common mistakes. They compare with the last successful
/// commit, although a newer one may be in flight. Or they retry with the current positions instead of the offsets that
/// failed.
///
/// ```
/// use std::time::Duration;
/// use thalweg::{AsyncCommitter, AutoOffsetReset, Broker, ConsumerConfig, TopicConfig};
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = Broker::open(dir.path())?;
/// # broker.create_topic("orders", 1, TopicConfig::new())?;
/// let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing").enable_auto_commit(false))?;
/// consumer.subscribe(&["orders"])?;
/// let mut committer = AsyncCommitter::new();
/// for _ in 0..10 {
///     for record in consumer.poll(Duration::from_millis(1))?.iter() {
///         println!("{:?}", record.value());
///     }
///     committer.commit(&mut consumer)?;
/// }
/// committer.finish(&mut consumer)?; // no later commit would cover a failure of this one
/// consumer.close()
/// # }
/// ```
#[derive(Debug, Default)]
pub struct AsyncCommitter {
    /// The most recently sent commit, with the group generation and the consumer's commit count at that time. Older
    /// commits are not tracked, because this one supersedes them.
    newest_commit: Option<(CommitAck, GenerationAndCommitCount)>,
}

/// The group generation and the total number of commits that the consumer has sent. A retry is safe only if neither has
/// changed.
type GenerationAndCommitCount = (Option<i32>, u64);

impl AsyncCommitter {
    /// Creates a committer.
    pub fn new() -> Self {
        AsyncCommitter::default()
    }

    /// Commits the positions of all assigned partitions, without waiting.
    ///
    /// # Errors
    ///
    /// The error of the previous commit, if it failed permanently.
    pub fn commit(&mut self, consumer: &mut Consumer) -> Result<()> {
        let failed = self.newest_commit_error();
        self.newest_commit = Some((consumer.commit_async(), consumer.commit_token()));
        failed.filter(|error| !is_transient(error)).map_or(Ok(()), Err)
    }

    /// Retries the newest commit if it failed with a transient error. Use this in loops that do not commit on every
    /// iteration.
    ///
    /// It does not retry after a rebalance, because another member may have committed higher offsets since.
    ///
    /// # Errors
    ///
    /// The error of the newest commit, if it failed permanently.
    pub fn check(&mut self, consumer: &mut Consumer) -> Result<()> {
        let Some(error) = self.newest_commit_error() else { return Ok(()) };
        let Some((failed, token)) = self.newest_commit.take() else { return Ok(()) };
        if !is_transient(&error) {
            return Err(error);
        }
        if token == consumer.commit_token() {
            self.newest_commit = Some((consumer.commit_async_offsets(failed.offsets()), consumer.commit_token()));
        }
        Ok(())
    }

    /// Commits the positions of all assigned partitions and waits.
    ///
    /// # Errors
    ///
    /// The same as [`Consumer::commit_sync`].
    pub fn finish(self, consumer: &mut Consumer) -> Result<()> {
        consumer.commit_sync()
    }

    /// Returns the error of the newest commit, if it has failed.
    fn newest_commit_error(&self) -> Option<Error> {
        self.newest_commit.as_ref()?.0.try_wait()?.err()
    }
}

fn is_transient(error: &Error) -> bool {
    *error.kind() == ErrorKind::RetriableCommitFailed
}
