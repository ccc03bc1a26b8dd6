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

use super::cluster::{Connection, NoSchemas};
use crate::client::{ClusterMember, OffsetAndMetadata};
use crate::clock::{Clock, SystemClock};
use crate::config::{AssignmentStrategy, ConsumerConfig, GroupProtocol};
use crate::consumer::{Reader, Received, StillValid, Taken};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::ANSWER_MAX;
use crate::kafka::corruption::is_unreadable;
use crate::kafka::error_mapping::{general_error, group_error, is_moving};
use crate::kafka::failure::{Failure, cluster_error, wrong};
use crate::kafka::threads::{Worker, ask_until};
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::topic::{TopicDescription, check_topic_name};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};
use crate::wait::{Deadlines, Outcome, Waiter};

/// Consumer settings passed to librdkafka: thalweg's key, librdkafka's key, and the minimum value that librdkafka
/// accepts.
const SETTINGS: &[(&str, &str, u64)] = &[
    ("check.crcs", "check.crcs", 0),
    ("client.id", "client.id", 0),
    ("client.rack", "client.rack", 0),
    ("fetch.max.bytes", "fetch.max.bytes", 1_000_000),
    ("fetch.max.wait.ms", "fetch.wait.max.ms", 0),
    ("fetch.min.bytes", "fetch.min.bytes", 1),
    ("group.id", "group.id", 0),
    ("group.instance.id", "group.instance.id", 0),
    ("group.protocol", "group.protocol", 0),
    ("group.remote.assignor", "group.remote.assignor", 0),
    ("heartbeat.interval.ms", "heartbeat.interval.ms", 1),
    ("isolation.level", "isolation.level", 0),
    ("max.partition.fetch.bytes", "max.partition.fetch.bytes", 1),
    ("max.poll.interval.ms", "max.poll.interval.ms", 1),
    ("retry.backoff.max.ms", "retry.backoff.max.ms", 1),
    ("retry.backoff.ms", "retry.backoff.ms", 1),
    ("session.timeout.ms", "session.timeout.ms", 1),
];

/// Poll timeout while waiting for partitions to be revoked.
const STEP: Duration = Duration::from_millis(10);

pub(super) struct KafkaReader {
    client: Arc<BaseConsumer<Events>>,
    connection: Arc<Connection>,
    /// Runs offset commits in order, whether or not the application polls.
    commits: Worker,
    group: Arc<str>,
}

/// The librdkafka consumer context, which queues the rebalance events that arrive during a poll.
#[derive(Default)]
struct Events {
    /// Rebalance events that the application has not seen yet: the partitions, and `true` if assigned or `false` if
    /// revoked.
    waiting: Mutex<VecDeque<(Vec<TopicPartition>, bool)>>,
    /// The rebalance that awaits acknowledgement, if any: `true` for an assignment, `false` for a revocation.
    asked: Mutex<Option<bool>>,
    /// Whether the application is subscribed. If not, rebalances are acknowledged immediately, because librdkafka
    /// defers an unsubscribe during a rebalance and fetches nothing while one is pending.
    is_member: AtomicBool,
    /// Number of log and error callbacks so far. A poll that runs one returns `None`, even if more events are queued.
    reports: AtomicU64,
}

