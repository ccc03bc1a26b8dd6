//! What commit b1bcdb67 was the first to store about the attempts of jobs.

use std::time::Duration;

use thalweg::queue::{End, JobId, JobStatus};

use super::data::archive;
use crate::opened::{Opened, complete};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn long_backlog_keeps_each_reason_and_due_time() {
    let opened = Opened::new(archive("retries"));
    let queue = opened.broker.queue("backlog").unwrap();
    for (name, id) in opened.archive.read("jobs.tsv").lines().take(1500).map(|row| row.split_once('\t').unwrap()) {
        let status = queue.status(id.parse::<JobId>().unwrap()).unwrap();
        let JobStatus::Retrying { attempts: 1, next_attempt_at, last_failure, .. } = status else {
            panic!("{status:?}")
        };
        let failed_at = next_attempt_at - 3_600_000; // the writer ran for less than a second
        assert!((opened.written_at - 1000..=opened.written_at).contains(&failed_at), "{name}: {failed_at}");
        assert_eq!(last_failure, Some(format!("request {name} was refused")));
    }
}

#[test]
fn jobs_that_were_made_due_run_early_and_once() {
    let opened = Opened::new(archive("retries"));
    let queue = opened.broker.queue("early").unwrap();
    assert_eq!(complete(&queue), ["retried/2", "scheduled/1"]);
    opened.advance(4 * HOUR);
    assert_eq!(complete(&queue), [""; 0]);
    assert_eq!(queue.status(opened.archive.job_id("scheduled")).unwrap(), JobStatus::Done { result: None });
}

#[test]
fn job_keeps_its_own_limit_of_attempts() {
    let opened = Opened::new(archive("retries"));
    let queue = opened.broker.queue("attempts").unwrap();
    queue.run_due(|_| End::RetryAfter(HOUR, "busy".to_owned())).unwrap();
    opened.advance(Duration::ZERO);
    assert_eq!(queue.status(opened.archive.job_id("once")).unwrap().name(), "dead");
}
