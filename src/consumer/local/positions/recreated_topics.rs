//! Partitions whose topic is deleted and made anew while a consumer has them.
//!
//! What a consumer knows of a partition ends with the topic, whatever the next one is called. By its next poll it goes on with the
//! new one as with any that comes: from where the group or the policy says, and not paused.
//!
//! Until then it stands in the old one. Whatever it is asked to do there the poll would forget, so that it is refused with
//! `InconsistentTopicId`, which says to poll: to seek, to pause and to resume, and to tell the position. A commit covers
//! the other partitions, and reports this one unless it is automatic.
//!
//! Where there is no new one, nobody can take an offset for its own: the commits of a group's members leave it out.

use super::{PartitionState, Position, Positions};
use crate::error::{Error, ErrorKind, Result};
use crate::topic::{Partition, Topics};
use crate::types::TopicPartition;

impl Positions {
    /// Goes on with the new partition where there is one, and forgets where it was in old ones.
    pub(crate) fn renew(&mut self, topics: &Topics) {
        let find = |name: &TopicPartition| topics.partition(name).ok();
        for state in self.partitions.iter_mut().filter(|state| state.is_gone()) {
            if let Some(partition) = find(state.partition().name()) {
                tracing::info!(partition = %partition.name(), "the topic was made anew: the new one is read");
                *state = PartitionState::new(partition, self.group.as_ref(), self.level, Position::Unknown, false);
            }
        }
        self.left.forget_gone(find);
    }

    /// Refuses what is about an assigned partition that was made anew.
    pub(crate) fn check_same_topic(&self, topics: &Topics, name: &TopicPartition) -> Result<()> {
        if is_made_anew(topics, self.get(name)?.partition()) {
            let topic = name.topic().to_owned();
            return Err(Error::new(ErrorKind::InconsistentTopicId { topic }).in_partition(name));
        }
        Ok(())
    }
}

/// Whether there is a new partition of the name, and this is the old one.
pub(crate) fn is_made_anew(topics: &Topics, partition: &Partition) -> bool {
    partition.check_exists().is_err() && topics.partition(partition.name()).is_ok()
}
