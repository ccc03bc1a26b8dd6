//! The consumer backend for a Kafka cluster, built on librdkafka.
//!
//! librdkafka suspends a rebalance until this module acknowledges it: an assignment by assigning the partitions, a
//! revocation by unassigning them. Any other assign call would count as that acknowledgement, so positions are changed
//! by seeking.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, RebalanceProtocol};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Headers, Message};
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};
use rdkafka::types::RDKafkaRespErr;
use uuid::Uuid;

use super::cluster::{ClusterConnection, ForwardedSetting, UnavailableSchemaStore, numeric_setting};
use crate::client_types::{ClusterGroupMetadata, OffsetAndMetadata};
use crate::clock::{Clock, SystemClock};
use crate::config::{AssignmentStrategy, ConsumerConfig, GroupProtocol};
use crate::consumer::{ClientEvent, CommitValidityCheck, ConsumerTransport, LateOffsets, ReceivedRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{REQUEST_TIMEOUT, is_group_denied};
use crate::kafka::corruption::is_unreadable_batch_error;
use crate::kafka::error_mapping::{general_error, group_error, is_leader_change};
use crate::kafka::failure::{cluster_error, config_failure, is_connection_rejected, is_transient};
use crate::kafka::threads::{WorkerThread, retry_until};
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::topic::{TopicDescription, check_topic_name};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};
use crate::wait::{Completion, Deadlines, OneShot, Waiter};

/// Consumer settings passed to librdkafka. The ranges are those of its `CONFIGURATION.md`, narrowed by the checks in
/// `rd_kafka_conf_finalize`.
const FORWARDED_SETTINGS: &[ForwardedSetting] = &[
    ForwardedSetting::unchanged("check.crcs"),
    ForwardedSetting::unchanged("client.id"),
    ForwardedSetting::unchanged("client.rack"),
    ForwardedSetting::clamped("fetch.max.bytes", 1_000_000, 2_147_483_135),
    ForwardedSetting::clamped("fetch.max.wait.ms", 0, 300_000).renamed("fetch.wait.max.ms"),
    ForwardedSetting::clamped("fetch.min.bytes", 1, 100_000_000),
    ForwardedSetting::unchanged("group.id"),
    ForwardedSetting::unchanged("group.instance.id"),
    ForwardedSetting::unchanged("group.protocol"),
    ForwardedSetting::unchanged("group.remote.assignor"),
    ForwardedSetting::unchanged("isolation.level"),
    ForwardedSetting::clamped("max.partition.fetch.bytes", 1, 1_000_000_000),
    ForwardedSetting::clamped("max.poll.interval.ms", 1, 86_400_000),
    ForwardedSetting::clamped("retry.backoff.max.ms", 1, 300_000),
    ForwardedSetting::clamped("retry.backoff.ms", 1, 300_000),
];

/// Settings that librdkafka rejects with `group.protocol=consumer`, where the broker decides them.
const CLASSIC_PROTOCOL_SETTINGS: &[ForwardedSetting] = &[
    ForwardedSetting::clamped("heartbeat.interval.ms", 1, 3_600_000),
    ForwardedSetting::clamped("session.timeout.ms", 1, 3_600_000),
];

/// Poll timeout while waiting for partitions to be revoked.
const REVOKE_POLL_TIMEOUT: Duration = Duration::from_millis(10);

pub(super) struct KafkaReader {
    client: Arc<BaseConsumer<KafkaReaderContext>>,
    connection: Arc<ClusterConnection>,
    /// Runs offset commits in order, whether or not the application polls.
    commit_worker: WorkerThread,
    /// Runs the requests that a poll needs. A commit can wait for one of them, so they do not share a thread.
    lookup_worker: WorkerThread,
    group: Arc<str>,
}

