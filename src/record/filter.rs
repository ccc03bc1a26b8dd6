//! What compaction leaves of a batch.
//!
//! Rule: Kafka's `MemoryRecords.filterTo`.

use std::ops::ControlFlow;

use super::batch::Batch;
use super::builder::{BatchBuilder, BatchFields};
use super::compress::Inflater;
use super::header::Compression;
use super::malformed::Malformed;
use super::record::Record;
use super::stream::Inflated;
use crate::types::Timestamp;

/// What becomes of a batch beyond its records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thinning {
    /// Whether the header stays when no record does, and its largest timestamp then.
    pub(crate) keeps_header: Option<Timestamp>,
    /// From when on the tombstones that stay may go, if that is known: the batch's delete horizon, unless it has one.
    pub(crate) horizon: Option<Timestamp>,
    /// Whether the same is to be said of its marker, which nothing needs any more.
    pub(crate) is_marker_of_nothing: bool,
}

/// What is left of a batch.
#[derive(Debug)]
pub(crate) enum Thinned<'a> {
    /// All of it, as it is.
    Whole,
    /// Another batch in its place.
    Part(Batch<'a>),
    Nothing,
}

/// Takes records out of batches. Its memory is used from one batch to the next.
#[derive(Default)]
pub(crate) struct Thinner {
    inflater: Inflater,
    builder: BatchBuilder,
    /// For each record of the batch whether it stays.
    kept: Vec<bool>,
}

impl Thinner {
    /// What is left of `batch`, whose checksum holds, when only the records stay that `keep` wants: offsets, sequence
    /// numbers and timestamps stay what they are.
    ///
    /// # Errors
    ///
    /// What is wrong with its records.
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
                    // A delta of the batch, which is one of `i32`.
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
    fn a_tombstone_that_stays_gets_a_horizon_once() {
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
    fn without_records_the_header_stays_if_it_is_needed() {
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
    fn codec_offsets_and_times_stay() {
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
