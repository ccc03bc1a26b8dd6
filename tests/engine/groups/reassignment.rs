//! Consumers that lose partitions and get them back skip none of the records that arrived in between.

use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, GroupProtocol, Offset, Result};

use crate::groups::rebalance::{ListenerLog, member, poll_until_stable};
use crate::support::{SimulatedBroker, WakeCounter, no_fsync, ready, send_each, tp};

const PROTOCOLS: [GroupProtocol; 2] = [GroupProtocol::Classic, GroupProtocol::Consumer];

type ConsumerAction = fn(&mut Consumer) -> Result<()>;

/// Returns a configuration with the default `auto.offset.reset`, which is `latest`.
fn latest(group: Option<&str>) -> ConsumerConfig {
    let config = ConsumerConfig::new();
    if let Some(group) = group { config.group_id(group).enable_auto_commit(false) } else { config }
}

fn poll_offsets(consumer: &mut Consumer) -> Vec<Offset> {
    consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect()
}

fn poll_offsets_async(consumer: &mut Consumer) -> Vec<Offset> {
    let records = ready(WakeCounter::new().poll(&mut Box::pin(consumer.poll_async(Duration::ZERO)))).unwrap();
    records.iter().map(|record| record.offset()).collect()
}

/// Returns a consumer that is assigned `t-0` and has read its three records, `a`, `b` and `c`.
fn reader(broker: &Broker, config: ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(poll_offsets(&mut consumer), [0_i64; 0]);
    let offsets = send_each(broker, ["a", "b", "c"]);
    assert_eq!(poll_offsets(&mut consumer), offsets);
    consumer
}

#[test]
fn reassigned_partition_resumes_at_previous_position() {
    for group in [None, Some("g")] {
        for poll in [poll_offsets, poll_offsets_async] {
            let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(3, no_fsync());
            let mut consumer = reader(broker, latest(group));
            consumer.assign(&[tp(1)]).unwrap();
            assert_eq!(poll(&mut consumer), [0_i64; 0]);
            send_each(broker, ["d"]);
            consumer.assign(&[tp(0), tp(1)]).unwrap();
            consumer.assign(&[tp(2)]).unwrap(); // without a poll in between
            send_each(broker, ["e"]);
            consumer.assign(&[tp(0), tp(1)]).unwrap();
            assert_eq!(poll(&mut consumer), [3, 4]);
            consumer.assign(&[tp(1)]).unwrap();
            send_each(broker, ["f"]);
            consumer.assign(&[tp(0)]).unwrap();
            assert_eq!(consumer.position(&tp(0)).unwrap(), 5);
        }
    }
}

#[test]
fn seek_without_poll_survives_reassignment() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let mut consumer = reader(broker, latest(None));
    let seeks: [(ConsumerAction, Offset); 3] = [
        (|consumer| consumer.seek(&tp(0), 1), 1),
        (|consumer| consumer.seek_to_beginning(&[]), 0),
        (|consumer| consumer.seek_to_end(&[]), 3),
    ];
    for (seek, expected) in seeks {
        seek(&mut consumer).unwrap();
        consumer.assign(&[tp(1)]).unwrap();
        consumer.assign(&[tp(0)]).unwrap();
        assert_eq!(consumer.position(&tp(0)).unwrap(), expected);
    }
    consumer.assign(&[tp(1)]).unwrap();
    send_each(broker, ["d"]);
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(poll_offsets(&mut consumer), [3]);
}

/// With `earliest`, a consumer that cycles through partitions reads each of them in full every time.
#[test]
fn reassigned_partition_prefers_committed_offset_to_previous_position() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let reassign = |consumer: &mut Consumer| {
        consumer.assign(&[tp(1)]).unwrap();
        consumer.assign(&[tp(0)]).unwrap();
    };
    let mut earliest = reader(broker, latest(None).auto_offset_reset(AutoOffsetReset::Earliest));
    reassign(&mut earliest);
    assert_eq!(poll_offsets(&mut earliest), [0, 1, 2]);

    let mut committing = broker.consumer(latest(Some("g"))).unwrap();
    committing.assign(&[tp(0)]).unwrap();
    committing.seek(&tp(0), 0).unwrap();
    assert_eq!(poll_offsets(&mut committing), [0, 1, 2]);
    committing.commit_sync_offsets(&[(tp(0), 2.into())]).unwrap(); // the last record was not processed
    reassign(&mut committing);
    assert_eq!(poll_offsets(&mut committing), [2]);

    let mut no_policy = broker.consumer(latest(None).auto_offset_reset(AutoOffsetReset::None)).unwrap();
    no_policy.assign(&[tp(0)]).unwrap();
    no_policy.seek(&tp(0), 3).unwrap();
    reassign(&mut no_policy);
    let error = no_policy.poll(Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::NoOffsetForPartition { partitions: vec![tp(0)] });
}

