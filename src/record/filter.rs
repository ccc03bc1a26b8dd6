//! Removal of records from a batch during compaction, following Kafka's `MemoryRecords.filterTo`.

use std::ops::ControlFlow;

use super::batch::Batch;
use super::builder::{BatchBuilder, BatchFields};
use super::compress::Inflater;
use super::header::Compression;
use super::malformed::Malformed;
use super::record::Record;
use super::stream::Inflated;
use crate::types::Timestamp;

/// The options that control how a filtered batch's header is treated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thinning {
    /// If set, the header is retained even if no record is, with this maximum timestamp.
    pub(crate) keeps_header: Option<Timestamp>,
    /// The delete horizon to set if the batch retains tombstones and has no horizon yet. `None` if it is not known.
    pub(crate) horizon: Option<Timestamp>,
    /// Whether the batch is a transaction marker that is no longer needed, and so gets a delete horizon like a
    /// tombstone.
    pub(crate) is_marker_of_nothing: bool,
}

/// The result of filtering a batch.
#[derive(Debug)]
pub(crate) enum Thinned<'a> {
    /// The batch is retained unchanged.
    Whole,
    /// The batch is replaced by this rewritten one.
    Part(Batch<'a>),
    Nothing,
}

/// Removes records from batches, reusing its buffers from batch to batch.
#[derive(Default)]
pub(crate) struct Thinner {
    inflater: Inflater,
    builder: BatchBuilder,
    /// Whether each record of the current batch is retained.
    kept: Vec<bool>,
}

impl Thinner {
    /// Filters `batch`, whose CRC must be valid, retaining the records for which `keep` returns true. Offsets, sequence
    /// numbers and timestamps are preserved.
    ///
    /// # Errors
    ///
    /// Fails if the batch's records are malformed.
    pub(crate) fn thin(
        &mut self,
        batch: &Batch<'_>,
        thinning: Thinning,
        mut keep: impl FnMut(&Record<'_>) -> bool,
    ) -> Result<Thinned<'_>, Malformed> {
        let Thinner { inflater, builder, kept } = self;
        kept.clear();
        let mut has_tombstone = false;
        let inflated = if batch.record_count() == 0 { Inflated::AtOnce } else { batch.inflate(inflater)? };
        batch.for_each_inflated(inflated, inflater, |record| {
            let stays = keep(record);
            has_tombstone |= stays && record.value().is_none();
            kept.push(stays);
            ControlFlow::<()>::Continue(())
        })?;
        let is_whole = kept.iter().all(|stays| *stays);
        let has_records = kept.iter().any(|stays| *stays);
        let max_timestamp = if has_records { Some(batch.max_timestamp()) } else { thinning.keeps_header };
        let Some(max_timestamp) = max_timestamp else { return Ok(Thinned::Nothing) };
        let needs_horizon =
            has_records && batch.delete_horizon().is_none() && (has_tombstone || thinning.is_marker_of_nothing);
        let new_horizon = thinning.horizon.filter(|_| needs_horizon);
        if is_whole && new_horizon.is_none() && max_timestamp == batch.max_timestamp() {
            return Ok(Thinned::Whole);
        }
        let mut fields = BatchFields::kept_of(*batch);
        if new_horizon.is_some() {
            fields.delete_horizon = new_horizon;
        }
        if !has_records {
            fields.max_timestamp = Some(max_timestamp);
        }
        builder.begin(fields);
        if has_records {
            let mut kept = kept.iter();
            batch.for_each_inflated(inflated, inflater, |record| {
                if kept.next() == Some(&true) {
                    // An offset delta within a batch always fits into an `i32`.
                    let delta = i32::try_from(record.offset() - batch.base_offset()).unwrap_or(i32::MAX);
                    builder.push_record(delta, record);
                }
                ControlFlow::<()>::Continue(())
            })?;
        }
        let compression = if has_records { batch.compression()? } else { Compression::None };
        let thinned = builder.finish(compression, None)?;
        Ok(Batch::first(thinned)?.map_or(Thinned::Nothing, Thinned::Part))
    }
}

