//! Rebalances of groups with several members: assignments, their timing, and listener calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::consumer::Waker;
use thalweg::simulation::Background;
use thalweg::{
    AssignmentStrategy, AutoOffsetReset, Broker, CloseOptions, Consumer, ConsumerConfig, CooperativeStickyAssignor,
    ErrorKind, GroupMembershipOperation, GroupProtocol, ListenerResult, MemberSubscription, OffsetAndMetadata,
    PartitionAssignor, ProducerConfig, ProducerRecord, Rebalance, RebalanceListener, RebalanceProtocol, TopicPartition,
};

use crate::support::{SimulatedBroker, TestDir, no_fsync, poll_values, send_each, tp};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A log of rebalance listener calls, such as `a revoked 01`.
#[derive(Clone, Default)]
pub(crate) struct ListenerLog(Arc<Mutex<Vec<String>>>);

impl ListenerLog {
    /// Returns a listener that logs its calls under `name`.
    pub(crate) fn listener(&self, name: &'static str) -> RecordingListener {
        RecordingListener { name, events: self.clone() }
    }

    fn record(&self, name: &str, event: &str, partitions: &[TopicPartition]) {
        self.0.lock().unwrap().push(format!("{name} {event} {}", numbers(partitions)));
    }

    /// Returns the calls logged so far, and clears the log.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

pub(crate) struct RecordingListener {
    name: &'static str,
    events: ListenerLog,
}

impl RebalanceListener for RecordingListener {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.events.record(self.name, "revoked", partitions);
        Ok(())
    }

    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.events.record(self.name, "assigned", partitions);
        Ok(())
    }

    fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.events.record(self.name, "lost", partitions);
        Ok(())
    }
}

pub(crate) fn numbers(partitions: &[TopicPartition]) -> String {
    partitions.iter().map(|partition| partition.partition().to_string()).collect()
}

pub(crate) fn config() -> ConsumerConfig {
    ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest).enable_auto_commit(false)
}

pub(crate) fn cooperative() -> ConsumerConfig {
    config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky])
}

/// Creates a consumer that is subscribed to `t`. Its member id starts with `name`, which determines the members' order.
pub(crate) fn member(broker: &Broker, name: &'static str, config: &ConsumerConfig, events: &ListenerLog) -> Consumer {
    let mut consumer = broker.consumer(config.clone().client_id(name)).unwrap();
    consumer.subscribe_with(&["t"], events.listener(name)).unwrap();
    consumer
}

/// Polls the members in turn until their assignments stop changing.
pub(crate) fn poll_until_stable(members: &mut [&mut Consumer]) {
    let assignments = |members: &[&mut Consumer]| members.iter().map(|member| member.assignment()).collect::<Vec<_>>();
    let mut quiet = 0;
    while quiet < 3 {
        let before = assignments(members);
        for member in members.iter_mut() {
            assert!(member.poll(Duration::ZERO).unwrap().is_empty());
        }
        quiet = if assignments(members) == before { quiet + 1 } else { 0 };
    }
}

pub(crate) fn assigned(consumer: &Consumer) -> String {
    numbers(&consumer.assignment())
}

#[test]
fn eager_rebalance_revokes_all_partitions_before_assigning() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(4, no_fsync());
    let events = ListenerLog::default();
    let mut a = member(broker, "a", &config(), &events);
    poll_until_stable(&mut [&mut a]);
    assert_eq!(events.take(), ["a assigned 0123"], "nothing is revoked before the first join");
    let mut b = member(broker, "b", &config(), &events);
    poll_until_stable(&mut [&mut a, &mut b]);
    assert_eq!(events.take(), ["a revoked 0123", "a assigned 01", "b assigned 23"]);
    a.close().unwrap();
    poll_until_stable(&mut [&mut b]);
    assert_eq!(events.take(), ["a revoked 01", "b revoked 23", "b assigned 0123"]);
}

