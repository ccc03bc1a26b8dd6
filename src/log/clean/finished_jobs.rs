//! Removal of finished jobs from the middle of a queue's log.
//!
//! Retention can delete only a prefix of the log, so one unfinished job would keep every later segment on disk. This
//! module therefore rewrites the segments that consist largely of finished jobs. It replaces segments in the same way
//! as compaction: offsets do not change, and a crash leaves either the old segments or the new one.

use std::ops::{ControlFlow, Range};

use super::cleanable::durable_segments_below_lso;
use super::cleaner::{Cleaner, CleanerAbort};
use super::filter::CompactionRecordFilter;
use super::swap::SegmentGroup;
use crate::cap::Cap;
use crate::collections::{HashMap, SharedSort};
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::log::log::Log;
use crate::log::retention::delete_segments::is_past_retention;
use crate::record::{Batch, BatchHeader, Decompressor};
use crate::segment::Segment;
use crate::sync::Arc;
use crate::types::{FilePos, Offset, Timestamp};

/// If at most this many bytes of a segment remain after its finished jobs are removed, it is merged with an adjacent
/// segment that is being rewritten. This keeps tiny segments from accumulating.
const MERGEABLE_SEGMENT_BYTES_MAX: Cap<u64> = Cap::new(64 << 10, 256);

/// The size in bytes up to which adjacent segments are merged when finished jobs are removed. It is small enough that,
/// on a full disk, the merged segment can be written using the default disk space reserve.
const MERGED_SEGMENT_TARGET_BYTES: Cap<u64> = Cap::new(256 << 10, 1024);

/// A rewrite that frees less is not worth its syncs, however urgent it is.
const CRITICAL_FREED_BYTES_MIN: Cap<u64> = Cap::new(1024, 64);

/// The offsets of a queue's log whose records at least one share group has not finished processing, according to its
/// durable state.
#[derive(Clone, Debug)]
pub(crate) struct UnfinishedJobOffsets {
    /// The ranges of unfinished offsets. They are sorted, disjoint and not adjacent. An empty one only holds the log start.
    ranges: Arc<[Range<Offset>]>,
    /// How often a share group had started or been reset on the log when `ranges` was computed. If
    /// [`Log::share_group_reset_count`] now returns a different number, `ranges` is outdated.
    pub(in crate::log) share_group_reset_count: u64,
    /// Whether the log is not a queue, and its owner wants the other records removed regardless of its retention.
    is_for_internal_log: bool,
}

impl UnfinishedJobOffsets {
    /// Creates the union of `ranges`.
    pub(crate) fn new(mut ranges: Vec<Range<Offset>>, rewinds: u64) -> Self {
        ranges.shared_sort_by_key(|range| range.start);
        ranges.dedup_by(|next, merged| {
            let joins = next.start <= merged.end;
            if joins {
                merged.end = merged.end.max(next.end);
            }
            joins
        });
        UnfinishedJobOffsets { ranges: ranges.into(), share_group_reset_count: rewinds, is_for_internal_log: false }
    }

    /// Describes the records that the owner of an internal log still needs. It must keep all others from being needed again.
    pub(crate) fn of_internal_log(log: &Log, ranges: Vec<Range<Offset>>) -> Self {
        UnfinishedJobOffsets {
            is_for_internal_log: true,
            ..UnfinishedJobOffsets::new(ranges, log.share_group_reset_count())
        }
    }

    /// Returns the first unfinished offset.
    pub(in crate::log) fn first_offset(&self) -> Offset {
        self.ranges.first().map_or(0, |range| range.start)
    }

    /// Counts the unfinished offsets in `offsets`.
    pub(super) fn count_in_range(&self, offsets: Range<Offset>) -> Offset {
        let first = self.ranges.partition_point(|range| range.end <= offsets.start);
        let overlapping = self.ranges.iter().skip(first).take_while(|range| range.start < offsets.end);
        overlapping.map(|range| range.end.min(offsets.end) - range.start.max(offsets.start)).sum()
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        0 < self.count_in_range(offset..offset.saturating_add(1))
    }
}

