//! The progress of the groups that a topic waits for.

use super::GroupCoordinator;
use crate::error::Result;
use crate::topic::{GroupProgress, Partition};
use crate::types::Offset;

impl GroupCoordinator {
    /// Returns the first offset of `partition` that `group` still needs. That is 0 if it has no commit there, or is unavailable.
    pub(crate) fn first_held_offset(&self, group: &str, partition: &Partition) -> Offset {
        if self.check_group_loaded(group).is_err() {
            return 0;
        }
        let state = self.state();
        let committed = state.machine.group(group).and_then(|group| group.offset_in(partition));
        committed.filter(|committed| !committed.is_start_position()).map_or(0, |committed| committed.offset)
    }
}

impl GroupProgress for GroupCoordinator {
    fn holders_of(&self, partition: &Partition) -> Vec<(String, Offset)> {
        let mut groups = partition.log().map(|log| log.config().get_retention_groups().to_vec()).unwrap_or_default();
        if !groups.is_empty() {
            groups.extend(
                self.state()
                    .machine
                    .groups_with_offset_in(partition.name())
                    .filter(|it| is_mirror_to_cluster(it))
                    .map(str::to_owned),
            );
        }
        groups.into_iter().map(|group| (group.clone(), self.first_held_offset(&group, partition))).collect()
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
