//! Retention: the beginning of a log goes, by request, by age and by size.
//!
//! The order that no crash can turn into lost or resurrected records: the checkpoint says where the log starts, readers are
//! told, the segments leave the view, and only then their files are removed. What a crash leaves of the files goes when the
//! log is opened. A new start in the middle of a segment waits until all below it is durable, so that the log is not found to
//! end before it starts; where a segment begins, the name of its file is enough.
//!
//! What lies below the log start as a whole goes, also the segment that is appended to: a new one takes its place. Kafka keeps
//! that one, and with it a log without a record can hold as many bytes as a segment may have, in each partition, of a disk or
//! a store that has no room for the next record.
//!
//! A reader that holds a slice of a removed segment keeps its bytes: the name goes at once, the space when the last
//! holder lets go.

use crate::error::{Error, ErrorKind, Result};
use crate::log::clean::{UnfinishedOffsets, finish_names};
use crate::log::flush::seal::Seal;
use crate::log::lock_order::{Ordered, OrderedGuard, Place};
use crate::log::log::{Log, LogPlace};
use crate::log::producer::manager::{remove_snapshots_below, write_snapshot};
use crate::log::producer::txn_index::remove_aborted_index;
use crate::log::writer::Writer;
use crate::segment::Segment;
use crate::sync::{Arc, AtomicI64, AtomicU64, Ordering};
use crate::sys::SyncPoint;
use crate::types::{Offset, Timestamp};

/// The first segment of a log, if it may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OldestSegment {
    pub(crate) base: Offset,
    /// End of the log when it was looked at.
    log_end: Offset,
    /// The largest of its records; where none has one, the time of the last change of its file.
    pub(crate) timestamp: Timestamp,
}

/// What a run of retention removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
}

impl std::ops::AddAssign for Removed {
    fn add_assign(&mut self, more: Self) {
        self.segments += more.segments;
        self.bytes += more.bytes;
    }
}

/// The owner of a log's retention state. It decides which segments to delete, and serializes the deletions.
#[derive(Debug)]
pub(in crate::log) struct Retention {
    /// Held while segments are deleted or replaced. Contains whether the log is closed, after which another log may own the directory.
    removing: Ordered<bool>,
    /// The offset below which all share groups have durably finished every record. Written on behalf of the share groups; a stale value only retains a segment for longer.
    shared_below: AtomicI64,
    /// The number of times that a share group has started or been reset. A change invalidates any earlier inspection of the groups.
    share_rewinds: AtomicU64,
}

impl Retention {
    /// Creates the state of an open log in which share groups have not finished any record.
    pub(in crate::log) fn new() -> Self {
        Retention {
            removing: Ordered::new(Place::Removing, false),
            shared_below: AtomicI64::new(0),
            share_rewinds: AtomicU64::new(0),
        }
    }

    /// Waits for a running deletion to finish, and rejects all later ones.
    pub(in crate::log) fn close(&self) {
        *self.removing.lock() = true;
    }

    /// Records how far all share groups have durably finished: see `retention.share.hold`.
    pub(in crate::log) fn note_shared(&self, unfinished: &UnfinishedOffsets) {
        if self.share_rewinds() == unfinished.rewinds {
            self.shared_below.store(unfinished.start(), Ordering::SeqCst);
        }
        if self.share_rewinds() != unfinished.rewinds {
            self.shared_below.store(0, Ordering::SeqCst); // the store above may have overwritten the group's start
        }
    }

    /// A share group begins at `start`, or goes back there: what is behind it has to be kept from now on.
    pub(in crate::log) fn note_share_begins(&self, start: Offset) {
        self.share_rewinds.fetch_add(1, Ordering::SeqCst);
        self.shared_below.fetch_min(start, Ordering::SeqCst);
    }

    /// Returns how often [`note_share_begins`](Retention::note_share_begins) was called.
    pub(in crate::log) fn share_rewinds(&self) -> u64 {
        self.share_rewinds.load(Ordering::SeqCst)
    }

