//! The progress of the groups that a topic waits for.

use super::GroupCoordinator;
use crate::client_types::TopicPattern;
use crate::error::Result;
use crate::topic::{GroupProgress, PSEUDO_TOPIC_FOR_STORED_PATTERN, Partition};
use crate::types::{Offset, TopicPartition};

impl GroupCoordinator {
    /// Returns the first offset of `partition` that `group` still needs. That is 0 if it has no commit there, or is unavailable.
    pub(crate) fn first_held_offset(&self, group: &str, partition: &Partition) -> Offset {
        if self.check_group_loaded(group).is_err() {
            return 0;
        }
        let state = self.state();
        let committed = state.machine.group(group).and_then(|group| group.offset_in(partition));
        // An offset beyond the end is a mistake, and must not give up the records that arrive until the log reaches it.
        let end = partition.log_end().unwrap_or(0);
        committed.filter(|it| !it.is_start_position() && it.offset <= end).map_or(0, |committed| committed.offset)
    }

    /// Returns the mirrors to a cluster that have an offset in `partition`, or whose pattern matches its topic.
    fn mirrors_of(&self, partition: &TopicPartition) -> Vec<String> {
        let (state, pattern_key) = (self.state(), TopicPartition::new(PSEUDO_TOPIC_FOR_STORED_PATTERN, 0));
        let mut mirrors = Vec::from_iter(state.machine.groups_with_offset_in(partition).map(str::to_owned));
        mirrors.retain(|group| is_mirror_to_cluster(group));
        let others =
            state.machine.groups_with_offset_in(&pattern_key).filter(|group| !mirrors.iter().any(|it| it == group));
        let pattern_of = |group: &str| Some((group.to_owned(), state.machine.committed(group, &pattern_key)?));
        let patterns = Vec::from_iter(others.filter(|group| is_mirror_to_cluster(group)).filter_map(pattern_of));
        drop(state);
        let matches = |pattern: &str| TopicPattern::new(pattern).is_ok_and(|it| it.matches(partition.topic()));
        mirrors.extend(patterns.into_iter().filter(|(_, stored)| matches(stored.metadata())).map(|(group, _)| group));
        mirrors
    }
}

impl GroupProgress for GroupCoordinator {
    fn holders_of(&self, partition: &Partition) -> Result<Vec<(String, Offset)>> {
        let mut groups = partition.log()?.config().get_retention_groups().to_vec();
        if !groups.is_empty() {
            self.check_all_groups_loaded()?; // an unavailable group may be a mirror
            groups.extend(self.mirrors_of(partition.name()));
        }
        Ok(groups.into_iter().map(|group| (group.clone(), self.first_held_offset(&group, partition))).collect())
    }

    fn sync_commits(&self, group: &str) -> Result<()> {
        self.log.existing_partition(group)?.map_or(Ok(()), |offsets| offsets.sync_to(Offset::MAX))
    }
}

/// Returns whether `group` holds the progress of a mirror to a cluster. A mirror from a cluster has no address in its group's name, and
/// commits the offsets of the cluster.
pub(super) fn is_mirror_to_cluster(group: &str) -> bool {
    group.starts_with(crate::topic::MIRROR_PREFIX) && group.contains('@')
}

#[cfg(feature = "kafka")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::TopicConfig;

    #[test]
    fn mirror_holds_a_matching_topic_that_it_has_not_seen_yet() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let (coordinator, mirror) = (&broker.engine().coordinator, "thalweg-mirror-id@cluster");
        let pattern = (&TopicPartition::new(PSEUDO_TOPIC_FOR_STORED_PATTERN, 0), None, 0, "mirrored.*");
        coordinator.commit_mirror_offsets(mirror, &[pattern]).unwrap();
        for (topic, expected) in [("mirrored", &["g", mirror][..]), ("other", &["g"])] {
            broker.create_topic(topic, 1, TopicConfig::new().retention_groups(&["g"])).unwrap();
            let holders = coordinator.holders_of(&broker.partition(&TopicPartition::new(topic, 0)).unwrap()).unwrap();
            assert_eq!(Vec::from_iter(holders.iter().map(|(group, _)| group)), expected);
        }
    }
}
