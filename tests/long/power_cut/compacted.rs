//! Compaction scenarios. After any power cut, the latest value of every key must still be readable.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{Broker, CleanupPolicy, ProducerConfig, ProducerRecord, TopicConfig};

use super::scenario::{CrashedDirectory, Scenario, contents, read};

/// The latest value of each key. Every value starts with its key.
type LatestValues = BTreeMap<String, String>;

pub(crate) fn create_topic(broker: &Broker, segment_bytes: u64) {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(segment_bytes);
    broker.create_topic("t", 1, config.delete_retention(Duration::from_secs(1))).unwrap();
}

/// Sends each record in its own batch. The first character is the key, and a record with only a key is a tombstone.
pub(crate) fn send(broker: &Broker, records: &[&str]) {
    let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    for record in records {
        let key = &record[..1];
        let sent = if *record == key { ProducerRecord::tombstone("t", key) } else { ProducerRecord::new("t", record) };
        producer.send(sent.key(key)).unwrap().wait().unwrap();
    }
}

pub(crate) fn latest(broker: &Broker) -> Result<LatestValues, String> {
    let seen = read(broker)?;
    if !seen.is_sorted_by(|a, b| a.offset < b.offset) {
        return Err(format!("offsets are not increasing: {seen:?}"));
    }
    let with_value = seen.into_iter().filter(|seen| !seen.value.is_empty());
    Ok(with_value.map(|seen| (seen.value[..1].to_owned(), seen.value)).collect())
}

/// Checks that the latest values equal `expected`, both after recovery and after another compaction.
pub(crate) fn check_latest_values(crashed: &CrashedDirectory, expected: &LatestValues) -> Result<(), String> {
    let check = |broker: &Broker| {
        let found = latest(broker)?;
        if found == *expected { Ok(()) } else { Err(format!("unexpected latest values: {found:?}")) }
    };
    let broker = crashed.open()?;
    check(&broker)?;
    broker.compact_now().map_err(|error| error.to_string())?;
    check(&broker)
}

/// Like [`check_latest_values`], and requires files that Kafka can recover too. Our recovery copes with more, and would hide a missing sync.
fn check_ordered_replacement(crashed: &CrashedDirectory, expected: &LatestValues) -> Result<(), String> {
    let has = |part: &str| contents(&crashed.data.join("t-0")).iter().any(|(name, _)| name.contains(part));
    if has(".log.swap") && has(".log.cleaned") {
        return Err("Kafka would delete a committed .swap file, because a .cleaned file is beside it".to_owned());
    }
    check_latest_values(crashed, expected)?;
    if has(".corrupt") {
        Err("an old segment has outlived the .swap suffix of its replacement".to_owned())
    } else {
        Ok(())
    }
}

/// Merges three segments into one. All records of the second are superseded, and none of them may reappear.
pub(crate) fn merge_segments(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    create_topic(&broker, 300);
    send(&broker, &["a1", "a2", "a3", "b1", "a4", "a5", "a6", "c1", "a7"]);
    broker.compact_now().unwrap();
    send(&broker, &["c2", "a8", "b2", "c3", "b3", "a9", "d1", "e1", "e2"]);
    let (sent, expected) = (scenario.now(), latest(&broker)?);
    assert!(broker.compact_now().unwrap().records_removed > 0);
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(sent, |crashed| check_ordered_replacement(crashed, &expected))
}

/// Runs two compactions that each change only one segment, so that no checkpoint syncs the directory between them.
pub(crate) fn expire_tombstones_in_turn(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    create_topic(&broker, 500);
    let compact_later = || {
        scenario.disk.clock().advance(Duration::from_millis(600));
        broker.compact_now().unwrap().records_removed
    };
    for (tombstone, value) in [("a", "c1"), ("b", "d1")] {
        send(&broker, &[tombstone, value, "z1", "z2", "z3", "z4", "z5", "z6"]);
        compact_later();
    }
    broker.compact_now().unwrap(); // both tombstones are now in one segment
    let expected = latest(&broker)?;
    assert_eq!(compact_later(), 1, "the first tombstone should expire");
    let began = scenario.now();
    assert_eq!(compact_later(), 1, "the second tombstone should expire");
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(began, |crashed| check_ordered_replacement(crashed, &expected))
}

/// Fails a compaction partway through, which must be rolled back.
pub(crate) fn fail_compaction(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    create_topic(&broker, 300);
    send(&broker, &["a1", "a2", "a3", "b1", "a4"]);
    Background::of(&broker).flush();
    let (sent, expected) = (scenario.now(), latest(&broker)?);
    // The checkpoint's directory sync succeeds, and the one for the new segment's name fails.
    scenario.disk.fail(Fault::of(OperationKind::SyncDir).after(1));
    broker.compact_now().unwrap_err();
    scenario.disk.heal();
    broker.compact_now().unwrap();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(sent, |crashed| check_latest_values(crashed, &expected))
}
