//! Where a consumer was in partitions that it has given up, by `assign`, by `unsubscribe` or to a rebalance, for the case that
//! they come back.
//!
//! What is committed says where a partition is read on, also where the consumer had read further: an application that commits
//! itself gets again what it has not committed. Where nothing is committed, `auto.offset.reset` says it, but never leads past
//! the place where the consumer was: `latest` is about what was there before it came, and not about what has come while it was
//! elsewhere. `earliest` begins at the beginning, as each time, and `none` leaves it to the application.
//!
//! Places belong to a topic's identity, and are forgotten with it, so that there are never more than partitions.

use std::collections::HashMap;

use uuid::Uuid;

use super::partition_state::PartitionState;
use super::position::Position;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, TopicPartition};

/// Where a consumer was in partitions that it does not have now.
#[derive(Debug, Default)]
pub(super) struct Left {
    places: HashMap<TopicPartition, Place>,
}

#[derive(Debug)]
struct Place {
    topic_id: Uuid,
    offset: Offset,
    leader_epoch: Option<i32>,
}

impl Left {
    /// Takes note of a partition that goes.
    pub(super) fn note(&mut self, state: &PartitionState) {
        if let Some((offset, leader_epoch)) = state.place() {
            let place = Place { topic_id: state.partition().topic_id(), offset, leader_epoch };
            self.places.insert(state.partition().name().clone(), place);
        }
    }

    /// The position of a partition that comes.
    pub(super) fn take(&mut self, partition: &Partition) -> Position {
        match self.places.remove(partition.name()) {
            Some(place) if place.topic_id == partition.topic_id() => Position::Left(place.offset, place.leader_epoch),
            _ => Position::Unknown,
        }
    }

    /// Forgets partitions that are not there any more.
    pub(super) fn forget_gone(&mut self, find: impl Fn(&TopicPartition) -> Option<Arc<Partition>>) {
        let is_there = |name: &TopicPartition, place: &mut Place| {
            find(name).is_some_and(|partition| partition.topic_id() == place.topic_id)
        };
        self.places.retain(is_there);
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{ConsumerConfig, TopicConfig};
    use crate::types::TopicPartition;
    use crate::{Broker, Result};

    #[test]
    fn places_are_forgotten_with_their_topic() -> Result<()> {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path())?;
        let mut consumer = broker.consumer(ConsumerConfig::new())?;
        for number in 0..5 {
            let topic = format!("t{number}");
            broker.create_topic(&topic, 1, TopicConfig::new())?;
            let partition = TopicPartition::new(topic.as_str(), 0);
            consumer.assign(std::slice::from_ref(&partition))?;
            consumer.seek(&partition, 0)?;
            assert!(consumer.local().positions().left.places.len() <= 1);
            if 0 < number {
                broker.delete_topic(&format!("t{}", number - 1))?;
            }
        }
        Ok(())
    }
}
