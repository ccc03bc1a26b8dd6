//! Captures what the library logs on the calling thread.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Runs `work`, and returns its events as lines.
pub(crate) fn capture_log(work: impl FnOnce()) -> Vec<String> {
    // With one subscriber, tracing caches for each call site what the first thread to reach it has. That may be another test.
    let _second_subscriber = tracing::Dispatch::new(Recorder::default());
    let recorder = Arc::<Recorder>::default();
    tracing::subscriber::with_default(Arc::clone(&recorder), work);
    std::mem::take(&mut recorder.lines.lock().unwrap())
}

/// Like [`capture_log`], but returns only warnings and errors.
pub(crate) fn capture_warnings(work: impl FnOnce()) -> Vec<String> {
    capture_log(work).into_iter().filter(|line| !line.contains("] INFO")).collect()
}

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
