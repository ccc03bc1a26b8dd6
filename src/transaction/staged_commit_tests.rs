//! Staged commits across power cuts, and what readers see before their markers are durable.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::completion::Marker;
use super::record::TransactionState;
use crate::broker::Broker;
use crate::config::{BrokerConfig, IsolationLevel, TopicConfig};
use crate::error::{ErrorKind, Result};
use crate::group::TransactionalCommit;
use crate::record::{BatchBuilder, Compression, ProducerIdAndEpoch};
use crate::search_size::search_size;
use crate::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use crate::topic::{FetchOptions, TRANSACTION_STATE_TOPIC};
use crate::types::{Durability, Offset, TopicPartition};

/// The topics, which have one partition each. Only the last has mode `Os`.
const TOPICS: [&str; 3] = ["a", "b", "os"];

thread_local! {
    /// A header of the state records that the replay ignores, for negative controls.
    pub(super) static IGNORED_HEADER: Cell<&'static str> = const { Cell::new("") };
}

fn name(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

/// A broker on a simulated disk.
struct World {
    broker: Broker,
    disk: SimulatedDisk,
    data: PathBuf,
    dir: TempDir,
}

impl World {
    fn new() -> Self {
        let world = World::open(tempfile::tempdir().unwrap());
        for topic in TOPICS {
            let durability = if topic == "os" { Durability::Os } else { Durability::Fsync };
            world
                .broker
                .create_topic(topic, 1, TopicConfig::new().durability(durability).internal_segment_bytes(600))
                .unwrap();
        }
        world
    }

    fn open(dir: TempDir) -> Self {
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let config = BrokerConfig::new().store_reserve_bytes(0).offsets_topic_num_partitions(1);
        World { broker: disk.open_broker(&data, config).unwrap(), disk, data, dir }
    }

    /// Returns a directory whose entry `data` holds what a power cut leaves.
    fn cut(&self, at: usize, survival: Survival, seed: u64) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        self.disk.cut(&Cut { at, survival, seed }).write(&self.data, dir.path().join("data")).unwrap();
        dir
    }

    fn cut_now(&self, survival: Survival) -> TempDir {
        self.cut(self.disk.operations(), survival, 0)
    }

    fn committed(&self, topic: &str) -> Vec<String> {
        let partition = self.broker.partition(&name(topic)).unwrap();
        let (mut values, mut offset) = (Vec::new(), partition.log_start().unwrap());
        while offset < partition.last_stable_offset().unwrap() {
            let fetched = partition.fetch(offset, &FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted));
            let records = fetched.unwrap().decode(true).unwrap();
            values.extend(records.iter().map(|record| String::from_utf8_lossy(record.value().unwrap()).into_owned()));
            assert!(offset < records.next_offset(), "a fetch below the last stable offset should make progress");
            offset = records.next_offset();
        }
        values
    }

    fn append_plain(&self, topic: &str) -> Offset {
        let mut batch = BatchBuilder::new();
        batch.push(self.broker.engine().clock.now(), None, Some(b"plain"), std::iter::empty());
        let partition = self.broker.partition(&name(topic)).unwrap();
        partition.append(batch.finish(Compression::None, None).unwrap(), Durability::Os, true).unwrap().end_offset
    }

    fn is_older_release_locked_out(&self) -> bool {
        self.broker.engine().topics.get(TRANSACTION_STATE_TOPIC).unwrap().config().get_max_message_bytes() == 0
    }
}

/// Makes the calls that an in-process producer makes.
struct TestProducer<'a> {
    broker: &'a Broker,
    id: &'static str,
    producer: ProducerIdAndEpoch,
    sequences: [i32; TOPICS.len()],
}

impl<'a> TestProducer<'a> {
    fn init(world: &'a World, id: &'static str) -> Result<Self> {
        let (engine, timeout) = (world.broker.engine(), std::time::Duration::from_secs(60));
        let producer = engine.transactions.init_producer_id(id, timeout, None, &|| engine.producer_ids.next(), None)?;
        Ok(TestProducer { broker: &world.broker, id, producer, sequences: [0; TOPICS.len()] })
    }

