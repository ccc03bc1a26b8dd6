//! Workers in processes that are killed, or that a job crashes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::kafka::Cluster;
use thalweg::queue::{Delivery, End, QueueConfig};
use thalweg::{Broker, Store};

use super::attempts::Connected;
use super::{Check, config, wait_until};

type CrashCheck = (&'static str, fn(&WorkerTarget<'_>, &str));

/// The rules of the manual for crashes. A queue's name says how many attempts its jobs have.
pub(super) const CHECKS: &[CrashCheck] = &[
    ("poison", job_that_crashes_its_process_dies_alone),
    ("one-payment", kill_uses_an_attempt_and_keeps_all_other_jobs_as_they_are),
    ("one-healthy", crash_of_several_queues_uses_no_attempt_until_the_culprit_is_found),
    ("two-interrupted", suspects_do_not_hold_up_other_jobs),
];

pub(super) const CLUSTER_CHECKS: &[Check<str>] = &[
    (QUEUE, |address, _| {
        killed_worker_loses_no_job(&Cluster::connect(address).unwrap(), &WorkerTarget::Cluster(address))
    }),
    ("mails", super::readme::job_program_runs_on_a_cluster),
    ("crash-loop", crash_loop_loses_no_job_and_charges_none_that_never_started),
];

/// The job that ends its process with `CRASH_CODE`.
pub(super) const POISON: usize = 999_999_999;
pub(super) const CRASH_CODE: i32 = 3;

/// The job that is postponed by an hour.
const POSTPONED: usize = 888_888_888;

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
            WorkerTarget::Directory(path) => Box::new(Connected(Broker::connect(path).unwrap())),
            WorkerTarget::Owner(path) => Box::new(Broker::open(path).unwrap()),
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
        assert_eq!(attempts[&number], 2, "job {number}");
    }
}

fn config_of(name: &str) -> QueueConfig {
    QueueConfig::new().max_attempts(
        [("one-", 1), ("two-", 2)].into_iter().find(|(word, _)| name.starts_with(word)).map_or(5, |it| it.1),
    )
}

fn push(target: &WorkerTarget<'_>, name: &str, jobs: impl IntoIterator<Item = usize>) {
    let store = target.open();
    store
        .queue_with(name, config_of(name))
        .unwrap()
        .push_all(jobs.into_iter().map(|job| job.to_string()))
        .unwrap()
        .wait()
        .unwrap();
}

/// Returns the number and the delivery count of each dead job.
fn dead_jobs(target: &WorkerTarget<'_>, name: &str) -> Vec<(usize, i32)> {
    let number = |value: Option<Vec<u8>>| String::from_utf8(value.unwrap()).unwrap().parse().unwrap();
    target
        .open()
        .dead_letters(name)
        .unwrap()
        .into_iter()
        .map(|dead| (number(dead.letter.value), dead.delivery_count))
        .collect()
}

/// Starts workers until one ends without a crash. Checks that the job which crashes them shows a higher delivery count each time.
fn run_until_no_crash(start: impl Fn() -> Worker) -> Worker {
    let last = (0..10).find_map(|_| Some(start()).and_then(|mut worker| (!worker.has_crashed()).then_some(worker)));
    let last = last.expect("a tenth crash");
    assert!(last.jobs("crashes ").is_sorted_by(|a, b| a.1 < b.1), "{:?}", last.jobs("crashes "));
    last
}

fn job_that_crashes_its_process_dies_alone(target: &WorkerTarget<'_>, name: &str) {
    let (logs, [first, second, third]) = (tempfile::tempdir().unwrap(), [0, 1, 2].map(|job| JOBS_BEFORE_HANG + job));
    push(target, name, [first, POISON, second, third]);
    let start = |behaviour| Worker::start(target, name, logs.path().join("log"), 4, behaviour);
    // The first two crashes of a connected worker interrupt several jobs, so they use no attempt.
    let exempt_crashes = if matches!(target, WorkerTarget::Directory(_)) { 2 } else { 0 };
    for _ in 0..exempt_crashes {
        assert!(start("together").has_crashed());
    }
    let last = run_until_no_crash(|| start("slow"));
    assert_eq!(Vec::from_iter(BTreeMap::from_iter(last.jobs("done ")).into_keys()), [first, second, third]);
    assert_eq!(dead_jobs(target, name), [(POISON, 5 + exempt_crashes)]);
}

fn kill_uses_an_attempt_and_keeps_all_other_jobs_as_they_are(target: &WorkerTarget<'_>, name: &str) {
    let (logs, [first, second, waiting]) = (tempfile::tempdir().unwrap(), [0, 1, 2].map(|job| JOBS_BEFORE_HANG + job));
    push(target, name, [1, POSTPONED, first, second, waiting]);
    let doomed = Worker::start(target, name, logs.path().join("log"), 2, "hangs");
    wait_until("both handlers to hang", || doomed.jobs("hangs ").len() == 2);
    drop(doomed);
    let next = Worker::start(target, name, logs.path().join("log"), 2, "stays");
    let is_exempt = matches!(target, WorkerTarget::Directory(_));
    let expected =
        [vec![(1, 1)], if is_exempt { vec![(first, 2), (second, 2)] } else { Vec::new() }, vec![(waiting, 1)]].concat();
    wait_until("the other jobs", || next.jobs("done ").len() == expected.len() && !next.jobs("left ").is_empty());
    let mut done = next.jobs("done ");
    done.sort_unstable();
    assert_eq!((done, next.jobs("postponed "), next.jobs("left ")), (expected, vec![(POSTPONED, 1)], vec![(1, 0)]));
    drop(next);
    assert_eq!(dead_jobs(target, name), if is_exempt { Vec::new() } else { vec![(first, 1), (second, 1)] });
}