/// The reason for reclaiming disk space, which determines how much a segment rewrite must free to be worth its I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceReclaimUrgency {
    /// The periodic retention check.
    Routine,
    /// The weekly retention check that removes all finished data from the files, however little it is.
    Erasure,
    /// The disk is full, or the data directory has reached its size limit.
    Full,
    /// Work that the store has accepted needs the space to continue. What stays counts toward the bound on the store's size.
    Critical,
}

impl SpaceReclaimUrgency {
    pub(crate) fn is_short_of_space(self) -> bool {
        SpaceReclaimUrgency::Full <= self
    }

    /// Returns whether rewriting a segment frees enough disk space to be worth the I/O. The more bytes must be copied,
    /// the more must be freed, which bounds the write amplification.
    fn is_rewrite_worthwhile(self, estimate: SegmentRewriteEstimate) -> bool {
        let min_freed = match self {
            SpaceReclaimUrgency::Routine => (estimate.retained_bytes / 2).max(64 << 10),
            SpaceReclaimUrgency::Erasure => 1,
            SpaceReclaimUrgency::Full => (estimate.retained_bytes / 4).max(4 << 10),
            SpaceReclaimUrgency::Critical => (estimate.retained_bytes / 32).max(CRITICAL_FREED_BYTES_MIN.get()),
        };
        min_freed <= estimate.freed_bytes
    }
}

/// An estimate of how many bytes are retained and freed if a segment is rewritten without its finished jobs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentRewriteEstimate {
    retained_bytes: u64,
    freed_bytes: u64,
    has_transactions: bool,
}

/// A cache of how much space removing the finished jobs from each segment would free, keyed by base offset. Each
/// estimate is stored with the segment's size and number of unfinished offsets, and is valid while those are unchanged.
pub(super) type RewriteEstimateCache = HashMap<Offset, ((FilePos, Offset), SegmentRewriteEstimate)>;

/// Adjacent segments that are rewritten into one.
struct PlannedSegmentRewrite {
    segment_group: SegmentGroup,
    estimate: SegmentRewriteEstimate,
}

impl PlannedSegmentRewrite {
    /// Merges the segments of `next` into this rewrite, if they directly follow its segments and the merged segment
    /// stays small. Otherwise returns `next` unchanged.
    fn merge_or_give_back(&mut self, next: PlannedSegmentRewrite) -> Option<PlannedSegmentRewrite> {
        let base =
            |rewrite: &PlannedSegmentRewrite| rewrite.segment_group.segments.first().map_or(0, |first| first.base());
        let fits = self.estimate.retained_bytes + next.estimate.retained_bytes <= MERGED_SEGMENT_TARGET_BYTES.get()
            && next.segment_group.next_segment_base_offset - base(self) <= Offset::from(i32::MAX);
        if self.segment_group.next_segment_base_offset != base(&next) || !fits {
            return Some(next);
        }
        self.segment_group.segments.extend(next.segment_group.segments);
        self.segment_group.next_segment_base_offset = next.segment_group.next_segment_base_offset;
        self.estimate.retained_bytes += next.estimate.retained_bytes;
        self.estimate.freed_bytes += next.estimate.freed_bytes;
        self.estimate.has_transactions |= next.estimate.has_transactions;
        None
    }
}