impl ClientContext for Events {
    fn log(&self, level: RDKafkaLogLevel, _: &str, text: &str) {
        self.reports.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(?level, "librdkafka: {text}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.reports.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(%error, "librdkafka: {reason}");
    }
}

impl ConsumerContext for Events {
    fn rebalance(&self, client: &BaseConsumer<Self>, what: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let comes = what == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS;
        *self.asked.lock() = Some(comes);
        if !self.is_member.load(Ordering::Acquire) {
            self.refuse(client);
            return self.waiting.lock().push_back((Vec::new(), true)); // makes the consumer restore its manual assignment
        }
        let names = list.elements().iter().map(|part| TopicPartition::new(part.topic(), part.partition())).collect();
        self.waiting.lock().push_back((names, comes));
    }
}

impl Events {
    /// Acknowledges the pending rebalance, if any, without taking any partitions.
    fn refuse(&self, client: &BaseConsumer<Self>) {
        let Some(comes) = self.asked.lock().take() else { return };
        let _ = match (client.rebalance_protocol(), comes) {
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
    pub(super) fn new(connection: Arc<Connection>, config: &ConsumerConfig, waiter: &Arc<Waiter>) -> Result<Self> {
        let mut client = connection.client(&config.to_properties(), SETTINGS);
        if config.get_group_protocol() == GroupProtocol::Classic {
            client.set("partition.assignment.strategy", assignors(config)?);
            let time = config.get_max_poll_interval().max(config.get_session_timeout()); // librdkafka's minimum
            client.set("max.poll.interval.ms", time.as_millis().to_string());
        }
        // thalweg's consumer manages positions and commits itself, so librdkafka must not.
        client.set("enable.auto.commit", "false").set("enable.auto.offset.store", "false");
        client.set("auto.offset.reset", "error");
        if config.get_group_id().is_none() {
            client.set("group.id", "thalweg"); // a placeholder: this consumer never joins or commits
        }
        let made = BaseConsumer::from_config_and_context(&client, Events::default());
        let mut client = made.map_err(|error| wrong(error).into_error())?;
        let waiter = Arc::clone(waiter);
        client.set_nonempty_callback(move || waiter.wake_among_others());
        let group = config.get_group_id().unwrap_or_default().into();
        Ok(KafkaReader { client: Arc::new(client), connection, commits: Worker::start("thalweg-kafka-commit")?, group })
    }

    fn failed(&self, what: &str, error: &KafkaError) -> Error {
        group_error(what, &self.group, error)
    }

    fn is_cooperative(&self) -> bool {
        matches!(self.client.rebalance_protocol(), RebalanceProtocol::Cooperative)
    }

    fn assigned(&self) -> TopicPartitionList {
        self.client.assignment().unwrap_or_default()
    }

    /// Polls until `is_done` reports that all partitions are revoked, or the request timeout expires.
    fn settle(&self, is_done: impl Fn() -> bool) {
        let until = SystemClock.instant() + ANSWER_MAX;
        while !is_done() && SystemClock.instant() < until {
            let _ = self.client.poll(STEP); // runs the rebalance callback
        }
        let _ = self.client.poll(STEP); // a leaving member gets a revocation even if it has no partitions
    }

    /// Converts an error from librdkafka into the result of a poll. Returns `None` for the many errors that librdkafka
    /// retries by itself.
    fn judge(&self, error: &KafkaError) -> Option<Taken> {
        use RDKafkaErrorCode::{
            AutoOffsetReset, GroupAuthorizationFailed, GroupMaxSizeReached, InconsistentGroupProtocol,
            InvalidSessionTimeout, OffsetOutOfRange, SaslAuthenticationFailed, TopicAuthorizationFailed,
            UnreleasedInstanceId, UnsupportedAssignor,
        };
        if matches!(error, KafkaError::MessageConsumptionFatal(_)) {
            return Some(Taken::Ended(self.failed("read", error)));
        }
        if is_unreadable(error) {
            return Some(Taken::Unreadable(self.failed("read", error)));
        }
        match error.rdkafka_error_code() {
            Some(AutoOffsetReset | OffsetOutOfRange) => Some(Taken::OutOfRange),
            Some(
                GroupAuthorizationFailed
                | GroupMaxSizeReached
                | InconsistentGroupProtocol
                | InvalidSessionTimeout
                | SaslAuthenticationFailed
                | TopicAuthorizationFailed
                | UnreleasedInstanceId
                | UnsupportedAssignor,
            ) => Some(Taken::Failed(self.failed("read", error))),
            _ => {
                tracing::debug!("librdkafka will retry after a consumer error: {error}");
                None
            }
        }
    }
}

/// Returns the configured assignors that librdkafka supports, comma-separated. Eager and cooperative assignors cannot
/// be mixed, so eager ones win.
fn assignors(config: &ConsumerConfig) -> Result<String> {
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
fn list<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Result<TopicPartitionList> {
    let mut all = TopicPartitionList::new();
    for name in partitions {
        check_topic_name(name.topic())?;
        all.add_partition(name.topic(), name.partition());
    }
    Ok(all)
}

fn list_at<'a>(partitions: impl IntoIterator<Item = &'a (TopicPartition, Offset)>) -> Result<TopicPartitionList> {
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
fn show(message: &BorrowedMessage<'_>, record: &mut dyn FnMut(Received<'_>)) {
    let headers = catch_unwind(AssertUnwindSafe(|| {
        let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
        headers.map(|header| (header.key, header.value)).collect()
    }));
    record(Received {
        topic: message.topic(),
        partition: message.partition(),
        offset: message.offset(),
        timestamp: message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP),
        key: message.key(),
        value: message.payload(),
        headers: headers.ok(),
    });
}

impl Reader for KafkaReader {
    fn subscribe(&self, topics: &[Arc<str>]) -> Result<()> {
        topics.iter().try_for_each(|name| check_topic_name(name))?;
        let names: Vec<&str> = topics.iter().map(|name| &**name).collect();
        self.client.subscribe(&names).map_err(|error| self.failed("subscribe", &error))?;
        self.client.context().is_member.store(true, Ordering::Release);
        Ok(())
    }

