//! The cluster side of an outbound mirror: a transactional producer, and the checkpoints that it stores on the cluster.

use std::collections::HashMap;
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, PurgeConfig};
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};
use uuid::Uuid;

use super::backlog::OWN_PREFIX;
use super::config::MirrorConfig;
use super::inbound::PLACE;
use crate::clock::{Clock, SystemClock};
use crate::config::{CleanupPolicy, TopicConfig};
use crate::kafka::admin::{ANSWER_MAX, Admin, Reports};
use crate::kafka::failure::{Failure, Fault, Outcome, Refused, SILENCE, TAKEN_OVER, cluster_error, judge, wrong};
use crate::kafka::flush::flush;
use crate::kafka::threads::ask_until;
use crate::record::Record;
use crate::types::NO_TIMESTAMP;

/// Poll timeout while waiting for the producer. It bounds how long a stop request goes unnoticed.
const STEP: Duration = Duration::from_millis(100);

/// A commit first polls with this short timeout, `MAX_FAST_POLLS` times, because any excess wait delays the next
/// transaction. It then switches to `POLL_TIMEOUT`, because a cluster can be down for days.
const MOMENT: Duration = Duration::from_millis(2);
const MOMENTS: u32 = 250;

/// Number of records to send between two polls for delivery reports.
const TOLD_EVERY: usize = 4096;

/// Number of polls to wait for the delivery reports that explain a failed transaction.
const TOLD_WITHIN: u32 = 50;

/// librdkafka's `message.max.bytes`, set to its maximum so that the cluster's own limit decides.
const RECORD_MAX: &str = "1000000000";

/// librdkafka's default for `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The key of the marker record that each session writes to the checkpoint topic.
const SESSION: &str = "session";

/// An outbound mirror's session with the cluster. Opening it fences all earlier sessions of the same mirror.
pub(super) struct Link {
    producer: BaseProducer<Reports>,
    cluster: Admin,
    /// The topic that stores the mirror's checkpoints. Each mirror has its own, because another mirror's open
    /// transaction would hide the latest records.
    places_topic: String,
    /// Number of records sent in the current transaction. Delivery reports identify a record by this index.
    sent: usize,
    /// The time after which the cluster aborts an open transaction.
    timeout: Duration,
    /// When the last transaction began, on the clock that keeps running while the machine is suspended.
    began: Option<Duration>,
}

impl Link {
    /// Connects, aborts any transaction of an earlier session, and returns the session with the latest checkpoint for
    /// each key.
    ///
    /// `batch_bytes` is the maximum batch size, which is the smallest limit of any target topic. See
    /// [`commit`](Link::commit) for `should_continue`.
    pub(super) fn open(
        config: &MirrorConfig,
        id: &str,
        batch_bytes: i64,
        goes_on: impl FnMut(Option<String>) -> bool,
    ) -> Outcome<(Self, HashMap<String, String>)> {
        let cluster = Admin::connect(&config.properties)?;
        let name = format!("{OWN_PREFIX}{id}");
        cluster.ensure_topic(&name, 1, &TopicConfig::new().cleanup_policy(CleanupPolicy::Compact))?;
        if cluster.settings(&name)?.get("cleanup.policy").is_some_and(|policy| policy != "compact") {
            let text =
                format!("topic {name} must have cleanup.policy=compact, because it stores the mirror's checkpoints");
            return Err(Failure::Lasting(cluster_error(text, false)));
        }
        let mut client = ClientConfig::new();
        client.set("message.max.bytes", RECORD_MAX).set("compression.type", "lz4").set("linger.ms", "20");
        for (key, value) in &config.properties {
            client.set(key, value);
        }
        client.set("transactional.id", &name).set("batch.size", batch_bytes.to_string());
        let producer = client.create_with_context(Reports::default()).map_err(wrong)?;
        let timeout = client.get("transaction.timeout.ms").and_then(|time| time.parse().ok());
        let timeout = timeout.map_or(TRANSACTION_TIMEOUT, Duration::from_millis);
        let mut link = Link { producer, cluster, places_topic: name, sent: 0, timeout, began: None };
        link.producer.init_transactions(ANSWER_MAX).map_err(|error| {
            let what = "initialize transactions, which need at least transaction.state.log.replication.factor brokers";
            link.failed(
                if error.rdkafka_error_code() == Some(RDKafkaErrorCode::OperationTimedOut) {
                    what
                } else {
                    "initialize transactions"
                },
                &error,
            )
        })?;
        let places = link.read_places(goes_on)?;
        Ok((link, places))
    }

    pub(super) fn cluster(&self) -> &Admin {
        &self.cluster
    }

    /// Returns the latest connection error since the transaction began.
    fn said(&self) -> Option<String> {
        self.producer.poll(Duration::ZERO);
        self.producer.context().said()
    }

