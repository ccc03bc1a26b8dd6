//! A worker is killed and loses its disk. Another one continues from the replica, with the same code and an empty directory.
//!
//! ```text
//! cargo run --example lost_machine
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use thalweg::{Broker, BrokerConfig};

const JOBS: usize = 100;

/// The service. With the feature `s3`, `replica` could be `s3://bucket/prefix`.
fn serve(data: &Path, replica: &Path) -> thalweg::Result<()> {
    let config = BrokerConfig::new().replica_url(replica).replica_restore_if_missing(true);
    let broker = Broker::open_with(data, config.replica_interval(Duration::from_millis(200)))?;
    let invoices = broker.queue("invoices")?;
    if broker.recovery().created {
        for number in 0..JOBS {
            invoices.job(number.to_string()).push().wait()?;
        }
        broker.replica()?.flush(Duration::from_secs(30))?; // from here on, the jobs survive the loss of this disk
    }
    invoices.work_until_empty(1, |job| {
        thread::sleep(Duration::from_millis(10));
        println!("{}", job.text());
    })?;
    broker.close()
}

/// Runs the service in a child process, and kills it after `limit` jobs. Returns the jobs that it has run.
fn run_machine(data: &Path, replica: &Path, limit: usize) -> Result<BTreeSet<String>, Box<dyn Error>> {
    let mut child = Command::new(env::current_exe()?).args([data, replica]).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    let mut ran = lines.by_ref().take(limit).collect::<Result<BTreeSet<_>, _>>()?;
    child.kill()?;
    child.wait()?;
    ran.extend(lines.map_while(Result::ok));
    Ok(ran)
}

fn main() -> Result<(), Box<dyn Error>> {
    if let [_, data, replica] = &env::args_os().collect::<Vec<_>>()[..] {
        return Ok(serve(data.as_ref(), replica.as_ref())?);
    }
    let (disk, other_disk) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let data = disk.path().join("data");

    let first = run_machine(&data, other_disk.path(), JOBS / 2)?;
    fs::remove_dir_all(&data)?;
    println!("the first machine ran {} of {JOBS} jobs, was killed, and lost its directory", first.len());

    let second = run_machine(&data, other_disk.path(), usize::MAX)?;
    let (all, repeated) = (first.union(&second).count(), first.intersection(&second).count());
    println!("the second machine restored it and ran {} jobs", second.len());
    println!("{all} jobs are done; {repeated} ran twice, because they finished after the last point");
    assert_eq!(all, JOBS);
    Ok(())
}
