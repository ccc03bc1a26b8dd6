//! Group commit: the durable offset of a log, and the fsync that [all waiting threads share](super::sync_groups).

use std::io;

use super::sync_groups::{GroupLeader, SyncGroups, SyncTurn};
use crate::error::{Error, Result};
use crate::log::log::Log;
use crate::log::view::SegmentList;
use crate::segment::{Segment, SegmentEnd};
use crate::sync::{Arc, AtomicI64, Mutex, Ordering};
use crate::sys::SyncPoint;
use crate::types::Offset;

/// The durable offset of a log, and the groups of threads that are waiting for an fsync.
#[derive(Debug)]
pub(in crate::log) struct GroupCommit {
    /// All records below this offset are durable. It is raised after each fsync, and also when the log start offset
    /// moves beyond it. Reading a stale value only makes a thread wait for data that is already durable.
    durable_offset: AtomicI64,
    /// The base offset of the segment that was synced last, and the end of its durable batches.
    durable_end: Mutex<Option<(Offset, SegmentEnd)>>,
    groups: SyncGroups,
}

impl GroupCommit {
    /// Creates the sync state of a log that is durable up to the end of its `active` segment.
    pub(in crate::log) fn durable_through(active: &Segment) -> Self {
        let end = active.written_end();
        GroupCommit {
            durable_offset: AtomicI64::new(end.offset),
            durable_end: Mutex::new(Some((active.base(), end))),
            groups: SyncGroups::default(),
        }
    }

    /// Returns the end of the batches in `segment` that are known to be durable.
    pub(in crate::log) fn durable_end_in(&self, segment: &Segment) -> SegmentEnd {
        let durable_end = self.durable_end.lock().filter(|(base, _)| *base == segment.base());
        durable_end.map_or(SegmentEnd::start_of(segment.base()), |(_, end)| end)
    }

    /// Returns the offset below which all records are known to be durable.
    pub(in crate::log) fn durable_offset(&self) -> Offset {
        self.durable_offset.load(Ordering::Acquire)
    }

    pub(in crate::log) fn is_syncing(&self) -> bool {
        self.groups.is_syncing()
    }

    /// Raises the durable offset to a new log start offset, because deleted records need no sync.
    pub(super) fn advance_durable_offset_to_log_start(&self, log_start: Offset) {
        self.durable_offset.fetch_max(log_start, Ordering::Release);
    }

    /// Returns whether any thread is waiting for the next fsync to start.
    #[cfg(test)]
    pub(in crate::log) fn has_threads_waiting_for_sync(&self) -> bool {
        self.groups.has_waiting_threads()
    }

    /// Returns whether all appended records are durable and visible, so that a sync has nothing to do.
    pub(super) fn is_all_durable(&self, log: &Log) -> bool {
        let end = log.view.load().log_end();
        end <= self.durable_offset() && end <= log.high_watermark()
    }

    /// Returns the active segment if a single fsync of it is all that is needed to make the log durable. Returns `None`
    /// if the log is already durable, has failed, or needs more work, such as sealing earlier segments.
    pub(in crate::log) fn sole_unsynced_segment(&self, log: &Log) -> Option<Arc<Segment>> {
        let view = log.view.load();
        let active = view.active();
        let is_only = active.base() <= self.durable_offset() && log.checkpointer.are_rolled_segments_sealed(&view);
        let is_needed = is_only && log.check_not_failed().is_ok() && !self.is_all_durable(log);
        is_needed.then(|| Arc::clone(active))
    }

    /// Returns the segments with batches that a journal can make durable, oldest first. It may be that only a direct sync can.
    ///
    /// Rolled segments need not be sealed, because a replay completes them. But it removes nothing after their last batches,
    /// and recovery would take that for the end of the log.
    pub(in crate::log) fn segments_for_journal<'a>(&self, log: &Log, view: &'a SegmentList) -> &'a [Arc<Segment>] {
        let has_tail = self.segments_to_sync(log, view).iter().rev().skip(1).any(|rolled| rolled.may_have_tail());
        let is_usable = !has_tail && log.check_not_failed().is_ok();
        if is_usable && !self.is_all_durable(log) { view.segments_from(self.durable_offset()) } else { &[] }
    }

    /// Returns the segments whose files may have unsynced changes. One that ends at the recovery point can have a failed append.
    fn segments_to_sync<'a>(&self, log: &Log, view: &'a SegmentList) -> &'a [Arc<Segment>] {
        view.segments_from(self.durable_offset().min(log.checkpointer.recovery_point() - 1))
    }

    /// Syncs everything written so far, oldest segment first, and advances the durable offset and the high watermark.
    /// Only the sync leader calls this.
    ///
    /// Before this declares any record in a new segment durable, the earlier segments are sealed and checkpointed.
    /// Recovery relies on their order: if a segment after the recovery point is torn although the journal was replayed, no
    /// record in a later segment was ever acknowledged as durable.
    ///
    /// There is one exception. If the checkpoint cannot be written for lack of disk space or file descriptors, the sync
    /// continues without it. That is safe because the earlier segments have been synced, so recovery will find them
    /// intact.
    fn sync_written_segments(&self, log: &Log) -> Result<()> {
        let view = log.view.load_full();
        if !log.checkpointer.are_rolled_segments_sealed(&view) {
            let _hurry = log.context.open_files.pacer.hurry();
            let _ = log.seal_rolled_segments(); // only a permanent error matters
            log.check_not_failed()?;
        }
        for segment in self.segments_to_sync(log, &view) {
            self.on_synced(log, segment, segment.sync(SyncPoint::Commit))?;
        }
        Ok(())
    }

    /// Handles the result of an fsync of `segment`. On success, advances the high watermark and the durable offset to
    /// the synced end. All earlier segments must already be durable.
    pub(super) fn on_synced(&self, log: &Log, segment: &Segment, synced: io::Result<SegmentEnd>) -> Result<()> {
        let end = synced.map_err(|error| log.on_sync_error(segment, error))?;
        self.advance_durable_end(segment, end);
        Ok(())
    }

    /// Records that the log is durable up to `end` in `segment`, either in the segment's file or in the journal.
    pub(in crate::log) fn advance_durable_end(&self, segment: &Segment, end: SegmentEnd) {
        debug_assert!(end.file_pos <= segment.written_end().file_pos, "only written batches can be durable");
        let mut durable_end = self.durable_end.lock();
        if durable_end.is_none_or(|(base, old)| (base, old.file_pos) < (segment.base(), end.file_pos)) {
            *durable_end = Some((segment.base(), end));
        }
        drop(durable_end);
        // Advance the high watermark before the durable offset. A thread that sees the new durable offset may fetch the
        // records immediately, and they must be visible by then.
        segment.advance_visible_end(end);
        self.durable_offset.fetch_max(end.offset, Ordering::Release);
    }
}

