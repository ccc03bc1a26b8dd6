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

use crate::groups::rebalance::{config, settle};
use crate::support::{HOUR, Simulated, eventually, fast, poll_values, producer, tp};

/// A point at which a consumer calls application code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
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

const PLACES: [Place; 9] = [
    Place::Revoked,
    Place::Assigned,
    Place::Lost,
    Place::UserData,
    Place::Assignor,
    Place::OnConsume,
    Place::OnCommit,
    Place::Committed,
    Place::Deserializer,
];

/// A fault that fires once, in one callback.
#[derive(Debug)]
struct Trap {
    place: Place,
    is_set: AtomicBool,
    has_sprung: AtomicBool,
    /// If present, the callback blocks on this mutex. Otherwise it panics.
    door: Option<Mutex<()>>,
}

/// Implements every callback trait, and fires the fault in the selected callback.
#[derive(Clone, Debug)]
struct Functions(Arc<Trap>);

impl Functions {
    fn new(place: Place, door: Option<Mutex<()>>) -> Self {
        Functions(Arc::new(Trap { place, is_set: AtomicBool::new(false), has_sprung: AtomicBool::new(false), door }))
    }

    fn run(&self, place: Place) {
        let trap = &self.0;
        if trap.place == place && trap.is_set.swap(false, Ordering::SeqCst) {
            trap.has_sprung.store(true, Ordering::SeqCst);
            match &trap.door {
                Some(door) => drop(door.lock()),
                None => panic!("intentional panic in a test callback"),
            }
        }
    }
}

impl RebalanceListener for Functions {
    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(Place::Revoked);
        Ok(())
    }

    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(Place::Assigned);
        Ok(())
    }

    fn on_partitions_lost(&mut self, _: &mut Rebalance<'_>, _: &[TopicPartition]) -> ListenerResult {
        self.run(Place::Lost);
        Ok(())
    }
}

impl PartitionAssignor for Functions {
    fn name(&self) -> &str {
        "functions"
    }

    fn user_data(&self, _: &[TopicPartition], _: Option<i32>) -> Option<Vec<u8>> {
        self.run(Place::UserData);
        None
    }

    fn assign(&self, counts: &BTreeMap<Arc<str>, i32>, members: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        self.run(Place::Assignor);
        RangeAssignor.assign(counts, members)
    }
}

impl ConsumerInterceptor for Functions {
    fn on_consume(&self, records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
        self.run(Place::OnConsume);
        records
    }

    fn on_commit(&self, _: &[(TopicPartition, OffsetAndMetadata)]) {
        self.run(Place::OnCommit);
    }
}

/// Creates a subscribed consumer that uses `functions` as its listener, interceptor and deserializer.
fn consumer(broker: &Broker, config: ConsumerConfig, functions: &Functions) -> typed::Consumer<[u8], usize> {
    let raw = broker.consumer(config.interceptor(functions.clone())).unwrap();
    let deserializer = functions.clone();
    let size = move |_: &str, _: Headers<'_>, bytes: &[u8]| {
        deserializer.run(Place::Deserializer);
        Ok(bytes.len())
    };
    let mut consumer = typed::Consumer::new(raw, BytesDeserializer, size);
    consumer.subscribe_with(&["t"], functions.clone()).unwrap();
    consumer
}

/// Polls and commits until the fault has fired, and returns the errors of the polls.
fn work(consumer: &mut typed::Consumer<[u8], usize>, functions: &Functions) -> Vec<ErrorKind> {
    let mut errors = Vec::new();
    while !functions.0.has_sprung.load(Ordering::SeqCst) {
        errors.extend(consumer.poll(Duration::ZERO).err().map(|error| error.kind().clone()));
        let callback = functions.clone();
        consumer.commit_async().on_complete(move |_, _, _| callback.run(Place::Committed));
        thread::yield_now();
    }
    errors
}

/// Polls both members until each has one partition.
fn share(mut members: [&mut Consumer; 2]) {
    eventually("one partition per member", || {
        for member in members.iter_mut() {
            _ = member.poll(Duration::ZERO);
        }
        members.iter().all(|member| member.assignment().len() == 1)
    });
}

/// A consumer whose fault is armed, and two healthy consumers.
struct World {
    simulated: Simulated,
    functions: Functions,
    troubled: typed::Consumer<[u8], usize>,
    /// A member of the same group.
    neighbour: Consumer,
    /// A member of another group.
    stranger: Consumer,
}

/// Runs `test` for both group protocols, with every callback that the protocol uses.
fn each_place(test: impl Fn(GroupProtocol, Place)) {
    for place in PLACES {
        test(GroupProtocol::Classic, place);
        if ![Place::UserData, Place::Assignor].contains(&place) {
            test(GroupProtocol::Consumer, place);
        }
    }
}

