//! Transactions of in-process producers.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, thread};

use thalweg::IsolationLevel::{ReadCommitted, ReadUncommitted};
use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, CleanupPolicy, Consumer, ConsumerConfig, Durability, ErrorKind,
    FetchOptions, IsolationLevel, Offset, OffsetAndMetadata, Partition, Producer, ProducerConfig, ProducerRecord,
    TopicConfig,
};

use crate::search_size::search_size;
use crate::share::delivery;
use crate::support::{
    SimulatedBroker, TestDir, WakeCounter, eventually, no_fsync, open, open_read_only, ready, send_each, tp,
    with_schedules,
};

const LONG: Duration = Duration::from_secs(30);

macro_rules! assert_fails {
    ($result:expr, $kind:ident) => {
        let error = $result.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::$kind { .. }), "{error}");
    };
}

/// Creates a transactional producer and begins its first transaction.
fn begin(broker: &Broker, id: &str) -> Producer {
    let producer = broker.producer(ProducerConfig::new().transactional_id(id).linger(LONG)).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    producer
}

fn write(producer: &Producer, partition: i32, value: &str) {
    let ack = producer.send(ProducerRecord::new("t", value).key("k").partition(partition)).unwrap();
    producer.flush().unwrap();
    ack.wait().unwrap();
}

/// Commits or aborts the current transaction, and begins the next.
fn end(producer: &Producer, commits: bool) {
    if commits { producer.commit_transaction() } else { producer.abort_transaction() }.unwrap();
    producer.begin_transaction().unwrap();
}

fn values(partition: &Partition, level: IsolationLevel) -> Vec<String> {
    let fetched = partition.fetch(partition.log_start().unwrap(), &FetchOptions::new().isolation_level(level)).unwrap();
    fetched.decode(true).unwrap().iter().map(|record| String::from_utf8_lossy(record.value().unwrap()).into()).collect()
}

fn committed(broker: &Broker, partition: i32) -> Vec<String> {
    values(&broker.partition(&tp(partition)).unwrap(), ReadCommitted)
}

fn reader(broker: &Broker) -> Consumer {
    let config = ConsumerConfig::new().group_id("g").enable_auto_commit(false).isolation_level(ReadCommitted);
    broker.consumer(config.auto_offset_reset(AutoOffsetReset::Earliest).default_api_timeout(Duration::ZERO)).unwrap()
}

/// Adds an offset commit for partition 0 to the transaction.
fn send_offset(broker: &Broker, producer: &Producer, offset: Offset) {
    let group = reader(broker).group_metadata().unwrap();
    producer.send_offsets_to_transaction(&[(tp(0), OffsetAndMetadata::new(offset))], &group).unwrap();
}

fn offset(broker: &Broker) -> Option<Offset> {
    reader(broker).committed(&[tp(0)]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset)
}

fn names(dir: &Path, part: &str) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains(part)).collect()
}

#[test]
fn read_committed_stops_at_open_transaction_and_skips_aborted_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    send_each(&broker, ["before"]);
    assert!(names(store.dir.path(), "transaction").is_empty());
    let (one, other) = (begin(&broker, "one"), begin(&broker, "other"));
    write(&one, 0, "aborted");
    send_each(&broker, ["between"]);
    write(&other, 0, "committed");
    let read_only = open_read_only(store.dir.path()).unwrap();
    let partitions = [broker.partition(&tp(0)).unwrap(), read_only.partition(&tp(0)).unwrap()];
    let mut consumer = reader(&broker);
    consumer.assign(&[tp(0)]).unwrap();
    let mut expect = |stable, expected: &[&str]| {
        for partition in &partitions {
            assert_eq!(values(partition, ReadCommitted), expected);
            assert_eq!(partition.last_stable_offset().unwrap(), stable);
            assert_eq!(values(partition, ReadUncommitted), ["before", "aborted", "between", "committed"]);
        }
        consumer.seek_to_end(&[tp(0)]).unwrap();
        assert_eq!(
            (consumer.position(&tp(0)).unwrap(), consumer.end_offsets(&[tp(0)]).unwrap()[0].1),
            (stable, stable)
        );
    };
    expect(1, &["before"]);
    let unsent = one.send(ProducerRecord::new("t", "never")).unwrap();
    end(&one, false);
    assert_fails!(unsent.wait(), TransactionAborted);
    expect(3, &["before", "between"]);
    end(&other, true);
    expect(6, &["before", "between", "committed"]);
    write(&one, 0, "left open");
    broker.close().unwrap();
    assert_eq!(partitions[1].last_stable_offset().unwrap(), 8, "close should abort the open transaction");
    let verified = thalweg::verify(store.dir.path()).unwrap();
    assert!(verified.findings.is_empty(), "{verified}");
    assert_eq!(committed(&store.open(), 0), ["before", "between", "committed"]);
}