#[test]
fn max_poll_interval_shorter_than_heartbeat_is_enforced() {
    const TIME: Duration = Duration::from_millis(300);
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let mut stuck = member(
            &simulated.broker,
            "a",
            &config().group_protocol(protocol).max_poll_interval(TIME),
            &ListenerLog::default(),
        );
        poll_until_stable(&mut [&mut stuck]);
        simulated.advance(TIME);
        let is_member = simulated.broker.group("g").is_ok_and(|group| !group.members.is_empty());
        assert!(!is_member, "{protocol:?}");
        let error = stuck.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{protocol:?}: {error}");
    }
}

#[test]
fn commits_keep_session_alive_without_heartbeats() {
    let simulated = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    let config = config().session_timeout(10 * SECOND);
    let [mut a, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &events));
    poll_until_stable(&mut [&mut a, &mut b]);
    Background::of(&simulated.broker).stop_heartbeats(&a);
    for _ in 0..30 {
        simulated.advance(SECOND);
        a.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
        poll_until_stable(&mut [&mut b]);
    }
    assert_eq!((assigned(&a), assigned(&b)), ("0".into(), "1".into()));
}

#[test]
fn each_group_receives_every_record() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    send_each(broker, ["x", "y"]);
    for group in ["g", "h"] {
        let mut consumer = broker.consumer(config().group_id(group)).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        assert_eq!(poll_values(&mut consumer, 2).len(), 2, "{group}");
    }
}

#[test]
fn duplicate_instance_id_permanently_fences_older_member() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    let events = ListenerLog::default();
    let config = config().group_instance_id("one");
    let mut older = member(broker, "a", &config, &events);
    poll_until_stable(&mut [&mut older]);
    let mut newer = member(broker, "a", &config, &events);
    poll_until_stable(&mut [&mut newer]);
    assert_eq!(assigned(&newer), "0");
    let error = older.commit_sync_offsets(&[(tp(0), 1.into())]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::FencedInstanceId { .. }), "{error}");
    for _ in 0..2 {
        let error = older.poll(Duration::ZERO).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::FencedInstanceId { .. }), "{error}");
    }
}

#[test]
fn members_can_subscribe_to_different_topics() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    broker.create_topic("u", 2, no_fsync()).unwrap();
    let subscribed = |topics: &[&str]| {
        let mut consumer = broker.consumer(config()).unwrap();
        consumer.subscribe(topics).unwrap();
        consumer
    };
    let (mut both, mut one) = (subscribed(&["t", "u"]), subscribed(&["u"]));
    poll_until_stable(&mut [&mut both, &mut one]);
    let names = |consumer: &Consumer| consumer.assignment().iter().map(ToString::to_string).collect::<Vec<_>>();
    let (both_names, one_names) = (names(&both), names(&one));
    assert_eq!((both_names.len(), one_names.len()), (3, 1), "{both_names:?} {one_names:?}");
    one.subscribe(&["t"]).unwrap();
    poll_until_stable(&mut [&mut both, &mut one]);
    assert!(names(&one).iter().all(|name| name.starts_with("t-")), "{:?}", names(&one));
}

/// A listener whose `on_partitions_assigned` calls the given function.
struct FailingListener(fn() -> ListenerResult);

impl RebalanceListener for FailingListener {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        (self.0)()
    }
}

#[test]
fn rebalance_listener_failure_fails_only_one_poll() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    send_each(broker, ["x"]);
    let fails = FailingListener(|| Err("intentional failure".into()));
    let panics = FailingListener(|| panic!("intentional panic in a test listener"));
    for (listener, reason) in [(fails, "intentional failure"), (panics, "panicked")] {
        let mut consumer = broker.consumer(config()).unwrap();
        consumer.subscribe_with(&["t"], listener).unwrap();
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "on_partitions_assigned" });
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 1);
    }
}

/// A listener that seeks to an externally stored offset on assignment, and commits on revocation.
struct SeekingListener;

impl RebalanceListener for SeekingListener {
    fn on_partitions_assigned(&mut self, rebalance: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        assert_eq!(rebalance.position(&tp(0))?, 0);
        Ok(rebalance.seek(&tp(0), 2)?)
    }

    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        assert_eq!(rebalance.assignment(), partitions);
        Ok(rebalance.commit_sync()?)
    }
}

