//! The spans and log events of jobs.

use thalweg::queue::{Delivery, QueueConfig};

use super::world::{MINUTE, World};
use crate::log_capture::capture_log;
use crate::support::block_on;

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn handle(job: &Delivery) -> Result<(), &'static str> {
    assert_eq!(job.traceparent(), Some(TRACEPARENT));
    tracing::info!("working");
    Err("busy")
}

#[test]
fn handler_runs_in_a_span_and_failures_and_dead_letters_are_logged() {
    let w = World::with(QueueConfig::new().max_attempts(2));
    let id =
        w.q.job("job").header("traceparent", "copied").traceparent(TRACEPARENT).delay(MINUTE).push().wait().unwrap();
    let lines = capture_log(|| {
        w.advance(MINUTE);
        w.q.run_due(handle).unwrap();
        w.advance(MINUTE);
        block_on(w.q.run_due_async(async |job| handle(job))).unwrap();
    });
    let attempt = |number| {
        [
            format!(
                "[job queue=\"q\" job.id={id} attempt={number} traceparent=\"{TRACEPARENT}\"] INFO message=working"
            ),
            format!("[] WARN message=a job has failed queue=\"q\" job.id={id} attempt={number} reason=\"busy\""),
        ]
    };
    assert_eq!(lines[..4], [attempt(1), attempt(2)].concat());
    assert!(lines.len() == 5 && lines[4].starts_with("[] ERROR message=a record has failed permanently"), "{lines:#?}");
    assert!(
        lines[4].contains(&format!("job.id=\"{id}\" attempts=2 dead_letter_topic=\"dlq.q\" reason=\"busy\"")),
        "{}",
        lines[4]
    );
}

#[cfg(feature = "cron")]
#[test]
fn doubtful_cron_expression_keeps_its_times_and_logs_them() {
    let w = World::new();
    let mut lines = capture_log(|| {
        w.q.cron("plain", "0 9 * * MON", "Europe/Berlin", "job").unwrap();
        w.q.cron("doubtful", "0 9 */1 * MON", "Europe/Berlin", "job").unwrap();
    });
    lines.retain(|line| line.contains("WARN"));
    let runs = "Wed 2023-11-15 09:00:00 CET, Thu 2023-11-16 09:00:00 CET, Fri 2023-11-17 09:00:00 CET";
    assert!(lines.len() == 1 && lines[0].contains("write `+MON`") && lines[0].contains(runs), "{lines:#?}");
}