/// The librdkafka consumer context, which queues the rebalance events that arrive during a poll.
#[derive(Default)]
struct KafkaReaderContext {
    /// Rebalance events that the application has not seen yet: the partitions, and `true` if assigned or `false` if
    /// revoked.
    rebalance_events: Mutex<VecDeque<(Vec<TopicPartition>, bool)>>,
    /// The rebalance that awaits acknowledgement, if any: `true` for an assignment, `false` for a revocation.
    pending_rebalance: Mutex<Option<bool>>,
    /// Whether the application is subscribed to topics. While it is not, rebalances are acknowledged immediately. An
    /// unacknowledged rebalance would make librdkafka postpone the unsubscribe and stop fetching.
    is_subscribed: AtomicBool,
    /// Number of log and error callbacks that librdkafka has made. Polling librdkafka returns `None` after such a
    /// callback even if more events are queued, so a change in this count means that the queue may not be empty.
    log_and_error_callback_count: AtomicU64,
    /// librdkafka's text for the error that the current poll returns. The rdkafka crate passes it only to the callback.
    last_error_text: Mutex<String>,
}

impl ClientContext for KafkaReaderContext {
    fn log(&self, level: RDKafkaLogLevel, _: &str, text: &str) {
        self.log_and_error_callback_count.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(?level, "librdkafka: {text}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.log_and_error_callback_count.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(%error, "librdkafka: {reason}");
        reason.clone_into(&mut self.last_error_text.lock());
    }
}

impl ConsumerContext for KafkaReaderContext {
    fn rebalance(&self, client: &BaseConsumer<Self>, event: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let is_assignment = event == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS;
        *self.pending_rebalance.lock() = Some(is_assignment);
        if !self.is_subscribed.load(Ordering::Acquire) {
            self.decline_rebalance(client);
            return self.rebalance_events.lock().push_back((Vec::new(), true)); // makes the consumer restore its manual assignment
        }
        let names = list.elements().iter().map(|part| TopicPartition::new(part.topic(), part.partition())).collect();
        self.rebalance_events.lock().push_back((names, is_assignment));
    }
}

impl KafkaReaderContext {
    /// Acknowledges the pending rebalance, if any, without taking any partitions.
    fn decline_rebalance(&self, client: &BaseConsumer<Self>) {
        let Some(is_assignment) = self.pending_rebalance.lock().take() else { return };
        let _ = match (client.rebalance_protocol(), is_assignment) {
            (RebalanceProtocol::Cooperative, true) => client.incremental_assign(&TopicPartitionList::new()),
            (RebalanceProtocol::Cooperative, false) => {
                client.assignment().and_then(|all| client.incremental_unassign(&all))
            }
            (_, true) => client.assign(&TopicPartitionList::new()),
            (_, false) => client.unassign(),
        };
    }
}

impl KafkaReader {
    pub(super) fn new(
        connection: Arc<ClusterConnection>,
        config: &ConsumerConfig,
        waiter: &Arc<Waiter>,
    ) -> Result<Self> {
        let is_classic = config.get_group_protocol() == GroupProtocol::Classic;
        let forwarded = FORWARDED_SETTINGS.iter().chain(CLASSIC_PROTOCOL_SETTINGS.iter().filter(|_| is_classic));
        let mut client = connection.client_config(&config.to_properties(), forwarded);
        if is_classic {
            client.set("partition.assignment.strategy", librdkafka_assignor_names(config)?);
            let session = numeric_setting(&client, "session.timeout.ms")
                .map_or(config.get_session_timeout(), Duration::from_millis);
            let interval = numeric_setting(&client, "max.poll.interval.ms").map(Duration::from_millis);
            if interval.is_some_and(|interval| interval < session) {
                client.set("max.poll.interval.ms", session.as_millis().to_string()); // librdkafka's minimum
            }
        }
        // thalweg's consumer manages positions and commits itself, so librdkafka must not.
        client.set("enable.auto.commit", "false").set("enable.auto.offset.store", "false");
        client.set("auto.offset.reset", "error");
        if config.get_group_id().is_none() {
            client.set("group.id", "thalweg"); // a placeholder: this consumer never joins or commits
        }
        let created = BaseConsumer::from_config_and_context(&client, KafkaReaderContext::default());
        let mut client = created.map_err(config_failure)?;
        let waiter = Arc::clone(waiter);
        client.set_nonempty_callback(move || waiter.wake_catching_panic());
        let group = config.get_group_id().unwrap_or_default().into();
        Ok(KafkaReader {
            client: Arc::new(client),
            connection,
            commit_worker: WorkerThread::start("thalweg-kafka-commit")?,
            lookup_worker: WorkerThread::start("thalweg-kafka-lookup")?,
            group,
        })
    }