#[cfg(test)]
mod tests {
    use super::super::golden;
    use super::super::{BatchBuilder, RecordIter, assign};
    use super::*;
    use crate::types::NO_TIMESTAMP;

    fn thinning() -> Thinning {
        Thinning { keeps_header: None, horizon: Some(1_700_086_400_000), is_marker_of_nothing: false }
    }

    fn bytes(thinned: &Thinned<'_>) -> Option<Vec<u8>> {
        match thinned {
            Thinned::Part(batch) => Some(batch.bytes().to_vec()),
            _ => None,
        }
    }

    #[test]
    fn retained_tombstone_gets_delete_horizon_only_once() {
        let (batch, mut thinner) = (golden::a(), Thinner::default());
        let batch = Batch::first(&batch).unwrap().unwrap();
        let thinned = thinner.thin(&batch, thinning(), |record| record.key() == Some(b"k2")).unwrap();
        let thinned = bytes(&thinned).unwrap();
        assert_eq!(thinned, golden::c());
        let again = Batch::first(&thinned).unwrap().unwrap();
        let later = Thinning { horizon: Some(0), ..thinning() };
        assert!(matches!(thinner.thin(&again, later, |_| true).unwrap(), Thinned::Whole));
    }

    #[test]
    fn empty_batch_header_is_retained_only_on_request() {
        let mut builder = BatchBuilder::new();
        builder.set_producer(1000, 7, 10);
        builder.push(1_700_000_000_000, Some(b"k1"), Some(b"v1"), std::iter::empty());
        builder.push(1_700_000_000_005, Some(b"k2"), Some(b"v2"), std::iter::empty());
        let bytes_of_batch = builder.finish(Compression::None, None).unwrap();
        assign(bytes_of_batch, 42, 0);
        let (batch, mut thinner) = (Batch::first(bytes_of_batch).unwrap().unwrap(), Thinner::default());
        assert!(matches!(thinner.thin(&batch, thinning(), |_| false).unwrap(), Thinned::Nothing));
        let keeps_header = Thinning { keeps_header: Some(batch.max_timestamp()), ..thinning() };
        let empty = bytes(&thinner.thin(&batch, keeps_header, |_| false).unwrap()).unwrap();
        assert_eq!(empty, golden::d());
        let empty = Batch::first(&empty).unwrap().unwrap();
        assert!(matches!(thinner.thin(&empty, keeps_header, |_| false).unwrap(), Thinned::Whole));
        assert!(matches!(thinner.thin(&empty, thinning(), |_| false).unwrap(), Thinned::Nothing));
        let without_time = Thinning { keeps_header: Some(NO_TIMESTAMP), ..thinning() };
        let Thinned::Part(timeless) = thinner.thin(&empty, without_time, |_| false).unwrap() else { panic!() };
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
            assign(whole, 100, 3);
            let (batch, mut thinner) = (Batch::first(whole).unwrap().unwrap(), Thinner::default());
            let odd = |record: &Record<'_>| record.offset() % 2 == 1;
            let Thinned::Part(thinned) = thinner.thin(&batch, thinning(), odd).unwrap() else { panic!("{codec}") };
            assert_eq!((thinned.verify_crc(), thinned.compression()), (Ok(()), Ok(codec)));
            assert_eq!((thinned.base_offset(), thinned.last_offset(), thinned.leader_epoch()), (100, 149, 3));
            assert_eq!((thinned.record_count(), thinned.base_timestamp(), thinned.max_timestamp()), (25, 999, 999));
            let mut inflaters = (Inflater::default(), Inflater::default());
            let areas = (
                batch.records_area(&mut inflaters.0, 1 << 20).unwrap(),
                thinned.records_area(&mut inflaters.1, 1 << 20).unwrap(),
            );
            assert!(RecordIter::new(thinned, areas.1).eq(RecordIter::new(batch, areas.0).filter(odd)));
        }
    }
}
