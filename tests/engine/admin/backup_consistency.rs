//! A backup is a state that a crash could have left. "Scenario N" refers to the specification of replicas.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use thalweg::queue::JobStatus;
use thalweg::simulation::{Background, Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, Durability, FetchOptions, IsolationLevel, Producer, ProducerConfig, ProducerRecord,
    TopicConfig, TopicPartition,
};

use super::backup::StopOnDrop;
use crate::support::{
    SimulatedBroker, TestDir, all_values, eventually, no_fsync, open, open_read_only, producer, send_each, tp,
};

/// Takes backups while another thread repeats `step`. `check` gets each, with the number of steps that preceded it.
fn back_up_during(broker: &Broker, mut step: impl FnMut(usize) + Send, check: impl Fn(&Path, usize)) {
    let (copies, stop, steps) = (tempfile::tempdir().unwrap(), AtomicBool::new(false), AtomicUsize::new(0));
    let mut backups = Vec::new();
    std::thread::scope(|scope| {
        let stepping = scope.spawn(|| {
            while !stop.load(SeqCst) {
                step(steps.load(SeqCst));
                steps.fetch_add(1, SeqCst);
            }
        });
        let _stop = StopOnDrop(&stop);
        for number in 0..6 {
            let (before, path) = (steps.load(SeqCst) + 2, copies.path().join(number.to_string()));
            eventually("more steps", || before <= steps.load(SeqCst) || stepping.is_finished());
            broker.checkpoint(&path).unwrap();
            backups.push((path, before));
        }
    });
    for (path, before) in backups {
        check(&path, before);
    }
}

/// Scenario 1. In the second round, each record is also deleted from the first topic once the second has it.
///
/// Defends D17.
#[test]
fn backup_never_has_only_the_later_of_two_changes() {
    for (durability, deletes) in [(Durability::Os, false), (Durability::Fsync, true)] {
        let store = TestDir::new();
        let broker = store.open_with_topic(8, no_fsync()); // is copied between the two
        for topic in ["z", "a"] {
            broker.create_topic(topic, 1, TopicConfig::new().durability(durability)).unwrap();
        }
        let (producer, names) = (producer(&broker), ["z", "a"].map(|topic| TopicPartition::new(topic, 0)));
        let step = |number| {
            for name in &names {
                producer.send(ProducerRecord::new(name.topic(), "v")).unwrap().wait().unwrap();
            }
            if deletes {
                broker.partition(&names[0]).unwrap().delete_records(number as i64 + 1).unwrap();
            }
        };
        back_up_during(&broker, step, |path, steps| {
            let copy = open(path).unwrap();
            let [first, second] = names.each_ref().map(|name| copy.partition(name).unwrap());
            let end = second.log_end().unwrap();
            assert!((end..=end + 1).contains(&first.log_end().unwrap()));
            assert!(first.log_start().unwrap() <= end && steps as i64 <= end);
        });
    }
}

fn transactional(broker: &Broker) -> Producer {
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    producer
}

fn write_to_both_partitions(producer: &Producer) {
    producer.begin_transaction().unwrap();
    for partition in 0..2 {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().detach();
    }
    producer.flush().unwrap();
}

/// Counts the committed transactions without recovering the backup, and checks that both partitions agree.
fn count_whole_transactions(path: &Path) -> usize {
    let (reader, options) =
        (open_read_only(path).unwrap(), FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted));
    let count = |number| {
        reader.partition(&tp(number)).unwrap().fetch(0, &options).unwrap().decode(true).unwrap().iter().count()
    };
    assert_eq!(count(0), count(1));
    count(0)
}

