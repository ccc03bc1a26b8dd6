//! A hash of a group's topics, by which a change of them is noticed.

use twox_hash::XxHash3_64;

use super::topics_image::{TopicImage, TopicsImage};

/// The hash of these topics, whose names are sorted: names, ids and numbers of partitions. Topics that are not there do not
/// count; it is 0 if none is.
///
/// Rule: KIP-1101, `Utils.computeGroupHash`. It is recorded, so that it has to be Kafka's bit by bit: numbers go in with
/// their low bytes first, and strings as UTF-16 with their length behind.
pub(super) fn metadata_hash<'n>(names: impl IntoIterator<Item = &'n str>, topics: &dyn TopicsImage) -> i64 {
    let there = names.into_iter().filter_map(|name| Some((name, topics.find(name)?)));
    let hashes: Vec<u8> = there.flat_map(|(name, topic)| topic_hash(name, topic).to_le_bytes()).collect();
    if hashes.is_empty() { 0 } else { XxHash3_64::oneshot(&hashes).cast_signed() }
}

/// Rule: `Utils.computeTopicHash`, for partitions without racks.
fn topic_hash(name: &str, topic: TopicImage) -> u64 {
    let (id_high, id_low) = topic.id.as_u64_pair();
    let mut bytes = vec![FORMAT];
    bytes.extend(id_high.to_le_bytes());
    bytes.extend(id_low.to_le_bytes());
    bytes.extend(name.encode_utf16().flat_map(u16::to_le_bytes));
    bytes.extend((name.encode_utf16().count() as u32).to_le_bytes());
    bytes.extend(topic.partition_count.to_le_bytes());
    bytes.extend((0..topic.partition_count).flat_map(i32::to_le_bytes));
    XxHash3_64::oneshot(&bytes)
}

/// The first byte, which Kafka changes when the rest does.
const FORMAT: u8 = 0;

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::group::modern::tests::TestTopics;

    /// The numbers come from Kafka 4.4.0, class `Utils`.
    #[test]
    fn hashes_are_those_that_kafka_computes() {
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
    fn only_topics_that_are_there_count() {
        let topics = TestTopics::new(&[("a", 1), ("b", 2)]);
        assert_eq!(metadata_hash([], &topics), 0);
        assert_eq!(metadata_hash(["c"], &topics), 0);
        assert_eq!(metadata_hash(["a", "c"], &topics), metadata_hash(["a"], &topics));
        assert_ne!(metadata_hash(["a", "b"], &topics), metadata_hash(["a"], &topics));
    }
}
