//! The last positions of partitions that a consumer no longer has, after `assign`, `unsubscribe` or a rebalance. They
//! matter if a partition is assigned again.
//!
//! A committed offset always takes precedence, even if the consumer had read further, so that uncommitted records are
//! redelivered. Without one, `auto.offset.reset` applies, but never moves past the former position: `latest` skips only
//! records from before the first assignment, not those that arrived in between. `earliest` starts at the log start as
//! usual, and `none` fails as usual.
//!
//! Each position is tied to a topic id, and is dropped when the topic is deleted. So there are never more entries than
//! partitions.

use uuid::Uuid;

use super::partition_state::PartitionState;
use super::position::Position;
use crate::collections::HashMap;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

/// The last positions of partitions that are no longer assigned.
#[derive(Debug, Default)]
pub(super) struct UnassignedPartitionPositions {
    /// Each position has the id of the topic that it is valid in.
    positions: HashMap<TopicPartition, (Uuid, Position)>,
}

impl UnassignedPartitionPositions {
    /// Remembers the position of a partition that is being unassigned.
    pub(super) fn remember(&mut self, state: &PartitionState) {
        if let Some((offset, leader_epoch)) = state.position_to_save_on_unassign() {
            let former = (state.partition().topic_id(), Position::Former(offset, leader_epoch));
            self.positions.insert(state.partition().name().clone(), former);
        }
    }

    /// Returns the starting position for a newly assigned partition. If this consumer had the partition before, that is
    /// the position saved when it was unassigned, which is removed from the map. Otherwise it is `Unknown`.
    pub(super) fn take(&mut self, partition: &Partition) -> Position {
        match self.positions.remove(partition.name()) {
            Some((topic_id, position)) if topic_id == partition.topic_id() => position,
            _ => Position::Unknown,
        }
    }

    /// Drops the positions of partitions that were deleted or recreated.
    pub(super) fn remove_deleted(&mut self, find: impl Fn(&TopicPartition) -> Option<Arc<Partition>>) {
        self.positions
            .retain(|name, (topic_id, _)| find(name).is_some_and(|partition| partition.topic_id() == *topic_id));
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{ConsumerConfig, TopicConfig};
    use crate::types::TopicPartition;
    use crate::{Broker, Result};

    #[test]
    fn deleting_topic_discards_saved_positions_of_its_unassigned_partitions() -> Result<()> {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path())?;
        let mut consumer = broker.consumer(ConsumerConfig::new())?;
        for number in 0..5 {
            let topic = format!("t{number}");
            broker.create_topic(&topic, 1, TopicConfig::new())?;
            let partition = TopicPartition::new(topic.as_str(), 0);
            consumer.assign(std::slice::from_ref(&partition))?;
            consumer.seek(&partition, 0)?;
            assert!(consumer.local().positions().former_positions.positions.len() <= 1);
            if 0 < number {
                broker.delete_topic(&format!("t{}", number - 1))?;
            }
        }
        Ok(())
    }
}