    /// Appends two batches with `value` to each of `topics`.
    fn write(&mut self, topics: &[&str], value: &str) {
        let transactions = &self.broker.engine().transactions;
        for topic in topics.iter().chain(topics) {
            let partition = self.broker.partition(&name(topic)).unwrap();
            let sequence = &mut self.sequences[TOPICS.iter().position(|known| known == topic).unwrap()];
            let mut batch = BatchBuilder::new();
            batch.set_producer(self.producer.id, self.producer.epoch, *sequence);
            batch.set_transactional(true);
            batch.push(self.broker.engine().clock.now(), None, Some(value.as_bytes()), std::iter::empty());
            *sequence += 1;
            let append = || partition.append(batch.finish(Compression::None, None).unwrap(), Durability::Os, true);
            transactions.add_partition_and_append(self.id, self.producer, partition.name(), append).unwrap();
        }
    }

    /// Commits an offset whose metadata is `value`, for the group with the name of the transactional id.
    fn send_offset(&self, value: &str) {
        let (transactions, groups) = (&self.broker.engine().transactions, &self.broker.engine().coordinator);
        let offsets = [(name("a"), crate::client_types::OffsetAndMetadata::new(0).with_metadata(value))];
        let partition = groups.offsets_partition(self.id).unwrap();
        transactions.add_partition_and_append(self.id, self.producer, partition.name(), || Ok(())).unwrap();
        let commit = TransactionalCommit {
            group: self.id,
            member: None,
            allows_commit_without_member_id: true,
            offsets: &offsets,
        };
        groups.commit_in_transaction(self.producer, &partition, &commit).unwrap();
    }

    fn end(&self, is_commit: bool) -> Result<()> {
        self.broker.engine().transactions.end(self.id, self.producer, is_commit, None)
    }
}

/// The transactions of the search: the index of the producer, the topics, and whether it commits. Successive ones have
/// the same, overlapping and disjoint partitions.
const SCRIPT: [(usize, &[&str], bool); 9] = [
    (0, &["a", "b", "os"], true),
    (0, &["a", "b", "os"], true),
    (0, &["a"], true),
    (1, &["b", "os"], true),
    (0, &["b", "os"], true),
    (0, &["a", "os"], false),
    (1, &["a", "b"], true),
    (0, &["a", "os"], true),
    (0, &["b"], true),
];
const IDS: [&str; 2] = ["one", "other"];

/// Returns the transactions of the script that are committed, or an error if one is partial or still open.
fn atomic_commits(world: &World) -> std::result::Result<BTreeSet<usize>, String> {
    let values = TOPICS.map(|topic| world.committed(topic));
    let found: BTreeSet<usize> = values.iter().flatten().filter_map(|value| value.parse().ok()).collect();
    for (topic, values) in TOPICS.iter().zip(&values) {
        let partition = world.broker.partition(&name(topic)).unwrap();
        let numbers = found.iter().filter(|number| SCRIPT[**number].1.contains(topic));
        let expected = numbers.flat_map(|number| [number.to_string(), number.to_string()]);
        if !values.iter().filter(|value| *value != "plain").cloned().eq(expected)
            || partition.last_stable_offset().unwrap() < partition.high_watermark().unwrap()
        {
            return Err(format!("{topic} has {values:?} of {found:?}"));
        }
    }
    for (index, id) in IDS.iter().enumerate() {
        let offset = world.broker.engine().coordinator.committed(id, &[name("a")]).unwrap().remove(0);
        let last = found.iter().rfind(|number| SCRIPT[**number].0 == index).map(ToString::to_string);
        if offset.as_ref().map(|offset| offset.metadata().to_owned()) != last {
            return Err(format!("{id} has the offset {offset:?} after {found:?}"));
        }
    }
    Ok(found)
}

