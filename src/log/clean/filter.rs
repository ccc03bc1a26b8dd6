//! The second pass of compaction, which copies the retained records of each batch.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use foldhash::fast::RandomState;

use super::cleanable::millis;
use super::cleaner::{Cleaned, Cleaner, Halt, Pace};
use super::finished_jobs::UnfinishedOffsets;
use super::key_scan::Survey;
use super::offset_map::OffsetMap;
use super::output::Output;
use super::swap::Group;
use crate::log::producer::aborted_txns::{Fate, read_marker};
use crate::log::producer::manager::LastOfProducer;
use crate::record::{Batch, BatchHeader, ControlType, Record, Thinned, Thinner, Thinning};
use crate::segment::{Segment, bad_offsets, follows};
use crate::sync::Arc;
use crate::types::{FilePos, NO_TIMESTAMP, Offset, Timestamp};

/// The state that decides which records are retained, carried from the first segment of a run to the last.
pub(super) struct Copying {
    survey: Survey,
    /// If set, exactly these offsets are retained, regardless of keys and tombstones.
    unfinished: Option<UnfinishedOffsets>,
    /// The sorted offsets of the dirty records to retain, relative to the first dirty offset.
    survivors: Vec<u32>,
    /// Number of retained offsets that precede the current batch.
    passed: usize,
    /// The ordinal of the next record, if the keys were spilled to a file.
    number: u32,
    now: Timestamp,
    /// Tombstones whose delete horizon is not after this time are removed.
    expiry_time: Timestamp,
    /// The delete horizon for tombstones that do not have one yet.
    horizon: Timestamp,
    /// The last batch of each producer.
    producers: HashMap<i64, LastOfProducer, RandomState>,
    /// Producers for which a transactional batch has been seen since their last marker.
    in_transaction: HashSet<i64, RandomState>,
    thinner: Thinner,
}

/// A batch with its file position, and whether it is the last batch of its segment group.
struct Placed<'a> {
    file_pos: FilePos,
    batch: &'a Batch<'a>,
    is_last: bool,
}

impl Copying {
    /// Returns the end (exclusive) of the offsets that the first pass has scanned.
    pub(super) fn end(&self) -> Offset {
        self.survey.end
    }

    /// Estimates the retained bytes of a segment that ends before `next_base`, assuming records of equal size.
    pub(super) fn expected_bytes(&self, segment: &Segment, next_base: Offset) -> u64 {
        let (base, bytes) = (segment.base(), u64::from(segment.written().file_pos));
        let expected =
            |staying: u64, all: u64| (u128::from(bytes) * u128::from(staying)).div_ceil(u128::from(all)) as u64;
        if let Some(superseded) = &self.survey.superseded {
            let numbers = superseded.numbers(base);
            let staying = numbers.clone().filter(|number| !superseded.has(*number)).count();
            return if numbers.is_empty() { bytes } else { expected(staying as u64, numbers.len() as u64) };
        }
        if base < self.survey.first_dirty {
            return bytes;
        }
        let before = |offset: Offset| {
            let relative = u32::try_from(offset.min(self.survey.end) - self.survey.first_dirty).unwrap_or(u32::MAX);
            self.survivors.partition_point(|survivor| *survivor < relative) as u64
        };
        let unknown = next_base.saturating_sub(self.survey.end).max(0) as u64;
        expected(before(next_base) - before(base) + unknown, (next_base - base).max(1) as u64)
    }

    /// Returns whether any dirty offset in `first..=last` is retained. Ranges must be queried in ascending order.
    fn has_survivor(&mut self, first: Offset, last: Offset) -> bool {
        if let Some(unfinished) = &self.unfinished {
            return 0 < unfinished.count(first..last + 1);
        }
        let relative = |offset: Offset| u32::try_from(offset - self.survey.first_dirty).unwrap_or(u32::MAX);
        let (first, last) = (relative(first), relative(last));
        while self.survivors.get(self.passed).is_some_and(|survivor| *survivor < first) {
            self.passed += 1;
        }
        self.survivors.get(self.passed).is_some_and(|survivor| *survivor <= last)
    }

    /// Returns whether no later record has the same key. `number` is the record's ordinal, which is used only with
    /// spilled keys.
    fn is_latest(&mut self, record: &Record<'_>, number: u32) -> bool {
        let Some(key) = record.key() else { return false }; // records without a key are dropped
        if let Some(superseded) = &self.survey.superseded {
            return !superseded.has(number);
        }
        if self.survey.first_dirty <= record.offset() {
            return self.has_survivor(record.offset(), record.offset());
        }
        self.survey.last.get(self.survey.last.hash(key)).is_none()
    }

