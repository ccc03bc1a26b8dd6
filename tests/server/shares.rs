//! Share groups over the wire protocol. The tests use group `g` and topic `t`.

use std::time::Duration;

use thalweg::queue::{Deliveries, ShareConsumerConfig, ShareOrder};
use thalweg::server::{Server, ServerConfig};
use thalweg::testing::TestServer;
use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};

use crate::wire::*;

requests! {
    76 ShareGroupHeartbeatRequestData => ShareGroupHeartbeatResponseData;
    77 ShareGroupDescribeRequestData => ShareGroupDescribeResponseData;
    78 ShareFetchRequestData => ShareFetchResponseData;
    79 ShareAcknowledgeRequestData => ShareAcknowledgeResponseData;
    90 DescribeShareGroupOffsetsRequestData => DescribeShareGroupOffsetsResponseData;
    91 AlterShareGroupOffsetsRequestData => AlterShareGroupOffsetsResponseData;
    92 DeleteShareGroupOffsetsRequestData => DeleteShareGroupOffsetsResponseData;
}

const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// Acquired ranges of records: first offset, last offset and delivery count.
type AcquiredRanges = Vec<(i64, i64, i16)>;

/// A remote member that consumes partition 0 of `t`, in group `g` unless a test changes that.
pub(crate) struct RemoteShareMember {
    pub(crate) wire: WireClient,
    pub(crate) group: KafkaString,
    id: KafkaString,
    topic_id: KafkaUuid,
    /// The share session epoch of the next request.
    epoch: i32,
}

impl RemoteShareMember {
    pub(crate) fn new(wire: WireClient, broker: &Broker, id: &str) -> Self {
        RemoteShareMember { wire, group: s("g"), id: s(id), topic_id: topic_id(broker, "t"), epoch: 0 }
    }

    fn join(server: &TestServer, id: &str) -> Self {
        let mut member = RemoteShareMember::new(WireClient::to(server), server.broker(), id);
        assert_eq!(member.heartbeat(0).error_code, 0);
        member
    }

    pub(crate) fn heartbeat(&mut self, member_epoch: i32) -> k::ShareGroupHeartbeatResponseData {
        let (group_id, member_id, subscribed_topic_names) =
            (self.group.clone(), self.id.clone(), (member_epoch == 0).then(|| vec![s("t")]));
        self.wire.round_trip(
            1,
            &m!(ShareGroupHeartbeatRequestData { group_id, member_id, member_epoch, subscribed_topic_names }),
        )
    }

    fn next_fetch(&mut self, max_records: i32) -> k::ShareFetchRequestData {
        let topic =
            m!(share_fetch_request::FetchTopic { topic_id: self.topic_id, partitions: vec![Default::default()] });
        self.epoch += 1;
        m!(ShareFetchRequestData {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            share_session_epoch: self.epoch - 1,
            max_records,
            share_acquire_mode: 1,
            topics: if self.epoch == 1 { vec![topic] } else { Vec::new() },
        })
    }

    pub(crate) fn fetch(
        &mut self,
        count: i32,
        change: impl FnOnce(&mut k::ShareFetchRequestData),
    ) -> k::ShareFetchResponseData {
        let mut request = self.next_fetch(count);
        change(&mut request);
        self.wire.round_trip(2, &request)
    }

    fn acquire(&mut self, count: i32) -> AcquiredRanges {
        ranges(&self.fetch(count, |_| {}))
    }

    fn acquire_waiting(&mut self, count: i32) -> AcquiredRanges {
        ranges(&self.fetch(count, |request| request.max_wait_ms = 600_000))
    }

    fn acknowledge(&mut self, acknowledgements: &[(i64, i64, &[i8])]) -> Code {
        let batches = acknowledgements.iter().map(|&(first_offset, last_offset, types)| {
            m!(share_acknowledge_request::AcknowledgementBatch {
                first_offset,
                last_offset,
                acknowledge_types: types.to_vec()
            })
        });
        let partitions = vec![m!(AcknowledgePartition { acknowledgement_batches: batches.collect() })];
        let request = m!(ShareAcknowledgeRequestData {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            share_session_epoch: self.epoch,
            is_renew_ack: acknowledgements.iter().any(|(_, _, types)| types.contains(&RENEW)),
            topics: vec![m!(AcknowledgeTopic { topic_id: self.topic_id, partitions })],
        });
        self.epoch += 1;
        let response = self.wire.round_trip(2, &request);
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code).into()
    }
}