    fn unsubscribe(&self) -> Result<()> {
        let (events, count) =
            (self.client.context(), |list: KafkaResult<TopicPartitionList>| list.map_or(0, |list| list.count()));
        events.refuse(&self.client);
        if events.is_member.swap(false, Ordering::AcqRel) {
            self.client.unsubscribe();
            self.settle(|| count(self.client.subscription()) == 0 && self.assigned().count() == 0);
        }
        events.waiting.lock().clear();
        let left = self.assigned();
        let done = match left.count() {
            0 => Ok(()),
            _ if self.is_cooperative() => self.client.incremental_unassign(&left),
            _ => self.client.unassign(),
        };
        done.map_err(|error| self.failed("unassign partitions", &error))
    }

    /// Stops accepting partitions. librdkafka leaves the group when the client is dropped, unless the member is static.
    fn end(&self) {
        let events = self.client.context();
        events.is_member.store(false, Ordering::Release);
        events.refuse(&self.client);
    }

    fn event(&self) -> Option<Taken> {
        let (partitions, comes) = self.client.context().waiting.lock().pop_front()?;
        Some(match comes {
            true => Taken::Assigned(partitions),
            false => Taken::Revoked(partitions, self.client.assignment_lost()),
        })
    }

    fn read(
        &self,
        all: &[(TopicPartition, Offset)],
        new: &[(TopicPartition, Offset)],
        is_by_group: bool,
    ) -> Result<()> {
        let assigned = self.assigned();
        let is_there =
            |(name, _): &&(TopicPartition, Offset)| assigned.find_partition(name.topic(), name.partition()).is_some();
        let (moved, fresh): (Vec<_>, Vec<_>) = new.iter().partition(is_there);
        let is_asked = self.client.context().asked.lock().take_if(|comes| *comes).is_some();
        let is_cooperative = self.is_cooperative();
        let done = if !is_by_group && is_cooperative {
            // The client is still in cooperative mode from an earlier subscription.
            self.client
                .incremental_unassign(&assigned)
                .and_then(|()| self.client.incremental_assign(&list_at(all).unwrap_or_default()))
        } else if !is_by_group || (!is_cooperative && (is_asked || !fresh.is_empty())) {
            self.client.assign(&list_at(all)?)
        } else if is_asked || !fresh.is_empty() {
            self.client.incremental_assign(&list_at(fresh)?)
        } else {
            Ok(())
        };
        done.map_err(|error| self.failed("read", &error))?;
        if !is_by_group || moved.is_empty() || (!is_cooperative && is_asked) {
            return Ok(());
        }
        let list = list_at(moved.iter().copied())?;
        let sought = self.client.seek_partitions(list_at(moved)?, ANSWER_MAX);
        if sought.is_ok_and(|sought| sought.elements().iter().all(|part| part.error().is_ok())) {
            return Ok(());
        }
        // A partition that stopped at an out-of-range offset cannot seek. It must be assigned again.
        let begun = match is_cooperative {
            true => self.client.incremental_unassign(&list).and_then(|()| self.client.incremental_assign(&list)),
            false => self.client.assign(&list_at(all)?),
        };
        begun.map_err(|error| self.failed("seek", &error))
    }

