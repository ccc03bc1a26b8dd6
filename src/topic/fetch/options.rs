//! The size limits and the wait time of a fetch.

use std::time::Duration;

use crate::config::IsolationLevel;
use crate::log::FetchBudget;

/// The size limits and the wait time of a fetch. They correspond to Kafka's settings of the same names.
///
/// Sizes count the bytes of whole batches. Every value is valid, and each setter documents the meaning of 0. The
/// defaults are Kafka's, except that a fetch does not wait.
///
/// ```
/// use std::time::Duration;
/// use thalweg::FetchOptions;
///
/// let options = FetchOptions::new().min_bytes(64 << 10).max_wait(Duration::from_millis(500));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOptions {
    pub(in crate::topic) min_bytes: usize,
    pub(in crate::topic) max_bytes: usize,
    pub(in crate::topic) max_partition_bytes: usize,
    pub(in crate::topic) max_wait: Duration,
    pub(in crate::topic) isolation_level: IsolationLevel,
}

impl FetchOptions {
    /// Creates the default options: at least 1 byte, at most 50 MiB in total and 1 MiB per partition, no wait, and
    /// `read_uncommitted`.
    pub fn new() -> Self {
        FetchOptions {
            min_bytes: 1,
            max_bytes: 52_428_800,
            max_partition_bytes: 1_048_576,
            max_wait: Duration::ZERO,
            isolation_level: IsolationLevel::ReadUncommitted,
        }
    }

    /// `fetch.min.bytes`: the fetch waits until this many bytes are readable in all its partitions together. The
    /// default is 1, and 0 never waits. The value is capped at [`max_bytes`](FetchOptions::max_bytes).
    ///
    /// Whole readable batches count, across segment boundaries, up to the size limit of each partition. A result can
    /// still be smaller: if a batch does not fit within a limit, if [`max_wait`](FetchOptions::max_wait) expires, if a
    /// partition has an error, or if corrupt data follows.
    ///
    /// A larger value gives fewer and larger results, with higher latency.
    pub fn min_bytes(mut self, bytes: usize) -> Self {
        self.min_bytes = bytes;
        self
    }

    /// `fetch.max.bytes`: the maximum size of the batches returned from all partitions together. The default is
    /// 52428800 (50 MiB). The value is capped at
    /// [`BrokerConfig::fetch_max_bytes`](crate::BrokerConfig::fetch_max_bytes).
    ///
    /// The first batch of the first partition with data is always returned, so that no batch is too large to read. With
    /// 0, only that batch is returned.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// `max.partition.fetch.bytes`: the maximum size of the batches returned from one partition. The first batch of a
    /// fetch may exceed it. The default is 1048576 (1 MiB).
    pub fn max_partition_bytes(mut self, bytes: usize) -> Self {
        self.max_partition_bytes = bytes;
        self
    }

    /// `fetch.max.wait.ms`: how long the fetch waits for [`min_bytes`](FetchOptions::min_bytes) before it returns the
    /// available data. The default is 0, which never waits. A duration that overflows the clock means no timeout.
    pub fn max_wait(mut self, time: Duration) -> Self {
        self.max_wait = time;
        self
    }

    /// `isolation.level`: which transactional records [`decode`](crate::Fetched::decode) returns. With
    /// `read_committed`, the batches end at the last stable offset. The default is `read_uncommitted`.
    pub fn isolation_level(mut self, level: IsolationLevel) -> Self {
        self.isolation_level = level;
        self
    }

    /// Returns whether a fetch returns at most one batch, does not wait, and ignores transactions.
    #[inline]
    pub(in crate::topic) fn is_point_read(&self) -> bool {
        self.max_bytes.min(self.max_partition_bytes) <= FetchBudget::SINGLE_BATCH_BYTES_MAX
            && self.max_wait.is_zero()
            && self.isolation_level == IsolationLevel::ReadUncommitted
    }
}

impl Default for FetchOptions {
    fn default() -> Self {
        FetchOptions::new()
    }
}
