//! What becomes of a job.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::time::Duration;

/// What a handler says of a job: see [`Deliveries::work`](super::Deliveries::work). A result is one as well.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum End {
    /// It is done.
    Accept,
    /// It failed, and why: it is tried again later, or put aside after the last try.
    Fail(String),
    /// It is to come again after this time, and this was no try.
    Postpone(Duration),
    /// It can never be done, and why: it is put aside at once.
    Reject(String),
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
        End::Fail(with_causes(error))
    }
}

/// Most causes in a reason. A faulty `source` can form a cycle.
const CAUSES_MAX: usize = 32;

/// Formats a failure with its causes. The alternate format makes `anyhow` and `eyre` print theirs.
pub(super) fn describe<E: fmt::Display>(error: &E) -> String {
    crate::sys::as_error(error).map_or_else(|| format!("{error:#}"), with_causes)
}

fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).take(CAUSES_MAX) {
        let cause = cause.to_string();
        // Some errors print their cause themselves.
        if !text.contains(&format!(": {cause}")) && text != cause {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// What a handler may return.
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    note = "it returns nothing, an `End`, or a `Result` of these: `.map(drop)` lets go of another value"
)]
pub trait IntoEnd {
    /// What becomes of the job.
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

/// An error has the job tried again.
impl<T: IntoEnd, E: fmt::Display> IntoEnd for Result<T, E> {
    fn into_end(self) -> End {
        match self {
            Ok(end) => end.into_end(),
            Err(error) => End::Fail(describe(&error)),
        }
    }
}

/// What a panic said.
pub(super) fn of_panic(payload: &(dyn Any + Send)) -> End {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    End::Fail(format!("the handler panicked: {}", text.unwrap_or("it said nothing")))
}
