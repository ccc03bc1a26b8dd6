//! What jobs, queues and fetches leave on the heap. This is a separate binary with one test, because it counts all allocations of the process.

#![cfg(all(unix, not(thalweg_portable)))]

mod allocator;

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use thalweg::queue::{End, Queue, QueueConfig};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, FetchOptions, Fetcher, TopicPartition};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the heap that is left `hours` after `count` steps, beside a job that never finishes. Outcomes are kept for an hour.
fn heap_after(count: usize, hours: u32, step: fn(&Broker, &Queue, usize)) -> usize {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (clock, before) = (SimulatedDisk::new().clock().clone(), allocator::bytes_in_use());
    let config = BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1);
    let broker = clock.open_broker(dir.path(), config).unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().outcome_retention(HOUR)).unwrap();
    queue.job("never finishes").push().wait().unwrap();
    queue.run_due(|_| End::Postpone(1000 * HOUR)).unwrap();
    queue.job("waits").push().wait().unwrap();
    (0..count).for_each(|number| step(&broker, &queue, number));
    for _ in 0..hours {
        clock.advance(HOUR);
        Background::of(&broker).run_due();
        Background::of(&broker).run().unwrap();
    }
    allocator::bytes_in_use() - before
}

/// Returns by how much the heap grows during 20,000 fetches that are dropped while they wait.
fn heap_of_dropped_fetch_futures() -> usize {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let broker = SimulatedDisk::new().clock().open_broker(dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 2, thalweg::TopicConfig::new()).unwrap();
    let partition = |number| broker.partition(&TopicPartition::new("t", number)).unwrap();
    let options = || FetchOptions::new().max_wait(HOUR);
    let (mut fetcher, mut context) = (Fetcher::new(options()), Context::from_waker(Waker::noop()));
    (0..2).for_each(|number| fetcher.add(partition(number), 0).unwrap());
    // Cancelled deadlines are removed in bulk, so only the peaks can be compared.
    let mut peak = |rounds| {
        let round = |_| {
            assert!(pin!(partition(0).fetch_async(0, &options())).poll(&mut context).is_pending());
            assert!(pin!(fetcher.fetch_async()).poll(&mut context).is_pending());
            allocator::bytes_in_use()
        };
        (0..rounds).map(round).max().unwrap()
    };
    let before = peak(1000);
    peak(10_000).saturating_sub(before)
}

#[test]
fn heap_follows_the_unfinished_jobs() {
    let mut too_large = Vec::new();
    let mut check = |what: &str, bytes_max: usize, count: usize, hours, step| {
        heap_after(1, hours, step); // fills the caches of the process
        let bytes = heap_after(3 * count, hours, step).saturating_sub(heap_after(count, hours, step)) / (2 * count);
        too_large.extend((bytes_max < bytes).then(|| format!("{what} keeps {bytes} bytes")));
    };
    let with_result = |_: &Broker, queue: &Queue, _| {
        queue.job("job").push().wait().unwrap();
        queue.run_due(|job| job.set_result("42")).unwrap();
    };
    check("a result", 16, 1024, 0, with_result);
    check("a job that waits for a retry", 64, 1024, 0, |_, queue, number| {
        queue.job("job").push().wait().unwrap();
        let reason = format!("cannot call https://example.org/events/{number}: the connection was refused");
        queue.run_due(|_| End::RetryAfter(HOUR, reason.clone())).unwrap();
    });
    check("an expired result", 0, 1024, 5, with_result);
    // Until their records are deleted, these need their ids, and their share of the logs' indexes.
    check("a replaced job", 6, 1024, 5, |_, queue, _| _ = queue.job("job").replace("key").push().wait().unwrap());
    check("a debounced job", 6, 1024, 5, |_, queue, _| {
        queue.job("job").replace("key").delay(100 * HOUR).push().wait().unwrap();
    });
    check("a deleted queue", 0, 32, 5, |broker, _, number| {
        let queue = broker.queue(&format!("tenant-{number:03}")).unwrap();
        queue.job("job").unique("key").push().wait().unwrap();
        queue.run_due(|_| End::Reject("no".to_owned())).unwrap();
        broker.delete_queue(queue.name()).unwrap();
    });
    assert!(too_large.is_empty(), "{too_large:?}");
    assert_eq!(heap_of_dropped_fetch_futures(), 0);
}
