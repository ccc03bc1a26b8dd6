//! How partitions come to a consumer, and what it says to calls that do not fit that.

use crate::client::TopicPattern;
use crate::error::Error;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// How partitions come to a consumer. Going from one way to another takes an `unsubscribe` in between.
#[derive(Debug, Default)]
pub(super) enum Mode {
    #[default]
    None,
    /// The group shares out partitions of these topics.
    Topics,
    /// The same, of all topics that match.
    Pattern(TopicPattern),
    /// The same, where the group finds out which do.
    GroupPattern(Arc<str>),
    /// The application chose the partitions.
    Assigned,
}

pub(super) fn exclusive_modes() -> Error {
    Error::illegal_state("topics, a pattern and assigned partitions exclude each other: unsubscribe first")
}

pub(super) fn not_assigned(partition: &TopicPartition) -> Error {
    Error::illegal_state(format!("partition {partition} is not assigned to this consumer"))
}