#[test]
fn transaction_commit_wakes_read_committed_fetches_and_share_consumers() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    let (producer, partition) = (begin(&broker, "id"), broker.partition(&tp(0)).unwrap());
    write(&producer, 0, &"x".repeat(1000));
    let options = FetchOptions::new().isolation_level(ReadCommitted).min_bytes(1000).max_wait(LONG);
    let jobs = delivery::jobs(&broker, delivery::config().share_isolation_level(ReadCommitted));
    let (mut fetch, mut take) = (partition.fetch_async(0, &options), Box::pin(jobs.take_async()));
    let (fetcher, taker) = (WakeCounter::new(), WakeCounter::new());
    assert!(fetcher.poll(&mut fetch).is_pending() && taker.poll(&mut take).is_pending());
    assert_eq!((fetcher.count(), taker.count()), (0, 0));
    end(&producer, true);
    assert_eq!((fetcher.count(), taker.count()), (1, 1));
    assert_eq!(ready(fetcher.poll(&mut fetch)).unwrap().decode(true).unwrap().len(), 1);
    assert!(ready(taker.poll(&mut take)).unwrap().is_some());
}

#[test]
fn second_producer_with_same_transactional_id_fences_first() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let zombie = begin(&broker, "id");
    write(&zombie, 0, "zombie");
    let producer = begin(&broker, "id");
    write(&producer, 0, "new");
    zombie.send(ProducerRecord::new("t", "late").partition(1)).unwrap().detach();
    assert_fails!(zombie.commit_transaction(), ProducerFenced);
    assert_fails!(zombie.abort_transaction(), ProducerFenced);
    drop(zombie);
    end(&producer, true);
    assert_eq!(committed(&broker, 0), ["new"]);
    assert_eq!(broker.partition(&tp(1)).unwrap().log_end().unwrap(), 0);
}

#[test]
fn misusing_the_transaction_api_returns_errors() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(75)); // smaller than a marker batch
    assert_fails!(broker.producer(ProducerConfig::new()).unwrap().init_transactions(), IllegalState);
    let slow = broker.producer(ProducerConfig::new().transactional_id("id").transaction_timeout(31 * LONG)).unwrap();
    assert_fails!(slow.begin_transaction(), IllegalState);
    assert_fails!(slow.init_transactions(), InvalidTransactionTimeout);
    let producer = begin(&broker, "id");
    assert_fails!(producer.begin_transaction(), IllegalState);
    assert_fails!(producer.schedule(ProducerRecord::new("t", "v"), 0), IllegalState);
    write(&producer, 0, "half");
    producer.send(ProducerRecord::new("t", &[0; 100])).unwrap().detach();
    assert_fails!(producer.commit_transaction(), TransactionAbortable);
    end(&producer, false);
    write(&producer, 0, "whole");
    producer.commit_transaction().unwrap();
    assert_fails!(producer.send(ProducerRecord::new("t", "outside")), IllegalState);
    assert_fails!(
        ready(WakeCounter::new().poll(&mut producer.send_async(ProducerRecord::new("t", "outside")))),
        IllegalState
    );
    assert_fails!(producer.commit_transaction(), IllegalState);
    assert_eq!(committed(&broker, 0), ["whole"]);
}

