//! What a consumer wants to read.

mod start_time;

use std::mem::discriminant;

use self::start_time::Since;
use super::context::Setup;
use crate::consumer::mode::{Mode, exclusive_modes};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::{Partition, check_topic_name, is_internal};

/// The topics that a consumer wants, or that it chooses its partitions itself.
#[derive(Debug, Default)]
pub(super) struct Subscription {
    mode: Mode,
    /// The topics subscribed to, sorted, whether they are there or not.
    topics: Vec<Arc<str>>,
    /// Since when they are.
    since: Since,
    /// Whether the group knows that, and `since` what the group knows.
    is_shared: bool,
    /// The version of the broker's topics that this was compared with; `None` if it was not.
    seen: Option<u64>,
}

impl Subscription {
    /// Wants other topics, from this version of the broker's on.
    ///
    /// # Errors
    ///
    /// If partitions have come in another way so far.
    pub(super) fn subscribe(&mut self, mode: Mode, topics: Vec<Arc<str>>, version: u64) -> Result<()> {
        if !matches!(self.mode, Mode::None) && discriminant(&self.mode) != discriminant(&mode) {
            return Err(exclusive_modes());
        }
        *self = Subscription { since: Since::new(&mode, &topics, version), mode, topics, is_shared: false, seen: None };
        Ok(())
    }

    /// The application has chosen the partitions.
    pub(super) fn note_assigned(&mut self) {
        self.mode = Mode::Assigned;
    }

    /// Fails if nothing is wanted.
    pub(super) fn check_reads(&self) -> Result<()> {
        match self.mode {
            Mode::None => {
                Err(Error::illegal_state("the consumer is neither subscribed to topics nor assigned partitions"))
            }
            _ => Ok(()),
        }
    }

    /// The topics subscribed to, sorted, whether they are there or not.
    pub(super) fn topics(&self) -> &[Arc<str>] {
        &self.topics
    }

    /// Whether a group shares out the partitions.
    pub(super) fn is_by_group(&self) -> bool {
        matches!(self.mode, Mode::Topics | Mode::Pattern(_) | Mode::GroupPattern(_))
    }

    /// The pattern that the group is to compare topics with.
    pub(super) fn group_pattern(&self) -> Option<&Arc<str>> {
        if let Mode::GroupPattern(pattern) = &self.mode { Some(pattern) } else { None }
    }

    /// Whether the consumer had subscribed before the partition came.
    pub(super) fn is_older_than(&self, partition: &Partition) -> bool {
        self.since.is_before(partition)
    }

    /// Whether the broker's topics are others than it was compared with.
    pub(super) fn is_outdated(&self, version: u64) -> bool {
        self.seen != Some(version)
    }

    /// It is compared with this version of the broker's topics now. Returns whether that is another one.
    pub(super) fn note_version(&mut self, version: u64) -> bool {
        self.seen.replace(version) != Some(version)
    }

    /// Tells the group since when the member has subscribed, once for each subscription.
    pub(super) fn share_since(&mut self, setup: &Setup) {
        if !std::mem::replace(&mut self.is_shared, true) {
            setup.engine().coordinator.share_subscribed(setup.group_name(), self.since.wishes_mut());
        }
    }

    /// Subscribes to what matches now, if it is by a pattern.
    ///
    /// # Errors
    ///
    /// If no topic can have one of the names. `subscribe` does not say so where there are others: the next poll reads them, and
    /// programs that go on after the error count on that.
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
