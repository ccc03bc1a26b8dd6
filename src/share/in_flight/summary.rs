//! A compact copy of the unfinished offsets of a share-partition, for listings.

use super::{AcquiredOffsetRun, InFlightRecords};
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
        InFlightRecords::new(start).unfinished_offsets(log_end)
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
        self.runs.sort_unstable_by_key(|run| run.0);
        self.runs.into_iter().flat_map(move |(first, last, _)| first.max(after + 1)..=last.min(before - 1))
    }
}

impl InFlightRecords {
    pub(in crate::share) fn unfinished_offsets(&self, log_end: Offset) -> UnfinishedOffsets {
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
        let backlog = (self.backlog(log_end) - self.archiving_count()).max(0).unsigned_abs();
        UnfinishedOffsets { runs: running.chain(awaiting).chain(undelivered).collect(), backlog }
    }
}
