//! Behaviour specific to groups with server-side assignment (`group.protocol=consumer`, KIP-848).

use std::time::Duration;

use thalweg::{
    BrokerConfig, ConsumerConfig, ErrorKind, GroupProtocol, GroupState, ListenerResult, Rebalance, RebalanceListener,
    TopicPartition,
};

use crate::groups::rebalance::{ListenerLog, assigned, member, poll_until_stable};
use crate::support::{SimulatedBroker, no_fsync, poll_values, send_each, tp};

fn config() -> ConsumerConfig {
    crate::groups::rebalance::config().group_protocol(GroupProtocol::Consumer)
}

#[test]
fn assignment_balances_name_and_pattern_subscriptions() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let [mut one, mut all] = [(); 2].map(|()| broker.consumer(config()).unwrap());
    one.subscribe(&["t"]).unwrap();
    all.subscribe_pattern("t.*", ()).unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one).len(), assigned(&all).len()), (1, 1));
    broker.create_topic("tt", 2, no_fsync()).unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one), assigned(&all)), ("01".into(), "01".into()), "both members should have two partitions");
    one.subscribe(&["u"]).unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one).len(), assigned(&all).len()), (0, 4));
}

#[test]
fn coordinator_evaluates_pattern_subscriptions() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let [mut one, mut all] = [(); 2].map(|()| broker.consumer(config()).unwrap());
    one.subscribe(&["t"]).unwrap();
    for (pattern, reason) in [("t(", "unclosed group"), ("(?=t)", "look-around")] {
        let rejection = all.subscribe_group_pattern(pattern, ()).unwrap_err();
        assert!(rejection.to_string().contains(reason), "{rejection}");
    }
    all.subscribe_group_pattern("t+", ()).unwrap();
    let rejection = all.subscribe_pattern("t+", ()).unwrap_err();
    assert!(matches!(rejection.kind(), ErrorKind::IllegalState { .. }), "{rejection}");
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one).len(), assigned(&all).len()), (1, 1));
    broker.create_topic("tt", 2, no_fsync()).unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one), assigned(&all)), ("01".into(), "01".into()), "both members should have two partitions");
    all.subscribe_group_pattern("tt|none", ()).unwrap();
    broker.create_topic("ttt", 1, no_fsync()).unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!(all.assignment(), [TopicPartition::new("tt", 0), TopicPartition::new("tt", 1)]);
    broker.delete_topic("tt").unwrap();
    poll_until_stable(&mut [&mut one, &mut all]);
    assert_eq!((assigned(&one), assigned(&all)), ("01".into(), String::new()));

    let mut classic = broker.consumer(config().group_id("other").group_protocol(GroupProtocol::Classic)).unwrap();
    let rejection = classic.subscribe_group_pattern("t", ()).unwrap_err();
    assert!(rejection.to_string().contains("subscribe_pattern"), "{rejection}");
}

/// The process was suspended, and an application thread resumes before the timer sends the overdue heartbeats.
#[test]
fn join_after_a_long_pause_expires_no_member_of_the_process() {
    let SimulatedBroker { broker, disk, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    let mut a = member(broker, "a", &config(), &events);
    poll_until_stable(&mut [&mut a]);
    disk.clock().advance(Duration::from_secs(60));
    let mut b = member(broker, "b", &config(), &events);
    b.poll(Duration::ZERO).unwrap();
    assert_eq!(broker.group("g").unwrap().members.len(), 2);
    thalweg::simulation::Background::of(broker).run_timers();
    poll_until_stable(&mut [&mut a, &mut b]);
    let events = events.take();
    assert!(events.iter().all(|event| !event.contains("lost")), "{events:?}");
}

#[test]
fn member_removed_by_admin_loses_partitions_and_rejoins() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let events = ListenerLog::default();
    let mut a = member(broker, "a", &config(), &events);
    poll_until_stable(&mut [&mut a]);
    broker.remove_group_members("g", None).unwrap();
    assert_eq!(broker.group("g").unwrap().listing.state, GroupState::Empty);
    poll_until_stable(&mut [&mut a]);
    assert_eq!(events.take(), ["a assigned 01", "a lost 01", "a assigned 01"]);
}

#[test]
fn group_protocol_can_change_only_while_group_is_empty() {
    let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, no_fsync());
    let events = ListenerLog::default();
    let classic = crate::groups::rebalance::config();
    for (first, second) in [(&config(), &classic), (&classic, &config())] {
        let mut a = member(&broker, "a", first, &events);
        poll_until_stable(&mut [&mut a]);
        a.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
        let mut b = member(&broker, "b", second, &events);
        let error = b.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::InconsistentGroupProtocol { group: "g".to_owned() });
        a.close().unwrap();
        poll_until_stable(&mut [&mut b]);
        assert_eq!(assigned(&b), "0");
        assert!(b.committed(&[tp(0)]).unwrap()[0].1.is_some(), "offsets must survive the protocol change");
        b.close().unwrap();
    }
    // A restart restores the same group.
    let before = broker.group("g").unwrap();
    broker.close().unwrap();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    assert_eq!(broker.group("g").unwrap(), before);
    broker.delete_group("g").unwrap();
    assert!(broker.groups().is_empty());
}

#[test]
fn consumer_protocol_group_description_lists_members() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let mut a = member(broker, "a", &config().group_remote_assignor("range"), &ListenerLog::default());
    poll_until_stable(&mut [&mut a]);
    let group = broker.group("g").unwrap();
    assert_eq!((group.listing.state, group.assignor.as_deref()), (GroupState::Stable, Some("range")));
    assert_eq!(group.members[0].assignment, [tp(0), tp(1)]);
    assert_eq!((&*group.members[0].client_id, &*group.listing.protocol_type), ("a", "consumer"));
    let error = broker.delete_group_offsets("g", &[tp(0)]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::GroupSubscribedToTopic { .. }), "{error}");
    assert!(matches!(broker.delete_group("g").unwrap_err().kind(), ErrorKind::NonEmptyGroup { .. }));
}

/// A listener that fails on its first assignment, and commits on revocation.
#[derive(Default)]
struct FailOnceListener {
    has_failed: bool,
}

impl RebalanceListener for FailOnceListener {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        if !std::mem::replace(&mut self.has_failed, true) {
            return Err("intentional failure".into());
        }
        assert!(partitions.is_empty(), "the first call already assigned the partitions");
        Ok(())
    }

    fn on_partitions_revoked(&mut self, rebalance: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Ok(rebalance.commit_sync()?)
    }
}

#[test]
fn failed_rebalance_listener_still_receives_later_callbacks() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    send_each(broker, ["x"]);
    let mut a = broker.consumer(config().client_id("a")).unwrap();
    a.subscribe_with(&["t"], FailOnceListener::default()).unwrap();
    let error = a.poll(Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "on_partitions_assigned" });
    assert_eq!(poll_values(&mut a, 1).len(), 1);
    a.unsubscribe().unwrap();
    assert_eq!(a.committed(&[tp(0)]).unwrap()[0].1.as_ref().unwrap().offset(), 1);
}
