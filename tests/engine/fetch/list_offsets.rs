//! `Partition::list_offset`, compared with a linear scan of all records.

use proptest::collection::vec;
use proptest::prelude::*;
use thalweg::{
    NO_TIMESTAMP, Offset, OffsetSpec, Partition, ProducerConfig, ProducerRecord, Timestamp, TimestampOffset,
    TopicConfig,
};

use crate::search_size::search_size;
use crate::support::{SimulatedBroker, TestDir, no_fsync, tp};

const START: Timestamp = 1_700_000_000_000;

/// A model of the log: its start offset and the timestamp of every record.
struct LogModel {
    log_start: Offset,
    timestamps: Vec<Timestamp>,
}

impl LogModel {
    fn records(&self) -> impl Iterator<Item = TimestampOffset> + '_ {
        let records = self
            .timestamps
            .iter()
            .zip(0..)
            .map(|(timestamp, offset)| TimestampOffset { timestamp: *timestamp, offset });
        records.skip(self.log_start as usize)
    }

    fn first_from(&self, timestamp: Timestamp) -> Option<TimestampOffset> {
        self.records().find(|record| record.timestamp >= timestamp)
    }

    fn newest(&self) -> Option<TimestampOffset> {
        let largest = self.records().map(|record| record.timestamp).max()?;
        self.first_from(largest)
    }

    fn check(&self, partition: &Partition) {
        let end = self.timestamps.len() as Offset;
        let at_offset = |offset| Some(TimestampOffset { timestamp: NO_TIMESTAMP, offset });
        let cases = [
            (OffsetSpec::Earliest, at_offset(self.log_start)),
            (OffsetSpec::EarliestLocal, at_offset(self.log_start)),
            (OffsetSpec::Latest, at_offset(end)),
            (OffsetSpec::LatestTiered, None),
            (OffsetSpec::EarliestPendingUpload, None),
            (OffsetSpec::MaxTimestamp, self.newest()),
        ];
        for (spec, expected) in cases {
            assert_eq!(partition.list_offset(spec).unwrap(), expected, "{spec:?}");
        }
        for timestamp in self.timestamps.iter().flat_map(|timestamp| [timestamp - 1, *timestamp, timestamp + 1]) {
            let found = partition.list_offset(OffsetSpec::Timestamp(timestamp)).unwrap();
            assert_eq!(found, self.first_from(timestamp), "{timestamp}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: search_size(8, 24), ..ProptestConfig::default() })]

    #[test]
    fn list_offset_returns_same_offsets_as_linear_scan_of_timestamps(
        steps in vec((0..40i64, 1..4usize), 1..60),
        batch_size in prop_oneof![Just(0), Just(400)],
        interval in prop_oneof![Just(0u64), Just(200), Just(4096)],
        delete in 0..100usize,
    ) {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(700).index_interval_bytes(interval).retention(None));
        let producer = broker.producer(ProducerConfig::new().batch_size(batch_size)).unwrap();
        let mut model = LogModel { log_start: 0, timestamps: Vec::new() };
        for (number, (time, count)) in steps.into_iter().enumerate() {
            for _ in 0..count {
                // Timestamps rise overall, but are locally out of order and sometimes equal.
                let timestamp = START + number as i64 * 5 + time;
                producer.send(ProducerRecord::new("t", &[7; 30]).timestamp(timestamp)).unwrap().detach();
                model.timestamps.push(timestamp);
            }
        }
        producer.close().unwrap();
        let partition = broker.partition(&tp(0)).unwrap();
        model.check(&partition);
        model.log_start = partition.delete_records((delete * model.timestamps.len() / 100) as Offset).unwrap();
        model.check(&partition);
        drop(partition);
        broker.close().unwrap();
        model.check(&store.open().partition(&tp(0)).unwrap());
    }
}

#[test]
fn timestamp_lookup_in_empty_log_returns_none() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    LogModel { log_start: 0, timestamps: Vec::new() }.check(&partition);
    assert_eq!(partition.list_offset(OffsetSpec::Timestamp(0)).unwrap(), None);
}

#[test]
fn timestamp_lookup_continues_in_later_segment_when_matching_records_are_deleted() {
    let store = TestDir::new();
    let broker = store.open_with_topic(
        1,
        no_fsync().internal_segment_bytes(1 << 20).segment_age(std::time::Duration::from_millis(50)),
    );
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    // There are two segments. The first stays, but its record with the largest timestamp is deleted.
    for timestamp in [START + 40, START, START + 100, START + 45] {
        producer.send(ProducerRecord::new("t", "v").timestamp(timestamp)).unwrap().wait().unwrap();
    }
    let partition = broker.partition(&tp(0)).unwrap();
    partition.delete_records(1).unwrap();
    assert_eq!(partition.log_start().unwrap(), 1);
    let found = partition.list_offset(OffsetSpec::Timestamp(START + 30)).unwrap();
    assert_eq!(found, Some(TimestampOffset { timestamp: START + 100, offset: 2 }));
}

