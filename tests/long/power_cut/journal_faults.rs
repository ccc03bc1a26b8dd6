//! The journal together with deletions, compaction, failing disks, damage and the offline tools.

use std::fs;
use std::path::PathBuf;

use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, ProducerConfig, ProducerRecord, ReadOnlyBroker, RepairOptions,
    Severity, TopicConfig, TopicPartition,
};

use super::journal::{JOURNAL, cut_power, open_with_journal, small_journal, try_send, values};
use super::scenario::{FIRST_SEGMENT, Scenario};

/// Opens a broker with a journal and the topic `t`, which has two partitions.
fn begin(config: TopicConfig) -> (Scenario, Broker) {
    let scenario = Scenario::begin(None);
    let broker = open_with_journal(&scenario, small_journal());
    broker.create_topic("t", 2, config).unwrap();
    (scenario, broker)
}

/// Returns a directory after a power cut, in which only the journal has the records "one", "two" and "six" of `t-0`.
fn crashed() -> Scenario {
    let (scenario, broker) = begin(TopicConfig::new());
    for value in ["one", "two", "six"] {
        try_send(&broker, "t", 0, value).unwrap();
    }
    let scenario = cut_power(scenario, broker, None);
    assert!(fs::read(segment(&scenario)).unwrap_or_default().is_empty());
    scenario
}

fn segment(scenario: &Scenario) -> PathBuf {
    scenario.data.join("t-0").join(FIRST_SEGMENT)
}

fn corrupt_journaled_value(scenario: &Scenario, value: &str) {
    let path = scenario.data.join(JOURNAL).join("0");
    let mut bytes = fs::read(&path).unwrap();
    let position = bytes.windows(value.len()).position(|window| window == value.as_bytes()).unwrap();
    bytes[position] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn journal_damage(broker: &Broker) -> Option<&thalweg::admin::DamagedFile> {
    broker.recovery().damaged_files.iter().find(|damaged| damaged.what.contains("journal"))
}

#[test]
fn records_of_many_partitions_share_one_sync() {
    let scenario = Scenario::begin(None);
    let broker = scenario.open();
    broker.create_topic("t", 40, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send_to_all = || {
        (0..40).for_each(|number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().detach());
        producer.flush().unwrap();
    };
    send_to_all();
    let before = scenario.now();
    send_to_all();
    let syncs: Vec<_> = scenario.disk.history()[before..].iter().filter_map(|operation| operation.point).collect();
    assert_eq!(syncs, [SyncPoint::Journal]);
    let after = cut_power(scenario, broker, None);
    let broker = after.open();
    assert!((0..40).all(|number| values(&broker, "t", number) == ["v", "v"]));
}

#[test]
fn single_partition_is_synced_directly() {
    let (scenario, broker) = begin(TopicConfig::new());
    for _ in 0..200 {
        try_send(&broker, "t", 0, "v").unwrap();
        Background::of(&broker).flush();
    }
    assert!((50..100).contains(&scenario.disk.count(SyncPoint::Commit)));
}

#[test]
fn journal_is_not_created_if_disabled() {
    let scenario = Scenario::begin(None);
    let broker = scenario.disk.open_broker(&scenario.data, BrokerConfig::new().journal_max_bytes(0)).unwrap();
    Background::of(&broker).start_journal();
    assert!(!scenario.data.join(JOURNAL).exists());
}

#[test]
fn journaled_record_makes_earlier_unsynced_records_durable() {
    let (scenario, broker) = begin(TopicConfig::new().durability(Durability::Os));
    try_send(&broker, "t", 0, "unsynced").unwrap();
    let record = ProducerRecord::new("t", "synced").partition(0).durability(Durability::Fsync);
    broker.producer(ProducerConfig::new()).unwrap().send(record).unwrap().wait().unwrap();
    assert_eq!(scenario.disk.count(SyncPoint::Commit), 0);
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["unsynced", "synced"]);
}

#[test]
fn replay_does_not_fill_a_recreated_topic() {
    let (scenario, broker) = begin(TopicConfig::new());
    (0..2).for_each(|number| try_send(&broker, "t", number, "old").unwrap());
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let after = cut_power(scenario, broker, None);
    let broker = after.open();
    assert!(values(&broker, "t", 0).is_empty() && journal_damage(&broker).is_none(), "{}", broker.recovery());
}

#[test]
fn replay_restores_neither_deleted_nor_compacted_records() {
    let (scenario, broker) = begin(TopicConfig::new().internal_segment_bytes(256));
    broker
        .create_topic("c", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(256))
        .unwrap();
    for number in 0..8 {
        try_send(&broker, "t", 0, &number.to_string()).unwrap();
        try_send(&broker, "c", 0, &number.to_string()).unwrap();
    }
    broker.partition(&TopicPartition::new("t", 0)).unwrap().delete_records(7).unwrap();
    broker.compact_now().unwrap();
    let compacted = values(&broker, "c", 0);
    assert!(compacted.len() < 4);
    let after = cut_power(scenario, broker, None);
    let broker = after.open();
    assert_eq!((values(&broker, "t", 0), values(&broker, "c", 0)), (vec!["7".to_owned()], compacted));
    assert!(!segment(&after).exists() && journal_damage(&broker).is_none(), "{}", broker.recovery());
}

#[test]
fn deleting_records_in_the_active_segment_keeps_later_journaled_records() {
    let (scenario, broker) = begin(TopicConfig::new());
    (0..4).for_each(|number| try_send(&broker, "t", 0, &number.to_string()).unwrap());
    broker.partition(&TopicPartition::new("t", 0)).unwrap().delete_records(2).unwrap();
    try_send(&broker, "t", 0, "4").unwrap();
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["2", "3", "4"]);
}