#[test]
fn transaction_is_aborted_after_its_timeout() {
    let world = SimulatedBroker::with_topic(1, no_fsync());
    let (producer, dropped) = (begin(&world.broker, "id"), begin(&world.broker, "dropped"));
    write(&dropped, 0, "dropped");
    send_each(&world.broker, ["first"]);
    write(&producer, 0, "slow");
    send_each(&world.broker, ["second"]);
    drop(dropped);
    world.advance(Duration::from_secs(59));
    assert_eq!(committed(&world.broker, 0), ["first"]);
    world.advance(Duration::from_secs(1));
    assert_eq!(committed(&world.broker, 0), ["first", "second"]);
    assert_fails!(producer.commit_transaction(), TransactionAbortable);
    end(&producer, false);
    write(&producer, 0, "third");
    end(&producer, true);
    world.advance(Duration::from_secs(7 * 24 * 3600));
    producer.send(ProducerRecord::new("t", "expired")).unwrap().detach();
    assert_fails!(producer.commit_transaction(), InvalidProducerIdMapping);
    let producer = begin(&world.broker, "id");
    write(&producer, 0, "fourth");
    end(&producer, true);
    assert_eq!(committed(&world.broker, 0), ["first", "second", "third", "fourth"]);
}

#[test]
fn transactional_offsets_take_effect_when_transaction_commits() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["0", "1", "2"]);
    let (one, other, mut next) = (begin(&broker, "one"), begin(&broker, "other"), reader(&broker));
    send_offset(&broker, &one, 1);
    send_offset(&broker, &other, 2);
    next.assign(&[tp(0)]).unwrap();
    assert!(next.poll(Duration::ZERO).unwrap().is_empty());
    assert_fails!(next.position(&tp(0)), Timeout);
    thread::scope(|scope| {
        scope.spawn(|| [&other, &one].map(|producer| end(producer, true)));
        assert_eq!(next.poll(LONG).unwrap().iter().map(|record| record.offset()).collect::<Vec<_>>(), [2]);
    });
    send_offset(&broker, &one, 0);
    end(&one, false);
    assert_eq!(offset(&broker), Some(2));
    send_offset(&broker, &one, 1);
    next.commit_sync().unwrap();
    let seen = open_read_only(store.dir.path()).unwrap().group("g").unwrap();
    assert_eq!(seen.offsets[0].lag(), Some(0), "a plain commit after an open transaction should be visible");
    end(&one, true);
    assert_eq!(offset(&broker), Some(3));
    broker.close().unwrap();
    assert_eq!(offset(&store.open()), Some(3));
}

#[test]
fn read_only_broker_reports_no_offset_that_an_unreadable_transaction_may_have_replaced() {
    let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, TopicConfig::new());
    broker.alter_group_offsets("g", &[(tp(0), 0.into())]).unwrap();
    let producer = begin(&broker, "id");
    send_offset(&broker, &producer, 0);
    Background::of(&broker).flush();
    disk.kill_broker(broker);
    let describe = || open_read_only(store.dir.path()).unwrap().group("g");
    describe().unwrap();
    let paths = fs::read_dir(store.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.to_string_lossy().contains("__transaction_state-")) {
        fs::remove_dir_all(path).unwrap();
    }
    assert!(describe().unwrap_err().to_string().contains("__transaction_state"));
    assert_eq!(open_read_only(store.dir.path()).unwrap().groups().unwrap().len(), 1);
}

#[test]
fn stale_group_member_cannot_commit_transaction() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["input"]);
    let (producer, mut member) = (begin(&broker, "id"), reader(&broker));
    member.subscribe(&["t"]).unwrap();
    let (offsets, group) = (member.poll(LONG).unwrap().next_offsets(), member.group_metadata().unwrap());
    write(&producer, 0, "output");
    member.unsubscribe().unwrap();
    assert_fails!(producer.send_offsets_to_transaction(&offsets, &group), CommitFailed);
    assert_fails!(producer.commit_transaction(), TransactionAbortable);
    end(&producer, false);
    assert_eq!((committed(&broker, 0), offset(&broker)), (vec!["input".to_owned()], None));
}

#[test]
fn open_transaction_blocks_compaction_but_not_deletion() {
    let config =
        no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(256).min_cleanable_dirty_ratio(0.0);
    let SimulatedBroker { broker, store, .. } = SimulatedBroker::with_topic(1, config);
    let (producer, partition) = (begin(&broker, "id"), broker.partition(&tp(0)).unwrap());
    for (value, commits) in [("old", true), ("kept", true), ("aborted", false)] {
        write(&producer, 0, value);
        end(&producer, commits);
    }
    for _ in 0..4 {
        write(&producer, 0, "open");
    }
    Background::of(&broker).run().unwrap();
    assert_eq!(values(&partition, ReadUncommitted), ["kept", "open", "open", "open", "open"]);
    assert_eq!(committed(&broker, 0), ["kept"]);
    broker.alter_topic("t", no_fsync()).unwrap();
    assert_eq!((partition.delete_records(7).unwrap(), partition.last_stable_offset().unwrap()), (7, 7));
    end(&producer, false);
    assert!(committed(&broker, 0).is_empty());
    let indexes = || names(&store.dir.path().join("t-0"), "txnindex").len();
    assert_eq!((indexes(), partition.delete_records(11).unwrap(), indexes()), (1, 11, 0));
    write(&producer, 0, "gone with its topic");
    broker.delete_topic("t").unwrap();
    end(&producer, true);
}

