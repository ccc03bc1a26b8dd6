//! What a mirror reports of its progress.

use std::time::Duration;

use crate::error::Error;

/// A mirror's progress and backlog.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MirrorStats {
    /// The same value as [`records_mirrored`](MirrorStats::records_mirrored).
    pub handed_over: u64,
    /// The number of offsets that remain to be replicated. While the cluster is unreachable, it is updated on each
    /// retry. When copying from a cluster, it is updated every 5 seconds while the cluster responds.
    pub backlog: u64,
    /// The age of the oldest unreplicated record, by its timestamp, when the backlog was last updated. When copying
    /// from a cluster, it is the age of the last record received from a partition that has a backlog.
    pub lag: Duration,
    /// The same value as [`records_dead_lettered`](MirrorStats::records_dead_lettered).
    pub put_aside: u64,
    /// The number of offsets that were deleted before they could be replicated.
    pub lost: u64,
    /// The number of records that were too old for the retention of their target when this [`Mirror`](super::Mirror) sent them. It is 0 in a
    /// migration, and when copying from a cluster. See [Retention](super::Mirror#retention).
    pub expiring_on_target: u64,
    /// The number of dead letters that have moved with their queues, in either direction.
    pub dead_letters_migrated: u64,
    /// The number of topics that match the pattern.
    pub topics: u64,
    /// The number of consumer groups whose committed offsets were translated.
    pub groups: u64,
    /// The consumer groups that were not changed, because they are already further ahead on the target.
    pub groups_ahead: Vec<String>,
    /// The same value as [`blocking_groups`](MirrorStats::blocking_groups).
    pub held_by: Vec<String>,
    /// The error that currently stalls the mirror or blocks one of its partitions, if any.
    pub failure: Option<Error>,
}

impl MirrorStats {
    /// Returns the number of records that this [`Mirror`](super::Mirror) has replicated, in either direction.
    ///
    /// If the response to a commit is lost, its records count once the mirror has connected again.
    pub fn records_mirrored(&self) -> u64 {
        self.handed_over
    }

    /// Returns the number of records that the cluster rejected and that were moved to the local topic `dlq.mirror`.
    pub fn records_dead_lettered(&self) -> u64 {
        self.put_aside
    }

    /// Returns the local groups that keep replicated records from being deleted because they have not read them yet,
    /// as of the mirror's last attempt to delete records.
    pub fn blocking_groups(&self) -> &[String] {
        &self.held_by
    }
}