pub(crate) fn ranges(response: &k::ShareFetchResponseData) -> AcquiredRanges {
    assert_eq!(response.error_code, 0);
    let parts = response.responses.iter().flat_map(|topic| &topic.partitions);
    let acquired = parts.inspect(|part| assert_eq!(part.error_code, 0)).flat_map(|part| &part.acquired_records);
    acquired.map(|range| (range.first_offset, range.last_offset, range.delivery_count)).collect()
}

/// Returns the base offset of each batch in the response.
fn batches(response: &k::ShareFetchResponseData) -> Vec<i64> {
    let (mut rest, mut bases) = (response.responses[0].partitions[0].records.as_deref().unwrap(), Vec::new());
    while !rest.is_empty() {
        bases.push(i64::from_be_bytes(rest[..8].try_into().unwrap()));
        rest = &rest[12 + u32::from_be_bytes(rest[8..12].try_into().unwrap()) as usize..];
    }
    bases
}

/// Appends one batch of `count` records that all have the same key.
fn send(broker: &Broker, count: usize) {
    let producer = broker.producer(ProducerConfig::new().linger(TEST_TIMEOUT)).unwrap();
    let sent = producer.send_all((0..count).map(|_| ProducerRecord::new("t", "job").key("k").partition(0))).unwrap();
    producer.flush().unwrap();
    sent.wait().unwrap();
}

fn with_records(count: usize) -> TestServer {
    let server = serve(ServerConfig::new());
    send(server.broker(), count);
    server
}

fn local_worker(broker: &Broker, config: ShareConsumerConfig) -> Deliveries {
    let mut consumer = broker.share_consumer(config.group_id("g")).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer.into_deliveries()
}

/// Sets a configuration key of group `g`, or deletes it if `value` is `None`.
fn set_group_config<'a>(wire: &mut WireClient, key: &str, value: impl Into<Option<&'a str>>) -> Code {
    set_config_of(wire, "g", key, value.into())
}

pub(crate) fn set_config_of(wire: &mut WireClient, group: &str, key: &str, value: Option<&str>) -> Code {
    let value = value.map(s);
    let config_operation = value.is_none().into();
    let configs =
        vec![m!(incremental_alter_configs_request::AlterableConfig { name: s(key), config_operation, value })];
    let group = m!(incremental_alter_configs_request::AlterConfigsResource {
        resource_type: 32,
        resource_name: s(group),
        configs
    });
    wire.round_trip(1, &m!(IncrementalAlterConfigsRequestData { resources: vec![group] })).responses[0]
        .error_code
        .into()
}

fn setting(wire: &mut WireClient, key: &str) -> Result<String, Code> {
    let group = m!(DescribeConfigsResource {
        resource_type: 32,
        resource_name: s("g"),
        configuration_keys: Some(vec![s(key)])
    });
    let found = wire.round_trip(4, &m!(DescribeConfigsRequestData { resources: vec![group] })).results.remove(0);
    found.configs.first().map(|entry| entry.value.as_ref().unwrap().to_string()).ok_or(found.error_code.into())
}

/// Returns the start offset and lag of group `g`.
fn position(wire: &mut WireClient) -> Result<(i64, i64), Code> {
    let topics = Some(vec![m!(DescribeShareGroupOffsetsRequestTopic { topic_name: s("t"), partitions: vec![0] })]);
    let groups = vec![m!(DescribeShareGroupOffsetsRequestGroup { group_id: s("g"), topics })];
    let group = wire.round_trip(1, &m!(DescribeShareGroupOffsetsRequestData { groups })).groups.remove(0);
    let found = &group.topics.first().ok_or(Code::from(group.error_code))?.partitions[0];
    if found.error_code == 0 { Ok((found.start_offset, found.lag)) } else { Err(found.error_code.into()) }
}

fn reset_offset(wire: &mut WireClient, start_offset: i64) -> Code {
    let partitions = vec![m!(AlterShareGroupOffsetsRequestPartition { start_offset })];
    let topics = vec![m!(AlterShareGroupOffsetsRequestTopic { topic_name: s("t"), partitions })];
    let response = wire.round_trip(0, &m!(AlterShareGroupOffsetsRequestData { group_id: s("g"), topics }));
    response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code).into()
}

fn delete_offsets(wire: &mut WireClient) -> Code {
    let topics = vec![m!(DeleteShareGroupOffsetsRequestTopic { topic_name: s("t") })];
    let response = wire.round_trip(0, &m!(DeleteShareGroupOffsetsRequestData { group_id: s("g"), topics }));
    response.responses.first().map_or(response.error_code, |topic| topic.error_code).into()
}

fn describe(wire: &mut WireClient) -> k::share_group_describe_response::DescribedGroup {
    wire.round_trip(1, &m!(ShareGroupDescribeRequestData { group_ids: vec![s("g")] })).groups.remove(0)
}