#[test]
fn fetch_stops_listing_aborted_transaction_after_compaction_removes_its_marker() {
    let config =
        no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(256).min_cleanable_dirty_ratio(0.0);
    let world = SimulatedBroker::with_topic(1, config.delete_retention(LONG));
    let (producer, read_only) = (begin(&world.broker, "id"), open_read_only(world.store.dir.path()).unwrap());
    let partitions = [world.broker.partition(&tp(0)).unwrap(), read_only.partition(&tp(0)).unwrap()];
    let options = FetchOptions::new().isolation_level(ReadCommitted);
    let listed = || partitions.each_ref().map(|it| it.fetch(0, &options).unwrap().aborted_transactions().count());
    write(&producer, 0, "aborted");
    end(&producer, false);
    assert_eq!(listed(), [1, 1]);
    for _ in 0..8 {
        write(&producer, 0, "committed");
        end(&producer, true);
        world.advance(2 * LONG);
        Background::of(&world.broker).run().unwrap();
    }
    assert_eq!(listed()[0], 0);
    eventually("the read-only broker's list of aborted transactions to empty", || listed() == [0, 0]);
}

#[test]
fn compaction_spares_aborted_records_in_a_young_segment_that_contains_the_log_start() {
    let config = no_fsync().cleanup_policy(CleanupPolicy::CompactAndDelete).internal_segment_bytes(1000);
    let world = SimulatedBroker::with_topic(1, config.min_compaction_lag(10 * LONG));
    let producer = begin(&world.broker, "id");
    let partition = world.broker.partition(&tp(0)).unwrap();
    for (value, commits) in [("deleted", true), ("aborted", false), (&"fills the next segment".repeat(35), true)] {
        write(&producer, 0, value);
        end(&producer, commits);
    }
    partition.delete_records(2).unwrap();
    let has_aborted_record = || {
        world.broker.compact_now().unwrap();
        values(&partition, ReadUncommitted).iter().any(|value| value == "aborted")
    };
    assert!(has_aborted_record());
    world.advance(11 * LONG);
    assert!(!has_aborted_record());
}

#[test]
fn pending_send_does_not_leak_into_next_transaction() {
    for (commits, creates_topic) in [(false, true), (true, true), (false, false)] {
        let world = SimulatedBroker::new(BrokerConfig::new());
        let (producer, task) = (begin(&world.broker, "id"), WakeCounter::new());
        let mut late = producer.send_async(ProducerRecord::new("t", "late"));
        assert!(task.poll(&mut late).is_pending());
        end(&producer, commits);
        let create = || world.broker.create_topic("t", 1, no_fsync()).map(drop).unwrap();
        if creates_topic {
            create()
        } else {
            world.advance(3 * LONG)
        }
        assert_fails!(ready(task.poll(&mut late)), IllegalState);
        if !creates_topic {
            create();
        }
        let records = [ProducerRecord::new("t", "late")].into_iter().inspect(|_| end(&producer, true));
        assert_fails!(producer.send_all(records).unwrap().wait(), IllegalState);
        write(&producer, 0, "next");
        end(&producer, true);
        assert_eq!(committed(&world.broker, 0), ["next"]);
    }
}

