//! Commits that fail: their errors, their retries, and the final commit of a closing consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::simulation::{Fault, OperationKind};
use thalweg::{
    AssignmentStrategy, Broker, Consumer, ConsumerConfig, ErrorKind, ListenerResult, Offset, ProducerRecord, Rebalance,
    RebalanceListener, TopicPartition,
};

use crate::groups::rebalance::{SECOND, Told, config, member, settle};
use crate::support::{Simulated, Wakes, block_on, consumer, fast, producer, ready, send_each, tp};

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

fn polled(consumer: &mut Consumer) -> usize {
    consumer.poll(Duration::ZERO).unwrap().len()
}

#[test]
fn close_during_rebalance_commits_retained_partitions() {
    // The group waits either for members to join or for the leader's assignment.
    for is_complete in [false, true] {
        let Simulated { broker, .. } = &Simulated::with_topic(4, fast());
        let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
        let (config, told) = (config.enable_auto_commit(true), Told::default());
        let mut leader = member(broker, "a", &config, &told);
        let mut other = member(broker, "b", &config, &told);
        settle(&mut [&mut leader, &mut other]);
        let mut new = member(broker, "c", &config, &told);
        polled(&mut new);
        polled(&mut other);
        let kept = other.assignment();
        send_to_each(broker, 4);
        assert_eq!(polled(&mut other), 2);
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
fn leader_closing_before_assignment_commits_retained_partitions() {
    let Simulated { broker, .. } = &Simulated::with_topic(4, fast());
    let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
    let (config, told) = (config.enable_auto_commit(true), Told::default());
    let mut leader = member(broker, "a", &config, &told);
    let mut other = member(broker, "b", &config, &told);
    settle(&mut [&mut leader, &mut other]);
    let mut new = member(broker, "c", &config, &told);
    polled(&mut new);
    polled(&mut leader);
    let kept = leader.assignment();
    send_to_each(broker, 4);
    assert_eq!(polled(&mut leader), 2);
    other.poll(Duration::ZERO).unwrap(); // the last to rejoin, so the group now waits for its leader
    leader.close().unwrap();
    assert_eq!(committed(broker, &kept), [Some(1), Some(1)]);
}

#[test]
fn commit_error_after_close_is_not_retriable() {
    let ends: [fn(Consumer); 3] =
        [|consumer| consumer.close().unwrap(), |consumer| block_on(consumer.close_async()).unwrap(), drop];
    for end in ends {
        let Simulated { broker, .. } = &Simulated::with_topic(2, fast());
        let config = config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]);
        let told = Told::default();
        let mut late = member(broker, "a", &config, &told);
        let mut consumer = member(broker, "b", &config, &told);
        settle(&mut [&mut late, &mut consumer]);
        let mut new = member(broker, "c", &config, &told);
        assert_eq!((polled(&mut new), polled(&mut consumer)), (0, 0)); // the group waits for `late`
        let [waited_for, awaited, called] = [(); 3].map(|()| consumer.commit_async());
        let refusal = waited_for.try_wait().unwrap().unwrap_err();
        assert_eq!(refusal.kind(), &ErrorKind::RetriableCommitFailed);
        assert!(refusal.to_string().contains("poll, then commit again"), "{refusal}");
        polled(&mut consumer); // the commits still cannot complete in this poll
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
struct Commits(Arc<std::sync::Mutex<Vec<String>>>);

impl RebalanceListener for Commits {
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
fn commit_of_lost_partitions_is_rejected() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    send_each(broker, ["a"]);
    let told = Arc::default();
    let mut consumer = broker.consumer(config()).unwrap();
    consumer.subscribe_with(&["t"], Commits(Arc::clone(&told))).unwrap();
    assert_eq!(polled(&mut consumer), 1);
    broker.remove_group_members("g", None).unwrap();
    assert_eq!(polled(&mut consumer), 1, "the consumer should have rejoined");
    let lost = "group g rejected the offset commit: the partitions were lost, and may already belong to other members";
    assert_eq!(std::mem::take(&mut *told.lock().unwrap()), [lost; 2]);
    assert_eq!(committed(broker, &[tp(0)]), [None]);
    consumer.close().unwrap();
    assert_eq!(*told.lock().unwrap(), ["ok"; 2]);
}

#[test]
fn commit_failed_message_states_its_cause() {
    let simulated = Simulated::with_topic(1, fast());
    let broker = &simulated.broker;
    let why = |consumer: &mut Consumer| {
        let error = consumer.commit_sync_offsets(&[(tp(0), 0.into())]).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CommitFailed { .. }), "{error}");
        error.to_string()
    };
    let mut stuck = broker.consumer(config().max_poll_interval(60 * SECOND)).unwrap();
    stuck.subscribe(&["t"]).unwrap();
    assert!(why(&mut stuck).contains("has not polled since it subscribed"));
    polled(&mut stuck);
    let mut outsider = broker.consumer(config()).unwrap();
    outsider.assign(&[tp(0)]).unwrap();
    assert!(why(&mut outsider).contains("assigns its partitions manually"));
    simulated.pass(61 * SECOND);
    assert!(why(&mut stuck).contains("max.poll.interval.ms"));
    polled(&mut stuck);
    broker.remove_group_members("g", None).unwrap();
    assert!(why(&mut stuck).contains("not in the group any more"));
}

