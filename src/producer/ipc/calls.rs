//! The requests of a producer in another process, and what the owner does for them.

use std::time::Duration;

use crate::broker::Engine;
use crate::client_types::OwnedRecord;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{PendingAppend, calls, wire_struct};
use crate::record::{BatchHeader, BatchStamp, ProducerIdAndEpoch};
use crate::schedule::{ScheduleAck, ScheduledId};
use crate::sync::Arc;
use crate::topic::{
    AppendedBatch, Partition, Patience, PendingWrite, Refusal, SpaceRequest, TopicDescription, WriteKind, is_internal,
};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};
use crate::wait::Waiter;

calls! {
    10 Idempotent DescribeTopic { name: Arc<str> } -> TopicDescription = |engine: &Engine| {
        engine.check_open()?;
        Ok(engine.topics.get(&name)?.describe())
    };
    /// Waits until the version of the owner's topics is not `known`, and returns it.
    11 LongPoll WatchTopics { known: Option<u64> } -> u64;
    /// Appends a batch, which has a stamp unless it belongs to a transaction.
    12 Deduplicated Produce {
        partition: TopicPartition,
        batch: Vec<u8>,
        /// The strongest durability that one of the batch's records requests.
        durability: Durability,
        /// Whether the response waits until the batch is as durable as that and its topic require.
        waits_for_sync: bool,
        transactional_id: Option<String>,
    } -> Produced;
    13 Deduplicated ScheduleRecord { record: OwnedRecord, at: Timestamp, stamp: BatchStamp } -> ScheduledId;
    /// Gets a new epoch for a transactional id, which aborts its open transaction.
    14 Idempotent InitTransactions {
        id: String,
        timeout: Duration,
        current: Option<ProducerIdAndEpoch>,
        max_block: Duration,
    } -> ProducerIdAndEpoch = |engine: &Engine| {
        let deadline = engine.clock.instant().checked_add(max_block);
        engine.transactions.init_producer_id(&id, timeout, current, &|| engine.producer_ids.next(), deadline)
    };
    15 Deduplicated EndTransaction {
        id: String,
        producer: ProducerIdAndEpoch,
        is_commit: bool,
        max_block: Duration,
    } -> () = |engine: &Engine| {
        engine.transactions.end(&id, producer, is_commit, engine.clock.instant().checked_add(max_block))
    };
    /// Aborts the open transaction of a producer that was closed or dropped.
    16 Idempotent AbandonTransaction { id: String, producer: ProducerIdAndEpoch } -> () = |engine: &Engine| {
        engine.transactions.schedule_abort_for_dropped_producer(&id, producer);
        Ok(())
    };
    17 Idempotent IsQueueDeleted { queue: Arc<str> } -> bool = |engine: &Engine| Ok(engine.share_groups.is_queue_deleted(&queue));
}

/// Where a batch was stored, and how durable it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Produced {
    pub(super) base_offset: Offset,
    pub(super) log_append_time: Option<Timestamp>,
    pub(super) durability: Durability,
    pub(super) durable_offset: Offset,
}

wire_struct! { Produced { base_offset, log_append_time, durability, durable_offset } }

impl WatchTopics {
    pub(crate) async fn serve(self, engine: Arc<Engine>) -> Result<u64> {
        let waiter = Arc::<Waiter>::default();
        loop {
            let _registration = engine.topics.topic_change_waiters().register(&waiter);
            let version = engine.topics.topic_map_version();
            if self.known != Some(version) {
                return Ok(version);
            }
            waiter.woken().await;
        }
    }
}

