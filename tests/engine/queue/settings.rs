//! The settings that are stored with a queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::queue::{Priority, Queue, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::thread;
use thalweg::simulation::{Attempt, Background, Cut, Fault, Observer, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, ProducerConfig, ProducerRecord, ReadOnlyBroker, TopicConfig,
};

use crate::queue::order::{push, take, try_take};
use crate::share::delivery::{SECOND, SimulatedDir};
use crate::support::{SimulatedBroker, in_virtual_time};

fn tries(count: i32) -> QueueConfig {
    QueueConfig::new().tries(count).first_retry_after(Duration::ZERO)
}

/// Fails jobs until none is runnable, and returns the number of deliveries.
fn fail_all(queue: &Queue) -> usize {
    std::iter::from_fn(|| try_take(queue)).map(|job| job.fail("busy").detach()).count()
}

#[test]
fn queue_opened_without_config_uses_its_stored_settings_after_a_power_cut() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let _queue = broker.queue_with("q", tries(9).time_for_a_job(SECOND)).unwrap();
    let after = tempfile::tempdir().unwrap();
    let cut = Cut { at: world.disk.operations(), survival: Survival::Nothing, seed: 0 };
    world.disk.cut(&cut).write(world.dir.path(), after.path().join("data")).unwrap();

    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(after.path().join("data"), BrokerConfig::new()).unwrap();
    let queue = broker.queue("q").unwrap();
    push(&queue, &["job"]);
    let _late = take(&queue);
    for _ in 0..3 {
        disk.clock().advance(SECOND / 2);
        Background::of(&broker).run_timers();
    }
    assert_eq!(fail_all(&queue), 8, "the first attempt should have timed out");
}

#[test]
fn opening_queue_with_new_config_also_changes_settings_of_existing_handles() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let first = broker.queue_with("q", tries(2)).unwrap();
    let plain = broker.queue("q").unwrap();
    drop(broker.queue_with("q", tries(7)).unwrap());
    for queue in [first, plain] {
        push(&queue, &["job"]);
        assert_eq!(fail_all(&queue), 7);
    }
}

#[test]
fn pushing_a_job_does_not_impose_default_attempt_limit() {
    let world = SimulatedDir::new();
    let broker = world.open();
    // A share consumer stores no settings, like a queue of an earlier release.
    crate::share::delivery::fill(&broker, 1);
    let config = ShareConsumerConfig::new().group_id("t").share_delivery_count_limit(20);
    let jobs = crate::share::delivery::jobs(&broker, config.share_retry_backoff(Duration::ZERO));
    for _ in 0..6 {
        jobs.try_take().unwrap().unwrap().fail("busy").detach();
    }
    let _held = jobs.try_take().unwrap().unwrap();
    broker.close().unwrap();

    let broker = world.open();
    push(&broker.queue("t").unwrap(), &["other"]);
    Background::of(&broker).run_timers();
    assert_eq!(broker.dead_letters("t").unwrap(), []);
    assert_eq!(fail_all(&broker.queue_with("t", tries(20)).unwrap()), 14 + 20);
}

#[test]
fn dead_letters_in_custom_topic_are_listed_without_opening_the_queue() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("failed");
    let queue = broker.queue_with("q", QueueConfig::new().group(group)).unwrap();
    push(&queue, &["job"]);
    take(&queue).reject("invalid").wait().unwrap();
    Background::of(&broker).run_timers();
    broker.close().unwrap();
    assert_eq!(ReadOnlyBroker::open(world.dir.path()).unwrap().dead_letters("q").unwrap().len(), 1);
    assert_eq!(Broker::open(world.dir.path()).unwrap().dead_letters("q").unwrap().len(), 1);
}

#[test]
fn recreated_queue_starts_with_the_defaults() {
    let world = SimulatedDir::new();
    let broker = world.open();
    drop(broker.queue_with("q", tries(7)).unwrap());
    broker.delete_topic("q").unwrap();
    let queue = broker.queue("q").unwrap();
    push(&queue, &["job"]);
    assert_eq!(fail_all(&queue), 1, "the retry waits for the default backoff");
}

#[test]
fn queue_opens_with_new_settings_on_a_full_disk() {
    let world = SimulatedDir::new();
    let broker = world.open();
    push(&broker.queue("q").unwrap(), &["job"]);
    broker.close().unwrap();
    let broker = world.open();
    broker.create_topic("filler", 1, TopicConfig::new()).unwrap();
    world.disk.set_capacity(Some(4 << 20));
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    for len in [100_000, 1000, 1] {
        while producer.send(ProducerRecord::new("filler", &vec![0; len])).and_then(|ack| ack.wait()).is_ok() {}
    }
    assert_eq!(fail_all(&broker.queue_with("q", tries(3)).unwrap()), 3);
}

