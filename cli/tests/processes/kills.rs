//! Processes that are killed or stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use thalweg::queue::{Delivery, Priority, Queue, QueueConfig};
use thalweg::{Broker, BrokerConfig, ConnectionConfig};

use super::{LONG, Process, eventually, note, notes, role};
use crate::random::Random;

fn connect(root: &Path) -> Queue {
    let config = ConnectionConfig::new().connect_timeout(LONG);
    Broker::connect_with(root.join("data"), config).unwrap().queue("jobs").unwrap()
}

fn open(root: &Path) -> (Broker, Queue) {
    let broker = Broker::open_with(root.join("data"), BrokerConfig::new().lock_timeout(LONG)).unwrap();
    let queue = broker.queue_with("jobs", QueueConfig::new().max_attempts(1000)).unwrap();
    (broker, queue)
}

fn note_run(root: &Path, job: &Delivery) {
    note(&root.join("runs"), &format!("{} {}", job.text(), job.id()));
}

/// Pushes in each of the ways that store a job differently, and notes each acknowledged payload with its id.
fn push_forever(root: &Path, name: &str) -> ! {
    let queue = connect(root);
    thread::scope(|scope| {
        for way in 0..4 {
            let queue = &queue;
            scope.spawn(move || {
                for number in 0..=u64::MAX {
                    let payload = format!("{name}-{way}-{number}");
                    let id = match way {
                        0 => queue.push(&payload).and_then(|ack| queue.job_id(&ack.wait()?)),
                        1 => queue.job(&payload).push().wait().map(Into::into),
                        2 => queue.job(&payload).priority(Priority::High).push().wait().map(Into::into),
                        _ => queue.job(&payload).delay(Duration::from_millis(1)).push().wait().map(Into::into),
                    };
                    let id = id.unwrap_or_else(|error| {
                        note(&root.join("errors"), &format!("{payload}: {error}"));
                        std::process::exit(1)
                    });
                    note(&root.join("acknowledged"), &format!("{payload} {id}"));
                }
            });
        }
    });
    unreachable!()
}

/// Defends D33 and D34.
#[test]
fn no_acknowledged_job_is_lost_or_pushed_twice_when_processes_are_killed() {
    const TEST: &str = "processes::kills::no_acknowledged_job_is_lost_or_pushed_twice_when_processes_are_killed";
    match role() {
        Some((role, root)) if role == "application" => {
            let (broker, _queue) = open(&root);
            loop {
                broker.enforce_retention().unwrap();
                thread::sleep(Duration::from_millis(20));
            }
        }
        Some((role, root)) if role == "worker" => return connect(&root).work(4, |job| note_run(&root, job)).unwrap(),
        Some((name, root)) => push_forever(&root, &name),
        None => {}
    }
    let dir = tempfile::tempdir().unwrap();
    let (root, mut random) = (dir.path(), Random(1));
    drop(open(root));
    let start = |role: &str| Some(Process::start(TEST, role, root));
    let (mut application, mut worker, mut pusher) = (start("application"), start("worker"), start("first"));
    let mut acknowledged_by_commands = Vec::new();
    for round in 0..if std::env::var_os("THALWEG_FULL").is_some() { 80 } else { 30 } {
        let (size, payload) =
            (|| root.join("acknowledged").metadata().map_or(0, |file| file.len()), format!("command-{round}"));
        let size_before = size();
        eventually("a push is acknowledged", || size_before < size());
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
        command.arg("-d").arg(root.join("data")).args(["queue", "push", "jobs", &payload]);
        let mut command = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        thread::sleep(Duration::from_micros(random.below_u64(20_000)));
        let (victim, role) = match random.below(8) {
            0 => continue, // kills the command
            1 => (&mut pusher, format!("pusher{round}")),
            2 | 3 => (&mut worker, "worker".to_owned()),
            _ => (&mut application, "application".to_owned()),
        };
        *victim = None;
        *victim = start(&role);
        acknowledged_by_commands.extend(command.0.wait().unwrap().success().then_some(payload));
    }
    drop((pusher, worker, application));
    let (_broker, queue) = open(root);
    thread::sleep(Duration::from_millis(5)); // until the last delayed job is due
    queue.work_until_empty(2, |job| note_run(root, job)).unwrap();

    assert_eq!(notes(&root.join("errors")), [""; 0]);
    let runs: BTreeSet<_> = notes(&root.join("runs")).into_iter().collect();
    let mut ids_by_payload = BTreeMap::<_, Vec<_>>::new();
    for (payload, id) in runs.iter().filter_map(|run| run.split_once(' ')) {
        ids_by_payload.entry(payload).or_default().push(id);
    }
    assert_eq!(ids_by_payload.iter().find(|(_, ids)| 1 < ids.len()), None, "pushed twice");
    assert_eq!(notes(&root.join("acknowledged")).into_iter().find(|job| !runs.contains(job)), None, "lost");
    assert_eq!(
        acknowledged_by_commands.iter().find(|payload| !ids_by_payload.contains_key(payload.as_str())),
        None,
        "lost"
    );
    assert!(5 < acknowledged_by_commands.len());
}