impl Produce {
    pub(crate) fn serve(mut self, engine: &Arc<Engine>, is_repeated: bool) -> Result<PendingAppend> {
        let partition = engine.topics.partition(&self.partition)?;
        let header = BatchHeader::from_prefix_unchecked(&self.batch);
        let header = header.ok_or_else(|| Error::illegal_argument("the batch is shorter than its header"))?;
        let producer = ProducerIdAndEpoch { id: header.producer_id().unwrap_or(-1), epoch: header.producer_epoch() };
        let stamp = BatchStamp { producer_id: producer.id, sequence: header.base_sequence() };
        if header.is_transactional() != self.transactional_id.is_some() {
            return Err(Error::new(ErrorKind::InvalidTxnState { producer_id: producer.id }));
        }
        // The log would detect the repetition too, but only after checks that a stored batch may no longer pass.
        let stored = if is_repeated && stamp.is_valid() { partition.find_stamped(stamp)? } else { None };
        let (offsets, log_append_time) = match stored {
            Some(batch) => {
                let has_append_time = partition.log()?.config().has_log_append_time();
                (batch.base_offset()..batch.end_offset(), has_append_time.then_some(batch.timestamp))
            }
            None => {
                let appended = self.append(engine, &partition, producer)?;
                (appended.base_offset..appended.last_offset + 1, appended.log_append_time)
            }
        };
        let (durability, waits_for_sync) = self.required_durability();
        if !waits_for_sync {
            partition.request_prompt_sync();
        }
        let write =
            waits_for_sync.then(|| PendingWrite::with_durability(Arc::clone(&partition), offsets.end, durability));
        let transaction = self.transactional_id.map(|id| (id, Arc::clone(engine)));
        Ok(PendingAppend::new(write.clone(), move || {
            write.as_ref().map_or(Ok(()), PendingWrite::wait)?;
            if let Some((id, engine)) = transaction {
                engine.transactions.record_acknowledged_offsets(&id, producer, &partition, offsets.end);
            }
            Ok(Produced {
                base_offset: offsets.start,
                log_append_time,
                durability: partition.durability_reached(offsets.end, durability)?,
                durable_offset: partition.durable_end_offset(),
            })
        }))
    }

    fn required_durability(&self) -> (Durability, bool) {
        if self.transactional_id.is_some() { (Durability::Fsync, true) } else { (self.durability, self.waits_for_sync) }
    }

    fn append(
        &mut self,
        engine: &Engine,
        partition: &Arc<Partition>,
        producer: ProducerIdAndEpoch,
    ) -> Result<AppendedBatch> {
        let ((durability, is_synced_here), id) = (self.required_durability(), self.transactional_id.as_deref());
        // The retry follows the validation, because a failed append has already changed the batch's header.
        partition.validate_and_append(&mut self.batch, id.is_some(), None, |batch| {
            engine.topics.admit(SpaceRequest::for_batch(partition, batch), Patience::Evict).map_err(Refusal::report)?;
            if let Some(id) = id {
                engine.transactions.add_partitions_durably(id, producer, std::slice::from_ref(partition.name()))?;
            }
            engine.topics.retry_on_full_disk(|| {
                let mut append = || partition.append(batch, durability, is_synced_here);
                match id {
                    Some(id) => engine.transactions.append_in_transaction(id, producer, partition.name(), append),
                    None => append(),
                }
            })
        })
    }
}

impl ScheduleRecord {
    pub(crate) fn serve(self, engine: &Engine, is_repeated: bool) -> Result<PendingAppend> {
        let (stamp, record) = (self.stamp.check()?, self.record.as_record());
        let ack = match if is_repeated { engine.schedule.find_stamped(stamp, self.at)? } else { None } {
            Some((id, write)) => ScheduleAck::new(id, write),
            None => {
                check_is_not_internal(record.topic)?;
                engine
                    .topics
                    .admit(SpaceRequest::new(WriteKind::of_new_data(), record.payload_len() as u64), Patience::Evict)
                    .map_err(Refusal::report)?;
                let schedule = || engine.jobs.schedule(&record, record.partition, self.at, Some(stamp));
                engine.topics.retry_on_full_disk(schedule)?
            }
        };
        Ok(PendingAppend::new(ack.pending_write().cloned(), || ack.wait()))
    }
}

fn check_is_not_internal(topic: &str) -> Result<()> {
    if is_internal(topic) {
        let reason = "the topic is an internal topic, which only the broker can write to";
        return Err(Error::invalid_topic(topic, reason));
    }
    Ok(())
}
