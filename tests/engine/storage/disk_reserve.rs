//! Full disks, and the reserve file (`store.reserve.bytes`) that keeps space for cleaning up.

#![cfg(target_os = "linux")]

use std::collections::BTreeMap;

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, Severity, TopicConfig, verify};

use crate::search_size::search_size;
use crate::support::{Random, in_virtual_time, tp, values_by_offset};

/// The reserve file is deleted, or replaced by a symlink, a larger file or a directory.
#[test]
fn deleted_or_replaced_disk_space_reserve_file_does_not_prevent_open() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let reserve = data.join("thalweg.reserve");
    let use_it = |bytes: u64| {
        let broker = Broker::open_with(&data, BrokerConfig::new().store_reserve_bytes(bytes)).unwrap();
        if broker.topic("t").is_err() {
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        }
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
        broker.close().unwrap();
        let found = verify(&data).unwrap();
        assert!(found.worst() < Some(Severity::Warning), "{found}");
    };
    use_it(1 << 20);
    std::fs::remove_file(&reserve).unwrap();
    use_it(1 << 20);
    std::fs::remove_file(&reserve).unwrap();
    std::os::unix::fs::symlink("/dev/full", &reserve).unwrap();
    use_it(1 << 20);
    std::fs::remove_file(&reserve).unwrap();
    std::fs::write(&reserve, vec![1; 3 << 20]).unwrap();
    use_it(1 << 20);
    assert!(std::fs::metadata(&reserve).unwrap().len() <= 3 << 20);
    std::fs::remove_file(&reserve).unwrap();
    use_it(0);
    std::fs::create_dir(&reserve).unwrap();
    let broker = Broker::open(&data).unwrap();
    broker.close().unwrap();
    let broker = Broker::open_with(&data, BrokerConfig::new().store_reserve_bytes(0)).unwrap();
    broker.close().unwrap();
}

/// Repeatedly fills a disk that has a reserve, closes or kills the broker, reopens it and frees space.
#[test]
fn repeatedly_filling_disk_that_has_space_reserve_loses_no_acknowledged_record() {
    in_virtual_time(fill_disk_repeatedly);
}

