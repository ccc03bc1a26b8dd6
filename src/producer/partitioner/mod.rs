//! The choice of a record's partition.
//!
//! - An explicit partition in the record comes first, then a custom [`Partitioner`](crate::Partitioner).
//! - A record with a key is partitioned by the key's hash, as in Kafka's Java client. A key always maps to the same
//!   partition, as long as no partitions are added.
//! - Records without a key stick to one partition until it has received a batch's worth of bytes. Then they switch to a
//!   random partition, preferring those with a small backlog ([`StickyPartitioner`]).

mod choice;
mod sticky;

pub(super) use choice::{PartitionChoice, choose_by_key_or_sticky, choose_partition};
pub(super) use sticky::StickyPartitioner;
