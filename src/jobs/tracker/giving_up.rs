//! Finding and deleting the outcomes and windows of one queue that a full store gives up.

use std::ops::Range;

use super::Tracker;
use super::maintenance::UndueJobs;
use crate::collections::SortedMap;
use crate::error::Result;
use crate::jobs::headers::KeyHash;
use crate::jobs::state::{Copies, ExpendableOutcome};
use crate::jobs::store::CHANGES_PER_BATCH;
use crate::jobs::store::record::{OutcomeKind, StoredKey};
use crate::jobs::view::QueueView;
use crate::share::{JobLocation, RecordProgress};
use crate::topic::Miss;
use crate::types::{MissCause, Offset};

impl Tracker {
    /// Returns the outcomes that no record and no letter needs, and how many outcomes and records it has looked at.
    pub(in crate::jobs) fn find_expendable_outcomes(&self, only_deaths: bool) -> Result<(Vec<ExpendableOutcome>, u32)> {
        let mut locked = self.lock();
        let mut outcomes = locked.expendable_outcomes(&|at| self.may_run(at));
        let (count, may_miss_records) = (outcomes.len() as u32, locked.backlog().may_have_unwithdrawn_records());
        drop(locked);
        outcomes.retain(|outcome| match outcome.kind() {
            OutcomeKind::Dead => true,
            kind => !(only_deaths || kind.is_cancellation() && may_miss_records),
        });
        if outcomes.is_empty() {
            return Ok((outcomes, count));
        }
        let mut copies: SortedMap<_, _> = outcomes.iter().map(|outcome| (outcome.id(), Copies::default())).collect();
        let has_only_results = outcomes.iter().all(|outcome| outcome.kind() == OutcomeKind::Done);
        let partitions = if has_only_results { Vec::new() } else { self.partitions()? };
        let read = self.find_copies(&partitions, UndueJobs::AreSearched, &mut copies)?;
        outcomes.retain(|outcome| copies.get(&outcome.id()).is_some_and(|copies| !outcome.is_needed_by(*copies)));
        Ok((outcomes, count.saturating_add(read)))
    }

    /// Deletes those of the [found](Tracker::find_expendable_outcomes) `outcomes` that are unchanged, and reports them.
    pub(in crate::jobs) fn give_up_outcomes(&self, outcomes: &[ExpendableOutcome]) -> Result<()> {
        let (store, ids) = (&self.context.store, Vec::from_iter(outcomes.iter().map(|outcome| outcome.id())));
        let finished = self.finished_positions(&self.partitions()?)?;
        self.context.shares.sync_delivery_state(self.name())?; // or a crash could run these jobs again
        self.lock().forget_with_older(&ids, &finished); // the first commit stores that before any tombstone
        for outcomes in outcomes.chunks(CHANGES_PER_BATCH.get()) {
            let mut locked = self.lock();
            let unchanged =
                Vec::from_iter(outcomes.iter().filter(|it| locked.is_expendable(**it, &|at| self.may_run(at))));
            let (Some(oldest), Some(newest)) = (unchanged.first(), unchanged.last()) else { continue };
            locked.commit(unchanged.iter().map(|outcome| (StoredKey::Outcome(outcome.id()), None)))?;
            drop(locked);
            store.count_deleted(unchanged.iter().map(|outcome| outcome.stored_size()).sum());
            self.count_given_up(MissCause::OutcomeWithoutSpace, oldest.offset()..newest.offset() + 1, unchanged.len())?;
        }
        Ok(())
    }

    /// Returns the key of each window, with the milliseconds until it ends.
    pub(in crate::jobs) fn windows(&self) -> Vec<(i64, KeyHash)> {
        self.lock().windows().collect()
    }

    /// Ends the windows of these keys, and reports them.
    pub(in crate::jobs) fn give_up_windows(&self, keys: &[KeyHash]) -> Result<()> {
        let log = self.context.store.partition()?;
        for keys in keys.chunks(CHANGES_PER_BATCH.get()) {
            self.lock().commit(keys.iter().map(|hash| (StoredKey::Window(*hash), None)))?;
            self.context.store.count_deleted_windows(keys.len());
            self.count_given_up(MissCause::UniqueKeyWithoutSpace, log.log_start()?..log.log_end()?, keys.len())?;
        }
        Ok(())
    }

    fn count_given_up(&self, cause: MissCause, offsets: Range<Offset>, count: usize) -> Result<()> {
        let log = self.context.store.partition()?;
        let miss = Miss::new(log.name(), Some(self.name()), offsets, cause);
        log.miss_reporter().count(Miss { topic: self.name(), count: count as u64, ..miss });
        Ok(())
    }

    fn may_run(&self, location: JobLocation) -> bool {
        self.progress_at(location)
            .is_ok_and(|it| !matches!(it, RecordProgress::Archiving { .. } | RecordProgress::Finished))
    }
}
