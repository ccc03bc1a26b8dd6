//! The workloads that each engine runs, and their measurements.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use memmap2::{Advice, MmapMut};
use rustix::process::{Signal, getpid, kill_process};

use crate::Result;
use crate::engines::{Engine, Log, LogOptions};
use crate::jobs::push_and_work;
use crate::latency::push_at_fixed_rate;
use crate::partitioned::{append_to_partitions, commit_transactions};
use crate::pipeline::send_and_read;
use crate::report::Unit;

type Workload = fn(&mut WorkloadRun<'_>) -> Result<()>;

/// The workloads by name.
pub(crate) const WORKLOADS: [(&str, Workload); 9] = [
    ("pipeline", send_and_read),
    ("append", append_and_read),
    ("batch", append_batches),
    ("durable", append_durably),
    ("partitions", append_to_partitions),
    ("transactions", commit_transactions),
    ("open", reopen),
    ("jobs", push_and_work),
    ("latency", push_at_fixed_rate),
];

/// The size of the workloads. An engine that has not written `bytes` when `time` is up ends with a smaller log.
#[derive(Clone, Copy)]
pub(crate) struct Scale {
    pub(crate) name: &'static str,
    pub(crate) bytes: usize,
    pub(crate) time: Duration,
    pub(crate) latency_time: Duration,
    opened_bytes: usize,
    point_reads: u64,
}

pub(crate) const FULL: Scale = Scale {
    name: "full",
    bytes: 256 << 20,
    time: Duration::from_millis(500),
    latency_time: Duration::from_secs(60),
    opened_bytes: 1 << 30,
    point_reads: 50_000,
};
pub(crate) const QUICK: Scale = Scale {
    name: "quick",
    bytes: 1 << 18,
    time: Duration::from_millis(20),
    latency_time: Duration::from_millis(20),
    opened_bytes: 1 << 20,
    point_reads: 100,
};

/// One run of a workload on one engine.
pub(crate) struct WorkloadRun<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) scale: Scale,
    /// An empty directory.
    pub(crate) dir: &'a Path,
    /// The measurements so far, each with its table's title and its unit.
    pub(crate) figures: Vec<(String, Unit, f64)>,
}

impl WorkloadRun<'_> {
    pub(crate) fn open(&self, name: &str, durable: bool, expected_bytes: usize) -> Result<Box<dyn Log>> {
        let dir = self.dir.join(name);
        std::fs::create_dir_all(&dir)?;
        (self.engine.open)(&dir, LogOptions { durable, expected_bytes })
    }

    pub(crate) fn rate(&mut self, what: String, count: u64, time: Duration) {
        self.figures.push((what, Unit::ThousandsPerSecond, count as f64 / 1e3 / time.as_secs_f64()));
    }

    pub(crate) fn millis(&mut self, what: &str, time: Duration) {
        self.figures.push((what.to_owned(), Unit::Millis, time.as_secs_f64() * 1e3));
    }
}

pub(crate) const SIZES: [(&str, usize); 2] = [("100 B", 100), ("1 KiB", 1 << 10)];

/// Appends one record per call, then scans the log and reads single records.
fn append_and_read(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let Scale { bytes, time, point_reads, .. } = turn.scale;
    for (name, size) in SIZES {
        let records = Records::new(size);
        warm_memory(bytes)?;
        let log = turn.open(name, false, bytes)?;
        let (count, elapsed) = fill(&*log, &records, 1, bytes, time)?;
        log.close()?;
        turn.rate(format!("append {name}, one a call"), count, elapsed);

        let log = turn.open(name, false, bytes)?;
        let (mut digest, began) = (0, Instant::now());
        log.scan(&mut |record| digest = add(digest, record))?;
        let elapsed = began.elapsed();
        if digest != records.iter().take(count as usize).fold(0, add) {
            return Err("a scan returned different records than were appended".into());
        }
        turn.rate(format!("scan {name}, every byte summed"), count, elapsed);

        for (what, first) in [("point read", 0), ("later point read", point_reads)] {
            if let Some(elapsed) = read_points(&*log, &records, count, first..first + point_reads)? {
                turn.rate(format!("{what} {name}"), point_reads, elapsed);
            }
        }
        log.close()?;
    }
    Ok(())
}