    fn give_back(&self, partitions: &[TopicPartition]) -> Result<()> {
        *self.client.context().asked.lock() = None;
        let assigned = self.assigned();
        let is_there = |name: &&TopicPartition| assigned.find_partition(name.topic(), name.partition()).is_some();
        let done = match self.is_cooperative() {
            true => self.client.incremental_unassign(&list(partitions.iter().filter(is_there))?),
            false => self.client.unassign(),
        };
        done.map_err(|error| self.failed("revoke partitions", &error))
    }

    fn pause(&self, partitions: &[TopicPartition], pauses: bool) -> Result<()> {
        let list = list(partitions)?;
        let done = if pauses { self.client.pause(&list) } else { self.client.resume(&list) };
        done.map_err(|error| self.failed("pause", &error))
    }

    fn take(&self, record: &mut dyn FnMut(Received<'_>)) -> Taken {
        let events = self.client.context();
        loop {
            let reports = events.reports.load(Ordering::Relaxed);
            match self.client.poll(Duration::ZERO) {
                Some(Ok(message)) => {
                    show(&message, record);
                    return Taken::Record;
                }
                Some(Err(KafkaError::PartitionEOF(_))) => {}
                Some(Err(error)) => {
                    if let Some(taken) = self.judge(&error) {
                        return taken;
                    }
                }
                None => {
                    if let Some(event) = self.event() {
                        return event;
                    }
                    if reports == events.reports.load(Ordering::Relaxed) {
                        return Taken::Nothing;
                    }
                }
            }
        }
    }

    fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>> {
        let wanted = list(partitions)?;
        let found = ask_until(ANSWER_MAX, |left| self.client.committed_offsets(wanted.clone(), left), is_final);
        let found = found.map_err(|error| self.failed("fetch committed offsets", &error))?;
        for part in found.elements() {
            if let Err(error) = part.error()
                && !error.rdkafka_error_code().is_some_and(is_missing)
            {
                let name = TopicPartition::new(part.topic(), part.partition());
                return Err(self.failed("fetch committed offsets", &error).in_partition(&name));
            }
        }
        let answer = |name: &TopicPartition| {
            let part = found.find_partition(name.topic(), name.partition())?;
            match part.offset() {
                KafkaOffset::Offset(offset) => Some(OffsetAndMetadata::new(offset).with_metadata(part.metadata())),
                _ => None,
            }
        };
        // The rdkafka crate panics on metadata that is not UTF-8.
        let answers = catch_unwind(AssertUnwindSafe(|| partitions.iter().map(answer).collect()));
        answers.map_err(|_| {
            cluster_error("the metadata of a committed offset is not valid UTF-8: commit the offset again", false)
        })
    }

    fn member(&self) -> ClusterMember {
        ClusterMember(self.client.group_metadata().map(|member| Arc::new(member) as _))
    }

    fn commit(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        is_valid: StillValid,
    ) -> Result<Arc<Outcome<Result<()>>>> {
        let all = list_to_commit(offsets)?;
        let outcome = Arc::<Outcome<Result<()>>>::default();
        let (done, client, group) = (Arc::clone(&outcome), Arc::clone(&self.client), Arc::clone(&self.group));
        self.commits.do_later(move || {
            let committed = if is_valid() {
                client.commit(&all, CommitMode::Sync).map_err(|error| group_error("commit", &group, &error))
            } else {
                Err(Error::new(ErrorKind::CommitFailed { group: group.as_ref().to_owned() }))
            };
            drop(client); // if this is the last reference, the client leaves the group here
            done.settle(committed);
        });
        Ok(outcome)
    }

    fn find(&self, times: &[(TopicPartition, Timestamp)]) -> Result<Vec<Option<Offset>>> {
        if times.is_empty() {
            return Ok(Vec::new());
        }
        let wanted = list_at(times)?;
        let found = ask_until(ANSWER_MAX, |left| self.client.offsets_for_times(wanted.clone(), left), is_final);
        let found = found.map_err(|error| self.failed("list offsets", &error))?;
        let answer = |(name, _): &(TopicPartition, Timestamp)| {
            let Some(part) = found.find_partition(name.topic(), name.partition()) else { return Ok(None) };
            match part.error() {
                Err(error) if error.rdkafka_error_code().is_some_and(is_missing) => {
                    let (topic, partition) = (name.topic().to_owned(), Some(name.partition()));
                    Err(Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition }))
                }
                Err(error) => Err(self.failed("list offsets", &error).in_partition(name)),
                Ok(()) => Ok(if let KafkaOffset::Offset(offset) = part.offset() { Some(offset) } else { None }),
            }
        };
        times.iter().map(answer).collect()
    }

