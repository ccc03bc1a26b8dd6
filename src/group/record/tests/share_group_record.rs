//! Tests against share group records that Kafka wrote, with the output of its formatter.
//! `tests/kafka/ShareRecords.java` generated the fixture.

use super::samples::bytes;
use crate::group::record::CoordinatorRecord;
use crate::group::record::consumer_group_record::GroupEpoch;
use crate::group::record::error::RecordEncodeError;
use crate::group::record::share_group_record::{
    GROUP_EPOCH_RECORD_TYPE, STATE_PARTITION_METADATA_RECORD_TYPE, ShareGroupRecord, ShareStatePartitionMetadata,
    TopicWithShareState,
};
use crate::topic::encode_topic_id;

const RECORDS: &str = include_str!("../../../../tests/fixtures/kafka-4.2.1-share-records.tsv");

/// Formats a record as Kafka's `ShareGroupMessageFormatter` does.
fn text(group: &str, record: &ShareGroupRecord) -> String {
    let (record_type, data) = match record {
        ShareGroupRecord::Epoch(epoch) => {
            let text =
                |epoch: &GroupEpoch| format!(r#""epoch":{},"metadataHash":{}"#, epoch.epoch, epoch.metadata_hash);
            (GROUP_EPOCH_RECORD_TYPE, epoch.as_ref().map(text))
        }
        ShareGroupRecord::Topics(topics) => (STATE_PARTITION_METADATA_RECORD_TYPE, topics.as_ref().map(topics_text)),
        ShareGroupRecord::Members { .. } => panic!("{record:?}"),
    };
    let value = data.map_or("null".to_owned(), |data| format!(r#"{{"version":0,"data":{{{data}}}}}"#));
    format!(r#"{{"key":{{"type":{record_type},"data":{{"groupId":"{group}"}}}},"value":{value}}}"#)
}

fn topics_text(topics: &ShareStatePartitionMetadata) -> String {
    let name = |id, name: &str| format!(r#""topicId":"{}","topicName":"{name}""#, encode_topic_id(id));
    let shared = |topics: &[TopicWithShareState]| {
        let text = |topic: &TopicWithShareState| {
            let partitions = topic.partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            format!(r#"{{{},"partitions":[{partitions}]}}"#, name(topic.topic_id, &topic.name))
        };
        topics.iter().map(text).collect::<Vec<_>>().join(",")
    };
    let deleting: Vec<_> = topics.deleting.iter().map(|(id, topic)| format!("{{{}}}", name(*id, topic))).collect();
    format!(
        r#""initializingTopics":[{}],"initializedTopics":[{}],"deletingTopics":[{}]"#,
        shared(&topics.initializing),
        shared(&topics.initialized),
        deleting.join(",")
    )
}

#[test]
fn kafka_share_group_records_decode_and_encode_identically() {
    let mut counts = [0, 0];
    for line in RECORDS.lines().skip(1) {
        let [version, key, value, expected] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (key, value) = (hex(key), (value != "-").then(|| hex(value)));
        if i16::from_be_bytes([key[0], key[1]]) < GROUP_EPOCH_RECORD_TYPE {
            continue; // a record of `__share_group_state`
        }
        let read = CoordinatorRecord::decode(&key, value.as_deref()).unwrap();
        let CoordinatorRecord::ShareGroup { group, record } = &read else { panic!("{read:?}") };
        assert_eq!(text(group, record), expected);
        let is_current_version = version == "now"; // later versions may have more fields
        if is_current_version {
            let (mut written_key, mut written) = (Vec::new(), Vec::new());
            let has_value = read.encode(&mut written_key, &mut written).unwrap();
            assert_eq!((written_key, has_value.then_some(written)), (key, value), "{expected}");
        }
        counts[usize::from(is_current_version)] += 1;
    }
    assert_eq!(counts, [10, 30]);
}

fn hex(digits: &str) -> Vec<u8> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// Kafka cannot load a partition in which a share group was deleted without tombstones for its membership records.
#[test]
fn membership_records_are_written_only_as_tombstones() {
    let member_id = Some("m".to_owned());
    for (record_type, member_id, key) in [
        (10, member_id.clone(), "00 0a 00 01 67 00 01 6d"),
        (12, None, "00 0c 00 01 67"),
        (13, member_id.clone(), "00 0d 00 01 67 00 01 6d"),
        (14, member_id, "00 0e 00 01 67 00 01 6d"),
    ] {
        let of = |has_value| {
            let record = ShareGroupRecord::Members { record_type, member_id: member_id.clone(), has_value };
            CoordinatorRecord::ShareGroup { group: "g".to_owned(), record }
        };
        assert_eq!(CoordinatorRecord::decode(&bytes(key), Some(&[0xff; 5])), Ok(of(true)));
        assert_eq!(CoordinatorRecord::decode(&bytes(key), None), Ok(of(false)));
        let (mut written_key, mut written) = (Vec::new(), Vec::new());
        assert_eq!(of(true).encode(&mut written_key, &mut written), Err(RecordEncodeError::Skipped { record_type }));
        assert_eq!(of(false).encode(&mut written_key, &mut written), Ok(false));
        assert_eq!((written_key, written), (bytes(key), Vec::new()));
    }
}