/// Sends one batch with a record for each timestamp to `t-0`.
fn send_at(broker: &thalweg::Broker, timestamps: &[Timestamp]) {
    let config = ProducerConfig::new().linger(std::time::Duration::from_secs(3600));
    let producer = broker.producer(config).unwrap();
    for timestamp in timestamps {
        producer.send(ProducerRecord::new("t", "value").partition(0).timestamp(*timestamp)).unwrap().detach();
    }
    producer.close().unwrap();
}

fn found(partition: &Partition, spec: OffsetSpec) -> Option<(Timestamp, Offset)> {
    partition.list_offset(spec).unwrap().map(|found| (found.timestamp, found.offset))
}

/// The result is that record's offset, not the last offset of its batch (KAFKA-16310).
#[test]
fn max_timestamp_returns_first_record_with_largest_timestamp() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), None);
    send_at(&broker, &[START, START + 7, START + 9, START + 9, START + 3]);
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 9, 2)));
    send_at(&broker, &[START + 9, START + 1]);
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 9, 2)), "the earlier batch wins a tie");
    send_at(&broker, &[START + 1, START + 10]);
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 10, 8)));
    // Only records at or above the log start count.
    partition.delete_records(3).unwrap();
    send_at(&broker, &[START + 10]);
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 10, 8)));
    partition.delete_records(9).unwrap();
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 10, 9)));
    partition.delete_records(10).unwrap();
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), None);
}

/// The result carries that record's own timestamp, even if later records have earlier ones.
#[test]
fn timestamp_lookup_handles_out_of_order_timestamps() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_at(&broker, &[START + 50, START + 10, START + 30]);
    send_at(&broker, &[START + 20, START + 60, START]);
    let partition = broker.partition(&tp(0)).unwrap();
    for (time, expected) in [
        (Timestamp::MIN, Some((START + 50, 0))),
        (-1, Some((START + 50, 0))),
        (0, Some((START + 50, 0))),
        (START + 30, Some((START + 50, 0))),
        (START + 51, Some((START + 60, 4))),
        (START + 60, Some((START + 60, 4))),
        (START + 61, None),
        (Timestamp::MAX, None),
    ] {
        assert_eq!(found(&partition, OffsetSpec::Timestamp(time)), expected, "{time}");
    }
    partition.delete_records(1).unwrap();
    assert_eq!(found(&partition, OffsetSpec::Timestamp(START)), Some((START + 10, 1)));
    assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 31)), Some((START + 60, 4)));
}

/// The deleted record shares a batch and a segment with records that remain.
#[test]
fn timestamp_lookup_ignores_records_below_log_start() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_at(&broker, &[START + 90, START + 20, START + 10]);
    send_at(&broker, &[START + 30]);
    let partition = broker.partition(&tp(0)).unwrap();
    partition.delete_records(1).unwrap();
    assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 31)), None);
    assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 15)), Some((START + 20, 1)));
    assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 30, 3)));
    assert_eq!(found(&partition, OffsetSpec::Earliest), Some((NO_TIMESTAMP, 1)));
    assert_eq!(found(&partition, OffsetSpec::EarliestLocal), Some((NO_TIMESTAMP, 1)));
}

/// A match at or above the high watermark gives `None`, not the high watermark. This log has no open transaction, so
/// both isolation levels have the same bound.
#[test]
fn timestamp_lookup_ignores_records_above_high_watermark() {
    for segment_bytes in [1 << 20, 300] {
        let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().internal_segment_bytes(segment_bytes));
        let producer = simulated.broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
        let send = |time: Timestamp| {
            producer.send(ProducerRecord::new("t", &[7; 200]).partition(0).timestamp(START + time)).unwrap().detach();
        };
        send(5);
        send(7);
        simulated.sync_all();
        send(6);
        send(9);
        let partition = simulated.broker.partition(&tp(0)).unwrap();
        assert_eq!((partition.high_watermark().unwrap(), partition.log_end().unwrap()), (2, 4));
        assert_eq!(found(&partition, OffsetSpec::Latest), Some((NO_TIMESTAMP, 2)));
        assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), None);
        assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 8)), None);
        assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 6)), Some((START + 7, 1)));
        simulated.sync_all();
        assert_eq!(found(&partition, OffsetSpec::Latest), Some((NO_TIMESTAMP, 4)));
        assert_eq!(found(&partition, OffsetSpec::MaxTimestamp), Some((START + 9, 3)));
        assert_eq!(found(&partition, OffsetSpec::Timestamp(START + 8)), Some((START + 9, 3)));
    }
}

#[test]
fn tiered_storage_offset_specs_return_none() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let partition = broker.partition(&tp(0)).unwrap();
    for _ in 0..2 {
        assert_eq!(found(&partition, OffsetSpec::LatestTiered), None);
        assert_eq!(found(&partition, OffsetSpec::EarliestPendingUpload), None);
        send_at(&broker, &[START]);
    }
}
