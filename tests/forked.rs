//! Forking a process while a broker is open.
//!
//! This is a separate binary because each child is a copy of the whole test process.

#![cfg(all(target_os = "linux", not(thalweg_portable)))]
#![allow(unsafe_code, reason = "fork has no safe wrapper")]

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thalweg::{
    Ack, AutoOffsetReset, Broker, Consumer, ConsumerConfig, Durability, Error, ErrorKind, FetchOptions, Producer,
    ProducerConfig, ProducerRecord, ReadOnlyBroker, Result, TopicConfig, TopicPartition,
};

/// Serializes the tests, because a child would inherit the locks that other tests hold.
static PROCESS: Mutex<()> = Mutex::new(());

fn lock_process() -> MutexGuard<'static, ()> {
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Forks the process. Returns 0 in the child.
fn fork() -> libc::pid_t {
    // SAFETY: the child runs only the engine's code for forked processes, and exits in `run_child_and_exit`.
    unsafe { libc::fork() }
}

/// Runs `work` in the child, writes its result to the file `notes` for the parent, and exits.
fn run_child_and_exit(notes: &Path, work: impl FnOnce() -> String) -> ! {
    // SAFETY: `alarm` takes only an integer. It kills a child that hangs.
    unsafe { libc::alarm(20) };
    let found = catch_unwind(AssertUnwindSafe(work)).unwrap_or("panicked".to_owned());
    let status = i32::from(fs::write(notes, found).is_err());
    // SAFETY: `_exit` ends the child without running the exit handlers that it inherited.
    unsafe { libc::_exit(status) }
}

/// Waits for the child, and returns the result that it wrote to `notes`.
#[track_caller]
fn await_child(child: libc::pid_t, notes: &Path) -> String {
    let mut status = 0;
    // SAFETY: `waitpid` writes one integer to `status`.
    assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
    assert_eq!(status, 0, "the child hung or died");
    fs::read_to_string(notes).unwrap()
}

struct Clients {
    broker: Broker,
    producer: Producer,
    consumer: Consumer,
    /// The acknowledgement of a record that is still lingering.
    ack: Ack,
}

fn open(data: &Path) -> Clients {
    let broker = Broker::open(data).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.create_topic("os", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(60))).unwrap();
    producer.send(ProducerRecord::new("t", "before")).unwrap().wait().unwrap();
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config.enable_auto_commit(false)).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(consumer.poll(Duration::from_secs(10)).unwrap().len(), 1);
    let ack = producer.send(ProducerRecord::new("os", "lingers")).unwrap();
    Clients { broker, producer, consumer, ack }
}

