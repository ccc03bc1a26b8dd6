//! Self-describing record values, which encode their sender, destination and sequence number.

use crate::random::Random;
use thalweg::TopicPartition;

/// The *lanes*, which are the partitions that records are sent to, as topic and partition number.
pub(crate) const LANES: [(&str, i32); 7] =
    [("kept", 0), ("kept", 1), ("kept", 2), ("retained", 0), ("retained", 1), ("deletable", 0), ("deletable", 1)];

/// Builds a record id from the child's run, the sender, the lane, and the sender's sequence number in that lane.
/// The id is never 0, which stands for a corrupt record.
pub(crate) fn id(run: u64, sender: u64, lane: usize, sequence: u64) -> u64 {
    assert!(sender < 16 && sequence < 1 << 28);
    1 << 63 | (run & 0x7f_ffff) << 40 | sender << 36 | (lane as u64) << 32 | sequence
}

/// Splits a record id into a key for its run, sender and lane, and its sequence number.
pub(crate) fn sender_and_sequence(id: u64) -> (u64, u64) {
    (id >> 32, id & 0xffff_ffff)
}

/// Returns the partition that the record with this id was sent to.
pub(crate) fn lane_name(id: u64) -> Option<TopicPartition> {
    LANES.get((id >> 32 & 0xf) as usize).map(|(topic, number)| TopicPartition::new(*topic, *number))
}

/// Returns the value of the record with this id: the id, followed by up to 300 bytes derived from it.
pub(crate) fn value(id: u64) -> Vec<u8> {
    let mut random = Random(id);
    let words = random.below_u64(38);
    let mut value = id.to_be_bytes().to_vec();
    for _ in 0..words {
        value.extend_from_slice(&random.next().to_be_bytes());
    }
    value
}

/// Returns the id of the record with this value, or `None` if the value is corrupt.
pub(crate) fn id_of(bytes: &[u8]) -> Option<u64> {
    let id = u64::from_be_bytes(*bytes.first_chunk()?);
    (bytes == value(id)).then_some(id)
}