    /// Makes `before` the log start, unless the log starts behind it already, and returns the log start. Durable when it
    /// returns. Segments that lie below it as a whole go at once.
    ///
    /// # Errors
    ///
    /// `OffsetOutOfRange` outside `0..=high watermark`, `PolicyViolation` for a topic that is only compacted,
    /// `Closed`.
    ///
    /// Rule: Kafka's `Partition.deleteRecordsOnLeader`.
    pub(in crate::log) fn delete_records(&self, log: &Log, before: Offset, now: Timestamp) -> Result<Offset> {
        let policy = log.config().get_cleanup_policy();
        if policy.compacts() && !policy.deletes() {
            let reason = "cleanup.policy is compact: records of such a topic go by their keys";
            return Err(Error::new(ErrorKind::PolicyViolation { reason }).in_partition(log.partition()));
        }
        log.check_failure()?;
        let _removing = self.begin_removing(log)?;
        let high_watermark = log.high_watermark();
        if before < 0 || high_watermark < before {
            let (log_start, log_end) = (log.log_start(), log.log_end());
            let kind = ErrorKind::OffsetOutOfRange { requested: before, log_start, high_watermark, log_end };
            return Err(Error::new(kind).in_partition(log.partition()));
        }
        remove_below(log, before, now)?;
        Ok(log.log_start())
    }

    /// Removes what the topic's settings let go at `now`; by its age only if `ages_count`.
    ///
    /// Rule: Kafka's `UnifiedLog.deleteOldSegments`: by the log start, by size, by age, each from the oldest segment on
    /// until the first that does not qualify; never above the high watermark; the active segment goes like the others,
    /// after a roll, also by the log start.
    pub(in crate::log) fn enforce_retention(&self, log: &Log, now: Timestamp, ages_count: bool) -> Result<Removed> {
        if !log.view.damaged().is_empty() {
            return Ok(Removed::default()); // nothing is changed
        }
        log.check_failure()?;
        let _removing = self.begin_removing(log)?;
        let mut removed = remove_below(log, log.log_start(), now)?;
        let log_end = log.log_end(); // before the segments are looked at
        removed += remove_first(log, self.count_to_remove(log, now, ages_count), log_end, now)?;
        Ok(removed)
    }

    /// The first segment, if the settings allow that it goes and all of it can be seen. With `is_active` the one that is
    /// appended to, where there is no other, and otherwise never that one.
    pub(in crate::log) fn oldest_segment(&self, log: &Log, is_active: bool, now: Timestamp) -> Option<OldestSegment> {
        let view = log.view.load_full();
        let first = view.segments().first().filter(|_| (view.segments().len() == 1) == is_active)?;
        let may_go = may_go(self.goes_below(log))(&first) && log.view.damaged().is_empty();
        if !may_go || !log.config().get_cleanup_policy().deletes() || log.failure.get().is_some() {
            return None;
        }
        let log_end = view.log_end();
        Some(OldestSegment { base: first.base(), log_end, timestamp: largest_timestamp(first, now) })
    }

    /// Removes a segment that [`oldest_segment`](Log::oldest_segment) returned, if nobody else has. The log start is
    /// behind it when it returns, and that is durable.
    pub(in crate::log) fn remove_oldest(&self, log: &Log, oldest: OldestSegment, now: Timestamp) -> Result<Removed> {
        log.check_failure()?;
        let _removing = self.begin_removing(log)?;
        let is_first = log.view.load().segments().first().is_some_and(|first| first.base() == oldest.base);
        if is_first { remove_first(log, 1, oldest.log_end, now) } else { Ok(Removed::default()) }
    }

