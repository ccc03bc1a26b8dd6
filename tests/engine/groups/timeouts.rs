//! The timers of groups and consumers, with their background threads in virtual time. Each timer must fire in the
//! millisecond in which it is due. Other tests cover the consequences.
//!
//! Some settings have no test here. `metadata.max.age.ms`, `request.timeout.ms` and `default.api.timeout.ms` concern
//! network requests. `group.consumer.regex.refresh.interval.ms` does not apply because consumers evaluate their own
//! patterns.

use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::Background;
use thalweg::{
    Broker, BrokerConfig, Consumer, ConsumerConfig, Durability, ErrorKind, GroupProtocol, ListenerResult, Rebalance,
    RebalanceListener, TopicPartition,
};

use crate::support::{TestDir, assert_elapsed, consumer, eventually, in_virtual_time, no_fsync, send_each, tp};

/// The duration of the timer under test. The other timers are set to [`LONG`].
const TIME: Duration = Duration::from_millis(200);

/// Longer than any test takes, but still a valid session timeout.
const LONG: Duration = Duration::from_secs(20 * 60);

/// The time after which a test fails because its timer has not fired.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of repeated polls. A whole rebalance takes less than a millisecond with it.
const STEP: Duration = Duration::from_micros(50);

fn with_each_protocol(test: fn(GroupProtocol)) {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        in_virtual_time(move || test(protocol));
    }
}

/// Opens a broker that allows very short sessions, and creates topic `t` with two partitions.
fn open(store: &TestDir, session: Duration, config: BrokerConfig) -> Broker {
    let config = config.offsets_topic_num_partitions(1).offsets_topic_durability(Durability::Os);
    let config = config.group_min_session_timeout(TIME).group_consumer_min_session_timeout(TIME);
    let config = config.group_consumer_max_session_timeout(LONG).group_consumer_session_timeout(session);
    let config = config.group_consumer_min_heartbeat_interval(TIME / 4).group_consumer_heartbeat_interval(TIME / 4);
    let broker = store.open_with(config);
    broker.create_topic("t", 2, no_fsync()).unwrap();
    broker
}

fn config(protocol: GroupProtocol, session: Duration) -> ConsumerConfig {
    let config = crate::groups::rebalance::config().group_protocol(protocol).max_poll_interval(LONG);
    match protocol {
        GroupProtocol::Classic => config.session_timeout(session).heartbeat_interval(TIME / 4),
        _ => config, // the broker sets the session timeout
    }
}

fn member(broker: &Broker, config: &ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config.clone()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer
}

/// Polls the members, ignoring errors, until each has the number of partitions given in `shares`.
#[track_caller]
fn poll_until(members: &mut [&mut Consumer], shares: &[usize]) {
    let start = elapsed();
    while !members.iter().map(|member| member.assignment().len()).eq(shares.iter().copied()) {
        assert!(elapsed() - start < TEST_TIMEOUT, "timed out waiting for assignments of sizes {shares:?}");
        for member in members.iter_mut() {
            _ = member.poll(STEP);
        }
    }
}

/// Polls the remaining member until it has both partitions, and asserts that this took [`TIME`] since `heard`.
/// The departed member's last contact with the group must be within the millisecond after `heard`.
#[track_caller]
fn assert_takes_over_after_timeout(heard: Duration, remaining: &mut Consumer) {
    assert_eq!(remaining.assignment().len(), 1);
    poll_until(&mut [remaining], &[2]);
    assert_elapsed(heard, TIME);
}

#[test]
fn member_without_heartbeats_is_evicted_after_session_timeout() {
    with_each_protocol(|protocol| {
        let store = TestDir::new();
        let broker = open(&store, TIME, BrokerConfig::new());
        let config = config(protocol, TIME);
        let mut remaining = member(&broker, &config);
        poll_until(&mut [&mut remaining], &[2]);
        let heard = elapsed();
        let mut silent = member(&broker, &config);
        poll_until(&mut [&mut remaining, &mut silent], &[1, 1]);
        Background::of(&broker).stop_heartbeats(&silent);
        assert_takes_over_after_timeout(heard, &mut remaining);
    });
}

