//! The first pass of compaction, which finds the latest offset of every key in the dirty range.

use std::ops::ControlFlow;

use super::cleanable::{Cleanable, finished};
use super::cleaner::{Cleaner, CleaningMemory, Halt, Pace};
use super::offset_map::{Full, OffsetMap};
use super::spilled_keys::{SpilledKeys, Superseded};
use crate::log::producer::aborted_txns::Fate;
use crate::record::{Batch, Inflater, Record};
use crate::segment::{CLEANED, SegmentFile, with_suffix};
use crate::types::Offset;

/// The result of the first pass of compaction.
#[derive(Debug)]
pub(super) struct Survey {
    /// The latest offset of every key from `first_dirty` to `end`.
    pub(super) last: OffsetMap,
    pub(super) first_dirty: Offset,
    /// End (exclusive) of the scanned offsets. Later records are not deduplicated.
    pub(super) end: Offset,
    /// Bytes that were read.
    pub(super) bytes: u64,
    /// Replaces the offset map if the keys did not fit into memory. `first_dirty` then equals `end`.
    pub(super) superseded: Option<Superseded>,
}

impl Cleaner<'_> {
    /// Scans the keys of the dirty range, as far as the memory limit allows, but at least one key.
    ///
    /// Follows Kafka's `Cleaner.buildOffsetMap`. Unlike Kafka, this spills the keys to a file when the map is full.
    /// Otherwise the log would be rewritten once for every time that its keys fill the map.
    pub(super) fn survey(
        &self,
        cleanable: &Cleanable,
        memory: CleaningMemory,
        pace: &Pace<'_>,
    ) -> Result<Survey, Halt> {
        let survey = self.survey_in_memory(cleanable, memory, pace)?;
        if survey.end == cleanable.end {
            return Ok(survey);
        }
        let (end, bytes) = (survey.end, survey.bytes);
        drop(survey); // frees the offset map for the next scan
        let survey = match self.survey_in_file(cleanable, memory, pace)? {
            Some(survey) if end < survey.end => survey,
            _ => self.survey_in_memory(cleanable, memory, pace)?,
        };
        Ok(Survey { bytes: survey.bytes + bytes, ..survey })
    }

    fn survey_in_memory(&self, cleanable: &Cleanable, memory: CleaningMemory, pace: &Pace<'_>) -> Result<Survey, Halt> {
        let Cleanable { first_dirty, end, .. } = *cleanable;
        let last = OffsetMap::new(first_dirty, memory.bytes, memory.load_factor);
        let mut survey = Survey { last, first_dirty, end, bytes: 0, superseded: None };
        let mut inflater = Inflater::default();
        let view = self.log.view.load_full();
        for (segment, _) in
            finished(self.log, &view).filter(|(segment, next)| first_dirty < *next && segment.base() < end)
        {
            let (mut full, file) = (None, self.open_for_cleaning(segment)?);
            self.scan_for_cleaning(segment, &*file, pace, |_, batch| {
                survey.bytes += batch.size() as u64;
                if batch.last_offset() < first_dirty {
                    return Ok(ControlFlow::Continue(()));
                }
                self.each_record(batch, &mut inflater, |record| match record.key() {
                    Some(key) if first_dirty <= record.offset() => {
                        full = survey.last.put(key, record.offset()).err();
                        if full.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                    }
                    _ => ControlFlow::Continue(()),
                })
            })?;
            full = full.or_else(|| survey.last.settle().err());
            if let Some(Full(offset)) = full {
                survey.end = offset;
                break;
            }
        }
        Ok(survey)
    }

    /// Scans the log from its first segment, spilling as many keys to a temporary file as fit. Returns `None` if the
    /// file cannot be used.
    fn survey_in_file(
        &self,
        cleanable: &Cleanable,
        memory: CleaningMemory,
        pace: &Pace<'_>,
    ) -> Result<Option<Survey>, Halt> {
        let view = self.log.view.load_full();
        let Some(first) = view.segments().first() else { return Ok(None) };
        // No `.cleaned` file exists yet, so the name is free, and the next open deletes the file if a crash leaves it.
        let path = with_suffix(&self.log.place.segment(first.base()).path(SegmentFile::Log), CLEANED);
        let Ok(mut keys) = SpilledKeys::create(&*self.log.place.disk, &path, memory) else { return Ok(None) };
        let (mut end, mut bytes, mut inflater) = (cleanable.end, 0, Inflater::default());
        let mut written = Ok(());
        for (segment, _) in finished(self.log, &view).take_while(|(segment, _)| segment.base() < cleanable.end) {
            let file = self.open_for_cleaning(segment)?;
            let is_cold = file.is_cold();
            keys.begin_segment(segment.base());
            self.scan_for_cleaning(segment, &*file, pace, |_, batch| {
                bytes += batch.size() as u64;
                let Some(first) = keys.number(batch.record_count()) else {
                    end = batch.base_offset();
                    return Ok(ControlFlow::Break(()));
                };
                let mut numbers = first..;
                self.each_record(batch, &mut inflater, |record| {
                    let (number, key) = (numbers.next().unwrap_or(first), record.key());
                    written = key.map_or(Ok(()), |key| keys.put(key, number));
                    if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })
            })?;
            if is_cold {
                let _ = file.drop_cache(); // keeps cold data out of the page cache
            }
            if written.is_err() || end < cleanable.end {
                break;
            }
        }
        let compared = written.and_then(|()| keys.compare(|bytes| self.goes_on(pace, bytes)));
        let last = OffsetMap::new(end, 0, memory.load_factor);
        Ok(compared.ok().map(|superseded| Survey { last, first_dirty: end, end, bytes, superseded: Some(superseded) }))
    }

    /// Calls `visit` with each record of a batch, until it breaks. Skips control batches and uncommitted batches, whose
    /// records supersede nothing.
    fn each_record(
        &self,
        batch: &Batch<'_>,
        inflater: &mut Inflater,
        visit: impl FnMut(&Record<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Halt> {
        let counts = !batch.is_control()
            && batch.record_count() > 0
            && self.log.transactions.fate(self.log, batch)? == Fate::Counts;
        if !counts {
            return Ok(ControlFlow::Continue(()));
        }
        let broken = batch.for_each_record(inflater, visit)?;
        Ok(broken.map_or(ControlFlow::Continue(()), ControlFlow::Break))
    }
}
