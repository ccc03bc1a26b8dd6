//! A tentative change to a KIP-848 group, computed before any record is written.

use std::borrow::Cow;

use super::config::ModernConfig;
use super::group_records::GroupRecords;
use super::topics_image::TopicsImage;
use crate::group::event::EventTime;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord};

/// A copy-on-write view of a group, together with the records that produce it.
///
/// Each step sees the records of the earlier steps, through the same [`apply`](GroupRecords::apply) that handles them
/// once they are in the log. The first record clones the group's state, so the real group stays unchanged.
#[derive(Debug)]
pub(super) struct GroupDraft<'g> {
    pub(super) context: DraftContext<'g>,
    topics_version: Option<u64>,
    name: &'g str,
    group: Cow<'g, GroupRecords>,
    records: Vec<CoordinatorRecord>,
}

/// The inputs for computing a tentative change to a group, other than the group's own state.
#[derive(Clone, Copy, Debug)]
pub(super) struct DraftContext<'g> {
    pub(super) config: &'g ModernConfig,
    pub(super) topics: &'g dyn TopicsImage,
    pub(super) now: EventTime,
}

impl<'g> GroupDraft<'g> {
    /// Starts a draft from the current state of `group`.
    pub(super) fn new(
        name: &'g str,
        group: &'g GroupRecords,
        topics_version: Option<u64>,
        context: DraftContext<'g>,
    ) -> Self {
        GroupDraft { context, topics_version, name, group: Cow::Borrowed(group), records: Vec::new() }
    }

    /// Returns the group's state with the draft's records applied.
    pub(super) fn group(&self) -> &GroupRecords {
        &self.group
    }

    pub(super) fn add_record(&mut self, record: ConsumerGroupRecord) {
        self.group.to_mut().apply(record.clone());
        self.records.push(CoordinatorRecord::ConsumerGroup { group: self.name.to_owned(), record });
    }

    /// Returns whether the group has already been checked for changes to its subscribed topics since the broker's topic
    /// list last changed.
    pub(super) fn is_topics_version_current(&self) -> bool {
        self.topics_version == Some(self.context.topics.version())
    }

    /// Records that the group is up to date with the broker's current topic list, but only if this draft has produced
    /// no records. If it has, the topics must be checked again later, because writing those records may fail.
    pub(super) fn mark_topics_checked(&mut self) {
        if self.records.is_empty() {
            self.topics_version = Some(self.context.topics.version());
        }
    }

    /// Returns the records in the order in which they must be applied, and the change counter of the broker's topic
    /// list that the group is known to be up to date with.
    pub(super) fn finish(self) -> (Vec<CoordinatorRecord>, Option<u64>) {
        (self.records, self.topics_version)
    }
}
