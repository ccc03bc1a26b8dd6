//! Commits that fail: their errors, their retries, and the final commit of a closing consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::simulation::{Fault, OperationKind};
use thalweg::{
    AssignmentStrategy, Broker, Consumer, ConsumerConfig, ErrorKind, ListenerResult, Offset, ProducerRecord, Rebalance,
    RebalanceListener, TopicPartition,
};

use crate::groups::rebalance::{ListenerLog, SECOND, config, member, poll_until_stable};
use crate::support::{SimulatedBroker, WakeCounter, block_on, consumer, no_fsync, producer, ready, send_each, tp};

/// A transient error.
const ENOMEM: i32 = 12;

fn send_to_each(broker: &Broker, partitions: i32) {
    let producer = producer(broker);
    let send = |partition| producer.send(ProducerRecord::new("t", "a").partition(partition)).unwrap().wait().unwrap();
    for partition in 0..partitions {
        _ = send(partition);
    }
}

fn committed(broker: &Broker, partitions: &[TopicPartition]) -> Vec<Option<Offset>> {
    let committed = consumer(broker, "g").committed(partitions).unwrap();
    committed.into_iter().map(|(_, committed)| committed.map(|committed| committed.offset())).collect()
}

fn poll_count(consumer: &mut Consumer) -> usize {
    consumer.poll(Duration::ZERO).unwrap().len()
}

#[test]
fn close_during_cooperative_rebalance_commits_retained_partitions() {
    // The group waits either for members to join or for the leader's assignment.
    for is_complete in [false, true] {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(4, no_fsync());
        let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
        let (config, events) = (config.enable_auto_commit(true), ListenerLog::default());
        let mut leader = member(broker, "a", &config, &events);
        let mut other = member(broker, "b", &config, &events);
        poll_until_stable(&mut [&mut leader, &mut other]);
        let mut new = member(broker, "c", &config, &events);
        poll_count(&mut new);
        poll_count(&mut other);
        let kept = other.assignment();
        send_to_each(broker, 4);
        assert_eq!(poll_count(&mut other), 2);
        if is_complete {
            leader.poll(Duration::ZERO).unwrap(); // rejoins, and assigns now or in its next poll
        }
        assert!(
            is_complete || matches!(other.commit_sync().unwrap_err().kind(), ErrorKind::RebalanceInProgress { .. })
        );
        other.close().unwrap();
        assert_eq!(committed(broker, &kept), [Some(1), Some(1)], "{is_complete}");
    }
}

#[test]
fn group_leader_commits_its_offsets_when_closed_during_rebalance() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(4, no_fsync());
    let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
    let (config, events) = (config.enable_auto_commit(true), ListenerLog::default());
    let mut leader = member(broker, "a", &config, &events);
    let mut other = member(broker, "b", &config, &events);
    poll_until_stable(&mut [&mut leader, &mut other]);
    let mut new = member(broker, "c", &config, &events);
    poll_count(&mut new);
    poll_count(&mut leader);
    let kept = leader.assignment();
    send_to_each(broker, 4);
    assert_eq!(poll_count(&mut leader), 2);
    other.poll(Duration::ZERO).unwrap(); // the last to rejoin, so the group now waits for its leader
    leader.close().unwrap();
    assert_eq!(committed(broker, &kept), [Some(1), Some(1)]);
}

#[test]
fn commit_error_after_close_is_not_retriable() {
    let ends: [fn(Consumer); 3] =
        [|consumer| consumer.close().unwrap(), |consumer| block_on(consumer.close_async()).unwrap(), drop];
    for end in ends {
        let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(2, no_fsync());
        let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
        let events = ListenerLog::default();
        let mut late = member(broker, "a", &config, &events);
        let mut consumer = member(broker, "b", &config, &events);
        poll_until_stable(&mut [&mut late, &mut consumer]);
        let mut new = member(broker, "c", &config, &events);
        assert_eq!((poll_count(&mut new), poll_count(&mut consumer)), (0, 0)); // the group waits for `late`
        let [waited_for, awaited, called] = [(); 3].map(|()| consumer.commit_async());
        let retriable = waited_for.try_wait().unwrap().unwrap_err();
        assert_eq!(retriable.kind(), &ErrorKind::RetriableCommitFailed);
        assert!(retriable.to_string().contains("poll, then commit again"), "{retriable}");
        poll_count(&mut consumer); // the commits still cannot complete in this poll
        let (sender, outcomes) = std::sync::mpsc::channel();
        called.on_complete(move |_, _, outcome| sender.send(outcome).unwrap());
        end(consumer);
        for outcome in [waited_for.wait(), block_on(awaited), outcomes.recv().unwrap()] {
            let error = outcome.unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::CommitFailed { group: "g".to_owned() });
            assert!(!error.to_string().contains("poll") && !error.is_retriable(), "{error}");
        }
    }
}

/// A listener that commits both revoked and lost partitions, and records the outcomes.
struct CommitOnRevoke(Arc<std::sync::Mutex<Vec<String>>>);

impl RebalanceListener for CommitOnRevoke {
    fn on_partitions_revoked(&mut self, rebalance: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        let outcomes = [rebalance.commit_sync(), rebalance.commit_sync_offsets(&[(tp(0), 1.into())])];
        self.0
            .lock()
            .unwrap()
            .extend(outcomes.map(|outcome| outcome.map_or_else(|error| error.to_string(), |()| "ok".into())));
        Ok(())
    }
}