#[test]
fn first_open_of_queue_keeps_dead_letters_copied_from_another_broker() {
    let (source, target) = (SimulatedDir::new(), SimulatedDir::new());
    let (from, to) = (source.open(), target.open());
    let queue = from.queue("q").unwrap();
    push(&queue, &["job"]);
    take(&queue).reject("invalid").wait().unwrap();
    Background::of(&from).run_timers();
    let letter = from.dead_letters("q").unwrap().remove(0).letter;
    to.create_topic("dlq.q", 1, TopicConfig::new()).unwrap();
    let producer = to.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::forward("dlq.q", &letter)).unwrap().wait().unwrap();
    let queue = to.queue("q").unwrap();
    assert_eq!(to.redrive("q", |_| true, None).unwrap().sent, 1);
    assert_eq!(take(&queue).value(), b"job");
}

#[test]
fn queue_with_corrupt_stored_settings_opens_only_with_explicit_config() {
    let world = SimulatedDir::new();
    let broker = world.open();
    for name in ["damaged", "intact"] {
        push(&broker.queue_with(name, tries(3)).unwrap(), &["job"]);
    }
    broker.close().unwrap();
    let log = world.dir.path().join("__thalweg_group_configs-0/00000000000000000000.log");
    crate::support::overwrite(&log, 70, b"?");

    let broker = Broker::open(world.dir.path()).unwrap();
    for error in [broker.queue("damaged").unwrap_err(), broker.redrive("damaged", |_| true, None).unwrap_err()] {
        assert!(matches!(error.kind(), thalweg::ErrorKind::CorruptRecord { .. }), "{error}");
    }
    assert_eq!(fail_all(&broker.queue("intact").unwrap()), 3);
    drop(broker.queue_with("damaged", tries(2)).unwrap());
    assert_eq!(fail_all(&broker.queue("damaged").unwrap()), 2);
}

#[test]
fn settings_whose_sync_failed_do_not_replace_later_ones() {
    const EMFILE: i32 = 24;
    let world = SimulatedDir::new();
    let broker = world.open();
    drop(broker.queue_with("q", tries(3)).unwrap());
    world.clock().advance(Duration::from_secs(8 * 24 * 3600)); // the next settings start a segment, which needs a directory sync
    world.disk.fail(Fault::of(OperationKind::SyncDir).errno(EMFILE).for_ever());
    drop(broker.queue_with("q", tries(9)).unwrap());
    world.disk.heal();
    drop(broker.queue_with("q", tries(3)).unwrap());
    broker.close().unwrap();
    let broker = world.open();
    let queue = broker.queue("q").unwrap();
    push(&queue, &["job"]);
    assert_eq!(fail_all(&queue), 3);
}

#[test]
fn failed_settings_sync_does_not_keep_other_queues_from_opening() {
    let world = SimulatedDir::new();
    let broker = world.open();
    for name in ["healthy", "changed"] {
        drop(broker.queue_with(name, tries(3)).unwrap());
    }
    world.disk.fail(Fault::of(OperationKind::Sync));
    broker.queue_with("changed", tries(9)).unwrap_err();
    world.disk.heal();
    let queue = broker.queue("healthy").unwrap();
    push(&queue, &["job"]);
    assert_eq!(fail_all(&queue), 3);
}

#[test]
fn corrupt_settings_do_not_bring_back_those_that_they_replaced() {
    let world = SimulatedDir::new();
    let broker = world.open();
    for (name, attempts) in [("q", 1), ("q", 7), ("other", 2)] {
        drop(broker.queue_with(name, tries(attempts)).unwrap());
    }
    broker.close().unwrap();
    let log = world.dir.path().join("__thalweg_group_configs-0/00000000000000000000.log");
    let position = std::fs::read(&log).unwrap().windows(7).position(|bytes| bytes == b"limit=7").unwrap();
    crate::support::overwrite(&log, position as _, b"?");
    let error = Broker::open(world.dir.path()).unwrap().queue("q").unwrap_err();
    assert!(matches!(error.kind(), thalweg::ErrorKind::CorruptRecord { .. }), "{error}");
}

#[test]
fn queue_with_changes_the_durability_of_an_existing_queue_and_all_its_priorities() {
    let simulated = SimulatedBroker::new(BrokerConfig::new());
    let weak = simulated.broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    let push = |priority| weak.job("job").priority(priority).push().wait().unwrap();
    let _ = [Priority::High, Priority::Normal].map(push);
    simulated.broker.queue_with("q", QueueConfig::new().durability(Durability::Fsync)).unwrap();
    let _ = [Priority::High, Priority::Normal].map(push);
    assert_eq!(simulated.after_power_cut().broker.queue("q").unwrap().len().unwrap(), 4);
}