#[test]
fn local_and_remote_workers_process_each_record_once() {
    let server = serve(ServerConfig::new());
    (0..10).for_each(|_| send(server.broker(), 50));
    let (jobs, all_have_some) =
        (local_worker(server.broker(), ShareConsumerConfig::new()), &std::sync::Barrier::new(3));
    let mut done = Vec::new();
    std::thread::scope(|scope| {
        let workers = ["a", "b"].map(|id| {
            let mut member = RemoteShareMember::join(&server, id);
            let (mut taken, mut done) = (member.acquire(7), Vec::new());
            scope.spawn(move || {
                all_have_some.wait();
                while !taken.is_empty() {
                    let acknowledgements: Vec<_> =
                        taken.iter().map(|range| (range.0, range.1, &[ACCEPT][..])).collect();
                    assert_eq!(member.acknowledge(&acknowledgements), Code::None);
                    done.extend(taken.iter().flat_map(|range| range.0..=range.1));
                    taken = member.acquire(7);
                }
                done
            })
        });
        let mut next = jobs.take(TEST_TIMEOUT).unwrap();
        all_have_some.wait();
        while let Some(job) = next {
            done.push(job.offset());
            job.accept().wait().unwrap();
            next = jobs.take(Duration::ZERO).unwrap();
        }
        done.extend(workers.into_iter().flat_map(|worker| worker.join().unwrap()));
    });
    done.sort_unstable();
    assert_eq!(done, Vec::from_iter(0..500));
    let mut wire = WireClient::to(&server);
    assert_eq!((position(&mut wire), describe(&mut wire).members.len()), (Ok((500, 0)), 3));
}

#[test]
fn remote_worker_gets_no_job_of_a_paused_queue_and_no_cancelled_job() {
    let server = thalweg::testing::server().unwrap();
    let queue = server.broker().queue("t").unwrap();
    let ids = ["cancelled", "kept"].map(|job| queue.job(job).unique(job).push().wait().unwrap().id);
    queue.cancel(ids[0]).unwrap();
    queue.pause().unwrap();
    let mut member = RemoteShareMember::new(WireClient::to(&server), server.broker(), "remote");
    member.group = s("t");
    assert_eq!(member.heartbeat(0).error_code, 0);
    assert_eq!(member.acquire(10), []);

    queue.resume().unwrap();
    assert_eq!(member.acquire_waiting(10), [(1, 1, 1)]);
    assert_eq!(queue.status(ids[1]).unwrap().name(), "running");
    member.acknowledge(&[(1, 1, &[ACCEPT])]);
    assert_eq!(queue.status(ids[1]).unwrap().name(), "done");
    assert!(!queue.job("again").unique("kept").push().wait().unwrap().is_duplicate);
}

#[test]
fn job_that_a_remote_worker_releases_waits_for_the_backoff_of_its_queue() {
    let server = thalweg::testing::server().unwrap();
    let config = thalweg::queue::QueueConfig::new().retry_backoff(Duration::from_secs(3600));
    let queue = server.broker().queue_with("t", config).unwrap();
    let id = queue.job("job").push().wait().unwrap().id;
    let mut member = RemoteShareMember::new(WireClient::to(&server), server.broker(), "remote");
    member.group = s("t");
    assert_eq!(member.heartbeat(0).error_code, 0);
    assert_eq!(member.acquire_waiting(10), [(0, 0, 1)]);
    assert_eq!(member.acknowledge(&[(0, 0, &[RELEASE])]), Code::None);
    assert_eq!((member.acquire(10), queue.status(id).unwrap().name()), (vec![], "retrying"));
}

#[test]
fn share_fetch_sends_each_batch_once_and_respects_its_limits() {
    let server = serve(ServerConfig::new());
    (0..6).for_each(|_| send(server.broker(), 5));
    let mut member = RemoteShareMember::join(&server, "a");
    assert_eq!(setting(&mut member.wire, "errors.deadletterqueue.topic.name").unwrap(), "");
    assert_eq!(set_group_config(&mut member.wire, "errors.deadletterqueue.topic.name", "dlq.g"), Code::None);
    assert_eq!(member.acquire(12), [(0, 11, 1)]);
    assert_eq!(member.acknowledge(&[(0, 3, &[RELEASE, GAP, RELEASE, REJECT])]), Code::None);
    let again = member.fetch(3, |_| {});
    assert_eq!((ranges(&again), batches(&again)), (vec![(0, 0, 2), (2, 2, 2), (12, 12, 1)], vec![0, 10]));
    assert_eq!(ranges(&member.fetch(3, |request| request.share_acquire_mode = 0)), [(13, 19, 1)]);
    assert_eq!(ranges(&member.fetch(100, |request| request.max_bytes = 1)), [(20, 24, 1)]);
    let forgotten = m!(share_fetch_request::ForgottenTopic { topic_id: member.topic_id, partitions: vec![0] });
    assert_eq!(ranges(&member.fetch(100, |request| request.forgotten_topics_data.push(forgotten))), []);
    eventually(|| server.broker().share_group("g").unwrap().partitions[0].dead_letters == 1);
}

