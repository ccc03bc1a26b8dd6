//! How a record gets into a batch: what it is checked for, what it may wait for, and what `flush` waits for.

use std::collections::HashSet;
use std::time::Instant;

use super::accumulator::{ALONE_MAX, Alone, PartitionQueue, Placed, Unplaced};
use super::batch::SentBatch;
use super::cached_clock;
use super::memory::Share;
use super::producer_core::Shared;
use super::store_limit::make_room;
use super::sync_sender;
use super::topic_queues::TopicQueue;
use super::transaction_manager::{SentIn, too_late};
use crate::client::{OwnedRecord, ProducerRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::ack::{Ack, Facts, Sent, Sizes};
use crate::producer::partitioner::{Choice, choose};
use crate::sync::Arc;
use crate::topic::no_partition;
use crate::types::{Durability, Timestamp};
use crate::wait::Waiter;

/// Why a record is in no batch.
pub(in crate::producer) enum Unsent {
    Refused(Error),
    /// Something has to come first.
    Waits(Need),
}

/// What a record waits for.
pub(in crate::producer) enum Need {
    /// So many bytes of the producer's memory.
    Memory(usize),
    /// The topic or the partition that this error names.
    Topic(Error),
    /// Room for so many bytes in the store.
    Room(u64),
}

/// A record on its way into a batch.
pub(in crate::producer) struct Attempt<'r, 'a> {
    pub(in crate::producer) record: &'r ProducerRecord<'a>,
    pub(in crate::producer) timestamp: Timestamp,
    pub(in crate::producer) sent_in: SentIn,
    /// What the application's partitioner said, which is asked once.
    pub(in crate::producer) chosen: Option<i32>,
    /// Memory that it has waited for.
    pub(in crate::producer) granted: Option<Share>,
    /// Where it went.
    pub(in crate::producer) placed: Placed,
    /// Where it is, if it was appended alone.
    pub(in crate::producer) alone: Option<Alone>,
    /// Records that may follow it into its batch, as they are: of the same topic and time, and for the same partition.
    pub(in crate::producer) behind: &'r [ProducerRecord<'a>],
    /// How many of these did.
    pub(in crate::producer) taken: usize,
}

/// The batch of a record that was placed; `None` if it was appended alone. Two words, like all that `send` passes on.
pub(in crate::producer) type Placement = std::result::Result<Option<Arc<SentBatch>>, Box<Unsent>>;

impl<'r, 'a> Attempt<'r, 'a> {
    #[inline]
    pub(in crate::producer) fn new(record: &'r ProducerRecord<'a>, timestamp: Timestamp, sent_in: SentIn) -> Self {
        Attempt {
            record,
            timestamp,
            sent_in,
            chosen: None,
            granted: None,
            placed: Placed::default(),
            alone: None,
            behind: &[],
            taken: 0,
        }
    }

    /// The acknowledgement of the record, which was placed.
    #[inline]
    pub(in crate::producer) fn ack(&mut self, batch: Option<Arc<SentBatch>>) -> Ack {
        let Attempt { record, timestamp, placed: Placed { delta, .. }, .. } = *self;
        let facts = Facts { sizes: Sizes::of(record), timestamp };
        match (batch, self.alone.take()) {
            (Some(batch), _) => Ack::sent(Sent { batch, delta, facts, wanted: record.durability }),
            (None, Some(alone)) => Ack::written(alone, facts),
            (None, None) => Ack::refused(Error::illegal_state("the record went nowhere")),
        }
    }
}

impl Shared {
    /// Sends a record, and waits for what it needs.
    #[inline]
    pub(in crate::producer) fn send(&self, record: &ProducerRecord<'_>) -> Result<Ack> {
        let (timestamp, sent_in) = self.begin(record)?;
        let mut attempt = Attempt::new(record, timestamp, sent_in);
        match self.place(&mut attempt) {
            Ok(batch) => Ok(attempt.ack(batch)),
            Err(unsent) => self.acknowledge(sent_in, self.send_later(attempt, *unsent, self.deadline())),
        }
    }

