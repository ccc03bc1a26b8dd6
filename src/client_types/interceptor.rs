//! The hook for observing or changing sent records, and for observing their acknowledgements.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{OwnedRecord, RecordMetadata};
use crate::error::Result;

/// Observes or changes every record before it is sent, and observes its result. Register interceptors with
/// [`ProducerConfig::interceptor`](crate::ProducerConfig::interceptor). They are called in the order of registration.
///
/// Both methods run on the thread that sends the record or completes its batch, possibly on many threads concurrently.
/// They must be quick, and must not wait for the producer. If an interceptor panics, a warning is logged and its input
/// is passed on unchanged. Each record is copied once more per interceptor.
///
/// Follows Kafka's `ProducerInterceptors`.
///
/// ```
/// use thalweg::{OwnedRecord, ProducerConfig, ProducerInterceptor};
///
/// #[derive(Debug)]
/// struct Origin(&'static str);
///
/// impl ProducerInterceptor for Origin {
///     fn on_send(&self, mut record: OwnedRecord) -> OwnedRecord {
///         record.headers.push(("origin".to_owned(), Some(self.0.as_bytes().to_vec())));
///         record
///     }
/// }
///
/// let config = ProducerConfig::new().interceptor(Origin("billing"));
/// ```
pub trait ProducerInterceptor: fmt::Debug + Send + Sync {
    /// Returns the record to send instead of `record`, possibly for another topic or partition. The next interceptor
    /// receives the result. It is called before the partition is chosen. The default returns the record unchanged.
    fn on_send(&self, record: OwnedRecord) -> OwnedRecord {
        record
    }

    /// Called with the result of a record before the application sees it, even if `send` rejected the record. `headers`
    /// are the headers that the record was sent with.
    fn on_acknowledgement(&self, outcome: &Result<RecordMetadata>, headers: &[(String, Option<Vec<u8>>)]) {
        let _ = (outcome, headers);
    }
}

/// Runs `work`, which calls `method` of the interceptor with index `interceptor_index`. Logs a warning and returns `None` if it
/// panics.
pub(crate) fn call_interceptor<T>(interceptor_index: usize, method: &str, work: impl FnOnce() -> T) -> Option<T> {
    // Unwind safety: a panic can leave only the interceptor's own state or its copy of the records inconsistent.
    let outcome = catch_unwind(AssertUnwindSafe(work)).ok();
    if outcome.is_none() {
        tracing::warn!(
            interceptor = interceptor_index,
            "interceptor {interceptor_index} (counted from 0) panicked in {method} and was skipped"
        );
    }
    outcome
}