#[test]
fn listener_can_seek_on_assignment_and_commit_on_revocation() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    send_each(broker, ["x", "y", "z"]);
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.subscribe_with(&["t"], SeekingListener).unwrap();
    assert_eq!(poll_values(&mut consumer, 1)[0].1, 2);
    consumer.unsubscribe().unwrap();
    assert_eq!(consumer.committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset(), 3);
}

#[test]
fn member_without_partitions_can_always_commit() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    let mut first = member(broker, "a", &config(), &events);
    first.commit_sync().unwrap();
    first.poll(Duration::ZERO).unwrap();
    let mut second = member(broker, "b", &config(), &events);
    second.poll(Duration::ZERO).unwrap();
    assert!(second.assignment().is_empty(), "the second member should wait for the first to rejoin");
    second.commit_sync().unwrap();
    second.commit_async().wait().unwrap();
}

#[test]
fn busy_member_is_not_evicted_during_cooperative_rebalance() {
    let simulated = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    let config = cooperative().session_timeout(10 * SECOND);
    let [mut busy, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &events));
    poll_until_stable(&mut [&mut busy]);
    b.poll(Duration::ZERO).unwrap();
    busy.poll(Duration::ZERO).unwrap(); // revokes one partition and rejoins
    for _ in 0..30 {
        simulated.advance(SECOND);
        b.poll(Duration::ZERO).unwrap();
    }
    poll_until_stable(&mut [&mut busy, &mut b]);
    assert_eq!((assigned(&busy), assigned(&b)), ("0".into(), "1".into()));
    let events = events.take();
    assert!(!events.iter().any(|events| events.contains("lost")), "{events:?}");
}

/// An assignor that behaves like `cooperative-sticky`, and calls a consumer's waker while it assigns.
#[derive(Clone, Debug, Default)]
struct WakingAssignor(Arc<Mutex<Option<Waker>>>);

impl PartitionAssignor for WakingAssignor {
    fn name(&self) -> &str {
        "waking"
    }

    fn protocols(&self) -> &[RebalanceProtocol] {
        &[RebalanceProtocol::Cooperative]
    }

    fn assign(&self, counts: &BTreeMap<Arc<str>, i32>, members: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        if let Some(waker) = &*self.0.lock().unwrap() {
            waker.wake();
        }
        CooperativeStickyAssignor.assign(counts, members)
    }
}

#[test]
fn wakeup_during_rebalance_does_not_skip_auto_commit() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let (events, waking) = (ListenerLog::default(), WakingAssignor::default());
    let config =
        config().enable_auto_commit(true).partition_assignment_strategy([AssignmentStrategy::custom(waking.clone())]);
    let mut a = member(broker, "a", &config, &events);
    a.poll(Duration::ZERO).unwrap();
    for partition in 0..2 {
        a.seek(&tp(partition), 0).unwrap();
    }
    *waking.0.lock().unwrap() = Some(a.waker());
    let mut b = member(broker, "b", &config, &events);
    b.poll(Duration::ZERO).unwrap();
    let woken = (0..3).filter_map(|_| a.poll(Duration::ZERO).err()).any(|error| *error.kind() == ErrorKind::Wakeup);
    assert!(woken, "the wake-up was lost");
    assert!(b.committed(&[tp(1)]).unwrap()[0].1.is_some(), "the revoked partition should be committed");
}

#[test]
fn enforce_rebalance_takes_effect_only_in_classic_group() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let mut a = broker.consumer(config().group_protocol(protocol)).unwrap();
        let error = a.enforce_rebalance("nothing to share").unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
        a.subscribe_with(&["t"], events.listener("a")).unwrap();
        a.enforce_rebalance("it will join anyway").unwrap();
        poll_until_stable(&mut [&mut a]);
        assert_eq!(events.take(), ["a assigned 01"]);
        a.enforce_rebalance("the cache is cold").unwrap();
        poll_until_stable(&mut [&mut a]);
        let expected = ["a revoked 01", "a assigned 01"];
        assert_eq!(events.take(), expected[..if protocol == GroupProtocol::Classic { 2 } else { 0 }]);
        a.close().unwrap();
        events.take();
        broker.delete_group("g").unwrap();
    }
}

