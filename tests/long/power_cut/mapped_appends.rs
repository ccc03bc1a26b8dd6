//! Power cuts while small batches are appended through a memory map.

use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use super::journal::{Acknowledged, create_topic, open_with_journal, try_send};
use super::scenario::Scenario;

const RECORD_BYTES: usize = 3500;
const ENOSPC: i32 = 28;

/// The number of records after which the first partition has enough unsynced bytes for a map.
const WARM_UP: usize = 5;

/// Opens a broker whose segments hold 16 records, and sends those that precede the first map.
fn open_warm(skipped_sync: Option<SyncPoint>) -> (Scenario, Broker, Acknowledged) {
    let (mut scenario, mut acknowledged) = (Scenario::begin(skipped_sync), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new().internal_segment_bytes(60_000));
    scenario.disk.enable_write_maps();
    let broker = open_with_journal(&scenario, BrokerConfig::new().journal_max_bytes(1 << 20));
    (0..WARM_UP).for_each(|_| acknowledged.send(&scenario, &broker, 0, RECORD_BYTES));
    assert_eq!(mapped_batches(&scenario), 0);
    (scenario, broker, acknowledged)
}

fn mapped_batches(scenario: &Scenario) -> usize {
    scenario.disk.history().iter().filter(|operation| operation.kind == "store").count() / 2
}

/// A segment is mapped twice and rolls. The journal is removed while the next one is mapped, and direct syncs take over.
fn life_of_a_map(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let (scenario, broker, mut acknowledged) = open_warm(skipped_sync);
    let from = scenario.now();
    (0..18).for_each(|_| acknowledged.send(&scenario, &broker, 0, RECORD_BYTES));
    assert!(scenario.data.join("t-0/00000000000000000016.log").exists());
    assert_eq!(mapped_batches(&scenario), 12);
    let direct_syncs = [SyncPoint::Commit, SyncPoint::SealedSegment].map(|point| scenario.disk.count(point));
    assert_eq!(direct_syncs, [0, 0], "zeros at the end of the rolled segment would need a direct sync");

    (0..10).for_each(|_| Background::of(&broker).tick_journal());
    (0..2).for_each(|_| acknowledged.send(&scenario, &broker, 0, RECORD_BYTES));
    assert_eq!(mapped_batches(&scenario), 12, "a direct sync after a mapped append would write a whole folio");
    scenario.check_every_cut(from, |crashed| acknowledged.check(crashed, crashed.at))
}

#[test]
fn mapped_appends_survive_every_power_cut() {
    life_of_a_map(None).unwrap();
}

#[test]
fn negative_control_mapped_appends_need_the_syncs_of_the_journal_and_of_their_segment() {
    for point in [SyncPoint::Journal, SyncPoint::JournaledSegment] {
        life_of_a_map(Some(point)).expect_err(&format!("{point:?}"));
    }
}

#[test]
fn large_batch_that_rolls_a_mapped_segment_has_it_sealed() {
    let (scenario, broker, mut acknowledged) = open_warm(None);
    acknowledged.send(&scenario, &broker, 0, RECORD_BYTES);
    let from = scenario.now();
    acknowledged.send(&scenario, &broker, 0, 50_000);
    assert_eq!((mapped_batches(&scenario), scenario.disk.count(SyncPoint::SealedSegment)), (1, 1));
    scenario.check_every_cut(from, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}

#[test]
fn append_succeeds_if_there_is_no_space_for_a_map() {
    let (scenario, broker, mut acknowledged) = open_warm(None);
    let from = scenario.now();
    scenario.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(5000));
    (0..2).for_each(|_| acknowledged.send(&scenario, &broker, 0, RECORD_BYTES));
    assert_eq!(mapped_batches(&scenario), 0);
    scenario.check_every_cut(from, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}

/// The failed write truncates the file. The simulated disk panics at a store beyond the end of a file.
#[test]
fn map_is_not_used_after_a_failed_write() {
    let (scenario, broker, mut acknowledged) = open_warm(None);
    acknowledged.send(&scenario, &broker, 0, 100);
    let from = scenario.now();
    scenario.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(500).for_ever());
    try_send(&broker, "t", 0, &"x".repeat(2 * RECORD_BYTES)).unwrap_err();
    scenario.disk.heal();
    (0..2).for_each(|_| acknowledged.send(&scenario, &broker, 0, 100));
    assert_eq!(mapped_batches(&scenario), 1);
    scenario.check_every_cut(from, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}

/// Appends in mode `Os` through maps. The disk is full for a while, so that the next map and the write that replaces it both
/// fail. Two records ask for a sync.
fn life_of_an_unsynced_map(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    create_topic(&mut scenario, TopicConfig::new().durability(Durability::Os));
    scenario.disk.enable_write_maps();
    let broker = scenario.open();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let (from, mut stored, mut synced) = (scenario.now(), Vec::new(), Vec::new());
    for number in 0..50 {
        if number == 24 {
            scenario.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(100).for_ever());
        }
        let value = format!("{number:.<1501}");
        let durability = if number % 22 == 21 { Durability::Fsync } else { Durability::Os };
        match producer.send(ProducerRecord::new("t", &value).partition(0).durability(durability)).unwrap().wait() {
            Ok(_) => stored.push(value),
            Err(_) => scenario.disk.heal(),
        }
        if durability == Durability::Fsync {
            synced.push((scenario.now(), stored.len()));
        }
    }
    assert!(
        stored.len() == 49 && 20 < mapped_batches(&scenario),
        "{} stored, {} mapped",
        stored.len(),
        mapped_batches(&scenario)
    );
    scenario.check_every_cut(from, |crashed| {
        let (found, required) =
            (crashed.values()?, synced.iter().rfind(|(at, _)| *at <= crashed.at).map_or(0, |it| it.1));
        let is_intact = stored.starts_with(&found) && required <= found.len();
        is_intact.then_some(()).ok_or_else(|| format!("{} records, of {required} synced", found.len()))
    })
}

#[test]
fn unsynced_mapped_appends_survive_every_power_cut() {
    life_of_an_unsynced_map(None).unwrap();
}

#[test]
fn negative_control_unsynced_mapped_appends_need_their_sync() {
    let failure = life_of_an_unsynced_map(Some(SyncPoint::Commit)).unwrap_err();
    assert!(failure.ends_with("of 22 synced"), "{failure}");
}