#[test]
fn share_fetch_adds_a_second_batch_only_within_max_bytes() {
    let server = with_records(1);
    let len = server.broker().partition(&thalweg::TopicPartition::new("t", 0)).unwrap().size().unwrap() as i32;
    (0..4).for_each(|_| send(server.broker(), 1));
    let mut member = RemoteShareMember::join(&server, "a");
    assert_eq!(batches(&member.fetch(9, |request| request.max_bytes = 2 * len - 1)), [0]);
    assert_eq!(batches(&member.fetch(9, |request| request.max_bytes = 2 * len)), [1, 2]);
}

#[test]
fn read_committed_share_fetch_returns_only_committed_records() {
    let server = serve(ServerConfig::new());
    let mut member = RemoteShareMember::join(&server, "a");
    assert_eq!(set_group_config(&mut member.wire, "share.isolation.level", "read_committed"), Code::None);
    let request = k::ShareFetchRequestData { max_wait_ms: 600_000, ..member.next_fetch(9) };
    member.wire.send(2, &request);
    let producer = server.broker().producer(ProducerConfig::new().transactional_id("x")).unwrap();
    producer.init_transactions().unwrap();
    for end in [thalweg::Producer::abort_transaction, thalweg::Producer::commit_transaction] {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", "job").partition(0)).unwrap().wait().unwrap();
        end(&producer).unwrap();
    }
    let response = member.wire.receive::<k::ShareFetchRequestData>(2);
    assert_eq!((ranges(&response), batches(&response)), (vec![(2, 2, 1)], vec![2]));
}

#[test]
fn prefetched_aborted_records_are_dropped_after_switching_to_read_committed() {
    let server = serve(ServerConfig::new());
    let producer = server.broker().producer(ProducerConfig::new().transactional_id("x")).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    (0..2).for_each(|_| drop(producer.send(ProducerRecord::new("t", "job").partition(0)).unwrap().wait().unwrap()));
    producer.abort_transaction().unwrap();
    send(server.broker(), 1);
    let mut member = RemoteShareMember::join(&server, "a");
    assert_eq!(member.acquire(1), [(0, 0, 1)]);
    assert_eq!(set_group_config(&mut member.wire, "share.isolation.level", "read_committed"), Code::None);
    assert_eq!(member.acquire(9), [(3, 3, 1)]);
    let stats = producer.stats();
    assert!(stats.txn_commit_time.is_zero() && !stats.txn_abort_time.is_zero(), "{stats}");
}

#[test]
fn one_invalid_acknowledgement_rejects_the_whole_request() {
    let server = with_records(9);
    let [mut a, mut b] = ["a", "b"].map(|id| RemoteShareMember::join(&server, id));
    assert_eq!((a.acquire(3), b.acquire(3)), (vec![(0, 2, 1)], vec![(3, 5, 1)]));
    assert_eq!(a.acknowledge(&[(0, 3, &[ACCEPT])]), Code::InvalidRecordState);
    let one = &[ACCEPT][..];
    for wrong in [
        (0, 1, one),
        (2, 1, one),
        (6, 6, one),
        (1, i64::MAX, one),
        (i64::MIN, 1, one),
        (1, 1, &[9]),
        (1, 1, &[]),
        (1, 1, &[1, 1]),
    ] {
        assert_eq!(a.acknowledge(&[(0, 0, one), wrong]), Code::InvalidRequest, "{wrong:?}");
    }
    assert_eq!(
        a.acknowledge(&[(3, 5, &[GAP])]),
        Code::None,
        "acknowledging another member's records as a gap should be accepted and ignored"
    );
    assert_eq!(position(&mut a.wire), Ok((0, 9)));
    assert_eq!([a.acknowledge(&[(0, 2, one)]), a.acknowledge(&[(0, 2, &[RELEASE])])], [Code::None; 2]);
    assert_eq!(position(&mut a.wire), Ok((3, 6)));
}