    /// Returns whether the batch header must be retained because it carries the last sequence number or epoch of a
    /// known producer.
    ///
    /// Follows Kafka's `Cleaner.cleanInto`.
    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        let last = header.producer_id().and_then(|producer_id| self.producers.get(&producer_id));
        last.is_some_and(|last| match last.data_offset {
            Some(offset) => header.last_offset() == offset,
            None => header.is_control() && header.producer_epoch() == last.epoch,
        })
    }

    /// Returns whether the header alone shows that the whole batch can be dropped.
    fn is_gone(&mut self, header: &BatchHeader, is_last: bool) -> bool {
        let is_plain_and_known = !header.is_control()
            && !header.is_transactional()
            && self.survey.first_dirty <= header.base_offset()
            && header.last_offset() < self.survey.end;
        is_plain_and_known
            && !is_last
            && !self.is_last_of_producer(header)
            && !self.has_survivor(header.base_offset(), header.last_offset())
    }

    /// Returns whether a transaction marker is obsolete because no batch of its transaction was seen. Follows Kafka's
    /// `CleanedTransactionMetadata.onControlBatchRead`.
    fn ends_nothing(&mut self, marker: &Batch<'_>) -> Result<bool, Halt> {
        Ok(match read_marker(marker)? {
            None => true,
            Some(ControlType::Abort | ControlType::Commit) => {
                !marker.producer_id().is_some_and(|producer_id| self.in_transaction.remove(&producer_id))
            }
            Some(ControlType::Other(_)) => false,
        })
    }
}

