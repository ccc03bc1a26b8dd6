//! Tests against state records that Kafka wrote, and the output of Kafka's formatter for them.
//! `tests/kafka/ShareRecords.java` generated the fixture.

use super::*;

const RECORDS: &str = include_str!("../../../tests/fixtures/kafka-4.2.1-share-records.tsv");

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Formats a record like Kafka's `ShareGroupStateMessageFormatter`.
fn text(record: &StateRecord) -> String {
    let (key, record_type, value) = match record {
        StateRecord::Snapshot(key, None) => (key, SNAPSHOT_RECORD_TYPE, "null".to_owned()),
        StateRecord::Snapshot(key, Some(snapshot)) => {
            let Snapshot {
                snapshot_epoch, state_epoch, leader_epoch, created_at: created, written_at: written, ..
            } = snapshot;
            let times = format!(r#","createTimestamp":{created},"writeTimestamp":{written}"#);
            let epochs =
                format!(r#""snapshotEpoch":{snapshot_epoch},"stateEpoch":{state_epoch},"leaderEpoch":{leader_epoch}"#);
            (
                key,
                SNAPSHOT_RECORD_TYPE,
                value_text(&epochs, snapshot.start, snapshot.delivery_complete_count, &times, &snapshot.ranges),
            )
        }
        StateRecord::Update(key, update) => {
            let Update { snapshot_epoch, leader_epoch, .. } = update;
            let epochs = format!(r#""snapshotEpoch":{snapshot_epoch},"leaderEpoch":{leader_epoch}"#);
            (
                key,
                UPDATE_RECORD_TYPE,
                value_text(&epochs, update.start, update.delivery_complete_count, "", &update.ranges),
            )
        }
        StateRecord::Skipped => panic!("{record:?}"),
    };
    let StateKey { group, topic_id, partition } = key;
    let id = crate::topic::encode_topic_id(*topic_id);
    let key = format!(r#""groupId":"{group}","topicId":"{id}","partition":{partition}"#);
    format!(r#"{{"key":{{"type":{record_type},"data":{{{key}}}}},"value":{value}}}"#)
}

fn value_text(epochs: &str, start: Option<Offset>, done: Option<i32>, times: &str, ranges: &[StateRange]) -> String {
    let start = start.unwrap_or(-1);
    let done = done.map_or(String::new(), |done| format!(r#","deliveryCompleteCount":{done}"#));
    let range = |StateRange { first, last, state, delivery_count: count, .. }: &StateRange| {
        let state = *state as i8;
        format!(r#"{{"firstOffset":{first},"lastOffset":{last},"deliveryState":{state},"deliveryCount":{count}}}"#)
    };
    let ranges = ranges.iter().map(range).collect::<Vec<_>>().join(",");
    let data = format!(r#"{epochs},"startOffset":{start}{done}{times},"stateBatches":[{ranges}]"#);
    format!(r#"{{"version":0,"data":{{{data}}}}}"#)
}

fn encoded(record: &StateRecord) -> (Vec<u8>, Option<Vec<u8>>) {
    let (mut key, mut value) = (Vec::new(), Vec::new());
    match record {
        StateRecord::Snapshot(about, snapshot) => {
            about.encode(SNAPSHOT_RECORD_TYPE, &mut key).unwrap();
            let Some(snapshot) = snapshot else { return (key, None) };
            snapshot.encode(&mut value).unwrap();
        }
        StateRecord::Update(about, update) => {
            about.encode(UPDATE_RECORD_TYPE, &mut key).unwrap();
            update.encode(&mut value).unwrap();
        }
        StateRecord::Skipped => panic!("{record:?}"),
    }
    (key, Some(value))
}

#[test]
fn records_written_by_kafka_decode_and_reencode_identically() {
    let mut counts = [0, 0];
    for line in RECORDS.lines().skip(1) {
        let [version, key, value, expected] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (key, value) = (bytes(key), (value != "-").then(|| bytes(value)));
        if UPDATE_RECORD_TYPE < i16::from_be_bytes([key[0], key[1]]) {
            continue; // a record of `__consumer_offsets`
        }
        let record = StateRecord::decode(&key, value.as_deref()).unwrap();
        assert_eq!(text(&record), expected);
        let is_current_version = version == "now"; // later versions may have more fields
        if is_current_version {
            assert_eq!(encoded(&record), (key, value), "{expected}");
        }
        counts[usize::from(is_current_version)] += 1;
    }
    assert_eq!(counts, [10, 30]);
}
