//! A process that pushes unique jobs, cancels some and finishes the others with results, and is killed.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::thread;
use std::time::Duration;

use thalweg::queue::{Delivery, JobId, JobStatus, Priority, Queue, QueueConfig};
use thalweg::{Broker, Durability};

use super::shares::{CHILD, report, start};
use super::was_killed;
use crate::random::Random;
use crate::search_size::search_size;

const WINDOW: Duration = Duration::from_secs(3600);

fn open_queue(broker: &Broker) -> Queue {
    broker.queue_with("q", QueueConfig::new().max_attempts(1000).durability(Durability::Os)).unwrap()
}

fn handle(job: &Delivery) -> thalweg::Result<()> {
    job.set_result(job.value())
}

/// Each run pushes the same numbers again, and continues beyond them.
fn run_until_killed(directory: &Path) -> ! {
    let broker = Broker::open(directory).unwrap();
    let queue = open_queue(&broker);
    let workers = queue.clone();
    thread::spawn(move || workers.work(2, handle));
    let mut number = 0;
    loop {
        number += 1;
        let priority = [Priority::Normal, Priority::High][number % 2];
        let job = queue.job(number.to_string()).unique_for(number.to_string(), WINDOW).priority(priority);
        let pushed = if number % 3 == 0 { job.delay(Duration::from_millis(5)) } else { job }.push().wait().unwrap();
        if !pushed.is_duplicate {
            report(&format!("pushed {} {number}", pushed.id));
        }
        if number % 5 == 0 && queue.cancel(pushed).unwrap() == JobStatus::Cancelled {
            report(&format!("cancelled {} {number}", pushed.id));
        }
    }
}

/// Defends D28.
#[test]
fn acknowledged_job_state_survives_kills() {
    if let Some(directory) = std::env::var_os(CHILD) {
        run_until_killed(Path::new(&directory));
    }
    let dir = tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap());
    let mut random = Random(search_size(1, std::process::id().into()));
    // For each job: its number, and whether its cancellation was acknowledged.
    let mut jobs = BTreeMap::<JobId, (u64, bool)>::new();
    for _ in 0..search_size(6, 25) {
        let mut child = start("process_kill::jobs::acknowledged_job_state_survives_kills", dir.path());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut reports_before_kill = 10 + random.below_u64(30);
        for line in lines {
            let mut words = line.trim_end_matches(';').rsplit(' ').filter(|_| line.ends_with(';'));
            let (Some(number), Some(id), Some(event)) = (words.next(), words.next(), words.next()) else { continue };
            jobs.insert(id.parse().unwrap(), (number.parse().unwrap(), event == "cancelled"));
            reports_before_kill = reports_before_kill.wrapping_sub(1);
            if reports_before_kill == 0 {
                thread::park_timeout(Duration::from_micros(random.below_u64(2000)));
                child.kill().unwrap();
            }
        }
        assert!(was_killed(child.wait().unwrap()), "the child exited before it was killed");
    }

    let broker = Broker::open(dir.path()).unwrap();
    let queue = open_queue(&broker);
    let mut finished_numbers = Vec::new();
    for (id, (number, is_cancelled)) in &jobs {
        while !queue.status(*id).unwrap().is_finished() {
            queue.run_due(handle).unwrap();
        }
        match queue.status(*id).unwrap() {
            // The process may have been killed before it could report the cancellation.
            JobStatus::Cancelled => assert_eq!(number % 5, 0, "{id} was never cancelled"),
            status => {
                assert_eq!(
                    (status, *is_cancelled),
                    (JobStatus::Done { result: Some(number.to_string().into()) }, false)
                );
                assert!(!finished_numbers.contains(number), "two jobs with the key {number} have run");
                finished_numbers.push(*number);
            }
        }
    }
    assert!(finished_numbers.len() > 10 && jobs.values().any(|(_, is_cancelled)| *is_cancelled));
}
