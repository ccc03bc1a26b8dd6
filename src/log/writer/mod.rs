//! The write path of a log. One thread at a time appends to the end of the active segment.
//!
//! An append goes to the end of the active segment or to a [new segment](roll), and gets the offsets that follow the
//! previous batch. Small batches may take the [mapped fast path](mapped_append), or be
//! [mapped while the journal covers them](journaled_map). Consecutive batches of one producer can share a system call.
//!
//! # Invariants
//!
//! - Offsets are assigned, and the batch is written, under the writer lock.
//! - A failed write is undone, so that the next batch can take its offsets. If it cannot be undone, the log fails.
//!
//! # After a crash
//!
//! The active segment may end in a torn batch or in a preallocated tail, and rolled segments may be unsealed.

mod append;
mod journaled_map;
mod mapped_append;
mod roll;

use std::time::Duration;

use self::mapped_append::MappedAppendState;
use super::cut::JoinedCuts;
use super::producer::manager::ProducerStateManager;
use super::retention::usage::DiskUsage;
use crate::segment::{Segment, SegmentEnd, SegmentWriter};
use crate::sync::Arc;
use crate::types::Timestamp;

pub(crate) use append::{AppendInfo, FollowingBatches};

/// A write that has failed and was undone. Until the truncation is durable, a power cut could mix its sectors with those of the
/// next batch, which would look like corruption.
#[derive(Clone, Copy, Debug)]
struct FailedWrite {
    /// The checksum of the batch, if the write has left only complete sectors. A retry of that batch then needs no sync.
    repeatable_crc: Option<u32>,
}

/// The state of the write path, protected by the writer lock.
#[derive(Debug)]
pub(super) struct LogWriter {
    active: Arc<Segment>,
    /// The writer of the active segment, opened by this process's first append.
    segment_writer: Option<SegmentWriter>,
    /// The time of this process's first append to the active segment. If the records have no timestamps, the segment's
    /// age for `segment.ms` is measured from this time.
    first_append_time: Option<Timestamp>,
    /// The random amount by which the active segment rolls earlier than `segment.ms`. It is chosen when first needed,
    /// once per segment.
    roll_jitter: Option<Duration>,
    /// Whether the next append must roll to a new segment. It is set when a write fails for a reason other than a lack
    /// of space. Retrying at the same file position is unsafe, because some file systems then report success but read
    /// back zeros.
    must_roll: bool,
    /// The write that has failed where the next one goes.
    failed_write: Option<FailedWrite>,
    /// The state of the idempotent producers.
    producers: ProducerStateManager,
    /// The state for appending small batches through a writable memory map, without a system call.
    mapped_append_state: MappedAppendState,
    /// The file position from which the next journaled append opens a new writable map.
    journaled_map_end: u64,
    /// Whether the log is counted among those that this process has appended to.
    is_counted_as_written: bool,
    /// Whether appends fail with `Closed`. It is set at the close, or shortly before.
    rejects_appends: bool,
    /// Whether the log has been closed.
    closed: bool,
    pub(super) cuts: JoinedCuts,
}

impl LogWriter {
    /// Creates a writer for `active`. The segment's file is not opened until the first append.
    pub(super) fn new(active: Arc<Segment>, producers: ProducerStateManager) -> Self {
        LogWriter {
            active,
            segment_writer: None,
            first_append_time: None,
            roll_jitter: None,
            must_roll: false,
            failed_write: None,
            producers,
            mapped_append_state: MappedAppendState::default(),
            journaled_map_end: 0,
            is_counted_as_written: false,
            rejects_appends: false,
            closed: false,
            cuts: JoinedCuts::default(),
        }
    }

    /// Returns the offset and file position of the next batch.
    pub(super) fn end(&self) -> SegmentEnd {
        self.active.written_end()
    }

    /// Returns the state of the idempotent producers.
    pub(super) fn producers(&mut self) -> &mut ProducerStateManager {
        &mut self.producers
    }

    /// Sets whether `usage` counts the log among those that this process has appended to.
    pub(super) fn count_as_written(&mut self, usage: &DiskUsage, is_written: bool) {
        if std::mem::replace(&mut self.is_counted_as_written, is_written) != is_written {
            usage.change_written_log_count(if is_written { 1 } else { -1 });
        }
    }

    /// Replaces the active segment of a read-only log, which would otherwise keep its first one open forever.
    pub(super) fn follow(&mut self, active: &Arc<Segment>) {
        self.active = Arc::clone(active);
    }

    /// Returns whether the log has been closed.
    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Rejects all further appends.
    pub(super) fn end_appends(&mut self) {
        self.close_write_map();
        self.rejects_appends = true;
    }

    /// Rejects all further appends, and finishes the active segment's index. Returns whether the writer was already closed.
    pub(super) fn close(&mut self) -> bool {
        self.end_appends();
        if let Some(segment_writer) = self.segment_writer.as_ref().filter(|_| !self.closed) {
            segment_writer.add_final_time_index_entry();
        }
        std::mem::replace(&mut self.closed, true)
    }

    /// Updates the index files and requests a producer snapshot, if enough was appended since the last time.
    pub(super) fn save_derived_state(&mut self) {
        if self.segment_writer.as_mut().is_some_and(|writer| self.active.catch_up_index_files(writer)) {
            let end = self.end().offset;
            self.producers().request_snapshot(end);
        }
    }

    /// Releases the active segment's file handle. A later append would reopen it.
    pub(super) fn release_file(&mut self) {
        self.close_write_map();
        self.segment_writer = None;
    }
}