/// Asserts that the parent's broker and clients work as if there had been no child.
fn assert_parent_unaffected(data: &Path, Clients { broker, producer, mut consumer, ack }: Clients) {
    assert!(matches!(Broker::open(data).unwrap_err().kind(), ErrorKind::DirectoryLocked { .. }));
    assert_eq!(ack.wait().unwrap().offset, 0);
    assert_eq!(producer.send(ProducerRecord::new("t", "after")).unwrap().wait().unwrap().offset, 1);
    assert_eq!(consumer.poll(Duration::from_secs(10)).unwrap().len(), 1);
    consumer.commit_sync().unwrap();
    consumer.close().unwrap();
    producer.close().unwrap();
    broker.close().unwrap();
    let broker = Broker::open(data).unwrap();
    assert!(broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
    for (topic, end) in [("t", 2), ("os", 1)] {
        assert_eq!(broker.partition(&TopicPartition::new(topic, 0)).unwrap().log_end().unwrap(), end);
    }
}

/// Defends D18.
#[test]
fn dropping_clients_in_forked_child_does_not_affect_parent() {
    let _guard = lock_process();
    let dir = tempfile::tempdir().unwrap();
    let (data, notes) = (dir.path().join("data"), dir.path().join("notes"));
    let clients = open(&data);
    let child = fork();
    if child == 0 {
        run_child_and_exit(&notes, move || {
            let Clients { broker, producer, consumer, ack } = clients;
            drop(ack);
            drop(consumer);
            drop(producer);
            drop(broker);
            "dropped".to_owned()
        });
    }
    assert_eq!(await_child(child, &notes), "dropped");
    assert_parent_unaffected(&data, clients);
}

/// Defends D18.
#[test]
fn calls_in_forked_child_fail_with_advice_to_fork_before_opening_broker() {
    let _guard = lock_process();
    let dir = tempfile::tempdir().unwrap();
    let (data, notes) = (dir.path().join("data"), dir.path().join("notes"));
    let clients = open(&data);
    let partition = clients.broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let child = fork();
    if child == 0 {
        run_child_and_exit(&notes, move || {
            let Clients { broker, producer, mut consumer, ack } = clients;
            let mut wrong = String::new();
            let mut expect = |what: &str, result: Option<Error>| {
                let is_expected = result.as_ref().is_some_and(|error| {
                    matches!(error.kind(), ErrorKind::IllegalState { .. }) && error.to_string().contains("fork first")
                });
                if !is_expected {
                    wrong.push_str(&format!("{what}: {result:?}\n"));
                }
            };
            expect("wait_timeout", ack.wait_timeout(Duration::from_secs(30)).err());
            expect("try_wait", ack.try_wait().and_then(Result::err));
            expect("wait", ack.wait().err());
            expect("send", producer.send(ProducerRecord::new("t", "child")).err());
            expect("flush", producer.flush().err());
            expect("producer.close", producer.close().err());
            expect("poll", consumer.poll(Duration::from_secs(30)).err());
            expect("commit_sync", consumer.commit_sync().err());
            expect("unsubscribe", consumer.unsubscribe().err());
            expect("consumer.close", consumer.close().err());
            expect("fetch", partition.fetch(0, &FetchOptions::new()).err());
            expect("delete_records", partition.delete_records(1).err());
            expect("create_topic", broker.create_topic("new", 1, TopicConfig::new()).err());
            expect("partition", broker.partition(&TopicPartition::new("t", 0)).err());
            expect("checkpoint", broker.checkpoint("copy").err());
            expect("producer", broker.producer(ProducerConfig::new()).err());
            expect("consumer", broker.consumer(ConsumerConfig::new()).err());
            expect("broker.close", broker.close().err());
            wrong
        });
    }
    assert_eq!(await_child(child, &notes), "");
    assert_parent_unaffected(&data, clients);
}

/// As in a traditional daemon, the process that opened the directory exits immediately and its child lives on.
#[test]
fn forked_child_that_drops_broker_does_not_keep_directory_locked() {
    let _guard = lock_process();
    let dir = tempfile::tempdir().unwrap();
    let (data, notes) = (dir.path().join("data"), dir.path().join("notes"));
    let (mut from_child, mut to_parent) = std::io::pipe().unwrap();
    let (mut wait_for_parent, end) = std::io::pipe().unwrap();
    let parent = fork();
    if parent == 0 {
        run_child_and_exit(&notes, || {
            let broker = std::mem::ManuallyDrop::new(Broker::open(&data).unwrap()); // this process exits without closing the broker
            if fork() == 0 {
                run_child_and_exit(&dir.path().join("child"), || {
                    drop(end);
                    drop(std::mem::ManuallyDrop::into_inner(broker));
                    to_parent.write_all(b"!").unwrap();
                    let _ = wait_for_parent.read(&mut [0]);
                    String::new()
                });
            }
            String::new()
        });
    }
    drop(to_parent);
    await_child(parent, &notes);
    assert_eq!(from_child.read(&mut [0]).unwrap(), 1, "the child hung or died");
    Broker::open(&data).unwrap();
    drop(end);
}

#[test]
fn forked_child_can_read_through_read_only_broker() {
    let _guard = lock_process();
    let dir = tempfile::tempdir().unwrap();
    let (data, notes) = (dir.path().join("data"), dir.path().join("notes"));
    let clients = open(&data);
    let partition = ReadOnlyBroker::open(&data).unwrap().partition(&TopicPartition::new("t", 0)).unwrap();
    let child = fork();
    if child == 0 {
        run_child_and_exit(&notes, || {
            partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap().len().to_string()
        });
    }
    assert_eq!(await_child(child, &notes), "1");
    assert_parent_unaffected(&data, clients);
}

/// A service opens the directory as root and drops privileges. The new user cannot access the directory by its path.
#[test]
fn broker_keeps_working_after_setuid() {
    let _guard = lock_process();
    // The child starts threads. That needs a lock of the standard library, which the test harness takes when it starts
    // another test, so this test runs in a process of its own.
    const IS_ALONE: &str = "THALWEG_CHILD_TEST";
    if std::env::var_os(IS_ALONE).is_none() {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "broker_keeps_working_after_setuid", "--nocapture"]).env(IS_ALONE, "1");
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains(" 1 passed"), "{output:?}");
        return text.lines().filter(|line| line.contains("skipped")).for_each(|line| println!("{line}"));
    }
    let dir = tempfile::tempdir().unwrap();
    let (data, notes) = (dir.path().join("data"), dir.path().join("notes"));
    fs::write(&notes, "").unwrap();
    fs::set_permissions(&notes, fs::Permissions::from_mode(0o666)).unwrap();
    let child = fork();
    if child == 0 {
        run_child_and_exit(&notes, || {
            let Clients { broker: _broker, producer, .. } = open(&data);
            // SAFETY: `setuid` takes only an integer.
            if unsafe { libc::setuid(65_534) } != 0 {
                return "skipped: only root can become another user".to_owned();
            }
            let sent = producer.send(ProducerRecord::new("t", "after")).and_then(Ack::wait);
            format!("{:?}", sent.map(|sent| sent.offset))
        });
    }
    match await_child(child, &notes) {
        skipped if skipped.starts_with("skipped") => println!("{skipped}"),
        found => assert_eq!(found, "Ok(1)"),
    }
}
