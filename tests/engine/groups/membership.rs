//! Group membership under both protocols. `rebalance` and `consumer_protocol` cover what is specific to one of them.

use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{
    BrokerConfig, CloseOptions, ConsumerConfig, ErrorKind, GroupMembershipOperation, GroupProtocol, GroupState,
};

use crate::groups::rebalance::{ListenerLog, SECOND, assigned, cooperative, member, poll_until_stable};
use crate::support::{SimulatedBroker, no_fsync, poll_values, send_each, tp};

/// Returns a consumer configuration for each protocol, with its session timeout in seconds.
fn configs() -> [(ConsumerConfig, u32); 2] {
    let config = crate::groups::rebalance::config();
    let classic = config.clone().session_timeout(10 * SECOND).heartbeat_interval(3 * SECOND);
    [(classic, 10), (config.group_protocol(GroupProtocol::Consumer), 45)]
}

/// Returns `classic` and a configuration for the consumer protocol, each with a flag that is true for the classic one.
fn with_consumer_protocol(classic: ConsumerConfig) -> [(ConsumerConfig, bool); 2] {
    [(classic, true), (crate::groups::rebalance::config().group_protocol(GroupProtocol::Consumer), false)]
}

#[test]
fn cooperative_rebalance_revokes_only_moved_partitions() {
    for (config, is_classic) in with_consumer_protocol(cooperative()) {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(4, no_fsync());
        let events = ListenerLog::default();
        let mut a = member(broker, "a", &config, &events);
        poll_until_stable(&mut [&mut a]);
        assert_eq!(events.take(), ["a assigned 0123"]);
        let mut b = member(broker, "b", &config, &events);
        poll_until_stable(&mut [&mut a, &mut b]);
        let both = events.take();
        assert_eq!(both.iter().filter(|events| events.starts_with("a revoked")).collect::<Vec<_>>(), ["a revoked 23"]);
        assert_eq!((assigned(&a), assigned(&b)), ("01".to_owned(), "23".to_owned()), "{both:?}");
        assert_eq!(both.last().map(String::as_str), Some("b assigned 23"), "{both:?}");
        if !is_classic {
            // The new member first gets an empty assignment, and gets its partitions after the other member has revoked
            // them.
            assert_eq!(both, ["b assigned ", "a revoked 23", "a assigned ", "b assigned 23"]);
        }
        b.close().unwrap();
        poll_until_stable(&mut [&mut a]);
        assert_eq!(events.take(), ["b revoked 23", "a assigned 23"]);
    }
}

#[test]
fn retained_partitions_are_consumed_during_cooperative_rebalance() {
    for (config, is_classic) in with_consumer_protocol(cooperative()) {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        let mut a = member(broker, "a", &config, &events);
        poll_until_stable(&mut [&mut a]);
        let mut b = member(broker, "b", &config, &events);
        b.poll(Duration::ZERO).unwrap(); // waits for `a`
        if !is_classic {
            assert_eq!(broker.group("g").unwrap().listing.state, GroupState::Reconciling);
        }
        send_each(broker, ["x"]);
        assert_eq!(a.poll(Duration::ZERO).unwrap().len(), 1, "records should arrive during the rebalance");
        poll_until_stable(&mut [&mut a, &mut b]);
        assert_eq!((assigned(&a), assigned(&b)), ("0".into(), "1".into()));
    }
}

#[test]
fn member_beyond_partition_count_is_idle_until_another_member_leaves() {
    for (config, is_classic) in with_consumer_protocol(crate::groups::rebalance::config()) {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
        let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| member(broker, name, &config, &ListenerLog::default()));
        if !is_classic {
            // Join one at a time, because the coordinator's assignment is sticky.
            poll_until_stable(&mut [&mut a]);
            poll_until_stable(&mut [&mut a, &mut b]);
        }
        poll_until_stable(&mut [&mut a, &mut b, &mut c]);
        assert_eq!([&a, &b, &c].map(assigned), ["0", "1", ""]);
        a.close().unwrap();
        poll_until_stable(&mut [&mut b, &mut c]);
        assert_eq!([&b, &c].map(assigned), if is_classic { ["0", "1"] } else { ["1", "0"] });
    }
}

