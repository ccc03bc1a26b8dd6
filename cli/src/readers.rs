//! The groups that read a topic, for naming those that a deletion affects.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use thalweg::admin::TopicDescription;
use thalweg::{Offset, ReadOnlyBroker, TopicPartition};

use crate::output::notice;

/// The first offset that each group still needs, by partition.
#[derive(Debug, Default)]
pub(crate) struct Readers(HashMap<TopicPartition, BTreeMap<String, Offset>>);

impl Readers {
    /// Reads the stored progress in `topic`. Unreadable groups only cause a warning, because the deletion may be what frees the disk.
    pub(crate) fn of(broker: &ReadOnlyBroker, topic: &TopicDescription) -> Self {
        let mut readers = Readers::default();
        for group in topic.config().get_retention_groups() {
            for number in 0..topic.partitions() {
                readers.insert(TopicPartition::new(topic.name(), number), group, 0);
            }
        }
        if let Err(error) = readers.add_stored_progress(broker) {
            notice(format!("warning: cannot tell which groups read these records: {error}"));
        }
        readers
    }

    fn add_stored_progress(&mut self, broker: &ReadOnlyBroker) -> thalweg::Result<()> {
        for group in broker.describe_groups()? {
            for offset in group.offsets {
                if let Some(committed) = offset.committed {
                    self.insert(offset.partition, &group.listing.group, committed.offset());
                }
            }
        }
        for group in broker.describe_share_groups()? {
            for partition in group.partitions {
                self.insert(partition.partition, &group.listing.group, partition.start);
            }
        }
        Ok(())
    }

    fn insert(&mut self, partition: TopicPartition, group: &str, offset: Offset) {
        self.0.entry(partition).or_default().insert(group.to_owned(), offset);
    }

    /// Returns the groups that need some of the `deleted` offsets, each with the first of those.
    pub(crate) fn behind(&self, partition: &TopicPartition, deleted: Range<Offset>) -> Vec<(&str, Offset)> {
        let groups = self.0.get(partition).into_iter().flatten();
        let needed = groups.map(|(group, offset)| (group.as_str(), deleted.start.max(*offset)));
        needed.filter(|(_, first)| *first < deleted.end).collect()
    }
}
