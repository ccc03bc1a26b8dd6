//! Dead letters: complete copies, redrives, pages, and their disk space.

use std::cell::Cell;
use std::time::Duration;

use thalweg::queue::{Queue, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, Compression, ConsumedRecord, Durability, ErrorKind, ProducerConfig, ProducerRecord,
    ReadOnlyBroker, TopicConfig, TopicPartition,
};

use crate::share::delivery::SimulatedDir;
use crate::support::{TestDir, in_virtual_time, with_schedules};

/// Rejects every available job, and writes the dead letters.
fn reject_all(broker: &Broker, queue: &Queue) {
    while let Some(job) = queue.take(Duration::ZERO).unwrap() {
        job.reject("long ".repeat(2000)).detach();
    }
    Background::of(broker).run_timers();
    assert!(queue.is_empty().unwrap(), "{}", queue.describe().unwrap());
}

fn queue_with_letters(broker: &Broker, count: usize) -> Queue {
    let queue = broker.queue("q").unwrap();
    queue.push_all((0..count).map(|number| number.to_string())).unwrap().wait().unwrap();
    reject_all(broker, &queue);
    queue
}

fn free_space(world: &SimulatedDir, broker: &Broker) {
    world.clock().advance(Duration::from_secs(1));
    broker.enforce_retention().unwrap();
}

fn letter_bytes(broker: &Broker) -> u64 {
    broker.partition(&TopicPartition::new("dlq.q", 0)).unwrap().size().unwrap()
}

fn offsets(broker: &Broker) -> Vec<i64> {
    broker.dead_letters("q").unwrap().iter().map(|letter| letter.offset).collect()
}

#[test]
fn job_with_large_value_or_header_is_unchanged_after_dead_lettering_and_redrive() {
    let (large, name) = (vec![7; 2 << 20], TopicPartition::new("q", 0));
    let mut jobs = [(); 3].map(|()| ConsumedRecord::new(name.clone(), 0));
    jobs[0].value = Some(large.clone());
    jobs[1].headers.push(("large".to_owned(), Some(large)));
    for existing in [None, Some(TopicConfig::new().segment_bytes(1 << 20))] {
        let world = SimulatedDir::new();
        let broker = world.open();
        if let Some(config) = existing {
            drop(broker.create_topic("dlq.q", 1, config).unwrap());
        }
        let queue = broker.queue("q").unwrap();
        let config = ProducerConfig::new().compression_type(Compression::Lz4).max_request_size(8 << 20);
        let producer = broker.producer(config).unwrap();
        for job in &jobs {
            producer.send(ProducerRecord::forward("q", job)).unwrap().wait().unwrap();
        }
        let lowered = broker.topic("q").unwrap().config().clone().max_message_bytes(100);
        broker.alter_topic("q", lowered).unwrap();
        reject_all(&broker, &queue);
        free_space(&world, &broker);
        assert_eq!(broker.partition(&jobs[0].partition).unwrap().log_start().unwrap(), 3);

        assert_eq!(broker.redrive("q", |_| true, None).unwrap().sent, 3);
        for job in &jobs {
            let again = queue.take(Duration::ZERO).unwrap().unwrap();
            let copy = again.to_consumed();
            assert!(copy.value == job.value && copy.headers == job.headers && copy.key.is_none());
            again.accept().wait().unwrap();
        }
    }
}

#[test]
fn redrive_covers_only_dead_letters_that_existed_at_its_start() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let (queue, seen) = (queue_with_letters(&broker, 600), Cell::new(0));
    let fail_again = |_: &_| {
        seen.set(seen.get() + 1);
        if seen.get() % 100 == 0 {
            reject_all(&broker, &queue);
        }
        seen.get() <= 2000
    };
    assert_eq!((broker.redrive("q", fail_again, None).unwrap().sent, seen.get()), (600, 600));
    assert!(!offsets(&broker).is_empty(), "some jobs should have failed again during the redrive");
}

#[test]
fn overlapping_redrives_send_each_dead_letter_once() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let (queue, inner) = (queue_with_letters(&broker, 6), Cell::new(0));
    let overlap = |letter: &thalweg::queue::DeadLetter| {
        if letter.offset == 4 {
            inner.set(broker.redrive("q", |letter| letter.offset % 2 == 0, None).unwrap().sent);
        }
        true
    };
    let outer = broker.redrive("q", overlap, None).unwrap().sent;
    assert_eq!((outer, inner.get(), queue.len().unwrap()), (3, 3, 6));
}

#[test]
fn dead_letters_page_lists_each_undiscarded_dead_letter_exactly_once() {
    let world = SimulatedDir::new();
    let broker = world.open();
    drop(queue_with_letters(&broker, 20));
    assert_eq!(broker.discard("q", |letter| letter.offset % 3 == 1).unwrap(), 7);
    let reader = ReadOnlyBroker::open(world.dir.path()).unwrap();
    let mut listed = Vec::new();
    for len in [5, 5, 3, 0] {
        let page = broker.dead_letters_page("q", listed.last(), 5).unwrap();
        assert_eq!((page.len(), &page), (len, &reader.dead_letters_page("q", listed.last(), 5).unwrap()));
        listed.extend(page);
    }
    assert!(listed.iter().map(|letter| letter.offset).eq((0..20).filter(|offset| offset % 3 != 1)));
}

