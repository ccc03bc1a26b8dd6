//! Maintenance in programs that close their broker long before its first periodic check.

use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::SimulatedDisk;
use thalweg::{Broker, BrokerConfig, CleanupPolicy, ProducerRecord, TopicConfig};

use crate::support::{HOUR, TestDir, all_values, consumer, in_virtual_time, no_fsync, producer, send_each, tp};

struct Program {
    store: TestDir,
    disk: SimulatedDisk,
}

impl Program {
    fn with_topic(topic: TopicConfig) -> Self {
        let program = Program { store: TestDir::new(), disk: SimulatedDisk::new() };
        program.run(|broker| drop(broker.create_topic("t", 1, topic).unwrap()));
        program
    }

    fn run<T>(&self, work: impl FnOnce(&Broker) -> T) -> T {
        self.run_with(BrokerConfig::new(), work)
    }

    fn run_with<T>(&self, config: BrokerConfig, work: impl FnOnce(&Broker) -> T) -> T {
        let broker = self.disk.open_broker_with_threads(self.store.dir.path(), config).unwrap();
        let result = work(&broker);
        broker.close().unwrap();
        result
    }
}

#[test]
fn expired_records_can_be_read_until_the_close() {
    for retention in [HOUR, Duration::from_secs(2)] {
        in_virtual_time(move || {
            let program = Program::with_topic(no_fsync().retention(Some(retention)));
            program.run(|broker| send_each(broker, ["old"]));
            thread::sleep(2 * retention);
            program.run(|broker| {
                thread::sleep(Duration::from_secs(60));
                assert_eq!(all_values(broker), [b"old"]);
            });
            assert!(program.run(all_values).is_empty());
        });
    }
}

#[test]
fn drop_expires_records_unless_the_program_seems_to_have_failed_at_its_start() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync().retention(Some(HOUR)));
        program.run(|broker| send_each(broker, ["old"]));
        thread::sleep(2 * HOUR);
        let open = || program.disk.open_broker_with_threads(program.store.dir.path(), BrokerConfig::new()).unwrap();
        drop(open());
        let broker = open();
        assert_eq!(all_values(&broker), [b"old"]);
        broker.create_topic("other", 1, no_fsync()).unwrap();
        producer(&broker).send(ProducerRecord::new("other", "new")).unwrap().wait().unwrap();
        drop(broker);
        assert!(program.run(all_values).is_empty());
    });
}

#[test]
fn overdue_deletion_of_finished_jobs_does_not_wait_for_the_close() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync());
        program.run(|broker| {
            let queue = broker.queue("q").unwrap();
            queue.job("done").push().wait().unwrap();
            queue.take(HOUR).unwrap().unwrap().accept().wait().unwrap();
        });
        thread::sleep(HOUR);
        program.run(|broker| {
            thread::sleep(Duration::from_secs(1));
            assert_eq!(broker.partition(&thalweg::TopicPartition::new("q", 0)).unwrap().log_start().unwrap(), 1);
        });
    });
}

#[test]
fn close_applies_the_retention_that_the_program_has_just_set() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync().retention(Some(HOUR)));
        program.run(|broker| send_each(broker, ["old"]));
        thread::sleep(2 * HOUR);
        program.run(|broker| drop(broker.alter_topic("t", no_fsync().retention(None)).unwrap()));
        assert_eq!(program.run(all_values), [b"old"]);
    });
}

#[test]
fn tool_expires_nothing_and_leaves_the_maintenance_overdue() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync().retention(Some(HOUR)));
        program.run(|broker| send_each(broker, ["old"]));
        thread::sleep(2 * HOUR);
        program.run_with(BrokerConfig::for_tool(program.store.dir.path()).unwrap(), |_| ());
        assert_eq!(program.run(all_values), [b"old"]);
        assert!(program.run(all_values).is_empty());
    });
}

#[test]
fn first_look_at_an_old_backup_expires_nothing() {
    in_virtual_time(|| {
        let (program, store) = (Program::with_topic(no_fsync().retention(Some(HOUR))), TestDir::new());
        program.run(|broker| send_each(broker, ["old"]));
        program.run(|broker| broker.checkpoint(store.dir.path()).unwrap());
        thread::sleep(2 * HOUR);
        let restored = Program { store, disk: SimulatedDisk::new() };
        (0..2).for_each(|_| assert_eq!(restored.run(all_values), [b"old"]));
    });
}

#[test]
fn size_of_a_topic_levels_off() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync().retention_bytes(Some(512 << 10)));
        (0..15).for_each(|_| _ = program.run(|broker| send_each(broker, [[7; 10_000]; 15])));
        assert!((512 << 10..1 << 20).contains(&program.run(|broker| broker.stats().bytes)));
    });
}

#[test]
fn close_compacts() {
    in_virtual_time(|| {
        let program =
            Program::with_topic(no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1000));
        program.run_with(BrokerConfig::new().log_cleaner_io_max_bytes_per_second(Some(100)), |broker| {
            let producer = producer(broker);
            (0..200).for_each(|_| _ = producer.send(ProducerRecord::new("t", "v").key("k")).unwrap().wait().unwrap());
        });
        assert!(program.run(all_values).len() < 30);
    });
}

#[test]
fn close_expires_committed_offsets() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync());
        program.run(|broker| consumer(broker, "g").commit_sync_offsets(&[(tp(0), 0.into())]).unwrap());
        thread::sleep(2 * HOUR);
        let count_groups =
            || program.run_with(BrokerConfig::new().offsets_retention(HOUR), |broker| broker.groups().len());
        assert_eq!([count_groups(), count_groups()], [1, 0]);
    });
}

#[test]
fn later_run_removes_the_group_of_a_queue_that_was_deleted_as_a_topic() {
    in_virtual_time(|| {
        let program = Program::with_topic(no_fsync());
        program.run(|broker| {
            let queue = broker.queue("q").unwrap();
            queue.job("done").push().wait().unwrap();
            queue.take(HOUR).unwrap().unwrap().accept().wait().unwrap();
            drop(queue);
            broker.delete_topic("q").unwrap();
        });
        let has_group = || program.run(|broker| broker.groups().iter().any(|it| it.group == "q"));
        assert!(has_group());
        thread::sleep(HOUR);
        assert_eq!([has_group(), has_group()], [true, false]);
    });
}