/// Cuts the power at every operation of the script and of the close.
fn cut_everywhere(stride: usize) -> std::result::Result<(), String> {
    let world = World::new();
    let mut producers = IDS.map(|id| TestProducer::init(&world, id).unwrap());
    world.broker.engine().coordinator.offsets_partition("one").unwrap();
    let (from, mut returned) = (world.disk.operations(), Vec::new());
    for (number, (index, topics, is_commit)) in SCRIPT.into_iter().enumerate() {
        let (producer, value) = (&mut producers[index], number.to_string());
        producer.write(topics, &value);
        world.append_plain(topics[0]);
        producer.send_offset(&value);
        producer.end(is_commit).unwrap();
        let visible = ["a", "b"].map(|topic| world.broker.partition(&name(topic)).unwrap().high_watermark().unwrap());
        returned.push((world.disk.operations(), visible));
        assert_eq!(atomic_commits(&world).unwrap().contains(&number), is_commit);
    }
    world.broker.engine().transactions.close();
    let random_cuts = if crate::search_size::is_long_search() { 8 } else { 2 };
    for at in (from..=world.disk.operations()).rev().step_by(stride) {
        let some = (0..random_cuts).map(|seed| (Survival::Some, (100 * at + seed) as u64));
        for (survival, seed) in some.chain([(Survival::Nothing, 0), (Survival::Everything, 0)]) {
            let (dir, cut) = (world.cut(at, survival, seed), Cut { at, survival, seed });
            let after = World::open(dir);
            let found = atomic_commits(&after).map_err(|wrong| format!("{cut}: {wrong}"))?;
            let ended = returned.iter().filter(|(when, _)| *when <= at).count();
            let is_expected = |number: usize| match number.cmp(&ended) {
                std::cmp::Ordering::Less => found.contains(&number) == SCRIPT[number].2,
                std::cmp::Ordering::Equal => SCRIPT[number].2 || !found.contains(&number),
                std::cmp::Ordering::Greater => !found.contains(&number),
            };
            if !(0..SCRIPT.len()).all(is_expected) {
                return Err(format!("{cut}: {found:?} are committed after {ended} have ended"));
            }
            for (topic, visible) in ["a", "b"].iter().zip(ended.checked_sub(1).map_or([0; 2], |last| returned[last].1))
            {
                if after.broker.partition(&name(topic)).unwrap().log_end().unwrap() < visible {
                    return Err(format!("{cut}: {topic} would reuse a visible offset"));
                }
            }
            // A second cut, in the last part of the recovery or after it, must not change the outcome.
            let again = after.disk.operations().saturating_sub(seed as usize * 7 % 60);
            let twice = atomic_commits(&World::open(after.cut(again, Survival::Some, seed)));
            if twice.as_ref() != Ok(&found) {
                return Err(format!("{cut}, then at {again}: {twice:?} instead of {found:?}"));
            }
        }
    }
    Ok(())
}

fn state_partition_dirs(data: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_dir() && path.to_string_lossy().contains(TRANSACTION_STATE_TOPIC))
}

/// Defends D25.
#[test]
fn staged_commits_are_atomic_across_power_cuts() {
    cut_everywhere(search_size(17, 1)).unwrap();
}

#[test]
fn negative_control_recovery_needs_both_lists_of_the_state_record() {
    for header in [super::record_ends::STAGED_HEADER, super::record_ends::COMMITTED_HEADER] {
        IGNORED_HEADER.set(header);
        assert!([17, 1].into_iter().any(|stride| cut_everywhere(stride).is_err()), "{header}");
    }
}

