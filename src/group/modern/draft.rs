//! A tentative change to a KIP-848 group, computed before any record is written.

use std::borrow::Cow;

use super::config::ConsumerProtocolConfig;
use super::group::ConsumerProtocolGroup;
use super::group_records::PersistedGroupState;
use super::topics_image::TopicsImage;
use crate::group::event::EventTime;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord};

/// A tentative change to a KIP-848 group: the records to write, and a copy of the group's state with those records
/// applied.
///
/// Each added record is applied to the copy by the same code that later applies it to the real group. Later steps of
/// the computation therefore see the effect of earlier ones. The copy is made when the first record is added.
#[derive(Debug)]
pub(super) struct PendingGroupUpdate<'g> {
    pub(super) config: &'g ConsumerProtocolConfig,
    pub(super) topics: &'g dyn TopicsImage,
    pub(super) now: EventTime,
    /// The topic metadata version at which the group's subscribed topics were last checked for changes.
    pub(super) checked_topic_metadata_version: Option<u64>,
    name: &'g str,
    group: Cow<'g, PersistedGroupState>,
    /// The records of this update, in the order in which they must be applied.
    pub(super) records: Vec<CoordinatorRecord>,
}

impl<'g> PendingGroupUpdate<'g> {
    /// Starts a tentative update from the current state of `group`, without any records yet.
    pub(super) fn new(group: &'g ConsumerProtocolGroup, topics: &'g dyn TopicsImage, now: EventTime) -> Self {
        PendingGroupUpdate {
            config: &group.config,
            topics,
            now,
            checked_topic_metadata_version: group.checked_topic_metadata_version,
            name: &group.name,
            group: Cow::Borrowed(&group.persisted_state),
            records: Vec::new(),
        }
    }

    /// Returns the group's state as it will be once the records of this update are applied.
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
        self.checked_topic_metadata_version == Some(self.topics.version())
    }

    /// Remembers that the group's subscribed topics were checked for changes at the current topic metadata version.
    /// Does nothing if this update has produced records: writing them may fail, and the topics must then be checked
    /// again.
    pub(super) fn mark_checked_against_current_topics(&mut self) {
        if self.records.is_empty() {
            self.checked_topic_metadata_version = Some(self.topics.version());
        }
    }
}
