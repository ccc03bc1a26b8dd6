//! Power cuts at every operation of the journal's life and of its replay.

use std::path::Path;

use thalweg::simulation::{Background, Cut, Fault, OperationKind, Survival, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, FetchOptions, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition,
};

use super::scenario::{CrashedDirectory, FIRST_SEGMENT, Scenario};

pub(crate) const JOURNAL: &str = "thalweg.journal";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

/// The smallest journal, whose files of 4 KiB are reused after a few records.
pub(crate) fn small_journal() -> BrokerConfig {
    BrokerConfig::new().journal_max_bytes(32 << 10)
}

/// Opens a broker whose journal exists from the start.
pub(crate) fn open_with_journal(scenario: &Scenario, config: BrokerConfig) -> Broker {
    let broker = scenario.disk.open_broker(&scenario.data, config).unwrap();
    Background::of(&broker).start_journal();
    assert!(scenario.data.join(JOURNAL).is_dir());
    broker
}

pub(crate) fn try_send(broker: &Broker, topic: &str, partition: i32, value: &str) -> thalweg::Result<()> {
    let record = ProducerRecord::new(topic, value).key("key").partition(partition);
    broker.producer(ProducerConfig::new().retries(0))?.send(record)?.wait().map(drop)
}

pub(crate) fn values(broker: &Broker, topic: &str, partition: i32) -> Vec<String> {
    try_values(broker, topic, partition).unwrap()
}

fn try_values(broker: &Broker, topic: &str, partition: i32) -> thalweg::Result<Vec<String>> {
    let partition = broker.partition(&TopicPartition::new(topic, partition))?;
    let (mut next, mut values) = (partition.log_start()?, Vec::new());
    while next < partition.high_watermark()? {
        let records = partition.fetch(next, &FetchOptions::new())?.decode(true)?;
        values.extend(records.iter().map(|record| String::from_utf8(record.value().unwrap().to_vec()).unwrap()));
        next = records.next_offset();
    }
    Ok(values)
}

/// Cuts the power now, losing everything that is not synced, and continues on a new disk.
pub(crate) fn cut_power(scenario: Scenario, broker: Broker, skipped_sync: Option<SyncPoint>) -> Scenario {
    let cut = Cut { at: scenario.now(), survival: Survival::Nothing, seed: 0 };
    let after = Scenario::begin(skipped_sync);
    assert!(scenario.disk.cut(&cut).write(&scenario.data, &after.data).unwrap());
    scenario.disk.kill_broker(broker);
    after
}

/// The records of the topic `t`, each with the disk operation at which it was acknowledged.
#[derive(Default)]
pub(crate) struct Acknowledged([Vec<(usize, String)>; 2]);

impl Acknowledged {
    pub(crate) fn send(&mut self, scenario: &Scenario, broker: &Broker, partition: usize, len: usize) {
        let value = format!("{:.<len$}", self.0[partition].len());
        try_send(broker, "t", partition as i32, &value).unwrap();
        self.0[partition].push((scenario.now(), value));
    }

    /// Checks that each partition holds a prefix of its records, including all that were acknowledged by operation `at`.
    pub(crate) fn check(&self, crashed: &CrashedDirectory, at: usize) -> Result<(), String> {
        // Releases without a journal unlink the clean-shutdown marker first, and so cannot open a guarded directory.
        let is_guarded = crashed.data.join(CLEAN_SHUTDOWN).is_dir();
        let broker = crashed.open()?;
        if let Some(damaged) = broker.recovery().damaged_files.iter().find(|file| file.what.contains("journal")) {
            return Err(damaged.to_string());
        }
        if broker.recovery().replayed_bytes > 0 && !is_guarded {
            return Err("an older release would open the directory and miss the journal's records".to_owned());
        }
        for (partition, sent) in self.0.iter().enumerate() {
            let found = try_values(&broker, "t", partition as i32).map_err(|error| error.to_string())?;
            let required = sent.iter().filter(|(acknowledged, _)| *acknowledged <= at).count();
            if found.len() < required || !found.iter().eq(sent.iter().map(|(_, value)| value).take(found.len())) {
                return Err(format!("partition {partition} has {} records, of {required} acknowledged", found.len()));
            }
        }
        crashed.disk.kill_broker(broker);
        Ok(())
    }
}

