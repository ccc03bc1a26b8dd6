//! A comparison of thalweg with other embedded engines for Rust, and with a bare loop.
//!
//! ```text
//! cargo run --release --manifest-path benches/peers/Cargo.toml
//! cargo run --release --manifest-path benches/peers/Cargo.toml -- --only lmdb,redb --reps 5 append open
//! cargo run --release --manifest-path benches/peers/raft/Cargo.toml -- partitions transactions
//! ```
//!
//! `--only` selects engines by parts of their names. thalweg and the bare loop always run. The workloads are `pipeline`, `append`
//! (which includes the reads), `batch`, `durable`, `partitions`, `transactions`, `open`, `jobs` and `latency`. raft-engine runs
//! only with the manifest in `raft`. `--quick` runs a small version of everything as a smoke test. The data, up to
//! 3 GiB, is written next to the executable or in `THALWEG_BENCH_DIR`, which should be on the disk to be measured. It
//! is removed afterwards.
//!
//! Each repetition (`--reps`, 3 by default) runs all engines in sequence, so that noise affects them alike. A table
//! shows the median, minimum and maximum, and each engine's ratio to the bare loop of the same repetition, where higher
//! is better. The summary at the end marks where thalweg loses, and gives its ratio to each engine. `--chart FILE` draws those
//! ratios as an SVG image. Run nothing else meanwhile, and trust ratios more than rates.
//!
//! | table | workload |
//! |---|---|
//! | `pipeline` | one thread appends 256 MiB without pause, while another reads each record once it is durable |
//! | `append`, one a call | one thread appends each record after the previous one is acknowledged; `thalweg, streamed` waits for all at the end, within the measured time |
//! | `append`, 100 a call | the same with 100 records at a time, through the engine's batch API |
//! | `scan` | reopens that log, reads all of it in order and sums every byte |
//! | `point read` | reads 50,000 records by number, in a scattered order |
//! | `later point read` | then reads as many other records |
//! | `durable` | like `append`, but acknowledged after a sync, with the given number of threads appending to one log |
//! | `16 partitions` | each thread sends keyed records of 300 bytes to the partitions in turn, and waits for a sync after each call |
//! | `transactions` | each thread durably commits nine such records in three partitions, together with its position in an input |
//! | `open` | the time until a log of 1 GiB (or what 2 seconds write) accepts appends, after a close and after its process was killed |
//! | records that `kill -9` has left | the share of acknowledged records that survived |
//! | `jobs` | threads push jobs of 100 bytes, and 8 workers take and acknowledge one at a time; both wait for a sync |
//! | `latency` | 2,000 durable pushes of 1 KiB a second to four partitions, for a minute; each counts from the time at which it was due |
//!
//! The guarantees of the engines for non-durable appends:
//!
//! | engine | an acknowledged record | checksums | a record is found by |
//! |---|---|---|---|
//! | bare loop | survives a process crash | none | its position, since all have one size |
//! | thalweg | survives a process crash (mode `os`) | of every batch, verified by every read | offset, time |
//! | thalweg, streamed | is in memory until its batch is full or 5 ms old | the same | the same |
//! | LMDB | survives a process crash | none | key |
//! | redb | is in memory until a durable transaction | of every page, verified after a crash | key |
//! | fjall | survives a process crash | of every block and of the journal | key |
//! | yaque | survives a process crash; never durable | of lengths only | sequential reads only |
//! | SQLite | survives a process crash | of the write-ahead log, verified after a crash | key, or any indexed column |
//! | raft-engine | survives a process crash | of every write, verified by every read | index |
//!
//! The `partitions`, `transactions` and `latency` workloads compare thalweg with SQLite, fjall and raft-engine. The bare loop writes
//! all partitions to one file.
//!
//! The `jobs` workload compares a thalweg queue, an SQLite table with `synchronous = FULL`, and an in-memory list with
//! two bare logs.
//!
//! Each engine's module describes its configuration, which follows that engine's own advice for this use.

mod chart;
mod engines;
mod harness;
mod jobs;
mod latency;
mod partitioned;
mod pipeline;
mod report;

