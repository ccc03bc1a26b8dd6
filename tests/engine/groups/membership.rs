//! What members of a group meet, whichever protocol it has. `rebalance` has what only classic groups do, `consumer_protocol`
//! the rest.

use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{
    BrokerConfig, CloseOptions, ConsumerConfig, ErrorKind, GroupMembershipOperation, GroupProtocol, GroupState,
};

use crate::groups::rebalance::{SECOND, Told, assigned, cooperative, member, settle};
use crate::support::{Simulated, fast, poll_values, send_each, tp};

/// A member of each protocol, and how long its session lasts.
fn configs() -> [(ConsumerConfig, u32); 2] {
    let config = crate::groups::rebalance::config();
    let classic = config.clone().session_timeout(10 * SECOND).heartbeat_interval(3 * SECOND);
    [(classic, 10), (config.group_protocol(GroupProtocol::Consumer), 45)]
}

/// A classic member with these settings, and one whose coordinator shares out. The flag says which is the classic one.
fn beside(classic: ConsumerConfig) -> [(ConsumerConfig, bool); 2] {
    [(classic, true), (crate::groups::rebalance::config().group_protocol(GroupProtocol::Consumer), false)]
}

#[test]
fn cooperative_members_give_up_what_goes_and_keep_the_rest() {
    for (config, is_classic) in beside(cooperative()) {
        let Simulated { broker, .. } = &Simulated::with_topic(4, fast());
        let told = Told::default();
        let mut a = member(broker, "a", &config, &told);
        settle(&mut [&mut a]);
        assert_eq!(told.take(), ["a assigned 0123"]);
        let mut b = member(broker, "b", &config, &told);
        settle(&mut [&mut a, &mut b]);
        let both = told.take();
        assert_eq!(both.iter().filter(|told| told.starts_with("a revoked")).collect::<Vec<_>>(), ["a revoked 23"]);
        assert_eq!((assigned(&a), assigned(&b)), ("01".to_owned(), "23".to_owned()), "{both:?}");
        assert_eq!(both.last().map(String::as_str), Some("b assigned 23"), "{both:?}");
        if !is_classic {
            // The newcomer hears that there is nothing for it yet, and gets its share when the other one has given it up.
            assert_eq!(both, ["b assigned ", "a revoked 23", "a assigned ", "b assigned 23"]);
        }
        b.close().unwrap();
        settle(&mut [&mut a]);
        assert_eq!(told.take(), ["b revoked 23", "a assigned 23"]);
    }
}

#[test]
fn partitions_that_stay_go_on_during_a_cooperative_rebalance() {
    for (config, is_classic) in beside(cooperative()) {
        let Simulated { broker, .. } = &Simulated::with_topic(2, fast());
        let told = Told::default();
        let mut a = member(broker, "a", &config, &told);
        settle(&mut [&mut a]);
        let mut b = member(broker, "b", &config, &told);
        b.poll(Duration::ZERO).unwrap(); // waits for the other one
        if !is_classic {
            assert_eq!(broker.group("g").unwrap().listing.state, GroupState::Reconciling);
        }
        send_each(broker, ["x"]);
        assert_eq!(a.poll(Duration::ZERO).unwrap().len(), 1, "in the middle of it");
        settle(&mut [&mut a, &mut b]);
        assert_eq!((assigned(&a), assigned(&b)), ("0".into(), "1".into()));
    }
}

#[test]
fn more_members_than_partitions_leave_some_idle_until_an_owner_leaves() {
    for (config, is_classic) in beside(crate::groups::rebalance::config()) {
        let Simulated { broker, .. } = &Simulated::with_topic(2, fast());
        let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| member(broker, name, &config, &Told::default()));
        if !is_classic {
            // Each joins before the next: the coordinator leaves a partition with who has it.
            settle(&mut [&mut a]);
            settle(&mut [&mut a, &mut b]);
        }
        settle(&mut [&mut a, &mut b, &mut c]);
        assert_eq!([&a, &b, &c].map(assigned), ["0", "1", ""]);
        a.close().unwrap();
        settle(&mut [&mut b, &mut c]);
        assert_eq!([&b, &c].map(assigned), if is_classic { ["0", "1"] } else { ["1", "0"] });
    }
}

