//! Patterns for consuming and committing, one per file in this directory, ready to copy.
//!
//! ```text
//! cargo run --example consume -- [--dir DIR | --bootstrap-server HOST:PORT] [PATTERN]...
//! ```
//!
//! Runs the named patterns, or all of them, and prints each result. In every file, `consume` is the pattern and `run`
//! demonstrates it. Usually the application fails on one order, a second consumer takes over, and duplicates and losses
//! are compared with what the pattern guarantees. The shared setup is in `orders.rs`.
//!
//! Each pattern has its own data directory, which is removed afterwards unless DIR is given. With `--bootstrap-server`,
//! the patterns run on a Kafka cluster, which must not have a topic `orders`. That needs `--features kafka`.

mod async_retry;
mod async_then_sync;
mod auto_commit;
mod commit_async;
mod commit_on_revoke;
mod commit_sync;
mod every_n_records;
mod one_at_a_time;
mod orders;
mod stored_offsets;
mod time_travel;

use std::env;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::thread;
use std::time::Duration;

use orders::{Backend, Result};

/// A pattern's name, and the function that demonstrates it and returns a summary.
type Pattern = (&'static str, fn(&Backend) -> Result<&'static str>);

const PATTERNS: [Pattern; 10] = [
    ("auto_commit", auto_commit::run),
    ("commit_sync", commit_sync::run),
    ("commit_async", commit_async::run),
    ("async_retry", async_retry::run),
    ("async_then_sync", async_then_sync::run),
    ("every_n_records", every_n_records::run),
    ("one_at_a_time", one_at_a_time::run),
    ("commit_on_revoke", commit_on_revoke::run),
    ("stored_offsets", stored_offsets::run),
    ("time_travel", time_travel::run),
];

/// A generous limit for all patterns together. A pattern that lost an order would otherwise wait forever.
const TIME_LIMIT: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    thread::spawn(|| {
        thread::sleep(TIME_LIMIT);
        report_error(&"timed out: a pattern did not finish");
        process::exit(1);
    });
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let (dir, cluster, patterns) = arguments()?;
    let temporary = tempfile::tempdir()?;
    let dir = dir.as_deref().unwrap_or(temporary.path());
    fs::create_dir_all(dir)?;
    for (name, run) in patterns {
        let dir = dir.join(name);
        fs::create_dir(&dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
        let backend = Backend { dir, cluster: cluster.clone() };
        let summary = run(&backend).map_err(|error| format!("{name}: {error}"))?;
        orders::clean(&backend)?;
        writeln!(io::stdout(), "{name:<17} {summary}")?;
    }
    Ok(())
}

/// Parses the command line into the directory, the cluster address and the patterns to run.
fn arguments() -> Result<(Option<PathBuf>, Option<String>, Vec<Pattern>)> {
    let (mut dir, mut cluster, mut patterns) = (None, None, Vec::new());
    let mut arguments = env::args_os().skip(1);
    while let Some(argument) = arguments.next() {
        if argument == "--dir" {
            dir = Some(arguments.next().ok_or("--dir needs a directory")?.into());
            continue;
        }
        if argument == "--bootstrap-server" {
            let address = arguments.next().ok_or("--bootstrap-server needs an address")?;
            cluster = Some(address.into_string().map_err(|_| "the cluster address is not valid UTF-8")?);
            continue;
        }
        let named = PATTERNS.into_iter().find(|(name, _)| argument == *name);
        patterns.push(named.ok_or_else(|| {
            let names = PATTERNS.map(|(name, _)| name).join(", ");
            format!("unknown pattern {}; the patterns are {names}", argument.display())
        })?);
    }
    if patterns.is_empty() {
        patterns = PATTERNS.to_vec();
    }
    Ok((dir, cluster, patterns))
}

fn report_error(error: &dyn std::fmt::Display) {
    let _ = writeln!(io::stderr(), "consume: {error}"); // a failure to write to stderr cannot be reported
}