/// Scenario 2.
#[test]
fn backup_loses_no_job_and_has_no_half_transaction() {
    let world = SimulatedBroker::with_topic(2, no_fsync());
    let (queue, producer, ids) =
        (world.broker.queue("q").unwrap(), transactional(&world.broker), Mutex::new(Vec::new()));
    world.broker.create_topic("effects", 1, no_fsync()).unwrap();
    let effects = crate::support::producer(&world.broker);
    let step = |number: usize| {
        ids.lock().unwrap().push(queue.job("job").delay(Duration::from_secs(1)).push().wait().unwrap().id);
        write_to_both_partitions(&producer);
        producer.commit_transaction().unwrap();
        world.advance(Duration::from_secs(2));
        Background::of(&world.broker).run_due();
        let job = queue.take(Duration::ZERO).unwrap().unwrap();
        effects.send(ProducerRecord::new("effects", "v")).unwrap().wait().unwrap();
        if number.is_multiple_of(2) { job.accept() } else { job.reject("no") }.detach();
        world.advance(Duration::from_secs(2));
        Background::of(&world.broker).run_due();
        world.broker.enforce_retention().unwrap();
    };
    back_up_during(&world.broker, step, |path, steps| {
        let (committed, ids, disk) = (count_whole_transactions(path), ids.lock().unwrap(), SimulatedDisk::new());
        assert!(steps <= committed);
        disk.clock().advance(Duration::from_secs(4 * ids.len() as u64));
        let copy = disk.open_broker(path, BrokerConfig::new()).unwrap();
        Background::of(&copy).run_due();
        let end = |topic| copy.partition(&TopicPartition::new(topic, 0)).unwrap().log_end().unwrap() as usize;
        let (queue, mut rerun) = (copy.queue("q").unwrap(), BTreeSet::new());
        while let Some(job) = queue.take(Duration::ZERO).unwrap() {
            assert!(rerun.insert(job.id()), "a job is in the queue twice");
            job.accept().detach();
        }
        Background::of(&copy).run_due();
        // Each job was pushed before the transaction with its number.
        for (number, id) in ids[..committed].iter().enumerate().filter(|(_, id)| !rerun.contains(id)) {
            assert!(number < end("effects"), "job {number} is lost");
            match queue.status(*id).unwrap() {
                JobStatus::Done { .. } => assert_eq!(number % 2, 0),
                JobStatus::Dead { .. } => assert!(number / 2 < end("dlq.q"), "dead letter {number} is lost"),
                status => panic!("job {number} is {status:?}"),
            }
        }
    });
}

/// A full disk stops the commit at each of its writes.
#[test]
fn backup_in_the_middle_of_a_commit_has_all_or_nothing_for_a_read_only_broker() {
    let mut completed_by_backup = 0;
    for writes in 0.. {
        let (world, copy) = (SimulatedBroker::with_topic(2, no_fsync()), tempfile::tempdir().unwrap());
        let producer = transactional(&world.broker);
        write_to_both_partitions(&producer);
        world.disk.fail(Fault::of(OperationKind::Write).after(writes).errno(28).for_ever());
        if producer.commit_transaction().is_ok() {
            break;
        }
        world.disk.heal();
        world.broker.checkpoint(copy.path()).unwrap();
        completed_by_backup += count_whole_transactions(copy.path());
        let found = thalweg::verify(copy.path()).unwrap();
        assert!(found.clean && found.worst() < Some(thalweg::Severity::Warning), "{found}");
    }
    assert!(2 <= completed_by_backup);
}

#[test]
fn power_cut_never_leaves_the_source_behind_its_backup() {
    let (world, dir) = (SimulatedBroker::with_topic(1, no_fsync()), tempfile::tempdir().unwrap());
    send_each(&world.broker, ["v"]);
    world.broker.checkpoint(dir.path().join("backup")).unwrap();
    let (cut, after) =
        (Cut { at: world.disk.operations(), survival: Survival::Nothing, seed: 0 }, dir.path().join("after"));
    world.disk.cut(&cut).write(world.store.dir.path(), &after).unwrap();
    assert_eq!(all_values(&open(after).unwrap()), [b"v"]);
}

#[test]
fn backup_keeps_the_record_of_possible_losses() {
    let (world, copy) = (SimulatedBroker::with_topic(2, no_fsync()), tempfile::tempdir().unwrap());
    let _producer = transactional(&world.broker); // so that the copy is recovered
    std::fs::write(world.store.dir.path().join("thalweg.losses"), "1\tt-0\tlost\n").unwrap();
    world.broker.checkpoint(copy.path()).unwrap();
    assert_eq!(std::fs::read(copy.path().join("thalweg.losses")).unwrap(), b"1\tt-0\tlost\n");
}
