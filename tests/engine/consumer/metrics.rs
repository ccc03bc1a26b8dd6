//! `Consumer::metrics`.

use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{AutoOffsetReset, ConsumerConfig, GroupProtocol};

use crate::groups::rebalance::{ListenerLog, SECOND, config, member, poll_until_stable};
use crate::support::{SimulatedBroker, no_fsync, send_batch, tp};

#[test]
fn metrics_count_fetched_and_returned_records() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    send_batch(&simulated.broker, 0, 1000);
    send_batch(&simulated.broker, 0, 1000);
    send_batch(&simulated.broker, 1, 900);
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(12);
    let mut consumer = simulated.broker.consumer(config).unwrap();
    let unused = consumer.metrics();
    assert_eq!((unused.records_consumed_total, unused.records_lag_max, unused.last_poll_ago), (0, None, None));
    assert!(unused.metrics().all(|(_, value)| value.is_finite()), "{unused}");
    consumer.assign(&[tp(0), tp(1)]).unwrap();

    assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 12);
    let metrics = consumer.metrics();
    assert_eq!((metrics.fetch_total, metrics.fetch_size_max, metrics.bytes_consumed_total), (1, 2900, 2900));
    assert_eq!((metrics.records_consumed_total, metrics.records_per_request_avg), (12, 12.0));
    // The first partition is at 12 of 20, the second at 0 of 10.
    assert_eq!((metrics.records_lag_max, metrics.records_lead_min), (Some(10), Some(0)));
    let [first, second] = &metrics.partitions[..] else { panic!("{metrics}") };
    assert_eq!((first.records_consumed_total, first.records_lag, first.records_lead), (12, Some(8), Some(12)));
    assert_eq!((&second.partition, second.records_lag), (&tp(1), Some(10)));

    let text = metrics.to_string();
    assert!(
        text.contains("records-lag-max 10\n") && text.contains("t-0 records-consumed-total 12 records-lag 8"),
        "{text}"
    );
}

#[test]
fn metrics_measure_time_between_polls() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut consumer = simulated.broker.consumer(ConsumerConfig::new()).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    for millis in [100, 200, 300] {
        consumer.poll(Duration::ZERO).unwrap();
        simulated.advance(Duration::from_millis(millis));
    }
    let metrics = consumer.metrics();
    // Reading the simulated clock advances it slightly.
    let is_about = |time: Duration, millis| (millis..millis + 5).contains(&time.as_millis());
    assert!(is_about(metrics.time_between_poll_avg, 150), "{metrics}");
    assert!(is_about(metrics.time_between_poll_max, 200), "{metrics}");
    assert!(metrics.last_poll_ago.is_some_and(|time| is_about(time, 300)), "{metrics}");
    assert!(metrics.poll_idle_ratio_avg < 0.01, "{metrics}");
    consumer.poll(Duration::from_millis(400)).unwrap();
    assert!((0.39..0.42).contains(&consumer.metrics().poll_idle_ratio_avg), "400 of 1000 ms");
}

#[test]
fn metrics_count_commits_heartbeats_and_rebalances() {
    for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
        let simulated = SimulatedBroker::with_topic(2, no_fsync());
        let events = ListenerLog::default();
        let config = config().group_protocol(protocol);
        let mut a = member(&simulated.broker, "a", &config, &events);
        assert_eq!(a.metrics().group.heartbeat_total, 0);
        poll_until_stable(&mut [&mut a]);
        let mut b = member(&simulated.broker, "b", &config, &events);
        poll_until_stable(&mut [&mut a, &mut b]);
        a.commit_sync().unwrap(); // commits the positions, although nothing was read
        a.commit_async();
        simulated.advance(6 * SECOND);
        let group = a.metrics().group;
        assert_eq!((group.assigned_partitions, group.commits.count, group.failed_rebalance_total), (1, 2, 0));
        assert!(Duration::ZERO < group.commit_sync_time);
        assert!(0 < group.heartbeat_total && group.last_heartbeat_ago.is_some_and(|ago| ago < SECOND), "{group:?}");
        assert_eq!((group.rebalances.count, group.revoked.count, group.lost.count), (2, 1, 0));
        let classic = u64::from(protocol == GroupProtocol::Classic);
        assert_eq!((group.joins.count, group.syncs.count), (2 * classic, 2 * classic));
        assert!(group.last_rebalance_ago.is_some_and(|ago| 6 * SECOND <= ago), "{group:?}");
        let text = a.metrics().to_string();
        assert!(text.contains("rebalance-total 2\n") && text.contains("commit-total 2\n"), "{text}");

        Background::of(&simulated.broker).stop_heartbeats(&a);
        simulated.advance(Duration::from_secs(60));
        poll_until_stable(&mut [&mut a, &mut b]);
        let group = a.metrics().group;
        assert_eq!(group.lost.count, 1, "{group:?}");
        let beats = group.heartbeat_total;
        a.unsubscribe().unwrap();
        let group = a.metrics().group;
        assert!((group.heartbeat_total, group.last_heartbeat_ago) == (beats, None), "{group:?}");
    }
}

#[test]
fn rebalance_latency_metric_excludes_abandoned_rebalances() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let mut first = member(&simulated.broker, "first", &config(), &ListenerLog::default());
    poll_until_stable(&mut [&mut first]);
    let mut other = member(&simulated.broker, "other", &config(), &ListenerLog::default());
    other.poll(Duration::ZERO).unwrap(); // waits for the first member to rejoin
    other.unsubscribe().unwrap();
    first.close().unwrap();
    simulated.advance(60 * SECOND);
    other.subscribe(&["t"]).unwrap();
    poll_until_stable(&mut [&mut other]);
    let rebalances = other.metrics().group.rebalances;
    assert!(rebalances.count == 1 && rebalances.max < SECOND, "{rebalances:?}");
}