#[test]
fn unreadable_partition_blocks_neither_open_nor_other_transactions() {
    let config = || BrokerConfig::new().store_reserve_bytes(0);
    let SimulatedBroker { broker, disk, store } = SimulatedBroker::new(config());
    broker.create_topic("t", 2, no_fsync()).unwrap();
    let killed = begin(&broker, "killed");
    write(&killed, 1, "left open");
    let (cut, copies) = (Cut { at: disk.operations(), survival: Survival::Everything, seed: 0 }, TestDir::new());
    // Fail each read during the open in turn, until the one that loads the partition's producer state fails.
    let with_fault = |count: usize| {
        let (data, failing) = (copies.dir.path().join(count.to_string()), SimulatedDisk::new());
        disk.cut(&cut).write(store.dir.path(), &data).unwrap();
        failing.fail(Fault::of(OperationKind::Read).after(count));
        let broker = failing.open_broker(&data, config().read_mode(thalweg::ReadMode::Pread)).ok()?;
        failing.heal();
        broker.partition(&tp(1)).ok()?.log_end().ok()?;
        let plain = broker.producer(ProducerConfig::new()).ok()?;
        let error = plain.send(ProducerRecord::new("t", "plain").partition(1)).unwrap().wait().err()?;
        error.to_string().contains("read the segment").then_some((broker, data))
    };
    let (broker, data) = (0..100).find_map(with_fault).unwrap();
    let producer = begin(&broker, "id");
    assert_fails!(producer.send(ProducerRecord::new("t", "refused").partition(1)).unwrap().wait(), Io);
    end(&producer, false);
    write(&producer, 0, "healthy");
    end(&producer, true);
    assert_eq!([committed(&broker, 0), committed(&broker, 1)].concat(), ["healthy"]);
    let _ = broker.close();
    let broker = open(data).unwrap();
    let producer = begin(&broker, "killed");
    write(&producer, 1, "next");
    end(&producer, true);
    assert_eq!(committed(&broker, 1), ["next"]);
}

#[test]
fn callback_run_by_transaction_commit_can_take_backup() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, TopicConfig::new());
    let (producer, copies) = (begin(&broker, "id"), tempfile::tempdir().unwrap());
    let broker = Arc::new(broker);
    let (same, copy, (sender, outcomes)) = (Arc::clone(&broker), copies.path().join("copy"), mpsc::channel());
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    ack.on_complete(move |_| sender.send(same.checkpoint(copy).map(drop)).unwrap());
    let committer = thread::spawn(move || producer.commit_transaction());
    outcomes.recv_timeout(LONG).unwrap().unwrap();
    committer.join().unwrap().unwrap();
    assert_eq!(committed(&open(copies.path().join("copy")).unwrap(), 0), ["v"]);
}

#[test]
fn abort_on_full_disk_completes_before_transaction_timeout() {
    let world = with_input();
    let producer = begin(&world.broker, "id");
    fill(&world.broker, &producer, 1);
    world.disk.fail(Fault::of(OperationKind::Write).after(2).errno(28).for_ever());
    assert!(producer.abort_transaction().unwrap_err().is_retriable());
    world.disk.heal();
    assert_eq!(world.broker.partition(&tp(2)).unwrap().last_stable_offset().unwrap(), 0);
    world.advance(LONG);
    assert!(atomic_commits(&world.broker).unwrap().is_empty());
}

/// Writes transaction `number`: a record to partitions 1 and 2, and `number` as the committed offset of partition 0.
fn fill(broker: &Broker, producer: &Producer, number: Offset) {
    let value = number.to_string();
    // This record becomes durable before any unsynced state of the coordinator.
    producer.send(ProducerRecord::new("t", &value).partition(1).durability(Durability::Fsync)).unwrap().detach();
    write(producer, 2, &value);
    send_offset(broker, producer, number);
}

/// Returns the numbers of the committed transactions, or an error if any transaction is partial or still open.
fn atomic_commits(broker: &Broker) -> Result<Vec<Offset>, String> {
    let (one, other, offset) = (committed(broker, 1), committed(broker, 2), offset(broker));
    let numbers: Vec<Offset> = one.iter().map(|value| value.parse().unwrap()).collect();
    let mut partitions = (1..3).map(|number| broker.partition(&tp(number)).unwrap());
    let is_open = partitions.any(|partition| partition.last_stable_offset().unwrap() < partition.log_end().unwrap());
    let is_whole = one == other && offset == numbers.last().copied() && !is_open;
    is_whole.then_some(numbers).ok_or_else(|| format!("{one:?}, {other:?}, offset {offset:?}, open: {is_open}"))
}