/// Defends D34.
#[test]
fn job_of_a_killed_or_stopped_worker_is_released_and_uses_an_attempt() {
    const TEST: &str = "processes::kills::job_of_a_killed_or_stopped_worker_is_released_and_uses_an_attempt";
    if let Some((_, root)) = role() {
        let hold = |job: &Delivery| {
            note(&root.join("runs"), &job.delivery_count().to_string());
            thread::sleep(LONG);
        };
        return connect(&root).work(1, hold).unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let config = BrokerConfig::new().local_socket_timeout(Duration::from_secs(2));
    let broker = Broker::open_with(dir.path().join("data"), config).unwrap();
    let queue = broker.queue_with("jobs", QueueConfig::new().job_timeout(LONG * 60).retry_backoff(LONG * 60)).unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let mut workers = Vec::new();
    for (count, signal) in [(1, Signal::KILL), (2, Signal::STOP)] {
        let worker = Process::start(TEST, "worker", dir.path());
        eventually("the worker has the job", || notes(&dir.path().join("runs")).len() == count);
        kill_process(Pid::from_child(&worker.0), signal).unwrap();
        workers.push(worker);
    }
    assert_eq!(queue.take(LONG).unwrap().unwrap().delivery_count(), 3);
    assert_eq!(notes(&dir.path().join("runs")), ["1", "2"]);
}

#[test]
fn job_that_crashes_a_worker_is_the_only_one_to_die_also_across_queues() {
    const TEST: &str = "processes::kills::job_that_crashes_a_worker_is_the_only_one_to_die_also_across_queues";
    const QUEUES: [&str; 2] = ["jobs", "others"];
    if let Some((_, root)) = role() {
        let handle = |job: &Delivery| {
            thread::sleep(Duration::from_millis(if job.text() == "poison" { 50 } else { 300 }));
            if job.text() == "poison" {
                std::process::exit(9);
            }
        };
        return thread::scope(|scope| {
            for queue in QUEUES.map(|name| Broker::connect(root.join("data")).unwrap().queue(name).unwrap()) {
                scope.spawn(move || queue.work_until_empty(3, handle).unwrap());
            }
        });
    }
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path().join("data")).unwrap();
    for (name, jobs) in QUEUES.into_iter().zip([&["a", "poison", "b"][..], &["alone in its connection"]]) {
        broker.queue_with(name, QueueConfig::new().max_attempts(2)).unwrap().push_all(jobs).unwrap().wait().unwrap();
    }
    assert!((0..30).any(|_| Process::start(TEST, "worker", dir.path()).0.wait().unwrap().success()));
    let dead: Vec<_> = QUEUES.iter().flat_map(|name| broker.dead_letters(name).unwrap()).collect();
    assert_eq!(Vec::from_iter(dead.iter().map(|dead| dead.letter.value.as_deref().unwrap())), [b"poison"]);
    assert!(dead[0].message.contains("process"), "{}", dead[0].message);
}