    fn map_error(&self, operation: &str, error: &KafkaError) -> Error {
        group_error(operation, &self.group, error)
    }

    fn is_cooperative(&self) -> bool {
        matches!(self.client.rebalance_protocol(), RebalanceProtocol::Cooperative)
    }

    fn assigned(&self) -> TopicPartitionList {
        self.client.assignment().unwrap_or_default()
    }

    /// Polls until `is_done` reports that all partitions are revoked, or the request timeout expires.
    fn poll_until(&self, is_done: impl Fn() -> bool) {
        let until = SystemClock.instant() + REQUEST_TIMEOUT;
        while !is_done() && SystemClock.instant() < until {
            let _ = self.client.poll(REVOKE_POLL_TIMEOUT); // runs the rebalance callback
        }
        let _ = self.client.poll(REVOKE_POLL_TIMEOUT); // a leaving member gets a revocation even if it has no partitions
    }

    /// Converts an error from librdkafka into the result of a poll. Returns `None` only for an error that is known to
    /// pass by itself.
    fn classify_poll_error(&self, error: &KafkaError) -> Option<ClientEvent> {
        use RDKafkaErrorCode::{
            AssignmentLost, AutoOffsetReset, FencedMemberEpoch, IllegalGeneration, MemberIdRequired, OffsetOutOfRange,
            PollExceeded, StaleMemberEpoch, UnknownMemberId,
        };
        let context = self.client.context();
        let text = std::mem::take(&mut *context.last_error_text.lock());
        let failure = |is_retriable| {
            let mapped = self.map_error("read", error);
            match mapped.kind() {
                ErrorKind::Cluster { .. } => {
                    cluster_error(format!("could not read: {text}"), is_retriable).caused_by(error.clone())
                }
                _ => mapped,
            }
        };
        if matches!(error, KafkaError::MessageConsumptionFatal(_)) {
            return Some(ClientEvent::Fatal(failure(false)));
        }
        if is_unreadable_batch_error(error) {
            return Some(ClientEvent::Unreadable(self.map_error("read", error)));
        }
        match error.rdkafka_error_code() {
            _ if self.group.is_empty() && is_group_denied(error) => None, // the placeholder, which needs no permission
            Some(AutoOffsetReset | OffsetOutOfRange) => Some(ClientEvent::OutOfRange),
            // The member rejoins its group, and the rebalance listener learns of the lost partitions.
            Some(
                AssignmentLost | FencedMemberEpoch | IllegalGeneration | MemberIdRequired | PollExceeded
                | StaleMemberEpoch | UnknownMemberId,
            ) => None,
            // A subscription waits for a missing topic, but no rebalance repairs a manual assignment.
            Some(code) if is_unknown_partition(code) && !context.is_subscribed.load(Ordering::Acquire) => {
                Some(ClientEvent::Failed(failure(true)))
            }
            Some(code) if is_transient(code) && !is_connection_rejected(&text) => None,
            _ => Some(ClientEvent::Failed(failure(false))),
        }
    }
}

/// Returns the configured assignors that librdkafka supports, comma-separated. Eager and cooperative assignors cannot
/// be mixed, so eager ones win.
fn librdkafka_assignor_names(config: &ConsumerConfig) -> Result<String> {
    let all = config.get_partition_assignment_strategy();
    let is_known =
        |strategy: &&AssignmentStrategy| ["range", "roundrobin", "cooperative-sticky"].contains(&strategy.name());
    let known: Vec<_> = all.iter().filter(is_known).map(AssignmentStrategy::name).collect();
    if known.is_empty() && !all.is_empty() {
        let text = "unsupported partition.assignment.strategy: a cluster consumer supports range, roundrobin and \
         cooperative-sticky";
        return Err(Error::illegal_argument(text));
    }
    let eager: Vec<_> = known.iter().copied().filter(|name| *name != "cooperative-sticky").collect();
    Ok(if eager.is_empty() { known.join(",") } else { eager.join(",") })
}

/// Converts partitions to a librdkafka list. Topic names are validated first, because librdkafka cannot represent every
/// string.
pub(super) fn to_topic_partition_list<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> Result<TopicPartitionList> {
    let mut all = TopicPartitionList::new();
    for name in partitions {
        check_topic_name(name.topic())?;
        all.add_partition(name.topic(), name.partition());
    }
    Ok(all)
}

pub(super) fn partition_offset_list<'a>(
    partitions: impl IntoIterator<Item = &'a (TopicPartition, Offset)>,
) -> Result<TopicPartitionList> {
    let mut all = TopicPartitionList::new();
    for (name, offset) in partitions {
        check_topic_name(name.topic())?;
        let added = all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::from_raw(*offset));
        added.map_err(|error| general_error("read", &error))?;
    }
    Ok(all)
}

