//! Records for a remote member: batches as they lie in the log, and which of their records are the member's.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::reading::runs;
use super::super::share_partition::Acquired;
use crate::error::Result;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// What one fetch has taken of a partition.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// By their first offsets, with the offset behind each. Several deliveries can have parts of the same.
    batches: BTreeMap<Offset, (Offset, Bytes)>,
    /// By their first offsets: the last one, and the number of deliveries.
    ranges: BTreeMap<Offset, (Offset, i16)>,
    len: usize,
}

impl Taken {
    /// In the order of their offsets. Markers, and batches that the isolation level hides, are not among them.
    pub(crate) fn batches(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.batches.values().map(|(_, batch)| batch.clone())
    }

    /// Bytes of all batches.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// First offset, last offset and delivery count of the records that were acquired, in order.
    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = (Offset, Offset, i16)> + '_ {
        self.ranges.iter().map(|(first, (last, count))| (*first, *last, *count))
    }

    /// Adds all of the records or none: a member takes a record that is not sent for a gap.
    pub(super) fn add(&mut self, acquired: &Acquired) -> Result<()> {
        let runs = runs(&acquired.records);
        for (mut next, last) in runs.iter().copied() {
            while next <= last {
                next = self.add_batch(&acquired.share.partition, next)?;
            }
        }
        self.ranges.extend(runs.into_iter().map(|(first, last)| (first, (last, acquired.count))));
        Ok(())
    }

    /// Returns the offset behind the batch. One at a time, since more would stay in memory with it where the log is not mapped.
    fn add_batch(&mut self, partition: &Partition, offset: Offset) -> Result<Offset> {
        if let Some((_, (end, _))) = self.batches.range(..=offset).next_back().filter(|(_, (end, _))| offset < *end) {
            return Ok(*end);
        }
        let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(1))?;
        if let Some((base, batch)) = fetched.base_offset().zip(fetched.slices().next()) {
            self.batches.entry(base).or_insert_with(|| {
                self.len += batch.len();
                (fetched.next_offset(), batch)
            });
        }
        Ok(fetched.next_offset().max(offset + 1))
    }
}