#[test]
fn heartbeats_keep_busy_member_in_group() {
    with_each_protocol(|protocol| {
        let store = TestDir::new();
        let broker = open(&store, TIME, BrokerConfig::new());
        let config = config(protocol, TIME);
        let (mut busy, mut other) = (member(&broker, &config), member(&broker, &config));
        poll_until(&mut [&mut busy, &mut other], &[1, 1]);
        let busy_since = elapsed();
        while elapsed() - busy_since < 3 * TIME {
            other.poll(TIME / 10).unwrap();
        }
        assert_eq!(other.assignment().len(), 1);
        busy.commit_sync().unwrap();
    });
}

#[test]
fn closed_static_member_is_evicted_after_session_timeout() {
    with_each_protocol(|protocol| {
        let store = TestDir::new();
        let broker = open(&store, TIME, BrokerConfig::new());
        let config = config(protocol, TIME);
        let mut remaining = member(&broker, &config);
        poll_until(&mut [&mut remaining], &[2]);
        let heard = elapsed();
        let mut named = member(&broker, &config.group_instance_id("named"));
        poll_until(&mut [&mut remaining, &mut named], &[1, 1]);
        named.close().unwrap();
        assert_takes_over_after_timeout(heard, &mut remaining);
    });
}

#[test]
fn non_polling_member_is_evicted_after_max_poll_interval() {
    with_each_protocol(|protocol| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        let config = config(protocol, LONG);
        let (mut stuck, mut remaining) =
            (member(&broker, &config.clone().max_poll_interval(TIME)), member(&broker, &config));
        poll_until(&mut [&mut remaining], &[2]);
        let polled = elapsed();
        poll_until(&mut [&mut remaining, &mut stuck], &[1, 1]);
        assert_takes_over_after_timeout(polled, &mut remaining);
        assert!(matches!(stuck.commit_sync().unwrap_err().kind(), ErrorKind::CommitFailed { .. }));
    });
}

#[test]
fn blocked_poll_does_not_count_against_max_poll_interval() {
    with_each_protocol(|protocol| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        let mut idle = member(&broker, &config(protocol, LONG).max_poll_interval(3 * TIME));
        poll_until(&mut [&mut idle], &[2]);
        let before = broker.group("g").unwrap();
        let start = elapsed();
        assert!(idle.poll(4 * TIME).unwrap().is_empty());
        assert_elapsed(start, 4 * TIME);
        assert_eq!(broker.group("g").unwrap(), before);
    });
}

#[test]
fn member_that_does_not_rejoin_is_evicted_after_rebalance_timeout() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        let config = config(GroupProtocol::Classic, LONG).max_poll_interval(TIME);
        let start = elapsed();
        let mut absent = member(&broker, &config);
        poll_until(&mut [&mut absent], &[2]);
        Background::of(&broker).stop_heartbeats(&absent); // also disables the max.poll.interval.ms check
        let mut next = member(&broker, &config);
        poll_until(&mut [&mut next], &[2]);
        assert_elapsed(start, TIME);
    });
}

#[test]
fn member_that_sends_no_sync_group_is_evicted_after_rebalance_timeout() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        let config = config(GroupProtocol::Classic, LONG).max_poll_interval(TIME);
        let mut leader = member(&broker, &config);
        poll_until(&mut [&mut leader], &[2]);
        let start = elapsed();
        let mut absent = member(&broker, &config);
        absent.poll(Duration::ZERO).unwrap(); // joins
        leader.poll(Duration::ZERO).unwrap(); // computes the assignment
        Background::of(&broker).stop_heartbeats(&absent);
        assert_ne!(leader.assignment().len(), 2);
        poll_until(&mut [&mut leader], &[2]);
        assert_elapsed(start, TIME);
    });
}

/// A listener that fails every revocation, so that its member keeps the partitions.
struct FailOnRevoke;

impl RebalanceListener for FailOnRevoke {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        Err("not yet".into())
    }
}