/// Passes a message to the `record` callback. The headers are `None` if a header name is not UTF-8, which makes the
/// rdkafka crate panic.
fn deliver_message(message: &BorrowedMessage<'_>, record: &mut dyn FnMut(ReceivedRecord<'_>)) {
    let headers = catch_unwind(AssertUnwindSafe(|| {
        let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
        headers.map(|header| (header.key, header.value)).collect()
    }));
    record(ReceivedRecord {
        topic: message.topic(),
        partition: message.partition(),
        offset: message.offset(),
        timestamp: message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP),
        key: message.key(),
        value: message.payload(),
        headers: headers.ok(),
    });
}

impl ConsumerTransport for KafkaReader {
    fn subscribe(&self, topics: &[Arc<str>]) -> Result<()> {
        topics.iter().try_for_each(|name| check_topic_name(name))?;
        let names: Vec<&str> = topics.iter().map(|name| &**name).collect();
        self.client.subscribe(&names).map_err(|error| self.map_error("subscribe", &error))?;
        self.client.context().is_subscribed.store(true, Ordering::Release);
        Ok(())
    }

    fn unsubscribe(&self) -> Result<()> {
        let events = self.client.context();
        events.decline_rebalance(&self.client);
        if events.is_subscribed.swap(false, Ordering::AcqRel) {
            self.client.unsubscribe();
            self.poll_until(|| {
                self.client.subscription().unwrap_or_default().count() == 0 && self.assigned().count() == 0
            });
        }
        events.rebalance_events.lock().clear();
        let left = self.assigned();
        let done = match left.count() {
            0 => Ok(()),
            _ if self.is_cooperative() => self.client.incremental_unassign(&left),
            _ => self.client.unassign(),
        };
        done.map_err(|error| self.map_error("unassign partitions", &error))
    }

    /// Makes the consumer decline pending and future partition assignments. It does not leave the group yet: librdkafka
    /// does that when the client is dropped, unless the member is static.
    fn shut_down(&self) {
        let events = self.client.context();
        events.is_subscribed.store(false, Ordering::Release);
        events.decline_rebalance(&self.client);
    }

    fn pending_rebalance(&self) -> Option<ClientEvent> {
        let (partitions, is_assignment) = self.client.context().rebalance_events.lock().pop_front()?;
        Some(match is_assignment {
            true => ClientEvent::Assigned(partitions),
            false => ClientEvent::Revoked(partitions, self.client.assignment_lost()),
        })
    }

