//! Kafka's share consumer.

use std::task::Poll;
use std::time::Duration;

use super::deliveries::{Deliveries, Source};
use super::local::WorkerPool;
use super::yielding::yield_periodically;
use crate::broker::{Broker, Engine};
use crate::config::{AcknowledgementMode, AcquireMode, ShareConsumerConfig};
use crate::consumer::{ConsumerRecord, ConsumerRecords};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::share::{
    AckAction, AcquireRequest, AcquiredRecords, BatchedStateWrite, DeliveryRange, ShareAck, ShareMember, SharePartition,
};
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Waiter, Waker};

/// A member of a share group. Members consume the same partition concurrently, and acknowledge each record
/// individually. Created by [`Broker::share_consumer`].
///
/// The API follows Kafka's `KafkaShareConsumer`. For a pool of workers,
/// [`into_deliveries`](ShareConsumer::into_deliveries) is simpler. Dropping the consumer releases the records that were
/// not acknowledged.
#[derive(Debug)]
pub struct ShareConsumer {
    engine: Arc<Engine>,
    config: ShareConsumerConfig,
    member: Arc<ShareMember>,
    waiter: Arc<Waiter>,
    /// The records that the last poll returned.
    last_polled_deliveries: Vec<PolledDelivery>,
}

/// The records of one delivery that a poll has returned, with their acknowledgements.
#[derive(Debug)]
struct PolledDelivery {
    share_partition: Arc<SharePartition>,
    range: DeliveryRange,
    records: Records,
    delivery_count: i16,
    /// The acknowledgement of each record, in offset order.
    acks: Vec<Option<AcknowledgeType>>,
    /// For each record, the sequence number of the call that submitted its acknowledgement to the share group, or 0 if
    /// the acknowledgement has not been submitted.
    ack_submission_number_by_record: Vec<u32>,
    ack_submission_count: u32,
}

/// The acknowledgement of a record, with Kafka's numeric values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AcknowledgeType {
    /// 1: the record was processed successfully.
    Accept,
    /// 2: the record is released for immediate redelivery.
    Release,
    /// 3: the record cannot be processed, and is never delivered again.
    Reject,
    /// 4: the record's acquisition lock is renewed, and the next poll returns the record again.
    Renew,
}

impl Broker {
    /// Creates a member of a share group. The group is created if it does not exist.
    ///
    /// # Errors
    ///
    /// - [`InvalidConfig`](ErrorKind::InvalidConfig) or [`InvalidGroupId`](ErrorKind::InvalidGroupId).
    /// - [`InconsistentGroupProtocol`](ErrorKind::InconsistentGroupProtocol) if a group of another kind has this name.
    /// - [`IllegalState`](ErrorKind::IllegalState) if the group has members with different settings, or is being reset or
    ///   deleted.
    pub fn share_consumer(&self, config: ShareConsumerConfig) -> Result<ShareConsumer> {
        config.check()?;
        self.engine().check_open()?;
        let engine = Arc::clone(self.engine());
        let member = engine.share_groups.join(&config)?;
        #[cfg(feature = "cron")]
        engine.jobs.declaration_waits().on_idle_worker(config.get_group_id(), || engine.clock.instant());
        Ok(ShareConsumer { engine, config, member, waiter: Arc::default(), last_polled_deliveries: Vec::new() })
    }
}

impl ShareConsumer {
    /// Replaces the subscription, starting with the next poll.
    ///
    /// In a topic that is new to the group, `share.auto.offset.reset` determines the start offset, which is durable
    /// when the call returns. A topic that does not exist yet is consumed as soon as it is created.
    ///
    /// # Errors
    ///
    /// [`InvalidTopic`](ErrorKind::InvalidTopic), [`IllegalState`](ErrorKind::IllegalState) for the group's own
    /// dead-letter topic, and disk errors.
    pub fn subscribe<S: AsRef<str>>(&mut self, topics: &[S]) -> Result<()> {
        self.engine.check_open()?;
        let topics: Vec<_> = topics.iter().map(AsRef::as_ref).collect();
        self.member.subscribe(&topics)
    }

    /// Returns the subscribed topics.
    pub fn subscription(&self) -> Vec<String> {
        self.member.topics().iter().map(ToString::to_string).collect()
    }