fn crash_of_several_queues_uses_no_attempt_until_the_culprit_is_found(target: &WorkerTarget<'_>, name: &str) {
    let (logs, other) = (tempfile::tempdir().unwrap(), "one-poison");
    push(target, name, [JOBS_BEFORE_HANG]);
    push(target, other, [POISON]);
    let start = |behaviour| Worker::start(target, &format!("{name},{other}"), logs.path().join("log"), 1, behaviour);
    for _ in 0..2 {
        assert!(start("together").has_crashed());
    }
    let last = run_until_no_crash(|| start("quick"));
    assert_eq!(last.jobs("hangs "), [(JOBS_BEFORE_HANG, 1), (JOBS_BEFORE_HANG, 2)]);
    // The owner can give the job to one connection of the crashed process before it notices that this one has ended too.
    let counts = 3..=if matches!(target, WorkerTarget::Directory(_)) { 4 } else { 3 };
    assert!(
        matches!(last.jobs("done ")[..], [(JOBS_BEFORE_HANG, count)] if counts.contains(&count)),
        "{:?}",
        last.jobs("done ")
    );
    assert_eq!([name, other].map(|name| dead_jobs(target, name)), [vec![], vec![(POISON, 3)]]);
}

fn suspects_do_not_hold_up_other_jobs(target: &WorkerTarget<'_>, name: &str) {
    let logs = tempfile::tempdir().unwrap();
    push(target, name, (JOBS_BEFORE_HANG..).take(2));
    let doomed = Worker::start(target, name, logs.path().join("log"), 2, "hangs");
    wait_until("both handlers to hang", || doomed.jobs("hangs ").len() == 2);
    drop(doomed);
    // The first suspect never ends, and its handler pushes another job. The second one starts when the search is over.
    let next = Worker::start(target, name, logs.path().join("log"), 3, "pushes");
    wait_until("both suspects and their jobs", || next.jobs("done ").len() == 2);
    assert_eq!(Vec::from_iter(next.jobs("hangs ").into_iter().map(|(_, count)| count)), [1, 1, 2, 2]);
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
    let [names, threads, behaviour] = Vec::from_iter(words.split(' '))[..] else { panic!("{words}") };
    std::thread::spawn(|| {
        std::thread::sleep(Duration::from_secs(900)); // in case the test itself is killed
        std::process::exit(1);
    });
    let owner = std::env::var_os("WORKER_OWNS").map(|path| Broker::open(path).unwrap());
    let open = |name| match (std::env::var("WORKER_CLUSTER"), &owner) {
        (Ok(address), _) => Cluster::connect(address).and_then(|cluster| cluster.queue_with(name, config_of(name))),
        (_, Some(broker)) => broker.queue(name),
        _ => Broker::connect(std::env::var_os("WORKER_DIRECTORY").unwrap()).unwrap().queue(name),
    };
    let queues: thalweg::Result<Vec<_>> = names.split(',').map(open).collect();
    if queues.as_ref().is_err_and(thalweg::Error::is_retriable) {
        std::process::exit(UNREACHABLE_CODE)
    }
    let (queues, log) = (queues.unwrap(), File::options().append(true).create(true).open(log).unwrap());
    let note = |event: &str, number: usize, count: i16| {
        (&log).write_all(format!("{event} {number} {count}\n").as_bytes()).unwrap()
    };
    let has_hanging_job = AtomicBool::new(false);
    let handler = |job: &Delivery| {
        let number: usize = job.text().parse().unwrap();
        let (event, millis) = match behaviour {
            "crashes" => ("crashes", 0),
            _ if number == POISON => ("crashes", 200),
            _ if number == POSTPONED => ("postponed", 0),
            "hangs" | "together" | "pushes" if JOBS_BEFORE_HANG <= number => ("hangs", 0),
            "slow" => ("done", 1000),
            "soak" if number % 10 == 7 && job.delivery_count() == 1 => {
                return End::Fail("a first attempt fails".into());
            }
            "soak" => ("done", if number.is_multiple_of(1000) { 2000 } else { 50 }),
            _ => ("done", 0),
        };
        if behaviour == "soak" && number != POISON && 4 <= job.delivery_count() {
            note("late", number, job.delivery_count());
        }
        std::thread::sleep(Duration::from_millis(millis));
        if behaviour == "together" && event == "crashes" {
            wait_until("another job to hang", || has_hanging_job.load(Ordering::SeqCst));
        }
        note(event, number, job.delivery_count());
        match event {
            "crashes" => std::process::exit(CRASH_CODE),
            "postponed" => return End::Postpone(Duration::from_secs(3600)),
            "hangs" => {
                if behaviour == "pushes" {
                    queues[0].push("1").unwrap().wait().unwrap();
                }
                has_hanging_job.store(true, Ordering::SeqCst);
                std::thread::sleep(Duration::MAX);
            }
            _ => {}
        }
        End::Accept
    };
    let threads = threads.parse().unwrap();
    std::thread::scope(|scope| {
        for queue in &queues {
            scope.spawn(|| {
                let worked = if matches!(behaviour, "soak" | "stays") {
                    queue.work(threads, handler)
                } else {
                    queue.work_until_empty(threads, handler)
                };
                worked.unwrap();
            });
        }
        if behaviour == "stays" {
            wait_until("all but one job", || queues[0].len().unwrap() == 1);
            note("left", 1, 0);
        }
    });
}
