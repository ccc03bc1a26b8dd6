//! Writing a large snapshot in parts, between which the records go on changing.
//!
//! Each part is one continuation update. It repeats the changes since the previous part that no later part covers, and then has the current state of the next
//! range of offsets. Once the last part is written, the snapshot therefore equals the previous state with all its updates. Until then,
//! readers use that state. The number of parts is fixed at the start, because the snapshot's first record has it.

use std::ops::Range;
use std::time::Duration;

use super::{SnapshotEpochsAndSizes, StateWriter};
use crate::cap::Cap;
use crate::error::Result;
use crate::share::in_flight::{DeliveryTime, InFlightRecords};
use crate::share::state::annotations::Annotation;
use crate::share::state::record::Update;
use crate::types::{Offset, Timestamp};

/// The number of runs of one state, and of annotations of one kind, that a part captures.
const PART_RUNS: Cap<usize> = Cap::new(512, 1);

/// The size of the stored failure reasons at which a part ends.
const PART_REASON_BYTES: usize = 128 << 10;

/// The time or the number of changes after which the next part is due. A part takes as long as dozens of jobs, so one after each job
/// would nearly stop the workers.
pub(in crate::share) const PART_INTERVAL: Duration = Duration::from_millis(2);
const CHANGES_PER_PART: Cap<usize> = Cap::new(200, 1);

/// A snapshot with up to this many parts is written at once.
const WHOLE_SNAPSHOT_PARTS_MAX: usize = 2;

/// A part must fit into a batch of 1 MiB. A range takes at most 30 bytes, and so does an annotation without its text.
const PART_BYTES_MAX: usize = 1_000_000;
const ITEM_BYTES_MAX: usize = 30;

#[derive(Debug)]
pub(super) struct PartialSnapshot {
    /// The progress of the writer for when the snapshot is complete.
    progress: SnapshotEpochsAndSizes,
    /// The offset of the snapshot's first record.
    log_offset: Offset,
    parts_left: usize,
    /// The offsets that no part has captured yet. Later ones were not in flight at the start, so the changes cover them.
    offsets_left: Range<Offset>,
    changes: Update,
    /// When the last part was written, and the number of changes since then, including those that a later part covers.
    last_part: (Timestamp, usize),
    pub(super) is_next_part_due: bool,
}

/// The next write of a snapshot. It is captured under the lock of the state, and appended without that.
#[derive(Debug)]
pub(in crate::share) enum SnapshotStep {
    Whole(Update),
    Head { content: Update, parts: usize, offsets: Range<Offset> },
    Part { content: Update, end: Offset },
}

impl PartialSnapshot {
    pub(super) fn add_change(&mut self, update: &Update, now: Timestamp) {
        let (written_at, count) = &mut self.last_part;
        *count += (update.ranges.len() + update.annotations.len()).max(1);
        self.is_next_part_due =
            CHANGES_PER_PART.get() <= *count || PART_INTERVAL <= Duration::from_millis(now.abs_diff(*written_at));
        let is_needed = |first, last| first < self.offsets_left.start || self.offsets_left.end <= last;
        self.changes.ranges.extend(update.ranges.iter().filter(|range| is_needed(range.first, range.last)));
        self.changes.annotations.extend(update.annotations.iter().filter(|it| is_needed(it.first, it.last)).cloned());
    }

    fn has_room_for(&self, content: &Update) -> bool {
        let text_bytes: usize = self.changes.annotations.iter().map(Annotation::text_len).sum();
        let block_bytes: usize = content.reason_blocks.iter().map(|block| block.size().stored_bytes).sum();
        let items = |part: &Update| part.ranges.len() + part.annotations.len() + part.reason_blocks.len();
        ITEM_BYTES_MAX * (items(&self.changes) + items(content)) + text_bytes + block_bytes <= PART_BYTES_MAX
    }
}

impl StateWriter {
    /// Returns a number that changes whenever a snapshot is complete.
    pub(in crate::share) fn snapshot_epoch(&self) -> i32 {
        self.progress.snapshot_epoch
    }

    /// Returns the offset from which the log has the whole state, if a new snapshot would be large.
    pub(in crate::share) fn large_snapshot_offset(&self) -> Option<Offset> {
        self.large_snapshot_offset
    }

    pub(in crate::share) fn has_partial_snapshot(&self) -> bool {
        self.partial_snapshot.is_some()
    }

    /// Makes the next step start a new snapshot.
    pub(in crate::share) fn abandon_snapshot(&mut self) {
        self.partial_snapshot = None;
    }

    /// Captures the next step of the snapshot in progress, or of a new one. That takes a short time, unless a single update has been
    /// too large for a part.
    pub(in crate::share) fn next_snapshot_step(&self, in_flight: &InFlightRecords, now: DeliveryTime) -> SnapshotStep {
        let (runs, annotations) = (PART_RUNS.get(), in_flight.annotations());
        let whole = || SnapshotStep::Whole(Update::capture(in_flight, now));
        let Some(partial) = &self.partial_snapshot else {
            let parts = in_flight.run_count() / runs + annotations.part_count(runs, PART_REASON_BYTES) + 1;
            if parts <= WHOLE_SNAPSHOT_PARTS_MAX {
                return whole();
            }
            let content = Update::summary_of(in_flight);
            return SnapshotStep::Head { content, parts, offsets: in_flight.start()..in_flight.end() };
        };
        let Range { start, mut end } = partial.offsets_left;
        if 1 < partial.parts_left && start < end {
            end = end.min(in_flight.end_of_runs_from(start, runs));
            end = end.min(annotations.end_of_part_from(start, runs, PART_REASON_BYTES));
        }
        let (annotations, reason_blocks) = annotations.compact_within(start..end);
        let ranges = in_flight.snapshot_ranges(start..end, now);
        let content = Update { ranges, annotations, reason_blocks, ..Update::summary_of(in_flight) };
        if partial.has_room_for(&content) { SnapshotStep::Part { content, end } } else { whole() }
    }

    /// Appends a step. No update may have been appended since it was captured. After an error, the snapshot starts again.
    pub(in crate::share) fn append_snapshot_step(&mut self, step: SnapshotStep, now: Timestamp) -> Result<()> {
        match (step, self.partial_snapshot.take()) {
            (SnapshotStep::Whole(content), _) => _ = self.append_snapshot(content, false, now)?,
            (SnapshotStep::Head { content, parts, offsets }, _) => {
                let (progress, end) = self.append_snapshot_head(content, parts, false, now)?;
                let partial = PartialSnapshot {
                    progress,
                    log_offset: end - 1,
                    parts_left: parts,
                    offsets_left: offsets,
                    changes: Update::default(),
                    last_part: (now, 0),
                    is_next_part_due: false,
                };
                self.partial_snapshot = Some(Box::new(partial));
            }
            (SnapshotStep::Part { content, end }, Some(mut partial)) => {
                let Update { mut ranges, mut annotations, .. } = std::mem::take(&mut partial.changes);
                ranges.extend(content.ranges);
                annotations.extend(content.annotations);
                let part = Update { ranges, annotations, ..content };
                self.append_continuation(part, &mut partial.progress, now)?;
                (partial.parts_left, partial.offsets_left.start) = (partial.parts_left - 1, end);
                (partial.last_part, partial.is_next_part_due) = ((now, 0), false);
                match partial.parts_left {
                    0 => (self.progress, self.large_snapshot_offset) = (partial.progress, Some(partial.log_offset)),
                    _ => self.partial_snapshot = Some(partial),
                }
            }
            (SnapshotStep::Part { .. }, None) => {}
        }
        Ok(())
    }
}
