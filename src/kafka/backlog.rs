//! What a mirror has still to hand over. It outlives sessions: it matters most while there is none.

use std::collections::HashMap;

use super::config::MirrorConfig;
use super::source::Source;
use crate::broker::Engine;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// The partitions of a running mirror, each with the offset before which it is known to be on the cluster.
#[derive(Debug, Default)]
pub(super) struct Backlog(HashMap<TopicPartition, (Arc<Partition>, Offset)>);

impl Backlog {
    /// Takes on partitions that have come, with all that they have, and drops those that are gone.
    pub(super) fn follow_topics(&mut self, engine: &Engine, config: &MirrorConfig) -> Result<()> {
        let topics = config.local_topics(engine)?;
        let with_place = |partition: &Arc<Partition>| {
            let known = self.0.get(partition.name()).filter(|(known, _)| Arc::ptr_eq(known, partition));
            (partition.name().clone(), (Arc::clone(partition), known.map_or(0, |(_, place)| *place)))
        };
        self.0 = topics.iter().flat_map(|topic| topic.partitions()).map(with_place).collect();
        Ok(())
    }

    /// As a session knows it.
    pub(super) fn of(source: &Source) -> Self {
        let parts = source.parts.iter();
        Backlog(parts.map(|(name, part)| (name.clone(), (Arc::clone(&part.partition), part.handed_over))).collect())
    }

    /// The number of offsets that wait, and the earliest time among the first waiting records of the partitions.
    pub(super) fn measure(&self) -> (u64, Option<Timestamp>) {
        let (mut count, mut oldest) = (0, None);
        for (partition, place) in self.0.values() {
            let (Ok(start), Ok(end)) = (partition.log_start(), partition.high_watermark()) else { continue };
            let first = start.max(*place);
            if first < end {
                count += end.abs_diff(first);
                oldest = oldest.into_iter().chain(time_at(partition, first)).min();
            }
        }
        (count, oldest)
    }
}

fn time_at(partition: &Partition, offset: Offset) -> Option<Timestamp> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().map(|record| record.timestamp()).filter(|time| *time != NO_TIMESTAMP)
}
