//! Scenarios for syncs whose omission the random search rarely detects. Each runs with all syncs, and again without the
//! sync that it covers.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind, SyncPoint};
use thalweg::{Durability, OnCorruption, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::compacted::{expire_tombstones_in_turn, fail_compaction, merge_segments};
use super::journal::{deferred_replay, journal_life, journal_replay};
use super::many_partitions::create_partitions;
use super::metadata_files;
use super::scenario::{CrashedDirectory, FIRST_SEGMENT, ObservedRecord, Scenario, contents, read, send};

/// Runs a scenario, optionally with one sync point disabled. The error describes what was lost.
pub(crate) type ScenarioFn = fn(Option<SyncPoint>) -> Result<(), String>;

/// The scenarios, each with the sync points that it shows to be necessary.
pub(crate) const SCENARIOS: &[(ScenarioFn, &[SyncPoint])] = &[
    (
        open_and_close_directory,
        &[
            SyncPoint::MetaProperties,
            SyncPoint::MetaPropertiesName,
            SyncPoint::PartitionFile,
            SyncPoint::CleanMark,
            SyncPoint::CleanMarkName,
            SyncPoint::CleanMarkRemoved,
        ],
    ),
    (truncate_torn_log, &[SyncPoint::LeaderEpochs, SyncPoint::LeaderEpochsName]),
    (import_directories, &[]),
    (|skipped_sync| kill_with_unsynced_record(skipped_sync, 0), &[SyncPoint::RecoveredSegment]),
    (|skipped_sync| kill_with_unsynced_record(skipped_sync, 1), &[SyncPoint::RecoveredNames]),
    (create_topic, &[SyncPoint::PartitionName]),
    (create_partitions, &[SyncPoint::PartitionFileName]),
    (delete_topic, &[SyncPoint::PartitionRenamed]),
    (fail_topic_creation, &[SyncPoint::CreationTakenBack]),
    (roll_back_replacement, &[SyncPoint::ReplacementStep]), // covers the first of these syncs
    (complete_replacement, &[SyncPoint::ReplacementStep]),  // covers the second
    (append_to_hard_linked_segment, &[SyncPoint::UnsharedSegment, SyncPoint::UnsharedSegmentName]),
    (quarantine_corruption, &[SyncPoint::SideFile, SyncPoint::SideFileName]),
    (truncate_in_place_on_full_disk, &[SyncPoint::CutSegment]),
    (
        merge_segments,
        &[SyncPoint::CleanedSegment, SyncPoint::CleanedSegmentName, SyncPoint::ReplacementStep], // the step after files are removed
    ),
    (expire_tombstones_in_turn, &[SyncPoint::ReplacementStep]), // the step after the last rename
    (fail_compaction, &[]),
    (
        journal_life,
        &[SyncPoint::Journal, SyncPoint::JournalName, SyncPoint::JournaledSegment, SyncPoint::JournalRemoved],
    ),
    (super::possible_losses::loss_is_recorded, &[SyncPoint::PossibleLoss]),
    (deferred_replay, &[SyncPoint::DeferredJournal]),
    (journal_replay, &[SyncPoint::ReplayedSegment, SyncPoint::ReplayedSegmentName]),
];

#[test]
fn every_fsync_scenario_survives_power_cuts() {
    let mut failure = Vec::new();
    for (number, (run_scenario, points)) in SCENARIOS.iter().enumerate() {
        failure.extend(
            run_scenario(None).err().map(|failure| format!("scenario {number}, covering {points:?}: {failure}")),
        );
    }
    assert!(failure.is_empty(), "{failure:#?}");
}

const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
const CHECKPOINT: &str = "thalweg-checkpoint";

/// The size in bytes of a one-record batch without its value, for values of 64 to 8191 bytes.
const OVERHEAD: usize = 70;

fn config() -> TopicConfig {
    TopicConfig::new().durability(Durability::Fsync)
}

fn is_one_of(found: &[String], allowed: &[&[&str]]) -> Result<(), String> {
    if allowed.iter().any(|allowed| found == *allowed) { Ok(()) } else { Err(format!("unexpected values: {found:?}")) }
}

fn open_and_close_directory(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    let opened = scenario.now();
    broker.create_topic("t", 2, config()).unwrap();
    broker.close().unwrap();
    let closed = scenario.now();
    let broker = scenario.open();
    let opened_again = scenario.now();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(0, |crashed| {
        if crashed.data.exists() {
            metadata_files::check(&crashed.data)?;
        }
        if opened <= crashed.at && !metadata_files::has_meta_properties(&crashed.data) {
            return Err("meta.properties is missing".to_owned());
        }
        let broker = crashed.open()?;
        match broker.recovery().clean {
            true if opened_again <= crashed.at => {
                Err("the directory was in use, but is reported as cleanly closed".to_owned())
            }
            false if crashed.at == closed => {
                Err("the directory was closed cleanly, but is reported as unclean".to_owned())
            }
            _ => Ok(()),
        }
    })
}

/// Creates a topic. If it exists after the power cut, all its partitions must open.
fn create_topic(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    let opened = scenario.now();
    broker.create_topic("t", 6, config()).unwrap();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(opened, |crashed| crashed.open().map(drop))
}

/// Recovers a torn log. A record that reuses a lost record's offset must have a different leader epoch.
fn truncate_torn_log(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Interval)).unwrap();
    ["a", "b", "c"].iter().for_each(|value| drop(send(&broker, value)));
    let mut seen = read(&broker)?;
    scenario.disk.kill_broker(broker);
    scenario.make_all_durable();
    // Tear the last batch by truncation. Corrupting it would create a `.corrupt` file, whose directory sync would hide
    // a missing one for the epoch file.
    let path = scenario.data.join("t-0").join(FIRST_SEGMENT);
    let mut content = fs::read(&path).unwrap();
    let end = content.iter().rposition(|byte| *byte != 0).unwrap();
    content.truncate(end - 5);
    fs::write(&path, content).unwrap();
    let broker = scenario.open();
    send(&broker, "d")?;
    Background::of(&broker).flush();
    let sent = scenario.now();
    let found = read(&broker)?;
    if found.iter().map(|seen| seen.value.as_str()).ne(["a", "b", "d"]) {
        return Err(format!("{found:?}"));
    }
    check_unique_epochs(&mut seen, &found)?;
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(0, |crashed| {
        let mut seen = seen.clone();
        let broker = crashed.open()?;
        if sent <= crashed.at && !read(&broker)?.iter().any(|seen| seen.value == "d") {
            return Err("an acknowledged record is missing".to_owned());
        }
        if crashed.at < sent {
            seen.retain(|seen| seen.value != "d");
        }
        send(&broker, "e")?;
        check_unique_epochs(&mut seen, &read(&broker)?)
    })
}

