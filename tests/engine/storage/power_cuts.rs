//! Simulated power cuts, followed by recovery and the offline tools.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, ReadOnlyBroker, RecordMetadata, RepairOptions,
    Result, Severity, TopicConfig, repair, verify,
};

use crate::search_size::search_size;
use crate::support::{Random, in_virtual_time, tp, values_before_error};

/// Sends records with mixed durability while the topic's settings change and the broker restarts. Then simulates power
/// cuts, and runs the offline tools and recovery on each result.
#[test]
fn records_acknowledged_as_durable_survive_random_power_cuts() {
    in_virtual_time(search_random_power_cuts);
}

fn search_random_power_cuts() {
    for seed in 1..search_size(3, 12u64) {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let disk = SimulatedDisk::new();
        let mut broker = Some(disk.open_broker(&data, BrokerConfig::new().store_reserve_bytes(0)).unwrap());
        let modes = [Durability::Os, Durability::Interval, Durability::Fsync];
        let config = |random: &mut Random| {
            TopicConfig::new()
                .durability(modes[random.below(3)])
                .preallocate(random.below(2) == 0)
                .max_message_bytes(3000)
                .internal_segment_bytes([3000, 9000, 100_000][random.below(3)])
        };
        broker.as_ref().unwrap().create_topic("t", 2, config(&mut random)).unwrap();
        // Per partition: the disk operation count at each acknowledgement, and the offset it reported as durable.
        let mut promised: Vec<Vec<(usize, i64)>> = vec![Vec::new(); 2];
        let mut sent: Vec<BTreeMap<i64, String>> = vec![BTreeMap::new(); 2];
        for round in 0..6 {
            let open = broker.as_ref().unwrap();
            let producer = open.producer(ProducerConfig::new().retries(0)).unwrap();
            let mut acks = Vec::new();
            for number in 0..10 {
                let partition = random.below(2);
                let requested = modes[random.below(3)];
                let len = [10, 500, 2900][random.below(3)];
                let value = format!("{seed} {round} {number} {}", "x".repeat(len));
                let record = ProducerRecord::new("t", &value).partition(partition as i32).durability(requested);
                acks.push((partition, requested, value.clone(), producer.send(record).unwrap()));
                match random.below(12) {
                    0 => _ = open.alter_topic("t", config(&mut random)).unwrap(),
                    1 => producer.flush().unwrap(),
                    2 => Background::of(open).flush(),
                    3 => Background::of(open).run().unwrap(),
                    _ => {}
                }
                if random.below(3) == 0 {
                    for (partition, requested, value, mut ack) in acks.drain(..) {
                        let result: Option<Result<RecordMetadata>> = if random.below(2) == 0 {
                            Some(ack.wait())
                        } else {
                            let mut context = Context::from_waker(Waker::noop());
                            match Pin::new(&mut ack).poll(&mut context) {
                                Poll::Ready(ready) => Some(ready),
                                Poll::Pending => {
                                    Background::of(open).flush();
                                    match Pin::new(&mut ack).poll(&mut context) {
                                        Poll::Ready(ready) => Some(ready),
                                        Poll::Pending => panic!("still pending after a flush"),
                                    }
                                }
                            }
                        };
                        let metadata = result.unwrap().unwrap();
                        assert!(
                            metadata.durability >= requested || requested == Durability::Interval,
                            "{metadata:?} {requested:?}"
                        );
                        let at = disk.operations();
                        promised[partition].push((at, metadata.durable_offset));
                        if metadata.durability == Durability::Fsync {
                            promised[partition].push((at, metadata.offset + 1));
                        }
                        sent[partition].insert(metadata.offset, value);
                    }
                }
            }
            for (partition, _, value, ack) in acks.drain(..) {
                let metadata = ack.wait().unwrap();
                promised[partition].push((disk.operations(), metadata.durable_offset));
                sent[partition].insert(metadata.offset, value);
            }
            drop(producer);
            match random.below(4) {
                0 => broker.take().unwrap().close().unwrap(),
                1 => disk.kill_broker(broker.take().unwrap()),
                _ => {}
            }
            if broker.is_none() {
                broker = Some(disk.open_broker(&data, BrokerConfig::new().store_reserve_bytes(0)).unwrap());
            }
        }
        let operations = disk.operations();
        for number in 0..6 {
            let picked = random.below(2);
            let at = match promised[picked].get(random.below(promised[picked].len())) {
                Some((at, _)) if number % 2 == 0 => *at,
                _ => 20 + random.below(operations - 20),
            };
            let survival = [Survival::Nothing, Survival::Some, Survival::Entries][random.below(3)];
            let cut = Cut { at, survival, seed: random.next() };
            let to = dir.path().join(format!("after-{number}"));
            if !disk.cut(&cut).write(&data, &to).unwrap() {
                continue;
            }
            let due: Vec<i64> = (0..2)
                .map(|partition| {
                    let due = promised[partition].iter().filter(|(promised_at, _)| *promised_at <= at);
                    due.map(|(_, end)| *end).max().unwrap_or(0)
                })
                .collect();
            let is_sound = verify(&to).is_ok_and(|found| found.worst() != Some(Severity::Error));
            assert!(is_sound || due == [0, 0], "seed {seed}, {cut}: {:?}", verify(&to));
            let mut out = Vec::new();
            for partition in 0..2 {
                let _ = thalweg::dump(to.join(format!("t-{partition}")), &Default::default(), &mut out);
            }
            let read_only = ReadOnlyBroker::open(&to).ok().and_then(|broker| broker.partition(&tp(0)).ok());
            assert!(read_only.is_some() || due[0] == 0, "seed {seed}, {cut}: the read-only broker does not open");
            if let Some(partition) = read_only {
                // A read-only broker runs no recovery, so the log may have a hole after the durable offset.
                let (found, _) = values_before_error(&partition);
                assert!(
                    found.len() as i64 >= due[0],
                    "seed {seed}, {cut}: the read-only broker read {} of {} records",
                    found.len(),
                    due[0]
                );
            }
            match number % 3 {
                0 => {
                    let report = repair(&to, &RepairOptions::new());
                    assert!(report.is_ok() || due == [0, 0], "seed {seed}, {cut}: {report:?}");
                }
                1 => {
                    for partition in 0..2 {
                        let _ = std::fs::remove_file(to.join(format!("t-{partition}/thalweg-checkpoint")));
                    }
                }
                _ => {}
            }
            let opened = Broker::open(&to).unwrap_or_else(|error| panic!("seed {seed}, {cut}: {error}"));
            for partition in 0..2 {
                if opened.topic("t").is_err() {
                    assert_eq!(due[partition], 0);
                    continue;
                }
                let found = opened.partition(&tp(partition as i32)).unwrap();
                let (found, outcome) = values_before_error(&found);
                // Without the checkpoint, nothing shows that a torn segment before the last one was never synced.
                assert!(outcome.is_ok() || number % 3 == 1, "seed {seed}, {cut}: {outcome:?}");
                assert!(
                    found.len() as i64 >= due[partition],
                    "seed {seed}, {cut}, variant {}: {} of {} records in partition {partition}: {:?}",
                    number % 3,
                    found.len(),
                    due[partition],
                    opened.recovery()
                );
                for (offset, value) in found.iter().filter(|(offset, _)| **offset < due[partition]) {
                    assert_eq!(sent[partition].get(offset), Some(value), "seed {seed}, {cut}");
                }
            }
        }
    }
}

/// Index files are never synced, so a power cut may damage them. That is not an error, because the next open rebuilds
/// them.
#[test]
fn verify_reports_no_error_after_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let (data, after) = (dir.path().join("data"), dir.path().join("after"));
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(256)).unwrap();
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    for _ in 0..10 {
        producer.send(ProducerRecord::new("t", "some value").timestamp(5)).unwrap().wait().unwrap();
        Background::of(&broker).run().unwrap();
    }
    for seed in 0..60 {
        let survival = [Survival::Nothing, Survival::Some, Survival::Entries][seed as usize % 3];
        let cut = Cut { at: disk.operations() - seed as usize / 3, survival, seed };
        disk.cut(&cut).write(&data, &after).unwrap();
        let found = verify(&after).unwrap();
        assert!(found.worst() < Some(Severity::Error), "{cut}: {found}");
        std::fs::remove_dir_all(&after).unwrap();
    }
}
