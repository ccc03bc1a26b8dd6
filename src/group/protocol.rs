//! The consumer protocol embedded in classic groups: the subscriptions that members send to the leader, and the
//! assignments that the leader sends back. The bytes are those of Kafka's `ConsumerProtocol`.
//!
//! Both messages are an i16 version followed by a body in the classic encoding.
//!
//! | message | fields | versions |
//! |---|---|---|
//! | subscription | topics: array of string; user data: nullable bytes | 0 and up |
//! | | owned partitions: array of topic string and array of i32 | 1 and up |
//! | | generation i32, -1 for none | 2 and up |
//! | | rack nullable string | 3 and up |
//! | assignment | partitions: array of topic string and array of i32; user data: nullable bytes | 0 and up |
//!
//! Version 3 is written. Every version can be read: later versions only append fields, which are skipped.
//!
//! Malformed input returns an error and never panics. Memory is allocated only for elements that are present, not for a
//! declared count. Decoding does not check that topics and partitions exist.

use crate::assignor::{read_partitions, write_partitions};
use crate::collections::SharedSort;
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// A member's subscription and owned partitions, as sent for one assignor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// The subscribed topics. They are sorted when encoded and when decoded.
    pub(crate) topics: Vec<Arc<str>>,
    /// Opaque data for the assignor.
    pub(crate) user_data: Option<Vec<u8>>,
    /// The partitions that the member owns. They are sorted when encoded.
    pub(crate) owned_partitions: Vec<TopicPartition>,
    /// The generation in which `owned_partitions` were assigned.
    pub(crate) generation: Option<i32>,
    /// The member's rack. An empty string decodes as `None`.
    pub(crate) rack: Option<String>,
}

impl Subscription {
    /// Encodes the subscription in version 3. Fails if a topic name or the rack is longer than 32767 bytes.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, TooLong> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        writer.i16(VERSION);
        let mut topics: Vec<_> = self.topics.iter().collect();
        topics.shared_sort();
        writer.array_count(topics.len())?;
        topics.into_iter().try_for_each(|topic| writer.string(topic))?;
        writer.nullable_bytes(self.user_data.as_deref())?;
        write_partitions(&mut writer, &self.owned_partitions)?;
        writer.optional_i32(self.generation);
        writer.nullable_string(self.rack.as_deref())?;
        Ok(bytes)
    }

    /// Decodes a subscription of any version. Fails if the bytes are truncated or malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let version = read_version(&mut reader)?;
        let mut subscription = Subscription::default();
        for _ in 0..reader.array_count()? {
            subscription.topics.push(reader.string()?.into());
        }
        subscription.topics.shared_sort();
        subscription.user_data = reader.nullable_bytes()?.map(<[u8]>::to_vec);
        if 1 <= version {
            subscription.owned_partitions = read_partitions(&mut reader)?;
        }
        if 2 <= version {
            subscription.generation = Some(reader.i32()?).filter(|generation| 0 <= *generation);
        }
        if 3 <= version {
            subscription.rack = reader.nullable_string()?.filter(|rack| !rack.is_empty()).map(str::to_owned);
        }
        Ok(subscription)
    }
}

/// The assignment that the leader sends to one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The assigned partitions. They are sorted when encoded.
    pub(crate) partitions: Vec<TopicPartition>,
    /// Opaque data from the assignor.
    pub(crate) user_data: Option<Vec<u8>>,
}

impl Assignment {
    /// Encodes the assignment in version 3. Fails if a topic name is longer than 32767 bytes.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, TooLong> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        writer.i16(VERSION);
        write_partitions(&mut writer, &self.partitions)?;
        writer.nullable_bytes(self.user_data.as_deref())?;
        Ok(bytes)
    }

    /// Decodes an assignment of any version. Fails if the bytes are truncated or malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        read_version(&mut reader)?;
        let partitions = read_partitions(&mut reader)?;
        Ok(Assignment { partitions, user_data: reader.nullable_bytes()?.map(<[u8]>::to_vec) })
    }
}

fn read_version(reader: &mut Reader<'_>) -> Result<i16, Malformed> {
    match reader.i16()? {
        version @ 0.. => Ok(version),
        version => Err(Malformed::BadVersion { version }),
    }
}