impl Cleaner<'_> {
    pub(super) fn begin_copying(&self, survey: Survey, now: Timestamp) -> Result<Copying, Halt> {
        let survivors = survey.last.offsets();
        let horizon = now.saturating_add(millis(self.log.config().get_delete_retention()));
        let producers = self.log.writer.lock().producers().last_of_producers(self.log, now)?;
        let (in_transaction, thinner) = (HashSet::default(), Thinner::default());
        Ok(Copying {
            survey,
            unfinished: None,
            survivors,
            passed: 0,
            number: 0,
            now,
            expiry_time: self.log.place.usage.expiry_time(now),
            horizon,
            producers,
            in_transaction,
            thinner,
        })
    }

    /// Creates a filter that retains only the `unfinished` records below `end`.
    pub(super) fn begin_removing_finished(
        &self,
        unfinished: &UnfinishedOffsets,
        end: Offset,
        now: Timestamp,
    ) -> Result<Copying, Halt> {
        let survey = Survey { last: OffsetMap::new(0, 0, 0.5), first_dirty: 0, end, bytes: 0, superseded: None };
        Ok(Copying { unfinished: Some(unfinished.clone()), ..self.begin_copying(survey, now)? })
    }

    /// Compacts as many leading `segments` as are expected to fit into one segment, replaces them, and returns their
    /// number. Each segment is paired with the base offset of its successor.
    ///
    /// Corresponds to Kafka's `Cleaner.groupSegmentsBySize`, which groups by the size before compaction instead.
    pub(super) fn clean_group(
        &self,
        segments: &[(Arc<Segment>, Offset)],
        copying: &mut Copying,
        cleaned: &mut Cleaned,
        pace: &Pace<'_>,
    ) -> Result<usize, Halt> {
        let Some((first, _)) = segments.first() else { return Ok(0) };
        let mut output = Output::new(self, first, pace);
        let before = *cleaned;
        let mut group = Group { segments: Vec::new(), next_base: first.base() };
        for (number, (segment, next_base)) in segments.iter().enumerate() {
            if number > 0 {
                output.skip()?; // only a single segment can be left unchanged
            }
            group.segments.push(Arc::clone(segment));
            group.next_base = *next_base;
            let next = segments.get(number + 1).filter(|(next, end)| {
                let expected = copying.expected_bytes(segment, *next_base) + copying.expected_bytes(next, *end);
                let has_batches = next.written().file_pos > 0; // the last batch marks the end of the group
                has_batches
                    && output.len() + expected <= u64::from(self.log.segment_bytes())
                    && end - 1 - first.base() <= Offset::from(i32::MAX)
            });
            self.clean_segment(segment, next.is_none(), copying, &mut output, cleaned, pace)?;
            if next.is_none() {
                break;
            }
        }
        let count = group.segments.len();
        let replacements = output.finish(segments.get(count - 1).map_or(first, |(last, _)| last))?;
        if replacements.is_empty() {
            *cleaned = Cleaned { bytes_read: cleaned.bytes_read, ..before };
            return Ok(count);
        }
        let (before, after) = self.replace(&group, replacements, copying.now)?;
        cleaned.bytes_written += after;
        cleaned.bytes_removed += before.saturating_sub(after);
        Ok(count)
    }

    pub(super) fn clean_segment(
        &self,
        segment: &Arc<Segment>,
        is_last: bool,
        copying: &mut Copying,
        output: &mut Output<'_>,
        cleaned: &mut Cleaned,
        pace: &Pace<'_>,
    ) -> Result<(), Halt> {
        if copying.survey.first_dirty <= segment.base() {
            output.is_cold = false;
            return self.copy_dirty(segment, is_last, copying, output, cleaned, pace);
        }
        if let Some(superseded) = &copying.survey.superseded {
            copying.number = superseded.numbers(segment.base()).start;
        }
        let (end, file) = (segment.written().file_pos, self.open_for_cleaning(segment)?);
        let is_cold = file.is_cold();
        output.is_cold &= is_cold;
        self.scan_for_cleaning(segment, &*file, pace, |file_pos, batch| {
            cleaned.bytes_read += batch.size() as u64;
            let is_last = is_last && file_pos + batch.size() as FilePos == end;
            self.copy(Placed { file_pos, batch, is_last }, copying, output, cleaned)?;
            Ok(ControlFlow::Continue(()))
        })?;
        if is_cold {
            // The segment was not cached before, so leave the page cache to readers at the end of the log.
            let _ = file.drop_cache();
        }
        Ok(())
    }

    /// Filters a segment that the first pass has scanned. Only batches that may contain retained records are read
    /// again.
    fn copy_dirty(
        &self,
        segment: &Arc<Segment>,
        is_last: bool,
        copying: &mut Copying,
        output: &mut Output<'_>,
        cleaned: &mut Cleaned,
        pace: &Pace<'_>,
    ) -> Result<(), Halt> {
        let end = segment.written();
        let reader = segment.reader().map_err(|error| self.not_read(segment, error))?;
        let (mut headers, mut file_pos, mut expected) = (reader.headers(end), 0, segment.base());
        while let Some(header) = headers.at(file_pos).map_err(|failure| self.not_found(segment, failure))? {
            if !follows(header, expected, self.log.gaps_below()) {
                return Err(self.at(segment, file_pos, bad_offsets(header).into()));
            }
            expected = header.next_offset();
            let next = file_pos + header.size() as FilePos;
            let is_last = is_last && next == end.file_pos;
            if copying.is_gone(header, is_last) {
                cleaned.records_removed += header.record_count() as u64;
                output.skip()?;
                file_pos = next;
                continue;
            }
            if !self.goes_on(pace, header.size()) {
                return Err(Halt::Over);
            }
            cleaned.bytes_read += header.size() as u64;
            let bytes = reader.batch_bytes(file_pos, header).map_err(|error| self.not_read(segment, error))?;
            let batch = Batch::first(&bytes).map_err(|malformed| self.at(segment, file_pos, malformed.into()))?;
            let Some(batch) = batch else { break };
            let checked = batch.verify_crc().map_err(Halt::from);
            let placed = Placed { file_pos, batch: &batch, is_last };
            checked
                .and_then(|()| self.copy(placed, copying, output, cleaned))
                .map_err(|halt| self.at(segment, file_pos, halt))?;
            file_pos = next;
        }
        Ok(())
    }

    /// Writes the retained records of a batch whose checksum has been verified.
    fn copy(
        &self,
        Placed { file_pos, batch, is_last }: Placed<'_>,
        copying: &mut Copying,
        output: &mut Output<'_>,
        cleaned: &mut Cleaned,
    ) -> Result<(), Halt> {
        let mut numbers = copying.number..;
        copying.number = copying.number.saturating_add(batch.record_count().unsigned_abs());
        let fate = if batch.is_control() { Fate::Counts } else { self.log.transactions.fate(self.log, batch)? };
        // Aborted records are dropped even beyond the scanned range, because a rewritten segment has no transaction
        // index.
        if fate == Fate::Undecided || (fate == Fate::Counts && copying.end() <= batch.base_offset()) {
            return output.keep(file_pos, batch);
        }
        let is_marker_of_nothing = batch.is_control() && copying.ends_nothing(batch)?;
        let is_due = batch.delete_horizon().is_some_and(|horizon| horizon <= copying.expiry_time);
        if batch.is_transactional() && !batch.is_control() {
            copying.in_transaction.extend(batch.producer_id());
        }
        // An empty batch keeps its timestamp only if it is a producer's last one. Kafka searches a single segment for a
        // timestamp, so a timestamp without a record would hide later records from that search.
        let without_time = is_last.then_some(NO_TIMESTAMP);
        let thinning = Thinning {
            keeps_header: if copying.is_last_of_producer(batch) { Some(batch.max_timestamp()) } else { without_time },
            // Beyond the scanned range, it is not yet known which tombstones are retained, so they get no horizon.
            horizon: (batch.last_offset() < copying.end() && (copying.unfinished.is_none() || batch.is_control()))
                .then_some(copying.horizon),
            is_marker_of_nothing,
        };
        let mut thinner = std::mem::take(&mut copying.thinner);
        let mut count = 0;
        let thinned = thinner.thin(batch, thinning, |record| {
            let number = numbers.next().unwrap_or(u32::MAX);
            let stays = match fate {
                _ if batch.is_control() => !(is_marker_of_nothing && is_due),
                Fate::Aborted => false,
                _ if copying.end() <= record.offset() => true,
                _ if copying.unfinished.is_some() => copying.has_survivor(record.offset(), record.offset()),
                _ => copying.is_latest(record, number) && (record.value().is_some() || !is_due),
            };
            count += u64::from(!stays);
            stays
        });
        match thinned? {
            Thinned::Whole => output.keep(file_pos, batch)?,
            Thinned::Part(thinned) => output.write(&thinned)?,
            Thinned::Nothing => output.skip()?,
        }
        cleaned.records_removed += count;
        copying.thinner = thinner;
        Ok(())
    }
}