/// Adds `more` to `seen`, and fails if two different records have the same offset and leader epoch.
fn check_unique_epochs(seen: &mut Vec<ObservedRecord>, more: &[ObservedRecord]) -> Result<(), String> {
    for new in more {
        let same = seen.iter().find(|seen| (seen.offset, seen.epoch) == (new.offset, new.epoch));
        match same {
            Some(same) if same.value != new.value => return Err(format!("{new:?} and {same:?}")),
            Some(_) => {}
            None => seen.push(new.clone()),
        }
    }
    Ok(())
}

/// Imports a topic from two partition directories without a topic file, one of them empty.
fn import_directories(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let dir = scenario.create_log(config(), &["a", "b"]);
    fs::remove_file(scenario.data.join("t.topic")).unwrap();
    fs::remove_file(dir.join(CHECKPOINT)).unwrap();
    fs::create_dir(scenario.data.join("t-1")).unwrap();
    let broker = scenario.open();
    assert_eq!(broker.recovery().adopted, ["t"]);
    send(&broker, "c")?;
    let sent = scenario.now();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(0, |crashed| {
        let found = crashed.values()?;
        is_one_of(&found, if sent <= crashed.at { &[&["a", "b", "c"]] } else { &[&["a", "b"], &["a", "b", "c"]] })?;
        let broker = crashed.open()?;
        let other = broker.partition(&TopicPartition::new("t", 1)).and_then(|partition| partition.log_end());
        if other.is_ok_and(|end| end == 0) { Ok(()) } else { Err("the empty partition is missing".to_owned()) }
    })
}