pub(crate) fn create_topic(scenario: &mut Scenario, config: TopicConfig) {
    let broker = scenario.open();
    broker.create_topic("t", 2, config).unwrap();
    broker.close().unwrap();
    scenario.make_all_durable();
}

fn is_clean_with_journal(data: &Path) -> bool {
    data.join(CLEAN_SHUTDOWN).is_file() && data.join(JOURNAL).exists()
}

/// The journal is created, grows, reuses its files, is removed when idle, and is created again and closed.
pub(crate) fn journal_life(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let (mut scenario, mut acknowledged) = (Scenario::begin(skipped_sync), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new().internal_segment_bytes(20_000));
    let broker = open_with_journal(&scenario, small_journal());
    for number in 0..24 {
        acknowledged.send(&scenario, &broker, number % 2, 1800);
        Background::of(&broker).flush();
    }
    let journal_bytes: u64 = std::fs::read_dir(scenario.data.join(JOURNAL))
        .unwrap()
        .map(|entry| entry.unwrap().metadata().unwrap().len())
        .sum();
    assert!(journal_bytes <= 32 << 10 && scenario.disk.count(SyncPoint::Commit) <= 2, "the files were not reused");
    (0..10).for_each(|_| Background::of(&broker).tick_journal());
    assert!(!scenario.data.join(JOURNAL).exists(), "an idle journal should be removed");
    Background::of(&broker).start_journal();
    (0..2).for_each(|partition| acknowledged.send(&scenario, &broker, partition, 100));
    broker.close().unwrap();
    scenario.check_every_cut(0, |crashed| {
        if is_clean_with_journal(&crashed.data) {
            return Err("a cleanly closed directory has a journal".to_owned());
        }
        acknowledged.check(crashed, crashed.at)
    })
}

/// Opens a broker in which three records of `THIRD` bytes fill a segment, and overwrite the zeros that the first one adds.
fn open_for_rolls(scenario: &mut Scenario) -> Broker {
    create_topic(scenario, TopicConfig::new().internal_segment_bytes(10_000));
    open_with_journal(scenario, BrokerConfig::new().journal_max_bytes(1 << 20))
}

const THIRD: usize = 3200;

/// Segments roll and stay unsealed, leave the journal, and are sealed at last.
fn commits_across_rolls(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let (mut scenario, mut acknowledged) = (Scenario::begin(skipped_sync), Acknowledged::default());
    let broker = open_for_rolls(&mut scenario);
    (0..7).for_each(|_| acknowledged.send(&scenario, &broker, 0, THIRD));
    // These records stay unsynced, so that the next commit covers the end of one segment and the start of another.
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    for value in ["7", "8"].map(|number| format!("{number:.<THIRD$}")) {
        producer.send(ProducerRecord::new("t", &value).key("key").partition(0)).unwrap().detach();
        Background::of(&broker).run_timers();
        acknowledged.0[0].push((usize::MAX, value));
    }
    acknowledged.send(&scenario, &broker, 0, THIRD);
    acknowledged.0[0].iter_mut().for_each(|(at, _)| *at = scenario.now().min(*at));
    assert_eq!([SyncPoint::Commit, SyncPoint::SealedSegment].map(|point| scenario.disk.count(point)), [0, 0]);
    assert!(scenario.data.join("t-0/00000000000000000009.log").exists());

    (0..10).for_each(|_| Background::of(&broker).tick_journal());
    Background::of(&broker).start_journal();
    (0..3).for_each(|_| acknowledged.send(&scenario, &broker, 0, THIRD));
    Background::of(&broker).flush();
    acknowledged.send(&scenario, &broker, 0, THIRD);
    scenario.check_every_cut(0, |crashed| acknowledged.check(crashed, crashed.at))
}

