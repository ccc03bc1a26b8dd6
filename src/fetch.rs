//! Reading partitions by offset, without a group: [`Partition::fetch`](crate::Partition::fetch) for one, a [`Fetcher`] for several.
//!
//! # Limits
//!
//! The wait ends when all partitions together have `min_bytes` available. Only whole batches count, and each partition counts only
//! up to its limit. A response is smaller than `min_bytes` only if
//!
//! - `max_wait` expired,
//! - a limit excluded a batch, or the response had to end with its segment,
//! - corrupt data follows, or a partition has an error, or
//! - another thread woke the `Fetcher`.
//!
//! The wait also ends when the log start moves past the offset, the topic is deleted, the broker closes, or the log fails. Nothing
//! else wakes a fetch. While no fetch is waiting, appends do no extra work.
//!
//! If `fetch.cross.segments` is off, a response ends with its segment. A fetch that is
//! already waiting still counts the bytes in later segments.
//!
//! # Decompression
//!
//! A compressed batch may expand to any size. Up to 64 MiB are decompressed in one step. A larger batch is returned in pieces of
//! that size. Only a single record that is larger than 64 MiB takes more memory.
//!
//! # Several partitions
//!
//! An error affects only its own partition, and ends the wait. A permanent error, such as a failed log, makes every fetch return
//! immediately, so `remove` that partition. When a topic is recreated, remove the old partition before you add
//! the new one, because both have the same name.
//!
//! One `Fetcher` can read partitions of several brokers. It uses the size limit, clock and timer of the first one.
//!
//! # Async code
//!
//! A fetch future is woken by the thread that made the records visible, or by the timer thread. Wakers must not block, because that
//! would delay appends and syncs. They may fetch, append and drop values. A panic in a waker does no harm.
//!
//! Pages of a log file are loaded from disk on first access. `fetch` touches the first and last batch headers, and `decode` or your
//! program touches the rest. A page fault blocks only the reading thread. Readers hold no lock that a writer needs, and share a lock
//! only to load the index of a segment. For consumers and `Fetcher`s that lag and read sequentially, the OS reads ahead.
//!
//! # Changes of the log
//!
//! | event | the next fetch |
//! |---|---|
//! | Records are deleted by age, size or request. | fails below the new log start, with `OffsetOutOfRange` and the valid range |
//! | The log starts a new segment, or a segment is compacted. | continues |
//! | The topic is deleted. | fails with `UnknownTopicOrPartition`, even if a new topic has the same name |
//! | The broker closes. | reads segments that are still open; fails with `Closed` if it would have to open one or wait |
//! | The log fails. | reads the visible records; returns the failure instead of waiting |
//!
//! # Edge cases
//!
//! | request | result |
//! |---|---|
//! | an offset that is negative, below the log start or above the log end | `OffsetOutOfRange`, with the offset, log start, high watermark and log end |
//! | an offset from the high watermark up to the log end | waits, and is empty if `max_wait` expires |
//! | size limits of 0 | one batch |
//! | size limits up to `usize::MAX` | everything, up to the broker's cap |
//! | `min_bytes` of 0 | does not wait |
//! | `min_bytes` above `max_bytes` | waits for `max_bytes`; does not wait if that is 0 |
//! | `min_bytes` above `max_partition_bytes`, for one partition | waits until `max_wait` expires, as in Kafka |
//! | a wait beyond the range of the clock, such as `Duration::MAX` | waits without a timeout |
//! | adding a partition to a `Fetcher` twice | `IllegalArgument`; the first one stays |
//! | a partition that is not in the `Fetcher` | `UnknownTopicOrPartition` from `seek`, `false` from `remove` |
//! | a `Fetcher` without partitions | returns nothing, immediately |
//! | a wait in a `ReadOnlyBroker` | is woken by the [owner](crate::manual::processes), and checks every 10 ms if it cannot connect; a future fails with `IllegalState` |

pub use crate::log::{
    AbortedTransaction, BatchRecords, Fetched, OffsetSpec, RecordBatches, Records, RecordsIter, TimestampOffset,
};
pub use crate::record::{Header, Headers, Record};
pub use crate::topic::{AppendedBatch, FetchFuture, FetchOptions, Fetcher, FetcherFuture, Partition};
pub use crate::wait::Waker;