#[test]
fn records_are_redelivered_when_share_member_leaves_or_times_out() {
    let server = with_records(2);
    let [mut a, mut b, mut c, mut d] = ["a", "b", "c", "d"].map(|id| RemoteShareMember::join(&server, id));
    assert_eq!(set_group_config(&mut a.wire, "share.record.lock.duration.ms", "600000"), Code::None);
    assert_eq!(a.acquire(2), [(0, 1, 1)]);
    a.epoch = -1;
    assert_eq!((a.heartbeat(-1).member_epoch, a.acknowledge(&[(0, 0, &[ACCEPT])])), (-1, Code::None));
    assert_eq!(a.acquire(2), [], "a member that has left should acquire nothing");
    assert_eq!(b.acquire(2), [(1, 1, 2)]);
    let waiting = k::ShareFetchRequestData { max_wait_ms: 600_000, ..b.next_fetch(9) };
    b.wire.send(2, &waiting);
    drop(b);
    assert_eq!(c.acquire_waiting(2), [(1, 1, 3)]);
    assert_eq!(set_group_config(&mut c.wire, "share.heartbeat.interval.ms", "10"), Code::None);
    assert_eq!(set_group_config(&mut c.wire, "share.session.timeout.ms", "20"), Code::None);
    assert_eq!(c.heartbeat(1).heartbeat_interval_ms, 10);
    assert_eq!(d.acquire_waiting(2), [(1, 1, 4)]);
    assert_eq!(
        (c.heartbeat(1).error_code.into(), c.acknowledge(&[])),
        (Code::UnknownMemberId, Code::ShareSessionNotFound)
    );
}

/// The expected responses are those of Kafka 4.2.1.
#[test]
fn repeated_share_requests_get_kafkas_responses() {
    let server = with_records(12);
    let mut a = RemoteShareMember::join(&server, "a");
    assert_eq!(a.acquire(2), [(0, 1, 1)]);
    a.epoch = 0;
    assert_eq!(a.acquire(2), [(2, 3, 1)], "reopening the session should not release its records");
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]), Code::None);
    a.epoch -= 1;
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]), Code::InvalidShareSessionEpoch);
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]), Code::InvalidRecordState);
    assert_eq!([(); 2].map(|()| a.acknowledge(&[(0, 0, &[ACCEPT])])), [Code::None; 2], "below the start offset");

    let mut request = a.next_fetch(1);
    let release = m!(share_fetch_request::AcknowledgementBatch {
        first_offset: 2,
        last_offset: 2,
        acknowledge_types: vec![RELEASE]
    });
    let partitions = vec![m!(share_fetch_request::FetchPartition { acknowledgement_batches: vec![release] })];
    request.topics = vec![m!(share_fetch_request::FetchTopic { topic_id: a.topic_id, partitions })];
    assert_eq!(ranges(&a.wire.round_trip(2, &request)), [(2, 2, 2)]);
    assert_eq!(Code::from(a.wire.round_trip(2, &request).error_code), Code::InvalidShareSessionEpoch);
    request.share_session_epoch = 0;
    assert_eq!(Code::from(a.wire.round_trip(2, &request).error_code), Code::InvalidRequest);
    assert_eq!(a.acquire(1), [(4, 4, 1)], "the rejected requests should have no effect");

    for expected in [Code::None, Code::ShareSessionNotFound] {
        a.epoch = -1;
        assert_eq!(a.acknowledge(&[(3, 3, &[ACCEPT])]), expected);
    }
    assert_eq!(a.acquire(3), [(2, 2, 3), (4, 4, 2), (5, 5, 1)]);
    assert_eq!([(); 2].map(|()| Code::from(a.heartbeat(-1).error_code)), [Code::None, Code::UnknownMemberId]);
}

#[test]
fn share_session_reopened_on_another_connection_takes_over_the_acquired_records() {
    let server = with_records(4);
    let [mut old, mut other] = ["a", "b"].map(|id| RemoteShareMember::join(&server, id));
    assert_eq!(set_group_config(&mut old.wire, "share.record.lock.duration.ms", "600000"), Code::None);
    assert_eq!(old.acquire(2), [(0, 1, 1)]);
    let mut new = RemoteShareMember::new(WireClient::to(&server), server.broker(), "a");
    assert_eq!(new.acquire(2), [(2, 3, 1)]);
    old.wire.0.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(old.wire.read_frame(), None);
    assert_eq!(ranges(&other.fetch(9, |request| request.max_wait_ms = 100)), []);
    assert_eq!(new.acknowledge(&[(0, 0, &[ACCEPT]), (2, 3, &[ACCEPT])]), Code::None);
    drop(new);
    assert_eq!(other.acquire_waiting(9), [(1, 1, 2)]);
}

