//! Writing a large snapshot in parts, between which the records go on changing.
//!
//! Each part is one continuation update. It repeats the changes since the previous part, and then has the current state of the next
//! range of offsets. Once the last part is written, the snapshot therefore equals the previous state with all its updates. Until then,
//! readers use that state. The number of parts is fixed at the start, because the snapshot's first record has it.

use std::ops::Range;

use super::{SnapshotContent, SnapshotEpochsAndSizes, StateWriter};
use crate::cap::Cap;
use crate::error::Result;
use crate::share::in_flight::{ClockReading, InFlightRecords};
use crate::share::state::annotations::Annotation;
use crate::share::state::record::Update;
use crate::types::{Offset, Timestamp};

/// The number of runs of one state, and of annotations of one kind, that a part captures.
const PART_RUNS: Cap<usize> = Cap::new(512, 1);

/// The length of the failure reasons at which a part ends.
const PART_TEXT_BYTES: usize = 128 << 10;

/// A snapshot with up to this many parts is written at once.
const WHOLE_SNAPSHOT_PARTS_MAX: usize = 2;

/// A part must fit into a batch of 1 MiB. A range takes at most 30 bytes, and so does an annotation without its text.
const PART_BYTES_MAX: usize = 1_000_000;
const ITEM_BYTES_MAX: usize = 30;

#[derive(Debug)]
pub(super) struct PartialSnapshot {
    /// The progress of the writer for when the snapshot is complete.
    progress: SnapshotEpochsAndSizes,
    parts_left: usize,
    /// The offsets that no part has captured yet. Later ones were not in flight at the start, so the changes cover them.
    offsets_left: Range<Offset>,
    changes: Update,
}

/// The next write of a snapshot. It is captured under the lock of the state, and appended without that.
#[derive(Debug)]
pub(in crate::share) struct SnapshotStep(Step);

#[derive(Debug)]
enum Step {
    Whole(SnapshotContent),
    Head { content: SnapshotContent, parts: usize, offsets: Range<Offset> },
    Part { content: SnapshotContent, end: Offset },
}

impl PartialSnapshot {
    pub(super) fn add_change(&mut self, update: &Update) {
        self.changes.ranges.extend_from_slice(&update.ranges);
        self.changes.annotations.extend_from_slice(&update.annotations);
    }

    fn has_room_for(&self, content: &SnapshotContent) -> bool {
        let annotations = self.changes.annotations.iter().chain(&content.annotations);
        let text_bytes: usize =
            annotations.clone().filter_map(Annotation::to_reason).map(|reason| reason.text.len()).sum();
        let items = self.changes.ranges.len() + content.ranges.len() + annotations.count();
        ITEM_BYTES_MAX * items + text_bytes <= PART_BYTES_MAX
    }
}

impl StateWriter {
    /// Returns a number that changes whenever a snapshot is complete.
    pub(in crate::share) fn snapshot_epoch(&self) -> i32 {
        self.progress.snapshot_epoch
    }

    /// Makes the next step start a new snapshot.
    pub(in crate::share) fn abandon_snapshot(&mut self) {
        self.partial_snapshot = None;
    }

    /// Captures the next step of the snapshot in progress, or of a new one. That takes a short time, unless a single update has been
    /// too large for a part.
    pub(in crate::share) fn next_snapshot_step(&self, in_flight: &InFlightRecords, now: ClockReading) -> SnapshotStep {
        let (runs, annotations) = (PART_RUNS.get(), in_flight.annotations());
        let whole = || Step::Whole(SnapshotContent::capture(in_flight, now));
        let Some(partial) = &self.partial_snapshot else {
            let parts = in_flight.run_count() / runs + annotations.part_count(runs, PART_TEXT_BYTES) + 1;
            if parts <= WHOLE_SNAPSHOT_PARTS_MAX {
                return SnapshotStep(whole());
            }
            let content = SnapshotContent::capture_part(in_flight, 0..0, now);
            return SnapshotStep(Step::Head { content, parts, offsets: in_flight.start()..in_flight.end() });
        };
        let Range { start, mut end } = partial.offsets_left;
        if 1 < partial.parts_left && start < end {
            end = end.min(in_flight.end_of_runs_from(start, runs));
            end = end.min(annotations.end_of_part_from(start, runs, PART_TEXT_BYTES));
        }
        let content = SnapshotContent::capture_part(in_flight, start..end, now);
        SnapshotStep(if partial.has_room_for(&content) { Step::Part { content, end } } else { whole() })
    }

    /// Appends a step. No update may have been appended since it was captured. After an error, the snapshot starts again.
    pub(in crate::share) fn append_snapshot_step(&mut self, step: SnapshotStep, now: Timestamp) -> Result<()> {
        match (step.0, self.partial_snapshot.take()) {
            (Step::Whole(content), _) => _ = self.append_snapshot(content, false, now)?,
            (Step::Head { content, parts, offsets }, _) => {
                let (progress, _) = self.append_snapshot_head(content, parts, false, now)?;
                let partial =
                    PartialSnapshot { progress, parts_left: parts, offsets_left: offsets, changes: Update::default() };
                self.partial_snapshot = Some(Box::new(partial));
            }
            (Step::Part { content, end }, Some(mut partial)) => {
                let mut part = std::mem::take(&mut partial.changes);
                part.start = content.start;
                part.delivery_complete_count = Some(i32::try_from(content.done_count).unwrap_or(i32::MAX));
                part.ranges.extend(content.ranges);
                part.annotations.extend(content.annotations);
                self.append_continuation(part, &mut partial.progress, now)?;
                (partial.parts_left, partial.offsets_left.start) = (partial.parts_left - 1, end);
                match partial.parts_left {
                    0 => self.progress = partial.progress,
                    _ => self.partial_snapshot = Some(partial),
                }
            }
            (Step::Part { .. }, None) => {}
        }
        Ok(())
    }
}