/// Reads records by number in a scattered order, and returns the time. Returns `None` if the engine has no point reads.
fn read_points(log: &dyn Log, records: &Records, count: u64, reads: Range<u64>) -> Result<Option<Duration>> {
    let (mut is_right, began) = (true, Instant::now());
    for read in reads {
        let number = (read + 1) * 0x9e37_79b9 % count;
        let expected = records.get(number);
        if !log.read(number, &mut |record| is_right &= record == expected)? {
            return Ok(None);
        }
    }
    let elapsed = began.elapsed();
    if is_right { Ok(Some(elapsed)) } else { Err("a point read returned the wrong record".into()) }
}

const BATCH: usize = 100;

fn append_batches(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let Scale { bytes, time, .. } = turn.scale;
    if !turn.engine.waits {
        return Ok(());
    }
    for (name, size) in SIZES {
        warm_memory(bytes)?;
        let log = turn.open(name, false, bytes)?;
        let (count, elapsed) = fill(&*log, &Records::new(size), BATCH, bytes, time)?;
        log.close()?;
        turn.rate(format!("append {name}, {BATCH} a call"), count, elapsed);
    }
    Ok(())
}

/// Appends from several threads until the time is up, and waits for a sync after each call.
fn append_durably(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let Scale { bytes, time, .. } = turn.scale;
    if !turn.engine.syncs {
        return Ok(());
    }
    // Wait while the device discards the blocks of recently deleted files, which would slow down this run.
    thread::sleep(time * 4);
    let records = Records::new(1 << 10);
    for (threads, batch) in [(1, 1), (8, 1), (64, 1), (1, BATCH)] {
        let what = format!("durable 1 KiB, {batch} a call, threads: {threads}");
        let log = turn.open(&what, true, bytes)?;
        rustix::fs::sync(); // or the first sync would flush earlier runs' data
        log.writer()?(&records.0[..1])?;
        let all_are_ready = Barrier::new(threads);
        let append = || -> Result<u64> {
            let writer = log.writer();
            all_are_ready.wait();
            let (mut write, mut count, began) = (writer?, 0, Instant::now());
            for records in records.batches(batch) {
                if began.elapsed() >= time {
                    break;
                }
                write(records)?;
                count += records.len() as u64;
            }
            Ok(count)
        };
        let began = Instant::now();
        let counts: Result<Vec<u64>> = thread::scope(|scope| {
            let appending: Vec<_> = (0..threads).map(|_| scope.spawn(append)).collect();
            appending.into_iter().map(|thread| thread.join().map_err(|_| "a thread panicked")?).collect()
        });
        let elapsed = began.elapsed();
        log.close()?;
        turn.rate(what, counts?.iter().sum(), elapsed);
    }
    Ok(())
}

/// Measures the time until a log accepts appends, after a clean close and after its process was killed.
fn reopen(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let expected_bytes = turn.scale.opened_bytes;
    if !turn.engine.waits {
        return Ok(());
    }
    let open = |turn: &WorkloadRun<'_>, name: &str| -> Result<(Box<dyn Log>, Duration)> {
        let began = Instant::now();
        let log = turn.open(name, false, expected_bytes)?;
        drop(log.writer()?);
        Ok((log, began.elapsed()))
    };
    let log = turn.open("closed", false, expected_bytes)?;
    fill_to_open(&*log, turn.scale)?;
    log.close()?;
    let (log, elapsed) = open(turn, "closed")?;
    log.close()?;
    turn.millis("open after a close", elapsed);

    let killed = turn.dir.join("killed");
    std::fs::create_dir(&killed)?;
    let mut filling = Command::new(std::env::current_exe()?);
    filling.args([FILL_AND_DIE, turn.engine.name, turn.scale.name]).arg(killed).stderr(Stdio::inherit());
    let stdout = String::from_utf8(filling.output()?.stdout)?;
    let acknowledged: f64 = stdout.trim().parse().map_err(|_| "the child process failed before it could be killed")?;
    let (log, elapsed) = open(turn, "killed")?;
    turn.millis("open after kill -9", elapsed);
    let mut count = 0;
    log.scan(&mut |_| count += 1)?;
    log.close()?;
    turn.figures.push((
        "records that kill -9 has left".to_owned(),
        Unit::Percent,
        f64::from(count) / acknowledged * 100.0,
    ));
    Ok(())
}

