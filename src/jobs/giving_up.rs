//! The choice of the outcomes and windows that a full store gives up, across all queues.
//!
//! Each round compacts the whole store of job state. So it gives up at least an eighth of that, and nothing if it would gain little.

use std::time::{Duration, Instant};

use super::headers::KeyHash;
use super::registry::JobsContext;
use super::state::ExpendableOutcome;
use super::store::WINDOW_BYTES;
use super::tracker::Tracker;
use crate::collections::{SharedSort, SortedMap};
use crate::error::Result;
use crate::sync::{Arc, LockRank, Ranked, count_rare_path};
use crate::topic::OutcomeScope;
use crate::wait::WakeDeferringMutex;

/// After a search that has found too little, the next one waits this long for each outcome and record that it has looked at.
const PAUSE_PER_ITEM: Duration = Duration::from_micros(50);

/// Serializes the rounds, and keeps a store that stays full from searching for each refused write.
#[derive(Debug, Default)]
pub(super) struct OutcomeReclaimer {
    /// For each scope whose last search has failed, the end of its pause. A deletion of records ends that too, so the store's count
    /// of those follows.
    pauses: Ranked<WakeDeferringMutex<SortedMap<OutcomeScope, (Instant, u64)>>, { LockRank::Reclaiming as u8 }>,
}

impl OutcomeReclaimer {
    /// Implements [`QueueSpace::give_up_outcomes`](crate::topic::QueueSpace::give_up_outcomes).
    pub(super) fn give_up(
        &self,
        context: &JobsContext,
        trackers: &[Arc<Tracker>],
        scope: OutcomeScope,
        wanted_bytes: &dyn Fn() -> u64,
    ) -> Result<bool> {
        let (store, usage) = (&context.store, context.topics.disk_usage());
        let (mut pauses, log) = (self.pauses.lock(), store.partition()?.log()?);
        let (wanted, gain_min) = (wanted_bytes(), log.size() / 16 + 1);
        let is_paused =
            |(end, deletions): &(Instant, u64)| context.clock.instant() < *end && *deletions == usage.deletion_count();
        if wanted == 0 || log.awaits_requested_compaction() {
            return Ok(0 < wanted);
        }
        if store.deleted_bytes() < gain_min && !pauses.get(&scope).is_some_and(is_paused) {
            let deletions = usage.deletion_count();
            trackers.iter().for_each(|tracker| _ = tracker.delete_idle_dead_versions()); // the next sweep tries again
            let wanted = wanted.max(log.size() / 8).saturating_sub(store.deleted_bytes());
            let choice = Choice::of_oldest(trackers, scope, wanted);
            if choice.bytes + store.deleted_bytes() < gain_min {
                pauses.insert(scope, (context.clock.instant() + PAUSE_PER_ITEM * choice.searched_count, deletions));
                return Ok(false);
            }
            let given_up = choice.give_up(trackers);
            store.partition()?.miss_reporter().log_due_warnings();
            given_up?;
        }
        if store.deleted_bytes() == 0 || store.deleted_bytes() < gain_min / 2 {
            return Ok(false);
        }
        store.request_compaction().map(|()| true)
    }
}

/// The outcomes and windows that a round gives up. The lists have one entry for each tracker.
struct Choice {
    outcomes: Vec<Vec<ExpendableOutcome>>,
    windows: Vec<Vec<KeyHash>>,
    bytes: u64,
    searched_count: u32,
}

impl Choice {
    /// Chooses the oldest outcomes that take `wanted_bytes`, and for the rest of those the windows that end first.
    fn of_oldest(trackers: &[Arc<Tracker>], scope: OutcomeScope, wanted_bytes: u64) -> Self {
        let (outcomes, windows) = (vec![Vec::new(); trackers.len()], vec![Vec::new(); trackers.len()]);
        let (mut choice, mut found) = (Choice { outcomes, windows, bytes: 0, searched_count: 0 }, Vec::new());
        for (index, tracker) in trackers.iter().enumerate() {
            // A queue that cannot be searched keeps its outcomes, and must not hold up the others.
            let Ok((outcomes, count)) = tracker.find_expendable_outcomes(scope == OutcomeScope::Deaths) else {
                continue;
            };
            found.extend(outcomes.into_iter().map(|outcome| (index, outcome)));
            choice.searched_count = choice.searched_count.saturating_add(count);
        }
        found.shared_sort_by_key(|(_, outcome)| outcome.offset());
        for (index, outcome) in found {
            if wanted_bytes <= choice.bytes {
                break;
            }
            choice.bytes += outcome.stored_size();
            choice.outcomes[index].push(outcome);
        }
        if scope == OutcomeScope::OutcomesAndKeys && choice.bytes < wanted_bytes {
            let of_tracker = |(index, tracker): (usize, &Arc<Tracker>)| {
                tracker.windows().into_iter().map(move |(time_left, hash)| (time_left, index, hash))
            };
            let mut windows = Vec::from_iter(trackers.iter().enumerate().flat_map(of_tracker));
            windows.shared_sort_by_key(|(time_left, ..)| *time_left);
            windows
                .truncate(usize::try_from((wanted_bytes - choice.bytes).div_ceil(WINDOW_BYTES)).unwrap_or(usize::MAX));
            choice.bytes += WINDOW_BYTES * windows.len() as u64;
            windows.into_iter().for_each(|(_, index, hash)| choice.windows[index].push(hash));
        }
        choice
    }

    /// Continues after the failure of a queue, and returns the first error.
    fn give_up(&self, trackers: &[Arc<Tracker>]) -> Result<()> {
        count_rare_path("a full store gives up outcomes", || self.outcomes.iter().any(|it| !it.is_empty()));
        count_rare_path("a full store gives up windows", || self.windows.iter().any(|it| !it.is_empty()));
        let mut result = Ok(());
        for ((tracker, outcomes), windows) in trackers.iter().zip(&self.outcomes).zip(&self.windows) {
            if !outcomes.is_empty() {
                result = result.and(tracker.give_up_outcomes(outcomes));
            }
            result = result.and(tracker.give_up_windows(windows));
        }
        result
    }
}
