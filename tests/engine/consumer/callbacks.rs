//! Application callbacks that panic or block. They affect only their own consumer: its group continues without it after
//! `max.poll.interval.ms` at the latest, and other groups are unaffected.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use thalweg::serialization::BytesDeserializer;
use thalweg::{
    AssignmentStrategy, Broker, BrokerConfig, ConsumedRecord, Consumer, ConsumerConfig, ConsumerInterceptor,
    Durability, ErrorKind, GroupProtocol, Headers, ListenerResult, MemberSubscription, OffsetAndMetadata,
    PartitionAssignor, ProducerRecord, RangeAssignor, Rebalance, RebalanceListener, TopicPartition, typed,
};

use crate::groups::rebalance::{config, poll_until_stable};
use crate::support::{HOUR, SimulatedBroker, eventually, no_fsync, poll_values, producer, tp};

/// A point at which a consumer calls application code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallbackSite {
    Revoked,
    Assigned,
    Lost,
    UserData,
    Assignor,
    OnConsume,
    OnCommit,
    Committed,
    Deserializer,
}

const CALLBACK_SITES: [CallbackSite; 9] = [
    CallbackSite::Revoked,
    CallbackSite::Assigned,
    CallbackSite::Lost,
    CallbackSite::UserData,
    CallbackSite::Assignor,
    CallbackSite::OnConsume,
    CallbackSite::OnCommit,
    CallbackSite::Committed,
    CallbackSite::Deserializer,
];

/// A fault that fires once, in one callback.
#[derive(Debug)]
struct CallbackFault {
    site: CallbackSite,
    is_armed: AtomicBool,
    has_fired: AtomicBool,
    /// If present, the callback blocks on this mutex. Otherwise it panics.
    gate: Option<Mutex<()>>,
}

/// Implements every callback trait, and fires the fault in the selected callback.
#[derive(Clone, Debug)]
struct FaultyCallbacks(Arc<CallbackFault>);

impl FaultyCallbacks {
    fn new(site: CallbackSite, gate: Option<Mutex<()>>) -> Self {
        FaultyCallbacks(Arc::new(CallbackFault {
            site,
            is_armed: AtomicBool::new(false),
            has_fired: AtomicBool::new(false),
            gate,
        }))
    }

    fn run(&self, site: CallbackSite) {
        let fault = &self.0;
        if fault.site == site && fault.is_armed.swap(false, Ordering::SeqCst) {
            fault.has_fired.store(true, Ordering::SeqCst);
            match &fault.gate {
                Some(gate) => drop(gate.lock()),
                None => panic!("intentional panic in a test callback"),
            }
        }
    }
}

impl RebalanceListener for FaultyCallbacks {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(CallbackSite::Revoked);
        Ok(())
    }

    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(CallbackSite::Assigned);
        Ok(())
    }

    fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(CallbackSite::Lost);
        Ok(())
    }
}

impl PartitionAssignor for FaultyCallbacks {
    fn name(&self) -> &str {
        "functions"
    }

    fn user_data(&self, _: &[TopicPartition], _: Option<i32>) -> Option<Vec<u8>> {
        self.run(CallbackSite::UserData);
        None
    }

    fn assign(&self, counts: &BTreeMap<Arc<str>, i32>, members: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        self.run(CallbackSite::Assignor);
        RangeAssignor.assign(counts, members)
    }
}

impl ConsumerInterceptor for FaultyCallbacks {
    fn on_consume(&self, records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
        self.run(CallbackSite::OnConsume);
        records
    }

    fn on_commit(&self, _: &[(TopicPartition, OffsetAndMetadata)]) {
        self.run(CallbackSite::OnCommit);
    }
}

/// Creates a subscribed consumer that uses `functions` as its listener, interceptor and deserializer.
fn consumer(broker: &Broker, config: ConsumerConfig, functions: &FaultyCallbacks) -> typed::Consumer<[u8], usize> {
    let raw = broker.consumer(config.interceptor(functions.clone())).unwrap();
    let deserializer = functions.clone();
    let size = move |_: &str, _: Headers<'_>, bytes: &[u8]| {
        deserializer.run(CallbackSite::Deserializer);
        Ok(bytes.len())
    };
    let mut consumer = typed::Consumer::new(raw, BytesDeserializer, size);
    consumer.subscribe_with(&["t"], functions.clone()).unwrap();
    consumer
}

/// Polls and commits until the fault has fired, and returns the errors of the polls.
fn poll_until_fault(consumer: &mut typed::Consumer<[u8], usize>, functions: &FaultyCallbacks) -> Vec<ErrorKind> {
    let mut errors = Vec::new();
    while !functions.0.has_fired.load(Ordering::SeqCst) {
        errors.extend(consumer.poll(Duration::ZERO).err().map(|error| error.kind().clone()));
        let callback = functions.clone();
        consumer.commit_async().on_complete(move |_, _, _| callback.run(CallbackSite::Committed));
        thread::yield_now();
    }
    errors
}

/// Polls both members until each has one partition.
fn poll_until_balanced(mut members: [&mut Consumer; 2]) {
    eventually("one partition per member", || {
        for member in members.iter_mut() {
            _ = member.poll(Duration::ZERO);
        }
        members.iter().all(|member| member.assignment().len() == 1)
    });
}

/// A consumer whose fault is armed, and two healthy consumers.
struct FaultScenario {
    simulated: SimulatedBroker,
    functions: FaultyCallbacks,
    faulty: typed::Consumer<[u8], usize>,
    /// A member of the same group.
    same_group: Consumer,
    /// A member of another group.
    other_group: Consumer,
}