impl World {
    fn new(protocol: GroupProtocol, place: Place, door: Option<Mutex<()>>) -> Self {
        let config = BrokerConfig::new().offsets_topic_num_partitions(1).offsets_topic_durability(Durability::Os);
        let simulated = Simulated::new(config);
        let broker = &simulated.broker;
        broker.create_topic("t", 2, fast()).unwrap();
        let functions = Functions::new(place, door);
        let of = |name: &str, functions: &Functions| {
            let config = self::config().client_id(name).group_protocol(protocol).max_poll_interval(HOUR);
            match protocol {
                GroupProtocol::Classic => {
                    config.partition_assignment_strategy([AssignmentStrategy::custom(functions.clone())])
                }
                _ => config,
            }
        };
        let mut troubled = consumer(broker, of("a", &functions).max_poll_interval(MAX_POLL_INTERVAL), &functions);
        settle(&mut [&mut troubled]);
        let mut neighbour = broker.consumer(of("b", &Functions::new(place, None))).unwrap();
        let mut stranger = broker.consumer(of("c", &Functions::new(place, None)).group_id("h")).unwrap();
        for other in [&mut neighbour, &mut stranger] {
            other.subscribe(&["t"]).unwrap();
        }
        settle(&mut [&mut stranger]);
        producer(broker).send(ProducerRecord::new("t", "v").partition(0)).unwrap().wait().unwrap();
        if place == Place::Lost {
            broker.remove_group_members("g", None).unwrap();
        }
        neighbour.poll(Duration::ZERO).unwrap(); // joins the group, which starts a rebalance
        functions.0.is_set.store(true, Ordering::SeqCst);
        World { simulated, functions, troubled, neighbour, stranger }
    }
}

/// The time after which a consumer with a blocked callback is removed from its group.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);

#[test]
fn panicking_callback_affects_no_other_consumer_and_is_recoverable() {
    each_place(|protocol, place| {
        let World { functions, mut troubled, mut neighbour, mut stranger, simulated: _simulated } =
            World::new(protocol, place, None);
        let errors = work(&mut troubled, &functions);
        let callback = match place {
            Place::Revoked => Some("on_partitions_revoked"),
            Place::Assigned => Some("on_partitions_assigned"),
            Place::Lost => Some("on_partitions_lost"),
            Place::UserData => Some("PartitionAssignor::user_data"),
            Place::Assignor => Some("PartitionAssignor::assign"),
            _ => None,
        };
        match (&errors[..], place) {
            ([ErrorKind::RecordDeserialization { .. }], Place::Deserializer) => {}
            (errors, _) => {
                assert!(
                    errors.iter().eq(&callback.map(|callback| ErrorKind::CallbackFailed { callback })),
                    "{errors:?}"
                );
            }
        }
        assert_eq!(poll_values(&mut stranger, 1).len(), 1);
        share([&mut troubled, &mut neighbour]);
    });
}

#[test]
fn blocked_callback_evicts_only_its_consumer() {
    each_place(|protocol, place| {
        let World { functions, mut troubled, mut neighbour, mut stranger, simulated } =
            World::new(protocol, place, Some(Mutex::new(())));
        thread::scope(|scope| {
            let held = functions.0.door.as_ref().unwrap().lock().unwrap();
            let working = scope.spawn(|| work(&mut troubled, &functions));
            eventually("the call of the faulty callback", || functions.0.has_sprung.load(Ordering::SeqCst));
            assert_eq!(poll_values(&mut stranger, 1).len(), 1, "{protocol:?}, {place:?}");
            for _ in 0..10 {
                _ = neighbour.poll(Duration::ZERO).unwrap();
            }
            assert!(neighbour.assignment().len() < 2 || place == Place::Lost, "{protocol:?}, {place:?}");
            simulated.pass(MAX_POLL_INTERVAL);
            eventually("the assignment of all partitions", || {
                neighbour.poll(Duration::ZERO).unwrap();
                neighbour.assignment() == [tp(0), tp(1)]
            });
            drop(held);
            working.join().unwrap();
        });
        share([&mut troubled, &mut neighbour]);
    });
}

/// An assignor that returns a fixed result.
#[derive(Debug)]
struct Senseless(Vec<Vec<TopicPartition>>);

impl PartitionAssignor for Senseless {
    fn name(&self) -> &str {
        "senseless"
    }

    fn assign(&self, _: &BTreeMap<Arc<str>, i32>, _: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        self.0.clone()
    }
}

#[test]
fn invalid_custom_assignment_fails_poll() {
    let Simulated { broker, .. } = &Simulated::with_topic(1, fast());
    for (assigned, reason) in [
        (vec![], "0 assignments for 1 members"),
        (vec![vec![tp(0)], vec![]], "2 assignments for 1 members"),
        (vec![vec![TopicPartition::new("other", 0)]], "does not subscribe to the topic"),
    ] {
        let strategy = AssignmentStrategy::custom(Senseless(assigned));
        let mut consumer = broker.consumer(config().partition_assignment_strategy([strategy])).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        for _ in 0..2 {
            let error = consumer.poll(Duration::ZERO).unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::CallbackFailed { callback: "PartitionAssignor::assign" });
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
