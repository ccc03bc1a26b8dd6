//! Workers in processes that are killed, or that a job crashes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use thalweg::kafka::Cluster;
use thalweg::queue::QueueConfig;
use thalweg::{Broker, Store};

use super::{Check, config, wait_until};

pub(super) const CLUSTER_CHECKS: &[Check<str>] = &[
    (QUEUE, |address, _| {
        killed_worker_loses_no_job(&Cluster::connect(address).unwrap(), &WorkerTarget::Cluster(address))
    }),
    ("poison", |address, name| job_that_crashes_its_process_dies_alone(&WorkerTarget::Cluster(address), name)),
    ("one-attempt", single_attempt_is_not_used_by_the_crash_of_another_job),
    ("crash-loop", crash_loop_loses_no_job_and_charges_none_that_never_started),
];

/// The job that ends its process with `CRASH_CODE`.
pub(super) const POISON: usize = 999_999_999;
pub(super) const CRASH_CODE: i32 = 3;

/// The exit code of a worker that could not open its queue for now.
pub(super) const UNREACHABLE_CODE: i32 = 4;

const QUEUE: &str = "processes";
const JOBS: usize = 200;
const THREADS: usize = 3;

/// The number of jobs that the doomed process finishes before its handlers hang.
const JOBS_BEFORE_HANG: usize = 20;

