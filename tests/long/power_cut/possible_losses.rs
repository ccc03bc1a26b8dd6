//! Files that are missing when a journal is replayed, and the record of the losses that recovery finds.

use std::fs;

use thalweg::admin::{clear_possible_losses, possible_losses};
use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, OnCorruption, ReadOnlyBroker, RepairOptions, Severity, TopicConfig, TopicPartition,
};

use super::journal::{JOURNAL, cut_power, open_with_journal, small_journal, try_send, values};
use super::scenario::{FIRST_SEGMENT, Scenario, name};

/// Returns a directory after a power cut. `t-0` has the record "synced", and only the journal has the records `journaled`. The
/// topic `idle` has not used the journal.
fn crashed(config: BrokerConfig, journaled: &[&str], skipped_sync: Option<SyncPoint>) -> Scenario {
    let scenario = Scenario::begin(None);
    let broker = scenario.disk.open_broker(&scenario.data, config).unwrap();
    for topic in ["t", "idle"] {
        broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
        try_send(&broker, topic, 0, "synced").unwrap();
    }
    Background::of(&broker).start_journal();
    for value in journaled {
        try_send(&broker, "t", 0, value).unwrap();
        Background::of(&broker).flush();
    }
    cut_power(scenario, broker, skipped_sync)
}

/// Inverts the byte that lies `distance` bytes after the start of the last `text` in `file`.
fn corrupt(scenario: &Scenario, file: &str, text: &str, distance: usize) {
    let mut bytes = fs::read(scenario.data.join(file)).unwrap();
    let position = bytes.windows(text.len()).rposition(|window| window == text.as_bytes()).unwrap();
    bytes[position + distance] ^= 0xff;
    fs::write(scenario.data.join(file), bytes).unwrap();
}

fn is_closed(broker: &Broker) -> bool {
    broker.partition(&name()).unwrap().log_end().is_err()
}

/// No power cut during the open that finds a loss keeps the next open from reporting it.
pub(crate) fn loss_is_recorded(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = crashed(small_journal(), &["one", "two"], skipped_sync);
    corrupt(&scenario, "thalweg.journal/0", "one", 0);
    let _broker = scenario.open();
    scenario.check_every_cut(0, |crashed| {
        let broker = crashed.disk.open_broker(&crashed.data, BrokerConfig::new()).unwrap();
        let is_reported = broker.recovery().possible_losses.iter().any(|loss| loss.what.contains("t-0 from offset 1"));
        if is_reported { Ok(()) } else { Err(broker.recovery().to_string()) }
    })
}

/// Defends D36.
#[test]
fn possible_loss_is_reported_everywhere_until_it_is_cleared() {
    let scenario = crashed(small_journal(), &["one", "two"], None);
    corrupt(&scenario, "thalweg.journal/0", "two", 0);
    let reader = ReadOnlyBroker::open(&scenario.data).unwrap();
    assert!(reader.partition(&name()).unwrap_err().to_string().contains("the journal is damaged"));
    reader.partition(&TopicPartition::new("idle", 0)).unwrap();
    scenario.open().close().unwrap();
    let found = thalweg::verify(&scenario.data).unwrap();
    assert!(found.worst() >= Some(Severity::Warning) && found.to_string().contains("possible loss"), "{found}");

    let broker = Broker::open(&scenario.data).unwrap();
    let losses = broker.recovery().possible_losses.clone();
    assert!(!broker.recovery().is_whole() && losses.len() == 1, "{}", broker.recovery());
    assert_eq!(reader.possible_losses(), losses);
    let backup = scenario.data.with_file_name("backup");
    broker.checkpoint(&backup).unwrap();

    let broker = thalweg::Connection::from(broker);
    assert!(broker.metrics().unwrap().contains("\nthalweg_possible_losses 1\n"));
    assert_eq!(clear_possible_losses(&scenario.data).unwrap(), losses);
    assert!(reader.possible_losses().is_empty() && broker.metrics().unwrap().contains("\nthalweg_possible_losses 0\n"));
    broker.close().unwrap();
    assert!(Broker::open(&scenario.data).unwrap().recovery().is_whole());
    assert_eq!(possible_losses(backup).unwrap(), losses, "the backup lacks the same records");
}

#[test]
fn damaged_record_of_losses_counts_as_a_loss() {
    let mut scenario = Scenario::begin(None);
    scenario.create_log(TopicConfig::new(), &[]);
    for content in [&b""[..], b"\0\0\0", b"17\ttorn"] {
        fs::write(scenario.data.join("thalweg.losses"), content).unwrap();
        assert!(!Broker::open(&scenario.data).unwrap().recovery().is_whole());
        assert_eq!(clear_possible_losses(&scenario.data).unwrap()[0].found_at, None);
    }
}

