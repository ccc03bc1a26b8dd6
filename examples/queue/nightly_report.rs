//! Writes a report for every night, including nights on which the program was not running.
//!
//! ```text
//! cargo run --example nightly_report
//! ```

use std::error::Error;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime};

use thalweg::Broker;
use thalweg::queue::Queue;

/// The milliseconds from one night to the next. A real program would use 24 * 60 * 60 * 1000.
const NIGHT: i64 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?; // a real program uses a permanent directory
    for count in [3, 10] {
        run(dir.path(), count)?;
        println!("stopped after {} reports", nights(dir.path())?.len());
        thread::sleep(Duration::from_millis(300)); // three nights without the program
    }
    Ok(())
}

/// Runs until there are at least `count` reports, and no night between them is missing.
fn run(dir: &Path, count: usize) -> Result<(), Box<dyn Error>> {
    let broker = Broker::open(dir.join("data"))?;
    let reports = broker.queue("reports")?;
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as i64;
    reports.push_at((now / NIGHT + 1) * NIGHT, "")?.wait()?; // the next night

    let (queue, report_dir) = (reports.clone(), dir.to_owned());
    let working = thread::spawn(move || queue.work(1, |job| report(&queue, job.timestamp(), &report_dir)));
    while nights(dir)?.len() < count || nights(dir)?.windows(2).any(|pair| pair[0] + NIGHT != pair[1]) {
        thread::sleep(Duration::from_millis(10));
    }
    reports.close(Duration::from_secs(10))?;
    working.join().unwrap()?;
    Ok(broker.close()?)
}

fn report(reports: &Queue, night: i64, dir: &Path) -> Result<(), Box<dyn Error>> {
    let file = dir.join(format!("{night}.txt"));
    if !file.exists() {
        reports.push_at(night + NIGHT, "")?.wait()?; // first, so that a crash cannot break the chain
        fs::write(file, "all is well")?;
    }
    Ok(()) // a duplicate is harmless: each start schedules the next night again
}

/// Returns the nights that have a report, in order.
fn nights(dir: &Path) -> Result<Vec<i64>, Box<dyn Error>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().into_string().unwrap_or_default()));
    let names = names.collect::<Result<Vec<_>, std::io::Error>>()?;
    let mut nights: Vec<i64> = names.iter().filter_map(|name| name.strip_suffix(".txt")?.parse().ok()).collect();
    nights.sort();
    Ok(nights)
}