/// Kills a process with an unsynced record, which follows `full_segments` durable ones. Once the next process has exposed that record,
/// it must be durable, and so must the name of its segment.
fn kill_with_unsynced_record(skipped_sync: Option<SyncPoint>, full_segments: usize) -> Result<(), String> {
    const SEGMENT: usize = 1000;
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    // Fill the segment exactly, because trimming a preallocated tail would sync the file.
    broker.create_topic("t", 1, config().internal_segment_bytes(SEGMENT as u64)).unwrap();
    let producer = broker.producer(ProducerConfig::new().linger(Duration::from_millis(5))).unwrap();
    let value = "a".repeat(SEGMENT - OVERHEAD);
    (0..full_segments).try_for_each(|_| send(&broker, &value).map(drop))?;
    producer.send(ProducerRecord::new("t", &value)).unwrap().detach();
    scenario.disk.clock().advance(Duration::from_millis(20));
    Background::of(&broker).run_timers();
    scenario.disk.kill();
    drop((producer, broker));
    scenario.disk.restart();
    let broker = scenario.open();
    let found = read(&broker)?;
    assert_eq!(found.len(), full_segments + 1, "the written record should be visible");
    let seen = scenario.now();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(seen, |crashed| is_one_of(&crashed.values()?, &[&vec![&*value; full_segments + 1]]))
}

fn delete_topic(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    broker.create_topic("t", 1, config()).unwrap();
    let began = scenario.now();
    broker.delete_topic("t").unwrap();
    let deleted = scenario.now();
    scenario.disk.kill_broker(broker);
    scenario.check_every_cut(began, |crashed| {
        let broker = crashed.open()?;
        match (broker.topics().len(), &broker.recovery().adopted) {
            (_, adopted) if !adopted.is_empty() => Err("the topic's remains were imported as a topic".to_owned()),
            (1, _) if deleted <= crashed.at => Err("the deleted topic has reappeared".to_owned()),
            _ => Ok(()),
        }
    })
}

fn fail_topic_creation(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut failed = 0;
    for skipped in 3..9 {
        let scenario = Scenario::begin(skipped_sync);
        let broker = scenario.open();
        let began = scenario.now();
        scenario.disk.fail(Fault::of(OperationKind::Create).after(skipped));
        let is_created = broker.create_topic("t", 1, config()).is_ok();
        scenario.disk.heal();
        scenario.disk.kill_broker(broker);
        if is_created {
            continue; // the failed file was an index, which is not required
        }
        failed += 1;
        scenario.check_every_cut(began, |crashed| {
            let broker = crashed.open()?;
            if broker.topics().is_empty() {
                Ok(())
            } else {
                Err("the topic's remains were imported as a topic".to_owned())
            }
        })?;
    }
    assert!(failed > 2);
    Ok(())
}

