//! The settings of `consumer` groups.

use std::time::Duration;

use crate::client_types::PartitionAssignor;
use crate::sync::Arc;

/// The broker settings that apply to all groups with the consumer protocol.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerProtocolConfig {
    /// `group.consumer.session.timeout.ms`: the time without a heartbeat after which a member is removed.
    pub(crate) session_timeout: Duration,
    /// `group.consumer.heartbeat.interval.ms`: the interval that heartbeat responses prescribe.
    pub(crate) heartbeat_interval: Duration,
    /// `group.consumer.max.size`: the maximum number of members.
    pub(crate) max_group_size: usize,
    /// `group.consumer.assignment.interval.ms`: the minimum time between two computations of the target assignment.
    pub(crate) min_assignment_interval: Duration,
    /// `group.consumer.assignors`: the first one is used if no member requests another.
    pub(crate) assignors: Vec<Arc<dyn PartitionAssignor>>,
}

impl ConsumerProtocolConfig {
    /// Creates a configuration with Kafka's defaults. `assignors` must not be empty.
    #[cfg(test)]
    pub(crate) fn new(assignors: Vec<Arc<dyn PartitionAssignor>>) -> Self {
        ConsumerProtocolConfig {
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(5),
            max_group_size: i32::MAX as usize,
            min_assignment_interval: Duration::from_secs(1),
            assignors,
        }
    }
}
