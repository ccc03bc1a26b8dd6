//! A compact copy of the unfinished offsets of a share-partition, for listings.

use super::{AcquiredOffsetRun, InFlightRecords};
use crate::collections::SharedSort;
use crate::types::Offset;

/// How far an unfinished record has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryStage {
    Waiting,
    Running,
    Retrying,
}

/// The unfinished offsets below the end of a log. Its size depends on the delivered records, not on the backlog.
#[derive(Debug, Default)]
pub(crate) struct UnfinishedOffsets {
    /// The first offset, the last offset and the stage of each run, in no order.
    runs: Vec<(Offset, Offset, DeliveryStage)>,
    backlog: u64,
}

impl UnfinishedOffsets {
    /// Treats all offsets from `start` to `log_end` as waiting.
    pub(crate) fn all(start: Offset, log_end: Offset) -> Self {
        InFlightRecords::new(start).unfinished_offsets(log_end, false)
    }

    /// Leaves `count` waiting records out of the [count](Self::count).
    pub(crate) fn with_fewer_waiting(self, count: u64) -> Self {
        UnfinishedOffsets { backlog: self.backlog.saturating_sub(count), ..self }
    }

    pub(crate) fn first(&self) -> Option<Offset> {
        self.runs.iter().map(|run| run.0).min()
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.runs.iter().any(|(first, last, _)| (*first..=*last).contains(&offset))
    }

    /// Returns a function that finds the first of these offsets at or after its argument, or `Offset::MAX`.
    pub(crate) fn into_finder(mut self) -> impl Fn(Offset) -> Offset {
        self.runs.shared_sort_by_key(|run| run.0);
        move |from| {
            self.runs.get(self.runs.partition_point(|run| run.1 < from)).map_or(Offset::MAX, |run| run.0.max(from))
        }
    }

    pub(crate) fn count(&self, stage: DeliveryStage) -> u64 {
        let of_stage = |stage| self.runs.iter().filter(move |run| run.2 == stage);
        let sum = |stage| of_stage(stage).map(|(first, last, _)| last.abs_diff(*first) + 1).sum::<u64>();
        match stage {
            // Only the backlog leaves out the cancelled records that no worker has passed.
            DeliveryStage::Waiting => {
                self.backlog.saturating_sub(sum(DeliveryStage::Running) + sum(DeliveryStage::Retrying))
            }
            stage => sum(stage),
        }
    }

    /// Returns the offsets of a stage that lie strictly between `after` and `before`, in ascending order.
    pub(crate) fn between(
        mut self,
        stage: DeliveryStage,
        after: Offset,
        before: Offset,
    ) -> impl DoubleEndedIterator<Item = Offset> {
        self.runs.retain(|run| run.2 == stage && after < run.1 && run.0 < before);
        self.runs.shared_sort_by_key(|run| run.0);
        self.runs.into_iter().flat_map(move |(first, last, _)| first.max(after + 1)..=last.min(before - 1))
    }
}

impl InFlightRecords {
    /// If `are_dead_letters_stalled`, the records that wait for theirs count as waiting. They would be in no listing otherwise.
    pub(in crate::share) fn unfinished_offsets(
        &self,
        log_end: Offset,
        are_dead_letters_stalled: bool,
    ) -> UnfinishedOffsets {
        // A run without a member is being archived without a delivery.
        let is_delivered = |run: &AcquiredOffsetRun| run.member != 0 || run.acquired_at != 0;
        let running = self.acquired_offset_runs().filter(|(_, run)| is_delivered(run));
        let running = running.map(|(first, run)| (first, run.last, DeliveryStage::Running));
        let awaiting = self.offset_runs_awaiting_delivery().map(|(first, last, due, delivery_count)| {
            let is_postponed = due.is_some_and(|due| 0 < due) && !self.is_deferred(first);
            (
                first,
                last,
                if 0 < delivery_count || is_postponed { DeliveryStage::Retrying } else { DeliveryStage::Waiting },
            )
        });
        let undelivered = (self.end < log_end).then_some((self.end, log_end - 1, DeliveryStage::Waiting));
        let stalled = self.archiving_offset_runs().filter(|_| are_dead_letters_stalled);
        let stalled = stalled.map(|(first, last, _)| (first, last, DeliveryStage::Waiting));
        let backlog = self.backlog(log_end) - if are_dead_letters_stalled { 0 } else { self.archiving_count() };
        let runs = running.chain(awaiting).chain(stalled).chain(undelivered).collect();
        UnfinishedOffsets { runs, backlog: backlog.max(0).unsigned_abs() }
    }
}