    /// One removal at a time, and none after the close.
    pub(in crate::log) fn begin_removing(&self, log: &Log) -> Result<OrderedGuard<'_, bool>> {
        let begun = Some(self.removing.lock()).filter(|closed| !**closed);
        begun.ok_or_else(|| Error::new(ErrorKind::Closed).in_partition(log.partition()))
    }

    /// End (exclusive) of what the settings may let go: what readers see, and with `retention.share.hold` what all share groups are
    /// done with.
    fn goes_below(&self, log: &Log) -> Offset {
        let high_watermark = log.high_watermark();
        if !log.config().get_retention_share_hold() {
            return high_watermark;
        }
        high_watermark.min(self.shared_below.load(Ordering::Relaxed))
    }

    /// Number of segments, from the oldest on, that the settings let go.
    fn count_to_remove(&self, log: &Log, now: Timestamp, ages_count: bool) -> usize {
        if !log.config().get_cleanup_policy().deletes() {
            return 0;
        }
        let view = log.view.load_full();
        let end = self.goes_below(log);
        let candidates = || view.segments().iter().take_while(may_go(end));
        let by_size = log.config().get_retention_bytes().map_or(0, |limit| {
            let mut over = log.size().saturating_sub(limit);
            candidates()
                .take_while(|segment| {
                    let size = u64::from(segment.written().file_pos);
                    let fits = size <= over;
                    over = over.saturating_sub(size);
                    fits
                })
                .count()
        });
        let by_age =
            candidates().skip(by_size).take_while(|segment| ages_count && is_too_old_to_keep(log, segment, now));
        by_size + by_age.count()
    }

    /// Rolls the active segment unless it is empty, even on a full disk. Returns the base of the new active segment.
    pub(in crate::log) fn roll_now(&self, log: &Log) -> Result<Offset> {
        log.check_failure()?;
        let _removing = self.begin_removing(log)?;
        let mut writer = log.writer.lock();
        if !writer.is_closed() && writer.end().file_pos > 0 {
            leave_active(log, &mut writer)?;
        }
        Ok(writer.end().offset)
    }
}

/// Removes the first `count` segments, which were looked at when the log ended at `log_end`; the active one after
/// a roll, if it is among them.
fn remove_first(log: &Log, count: usize, log_end: Offset, now: Timestamp) -> Result<Removed> {
    if count == 0 {
        return Ok(Removed::default());
    }
    let count = match roll_if_all_go(log, count, log_end) {
        // On a full disk the others make room for the new segment, which comes with the next run.
        Err(error) if error.is_retriable() && count > 1 => count - 1,
        outcome => outcome?,
    };
    if count == 0 {
        return Ok(Removed::default());
    }
    let view = log.view.load_full();
    let Some(first_kept) = view.segments().get(count) else { return Ok(Removed::default()) };
    remove_below(log, first_kept.base(), now)
}

/// Returns whether `retention.ms` has passed for a segment. A queue with zero retention does not consult the clock, so that
/// neither a clock jump nor a timestamp in the future keeps its finished jobs.
pub(in crate::log) fn is_too_old_to_keep(log: &Log, segment: &Arc<Segment>, now: Timestamp) -> bool {
    let Some(limit) = log.config().get_retention() else { return false };
    if limit.is_zero() && log.is_queue() {
        return true;
    }
    let limit = Timestamp::try_from(limit.as_millis()).unwrap_or(Timestamp::MAX);
    let now = log.place.usage.expiry_time(now);
    now.saturating_sub(largest_timestamp(segment, now)) > limit
}

/// The largest timestamp of a segment's records; where none has one, the time of the last change of its file.
pub(in crate::log) fn largest_timestamp(segment: &Arc<Segment>, now: Timestamp) -> Timestamp {
    match segment.largest_timestamp() {
        Ok(Some((timestamp, _))) => timestamp,
        Ok(None) => segment.modified().unwrap_or(now),
        Err(_) => now, // what cannot be looked at stays
    }
}

/// A log always has an active segment: if it is to go as well, another one takes its place first.
/// Returns how many of the first `count` segments go: not the active one, if something was appended to it since the
/// log ended at `log_end`.
fn roll_if_all_go(log: &Log, count: usize, log_end: Offset) -> Result<usize> {
    let mut writer = log.writer.lock();
    let view = log.view.load_full();
    if !writer.is_closed() && count == view.segments().len() && writer.end().file_pos > 0 {
        if writer.end().offset != log_end {
            return Ok(count - 1);
        }
        leave_active(log, &mut writer)?;
    }
    Ok(count)
}

/// Rolls, so that the active segment can go. That needs a file more, before there is any room.
fn leave_active(log: &Log, writer: &mut Writer) -> Result<()> {
    log.place.reserve.with(|| log.roll_without_room(writer), |error| *error.kind() == ErrorKind::StorageFull)
}

