//! A real block device that fails under an open broker. Acknowledged records must survive, nothing may be acknowledged
//! after a failed sync, and the shutdown must not count as clean.
//!
//! This is a separate binary because the tests unmount the device. A child process of another test would briefly
//! inherit their open files and keep the device busy.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]

mod device;

use std::path::Path;
use std::time::Duration;

use device::Device;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, Durability, Offset, OffsetAndMetadata, Producer, ProducerConfig,
    ProducerRecord, RecordMetadata, TopicConfig, TopicPartition,
};

/// Defends D1 and D10.
#[test]
fn failed_device_keeps_synced_records_and_stops_acknowledgements() {
    for (has_journal, preallocate) in [(true, false), (true, true), (false, false), (false, true)] {
        let Some(device) = mount(has_journal) else { return };
        let broker = open(&device.data(), TopicConfig::new().preallocate(preallocate));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        let mut consumer = consumer(&broker);
        for number in 0..200 {
            assert_eq!(send(&producer, number).unwrap().offset, number);
        }
        consumer.commit_sync_offsets(&[(name(), 150.into())]).unwrap();

        device.fail();
        for _ in 0..3 {
            let error = send(&producer, 200).unwrap_err();
            assert!(error.is_storage() && !error.is_retriable(), "{error}");
            let error = consumer.commit_sync_offsets(&[(name(), 200.into())]).unwrap_err();
            assert!(error.is_storage() && !error.is_retriable(), "{error}");
        }
        assert_eq!(verified_end(&broker), 200);
        device.heal();
        // The kernel has dropped the pages that it could not write, so a later successful sync proves nothing about
        // them.
        let error = send(&producer, 200).unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        assert_eq!(verified_end(&broker), 200);
        assert_eq!(committed(&consumer), 150);
        drop((producer, consumer));
        assert!(broker.close().is_err());

        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        let report = broker.recovery();
        assert!(!report.clean && report.is_whole() && report.clamped_offsets == 0, "{report}");
        let end = verified_end(&broker);
        assert!((200..=201).contains(&end), "{end}");
        assert_eq!(committed(&self::consumer(&broker)), 150);
        assert_eq!(send(&broker.producer(ProducerConfig::new().retries(0)).unwrap(), end).unwrap().offset, end);
        broker.close().unwrap();
    }
}

/// The file system has free space and has reserved some of it, but the device has none, so only the sync fails. The
/// device later accepts writes again, but the kernel has dropped the pages that failed.
///
/// This runs only with a journal. Without one, ext4 then loses a block that `fdatasync` had confirmed, even in a plain
/// loop of writes and syncs.
#[test]
fn fsync_reports_error_when_thin_provisioned_device_runs_out_of_space() {
    for preallocate in [false, true] {
        let Some(device) = mount(true) else { return };
        let broker = open(&device.data(), TopicConfig::new().preallocate(preallocate));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        for number in 0..200 {
            assert_eq!(send(&producer, number).unwrap().offset, number);
        }
        device.exhaust_backing_storage();
        let (first_failed, error) =
            (200..100_000).find_map(|number| Some((number, send(&producer, number).err()?))).unwrap();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        device.refill();
        let error = send(&producer, first_failed).unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        assert_eq!(verified_end(&broker), first_failed);
        drop(producer);
        assert!(broker.close().is_err());

        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        let report = broker.recovery();
        assert!(!report.clean && report.is_whole(), "{report}");
        let end = verified_end(&broker);
        assert!((first_failed..=first_failed + 1).contains(&end), "{end} of {first_failed}");
        assert_eq!(send(&broker.producer(ProducerConfig::new().retries(0)).unwrap(), end).unwrap().offset, end);
        broker.close().unwrap();
    }
}