    /// Waits up to `timeout` for records and acquires them. The result is empty if the timeout expires. The records
    /// stay locked for `share.record.lock.duration.ms`.
    ///
    /// In `implicit` mode, the call accepts all records of the previous poll. In `explicit` mode, each of them must
    /// have been [acknowledged](ShareConsumer::acknowledge).
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) without a subscription, and in `explicit` mode if a record was not
    /// acknowledged. Also [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed) and disk errors.
    pub fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let clock = Arc::clone(&self.engine.clock);
        let deadline = clock.instant().checked_add(timeout);
        if let Some(records) = self.begin_poll(true)? {
            return Ok(records);
        }
        loop {
            let _watch = self.member.watch_for_available_records(&self.waiter)?;
            if let Some(records) = self.try_acquire(false)? {
                return Ok(records);
            }
            if deadline.is_some_and(|deadline| deadline <= clock.instant()) {
                return Ok(ConsumerRecords::default());
            }
            self.waiter.wait_until(deadline);
        }
    }

    /// Polls like [`poll`](ShareConsumer::poll), but asynchronously. Dropping the future cancels the wait and loses no
    /// record.
    ///
    /// # Errors
    ///
    /// The same as [`poll`](ShareConsumer::poll).
    pub async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        yield_periodically().await;
        let clock = Arc::clone(&self.engine.clock);
        let deadline = clock.instant().checked_add(timeout);
        self.engine.check_open()?;
        let offload = Arc::clone(&self.engine.offload);
        self.member.prepare_acquisition(&offload).await;
        if let Some(records) = offload.defer_blocking_steps(|| self.begin_poll(false)).0? {
            return Ok(records);
        }
        let waiter = Arc::clone(&self.waiter);
        let _ticket = deadline.map(|deadline| self.engine.deadlines.add(deadline, &waiter));
        loop {
            let _watch = self.member.watch_for_available_records(&waiter)?;
            if let Some(records) = offload.defer_blocking_steps(|| self.try_acquire(true)).0? {
                return Ok(records);
            }
            if deadline.is_some_and(|deadline| deadline <= clock.instant()) {
                return Ok(ConsumerRecords::default());
            }
            waiter.woken().await;
            yield_periodically().await;
            self.member.prepare_acquisition(&offload).await;
        }
    }

    /// Submits the acknowledgements of the previous poll, and tries once to acquire records.
    fn begin_poll(&mut self, may_sync: bool) -> Result<Option<ConsumerRecords>> {
        self.engine.check_open()?;
        if !self.member.is_subscribed() {
            return Err(Error::illegal_state("cannot poll: the share consumer has not subscribed to any topic"));
        }
        if self.is_explicit_ack_mode()
            && self.last_polled_deliveries.iter().any(|polled| polled.acks.iter().any(Option::is_none))
        {
            let reason = "cannot poll: a record of the last poll was not acknowledged, which \
                 share.acknowledgement.mode=explicit requires";
            return Err(Error::illegal_state(reason));
        }
        if self.waiter.take_interruption() {
            return Err(Error::new(ErrorKind::Wakeup));
        }
        // This only queues the acknowledgements. They are written to the share state log in one append with the
        // acquisition below.
        let sent = self.submit_acks(may_sync);
        let (acquired, previous) = match self.renew_locks_of_renew_acks() {
            Some(renewed) => (Ok(Some(renewed)), Vec::new()),
            None => {
                let previous = std::mem::take(&mut self.last_polled_deliveries);
                (self.try_acquire(!may_sync), previous)
            }
        };
        let written = write_pending_acks(sent);
        for (partition, outcome) in &written {
            if let Err(error) = outcome {
                tracing::warn!(%partition, "an acknowledgement failed: {error}");
            }
        }
        let failed =
            written.iter().find_map(|(_, outcome)| outcome.as_ref().err().filter(|error| !is_permanent_failure(error)));
        match (acquired, failed) {
            (Ok(None) | Err(_), Some(error)) => {
                // The acknowledgements could not be written, so their records are still acquired. Keep those records,
                // so that the next poll or commit submits the acknowledgements again.
                self.last_polled_deliveries = previous;
                self.mark_failed_acks_for_retry(&written);
                self.last_polled_deliveries.retain(|polled| polled.ack_submission_number_by_record.contains(&0));
                Err(error.clone())
            }
            (acquired, _) => acquired,
        }
    }

    fn try_acquire(&mut self, is_in_task: bool) -> Result<Option<ConsumerRecords>> {
        self.engine.check_open()?;
        if self.waiter.take_interruption() {
            return Err(Error::new(ErrorKind::Wakeup));
        }
        let mut remaining = self.config.get_max_poll_records();
        let is_whole = self.config.get_share_acquire_mode() == AcquireMode::BatchOptimized;
        while 0 < remaining {
            let request = AcquireRequest {
                member_number: self.member.member_number,
                max_records: remaining,
                max_bytes: usize::MAX,
                whole_batches: is_whole,
                is_first_record_of_poll: self.last_polled_deliveries.is_empty(),
                lock_duration: self.config.get_share_record_lock_duration(),
                is_for_in_process_handler: false,
                is_lent: false,
            };
            let acquired = if is_in_task {
                self.member.acquire_briefly(request)
            } else {
                self.member.acquire(request).map(Poll::Ready)
            };
            let acquired = match acquired {
                Ok(Poll::Ready(acquired)) => acquired,
                Ok(Poll::Pending) => {
                    self.waiter.wake(); // the poll continues after a yield
                    None
                }
                Err(error) if self.last_polled_deliveries.is_empty() => return Err(error),
                Err(_) => None, // the next poll reports an error that persists
            };
            let Some(acquired) = acquired else { break };
            remaining = remaining.saturating_sub(acquired.records.len());
            let AcquiredRecords { share_partition, range, records, delivery_count, .. } = acquired;
            self.last_polled_deliveries.push(PolledDelivery::new(share_partition, range, records, delivery_count));
            if acquired.must_be_delivered_alone {
                break;
            }
        }
        Ok((!self.last_polled_deliveries.is_empty()).then(|| self.records()))
    }

    fn records(&self) -> ConsumerRecords {
        ConsumerRecords::from_share_deliveries(
            self.last_polled_deliveries.iter().map(|polled| (polled.records.clone(), polled.delivery_count)),
        )
    }

    fn is_explicit_ack_mode(&self) -> bool {
        self.config.get_share_acknowledgement_mode() == AcknowledgementMode::Explicit
    }

    /// Acknowledges a record of the last poll. The acknowledgement takes effect with the next poll or commit.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) in `implicit` mode, and for a record that the last poll did not
    /// return.
    pub fn acknowledge(&mut self, record: &ConsumerRecord<'_>, acknowledgement: AcknowledgeType) -> Result<()> {
        self.acknowledge_offset(record.topic_partition(), record.offset(), acknowledgement)
    }

    /// Acknowledges a record like [`acknowledge`](ShareConsumer::acknowledge), but by its partition and offset, so that
    /// the record need not be kept.
    ///
    /// # Errors
    ///
    /// The same as [`acknowledge`](ShareConsumer::acknowledge).
    pub fn acknowledge_offset(
        &mut self,
        partition: &TopicPartition,
        offset: Offset,
        acknowledgement: AcknowledgeType,
    ) -> Result<()> {
        if !self.is_explicit_ack_mode() {
            let reason = "cannot acknowledge a single record: share.acknowledgement.mode is implicit, so the next poll \
             accepts all records";
            return Err(Error::illegal_state(reason));
        }
        let unknown = || {
            Error::illegal_state(format!("the last poll did not return the record at offset {offset} of {partition}"))
        };
        let mut found = self.last_polled_deliveries.iter_mut().filter(|polled| polled.records.partition() == partition);
        let (index, polled) = found.find_map(|polled| Some((polled.index_of(offset)?, polled))).ok_or_else(unknown)?;
        if polled.ack_submission_number_by_record.get(index).is_some_and(|sent| 0 < *sent) {
            return Err(unknown());
        }
        if let Some(acks) = polled.acks.get_mut(index) {
            *acks = Some(acknowledgement);
        }
        Ok(())
    }

    /// Commits the acknowledgements and waits until they are durable. In `implicit` mode, it accepts all records of the
    /// last poll.
    ///
    /// Returns the result for each partition. If one acknowledgement is invalid, none of that partition's take effect.
    /// Acknowledgements that failed because the disk was full are retried by the next commit or poll.
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed).
    pub fn commit_sync(&mut self) -> Result<Vec<(TopicPartition, Result<()>)>> {
        let acks = self.commit(true)?;
        Ok(acks.into_iter().map(|(partition, ack)| (partition, ack.wait())).collect())
    }

    /// Commits like [`commit_sync`](ShareConsumer::commit_sync), without waiting for durability.
    ///
    /// # Errors
    ///
    /// The same as [`commit_sync`](ShareConsumer::commit_sync).
    pub fn commit_async(&mut self) -> Result<Vec<(TopicPartition, ShareAck)>> {
        self.commit(false)
    }

    fn commit(&mut self, may_sync: bool) -> Result<Vec<(TopicPartition, ShareAck)>> {
        self.engine.check_open()?;
        let sent = self.submit_acks(may_sync);
        let written = write_pending_acks(sent);
        self.mark_failed_acks_for_retry(&written);
        Ok(written.into_iter().map(|(partition, outcome)| (partition, ShareAck::new(outcome))).collect())
    }

    /// Passes the acknowledgements that were not submitted yet to their share-partitions, which queue them for the next
    /// write to the share state log. For each partition, either all are queued or none.
    fn submit_acks(&mut self, may_sync: bool) -> Vec<PendingAcks> {
        let is_explicit = self.is_explicit_ack_mode();
        let mut by_partition: Vec<(Arc<SharePartition>, Vec<_>)> = Vec::new();
        for polled in &mut self.last_polled_deliveries {
            let actions = polled.take_unsubmitted_acks(is_explicit);
            match by_partition.iter_mut().find(|(share, _)| Arc::ptr_eq(share, &polled.share_partition)) {
                Some((_, others)) => others.extend(actions),
                None => by_partition.push((Arc::clone(&polled.share_partition), actions)),
            }
        }
        let sent = by_partition.into_iter().filter(|(_, actions)| !actions.is_empty());
        sent.map(|(share, actions)| (Arc::clone(&share), share.end_deliveries(actions, may_sync))).collect()
    }

    /// Marks the acknowledgements whose write failed as not submitted, so that the next poll or commit retries them.
    fn mark_failed_acks_for_retry(&mut self, written: &[(TopicPartition, AckWriteResult)]) {
        let failed =
            written.iter().filter(|(_, outcome)| outcome.as_ref().is_err_and(|error| !is_permanent_failure(error)));
        for (partition, _) in failed {
            for polled in
                self.last_polled_deliveries.iter_mut().filter(|polled| polled.records.partition() == partition)
            {
                let last = polled.ack_submission_count;
                for sent in polled.ack_submission_number_by_record.iter_mut().filter(|sent| **sent == last) {
                    *sent = 0;
                }
            }
        }
    }

    /// Renews the locks of the records that were acknowledged with `Renew`, and returns those whose locks had not
    /// expired.
    fn renew_locks_of_renew_acks(&mut self) -> Option<ConsumerRecords> {
        let lock = self.config.get_share_record_lock_duration();
        let mut renewed = Vec::new();
        for polled in &self.last_polled_deliveries {
            let is_renewed = |index: &usize| polled.acks.get(*index) == Some(&Some(AcknowledgeType::Renew));
            for index in (0..polled.acks.len()).filter(is_renewed) {
                let Some(part) = polled.range_at(index) else { continue };
                match polled.share_partition.renew_lock(part, lock) {
                    Ok(_) => renewed.push(polled.copy_with_single_record(index, part)),
                    Err(error) => tracing::warn!("cannot renew the lock of a record; it will be redelivered: {error}"),
                }
            }
        }
        if renewed.is_empty() {
            return None;
        }
        self.last_polled_deliveries = renewed;
        Some(self.records())
    }

    /// Returns a handle with which another thread can interrupt a poll. The poll fails with
    /// [`Wakeup`](ErrorKind::Wakeup), and no record is lost.
    pub fn waker(&self) -> Waker {
        Waker::new(&self.waiter)
    }

    /// Converts the consumer into a source for a pool of workers, each of which takes one record at a time.
    /// Unacknowledged records of the last poll are released.
    pub fn into_deliveries(mut self) -> Deliveries {
        self.release_records_or_log_error();
        let lock_duration = Some(self.config.get_max_poll_interval());
        let pool = WorkerPool::new(Arc::clone(&self.engine), Arc::clone(&self.member), lock_duration, false);
        Deliveries(Source::Local(pool))
    }

    /// Commits the acknowledgements, releases the other records, and leaves the group.
    ///
    /// In `implicit` mode, records of the last poll that were not committed are released, not accepted. The call does
    /// not wait for durability. Call [`commit_sync`](ShareConsumer::commit_sync) first to accept those records or to
    /// wait.
    ///
    /// # Errors
    ///
    /// The error of the first acknowledgement that failed.
    pub fn close(mut self) -> Result<()> {
        self.release_acquired_records()
    }

    fn release_records_or_log_error(&mut self) {
        if let Err(error) = self.release_acquired_records() {
            tracing::warn!(
                "cannot release the records of a share consumer; they are redelivered when their locks expire: \
                 {error}"
            );
        }
    }

    fn release_acquired_records(&mut self) -> Result<()> {
        if self.engine.check_open().is_err() {
            self.last_polled_deliveries.clear(); // the broker released them when it closed
            return Ok(());
        }
        let sent = if self.is_explicit_ack_mode() { self.submit_acks(false) } else { Vec::new() };
        let outcome = write_pending_acks(sent).into_iter().try_for_each(|(_, outcome)| outcome.map(drop));
        let has_records = !std::mem::take(&mut self.last_polled_deliveries).is_empty();
        let released = if has_records { self.member.release_all(true).map(drop) } else { Ok(()) };
        outcome.and(released)
    }
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        self.release_records_or_log_error();
    }
}

