//! The send path: validating a record, choosing its partition, waiting for resources and adding it to a batch. Also
//! `flush`.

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

/// Why a record has not been added to a batch.
pub(in crate::producer) enum Unsent {
    Refused(Error),
    /// The record must wait for a resource.
    Waits(Need),
}

/// A resource that a record is waiting for.
pub(in crate::producer) enum Need {
    /// This many bytes of `buffer.memory`.
    Memory(usize),
    /// The topic or partition that this error names as missing.
    Topic(Error),
    /// This many free bytes below `store.max.bytes`.
    Room(u64),
}

/// The state of one record while it is being sent, which is kept across waits for resources.
pub(in crate::producer) struct Attempt<'r, 'a> {
    pub(in crate::producer) record: &'r ProducerRecord<'a>,
    pub(in crate::producer) timestamp: Timestamp,
    pub(in crate::producer) sent_in: SentIn,
    /// The partition that a custom partitioner chose. It is cached so that the partitioner is called only once.
    pub(in crate::producer) chosen: Option<i32>,
    /// Memory that was granted to the record after it waited.
    pub(in crate::producer) granted: Option<Share>,
    /// The record's position and size in its batch, once it has been added.
    pub(in crate::producer) placed: Placed,
    /// The record's location, if it was appended directly.
    pub(in crate::producer) alone: Option<Alone>,
    /// Following records that may join the same batch without further checks: they have the same topic, timestamp and
    /// partition.
    pub(in crate::producer) behind: &'r [ProducerRecord<'a>],
    /// How many of the following records were added to the batch.
    pub(in crate::producer) taken: usize,
}

/// The batch that a record was added to, or `None` if it was appended directly. The error is boxed to keep the result
/// at two words.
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

    /// Builds the acknowledgement for a record that was added to `batch` or appended directly.
    #[inline]
    pub(in crate::producer) fn ack(&mut self, batch: Option<Arc<SentBatch>>) -> Ack {
        let Attempt { record, timestamp, placed: Placed { delta, .. }, .. } = *self;
        let facts = Facts { sizes: Sizes::of(record), timestamp };
        match (batch, self.alone.take()) {
            (Some(batch), _) => Ack::sent(Sent { batch, delta, facts, wanted: record.durability }),
            (None, Some(alone)) => Ack::written(alone, facts),
            (None, None) => Ack::refused(Error::illegal_state(
                "internal error: the record was neither added to a batch nor appended",
            )),
        }
    }
}

impl Shared {
    /// Sends a record, blocking for up to `max.block.ms` if it needs a resource.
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

    /// Releases memory that was granted to the attempt but not used.
    pub(in crate::producer) fn take_back(&self, attempt: &mut Attempt<'_, '_>) {
        if let Some(unused) = attempt.granted.take() {
            self.memory.give_back(unused);
        }
    }