impl Log {
    /// Rewrites the segments of a job queue without the records that all share groups have finished, if `retention.ms` or
    /// `retention.bytes` allows deleting those records. Returns the number of bytes by which the log has shrunk.
    ///
    /// A segment whose unfinished records do not fit on the disk is left for a later call. A compacted log is never changed:
    /// removing the latest record of a key would revive an older one.
    ///
    /// # Errors
    ///
    /// The first corrupt batch or I/O error. Other segments are still rewritten.
    pub(crate) fn remove_finished_jobs(
        &self,
        unfinished: &UnfinishedJobOffsets,
        urgency: SpaceReclaimUrgency,
        now: Timestamp,
    ) -> Result<u64> {
        let settings = Arc::clone(&self.config());
        let start =
            if urgency == SpaceReclaimUrgency::Erasure { self.view.load().first_base() } else { self.log_start() };
        let offsets = start..self.log_end();
        let has_finished = unfinished.count_in_range(offsets.clone()) < offsets.end - offsets.start;
        let is_allowed = self.is_job_queue() || unfinished.is_for_internal_log;
        if !is_allowed || self.config().get_cleanup_policy().compacts() || !self.is_writable() || !has_finished {
            return Ok(0);
        }
        // The cleaner thread also calls this in the middle of a compaction, when it must not wait for any cleaning lock.
        let Some(cleaner) = Cleaner::try_acquire(self) else { return Ok(0) };
        let mut removal = FinishedJobRemoval {
            log: self,
            cleaner: &cleaner,
            settings,
            unfinished,
            urgency,
            now,
            freed_bytes: 0,
            first_error: None,
        };
        if let Err(abort) = removal.run() {
            removal.record_failure(abort);
        }
        removal.first_error.map_or(Ok(removal.freed_bytes), Err)
    }
}

/// The state of one call of [`Log::remove_finished_jobs`].
struct FinishedJobRemoval<'a> {
    log: &'a Log,
    cleaner: &'a Cleaner<'a>,
    /// The settings before the first decision. A plan that has read others too may remove records that both protect.
    settings: Arc<TopicConfig>,
    unfinished: &'a UnfinishedJobOffsets,
    urgency: SpaceReclaimUrgency,
    now: Timestamp,
    freed_bytes: u64,
    first_error: Option<Error>,
}

