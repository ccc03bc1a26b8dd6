//! Giving up outcomes and windows before they expire, for a full store.
//!
//! It is an early [expiry](super::expiry), with the same protection: an outcome stays while it keeps a record or a letter from running.

use super::expiry::size_of_entry;
use super::outcomes::Entry;
use super::{Copies, PositionSet, QueueState};
use crate::collections::SortedMap;
use crate::jobs::id::JobId;
use crate::jobs::store::record::OutcomeKind;
use crate::share::JobLocation;
use crate::types::Offset;

/// An outcome as it was when it was found to be expendable.
#[derive(Clone, Copy, Debug)]
pub(in crate::jobs) struct ExpendableOutcome {
    id: JobId,
    entry: Entry,
}

impl ExpendableOutcome {
    pub(in crate::jobs) fn id(self) -> JobId {
        self.id
    }

    pub(in crate::jobs) fn kind(self) -> OutcomeKind {
        self.entry.kind
    }

    /// Returns its offset in the store, which orders the outcomes of all queues by age. It is 0 for an expired one.
    pub(in crate::jobs) fn offset(self) -> Offset {
        self.entry.stored.map_or(0, |stored| stored.offset)
    }

    pub(in crate::jobs) fn stored_size(self) -> u64 {
        size_of_entry(self.entry)
    }

    pub(in crate::jobs) fn is_needed_by(self, copies: Copies) -> bool {
        copies.need_outcome(self.entry.kind)
    }
}

impl QueueState {
    /// Returns the outcomes that can be given up unless their jobs have copies. `may_run` says whether a record is waiting or running.
    pub(in crate::jobs) fn expendable_outcomes(&self, may_run: &dyn Fn(JobLocation) -> bool) -> Vec<ExpendableOutcome> {
        let all = self.outcomes.iter().map(|(id, entry)| ExpendableOutcome { id, entry });
        all.filter(|outcome| self.has_no_use(*outcome, may_run)).collect()
    }

    /// Returns whether an outcome is unchanged, and still expendable.
    pub(in crate::jobs) fn is_expendable(
        &self,
        outcome: ExpendableOutcome,
        may_run: &dyn Fn(JobLocation) -> bool,
    ) -> bool {
        self.outcomes.get(outcome.id) == Some(outcome.entry) && self.has_no_use(outcome, may_run)
    }

    /// The death of a redriven job only makes it store its next end, which a forgotten job does too.
    fn has_no_use(
        &self,
        ExpendableOutcome { id, entry }: ExpendableOutcome,
        may_run: &dyn Fn(JobLocation) -> bool,
    ) -> bool {
        let is_redriven =
            || entry.kind == OutcomeKind::Dead && self.is_indexed(id) && self.location_of(id).is_some_and(may_run);
        self.check_index_is_complete().is_ok() && self.is_decided(id) && (!self.is_tracked(id) || is_redriven())
    }

    /// Forgets these jobs, so that they do not count as done without their outcomes. It also forgets the older jobs among the
    /// `finished` ones, which keeps the queue's record small.
    pub(in crate::jobs) fn forget_with_older(&mut self, ids: &[JobId], finished: &PositionSet) {
        let now = self.wall_time();
        let (due, others): (Vec<_>, Vec<_>) =
            ids.iter().partition(|id| id.scheduled_id().is_some() && id.timestamp() < now);
        if let Some(latest) = due.iter().map(|id: &JobId| id.timestamp()).max()
            && self.record.scheduled_since <= latest
        {
            self.change_record().scheduled_since = latest + 1;
        }
        let mut ends = SortedMap::new();
        for (source, offset) in others.iter().map(|id| id.position()) {
            let end = ends.entry(source).or_insert(offset);
            *end = offset.max(*end);
        }
        let older = finished
            .iter()
            .filter_map(|(source, range)| Some((source, range.start..range.end.min(*ends.get(&source)?))));
        self.forget_with_origins(&older.collect(), &others);
    }
}