    /// Sends `record`, and as many records of `following` as can join its batch. Returns its acknowledgement and the
    /// number that joined. A topic that times out is added to `missing`, and later records do not wait for it again.
    pub(super) fn send_run<'a>(
        &self,
        record: &ProducerRecord<'a>,
        behind: &[ProducerRecord<'a>],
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

    /// Sends a record, failing instead of blocking.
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

    /// Arranges for the interceptors to see the record's result before the application does.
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

    /// Performs the checks whose errors `send` returns directly. Returns the record's timestamp and transaction.
    #[inline]
    pub(in crate::producer) fn begin(&self, record: &ProducerRecord<'_>) -> Result<(Timestamp, SentIn)> {
        let sent_in = self.check_send()?;
        if let Some(partition) = record.partition.filter(|partition| *partition < 0) {
            return Err(Error::illegal_argument(format!("invalid partition {partition}: it must not be negative")));
        }
        let now = cached_clock::now(&*self.engine.clock);
        match record.timestamp {
            None => Ok((now, sent_in)),
            Some(timestamp) if timestamp < 0 => {
                Err(Error::illegal_argument(format!("invalid timestamp {timestamp}: it must not be negative")))
            }
            Some(timestamp) => Ok((timestamp, sent_in)),
        }
    }

    /// Converts the result of a send. `Closed` and `IllegalArgument` are returned directly. Any other error becomes a
    /// failed `Ack`, and fails the record's transaction.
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

    /// Validates the record against its topic, chooses its partition, and adds it to a batch.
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

    /// Returns how many of the attempt's following records can join its batch without being partitioned individually.
    #[inline]
    fn joint(&self, queues: &TopicQueue, attempt: &Attempt<'_, '_>, now: Timestamp) -> usize {
        let Attempt { record: first, behind, .. } = attempt;
        if behind.is_empty() || self.config.get_partitioner().is_some() || self.engine.topics.usage().limit().is_some()
        {
            return 0;
        }
        let has_choice = queues.count() > 1;
        let mut left = self.config.get_batch_size(); // records beyond one batch are checked by the next call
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

    /// Creates the queue of a partition for its first record.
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

    /// Returns `Ok(error)` if the error names a missing topic or partition that could still be created, and `Err`
    /// otherwise.
    pub(super) fn is_awaited(&self, error: Error) -> Result<Error> {
        match error.kind() {
            ErrorKind::UnknownTopicOrPartition { topic, .. } => crate::topic::check_topic_name(topic).map(|()| error),
            _ => Err(error),
        }
    }

    /// Returns the time at which `max.block.ms` expires for a call that starts now, or `None` if it never does.
    pub(in crate::producer) fn deadline(&self) -> Option<Instant> {
        self.engine.clock.instant().checked_add(self.config.get_max_block())
    }

    /// Blocks until a resource is available or `deadline` passes. Returns the reservation if the resource is memory.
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
                if let Some(share) = share {
                    self.memory.give_back(share);
                }
                Err(closed)
            }
        }
    }

    /// Retires all partition queues, and fails their unwritten batches with `Closed`.
    pub(super) fn retire_all(&self) {
        let error = Error::new(ErrorKind::Closed);
        for queue in self.queues.take_all() {
            queue.retire(self, &error);
        }
        self.memory.wake_all(); // waiting senders cannot count on memory being released
        self.abandon_transaction();
    }

    /// Writes the batches of all partitions, except where another thread is already writing.
    pub(super) fn write_all(&self) {
        for queue in self.queues.all() {
            queue.write_all(self);
        }
    }

    /// Schedules the timer thread to write the batches of all partitions now.
    pub(in crate::producer) fn press(&self) {
        for queue in self.queues.all() {
            queue.press(self);
        }
    }

    pub(in crate::producer) fn make_room(&self, size: u64, deadline: Option<Instant>) -> Result<()> {
        make_room(&self.engine, deadline, size)
    }

    /// Blocks until the topic list's version differs from `version`. Fails if `deadline` passes or the producer is
    /// closed.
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

    /// Returns the timeout error for a topic or partition that was not created within `max.block.ms`.
    #[cold]
    pub(in crate::producer) fn never_came(&self, missing: Error) -> Error {
        let what = format!(
            "the topic or partition was not created within {:?}{}",
            self.config.get_max_block(),
            self.near(&missing)
        );
        Error::new(ErrorKind::Timeout { what }).caused_by(missing)
    }

    /// Writes all batches in `queues`. Returns whether they all completed by `deadline`.
    pub(in crate::producer) fn settle(&self, queues: &[Arc<PartitionQueue>], deadline: Option<Instant>) -> bool {
        let left: Vec<_> = queues.iter().filter_map(|queue| queue.write_out(self)).collect();
        left.iter().map(|batch| batch.wait_settled(deadline)).fold(true, |all, one| all & one)
    }

    /// Writes all batches in `queues`, and syncs them as their durability requires. Returns whether they all completed
    /// by `deadline`.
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
        // Ignore sync errors of partitions that were deleted in the meantime.
        for (synced, (partition, _)) in synced.iter_mut().zip(&targets) {
            if partition.check_exists().is_err() {
                *synced = Ok(());
            }
        }
        for queue in queues {
            queue.callbacks.run(queue);
        }
        self.stats.note_flush(self.engine.clock.instant().saturating_duration_since(began));
        synced.into_iter().fold(outcome, Result::and).map(|()| settled)
    }
}

/// Classifies a partitioner error. The record waits for a partition that does not exist yet, and any other error
/// rejects it.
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
