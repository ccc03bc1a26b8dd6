//! Handling of records that the cluster rejects: finding them within a batch, and dead-lettering them.

use std::collections::{HashMap, HashSet};

use uuid::Uuid;

use super::config::MirrorConfig;
use crate::broker::Engine;
use crate::error::{Error, ErrorKind, Result};
use crate::queue::{origin_headers, to_consumed_record};
use crate::record::{BatchBuilder, Compression, Record};
use crate::share::get_or_create_dead_letter_topic;
use crate::sync::Arc;
use crate::topic::{Partition, Patience, PendingWrite, Refusal, SpaceRequest, WriteKind};
use crate::types::{Durability, Offset, TopicPartition};

/// The group name under which the mirror's dead letters are listed.
const DEAD_LETTER_GROUP: &str = "mirror";

/// Default maximum batch size in bytes, which is librdkafka's own limit. A topic's `max.message.bytes` may lower it.
pub(super) const DEFAULT_BATCH_BYTES: i64 = 1_000_000;

/// After a rejection, the mirror limits a partition's records per transaction, and doubles that limit after each
/// success. The limit is lifted once it reaches this value.
const RECORDS_PER_TRANSACTION_LIMIT_MAX: usize = 100_000;

/// Identifies a partition. Its name would also match a later topic, whose records at the same offsets are other ones.
pub(super) fn key_of(partition: &Partition) -> (Uuid, i32) {
    (partition.topic_id(), partition.name().partition())
}

/// Tracks rejected records across transactions.
///
/// A cluster can reject a whole batch because of one record. To find that record, the mirror halves the number of
/// records per transaction after each rejection, down to one. Each successful transaction doubles the limit again.
#[derive(Debug)]
pub(super) struct RejectionTracker {
    /// Maximum batch size in bytes that all target topics accept.
    pub(super) max_batch_bytes: i64,
    /// Maximum number of records per transaction, for each partition that has a limit.
    records_per_transaction_limits: HashMap<TopicPartition, usize>,
    /// Records that were rejected individually, with the number of attempts and the last reason.
    attempt_counts_and_reasons: HashMap<((Uuid, i32), Offset), (u32, String)>,
    /// Records that are in the dead-letter topic but not yet covered by a checkpoint on the cluster.
    dead_lettered: HashSet<((Uuid, i32), Offset)>,
}

impl Default for RejectionTracker {
    fn default() -> Self {
        RejectionTracker {
            max_batch_bytes: DEFAULT_BATCH_BYTES,
            records_per_transaction_limits: HashMap::new(),
            attempt_counts_and_reasons: HashMap::new(),
            dead_lettered: HashSet::new(),
        }
    }
}

impl RejectionTracker {
    /// Returns the maximum number of records that `partition` may contribute to one transaction.
    pub(super) fn records_per_transaction_limit(&self, partition: &TopicPartition) -> usize {
        self.records_per_transaction_limits.get(partition).copied().unwrap_or(usize::MAX)
    }

    /// Counts a rejection of the record at `offset`.
    pub(super) fn on_record_rejected(&mut self, partition: &Partition, offset: Offset, why: &str) {
        let (tries, reason) = self.attempt_counts_and_reasons.entry((key_of(partition), offset)).or_default();
        *tries += 1;
        why.clone_into(reason);
    }

    /// Halves the number of records that `partition` may send per transaction, after the cluster rejected a batch of
    /// `count` records without identifying the invalid one.
    pub(super) fn on_batch_rejected(&mut self, partition: &TopicPartition, count: usize) {
        self.records_per_transaction_limits.insert(partition.clone(), (count / 2).max(1));
    }

    /// Returns the attempt count and the reason if the record has used up its attempts.
    pub(super) fn attempts_and_reason_if_exhausted(
        &self,
        config: &MirrorConfig,
        partition: &Partition,
        offset: Offset,
    ) -> Option<(u32, &str)> {
        if self.attempt_counts_and_reasons.is_empty() {
            return None;
        }
        let (count, why) = self.attempt_counts_and_reasons.get(&(key_of(partition), offset))?;
        (config.max_attempts <= *count).then_some((*count, why))
    }

    /// Returns whether the record has already been written to the dead-letter topic.
    pub(super) fn is_dead_lettered(&self, partition: &Partition, offset: Offset) -> bool {
        self.dead_lettered.contains(&(key_of(partition), offset))
    }

    /// Marks the record as durably dead-lettered, so that it is skipped from now on.
    pub(super) fn mark_dead_lettered(&mut self, partition: &Partition, offset: Offset) {
        self.dead_lettered.insert((key_of(partition), offset));
    }

    /// Handles a committed transaction: doubles the number of records that `partition` may send per transaction, and
    /// forgets rejections below `offset`, since those records are all replicated or dead-lettered.
    pub(super) fn on_commit(&mut self, partition: &Partition, offset: Offset) {
        if let Some(limit) = self.records_per_transaction_limits.get_mut(partition.name()) {
            *limit = limit.saturating_mul(2);
            if RECORDS_PER_TRANSACTION_LIMIT_MAX <= *limit {
                self.records_per_transaction_limits.remove(partition.name());
            }
        }
        if !self.attempt_counts_and_reasons.is_empty() {
            self.attempt_counts_and_reasons.retain(|(of, at), _| *of != key_of(partition) || offset <= *at);
            self.dead_lettered.retain(|(of, at)| *of != key_of(partition) || offset <= *at);
        }
    }
}