#[test]
fn member_that_does_not_revoke_partitions_is_evicted_after_rebalance_timeout() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        let config = config(GroupProtocol::Consumer, LONG);
        let start = elapsed();
        let mut reluctant = broker.consumer(config.clone().max_poll_interval(TIME)).unwrap();
        reluctant.subscribe_with(&["t"], FailOnRevoke).unwrap();
        poll_until(&mut [&mut reluctant], &[2]);
        let mut next = member(&broker, &config);
        next.poll(Duration::ZERO).unwrap();
        let _ = reluctant.poll(Duration::ZERO); // fails, as would later polls
        Background::of(&broker).stop_heartbeats(&reluctant); // also disables the max.poll.interval.ms check
        poll_until(&mut [&mut next], &[2]);
        assert_elapsed(start, TIME);
    });
}

#[test]
fn new_group_waits_for_initial_rebalance_delay() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new().group_initial_rebalance_delay(TIME));
        let config = config(GroupProtocol::Classic, LONG);
        let start = elapsed();
        let (mut a, mut b) = (member(&broker, &config), member(&broker, &config));
        poll_until(&mut [&mut a, &mut b], &[1, 1]);
        assert_elapsed(start, 2 * TIME); // the second member extends the delay once, as in Kafka
    });
}

#[test]
fn coordinator_respects_assignment_interval() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new().group_consumer_assignment_interval(TIME));
        let config = config(GroupProtocol::Consumer, LONG);
        let start = elapsed();
        let mut first = member(&broker, &config);
        poll_until(&mut [&mut first], &[2]);
        let mut second = member(&broker, &config);
        poll_until(&mut [&mut first, &mut second], &[1, 1]);
        assert_elapsed(start, TIME);
    });
}

#[test]
fn auto_commit_fires_after_its_interval() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        send_each(&broker, ["x"]);
        let config = config(GroupProtocol::Classic, LONG).enable_auto_commit(true).auto_commit_interval(TIME);
        let observer = consumer(&broker, "g");
        let start = elapsed();
        let mut reader = member(&broker, &config);
        while observer.committed(&[tp(0)]).unwrap()[0].1.is_none() {
            assert!(elapsed() - start < TEST_TIMEOUT);
            reader.poll(STEP).unwrap();
        }
        assert_elapsed(start, TIME);
    });
}

#[test]
fn poll_returns_below_fetch_min_bytes_after_fetch_max_wait() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = open(&store, LONG, BrokerConfig::new());
        send_each(&broker, ["x"]);
        let config = config(GroupProtocol::Classic, LONG).fetch_min_bytes(1 << 20).fetch_max_wait(TIME);
        let mut reader = broker.consumer(config).unwrap();
        reader.assign(&[tp(0)]).unwrap();
        let start = elapsed();
        assert_eq!(reader.poll(LONG).unwrap().len(), 1);
        assert_elapsed(start, TIME);
    });
}

#[test]
fn expired_offsets_are_removed_after_retention_check_interval() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with(BrokerConfig::new().offsets_topic_num_partitions(1));
        broker.create_topic("t", 1, no_fsync()).unwrap();
        consumer(&broker, "old").commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
        broker.close().unwrap();
        thread::sleep(Duration::from_secs(61));
        let start = elapsed();
        let config =
            BrokerConfig::new().offsets_retention(Duration::from_secs(60)).offsets_retention_check_interval(TIME);
        let broker = store.open_with(config);
        consumer(&broker, "new").commit_sync_offsets(&[(tp(0), 0.into())]).unwrap();
        while broker.group("old").is_ok() {
            assert!(elapsed() - start < TEST_TIMEOUT);
            thread::sleep(STEP);
        }
        assert_elapsed(start, TIME);
        assert!(broker.group("new").is_ok());
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test measures real time")]
fn session_expires_on_the_system_clock() {
    let store = TestDir::new();
    let broker = open(&store, TIME, BrokerConfig::new());
    let start = std::time::Instant::now();
    let mut silent = member(&broker, &config(GroupProtocol::Classic, TIME));
    eventually("the assignment", || silent.poll(STEP).is_ok() && silent.assignment().len() == 2);
    Background::of(&broker).stop_heartbeats(&silent);
    eventually("the eviction", || broker.group("g").unwrap().members.is_empty());
    assert!(TIME <= start.elapsed());
}
