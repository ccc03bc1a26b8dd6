//! What a commit is about.

use crate::client::OffsetAndMetadata;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

/// Offsets to commit, with the partitions that they were found in, if they were.
pub(crate) struct Offsets {
    offsets: Vec<(TopicPartition, OffsetAndMetadata)>,
    read: Vec<Arc<Partition>>,
    /// Whether the consumer commits by itself, which it may while the group shares out: what it keeps then is its own. The
    /// application is told to poll first, as in Kafka.
    is_kept: bool,
}

impl Offsets {
    /// Those that the application has written down.
    pub(crate) fn given(offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Self {
        Offsets { offsets: offsets.to_vec(), read: Vec::new(), is_kept: false }
    }

    /// Those that the consumer has come to.
    pub(crate) fn consumed(positions: Vec<(Arc<Partition>, OffsetAndMetadata)>, is_kept: bool) -> Self {
        let (offsets, read) =
            positions.into_iter().map(|(partition, offset)| ((partition.name().clone(), offset), partition)).unzip();
        Offsets { offsets, read, is_kept }
    }

    pub(crate) fn list(&self) -> &[(TopicPartition, OffsetAndMetadata)] {
        &self.offsets
    }

    pub(crate) fn into_list(self) -> Vec<(TopicPartition, OffsetAndMetadata)> {
        self.offsets
    }

    /// The partitions that they were found in; none if the application has written them down.
    pub(crate) fn read(&self) -> &[Arc<Partition>] {
        &self.read
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// What the consumer commits of them by itself. Deleted topics are left out: where no further poll comes in between, they
    /// would keep the others from being committed.
    pub(crate) fn kept(self) -> Self {
        Offsets { is_kept: true, ..self.only(|partition| partition.check_exists().is_ok()) }
    }

    /// Those of these partitions.
    pub(crate) fn only(self, is_wanted: impl Fn(&Partition) -> bool) -> Self {
        let wanted = self.offsets.into_iter().zip(self.read).filter(|(_, partition)| is_wanted(partition));
        let (offsets, read) = wanted.unzip();
        Offsets { offsets, read, is_kept: self.is_kept }
    }
}