/// Appends a record to the dead-letter topic, in the format of share groups, so that `dead_letters` and `redrive` work on it. The
/// caller must wait for the result before the mirror passes the record. After a crash, the same record may be dead-lettered twice.
pub(super) fn append_dead_letter(
    engine: &Engine,
    kind: WriteKind,
    partition: &TopicPartition,
    record: &Record<'_>,
    attempts: u32,
    reason: &str,
) -> Result<PendingWrite> {
    let topic = format!("dlq.{DEAD_LETTER_GROUP}");
    let letters = Arc::clone(get_or_create_dead_letter_topic(&engine.topics, &topic)?.partition(0)?);
    let copy = to_consumed_record(partition, record);
    let origin = origin_headers(&copy, DEAD_LETTER_GROUP, attempts.into(), reason);
    let headers = copy.headers.iter().chain(&origin).map(|(name, value)| (name.as_str(), value.as_deref()));
    let mut builder = BatchBuilder::new();
    builder.push(engine.clock.now(), record.key(), record.value(), headers);
    let batch = builder.finish(Compression::None, None).map_err(|malformed| {
        Error::new(ErrorKind::InvalidRecord { reason: "the record is too large for a dead letter" })
            .caused_by(malformed)
    })?;
    let (size, limit) = (batch.len(), letters.log()?.config().get_max_message_bytes());
    if limit < size {
        return Err(Error::record_too_large(size, limit).in_partition(letters.name()));
    }
    engine.topics.admit(SpaceRequest::new(kind, size as u64), Patience::Free).map_err(Refusal::report)?;
    let appended = letters.append(batch, Durability::Fsync, true);
    letters.wake_waiters();
    let end_offset = appended?.end_offset;
    engine.share_groups.check_letters_are_kept(&letters)?; // a queue with this name can be deleted
    Ok(PendingWrite::with_durability(letters, end_offset, Durability::Fsync))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::TopicConfig;

    fn create_partition(broker: &Broker) -> Arc<Partition> {
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.partition(&TopicPartition::new("t", 0)).unwrap()
    }

    #[test]
    fn rejection_does_not_apply_to_a_recreated_topic() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, config) = (Broker::open(dir.path()).unwrap(), MirrorConfig::new("h:1").max_attempts(1));
        let (old, mut rejections) = (create_partition(&broker), RejectionTracker::default());
        rejections.on_record_rejected(&old, 7, "large");
        rejections.mark_dead_lettered(&old, 7);
        broker.delete_topic("t").unwrap();
        let new = create_partition(&broker);
        assert_eq!(rejections.attempts_and_reason_if_exhausted(&config, &new, 7), None);
        assert!(!rejections.is_dead_lettered(&new, 7));
    }

    #[test]
    fn letter_fails_if_the_deletion_of_a_queue_has_already_found_its_topic_unused() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        drop(broker.queue(DEAD_LETTER_GROUP).unwrap());
        let source = create_partition(&broker);
        let producer = broker.producer(crate::ProducerConfig::new()).unwrap();
        producer.send(crate::ProducerRecord::new("t", "rejected")).unwrap().wait().unwrap();
        let fetched = source.fetch(0, &crate::FetchOptions::new()).unwrap();
        let records = fetched.decode(true).unwrap();
        let record = records.iter().next().unwrap();
        let append = || append_dead_letter(broker.engine(), WriteKind::DeadLetter, source.name(), &record, 1, "large");
        let delete_topic = |topic: &str| {
            assert!(topic != "dlq.mirror" || append().is_err());
            broker.engine().delete_topic(topic)
        };
        broker.engine().share_groups.delete_queue(DEAD_LETTER_GROUP, delete_topic).unwrap();
        append().unwrap().wait().unwrap();
        assert_eq!(broker.dead_letters(DEAD_LETTER_GROUP).unwrap().len(), 1);
    }

    #[test]
    fn halving_the_transaction_size_isolates_the_rejected_record() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let (partition, bad, config) = (create_partition(&broker), 700, MirrorConfig::new("h:1").max_attempts(2));
        let (mut rejections, mut next, mut transactions) = (RejectionTracker::default(), 0, 0);
        while next < 1000 {
            transactions += 1;
            if rejections.attempts_and_reason_if_exhausted(&config, &partition, next) == Some((2, "large")) {
                assert_eq!(next, bad);
                assert!(!rejections.is_dead_lettered(&partition, next));
                rejections.mark_dead_lettered(&partition, next);
                assert!(rejections.is_dead_lettered(&partition, next));
                next += 1;
                continue;
            }
            let count = rejections.records_per_transaction_limit(partition.name()).min(1000 - next as usize);
            let end = next + count as Offset;
            if (next..end).contains(&bad)
                && rejections.attempts_and_reason_if_exhausted(&config, &partition, bad).is_none()
            {
                match count {
                    1 => rejections.on_record_rejected(&partition, bad, "large"),
                    _ => rejections.on_batch_rejected(partition.name(), count),
                }
            } else {
                next = end.min(if next < bad { bad } else { end });
                rejections.on_commit(&partition, next);
            }
        }
        assert!(transactions < 60, "{transactions}");
    }
}
