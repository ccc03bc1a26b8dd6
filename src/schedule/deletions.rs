//! Invalidation of scheduled entries whose topic was deleted, so that a new topic with the same name does not receive
//! them. A large purge drops the entries of a queue in the same way.
//!
//! A scheduled record stores the name of its target topic, but not the topic id. So when a topic is deleted, the
//! current end offsets of the non-empty `__schedule` partitions are saved. A scheduled record for that topic below
//! these offsets is ignored: it is neither sent nor copied to another partition.
//!
//! The end offsets are stored as the metadata of an offset commit in the schedule's group, for the pseudo-partition
//! `__schedule.deleted.<topic>-0`. That commit is deleted once no records remain below the saved offsets.
//!
//! A partition that has failed or is not loaded accepts no entries, so its end is saved as the highest possible offset. The first open that loads
//! it lowers that to its real end.

use super::progress::ProgressCommit;
use crate::collections::{HashMap, SortedMap};
use crate::group::GroupOffset;
use crate::types::{Offset, TopicPartition};

const DELETED_TOPIC_KEY_PREFIX: &str = "__schedule.deleted.";

/// The end offset of each partition of the schedule topic, by partition number.
pub(super) type EndOffsetByWheelSlot = SortedMap<i32, Offset>;

/// For each deleted topic, the end offsets of the schedule topic's partitions at the time of its most recent deletion.
/// Scheduled records for that topic below these offsets are dropped.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicDeletions(HashMap<String, EndOffsetByWheelSlot>);

impl TopicDeletions {
    /// Loads the recorded topic deletions from the committed offsets of the scheduler's internal group, whose metadata
    /// stores them.
    pub(super) fn load(offsets: &[GroupOffset]) -> Self {
        let parse_end = |text: &str| {
            let (slot, end) = text.split_once('=')?;
            Some((slot.parse().ok()?, end.parse().ok()?))
        };
        let parse = |offset: &GroupOffset| {
            let topic = offset.partition.topic().strip_prefix(DELETED_TOPIC_KEY_PREFIX)?;
            let ends = offset.committed.as_ref()?.metadata().split(' ').filter_map(parse_end);
            Some((topic.to_owned(), ends.collect()))
        };
        TopicDeletions(offsets.iter().filter_map(parse).collect())
    }

    /// Returns whether the scheduled record at `offset` of the schedule partition `slot` is for an instance of `topic`
    /// that has since been deleted.
    pub(super) fn is_entry_for_deleted_topic(&self, topic: &str, slot: i32, offset: Offset) -> bool {
        self.0.get(topic).and_then(|ends| ends.get(&slot)).is_some_and(|end| offset < *end)
    }

    /// Records that `topic` was deleted when the schedule topic's partitions had the end offsets `ends`. Returns the
    /// offset commit that persists this.
    pub(super) fn record_deletion(&mut self, topic: &str, ends: EndOffsetByWheelSlot) -> ProgressCommit {
        let commit = commit_for(topic, &ends);
        self.0.insert(topic.to_owned(), ends);
        commit
    }

    /// Returns the offset commit for the last deletion of `topic`, with its end offsets.
    pub(super) fn commit_of(&self, topic: &str) -> Option<(ProgressCommit, EndOffsetByWheelSlot)> {
        self.0.get(topic).map(|ends| (commit_for(topic, ends), ends.clone()))
    }

    /// Returns the slots that may have dropped entries.
    pub(super) fn slots(&self) -> impl Iterator<Item = i32> {
        self.0.values().flat_map(|ends| ends.keys().copied())
    }

    /// Lowers the end offsets that were saved for deleted topics, where they lie beyond the current end of their
    /// schedule partition. This is needed after a truncation: new scheduled records reuse those offsets, and would be
    /// dropped by mistake. Returns the offset commits that persist the change.
    pub(super) fn clamp_end_offsets_to_log_end(
        &mut self,
        log_end: impl Fn(i32) -> Option<Offset>,
    ) -> Vec<ProgressCommit> {
        let mut commits = Vec::new();
        for (topic, ends) in self.0.clone() {
            let clamp = |(&slot, &end): (&i32, &Offset)| (slot, log_end(slot).map_or(end, |log_end| log_end.min(end)));
            let clamped: EndOffsetByWheelSlot = ends.iter().map(clamp).collect();
            if clamped != ends {
                commits.push(self.record_deletion(&topic, clamped));
            }
        }
        commits
    }

    /// Forgets each deleted topic for which the schedule topic no longer holds any records. Returns the
    /// pseudo-partitions under which those deletions were committed, so that the caller can delete the commits.
    pub(super) fn remove_obsolete_deletions(
        &mut self,
        log_start: impl Fn(i32) -> Option<Offset>,
    ) -> Vec<TopicPartition> {
        let is_past = |(slot, end): (&i32, &Offset)| log_start(*slot).is_some_and(|start| *end <= start);
        self.0
            .extract_if(|_, ends| ends.iter().all(is_past))
            .map(|(topic, _)| offset_commit_key_for_deletion(&topic))
            .collect()
    }
}

fn commit_for(topic: &str, ends: &EndOffsetByWheelSlot) -> ProgressCommit {
    let text: Vec<_> = ends.iter().map(|(slot, end)| format!("{slot}={end}")).collect();
    (offset_commit_key_for_deletion(topic), 0, text.join(" "))
}

fn offset_commit_key_for_deletion(topic: &str) -> TopicPartition {
    TopicPartition::new(format!("{DELETED_TOPIC_KEY_PREFIX}{topic}"), 0)
}