/// Defends D10.
#[test]
fn failed_journal_sync_fails_its_partition_and_keeps_earlier_records() {
    let (scenario, broker) = begin(TopicConfig::new());
    try_send(&broker, "t", 0, "first").unwrap();
    scenario.disk.fail(Fault::of(OperationKind::Sync));
    try_send(&broker, "t", 0, "second").unwrap_err();
    try_send(&broker, "t", 0, "third").unwrap_err();
    try_send(&broker, "t", 1, "other").unwrap();
    (0..12).for_each(|_| Background::of(&broker).tick());
    broker.shutdown().unwrap_err();
    let after = cut_power(scenario, broker, None);
    let broker = after.open();
    assert_eq!((&*values(&broker, "t", 0)[0], &*values(&broker, "t", 1)[0]), ("first", "other"));
}

#[test]
fn failed_journal_write_falls_back_to_a_direct_sync() {
    let (scenario, broker) = begin(TopicConfig::new());
    (0..2).for_each(|_| try_send(&broker, "t", 0, "journaled").unwrap());
    scenario.disk.fail(Fault::of(OperationKind::Write).after(1).errno(28)); // the first write is the append
    try_send(&broker, "t", 0, "direct").unwrap();
    assert_eq!(scenario.disk.count(SyncPoint::Commit), 1);
    Background::of(&broker).flush();
    assert!(!scenario.data.join(JOURNAL).exists());
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["journaled", "journaled", "direct"]);
}

/// Defends D1.
#[test]
fn failed_background_sync_keeps_the_journal_until_it_is_replayed() {
    let (scenario, broker) = begin(TopicConfig::new());
    try_send(&broker, "t", 0, "acknowledged").unwrap();
    scenario.disk.fail_writeback(segment(&scenario)).unwrap();
    (0..25).for_each(|_| Background::of(&broker).tick());
    try_send(&broker, "t", 0, "rejected").unwrap_err();
    broker.close().unwrap_err();
    assert!(scenario.data.join(JOURNAL).exists());
    let broker = scenario.open(); // the page cache still shows the record that the device lacks
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["acknowledged"]);
}

/// Each frame tells a replay which earlier frames it can skip.
#[test]
fn commit_after_a_failed_retirement_keeps_the_frames_of_the_failed_partition() {
    let (scenario, broker) = begin(TopicConfig::new());
    try_send(&broker, "t", 0, "acknowledged").unwrap();
    scenario.disk.fail_writeback(segment(&scenario)).unwrap();
    for _ in 0..200 {
        try_send(&broker, "t", 1, &"other".repeat(200)).unwrap();
        Background::of(&broker).tick();
    }
    try_send(&broker, "t", 0, "rejected").unwrap_err();
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["acknowledged"]);
}

#[test]
fn full_disk_removes_the_journal() {
    let (scenario, broker) = begin(TopicConfig::new());
    try_send(&broker, "t", 0, "first").unwrap();
    scenario.disk.fail(Fault::of(OperationKind::Write).errno(28).for_ever());
    try_send(&broker, "t", 1, "rejected").unwrap_err();
    Background::of(&broker).flush();
    assert!(!scenario.data.join(JOURNAL).exists());
    scenario.disk.heal();
    try_send(&broker, "t", 0, "second").unwrap();
    let after = cut_power(scenario, broker, None);
    assert_eq!(values(&after.open(), "t", 0), ["first", "second"]);
}

#[test]
fn journal_counts_toward_the_store_limit() {
    let records_that_fit = |journal_max_bytes| {
        let scenario = Scenario::begin(None);
        let config = BrokerConfig::new().store_max_bytes(Some(1 << 20)).journal_max_bytes(journal_max_bytes);
        let broker = scenario.disk.open_broker(&scenario.data, config).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        Background::of(&broker).start_journal();
        try_send(&broker, "t", 0, &"v".repeat(1_038_000)).unwrap();
        (0..).take_while(|_| try_send(&broker, "t", 0, &"v".repeat(950)).is_ok()).count()
    };
    assert_eq!(records_that_fit(0) - records_that_fit(64 << 20), 4, "the journal's first file has 4 KiB");
}

#[test]
fn corrupt_last_frame_within_one_sector_is_reported() {
    let scenario = crashed();
    corrupt_journaled_value(&scenario, "six");
    let broker = scenario.open();
    assert_eq!(values(&broker, "t", 0), ["one", "two"]);
    assert!(journal_damage(&broker).is_some());
}