    fn assign_and_fetch_from(
        &self,
        all: &[(TopicPartition, Offset)],
        new: &[(TopicPartition, Offset)],
        is_by_group: bool,
    ) -> Result<()> {
        let assigned = self.assigned();
        let is_assigned =
            |(name, _): &&(TopicPartition, Offset)| assigned.find_partition(name.topic(), name.partition()).is_some();
        let (moved, fresh): (Vec<_>, Vec<_>) = new.iter().partition(is_assigned);
        let is_assignment_pending =
            self.client.context().pending_rebalance.lock().take_if(|is_assignment| *is_assignment).is_some();
        let is_cooperative = self.is_cooperative();
        let done = if !is_by_group && is_cooperative {
            // These partitions are assigned manually, but librdkafka is still in cooperative rebalance mode from an
            // earlier subscription. That mode requires `incremental_unassign` and `incremental_assign` instead of
            // `assign`.
            self.client
                .incremental_unassign(&assigned)
                .and_then(|()| self.client.incremental_assign(&partition_offset_list(all).unwrap_or_default()))
        } else if !is_by_group || (!is_cooperative && (is_assignment_pending || !fresh.is_empty())) {
            self.client.assign(&partition_offset_list(all)?)
        } else if is_assignment_pending || !fresh.is_empty() {
            self.client.incremental_assign(&partition_offset_list(fresh)?)
        } else {
            Ok(())
        };
        done.map_err(|error| self.map_error("read", &error))?;
        if !is_by_group || moved.is_empty() || (!is_cooperative && is_assignment_pending) {
            return Ok(());
        }
        let list = partition_offset_list(moved)?;
        let sought = self.client.seek_partitions(list.clone(), REQUEST_TIMEOUT);
        if sought.is_ok_and(|sought| sought.elements().iter().all(|part| part.error().is_ok())) {
            return Ok(());
        }
        // A partition that stopped at an out-of-range offset cannot seek. It must be assigned again.
        let reassigned = match is_cooperative {
            true => self.client.incremental_unassign(&list).and_then(|()| self.client.incremental_assign(&list)),
            false => self.client.assign(&partition_offset_list(all)?),
        };
        reassigned.map_err(|error| self.map_error("seek", &error))
    }

    fn acknowledge_revocation(&self, partitions: &[TopicPartition]) -> Result<()> {
        *self.client.context().pending_rebalance.lock() = None;
        let assigned = self.assigned();
        let is_assigned = |name: &&TopicPartition| assigned.find_partition(name.topic(), name.partition()).is_some();
        let done = match self.is_cooperative() {
            true => self.client.incremental_unassign(&to_topic_partition_list(partitions.iter().filter(is_assigned))?),
            false => self.client.unassign(),
        };
        done.map_err(|error| self.map_error("revoke partitions", &error))
    }

    fn pause(&self, partitions: &[TopicPartition], pauses: bool) -> Result<()> {
        let list = to_topic_partition_list(partitions)?;
        let done = if pauses { self.client.pause(&list) } else { self.client.resume(&list) };
        done.map_err(|error| self.map_error("pause", &error))
    }

