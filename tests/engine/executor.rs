//! Async calls leave their syncs to the broker's threads.

use std::time::Duration;

use thalweg::queue::{JobStatus, Priority, Queue, ShareConsumerConfig};
use thalweg::scheduler::{elapsed, thread};
use thalweg::serialization::{StringDeserializer, StringSerializer};
use thalweg::simulation::{Fault, OperationKind, SimulatedDisk, SyncPoint};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, ConsumerConfig, Durability, GroupProtocol, ProducerConfig, ProducerRecord,
    StoreFullPolicy, TopicConfig,
};

use crate::support::{HOUR, SimulatedBroker, WakeCounter, block_on, in_virtual_time, send_each, tp, with_schedules};

const SECOND: Duration = Duration::from_secs(1);
const SYNC_TIME: Duration = Duration::from_millis(50);

/// A broker with threads and slow syncs, and its queue `q`.
struct Host {
    q: Queue,
    broker: Broker,
    disk: SimulatedDisk,
    dir: tempfile::TempDir,
}

impl Host {
    fn new() -> Self {
        Host::with(BrokerConfig::new())
    }

    fn with(config: BrokerConfig) -> Self {
        let (disk, dir) = (SimulatedDisk::new(), tempfile::tempdir().unwrap());
        let broker = disk.open_broker_with_threads(dir.path(), config).unwrap();
        disk.set_sync_time(SYNC_TIME);
        Host { q: broker.queue("q").unwrap(), broker, disk, dir }
    }

    /// Runs a task, and asserts that no poll syncs or waits for the sync of another thread.
    #[track_caller]
    fn run<T>(&self, task: impl Future<Output = T>) -> T {
        let (mut task, mut longest_poll) = (std::pin::pin!(task), Duration::ZERO);
        let timed = std::future::poll_fn(|context| {
            let (start, polled) = (elapsed(), task.as_mut().poll(context));
            longest_poll = longest_poll.max(elapsed() - start);
            polled
        });
        let output = self.disk.assert_no_syncs(|| block_on(timed));
        assert!(longest_poll < SYNC_TIME / 2, "a poll took {longest_poll:?}");
        output
    }

    fn run_all(&self) -> Vec<String> {
        let mut jobs = Vec::new();
        self.q.run_due(|job| jobs.push(job.text().into_owned())).unwrap();
        jobs
    }
}

#[test]
#[should_panic(expected = "this thread must not sync, but did at [")]
fn assertion_reports_a_blocking_call() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
    simulated.disk.assert_no_syncs(|| send_each(&simulated.broker, ["record"]));
}

#[test]
fn first_push_with_each_option_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        let job = || h.q.job("job");
        h.run(async { h.q.push("job").unwrap().await }).unwrap();
        h.run(async { h.q.push_all(["job"]).unwrap().await }).remove(0).unwrap();
        for job in [
            job(),
            job().unique("a"),
            job().replace("a"),
            job().priority(Priority::High),
            job().delay(HOUR),
            job().delay(2 * HOUR),
        ] {
            h.run(async { job.push().await }).unwrap();
        }
    });
}

#[test]
fn later_pushes_do_not_overtake_a_deferred_one() {
    with_schedules(9, || {
        let h = Host::new();
        let other_handle = h.broker.queue("q").unwrap();
        let _acks = [h.q.job("0").unique("a").push(), other_handle.job("1").push(), h.q.job("2").push()];
        h.q.push("3").unwrap().wait().unwrap();
        assert_eq!(h.run_all(), ["0", "1", "2", "3"]);

        let _acks = (h.q.job("4").at(0).push(), h.q.push_at(0, "5").unwrap(), h.q.job("6").at(0).push());
        thread::sleep(5 * SECOND);
        assert_eq!(h.run_all(), ["4", "5", "6"]);

        let typed = thalweg::typed::Queue::<String>::new(
            h.broker.queue("typed").unwrap(),
            StringSerializer,
            StringDeserializer,
        );
        let first = typed.job(&"0".to_owned()).unique("a").push();
        assert_eq!(typed.push(&"1".to_owned()).unwrap().wait().unwrap().offset, 1);
        first.wait().unwrap();
    });
}

#[test]
fn detached_push_survives_a_kill_and_a_pending_one_a_close() {
    for is_killed in [false, true] {
        with_schedules(3, move || {
            let Host { q, broker, disk, dir } = Host::new();
            let (scheduled, mut pushed) = (q.push_after(2 * HOUR, "b").unwrap(), q.job("a").delay(HOUR).push());
            if is_killed {
                pushed.detach();
                scheduled.detach();
                disk.kill_broker(broker);
            } else {
                assert!(WakeCounter::new().poll(&mut pushed).is_pending());
                drop(pushed);
                broker.close().unwrap();
            }
            let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
            assert_eq!(broker.queue("q").unwrap().scheduled_jobs(9).unwrap().len(), 2);
        });
    }
}

