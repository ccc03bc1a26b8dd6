//! The batches of one partition that a producer has not sent through the socket yet.

use std::collections::VecDeque;

use super::calls::Produced;
use crate::cap::Cap;
use crate::client_types::{ProducerRecord, RecordMetadata};
use crate::error::Result;
use crate::producer::ack::DeliveryReport;
use crate::record::BatchBuilder;
use crate::sync::Arc;
use crate::types::{Compression, Durability, Timestamp, TopicPartition};

/// How many batches of a partition may be in flight before the open batch is held back to collect more records.
const IN_FLIGHT_MAX_FOR_OPEN_BATCH: Cap<usize> = Cap::new(8, 1);

/// How many batches of a partition may be in flight. Each needs a producer id, which the partition remembers for a day.
const IN_FLIGHT_MAX: Cap<usize> = Cap::new(32, 2);

/// A record that waits for its result.
#[derive(Debug)]
pub(super) struct QueuedRecord {
    report: Arc<DeliveryReport>,
    timestamp: Timestamp,
    key_size: Option<usize>,
    value_size: Option<usize>,
}

impl QueuedRecord {
    pub(super) fn new(record: &ProducerRecord<'_>, timestamp: Timestamp, report: &Arc<DeliveryReport>) -> Self {
        let (key_size, value_size) = (record.key.map(<[u8]>::len), record.value.map(<[u8]>::len));
        QueuedRecord { report: Arc::clone(report), timestamp, key_size, value_size }
    }

    /// Reports the result of the record at `index` of its batch. This runs the application's callbacks.
    pub(super) fn complete(&self, partition: &TopicPartition, index: i64, batch: &Result<Produced>) {
        self.report.complete(batch.clone().map(|batch| RecordMetadata {
            partition: partition.clone(),
            offset: batch.base_offset.saturating_add(index),
            timestamp: batch.log_append_time.unwrap_or(self.timestamp),
            key_size: self.key_size,
            value_size: self.value_size,
            durability: batch.durability,
            durable_offset: batch.durable_offset,
        }));
    }
}

/// The part of a batch that is kept until its result has been reported.
#[derive(Debug)]
pub(super) struct UnreportedBatch {
    /// Its position among all batches of the producer.
    pub(super) number: u64,
    pub(super) partition: TopicPartition,
    pub(super) records: Vec<QueuedRecord>,
    /// The bytes that it counts toward `buffer.memory`.
    pub(super) size: usize,
}

/// A batch that has not been sent.
#[derive(Debug)]
pub(super) struct WaitingBatch {
    pub(super) builder: BatchBuilder,
    pub(super) compression: (Compression, Option<i32>),
    /// The strongest durability that one of its records requests.
    pub(super) durability: Durability,
    pub(super) unreported: UnreportedBatch,
}

#[derive(Debug, Default)]
pub(super) struct PartitionQueue {
    pub(super) waiting: VecDeque<WaitingBatch>,
    pub(super) in_flight: usize,
}

impl PartitionQueue {
    /// Returns the next batch if it may be sent now.
    ///
    /// A transaction has one batch in flight, because all its batches have the same producer id. Otherwise `ignores_limit`
    /// sends every batch.
    pub(super) fn pop_sendable(&mut self, is_transactional: bool, ignores_limit: bool) -> Option<WaitingBatch> {
        let limit = match self.waiting.len() {
            _ if is_transactional => 1,
            _ if ignores_limit => usize::MAX,
            1 => IN_FLIGHT_MAX_FOR_OPEN_BATCH.get(),
            _ => IN_FLIGHT_MAX.get(),
        };
        if self.in_flight < limit { self.waiting.pop_front() } else { None }
    }
}