/// In mode `interval`, the background sync is the first operation to fail.
///
/// Defends D2.
#[test]
fn failed_background_sync_stops_acknowledgements() {
    let Some(device) = mount(true) else { return };
    let config = TopicConfig::new().durability(Durability::Interval).flush_messages(10);
    let broker = open(&device.data(), config.flush_interval(Duration::from_secs(3600)));
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    for number in 0..100 {
        assert_eq!(send(&producer, number).unwrap().offset, number);
    }
    // The device is copied when it fails, which must not overlap a background sync.
    assert_eq!(broker.partition(&name()).unwrap().sync().unwrap(), 100);
    device.fail();
    let error = (100..1_000_000).find_map(|number| send(&producer, number).err()).unwrap();
    assert!(error.is_storage() && !error.is_retriable(), "{error}");
    device.heal();
    assert!(send(&producer, 0).is_err());
    drop(producer);
    assert!(broker.close().is_err());
    device.remount();
    let broker = Broker::open(device.data()).unwrap();
    // The kernel can store later pages without the one that has failed. Recovery then cuts off intact batches, which were never synced.
    let mut report = broker.recovery().clone();
    for partition in &mut report.partitions {
        partition.cut = None;
    }
    assert!(!report.clean && report.is_whole(), "{report}");
    assert!(100 <= verified_end(&broker));
}

/// Mode `os` does not guarantee that records reach the device, but a successful close does.
///
/// Defends D13.
#[test]
fn failed_sync_during_close_leaves_unclean_shutdown() {
    for has_journal in [true, false] {
        let Some(device) = mount(has_journal) else { return };
        let broker = open(&device.data(), TopicConfig::new().durability(Durability::Os));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        for number in 0..100 {
            assert_eq!(send(&producer, number).unwrap().offset, number);
        }
        device.fail();
        drop(producer);
        let error = broker.close().unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        device.heal();
        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        assert!(!broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
        verified_end(&broker);
    }
}

/// Mounts a device, or prints a notice and returns `None` if that is impossible or was not requested.
///
/// These tests are opt-in because failing devices can trigger kernel bugs. Linux 6.18 has been seen to lose a thread in
/// ext4 (`ext4_mb_use_inode_pa`) with this device.
fn mount(has_journal: bool) -> Option<Device> {
    if std::env::var_os("THALWEG_FAILING_DEVICE").is_none() {
        println!("skipped: a failing device can trigger kernel bugs; set THALWEG_FAILING_DEVICE=1 to run this test");
        return None;
    }
    Device::mount(has_journal)
        .inspect_err(|reason| println!("skipped: cannot create a failing device here: {reason}"))
        .ok()
}

fn open(data: &Path, config: TopicConfig) -> Broker {
    let broker = Broker::open(data).unwrap();
    broker.create_topic("t", 1, config.internal_segment_bytes(1 << 20)).unwrap();
    broker
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn send(producer: &Producer, number: Offset) -> thalweg::Result<RecordMetadata> {
    producer.send(ProducerRecord::new("t", &value(number)))?.wait()
}

fn value(offset: Offset) -> Vec<u8> {
    offset.to_string().repeat(30).into_bytes()
}

/// Returns the high watermark, and asserts that all records below it are readable and unchanged.
fn verified_end(broker: &Broker) -> Offset {
    let partition = broker.partition(&name()).unwrap();
    let end = partition.high_watermark().unwrap();
    let mut offset = 0;
    while offset < end {
        for record in &partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap() {
            assert_eq!((record.offset(), record.value().unwrap()), (offset, &*value(offset)));
            offset += 1;
        }
    }
    end
}

fn consumer(broker: &Broker) -> Consumer {
    let config = ConsumerConfig::new().group_id("group").auto_offset_reset(AutoOffsetReset::Earliest);
    broker.consumer(config.enable_auto_commit(false)).unwrap()
}

fn committed(consumer: &Consumer) -> Offset {
    let committed = consumer.committed(&[name()]).unwrap();
    committed[0].1.as_ref().map(OffsetAndMetadata::offset).unwrap()
}
