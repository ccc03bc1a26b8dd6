//! Workers in two processes, one of which is killed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use thalweg::kafka::Cluster;
use thalweg::{Broker, Store};

use super::{config, wait_until};

const QUEUE: &str = "processes";
const JOBS: usize = 200;
const THREADS: usize = 3;

/// The number of jobs that the doomed process finishes before its handlers hang.
const JOBS_BEFORE_HANG: usize = 20;

pub(super) enum WorkerTarget<'a> {
    Directory(&'a Path),
    Cluster(&'a str),
}

/// A worker process, which is killed on drop.
struct Worker {
    child: Child,
    log: PathBuf,
}

impl Worker {
    fn start(target: &WorkerTarget<'_>, log: PathBuf, hangs: bool) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "queues::processes::worker_process", "--ignored"]).stdout(Stdio::null());
        command.env("WORKER_LOG", &log).envs(hangs.then_some(("WORKER_HANGS", "1")));
        match target {
            WorkerTarget::Directory(path) => command.env("WORKER_DIRECTORY", path),
            WorkerTarget::Cluster(address) => command.env("WORKER_CLUSTER", address),
        };
        Worker { child: command.spawn().unwrap(), log }
    }

    /// Returns the number and the attempt of each job with this event.
    fn jobs(&self, event: &str) -> Vec<(usize, i16)> {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let fields =
            text.split_inclusive('\n').filter_map(|line| line.strip_prefix(event)?.strip_suffix('\n')?.split_once(' '));
        fields.map(|(number, attempt)| (number.parse().unwrap(), attempt.parse().unwrap())).collect()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn killed_worker_loses_no_job(store: &dyn Store, target: &WorkerTarget<'_>) {
    let (queue, logs) = (store.queue_with(QUEUE, config()).unwrap(), tempfile::tempdir().unwrap());
    queue.push_all((0..JOBS).map(|number| number.to_string())).unwrap().wait().unwrap();
    let mut doomed = Worker::start(target, logs.path().join("doomed"), true);
    wait_until("every handler to hang", || doomed.jobs("hangs ").len() == THREADS);
    let survivor = Worker::start(target, logs.path().join("survivor"), false);
    wait_until("the second process to work", || !survivor.jobs("done ").is_empty());
    doomed.child.kill().unwrap();

    let finished = || [doomed.jobs("done "), survivor.jobs("done ")].concat();
    wait_until("all jobs", || BTreeMap::from_iter(finished()).len() == JOBS);
    assert_eq!(finished().len(), JOBS, "a finished job has run again");
    let attempts = BTreeMap::from_iter(survivor.jobs("done "));
    for (number, _) in doomed.jobs("hangs ") {
        // The owner of a directory releases the jobs of a lost connection without counting an attempt.
        assert!(attempts[&number] == 2 || matches!(target, WorkerTarget::Directory(_)), "job {number}");
    }
}

#[test]
#[ignore = "the body of a worker process"]
fn worker_process() {
    let Some(log) = std::env::var_os("WORKER_LOG") else { return };
    let queue = match std::env::var("WORKER_CLUSTER") {
        Ok(address) => Cluster::connect(address).unwrap().queue_with(QUEUE, config()),
        Err(_) => Broker::connect(std::env::var_os("WORKER_DIRECTORY").unwrap()).unwrap().queue(QUEUE),
    };
    let (log, hangs) =
        (File::options().append(true).create(true).open(log).unwrap(), std::env::var("WORKER_HANGS").is_ok());
    std::thread::spawn(|| {
        std::thread::sleep(Duration::from_secs(300)); // in case the test itself is killed
        std::process::exit(1);
    });
    let handler = |job: &thalweg::queue::Delivery| {
        let is_hanging = hangs && JOBS_BEFORE_HANG <= job.text().parse().unwrap();
        let event = if is_hanging { "hangs" } else { "done" };
        (&log).write_all(format!("{event} {} {}\n", job.text(), job.delivery_count()).as_bytes()).unwrap();
        if is_hanging {
            std::thread::sleep(Duration::MAX);
        }
    };
    queue.unwrap().work(THREADS, handler).unwrap();
}