#[test]
fn acknowledgement_reports_the_error_of_a_deferred_push() {
    in_virtual_time(|| {
        let h = Host::new();
        h.disk.fail(Fault::of(OperationKind::CreateDir).for_ever());
        h.run(async { h.q.job("job").unique("a").push().await }).unwrap_err();
        h.q.push_after(HOUR, "job").unwrap_err(); // released programs rely on this call to write the job
        h.disk.heal();
        assert!(!h.q.job("job").unique("a").push().wait_timeout(HOUR).unwrap().is_duplicate);
    });
}

#[test]
fn working_on_jobs_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        h.q.push_after(SECOND, "job").unwrap().wait().unwrap();
        let job = h.run(h.q.take_async()).unwrap().unwrap();
        let mut finished = h.q.finished(job.id());
        assert!(h.run(async { WakeCounter::new().poll(&mut finished) }).is_pending()); // needs the index
        thread::sleep(5 * SECOND);
        job.set_result("result").unwrap();
        h.run(job.end_async(())).unwrap();
        assert_eq!(h.run(finished).unwrap().name(), "done");

        let client = async {
            let pushed = h.q.job("job").priority(Priority::Low).push().await?;
            assert_eq!(h.q.finished(pushed).await?.name(), "done");
            let delayed = h.q.job("job").delay(HOUR).push().await?;
            assert_eq!(h.q.cancel_async(delayed).await?, JobStatus::Cancelled);
            h.q.close_async(SECOND).await
        };
        h.run(futures_util::future::try_join(h.q.work_async(2, async |job| job.set_result("result")), client)).unwrap();
    });
}

#[test]
fn taking_from_a_new_partition_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        let [mut consumer, other] = ["a", "b"].map(|group| {
            let mut consumer = h.broker.share_consumer(ShareConsumerConfig::new().group_id(group)).unwrap();
            consumer.subscribe(&["t"]).unwrap();
            consumer
        });
        h.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        send_each(&h.broker, ["record"]);
        assert_eq!(h.run(consumer.poll_async(HOUR)).unwrap().len(), 1);
        h.run(async { consumer.commit_async()?.remove(0).1.await }).unwrap();
        assert!(h.run(other.into_deliveries().take_async()).unwrap().is_some());
    });
}

#[test]
fn queue_on_a_full_disk_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        h.q.push_all([[0; 100]; 1000]).unwrap().wait().unwrap();
        h.disk.set_capacity(Some(h.disk.used_bytes()));
        while h.q.job([0; 100_000]).push().wait().is_ok() {}
        for _ in 0..1000 {
            h.run(async { h.q.take_async().await?.unwrap().end_async(()).await }).unwrap();
        }
        h.run(h.q.producer().send_async(ProducerRecord::new("q", "job"))).unwrap().detach();
        h.disk.set_capacity(None);
        h.run(async { h.q.job("job").push().await }).unwrap();
        h.run(h.q.close_async(SECOND)).unwrap();
    });
}

#[test]
fn sending_after_a_failed_write_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        h.broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        let producer = h.broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
        producer.send(ProducerRecord::new("t", "first")).unwrap().wait().unwrap();
        let syncs = h.disk.count(SyncPoint::Commit);
        h.disk.fail(Fault::of(OperationKind::Write).errno(28));
        producer.send(ProducerRecord::new("t", &[1; 100_000])).unwrap().wait().unwrap_err();
        thread::sleep(2 * SYNC_TIME);
        assert_eq!(h.disk.count(SyncPoint::Commit), syncs + 1);
        h.run(async { producer.send_async(ProducerRecord::new("t", &[2; 100_000])).await?.await }).unwrap();
    });
}

#[test]
fn sending_does_not_sync_in_a_new_or_a_full_store() {
    in_virtual_time(|| {
        let h = Host::with(
            BrokerConfig::new().store_max_bytes(Some(4 << 20)).store_full_policy(StoreFullPolicy::DropOldest),
        );
        h.broker.create_topic("t", 1, TopicConfig::new().internal_segment_bytes(500_000)).unwrap();
        let (producer, value) = (h.broker.producer(ProducerConfig::new()).unwrap(), vec![0; 400_000]);
        for _ in 0..15 {
            h.run(async { producer.send_async(ProducerRecord::new("t", &value)).await?.await }).unwrap();
        }
        assert!(0 < h.broker.partition(&tp(0)).unwrap().log_start().unwrap());
        h.run(async { h.q.job(&value).push().await }).unwrap();
    });
}