fn fill_disk_repeatedly() {
    for seed in 1..search_size(2, 8u64) {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let disk = SimulatedDisk::new();
        let config = || BrokerConfig::new().store_reserve_bytes(512 << 10);
        let open = || disk.open_broker(&data, config()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let mut broker = open();
        Background::of(&broker).create_offsets_topic(1).unwrap();
        let topic = |random: &mut Random| {
            let durability = [Durability::Os, Durability::Fsync, Durability::Fsync][random.below(3)];
            let config = TopicConfig::new().durability(durability).preallocate(random.below(3) == 0);
            config.internal_segment_bytes([20_000, 300_000][random.below(2)])
        };
        broker.create_topic("t", 2, topic(&mut random)).unwrap();
        broker.create_topic("u", 1, topic(&mut random)).unwrap();
        disk.set_capacity(Some(2 << 20));
        let mut due = [0i64; 2];
        for round in 0..6 {
            let mut full = false;
            {
                let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
                for number in 0..2000 {
                    let value = vec![b'x'; [100, 4000, 15_000][random.below(3)]];
                    let partition = random.below(2);
                    let name = if number % 5 == 0 { "u" } else { "t" };
                    let partition = if name == "u" { 0 } else { partition };
                    let record = ProducerRecord::new(name, &value).partition(partition as i32);
                    match producer.send(record.durability(Durability::Fsync)).unwrap().wait() {
                        Ok(sent) if name == "t" => due[partition] = sent.offset + 1,
                        Ok(_) => {}
                        Err(error) => {
                            assert!(error.is_retriable(), "seed {seed}, round {round}: {error}");
                            full = true;
                            if random.below(4) == 0 {
                                break;
                            }
                        }
                    }
                }
            }
            assert!(full, "the disk did not fill up");
            let _ = Background::of(&broker).run();
            let commit = |offset: i64| {
                let consumer = thalweg::ConsumerConfig::new().group_id("g").enable_auto_commit(false);
                let mut consumer = broker.consumer(consumer).unwrap();
                consumer.commit_sync_offsets(&[(tp(0), offset.into())])
            };
            commit(due[0]).unwrap_or_else(|error| panic!("seed {seed}, round {round}, commit: {error}"));
            match random.below(3) {
                0 => {
                    broker.close().unwrap_or_else(|error| panic!("seed {seed}, round {round}, close: {error}"));
                    disk.restart();
                    broker = open();
                }
                1 => {
                    disk.kill_broker(broker);
                    broker = open();
                }
                _ => {}
            }
            assert!(broker.recovery().is_whole());
            for number in 0..2 {
                let partition = broker.partition(&tp(number)).unwrap();
                assert!(partition.log_end().unwrap() >= due[number as usize]);
                let end = partition.high_watermark().unwrap();
                partition.delete_records(end).unwrap_or_else(|error| {
                    panic!("seed {seed}, round {round}, delete {end}: {error}");
                });
            }
            let _ = Background::of(&broker).run();
            if random.below(3) == 0 {
                broker.delete_topic("u").unwrap_or_else(|error| panic!("seed {seed}, round {round}, drop: {error}"));
                let _ = Background::of(&broker).run();
                broker.create_topic("u", 1, topic(&mut random)).unwrap();
            }
            let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
            for number in 0..2 {
                let sent = producer.send(ProducerRecord::new("t", "room again").partition(number)).unwrap().wait();
                let sent = sent.unwrap_or_else(|error| panic!("seed {seed}, round {round}, after: {error}"));
                due[number as usize] = sent.offset + 1;
            }
        }
    }
}

/// Covers brokers with and without a disk reserve.
#[test]
fn durable_records_survive_power_cuts_on_full_disk() {
    in_virtual_time(cut_power_on_full_disk);
}

fn cut_power_on_full_disk() {
    for seed in search_size(2..4, 1..8u64) {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let disk = SimulatedDisk::new();
        let has_reserve = seed % 3 == 0;
        let reserve = if has_reserve { 128 << 10 } else { 0 };
        let config = || BrokerConfig::new().store_reserve_bytes(reserve);
        let mut broker = disk.open_broker(&data, config()).unwrap();
        let topic = TopicConfig::new().preallocate(random.below(3) == 0);
        let topic = topic.internal_segment_bytes([2_000, 20_000][random.below(2)]);
        broker.create_topic("t", 2, topic).unwrap();
        disk.set_capacity(Some((100 << 10) + reserve));
        let mut sent: Vec<BTreeMap<i64, Vec<u8>>> = vec![BTreeMap::new(); 2];
        let (mut due, mut starts) = (vec![Vec::<(usize, i64)>::new(); 2], vec![Vec::<(usize, i64)>::new(); 2]);
        for round in 0..search_size(3, 5) {
            {
                let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
                let mut rejected = 0;
                for number in 0..220u32 {
                    let mut value = vec![b'x'; [100, 700, 1800][random.below(3)]];
                    value[..4].copy_from_slice(&number.to_be_bytes());
                    let partition = random.below(2);
                    let record = ProducerRecord::new("t", &value).partition(partition as i32);
                    match producer.send(record).unwrap().wait() {
                        Ok(metadata) => {
                            sent[partition].insert(metadata.offset, value);
                            due[partition].push((disk.operations(), metadata.durable_offset));
                        }
                        Err(error) => {
                            assert!(error.is_retriable(), "seed {seed}, round {round}: {error}");
                            rejected += 1;
                        }
                    }
                    if random.below(50) == 0 || rejected % 20 == 1 {
                        let _ = Background::of(&broker).run();
                    }
                    if rejected > 60 {
                        break;
                    }
                }
            }
            if random.below(2) == 0 {
                if random.below(2) == 0 {
                    let _ = broker.close();
                    disk.restart();
                } else {
                    disk.kill_broker(broker);
                }
                broker = match disk.open_broker(&data, config()) {
                    Ok(broker) => broker,
                    Err(error) => {
                        assert!(error.is_retriable(), "seed {seed}, round {round}: {error}");
                        disk.set_capacity(Some((200 << 10) + reserve));
                        disk.open_broker(&data, config()).unwrap()
                    }
                };
                assert!(broker.recovery().is_whole(), "seed {seed}, round {round}: {:?}", broker.recovery());
            }
            for (number, starts) in starts.iter_mut().enumerate() {
                let partition = broker.partition(&tp(number as i32)).unwrap();
                let (start, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
                match partition.delete_records(start + (end - start) * 3 / 4) {
                    Ok(start) => starts.push((disk.operations(), start)),
                    Err(error) => println!("seed {seed}, round {round}: {error}"),
                }
            }
            let _ = Background::of(&broker).run();
        }
        let operations = disk.operations();
        for number in 0..search_size(3, 9) {
            let at = 60 + random.below(operations - 60);
            let survival = [Survival::Nothing, Survival::Some, Survival::Entries][random.below(3)];
            let cut = Cut { at, survival, seed: random.next() };
            let to = dir.path().join(format!("after-{number}"));
            if !disk.cut(&cut).write(&data, &to).unwrap() {
                continue;
            }
            let after = SimulatedDisk::new().open_broker(&to, BrokerConfig::new().store_reserve_bytes(0));
            let after = after.unwrap_or_else(|error| panic!("seed {seed}, {cut}: {error}"));
            assert!(after.recovery().is_whole(), "seed {seed}, {cut}: {:?}", after.recovery());
            for partition in 0..2usize {
                let last = |list: &[(usize, i64)]| {
                    list.iter().filter(|(then, _)| *then <= at).map(|(_, offset)| *offset).max().unwrap_or(0)
                };
                let Ok(found) = after.partition(&tp(partition as i32)) else { continue };
                let (start, end) = (found.log_start().unwrap(), found.log_end().unwrap());
                assert!(end >= last(&due[partition]), "seed {seed}, {cut}: {end} < {}", last(&due[partition]));
                assert!(start >= last(&starts[partition]), "seed {seed}, {cut}: start {start}");
                for (offset, value) in values_by_offset(&found) {
                    if offset < last(&due[partition]) {
                        let expected = sent[partition].get(&offset).map(|value| String::from_utf8_lossy(value));
                        assert_eq!(expected.as_deref(), Some(value.as_str()), "seed {seed}, {cut}");
                    }
                }
            }
        }
    }
}

#[test]
fn oversized_disk_space_reserve_still_leaves_space_for_records() {
    in_virtual_time(fill_tmpfs_with_each_reserve);
}

fn fill_tmpfs_with_each_reserve() {
    struct Mounted(tempfile::TempDir);
    impl Drop for Mounted {
        fn drop(&mut self) {
            let _ = std::process::Command::new("umount").arg("-l").arg(self.0.path()).status();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let mounted =
        std::process::Command::new("mount").args(["-t", "tmpfs", "-o", "size=8m", "tmpfs"]).arg(dir.path()).status();
    if !mounted.is_ok_and(|status| status.success()) {
        println!("skipped: a tmpfs cannot be mounted here");
        return;
    }
    let dir = Mounted(dir);
    let data = dir.0.path().join("data");
    let mut sizes = Vec::new();
    for bytes in [1 << 40, 1 << 40, i64::MAX as u64, 20 << 20, 3 << 20, 3 << 20, 0] {
        let broker = Broker::open_with(&data, BrokerConfig::new().store_reserve_bytes(bytes)).unwrap();
        if broker.topic("t").is_err() {
            broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(300_000)).unwrap();
        }
        let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
        let mut taken = 0;
        for _ in 0..600 {
            let value = vec![7; 20_000];
            match producer.send(ProducerRecord::new("t", &value)).unwrap().wait() {
                Ok(_) => taken += 1,
                Err(error) => {
                    assert!(error.is_retriable(), "{error}");
                    break;
                }
            }
        }
        assert!((1..600).contains(&taken), "{bytes}: {taken}");
        drop(producer);
        let end = broker.partition(&tp(0)).unwrap().high_watermark().unwrap();
        if bytes != 0 {
            broker.partition(&tp(0)).unwrap().delete_records(end).unwrap();
            let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
            producer.send(ProducerRecord::new("t", "room again")).unwrap().wait().unwrap();
            broker.close().unwrap();
        } else {
            let _ = broker.close();
        }
        sizes.push((bytes, taken, std::fs::metadata(data.join("thalweg.reserve")).map_or(0, |found| found.len())));
    }
    println!("{sizes:?}");
}

#[test]
fn topic_stays_writable_after_a_full_disk_has_prevented_its_deletion() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new().store_reserve_bytes(0)).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    broker.delete_topic("t").unwrap_err();
    disk.set_capacity(None);
    crate::support::producer(&broker).send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
}