#[test]
fn commit_after_seek_commits_new_position() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    send_each(broker, ["a", "b"]);
    let mut consumer = consumer(broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(polled(&mut consumer), 2);
    consumer.commit_sync().unwrap();
    consumer.seek_to_beginning(&[]).unwrap();
    consumer.commit_sync().unwrap();
    assert_eq!(committed(broker, &[tp(0)]), [Some(0)]);
    consumer.seek_to_end(&[]).unwrap();
    consumer.commit_async().wait().unwrap();
    assert_eq!(committed(broker, &[tp(0)]), [Some(2)]);
}

/// Returns a group member that has polled one record.
fn reader(simulated: &Simulated, config: ConsumerConfig) -> Consumer {
    let mut consumer = simulated.broker.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(polled(&mut consumer), 1);
    consumer
}

#[test]
fn sync_commit_and_close_retry_transient_errors() {
    let ends: [fn(&Simulated, Consumer); 3] = [
        |_, mut consumer| consumer.commit_sync().unwrap(),
        |_, consumer| consumer.close().unwrap(),
        |simulated, consumer| {
            let (task, mut closing) = (Wakes::new(), Box::pin(consumer.close_async()));
            assert!(task.poll(&mut closing).is_pending());
            simulated.pass(SECOND);
            assert!(task.poll(&mut closing).is_pending(), "the commit is written but not synced");
            simulated.show();
            ready(task.poll(&mut closing)).unwrap();
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let simulated = Simulated::with_topic(1, fast());
        send_each(&simulated.broker, ["a"]);
        let consumer = reader(&simulated, config().enable_auto_commit(0 < number));
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM));
        end(&simulated, consumer);
        assert_eq!(committed(&simulated.broker, &[tp(0)]), [Some(1)], "{number}");
    }
}

#[test]
fn commit_sync_stops_retrying_after_default_api_timeout() {
    let simulated = Simulated::with_topic(1, fast());
    send_each(&simulated.broker, ["a"]);
    let mut consumer = reader(&simulated, config().default_api_timeout(3 * SECOND));
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM).for_ever());
    let began = simulated.disk.clock().timestamp();
    assert!(consumer.commit_sync().unwrap_err().is_retriable());
    let took = simulated.disk.clock().timestamp() - began;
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
    let simulated = Simulated::with_topic(1, fast());
    send_each(&simulated.broker, ["a"]);
    let mut consumer = reader(&simulated, config());
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOMEM).for_ever());
    let tries = [(); 3].map(|()| Arc::<AtomicUsize>::default());
    for tries in tries.iter() {
        commit(&mut consumer, Arc::clone(tries));
    }
    for _ in 0..5 {
        assert_eq!(polled(&mut consumer), 0);
    }
    let tries = tries.map(|tries| tries.load(Ordering::SeqCst));
    assert!(tries.iter().all(|tries| (5..=9).contains(tries)), "{tries:?}");
    simulated.disk.heal();
    polled(&mut consumer); // delivers the last failures
    polled(&mut consumer);
    assert_eq!(committed(&simulated.broker, &[tp(0)]), [Some(1)]);
}
