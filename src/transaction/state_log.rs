//! The coordinator's access to `__transaction_state`: locating an id's partition, appending state records, and replay.

use super::acknowledged::{ACKNOWLEDGED_RANGES_HEADER, AcknowledgedRanges};
use super::record::{
    PREVIOUS_PRODUCER_HEADER, TransactionMetadata, TransactionState, decode_key, decode_previous_producer, encode_key,
    encode_previous_producer,
};
use super::record_ends::{COMMITTED_HEADER, RecordEnds, STAGED_HEADER};
use crate::collections::HashMap;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, Result};
use crate::record::{Compression, Record, ScratchBatch};
use crate::sync::Arc;
use crate::topic::{self, InternalTopic, Partition, Replay, TRANSACTION_STATE_TOPIC, Topics};
use crate::types::{Durability, Offset, Timestamp};

/// The partition count of the topic, as in Kafka. Each partition is created when it is first needed.
const STATE_TOPIC_PARTITION_COUNT: i32 = 50;

/// The segment size of `__transaction_state`. It is the smallest allowed size, because the active segment is never
/// compacted and is read in full at every broker start.
const SEGMENT_BYTES: u64 = 1 << 20;

/// An upper bound on the bytes that a batch of `__transaction_state` needs in addition to the transactional id and the
/// record value. It includes the header with the previous producer epoch, which an abort can add.
const MAX_BATCH_OVERHEAD_BYTES: usize = 256;

/// Returns the partition that stores the records of `id`, creating it if necessary. The caller must not hold a lock.
pub(super) fn partition_of(topics: &Arc<Topics>, id: &str) -> Result<Arc<Partition>> {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(SEGMENT_BYTES);
    InternalTopic::with_on_demand_partitions(topics, TRANSACTION_STATE_TOPIC, STATE_TOPIC_PARTITION_COUNT, config)
        .partition_for(id)
}

/// Durably sets `max.message.bytes` of the state log to 0, unless it is 0 already. This release ignores that limit.
///
/// An older release that opens the directory after a crash takes a [staged commit](super::staged_commit) for an open
/// transaction, and would abort it in the partitions that lost their marker. It records an abort before it appends any marker,
/// so this limit makes it leave the transaction open instead. The caller must not hold the lock of an id.
pub(super) fn lock_out_older_releases(topics: &Topics, partition: &Partition) -> Result<()> {
    if partition.log()?.config().get_max_message_bytes() == 0 {
        return Ok(());
    }
    let config = topics.get(TRANSACTION_STATE_TOPIC)?.config().clone();
    topics.alter_without_waking(TRANSACTION_STATE_TOPIC, config.max_message_bytes(0)).map(drop)
}

/// Undoes [`lock_out_older_releases`]. The markers of all staged commits must be durable.
pub(super) fn admit_older_releases(topics: &Topics) -> Result<()> {
    let Ok(config) = topics.get(TRANSACTION_STATE_TOPIC).map(|topic| topic.config().clone()) else { return Ok(()) };
    if config.get_max_message_bytes() != 0 {
        return Ok(());
    }
    let default = TopicConfig::new().get_max_message_bytes();
    topics.alter_without_waking(TRANSACTION_STATE_TOPIC, config.max_message_bytes(default)).map(drop)
}

/// Appends the state record of `id`, or a tombstone if `metadata` is `None`. Returns the offset after the record. The
/// record is not synced: the caller syncs later if it needs durability.
pub(super) fn append(partition: &Arc<Partition>, id: &str, metadata: Option<&TransactionMetadata>) -> Result<Offset> {
    let end = ScratchBatch::with(|scratch| {
        let batch = encode_batch(scratch, id, metadata, max_batch_bytes(partition)?, partition.clock().now())?;
        partition.append_ignoring_max_message_bytes(batch).map(|appended| appended.end_offset)
    })?;
    if metadata.is_none() {
        partition.request_immediate_sync_if_needed(Durability::Os); // no caller syncs a tombstone
    }
    Ok(end)
}

