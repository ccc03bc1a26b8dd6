//! Deleted segments that reappear after a power cut.

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, Durability, Finding, ProducerConfig, ProducerRecord, RepairOptions, Severity, TopicConfig,
    TopicPartition, repair, verify,
};

use super::journal::{try_send, values};
use super::scenario::{CrashedDirectory, Scenario};
use crate::search_size::search_size;

/// After `delete_records` and a power cut, `verify` must find no gap, and a truncating repair must remove no record.
/// Without the directory sync, some segments reappear with gaps between them, and the next open removes them.
#[test]
fn reappearing_deleted_segments_are_not_treated_as_corruption() {
    assert_eq!(first_failure(None), (None, 0));
    let (failure, reappeared) = first_failure(Some(SyncPoint::RemovedSegment));
    assert_eq!(failure, None);
    assert!(reappeared > 0, "omitting the directory sync should make segments reappear");
}

#[test]
fn recovery_that_removes_the_emptied_segment_of_the_checkpoint_can_be_interrupted() {
    let (before, after) = (Scenario::begin(None), Scenario::begin(None));
    let broker = before.open();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os).internal_segment_bytes(300)).unwrap();
    for number in 0..3 {
        try_send(&broker, "t", 0, &"x".repeat(200)).unwrap();
        if number == 1 {
            Background::of(&broker).flush();
        }
    }
    let cut = Cut { at: before.now(), survival: Survival::Entries, seed: 0 };
    before.disk.cut(&cut).write(&before.data, &after.data).unwrap();
    let _recovered = after.open();
    assert!(!after.data.join("t-0/00000000000000000001.log").exists());
    let check = |crashed: &CrashedDirectory| crashed.open().map(|broker| assert_eq!(values(&broker, "t", 0).len(), 1));
    after.check_every_cut(0, check).unwrap();
}

/// Checks power cuts with the sync `skipped_sync` disabled. Returns the first failure, if any, and the number of
/// segments that reappeared.
fn first_failure(skipped_sync: Option<SyncPoint>) -> (Option<String>, usize) {
    const COUNT: i64 = 40;
    const START: i64 = 30;
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let disk = SimulatedDisk::new();
    if let Some(point) = skipped_sync {
        disk.switch_off(point);
    }
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(300)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for _ in 0..COUNT {
        producer.send(ProducerRecord::new("t", &[7; 30])).unwrap().wait().unwrap();
    }
    let name = TopicPartition::new("t", 0);
    assert_eq!(broker.partition(&name).unwrap().delete_records(START).unwrap(), START);
    let mut reappeared = 0;
    for seed in 0..search_size(4, 20) {
        let after = dir.path().join(seed.to_string());
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Some, seed }).write(&data, &after).unwrap();
        let found = verify(&after).unwrap();
        // Only check for gaps in the log. Index files are never synced, so findings about them are expected.
        let is_hole =
            |found: &&Finding| found.severity == Severity::Error && found.what.contains("the next one starts");
        let errors: Vec<_> = found.findings.iter().filter(is_hole).collect();
        reappeared += found.findings.iter().filter(|found| found.what.contains("below the log start")).count();
        let repaired = repair(&after, &RepairOptions::new().cut_damage(true)).unwrap();
        // The records of the simulated clock are so old that a close can expire them.
        let broker = Broker::open(&after).unwrap();
        let ends = broker.partition(&name).map(|log| (log.log_start().unwrap(), log.log_end().unwrap())).unwrap();
        drop(broker);
        let is_left = verify(&after).unwrap().findings.iter().any(|found| found.what.contains("below the log start"));
        if ends != (START, COUNT) || !errors.is_empty() || is_left {
            return (Some(format!("seed {seed}: {ends:?}, {errors:?}\n{repaired}")), reappeared);
        }
    }
    (None, reappeared)
}