#[test]
fn commit_for_lost_partitions_is_rejected_after_member_is_removed_from_group() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    send_each(broker, ["a"]);
    let events = Arc::default();
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.subscribe_with(&["t"], CommitOnRevoke(Arc::clone(&events))).unwrap();
    assert_eq!(poll_count(&mut consumer), 1);
    broker.remove_group_members("g", None).unwrap();
    assert_eq!(poll_count(&mut consumer), 1, "the consumer should have rejoined");
    let lost = "group g rejected the offset commit: the partitions were lost, and may already belong to other members";
    assert_eq!(std::mem::take(&mut *events.lock().unwrap()), [lost; 2]);
    assert_eq!(committed(broker, &[tp(0)]), [None]);
    consumer.close().unwrap();
    assert_eq!(*events.lock().unwrap(), ["ok"; 2]);
}

#[test]
fn commit_failed_message_states_its_cause() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let broker = &simulated.broker;
    let commit_error = |consumer: &mut Consumer| {
        let error = consumer.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        error.to_string()
    };
    let mut stuck = broker.consumer(config().max_poll_interval(60 * SECOND)).unwrap();
    stuck.subscribe(&["t"]).unwrap();
    assert!(commit_error(&mut stuck).contains("has not polled since it subscribed"));
    poll_count(&mut stuck);
    let mut outsider = broker.consumer(config()).unwrap();
    outsider.assign(&[tp(0)]).unwrap();
    assert!(commit_error(&mut outsider).contains("assigns its partitions manually"));
    simulated.advance(61 * SECOND);
    assert!(commit_error(&mut stuck).contains("max.poll.interval.ms"));
    poll_count(&mut stuck);
    broker.remove_group_members("g", None).unwrap();
    assert!(commit_error(&mut stuck).contains("not in the group any more"));
}

#[test]
fn commit_after_seek_commits_new_position() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    send_each(broker, ["a", "b"]);
    let mut consumer = consumer(broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll_count(&mut consumer), 2);
    consumer.commit_sync().unwrap();
    consumer.seek_to_beginning(&[]).unwrap();
    consumer.commit_sync().unwrap();
    assert_eq!(committed(broker, &[tp(0)]), [Some(0)]);
    consumer.seek_to_end(&[]).unwrap();
    consumer.commit_async().wait().unwrap();
    assert_eq!(committed(broker, &[tp(0)]), [Some(2)]);
}

/// Returns a group member that has polled one record.
fn reader(simulated: &SimulatedBroker, config: ConsumerConfig) -> Consumer {
    let mut consumer = simulated.broker.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll_count(&mut consumer), 1);
    consumer
}

#[test]
fn sync_commit_and_close_retry_transient_errors() {
    let ends: [fn(&SimulatedBroker, Consumer); 3] = [
        |_, mut consumer| consumer.commit_sync().unwrap(),
        |_, consumer| consumer.close().unwrap(),
        |simulated, consumer| {
            let (task, mut closing) = (WakeCounter::new(), Box::pin(consumer.close_async()));
            assert!(task.poll(&mut closing).is_pending());
            simulated.advance(SECOND);
            assert!(task.poll(&mut closing).is_pending(), "the commit is written but not synced");
            simulated.sync_all();
            ready(task.poll(&mut closing)).unwrap();
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        send_each(&simulated.broker, ["a"]);
        let consumer = reader(&simulated, config().enable_auto_commit(0 < number));
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM));
        end(&simulated, consumer);
        assert_eq!(committed(&simulated.broker, &[tp(0)]), [Some(1)], "{number}");
    }
}

#[test]
fn commit_sync_stops_retrying_after_default_api_timeout() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    send_each(&simulated.broker, ["a"]);
    let mut consumer = reader(&simulated, config().default_api_timeout(3 * SECOND));
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM).for_ever());
    let start = simulated.disk.clock().timestamp();
    assert!(consumer.commit_sync().unwrap_err().is_retriable());
    let took = simulated.disk.clock().timestamp() - start;
    assert!((3000..3100).contains(&took), "{took} ms");
    simulated.disk.heal();
    consumer.commit_sync().unwrap();
}

/// Commits, and retries from the callback on every failure, as applications often do.
fn commit(consumer: &mut Consumer, tries: Arc<AtomicUsize>) {
    if tries.fetch_add(1, Ordering::SeqCst) < 1000 {
        consumer.commit_async().on_complete(move |consumer, _, outcome| {
            if outcome.is_err() {
                commit(consumer, tries);
            }
        });
    }
}

#[test]
fn commit_retry_from_callback_does_not_block_poll() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    send_each(&simulated.broker, ["a"]);
    let mut consumer = reader(&simulated, config());
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM).for_ever());
    let tries = [(); 3].map(|()| Arc::<AtomicUsize>::default());
    for tries in tries.iter() {
        commit(&mut consumer, Arc::clone(tries));
    }
    for _ in 0..5 {
        assert_eq!(poll_count(&mut consumer), 0);
    }
    let tries = tries.map(|tries| tries.load(Ordering::SeqCst));
    assert!(tries.iter().all(|tries| (5..=9).contains(tries)), "{tries:?}");
    simulated.disk.heal();
    poll_count(&mut consumer); // delivers the last failures
    poll_count(&mut consumer);
    assert_eq!(committed(&simulated.broker, &[tp(0)]), [Some(1)]);
}

#[test]
fn consumer_close_waits_for_earlier_async_commits() {
    let simulated = SimulatedBroker::with_topic(1, thalweg::TopicConfig::new());
    let mut consumer = consumer(&simulated.broker, "g");
    let pending = consumer.commit_async_offsets(&[(TopicPartition::new("t", 0), 0.into())]);
    consumer.commit_async_offsets(&[]).detach();
    assert!(pending.try_wait().is_none());
    consumer.close().unwrap();
    assert!(matches!(pending.try_wait(), Some(Ok(()))));
}
