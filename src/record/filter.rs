//! Removal of records from a batch during compaction, following Kafka's `MemoryRecords.filterTo`.

use std::ops::ControlFlow;

use super::batch::Batch;
use super::builder::{BatchBuilder, BatchFields};
use super::compress::Decompressor;
use super::header::Compression;
use super::malformed::Malformed;
use super::record::Record;
use super::stream::DecompressMode;
use crate::types::Timestamp;

/// The options that control how a filtered batch's header is treated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilterOptions {
    /// Controls what happens if all records of the batch are removed. With `None` the batch is dropped. With `Some`, an
    /// empty batch is kept, and this value becomes its maximum timestamp.
    pub(crate) empty_batch_max_timestamp: Option<Timestamp>,
    /// The time after which compaction may remove the batch's tombstones (Kafka's delete horizon), or `None` if that
    /// time is unknown. It is set only on a batch that keeps tombstones and has no delete horizon yet.
    pub(crate) delete_horizon: Option<Timestamp>,
}

/// The result of filtering a batch.
#[derive(Debug)]
pub(crate) enum FilteredBatch<'a> {
    /// The batch is retained unchanged.
    Unchanged,
    /// The batch is replaced by this rewritten one.
    Rewritten(Batch<'a>),
    Dropped,
}

/// Removes records from batches, reusing its buffers from batch to batch.
#[derive(Default)]
pub(crate) struct BatchFilter {
    decompressor: Decompressor,
    builder: BatchBuilder,
    /// Whether each record of the current batch is retained.
    is_record_retained: Vec<bool>,
}

impl BatchFilter {
    /// Filters `batch`, whose CRC must be valid, retaining the records for which `keep` returns true. Offsets, sequence
    /// numbers and timestamps are preserved.
    ///
    /// # Errors
    ///
    /// Fails if the batch's records are malformed.
    pub(crate) fn filter(
        &mut self,
        batch: &Batch<'_>,
        options: FilterOptions,
        mut keep: impl FnMut(&Record<'_>) -> bool,
    ) -> Result<FilteredBatch<'_>, Malformed> {
        let BatchFilter { decompressor, builder, is_record_retained: kept } = self;
        kept.clear();
        let mut has_tombstone = false;
        let mode = if batch.record_count() == 0 { DecompressMode::Buffered } else { batch.decompress(decompressor)? };
        batch.for_each_decompressed(mode, decompressor, |record| {
            let is_retained = keep(record);
            has_tombstone |= is_retained && record.value().is_none();
            kept.push(is_retained);
            ControlFlow::<()>::Continue(())
        })?;
        let retains_all = !kept.contains(&false);
        let has_records = kept.contains(&true);
        let max_timestamp = if has_records { Some(batch.max_timestamp()) } else { options.empty_batch_max_timestamp };
        let Some(max_timestamp) = max_timestamp else { return Ok(FilteredBatch::Dropped) };
        let needs_horizon = has_records && batch.delete_horizon().is_none() && has_tombstone;
        let new_horizon = options.delete_horizon.filter(|_| needs_horizon);
        if retains_all && new_horizon.is_none() && max_timestamp == batch.max_timestamp() {
            return Ok(FilteredBatch::Unchanged);
        }
        let mut fields = BatchFields::preserved_by_compaction(*batch);
        if new_horizon.is_some() {
            fields.delete_horizon = new_horizon;
        }
        if !has_records {
            fields.max_timestamp = Some(max_timestamp);
        }
        builder.begin(fields);
        if has_records {
            let mut kept = kept.iter();
            batch.for_each_decompressed(mode, decompressor, |record| {
                if kept.next() == Some(&true) {
                    // An offset delta within a batch always fits into an `i32`.
                    let delta = i32::try_from(record.offset() - batch.base_offset()).unwrap_or(i32::MAX);
                    builder.push_record(delta, record);
                }
                ControlFlow::<()>::Continue(())
            })?;
        }
        let compression = if has_records { batch.compression()? } else { Compression::None };
        let filtered = builder.finish(compression, None)?;
        Ok(Batch::parse_first(filtered)?.map_or(FilteredBatch::Dropped, FilteredBatch::Rewritten))
    }
}

#[cfg(test)]
mod tests {
    use super::super::golden;
    use super::super::{BatchBuilder, RecordIter, assign_offsets};
    use super::*;
    use crate::types::NO_TIMESTAMP;

    fn options() -> FilterOptions {
        FilterOptions { empty_batch_max_timestamp: None, delete_horizon: Some(1_700_086_400_000) }
    }

