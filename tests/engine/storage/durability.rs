//! The durability guarantees of the manual: what survives power cuts, killed processes and failed syncs.

use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{
    Broker, BrokerConfig, Durability, ErrorKind, FetchOptions, Offset, Producer, ProducerConfig, ProducerRecord,
    RecordMetadata, TopicConfig, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{SimulatedBroker, TestDir, before_each_operation, in_virtual_time, send_each};

fn send(producer: &Producer, durability: Durability) -> thalweg::Result<RecordMetadata> {
    producer.send(ProducerRecord::new("t", "v").durability(durability))?.wait()
}

fn log_end(broker: &Broker) -> Offset {
    broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap()
}

/// Opens a copy of the directory as a power cut would leave it if all unsynced data were lost.
fn after_a_power_cut(disk: &SimulatedDisk, data: &Path) -> Broker {
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    let after = data.with_file_name(format!("after-{}", cut.at));
    assert!(disk.cut(&cut).write(data, &after).unwrap());
    Broker::open(after).unwrap()
}

/// Defends D1 and D5.
#[test]
fn fsync_record_survives_power_cut() {
    for topic in [Durability::Os, Durability::Interval, Durability::Fsync] {
        for requested in [Durability::Os, Durability::Fsync] {
            let dir = tempfile::tempdir().unwrap();
            let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
            let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
            broker.create_topic("t", 1, TopicConfig::new().durability(topic)).unwrap();
            let sent = send(&broker.producer(ProducerConfig::new()).unwrap(), requested).unwrap();
            assert!(topic.max(requested) <= sent.durability);
            let survives = topic.max(requested) == Durability::Fsync;
            assert_eq!(sent.durable_offset, Offset::from(survives));
            assert_eq!(log_end(&after_a_power_cut(&disk, &data)), Offset::from(survives), "{topic}, {requested}");
        }
    }
}

/// Mode `os` is the control case: its records are never synced.
///
/// Defends D2.
#[test]
fn interval_mode_syncs_after_flush_interval_or_flush_messages() {
    let interval = || TopicConfig::new().durability(Durability::Interval);
    let never = Duration::from_secs(3600);
    // One record is sent every 2 ms. Each case names the first one that finds an earlier record durable.
    for (config, expected) in [
        (interval().flush_interval(Duration::from_millis(5)), Some(3)),
        (interval().flush_interval(never).flush_messages(3), Some(3)),
        (interval().flush_interval(never).flush_messages(1_000_000), None),
        (TopicConfig::new().durability(Durability::Os).flush_interval(Duration::from_millis(5)), None),
    ] {
        in_virtual_time(move || {
            let dir = tempfile::tempdir().unwrap();
            let broker = Broker::open(dir.path()).unwrap();
            broker.create_topic("t", 1, config).unwrap();
            let producer = broker.producer(ProducerConfig::new()).unwrap();
            let is_durable = |_| {
                thread::sleep(Duration::from_millis(2));
                send(&producer, Durability::Os).unwrap().durable_offset > 0
            };
            assert_eq!((0..5000).position(is_durable), expected);
        });
    }
    // After the sync, the records survive a power cut, whether the topic or the record requested the interval.
    let os = TopicConfig::new().durability(Durability::Os);
    for (config, requested) in [(interval(), Durability::Os), (os, Durability::Interval)] {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, config).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..10 {
            assert_eq!(send(&producer, requested).unwrap().durability, Durability::Interval);
        }
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)), 0);
        Background::of(&broker).flush();
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)), 10);
    }
}

#[test]
#[cfg(feature = "lz4")]
fn record_that_is_refused_just_after_a_roll_does_not_delay_the_next_sync() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(&dir.path().join("data"), BrokerConfig::new()).unwrap();
        let config = TopicConfig::new().durability(Durability::Interval).flush_interval(Duration::from_secs(3600));
        broker.create_topic("t", 1, config.flush_messages(1).internal_segment_bytes(1024)).unwrap();
        // Only the log can refuse a compressed record for its size.
        let producer = broker.producer(ProducerConfig::new().compression_type(thalweg::Compression::Lz4)).unwrap();
        let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
        let mut random = crate::support::Random(1);
        let noise = Vec::from_iter((0..2000).map(|_| random.next() as u8));
        let send = |len: usize| producer.send(ProducerRecord::new("t", &noise[..len])).and_then(|ack| ack.wait());
        // The sync of a rolled segment takes so long that the refusal finds it unsealed.
        before_each_operation(&disk, |attempt| {
            if attempt.kind == OperationKind::Sync {
                thread::sleep(Duration::from_millis(1));
            }
        });

        send(600).unwrap();
        thread::sleep(Duration::from_millis(20));
        send(600).unwrap(); // rolls the segment
        thread::sleep(Duration::from_micros(500));
        assert!(matches!(send(2000).unwrap_err().kind(), ErrorKind::RecordTooLarge { .. }));
        thread::sleep(Duration::from_millis(20));
        send(1).unwrap();
        thread::sleep(Duration::from_millis(20));
        assert_eq!(Background::of(&broker).durable_end_offset(&partition), 3);
    });
}

