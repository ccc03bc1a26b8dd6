//! A tentative change to a KIP-848 group, computed before any record is written.

use std::borrow::Cow;

use super::config::ConsumerProtocolConfig;
use super::group_records::PersistedGroupState;
use super::topics_image::TopicsImage;
use crate::group::event::EventTime;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord};

/// A copy-on-write view of a group, together with the records that produce it.
///
/// Each step sees the records of the earlier steps, through the same [`apply`](PersistedGroupState::apply) that handles them
/// once they are in the log. The first record clones the group's state, so the real group stays unchanged.
#[derive(Debug)]
pub(super) struct PendingGroupUpdate<'g> {
    pub(super) context: GroupUpdateContext<'g>,
    checked_topic_metadata_version: Option<u64>,
    name: &'g str,
    group: Cow<'g, PersistedGroupState>,
    records: Vec<CoordinatorRecord>,
}

/// The inputs for computing a tentative change to a group, other than the group's own state.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupUpdateContext<'g> {
    pub(super) config: &'g ConsumerProtocolConfig,
    pub(super) topics: &'g dyn TopicsImage,
    pub(super) now: EventTime,
}

impl<'g> PendingGroupUpdate<'g> {
    /// Starts a draft from the current state of `group`.
    pub(super) fn new(
        name: &'g str,
        group: &'g PersistedGroupState,
        checked_topic_metadata_version: Option<u64>,
        context: GroupUpdateContext<'g>,
    ) -> Self {
        PendingGroupUpdate {
            context,
            checked_topic_metadata_version,
            name,
            group: Cow::Borrowed(group),
            records: Vec::new(),
        }
    }

    /// Returns the group's state with the draft's records applied.
    pub(super) fn group(&self) -> &PersistedGroupState {
        &self.group
    }

    pub(super) fn add_record(&mut self, record: ConsumerGroupRecord) {
        self.group.to_mut().apply(record.clone());
        self.records.push(CoordinatorRecord::ConsumerGroup { group: self.name.to_owned(), record });
    }

    /// Returns whether the group has already been checked for changes to its subscribed topics since the broker's topic
    /// list last changed.
    pub(super) fn is_checked_against_current_topics(&self) -> bool {
        self.checked_topic_metadata_version == Some(self.context.topics.version())
    }

    /// Records that the group is up to date with the broker's current topic list, but only if this draft has produced
    /// no records. If it has, the topics must be checked again later, because writing those records may fail.
    pub(super) fn mark_checked_against_current_topics(&mut self) {
        if self.records.is_empty() {
            self.checked_topic_metadata_version = Some(self.context.topics.version());
        }
    }

    /// Returns the records in the order in which they must be applied, and the change counter of the broker's topic
    /// list that the group is known to be up to date with.
    pub(super) fn into_records_and_metadata_version(self) -> (Vec<CoordinatorRecord>, Option<u64>) {
        (self.records, self.checked_topic_metadata_version)
    }
}