#[test]
fn group_metadata_reports_member_id_and_generation() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let without = broker.consumer(ConsumerConfig::new()).unwrap().group_metadata().unwrap_err();
    assert_eq!(without.kind(), &ErrorKind::InvalidGroupId);
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let config = config().group_protocol(protocol).group_instance_id("till");
        let mut a = member(broker, "a", &config, &ListenerLog::default());
        let before = a.group_metadata().unwrap();
        assert_eq!((before.generation_id, before.member_id), (None, None));
        poll_until_stable(&mut [&mut a]);
        let shown = a.group_metadata().unwrap();
        let members = broker.group("g").unwrap().members;
        assert_eq!((&*shown.group_id, shown.group_instance_id.as_deref()), ("g", Some("till")));
        assert_eq!(shown.member_id.as_ref(), Some(&members[0].member_id));
        assert!(shown.generation_id.is_some_and(|generation| 0 < generation), "{shown:?}");
        a.close_with(CloseOptions::new().membership(GroupMembershipOperation::LeaveGroup)).unwrap();
        broker.delete_group("g").unwrap();
    }
}

/// The leader does not poll, so it has not noticed the deletion yet.
#[test]
fn deleted_topic_does_not_block_commit_of_other_topics() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    broker.create_topic("u", 2, no_fsync()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let [mut leader, mut other] = ["a", "b"].map(|name| member(broker, name, &config(), &ListenerLog::default()));
    for member in [&mut leader, &mut other] {
        member.subscribe(&["t", "u"]).unwrap();
    }
    poll_until_stable(&mut [&mut leader, &mut other]);
    for topic in ["t", "u"] {
        producer.send(ProducerRecord::new(topic, "v").partition(1)).unwrap().wait().unwrap();
    }
    assert_eq!(poll_values(&mut other, 2).len(), 2);
    broker.delete_topic("u").unwrap();
    assert!(other.poll(Duration::ZERO).unwrap().is_empty());
    other.commit_sync().unwrap();
    assert_eq!(other.committed(&[tp(1)]).unwrap()[0].1.as_ref().map(OffsetAndMetadata::offset), Some(1));
}

#[test]
fn partition_stays_paused_across_rebalance_only_if_consumer_keeps_it() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    for config in [config(), cooperative().group_id("h")] {
        let mut a = member(broker, "a", &config, &events);
        poll_until_stable(&mut [&mut a]);
        a.pause(&[tp(0), tp(1)]).unwrap();
        let mut b = member(broker, "b", &config, &events);
        poll_until_stable(&mut [&mut a, &mut b]);
        assert_eq!((a.paused(), b.paused()), (vec![tp(0)], vec![]));
        drop(b);
        poll_until_stable(&mut [&mut a]);
        assert_eq!(
            (a.paused(), assigned(&a)),
            (vec![tp(0)], "01".into()),
            "a partition that moved away and back is not paused"
        );
    }
}

/// The group's metadata is one record, here of 2 MB. The offsets topic is initially configured for half that size.
#[test]
fn group_metadata_larger_than_default_limit_survives_restart() {
    let store = TestDir::new();
    let topics: Vec<_> = (0..2000).map(|number| format!("{number:0>240}")).chain(["t".to_owned()]).collect();
    let join = |broker: &Broker| {
        let join = |_| {
            let mut member = broker.consumer(config()).unwrap();
            member.subscribe(&topics).unwrap();
            member
        };
        let mut members: Vec<_> = (0..4).map(join).collect();
        poll_until_stable(&mut members.iter_mut().collect::<Vec<_>>());
        assert_eq!(members.iter().map(|member| member.assignment().len()).collect::<Vec<_>>(), [1; 4]);
        members
    };
    let broker = store.open_with_topic(4, no_fsync());
    drop(join(&broker));
    broker.close().unwrap();
    join(&store.open_after_kill());
}
