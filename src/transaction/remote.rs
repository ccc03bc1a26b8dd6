//! What producers and tools in other processes need beside the rest.

use super::coordinator::TransactionCoordinator;
use super::entry::Entry;
use super::record::TransactionMetadata;
use crate::error::{Error, ErrorKind, Result};
use crate::record::ProducerEpoch;
use crate::types::TopicPartition;

impl TransactionCoordinator {
    /// As [`add`](Self::add), durable when it returns. Such a producer outlives a power cut, and if that left no trace of its
    /// transaction, its commit would pass for a repeat of the one before.
    pub(crate) fn add_durably(&self, id: &str, producer: ProducerEpoch, partitions: &[TopicPartition]) -> Result<()> {
        // Kafka's clients would ask again for ever after an error of the storage, and never come to abort.
        self.add(id, producer, partitions).map_err(|error| match error.is_storage() && !error.is_retriable() {
            true => {
                Error::new(ErrorKind::TransactionAbortable { reason: "a partition takes no records" }).caused_by(error)
            }
            false => error,
        })?;
        self.entry(id)?.sync()
    }

    /// What is known of an id.
    pub(crate) fn describe(&self, id: &str) -> Option<TransactionMetadata> {
        described(&*self.entry(id).ok()?)
    }

    /// What is known of each id.
    pub(crate) fn describe_all(&self) -> impl Iterator<Item = (String, TransactionMetadata)> {
        self.all().into_iter().filter_map(|entry| Some((entry.id().to_owned(), described(&entry)?)))
    }
}

/// `None` until it has been given to a producer.
fn described(entry: &Entry) -> Option<TransactionMetadata> {
    Some(entry.lock().metadata.clone()).filter(|metadata| 0 <= metadata.producer.epoch)
}