#[test]
fn partitions_that_are_added_and_topics_that_come_and_go_are_shared_out() {
    for (config, is_classic) in beside(crate::groups::rebalance::config()) {
        let Simulated { broker, .. } = &Simulated::new(BrokerConfig::new());
        let told = Told::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(broker, name, &config, &told));
        settle(&mut [&mut a]);
        assert_eq!(told.take(), ["a assigned "]);
        settle(&mut [&mut a, &mut b]);
        if !is_classic {
            assert_eq!(told.take(), ["b assigned "]);
        }
        broker.create_topic("t", 1, fast()).unwrap();
        settle(&mut [&mut a, &mut b]);
        // What is over goes to the first member of a classic group, and to the last one of the other.
        assert_eq!([&a, &b].map(assigned), if is_classic { ["0", ""] } else { ["", "0"] });
        broker.create_partitions("t", 4).unwrap();
        settle(&mut [&mut a, &mut b]);
        assert_eq!((assigned(&a).len(), assigned(&b).len()), (2, 2));
        if is_classic {
            assert_eq!([&a, &b].map(assigned), ["01", "23"]);
        }
        broker.delete_topic("t").unwrap();
        settle(&mut [&mut a, &mut b]);
        assert_eq!([&a, &b].map(assigned), ["", ""]);
        b.close().unwrap();
        settle(&mut [&mut a]);
        broker.create_topic("t", 2, fast()).unwrap();
        settle(&mut [&mut a]);
        assert_eq!(assigned(&a), "01");
    }
}

#[test]
fn a_static_member_that_comes_back_in_time_finds_its_partitions() {
    for (config, is_classic) in beside(crate::groups::rebalance::config()) {
        let simulated = &Simulated::with_topic(2, fast());
        let (broker, told) = (&simulated.broker, Told::default());
        let named = |name: &str| config.clone().group_instance_id(name);
        let mut one = member(broker, "a", &named("one"), &told);
        let mut two = member(broker, "b", &named("two"), &told);
        settle(&mut [&mut one, &mut two]);
        assert_eq!([&one, &two].map(assigned), ["0", "1"]);
        let mut again = member(broker, "c", &named("one"), &told);
        if !is_classic {
            // Nobody else can have its name meanwhile. In a classic group the newer one would take its place.
            let error = again.poll(Duration::ZERO).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::UnreleasedInstanceId { group: "g".to_owned() });
        }
        told.take();
        one.close().unwrap();
        settle(&mut [&mut two]);
        settle(&mut [&mut again, &mut two]);
        assert_eq!(told.take(), ["a revoked 0", "c assigned 0"], "the other one notices nothing");
        // Outside of its session it is like anybody else.
        again.close().unwrap();
        simulated.pass(if is_classic { 46 } else { 45 } * SECOND);
        settle(&mut [&mut two]);
        assert_eq!(assigned(&two), "01");
    }
}

#[test]
fn whether_the_group_is_left_can_be_chosen() {
    for (config, _) in beside(crate::groups::rebalance::config()) {
        let named = config.clone().group_instance_id("one");
        for (closing, operation, stays) in [
            (&named, GroupMembershipOperation::LeaveGroup, false),
            (&named, GroupMembershipOperation::Default, true),
            (&config, GroupMembershipOperation::RemainInGroup, true),
        ] {
            let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
            let mut consumer = member(broker, "a", closing, &Told::default());
            settle(&mut [&mut consumer]);
            consumer.close_with(CloseOptions::new().membership(operation)).unwrap();
            assert_eq!(broker.group("g").unwrap().members.len(), usize::from(stays), "{operation:?}");
            let mut next = member(broker, "b", &config, &Told::default());
            next.poll(Duration::ZERO).unwrap();
            assert_eq!(next.assignment().is_empty(), stays, "it waits for the end of a session: {operation:?}");
        }
    }
}