#[test]
fn only_redriven_or_discarded_dead_letters_are_deleted() {
    let released = TopicConfig::new().retention(None).errors_deadletterqueue_group_enable(true);
    let own = TopicConfig::new().retention(None);
    for (existing, is_freed) in [(None, true), (Some(released), true), (Some(own), false)] {
        let world = SimulatedDir::new();
        let broker = world.open();
        if let Some(config) = existing {
            drop(broker.create_topic("dlq.q", 1, config).unwrap());
        }
        drop(queue_with_letters(&broker, 4));
        broker.close().unwrap();
        let broker = world.open();

        // Another share group consumes the dead letters before any is redriven or discarded.
        let mut alerts = broker.share_consumer(crate::share::delivery::config()).unwrap();
        alerts.subscribe(&["dlq.q"]).unwrap();
        let alerts = alerts.into_deliveries();
        for _ in 0..4 {
            crate::share::delivery::take(&alerts).accept().wait().unwrap();
        }
        free_space(&world, &broker);
        assert_eq!(offsets(&broker), [0, 1, 2, 3]);

        broker.discard("q", |letter| letter.offset != 2).unwrap();
        free_space(&world, &broker);
        assert_eq!(offsets(&broker), [2]);
        broker.redrive("q", |_| true, None).unwrap();
        free_space(&world, &broker);
        assert_eq!(letter_bytes(&broker) == 0, is_freed);
    }
}

#[test]
fn recreated_queue_has_no_dead_letters() {
    let world = SimulatedDir::new();
    let broker = world.open();
    drop(queue_with_letters(&broker, 3));
    assert!(broker.create_topic("q", 1, TopicConfig::new()).is_err());
    broker.delete_topic("q").unwrap();
    assert_eq!(offsets(&broker), [0, 1, 2], "dead letters should outlive their topic, for a redrive to another one");
    drop(queue_with_letters(&broker, 1));
    world.disk.kill_broker(broker);
    assert_eq!(offsets(&world.open()), [0]);
}

#[test]
fn corrupt_redrive_state_is_reported_by_every_call() {
    let world = SimulatedDir::new();
    let broker = world.open();
    drop(queue_with_letters(&broker, 3));
    for offset in 0..2 {
        broker.discard("q", |letter| letter.offset == offset).unwrap();
    }
    broker.close().unwrap();
    for dir in std::fs::read_dir(world.dir.path()).unwrap() {
        let path = dir.unwrap().path().join("00000000000000000000.log");
        if path.to_string_lossy().contains("__share_group_state")
            && let Ok(mut bytes) = std::fs::read(&path)
            && let Some(at) = bytes.windows(8).position(|name| name == b"redrive.")
        {
            bytes[at] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
    }
    let read_only = ReadOnlyBroker::open(world.dir.path()).unwrap().dead_letters("q").map(drop);
    let broker = Broker::open(world.dir.path()).unwrap();
    let (listed, discarded) = (broker.dead_letters("q").map(drop), broker.discard("q", |_| true).map(drop));
    for outcome in [read_only, listed, discarded, broker.redrive("q", |_| true, None).map(drop)] {
        let error = outcome.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
    }
}

/// The count exceeds the largest `share.partition.max.record.locks`, which must not limit how many dead letters a call
/// can skip.
#[test]
fn discard_finds_matching_dead_letters_after_skipping_100_000_others() {
    if !crate::search_size::is_long_search() {
        return crate::search_size::skip("set THALWEG_LONG to skip 100,000 dead letters");
    }
    let world = SimulatedDir::new();
    let broker = world.open();
    let queue = broker.queue_with("q", QueueConfig::new().durability(Durability::Os)).unwrap();
    queue.push_all(vec!["job"; 100_010]).unwrap().wait().unwrap();
    while let Some(job) = queue.take(Duration::ZERO).unwrap() {
        job.reject("no").detach();
    }
    Background::of(&broker).run_timers();
    assert_eq!(broker.discard("q", |letter| 100_005 <= letter.offset).unwrap(), 5);
}

#[test]
fn discard_waits_for_the_sync_of_a_concurrent_discard() {
    in_virtual_time(|| {
        let world = SimulatedDir::new();
        let broker = world.open();
        let _queue = queue_with_letters(&broker, 1);
        broker.discard("q", |_| false).unwrap(); // so that the first sync below is that of the discard
        let at = thread::scope(|scope| {
            let held = world.disk.hold_syncs();
            scope.spawn(|| assert_eq!(broker.discard("q", |_| true).unwrap(), 1));
            held.wait_for(1);
            let second = scope.spawn(|| broker.discard("q", |_| true).map(|_| world.disk.operations()));
            thread::sleep(Duration::from_millis(100)); // lets the second call return early
            drop(held);
            second.join().unwrap().unwrap()
        });
        let after = tempfile::tempdir().unwrap();
        let cut = Cut { at, survival: Survival::Nothing, seed: 0 };
        world.disk.cut(&cut).write(world.dir.path(), after.path().join("data")).unwrap();
        assert_eq!(offsets(&Broker::open(after.path().join("data")).unwrap()), [0; 0]);
    });
}

#[test]
fn scattered_dead_letters_share_their_syncs() {
    let syncs_if_every = |step: i64| {
        let world = SimulatedDir::new();
        let broker = world.open();
        let queue = broker.queue("q").unwrap();
        queue.push_all((0..300 * step).map(|number| number.to_string())).unwrap().wait().unwrap();
        for number in 0..300 * step {
            let job = queue.take(Duration::ZERO).unwrap().unwrap();
            if number % step == 0 { job.reject("gone") } else { job.accept() }.detach();
        }
        let before = world.disk.operations();
        Background::of(&broker).run_timers();
        let syncs = world.disk.history()[before..].iter().filter(|operation| operation.point.is_some()).count();
        assert_eq!(offsets(&broker), (0..300).map(|number| number * step).collect::<Vec<_>>());
        assert!(queue.is_empty().unwrap());
        syncs
    };
    assert_eq!(syncs_if_every(2), syncs_if_every(1));
}

#[test]
fn close_writes_the_letters_of_jobs_that_were_just_rejected() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let queue = broker.queue("q").unwrap();
    queue.push_all(["a", "b"]).unwrap().wait().unwrap();
    while let Some(job) = queue.take(Duration::ZERO).unwrap() {
        job.reject("no").wait().unwrap();
    }
    drop(queue);
    broker.close().unwrap();
    assert_eq!(offsets(&world.open()), [0, 1]);
}

