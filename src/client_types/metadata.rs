//! The metadata of an acknowledged record.

use crate::types::{Durability, Offset, Timestamp, TopicPartition};

/// The partition, offset and other details of an acknowledged record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordMetadata {
    /// The partition that the record was sent to.
    pub partition: TopicPartition,
    /// The record's offset. It is -1 with [`acks=0`](crate::Acks::None), which does not wait for the offset.
    pub offset: Offset,
    /// The record's timestamp, or the time of the append if the topic uses `LogAppendTime`.
    pub timestamp: Timestamp,
    /// The size of the key in bytes, if there is a key.
    pub key_size: Option<usize>,
    /// The size of the value in bytes, if there is a value.
    pub value_size: Option<usize>,
    /// The record's durability, which is at least that of its topic. With `acks` 0 and 1, the record may not have reached it yet.
    pub durability: Durability,
    /// The end (exclusive) of the partition's durable records so far. Records below this offset survive a power loss.
    pub durable_offset: Offset,
}
