//! The cluster side of an outbound mirror: a transactional producer, and the checkpoints that it stores on the cluster.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, PurgeConfig};
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};
use uuid::Uuid;

use super::backlog::MIRROR_PREFIX;
use super::config::MirrorConfig;
use super::inbound::RESUME_OFFSET_HEADER;
use crate::clock::{Clock, SystemClock};
use crate::config::{CleanupPolicy, TopicConfig};
use crate::kafka::admin::{ClusterAdmin, ErrorCollector, REQUEST_TIMEOUT};
use crate::kafka::failure::{
    ClusterFailure, ClusterResult, FENCED_MESSAGE, NO_RESPONSE, RejectedRecord, RejectionCause, classify,
    config_failure,
};
use crate::kafka::flush::flush;
use crate::kafka::replication::Replication;
use crate::kafka::threads::retry_until;
use crate::kafka::topic_fit::{TopicLimits, TopicNeeds};
use crate::record::Record;
use crate::types::{NO_TIMESTAMP, TopicPartition};

/// Poll timeout while waiting for the producer. It bounds how long a stop request goes unnoticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The poll timeout for the first `MAX_COMMIT_FAST_POLLS` polls of a transaction commit. It is short, because waiting too long
/// delays the next transaction. Later polls use the longer `POLL_TIMEOUT`, because a cluster can be down for days.
const COMMIT_FAST_POLL_TIMEOUT: Duration = Duration::from_millis(2);
const MAX_COMMIT_FAST_POLLS: u32 = 250;

/// Number of records to send between two polls for delivery reports.
const RECORDS_BETWEEN_DELIVERY_POLLS: usize = 4096;

/// Number of polls to wait for the delivery reports that explain a failed transaction.
const MAX_POLLS_FOR_FAILED_DELIVERY_REPORTS: u32 = 50;

/// librdkafka's `message.max.bytes`, set to its maximum so that the cluster's own limit decides.
const MAX_MESSAGE_BYTES: &str = "1000000000";

/// librdkafka's default for `transaction.timeout.ms`.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The key of the marker record that each session writes to the checkpoint topic.
const SESSION_MARKER_RECORD_KEY: &str = "session";

/// An outbound mirror's session with the cluster. Opening it fences all earlier sessions of the same mirror.
pub(super) struct OutboundSession {
    producer: BaseProducer<ErrorCollector>,
    cluster: ClusterAdmin,
    /// The cluster topic that stores this mirror's checkpoints. Mirrors do not share such a topic, because one mirror's
    /// open transaction would keep the others from reading their latest checkpoints.
    checkpoint_topic: String,
    /// Set if that topic has fewer replicas than a target.
    pub(super) replication_warning: Option<String>,
    /// Number of records sent in the current transaction. Delivery reports identify a record by this index.
    records_sent_in_transaction: usize,
    /// The time after which the cluster aborts an open transaction.
    transaction_timeout: Duration,
    /// When the last transaction began, on the clock that keeps running while the machine is suspended.
    transaction_began_at: Option<Duration>,
}

