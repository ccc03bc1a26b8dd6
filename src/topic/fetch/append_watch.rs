//! A blocking fetch's wait for records that another process writes.

use std::fmt;
use std::time::{Duration, Instant};

use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::types::{Offset, TopicPartition};
use crate::wait::Waiter;

/// How often a fetch checks the files of another process that does not announce its appends.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The announcements of the process that writes a directory.
pub(crate) trait AppendWatch: fmt::Debug + Send + Sync {
    /// Blocks until a partition has passed its `known` high watermark, `waiter` is woken, or `deadline` passes. Returns false
    /// if the writer cannot be asked.
    fn wait(&self, known: Vec<(TopicPartition, Offset)>, waiter: &Arc<Waiter>, deadline: Option<Instant>) -> bool;
}

/// Blocks until `waiter` is woken, `deadline` passes, or another process may have appended to one of the partitions.
///
/// `seen` has each partition with its high watermark at the last read.
pub(super) fn wait_for_appends<'a>(
    seen: impl Iterator<Item = (&'a Partition, Offset)>,
    waiter: &Arc<Waiter>,
    deadline: Option<Instant>,
) {
    let is_followed =
        |partition: &Partition| partition.opened_log().is_some_and(|log| log.is_written_by_other_process());
    let followed: Vec<_> = seen.filter(|(partition, _)| is_followed(partition)).collect();
    let Some((first, _)) = followed.first() else {
        waiter.wait_until(deadline);
        return;
    };
    let is_one_directory = followed.iter().all(|(other, _)| std::ptr::eq(other.fetch_limits(), first.fetch_limits()));
    let known = || followed.iter().map(|(partition, end)| (partition.name().clone(), *end)).collect();
    let watch = first.fetch_limits().append_watch.as_ref().filter(|_| is_one_directory);
    if !watch.is_some_and(|watch| watch.wait(known(), waiter, deadline)) {
        let next = first.clock().instant() + POLL_INTERVAL;
        waiter.wait_until(Some(deadline.map_or(next, |deadline| deadline.min(next))));
    }
}
