//! Queues in a store that has reached `store.max.bytes`. The broker runs with its threads, in virtual time.

mod bound;
mod chains;
mod dead_jobs;
mod outcomes;
mod refusals;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thalweg::queue::{Delivery, JobBuilder, JobId, Queue, QueueConfig};
use thalweg::scheduler::thread;
use thalweg::simulation::SimulatedDisk;
use thalweg::{Broker, BrokerConfig, ErrorKind, StoreFullPolicy};

use crate::support::TestDir;

const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const POLICIES: [StoreFullPolicy; 3] = [StoreFullPolicy::Refuse, StoreFullPolicy::Block, StoreFullPolicy::DropOldest];
const OUTAGE: &str = "error sending request for url (https://mail.example.org/v3/send): connection refused";

/// A broker with a limit, and the largest size at which it was seen.
struct Store {
    broker: Broker,
    disk: SimulatedDisk,
    dir: TestDir,
    config: BrokerConfig,
    limit: u64,
    peak: AtomicU64,
    calls: AtomicU64,
}

impl Store {
    fn new(limit: u64) -> Self {
        Store::with_policy(limit, StoreFullPolicy::Refuse)
    }

    fn with_policy(limit: u64, policy: StoreFullPolicy) -> Self {
        let config = BrokerConfig::new().store_max_bytes(Some(limit)).store_full_policy(policy);
        let (disk, dir) = (SimulatedDisk::new(), TestDir::new());
        disk.set_capacity(Some(limit * 3 / 2 + 4 * MIB)); // as the manual advises
        disk.set_sync_time(Duration::from_micros(100));
        let broker = disk.open_broker_with_threads(dir.dir.path(), config.clone()).unwrap();
        Store { broker, disk, dir, config, limit, peak: AtomicU64::new(0), calls: AtomicU64::new(0) }
    }

    fn queue(&self, name: &str, attempts: i32) -> Queue {
        self.broker.queue_with(name, QueueConfig::new().max_attempts(attempts).retry_backoff(SECOND)).unwrap()
    }

    fn after_kill(self) -> Self {
        self.disk.kill_broker(self.broker);
        Store { broker: self.disk.open_broker_with_threads(self.dir.dir.path(), self.config.clone()).unwrap(), ..self }
    }

    /// Notes the size of the store, in every tenth call.
    fn sample(&self) {
        if self.calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(10) {
            self.peak.fetch_max(self.broker.stats().bytes, Ordering::Relaxed);
        }
    }

    /// Checks the bound that the manual states.
    #[track_caller]
    fn assert_bound(&self) {
        let peak = self.peak.load(Ordering::Relaxed).max(self.broker.stats().bytes);
        assert!(peak <= self.limit * 5 / 4 + 2 * MIB, "the store had {peak} bytes with a limit of {}", self.limit);
    }

    /// Runs workers until the queue is empty. It fails if the queue stops.
    fn work_off<E: thalweg::queue::IntoEnd>(&self, queue: &Queue, handler: impl Fn(&Delivery) -> E + Sync) {
        let ended_count =
            || queue.describe().unwrap().partitions.iter().map(|it| it.accepted + it.rejected).sum::<u64>();
        let (mut idle_seconds, mut len) = (0, u64::MAX);
        while !queue.is_empty().unwrap() {
            let before = ended_count();
            let sampled = |job: &Delivery| {
                self.sample();
                handler(job)
            };
            queue.run_due(sampled).unwrap();
            thread::sleep(SECOND);
            let has_shrunk = queue.len().unwrap() < std::mem::replace(&mut len, queue.len().unwrap());
            idle_seconds = if has_shrunk || before < ended_count() { 0 } else { idle_seconds + 1 };
            assert!(idle_seconds < 100, "{len} jobs of {} do not finish", queue.name());
        }
    }

    fn fail_all(&self, queue: &Queue) {
        self.work_off(queue, |_| Err::<(), _>(OUTAGE));
    }

    /// Returns the number of reported records for the cause with this name.
    fn missed(&self, cause: &str) -> u64 {
        self.broker.stats().missed_records.iter().filter(|it| it.cause.name() == cause).map(|it| it.count).sum()
    }
}

/// Pushes jobs until the store refuses one, and returns their ids.
fn fill_with<'q>(job: impl Fn(usize) -> JobBuilder<'q>) -> Vec<JobId> {
    let mut ids = Vec::new();
    loop {
        let (first, mut is_full) = (ids.len(), false);
        for push in Vec::from_iter((first..first + 50).map(|number| job(number).push())) {
            match push.wait() {
                Ok(pushed) => ids.push(pushed.id),
                Err(error) if matches!(error.kind(), ErrorKind::StoreFull { .. }) => is_full = true,
                Err(error) => panic!("{error}"),
            }
        }
        if is_full {
            return ids;
        }
    }
}

fn fill(queue: &Queue, job_bytes: usize) -> Vec<JobId> {
    fill_with(|_| queue.job(vec![b'x'; job_bytes]))
}
