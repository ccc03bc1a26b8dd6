//! A service that restarts again and again beside workers, pushing scripts and a polling command.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use thalweg::queue::{Delivery, QueueConfig};
use thalweg::{Broker, ConnectionConfig};

use super::{LONG, Process, command, eventually, note, notes, role};

const KEYS: usize = 4;

/// It has no `lock.timeout.ms`, and ends once the file `stop` exists.
fn application(root: &Path) {
    let broker =
        Broker::open(root.join("data")).inspect_err(|error| note(&root.join("starts"), &error.to_string())).unwrap();
    broker.queue_with("jobs", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    note(&root.join("starts"), "started");
    while !root.join("stop").exists() {
        sleep(Duration::from_millis(2));
    }
    broker.close().unwrap();
}

fn worker(root: &Path) {
    let queue = Broker::connect_with(root.join("data"), ConnectionConfig::new().connect_timeout(LONG))
        .unwrap()
        .queue("jobs")
        .unwrap();
    let handle = |job: &Delivery| {
        let key = String::from_utf8_lossy(job.key().unwrap());
        note(&root.join("runs"), &format!("{key} start {}", job.text()));
        sleep(Duration::from_millis(200));
        note(&root.join("runs"), &format!("{key} end {}", job.text()));
    };
    queue.work(2, handle).unwrap();
}

/// Returns how often each pushed job has run.
fn restart_100_times(test: &str, kills: bool) -> Vec<usize> {
    match role() {
        Some((role, root)) if role == "worker" => worker(&root),
        Some((_, root)) => application(&root),
        None => return drive(test, kills),
    }
    Vec::new()
}

fn drive(test: &str, kills: bool) -> Vec<usize> {
    let dir = tempfile::tempdir().unwrap();
    let (root, is_over) = (dir.path(), AtomicBool::new(false));
    let start = || {
        let (before, _) = (notes(&root.join("starts")).len(), fs::remove_file(root.join("stop")));
        let process = Process::start(test, "application", root);
        eventually("the application has tried to start", || before < notes(&root.join("starts")).len());
        assert_eq!(notes(&root.join("starts"))[before], "started");
        process
    };
    let mut application = start();
    let _workers = [(); 2].map(|()| Process::start(test, "worker", root));
    let run = |line: &str| {
        let output = command(&root.join("data"), line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let while_running = |pause_ms, action: &mut dyn FnMut(usize)| {
        let numbers = (0..2000).take_while(|_| !is_over.load(Ordering::Relaxed));
        numbers.inspect(|number| action(*number)).inspect(|_| sleep(Duration::from_millis(pause_ms))).count()
    };
    let mut pipe = Process(
        command(&root.join("data"), "queue push jobs --key pipe")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    let mut input = pipe.0.stdin.take().unwrap();
    let pushed = thread::scope(|scope| {
        let script = scope.spawn(|| {
            while_running(100, &mut |number| run(&format!("queue push jobs s{number} --key {}", number % KEYS)))
        });
        let stream = scope.spawn(|| while_running(400, &mut |number| writeln!(input, "p{number}").unwrap()));
        scope.spawn(|| while_running(50, &mut |_| run("queue jobs jobs")));
        let restarts = scope.spawn(|| {
            for round in 0..100 {
                sleep(Duration::from_millis(round % 7 * 15));
                if kills { application.0.kill() } else { fs::write(root.join("stop"), "") }.unwrap();
                assert!(application.0.wait().unwrap().success() || kills);
                sleep(Duration::from_millis(if round % 20 == 0 { 400 } else { 0 })); // long enough for a command to step in
                application = start();
            }
        });
        let restarted = restarts.join();
        is_over.store(true, Ordering::Relaxed);
        restarted.unwrap();
        script.join().unwrap() + stream.join().unwrap()
    });
    drop(input);
    assert!(pipe.0.wait().unwrap().success());
    let connection = Broker::connect(root.join("data")).unwrap();
    let queue = connection.queue("jobs").unwrap();
    while let left @ 1.. = queue.len().unwrap() {
        eventually("a job is finished", || queue.len().unwrap() < left);
    }
    assert_eq!(connection.dead_letters("jobs").unwrap(), []);
    let (mut running, mut counts) = (BTreeMap::new(), BTreeMap::<_, usize>::new());
    for line in notes(&root.join("runs")) {
        let [key, event, payload] =
            <[String; 3]>::try_from(Vec::from_iter(line.split(' ').map(str::to_owned))).unwrap();
        if event == "start" {
            assert_eq!(running.insert(key, payload), None, "{line}, while another job has the key");
        } else {
            *counts.entry(running.remove(&key).unwrap()).or_default() += 1;
        }
    }
    assert_eq!(counts.len(), pushed, "a job is lost");
    counts.into_values().collect()
}

/// Defends D34.
#[test]
fn every_start_succeeds_and_every_job_runs_once_in_100_restarts() {
    let counts =
        restart_100_times("processes::restarts::every_start_succeeds_and_every_job_runs_once_in_100_restarts", false);
    assert!(counts.iter().all(|count| *count == 1), "{counts:?}");
}

#[test]
fn no_job_is_lost_or_dies_in_100_kills() {
    restart_100_times("processes::restarts::no_job_is_lost_or_dies_in_100_kills", true);
}