    fn bytes(filtered: &FilteredBatch<'_>) -> Option<Vec<u8>> {
        match filtered {
            FilteredBatch::Rewritten(batch) => Some(batch.bytes().to_vec()),
            _ => None,
        }
    }

    #[test]
    fn retained_tombstone_gets_delete_horizon_only_once() {
        let (batch, mut batch_filter) = (golden::plain_batch_bytes(), BatchFilter::default());
        let batch = Batch::parse_first(&batch).unwrap().unwrap();
        let filtered = batch_filter.filter(&batch, options(), |record| record.key() == Some(b"k2")).unwrap();
        let filtered = bytes(&filtered).unwrap();
        assert_eq!(filtered, golden::compacted_batch_bytes());
        let again = Batch::parse_first(&filtered).unwrap().unwrap();
        let later = FilterOptions { delete_horizon: Some(0), ..options() };
        assert!(matches!(batch_filter.filter(&again, later, |_| true).unwrap(), FilteredBatch::Unchanged));
    }

    #[test]
    fn emptied_batch_is_dropped_unless_caller_asks_to_keep_it() {
        let mut builder = BatchBuilder::new();
        builder.set_producer(1000, 7, 10);
        builder.push(1_700_000_000_000, Some(b"k1"), Some(b"v1"), std::iter::empty());
        builder.push(1_700_000_000_005, Some(b"k2"), Some(b"v2"), std::iter::empty());
        let bytes_of_batch = builder.finish(Compression::None, None).unwrap();
        assign_offsets(bytes_of_batch, 42, 0);
        let (batch, mut batch_filter) = (Batch::parse_first(bytes_of_batch).unwrap().unwrap(), BatchFilter::default());
        assert!(matches!(batch_filter.filter(&batch, options(), |_| false).unwrap(), FilteredBatch::Dropped));
        let empty_batch_max_timestamp =
            FilterOptions { empty_batch_max_timestamp: Some(batch.max_timestamp()), ..options() };
        let empty = bytes(&batch_filter.filter(&batch, empty_batch_max_timestamp, |_| false).unwrap()).unwrap();
        assert_eq!(empty, golden::empty_batch_bytes());
        let empty = Batch::parse_first(&empty).unwrap().unwrap();
        assert!(matches!(
            batch_filter.filter(&empty, empty_batch_max_timestamp, |_| false).unwrap(),
            FilteredBatch::Unchanged
        ));
        assert!(matches!(batch_filter.filter(&empty, options(), |_| false).unwrap(), FilteredBatch::Dropped));
        let without_time = FilterOptions { empty_batch_max_timestamp: Some(NO_TIMESTAMP), ..options() };
        let FilteredBatch::Rewritten(timeless) = batch_filter.filter(&empty, without_time, |_| false).unwrap() else {
            panic!()
        };
        assert_eq!(
            (timeless.verify_crc(), timeless.max_timestamp(), timeless.last_offset()),
            (Ok(()), NO_TIMESTAMP, 43)
        );
    }

    #[test]
    fn filtering_preserves_codec_offsets_and_timestamps() {
        for codec in Compression::ALL.into_iter().filter(|codec| codec.is_supported()) {
            let mut builder = BatchBuilder::new();
            for number in 0..50_u8 {
                let value = [number; 40];
                builder.push(1000 - i64::from(number), Some(&[number]), Some(&value), [("h", None)].into_iter());
            }
            let whole = builder.finish(codec, None).unwrap();
            assign_offsets(whole, 100, 3);
            let (batch, mut batch_filter) = (Batch::parse_first(whole).unwrap().unwrap(), BatchFilter::default());
            let odd = |record: &Record<'_>| record.offset() % 2 == 1;
            let FilteredBatch::Rewritten(filtered) = batch_filter.filter(&batch, options(), odd).unwrap() else {
                panic!("{codec}")
            };
            assert_eq!((filtered.verify_crc(), filtered.compression()), (Ok(()), Ok(codec)));
            assert_eq!((filtered.base_offset(), filtered.last_offset(), filtered.leader_epoch()), (100, 149, 3));
            assert_eq!((filtered.record_count(), filtered.base_timestamp(), filtered.max_timestamp()), (25, 999, 999));
            let mut decompressors = (Decompressor::default(), Decompressor::default());
            let areas = (
                batch.uncompressed_records_bytes(&mut decompressors.0, 1 << 20).unwrap(),
                filtered.uncompressed_records_bytes(&mut decompressors.1, 1 << 20).unwrap(),
            );
            assert!(RecordIter::new(filtered, areas.1).eq(RecordIter::new(batch, areas.0).filter(odd)));
        }
    }
}