/// The version in which subscriptions and assignments are written.
const VERSION: i16 = 3;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    /// Written by Kafka's `ConsumerProtocol`: topics s and t, user data 9, partitions s-4, t-0 and t-1, generation 7,
    /// rack r.
    const SUBSCRIPTION: [u8; 54] = [
        0, 3, 0, 0, 0, 2, 0, 1, b's', 0, 1, b't', 0, 0, 0, 1, 9, 0, 0, 0, 2, 0, 1, b's', 0, 0, 0, 1, 0, 0, 0, 4, 0, 1,
        b't', 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 7, 0, 1, b'r',
    ];

    /// Written by Kafka's `ConsumerProtocol`: partitions t-0 and t-1, without user data.
    const ASSIGNMENT: [u8; 25] =
        [0, 3, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff];

    fn partitions(partitions: &[(&str, i32)]) -> Vec<TopicPartition> {
        partitions.iter().map(|(topic, partition)| TopicPartition::new(*topic, *partition)).collect()
    }

    fn subscription() -> Subscription {
        Subscription {
            topics: vec!["s".into(), "t".into()],
            user_data: Some(vec![9]),
            owned_partitions: partitions(&[("s", 4), ("t", 0), ("t", 1)]),
            generation: Some(7),
            rack: Some("r".to_owned()),
        }
    }

    #[test]
    fn subscription_encoding_matches_kafka_regardless_of_input_order() {
        assert_eq!(subscription().encode().unwrap(), SUBSCRIPTION);
        let mut other_order = subscription();
        other_order.topics.reverse();
        other_order.owned_partitions.reverse();
        assert_eq!(other_order.encode().unwrap(), SUBSCRIPTION);
        assert_eq!(Subscription::decode(&SUBSCRIPTION), Ok(subscription()));
    }

    #[test]
    fn assignment_encoding_matches_kafka() {
        let assignment = Assignment { partitions: partitions(&[("t", 0), ("t", 1)]), user_data: None };
        assert_eq!(assignment.encode().unwrap(), ASSIGNMENT);
        for version in [0, 1, 3, 0x7f] {
            let mut bytes = ASSIGNMENT;
            bytes[1] = version;
            assert_eq!(Assignment::decode(&bytes), Ok(assignment.clone()));
        }
    }

    #[test]
    fn older_subscription_versions_decode_without_the_later_fields() {
        let mut expected = subscription();
        for (version, len) in [(3, 54), (2, 51), (1, 47), (0, 17)] {
            match version {
                2 => expected.rack = None,
                1 => expected.generation = None,
                0 => expected.owned_partitions.clear(),
                _ => {}
            }
            let mut bytes = SUBSCRIPTION[..len].to_vec();
            bytes[1] = version;
            assert_eq!(Subscription::decode(&bytes), Ok(expected.clone()), "version {version}");
            bytes.pop();
            assert!(Subscription::decode(&bytes).is_err(), "truncated version {version} must not decode");
        }
        let v1 = [0, 1, 0, 0, 0, 1, 0, 1, b't', 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
        let expected = Subscription { topics: vec!["t".into()], ..Subscription::default() };
        assert_eq!(Subscription::decode(&v1), Ok(expected));
    }

    #[test]
    fn decoding_skips_fields_added_by_newer_versions() {
        let mut bytes = SUBSCRIPTION.to_vec();
        bytes[..2].copy_from_slice(&i16::MAX.to_be_bytes());
        bytes.extend([1, 2, 3]);
        assert_eq!(Subscription::decode(&bytes), Ok(subscription()));
        bytes[..2].copy_from_slice(&(-1_i16).to_be_bytes());
        assert_eq!(Subscription::decode(&bytes), Err(Malformed::BadVersion { version: -1 }));
        assert_eq!(Assignment::decode(&bytes), Err(Malformed::BadVersion { version: -1 }));
    }

    #[test]
    fn decoding_a_huge_array_length_fails_without_allocating() {
        let endless = [0, 3, 0x7f, 0xff, 0xff, 0xff, 0, 1, b't', 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 1];
        assert_eq!(Assignment::decode(&endless), Err(Malformed::UnexpectedEnd { needed: 4, left: 0 }));
        assert!(Subscription::decode(&endless).is_err());
    }

    #[test]
    fn overlong_topic_or_rack_fails_to_encode() {
        let long = "x".repeat(32768);
        let too_long = TooLong { len: 32768, limit: 32767 };
        let assignment = Assignment { partitions: partitions(&[(&long, 0)]), user_data: None };
        assert_eq!(assignment.encode(), Err(too_long));
        assert_eq!(Subscription { rack: Some(long), ..Subscription::default() }.encode(), Err(too_long));
    }

    proptest! {
        #[test]
        fn subscriptions_round_trip(
            topics in proptest::collection::btree_set("[a-z]{1,3}", 0..4),
            user_data in option::of(vec(any::<u8>(), 0..9)),
            owned in proptest::collection::btree_set(("[a-z]{1,2}", any::<i32>()), 0..9),
            generation in option::of(0..i32::MAX),
            rack in option::of("[a-z]{1,3}"),
        ) {
            let owned_partitions = owned.into_iter().map(|(topic, number)| TopicPartition::new(topic, number)).collect();
            let topics = topics.into_iter().map(Into::into).collect();
            let subscription = Subscription { topics, user_data, owned_partitions, generation, rack };
            prop_assert_eq!(Subscription::decode(&subscription.encode().unwrap()), Ok(subscription));
        }

        #[test]
        fn decoding_random_bytes_does_not_panic(mut bytes in vec(prop_oneof![Just(0_u8), Just(1), any::<u8>()], 0..60)) {
            let _ = (Subscription::decode(&bytes), Assignment::decode(&bytes));
            // Use a valid version, so that decoding reaches the body.
            bytes.splice(..bytes.len().min(2), [0, 3]);
            let _ = (Subscription::decode(&bytes), Assignment::decode(&bytes));
        }
    }
}
