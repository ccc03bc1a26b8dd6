//! The producer of a cluster: what does not depend on how the cluster is talked to.
//!
//! Partitions are chosen here, by the rules and the partitioners that there are for a broker in this process.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant};

use super::ack::{Ack, Delivery};
use super::interceptors::Interceptors;
use super::local::callbacks::is_in_callback;
use super::partitioner::{StickyPartitioner, choose};
use super::producer::{Producer, Side, TrySendError};
use super::send_all::SentAll;
use super::send_future::SendFuture;
use super::stats::{Counters, ProducerStats};
use super::transactions::{Step, has_failed, not_transactional};
use crate::client::ProducerRecord;
use crate::clock::{Clock, SystemClock};
use crate::config::ProducerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::schedule::ScheduleAck;
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::topic::check_topic_name;
use crate::types::{Timestamp, TopicPartition};
use crate::wait::{Deadlines, Outcome};

/// Number of partitions of a topic; `None` if there is none.
pub(crate) type PartitionCount = Result<Option<i32>>;

/// Talks to the cluster.
pub(crate) trait Writer: fmt::Debug + Send + Sync {
    /// Asks for a topic. The answer comes later.
    fn ask_for(&self, topic: &str) -> Arc<Outcome<PartitionCount>>;

    /// Takes a record, and settles `delivery` later. False where there is no memory for it.
    ///
    /// # Errors
    ///
    /// Why it will never be taken.
    fn enqueue(&self, record: &ProducerRecord<'_>, partition: i32, delivery: &Arc<Delivery>) -> Result<bool>;

    /// Settled when there may be memory again.
    fn room(&self) -> Arc<Outcome<()>>;

    /// Waits until all that was taken is settled. False if that is not so at `deadline`.
    fn flush(&self, deadline: Option<Instant>) -> bool;

    /// Has the cluster take a step of a transaction, within `timeout`.
    fn transact(&self, step: Step<'_>, timeout: Duration) -> Result<()>;

    /// Gives up what is not settled.
    fn purge(&self);

    /// Wakes tasks.
    fn deadlines(&self) -> &Deadlines;

    fn schemas(&self) -> Arc<dyn Schemas>;

    /// Fails once the cluster's object is closed.
    fn check_open(&self) -> Result<()>;
}

/// Sends to a cluster.
#[derive(Debug)]
pub(super) struct RemoteProducer {
    config: ProducerConfig,
    interceptors: Interceptors,
    topics: Arc<KnownTopics>,
    closed: AtomicBool,
    /// The first record of the transaction that was refused here, of which the cluster's client knows nothing.
    refused: Mutex<Option<Error>>,
    made: Instant,
    /// Only the times of transactions are counted in it.
    counters: Counters,
    sent: Arc<Counts>,
    writer: Box<dyn Writer>,
}

#[derive(Debug, Default)]
struct Counts {
    records: AtomicU64,
    errors: AtomicU64,
}

/// What the cluster has said of a topic.
#[derive(Debug)]
struct KnownTopic {
    partitions: i32,
    sticky: StickyPartitioner,
    known_at: Instant,
}

#[derive(Debug)]
struct KnownTopics {
    /// `batch.size`.
    batch_size: usize,
    by_name: Mutex<HashMap<Arc<str>, Arc<KnownTopic>>>,
}

impl KnownTopics {
    fn note(&self, name: &str, partitions: i32) -> Arc<KnownTopic> {
        let sticky = StickyPartitioner::new(self.batch_size);
        let known = Arc::new(KnownTopic { partitions, sticky, known_at: SystemClock.instant() });
        self.by_name.lock().insert(name.into(), Arc::clone(&known));
        known
    }
}

/// Time after which a topic is asked for again: it may have more partitions.
const AGE_MAX: Duration = Duration::from_secs(300);

/// Time between two questions for a topic that is not there, or for memory.
const ASK_AGAIN: Duration = Duration::from_millis(100);

impl Producer {
    /// A producer that sends by way of `writer`. `config` was checked.
    pub(crate) fn remote(config: ProducerConfig, writer: Box<dyn Writer>) -> Self {
        Producer {
            side: Side::Cluster(Box::new(RemoteProducer {
                interceptors: Interceptors::new(&config),
                topics: Arc::new(KnownTopics { batch_size: config.get_batch_size(), by_name: Mutex::default() }),
                config,
                closed: AtomicBool::new(false),
                refused: Mutex::default(),
                made: SystemClock.instant(),
                counters: Counters::new(SystemClock.instant()),
                sent: Arc::default(),
                writer,
            })),
        }
    }
}

impl RemoteProducer {
    pub(super) fn send(&self, record: ProducerRecord<'_>) -> Result<Ack> {
        pollster::block_on(self.send_now_or_later(record, true))
    }

    pub(super) fn try_send<'a>(&self, record: ProducerRecord<'a>) -> std::result::Result<Ack, TrySendError<'a>> {
        let taken = pollster::block_on(self.send_now_or_later(record.clone(), false));
        taken.map_err(|error| TrySendError { record, error })
    }

