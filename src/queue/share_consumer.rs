//! Kafka's share consumer.

use std::time::Duration;

use super::deliveries::Deliveries;
use super::yielding::yield_periodically;
use crate::broker::{Broker, Engine};
use crate::config::{AcknowledgementMode, AcquireMode, ShareConsumerConfig};
use crate::consumer::{ConsumerRecord, ConsumerRecords};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::share::{Acquired, Part, Round, ShareAck, ShareMember, SharePartition, Verdict, Want};
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Waiter, Waker};

/// Reads records as a member of a share group: members take records of one partition side by side, and each record is acknowledged.
/// Made by [`Broker::share_consumer`].
///
/// It is Kafka's, for programs that know it. For a pool of workers [`into_deliveries`](ShareConsumer::into_deliveries) is shorter.
/// Dropping it releases what was not acknowledged.
#[derive(Debug)]
pub struct ShareConsumer {
    engine: Arc<Engine>,
    config: ShareConsumerConfig,
    member: Arc<ShareMember>,
    waiter: Arc<Waiter>,
    /// What the last poll returned.
    polled: Vec<Polled>,
}

/// Records that a poll has returned.
#[derive(Debug)]
struct Polled {
    share: Arc<SharePartition>,
    part: Part,
    records: Records,
    count: i16,
    /// What was said of them, in their order.
    said: Vec<Option<AcknowledgeType>>,
    /// With which sending each went to the group; 0: with none.
    sent: Vec<u32>,
    sendings: u32,
}

/// What becomes of a record, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AcknowledgeType {
    /// 1: it is done.
    Accept,
    /// 2: it is delivered again, at once.
    Release,
    /// 3: it is never delivered again.
    Reject,
    /// 4: its time begins anew, and the next poll returns it once more.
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
        let member = engine.shares.join(&config)?;
        Ok(ShareConsumer { engine, config, member, waiter: Arc::default(), polled: Vec::new() })
    }
}

impl ShareConsumer {
    /// Takes records of these topics from the next poll on, instead of those subscribed to before. A group begins in a topic
    /// where `share.auto.offset.reset` says, and that is durable when this returns. A topic that is not there yet is read as
    /// soon as it is.
    ///
    /// # Errors
    ///
    /// [`InvalidTopic`](ErrorKind::InvalidTopic), [`IllegalState`](ErrorKind::IllegalState) for the topic of the group's own dead
    /// letters, and what the disk answers.
    pub fn subscribe<S: AsRef<str>>(&mut self, topics: &[S]) -> Result<()> {
        self.engine.check_open()?;
        let topics: Vec<_> = topics.iter().map(AsRef::as_ref).collect();
        self.member.subscribe(&topics)
    }

    /// The topics that it has subscribed to.
    pub fn subscription(&self) -> Vec<String> {
        self.member.topics().iter().map(ToString::to_string).collect()
    }