impl FinishedJobRemoval<'_> {
    fn run(&mut self) -> std::result::Result<(), CleanerAbort> {
        let log = self.log;
        let active = Arc::clone(log.view.load().active());
        let estimate = self
            .cached_rewrite_estimate(&active)
            .filter(|estimate| self.retention_allows_removal(&active, *estimate, self.bytes_over_retention_limit()));
        drop(active);
        if estimate.is_some_and(|estimate| self.urgency.is_rewrite_worthwhile(estimate))
            && let Err(error) = log.roll_now()
        {
            self.record_failure(error.into());
        }
        // Only segments below the high watermark can be rewritten, and the high watermark may not advance until the log
        // is synced.
        let active_base = log.view.load().active().base();
        if let Err(error) = log.sync_to(active_base).and_then(|()| log.seal_rolled_segments()) {
            self.record_failure(error.into());
        }
        let (plain, transactional) = self.plan_plain_and_transactional_rewrites();
        let Some(end) =
            plain.iter().chain(&transactional).map(|rewrite| rewrite.segment_group.next_segment_base_offset).max()
        else {
            return Ok(());
        };
        self.cleaner.allow_offset_gaps_below(end)?;
        let mut filter = self.cleaner.finished_jobs_filter(self.unfinished, end, self.now)?;
        for rewrite in plain {
            if let Err(abort) = self.rewrite(&rewrite.segment_group, &mut filter) {
                self.record_failure(abort);
            }
        }
        for rewrite in transactional {
            self.rewrite(&rewrite.segment_group, &mut filter)?;
        }
        Ok(())
    }

    /// Stores the error of a failed step, to be returned at the end. Ignores cancellations, disk-full errors, and all
    /// errors after the first.
    fn record_failure(&mut self, abort: CleanerAbort) {
        if let CleanerAbort::Failed(error) = abort
            && *error.kind() != ErrorKind::StorageFull
        {
            self.first_error.get_or_insert(error);
        }
    }

    /// Plans which segments to rewrite without their finished jobs. Returns two lists: the rewrites of segments without
    /// transactions, and the rewrites of segments with transactions.
    ///
    /// The rewrites in the first list are independent of each other. They are sorted smallest first, so that the small
    /// ones free disk space for the larger ones.
    ///
    /// The second list is in log order, and skips no segment with transactions. This is because a commit or abort
    /// marker may be removed only after all records of its transaction have been removed.
    fn plan_plain_and_transactional_rewrites(&mut self) -> (Vec<PlannedSegmentRewrite>, Vec<PlannedSegmentRewrite>) {
        let (log, urgency) = (self.log, self.urgency);
        let view = log.view.load_full();
        let last_unfinished = self.unfinished.ranges.last().map_or(0, |range| range.start);
        let (mut rewrites, mut excess) = (Vec::<PlannedSegmentRewrite>::new(), self.bytes_over_retention_limit());
        let (mut can_merge, mut skipped_from) = (false, Offset::MAX);
        for (segment, next_base) in
            durable_segments_below_lso(log, &view).take_while(|(segment, _)| segment.base() < last_unfinished)
        {
            let Some(estimate) = self.cached_rewrite_estimate(segment) else {
                skipped_from = skipped_from.min(segment.base());
                continue;
            };
            let is_expired = self.retention_allows_removal(segment, estimate, excess);
            if !is_expired && estimate.has_transactions {
                skipped_from = skipped_from.min(segment.base());
            }
            if !is_expired || segment.written_end().file_pos == 0 {
                continue;
            }
            let is_selected =
                urgency.is_rewrite_worthwhile(estimate) || estimate.retained_bytes <= MERGEABLE_SEGMENT_BYTES_MAX.get();
            if is_selected {
                excess = excess.saturating_sub(estimate.freed_bytes);
            }
            let next = PlannedSegmentRewrite {
                segment_group: SegmentGroup {
                    segments: vec![Arc::clone(segment)],
                    next_segment_base_offset: next_base,
                },
                estimate,
            };
            match rewrites.last_mut().filter(|_| can_merge && is_selected) {
                Some(last) => {
                    let unmerged = last.merge_or_give_back(next);
                    rewrites.extend(unmerged);
                }
                None => rewrites.push(next),
            }
            can_merge = is_selected;
        }
        let bases: Vec<_> = view.segments().iter().map(|segment| segment.base()).collect();
        log.cleaner_state.rewrite_estimates().retain(|base, _| bases.binary_search(base).is_ok());

        let (mut transactional, mut plain): (Vec<_>, Vec<_>) =
            rewrites.into_iter().partition(|rewrite| rewrite.estimate.has_transactions);
        plain.retain(|rewrite| urgency.is_rewrite_worthwhile(rewrite.estimate));
        plain.shared_sort_by_key(|rewrite| rewrite.estimate.retained_bytes);
        transactional.retain(|rewrite| rewrite.segment_group.next_segment_base_offset <= skipped_from);
        let last = transactional.iter().rposition(|rewrite| urgency.is_rewrite_worthwhile(rewrite.estimate));
        transactional.truncate(last.map_or(0, |last| last + 1));
        (plain, transactional)
    }

    /// Returns the bytes by which the log exceeds `retention.bytes`.
    fn bytes_over_retention_limit(&self) -> u64 {
        self.log.config().get_retention_bytes().map_or(0, |limit| self.log.size().saturating_sub(limit))
    }

    /// Returns whether the retention settings allow deleting the finished records of a segment.
    fn retention_allows_removal(&self, segment: &Arc<Segment>, estimate: SegmentRewriteEstimate, excess: u64) -> bool {
        self.unfinished.is_for_internal_log
            || (0 < excess && estimate.freed_bytes <= excess)
            || is_past_retention(self.log, segment, self.now)
    }

    /// Returns an estimate of how much space removing the finished jobs from `segment` would free, from the cache if
    /// possible. Returns `None` if the segment cannot be read.
    fn cached_rewrite_estimate(&mut self, segment: &Arc<Segment>) -> Option<SegmentRewriteEstimate> {
        let end = segment.written_end();
        let version = (end.file_pos, self.unfinished.count_in_range(segment.base()..end.offset));
        let cleaning = &self.log.cleaner_state;
        if let Some((_, estimate)) =
            cleaning.rewrite_estimates().get(&segment.base()).filter(|(known, _)| *known == version)
        {
            return Some(*estimate);
        }
        let estimate = self.compute_rewrite_estimate(segment).map_err(|abort| self.record_failure(abort)).ok()?;
        cleaning.rewrite_estimates().insert(segment.base(), (version, estimate));
        Some(estimate)
    }

    /// Estimates how many bytes are retained and freed if `segment` is rewritten without its finished jobs. Reads only
    /// the batch headers, except for batches that contain both finished and unfinished jobs.
    fn compute_rewrite_estimate(
        &self,
        segment: &Arc<Segment>,
    ) -> std::result::Result<SegmentRewriteEstimate, CleanerAbort> {
        let (reader, end) =
            segment.reader_to_end().map_err(|error| self.cleaner.abort_from_read_error(segment, error))?;
        let (mut headers, mut file_pos) = (reader.headers(end), 0);
        let (mut estimate, mut decompressor) = (SegmentRewriteEstimate::default(), Decompressor::default());
        while let Some(header) =
            headers.header_at(file_pos).map_err(|failure| self.cleaner.abort_from_read_failure(segment, failure))?
        {
            let size = header.size() as u64;
            let unfinished = self.unfinished.count_in_range(header.base_offset()..header.next_offset());
            let is_whole = Offset::from(header.record_count()) <= unfinished;
            let kept = if header.is_control() || is_whole {
                size
            } else if unfinished == 0 {
                0
            } else {
                let bytes = reader
                    .batch_bytes(file_pos, header)
                    .map_err(|error| self.cleaner.abort_from_read_error(segment, error))?;
                self.unfinished_bytes_in_batch(&bytes, header, &mut decompressor)
                    .map_err(|abort| self.cleaner.add_error_location(segment, file_pos, abort))?
            };
            estimate.retained_bytes += kept;
            estimate.freed_bytes += size - kept;
            estimate.has_transactions |= header.is_transactional() || header.is_control();
            file_pos += header.size() as FilePos;
        }
        Ok(estimate)
    }

    /// Estimates how many bytes of a batch belong to the records of unfinished jobs.
    fn unfinished_bytes_in_batch(
        &self,
        bytes: &[u8],
        header: &BatchHeader,
        decompressor: &mut Decompressor,
    ) -> std::result::Result<u64, CleanerAbort> {
        let size = header.size() as u64;
        let Some(batch) = Batch::parse_first(bytes)? else { return Ok(size) };
        batch.verify_crc()?;
        let (mut kept, mut all) = (0_u64, 0_u64);
        batch.for_each_record(decompressor, |record| {
            let headers = record.headers().map(|header| header.value());
            let fields = [record.key(), record.value()].into_iter().chain(headers);
            let len = 8 + fields.flatten().map(|field| field.len() as u64).sum::<u64>();
            all += len;
            kept += if self.unfinished.contains(record.offset()) { len } else { 0 };
            ControlFlow::<()>::Continue(())
        })?;
        Ok(size.saturating_mul(kept).checked_div(all).map_or(size, |kept| kept.min(size)))
    }

    fn rewrite(
        &mut self,
        group: &SegmentGroup,
        filter: &mut CompactionRecordFilter,
    ) -> std::result::Result<(), CleanerAbort> {
        let log = self.log;

        // A share group that starts or is reset during the rewrite may need records that the rewrite treats as
        // finished. This closure detects that case, so that the rewrite can be cancelled.
        let is_current = |_| {
            log.share_group_reset_count() == self.unfinished.share_group_reset_count
                && Arc::ptr_eq(&log.config(), &self.settings)
        };
        self.freed_bytes += self.cleaner.rewrite_group(group, filter, &is_current)?.unwrap_or(0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_in_overlapping_unfinished_ranges_are_counted_once() {
        let unfinished = UnfinishedJobOffsets::new(vec![20..Offset::MAX, 3..6, 4..5, 6..8, 12..13, 25..Offset::MAX], 0);
        assert_eq!(unfinished.first_offset(), 3);
        let expected = |offset| matches!(offset, 3..8 | 12 | 20..);
        for (from, to) in (0..30).flat_map(|from| (from..30).map(move |to| (from, to))) {
            assert_eq!(
                unfinished.count_in_range(from..to),
                (from..to).filter(|offset| expected(*offset)).count() as Offset
            );
        }
    }
}
