//! A consumer's subscription.

mod start_time;

use std::mem::discriminant;

use self::start_time::Since;
use super::context::Setup;
use crate::consumer::mode::{Mode, exclusive_modes};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::{Partition, check_topic_name, is_internal};

/// The topics that a consumer subscribes to, or the fact that it uses manual assignment.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    mode: Mode,
    /// The subscribed topics, sorted, including those that do not exist.
    topics: Vec<Arc<str>>,
    /// When each topic or pattern was first subscribed to.
    since: Since,
    /// Whether `start_times` has been merged with the group's.
    is_shared: bool,
    /// The version of the broker's topic list at the last refresh, or `None` if there was none.
    seen: Option<u64>,
}

impl Subscription {
    /// Replaces the subscription. `version` is the current version of the broker's topic list.
    ///
    /// # Errors
    ///
    /// `IllegalState` if the consumer currently uses another subscription mode.
    pub(super) fn subscribe(&mut self, mode: Mode, topics: Vec<Arc<str>>, version: u64) -> Result<()> {
        if !matches!(self.mode, Mode::None) && discriminant(&self.mode) != discriminant(&mode) {
            return Err(exclusive_modes());
        }
        *self = Subscription { since: Since::new(&mode, &topics, version), mode, topics, is_shared: false, seen: None };
        Ok(())
    }

    /// Switches to manual assignment.
    pub(super) fn note_assigned(&mut self) {
        self.mode = Mode::Assigned;
    }

    /// Fails if the consumer has neither a subscription nor a manual assignment.
    pub(super) fn check_reads(&self) -> Result<()> {
        match self.mode {
            Mode::None => {
                Err(Error::illegal_state("the consumer is neither subscribed to topics nor assigned partitions"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the subscribed topics, sorted, including those that do not exist.
    pub(super) fn topics(&self) -> &[Arc<str>] {
        &self.topics
    }

    /// Returns whether a group assigns the partitions.
    pub(super) fn is_by_group(&self) -> bool {
        matches!(self.mode, Mode::Topics | Mode::Pattern(_) | Mode::GroupPattern(_))
    }

    /// Returns the pattern that the coordinator matches topics against, if there is one.
    pub(super) fn group_pattern(&self) -> Option<&Arc<str>> {
        if let Mode::GroupPattern(pattern) = &self.mode { Some(pattern) } else { None }
    }

    /// Returns whether the subscription was made before `partition` was created.
    pub(super) fn is_older_than(&self, partition: &Partition) -> bool {
        self.since.is_before(partition)
    }

    /// Returns whether the broker's topic list has changed since the last refresh.
    pub(super) fn is_outdated(&self, version: u64) -> bool {
        self.seen != Some(version)
    }

    /// Records a refresh at this version of the broker's topic list. Returns whether the version has changed.
    pub(super) fn note_version(&mut self, version: u64) -> bool {
        self.seen.replace(version) != Some(version)
    }

    /// Merges this member's subscription start times with the group's, once per subscription.
    pub(super) fn share_since(&mut self, setup: &Setup) {
        if !std::mem::replace(&mut self.is_shared, true) {
            setup.engine().coordinator.share_subscribed(setup.group_name(), self.since.wishes_mut());
        }
    }

    /// Updates a pattern subscription with the topics that match now, and validates the topic names.
    ///
    /// # Errors
    ///
    /// `InvalidTopic` if a name is invalid. `subscribe` accepts invalid names if there are valid ones too, and existing
    /// programs rely on the next poll reading those after this error.
    pub(super) fn find_topics(&mut self, setup: &Setup) -> Result<()> {
        if let Mode::Pattern(pattern) = &self.mode {
            let exclude_internal = setup.config().get_exclude_internal_topics();
            let names = setup.engine().topics.all().into_iter().map(|topic| Arc::clone(topic.name())); // sorted
            self.topics =
                names.filter(|name| !(exclude_internal && is_internal(name)) && pattern.matches(name)).collect();
        }
        self.topics.iter().try_for_each(|name| check_topic_name(name))
    }
}
