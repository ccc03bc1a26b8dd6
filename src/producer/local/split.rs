//! Splitting of a batch that is too large for its topic, like Kafka's `RecordAccumulator.splitAndReenqueue`.

use super::batch::BatchResult;
use crate::error::{Error, ErrorKind, Result};
use crate::log::AppendInfo;
use crate::record::{Batch, BatchBuilder, Compression, Record, RecordIter};

/// The progress of a batch that is being written in several parts.
#[derive(Debug, Default)]
pub(super) struct BatchSplitProgress {
    /// The finished parts in order, each with the offset delta of its first record and its result.
    finished_sub_batches: Vec<(i32, Result<AppendInfo>)>,
    /// Index of the first record that is in no finished part.
    next_record_index: usize,
}

impl BatchSplitProgress {
    /// Returns whether any part is finished. The batch must then not be retried as a whole.
    pub(super) fn has_started(&self) -> bool {
        !self.finished_sub_batches.is_empty()
    }

    /// Takes the results of the parts as the result of the batch.
    pub(super) fn take_result(&mut self) -> BatchResult {
        BatchResult::Split(std::mem::take(&mut self.finished_sub_batches))
    }

    /// Fails the remaining records with `error`, and returns the result of the batch.
    pub(super) fn fail_remaining(&mut self, error: Error) -> BatchResult {
        if !self.has_started() {
            return BatchResult::Whole(Err(error));
        }
        self.record_sub_batch_result(self.next_record_index, Err(error));
        self.take_result()
    }

    fn record_sub_batch_result(&mut self, first_record_index: usize, appended: Result<AppendInfo>) {
        let delta = i32::try_from(first_record_index).unwrap_or(i32::MAX); // a batch has at most i32::MAX records
        self.finished_sub_batches.push((delta, appended));
    }
}

/// Appends the remaining records of `builder` in order, as several batches. Any part that is too large is halved again.
/// A single record that is too large fails without affecting the others.
///
/// # Errors
///
/// Any error from `append` other than `RecordTooLarge`. Nothing more is appended then, so that records stay in order.
/// The next call resumes at the failed part.
pub(super) fn split(
    builder: &mut BatchBuilder,
    progress: &mut BatchSplitProgress,
    append: &mut dyn FnMut(&mut BatchBuilder) -> Result<AppendInfo>,
) -> Result<()> {
    let unreadable = || Error::illegal_state("internal error: cannot decode a newly built batch to split it");
    let bytes = builder.finish(Compression::None, None).map_err(|_| unreadable())?;
    let batch = Batch::parse_first(bytes).ok().flatten().ok_or_else(unreadable)?;
    let records: Vec<Record<'_>> = RecordIter::new(batch, batch.records_bytes()).collect();
    let left = records.get(progress.next_record_index..).unwrap_or_default();
    let mut part = BatchBuilder::new();
    let (first, second) = left.split_at(left.len() / 2);
    let mut to_do = vec![(progress.next_record_index + first.len(), second), (progress.next_record_index, first)];
    while let Some((from, records)) = to_do.pop() {
        if records.is_empty() {
            continue;
        }
        part.clear();
        for (delta, record) in (0..).zip(records) {
            part.push_record(delta, record);
        }
        match append(&mut part) {
            Err(error) if matches!(error.kind(), ErrorKind::RecordTooLarge { .. }) => {
                if records.len() > 1 {
                    let (first, second) = records.split_at(records.len() / 2);
                    to_do.extend([(from + first.len(), second), (from, first)]);
                    continue;
                }
                progress.record_sub_batch_result(from, Err(error));
            }
            appended => progress.record_sub_batch_result(from, Ok(appended?)),
        }
        progress.next_record_index = from + records.len();
    }
    Ok(())
}