/// Defends D6.
#[test]
fn corrupt_earlier_frame_is_reported_and_quarantined() {
    let scenario = crashed();
    corrupt_journaled_value(&scenario, "two");
    assert_eq!(thalweg::verify(&scenario.data).unwrap().worst(), Some(Severity::Error));
    let broker = scenario.open();
    assert_eq!(values(&broker, "t", 0), ["one"]);
    assert!(fs::read_to_string(scenario.data.join("t-0/leader-epoch-checkpoint")).unwrap().ends_with("1 1\n"));
    let damage = journal_damage(&broker).unwrap();
    assert!(damage.what.contains("t-0 from offset 1") && damage.file.join("0").exists(), "{damage}");
}

#[test]
fn replay_does_not_overwrite_records_of_a_release_without_the_journal() {
    let scenario = crashed();
    let hidden = scenario.data.with_file_name("hidden");
    fs::rename(scenario.data.join(JOURNAL), &hidden).unwrap();
    let broker = Broker::open(&scenario.data).unwrap();
    try_send(&broker, "t", 0, "another").unwrap();
    broker.close().unwrap();
    fs::rename(hidden, scenario.data.join(JOURNAL)).unwrap();
    let broker = Broker::open(&scenario.data).unwrap();
    assert_eq!(values(&broker, "t", 0), ["another"]);
    assert!(journal_damage(&broker).is_some());
}

#[test]
fn replay_does_not_change_a_hard_linked_copy() {
    let scenario = crashed();
    let link = scenario.data.with_file_name("link");
    fs::write(segment(&scenario), []).unwrap();
    fs::hard_link(segment(&scenario), &link).unwrap();
    assert_eq!(values(&Broker::open(&scenario.data).unwrap(), "t", 0).len(), 3);
    assert!(fs::read(link).unwrap().is_empty());
}

#[test]
fn journal_of_a_newer_format_prevents_opening() {
    let scenario = crashed();
    let entries = fs::read_dir(scenario.data.join(JOURNAL)).unwrap().map(|entry| entry.unwrap().path());
    let marker = entries.max().unwrap();
    fs::rename(&marker, marker.to_str().unwrap().replace("version-2", "version-3")).unwrap();
    assert!(Broker::open(&scenario.data).unwrap_err().to_string().contains("cannot replay"));
}

#[test]
fn read_only_broker_refuses_incomplete_partition_until_repair_has_replayed() {
    let scenario = crashed();
    let reader = ReadOnlyBroker::open(&scenario.data).unwrap();
    let end = |number| reader.partition(&TopicPartition::new("t", number))?.high_watermark();
    assert!(end(0).unwrap_err().to_string().contains("offset 0 to 2 are only in the journal"));
    assert_eq!(end(1).unwrap(), 0);
    let found = thalweg::verify(&scenario.data).unwrap();
    assert!(found.worst() == Some(Severity::Warning) && found.to_string().contains("not been replayed"), "{found}");
    thalweg::repair(&scenario.data, &RepairOptions::new().dry_run(true)).unwrap();
    end(0).unwrap_err();
    let options = RepairOptions::new().truncate_to(TopicPartition::new("t", 0), 2);
    thalweg::repair(&scenario.data, &options).unwrap();
    assert_eq!(end(0).unwrap(), 2);
    assert_eq!(values(&Broker::open(&scenario.data).unwrap(), "t", 0), ["one", "two"]);
}

/// Defends D17.
#[test]
fn backup_holds_journaled_records_and_no_journal() {
    let (scenario, broker) = begin(TopicConfig::new());
    try_send(&broker, "t", 0, "journaled").unwrap();
    let backup = scenario.data.with_file_name("backup");
    broker.checkpoint(&backup).unwrap();
    assert!(!backup.join(JOURNAL).exists());
    assert_eq!(values(&Broker::open(backup).unwrap(), "t", 0), ["journaled"]);
}

#[test]
fn journal_with_a_wrong_marker_or_a_truncated_file_is_not_dropped_silently() {
    let marker = |scenario: &Scenario| scenario.data.join(JOURNAL).join("version-2.0000000000000000");
    let scenario = crashed();
    let own = fs::read_dir(scenario.data.join(JOURNAL)).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
    fs::write(marker(&scenario), []).unwrap();
    assert!(Broker::open(&scenario.data).unwrap_err().to_string().contains("several files"));
    fs::remove_file(own).unwrap();
    assert_eq!(thalweg::repair(&scenario.data, &RepairOptions::new().dry_run(true)).unwrap().left.len(), 1);
    assert!(journal_damage(&Broker::open(&scenario.data).unwrap()).is_some());
    assert_eq!(thalweg::verify(&scenario.data).unwrap().worst(), Some(Severity::Warning));

    let scenario = crashed();
    fs::File::options().write(true).open(scenario.data.join(JOURNAL).join("0")).unwrap().set_len(220).unwrap();
    assert!(scenario.open().recovery().failed[0].to_string().contains("file 0 has only 220 bytes"));
}