#[test]
fn sending_in_a_transaction_does_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        let producer = h.broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        producer.init_transactions().unwrap();
        for _ in 0..3 {
            producer.begin_transaction().unwrap();
            h.run(async { producer.send_async(ProducerRecord::new("q", "job")).await?.await }).unwrap();
            producer.commit_transaction().unwrap();
        }
    });
}

#[test]
fn rebalances_do_not_sync_and_repeat_no_record() {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        in_virtual_time(move || {
            let h = Host::new();
            h.broker.create_topic("t", 2, TopicConfig::new()).unwrap();
            for partition in 0..2 {
                h.q.producer().send(ProducerRecord::new("t", "record").partition(partition)).unwrap().wait().unwrap();
            }
            let config = ConsumerConfig::new().group_id("g").group_protocol(protocol).auto_commit_interval(HOUR);
            let [mut first, mut second] = [(); 2].map(|()| {
                let mut consumer =
                    h.broker.consumer(config.clone().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
                consumer.subscribe(&["t"]).unwrap();
                consumer
            });
            assert_eq!(h.run(first.poll_async(Duration::ZERO)).unwrap().len(), 2);
            let both = futures_util::future::try_join(first.poll_async(20 * SECOND), second.poll_async(20 * SECOND));
            let polled = h.run(both).unwrap();
            assert!(polled.0.is_empty() && polled.1.is_empty());
            for consumer in [first, second] {
                assert_eq!(consumer.assignment().len(), 1);
                h.run(consumer.close_async()).unwrap();
            }
        });
    }
}

#[test]
fn first_commit_of_assigned_partitions_does_not_sync_and_the_next_consumer_starts_there() {
    in_virtual_time(|| {
        let h = Host::new();
        h.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        send_each(&h.broker, ["record"]);
        let mut consumers = [1, 0].map(|count| (crate::support::consumer(&h.broker, "g"), count));
        for (consumer, count) in &mut consumers {
            consumer.assign(&[tp(0)]).unwrap();
            assert_eq!(h.run(consumer.poll_async(SECOND)).unwrap().len(), *count);
            h.run(async { consumer.commit_async().detach() });
        }
    });
}

#[test]
fn flushes_and_transactions_do_not_sync() {
    in_virtual_time(|| {
        let h = Host::new();
        h.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = h.broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        let consumer = h.broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let group = consumer.group_metadata().unwrap();
        h.run(async {
            producer.init_transactions_async().await.unwrap();
            for (offset, commits) in [(1, true), (2, false)] {
                producer.begin_transaction().unwrap();
                let ack = producer.send_async(ProducerRecord::new("t", "value")).await.unwrap();
                producer.flush_async().await.unwrap();
                ack.try_wait().unwrap().unwrap();
                producer.send_offsets_to_transaction_async(&[(tp(0), offset.into())], &group).await.unwrap();
                let ended = if commits {
                    producer.commit_transaction_async().await
                } else {
                    producer.abort_transaction_async().await
                };
                ended.unwrap();
            }
            producer.commit_transaction_async().await.unwrap_err();
        });
        assert_eq!(consumer.committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset(), 1);
    });
}

#[test]
fn dropped_commit_cannot_reach_the_next_transaction() {
    in_virtual_time(|| {
        let h = Host::new();
        let producer = h.broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        producer.init_transactions().unwrap();
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("q", "value")).unwrap().detach();
        let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
        assert!(Box::pin(producer.flush_async()).as_mut().poll(context).is_pending());
        assert!(Box::pin(producer.commit_transaction_async()).as_mut().poll(context).is_pending());
        let error = producer.begin_transaction().unwrap_err();
        assert!(error.to_string().contains("async call"), "{error}");
        block_on(producer.flush_async()).unwrap();
        producer.begin_transaction().unwrap();
    });
}

#[test]
fn close_of_a_second_clone_waits_for_the_records() {
    in_virtual_time(|| {
        let h = Host::new();
        let producer = h.broker.producer(ProducerConfig::new()).unwrap();
        let (clone, ack) = (producer.clone(), producer.send(ProducerRecord::new("q", "value")).unwrap());
        let first = thread::spawn(move || clone.close());
        thread::sleep(SYNC_TIME / 4);
        producer.close().unwrap();
        ack.try_wait().unwrap().unwrap();
        first.join().unwrap().unwrap();
    });
}
