//! The coordinator operations for producers and admin clients in other processes.

use super::coordinator::TransactionCoordinator;
use super::entry::TransactionEntry;
#[cfg(any(test, feature = "server"))]
use super::record::TransactionMetadata;
use crate::error::{Error, ErrorKind, Result};
use crate::record::ProducerIdAndEpoch;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, TopicPartition};

/// In a transaction with up to this many partitions, every produce acknowledgement is written to `__transaction_state`.
///
/// Each such record lists all partitions of the transaction. Larger transactions therefore write it proportionally less
/// often, which bounds the bytes written per acknowledgement.
const MAX_PARTITIONS_FOR_STATE_WRITE_ON_EVERY_ACK: usize = 32;

impl TransactionCoordinator {
    /// Adds partitions to a remote producer's transaction, and waits until that is durable. If this call starts the
    /// transaction, the transaction continues after a broker restart.
    ///
    /// The sync is needed because a remote producer keeps running when the broker loses power. If the broker forgot the
    /// transaction, it would mistake the producer's commit for a retry of the previous transaction's commit.
    pub(crate) fn add_partitions_durably(
        &self,
        id: &str,
        producer: ProducerIdAndEpoch,
        partitions: &[TopicPartition],
    ) -> Result<()> {
        // Report a permanent storage error as `TransactionAbortable`. Kafka's clients would retry a storage error
        // forever instead of aborting the transaction.
        let add = |entry: Arc<TransactionEntry>| {
            self.add_partitions(&entry, &mut *entry.lock_for_producer(producer)?, partitions, true)
        };
        self.entry(id).and_then(add).map_err(|error| match error.is_storage() && !error.is_retriable() {
            true => Error::new(ErrorKind::TransactionAbortable {
                reason: "the log of a partition in the transaction has failed and rejects appends",
            })
            .caused_by(error),
            false => error,
        })?;
        self.entry(id)?.sync()
    }

    /// Records that the producer's records in `partition` below offset `end` are about to be acknowledged, so that
    /// recovery can detect their loss. Those records must already be durable.
    pub(crate) fn record_acknowledged_offsets(
        &self,
        id: &str,
        producer: ProducerIdAndEpoch,
        partition: &Partition,
        end: Offset,
    ) {
        let (Ok(entry), Ok(log)) = (self.entry(id), partition.log()) else { return };
        let Ok(mut guard) = entry.lock_for_producer(producer) else { return }; // the transaction is ending
        // A delayed retry of a batch can belong to an earlier transaction of this producer. Its offsets then lie before
        // the open transaction, and are not recorded.
        let Some(start) = log.open_transaction_first_offset(producer.id).filter(|start| *start < end) else { return };
        let Some(acknowledged) = &mut guard.metadata.acknowledged_ranges else { return };
        if acknowledged.extend(partition.name(), partition.topic_id(), start..end) {
            guard.acks_since_last_state_record += 1;
            if guard.metadata.partitions.len()
                <= MAX_PARTITIONS_FOR_STATE_WRITE_ON_EVERY_ACK * guard.acks_since_last_state_record
            {
                let _ = entry.update(&mut guard, |_| {}); // on failure the records are still durable, and the acknowledged ranges may lag
            }
        }
    }

    /// Returns the metadata of a transactional id, or `None` if the id is unknown.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn describe(&self, id: &str) -> Option<TransactionMetadata> {
        initialized_metadata(&*self.entry(id).ok()?)
    }

    #[cfg(feature = "server")]
    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.entries.lock().contains_key(id)
    }

    #[cfg(feature = "server")]
    pub(crate) fn id_count(&self) -> usize {
        self.entries.lock().len()
    }

    /// Returns the metadata of all initialized transactional ids.
    #[cfg(feature = "server")]
    pub(crate) fn describe_all(&self) -> impl Iterator<Item = (String, TransactionMetadata)> {
        self.all_entries().into_iter().filter_map(|entry| Some((entry.id.clone(), initialized_metadata(&entry)?)))
    }
}

/// Returns a copy of the entry's metadata, or `None` if no producer has been initialized for it yet.
#[cfg(any(test, feature = "server"))]
fn initialized_metadata(entry: &TransactionEntry) -> Option<TransactionMetadata> {
    Some(entry.lock().metadata.clone()).filter(|metadata| 0 <= metadata.producer.epoch)
}