#[test]
fn renewal_restarts_the_acquisition_lock() {
    let server = with_records(2);
    let [mut a, mut b] = ["a", "b"].map(|id| RemoteShareMember::join(&server, id));
    assert_eq!(set_group_config(&mut a.wire, "share.retry.backoff.ms", "0"), Code::None);
    assert_eq!(set_group_config(&mut a.wire, "share.record.lock.duration.ms", "600000"), Code::None);
    assert_eq!(a.fetch(2, |_| {}).acquisition_lock_timeout_ms, 600_000);
    assert_eq!(set_group_config(&mut a.wire, "share.record.lock.duration.ms", "1000"), Code::None);
    assert_eq!(a.acknowledge(&[(1, 1, &[RENEW])]), Code::None);
    assert_eq!(b.acquire_waiting(2), [(1, 1, 2)]);
    assert_eq!(set_group_config(&mut a.wire, "share.renew.acknowledge.enable", "false"), Code::None);
    assert_eq!(
        [a.acknowledge(&[(1, 1, &[ACCEPT])]), a.acknowledge(&[(0, 0, &[RENEW])])],
        [Code::InvalidRecordState; 2]
    );
}

#[test]
fn share_requests_with_invalid_epoch_or_over_limits_are_rejected() {
    let server = serve(ServerConfig::new().group_share_max_size(1));
    let _does_not_count = local_worker(server.broker(), ShareConsumerConfig::new());
    let mut a = RemoteShareMember::join(&server, "a");
    assert!(a.heartbeat(1).assignment.is_none());
    assert_eq!(
        [2, -2].map(|epoch| Code::from(a.heartbeat(epoch).error_code)),
        [Code::FencedMemberEpoch, Code::InvalidRequest]
    );
    assert_eq!([a.acknowledge(&[]), a.acknowledge(&[])], [Code::InvalidShareSessionEpoch, Code::ShareSessionNotFound]);
    let codes = [0, 2, 1, 1, -7].map(|epoch| {
        a.epoch = epoch;
        Code::from(a.fetch(1, |_| {}).error_code)
    });
    let wrong = Code::InvalidShareSessionEpoch;
    assert_eq!(codes, [Code::None, wrong, Code::None, wrong, wrong]);

    server.broker().delete_topic("t").unwrap();
    a.epoch = 2;
    assert_eq!(a.fetch(1, |_| {}).responses[0].partitions[0].error_code, Code::UnknownTopicOrPartition.code());
    server.broker().create_topic("t", 3, TopicConfig::new()).unwrap();
    for _retry_after_lost_response in 0..2 {
        let response = a.heartbeat(1);
        assert_eq!(
            (response.member_epoch, &response.assignment.unwrap().topic_partitions[0].partitions[..]),
            (2, &[0, 1, 2][..])
        );
    }
    for number in 2..=9 {
        (a.id, a.epoch) = (s(&number.to_string()), 0);
        assert_eq!(a.heartbeat(0).error_code, Code::GroupMaxSizeReached.code());
        let expected = if number == 9 { Code::ShareSessionLimitReached } else { Code::None };
        assert_eq!(a.fetch(1, |_| {}).error_code, expected.code());
    }
}

#[test]
fn acknowledgements_and_settings_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let bind = |broker: &Broker| {
        let server = Server::bind(broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
        (RemoteShareMember::new(WireClient::connect(server.local_addr()), broker, "a"), server)
    };
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let (mut a, server) = bind(&broker);
    send(&broker, 2);
    assert_eq!(set_group_config(&mut a.wire, "share.auto.offset.reset", "latest"), Code::None);
    a.heartbeat(0);
    send(&broker, 3);
    assert_eq!((a.acquire(9), a.acknowledge(&[(2, 3, &[RELEASE, ACCEPT])])), (vec![(2, 4, 1)], Code::None));
    server.close();
    assert_eq!(broker.share_group("g").unwrap().members, []);
    broker.close().unwrap();

    let broker = Broker::open(dir.path()).unwrap();
    let (mut a, _server) = bind(&broker);
    assert_eq!([1, 0].map(|epoch| Code::from(a.heartbeat(epoch).error_code)), [Code::UnknownMemberId, Code::None]);
    assert_eq!(a.acquire(9), [(2, 2, 2), (4, 4, 1)], "a server shutdown should not count as a delivery attempt");
    assert_eq!(setting(&mut a.wire, "share.auto.offset.reset").unwrap(), "latest");
    assert_eq!(set_group_config(&mut a.wire, "share.auto.offset.reset", None), Code::None);
    assert_eq!(setting(&mut a.wire, "share.auto.offset.reset").unwrap(), "earliest");
}