    pub(super) fn send_async<'a>(&'a self, record: ProducerRecord<'a>) -> SendFuture<'a> {
        let sending: Pin<Box<dyn Future<Output = Result<Ack>> + Send + 'a>> =
            Box::pin(self.send_now_or_later(record, true));
        SendFuture::remote(sending)
    }

    pub(super) fn send_all<'a>(&self, records: impl IntoIterator<Item = ProducerRecord<'a>>) -> Result<SentAll> {
        self.check_open()?;
        let mut sent = SentAll::new();
        records
            .into_iter()
            .for_each(|record| sent.push(self.send(record).unwrap_or_else(|error| self.refuse(error)), &[]));
        Ok(sent)
    }

    pub(super) fn partitions_for(&self, name: &str) -> Result<Vec<TopicPartition>> {
        let topic = pollster::block_on(self.topic(name, None, self.deadline()))?;
        Ok((0..topic.partitions).map(|number| TopicPartition::new(name, number)).collect())
    }

    pub(super) fn transact(&self, step: Step<'_>) -> Result<()> {
        self.check_open()?;
        self.config.get_transactional_id().ok_or_else(not_transactional)?;
        if is_in_callback() {
            return Err(Error::illegal_state("a callback cannot lead a transaction: it would wait for itself"));
        }
        if let (Step::Commit, Some(error)) = (step, self.refused.lock().clone()) {
            return Err(has_failed(error));
        }
        let began = SystemClock.instant();
        let outcome = self.writer.transact(step, self.config.get_max_block());
        self.counters.note_step(step, SystemClock.instant().saturating_duration_since(began));
        outcome?;
        if let Step::Begin | Step::Abort = step {
            *self.refused.lock() = None;
        }
        Ok(())
    }

    pub(super) fn schedule(&self, _: ProducerRecord<'_>, _: Timestamp) -> Result<ScheduleAck> {
        Err(Error::illegal_state(
            "a Kafka cluster has no scheduled records: schedule them in a local store, and mirror it",
        ))
    }

    pub(super) fn schemas(&self) -> Arc<dyn Schemas> {
        self.writer.schemas()
    }

    /// What only a log of this process knows is 0.
    pub(super) fn stats(&self) -> ProducerStats {
        let elapsed = SystemClock.instant().saturating_duration_since(self.made).as_secs_f64().max(1e-9);
        let records = self.sent.records.load(Ordering::Relaxed);
        ProducerStats {
            record_send_total: records,
            record_send_rate: records as f64 / elapsed,
            record_error_total: self.sent.errors.load(Ordering::Relaxed),
            buffer_total_bytes: self.config.get_buffer_memory(),
            ..self.counters.read(self.made, (0, 0))
        }
    }

    pub(super) fn flush(&self) -> Result<()> {
        if is_in_callback() {
            return Err(Error::illegal_state("a callback cannot flush: it would wait for itself"));
        }
        self.writer.flush(None);
        Ok(())
    }

    pub(super) fn close(&self) -> Result<()> {
        self.close_until(None)
    }

    pub(super) fn close_timeout(&self, timeout: Duration) -> Result<()> {
        self.close_until(SystemClock.instant().checked_add(timeout))
    }

    fn close_until(&self, deadline: Option<Instant>) -> Result<()> {
        if self.closed.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let deadline = if is_in_callback() { Some(SystemClock.instant()) } else { deadline };
        if self.writer.flush(deadline) {
            return Ok(());
        }
        self.writer.purge();
        let what = "the producer was closed with records that the cluster had not confirmed, which failed".to_owned();
        Err(Error::new(ErrorKind::Timeout { what }))
    }

    fn check_open(&self) -> Result<()> {
        self.writer.check_open()?;
        if self.closed.load(Ordering::Acquire) { Err(Error::new(ErrorKind::Closed)) } else { Ok(()) }
    }

    /// When `max.block.ms` is over; `None` for never.
    fn deadline(&self) -> Option<Instant> {
        SystemClock.instant().checked_add(self.config.get_max_block())
    }

    async fn send_now_or_later(&self, record: ProducerRecord<'_>, waits: bool) -> Result<Ack> {
        self.check_open()?;
        if self.interceptors.is_empty() {
            return self.acknowledge(self.place(&record, waits).await, waits);
        }
        let owned = self.interceptors.on_send(&record);
        let sent = self.acknowledge(self.place(&owned.as_record(), waits).await, waits);
        match &sent {
            Ok(ack) => {
                let (interceptors, headers) = (self.interceptors.clone(), owned.headers);
                ack.twin().on_complete(move |outcome| interceptors.on_acknowledgement(&outcome, &headers));
            }
            Err(error) => self.interceptors.on_acknowledgement(&Err(error.clone()), &owned.headers),
        }
        sent
    }

    /// What `send` returns, and what comes with the acknowledgement.
    fn acknowledge(&self, sent: Result<Ack>, waits: bool) -> Result<Ack> {
        let fits_later = |error: &Error| matches!(error.kind(), ErrorKind::BufferExhausted { requested, limit } if requested <= limit);
        match sent {
            Err(error) if !waits && fits_later(&error) => Err(error), // `try_send` gives the record back: nothing has failed
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::Closed | ErrorKind::IllegalArgument { .. } | ErrorKind::IllegalState { .. }
                ) =>
            {
                self.sent.errors.fetch_add(1, Ordering::Relaxed);
                Ok(self.refuse(error))
            }
            sent => sent,
        }
    }

    fn refuse(&self, error: Error) -> Ack {
        self.refused.lock().get_or_insert_with(|| error.clone());
        Ack::refused(error)
    }

    async fn place(&self, record: &ProducerRecord<'_>, waits: bool) -> Result<Ack> {
        if let Some(number) = record.partition.filter(|number| *number < 0) {
            return Err(Error::illegal_argument(format!("a partition cannot be negative, as {number} is")));
        }
        if let Some(timestamp) = record.timestamp.filter(|timestamp| *timestamp < 0) {
            return Err(Error::illegal_argument(format!("a timestamp cannot be negative, as {timestamp} is")));
        }
        let deadline = if waits { self.deadline() } else { Some(SystemClock.instant()) };
        let topic = self.topic(record.topic, record.partition, deadline).await?;
        let choice = choose(record, &self.config, &topic.sticky, topic.partitions)?;
        let delivery = Arc::<Delivery>::default();
        let sent = Arc::clone(&self.sent);
        delivery.then(Box::new(move |outcome| {
            let count = if outcome.is_ok() { &sent.records } else { &sent.errors };
            count.fetch_add(1, Ordering::Relaxed);
        }));
        while !self.writer.enqueue(record, choice.partition, &delivery)? {
            let size = (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
            let (now, limit) = (SystemClock.instant(), self.config.get_buffer_memory());
            // A callback runs on the thread that brings the room.
            if !waits || limit < size || is_in_callback() || deadline.is_some_and(|deadline| deadline <= now) {
                return Err(Error::new(ErrorKind::BufferExhausted { requested: size, limit }));
            }
            // The memory is free a moment after that is told.
            let again = Some(now + ASK_AGAIN);
            let _ = self.writer.room().wait_async(self.writer.deadlines(), again).await;
            self.check_open()?;
        }
        if choice.is_sticky && topic.partitions > 1 {
            let size = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
            topic.sticky.on_append(size, true, topic.partitions, |_| 0);
        }
        Ok(Ack::cluster(delivery))
    }

    /// The topic, which has the partition, if one is named. Waits until that is so.
    async fn topic(&self, name: &str, partition: Option<i32>, deadline: Option<Instant>) -> Result<Arc<KnownTopic>> {
        let now = SystemClock.instant();
        let is_enough = |topic: &Arc<KnownTopic>| partition.is_none_or(|number| number < topic.partitions);
        let known = self.topics.by_name.lock().get(name).cloned();
        if let Some(known) = known.filter(is_enough) {
            if known.known_at + AGE_MAX <= now {
                self.ask_again(name, known.partitions);
            }
            return Ok(known);
        }
        check_topic_name(name)?;
        loop {
            self.check_open()?;
            let answer = self.writer.ask_for(name);
            // The first answer is waited for, whatever the time: nothing is known without it.
            let answer = answer.wait_async(self.writer.deadlines(), None).await;
            let missing = match answer.unwrap_or(Ok(None)) {
                Ok(Some(partitions)) => {
                    let known = self.topics.note(name, partitions);
                    if is_enough(&known) {
                        return Ok(known);
                    }
                    crate::topic::no_partition(name, partition.unwrap_or(0), partitions)
                }
                Ok(None) => Error::new(ErrorKind::UnknownTopicOrPartition { topic: name.to_owned(), partition: None }),
                Err(error) if error.is_retriable() => error,
                Err(error) => return Err(error),
            };
            let now = SystemClock.instant();
            if deadline.is_some_and(|deadline| deadline <= now) {
                let what = format!("the cluster did not have it within {:?}", self.config.get_max_block());
                return Err(Error::new(ErrorKind::Timeout { what }).caused_by(missing));
            }
            let again = Some(deadline.map_or(now + ASK_AGAIN, |deadline| deadline.min(now + ASK_AGAIN)));
            let _ = Outcome::<()>::default().wait_async(self.writer.deadlines(), again).await;
        }
    }
}

impl RemoteProducer {
    /// Has the cluster asked whether a topic has more partitions by now. Until it answers, the old number counts.
    fn ask_again(&self, name: &str, partitions: i32) {
        self.topics.note(name, partitions); // so that nobody else asks
        let (topics, name) = (Arc::clone(&self.topics), name.to_owned());
        self.writer.ask_for(&name).then(Box::new(move |answer| {
            if let Ok(Some(now)) = answer
                && now != partitions
            {
                topics.note(&name, now);
            }
        }));
    }
}

impl Drop for RemoteProducer {
    fn drop(&mut self) {
        if let Err(error) = self.close_until(SystemClock.instant().checked_add(DROP_MAX)) {
            tracing::warn!("a producer was dropped: {error}");
        }
    }
}

/// Time for which a producer that is dropped waits for the cluster.
const DROP_MAX: Duration = Duration::from_millis(500);