    fn failed(&self, what: &str, error: &KafkaError) -> Failure {
        // The cluster aborts a timed-out transaction by fencing its producer, which looks like a takeover by another
        // mirror. Treat it as transient: a permanent failure will recur in the next session.
        if self.began.is_some_and(|began| self.timeout <= SystemClock.uptime().saturating_sub(began)) {
            let text = format!("could not {what} within transaction.timeout.ms: {error}");
            return Failure::Passing(cluster_error(text, true));
        }
        if self.is_fenced() {
            return Failure::Lasting(cluster_error(TAKEN_OVER, false)); // a retry would fence the other mirror
        }
        judge(what, error, self.said())
    }

    /// Returns whether the producer is fenced. The error of the call or record that failed because of the fencing can
    /// have any code.
    fn is_fenced(&self) -> bool {
        matches!(self.producer.client().fatal_error(), Some((RDKafkaErrorCode::Fenced, _)))
    }

    /// Reads all committed checkpoints. A cluster can briefly report an older end offset, for example after a leader
    /// change. The session therefore writes a marker first and reads until it sees that marker.
    fn read_places(&mut self, goes_on: impl FnMut(Option<String>) -> bool) -> Outcome<HashMap<String, String>> {
        let session = Uuid::new_v4().to_string();
        self.begin()?;
        self.commit(&[(SESSION.to_owned(), session.clone())], goes_on)?;
        let failed = |error: KafkaError| self.cluster.failed("read the mirror's checkpoints", &error);
        let mut all = TopicPartitionList::new();
        all.add_partition_offset(&self.places_topic, 0, KafkaOffset::Beginning).map_err(failed)?;
        self.cluster.reader.assign(&all).map_err(failed)?;
        let mut places = HashMap::new();
        while places.get(SESSION) != Some(&session) {
            match self.cluster.reader.poll(ANSWER_MAX) {
                None => {
                    let text = "timed out while reading the mirror's checkpoints";
                    return Err(Failure::Passing(cluster_error(text, true)));
                }
                Some(Err(KafkaError::PartitionEOF(_))) => {}
                Some(message) => {
                    let message = message.map_err(failed)?;
                    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes?.to_vec()).ok();
                    places.extend(text(message.key()).zip(text(message.payload())));
                }
            }
        }
        self.cluster.leave()?;
        Ok(places)
    }

    pub(super) fn begin(&mut self) -> Outcome<()> {
        (self.sent, self.began) = (0, Some(SystemClock.uptime()));
        self.producer.context().refused.lock().clear();
        *self.producer.context().said.lock() = None;
        self.producer.begin_transaction().map_err(|error| self.failed("begin a transaction", &error))
    }

    /// Commits a group's offsets in a transaction. A thalweg server syncs such a commit regardless of its
    /// `offsets.topic.durability`.
    pub(super) fn commit_offsets(
        &mut self,
        offsets: &TopicPartitionList,
        group: &ConsumerGroupMetadata,
    ) -> Outcome<()> {
        self.begin()?;
        self.producer
            .send_offsets_to_transaction(offsets, group, ANSWER_MAX)
            .and_then(|()| self.producer.commit_transaction(ANSWER_MAX))
            .map_err(|error| self.failed("commit the offsets of a group", &error))
    }

    /// Aborts the transaction started by [`begin`](Link::begin).
    pub(super) fn abort(&self) -> Outcome<()> {
        // Drain all delivery reports first, so that they are not attributed to the next transaction's records. One
        // purge is not enough: a batch that was in flight after a rejected one returns to the queue and stays there.
        let empty = |_| {
            self.producer.purge(PurgeConfig::default().queue());
            self.producer.flush(STEP)
        };
        ask_until(ANSWER_MAX, empty, Result::is_ok).map_err(|error| self.failed("abort", &error))?;
        self.producer.abort_transaction(ANSWER_MAX).map_err(|error| self.failed("abort", &error))
    }

    /// Sends a record in the open transaction, tagged with its index in that transaction.
    pub(super) fn send(&mut self, topic: &str, partition: i32, record: &Record<'_>) -> Outcome<()> {
        let mut out = BaseRecord::with_opaque_to(topic, self.sent).partition(partition);
        (out.key, out.payload) = (record.key(), record.value());
        out.timestamp = Some(record.timestamp()).filter(|time| *time != NO_TIMESTAMP);
        let mut headers = record.headers().filter(|header| header.key() != PLACE).peekable();
        if headers.peek().is_some() {
            let all = headers.fold(OwnedHeaders::new(), |all, header| {
                all.insert(Header { key: &header.key(), value: header.value() })
            });
            out.headers = Some(all);
        }
        self.enqueue(out)?;
        self.sent += 1;
        if self.sent.is_multiple_of(TOLD_EVERY) {
            self.producer.poll(Duration::ZERO); // otherwise all delivery reports pile up until the commit
        }
        Ok(())
    }

    fn enqueue(&self, mut record: BaseRecord<'_, [u8], [u8], usize>) -> Outcome<()> {
        let mut was_empty = false;
        loop {
            let (error, again) = match self.producer.send(record) {
                Ok(()) => return Ok(()),
                Err(refused) => refused,
            };
            let too_large = |setting: &str| {
                let why = format!("it is larger than the mirror's {setting}");
                Err(Failure::Refused(vec![Refused { number: again.delivery_opaque, why, fault: Fault::Other }]))
            };
            match error {
                KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge) => {
                    return too_large("message.max.bytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) if was_empty => {
                    return too_large("queue.buffering.max.kbytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) => {
                    self.producer.poll(STEP);
                    self.check_refused()?;
                    was_empty = self.producer.in_flight_count() == 0;
                }
                error => {
                    // The transaction has failed. The cause arrives with the delivery reports of its records.
                    for _ in 0..TOLD_WITHIN {
                        self.producer.poll(STEP);
                        self.check_refused()?;
                    }
                    return Err(self.failed("send", &error));
                }
            }
            record = again;
        }
    }

    /// Fails if the delivery reports so far show a rejected record or any other failure, even a transient one.
    fn check_refused(&self) -> Outcome<()> {
        use RDKafkaErrorCode::{
            InvalidMessage, InvalidMessageSize, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge, PolicyViolation,
            PurgeInflight, PurgeQueue,
        };

        if self.is_fenced() {
            return Err(self.failed("send", &KafkaError::MessageProduction(RDKafkaErrorCode::Fenced)));
        }
        let refused = self.producer.context().refused.lock();
        let why = |code: &RDKafkaErrorCode| match code {
            MessageSizeTooLarge | InvalidMessageSize => Some("it is larger than the topic's max.message.bytes there"),
            InvalidRecord => Some("the topic does not take such a record; one that is compacted needs a key"),
            InvalidTimestamp => {
                Some("its time is outside of the topic's message.timestamp.before.max.ms and after.max.ms")
            }
            InvalidMessage | PolicyViolation => Some("the cluster does not take such a record"),
            _ => None,
        };
        let records = refused.iter().filter_map(|(number, code, has_key)| {
            let why = format!("{} ({code})", why(code)?);
            let fault = match code {
                InvalidRecord if !has_key => Fault::NoKey,
                InvalidTimestamp => Fault::Time,
                _ => Fault::Other,
            };
            Some(Refused { number: *number, why, fault })
        });
        let records: Vec<_> = records.collect();
        if !records.is_empty() {
            return Err(Failure::Refused(records));
        }
        // A purged record is a side effect of another record's failure, whose report may arrive later.
        match refused.iter().map(|(_, code, _)| code).find(|code| !matches!(code, PurgeQueue | PurgeInflight)) {
            None if refused.is_empty() || self.producer.in_flight_count() != 0 => Ok(()),
            None => Err(Failure::Refused(Vec::new())),
            Some(code) => Err(judge("send", &KafkaError::MessageProduction(*code), self.producer.context().said())),
        }
    }

    /// Writes the checkpoints and commits the transaction. While waiting, this calls `should_continue` with the latest
    /// connection error, and gives up if it returns `false`.
    pub(super) fn commit(
        &mut self,
        places: &[(String, String)],
        mut goes_on: impl FnMut(Option<String>) -> bool,
    ) -> Outcome<()> {
        for (key, place) in places {
            let record = BaseRecord::with_opaque_to(&self.places_topic, usize::MAX).partition(0);
            self.enqueue(record.key(key.as_bytes()).payload(place.as_bytes()))?;
        }
        let mut moments = 0..MOMENTS;
        while self.producer.in_flight_count() != 0 {
            flush(&self.producer, MOMENT);
            self.producer.poll(moments.next().map_or(STEP, |_| MOMENT)); // always blocks for the full timeout
            self.check_refused()?;
            let said = self.producer.context().said();
            if !goes_on(said.clone()) {
                let text = said.map_or(SILENCE.to_owned(), |said| format!("could not send: {said}"));
                return Err(Failure::Passing(cluster_error(text, true)));
            }
        }
        self.check_refused()?;
        if !self.producer.context().refused.lock().is_empty() {
            return Err(Failure::Refused(Vec::new())); // purged records: log lines also count as in flight
        }
        // If this fails, the next session learns from the checkpoints whether the commit succeeded.
        self.producer.commit_transaction(ANSWER_MAX).map_err(|error| self.failed("commit", &error))
    }
}