    fn timestamp(&self, partition: &TopicPartition, offset: Offset) -> Result<Timestamp> {
        let _reading = self.connection.reading.lock();
        self.connection.admin.timestamp_at(partition, offset).map_err(Failure::into_error)
    }

    fn check_readable(&self, partition: &TopicPartition, offset: Offset) -> Result<Option<Error>> {
        let _reading = self.connection.reading.lock();
        self.connection.admin.check_readable(partition, offset).map_err(Failure::into_error)
    }

    fn partitions(&self, topic: &str) -> Result<Option<i32>> {
        self.connection.admin.partitions(topic).map_err(Failure::into_error)
    }

    fn topic_names(&self) -> Result<Vec<Arc<str>>> {
        let topics = self.connection.admin.topics().map_err(Failure::into_error)?;
        Ok(topics.into_iter().map(|(name, _)| name.into()).collect())
    }

    fn topics(&self) -> Result<Vec<TopicDescription>> {
        let admin = &self.connection.admin;
        let describe = |(name, partitions): (String, i32)| {
            let config = admin.topic_config_or_default(&name).transpose()?;
            Some(config.map(|config| TopicDescription::new(name.into(), Uuid::nil(), partitions, config)))
        };
        let topics = admin.topics().and_then(|topics| topics.into_iter().filter_map(describe).collect());
        topics.map_err(Failure::into_error)
    }

    fn deadlines(&self) -> &Deadlines {
        &self.connection.alarms.deadlines
    }

    fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::new(NoSchemas)
    }

    fn check_open(&self) -> Result<()> {
        self.connection.check_open()
    }
}

/// Returns `false` if the response has an error caused by a leader or coordinator change, so that the request should be
/// retried.
fn is_final(answer: &KafkaResult<TopicPartitionList>) -> bool {
    match answer {
        Ok(found) => !found.elements().iter().any(|part| part.error().as_ref().is_err_and(is_moving)),
        Err(error) => !is_moving(error),
    }
}

fn is_missing(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{UnknownPartition, UnknownTopic, UnknownTopicOrPartition};
    matches!(code, UnknownPartition | UnknownTopic | UnknownTopicOrPartition)
}

impl Drop for KafkaReader {
    fn drop(&mut self) {
        self.client.context().is_member.store(false, Ordering::Release);
    }
}

pub(super) fn list_to_commit(offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<TopicPartitionList> {
    let all = list(offsets.iter().map(|(name, _)| name))?;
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
