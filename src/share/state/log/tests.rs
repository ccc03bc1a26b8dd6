use std::fs;

use uuid::Uuid;

use super::*;
use crate::broker::{Broker, ReadOnlyBroker};
use crate::share::state::record::RecordState;
use crate::types::TopicPartition;

#[test]
fn partly_written_update_does_not_advance_the_start_offset() {
    let range = |first, state| StateRange { first, last: first, state, delivery_count: 1, deliver_not_before: None };
    let done: Vec<_> = (1..100_000).step_by(2).map(|first| range(first, RecordState::Acknowledged)).collect();
    let mut stored = StoredState::default();
    stored.apply(&done, Some(0), 0);
    let others = (0..100_000).step_by(2).map(|first| range(first, RecordState::Archived)).collect();
    let mut last =
        Update { start: Some(100_000), ranges: others, delivery_complete_count: Some(0), ..Update::default() };
    let parts = split_off_excess(&mut last);
    assert!(
        parts.len() == 2
            && parts.iter().chain([&last]).all(|part| part.ranges.len() <= MAX_RANGES_PER_STATE_RECORD.get())
    );
    for part in parts {
        stored.apply(&part.ranges, part.start, 0);
    }
    assert!(done.iter().all(|range| stored.ranges.find(range.first) == Some((range.first, *range))));
    stored.apply(&last.ranges, last.start, 0);
    assert_eq!((stored.start, stored.ranges.offset_count()), (Some(100_000), 0));
    assert_eq!(split_off_excess(&mut Update::default()), []);
}

/// Uses so many ranges that the snapshot spans several records.
#[test]
fn partly_written_snapshot_never_loads_as_a_mixed_state() {
    const NAME: &str = "00000000000000000000.log";
    let ranges = |step| {
        let firsts = (0..60_000).step_by(step);
        let range = |first| StateRange {
            first,
            last: first,
            state: RecordState::Archived,
            delivery_count: 1,
            deliver_not_before: None,
        };
        firsts.map(range).collect::<Vec<_>>()
    };
    let dir = tempfile::tempdir().unwrap();
    let settings = BrokerConfig::new()
        .share_coordinator_state_topic_num_partitions(1)
        .share_coordinator_state_topic_segment_bytes(64 << 20);
    let broker = Broker::open_with(dir.path(), settings.clone()).unwrap();
    let log = StateLog::new(&broker.engine().topics, &broker.engine().coordinator, &settings);
    let key = StateKey { group: "g".to_owned(), topic_id: Uuid::from_u128(7), partition: 0 };
    let mut writer = StateWriter::new(key.clone(), log.partition(&key).unwrap(), SnapshotEpochsAndSizes::default());
    writer.append_snapshot(Update { ranges: ranges(3), ..Update::starting_at(0) }, false, 0).unwrap();
    writer.append_update(&mut Update { start: Some(6), ..Update::default() }, 0).unwrap();
    let old = writer.log.size().unwrap();
    writer.append_snapshot(Update { ranges: ranges(2), ..Update::starting_at(9) }, false, 0).unwrap();
    let new = writer.log.size().unwrap();

    // Copy the directory and truncate the log, as a crash during the snapshot would leave it.
    let name = TopicPartition::new(SHARE_STATE_TOPIC, 0);
    let content = fs::read(dir.path().join(name.to_string()).join(NAME)).unwrap();
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join(name.to_string())).unwrap();
    let files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap()).filter(|entry| entry.path().is_file());
    for file in files {
        fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let (mut first, mut last) = (0, 0);
    for cut in (0..=6).map(|step| old + (new - old) * step / 6).chain([old + 1, new - 1]) {
        fs::write(copy.path().join(name.to_string()).join(NAME), &content[..usize::try_from(cut).unwrap()]).unwrap();
        let reader = ReadOnlyBroker::open(copy.path()).unwrap();
        let (states, damage) = replay(&reader.partition(&name).unwrap()).unwrap();
        let state = states.get(&key).unwrap();
        let expected = if cut < new { (6, ranges(3)) } else { (9, ranges(2)) };
        assert!(damage.is_none());
        assert_eq!(state.start, Some(expected.0), "truncated at byte {cut}, between {old} and {new}");
        assert!(state.ranges().into_iter().eq(expected.1.into_iter().filter(|range| expected.0 <= range.first)));
        (first, last) = (first + usize::from(cut < new), last + usize::from(cut == new));
    }
    assert_eq!((first, last), (8, 1));
}

#[test]
fn large_snapshot_advances_by_time_or_by_changes_but_not_with_each_update() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let log = StateLog::new(&broker.engine().topics, &broker.engine().coordinator, &BrokerConfig::new());
    let key = StateKey { group: "g".to_owned(), topic_id: Uuid::from_u128(7), partition: 0 };
    let mut writer = StateWriter::new(key.clone(), log.partition(&key).unwrap(), SnapshotEpochsAndSizes::default());
    let range = |first| StateRange {
        first,
        last: first,
        state: RecordState::Available,
        delivery_count: 1,
        deliver_not_before: None,
    };
    let now = DeliveryTime { monotonic: 0, wall: 0 };
    let in_flight = InFlightRecords::load(0, &Vec::from_iter((0..20_000).step_by(2).map(range)), now, 0);
    let mut updates_until_next_part = |time| {
        writer.append_snapshot_step(writer.next_snapshot_step(&in_flight, now), 1000).unwrap();
        (1..).find(|_| writer.append_update(&mut Update::default(), time).is_ok() && writer.needs_snapshot())
    };
    assert_eq!([1001, 1002, 0].map(&mut updates_until_next_part), [Some(200), Some(1), Some(1)]);
}

/// Kafka would take the first parts of a snapshot for the whole state.
#[cfg(feature = "simulation")]
#[test]
fn close_completes_a_snapshot_that_a_crash_has_interrupted() {
    use crate::queue::{AcknowledgeType, AcknowledgementMode, ShareConsumerConfig};
    use crate::{ProducerConfig, ProducerRecord, TopicConfig};

    const COUNT: usize = 25_000;
    let (dir, disk) = (tempfile::tempdir().unwrap(), crate::simulation::SimulatedDisk::new());
    let settings = BrokerConfig::new().share_coordinator_state_topic_num_partitions(1);
    let broker = disk.open_broker(dir.path(), settings.clone()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let records = (0..COUNT).map(|_| ProducerRecord::new("t", "v"));
    broker.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
    let config = ShareConsumerConfig::new().group_id("g").share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let config = config.max_poll_records(1000).share_partition_max_record_locks(COUNT);
    let accept_half = |_| {
        let mut consumer = broker.share_consumer(config.clone()).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        for record in consumer.poll(std::time::Duration::ZERO).unwrap().iter().skip(1).step_by(2) {
            consumer.acknowledge(&record, AcknowledgeType::Accept).unwrap();
        }
        consumer.commit_sync().unwrap();
        consumer
    };
    drop(Vec::from_iter((0..COUNT / 1000).map(accept_half))); // the releases start a snapshot
    disk.kill_broker(broker);

    let is_incomplete = || {
        let reader = ReadOnlyBroker::open(dir.path()).unwrap();
        let (states, _) = replay(&reader.partition(&TopicPartition::new(SHARE_STATE_TOPIC, 0)).unwrap()).unwrap();
        states.values().next().unwrap().progress.has_incomplete_snapshot
    };
    assert!(is_incomplete());
    disk.open_broker(dir.path(), settings).unwrap().close().unwrap();
    assert!(!is_incomplete());
}