#[test]
fn partition_and_topic_changes_trigger_rebalance() {
    for (config, is_classic) in with_consumer_protocol(crate::groups::rebalance::config()) {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::new(BrokerConfig::new());
        let events = ListenerLog::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(broker, name, &config, &events));
        poll_until_stable(&mut [&mut a]);
        assert_eq!(events.take(), ["a assigned "]);
        poll_until_stable(&mut [&mut a, &mut b]);
        if !is_classic {
            assert_eq!(events.take(), ["b assigned "]);
        }
        broker.create_topic("t", 1, no_fsync()).unwrap();
        poll_until_stable(&mut [&mut a, &mut b]);
        // The classic protocol gives a leftover partition to the first member, and the consumer protocol to the last.
        assert_eq!([&a, &b].map(assigned), if is_classic { ["0", ""] } else { ["", "0"] });
        broker.create_partitions("t", 4).unwrap();
        poll_until_stable(&mut [&mut a, &mut b]);
        assert_eq!((assigned(&a).len(), assigned(&b).len()), (2, 2));
        if is_classic {
            assert_eq!([&a, &b].map(assigned), ["01", "23"]);
        }
        broker.delete_topic("t").unwrap();
        poll_until_stable(&mut [&mut a, &mut b]);
        assert_eq!([&a, &b].map(assigned), ["", ""]);
        b.close().unwrap();
        poll_until_stable(&mut [&mut a]);
        broker.create_topic("t", 2, no_fsync()).unwrap();
        poll_until_stable(&mut [&mut a]);
        assert_eq!(assigned(&a), "01");
    }
}

#[test]
fn static_member_rejoining_within_session_keeps_partitions() {
    for (config, is_classic) in with_consumer_protocol(crate::groups::rebalance::config()) {
        let simulated = &SimulatedBroker::with_topic(2, no_fsync());
        let (broker, events) = (&simulated.broker, ListenerLog::default());
        let named = |name: &str| config.clone().group_instance_id(name);
        let mut one = member(broker, "a", &named("one"), &events);
        let mut two = member(broker, "b", &named("two"), &events);
        poll_until_stable(&mut [&mut one, &mut two]);
        assert_eq!([&one, &two].map(assigned), ["0", "1"]);
        let mut again = member(broker, "c", &named("one"), &events);
        if !is_classic {
            // The instance id is still in use. A classic group would fence the older member instead.
            let error = again.poll(Duration::ZERO).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::UnreleasedInstanceId { group: "g".to_owned() });
        }
        events.take();
        one.close().unwrap();
        poll_until_stable(&mut [&mut two]);
        poll_until_stable(&mut [&mut again, &mut two]);
        assert_eq!(events.take(), ["a revoked 0", "c assigned 0"], "the other member must not be rebalanced");
        // After its session timeout, a static member is removed like any other.
        again.close().unwrap();
        simulated.advance(if is_classic { 46 } else { 45 } * SECOND);
        poll_until_stable(&mut [&mut two]);
        assert_eq!(assigned(&two), "01");
    }
}

#[test]
fn close_options_control_whether_member_leaves_group() {
    for (config, _) in with_consumer_protocol(crate::groups::rebalance::config()) {
        let named = config.clone().group_instance_id("one");
        for (closing, operation, stays) in [
            (&named, GroupMembershipOperation::LeaveGroup, false),
            (&named, GroupMembershipOperation::Default, true),
            (&config, GroupMembershipOperation::RemainInGroup, true),
        ] {
            let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
            let mut consumer = member(broker, "a", closing, &ListenerLog::default());
            poll_until_stable(&mut [&mut consumer]);
            consumer.close_with(CloseOptions::new().membership(operation)).unwrap();
            assert_eq!(broker.group("g").unwrap().members.len(), usize::from(stays), "{operation:?}");
            let mut next = member(broker, "b", &config, &ListenerLog::default());
            next.poll(Duration::ZERO).unwrap();
            assert_eq!(
                next.assignment().is_empty(),
                stays,
                "a remaining member holds its partition until its session expires: {operation:?}"
            );
        }
    }
}