/// Runs `test` for both group protocols, with every callback that the protocol uses.
fn for_each_callback_site(test: impl Fn(GroupProtocol, CallbackSite)) {
    for site in CALLBACK_SITES {
        test(GroupProtocol::Classic, site);
        if ![CallbackSite::UserData, CallbackSite::Assignor].contains(&site) {
            test(GroupProtocol::Consumer, site);
        }
    }
}

impl FaultScenario {
    fn new(protocol: GroupProtocol, site: CallbackSite, gate: Option<Mutex<()>>) -> Self {
        let config = BrokerConfig::new().offsets_topic_num_partitions(1).offsets_topic_durability(Durability::Os);
        let simulated = SimulatedBroker::new(config);
        let broker = &simulated.broker;
        broker.create_topic("t", 2, no_fsync()).unwrap();
        let functions = FaultyCallbacks::new(site, gate);
        let of = |name: &str, functions: &FaultyCallbacks| {
            let config = self::config().client_id(name).group_protocol(protocol).max_poll_interval(HOUR);
            match protocol {
                GroupProtocol::Classic => {
                    config.partition_assignment_strategy([AssignmentStrategy::custom(functions.clone())])
                }
                _ => config,
            }
        };
        let mut faulty = consumer(broker, of("a", &functions).max_poll_interval(MAX_POLL_INTERVAL), &functions);
        poll_until_stable(&mut [&mut faulty]);
        let mut same_group = broker.consumer(of("b", &FaultyCallbacks::new(site, None))).unwrap();
        let mut other_group = broker.consumer(of("c", &FaultyCallbacks::new(site, None)).group_id("h")).unwrap();
        for other in [&mut same_group, &mut other_group] {
            other.subscribe(&["t"]).unwrap();
        }
        poll_until_stable(&mut [&mut other_group]);
        producer(broker).send(ProducerRecord::new("t", "v").partition(0)).unwrap().wait().unwrap();
        if site == CallbackSite::Lost {
            broker.remove_group_members("g", None).unwrap();
        }
        same_group.poll(Duration::ZERO).unwrap(); // joins the group, which starts a rebalance
        functions.0.is_armed.store(true, Ordering::SeqCst);
        FaultScenario { simulated, functions, faulty, same_group, other_group }
    }
}

/// The time after which a consumer with a blocked callback is removed from its group.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);

#[test]
fn consumer_recovers_from_panicking_callback() {
    for_each_callback_site(|protocol, site| {
        let FaultScenario { functions, mut faulty, mut same_group, mut other_group, simulated: _simulated } =
            FaultScenario::new(protocol, site, None);
        let errors = poll_until_fault(&mut faulty, &functions);
        let callback = match site {
            CallbackSite::Revoked => Some("on_partitions_revoked"),
            CallbackSite::Assigned => Some("on_partitions_assigned"),
            CallbackSite::Lost => Some("on_partitions_lost"),
            CallbackSite::UserData => Some("PartitionAssignor::user_data"),
            CallbackSite::Assignor => Some("PartitionAssignor::assign"),
            _ => None,
        };
        match (&errors[..], site) {
            ([ErrorKind::RecordDeserialization { .. }], CallbackSite::Deserializer) => {}
            (errors, _) => {
                assert!(
                    errors.iter().eq(&callback.map(|callback| ErrorKind::CallbackFailed { callback })),
                    "{errors:?}"
                );
            }
        }
        assert_eq!(poll_values(&mut other_group, 1).len(), 1);
        poll_until_balanced([&mut faulty, &mut same_group]);
    });
}

#[test]
fn consumer_blocked_in_callback_does_not_block_other_consumers() {
    for_each_callback_site(|protocol, site| {
        let FaultScenario { functions, mut faulty, mut same_group, mut other_group, simulated } =
            FaultScenario::new(protocol, site, Some(Mutex::new(())));
        thread::scope(|scope| {
            let held = functions.0.gate.as_ref().unwrap().lock().unwrap();
            let working = scope.spawn(|| poll_until_fault(&mut faulty, &functions));
            eventually("the call of the faulty callback", || functions.0.has_fired.load(Ordering::SeqCst));
            assert_eq!(poll_values(&mut other_group, 1).len(), 1, "{protocol:?}, {site:?}");
            for _ in 0..10 {
                _ = same_group.poll(Duration::ZERO).unwrap();
            }
            assert!(same_group.assignment().len() < 2 || site == CallbackSite::Lost, "{protocol:?}, {site:?}");
            simulated.advance(MAX_POLL_INTERVAL);
            eventually("the assignment of all partitions", || {
                same_group.poll(Duration::ZERO).unwrap();
                same_group.assignment() == [tp(0), tp(1)]
            });
            drop(held);
            working.join().unwrap();
        });
        poll_until_balanced([&mut faulty, &mut same_group]);
    });
}

/// An assignor that returns a fixed result.
#[derive(Debug)]
struct FixedAssignor(Vec<Vec<TopicPartition>>);

impl PartitionAssignor for FixedAssignor {
    fn name(&self) -> &str {
        "senseless"
    }

    fn assign(&self, _: &BTreeMap<Arc<str>, i32>, _: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        self.0.clone()
    }
}

#[test]
fn invalid_assignment_from_custom_assignor_fails_poll() {
    let SimulatedBroker { broker, .. } = &SimulatedBroker::with_topic(1, no_fsync());
    for (assigned, reason) in [
        (vec![], "0 assignments for 1 members"),
        (vec![vec![tp(0)], vec![]], "2 assignments for 1 members"),
        (vec![vec![TopicPartition::new("other", 0)]], "does not subscribe to the topic"),
    ] {
        let strategy = AssignmentStrategy::custom(FixedAssignor(assigned));
        let mut consumer = broker.consumer(config().partition_assignment_strategy([strategy])).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        for _ in 0..2 {
            let error = consumer.poll(Duration::ZERO).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "PartitionAssignor::assign" });
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