#[test]
fn commit_after_a_roll_needs_only_the_journal() {
    commits_across_rolls(None).unwrap();
}

#[test]
fn negative_control_commit_after_a_roll_needs_each_kind_of_sync() {
    for point in [SyncPoint::Journal, SyncPoint::JournaledSegment, SyncPoint::SealedSegment] {
        commits_across_rolls(Some(point)).expect_err(&format!("{point:?}"));
    }
}

#[test]
fn commit_after_a_roll_syncs_a_segment_that_is_too_large_for_the_journal() {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new().internal_segment_bytes(20_000));
    let broker = open_with_journal(&scenario, small_journal());
    let (producer, large) = (broker.producer(ProducerConfig::new().batch_size(0)).unwrap(), "x".repeat(19_000));
    producer.send(ProducerRecord::new("t", &large).key("key").partition(0)).unwrap().detach();
    Background::of(&broker).run_timers();
    acknowledged.0[0].push((usize::MAX, large));
    acknowledged.send(&scenario, &broker, 0, 1000);
    acknowledged.0[0][0].0 = scenario.now();
    assert!(scenario.data.join("t-0/00000000000000000001.log").exists());
    scenario.check_every_cut(0, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}

/// Recovery would truncate the log at a torn tail of a rolled segment.
#[test]
fn commit_after_a_roll_seals_a_segment_that_has_zeros_or_a_failed_append() {
    for has_failed_append in [false, true] {
        let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
        let broker = open_for_rolls(&mut scenario);
        acknowledged.send(&scenario, &broker, 0, THIRD);
        if has_failed_append {
            (0..2).for_each(|_| acknowledged.send(&scenario, &broker, 0, THIRD));
            scenario.disk.fail(Fault::of(OperationKind::Write).errno(28).written(50).for_ever());
            try_send(&broker, "t", 0, "fails").unwrap_err();
            scenario.disk.heal();
        }
        let before_roll = scenario.now();
        acknowledged.send(&scenario, &broker, 0, 3 * THIRD);
        assert_eq!(scenario.disk.count(SyncPoint::SealedSegment), 1);
        scenario.check_every_cut(before_roll, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
    }
}

#[test]
fn commit_after_a_roll_seals_a_segment_whose_failed_append_lies_at_the_recovery_point() {
    for has_journal in [false, true] {
        let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
        let broker = open_for_rolls(&mut scenario);
        acknowledged.send(&scenario, &broker, 0, THIRD);
        broker.close().unwrap();
        let broker = if has_journal { open_with_journal(&scenario, BrokerConfig::new()) } else { scenario.open() };
        acknowledged.send(&scenario, &broker, 1, 100); // reserves producer ids
        scenario.disk.fail(Fault::of(OperationKind::Write).errno(28).written(500).for_ever());
        try_send(&broker, "t", 0, &"x".repeat(THIRD)).unwrap_err();
        scenario.disk.heal();
        let (before_roll, seals) = (scenario.now(), scenario.disk.count(SyncPoint::SealedSegment));
        acknowledged.send(&scenario, &broker, 0, 3 * THIRD);
        assert_eq!(scenario.disk.count(SyncPoint::SealedSegment), seals + 1);
        scenario.check_every_cut(before_roll, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
    }
}

#[test]
fn power_cut_after_a_failed_write_is_not_taken_for_corruption() {
    const ENOMEM: i32 = 12;
    const ENOSPC: i32 = 28;
    for (errno, is_at_start) in [(ENOMEM, false), (ENOMEM, true), (ENOSPC, false), (ENOSPC, true)] {
        let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
        let broker = open_for_rolls(&mut scenario);
        acknowledged.send(&scenario, &broker, usize::from(is_at_start), 100);
        let fault = Fault::of(OperationKind::Write).errno(errno);
        scenario.disk.fail(fault.written(THIRD - 100).for_ever());
        try_send(&broker, "t", 0, &"x".repeat(THIRD)).unwrap_err();
        scenario.disk.heal();
        let failed = scenario.now();
        acknowledged.send(&scenario, &broker, 0, THIRD);
        let has_rolled = scenario.data.join("t-0/00000000000000000001.log").exists();
        assert_eq!(has_rolled, errno == ENOMEM && !is_at_start);
        let check = |crashed: &CrashedDirectory| {
            acknowledged.check(crashed, crashed.at)?;
            crashed.open()?.recovery().possible_losses.first().map_or(Ok(()), |loss| Err(loss.to_string()))
        };
        assert_eq!(scenario.check_every_cut(failed, check), Ok(()), "errno {errno}, at the start: {is_at_start}");
    }
}

#[test]
fn reader_refuses_a_partition_whose_rolled_segment_is_complete_only_in_the_journal() {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    let broker = open_for_rolls(&mut scenario);
    (0..4).for_each(|_| acknowledged.send(&scenario, &broker, 0, THIRD));
    let names = [FIRST_SEGMENT, "00000000000000000003.log"].map(|name| Path::new("t-0").join(name));
    let written = names.each_ref().map(|name| std::fs::read(scenario.data.join(name)).unwrap());
    let scenario = cut_power(scenario, broker, None);
    let end = || ReadOnlyBroker::open(&scenario.data)?.partition(&TopicPartition::new("t", 0))?.high_watermark();
    std::fs::write(scenario.data.join(&names[1]), &written[1]).unwrap();
    assert!(end().unwrap_err().to_string().contains("before offset 3 are only in the journal"));
    std::fs::write(scenario.data.join(&names[0]), &written[0]).unwrap();
    assert_eq!(end().unwrap(), 4);
}

/// A replay extends one segment and recreates another, whose name was never synced.
pub(crate) fn journal_replay(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new().internal_segment_bytes(1000));
    let broker = scenario.open();
    acknowledged.send(&scenario, &broker, 1, 900);
    broker.close().unwrap();
    let broker = open_with_journal(&scenario, small_journal());
    for partition in [0, 1, 0, 1] {
        acknowledged.send(&scenario, &broker, partition, 100);
    }
    let scenario = cut_power(scenario, broker, skipped_sync);
    assert!(!scenario.data.join("t-1/00000000000000000001.log").exists());
    let broker = scenario.open();
    assert!(broker.recovery().replayed_bytes > 400, "{}", broker.recovery());
    scenario.check_every_cut(0, |crashed| acknowledged.check(crashed, usize::MAX))
}

/// The replay into one partition fails. The other partition opens and grows, and a later open completes the replay.
pub(crate) fn deferred_replay(skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new());
    let broker = open_with_journal(&scenario, small_journal());
    (0..2).for_each(|partition| acknowledged.send(&scenario, &broker, partition, 100));
    let scenario = cut_power(scenario, broker, skipped_sync);
    let (partition, hidden) = (scenario.data.join("t-1"), scenario.data.join("hidden"));
    std::fs::rename(&partition, &hidden).unwrap();
    let broker = open_with_journal(&scenario, small_journal());
    assert_eq!(broker.recovery().failed.len(), 1);
    try_send(&broker, "t", 1, "rejected").unwrap_err();
    acknowledged.0.iter_mut().flatten().for_each(|(at, _)| *at = 0);
    acknowledged.send(&scenario, &broker, 0, 100);
    scenario.check_every_cut(0, |crashed| {
        std::fs::rename(crashed.data.join("hidden"), crashed.data.join("t-1")).unwrap();
        acknowledged.check(crashed, crashed.at)?;
        let mut names = std::fs::read_dir(&crashed.data).unwrap().map(|entry| entry.unwrap().file_name());
        assert!(!names.any(|name| name.to_string_lossy().starts_with(JOURNAL)));
        Ok(())
    })
}

