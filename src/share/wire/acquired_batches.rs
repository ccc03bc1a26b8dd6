//! The records that a share fetch returns to a remote member: unmodified log batches, and the acquired offset ranges
//! within them.

use bytes::Bytes;

use crate::collections::SortedMap;
use crate::error::Result;
use crate::share::partition::AcquiredRecords;
use crate::share::partition::reader::consecutive_offset_runs;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// The batches and offset ranges that one share fetch has acquired from one partition.
#[derive(Debug, Default)]
pub(crate) struct AcquiredBatches {
    /// The end offset (exclusive) and bytes of each batch, by base offset. Several deliveries can share a batch.
    batches: SortedMap<Offset, (Offset, Bytes)>,
    /// The last offset and delivery count of each acquired range, by first offset.
    ranges: SortedMap<Offset, (Offset, i16)>,
    total_bytes: usize,
}

impl AcquiredBatches {
    /// Returns the batches in offset order, without transaction markers or batches that the isolation level hides.
    pub(crate) fn batches(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.batches.values().map(|(_, batch)| batch.clone())
    }

    /// Returns the total size of the batches in bytes.
    pub(crate) fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// Returns the first offset, last offset and delivery count of each acquired range, in offset order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Offset, Offset, i16)> + '_ {
        self.ranges.iter().map(|(first, (last, count))| (*first, *last, *count))
    }

    /// Adds all acquired records or none, because a client treats an acquired offset without a record as a gap.
    pub(super) fn add(&mut self, acquired: &AcquiredRecords) -> Result<()> {
        let runs = consecutive_offset_runs(&acquired.records, acquired.range.first);
        for (mut next, last) in runs.iter().copied() {
            while next <= last {
                next = self.add_batch(&acquired.share_partition.partition, next)?;
            }
        }
        self.ranges.extend(runs.into_iter().map(|(first, last)| (first, (last, acquired.delivery_count))));
        Ok(())
    }

    /// Adds the batch that contains `offset`, and returns the offset after that batch.
    ///
    /// Only this one batch is fetched. If the log is not memory-mapped, a batch from a larger fetch would keep the
    /// whole fetch buffer in memory.
    fn add_batch(&mut self, partition: &Partition, offset: Offset) -> Result<Offset> {
        if let Some((_, (end, _))) = self.batches.range(..=offset).next_back().filter(|(_, (end, _))| offset < *end) {
            return Ok(*end);
        }
        let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(1))?;
        if let Some((base, batch)) = fetched.base_offset().zip(fetched.slices().next()) {
            self.batches.entry(base).or_insert_with(|| {
                self.total_bytes += batch.len();
                (fetched.next_offset(), batch)
            });
        }
        Ok(fetched.next_offset().max(offset + 1))
    }
}