    /// Returns records as soon as there are any, or none after `timeout`. They belong to this member for
    /// `share.record.lock.duration.ms`.
    ///
    /// In the mode `implicit` it accepts all records of the last poll. In the mode `explicit` each of them has to be
    /// [acknowledged](ShareConsumer::acknowledge) before.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) without a subscription, and in the mode `explicit` if a record was not
    /// acknowledged; [`Wakeup`](ErrorKind::Wakeup), [`Closed`](ErrorKind::Closed), and what the disk answers.
    pub fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let clock = Arc::clone(&self.engine.clock);
        let deadline = clock.instant().checked_add(timeout);
        if let Some(records) = self.begin_poll()? {
            return Ok(records);
        }
        loop {
            let _watch = self.member.watch(&self.waiter)?;
            if let Some(records) = self.look()? {
                return Ok(records);
            }
            if deadline.is_some_and(|deadline| deadline <= clock.instant()) {
                return Ok(ConsumerRecords::default());
            }
            self.waiter.wait_until(deadline);
        }
    }

    /// As [`poll`](ShareConsumer::poll), for asynchronous code. Dropping the future ends the wait, and no record is lost by it.
    ///
    /// # Errors
    ///
    /// As [`poll`](ShareConsumer::poll).
    pub async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        yield_periodically().await;
        let clock = Arc::clone(&self.engine.clock);
        let deadline = clock.instant().checked_add(timeout);
        if let Some(records) = self.begin_poll()? {
            return Ok(records);
        }
        let waiter = Arc::clone(&self.waiter);
        let _ticket = deadline.map(|deadline| self.engine.deadlines.add(deadline, &waiter));
        loop {
            let _watch = self.member.watch(&waiter)?;
            if let Some(records) = self.look()? {
                return Ok(records);
            }
            if deadline.is_some_and(|deadline| deadline <= clock.instant()) {
                return Ok(ConsumerRecords::default());
            }
            waiter.woken().await;
        }
    }

    /// Ends the last poll, and looks for records once.
    fn begin_poll(&mut self) -> Result<Option<ConsumerRecords>> {
        self.engine.check_open()?;
        if !self.member.is_subscribed() {
            return Err(Error::illegal_state("the share consumer has subscribed to no topic"));
        }
        if self.is_explicit() && self.polled.iter().any(|polled| polled.said.iter().any(Option::is_none)) {
            let reason =
                "a record of the last poll was not acknowledged, which share.acknowledgement.mode=explicit asks for";
            return Err(Error::illegal_state(reason));
        }
        if self.waiter.take_interruption() {
            return Err(Error::new(ErrorKind::Wakeup));
        }
        // They are written together with what is taken next.
        let sent = self.send();
        let (looked, former) = match self.take_renewed() {
            Some(renewed) => (Ok(Some(renewed)), Vec::new()),
            None => {
                let former = std::mem::take(&mut self.polled);
                (self.look(), former)
            }
        };
        let written = write_all(sent);
        for (partition, outcome) in &written {
            if let Err(error) = outcome {
                tracing::warn!(%partition, "an acknowledgement failed: {error}");
            }
        }
        let failed = written.iter().find_map(|(_, outcome)| outcome.as_ref().err().filter(|error| !is_over(error)));
        match (looked, failed) {
            (Ok(None) | Err(_), Some(error)) => {
                // The records are in its hands as before: the next call sends that again.
                self.polled = former;
                self.take_back(&written);
                self.polled.retain(|polled| polled.sent.contains(&0));
                Err(error.clone())
            }
            (looked, _) => looked,
        }
    }

    fn look(&mut self) -> Result<Option<ConsumerRecords>> {
        self.engine.check_open()?;
        if self.waiter.take_interruption() {
            return Err(Error::new(ErrorKind::Wakeup));
        }
        let mut left = self.config.get_max_poll_records();
        let is_whole = self.config.get_share_acquire_mode() == AcquireMode::BatchOptimized;
        while 0 < left {
            let want = Want {
                member: self.member.number,
                count: left,
                bytes: usize::MAX,
                is_whole,
                is_first: self.polled.is_empty(),
                lock: self.config.get_share_record_lock_duration(),
                has_handler: false,
            };
            let acquired = match self.member.acquire(want) {
                Ok(acquired) => acquired,
                Err(error) if self.polled.is_empty() => return Err(error),
                Err(_) => None, // it comes again
            };
            let Some(acquired) = acquired else { break };
            left = left.saturating_sub(acquired.records.len());
            let is_alone = acquired.is_alone;
            self.polled.push(Polled::new(acquired));
            if is_alone {
                break;
            }
        }
        Ok((!self.polled.is_empty()).then(|| self.records()))
    }

    fn records(&self) -> ConsumerRecords {
        ConsumerRecords::delivered(self.polled.iter().map(|polled| (polled.records.clone(), polled.count)))
    }

    fn is_explicit(&self) -> bool {
        self.config.get_share_acknowledgement_mode() == AcknowledgementMode::Explicit
    }

    /// Says what becomes of a record of the last poll. It takes effect with the next poll or commit.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) in the mode `implicit`, and for a record that the last poll did not return.
    pub fn acknowledge(&mut self, record: &ConsumerRecord<'_>, acknowledgement: AcknowledgeType) -> Result<()> {
        self.acknowledge_offset(record.topic_partition(), record.offset(), acknowledgement)
    }

    /// As [`acknowledge`](ShareConsumer::acknowledge), for a record whose bytes are gone already.
    ///
    /// # Errors
    ///
    /// As [`acknowledge`](ShareConsumer::acknowledge).
    pub fn acknowledge_offset(
        &mut self,
        partition: &TopicPartition,
        offset: Offset,
        acknowledgement: AcknowledgeType,
    ) -> Result<()> {
        if !self.is_explicit() {
            let reason = "share.acknowledgement.mode is implicit: the next poll accepts all records";
            return Err(Error::illegal_state(reason));
        }
        let unknown = || {
            Error::illegal_state(format!("the last poll did not return the record at offset {offset} of {partition}"))
        };
        let found = self.polled.iter_mut().filter(|polled| polled.records.partition() == partition);
        let (polled, at) = found
            .filter_map(|polled| Some((polled.find(offset)?, polled)))
            .map(|(at, polled)| (polled, at))
            .next()
            .ok_or_else(unknown)?;
        if polled.sent.get(at).is_some_and(|sent| 0 < *sent) {
            return Err(unknown());
        }
        if let Some(said) = polled.said.get_mut(at) {
            *said = Some(acknowledgement);
        }
        Ok(())
    }

    /// Sends what was acknowledged, or in the mode `implicit` accepts all of the last poll, and waits until that is durable.
    /// Returns the outcome for each partition: one wrong record in it has none of them take effect. What the disk had no room
    /// for is sent again by the next call, or by the next poll.
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed).
    pub fn commit_sync(&mut self) -> Result<Vec<(TopicPartition, Result<()>)>> {
        let acks = self.commit_async()?;
        Ok(acks.into_iter().map(|(partition, ack)| (partition, ack.wait())).collect())
    }

    /// As [`commit_sync`](ShareConsumer::commit_sync), without waiting.
    ///
    /// # Errors
    ///
    /// As [`commit_sync`](ShareConsumer::commit_sync).
    pub fn commit_async(&mut self) -> Result<Vec<(TopicPartition, ShareAck)>> {
        self.engine.check_open()?;
        let sent = self.send();
        let written = write_all(sent);
        self.take_back(&written);
        Ok(written.into_iter().map(|(partition, outcome)| (partition, ShareAck::new(outcome))).collect())
    }

    /// Marks what was said and not sent yet, each partition as a whole.
    fn send(&mut self) -> Vec<Sent> {
        let is_explicit = self.is_explicit();
        let mut by_partition: Vec<(Arc<SharePartition>, Vec<_>)> = Vec::new();
        for polled in &mut self.polled {
            let verdicts = polled.take_said(is_explicit);
            match by_partition.iter_mut().find(|(share, _)| Arc::ptr_eq(share, &polled.share)) {
                Some((_, others)) => others.extend(verdicts),
                None => by_partition.push((Arc::clone(&polled.share), verdicts)),
            }
        }
        let sent = by_partition.into_iter().filter(|(_, verdicts)| !verdicts.is_empty());
        sent.map(|(share, verdicts)| (Arc::clone(&share), share.end(verdicts))).collect()
    }

    /// What could not be written counts as not sent.
    fn take_back(&mut self, written: &[(TopicPartition, Outcome)]) {
        let failed = written.iter().filter(|(_, outcome)| outcome.as_ref().is_err_and(|error| !is_over(error)));
        for (partition, _) in failed {
            for polled in self.polled.iter_mut().filter(|polled| polled.records.partition() == partition) {
                let last = polled.sendings;
                polled.sent.iter_mut().filter(|sent| **sent == last).for_each(|sent| *sent = 0);
            }
        }
    }

    /// The records of the last poll whose time is to begin anew, if that was in time.
    fn take_renewed(&mut self) -> Option<ConsumerRecords> {
        let lock = self.config.get_share_record_lock_duration();
        let mut renewed = Vec::new();
        for polled in &self.polled {
            let is_renewed = |at: &usize| polled.said.get(*at) == Some(&Some(AcknowledgeType::Renew));
            for at in (0..polled.said.len()).filter(is_renewed) {
                let Some(part) = polled.part_at(at) else { continue };
                match polled.share.renew(part, lock) {
                    Ok(()) => renewed.push(polled.one(at, part)),
                    Err(error) => tracing::warn!("a record cannot be renewed, and comes again: {error}"),
                }
            }
        }
        if renewed.is_empty() {
            return None;
        }
        self.polled = renewed;
        let records = self.records();
        Some(records)
    }

    /// What ends a wait from another thread: the poll fails with [`Wakeup`](ErrorKind::Wakeup), and no record is lost.
    pub fn waker(&self) -> Waker {
        Waker::new(&self.waiter)
    }

    /// Hands the subscription over to a pool of workers, each of which takes one record at a time. What the last poll returned
    /// and was not acknowledged is released.
    pub fn into_deliveries(mut self) -> Deliveries {
        self.release_or_log();
        Deliveries::new(Arc::clone(&self.engine), Arc::clone(&self.member), Some(self.config.get_max_poll_interval()))
    }

    /// Sends what was acknowledged, releases the other records, and leaves the group.
    ///
    /// # Errors
    ///
    /// The first acknowledgement's that failed.
    pub fn close(mut self) -> Result<()> {
        self.release()
    }

    fn release_or_log(&mut self) {
        if let Err(error) = self.release() {
            tracing::warn!(
                "records of a share consumer were not released, and come again when their time is over: {error}"
            );
        }
    }

    fn release(&mut self) -> Result<()> {
        if self.engine.check_open().is_err() {
            self.polled.clear(); // the broker has given them back
            return Ok(());
        }
        let sent = if self.is_explicit() { self.send() } else { Vec::new() };
        let outcome = write_all(sent).into_iter().try_for_each(|(_, outcome)| outcome.map(drop));
        let has_some = !std::mem::take(&mut self.polled).is_empty();
        let released = if has_some { self.member.give_back(true).map(drop) } else { Ok(()) };
        outcome.and(released)
    }
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        self.release_or_log();
    }
}

