//! The metadata hash of a group, which detects changes to its subscribed topics.

use twox_hash::XxHash3_64;

use super::topics_image::{TopicImage, TopicsImage};

/// Hashes the name, id and partition count of each topic in `names`, which must be sorted. Topics that do not exist are
/// skipped, and the hash is 0 if none exists.
///
/// Follows KIP-1101 and Kafka's `Utils.computeGroupHash`. The hash is stored, so it must match Kafka's bit for bit:
/// numbers are little-endian, and a string is its UTF-16 code units followed by its length.
pub(super) fn metadata_hash<'n>(names: impl IntoIterator<Item = &'n str>, topics: &dyn TopicsImage) -> i64 {
    let existing = names.into_iter().filter_map(|name| Some((name, topics.find(name)?)));
    let hashes: Vec<u8> = existing.flat_map(|(name, topic)| topic_hash(name, topic).to_le_bytes()).collect();
    if hashes.is_empty() { 0 } else { XxHash3_64::oneshot(&hashes).cast_signed() }
}

/// Hashes one topic like Kafka's `Utils.computeTopicHash`, for partitions without racks.
fn topic_hash(name: &str, topic: TopicImage) -> u64 {
    let (id_high, id_low) = topic.id.as_u64_pair();
    let mut bytes = vec![TOPIC_HASH_FORMAT_VERSION];
    bytes.extend(id_high.to_le_bytes());
    bytes.extend(id_low.to_le_bytes());
    bytes.extend(name.encode_utf16().flat_map(u16::to_le_bytes));
    bytes.extend((name.encode_utf16().count() as u32).to_le_bytes());
    bytes.extend(topic.partition_count.to_le_bytes());
    bytes.extend((0..topic.partition_count).flat_map(i32::to_le_bytes));
    XxHash3_64::oneshot(&bytes)
}

/// The first byte of the hashed data. Kafka changes it when the layout changes.
const TOPIC_HASH_FORMAT_VERSION: u8 = 0;

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::group::modern::tests::TestTopics;

    /// The expected values come from the class `Utils` of Kafka 4.4.0.
    #[test]
    fn topic_metadata_hashes_match_kafka() {
        let id = |last: u64| Uuid::from_u64_pair(0x0011_2233_4455_6677, 0x8899_aabb_ccdd_ee00 + last);
        for (name, topic, hash) in [
            ("t", TopicImage { id: id(1), partition_count: 1 }, -2858590301333835989),
            ("orders", TopicImage { id: id(2), partition_count: 3 }, -2521996591731756431),
            (&"x".repeat(100), TopicImage { id: id(3), partition_count: 20 }, -1823040099084595613),
        ] {
            assert_eq!(topic_hash(name, topic).cast_signed(), hash, "{name}");
        }
        let hash_of = |hashes: &[u64]| {
            let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
            XxHash3_64::oneshot(&bytes).cast_signed()
        };
        assert_eq!([hash_of(&[2, 1]), hash_of(&[7])], [-336420445500852088, -9122289153307470161]);
    }

    #[test]
    fn missing_topics_do_not_affect_the_hash() {
        let topics = TestTopics::new(&[("a", 1), ("b", 2)]);
        assert_eq!(metadata_hash([], &topics), 0);
        assert_eq!(metadata_hash(["c"], &topics), 0);
        assert_eq!(metadata_hash(["a", "c"], &topics), metadata_hash(["a"], &topics));
        assert_ne!(metadata_hash(["a", "b"], &topics), metadata_hash(["a"], &topics));
    }
}