#[test]
fn close_writes_the_letters_that_wait_behind_a_running_write() {
    in_virtual_time(|| {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let open = || disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        let broker = open();
        let queue = broker.queue("q").unwrap();
        queue.push_all(["a", "b"]).unwrap().wait().unwrap();
        let jobs = [(); 2].map(|()| queue.take(Duration::from_secs(1)).unwrap().unwrap());
        disk.set_sync_time(Duration::from_millis(100));
        for job in jobs {
            job.reject("no").detach();
            thread::sleep(Duration::from_millis(150));
        }
        broker.close().unwrap();
        assert_eq!(offsets(&open()), [0, 1]);
    });
}

#[test]
fn deletion_of_the_queue_of_letters_keeps_a_letter_that_arrives_meanwhile() {
    with_schedules(60, || {
        let store = TestDir::new();
        let broker = store.open();
        let queue = broker.queue("q").unwrap();
        drop(broker.queue("dlq.q").unwrap());
        queue.job("job").push().wait().unwrap();
        let job = queue.take(Duration::from_secs(1)).unwrap().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| job.reject("never").detach());
            thread::sleep(Duration::from_micros(100));
            broker.delete_queue("dlq.q").unwrap();
        });
        thread::sleep(Duration::from_secs(2));
        assert_eq!(broker.dead_letters("q").unwrap().len(), 1);
    });
}

#[test]
fn redrive_that_raises_segment_bytes_keeps_a_concurrent_change_of_settings() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        let queue =
            broker.queue_with("q", QueueConfig::new().topic(TopicConfig::new().max_message_bytes(2 << 20))).unwrap();
        queue.job(vec![7; 1_100_000]).push().wait().unwrap();
        queue.take(Duration::from_secs(1)).unwrap().unwrap().reject("never").wait().unwrap();
        thread::sleep(Duration::from_secs(1));
        let settings = || broker.topic("q").unwrap().config().clone();
        let (small, retention) = (settings().segment_bytes(1 << 20), Some(Duration::from_secs(12_345)));
        broker.alter_topic("q", small.clone()).unwrap();
        broker.redrive("q", |_| false, None).unwrap(); // creates the group, which would wait for the change
        disk.set_sync_time(Duration::from_secs(1));
        thread::scope(|scope| {
            scope.spawn(|| broker.alter_topic("q", small.retention(retention)).unwrap());
            thread::sleep(Duration::from_millis(500));
            assert_eq!(broker.redrive("q", |_| true, None).unwrap().sent, 1);
        });
        assert_eq!(settings().get_retention(), retention);
    });
}

#[test]
fn queue_that_is_refused_as_its_own_dead_letter_topic_keeps_its_settings() {
    let store = TestDir::new();
    let broker = store.open();
    let _open = broker.queue("q").unwrap();
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("q");
    let error = broker.queue_with("q", QueueConfig::new().group(group)).unwrap_err();
    assert!(error.to_string().contains("its own dead-letter topic"), "{error}");
    broker.queue("q").unwrap();
}

#[test]
fn repeated_deletion_of_the_queue_of_letters_does_not_advise_deleting_its_topic() {
    let store = TestDir::new();
    let broker = store.open();
    let _writer = broker.queue("q").unwrap();
    drop(broker.queue("dlq.q").unwrap());
    broker.delete_queue("dlq.q").unwrap();
    let error = broker.delete_queue("dlq.q").unwrap_err().to_string();
    assert!(error.contains("the dead-letter topic of another") && !error.contains("delete_topic"), "{error}");
}