fn encode_batch<'a>(
    ScratchBatch { builder, key, value: bytes }: &'a mut ScratchBatch,
    id: &str,
    metadata: Option<&TransactionMetadata>,
    batch_bytes_max: usize,
    now: Timestamp,
) -> Result<&'a mut [u8]> {
    encode_key(id, key).map_err(unwritable)?;
    if let Some(metadata) = metadata {
        metadata.encode_to(bytes).map_err(unwritable)?;
        let value_len = bytes.len();
        metadata.staged_ends.encode(bytes).map_err(unwritable)?;
        let staged_len = bytes.len() - value_len;
        metadata.committed_ends.encode(bytes).map_err(unwritable)?;
        let (value, ends) = bytes.split_at(value_len);
        let (staged, committed) = ends.split_at(staged_len);

        let former = metadata.previous_producer.map(encode_previous_producer);
        let capacity = batch_bytes_max.saturating_sub(MAX_BATCH_OVERHEAD_BYTES + id.len() + bytes.len());
        let ranges = metadata.acknowledged_ranges.as_ref().filter(|_| metadata.state == TransactionState::Ongoing);
        let acknowledged = ranges.map(|ranges| ranges.encode(&metadata.partitions, capacity));
        let headers = [
            (PREVIOUS_PRODUCER_HEADER, former.as_deref()),
            (ACKNOWLEDGED_RANGES_HEADER, acknowledged.as_deref()),
            (STAGED_HEADER, Some(staged).filter(|ends| !ends.is_empty())),
            (COMMITTED_HEADER, Some(committed).filter(|ends| !ends.is_empty())),
        ];
        builder.push(now, Some(key), Some(value), headers.iter().copied().filter(|(_, value)| value.is_some()));
    } else {
        builder.push(now, Some(key), None, std::iter::empty());
    }
    builder.finish(Compression::None, None).map_err(unwritable)
}

fn unwritable(why: impl std::fmt::Display) -> Error {
    Error::illegal_argument(format!("cannot encode the transaction's state record: {why}"))
}

/// Fails if the transaction has so many partitions that its state record would exceed the maximum batch size.
pub(super) fn check_record_size(partition: &Partition, id: &str, metadata: &TransactionMetadata) -> Result<()> {
    let limit = max_batch_bytes(partition)?;
    let fits = |value_len| MAX_BATCH_OVERHEAD_BYTES + id.len() + value_len <= limit;
    let upper_bound = 64 + metadata.partitions.iter().map(|name| name.topic().len() + 10).sum::<usize>();
    if fits(upper_bound) || metadata.encode().is_ok_and(|value| fits(value.len())) {
        return Ok(());
    }
    let reason = format!(
        "the transaction has too many partitions: their names take more than {limit} bytes, so use several \
         transactions"
    );
    Err(Error::illegal_argument(reason))
}

fn max_batch_bytes(partition: &Partition) -> Result<usize> {
    Ok(usize::try_from(partition.log()?.config().get_segment_bytes()).unwrap_or(usize::MAX))
}

/// Replays a partition, and returns the latest metadata of each transactional id in it.
pub(super) fn replay(partition: &Partition) -> Result<HashMap<String, TransactionMetadata>> {
    let mut transactions = ReplayedTransactions(HashMap::default());
    topic::replay(partition, &mut 0, &mut transactions)?;
    partition.log()?.check_not_failed()?;
    Ok(transactions.0)
}

/// The latest metadata of each `transactional.id`.
struct ReplayedTransactions(HashMap<String, TransactionMetadata>);

impl Replay for ReplayedTransactions {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let Some(id) = decode_key(record.key().unwrap_or_default()).map_err(|why| why.to_string())? else {
            return Ok(());
        };
        let Some(value) = record.value() else {
            self.0.remove(id);
            return Ok(());
        };
        let metadata = TransactionMetadata::decode(value).map_err(|why| why.to_string())?;
        let mut metadata = metadata.ok_or(
            "the transaction state record has an unknown version or state; a newer version may have written it",
        )?;
        let header = |name| record.headers().get(name)?.value();
        metadata.previous_producer = header(PREVIOUS_PRODUCER_HEADER).and_then(decode_previous_producer);
        metadata.acknowledged_ranges = header(ACKNOWLEDGED_RANGES_HEADER)
            .and_then(|header| AcknowledgedRanges::decode(header, &metadata.partitions));
        #[cfg(test)]
        let header = |name| header(name).filter(|_| name != super::staged_commit_tests::IGNORED_HEADER.get());
        let ends = |name| header(name).map(RecordEnds::decode).transpose().map_err(|why| why.to_string());
        metadata.staged_ends = ends(STAGED_HEADER)?.unwrap_or_default();
        metadata.committed_ends = ends(COMMITTED_HEADER)?.unwrap_or_default();
        self.0.insert(id.to_owned(), metadata);
        Ok(())
    }
}