use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use engines::{ENGINES, Engine};
use harness::{FILL_AND_DIE, FULL, QUICK, Scale, WORKLOADS, WorkloadRun};
use report::Report;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    let _ = writeln!(std::io::stderr(), "{error}"); // a failure here cannot be reported
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, engine, scale, dir] = &arguments[..]
        && flag == FILL_AND_DIE
    {
        let engine = ENGINES.iter().find(|known| known.name == engine).ok_or("no such engine")?;
        let scale = if scale == QUICK.name { QUICK } else { FULL };
        return harness::fill_and_die(engine, scale, Path::new(dir));
    }
    let plan = RunOptions::new(&arguments)?;
    let mut report = Report::default();
    let ended = plan.run(&mut report);
    write!(std::io::stdout(), "{}\n{report}", processor())?; // partial results, even after a failure
    if let (Ok(()), Some(path)) = (&ended, &plan.chart) {
        let svg = chart::draw(&report.comparisons(), &processor())?;
        std::fs::write(path, svg).map_err(|error| format!("cannot write the chart to {path}: {error}"))?;
    }
    ended
}

/// Describes the processor, on which the ratios depend.
fn processor() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{}, {cores} cores", model.unwrap_or("unknown processor"))
}

/// The parsed command-line arguments.
struct RunOptions {
    scale: Scale,
    repetitions: usize,
    /// The comma-separated, lower-case parts of engine names from `--only`.
    only: Option<String>,
    workloads: Vec<String>,
    /// The file from `--chart`.
    chart: Option<String>,
}

impl RunOptions {
    fn new(arguments: &[String]) -> Result<Self> {
        let mut plan = RunOptions { scale: FULL, repetitions: 3, only: None, workloads: Vec::new(), chart: None };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--quick" => (plan.scale, plan.repetitions) = (QUICK, 1),
                "--reps" => plan.repetitions = arguments.next().ok_or("--reps NUMBER")?.parse()?,
                "--chart" => plan.chart = Some(arguments.next().ok_or("--chart FILE")?.clone()),
                "--only" => plan.only = Some(arguments.next().ok_or("--only NAME,NAME")?.to_lowercase()),
                name if WORKLOADS.iter().any(|workload| workload.0 == name) => plan.workloads.push(name.to_owned()),
                other => {
                    let names = WORKLOADS.map(|workload| workload.0).join(", ");
                    return Err(format!(
                        "{other}: give --quick, --reps NUMBER, --only NAME,NAME, --chart FILE, or workloads: {names}"
                    )
                    .into());
                }
            }
        }
        Ok(plan)
    }

    fn has_engine(&self, engine: &Engine) -> bool {
        let name = engine.name.to_lowercase();
        let is_asked_for = |only: &String| only.split(',').any(|part| name.contains(part));
        name.starts_with("thalweg") || name == ENGINES[0].name || self.only.as_ref().is_none_or(is_asked_for)
    }

    fn run(&self, report: &mut Report) -> Result<()> {
        let dir = match std::env::var_os("THALWEG_BENCH_DIR") {
            Some(dir) => dir.into(),
            None => std::env::current_exe()?.with_file_name(""),
        };
        let is_wanted = |name: &str| self.workloads.is_empty() || self.workloads.iter().any(|wanted| wanted == name);
        for (name, work) in WORKLOADS.iter().filter(|workload| is_wanted(workload.0)) {
            for repetition in 1..=self.repetitions {
                let mut engines: Vec<_> = ENGINES.iter().filter(|engine| self.has_engine(engine)).collect();
                if repetition % 2 == 0 {
                    engines.reverse(); // vary which engine runs before which
                }
                for engine in engines {
                    write!(std::io::stderr(), "\r{name}, {repetition} of {}: {:<20}", self.repetitions, engine.name)?;
                    let dir = tempfile::tempdir_in(&dir)?;
                    let mut turn = WorkloadRun { engine, scale: self.scale, dir: dir.path(), figures: Vec::new() };
                    work(&mut turn).map_err(|error| format!("{}, {name}: {error}", engine.name))?;
                    for (what, unit, figure) in turn.figures {
                        report.add(engine.name, what, unit, figure);
                    }
                }
            }
        }
        Ok(writeln!(std::io::stderr(), "\r{:<60}", "")?)
    }
}
