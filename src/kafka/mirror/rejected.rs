//! Records that the cluster refuses as such.

use std::collections::{HashMap, HashSet};

use super::config::MirrorConfig;
use crate::broker::Engine;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression, Record};
use crate::share::DEAD_LETTER_PREFIX;
use crate::types::{Durability, Offset, TopicPartition};

/// Whose dead letters these are.
const GROUP: &str = "mirror";

/// Bytes of a batch, unless a topic takes less: librdkafka's own limit.
pub(super) const BATCH_BYTES: i64 = 1_000_000;

/// From so many records on, a partition has no limit.
const LIMIT_MAX: usize = 100_000;

/// What is known of records that were refused.
///
/// A cluster can refuse a whole batch: which record it was shows when fewer and fewer are sent, half of them each time, and at last one.
/// Each time that it works there are twice as many again.
#[derive(Debug)]
pub(super) struct Refusals {
    /// Most bytes of a batch: what all topics take.
    pub(super) batch_bytes: i64,
    /// Most records of a partition in a transaction.
    limits: HashMap<TopicPartition, usize>,
    /// Records that were refused when they were alone, with how often and why.
    tried: HashMap<(TopicPartition, Offset), (u32, String)>,
    /// Records that are in the dead-letter topic, and not yet behind the place on the cluster.
    aside: HashSet<(TopicPartition, Offset)>,
}

impl Default for Refusals {
    fn default() -> Self {
        let (limits, tried, aside) = (HashMap::new(), HashMap::new(), HashSet::new());
        Refusals { batch_bytes: BATCH_BYTES, limits, tried, aside }
    }
}

impl Refusals {
    /// Most records of the partition that may go in one transaction.
    pub(super) fn limit(&self, partition: &TopicPartition) -> usize {
        self.limits.get(partition).copied().unwrap_or(usize::MAX)
    }

    /// This record was refused.
    pub(super) fn note(&mut self, partition: &TopicPartition, offset: Offset, why: &str) {
        let (tries, reason) = self.tried.entry((partition.clone(), offset)).or_default();
        *tries += 1;
        why.clone_into(reason);
    }

    /// One of `count` records of the partition was refused.
    pub(super) fn note_among(&mut self, partition: &TopicPartition, count: usize) {
        self.limits.insert(partition.clone(), (count / 2).max(1));
    }

    /// Why a record is given up, if it is, and how often it was tried.
    pub(super) fn given_up(
        &self,
        config: &MirrorConfig,
        partition: &TopicPartition,
        offset: Offset,
    ) -> Option<(u32, &str)> {
        if self.tried.is_empty() {
            return None;
        }
        let (count, why) = self.tried.get(&(partition.clone(), offset))?;
        (config.tries <= *count).then_some((*count, why))
    }

    /// Whether a record that is given up is in the dead-letter topic.
    pub(super) fn is_aside(&self, partition: &TopicPartition, offset: Offset) -> bool {
        self.aside.contains(&(partition.clone(), offset))
    }

    /// The record is in the dead-letter topic, durably: from now on it is passed over.
    pub(super) fn note_aside(&mut self, partition: &TopicPartition, offset: Offset) {
        self.aside.insert((partition.clone(), offset));
    }

    /// Everything before `offset` is on the cluster, or put aside.
    pub(super) fn note_committed(&mut self, partition: &TopicPartition, offset: Offset) {
        if let Some(limit) = self.limits.get_mut(partition) {
            *limit = limit.saturating_mul(2);
            if LIMIT_MAX <= *limit {
                self.limits.remove(partition);
            }
        }
        if !self.tried.is_empty() {
            self.tried.retain(|(of, at), _| of != partition || offset <= *at);
            self.aside.retain(|(of, at)| of != partition || offset <= *at);
        }
    }
}

/// Puts a record aside, durably, as share groups do: `dead_letters` and `redrive` work on it. A crash right after it can do so twice.
///
/// It does not heed `store.max.bytes`: in a full store no space comes back before the mirror has passed this record.
pub(super) fn put_aside(
    engine: &Engine,
    partition: &TopicPartition,
    record: &Record<'_>,
    (count, why): (u32, &str),
) -> Result<()> {
    let topic = format!("dlq.{GROUP}");
    match engine.topics.create(&topic, 1, TopicConfig::new().retention(None).max_message_bytes(i32::MAX as usize)) {
        Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {}
        made => drop(made?),
    }
    let own = [
        ("topic", partition.topic().to_owned()),
        ("partition", partition.partition().to_string()),
        ("offset", record.offset().to_string()),
        ("group", GROUP.to_owned()),
        ("delivery.count", count.to_string()),
        ("message", why.to_owned()),
        ("timestamp", record.timestamp().to_string()),
    ];
    let own = own.map(|(name, value)| (format!("{DEAD_LETTER_PREFIX}errors.{name}"), value));
    let kept: Vec<_> = record.headers().map(|header| (header.key().into_owned(), header.value())).collect();
    let own = own.iter().map(|(name, value)| (name.as_str(), Some(value.as_bytes())));
    let headers = kept.iter().map(|(name, value)| (name.as_str(), *value)).chain(own);
    let mut builder = BatchBuilder::new();
    builder.push(engine.clock.now(), record.key(), record.value(), headers);
    let batch = builder.finish(Compression::None, None).map_err(|malformed| {
        Error::new(ErrorKind::InvalidRecord { reason: "it does not fit into a dead letter" }).caused_by(malformed)
    })?;
    let letters = engine.topics.partition(&TopicPartition::new(topic.as_str(), 0))?;
    let (size, limit) = (batch.len(), letters.log()?.config().get_max_message_bytes());
    if limit < size {
        return Err(Error::new(ErrorKind::RecordTooLarge { size, limit }).in_partition(letters.name()));
    }
    let appended = letters.append(batch, Durability::Fsync, true);
    letters.wake_waiters();
    letters.sync_to(appended?.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_found_by_halves() {
        let (partition, bad, config) = (TopicPartition::new("t", 0), 700, MirrorConfig::new("h:1").tries(2));
        let (mut refusals, mut next, mut transactions) = (Refusals::default(), 0, 0);
        while next < 1000 {
            transactions += 1;
            if refusals.given_up(&config, &partition, next) == Some((2, "large")) {
                assert_eq!(next, bad);
                assert!(!refusals.is_aside(&partition, next));
                refusals.note_aside(&partition, next);
                assert!(refusals.is_aside(&partition, next));
                next += 1;
                continue;
            }
            let count = refusals.limit(&partition).min(1000 - next as usize);
            let end = next + count as Offset;
            if (next..end).contains(&bad) && refusals.given_up(&config, &partition, bad).is_none() {
                match count {
                    1 => refusals.note(&partition, bad, "large"),
                    _ => refusals.note_among(&partition, count),
                }
            } else {
                next = end.min(if next < bad { bad } else { end });
                refusals.note_committed(&partition, next);
            }
        }
        assert!(transactions < 60, "{transactions}");
    }
}
