//! The mapping of group ids and other keys to the partitions of an internal topic.

/// Returns the partition, out of `partitions` (at least 1), that stores the records of `group`.
///
/// As in Kafka, this is Java's `String.hashCode` over UTF-16 code units, followed by `Utils.abs`, which maps `i32::MIN`
/// to 0.
pub(crate) fn partition_for_group(group: &str, partitions: i32) -> i32 {
    java_hash(group).checked_abs().unwrap_or(0) % partitions.max(1)
}

fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_ids_hash_to_the_same_offsets_partitions_as_in_kafka() {
        // Each row is a group id, its hash, and its partition out of 50.
        for (group, hash, partition) in [
            ("group", 98629247, 47),
            ("payments", 1382682413, 13),
            ("my-group", -1906497762, 12),
            ("thalweg", -1353407142, 42),
            ("test", 3556498, 48),
            ("order-service", 562889526, 26),
            ("console-consumer-1", 35782224, 24),
            ("polygenelubricants", i32::MIN, 0),
            ("a", 97, 47),
            ("컨슈머", 52493720, 20),
        ] {
            assert_eq!(java_hash(group), hash, "{group}");
            assert_eq!(partition_for_group(group, 50), partition, "{group}");
        }
        // Two UTF-16 units: 31 * 0xd83d + 0xde00.
        assert_eq!(java_hash("😀"), 31 * 0xd83d + 0xde00);
        assert_eq!(["", "group", "my-group"].map(|group| partition_for_group(group, 0)), [0; 3]);
    }
}