#[test]
fn setting_one_topic_setting_of_a_queue_keeps_the_others() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(BrokerConfig::new());
    let config = || broker.topic("q").unwrap().config().clone();
    let sized = |bytes| TopicConfig::new().max_message_bytes(bytes);
    broker.queue_with("q", QueueConfig::new().durability(Durability::Os).topic(sized(2 << 20))).unwrap();
    assert_eq!((config().get_durability(), config().get_retention()), (Durability::Os, Some(Duration::ZERO)));

    let altered = config().retention(Some(SECOND));
    broker.alter_topic("q", altered.clone()).unwrap();
    let queue = broker.queue_with("q", QueueConfig::new().topic(sized(4 << 20))).unwrap();
    assert_eq!(config(), altered.clone().max_message_bytes(4 << 20));
    queue.push_all([vec![0; 3 << 20]]).unwrap().wait().unwrap();
    queue.job(vec![0; 3 << 20]).priority(Priority::Low).push().wait().unwrap();
    drop((broker.queue("q").unwrap(), broker.queue_with("q", QueueConfig::new()).unwrap()));
    assert_eq!(config(), altered.max_message_bytes(4 << 20));
}

#[test]
fn queue_with_fails_if_it_cannot_store_the_durability() {
    let SimulatedBroker { broker, disk, store: _store } = SimulatedBroker::new(BrokerConfig::new());
    broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    disk.fail(Fault::of(OperationKind::Rename).for_ever());
    broker.queue_with("q", QueueConfig::new().durability(Durability::Fsync)).unwrap_err();
}

#[test]
fn queue_with_changes_the_topics_of_all_priorities_at_once() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(BrokerConfig::new());
    let weak = broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    weak.job("job").priority(Priority::Low).push().wait().unwrap();
    broker.queue_with("q", QueueConfig::new().durability(Durability::Fsync)).unwrap();
    assert_eq!(broker.topic("__priority-low.q").unwrap().config().get_durability(), Durability::Fsync);
}

#[test]
fn existing_queue_does_not_start_to_compact() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(BrokerConfig::new());
    broker.queue("q").unwrap();
    let topic = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).max_message_bytes(2 << 20);
    broker.queue_with("q", QueueConfig::new().topic(topic)).unwrap();
    let config = broker.topic("q").unwrap().config().clone();
    assert_eq!((config.get_cleanup_policy(), config.get_max_message_bytes()), (CleanupPolicy::Delete, 2 << 20));
}

#[test]
fn concurrent_changes_of_different_topic_settings_both_hold() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
        disk.set_sync_time(SECOND);
        let changes = [TopicConfig::new().durability(Durability::Fsync), TopicConfig::new().max_message_bytes(2 << 20)];
        thread::scope(|scope| {
            for change in changes {
                scope.spawn(|| broker.queue_with("q", QueueConfig::new().topic(change)).unwrap());
            }
        });
        let config = broker.topic("q").unwrap().config().clone();
        assert_eq!((config.get_durability(), config.get_max_message_bytes()), (Durability::Fsync, 2 << 20));
    });
}

#[test]
fn listing_the_queues_reads_their_settings_once() {
    #[derive(Default)]
    struct SettingsOpens(AtomicUsize);

    impl Observer for SettingsOpens {
        fn before(&self, attempt: Attempt<'_>) {
            let is_settings = attempt.path.to_string_lossy().contains("__thalweg_group_configs");
            self.0.fetch_add(usize::from(is_settings && attempt.kind == OperationKind::Open), Ordering::Relaxed);
        }

        fn on_failure(&self, _: Attempt<'_>, _: &std::io::Error) {}
    }

    let opens_to_list = |count: usize| {
        let (world, opens) = (SimulatedDir::new(), Arc::new(SettingsOpens::default()));
        let broker = world.open();
        (0..count).for_each(|number| drop(broker.queue(&format!("q{number}")).unwrap()));
        broker.close().unwrap();
        let reader = world.disk.open_read_only(world.dir.path(), &BrokerConfig::new()).unwrap();
        world.disk.set_observer(Some(Arc::<SettingsOpens>::clone(&opens)));
        assert_eq!(reader.browse_jobs().unwrap().queues().unwrap().len(), count);
        opens.0.load(Ordering::Relaxed)
    };
    let few = opens_to_list(2);
    assert!(opens_to_list(20) < 5 * few, "only the length of the settings' log may add to the cost");
}