/// Commits a transaction in `a` and `b`. Then stages a second one and stops before its sync, like a commit that has failed.
fn with_failed_commit(after_failure: impl FnOnce(&TestProducer<'_>)) -> World {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    producer.write(&["a", "b"], "first");
    producer.end(true).unwrap();
    producer.write(&["a", "b"], "second");
    let coordinator = &world.broker.engine().transactions;
    let entry = coordinator.entry("id").unwrap();
    assert!(coordinator.stage(&entry.begin_operation(None).unwrap()).unwrap().is_some());
    after_failure(&producer);
    world
}

/// Removes the last batch of the second transaction from a partition.
fn lose_last_batch(dir: &TempDir, topic: &str) {
    let segment = dir.path().join(format!("data/{topic}-0/00000000000000000000.log"));
    let bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(6).rposition(|value| value == b"second").unwrap();
    fs::write(&segment, &bytes[..at]).unwrap();
}

const FIRST: [&str; 2] = ["first"; 2];
const BOTH: [&str; 4] = ["first", "first", "second", "second"];

#[test]
fn staged_commit_is_completed_only_if_all_its_records_survive() {
    let world = with_failed_commit(|_| {});
    assert_eq!(world.committed("a"), FIRST);
    let whole = World::open(world.cut_now(Survival::Everything));
    assert_eq!([whole.committed("a"), whole.committed("b")], [BOTH; 2]);
    assert_eq!(whole.broker.engine().transactions.describe("id").unwrap().state, TransactionState::CompleteCommit);
    let dir = world.cut_now(Survival::Everything);
    lose_last_batch(&dir, "b");
    let partial = World::open(dir);
    assert_eq!([partial.committed("a"), partial.committed("b")], [FIRST; 2]);
}

#[test]
fn abort_overrides_a_staged_commit_that_has_failed() {
    let world = with_failed_commit(|producer| producer.end(false).unwrap());
    for survival in [Survival::Nothing, Survival::Everything] {
        let after = World::open(world.cut_now(survival));
        assert_eq!([after.committed("a"), after.committed("b")], [FIRST; 2]);
    }
}

/// Moves the directory of a partition away, or back, while the broker is closed.
fn set_available(dir: &TempDir, topic: &str, is_available: bool) {
    let (home, away) = (dir.path().join(format!("data/{topic}-0")), dir.path().join(topic));
    if is_available { fs::rename(away, home) } else { fs::rename(home, away) }.unwrap();
}

fn close(world: World) -> TempDir {
    let _ = world.broker.close();
    world.dir
}

#[test]
fn staged_commit_stays_open_while_one_of_its_partitions_is_unavailable() {
    for loses_records in [false, true] {
        let dir = with_failed_commit(|_| {}).cut_now(Survival::Everything);
        if loses_records {
            lose_last_batch(&dir, "b");
        }
        set_available(&dir, "a", false);
        let world = World::open(dir);
        assert_eq!(world.committed("b"), FIRST);
        assert_eq!(TestProducer::init(&world, "id").is_ok(), loses_records, "lost records decide the outcome");
        let dir = close(world);
        set_available(&dir, "a", true);
        let world = World::open(dir);
        let expected: &[&str] = if loses_records { &FIRST } else { &BOTH };
        assert_eq!([world.committed("a"), world.committed("b")], [expected; 2]);
    }
}

#[test]
fn offsets_that_other_producers_reuse_do_not_count_as_staged_records() {
    let dir = with_failed_commit(|_| {}).cut_now(Survival::Everything);
    lose_last_batch(&dir, "b");
    let state = state_partition_dirs(&dir.path().join("data")).next().unwrap();
    fs::rename(&state, dir.path().join("state")).unwrap();
    let world = World::open(dir);
    world.append_plain("b");
    let dir = close(world);
    fs::rename(dir.path().join("state"), &state).unwrap();
    let world = World::open(dir);
    assert_eq!(world.committed("a"), FIRST);
    assert_eq!(world.committed("b"), ["first", "first", "plain"]);
}

#[test]
fn commit_is_remembered_while_the_partition_that_lost_its_marker_is_unavailable() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    producer.write(&["a", "b"], "first");
    producer.end(true).unwrap();
    producer.write(&["b"], "second");
    producer.end(true).unwrap();
    let dir = world.cut_now(Survival::Nothing);
    set_available(&dir, "a", false);
    let world = World::open(dir);
    let mut producer = TestProducer::init(&world, "id").unwrap();
    for is_commit in [true, false] {
        producer.write(&["os"], "later");
        producer.end(is_commit).unwrap();
    }
    let dir = close(world);
    set_available(&dir, "a", true);
    assert_eq!(World::open(dir).committed("a"), FIRST);
}

