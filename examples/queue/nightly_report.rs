//! Writes a report for every night, including nights on which the program was not running.
//!
//! ```text
//! cargo run --example nightly_report
//! ```

use std::error::Error;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use thalweg::queue::{MissedRuns, Recurrence};
use thalweg::{Broker, Timestamp};

/// The time from one night to the next, shortened for this example.
const NIGHT: Duration = Duration::from_millis(200);

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?; // a real program uses a permanent directory
    let mut nights = Vec::new();
    for count in [2, 6] {
        nights.extend(run(dir.path(), count)?);
        println!("stopped after {} reports", nights.len());
        thread::sleep(3 * NIGHT); // three nights without the program
    }
    let is_complete = nights.windows(2).all(|pair| pair[1] - pair[0] == NIGHT.as_millis() as i64);
    if is_complete { Ok(()) } else { Err(format!("a night is missing or repeated: {nights:?}").into()) }
}

/// Runs until it has written at least `count` reports, and returns their nights.
fn run(dir: &Path, count: usize) -> Result<Vec<Timestamp>, Box<dyn Error>> {
    let broker = Broker::open(dir)?;
    let reports = broker.queue("reports")?;
    // A real program would use `Recurrence::cron("0 3 * * *").time_zone("Europe/Berlin")`.
    let nightly = Recurrence::every(NIGHT).missed_runs(MissedRuns::UpTo(365)).allow_overlap();
    reports.recurring("nightly", nightly, "")?; // each start can repeat this

    let (queue, (written, reported)) = (reports.clone(), mpsc::channel());
    let worker = thread::spawn(move || queue.work(1, |job| written.send(job.timestamp()))); // the time for which it was due
    let mut nights: Vec<_> = reported.iter().take(count).collect();
    reports.close(Duration::from_secs(10))?;
    worker.join().map_err(|_| "the worker has panicked")??;
    nights.extend(reported);
    broker.close()?;
    Ok(nights)
}