    fn poll_record_or_event(&self, record: &mut dyn FnMut(ReceivedRecord<'_>)) -> ClientEvent {
        let events = self.client.context();
        loop {
            let reports = events.log_and_error_callback_count.load(Ordering::Relaxed);
            match self.client.poll(Duration::ZERO) {
                Some(Ok(message)) => {
                    deliver_message(&message, record);
                    return ClientEvent::Record;
                }
                Some(Err(KafkaError::PartitionEOF(_))) => {}
                Some(Err(error)) => {
                    if let Some(taken) = self.classify_poll_error(&error) {
                        return taken;
                    }
                }
                None => {
                    if let Some(event) = self.pending_rebalance() {
                        return event;
                    }
                    if reports == events.log_and_error_callback_count.load(Ordering::Relaxed) {
                        return ClientEvent::Nothing;
                    }
                }
            }
        }
    }

    fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>> {
        let request = to_topic_partition_list(partitions)?;
        let found = retry_during_leader_change(&|left| self.client.committed_offsets(request.clone(), left));
        let found = found.map_err(|error| self.map_error("fetch committed offsets", &error))?;
        for part in found.elements() {
            if let Err(error) = part.error()
                && !error.rdkafka_error_code().is_some_and(is_unknown_partition)
            {
                let name = TopicPartition::new(part.topic(), part.partition());
                return Err(self.map_error("fetch committed offsets", &error).in_partition(&name));
            }
        }
        let response = |name: &TopicPartition| {
            let part = found.find_partition(name.topic(), name.partition())?;
            match part.offset() {
                KafkaOffset::Offset(offset) => Some(OffsetAndMetadata::new(offset).with_metadata(part.metadata())),
                _ => None,
            }
        };
        // The rdkafka crate panics on metadata that is not UTF-8.
        let offsets = catch_unwind(AssertUnwindSafe(|| partitions.iter().map(response).collect()));
        offsets.map_err(|_| {
            cluster_error("the metadata of a committed offset is not valid UTF-8: commit the offset again", false)
        })
    }

    fn group_metadata(&self) -> ClusterGroupMetadata {
        ClusterGroupMetadata(self.client.group_metadata().map(|member| Arc::new(member) as _))
    }

    fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        late_offsets: Option<LateOffsets>,
        is_valid: CommitValidityCheck,
    ) -> Result<Arc<OneShot<Result<()>>>> {
        let mut all = commit_offset_list(offsets)?;
        let outcome = Arc::<OneShot<Result<()>>>::default();
        let (done, client, group) = (Arc::clone(&outcome), Arc::clone(&self.client), Arc::clone(&self.group));
        self.commit_worker.submit(move || {
            for (name, offset) in late_offsets.map(|wait| wait()).unwrap_or_default() {
                let _ = all.add_partition_offset(name.topic(), name.partition(), KafkaOffset::Offset(offset)); // fails only for negative offsets
            }
            let committed = if all.count() == 0 {
                Ok(())
            } else if is_valid() {
                client.commit(&all, CommitMode::Sync).map_err(|error| group_error("commit", &group, &error))
            } else {
                Err(Error::new(ErrorKind::CommitFailed { group: group.as_ref().to_owned() }))
            };
            drop(client); // if this is the last reference, the client leaves the group here
            done.complete(committed);
        });
        Ok(outcome)
    }

    fn list_offsets(&self, times: &[(TopicPartition, Timestamp)]) -> Result<Vec<Option<Offset>>> {
        if times.is_empty() {
            return Ok(Vec::new());
        }
        let request = partition_offset_list(times)?;
        let found = retry_during_leader_change(&|left| self.client.offsets_for_times(request.clone(), left));
        let found = found.map_err(|error| self.map_error("list offsets", &error))?;
        let response = |(name, _): &(TopicPartition, Timestamp)| {
            let Some(part) = found.find_partition(name.topic(), name.partition()) else { return Ok(None) };
            match part.error() {
                Err(error) if error.rdkafka_error_code().is_some_and(is_unknown_partition) => {
                    Err(Error::unknown_partition(name))
                }
                Err(error) => Err(self.map_error("list offsets", &error).in_partition(name)),
                Ok(()) => Ok(if let KafkaOffset::Offset(offset) = part.offset() { Some(offset) } else { None }),
            }
        };
        times.iter().map(response).collect()
    }

