//! A queue runs on a small file system that fills repeatedly, in processes that are killed.
//!
//! Every acknowledged job must end as done or as a complete dead letter, and disk use must return to its floor. The test runs for
//! two kills by default, for ten minutes with `THALWEG_LONG`, or for `THALWEG_SOAK_SECONDS`.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, SystemTime};
use std::{env, fs, thread};

use thalweg::queue::{DeadLetter, Delivery, End, Queue, QueueConfig};
use thalweg::{Broker, ErrorKind, ProducerConfig, ProducerRecord};

use crate::small::{FileSystem, SmallFileSystem};

/// Makes the test binary act as the child. The value is the first job id and the data directory.
const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

/// The reserve, the limit of superseded share state, and the small files.
const FLOOR: u64 = 5 << 20;

/// The queue counts as stuck if a round takes this long.
const STUCK: Duration = Duration::from_secs(120);

const JOB_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the content of a job. A few are so large that their dead letters exceed `max.message.bytes`.
fn job(id: u64) -> Vec<u8> {
    let len = if id % 400 == 150 { (1 << 20) - 200 } else { 8 + id.wrapping_mul(7919) as usize % 16_000 };
    let mut job = id.to_be_bytes().repeat(len.div_ceil(8));
    job.truncate(len);
    job
}

/// Returns the id of a job, after checking that the job is complete.
fn id_of(value: &[u8]) -> u64 {
    let id = u64::from_be_bytes(*value.first_chunk().expect("the job has lost its content"));
    assert!(value == job(id), "job {id} differs from what was pushed");
    id
}

fn open(dir: &Path) -> (Broker, Queue) {
    let broker = Broker::open(dir).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    let config = QueueConfig::new().tries(3).first_retry_after(Duration::from_millis(5));
    let queue = broker.queue_with("jobs", config.time_for_a_job(JOB_TIMEOUT)).unwrap();
    (broker, queue)
}

/// Runs a job, and calls `report` before it accepts one.
fn handle(delivery: &Delivery, postponed: &Mutex<BTreeSet<u64>>, report: impl Fn(u64)) -> End {
    let (id, is_first_try) = (id_of(delivery.value()), delivery.delivery_count() == 1);
    match id % 400 {
        150 => return End::Reject("too large".to_owned()),
        20 if is_first_try => thread::sleep(JOB_TIMEOUT * 3 / 2),
        _ if id % 31 == 1 => return End::Fail("fails every time".to_owned()),
        _ if id % 13 == 2 && is_first_try => return End::Fail("fails once".to_owned()),
        _ if id % 47 == 3 && postponed.lock().unwrap().insert(id) => return End::Postpone(Duration::from_secs(1)),
        _ => {}
    }
    report(id);
    End::Accept
}

/// Discards all dead letters, and calls `report` for each.
fn discard(broker: &Broker, report: impl Fn(u64)) -> thalweg::Result<usize> {
    broker.discard("jobs", |letter: &DeadLetter| {
        report(id_of(letter.letter.value.as_deref().unwrap_or_default()));
        true
    })
}

/// Fills the disk, and then pushes, works and discards until the process is killed.
fn run_child(first_id: u64, dir: &Path) {
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::exit(1); // `work` would catch the panic of a handler
    }));
    let (broker, queue) = open(dir);
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let mut id = first_id;
    let mut fill = || loop {
        match producer.send(ProducerRecord::new("jobs", &job(id))).and_then(|ack| ack.wait()) {
            Ok(_) => println!("\npushed {id}"),
            Err(error) if *error.kind() == ErrorKind::StorageFull => return println!("\nfull {id}"),
            Err(error) => panic!("job {id}: {error}"),
        }
        id += 1;
    };
    fill();
    let postponed = Mutex::default();
    thread::scope(|scope| {
        scope.spawn(|| queue.work(3, |job| handle(job, &postponed, |id| println!("\ndone {id}"))).unwrap());
        scope.spawn(|| {
            loop {
                if let Err(error) = discard(&broker, |id| println!("\ndead {id}")) {
                    assert!(error.is_retriable(), "{error}");
                }
                thread::sleep(Duration::from_millis(100));
            }
        });
        loop {
            fill();
            thread::sleep(Duration::from_millis(20));
        }
    });
}

