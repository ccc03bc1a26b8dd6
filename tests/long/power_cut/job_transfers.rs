//! Power cuts while jobs move between logs: from the schedule to a queue, to its dead letters, and back, in every
//! durability mode.
//!
//! After a cut, every job whose push was durable and that no worker has accepted must be delivered or be a dead letter.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use thalweg::queue::{Queue, QueueConfig};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, Durability, ProducerRecord, TopicConfig};

use crate::search_size::{is_long_search, search_size};

const HOUR: Duration = Duration::from_secs(3600);

fn open(disk: &SimulatedDisk, path: &Path, mode: Durability) -> (Broker, Queue) {
    let config = BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1);
    let broker = disk.open_broker(path, config).unwrap();
    let queue = broker.queue_with("jobs", QueueConfig::new().durability(mode)).unwrap();
    (broker, queue)
}

/// Advances the clock and runs the timers, but not the flusher, which would hide a missing sync.
fn advance_time(disk: &SimulatedDisk, broker: &Broker, time: Duration) {
    disk.clock().advance(time);
    for _ in 0..20 {
        Background::of(broker).run_timers();
    }
}

fn reject_all(disk: &SimulatedDisk, broker: &Broker, queue: &Queue) {
    while let Some(job) = queue.take(Duration::ZERO).unwrap() {
        job.reject("no").wait().unwrap();
    }
    advance_time(disk, broker, Duration::from_secs(2));
    broker.enforce_retention().unwrap();
}

/// Runs the workload, and returns each job with the number of operations after which it was durable.
fn run(disk: &SimulatedDisk, path: &Path, mode: Durability) -> Vec<(&'static str, usize)> {
    let (broker, queue) = open(disk, path, mode);
    if mode != Durability::Fsync {
        broker.create_topic("dlq.jobs", 1, TopicConfig::new().retention(None).durability(mode)).unwrap();
    }
    let record = ProducerRecord::new("jobs", "pushed").durability(Durability::Fsync);
    queue.producer().send(record).unwrap().wait().unwrap();
    let mut promised = vec![("pushed", disk.operations())];
    for (job, delay) in [("soon", Duration::from_secs(1)), ("next hour", HOUR), ("next round", 257 * HOUR)] {
        queue.push_after(delay, job).unwrap().wait().unwrap();
        promised.push((job, disk.operations()));
    }
    for time in [Duration::from_secs(2), 2 * HOUR, 256 * HOUR] {
        advance_time(disk, &broker, time);
        reject_all(disk, &broker, &queue);
        assert!(0 < broker.redrive("jobs", |letter| letter.offset % 3 != 1, None).unwrap().sent);
        broker.enforce_retention().unwrap();
    }
    promised
}

/// Returns the jobs that are delivered or listed as dead letters once all are due.
fn survivors(path: &Path, mode: Durability) -> BTreeSet<String> {
    let disk = SimulatedDisk::new();
    disk.clock().advance(260 * HOUR);
    let (broker, queue) = open(&disk, path, mode);
    let mut found = BTreeSet::new();
    for _ in 0..3 {
        advance_time(&disk, &broker, HOUR);
        while let Some(job) = queue.take(Duration::ZERO).unwrap() {
            found.insert(job.text().into_owned());
            job.accept().detach();
        }
    }
    let letters = broker.dead_letters("jobs").unwrap();
    found.extend(letters.into_iter().map(|dead| String::from_utf8(dead.letter.value.unwrap()).unwrap()));
    found
}

#[test]
fn power_cut_loses_no_job_moving_between_topics() {
    for mode in [Durability::Os, Durability::Interval, Durability::Fsync] {
        let (disk, dir) = (SimulatedDisk::new(), crate::temp_dir());
        let data = dir.path().join("data");
        let promised = run(&disk, &data, mode);
        let cuts = promised[0].1..=disk.operations();
        let step = if is_long_search() { 1 } else { cuts.clone().count().div_ceil(search_size(5, 25)) };
        for at in cuts.rev().step_by(step) {
            let survivals = [Survival::Nothing, Survival::Everything];
            for survival in survivals.into_iter().take(if is_long_search() { 2 } else { 1 }) {
                let after = crate::temp_dir();
                let path = after.path().join("data");
                disk.cut(&Cut { at, survival, seed: at as u64 }).write(&data, &path).unwrap();
                let found = survivors(&path, mode);
                for (job, _) in promised.iter().filter(|(_, durable)| *durable <= at) {
                    assert!(found.contains(*job), "{mode:?}, {survival:?} at {at}: {job} is not in {found:?}");
                }
            }
        }
    }
}