#[test]
fn a_member_that_stops_beating_is_replaced_when_its_session_ends_and_not_before() {
    for (config, session) in configs() {
        let simulated = &Simulated::with_topic(2, fast());
        let told = Told::default();
        let mut dead = member(&simulated.broker, "a", &config, &told);
        let mut b = member(&simulated.broker, "b", &config, &told);
        settle(&mut [&mut dead, &mut b]);
        assert_eq!((assigned(&dead), assigned(&b)), ("0".into(), "1".into()));
        Background::of(&simulated.broker).stop_heartbeats(&dead);
        for _ in 1..session {
            simulated.pass(SECOND);
            settle(&mut [&mut b]);
            assert_eq!(assigned(&b), "1");
        }
        simulated.pass(SECOND);
        settle(&mut [&mut b]);
        assert_eq!(assigned(&b), "01");
        told.take();
        // It wakes up, finds out, and comes back.
        let error = dead.commit_sync_offsets(&[(tp(0), 5.into())]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        settle(&mut [&mut dead, &mut b]);
        assert_eq!(told.take()[0], "a lost 0");
        assert_eq!((assigned(&dead).len(), assigned(&b).len()), (1, 1));
    }
}

#[test]
fn a_member_that_does_not_poll_leaves_though_its_heartbeats_run() {
    for (config, _) in configs() {
        let simulated = &Simulated::with_topic(2, fast());
        let told = Told::default();
        let config = config.max_poll_interval(60 * SECOND);
        let mut stuck = member(&simulated.broker, "a", &config, &told);
        let mut b = member(&simulated.broker, "b", &config, &told);
        settle(&mut [&mut stuck, &mut b]);
        for _ in 0..59 {
            simulated.pass(SECOND);
            settle(&mut [&mut b]);
            assert_eq!(assigned(&b), "1");
        }
        simulated.pass(SECOND);
        settle(&mut [&mut b]);
        assert_eq!(assigned(&b), "01");
        let error = stuck.commit_sync().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        assert!(error.to_string().contains("max.poll"), "{error}");
    }
}

#[test]
fn a_pause_of_the_whole_process_puts_nobody_out() {
    for (config, _) in configs() {
        let simulated = &Simulated::with_topic(2, fast());
        let told = Told::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &told));
        settle(&mut [&mut a, &mut b]);
        told.take();
        simulated.pass(200 * SECOND); // more than a session, less than max.poll.interval.ms
        settle(&mut [&mut a, &mut b]);
        assert!(told.take().is_empty());
    }
}

#[test]
fn a_group_goes_on_after_a_restart_without_waiting_for_those_who_died() {
    for (config, _) in configs() {
        let Simulated { broker, disk, store } = Simulated::with_topic(2, fast());
        let told = Told::default();
        send_each(&broker, ["x", "y", "z"]);
        let mut dead = member(&broker, "a", &config, &told);
        assert_eq!(poll_values(&mut dead, 3).len(), 3);
        dead.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap();
        disk.kill();
        drop((dead, broker));
        disk.restart();
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        assert_eq!(broker.group("g").unwrap().listing.state, GroupState::Empty);
        let mut next = member(&broker, "b", &config, &told);
        assert_eq!(next.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect::<Vec<_>>(), [2]);
    }
}

#[test]
fn a_group_has_as_many_members_as_it_may() {
    for (config, _) in configs() {
        let simulated = Simulated::new(BrokerConfig::new().group_max_size(1).group_consumer_max_size(1));
        simulated.broker.create_topic("t", 1, fast()).unwrap();
        let told = Told::default();
        let [mut a, mut b] = ["a", "b"].map(|name| member(&simulated.broker, name, &config, &told));
        a.poll(Duration::ZERO).unwrap();
        let error = b.poll(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::GroupMaxSizeReached { group: "g".to_owned(), limit: 1 });
        a.close().unwrap();
        settle(&mut [&mut b]);
        assert_eq!(assigned(&b), "0");
    }
}