/// A share-partition, and the state log write that will persist its pending acknowledgements.
type PendingAcks = (Arc<SharePartition>, Result<Option<Arc<BatchedStateWrite>>>);

type AckWriteResult = Result<Option<crate::topic::PendingWrite>>;

/// Returns whether a failed acknowledgement would fail again if it were retried.
fn is_permanent_failure(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidRecordState { .. } | ErrorKind::UnknownTopicOrPartition { .. })
}

fn write_pending_acks(sent: Vec<PendingAcks>) -> Vec<(TopicPartition, AckWriteResult)> {
    let write = |(share, marked): PendingAcks| {
        let outcome = marked.and_then(|round| round.map(|round| share.write_state_changes(&round)).transpose());
        (share.name().clone(), outcome)
    };
    sent.into_iter().map(write).collect()
}

/// Returns the part of `delivery` that consists of the record at `offset`.
fn single_record_range(delivery: DeliveryRange, offset: Offset) -> DeliveryRange {
    DeliveryRange { first: offset, last: offset, record_count: 1, ..delivery }
}

impl PolledDelivery {
    fn new(share_partition: Arc<SharePartition>, range: DeliveryRange, records: Records, delivery_count: i16) -> Self {
        let len = records.len();
        PolledDelivery {
            share_partition,
            range,
            records,
            delivery_count,
            acks: vec![None; len],
            ack_submission_number_by_record: vec![0; len],
            ack_submission_count: 0,
        }
    }