#[test]
fn deleted_topics_and_records_do_not_abort_a_staged_commit() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    producer.write(&TOPICS, "first");
    producer.end(true).unwrap();
    world.broker.delete_topic("b").unwrap();
    world.broker.create_topic("b", 1, TopicConfig::new()).unwrap();
    world.broker.partition(&name("os")).unwrap().delete_records(3).unwrap();
    assert_eq!(World::open(world.cut_now(Survival::Nothing)).committed("a"), FIRST);
}

#[test]
fn commit_syncs_each_of_its_logs_at_most_once_and_not_its_markers() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    for value in ["first", "second"] {
        producer.write(&["a", "b"], value);
        if value == "second" {
            world.disk.fail(Fault::of(OperationKind::Sync).after(3).for_ever());
        }
        producer.end(true).unwrap();
    }
    let partition = world.broker.partition(&name("a")).unwrap();
    assert_eq!((partition.durable_end_offset(), partition.last_stable_offset().unwrap()), (5, 6));
    assert_eq!(world.committed("a"), BOTH);
}

#[test]
fn published_commit_is_readable_while_its_marker_follows_unsynced_records() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    producer.write(&["a"], "first");
    let partition = world.broker.partition(&name("a")).unwrap();
    partition.sync_to(2).unwrap();
    world.append_plain("a");
    let marker = Marker::with(producer.producer, true, 1000, |marker| {
        partition.append(marker.batch().unwrap(), Durability::Os, true)
    });
    assert!(world.committed("a").is_empty());
    partition.log().unwrap().publish_commit(marker.unwrap().base_offset);
    assert_eq!((world.committed("a"), partition.high_watermark().unwrap()), (FIRST.map(String::from).into(), 2));
    producer.write(&["a"], "second");
    partition.sync_to(6).unwrap();
    assert_eq!(world.committed("a"), ["first", "first", "plain"]);
}

#[test]
fn older_releases_are_locked_out_until_the_markers_are_durable() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    assert!(!world.is_older_release_locked_out());
    producer.write(&["os"], "first");
    producer.end(true).unwrap();
    let after = World::open(world.cut_now(Survival::Nothing));
    let state_log = std::sync::Arc::clone(&after.broker.engine().transactions.entry("id").unwrap().state_log_partition);
    let mut batch = BatchBuilder::new();
    batch.push(0, Some(b"key"), None, std::iter::empty());
    let error = state_log.append(batch.finish(Compression::None, None).unwrap(), Durability::Os, true).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "older releases append like this: {error}");
    assert!(!World::open(close(after)).is_older_release_locked_out());

    let backup = tempfile::tempdir().unwrap();
    world.broker.checkpoint(backup.path().join("data")).unwrap();
    assert_eq!(world.broker.partition(&name("os")).unwrap().durable_end_offset(), 3);
    assert!(!World::open(backup).is_older_release_locked_out());
    producer.write(&["os"], "second");
    producer.end(true).unwrap();
    assert!(world.is_older_release_locked_out());
}

#[test]
fn timer_syncs_the_markers_of_an_idle_producer() {
    let world = World::new();
    let mut producer = TestProducer::init(&world, "id").unwrap();
    producer.write(&["os"], "first");
    producer.end(true).unwrap();
    world.disk.clock().advance(std::time::Duration::from_secs(60));
    Background::of(&world.broker).run_timers();
    let dir = world.cut_now(Survival::Nothing);
    let after = World::open(dir);
    assert!(after.broker.engine().transactions.describe("id").unwrap().committed_ends.is_empty());
    assert_eq!(after.committed("os"), FIRST);
}