pub(super) enum WorkerTarget<'a> {
    /// A directory that the test has open.
    Directory(&'a Path),
    /// A directory that the worker opens.
    Owner(&'a Path),
    Cluster(&'a str),
}

impl WorkerTarget<'_> {
    fn open(&self) -> Box<dyn Store> {
        match *self {
            WorkerTarget::Directory(path) | WorkerTarget::Owner(path) => Box::new(Broker::open(path).unwrap()),
            WorkerTarget::Cluster(address) => Box::new(Cluster::connect(address).unwrap()),
        }
    }
}

/// A worker process, which is killed on drop.
pub(super) struct Worker {
    child: Child,
    log: PathBuf,
}

impl Worker {
    pub(super) fn start(target: &WorkerTarget<'_>, queue: &str, log: PathBuf, threads: usize, behaviour: &str) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "queues::processes::worker_process", "--ignored"]).stdout(Stdio::null());
        command.env("WORKER_LOG", &log).env("WORKER", format!("{queue} {threads} {behaviour}"));
        match target {
            WorkerTarget::Directory(path) => command.env("WORKER_DIRECTORY", path),
            WorkerTarget::Owner(path) => command.env("WORKER_OWNS", path),
            WorkerTarget::Cluster(address) => command.env("WORKER_CLUSTER", address),
        };
        Worker { child: command.spawn().unwrap(), log }
    }

    pub(super) fn exit_code(&mut self) -> Option<i32> {
        self.child.try_wait().unwrap().map(|status| status.code().unwrap_or(-1))
    }

    /// Waits for the end of the process, and returns whether a job has caused it.
    fn has_crashed(&mut self) -> bool {
        wait_until("the worker to exit", || self.exit_code().is_some());
        assert!(matches!(self.exit_code(), Some(0 | CRASH_CODE)));
        self.exit_code() == Some(CRASH_CODE)
    }

    /// Returns the number and the attempt of each job with this event.
    pub(super) fn jobs(&self, event: &str) -> Vec<(usize, i16)> {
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
    let mut doomed = Worker::start(target, QUEUE, logs.path().join("doomed"), THREADS, "hangs");
    wait_until("every handler to hang", || doomed.jobs("hangs ").len() == THREADS);
    let survivor = Worker::start(target, QUEUE, logs.path().join("survivor"), THREADS, "quick");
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

pub(super) fn job_that_crashes_its_process_dies_alone(target: &WorkerTarget<'_>, name: &str) {
    target.open().queue(name).unwrap().push_all([1, POISON, 2, 3].map(|job| job.to_string())).unwrap().wait().unwrap();
    let logs = tempfile::tempdir().unwrap();
    let mut workers = (0..=5).map(|_| Worker::start(target, name, logs.path().join("log"), 4, "slow"));
    let last = workers.find_map(|mut worker| (!worker.has_crashed()).then_some(worker)).expect("a sixth crash");
    assert_eq!(Vec::from_iter(BTreeMap::from_iter(last.jobs("done ")).into_keys()), [1, 2, 3]);
    let dead = target.open().dead_letters(name).unwrap();
    assert_eq!(Vec::from_iter(dead.iter().map(|letter| (letter.offset, letter.delivery_count))), [(1, 5)]);
}

fn single_attempt_is_not_used_by_the_crash_of_another_job(address: &str, name: &str) {
    let (target, logs) = (WorkerTarget::Cluster(address), tempfile::tempdir().unwrap());
    let (queue, start) = (target.open().queue(name).unwrap(), |behaviour| {
        Worker::start(&target, name, logs.path().join("log"), 2, behaviour)
    });
    queue.push(JOBS_BEFORE_HANG.to_string()).unwrap().wait().unwrap();
    let mut first = start("hangs");
    wait_until("the healthy job to run alone", || !first.jobs("hangs ").is_empty());
    queue.push(POISON.to_string()).unwrap().wait().unwrap();
    assert!(first.has_crashed() && start("quick").has_crashed() && !start("quick").has_crashed());
    assert_eq!(first.jobs("done "), [(JOBS_BEFORE_HANG, 1)]);
    assert_eq!(Vec::from_iter(target.open().dead_letters(name).unwrap().iter().map(|letter| letter.offset)), [1]);
}

fn crash_loop_loses_no_job_and_charges_none_that_never_started(address: &str, name: &str) {
    let (target, logs) = (WorkerTarget::Cluster(address), tempfile::tempdir().unwrap());
    target.open().queue(name).unwrap().push_all((0..JOBS).map(|number| number.to_string())).unwrap().wait().unwrap();
    let start = |behaviour| Worker::start(&target, name, logs.path().join("log"), 8, behaviour);
    assert!((0..6).all(|_| start("crashes").has_crashed()));
    let mut fixed = start("quick");
    assert!(!fixed.has_crashed());
    let (started, done) = (BTreeMap::from_iter(fixed.jobs("crashes ")), BTreeMap::from_iter(fixed.jobs("done ")));
    let dead = Vec::from_iter(target.open().dead_letters(name).unwrap().iter().map(|letter| letter.offset as usize));
    for job in 0..JOBS {
        assert!(done.contains_key(&job) != dead.contains(&job), "job {job}");
        assert!(started.contains_key(&job) || done.contains_key(&job), "job {job}");
        // Each process has fetched all jobs. A handler can be ended before its first line, so the log cannot tell which have started.
        assert!(job < 6 * 8 || done[&job] == 1, "job {job}");
    }
}

#[test]
#[ignore = "the body of a worker process"]
fn worker_process() {
    let (Some(log), Ok(words)) = (std::env::var_os("WORKER_LOG"), std::env::var("WORKER")) else { return };
    let [name, threads, behaviour] = Vec::from_iter(words.split(' '))[..] else { panic!("{words}") };
    std::thread::spawn(|| {
        std::thread::sleep(Duration::from_secs(900)); // in case the test itself is killed
        std::process::exit(1);
    });
    let config = QueueConfig::new().max_attempts(if name == "one-attempt" { 1 } else { 5 });
    let owner = std::env::var_os("WORKER_OWNS").map(|path| Broker::open(path).unwrap());
    let queue = match (std::env::var("WORKER_CLUSTER"), &owner) {
        (Ok(address), _) => Cluster::connect(address).and_then(|cluster| cluster.queue_with(name, config)),
        (_, Some(broker)) => broker.queue(name),
        _ => Broker::connect(std::env::var_os("WORKER_DIRECTORY").unwrap()).unwrap().queue(name),
    };
    let queue = queue
        .inspect_err(|error| {
            if error.is_retriable() {
                std::process::exit(UNREACHABLE_CODE)
            }
        })
        .unwrap();
    let log = File::options().append(true).create(true).open(log).unwrap();
    let handler = |job: &thalweg::queue::Delivery| {
        let number: usize = job.text().parse().unwrap();
        let (event, millis) = match behaviour {
            "crashes" => ("crashes", 0),
            _ if number == POISON => ("crashes", 200),
            "hangs" if JOBS_BEFORE_HANG <= number => ("hangs", 0),
            "slow" => ("done", 1000),
            "soak" if number % 50 == 7 && job.delivery_count() == 1 => return Err("a first attempt fails"),
            "soak" => ("done", if number.is_multiple_of(1000) { 2000 } else { 50 }),
            _ => ("done", 0),
        };
        if behaviour == "soak" && number != POISON && 5 <= job.delivery_count() {
            (&log).write_all(format!("last {number} {}\n", job.delivery_count()).as_bytes()).unwrap();
        }
        std::thread::sleep(Duration::from_millis(millis));
        (&log).write_all(format!("{event} {number} {}\n", job.delivery_count()).as_bytes()).unwrap();
        match event {
            "crashes" => std::process::exit(CRASH_CODE),
            "hangs" => std::thread::sleep(Duration::MAX),
            _ => {}
        }
        Ok(())
    };
    let threads = threads.parse().unwrap();
    if behaviour == "soak" { queue.work(threads, handler) } else { queue.work_until_empty(threads, handler) }.unwrap();
}