/// Returns a broker with input records in partition 0 of a topic in mode `os`.
fn with_input() -> SimulatedBroker {
    let world = SimulatedBroker::new(BrokerConfig::new().store_reserve_bytes(0).offsets_topic_num_partitions(1));
    world.broker.create_topic("t", 3, no_fsync()).unwrap();
    let input = ProducerRecord::new("t", "input").partition(0).durability(Durability::Fsync);
    world.broker.producer(ProducerConfig::new()).unwrap().send_all(vec![input; 9]).unwrap().wait().unwrap();
    world
}

/// Cuts the power at every disk operation of three transactions, of which the second is aborted. `omitted_sync` is a sync
/// to omit.
fn cut_everywhere(omitted_sync: Option<SyncPoint>) -> Result<(), String> {
    let SimulatedBroker { broker, disk, store } = with_input();
    let (mut from, producer) = (disk.operations(), begin(&broker, "id"));
    if let Some(point) = omitted_sync {
        disk.switch_off(point);
    }
    let is_long = crate::search_size::is_long_search();
    if !is_long {
        send_offset(&broker, &producer, 0); // skips the slow cuts during creation of the internal topics
        from = disk.operations();
    }
    let returned = [1, 2, 3].map(|number| {
        fill(&broker, &producer, number);
        end(&producer, number != 2);
        disk.operations()
    });
    let seeds = if is_long { 12 } else { 2 };
    // A negative control stops at its first failure, which a stride could miss.
    let stride = if omitted_sync.is_some() { 1 } else { search_size(7, 1) };
    for at in (from..=returned[2]).rev().step_by(stride) {
        let some = (0..seeds).map(|seed| (Survival::Some, seed + 100 * at as u64));
        for (survival, seed) in some.chain([(Survival::Nothing, 0), (Survival::Everything, 0)]) {
            let (cut, after) = (Cut { at, survival, seed }, tempfile::tempdir().unwrap());
            let data = after.path().join("data");
            disk.cut(&cut).write(store.dir.path(), &data).unwrap();
            let broker = SimulatedDisk::new().open_broker(&data, BrokerConfig::new().store_reserve_bytes(0)).unwrap();
            let mut found = atomic_commits(&broker).map_err(|wrong| format!("{cut:?}: {wrong}"))?;
            let promised = usize::from(returned[0] <= at) + usize::from(returned[2] <= at);
            if ![1, 3].starts_with(&found) || found.len() < promised {
                return Err(format!("{cut:?}: {found:?}"));
            }
            let aborted = values(&broker.partition(&tp(1)).unwrap(), ReadUncommitted).len() - found.len();
            let index = fs::read(data.join("t-1/00000000000000000000.txnindex")).unwrap_or_default();
            if index.len() != 34 * aborted {
                return Err(format!("{cut:?}: {} bytes of index for {aborted} aborts", index.len()));
            }
            if !is_long && survival != Survival::Everything {
                continue;
            }
            // The next commit must not include leftover records of an earlier transaction.
            let producer = begin(&broker, "id");
            fill(&broker, &producer, 4);
            end(&producer, true);
            found.push(4);
            assert_eq!(atomic_commits(&broker), Ok(found), "{cut:?}");
        }
    }
    Ok(())
}

/// Defends D25.
#[test]
fn transactions_are_atomic_across_power_cuts() {
    cut_everywhere(None).unwrap();
}

#[test]
fn negative_control_missing_transaction_fsync_is_detected() {
    cut_everywhere(Some(SyncPoint::Commit)).unwrap_err();
    assert!(cut_everywhere(Some(SyncPoint::AbortedIndex)).unwrap_err().contains("index"));
}

/// Defends D25.
#[test]
fn transaction_stays_atomic_when_disk_fails_during_commit() {
    for count in (0..).step_by(search_size(2, 1)) {
        let SimulatedBroker { broker, disk, store } = with_input();
        let producer = begin(&broker, "id");
        fill(&broker, &producer, 1);
        disk.fail(Fault::any().after(count).for_ever());
        let is_committed = producer.commit_transaction().is_ok();
        let was_seen = !committed(&broker, 1).is_empty();
        disk.kill_broker(broker);
        drop(producer);
        disk.heal();
        let found = atomic_commits(&disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap()).unwrap();
        assert!(found == [1] || !(is_committed || was_seen), "{count}");
        if is_committed {
            return assert!(count > 8);
        }
    }
}

