//! Reading of the records in a read plan.

use std::ops::RangeInclusive;

#[cfg(feature = "server")]
use super::buffer_budget::{BufferBudget, BufferReservation};
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::log::{CompletedFetch, Records};
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// Reads the records of a partition, and buffers those that were fetched but not yet delivered.
#[derive(Debug, Default)]
pub(in crate::share) struct BufferedRecordReader {
    /// The offset of the first buffered record.
    next_offset: Offset,
    queue: Option<CompletedFetch>,
    /// The offset after the last read, and the size of the last fetch in bytes.
    read_end: Offset,
    fetched_bytes: usize,
    /// The memory of `queue`, if a remote member has left records in it.
    #[cfg(feature = "server")]
    reservation: Option<BufferReservation>,
    /// The isolation level at which the buffered records were fetched.
    level: Option<IsolationLevel>,
    /// Whether the share-partition has stopped delivering records.
    is_closed: bool,
}

impl BufferedRecordReader {
    /// Reads up to `count` of the records at `offsets`. With `whole_batches`, it continues to the end of the
    /// last record's batch. A selected offset that is below the result's `next_offset` but missing from the result
    /// holds no record.
    pub(in crate::share) fn read(
        &mut self,
        partition: &Partition,
        offsets: RangeInclusive<Offset>,
        count: usize,
        whole_batches: bool,
        options: &FetchOptions,
    ) -> Result<Records> {
        let (first, last) = offsets.into_inner();
        if self.next_offset != first {
            self.discard_buffer();
        }
        let queue = match &mut self.queue {
            Some(queue) => queue,
            empty => {
                let fetched = partition.fetch(first, options)?;
                self.fetched_bytes = fetched.len();
                empty.insert(CompletedFetch::new(fetched, true))
            }
        };
        let taken = if whole_batches { queue.take_to_batch_end(count) } else { queue.take(count) };
        self.read_end = taken.as_ref().map_or(first, Records::next_offset);
        match &taken {
            // An empty buffer would pin a deleted segment.
            Ok(records) if records.next_offset() - 1 <= last && !queue.is_empty() => {
                self.next_offset = records.next_offset();
                return taken;
            }
            _ => self.discard_buffer(),
        }
        let mut records = taken?;
        if last < records.next_offset() - 1 {
            let within = records.iter().take_while(|record| record.offset() <= last).count();
            records = match within {
                0 => Records::empty(partition.name().clone(), last + 1),
                _ if within < records.len() => records.split_to(within),
                _ => records.with_next_offset(last + 1),
            };
        }
        Ok(records)
    }

    /// Returns how many bytes are worth fetching from `offset`. The result doubles while the reads are consecutive.
    pub(in crate::share) fn read_ahead_bytes(&self, offset: Offset) -> usize {
        if self.read_end == offset { self.fetched_bytes.saturating_mul(2) } else { 0 }
    }

    /// Returns whether a read from `offset` would use the buffer instead of fetching.
    pub(in crate::share) fn has_buffered(&self, offset: Offset) -> bool {
        self.queue.is_some() && self.next_offset == offset
    }

    /// Sets the isolation level of later reads, and discards records that were buffered at another level.
    pub(in crate::share) fn set_isolation_level(&mut self, level: IsolationLevel) {
        if self.level.replace(level) != Some(level) {
            self.discard_buffer();
        }
    }

    /// Discards the buffered records, so that the next read fetches again.
    pub(in crate::share) fn discard_buffer(&mut self) {
        self.queue = None;
        #[cfg(feature = "server")]
        drop(self.reservation.take());
    }

    /// Discards the buffered records if they keep the space of a removed segment.
    pub(super) fn unpin_removed_segments(&mut self) {
        if self.queue.as_ref().is_some_and(CompletedFetch::pins_removed_segment) {
            self.discard_buffer();
        }
    }

    /// Reserves the memory of the buffered records from `budget`, or discards them if they do not fit.
    #[cfg(feature = "server")]
    pub(super) fn charge_to(&mut self, budget: &crate::sync::Arc<BufferBudget>, is_mapped: bool) {
        self.reservation = None;
        let Some(queue) = &self.queue else { return };
        self.reservation = budget.try_reserve(queue.heap_bytes(is_mapped));
        if self.reservation.is_none() {
            self.discard_buffer();
        }
    }

    #[cfg(feature = "server")]
    pub(super) fn discard_if_charged(&mut self) {
        if self.reservation.is_some() {
            self.discard_buffer();
        }
    }

    /// Discards the buffered records and marks the reader as closed.
    pub(in crate::share) fn close(&mut self) {
        self.discard_buffer();
        self.is_closed = true;
    }

    pub(in crate::share) fn is_closed(&self) -> bool {
        self.is_closed
    }
}

/// Returns the first and last offset of each run of consecutive offsets in `records`, none of which is below `from`.
pub(in crate::share) fn consecutive_offset_runs(records: &Records, from: Offset) -> Vec<(Offset, Offset)> {
    if !records.is_empty() && usize::try_from(records.next_offset() - from) == Ok(records.len()) {
        return vec![(from, records.next_offset() - 1)];
    }
    let mut runs: Vec<(Offset, Offset)> = Vec::new();
    for record in records {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == record.offset() => *last += 1,
            _ => runs.push((record.offset(), record.offset())),
        }
    }
    runs
}