    #[cold]
    pub(super) fn send_later(
        &self,
        mut attempt: Attempt<'_, '_>,
        mut unsent: Unsent,
        deadline: Option<Instant>,
    ) -> Result<Ack> {
        let outcome = loop {
            self.take_back(&mut attempt);
            let need = match unsent {
                Unsent::Refused(error) => break Err(error),
                Unsent::Waits(need) => need,
            };
            match self.wait_for(need, deadline) {
                Ok(share) => attempt.granted = share,
                Err(error) => break Err(error),
            }
            match self.place(&mut attempt) {
                Ok(batch) => break Ok(attempt.ack(batch)),
                Err(other) => unsent = *other,
            }
        };
        self.take_back(&mut attempt);
        outcome
    }

    /// Takes back memory that an attempt had no use for.
    pub(in crate::producer) fn take_back(&self, attempt: &mut Attempt<'_, '_>) {
        if let Some(unused) = attempt.granted.take() {
            self.memory.give_back(unused);
        }
    }

    /// Sends a record, with as many of those behind it as can share its batch. Returns its acknowledgement, and how
    /// many followed. Topics that did not come in time are `missing`, and not waited for again.
    pub(super) fn send_run<'a>(
        &self,
        (record, behind): (&ProducerRecord<'a>, &[ProducerRecord<'a>]),
        sent_in: SentIn,
        missing: &mut HashSet<&'a str>,
    ) -> (Result<Ack>, usize) {
        let timestamp = match self.begin(record) {
            Ok((timestamp, _)) => timestamp,
            Err(error) => return (Err(error), 0),
        };
        let mut attempt = Attempt { behind, ..Attempt::new(record, timestamp, sent_in) };
        match self.place(&mut attempt) {
            Ok(batch) => (Ok(attempt.ack(batch)), attempt.taken),
            Err(unsent) => {
                attempt.behind = &[];
                let is_for_topic = matches!(*unsent, Unsent::Waits(Need::Topic(_)));
                let was_missing = is_for_topic && missing.contains(record.topic);
                let deadline = if was_missing { Some(self.engine.clock.instant()) } else { self.deadline() };
                let outcome = self.send_later(attempt, *unsent, deadline);
                if is_for_topic && outcome.is_err() {
                    missing.insert(record.topic);
                }
                (self.acknowledge(sent_in, outcome), 0)
            }
        }
    }

    /// Sends a record if that needs no waiting.
    pub(in crate::producer) fn try_send(&self, record: &ProducerRecord<'_>) -> Result<Ack> {
        let (timestamp, sent_in) = self.begin(record)?;
        let mut attempt = Attempt::new(record, timestamp, sent_in);
        let mut placed = self.place(&mut attempt);
        if let Err(unsent) = &placed
            && let Unsent::Waits(Need::Room(size)) = **unsent
        {
            match self.make_room(size, Some(self.engine.clock.instant())) {
                Ok(()) => placed = self.place(&mut attempt),
                Err(error) => return self.acknowledge(sent_in, Err(error)),
            }
        }
        let unsent = match placed {
            Ok(batch) => return Ok(attempt.ack(batch)),
            Err(unsent) => unsent,
        };
        self.acknowledge(
            sent_in,
            Err(match *unsent {
                Unsent::Refused(error) | Unsent::Waits(Need::Topic(error)) => error,
                Unsent::Waits(Need::Room(_)) => self.engine.topics.usage().full(),
                Unsent::Waits(Need::Memory(bytes)) => {
                    self.press();
                    return Err(self.memory.exhausted(bytes));
                }
            }),
        )
    }

    /// Has the interceptors told what becomes of a record, before its application is.
    pub(in crate::producer) fn intercept(&self, record: OwnedRecord, sent: Result<Ack>) -> Result<Ack> {
        let headers = record.headers;
        match &sent {
            Ok(ack) => {
                let interceptors = self.interceptors.clone();
                ack.twin().on_complete(move |outcome| interceptors.on_acknowledgement(&outcome, &headers));
            }
            Err(error) => self.interceptors.on_acknowledgement(&Err(error.clone()), &headers),
        }
        sent
    }

    /// What `send` refuses by itself. Returns the record's time and transaction.
    #[inline]
    pub(in crate::producer) fn begin(&self, record: &ProducerRecord<'_>) -> Result<(Timestamp, SentIn)> {
        let sent_in = self.check_send()?;
        if let Some(partition) = record.partition.filter(|partition| *partition < 0) {
            return Err(Error::illegal_argument(format!("a partition cannot be negative, as {partition} is")));
        }
        let now = cached_clock::now(&*self.engine.clock);
        match record.timestamp {
            None => Ok((now, sent_in)),
            Some(timestamp) if timestamp < 0 => {
                Err(Error::illegal_argument(format!("a timestamp cannot be negative, as {timestamp} is")))
            }
            Some(timestamp) => Ok((timestamp, sent_in)),
        }
    }

    /// The acknowledgement of what came of a record.
    #[inline]
    pub(in crate::producer) fn acknowledge(&self, sent_in: SentIn, outcome: Result<Ack>) -> Result<Ack> {
        match outcome {
            Ok(ack) => Ok(ack),
            Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::IllegalArgument { .. }) => Err(error),
            Err(error) => {
                self.stats.note_refused();
                self.note_refusal(sent_in, &error)?;
                Ok(Ack::refused(error))
            }
        }
    }

    /// Chooses the partition, checks the record against its topic, and puts it into a batch.
    #[inline]
    pub(in crate::producer) fn place(&self, attempt: &mut Attempt<'_, '_>) -> Placement {
        let missing = |error| {
            let awaited = self.is_awaited(error);
            Err(Box::new(awaited.map_or_else(Unsent::Refused, |error| Unsent::Waits(Need::Topic(error)))))
        };
        self.queues.with(self, attempt.record.topic, |queues| self.place_in(queues, attempt), missing)
    }

    #[inline]
    pub(super) fn place_in(&self, queues: &TopicQueue, attempt: &mut Attempt<'_, '_>) -> Placement {
        let Attempt { record, timestamp, .. } = *attempt;
        let now = if record.timestamp.is_some() { cached_clock::now(&*self.engine.clock) } else { timestamp };
        let size = queues.check(record, timestamp, now).map_err(|error| Box::new(Unsent::Refused(error)))?;
        let count = queues.count();
        let choice = match attempt.chosen {
            Some(partition) => Choice { partition, is_sticky: false },
            None => choose(record, &self.config, &queues.sticky, count).map_err(|error| unchosen(attempt, error))?,
        };
        let number = usize::try_from(choice.partition).unwrap_or(usize::MAX);
        let made;
        let queue = match queues.queue(number) {
            Some(queue) => queue,
            None => {
                made = self.make_queue(queues, choice.partition)?;
                &made
            }
        };
        if self.engine.topics.reserve().is_disk_full() {
            self.engine.shares.reclaim();
        }
        let usage = self.engine.topics.usage();
        if usage.limit().is_some() && !usage.has_room(size as u64 + queue.queued_bytes()) {
            return Err(Box::new(Unsent::Waits(Need::Room(size as u64 + queue.queued_bytes()))));
        }
        if self.config.get_partitioner().is_some() {
            attempt.chosen = Some(choice.partition);
        }
        attempt.behind = attempt.behind.get(..self.joint(queues, attempt, now)).unwrap_or_default();
        if record.durability == Durability::Os
            && sync_sender::take_wait()
            && attempt.behind.is_empty()
            && size <= ALONE_MAX
        {
            let _ = queue.append_alone(self, attempt, now);
        }
        let batch = match attempt.alone {
            Some(_) => None,
            None => Some(queue.push(self, attempt).map_err(|unplaced| self.unplaced(queue, unplaced))?),
        };
        let Placed { size, complete, .. } = attempt.placed;
        if choice.is_sticky && count > 1 {
            let is_adaptive = self.config.get_partitioner_adaptive();
            let queued = |number| if is_adaptive { queues.queued_bytes(number) } else { 0 };
            queues.sticky.on_append(size, complete, count, queued);
        }
        Ok(batch)
    }

    /// How many of the records behind the one of `attempt` may follow it without another look at them.
    #[inline]
    fn joint(&self, queues: &TopicQueue, attempt: &Attempt<'_, '_>, now: Timestamp) -> usize {
        let Attempt { record: first, behind, .. } = attempt;
        if behind.is_empty() || self.config.get_partitioner().is_some() || self.engine.topics.usage().limit().is_some()
        {
            return 0;
        }
        let has_choice = queues.count() > 1;
        let mut left = self.config.get_batch_size(); // who goes on behind them looks at the others
        let follows = |record: &&ProducerRecord<'_>| {
            let size = || queues.check(record, now, now).ok();
            record.topic == first.topic
                && record.timestamp.is_none()
                && record.durability == first.durability
                && record.partition == first.partition
                && !(has_choice && record.partition.is_none() && (record.key.is_some() || first.key.is_some()))
                && size().and_then(|size| left.checked_sub(size)).map(|rest| left = rest).is_some()
        };
        if first.timestamp.is_some() { 0 } else { behind.iter().take_while(follows).count() }
    }

    /// The queue of a partition, for its first record.
    #[cold]
    fn make_queue(&self, queues: &TopicQueue, partition: i32) -> std::result::Result<Arc<PartitionQueue>, Box<Unsent>> {
        let number = usize::try_from(partition).ok().filter(|_| partition < queues.count());
        let queue = number.and_then(|number| self.queues.make(self, &queues.name, number));
        queue.ok_or_else(|| match self.check_open() {
            Err(error) => Box::new(Unsent::Refused(error)),
            Ok(()) => Box::new(Unsent::Waits(Need::Topic(no_partition(&queues.name, partition, queues.count())))),
        })
    }

    #[cold]
    pub(super) fn unplaced(&self, queue: &PartitionQueue, unplaced: Unplaced) -> Box<Unsent> {
        Box::new(match unplaced {
            Unplaced::NeedsMemory(bytes) => Unsent::Waits(Need::Memory(bytes)),
            Unplaced::TooLate => Unsent::Refused(too_late()),
            // The topic was deleted, or the producer closed.
            Unplaced::Retired => match self.check_open() {
                Err(error) => Unsent::Refused(error),
                Ok(()) => {
                    let topic = queue.name.topic().to_owned();
                    Unsent::Waits(Need::Topic(Error::new(ErrorKind::UnknownTopicOrPartition {
                        topic,
                        partition: None,
                    })))
                }
            },
        })
    }

    /// The error of a topic that is not there, if there may be one of that name later.
    pub(super) fn is_awaited(&self, error: Error) -> Result<Error> {
        match error.kind() {
            ErrorKind::UnknownTopicOrPartition { topic, .. } => crate::topic::check_topic_name(topic).map(|()| error),
            _ => Err(error),
        }
    }

    /// When `max.block.ms` is over; `None` for never.
    pub(in crate::producer) fn deadline(&self) -> Option<Instant> {
        self.engine.clock.instant().checked_add(self.config.get_max_block())
    }

    /// Waits for what a record needs. Returns the memory, if that is it.
    pub(super) fn wait_for(&self, need: Need, deadline: Option<Instant>) -> Result<Option<Share>> {
        match need {
            Need::Memory(bytes) => self.wait_for_memory(bytes, deadline).map(Some),
            Need::Room(size) => self.make_room(size, deadline).map(|()| None),
            Need::Topic(error) => {
                let version = self.engine.topics.version();
                let ErrorKind::UnknownTopicOrPartition { topic, partition } = error.kind() else { return Err(error) };
                let found =
                    self.engine.topics.get(topic).and_then(|topic| topic.partition(partition.unwrap_or(0)).map(drop));
                if found.is_ok() {
                    return Ok(None);
                }
                self.tell_missing(&error);
                self.wait_for_topics(version, error, deadline).map(|()| None)
            }
        }
    }

    pub(super) fn wait_for_memory(&self, bytes: usize, deadline: Option<Instant>) -> Result<Share> {
        let began = self.engine.clock.instant();
        let wait = self.memory.wait(bytes);
        self.write_all();
        let share = wait.block(deadline, || self.check_open().is_err());
        self.stats.note_memory_wait(self.engine.clock.instant().saturating_duration_since(began));
        match (self.check_open(), share) {
            (Ok(()), Some(share)) => Ok(share),
            (Ok(()), None) => Err(self.memory.exhausted(bytes)),
            (Err(closed), share) => {
                share.into_iter().for_each(|share| self.memory.give_back(share)); // others wait for it
                Err(closed)
            }
        }
    }

    /// Takes nothing any more, in no partition. What is not written fails.
    pub(super) fn retire_all(&self) {
        let error = Error::new(ErrorKind::Closed);
        self.queues.take_all().iter().for_each(|queue| queue.retire(self, &error));
        self.memory.wake_all(); // nobody may give it back
        self.abandon_transaction();
    }

    /// Writes what is in memory, as far as nobody else is at it.
    pub(super) fn write_all(&self) {
        self.queues.all().iter().for_each(|queue| _ = queue.write_all(self));
    }

    /// Has what is in memory written by the timer's thread.
    pub(in crate::producer) fn press(&self) {
        self.queues.all().iter().for_each(|queue| queue.press(self));
    }

    pub(in crate::producer) fn make_room(&self, size: u64, deadline: Option<Instant>) -> Result<()> {
        make_room(&self.engine, deadline, size)
    }

    /// Waits until the topics are not those of `version` any more.
    pub(super) fn wait_for_topics(&self, version: u64, missing: Error, deadline: Option<Instant>) -> Result<()> {
        let topics = &self.engine.topics;
        let waiter = Arc::<Waiter>::default();
        topics.waiters().add_for_all(&waiter);
        let moved = || topics.version() != version || self.check_open().is_err();
        let has_moved = moved() || waiter.wait_until(deadline) || moved();
        topics.waiters().remove(&waiter);
        self.check_open()?;
        if has_moved { Ok(()) } else { Err(self.never_came(missing)) }
    }

    /// The error of a topic that did not come within `max.block.ms`.
    #[cold]
    pub(in crate::producer) fn never_came(&self, missing: Error) -> Error {
        let what = format!("nobody created it within {:?}{}", self.config.get_max_block(), self.near(&missing));
        Error::new(ErrorKind::Timeout { what }).caused_by(missing)
    }

    /// Has everything in `queues` written. Returns whether all was settled by `deadline`.
    pub(in crate::producer) fn settle(&self, queues: &[Arc<PartitionQueue>], deadline: Option<Instant>) -> bool {
        let left: Vec<_> = queues.iter().filter_map(|queue| queue.write_out(self)).collect();
        left.iter().map(|batch| batch.wait_settled(deadline)).fold(true, |all, one| all & one)
    }

    /// Has everything in `queues` written and made as durable as it is to be. Returns whether all was settled by `deadline`.
    pub(in crate::producer) fn flush(&self, queues: &[Arc<PartitionQueue>], deadline: Option<Instant>) -> Result<bool> {
        let began = self.engine.clock.instant();
        let settled = self.settle(queues, deadline);
        let mut targets = Vec::new();
        let mut outcome = Ok(());
        let written = queues.iter().filter_map(|queue| queue.written());
        for (partition, end) in written.filter(|(partition, _)| partition.check_exists().is_ok()) {
            match partition.keeps_promises(end) {
                Ok(true) => {}
                Ok(false) => targets.push((partition, end)),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        let mut synced = self.engine.topics.flusher().committer.sync_to(&targets);
        // What was deleted meanwhile need not be durable.
        synced.iter_mut().zip(&targets).for_each(|(synced, (partition, _))| {
            if partition.check_exists().is_err() {
                *synced = Ok(());
            }
        });
        queues.iter().for_each(|queue| queue.callbacks.run(queue));
        self.stats.note_flush(self.engine.clock.instant().saturating_duration_since(began));
        synced.into_iter().fold(outcome, Result::and).map(|()| settled)
    }
}

/// A partition that is not there may come; what else a partitioner said is an error.
#[cold]
fn unchosen(attempt: &mut Attempt<'_, '_>, error: Error) -> Box<Unsent> {
    Box::new(match error.kind() {
        ErrorKind::UnknownTopicOrPartition { partition, .. } => {
            attempt.chosen = *partition;
            Unsent::Waits(Need::Topic(error))
        }
        _ => Unsent::Refused(error),
    })
}