#[test]
fn transaction_commit_that_fails_on_full_disk_completes_once_space_is_freed() {
    let mut decided_failures = 0;
    for count in 0.. {
        let world = with_input();
        let producer = begin(&world.broker, "id");
        fill(&world.broker, &producer, 1);
        world.disk.fail(Fault::of(OperationKind::Write).after(count).errno(28).for_ever());
        let Err(error) = producer.commit_transaction() else { break };
        assert!(error.is_retriable(), "{count}: {error}");
        world.disk.heal();
        if reader(&world.broker).committed(&[tp(0)]).is_ok() {
            decided_failures += 1;
            assert_fails!(producer.abort_transaction(), InvalidTxnState);
            world.advance(LONG);
            assert_eq!(atomic_commits(&world.broker).unwrap(), [1]);
        }
        end(&producer, true);
        assert_eq!(atomic_commits(&world.broker).unwrap(), [1]);
    }
    assert!(decided_failures >= 2, "the disk should fill up between the markers");
}

/// Defends D25.
#[test]
fn transactions_are_atomic_in_backups() {
    let (store, copies, is_over) = (TestDir::new(), tempfile::tempdir().unwrap(), AtomicBool::new(false));
    let broker = store.open_with_topic(3, TopicConfig::new());
    let copy = |number: usize| copies.path().join(number.to_string());
    let backups = search_size(4, 10);
    thread::scope(|scope| {
        scope.spawn(|| {
            let producer = begin(&broker, "id");
            for number in (1..3000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                fill(&broker, &producer, number);
                end(&producer, number % 3 != 0);
            }
        });
        for number in 0..backups {
            eventually("another commit", || committed(&broker, 1).len() > number);
            broker.checkpoint(copy(number)).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    for number in 0..backups {
        let found = atomic_commits(&open(copy(number)).unwrap()).unwrap();
        assert!(found.len() > number && found.iter().all(|number| number % 3 != 0), "{found:?}");
    }
}

#[test]
fn failed_sync_of_a_backup_does_not_blame_the_broker() {
    let mut blamed_copies = 0;
    for syncs in 0.. {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker(dir.path().join("data"), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = begin(&broker, "id");
        write(&producer, 0, "open");
        Background::of(&broker).flush();
        disk.fail(Fault::of(OperationKind::Sync).after(syncs));
        let Err(error) = broker.backup(dir.path().join("copy")) else { break };
        if producer.commit_transaction().is_ok() {
            assert!(!error.to_string().contains("open it again"), "{error}");
            blamed_copies += usize::from(error.to_string().contains("write the copy"));
        }
    }
    assert!(blamed_copies > 0);
}

#[test]
fn open_sets_aside_transaction_state_written_by_kafka() {
    let store = TestDir::new();
    store.open_with_topic(1, no_fsync()).close().unwrap();
    let (dir, segment) = (store.dir.path(), "__transaction_state-0/00000000000000000000.log");
    fs::create_dir(dir.join("__transaction_state-0")).unwrap();
    fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1").join(segment), dir.join(segment))
        .unwrap();
    for _ in 0..2 {
        let broker = store.open();
        let producer = begin(&broker, "id");
        write(&producer, 0, "v");
        end(&producer, true);
        broker.close().unwrap();
        assert_eq!(names(dir, "-stray").len(), 1);
        fs::remove_file(dir.join("__transaction_state.topic")).unwrap();
    }
    assert_eq!(committed(&store.open(), 0), ["v", "v"]);
}

#[test]
fn timeout_counts_from_the_first_partition_of_a_transaction() {
    let world = SimulatedBroker::with_topic(3, no_fsync());
    let config = ProducerConfig::new().transactional_id("t").transaction_timeout(Duration::from_secs(10));
    let producer = world.broker.producer(config).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    for partition in 0..3 {
        producer.send(ProducerRecord::new("t", "value").partition(partition)).unwrap().wait().unwrap();
        world.advance(Duration::from_secs(4));
    }
    let error = producer.commit_transaction().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::TransactionAbortable { .. }), "{error}");
}

#[test]
fn close_waits_for_an_abort_that_the_timer_has_begun() {
    with_schedules(30, || {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let producer = begin(&broker, "id");
        write(&producer, 0, "aborted");
        drop(producer); // wakes the timer
        broker.close().unwrap();
        let reader = open_read_only(store.dir.path()).unwrap();
        assert_eq!(reader.partition(&tp(0)).unwrap().log_end().unwrap(), 2, "the marker must follow the record");
    });
}