/// A failed append must be truncated durably before the journal covers the append that replaces it.
///
/// Defends D12.
#[test]
fn append_after_failed_write_is_synced_directly() {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new());
    let broker = open_with_journal(&scenario, small_journal());
    acknowledged.send(&scenario, &broker, 0, 100);
    let config = ProducerConfig::new().retries(0);
    let (producer, from) = (broker.producer(config).unwrap(), scenario.now());
    scenario.disk.fail(Fault::of(OperationKind::Write).errno(28).written(500).for_ever());
    producer.send(ProducerRecord::new("t", &[7; 600]).partition(0)).and_then(thalweg::Ack::wait).unwrap_err();
    scenario.disk.heal();
    for expected_direct_syncs in [1, 1] {
        acknowledged.send(&scenario, &broker, 0, 100);
        assert_eq!(scenario.disk.count(SyncPoint::Commit), expected_direct_syncs);
    }
    scenario.check_every_cut(from, |crashed| acknowledged.check(crashed, crashed.at)).unwrap();
}

#[test]
fn deleted_or_emptied_journal_is_reported() {
    for deletes_all in [true, false] {
        let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
        create_topic(&mut scenario, TopicConfig::new());
        let broker = open_with_journal(&scenario, small_journal());
        (0..2).for_each(|partition| acknowledged.send(&scenario, &broker, partition, 100));
        let scenario = cut_power(scenario, broker, None);
        let journal = scenario.data.join(JOURNAL);
        std::fs::remove_dir_all(&journal).unwrap();
        if !deletes_all {
            std::fs::create_dir(&journal).unwrap();
        }
        let found = thalweg::verify(&scenario.data).unwrap();
        assert_eq!(found.worst(), Some(thalweg::Severity::Error), "{found}");
        let (reader, name) = (ReadOnlyBroker::open(&scenario.data).unwrap(), TopicPartition::new("t", 0));
        let error = reader.partition(&name).unwrap_err();
        assert!(error.to_string().contains("deleted before the journal was replayed"), "{error}");
        let broker = Broker::open(&scenario.data).unwrap();
        reader.partition(&name).unwrap();
        assert!(!broker.recovery().is_whole());
        let damaged = &broker.recovery().damaged_files;
        assert!(damaged[0].what.contains("deleted before the journal was replayed"), "{damaged:?}");
        broker.close().unwrap();
        assert_eq!(Broker::open(&scenario.data).unwrap().recovery().possible_losses.len(), 1);
    }
}