#[test]
fn journal_stays_in_place_if_its_loss_cannot_be_recorded() {
    let scenario = crashed(small_journal(), &["one"], None);
    corrupt(&scenario, "thalweg.journal/0", "one", 0);
    scenario.disk.fail(Fault::of(OperationKind::Create).errno(28).for_ever());
    let broker = scenario.open();
    assert!(is_closed(&broker) && values(&broker, "idle", 0) == ["synced"]);
    scenario.disk.heal();
    broker.close().unwrap();
    assert_eq!(scenario.open().recovery().possible_losses.len(), 1);
}

#[test]
fn corruption_of_any_field_of_the_newest_frame_is_a_possible_loss() {
    for distance in (0..32).step_by(3).chain([40, 1500]) {
        let scenario = crashed(small_journal(), &["one", &"two".repeat(700)], None);
        corrupt(&scenario, "thalweg.journal/0", "TWJ2", distance);
        let broker = scenario.open();
        assert_eq!(values(&broker, "t", 0), ["synced", "one"]);
        assert!(!broker.recovery().is_whole(), "byte {distance}: {}", broker.recovery());
    }
}

#[test]
fn torn_newest_frame_is_reported_but_is_no_loss() {
    let scenario = crashed(small_journal(), &["one", &"two".repeat(700)], None);
    let path = scenario.data.join("thalweg.journal/0");
    let mut bytes = fs::read(&path).unwrap();
    bytes[1024..1536].fill(0);
    fs::write(path, bytes).unwrap();
    let broker = scenario.open();
    assert!(broker.recovery().is_whole() && broker.recovery().torn_journal_bytes > 2100, "{}", broker.recovery());
}

#[test]
fn truncation_that_no_crash_explains_is_a_possible_loss() {
    let scenario = crashed(small_journal(), &[], None);
    corrupt(&scenario, &format!("t-0/{FIRST_SEGMENT}"), "synced", 0);
    let mut closed = Scenario::begin(None);
    closed.create_log(TopicConfig::new().on_corruption(OnCorruption::Truncate), &["synced"]);
    corrupt(&closed, &format!("t-0/{FIRST_SEGMENT}"), "synced", 0);
    for scenario in [scenario, closed] {
        scenario.open().close().unwrap();
        let losses = scenario.open().recovery().possible_losses.clone();
        assert!(losses.len() == 1 && losses[0].file.starts_with("t-0"), "{losses:?}");
    }
}

#[test]
fn bad_block_closes_only_the_topics_whose_frames_it_may_hold() {
    for (position, is_needed) in [(0, true), (4096, true), (8192, false), (255 << 10, false)] {
        let mut scenario = crashed(BrokerConfig::new(), &["one", &"two".repeat(1500)], None);
        scenario.disk.add_bad_block(scenario.data.join("thalweg.journal/0"), position).unwrap();
        let broker = scenario.open();
        assert_eq!((is_closed(&broker), broker.recovery().is_whole()), (is_needed, !is_needed), "{position}");
        Background::of(&broker).start_journal();
        try_send(&broker, "idle", 0, "more").unwrap();
        broker.close().unwrap();
        scenario.make_all_durable();
        let broker = scenario.open();
        assert_eq!((values(&broker, "t", 0).len(), broker.recovery().is_whole()), (3, true));
    }
}

#[test]
fn repair_gives_up_on_missing_files_only_if_it_may_accept_the_loss() {
    let large = "v".repeat(3000);
    for (item, remaining) in [("thalweg.journal/1", 2), ("t-0", 0), (&format!("t-0/{FIRST_SEGMENT}"), 0)] {
        let scenario = crashed(small_journal(), &[&large, &large], None);
        fs::rename(scenario.data.join(item), scenario.data.with_file_name("away")).unwrap();
        fs::create_dir_all(scenario.data.join("t-0")).unwrap();
        assert!(!thalweg::repair(&scenario.data, &RepairOptions::new()).unwrap().left.is_empty());
        assert!(is_closed(&Broker::open(&scenario.data).unwrap()), "{item}");
        thalweg::repair(&scenario.data, &RepairOptions::new().accept_loss(true)).unwrap();
        let broker = Broker::open(&scenario.data).unwrap();
        assert_eq!((values(&broker, "t", 0).len(), broker.recovery().possible_losses.len()), (remaining, 1), "{item}");
        try_send(&broker, "t", 0, "more").unwrap();
    }
}

