//! When what groups have committed is forgotten: with its topic, with its group, or after a time without use.

use std::collections::BTreeMap;
use std::time::Duration;

use super::administration::unknown;
use super::{Coordinator, CoordinatorState};
use crate::error::Result;
use crate::group::record::{CommittedOffset, CoordinatorRecord};
use crate::types::Timestamp;

impl Coordinator {
    /// Forgets all offsets committed for partitions of a topic that is not there any more. Durable when it returns.
    ///
    /// Groups whose records could not be replayed keep theirs: nobody knows which. Where a commit failed that may be in
    /// the log, and nothing can be written behind it, this fails: the next open reads what is there.
    ///
    /// Rule: `GroupCoordinator.onPartitionsDeleted`.
    pub(crate) fn forget_topic(&self, topic: &str) -> Result<()> {
        let mut recorded = Vec::new();
        {
            let mut state = self.state();
            for (group, records) in state.machine.tombstones(topic, &state.unsettled) {
                if let Ok(Some(partition)) = self.log.existing_partition(&group) {
                    recorded.push(self.append(&mut state, &partition, records, true)?);
                }
            }
        }
        recorded.into_iter().try_for_each(|recorded| recorded.wait())
    }

    /// Forgets a group: its offsets, and what is recorded of its members. Durable when it returns; an error can leave a part
    /// of the offsets.
    pub(crate) fn delete(&self, group: &str) -> Result<()> {
        let Some(partition) = self.log.existing_partition(group)? else { return Err(unknown(group)) };
        let recorded = {
            let mut state = self.state();
            let records = state.machine.delete(group, &state.unsettled)?;
            self.append(&mut state, &partition, records, true)?
        };
        recorded.wait()
    }

    /// Says in the log which groups had yet to read what was deleted since the last call, and counts it in their descriptions. How
    /// far a group has read its consumers tell, else what it has committed; what it has committed since the deletion it had read
    /// before.
    pub(crate) fn note_deletions(&self) {
        let mut by_group: BTreeMap<String, (u64, usize)> = BTreeMap::new();
        for (partition, deleted) in self.topics.usage().take_deleted() {
            let by_mark =
                self.topics.partition(&partition).map(|partition| partition.take_unread()).unwrap_or_default();
            for (group, unread) in self.state().machine.note_deleted(&partition, &deleted, &by_mark) {
                let (records, partitions) = by_group.entry(group).or_default();
                *records += unread;
                *partitions += 1;
            }
        }
        for (group, (records, partitions)) in by_group {
            tracing::warn!(group, records, partitions, "records were deleted before the group had read them");
        }
    }

    /// Forgets what groups have committed and not used for `retention`. What fails does not keep the other groups from it,
    /// and is tried again by the next call; the first error is returned.
    ///
    /// After an unexpected forward jump of the wall clock, the age of a commit is unknown. Commits from before the jump are then
    /// rewritten with the new time, which restarts their retention. Recurring pauses of the machine only delay expiry.
    pub(crate) fn expire(&self, retention: Duration) -> Result<()> {
        let (expiry_time, jumped_at) = (self.topics.expiry_time(), self.topics.clock_jumped_at());
        let names = self.state().machine.names();
        self.write_for_each(&names, |state, name, now| match jumped_at {
            None => state.over(name, now.min(expiry_time), retention),
            Some(jumped_at) => state.committed_anew(name, jumped_at, now),
        })
    }
}

impl CoordinatorState {
    /// The records that commit anew, at `now`, what could get old and was committed before `jumped_at`.
    fn committed_anew(&self, group: &str, jumped_at: Timestamp, now: Timestamp) -> Vec<CoordinatorRecord> {
        let since = Duration::from_millis(u64::try_from(now - jumped_at).unwrap_or(0) + 1);
        let mut records = self.over(group, now, since);
        records.retain_mut(|record| {
            let Some((_, partition)) = record.committed_partition() else { return false }; // who was in it stays known
            let CoordinatorRecord::OffsetCommit { committed, .. } = record else { return false };
            let known = self.machine.group(group).and_then(|group| group.offsets.get(&partition)).cloned();
            *committed = known.map(|known| CommittedOffset { commit_timestamp: now, expire_timestamp: None, ..known });
            committed.is_some()
        });
        records
    }

    /// The records that forget what is over of a group at `now`.
    fn over(&self, group: &str, now: Timestamp, retention: Duration) -> Vec<CoordinatorRecord> {
        let records = self.machine.over(group, now, retention);
        if records.is_empty() {
            return records;
        }
        // What was committed a moment ago is in use, though it does not count yet, and so is its group.
        let fresh: Vec<_> = self.unsettled.keys().filter(|(name, _)| *name == group).collect();
        let is_fresh =
            |record: &CoordinatorRecord| record.committed_partition().is_some_and(|key| fresh.contains(&key));
        let (fresh, mut records): (Vec<_>, Vec<_>) = records.into_iter().partition(is_fresh);
        if !fresh.is_empty() {
            records.retain(|record| matches!(record, CoordinatorRecord::OffsetCommit { .. }));
        }
        records
    }
}
