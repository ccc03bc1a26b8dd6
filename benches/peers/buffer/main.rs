//! One thread appends a record, reads it back and releases it, again and again.
//!
//! Each engine is compared at the durability that it has. mrecordlog 0.4 hands every append to the kernel and never syncs, which is
//! `Durability::Os`. okaywal syncs every commit, which is `Durability::Fsync`. It has no call that releases one record, so it keeps
//! its own checkpoints, which recycle whole files.
//!
//! The optional arguments are the directory, the seconds per run and the number of runs.

use std::error::Error;
use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use mrecordlog::MultiRecordLog;
use okaywal::{LogVoid, WriteAheadLog};
use thalweg::{Broker, Durability, FetchOptions, ProducerRecord, TopicConfig, TopicPartition};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Records between two readings of the clock.
const ROUND: u64 = 64;

#[derive(Clone, Copy)]
struct Run<'a> {
    directory: &'a Path,
    value: &'a [u8],
    time: Duration,
}

impl Run<'_> {
    /// Returns the records per second of `round`, which handles [`ROUND`] records.
    fn rate(&self, mut round: impl FnMut() -> Result<()>) -> Result<f64> {
        let (start, mut count) = (Instant::now(), 0);
        while start.elapsed() < self.time {
            round()?;
            count += ROUND;
        }
        Ok(count as f64 / start.elapsed().as_secs_f64())
    }

    fn check(&self, read: Option<&[u8]>) -> Result<()> {
        if black_box(read) == Some(self.value) { Ok(()) } else { Err("the record was not read back".into()) }
    }

    fn thalweg(&self, durability: Durability, releases: bool) -> Result<f64> {
        let broker = Broker::open(self.directory)?;
        broker.create_topic("log", 1, TopicConfig::new().retention(None).durability(durability))?;
        let name = TopicPartition::new("log", 0);
        let (log, mut writer, options) =
            (broker.partition(&name)?, broker.partition_writer(&name)?, FetchOptions::new());
        let rate = self.rate(|| {
            for _ in 0..ROUND {
                let offset = writer.append(ProducerRecord::new("log", self.value))?;
                let fetched = log.fetch(offset, &options)?;
                let mut batches = fetched.batches(true);
                self.check(batches.next_batch()?.and_then(|mut records| records.next()?.value()))?;
                if releases {
                    log.release(offset + 1)?;
                }
            }
            Ok(())
        })?;
        broker.close()?;
        Ok(rate)
    }

    fn mrecordlog(&self) -> Result<f64> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let mut log = runtime.block_on(MultiRecordLog::open(self.directory))?;
        runtime.block_on(log.create_queue("log"))?;
        self.rate(|| {
            runtime.block_on(async {
                for _ in 0..ROUND {
                    let position = log.append_record("log", None, self.value).await?.ok_or("no position")?;
                    let read = log.range("log", position..).map_err(|_| "no queue")?.next();
                    self.check(read.as_ref().map(|(_, value)| &**value))?;
                    log.truncate("log", position).await?;
                }
                Ok(())
            })
        })
    }

    fn okaywal(&self) -> Result<f64> {
        let log = WriteAheadLog::recover(self.directory, LogVoid)?;
        let rate = self.rate(|| {
            for _ in 0..ROUND {
                let mut entry = log.begin_entry()?;
                let chunk = entry.write_chunk(self.value)?;
                entry.commit()?;
                // The commit can start a checkpoint, which takes the record away.
                if let Ok(value) = log.read_at(chunk.position).and_then(|mut reader| read_all(&mut reader)) {
                    black_box(value);
                }
            }
            Ok(())
        })?;
        log.shutdown()?;
        Ok(rate)
    }
}

fn read_all(reader: &mut impl std::io::Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).map(|_| bytes)
}

type Contestant = fn(&Run<'_>) -> Result<f64>;

const COMPARISONS: [(&str, &str, [Contestant; 3]); 2] = [
    (
        "os",
        "mrecordlog",
        [|run| run.thalweg(Durability::Os, false), |run| run.thalweg(Durability::Os, true), |run| run.mrecordlog()],
    ),
    (
        "fsync",
        "okaywal",
        [|run| run.thalweg(Durability::Fsync, false), |run| run.thalweg(Durability::Fsync, true), |run| run.okaywal()],
    ),
];

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let parent = arguments.next().map_or_else(std::env::temp_dir, Into::into);
    let time = Duration::from_secs(arguments.next().map_or(Ok(3), |text| text.parse())?);
    let runs: usize = arguments.next().map_or(Ok(5), |text| text.parse())?;
    println!("| durability | bytes | thalweg without release | with release | share | peer | ratio |");
    for (durability, peer, contestants) in COMPARISONS {
        for bytes in [100, 1000] {
            let mut rates = [const { Vec::new() }; 3];
            for _ in 0..runs.max(1) {
                for (contestant, rates) in contestants.iter().zip(&mut rates) {
                    let directory = tempfile::tempdir_in(&parent)?;
                    rates.push(contestant(&Run { directory: directory.path(), value: &vec![7; bytes], time })?);
                }
            }
            let [kept, released, other] = rates.map(median);
            let (share, ratio) = (released / kept, released / other);
            println!(
                "| {durability} | {bytes} | {kept:.0} | {released:.0} | {share:.2} | {peer} {other:.0} | {ratio:.2} |"
            );
        }
    }
    Ok(())
}
