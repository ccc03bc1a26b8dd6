//! Pushers and workers in another process, beside the same ones in the process that has the directory open.
//!
//! Durable pushes from 8 threads should reach 70 % of the in-process rate. A waiting worker should get a job within 200 µs
//! of its push.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark")]

mod support;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, thread};

use criterion::{Criterion, Throughput};
use support::{Group, Sample, directory, percentiles, size, time};
use thalweg::queue::{Queue, QueueConfig};
use thalweg::{Broker, Durability};

const JOB: [u8; 100] = [7; 100];

/// Tells a child process to connect to this directory.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

fn main() {
    match env::var_os(CHILD) {
        Some(path) => serve_parent(Path::new(&path)),
        None if cfg!(unix) => support::run(&[pushes, wake_ups]),
        None => {}
    }
}

/// One side of a sample, which runs in this process or in a child.
#[derive(Clone, Copy)]
enum Task {
    Push { threads: usize, count: usize, has_options: bool },
    Take { count: usize },
}

impl Task {
    fn to_line(self) -> String {
        match self {
            Task::Push { threads, count, has_options } => format!("{count} {threads} {}", u8::from(has_options)),
            Task::Take { count } => count.to_string(),
        }
    }

    fn from_line(line: &str) -> Self {
        match line.split(' ').map(|number| number.parse().unwrap()).collect::<Vec<usize>>()[..] {
            [count, threads, has_options] => Task::Push { threads, count, has_options: has_options == 1 },
            ref numbers => Task::Take { count: numbers[0] },
        }
    }

    /// Returns the time of all pushes, or the latency of each job that was taken.
    fn run(self, queue: &Queue) -> Vec<Duration> {
        match self {
            Task::Push { threads, count, has_options } => {
                let push = || match has_options {
                    true => drop(queue.job(JOB).push().wait().unwrap()),
                    false => drop(queue.push(JOB).unwrap().wait().unwrap()),
                };
                let spawn_all = || {
                    thread::scope(|scope| {
                        (0..threads).for_each(|_| drop(scope.spawn(|| (0..count / threads).for_each(|_| push()))))
                    })
                };
                vec![time(spawn_all)]
            }
            Task::Take { count } => {
                let take = |_| {
                    let job = queue.take(Duration::from_secs(60)).unwrap().unwrap();
                    let latency = now().saturating_sub(Duration::from_nanos(job.text().parse().unwrap()));
                    job.accept().detach();
                    latency
                };
                (0..count).map(take).collect()
            }
        }
    }
}

/// Returns the wall-clock time, which two processes can compare.
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Runs a task for each line of input, and prints its durations in nanoseconds.
fn serve_parent(path: &Path) {
    let queue = Broker::connect(path).unwrap().queue("jobs").unwrap();
    for line in std::io::stdin().lines() {
        let nanos: Vec<_> =
            Task::from_line(&line.unwrap()).run(&queue).iter().map(|time| time.as_nanos().to_string()).collect();
        println!("{}", nanos.join(" "));
    }
}

/// A queue, and a child process that is connected to it.
struct Setup {
    child: Child,
    output: BufReader<ChildStdout>,
    queue: Queue,
    _broker: Broker,
    _dir: tempfile::TempDir,
}

impl Setup {
    fn new(durability: Durability) -> Self {
        let dir = directory();
        let broker = Broker::open(dir.path()).unwrap();
        let queue = broker.queue_with("jobs", QueueConfig::new().durability(durability)).unwrap();
        let mut command = Command::new(env::current_exe().unwrap());
        let mut child = command.env(CHILD, dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Setup { output: BufReader::new(child.stdout.take().unwrap()), child, queue, _broker: broker, _dir: dir }
    }

    fn run(&mut self, task: Task, is_in_child: bool) -> Vec<Duration> {
        if !is_in_child {
            return task.run(&self.queue);
        }
        writeln!(self.child.stdin.as_mut().unwrap(), "{}", task.to_line()).unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.split_whitespace().map(|nanos| Duration::from_nanos(nanos.parse().unwrap())).collect()
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        self.child.stdin.take();
        self.child.wait().unwrap();
    }
}

/// Each thread waits for the sync of one job before it pushes the next.
fn pushes(criterion: &mut Criterion) {
    for (threads, has_options) in [(1, false), (8, false), (8, true), (64, false)] {
        let (count, call) = (size(256 * threads.min(16), threads), if has_options { "job" } else { "push" });
        let sampler = |is_in_child| {
            let (task, mut setup) = (Task::Push { threads, count, has_options }, None);
            move || -> Sample<0> {
                (setup.get_or_insert_with(|| Setup::new(Durability::Fsync)).run(task, is_in_child)[0], [])
            }
        };
        let mut group =
            Group::new(criterion, format!("{call}, {threads} threads"), Throughput::Elements(count as u64), []);
        group.bare("same process", sampler(false));
        group.function("other process", sampler(true));
        group.finish();
    }
}

/// The time from the start of a push in mode `Os` until a worker that was waiting has the job.
fn wake_ups(criterion: &mut Criterion) {
    let count = size(200, 2);
    let sampler = |is_in_child| {
        let mut setup = None;
        move || -> Sample<2> {
            let setup = setup.get_or_insert_with(|| Setup::new(Durability::Os));
            let queue = setup.queue.clone();
            let latencies = thread::scope(|scope| {
                scope.spawn(|| {
                    for _ in 0..count {
                        thread::sleep(Duration::from_millis(1));
                        queue.push(now().as_nanos().to_string()).unwrap().wait().unwrap();
                    }
                });
                setup.run(Task::Take { count }, is_in_child)
            });
            (latencies.iter().sum(), percentiles(latencies))
        }
    };
    let mut group = Group::new(criterion, "waiting worker", Throughput::Elements(count as u64), ["p50 µs", "p99 µs"]);
    group.bare("same process", sampler(false));
    group.function("other process", sampler(true));
    group.finish();
}