/// A record whose sync failed must not be acknowledged later as if its sync were still to come.
///
/// Defends D10.
#[test]
fn interval_mode_acknowledges_nothing_after_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Interval)).unwrap();
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    let sent = producer.send(ProducerRecord::new("t", "written")).unwrap();
    disk.fail(Fault::of(OperationKind::Sync));
    Background::of(&broker).flush();
    assert!(matches!(sent.wait().unwrap_err().kind(), ErrorKind::Storage { .. }));
    assert!(matches!(send(&producer, Durability::Os).unwrap_err().kind(), ErrorKind::Storage { .. }));
}

/// The record's own request must count even though its topic was also in mode `fsync` when it was sent.
///
/// Defends D5.
#[test]
fn record_with_fsync_durability_is_synced_after_topic_changes_to_os_durability() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let record = ProducerRecord::new("t", "v").durability(Durability::Fsync);
    let mut ack = pin!(producer.send(record).unwrap());
    let mut context = Context::from_waker(Waker::noop());
    assert!(ack.as_mut().poll(&mut context).is_pending());
    broker.alter_topic("t", TopicConfig::new().durability(Durability::Os)).unwrap();
    Background::of(&broker).flush();
    producer.flush().unwrap();
    assert!(ack.as_mut().poll(&mut context).is_ready(), "the record was not synced");
}

/// The directory sync for a new segment fails with `EMFILE`. That must not count as a failed sync.
///
/// Defends D11.
#[test]
fn file_descriptor_exhaustion_is_transient() {
    const EMFILE: i32 = 24;
    let dir = tempfile::tempdir().unwrap();
    let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(500)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    disk.fail(Fault::of(OperationKind::SyncDir).errno(EMFILE).for_ever());
    let (sent, error) = (0..100).find_map(|at| Some((at, send(&producer, Durability::Fsync).err()?))).unwrap();
    assert!(sent > 1 && matches!(error.kind(), ErrorKind::Io { .. }), "after {sent}: {error}");
    assert_eq!(broker.stats().read_only_partitions, 0);
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    assert_eq!(partition.high_watermark().unwrap(), sent);
    disk.heal();
    let next = send(&producer, Durability::Fsync).unwrap();
    assert_eq!(
        (next.offset, partition.high_watermark().unwrap()),
        (sent + 1, sent + 2),
        "the record with the unknown outcome must be in the log"
    );
    assert_eq!(log_end(&after_a_power_cut(&disk, &data)), sent + 2);
}

/// Defends D13.
#[test]
fn successful_close_makes_all_records_durable() {
    for is_closed in [false, true] {
        for fails in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
            let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
            broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
            let config = ProducerConfig::new().linger(Duration::from_secs(3600)).enable_idempotence(false);
            let producer = broker.producer(config).unwrap();
            producer.send(ProducerRecord::new("t", "v")).unwrap().detach(); // still in the producer's batch
            if fails {
                disk.fail(Fault::of(OperationKind::Sync));
            }
            match is_closed {
                false => disk.kill_broker(broker),
                true => assert_eq!(broker.close().is_err(), fails),
            }
            let left = after_a_power_cut(&disk, &data);
            let is_safe = is_closed && !fails;
            assert_eq!((left.recovery().clean, log_end(&left)), (is_safe, Offset::from(is_safe)));
        }
    }
}

/// Defends D9.
#[test]
fn log_start_that_a_killed_process_has_moved_is_durable_once_it_is_visible() {
    kill_deletion_at_each_operation(false);
}

/// On a full disk, the checkpoint is overwritten, so a sync of its name is not enough.
#[test]
fn log_start_that_a_killed_process_has_written_in_place_is_durable_once_it_is_visible() {
    kill_deletion_at_each_operation(true);
}

