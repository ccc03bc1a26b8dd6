//! Jobs beside the broker's background threads, in virtual time.

use std::time::Duration;

use thalweg::queue::{Delivery, JobStatus, QueueConfig};
use thalweg::scheduler::thread;
use thalweg::simulation::SimulatedDisk;
use thalweg::{Broker, CleanupPolicy, ProducerRecord, TopicConfig};

use super::world::{SECOND, broker_config};
use crate::support::{in_virtual_time, with_schedules};

#[test]
fn retention_of_a_queue_keeps_the_lock_order_during_a_slow_compaction() {
    in_virtual_time(|| {
        let dir = tempfile::tempdir().unwrap();
        let config =
            broker_config().log_retention_check_interval(SECOND).log_cleaner_io_max_bytes_per_second(Some(1000));
        let broker = Broker::open_with(dir.path(), config).unwrap();
        let compacted = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact);
        broker.create_topic("t", 1, compacted.internal_segment_bytes(4000)).unwrap();
        let queue = broker.queue("q").unwrap();
        for _ in 0..10 {
            queue.push("job").unwrap().wait().unwrap();
            queue.producer().send(ProducerRecord::new("t", &[0; 1000]).key("k")).unwrap().wait().unwrap();
        }
        queue.take(SECOND).unwrap().unwrap().accept().wait().unwrap();
        thread::sleep(30 * SECOND);
        assert_eq!(broker.stats().background_panics, 0);
    });
}

#[test]
fn key_is_free_as_soon_as_its_job_is_reported_as_done() {
    with_schedules(6, || {
        let dir = tempfile::tempdir().unwrap();
        let broker = SimulatedDisk::new().open_broker_with_threads(dir.path(), broker_config()).unwrap();
        let queue = broker.queue("q").unwrap();
        thread::scope(|scope| {
            scope.spawn(|| queue.work(1, |job| job.set_result("result")).unwrap());
            for _ in 0..20 {
                let pushed = queue.job("job").unique("key").push().wait().unwrap();
                assert!(!pushed.is_duplicate);
                while !queue.status(pushed.id).unwrap().is_finished() {
                    thread::yield_now();
                }
            }
            queue.close(SECOND).unwrap();
        });
    });
}

#[test]
fn slow_sync_of_a_timer_task_does_not_delay_the_retry_of_another_queue() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), broker_config()).unwrap();
        let [slow, other] = ["slow", "other"].map(|name| broker.queue(name).unwrap());
        slow.push_after(SECOND, "job").unwrap().wait().unwrap();
        other.push("job").unwrap().wait().unwrap();
        let (job, start) = (other.take(SECOND).unwrap().unwrap(), thalweg::scheduler::elapsed());
        job.postpone(2 * SECOND).wait().unwrap();
        disk.set_sync_time(30 * SECOND);
        let _job = other.take(20 * SECOND).unwrap().unwrap();
        crate::support::assert_elapsed(start, 2 * SECOND);
        disk.set_sync_time(Duration::ZERO);
    });
}

/// Defends D29.
#[test]
fn handler_that_succeeds_as_its_lock_expires_keeps_its_result() {
    with_schedules(6, || {
        let dir = tempfile::tempdir().unwrap();
        let broker = SimulatedDisk::new().open_broker_with_threads(dir.path(), broker_config()).unwrap();
        let queue = broker.queue_with("q", QueueConfig::new().job_timeout(SECOND)).unwrap();
        let handler = |job: &Delivery| {
            let early = Duration::from_micros(job.offset() as u64 % 8 * 10);
            thread::sleep(if job.delivery_count() == 1 { SECOND - early } else { Duration::ZERO });
            job.set_result("42")
        };
        thread::scope(|scope| {
            scope.spawn(|| queue.work(1, handler).unwrap());
            for _ in 0..200 {
                let pushed = queue.job("job").push().wait().unwrap();
                assert_eq!(queue.finished(pushed).wait().unwrap(), JobStatus::Done { result: Some(b"42".to_vec()) });
            }
            queue.close(SECOND).unwrap();
        });
    });
}

#[test]
fn close_writes_a_postponement_that_arrives_while_it_waits_for_another_write() {
    with_schedules(12, || {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = disk.open_broker(dir.path(), broker_config()).unwrap();
        let queue = broker.queue("q").unwrap();
        queue.push_all(["first", "second"]).unwrap().wait().unwrap();
        let [first, second] = [(); 2].map(|()| queue.take(Duration::ZERO).unwrap().unwrap());
        let held = disk.hold_writes();
        thread::scope(|scope| {
            scope.spawn(|| first.postpone(Duration::ZERO).detach());
            thread::sleep(SECOND);
            scope.spawn(|| broker.shutdown().unwrap());
            thread::sleep(SECOND);
            scope.spawn(|| second.postpone(Duration::ZERO).detach());
            thread::sleep(SECOND);
            drop(held);
        });
        let broker = disk.open_broker(dir.path(), broker_config()).unwrap();
        let queue = broker.queue("q").unwrap();
        let jobs = [(); 2].map(|()| queue.take(Duration::ZERO).unwrap().unwrap());
        assert_eq!(jobs.each_ref().map(Delivery::delivery_count), [1, 1]);
    });
}

#[test]
fn store_that_delayed_jobs_have_filled_drains_without_long_pauses() {
    in_virtual_time(|| {
        let (dir, config) = (tempfile::tempdir().unwrap(), broker_config().store_max_bytes(Some(6 << 20)));
        let broker = SimulatedDisk::new().open_broker_with_threads(dir.path(), config).unwrap();
        let (queue, payload) = (broker.queue("q").unwrap(), vec![7; 300_000]);
        let pushed = std::iter::from_fn(|| queue.job(&payload).delay(10 * SECOND).push().wait().ok()).count();
        assert_eq!(pushed, 20);
        for number in 0..pushed {
            let job = queue.take(if number == 0 { 11 * SECOND } else { SECOND / 10 }).unwrap();
            job.unwrap_or_else(|| panic!("job {number} is late")).accept().detach();
            assert!(broker.stats().bytes < 7 << 20);
        }
    });
}