    fn record_timestamp_at(&self, partition: &TopicPartition, offset: Offset) -> Result<Timestamp> {
        let _reading = self.connection.admin_consumer_lock.lock();
        let first = self.connection.admin.first_record_from(partition, offset)?;
        Ok(first.map_or(NO_TIMESTAMP, |(_, timestamp)| timestamp))
    }

    fn may_have_records(&self, partition: &TopicPartition, offsets: std::ops::Range<Offset>) -> Result<bool> {
        let _reading = self.connection.admin_consumer_lock.lock();
        self.connection.admin.may_have_records(partition, offsets)
    }

    fn check_readable(&self, partition: &TopicPartition, offset: Offset) -> Result<Option<Error>> {
        let _reading = self.connection.admin_consumer_lock.lock();
        self.connection.admin.check_readable(partition, offset)
    }

    fn partition_count(&self, topic: &str) -> Result<Option<i32>> {
        self.connection.admin.partition_count(topic)
    }

    fn topic_names(&self) -> Result<Vec<Arc<str>>> {
        let topics = self.connection.admin.topics()?;
        Ok(topics.into_iter().map(|(name, _)| name.into()).collect())
    }

    fn topics(&self) -> Result<Vec<TopicDescription>> {
        let admin = &self.connection.admin;
        let describe = |(name, partitions): (String, i32)| {
            let config = admin.topic_config_or_default(&name).transpose()?;
            Some(config.map(|config| TopicDescription::new(name.into(), Uuid::nil(), partitions, config)))
        };
        admin.topics()?.into_iter().filter_map(describe).collect()
    }

    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>) {
        self.lookup_worker.submit(task);
    }

    fn drop_in_background(self: Arc<Self>) -> Arc<OneShot<()>> {
        let [released, dropped] = [(); 2].map(|()| Arc::<OneShot<()>>::default());
        let clients = (Arc::clone(&self.client), Arc::clone(&self.connection));
        let (is_released, done) = (Arc::clone(&released), Arc::clone(&dropped));
        self.commit_worker.submit(move || {
            is_released.wait_until(None); // otherwise the caller's reference could be the last one
            drop(clients);
            done.complete(());
        });
        drop(self);
        released.complete(());
        dropped
    }

    fn deadlines(&self) -> &Deadlines {
        &self.connection.timer_thread.deadlines
    }

    fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(UnavailableSchemaStore)
    }

    fn check_open(&self) -> Result<()> {
        self.connection.check_open()
    }
}

fn is_unknown_partition(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{UnknownPartition, UnknownTopic, UnknownTopicOrPartition};
    matches!(code, UnknownPartition | UnknownTopic | UnknownTopicOrPartition)
}

impl Drop for KafkaReader {
    fn drop(&mut self) {
        self.client.context().is_subscribed.store(false, Ordering::Release);
    }
}

pub(super) fn commit_offset_list(offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<TopicPartitionList> {
    let all = to_topic_partition_list(offsets.iter().map(|(name, _)| name))?;
    for (name, offset) in offsets {
        if offset.metadata().contains('\0') {
            return Err(
                Error::illegal_argument("the metadata of an offset must not contain a NUL byte").in_partition(name)
            );
        }
        if let Some(mut part) = all.find_partition(name.topic(), name.partition()) {
            part.set_metadata(offset.metadata());
            let _ = part.set_offset(KafkaOffset::Offset(offset.offset())); // fails only for negative offsets
        }
    }
    Ok(all)
}

/// Repeats `request` while it, or any partition in its response, fails because a leader or coordinator is changing.
/// The request gets the time that is left of [`REQUEST_TIMEOUT`].
pub(super) fn retry_during_leader_change(
    request: &dyn Fn(Duration) -> KafkaResult<TopicPartitionList>,
) -> KafkaResult<TopicPartitionList> {
    retry_until(REQUEST_TIMEOUT, request, |response| match response {
        Ok(found) => !found.elements().iter().any(|part| part.error().as_ref().is_err_and(is_leader_change)),
        Err(error) => !is_leader_change(error),
    })
}