/// Asserts that the log start which the next process sees also survives a power cut.
fn kill_deletion_at_each_operation(is_disk_full: bool) {
    const ENOSPC: i32 = 28;
    for operations in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let open = || disk.open_broker(&data, BrokerConfig::new()).unwrap();
        let partition = |broker: &Broker| broker.partition(&TopicPartition::new("t", 0)).unwrap();
        let broker = open();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        send_each(&broker, ["a", "b"]);
        broker.close().unwrap();
        let broker = open();
        if is_disk_full {
            disk.fail(Fault::of(OperationKind::Create).errno(ENOSPC).for_ever());
        }
        let (same_disk, kill_at) = (disk.clone(), disk.operations() + operations);
        before_each_operation(&disk, move |_| {
            if kill_at <= same_disk.operations() {
                same_disk.kill();
            }
        });
        let is_complete = partition(&broker).delete_records(1).is_ok();
        assert!(is_complete || kill_at <= disk.operations(), "only the kill should fail the deletion");
        let is_in_place = 0 < disk.count(SyncPoint::CheckpointInPlace);
        disk.set_observer(None);
        disk.kill_broker(broker);
        disk.heal();
        let broker = open();
        let starts = [&broker, &after_a_power_cut(&disk, &data)].map(|broker| partition(broker).log_start().unwrap());
        assert_eq!(starts[0], starts[1], "after {operations} operations");
        if is_complete {
            assert_eq!((starts[0], is_in_place), (1, is_disk_full));
            break;
        }
    }
}

/// The next process appends to an empty segment before it has verified what the killed one has left.
#[test]
fn error_in_the_verification_after_a_kill_loses_no_later_record() {
    const EIO: i32 = 5;
    for failing in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let open = || disk.open_broker(&data, BrokerConfig::new()).unwrap();
        let broker = open();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        disk.kill_broker(broker);
        std::fs::write(data.join("t-0/00000000000000000000.log"), [0; 100]).unwrap(); // written ahead of the first append
        let broker = open();
        send_each(&broker, ["a"]);
        let attempts = Arc::new(AtomicUsize::new(0));
        let (same_disk, counter) = (disk.clone(), Arc::clone(&attempts));
        before_each_operation(&disk, move |attempt| {
            if counter.fetch_add(1, Ordering::Relaxed) == failing {
                same_disk.fail(Fault::of(attempt.kind).errno(EIO));
            }
        });
        let is_durable = send(&broker.producer(ProducerConfig::new()).unwrap(), Durability::Fsync).is_ok();
        disk.set_observer(None);
        disk.heal();
        disk.kill_broker(broker);
        let end = log_end(&open());
        assert!(end == 2 || !is_durable, "an error in operation {failing} has left {end} records");
        if attempts.load(Ordering::Relaxed) <= failing {
            assert!(is_durable);
            break;
        }
    }
}

/// The files do not show the second recovery that the first one has replaced the segment with a copy.
#[test]
fn kill_after_the_copy_of_a_trimmed_segment_loses_no_later_record() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
    let send = |broker: &Broker| send(&broker.producer(ProducerConfig::new()).unwrap(), Durability::Fsync);
    let broker = SimulatedDisk::new().open_broker(&data, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    send(&broker).unwrap();
    broker.close().unwrap();

    let (open, same_disk) = (|| disk.open_broker(&data, BrokerConfig::new()).unwrap(), disk.clone());
    disk.kill_broker(open());
    let segment = data.join("t-0/00000000000000000000.log");
    std::fs::File::options().write(true).open(segment).unwrap().set_len(4096).unwrap(); // as if preallocated
    before_each_operation(&disk, move |attempt| match attempt.point {
        Some(SyncPoint::RecoveredSegment) => same_disk.fail(Fault::of(attempt.kind)),
        Some(SyncPoint::RecoveredNames) => same_disk.kill(),
        _ => {}
    });
    assert!(!disk.open_broker(&data, BrokerConfig::new()).is_ok_and(|broker| broker.recovery().is_whole()));
    disk.set_observer(None);
    disk.restart();

    let broker = open();
    send(&broker).unwrap();
    assert_eq!(log_end(&after_a_power_cut(&disk, &data)), 2);
}

