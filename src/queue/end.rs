//! The outcome of a job.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::topic::HandlerScope;
use crate::wait::contain_panic;

/// The outcome of a job, as a handler returns it to [`Deliveries::work`](super::Deliveries::work). A `Result` converts
/// to an outcome too. A [timeout, a cancellation or a close](super::StopCause) can override a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum End {
    /// The job succeeded.
    Accept,
    /// The job failed for the given reason. It is retried later, or moved to the dead-letter topic after the last
    /// attempt. If a write of the handler was refused for [lack of space](crate::manual::retention#a-limit-for-all-topics), the job is
    /// postponed instead.
    Fail(String),
    /// The job is redelivered after this delay. This delivery does not count as an attempt.
    Postpone(Duration),
    /// The job can never succeed, for the given reason. It moves to the dead-letter topic without further attempts.
    Reject(String),
    /// The job failed like with [`Fail`](End::Fail), but waits for this time instead of the queue's backoff. Use it for a server's
    /// `Retry-After`. The time is not limited by `share.retry.backoff.max.ms`.
    RetryAfter(Duration, String),
}

impl End {
    /// Returns a failure whose reason is `error` followed by its chain of causes, separated by colons.
    ///
    /// A handler that returns a `Box<dyn Error>`, an `io::Error` or an `anyhow::Error` gets the same reason without this call. For
    /// other error types, only their `Display` output is available, so convert them here or box them.
    ///
    /// ```
    /// use thalweg::queue::End;
    ///
    /// let end = "x".parse::<u8>().map_or_else(|error| End::from_error(&error), |_| End::Accept);
    /// assert_eq!(end, End::Fail("invalid digit found in string".to_owned()));
    /// ```
    pub fn from_error(error: &dyn Error) -> End {
        End::Fail(format_error_with_causes(error))
    }

    /// Lets a failure name a write of its handler that has lacked space.
    #[inline]
    pub(super) fn with_refusal_in(mut self, scope: HandlerScope) -> End {
        if let End::Fail(reason) | End::RetryAfter(_, reason) = &mut self {
            scope.add_refusal_to(reason);
        }
        self
    }
}

/// The maximum number of causes in a failure reason, because a faulty `source` can form a cycle.
const MAX_ERROR_CHAIN_DEPTH: usize = 32;

/// Formats a failure with its causes. The alternate format makes `anyhow` and `eyre` print theirs.
pub(super) fn failure_reason<E: fmt::Display>(error: &E) -> String {
    crate::sys::as_error(error).map_or_else(|| format!("{error:#}"), format_error_with_causes)
}

fn format_error_with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    for cause in causes.by_ref().take(MAX_ERROR_CHAIN_DEPTH) {
        let cause = cause.to_string();
        // Some errors print their cause themselves.
        if !text.contains(&format!(": {cause}")) && text != cause {
            text = format!("{text}: {cause}");
        }
    }
    if causes.next().is_some() { text + ": ..." } else { text }
}

/// A type that a job handler can return: `()`, [`End`], or a `Result` of these.
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    note = "return `()`, an `End`, or a `Result` of these; use `.map(drop)` to discard another value"
)]
pub trait IntoEnd {
    /// Converts the handler's return value to the job's outcome.
    fn into_end(self) -> End;
}

impl IntoEnd for End {
    fn into_end(self) -> End {
        self
    }
}

impl IntoEnd for () {
    fn into_end(self) -> End {
        End::Accept
    }
}

/// An error fails the job, so that it is retried.
impl<T: IntoEnd, E: fmt::Display> IntoEnd for Result<T, E> {
    fn into_end(self) -> End {
        match self {
            Ok(end) => end.into_end(),
            Err(error) => End::Fail(failure_reason(&error)),
        }
    }
}

/// Runs a handler or the code around it, and converts a panic to the failure of its job.
pub(super) fn catch_job_panic<T>(call: impl FnOnce() -> T) -> Result<T, End> {
    catch_unwind(AssertUnwindSafe(call)).map_err(job_outcome_from_panic)
}

fn job_outcome_from_panic(payload: Box<dyn Any + Send>) -> End {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let end = End::Fail(format!("the handler panicked: {}", text.unwrap_or("its payload is not a string")));
    contain_panic(|| drop(payload));
    end
}
