//! The wire format of partition lists in subscriptions and assignments: an array of (topic string, array of i32).

use crate::collections::SharedSort;
use crate::primitive::{Malformed, Reader, TooLong, Writer};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// Reads a partition list in its encoded order. Does not check that the partitions exist.
pub(crate) fn read_partitions(reader: &mut Reader<'_>) -> Result<Vec<TopicPartition>, Malformed> {
    let mut partitions = Vec::new();
    for _ in 0..reader.array_count()? {
        let topic: Arc<str> = reader.string()?.into();
        for _ in 0..reader.array_count()? {
            partitions.push(TopicPartition::new(Arc::clone(&topic), reader.i32()?));
        }
    }
    Ok(partitions)
}

/// Writes a partition list, sorted by topic and partition number.
pub(crate) fn write_partitions(writer: &mut Writer<'_>, partitions: &[TopicPartition]) -> Result<(), TooLong> {
    let mut sorted: Vec<_> = partitions.iter().collect();
    sorted.shared_sort();
    let topics = || sorted.chunk_by(|one, next| one.topic() == next.topic());
    writer.array_count(topics().count())?;
    for partitions in topics() {
        writer.string(partitions[0].topic())?;
        writer.array_count(partitions.len())?;
        partitions.iter().for_each(|partition| writer.i32(partition.partition()));
    }
    Ok(())
}