#[test]
fn deferred_journal_without_its_list_of_partitions_is_reported_and_kept() {
    let (mut scenario, mut acknowledged) = (Scenario::begin(None), Acknowledged::default());
    create_topic(&mut scenario, TopicConfig::new());
    let broker = open_with_journal(&scenario, small_journal());
    (0..2).for_each(|partition| acknowledged.send(&scenario, &broker, partition, 100));
    let scenario = cut_power(scenario, broker, None);
    let (partition, hidden) = (scenario.data.join("t-1"), scenario.data.join("hidden"));
    std::fs::rename(&partition, &hidden).unwrap();
    drop(Broker::open(&scenario.data).unwrap());
    std::fs::rename(&hidden, &partition).unwrap();
    let find = |dir: &Path, suffix| {
        let mut paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        paths.find(|path| path.to_str().unwrap().ends_with(suffix)).unwrap()
    };
    std::fs::remove_file(find(&find(&scenario.data, ".deferred"), "_1")).unwrap();
    assert!(thalweg::verify(&scenario.data).unwrap().worst() < Some(thalweg::Severity::Error), "one entry is enough");
    std::fs::remove_file(find(&find(&scenario.data, ".deferred"), "_1.copy")).unwrap();
    assert_eq!(thalweg::verify(&scenario.data).unwrap().worst(), Some(thalweg::Severity::Error));
    let broker = Broker::open(&scenario.data).unwrap();
    assert!(broker.recovery().is_journal_damaged, "{}", broker.recovery());
    assert!(broker.recovery().damaged_files[0].file.join("0").exists(), "the frames are kept");
}
