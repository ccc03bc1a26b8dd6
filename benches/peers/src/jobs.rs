//! The job queue workload: some threads push jobs, and others take and acknowledge one at a time. Both wait for
//! durability.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rusqlite::{Connection, OptionalExtension};
use thalweg::Broker;
use thalweg::queue::Queue;

use crate::Result;
use crate::engines::{ENGINES, Log, LogOptions};
use crate::harness::WorkloadRun;

/// A durable job queue, which keeps each job until it is acknowledged.
trait Jobs: Sync {
    /// Adds a job, and returns once it is durable.
    fn push(&self, job: &[u8]) -> Result<()>;

    /// Takes a job exclusively, acknowledges it durably, and returns its size. Returns `None` if no job arrives within
    /// a short timeout.
    fn work(&self) -> Result<Option<usize>>;
}

type OpenJobs = fn(&Path) -> Result<Box<dyn Jobs>>;

/// The job queues, by the names of their engines.
const QUEUES: [(&str, OpenJobs); 3] =
    [("bare loop", BareJobs::open), ("thalweg", ThalwegJobs::open), ("SQLite", SqliteJobs::open)];

const WORKERS: usize = 8;
const JOB: [u8; 100] = [7; 100];

/// Pushes jobs until the time is up, and runs workers until all jobs are done.
pub(crate) fn push_and_work(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let Some((_, open)) = QUEUES.iter().find(|(name, _)| *name == turn.engine.name) else { return Ok(()) };
    let time = turn.scale.time * 4;
    thread::sleep(time); // let the device finish discarding deleted files
    for pushing in [1, WORKERS] {
        let dir = turn.dir.join(pushing.to_string());
        std::fs::create_dir(&dir)?;
        let jobs = open(&dir)?;
        rustix::fs::sync();
        let (pushed, done, is_over, began) =
            (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false), Instant::now());
        let push = || -> Result<()> {
            while began.elapsed() < time {
                jobs.push(&JOB)?;
                pushed.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };
        let work = || -> Result<()> {
            while !is_over.load(Ordering::Acquire) || done.load(Ordering::Relaxed) < pushed.load(Ordering::Relaxed) {
                match jobs.work()? {
                    Some(size) if size != JOB.len() => return Err("a job has a different size than was pushed".into()),
                    Some(_) => _ = done.fetch_add(1, Ordering::Relaxed),
                    None => {}
                }
            }
            Ok(())
        };
        thread::scope(|scope| -> Result<()> {
            let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
            let pushers: Vec<_> = (0..pushing).map(|_| scope.spawn(push)).collect();
            let join =
                |thread: thread::ScopedJoinHandle<'_, Result<()>>| thread.join().map_err(|_| "a thread panicked")?;
            let outcomes: Vec<_> = pushers.into_iter().map(join).collect();
            is_over.store(true, Ordering::Release);
            outcomes.into_iter().chain(workers.into_iter().map(join)).collect()
        })?;
        let what = format!("jobs by {WORKERS} workers, threads that push: {pushing}");
        turn.rate(what, done.into_inner(), began.elapsed());
    }
    Ok(())
}

/// How long a worker waits for a job.
const TAKE_TIMEOUT: Duration = Duration::from_millis(10);

/// The baseline queue: an in-memory list, with one log of pushed jobs and one of finished jobs.
struct BareJobs {
    logs: [Box<dyn Log>; 2],
    queued: Mutex<VecDeque<Vec<u8>>>,
    pushed: Condvar,
}

impl BareJobs {
    fn open(dir: &Path) -> Result<Box<dyn Jobs>> {
        let open = |name: &str| {
            let dir = dir.join(name);
            std::fs::create_dir(&dir)?;
            (ENGINES[0].open)(&dir, LogOptions { durable: true, expected_bytes: 64 << 20 })
        };
        let (queued, pushed) = (Mutex::default(), Condvar::new());
        Ok(Box::new(BareJobs { logs: [open("pushed")?, open("done")?], queued, pushed }))
    }
}

impl Jobs for BareJobs {
    fn push(&self, job: &[u8]) -> Result<()> {
        let job = job.to_vec();
        self.logs[0].writer()?(std::slice::from_ref(&job))?;
        self.queued.lock().push_back(job);
        self.pushed.notify_one();
        Ok(())
    }

    fn work(&self) -> Result<Option<usize>> {
        let mut queued = self.queued.lock();
        self.pushed.wait_while_for(&mut queued, |queued| queued.is_empty(), TAKE_TIMEOUT);
        let Some(job) = queued.pop_front() else { return Ok(None) };
        drop(queued);
        self.logs[1].writer()?(&[vec![0; 8]])?;
        Ok(Some(job.len()))
    }
}

struct ThalwegJobs {
    queue: Queue,
    _broker: Broker,
}

impl ThalwegJobs {
    fn open(dir: &Path) -> Result<Box<dyn Jobs>> {
        let broker = Broker::open(dir)?;
        Ok(Box::new(ThalwegJobs { queue: broker.queue("jobs")?, _broker: broker }))
    }
}

impl Jobs for ThalwegJobs {
    fn push(&self, job: &[u8]) -> Result<()> {
        self.queue.push(job)?.wait()?;
        Ok(())
    }

    fn work(&self) -> Result<Option<usize>> {
        let Some(job) = self.queue.take(TAKE_TIMEOUT)? else { return Ok(None) };
        let size = job.value().len();
        job.accept().wait()?;
        Ok(Some(size))
    }
}

/// A job queue in an SQLite table. It uses one connection, because SQLite allows only one writer, and other connections
/// would wait by sleeping.
struct SqliteJobs(Mutex<Connection>);

const TABLE: &str = "
    CREATE TABLE jobs (id INTEGER PRIMARY KEY, job BLOB NOT NULL, tries INTEGER NOT NULL, due INTEGER NOT NULL);
    CREATE INDEX jobs_by_due ON jobs (due);
";
const TAKE: &str = "
    UPDATE jobs SET tries = tries + 1, due = 300000 + CAST(unixepoch('subsec') * 1000 AS INTEGER)
    WHERE id = (SELECT id FROM jobs WHERE due <= CAST(unixepoch('subsec') * 1000 AS INTEGER) ORDER BY due LIMIT 1)
    RETURNING id, length(job)
";

impl SqliteJobs {
    fn open(dir: &Path) -> Result<Box<dyn Jobs>> {
        let connection = Connection::open(dir.join("jobs.sqlite"))?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        connection.execute_batch(TABLE)?;
        Ok(Box::new(SqliteJobs(Mutex::new(connection))))
    }
}

impl Jobs for SqliteJobs {
    fn push(&self, job: &[u8]) -> Result<()> {
        self.0.lock().prepare_cached("INSERT INTO jobs (job, tries, due) VALUES (?1, 0, 0)")?.execute([job])?;
        Ok(())
    }

    fn work(&self) -> Result<Option<usize>> {
        let row = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let taken: Option<(i64, i64)> = self.0.lock().prepare_cached(TAKE)?.query_row([], row).optional()?;
        let Some((id, size)) = taken else {
            thread::sleep(Duration::from_millis(1));
            return Ok(None);
        };
        self.0.lock().prepare_cached("DELETE FROM jobs WHERE id = ?1")?.execute([id])?;
        Ok(Some(size as usize))
    }
}