/// The argument that makes the process run [`fill_and_die`]. The engine, the scale and the directory follow it.
pub(crate) const FILL_AND_DIE: &str = "--fill-and-die";

/// Fills a log, prints the number of acknowledged records, and kills this process with SIGKILL.
pub(crate) fn fill_and_die(engine: &Engine, scale: Scale, dir: &Path) -> Result<()> {
    let log = (engine.open)(dir, LogOptions { durable: false, expected_bytes: scale.opened_bytes })?;
    let count = fill_to_open(&*log, scale)?;
    writeln!(std::io::stdout(), "{count}")?;
    Ok(kill_process(getpid(), Signal::KILL)?)
}

fn fill_to_open(log: &dyn Log, scale: Scale) -> Result<u64> {
    Ok(fill(log, &Records::new(1 << 10), BATCH, scale.opened_bytes, scale.time * 4)?.0)
}

/// Appends until `bytes` are written or `time` is up. Returns the number of records and the elapsed time.
fn fill(log: &dyn Log, records: &Records, batch: usize, bytes: usize, time: Duration) -> Result<(u64, Duration)> {
    let mut write = log.writer()?;
    let (mut count, target_count, began) = (0, bytes / records.size(), Instant::now());
    for (turn, records) in records.batches(batch).enumerate() {
        if count >= target_count || turn % 64 == 63 && began.elapsed() >= time {
            break;
        }
        write(records)?;
        count += records.len();
    }
    drop(write);
    log.flush()?;
    Ok((count as u64, began.elapsed()))
}

/// Touches several times `bytes` of memory, in huge and in small pages. A virtual machine may otherwise have to get
/// that memory from its host during the measurement, which is ten times slower than an engine writes.
pub(crate) fn warm_memory(bytes: usize) -> Result<()> {
    for (pages, bytes) in [(Advice::HugePage, bytes * 4), (Advice::NoHugePage, bytes * 2)] {
        let memory = MmapMut::map_anon(bytes)?;
        let _ = memory.advise(pages).and_then(|()| memory.advise(Advice::PopulateWrite)); // unsupported on older kernels
    }
    Ok(())
}

/// A small set of random records of one size, which is used cyclically.
pub(crate) struct Records(Vec<Vec<u8>>);

impl Records {
    /// The number of distinct records. It is a multiple of [`BATCH`].
    const COUNT: usize = 5 * BATCH;

    pub(crate) fn new(size: usize) -> Self {
        let mut state: u64 = 1;
        let mut byte = || {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (state >> 56) as u8
        };
        Records((0..Self::COUNT).map(|_| (0..size).map(|_| byte()).collect()).collect())
    }

    fn size(&self) -> usize {
        self.0[0].len()
    }

    fn batches(&self, size: usize) -> impl Iterator<Item = &[Vec<u8>]> {
        self.0.chunks(size).cycle()
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().cycle().map(Vec::as_slice)
    }

    pub(crate) fn get(&self, number: u64) -> &[u8] {
        &self.0[number as usize % Self::COUNT]
    }
}

/// Adds a record to a digest that depends on every byte and on the order of the records.
fn add(digest: u64, record: &[u8]) -> u64 {
    let (words, rest) = record.as_chunks::<8>();
    let words = words.iter().fold(0_u64, |sum, word| sum.wrapping_add(u64::from_le_bytes(*word)));
    let sum = rest.iter().fold(words, |sum, byte| sum.wrapping_add(u64::from(*byte)));
    digest.wrapping_mul(31).wrapping_add(sum)
}