/// What was marked in a partition, and is to be written.
type Sent = (Arc<SharePartition>, Result<Option<Arc<Round>>>);

type Outcome = Result<Option<crate::topic::PendingWrite>>;

/// Whether an acknowledgement that has failed would do so again.
fn is_over(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidRecordState { .. } | ErrorKind::UnknownTopicOrPartition { .. })
}

fn write_all(sent: Vec<Sent>) -> Vec<(TopicPartition, Outcome)> {
    let write = |(share, marked): Sent| {
        let outcome = marked.and_then(|round| round.map(|round| share.write(&round)).transpose());
        (share.name().clone(), outcome)
    };
    sent.into_iter().map(write).collect()
}

impl Polled {
    fn new(acquired: Acquired) -> Self {
        let Acquired { share, records, part, count, .. } = acquired;
        let len = records.len();
        Polled { share, part, records, count, said: vec![None; len], sent: vec![0; len], sendings: 0 }
    }

    /// The place of a record.
    fn find(&self, offset: Offset) -> Option<usize> {
        if offset < self.part.first || self.part.last < offset {
            return None;
        }
        if self.part.last - self.part.first + 1 == self.part.len {
            return usize::try_from(offset - self.part.first).ok(); // no hole is before it
        }
        self.records.iter().position(|record| record.offset() == offset)
    }