/// Creates a log with segments at offsets 0, 10, 20 and 30, whose records all have the value `old`. Also returns a
/// function that builds a segment of `old` or `new` records.
fn old_log(scenario: &mut Scenario) -> (PathBuf, impl Fn(&mut dyn Iterator<Item = i64>, bool) -> Vec<u8> + use<>) {
    let dir = scenario.create_log(config(), &["old", "new"]);
    let batches = fs::read(dir.join(FIRST_SEGMENT)).unwrap();
    let batches = batches.split_at(batches.len() / 2);
    let [old, new] = [batches.0.to_vec(), batches.1.to_vec()];
    let segment = move |offsets: &mut dyn Iterator<Item = i64>, is_new: bool| -> Vec<u8> {
        let batch = if is_new { &new } else { &old };
        offsets.flat_map(|offset| [&offset.to_be_bytes(), &batch[8..]].concat()).collect() // the checksum does not cover the base offset
    };
    for (file, _) in contents(&dir).iter().filter(|(file, _)| file.contains("index") || file == CHECKPOINT) {
        fs::remove_file(dir.join(file)).unwrap();
    }
    for base in [0, 10, 20, 30] {
        fs::write(dir.join(format!("{base:020}.log")), segment(&mut (base..base + 10), false)).unwrap();
    }
    (dir, segment)
}

fn check_replaced_values(crashed: &CrashedDirectory, value: &str) -> Result<(), String> {
    let values = crashed.values()?;
    let (replaced, others) = values.split_at(values.len().saturating_sub(10));
    if replaced.len() > 10 && replaced.iter().all(|found| found == value) && others.iter().all(|found| found == "old") {
        return Ok(());
    }
    Err(format!("unexpected values: {values:?}"))
}

/// Recovers a replacement in which only the second of two new segments was finished, so that both are rolled back.
fn roll_back_replacement(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let (dir, segment) = old_log(&mut scenario);
    let new = |bases: std::ops::Range<i64>| segment(&mut bases.filter(|offset| offset % 2 == 1), true);
    fs::write(dir.join(format!("{:020}.log.cleaned", 0)), new(0..20)).unwrap();
    fs::write(dir.join(format!("{:020}.log.swap", 20)), new(20..30)).unwrap();
    scenario.disk.kill_broker(scenario.open());
    scenario.check_every_cut(0, |crashed| check_replaced_values(crashed, "old"))
}

fn complete_replacement(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let (dir, segment) = old_log(&mut scenario);
    let new = |bases: std::ops::Range<i64>| segment(&mut bases.filter(|offset| offset % 2 == 1), true);
    fs::write(dir.join(format!("{:020}.log.swap", 0)), new(0..30)).unwrap();
    fs::write(dir.join(format!("{:020}.log.deleted", 5)), new(5..10)).unwrap();
    scenario.disk.kill_broker(scenario.open());
    scenario.check_every_cut(0, |crashed| check_replaced_values(crashed, "new"))
}

/// Loses the last segment, so that appends continue in a segment that is hard-linked into a backup.
fn append_to_hard_linked_segment(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let (long, backup) = ("a".repeat(1500), scenario.data.with_file_name("backup"));
    let broker = scenario.open();
    let config = config().internal_segment_bytes(2000).on_corruption(OnCorruption::Truncate);
    broker.create_topic("t", 1, config).unwrap();
    [long.as_str(), "b".repeat(1500).as_str()].iter().for_each(|value| drop(send(&broker, value)));
    Background::of(&broker).flush();
    assert_eq!(broker.checkpoint(&backup).unwrap().linked_segments, 1);
    broker.close().unwrap();
    scenario.make_all_durable();
    let dir = scenario.data.join("t-0");
    fs::remove_file(dir.join(format!("{:020}.log", 1))).unwrap();
    let before = contents(&backup.join("t-0"));
    let broker = scenario.open();
    send(&broker, "c")?;
    let sent = scenario.now();
    scenario.disk.kill_broker(broker);
    if contents(&backup.join("t-0")) != before {
        return Err("the backup was modified".to_owned());
    }
    let both = [long.as_str(), "c"];
    scenario.check_every_cut(0, |crashed| {
        let found = crashed.values()?;
        if sent <= crashed.at { is_one_of(&found, &[&both]) } else { is_one_of(&found, &[&both[..1], &both]) }
    })
}