    /// Returns the index of the record at `offset`.
    fn index_of(&self, offset: Offset) -> Option<usize> {
        if offset < self.range.first || self.range.last < offset {
            return None;
        }
        if self.range.last - self.range.first + 1 == self.range.record_count {
            return usize::try_from(offset - self.range.first).ok(); // the offsets have no gaps
        }
        self.records.iter().position(|record| record.offset() == offset)
    }

    fn range_at(&self, index: usize) -> Option<DeliveryRange> {
        let offset = self.records.iter().nth(index)?.offset();
        Some(single_record_range(self.range, offset))
    }

    /// Returns a copy that holds only the record at `index`.
    fn copy_with_single_record(&self, index: usize, range: DeliveryRange) -> PolledDelivery {
        let mut records = self.records.clone();
        if 0 < index {
            records.split_to(index);
        }
        PolledDelivery::new(Arc::clone(&self.share_partition), range, records.split_to(1), self.delivery_count)
    }

    /// Marks the unsubmitted acknowledgements as submitted, and returns them. In `implicit` mode, all records are
    /// accepted.
    fn take_unsubmitted_acks(&mut self, is_explicit: bool) -> Vec<(DeliveryRange, AckAction)> {
        self.ack_submission_count += 1;
        if !is_explicit {
            if self.ack_submission_number_by_record.first().is_some_and(|submission| 0 < *submission) {
                return Vec::new();
            }
            self.ack_submission_number_by_record.fill(self.ack_submission_count);
            return vec![(self.range, AckAction::Accept)];
        }
        let mut actions: Vec<(DeliveryRange, AckAction)> = Vec::new();
        let offsets = self.records.iter().map(|record| record.offset());
        for ((offset, ack), submission) in offsets.zip(&self.acks).zip(&mut self.ack_submission_number_by_record) {
            let action = match ack {
                Some(AcknowledgeType::Accept) => AckAction::Accept,
                Some(AcknowledgeType::Release) => AckAction::Release,
                Some(AcknowledgeType::Reject) => AckAction::Reject("the consumer rejected it".to_owned()),
                Some(AcknowledgeType::Renew) | None => continue,
            };
            if 0 < *submission {
                continue;
            }
            *submission = self.ack_submission_count;
            match actions.last_mut() {
                // Consecutive accepted records are merged into one range.
                Some((last, AckAction::Accept)) if matches!(action, AckAction::Accept) && last.last + 1 == offset => {
                    (last.last, last.record_count) = (offset, last.record_count + 1);
                }
                _ => actions.push((single_record_range(self.range, offset), action)),
            }
        }
        actions
    }
}