    fn part_at(&self, at: usize) -> Option<Part> {
        let offset = self.records.iter().nth(at)?.offset();
        Some(Part { first: offset, last: offset, len: 1, delivery: self.part.delivery })
    }

    /// One of the records by itself.
    fn one(&self, at: usize, part: Part) -> Polled {
        let mut records = self.records.clone();
        if 0 < at {
            records.split_to(at);
        }
        let records = records.split_to(1);
        let share = Arc::clone(&self.share);
        Polled { share, part, records, count: self.count, said: vec![None], sent: vec![0], sendings: 0 }
    }

    /// What is to be sent: in the mode `implicit` that all is accepted.
    fn take_said(&mut self, is_explicit: bool) -> Vec<(Part, Verdict)> {
        self.sendings += 1;
        if !is_explicit {
            if self.sent.first().is_some_and(|sent| 0 < *sent) {
                return Vec::new();
            }
            self.sent.fill(self.sendings);
            return vec![(self.part, Verdict::Accept)];
        }
        let mut verdicts: Vec<(Part, Verdict)> = Vec::new();
        let offsets = self.records.iter().map(|record| record.offset());
        for ((offset, said), sent) in offsets.zip(&self.said).zip(&mut self.sent) {
            let verdict = match said {
                Some(AcknowledgeType::Accept) => Verdict::Accept,
                Some(AcknowledgeType::Release) => Verdict::Release,
                Some(AcknowledgeType::Reject) => Verdict::Reject("the consumer rejected it".to_owned()),
                Some(AcknowledgeType::Renew) | None => continue,
            };
            if 0 < *sent {
                continue;
            }
            *sent = self.sendings;
            match verdicts.last_mut() {
                // Neighbours that are accepted are one part.
                Some((last, Verdict::Accept)) if matches!(verdict, Verdict::Accept) && last.last + 1 == offset => {
                    (last.last, last.len) = (offset, last.len + 1);
                }
                _ => {
                    let part = Part { first: offset, last: offset, len: 1, delivery: self.part.delivery };
                    verdicts.push((part, verdict));
                }
            }
        }
        verdicts
    }
}
