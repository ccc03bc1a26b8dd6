//! Errors of individual records in a batch that was rejected as a whole.

use std::error::Error as StdError;
use std::fmt;

use super::Error;

/// A record that caused its batch to be rejected, like Kafka's `ProduceResponse.RecordError`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordError {
    /// The record's index in its batch, counted from 0.
    pub index: usize,
    /// Why the record was rejected.
    pub reason: &'static str,
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {}: {}", self.index, self.reason)
    }
}

/// The invalid records of one batch, ordered by index.
#[derive(Debug)]
struct RecordErrors(Vec<RecordError>);

impl fmt::Display for RecordErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0[..] {
            [] => Ok(()),
            [one] => one.fmt(f),
            [first, others @ ..] => write!(f, "{first}, and {} others", others.len()),
        }
    }
}

impl StdError for RecordErrors {}

impl Error {
    pub(crate) fn with_record_errors(self, errors: impl IntoIterator<Item = (usize, &'static str)>) -> Self {
        let errors = errors.into_iter().map(|(index, reason)| RecordError { index, reason });
        self.caused_by(RecordErrors(errors.collect()))
    }

    /// Returns the records that caused [`append_batch`](crate::Partition::append_batch) to reject their batch: at most
    /// the first hundred, ordered by index. The slice is empty for any other error.
    pub fn record_errors(&self) -> &[RecordError] {
        self.source().and_then(|source| source.downcast_ref::<RecordErrors>()).map_or(&[], |errors| &errors.0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::ErrorKind;
    use super::*;

    #[test]
    fn error_for_rejected_batch_reports_its_invalid_records() {
        let error = |count: usize| {
            let error = Error::new(ErrorKind::InvalidRecord { reason: "why" });
            error.with_record_errors((3..3 + count).map(|index| (index, "no key")))
        };
        assert_eq!(error(1).to_string(), "the topic rejected the record: why: record 3: no key");
        assert_eq!(error(3).to_string(), "the topic rejected the record: why: record 3: no key, and 2 others");
        assert_eq!(error(3).clone().record_errors()[2], RecordError { index: 5, reason: "no key" });
        assert_eq!(Error::new(ErrorKind::Closed).record_errors(), []);
    }
}