#[test]
fn append_leaves_other_links_to_a_segment_and_its_indexes_unchanged() {
    let (store, other) = (TestDir::new(), tempfile::tempdir().unwrap());
    let fill = |broker: Broker| {
        send_each(&broker, [[7; 5000]; 3]);
        broker.close().unwrap();
    };
    fill(store.open_with_topic(1, TopicConfig::new()));
    let names = ["log", "index", "timeindex"].map(|extension| format!("00000000000000000000.{extension}"));
    names.iter().for_each(|name| std::fs::hard_link(store.file(name), other.path().join(name)).unwrap());
    let contents = || names.each_ref().map(|name| std::fs::read(other.path().join(name)).unwrap());
    let before = contents();
    fill(Broker::open(store.dir.path()).unwrap());
    assert!(contents() == before, "a linked file has changed");
    assert!(before[1].len() < std::fs::read(store.file(&names[1])).unwrap().len());
    let found = thalweg::verify(store.dir.path()).unwrap();
    assert!(found.findings.is_empty(), "{found}");
}

/// The first append replaces a hard-linked segment with a copy, whose name must be durable before any later acknowledgement.
#[test]
fn interrupted_copy_of_a_hard_linked_segment_loses_no_later_record() {
    for sequel in ["retry", "close", "kill"] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let send = |broker: &Broker| send(&broker.producer(ProducerConfig::new()).unwrap(), Durability::Fsync);
        let broker = SimulatedDisk::new().open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        send(&broker).unwrap();
        broker.close().unwrap();
        std::fs::hard_link(data.join("t-0/00000000000000000000.log"), dir.path().join("link")).unwrap();

        let disk = SimulatedDisk::new();
        let (open, same_disk) = (|| disk.open_broker(&data, BrokerConfig::new()).unwrap(), disk.clone());
        let mut broker = open();
        before_each_operation(&disk, move |attempt| match attempt.point {
            Some(SyncPoint::UnsharedSegmentName) if sequel == "kill" => same_disk.kill(),
            Some(SyncPoint::UnsharedSegmentName) => same_disk.fail(Fault::of(attempt.kind)),
            _ => {}
        });
        send(&broker).unwrap_err();
        disk.set_observer(None);
        if sequel == "kill" {
            disk.kill_broker(broker);
            broker = open();
        }
        if sequel == "retry" {
            send(&broker).unwrap_err();
        }
        if sequel != "kill" {
            broker.close().unwrap_err();
            broker = open();
        }
        send(&broker).unwrap();
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)), 2, "{sequel}");
    }
}

/// After a failed sync and a kill, the page cache holds pages that never reached the device. The control case is a disk
/// whose cache cannot be dropped.
///
/// Defends D15.
#[test]
fn data_only_in_page_cache_is_not_treated_as_durable() {
    for is_dropped in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let send = |broker: &Broker, value: u8| {
            let producer = broker.producer(ProducerConfig::new())?;
            producer.send(ProducerRecord::new("t", &[value; 20_000]))?.wait() // longer than a page
        };
        send(&broker, 1).unwrap();
        disk.fail(Fault::of(OperationKind::Sync));
        send(&broker, 2).unwrap_err();
        disk.kill_broker(broker);
        if !is_dropped {
            disk.switch_off_drop_cache();
        }
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        let acknowledged = send(&broker, 3).unwrap().offset;
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)) > acknowledged, is_dropped);
    }
}

/// A killed process leaves its writes in the page cache. Their writeback failed, and another process consumed the
/// error. The control case is a disk whose cache cannot be bypassed.
///
/// Defends D1 and D15.
#[test]
fn recovery_after_process_kill_verifies_unsynced_records_on_disk() {
    for is_read in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        let send = |broker: &Broker, durability| {
            let producer = broker.producer(ProducerConfig::new())?;
            producer.send(ProducerRecord::new("t", &[7; 20_000]).durability(durability))?.wait()
        };
        send(&broker, Durability::Os).unwrap();
        let file = data.join("t-0/00000000000000000000.log");
        disk.fail_writeback(&file).unwrap();
        disk.sync_elsewhere(&file).unwrap_err();
        disk.kill_broker(broker);
        if !is_read {
            disk.switch_off_drop_cache();
        }
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        assert_eq!(log_end(&broker), 1);
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)) == 1, is_read);
        let sent = send(&broker, Durability::Fsync).unwrap();
        assert_eq!((sent.offset, sent.durable_offset), (1, 2));
        assert_eq!(log_end(&after_a_power_cut(&disk, &data)) == 2, is_read);
    }
}

