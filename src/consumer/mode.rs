//! The subscription modes of a consumer, and the errors for calls that conflict with the current one.

use std::mem::discriminant;

use crate::client_types::TopicPattern;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// How a consumer gets its partitions. Changing the mode requires an `unsubscribe`.
#[derive(Debug, Default)]
pub(super) enum SubscriptionMode {
    #[default]
    None,
    /// The group assigns partitions of a fixed list of topics.
    Topics,
    /// The group assigns partitions of the topics that match a pattern. The consumer does the matching.
    Pattern(TopicPattern),
    /// Like `Pattern`, but the group coordinator does the matching.
    GroupPattern(Arc<str>),
    /// The application assigned the partitions manually.
    Assigned,
}

impl SubscriptionMode {
    /// Returns whether a group assigns the partitions.
    pub(super) fn is_group_managed(&self) -> bool {
        !matches!(self, SubscriptionMode::None | SubscriptionMode::Assigned)
    }

    pub(super) fn check_subscribed_or_assigned(&self) -> Result<()> {
        let SubscriptionMode::None = self else { return Ok(()) };
        Err(Error::illegal_state("the consumer is neither subscribed to topics nor assigned partitions"))
    }

    /// Fails if the consumer must unsubscribe before it can change to `new`.
    pub(super) fn check_can_change_to(&self, new: &SubscriptionMode) -> Result<()> {
        if matches!(self, SubscriptionMode::None) || discriminant(self) == discriminant(new) {
            return Ok(());
        }
        Err(Error::illegal_state(
            "subscribing to topics, subscribing to a pattern and assigning partitions are mutually exclusive: \
             unsubscribe first",
        ))
    }
}

pub(super) fn not_assigned_error(partition: &TopicPartition) -> Error {
    Error::illegal_state(format!("partition {partition} is not assigned to this consumer"))
}

pub(super) fn no_offset_error(partitions: Vec<TopicPartition>) -> Error {
    Error::new(ErrorKind::NoOffsetForPartition { partitions })
}