impl OutboundSession {
    /// Connects, aborts any transaction of an earlier session, and returns the session with the latest checkpoint for
    /// each key.
    ///
    /// A new checkpoint topic gets the highest replication among the `targets` that exist.
    /// `batch_bytes` is the maximum batch size, which is the smallest limit of any target topic. See
    /// [`commit`](OutboundSession::commit) for `should_continue`.
    pub(super) fn open(
        config: &MirrorConfig,
        id: &str,
        targets: &HashSet<String>,
        batch_bytes: i64,
        should_continue: impl FnMut(Option<String>) -> bool,
    ) -> ClusterResult<(Self, HashMap<String, String>)> {
        let cluster = ClusterAdmin::connect(&config.properties)?;
        let name = format!("{MIRROR_PREFIX}{id}");
        let replication = if targets.is_empty() {
            None
        } else {
            Replication::highest_in(&cluster.metadata(None)?, |topic| targets.contains(topic))
        };
        cluster.ensure_topic(
            &name,
            1,
            &TopicConfig::new().cleanup_policy(CleanupPolicy::Compact),
            replication.as_ref(),
        )?;
        let replication_warning = replication.map(|it| it.warning_for(&cluster, &name)).transpose()?.flatten();
        let limits = TopicLimits::parse(&cluster.describe_topic_config_with_retry(&name)?);
        if limits.is_some_and(|limits| limits.conflicts_with(TopicNeeds::STATE).next().is_some()) {
            let text =
                format!("topic {name} must have cleanup.policy=compact, because it stores the mirror's checkpoints");
            return Err(ClusterFailure::permanent(text));
        }
        let mut client = ClientConfig::new();
        client.set("message.max.bytes", MAX_MESSAGE_BYTES).set("compression.type", "lz4").set("linger.ms", "20");
        client.extend(config.properties.iter().cloned());
        client.set("transactional.id", &name).set("batch.size", batch_bytes.to_string());
        let producer = client.create_with_context(ErrorCollector::default()).map_err(config_failure)?;
        let timeout = client.get("transaction.timeout.ms").and_then(|time| time.parse().ok());
        let timeout = timeout.map_or(TRANSACTION_TIMEOUT, Duration::from_millis);
        let mut session = OutboundSession {
            producer,
            cluster,
            checkpoint_topic: name,
            replication_warning,
            records_sent_in_transaction: 0,
            transaction_timeout: timeout,
            transaction_began_at: None,
        };
        session.producer.init_transactions(REQUEST_TIMEOUT).map_err(|error| {
            let operation =
                "initialize transactions (the cluster needs at least transaction.state.log.replication.factor \
                 brokers)";
            let is_timeout = error.rdkafka_error_code() == Some(RDKafkaErrorCode::OperationTimedOut);
            session.classify_error(if is_timeout { operation } else { "initialize transactions" }, &error)
        })?;
        let checkpoints = session.read_checkpoints(should_continue)?;
        Ok((session, checkpoints))
    }

    pub(super) fn cluster(&self) -> &ClusterAdmin {
        &self.cluster
    }

    fn classify_error(&self, operation: &str, error: &KafkaError) -> ClusterFailure {
        // The cluster aborts a timed-out transaction by fencing its producer, which gives the same error as when
        // another mirror takes over. So treat any error after the transaction timeout as transient. If the cause is
        // permanent, the next session will fail with it again.
        if self
            .transaction_began_at
            .is_some_and(|began| self.transaction_timeout <= SystemClock.uptime().saturating_sub(began))
        {
            let text = format!("could not {operation} within transaction.timeout.ms: {error}");
            return ClusterFailure::transient(text);
        }
        if self.is_fenced() {
            return ClusterFailure::permanent(FENCED_MESSAGE); // a retry would fence the other mirror
        }
        self.producer.poll(Duration::ZERO); // delivers the connection errors
        classify(operation, error, self.producer.context().connection_error()).into()
    }

    /// Returns whether the cluster has fenced the producer. This checks the client's fatal error, because a call or a
    /// record that fails due to fencing can report any error code.
    fn is_fenced(&self) -> bool {
        matches!(self.producer.client().fatal_error(), Some((RDKafkaErrorCode::Fenced, _)))
    }

