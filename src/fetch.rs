//! Reading partitions by offset, without a group: [`Partition::fetch`](crate::Partition::fetch) for one, a [`Fetcher`] for several.

pub use crate::log::{
    AbortedTransaction, BatchRecords, Fetched, OffsetSpec, RecordBatches, Records, RecordsIter, TimestampOffset,
};
pub use crate::record::{Header, Headers, Record};
pub use crate::topic::{AppendedBatch, FetchFuture, FetchOptions, Fetcher, FetcherFuture, Partition};
pub use crate::wait::Waker;