#[test]
fn local_share_consumer_settings_apply_to_existing_remote_members() {
    let server = with_records(3);
    let mut a = RemoteShareMember::join(&server, "a");
    for (key, value) in [
        ("group.id", "h"),
        ("share.delivery.count.limit", "0"),
        ("share.session.timeout.ms", "5"),
        ("errors.deadletterqueue.topic.name", "a/b"),
    ] {
        assert_eq!(set_group_config(&mut a.wire, key, value), Code::InvalidConfig, "{key}");
    }
    assert_eq!(a.acquire(1), [(0, 0, 1)]);
    let jobs = local_worker(server.broker(), ShareConsumerConfig::new().share_order(ShareOrder::Key));
    assert_eq!((a.acquire(9), set_group_config(&mut a.wire, "share.order", "none")), (vec![], Code::InvalidConfig));
    drop(jobs);
    assert_eq!((a.heartbeat(1).error_code, a.acknowledge(&[(0, 0, &[ACCEPT])])), (0, Code::None));
    assert_eq!(ranges(&a.fetch(9, |request| request.share_acquire_mode = 0)), [(1, 1, 1)]);
    assert_eq!(setting(&mut a.wire, "share.order").unwrap(), "key");
}

#[test]
fn local_share_consumer_settings_apply_to_remote_members_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    for is_first_life in [true, false] {
        let broker = Broker::open(dir.path()).unwrap();
        let _jobs = is_first_life.then(|| {
            broker.create_topic("t", 1, Default::default()).unwrap();
            send(&broker, 3);
            local_worker(&broker, ShareConsumerConfig::new().share_order(ShareOrder::Key))
        });
        let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
        let mut a = RemoteShareMember::new(WireClient::connect(server.local_addr()), &broker, "a");
        assert_eq!((a.heartbeat(0).error_code, a.acquire(9)), (0, vec![(0, 0, 1)]));
        assert_eq!(setting(&mut a.wire, "errors.deadletterqueue.topic.name").unwrap(), "dlq.g");
        server.close();
    }
}

#[test]
fn share_offsets_can_be_changed_only_while_the_group_is_empty() {
    let server = with_records(5);
    let wire = &mut WireClient::to(&server);
    assert_eq!([delete_offsets(wire), describe(wire).error_code.into()], [Code::GroupIdNotFound; 2]);
    assert_eq!((reset_offset(wire, 99), position(wire)), (Code::None, Ok((5, 0))));
    assert_eq!(reset_offset(wire, 3), Code::None);
    let mut a = RemoteShareMember::join(&server, "a");
    assert_eq!(a.acquire(9), [(3, 4, 1)]);
    assert_eq!([reset_offset(wire, 0), delete_offsets(wire)], [Code::NonEmptyGroup; 2]);
    a.heartbeat(-1);
    assert_eq!((delete_offsets(wire), position(wire)), (Code::None, Ok((-1, -1))));
}

#[test]
fn acls_apply_to_every_share_api_and_to_open_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rules");
    let allow = |rules: &[&str]| {
        let new = tempfile::NamedTempFile::new_in(&dir).unwrap();
        std::fs::write(&new, rules.iter().map(|rule| format!("allow ANONYMOUS {rule}\n")).collect::<String>()).unwrap();
        new.persist(&file).unwrap();
    };
    let calls = |a: &mut RemoteShareMember| {
        let (heartbeat, acknowledgements, wire) =
            (a.heartbeat(0).error_code.into(), a.acknowledge(&[(0, 0, &[ACCEPT])]), &mut a.wire);
        [
            heartbeat,
            acknowledgements,
            position(wire).unwrap_err(),
            delete_offsets(wire),
            set_group_config(wire, "errors.deadletterqueue.topic.name", "t"),
        ]
    };
    allow(&["read topic t"]);
    let server = serve(ServerConfig::new().acl_file(&file));
    let mut a = RemoteShareMember::new(WireClient::to(&server), server.broker(), "a");
    assert_eq!(calls(&mut a), [Code::GroupAuthorizationFailed; 5]);
    let (fetched, wire) = (a.fetch(1, |_| {}).error_code.into(), &mut a.wire);
    let others =
        [fetched, reset_offset(wire, 0), describe(wire).error_code.into(), setting(wire, "share.order").unwrap_err()];
    assert_eq!(others, [Code::GroupAuthorizationFailed; 4]);

    let of_group = "read,delete,alter-configs group g";
    allow(&["read topic t", of_group]);
    let server = serve(ServerConfig::new().acl_file(&file));
    send(server.broker(), 2);
    let mut a = RemoteShareMember::join(&server, "a");
    assert_eq!(a.acquire(1), [(0, 0, 1)]);
    allow(&[of_group]);
    eventually(|| position(&mut a.wire).is_err());
    let part = a.fetch(1, |_| {}).responses.remove(0).partitions.remove(0);
    assert_eq!((part.error_code.into(), part.records.unwrap().len()), (Code::TopicAuthorizationFailed, 0));
    assert_eq!(calls(&mut a), [Code::TopicAuthorizationFailed; 5]);
    allow(&["read topic t", of_group]);
    eventually(|| position(&mut a.wire).is_ok());
    assert_eq!(a.acquire(1), [(1, 1, 1)], "the partition should still be in the session");

    let waiting = k::ShareFetchRequestData { max_wait_ms: 600_000, ..a.next_fetch(1) };
    a.wire.send(2, &waiting);
    allow(&["read topic t"]);
    eventually(|| position(&mut WireClient::to(&server)).is_err());
    send(server.broker(), 1);
    assert_eq!(Code::from(a.wire.receive::<k::ShareFetchRequestData>(2).error_code), Code::GroupAuthorizationFailed);
    allow(&[of_group]);
    eventually(|| position(&mut a.wire) == Err(Code::TopicAuthorizationFailed));
    a.heartbeat(-1);
    assert_eq!(reset_offset(&mut a.wire, 0), Code::TopicAuthorizationFailed);
}