#[test]
fn member_without_heartbeats_is_evicted_exactly_at_session_timeout() {
    for (config, session) in configs() {
        let simulated = &SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        let mut dead = member(&simulated.broker, "a", &config, &events);
        let mut b = member(&simulated.broker, "b", &config, &events);
        poll_until_stable(&mut [&mut dead, &mut b]);
        assert_eq!((assigned(&dead), assigned(&b)), ("0".into(), "1".into()));
        Background::of(&simulated.broker).stop_heartbeats(&dead);
        for _ in 1..session {
            simulated.advance(SECOND);
            poll_until_stable(&mut [&mut b]);
            assert_eq!(assigned(&b), "1");
        }
        simulated.advance(SECOND);
        poll_until_stable(&mut [&mut b]);
        assert_eq!(assigned(&b), "01");
        events.take();
        // The evicted member's commit fails, and it rejoins.
        let error = dead.commit_sync_offsets(&[(tp(0), 5.into())]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        poll_until_stable(&mut [&mut dead, &mut b]);
        assert_eq!(events.take()[0], "a lost 0");
        assert_eq!((assigned(&dead).len(), assigned(&b).len()), (1, 1));
    }
}

#[test]
fn member_exceeding_max_poll_interval_leaves_despite_heartbeats() {
    for (config, _) in configs() {
        let simulated = &SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        let config = config.max_poll_interval(60 * SECOND);
        let mut stuck = member(&simulated.broker, "a", &config, &events);
        let mut b = member(&simulated.broker, "b", &config, &events);
        poll_until_stable(&mut [&mut stuck, &mut b]);
        for _ in 0..59 {
            simulated.advance(SECOND);
            poll_until_stable(&mut [&mut b]);
            assert_eq!(assigned(&b), "1");
        }
        simulated.advance(SECOND);
        poll_until_stable(&mut [&mut b]);
        assert_eq!(assigned(&b), "01");
        let error = stuck.commit_sync().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        assert!(error.to_string().contains("max.poll"), "{error}");
    }
}

#[test]
fn suspending_the_whole_process_past_session_timeout_evicts_no_group_member() {
    for (config, _) in configs() {
        let simulated = &SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &events));
        poll_until_stable(&mut [&mut a, &mut b]);
        events.take();
        simulated.advance(200 * SECOND); // longer than the session timeout, shorter than max.poll.interval.ms
        poll_until_stable(&mut [&mut a, &mut b]);
        assert!(events.take().is_empty());
    }
}

#[test]
fn group_resumes_after_crash_without_waiting_for_dead_members() {
    for (config, _) in configs() {
        let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        send_each(&broker, ["x", "y", "z"]);
        let mut dead = member(&broker, "a", &config, &events);
        assert_eq!(poll_values(&mut dead, 3).len(), 3);
        dead.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
        disk.kill();
        drop((dead, broker));
        disk.restart();
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        assert_eq!(broker.group("g").unwrap().listing.state, GroupState::Empty);
        let mut next = member(&broker, "b", &config, &events);
        assert_eq!(next.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect::<Vec<_>>(), [2]);
    }
}

#[test]
fn join_beyond_group_max_size_is_rejected() {
    for (config, _) in configs() {
        let simulated = SimulatedBroker::new(BrokerConfig::new().group_max_size(1).group_consumer_max_size(1));
        simulated.broker.create_topic("t", 1, no_fsync()).unwrap();
        let events = ListenerLog::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &events));
        a.poll(Duration::ZERO).unwrap();
        let error = b.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::GroupMaxSizeReached { group: "g".to_owned(), limit: 1 });
        a.close().unwrap();
        poll_until_stable(&mut [&mut b]);
        assert_eq!(assigned(&b), "0");
    }
}