    /// Reads all committed checkpoints from the checkpoint topic. The topic's end offset cannot be trusted, because a
    /// cluster can briefly report an outdated one, for example after a leader change. So this first commits a record
    /// with a random id to the topic, and then reads until it finds that record.
    fn read_checkpoints(
        &mut self,
        should_continue: impl FnMut(Option<String>) -> bool,
    ) -> ClusterResult<HashMap<String, String>> {
        let session = Uuid::new_v4().to_string();
        self.begin_transaction()?;
        self.commit(&[(SESSION_MARKER_RECORD_KEY.to_owned(), session.clone())], should_continue)?;
        let to_failure = |error: KafkaError| self.cluster.classify_error("read the mirror's checkpoints", &error);
        let mut all = TopicPartitionList::new();
        all.add_partition_offset(&self.checkpoint_topic, 0, KafkaOffset::Beginning).map_err(to_failure)?;
        self.cluster.consumer.assign(&all).map_err(to_failure)?;
        let mut checkpoints = HashMap::new();
        while checkpoints.get(SESSION_MARKER_RECORD_KEY) != Some(&session) {
            match self.cluster.poll(REQUEST_TIMEOUT) {
                None => {
                    let text = "timed out while reading the mirror's checkpoints";
                    return Err(ClusterFailure::transient(text));
                }
                Some(Err(KafkaError::PartitionEOF(_))) => {}
                Some(message) => {
                    let message = message.map_err(to_failure)?;
                    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes?.to_vec()).ok();
                    checkpoints.extend(text(message.key()).zip(text(message.payload())));
                }
            }
        }
        self.cluster.unassign()?;
        Ok(checkpoints)
    }

    pub(super) fn begin_transaction(&mut self) -> ClusterResult<()> {
        (self.records_sent_in_transaction, self.transaction_began_at) = (0, Some(SystemClock.uptime()));
        self.producer.context().failed_records.lock().clear();
        *self.producer.context().connection_error.lock() = None;
        self.producer.begin_transaction().map_err(|error| self.classify_error("begin a transaction", &error))
    }

    /// Commits a group's offsets in a transaction. A thalweg server syncs such a commit regardless of its
    /// `offsets.topic.durability`.
    pub(super) fn commit_offsets(
        &mut self,
        offsets: &TopicPartitionList,
        group: &ConsumerGroupMetadata,
    ) -> ClusterResult<()> {
        self.begin_transaction()?;
        self.producer
            .send_offsets_to_transaction(offsets, group, REQUEST_TIMEOUT)
            .and_then(|()| self.producer.commit_transaction(REQUEST_TIMEOUT))
            .map_err(|error| self.classify_error("commit the offsets of a group", &error))
    }

    /// Aborts the transaction started by [`begin_transaction`](OutboundSession::begin_transaction).
    pub(super) fn abort(&self) -> ClusterResult<()> {
        // Receive all outstanding delivery reports before aborting, so that they are not attributed to the next
        // transaction's records. The send queue is purged repeatedly, because a batch that was in flight after a
        // rejected batch returns to the queue and would stay there.
        let empty = |_| {
            self.producer.purge(PurgeConfig::default().queue());
            self.producer.flush(POLL_TIMEOUT)
        };
        retry_until(REQUEST_TIMEOUT, empty, Result::is_ok).map_err(|error| self.classify_error("abort", &error))?;
        self.producer.abort_transaction(REQUEST_TIMEOUT).map_err(|error| self.classify_error("abort", &error))
    }

    /// Sends a record in the open transaction, tagged with its index in that transaction.
    pub(super) fn send(&mut self, target: &TopicPartition, record: &Record<'_>) -> ClusterResult<()> {
        let mut out =
            BaseRecord::with_opaque_to(target.topic(), self.records_sent_in_transaction).partition(target.partition());
        (out.key, out.payload) = (record.key(), record.value());
        out.timestamp = Some(record.timestamp()).filter(|time| *time != NO_TIMESTAMP);
        let mut headers = record.headers().filter(|header| header.key() != RESUME_OFFSET_HEADER).peekable();
        if headers.peek().is_some() {
            let all = headers.fold(OwnedHeaders::new(), |all, header| {
                all.insert(Header { key: &header.key(), value: header.value() })
            });
            out.headers = Some(all);
        }
        self.enqueue(out)?;
        self.records_sent_in_transaction += 1;
        if self.records_sent_in_transaction.is_multiple_of(RECORDS_BETWEEN_DELIVERY_POLLS) {
            self.producer.poll(Duration::ZERO); // otherwise all delivery reports pile up until the commit
        }
        Ok(())
    }

    fn enqueue(&self, mut record: BaseRecord<'_, [u8], [u8], usize>) -> ClusterResult<()> {
        let mut was_empty = false;
        loop {
            let (error, again) = match self.producer.send(record) {
                Ok(()) => return Ok(()),
                Err(rejected) => rejected,
            };
            let too_large = |setting: &str| {
                let why = format!("it is larger than the mirror's {setting}");
                Err(ClusterFailure::Rejected(vec![RejectedRecord {
                    index: again.delivery_opaque,
                    reason: why,
                    cause: RejectionCause::Other,
                }]))
            };
            match error {
                KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge) => {
                    return too_large("message.max.bytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) if was_empty => {
                    return too_large("queue.buffering.max.kbytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) => {
                    self.producer.poll(POLL_TIMEOUT);
                    self.check_delivery_reports()?;
                    was_empty = self.producer.in_flight_count() == 0;
                }
                error => {
                    // The transaction has failed. The cause arrives with the delivery reports of its records.
                    for _ in 0..MAX_POLLS_FOR_FAILED_DELIVERY_REPORTS {
                        self.producer.poll(POLL_TIMEOUT);
                        self.check_delivery_reports()?;
                    }
                    return Err(self.classify_error("send", &error));
                }
            }
            record = again;
        }
    }

    /// Fails if the delivery reports so far show a rejected record or any other failure, even a transient one.
    fn check_delivery_reports(&self) -> ClusterResult<()> {
        use RDKafkaErrorCode::{
            InvalidMessage, InvalidMessageSize, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge, PolicyViolation,
            PurgeInflight, PurgeQueue,
        };

        if self.is_fenced() {
            return Err(self.classify_error("send", &KafkaError::MessageProduction(RDKafkaErrorCode::Fenced)));
        }
        let rejected = self.producer.context().failed_records.lock();
        let why = |code: &RDKafkaErrorCode| match code {
            MessageSizeTooLarge | InvalidMessageSize => Some("it is larger than the topic's max.message.bytes there"),
            InvalidRecord => Some("the topic does not take such a record; one that is compacted needs a key"),
            InvalidTimestamp => {
                Some("its time is outside of the topic's message.timestamp.before.max.ms and after.max.ms")
            }
            InvalidMessage | PolicyViolation => Some("the cluster does not take such a record"),
            _ => None,
        };
        let records = rejected.iter().filter_map(|(number, code, has_key)| {
            let why = format!("{} ({code})", why(code)?);
            let cause = match code {
                InvalidRecord if !has_key => RejectionCause::MissingKey,
                InvalidTimestamp => RejectionCause::InvalidTimestamp,
                _ => RejectionCause::Other,
            };
            Some(RejectedRecord { index: *number, reason: why, cause })
        });
        let records: Vec<_> = records.collect();
        if !records.is_empty() {
            return Err(ClusterFailure::Rejected(records));
        }
        // A purged record is a side effect of another record's failure, whose report may arrive later.
        match rejected.iter().map(|(_, code, _)| code).find(|code| !matches!(code, PurgeQueue | PurgeInflight)) {
            None if rejected.is_empty() || self.producer.in_flight_count() != 0 => Ok(()),
            None => Err(ClusterFailure::Rejected(Vec::new())),
            Some(code) => {
                Err(classify("send", &KafkaError::MessageProduction(*code), self.producer.context().connection_error())
                    .into())
            }
        }
    }

    /// Writes the checkpoints and commits the transaction. While waiting, this calls `should_continue` with the latest
    /// connection error, and gives up if it returns `false`.
    pub(super) fn commit(
        &mut self,
        checkpoints: &[(String, String)],
        mut should_continue: impl FnMut(Option<String>) -> bool,
    ) -> ClusterResult<()> {
        for (key, checkpoint) in checkpoints {
            let record = BaseRecord::with_opaque_to(&self.checkpoint_topic, usize::MAX).partition(0);
            self.enqueue(record.key(key.as_bytes()).payload(checkpoint.as_bytes()))?;
        }
        let mut fast_polls = 0..MAX_COMMIT_FAST_POLLS;
        while self.producer.in_flight_count() != 0 {
            flush(&self.producer, COMMIT_FAST_POLL_TIMEOUT);
            self.producer.poll(fast_polls.next().map_or(POLL_TIMEOUT, |_| COMMIT_FAST_POLL_TIMEOUT)); // always blocks for the full timeout
            self.check_delivery_reports()?;
            let connection_error = self.producer.context().connection_error();
            if !should_continue(connection_error.clone()) {
                let text = connection_error
                    .map_or(NO_RESPONSE.to_owned(), |connection_error| format!("could not send: {connection_error}"));
                return Err(ClusterFailure::transient(text));
            }
        }
        self.check_delivery_reports()?;
        // Check for failed records directly. `check_delivery_reports` ignores purged records while librdkafka's
        // in-flight count is above zero. That count includes queued log events, so it can be above zero even though all
        // records have their delivery reports.
        if !self.producer.context().failed_records.lock().is_empty() {
            return Err(ClusterFailure::Rejected(Vec::new()));
        }
        // If this fails, the next session learns from the checkpoints whether the commit succeeded.
        self.producer.commit_transaction(REQUEST_TIMEOUT).map_err(|error| self.classify_error("commit", &error))
    }
}