/// Kills the child, also when the test fails.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[derive(Default)]
struct History {
    pushed: BTreeSet<u64>,
    ended: BTreeSet<u64>,
    dead: usize,
    rejected_pushes: usize,
}

impl History {
    /// Records a line of the child's output, and returns whether it reports a push.
    fn record(&mut self, line: &str) -> bool {
        let Some((event, Ok(id))) = line.split_once(' ').map(|(event, id)| (event, id.parse())) else { return false };
        match event {
            "pushed" => _ = self.pushed.insert(id),
            "full" => self.rejected_pushes += 1,
            "done" | "dead" => _ = self.ended.insert(id),
            _ => {}
        }
        self.dead += usize::from(event == "dead");
        event == "pushed"
    }

    /// Runs a child, and kills it once it has pushed a few hundred jobs after finding the disk full.
    fn run_round(&mut self, round: u64, dir: &Path) {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "soak::every_job_finishes_and_disk_space_is_reclaimed", "--nocapture"]);
        command.env(CHILD, format!("{} {}", round * 1_000_000, dir.display()));
        let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
        let (sender, lines) = mpsc::channel();
        let output = BufReader::new(child.0.stdout.take().unwrap());
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));

        let (start, rejected_before, mut left) = (now(), self.rejected_pushes, 150 + round * 137 % 500);
        while 0 < left {
            let line = lines.recv_timeout(STUCK).unwrap_or_else(|error| panic!("round {round}: {error}"));
            assert!(now() < start + STUCK, "round {round}: the disk stays full");
            left -= u64::from(self.record(&line) && rejected_before < self.rejected_pushes);
        }
        drop(child);
        for line in lines.iter() {
            _ = self.record(&line);
        }
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap()
}

fn allocated_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    own + entries.map(|entry| allocated_bytes(&entry.path())).sum::<u64>()
}

#[test]
fn every_job_finishes_and_disk_space_is_reclaimed() {
    if let Ok(role) = env::var(CHILD) {
        let (first_id, dir) = role.split_once(' ').unwrap();
        return run_child(first_id.parse().unwrap(), Path::new(dir));
    }
    let disk = match SmallFileSystem::mount(FileSystem::Ext4) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: ext4 cannot be mounted here: {reason}"),
    };
    disk.fill_except(12 << 20);
    let default = if crate::search_size::is_long_search() { 600 } else { 0 };
    let seconds = env::var("THALWEG_SOAK_SECONDS").map_or(default, |seconds| seconds.parse().unwrap());
    let (end, mut history, mut kills) = (now() + Duration::from_secs(seconds), History::default(), 0);
    while kills < 2 || now() < end {
        history.run_round(kills, &disk.data());
        kills += 1;
    }

    let (broker, queue) = open(&disk.data());
    let (ended, postponed) = (Mutex::new(history.ended), Mutex::default());
    let report = |id| _ = ended.lock().unwrap().insert(id);
    thread::scope(|scope| {
        let workers = scope.spawn(|| queue.work_until_empty(3, |job| handle(job, &postponed, report)).unwrap());
        let start = now();
        while !workers.is_finished() {
            history.dead += discard(&broker, report).unwrap_or(0); // new dead letters may need the space of earlier ones
            if start + STUCK < now() {
                queue.close(Duration::ZERO).unwrap();
            }
            thread::sleep(Duration::from_millis(100));
        }
    });
    assert_eq!(queue.len().unwrap(), 0, "{}", queue.describe().unwrap());
    history.dead += discard(&broker, report).unwrap();
    let lost: Vec<_> = history.pushed.difference(&ended.lock().unwrap()).copied().collect();
    assert!(lost.is_empty(), "jobs were lost: {lost:?}");
    assert!(0 < history.dead);

    broker.enforce_retention().unwrap();
    drop(queue);
    broker.close().unwrap();
    let History { pushed, dead, rejected_pushes, .. } = history;
    let used = allocated_bytes(&disk.data());
    println!(
        "{} jobs, {dead} dead letters, {rejected_pushes} rejected pushes, {kills} kills, {used} bytes",
        pushed.len()
    );
    assert!(used < FLOOR, "{used} bytes remain");
}
