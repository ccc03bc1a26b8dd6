//! The cost of consumer group operations: commits, rebalances and failover.
//!
//! The offsets topic uses durability `os`, except in the `durable` benchmarks.
//!
//! - `commit_async`, `commit_sync_durable`: threads with one consumer each commit one offset at a time.
//! - `rebalance`: the time from the 100th member joining a group with 1,000 partitions until the cooperative rebalance
//!   is complete.
//! - `handover_durable`: the time from one member closing until the other member owns its partition.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use tempfile::TempDir;
use thalweg::{
    AssignmentStrategy, Broker, BrokerConfig, Consumer, ConsumerConfig, Durability, ListenerResult, Rebalance,
    RebalanceListener, TopicConfig, TopicPartition,
};

use support::{Group, directory, size, time};

fn main() {
    support::run(&[commit_async, commit_sync, rebalance, handover]);
}

/// Opens a broker with one topic. The returned directory must outlive the broker.
fn open(partitions: i32, durability: Durability) -> (Broker, TempDir) {
    let directory = directory();
    let config = BrokerConfig::new().offsets_topic_durability(durability);
    let broker = Broker::open_with(directory.path(), config).unwrap();
    broker.create_topic("t", partitions, TopicConfig::new().durability(durability)).unwrap();
    (broker, directory)
}

fn config() -> ConsumerConfig {
    let cooperative = AssignmentStrategy::CooperativeSticky;
    ConsumerConfig::new().group_id("g").enable_auto_commit(false).partition_assignment_strategy([cooperative])
}

fn commit_async(criterion: &mut Criterion) {
    let (count, partition) = (size(20_000, 10), TopicPartition::new("t", 0));
    let mut group = Group::new(criterion, "commit_async", Throughput::Elements(count), []);
    let opened = LazyCell::new(|| open(1, Durability::Os));
    let mut consumer = None;
    group.function("1 thread", || {
        let consumer = consumer.get_or_insert_with(|| {
            let mut consumer = opened.0.consumer(config()).unwrap();
            consumer.assign(std::slice::from_ref(&partition)).unwrap();
            consumer
        });
        let commit = || {
            for offset in 0..count {
                drop(consumer.commit_async_offsets(&[(partition.clone(), (offset as i64).into())]));
            }
        };
        (time(commit), [])
    });
    group.finish();
}

fn commit_sync(criterion: &mut Criterion) {
    let count = size(512, 64);
    let mut group = Group::new(criterion, "commit_sync_durable", Throughput::Elements(count as u64), []);
    let opened = LazyCell::new(|| open(1, Durability::Fsync));
    for (name, threads) in [("1 thread", 1), ("8 threads", 8), ("64 threads", 64)] {
        group.function(name, || {
            let (broker, barrier) = (&opened.0, &Barrier::new(threads + 1));
            let commit = move || {
                let mut consumer = broker.consumer(config()).unwrap();
                barrier.wait();
                for offset in 0..count / threads {
                    let offset = (offset as i64).into();
                    consumer.commit_sync_offsets(&[(TopicPartition::new("t", 0), offset)]).unwrap();
                }
            };
            let took = thread::scope(|scope| {
                let committers: Vec<_> = (0..threads).map(|_| scope.spawn(commit)).collect();
                barrier.wait();
                time(|| committers.into_iter().for_each(|committer| committer.join().unwrap()))
            });
            (took, [])
        });
    }
    group.finish();
}

/// A listener that counts the partitions assigned to all members together.
struct AssignmentCounter<'a>(&'a AtomicUsize);

impl RebalanceListener for AssignmentCounter<'static> {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.0.fetch_add(partitions.len(), Ordering::SeqCst);
        Ok(())
    }

    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.0.fetch_sub(partitions.len(), Ordering::SeqCst);
        Ok(())
    }
}

/// Group members that one thread polls in round-robin order, as an executor would.
struct Members(Vec<Consumer>);

impl Members {
    fn new(broker: &Broker, count: usize, assigned: &'static AtomicUsize) -> Self {
        let member = |_| {
            let mut consumer = broker.consumer(config()).unwrap();
            consumer.subscribe_with(&["t"], AssignmentCounter(assigned)).unwrap();
            consumer
        };
        Members((0..count).map(member).collect())
    }

    fn poll_until(&mut self, condition: impl Fn(&[Consumer]) -> bool) {
        while !condition(&self.0) {
            self.0.iter_mut().for_each(|member| assert!(member.poll(Duration::ZERO).unwrap().is_empty()));
        }
    }
}

fn rebalance(criterion: &mut Criterion) {
    static ASSIGNED: AtomicUsize = AtomicUsize::new(0);
    let (members, partitions) = (size(100, 4), size(1000, 12));
    let is_balanced = |all: &[Consumer]| {
        ASSIGNED.load(Ordering::SeqCst) == partitions
            && all.iter().all(|member| member.assignment().len().abs_diff(partitions / members) <= 1)
    };
    let mut group = Group::new(criterion, "rebalance", Throughput::Elements(1), []);
    let opened = LazyCell::new(|| open(partitions as i32, Durability::Os));
    group.function("one more member joins", || {
        let broker = &opened.0;
        let mut others = Members::new(broker, members - 1, &ASSIGNED);
        others.poll_until(is_balanced);
        let mut last = Members::new(broker, 1, &ASSIGNED).0;
        let took = time(|| {
            others.0.append(&mut last);
            others.poll_until(is_balanced);
        });
        drop(others);
        ASSIGNED.store(0, Ordering::SeqCst);
        (took, [])
    });
    group.finish();
}

fn handover(criterion: &mut Criterion) {
    let mut group = Group::new(criterion, "handover_durable", Throughput::Elements(1), []);
    let opened = LazyCell::new(|| open(2, Durability::Fsync));
    group.function("a member closes", || {
        let subscribed = || {
            let mut consumer = opened.0.consumer(config()).unwrap();
            consumer.subscribe(&["t"]).unwrap();
            consumer
        };
        let (mut leaves, mut stays) = (subscribed(), subscribed());
        while leaves.assignment().len() != 1 || stays.assignment().len() != 1 {
            leaves.poll(Duration::ZERO).unwrap();
            stays.poll(Duration::ZERO).unwrap();
        }
        let has_both = Barrier::new(2);
        let took = thread::scope(|scope| {
            let waits = scope.spawn(|| {
                has_both.wait();
                while stays.assignment().len() < 2 {
                    stays.poll(Duration::from_millis(1)).unwrap();
                }
                Instant::now()
            });
            has_both.wait();
            thread::sleep(Duration::from_millis(5)); // let the other member start polling
            let started = Instant::now();
            leaves.close().unwrap();
            waits.join().unwrap().duration_since(started)
        });
        (took, [])
    });
    group.finish();
}
