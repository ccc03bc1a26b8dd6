//! A device that fails while a directory on it is in use: what was acknowledged before is there when the device is back,
//! nothing is acknowledged behind a sync that failed, and the end is no end in order.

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
fn what_was_synced_is_there_and_nothing_more_is_acknowledged() {
    for (has_journal, preallocate) in [(true, false), (true, true), (false, false), (false, true)] {
        let Some(device) = mount(has_journal) else { return };
        let broker = open(&device.data(), TopicConfig::new().preallocate(preallocate));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        let mut consumer = consumer(&broker);
        (0..200).for_each(|number| assert_eq!(send(&producer, number).unwrap().offset, number));
        consumer.commit_sync_offsets(&[(name(), 150.into())]).unwrap();

        device.fail();
        for _ in 0..3 {
            let error = send(&producer, 200).unwrap_err();
            assert!(error.is_storage() && !error.is_retriable(), "{error}");
            let error = consumer.commit_sync_offsets(&[(name(), 200.into())]).unwrap_err();
            assert!(error.is_storage() && !error.is_retriable(), "{error}");
        }
        assert_eq!(visible(&broker), 200);
        device.heal();
        // The system has forgotten what it could not write: a sync that succeeds now says nothing about it.
        let error = send(&producer, 200).unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        assert_eq!(visible(&broker), 200);
        assert_eq!(committed(&consumer), 150);
        drop((producer, consumer));
        assert!(broker.close().is_err());

        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        let report = broker.recovery();
        assert!(!report.clean && report.is_whole() && report.clamped_offsets == 0, "{report}");
        let end = visible(&broker);
        assert!((200..=201).contains(&end), "{end}");
        assert_eq!(committed(&self::consumer(&broker)), 150);
        assert_eq!(send(&broker.producer(ProducerConfig::new().retries(0)).unwrap(), end).unwrap().offset, end);
        broker.close().unwrap();
    }
}

/// The file system has room, and reserved some of it, but the device has not: only the sync finds out. It takes what it
/// had before, and later everything again, but what was refused in between the system has forgotten. Only with a journal:
/// ext4 without one then loses a block that `fdatasync` had confirmed, in a plain loop of writes and syncs as well.
#[test]
fn a_device_that_has_less_room_than_it_promised_is_noticed_by_the_sync() {
    for preallocate in [false, true] {
        let Some(device) = mount(true) else { return };
        let broker = open(&device.data(), TopicConfig::new().preallocate(preallocate));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        (0..200).for_each(|number| assert_eq!(send(&producer, number).unwrap().offset, number));
        device.run_dry();
        let (refused, error) =
            (200..100_000).find_map(|number| Some((number, send(&producer, number).err()?))).unwrap();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        device.refill();
        let error = send(&producer, refused).unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        assert_eq!(visible(&broker), refused);
        drop(producer);
        assert!(broker.close().is_err());

        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        let report = broker.recovery();
        assert!(!report.clean && report.is_whole(), "{report}");
        let end = visible(&broker);
        assert!((refused..=refused + 1).contains(&end), "{end} of {refused}");
        assert_eq!(send(&broker.producer(ProducerConfig::new().retries(0)).unwrap(), end).unwrap().offset, end);
        broker.close().unwrap();
    }
}

/// In mode `interval` the sync in the background is the first to notice.
///
/// Defends D2.
#[test]
fn a_sync_in_the_background_that_fails_ends_the_acknowledgements() {
    let Some(device) = mount(true) else { return };
    let config = TopicConfig::new().durability(Durability::Interval).flush_messages(10);
    let broker = open(&device.data(), config.flush_interval(Duration::from_secs(3600)));
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    (0..100).for_each(|number| assert_eq!(send(&producer, number).unwrap().offset, number));
    device.fail();
    let error = (100..1_000_000).find_map(|number| send(&producer, number).err()).unwrap();
    assert!(error.is_storage() && !error.is_retriable(), "{error}");
    device.heal();
    assert!(send(&producer, 0).is_err());
    drop(producer);
    assert!(broker.close().is_err());
    device.remount();
    let broker = Broker::open(device.data()).unwrap();
    assert!(!broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
    visible(&broker);
}

/// Mode `os` promises nothing about the device, but the close does.
///
/// Defends D13.
#[test]
fn a_close_whose_sync_fails_is_no_close_in_order() {
    for has_journal in [true, false] {
        let Some(device) = mount(has_journal) else { return };
        let broker = open(&device.data(), TopicConfig::new().durability(Durability::Os));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        (0..100).for_each(|number| assert_eq!(send(&producer, number).unwrap().offset, number));
        device.fail();
        drop(producer);
        let error = broker.close().unwrap_err();
        assert!(error.is_storage() && !error.is_retriable(), "{error}");
        device.heal();
        device.remount();
        let broker = Broker::open(device.data()).unwrap();
        assert!(!broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
        visible(&broker);
    }
}

/// `None`, and a line that says so, where there is no such device, or nobody asked for it: a kernel can have defects where
/// devices fail, and Linux 6.18 has been seen to lose a thread in ext4 over this one (`ext4_mb_use_inode_pa`).
#[expect(clippy::print_stdout, reason = "a test that is skipped says so")]
fn mount(has_journal: bool) -> Option<Device> {
    if std::env::var_os("THALWEG_FAILING_DEVICE").is_none() {
        println!("skipped: a device that fails, which not every kernel survives; THALWEG_FAILING_DEVICE=1 asks for it");
        return None;
    }
    Device::mount(has_journal).inspect_err(|complaint| println!("skipped: no device that fails here: {complaint}")).ok()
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

/// The end of what can be seen. All of it can be read and is as it was sent.
fn visible(broker: &Broker) -> Offset {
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