#[test]
fn consumer_forgets_previous_position_when_topic_is_recreated() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let mut consumer = reader(broker, latest(None));
    consumer.assign(&[tp(1)]).unwrap();
    broker.delete_topic("t").unwrap();
    broker.create_topic("t", 2, no_fsync()).unwrap();
    send_each(broker, ["v"; 9]);
    consumer.assign(&[tp(0)]).unwrap();
    assert_eq!(consumer.position(&tp(0)).unwrap(), 9);
}

#[test]
fn member_regaining_partition_resumes_at_previous_position() {
    for protocol in PROTOCOLS {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
        broker.create_topic("u", 1, no_fsync()).unwrap();
        let mut consumer = broker.consumer(latest(Some("g")).group_protocol(protocol)).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        assert_eq!(poll_offsets(&mut consumer), [0_i64; 0]);
        consumer.subscribe(&["u"]).unwrap();
        assert_eq!(poll_offsets(&mut consumer), [0_i64; 0]);
        assert_eq!(consumer.assignment().len(), 1);
        send_each(broker, ["a"]);
        consumer.subscribe(&["t"]).unwrap();
        assert_eq!(poll_offsets(&mut consumer), [0], "{protocol:?}");
    }
    // An eager rebalance temporarily revokes all partitions.
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
    let (config, events) = (latest(Some("g")), ListenerLog::default());
    let mut a = member(broker, "a", &config, &events);
    poll_until_stable(&mut [&mut a]);
    let mut b = member(broker, "b", &config, &events);
    assert_eq!((poll_offsets(&mut b), poll_offsets(&mut a)), (vec![], vec![]));
    send_each(broker, ["a"]);
    let mut found = Vec::new();
    for _ in 0..5 {
        found.extend([poll_offsets(&mut a), poll_offsets(&mut b)].concat());
    }
    assert_eq!((a.assignment(), found), (vec![tp(0)], vec![0]));
}

#[test]
fn resubscribing_consumer_resumes_at_previous_position() {
    let by_name: ConsumerAction = |consumer| consumer.subscribe(&["t"]);
    let by_pattern: ConsumerAction = |consumer| consumer.subscribe_pattern("t", ());
    let by_group_pattern: ConsumerAction = |consumer| consumer.subscribe_group_pattern("t", ());
    let by_assignment: ConsumerAction = |consumer| consumer.assign(&[tp(0)]);
    let ways = [by_name, by_pattern, by_assignment, by_group_pattern];
    for (protocol, ways) in PROTOCOLS.into_iter().zip([&ways[..3], &ways]) {
        for (from, to) in ways.iter().flat_map(|from| ways.iter().map(move |to| (from, to))) {
            let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
            let config = ConsumerConfig::new().group_id("g").group_protocol(protocol); // auto-commit is on, but not yet due
            let mut consumer = broker.consumer(config).unwrap();
            from(&mut consumer).unwrap();
            assert_eq!(poll_offsets(&mut consumer), [0_i64; 0]);
            send_each(broker, ["a", "b", "c"]);
            assert_eq!(poll_offsets(&mut consumer), [0, 1, 2]);
            consumer.unsubscribe().unwrap();
            assert_eq!(consumer.committed(&[tp(0)]).unwrap(), [(tp(0), None)]);
            send_each(broker, ["d", "e", "f"]);
            to(&mut consumer).unwrap();
            assert_eq!(poll_offsets(&mut consumer), [3, 4, 5], "{protocol:?}");
        }
    }
}