#[test]
fn new_log_is_not_replayed_into_an_empty_mount_point() {
    let scenario = Scenario::begin(None);
    let broker = open_with_journal(&scenario, small_journal());
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    try_send(&broker, "t", 0, "journaled").unwrap();
    let scenario = cut_power(scenario, broker, None);
    let (mount_point, device) = (scenario.data.join("t-0"), scenario.data.with_file_name("device"));
    fs::rename(&mount_point, &device).unwrap();
    fs::create_dir(&mount_point).unwrap();
    assert!(is_closed(&Broker::open(&scenario.data).unwrap()) && !scenario.data.join(JOURNAL).exists());
    fs::remove_dir(&mount_point).unwrap();
    fs::rename(device, mount_point).unwrap();
    assert_eq!(values(&Broker::open(&scenario.data).unwrap(), "t", 0), ["journaled"]);
}

#[test]
fn missing_segment_is_neither_a_gap_of_compaction_nor_the_end_of_the_log() {
    for (is_compacted, base) in [(false, 1), (true, 1), (false, 3)] {
        let mut scenario = Scenario::begin(None);
        let broker = scenario.open();
        let config = TopicConfig::new().cleanup_policy(thalweg::CleanupPolicy::Compact).internal_segment_bytes(1000);
        broker.create_topic("t", 1, config).unwrap();
        let producer = broker.producer(thalweg::ProducerConfig::new()).unwrap();
        for key in ["a", "b", "c", "d"] {
            producer.send(thalweg::ProducerRecord::new("t", &[b'v'; 800]).key(key)).unwrap().wait().unwrap();
        }
        if is_compacted {
            broker.compact_now().unwrap();
        }
        scenario.disk.kill_broker(broker);
        scenario.make_all_durable();
        fs::remove_file(scenario.data.join(format!("t-0/{base:020}.log"))).unwrap();
        let broker = scenario.open();
        let _ = broker.compact_now();
        assert!(super::scenario::read(&broker).is_err(), "{is_compacted} {base}");
        drop(broker);
        assert_eq!(thalweg::verify(&scenario.data).unwrap().worst(), Some(Severity::Error));
        thalweg::repair(&scenario.data, &RepairOptions::new().drop_damaged(true).accept_loss(true)).unwrap();
        assert_eq!(values(&Broker::open(&scenario.data).unwrap(), "t", 0).len(), 3);
    }
}

#[test]
fn replay_into_a_rolled_segment_waits_for_a_missing_checkpoint() {
    let scenario = Scenario::begin(None);
    let broker = open_with_journal(&scenario, small_journal());
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    try_send(&broker, "t", 0, "journaled").unwrap();
    let scenario = cut_power(scenario, broker, None);
    fs::write(scenario.data.join("t-0/00000000000000000001.log"), []).unwrap(); // as a roll before the power cut leaves it
    let (checkpoint, away) = (scenario.data.join("t-0/thalweg-checkpoint"), scenario.data.with_file_name("away"));
    fs::rename(&checkpoint, &away).unwrap();
    drop(Broker::open(&scenario.data).unwrap());
    fs::rename(away, checkpoint).unwrap();
    assert_eq!(values(&Broker::open(&scenario.data).unwrap(), "t", 0), ["journaled"]);
}

#[test]
fn empty_segment_of_an_imported_log_is_not_a_missing_one() {
    let mut scenario = Scenario::begin(None);
    let log = scenario.create_log(TopicConfig::new().internal_segment_bytes(1000), &[&*"v".repeat(800); 3]);
    for extension in ["log", "index", "timeindex"] {
        fs::write(log.join(format!("{:020}.{extension}", 1)), []).unwrap();
    }
    for name in ["thalweg-checkpoint", "thalweg-checkpoint.copy", "thalweg-topic.copy", "../t.topic"] {
        fs::remove_file(log.join(name)).unwrap();
    }
    try_send(&scenario.open(), "t", 0, "more").unwrap();
    assert_eq!(values(&scenario.open(), "t", 0).len(), 3);
}

#[test]
fn damaged_file_of_recovered_ends_is_a_possible_loss() {
    let mut scenario = Scenario::begin(None);
    scenario.create_log(TopicConfig::new(), &[]);
    fs::write(scenario.data.join("thalweg.recovered-ends"), "junk").unwrap();
    assert_eq!(thalweg::verify(&scenario.data).unwrap().worst(), Some(Severity::Error));
    for _ in 0..2 {
        assert_eq!(scenario.open().recovery().possible_losses.len(), 1);
    }
}