#[test]
fn already_reported_partition_error_does_not_end_a_waiting_fetch() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rules");
    std::fs::write(&file, "allow ANONYMOUS read group g\nallow ANONYMOUS read topic t\n").unwrap();
    let server = serve(ServerConfig::new().acl_file(&file));
    server.broker().create_topic("denied", 1, TopicConfig::new()).unwrap();
    let mut a = RemoteShareMember::join(&server, "a");
    let denied = m!(share_fetch_request::FetchTopic {
        topic_id: topic_id(server.broker(), "denied"),
        partitions: vec![Default::default()]
    });
    // Counts the authorization errors and the acquired ranges in a response.
    let count = |response: k::ShareFetchResponseData| {
        let parts = response.responses.iter().flat_map(|topic| &topic.partitions);
        let refused = parts.clone().filter(|part| Code::from(part.error_code) == Code::TopicAuthorizationFailed);
        (refused.count(), parts.map(|part| part.acquired_records.len()).sum::<usize>())
    };
    let first_response = a.fetch(1, |request| {
        request.max_wait_ms = 600_000;
        request.topics.push(denied.clone());
    });
    assert_eq!(count(first_response), (1, 0));
    for topics in [Vec::new(), vec![denied]] {
        let waiting = k::ShareFetchRequestData { max_wait_ms: 600_000, topics, ..a.next_fetch(1) };
        a.wire.send(2, &waiting);
        std::thread::sleep(Duration::from_millis(100)); // gives a premature response time to arrive
        send(server.broker(), 1);
        assert_eq!(count(a.wire.receive::<k::ShareFetchRequestData>(2)), (1, 1));
    }
}

#[test]
#[cfg(unix)]
fn kafkas_share_consumer_and_admin_tool_work_alongside_a_local_worker() {
    if std::env::var_os("THALWEG_LONG").is_none_or(|long| long.is_empty()) {
        return eprintln!("skip: Kafka's share consumers run with THALWEG_LONG=1");
    }
    let server = with_records(6);
    let jobs = local_worker(server.broker(), ShareConsumerConfig::new());
    let held = jobs.take(TEST_TIMEOUT).unwrap().unwrap();
    let kafka = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka");
    let mut java = std::process::Command::new(kafka.join("run.sh"));
    let output = java.arg(kafka.join("RemoteShares.java")).arg(server.bootstrap_servers()).output().unwrap();
    let [stdout, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if output.status.code() == Some(77) {
        return eprint!("{errors}");
    }
    assert!(output.status.success() && errors.is_empty(), "{stdout}{errors}");
    let mut lines = stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    for expected in [
        "first 1:1 2:1 3:1 4:1",
        "renewed 4:1",
        "then 2:2 5:1",
        "/127.0.0.1 java 2 t:0,1",
        "g t 0 0 1",
        "latest DYNAMIC_GROUP_CONFIG",
        "{DYNAMIC_GROUP_CONFIG:share.auto.offset.reset=latest}",
        "3000 records, 3000 different",
        "many Empty",
        "many u 0 0",
        "many u 0 0 1000",
        "u Successful",
        "('many') was successful.",
    ] {
        assert!(lines.any(|line| line.ends_with(expected)), "{expected:?} is missing or out of order in\n{stdout}");
    }
    held.accept().wait().unwrap();
    let done = server.broker().share_group("g").unwrap().partitions.remove(0);
    assert_eq!((done.start, done.accepted, done.dead_letters), (6, 5, 1));
}
