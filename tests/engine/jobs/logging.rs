//! The spans and log events of jobs.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use thalweg::queue::{Delivery, QueueConfig};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::world::{MINUTE, World};
use crate::support::block_on;

/// Records each event of level `INFO` or above as a line, after the fields of the span in which it occurs.
#[derive(Default)]
struct Recorder {
    spans: Mutex<Vec<String>>,
    entered: Mutex<Vec<Id>>,
    lines: Mutex<Vec<String>>,
}

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let (mut spans, mut text) = (self.spans.lock().unwrap(), span.metadata().name().to_owned());
        span.record(&mut |field: &Field, value: &dyn Debug| write!(text, " {field}={value:?}").unwrap());
        spans.push(text);
        Id::from_u64(spans.len() as u64)
    }

    fn event(&self, event: &Event<'_>) {
        let span = self
            .entered
            .lock()
            .unwrap()
            .last()
            .map(|id| self.spans.lock().unwrap()[id.into_u64() as usize - 1].clone());
        let mut text = format!("[{}] {}", span.unwrap_or_default(), event.metadata().level());
        event.record(&mut |field: &Field, value: &dyn Debug| write!(text, " {field}={value:?}").unwrap());
        self.lines.lock().unwrap().push(text);
    }

    fn enter(&self, span: &Id) {
        self.entered.lock().unwrap().push(span.clone());
    }

    fn exit(&self, _: &Id) {
        self.entered.lock().unwrap().pop();
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn handle(job: &Delivery) -> Result<(), &'static str> {
    assert_eq!(job.traceparent(), Some(TRACEPARENT));
    tracing::info!("working");
    Err("busy")
}

#[test]
fn handler_runs_in_a_span_and_failures_and_dead_letters_are_logged() {
    // With one subscriber, tracing caches for each call site what the first thread to reach it has. That may be another test.
    let _second_subscriber = tracing::Dispatch::new(Recorder::default());
    let (w, recorder) = (World::with(QueueConfig::new().max_attempts(2)), Arc::<Recorder>::default());
    let id =
        w.q.job("job").header("traceparent", "copied").traceparent(TRACEPARENT).delay(MINUTE).push().wait().unwrap();
    tracing::subscriber::with_default(Arc::clone(&recorder), || {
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
    let lines = recorder.lines.lock().unwrap();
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
    let _second_subscriber = tracing::Dispatch::new(Recorder::default());
    let (w, recorder) = (World::new(), Arc::<Recorder>::default());
    tracing::subscriber::with_default(Arc::clone(&recorder), || {
        w.q.cron("plain", "0 9 * * MON", "Europe/Berlin", "job").unwrap();
        w.q.cron("doubtful", "0 9 */1 * MON", "Europe/Berlin", "job").unwrap();
    });
    let mut lines = recorder.lines.lock().unwrap();
    lines.retain(|line| line.contains("WARN"));
    let runs = "Wed 2023-11-15 09:00:00 CET, Thu 2023-11-16 09:00:00 CET, Fri 2023-11-17 09:00:00 CET";
    assert!(lines.len() == 1 && lines[0].contains("write `+MON`") && lines[0].contains(runs), "{lines:#?}");
}