impl Log {
    /// Blocks until every record below `target` is durable and, with durability `fsync`, visible.
    ///
    /// # Errors
    ///
    /// `Storage` if this sync or an earlier one failed. A failed sync is never retried, because the kernel may have
    /// dropped the dirty pages, and a second fsync would report success for lost data. `Io` if file descriptors ran
    /// out; the records are then still in the log, and can become durable later.
    pub(crate) fn sync_to(&self, target: Offset) -> Result<()> {
        let target = target.min(self.view.load().log_end()); // only appended records can be synced
        while self.durable_offset() < target {
            self.join_group_commit(Some(target), || {}, || false)?;
        }
        Ok(())
    }

    /// Waits for an fsync that starts after this call. All threads that arrive before it starts share that fsync. One
    /// of them performs it, unless it is handed off to the sync thread. Afterwards, the caller checks the log's durable
    /// offset to see which records are durable.
    ///
    /// If `target` is given and the fsync that is already running covers that offset, this waits only for the running
    /// fsync.
    ///
    /// The two callbacks are used only if this thread performs the fsync. It calls `write` just before the fsync, so
    /// that the fsync also covers what `write` appends. After the fsync, if other threads are already waiting for the
    /// next one, it calls `try_hand_off_next_sync`. That callback returns whether a different thread will perform the
    /// next fsync.
    ///
    /// # Errors
    ///
    /// The errors of [`sync_to`](Log::sync_to).
    pub(crate) fn join_group_commit(
        &self,
        target: Option<Offset>,
        write: impl FnOnce(),
        try_hand_off_next_sync: impl FnOnce() -> bool,
    ) -> Result<()> {
        self.check_not_failed()?;
        let leader = match self.group_commit.groups.join(target) {
            SyncTurn::Lead(group) => SyncLeader { log: self, group },
            SyncTurn::Done(outcome) => return outcome,
        };
        write();
        let outcome = leader.sync();
        leader.finish(&outcome, try_hand_off_next_sync);
        outcome
    }

    /// Acquires the exclusive right to perform the log's next fsync. Returns `None` if an fsync is running or about to
    /// run, or if the log has failed.
    pub(crate) fn try_become_sync_leader(&self) -> Option<SyncLeader<'_>> {
        if self.fatal_error.get().is_some() {
            return None;
        }
        self.group_commit.groups.try_lead().map(|group| SyncLeader { log: self, group })
    }

    /// Makes the caller the sync leader of the group of threads that is waiting for the next fsync, if there is one. Call
    /// this only after the previous leader has handed that fsync off, because it does not check for a running fsync.
    pub(crate) fn take_over_as_sync_leader(&self) -> Option<SyncLeader<'_>> {
        self.group_commit.groups.take_over().map(|group| SyncLeader { log: self, group })
    }
}

/// The exclusive right to perform one fsync of a log, on behalf of all threads that wait for it. If it is dropped
/// without a call to `finish`, as after a panic, the log is marked as failed and the waiting threads are woken.
#[derive(Debug)]
pub(crate) struct SyncLeader<'a> {
    log: &'a Log,
    group: GroupLeader<'a>,
}

impl<'a> SyncLeader<'a> {
    pub(super) fn log(&self) -> &'a Log {
        self.log
    }

    /// Makes all records that have been appended so far durable.
    ///
    /// # Errors
    ///
    /// The errors of [`Log::sync_to`].
    pub(crate) fn sync(&self) -> Result<()> {
        self.log.check_not_failed()?;
        self.mark_sync_started();
        let log = self.log;
        if log.group_commit.is_all_durable(log) { Ok(()) } else { log.group_commit.sync_written_segments(log) }
    }

    /// Stores the current log end offset as the offset up to which the upcoming fsync makes records durable.
    pub(super) fn mark_sync_started(&self) {
        self.group.mark_sync_started(self.log.view.load().log_end());
    }

    /// Publishes the `outcome` of the fsync, and wakes the threads that waited for it. See [`GroupLeader::finish`].
    pub(crate) fn finish(mut self, outcome: &Result<()>, try_hand_off_next_sync: impl FnOnce() -> bool) -> bool {
        self.group.finish(outcome, try_hand_off_next_sync)
    }
}

impl Drop for SyncLeader<'_> {
    fn drop(&mut self) {
        if !self.group.is_finished() {
            self.log.mark_failed(Error::storage(
                "a sync panicked, so the partition accepts no more writes; open the broker again",
            ));
        }
    }
}
