//! Detection of corrupt or unreadable batches on a cluster.
//!
//! librdkafka reports such a batch once and may then continue after it. The rdkafka crate drops the partition from the
//! report. A reader that gets this error must therefore discard the records that follow. It can identify the partition
//! by reading each partition separately.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::admin::{ClusterAdmin, REQUEST_TIMEOUT};
use super::failure::cluster_error;
use crate::error::{Error, ErrorKind, Result};
use crate::types::{Offset, TopicPartition};

/// Returns whether `error` reports a batch that the client or the broker cannot read.
pub(super) fn is_unreadable_batch_error(error: &KafkaError) -> bool {
    corruption_reason(error).is_some()
}

pub(super) fn corruption_reason(error: &KafkaError) -> Option<&'static str> {
    let KafkaError::MessageConsumption(code) = error else { return None };
    match code {
        RDKafkaErrorCode::BadMessage => Some("the cluster sent a batch with a wrong checksum or structure"),
        RDKafkaErrorCode::BadCompression => Some("the cluster sent a batch that cannot be decompressed"),
        RDKafkaErrorCode::NotImplemented => {
            Some("the cluster sent a batch in a format or codec that this build does not support")
        }
        RDKafkaErrorCode::InvalidMessage => Some("the cluster reports that the stored batch is corrupt"),
        _ => None,
    }
}

impl ClusterAdmin {
    /// Reads a partition at `offset`, and returns an error for the next batch if that batch is unreadable. The caller
    /// must have exclusive use of the consumer, with nothing assigned.
    pub(super) fn check_readable(&self, partition: &TopicPartition, offset: Offset) -> Result<Option<Error>> {
        let failed = |error: KafkaError| self.classify_error("check a batch", &error);
        self.assign_at(partition, offset).map_err(failed)?;
        let found = match self.poll(REQUEST_TIMEOUT) {
            None => Err(cluster_error("timed out while checking a batch for corruption", true)),
            Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => Ok(None),
            Some(Err(error)) => match corruption_reason(&error).map(str::to_owned) {
                Some(reason) => {
                    Ok(Some(Error::new(ErrorKind::CorruptRecord { offset, reason }).in_partition(partition)))
                }
                None => Err(failed(error)),
            },
        };
        self.unassign()?;
        found
    }
}