/// Quarantines corrupt data. The removed bytes must always exist, either in their segment or in a `.corrupt` file.
fn quarantine_corruption(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(skipped_sync);
    let config = config().internal_segment_bytes(1000).on_corruption(OnCorruption::Quarantine);
    let (second, third) = ("b".repeat(300), "c".repeat(900));
    let dir = scenario.create_log(config, &["a", &second, &third]);
    fs::remove_file(scenario.data.join(CLEAN_SHUTDOWN)).unwrap();
    fs::remove_file(dir.join(CHECKPOINT)).unwrap();
    let mut damaged = fs::read(dir.join(FIRST_SEGMENT)).unwrap();
    let later_segment = fs::read(dir.join(format!("{:020}.log", 2))).unwrap();
    let at = damaged.len() - 200;
    damaged[at] ^= 1;
    fs::write(dir.join(FIRST_SEGMENT), &damaged).unwrap();
    let first_end = 12 + i32::from_be_bytes(damaged[8..12].try_into().unwrap()) as usize;
    let is_kept = |data: &Path| {
        let files = contents(&data.join("t-0"));
        let has = |bytes: &[u8]| files.iter().any(|(name, content)| is_log(name) && content == bytes);
        let is_cut =
            files.iter().any(|(name, content)| name == FIRST_SEGMENT && content.starts_with(&damaged[..first_end]));
        match has(&later_segment) && (has(&damaged) || (is_cut && has(&damaged[first_end..]))) {
            true => Ok(()),
            false => Err(format!(
                "the removed bytes are in none of these files: {:?}",
                files.iter().map(|(name, _)| name).collect::<Vec<_>>()
            )),
        }
    };
    let broker = scenario.open();
    send(&broker, "d")?;
    scenario.disk.kill_broker(broker);
    is_kept(&scenario.data)?;
    scenario.check_every_cut(0, |crashed| {
        is_kept(&crashed.data)?;
        let found = crashed.values()?;
        is_one_of(&found, &[&["a"], &["a", "d"]])?;
        is_kept(&crashed.data)
    })
}

/// Returns whether this is the name of a segment or a `.corrupt` file.
fn is_log(name: &str) -> bool {
    name.ends_with(".log") || name.contains(".corrupt")
}

/// Truncates a segment in place because the disk is too full for a copy. The removed batches must not reappear after
/// new appends.
fn truncate_in_place_on_full_disk(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    const ENOSPC: i32 = 28;
    const SECTOR: usize = 512;
    let mut scenario = Scenario::begin(skipped_sync);
    let broker = scenario.open();
    let topic = TopicConfig::new().durability(Durability::Os).on_corruption(OnCorruption::Quarantine);
    broker.create_topic("t", 1, topic).unwrap();
    let file = scenario.data.join("t-0").join(FIRST_SEGMENT);
    // Make each batch one sector long, so that they can be lost independently.
    let value = |name: &str| format!("{name}{}", "x".repeat(SECTOR - OVERHEAD - name.len()));
    ["a", "b", "c"].iter().for_each(|name| drop(send(&broker, &value(name))));
    scenario.disk.kill_broker(broker);
    scenario.make_all_durable();
    let mut content = fs::read(&file).unwrap();
    assert_eq!(content.len(), 3 * SECTOR);
    content[2 * SECTOR - 9] ^= 1;
    fs::write(&file, &content).unwrap();
    // Let the record of the loss, the epoch file and the `.corrupt` file be created, and fail the segment's copy.
    scenario.disk.fail(Fault::of(OperationKind::Create).errno(ENOSPC).after(3));
    let broker = scenario.open();
    assert!(scenario.disk.count(SyncPoint::CutSegment) > 0, "the segment should have been truncated in place");
    send(&broker, &value("d"))?;
    scenario.disk.kill_broker(broker);
    let [a, d] = [value("a"), value("d")];
    scenario.check_every_cut(0, |crashed| is_one_of(&crashed.values()?, &[&[&a], &[&a, &d]]))
}