/// After a power cut, the page cache is empty and any unsynced write may be missing on the device. That holds even
/// on a disk that cannot distinguish one boot from another.
///
/// Defends D6.
#[test]
fn recovery_does_not_trust_unsynced_data_after_reboot() {
    for has_boot_id in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let disk = || {
            let disk = SimulatedDisk::new();
            if !has_boot_id {
                disk.switch_off_whereabouts();
            }
            disk
        };
        let first = disk();
        let broker = first.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..20 {
            drop(producer.send(ProducerRecord::new("t", &[7; 2000])).unwrap().wait().unwrap());
        }
        let can_all_be_read = |seed: u64| {
            let after = dir.path().join(seed.to_string());
            first.cut(&Cut { at: first.operations(), survival: Survival::Some, seed }).write(&data, &after).unwrap();
            let broker = disk().open_broker(&after, BrokerConfig::new()).unwrap();
            assert!(broker.recovery().partitions[0].damage.is_none(), "seed {seed}: {}", broker.recovery());
            let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
            (0..log_end(&broker)).all(|offset| {
                let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(0));
                fetched.and_then(|fetched| fetched.decode(true)).is_ok_and(|records| !records.is_empty())
            })
        };
        assert!((0..search_size(15, 100)).all(can_all_be_read));
    }
}

/// After an I/O error the page cache is unreliable, so the marker that lets the next process trust it must be removed.
///
/// Defends D15.
#[test]
fn io_error_makes_next_open_distrust_the_page_cache() {
    const ENOSPC: i32 = 28;
    for (fault, stays) in [
        (None, true),
        (Some(Fault::of(OperationKind::Write).errno(ENOSPC)), true),
        (Some(Fault::of(OperationKind::Write)), false),
        (Some(Fault::of(OperationKind::Sync)), false),
        (Some(Fault::of(OperationKind::SyncDir)), false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (disk, data) = (SimulatedDisk::new(), dir.path().join("data"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(300)).unwrap();
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        let send = || producer.send(ProducerRecord::new("t", &[7; 200]))?.wait();
        send().unwrap();
        let mark = data.join("thalweg.running");
        assert!(mark.exists());
        if let Some(fault) = fault {
            disk.fail(fault);
        }
        assert_eq!(send().is_err(), fault.is_some(), "{fault:?}");
        assert_eq!(mark.exists(), stays, "{fault:?}");
        drop(producer);
        let _ = broker.close();
        assert!(!mark.exists(), "close must remove the marker");
    }
}

#[test]
#[cfg(all(target_os = "linux", not(thalweg_portable)))]
fn journal_bypasses_the_page_cache() {
    use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags, statx};

    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let found = statx(CWD, dir.path().join(".lock"), AtFlags::empty(), StatxFlags::DIOALIGN);
    if !found.is_ok_and(|found| (1..=4096).contains(&found.stx_dio_offset_align)) {
        return println!("skipped: this file system does not support direct writes");
    }
    broker.create_topic("t", 8, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let journal_file = dir.path().canonicalize().unwrap().join("thalweg.journal/0");
    let is_direct = |descriptor: std::fs::DirEntry| {
        std::fs::read_link(descriptor.path()).ok().filter(|path| *path == journal_file)?;
        let info = std::fs::read_to_string(Path::new("/proc/self/fdinfo").join(descriptor.file_name())).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        Some(u32::from_str_radix(flags.trim(), 8).ok()? & OFlags::DIRECT.bits() != 0)
    };
    // The journal is created once syncs of several partitions are frequent.
    let is_found = (0..2000).any(|_| {
        let send = |number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap();
        (0..8).map(send).collect::<Vec<_>>().into_iter().for_each(|ack| _ = ack.wait().unwrap());
        std::fs::read_dir("/proc/self/fd").unwrap().flatten().filter_map(is_direct).any(|is_direct| is_direct)
    });
    assert!(is_found, "no journal file is open for direct I/O");
}

/// An open after a clean close takes a log without a snapshot to have no producers.
#[test]
fn first_producer_snapshot_survives_a_power_cut_after_a_close_without_appends() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    send_each(&store.open_with_topic(1, TopicConfig::new()), ["v"]);
    std::fs::remove_file(store.file("00000000000000000001.snapshot")).unwrap();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    let SimulatedBroker { broker, disk, store } = SimulatedBroker { broker, disk, store }.after_power_cut();
    broker.close().unwrap();
    let (after, cut) = (TestDir::new(), Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 });
    disk.cut(&cut).write(store.dir.path(), after.dir.path()).unwrap();
    let mut files = std::fs::read_dir(after.file("")).unwrap().map(|file| file.unwrap().path());
    assert!(files.any(|path| path.extension().is_some_and(|extension| extension == "snapshot")));
}