/// Makes `to` the log start, if it is behind the present one, durable first, then visible; and removes what lies below as a
/// whole, the active segment like the others.
fn remove_below(log: &Log, to: Offset, now: Timestamp) -> Result<Removed> {
    let log_start = log.log_start();
    let (moves_start, to) = (log_start < to, to.max(log_start));
    let has_rolled = match leave_active_below(log, to) {
        Err(error) if error.is_retriable() => false, // its records go all the same, and the file with the next run
        has_rolled => has_rolled?,
    };
    let begins_segment = log.view.load().segments().iter().any(|segment| segment.base() == to);
    if moves_start && begins_segment {
        log.inherited.settle_inherited(log)?;
        log.checkpointer.begin_at(log, to)?;
    } else if moves_start || has_rolled {
        if moves_start {
            log.sync_to(to)?; // a log must not be found to end before its start
        }
        log.checkpointer.seal_with_start(log, Seal::Rolled, to)?;
    }
    if moves_start {
        log.place.usage.note_deleted(log.partition(), log_start..to);
    }
    remove_below_start(log, now)
}

/// Rolls if all that was appended to the active segment lies below `to`. Returns whether it did.
fn leave_active_below(log: &Log, to: Offset) -> Result<bool> {
    let mut writer = log.writer.lock();
    let end = writer.end();
    if writer.is_closed() || end.file_pos == 0 || to < end.offset {
        return Ok(false);
    }
    leave_active(log, &mut writer).map(|()| true)
}

/// Takes segments out of the view that lie below the log start as a whole, and removes their files, the oldest first.
fn remove_below_start(log: &Log, now: Timestamp) -> Result<Removed> {
    finish_names(log)?; // of a cleaning that could not
    let sealing = log.checkpointer.begin_sealing(); // nobody writes indexes of what goes
    let (gone, keeps_producers, first_base) = {
        let mut writer = log.writer.lock(); // who swaps the view
        let view = log.view.load_full();
        let log_start = log.log_start();
        let bases = view.segments().iter().skip(1).map(|segment| segment.base());
        let count = bases.take_while(|next_base| *next_base <= log_start).count();
        let (gone, kept) = view.segments().split_at(count);
        if gone.is_empty() {
            return Ok(Removed::default());
        }
        let first_base = kept.first().map_or(log_start, |first| first.base());
        let log_end = writer.end().offset;
        let keeps_producers = writer.producers().keep_producers(log, first_base, log_end, now);
        let sealed = kept.split_last().map_or(&[][..], |(_, sealed)| sealed).to_vec();
        log.view.replace(&writer, view.with(sealed, Arc::clone(view.active())));
        log.place.usage.remove(gone.iter().map(|segment| u64::from(segment.written().file_pos)).sum());
        (gone.to_vec(), keeps_producers, first_base)
    };
    if keeps_producers {
        write_snapshot(log, Seal::Rolled);
    }
    remove_snapshots_below(log, first_base);
    for segment in &gone {
        log.place.usage.pin(segment.retire(), u64::from(segment.written().file_pos), now);
    }
    drop(sealing);
    let mut removed = Removed::default();
    for segment in gone {
        remove_aborted_index(&log.place, segment.base());
        segment
            .remove_files()
            .map_err(|error| Error::io("remove the segment", &segment.path(), error).in_partition(log.partition()))?;
        removed.segments += 1;
        removed.bytes += u64::from(segment.written().file_pos);
    }
    // Once for all: whichever names come back with a crash, they lie below the log start, and the next open removes them.
    let LogPlace { disk, dir, .. } = &log.place;
    disk.sync_dir(dir, SyncPoint::RemovedSegment)
        .map_err(|error| Error::io("sync the directory", dir, error).in_partition(log.partition()))?;
    Ok(removed)
}

/// Whether a segment is not empty and lies below `below` as a whole.
fn may_go(below: Offset) -> impl Fn(&&Arc<Segment>) -> bool {
    move |segment| {
        let end = segment.written();
        end.offset <= below && end.file_pos > 0
    }
}
