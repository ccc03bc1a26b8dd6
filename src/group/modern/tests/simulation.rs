//! A simulation of members with lost responses and long pauses. No partition may ever have two owners, and once the
//! faults stop, every member must reach its target assignment.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::test_group::{SECOND, TestGroup, beating, joining, joining_as};
use crate::group::event::{ConsumerHeartbeat, Refusal};
use crate::group::modern::TopicsImage;
use crate::group::modern::group_records::ConsumerGroupState;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord, TopicIdPartition};

/// The client-side state of a simulated member.
#[derive(Debug, Default)]
struct Client {
    member_id: String,
    instance_id: Option<String>,
    /// The member epoch, or 0 if the member must join.
    epoch: i32,
    topics: Vec<&'static str>,
    /// The partitions that the client is consuming.
    owned: BTreeSet<TopicIdPartition>,
    /// The assignment from the last response that had one.
    granted: BTreeSet<TopicIdPartition>,
    /// Whether the next heartbeat must be a full one, because the coordinator may not have the client's latest state.
    must_say_all: bool,
    /// Injected bug: the client reports partitions as revoked but keeps consuming them.
    is_lying: bool,
}

/// One step of the simulation.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// A client applies its last assignment and sends a heartbeat. The response can be lost.
    Beat {
        client: usize,
        is_answer_lost: bool,
    },
    /// A client leaves. A static member can leave temporarily and return under a new member id.
    Leave {
        client: usize,
        will_return: bool,
    },
    /// A client changes its subscription.
    Subscribe {
        client: usize,
        topics: usize,
    },
    Pass {
        seconds: u64,
    },
    /// The coordinator restarts and replays the log, optionally after compaction.
    Restart {
        is_compacted: bool,
    },
    /// A topic gets one more partition. `Recreate` deletes a topic and creates it again.
    Grow {
        topic: usize,
    },
    Renew {
        topic: usize,
    },
}

const TOPICS: [&str; 3] = ["t0", "t1", "t2"];
const CLIENTS: usize = 4;

fn any_event() -> impl Strategy<Value = Event> {
    let client = || 0..CLIENTS;
    prop_oneof![
        20 => (client(), prop::bool::weighted(0.1))
            .prop_map(|(client, is_answer_lost)| Event::Beat { client, is_answer_lost }),
        1 => (client(), any::<bool>()).prop_map(|(client, will_return)| Event::Leave { client, will_return }),
        1 => (client(), 0..SUBSCRIPTIONS.len()).prop_map(|(client, topics)| Event::Subscribe { client, topics }),
        4 => prop_oneof![4 => 0..4_u64, 1 => 0..50_u64].prop_map(|seconds| Event::Pass { seconds }),
        1 => any::<bool>().prop_map(|is_compacted| Event::Restart { is_compacted }),
        1 => (0..TOPICS.len()).prop_map(|topic| Event::Grow { topic }),
        1 => (0..TOPICS.len()).prop_map(|topic| Event::Renew { topic }),
    ]
}

const SUBSCRIPTIONS: [&[&str]; 4] = [&["t0"], &["t0", "t1"], &["t1", "t2"], &["t0", "t1", "t2"]];

struct World {
    group: TestGroup,
    clients: Vec<Client>,
    /// The number of member ids issued so far.
    births: usize,
}

impl World {
    fn new() -> Self {
        let group = TestGroup::new(&[("t0", 1), ("t1", 2), ("t2", 5)]);
        let client = |at: usize| Client {
            member_id: format!("m{at}"),
            instance_id: (at < 2).then(|| format!("i{at}")),
            topics: SUBSCRIPTIONS[at].to_vec(),
            ..Client::default()
        };
        World { group, clients: (0..CLIENTS).map(client).collect(), births: CLIENTS }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Beat { client, is_answer_lost } => self.beat(client, is_answer_lost),
            Event::Leave { client, will_return } => self.leave(client, will_return),
            Event::Subscribe { client, topics } => {
                self.clients[client].topics = SUBSCRIPTIONS[topics].to_vec();
                self.clients[client].must_say_all = true;
            }
            Event::Pass { seconds } => self.group.pass(SECOND * u32::try_from(seconds).unwrap()),
            Event::Restart { is_compacted } => self.restart(is_compacted),
            Event::Grow { topic } => {
                let name = TOPICS[topic];
                let count = self.group.topics.find(name).unwrap().partition_count;
                self.group.topics.set(name, count + 1);
            }
            Event::Renew { topic } => {
                self.group.topics.delete(TOPICS[topic]);
                self.group.topics.set(TOPICS[topic], 2);
            }
        }
    }

    fn beat(&mut self, at: usize, is_answer_lost: bool) {
        let client = &mut self.clients[at];
        let has_news = client.owned != client.granted;
        // Revocation and new assignment can happen in one step, because the coordinator assigns only partitions that
        // are free.
        if !client.is_lying {
            client.owned = client.granted.clone();
        }
        let request = match client.epoch {
            0 => match &client.instance_id {
                Some(instance_id) => joining_as(instance_id, &client.member_id, &client.topics),
                None => joining(&client.member_id, &client.topics),
            },
            epoch => {
                let whole = joining(&client.member_id, &client.topics);
                let part =
                    ConsumerHeartbeat { instance_id: client.instance_id.clone(), ..beating(&client.member_id, epoch) };
                let owned = Some(client.granted.clone());
                match (client.must_say_all, has_news) {
                    (true, _) => ConsumerHeartbeat {
                        topics: whole.topics,
                        rebalance_timeout: whole.rebalance_timeout,
                        owned,
                        ..part
                    },
                    (false, true) => ConsumerHeartbeat { owned, ..part },
                    (false, false) => part,
                }
            }
        };
        match self.group.beat(&request) {
            Ok(_) if is_answer_lost => self.clients[at].must_say_all = true,
            Ok(answer) => {
                let client = &mut self.clients[at];
                client.epoch = answer.member_epoch;
                client.must_say_all = false;
                client.granted = answer.assignment.unwrap_or_else(|| client.granted.clone());
                if client.is_lying {
                    client.owned.extend(client.granted.iter().copied());
                }
            }
            // The previous join succeeded but its response was lost. A new process would wait for the session to
            // expire.
            Err(Refusal::UnreleasedInstanceId) => {}
            Err(Refusal::FencedMemberEpoch | Refusal::UnknownMemberId) => self.clients[at].lose_everything(),
            Err(refusal) => panic!("unexpected error {refusal:?} for {request:?}"),
        }
    }

    fn leave(&mut self, at: usize, will_return: bool) {
        let client = &mut self.clients[at];
        if client.epoch == 0 {
            return;
        }
        let will_return = will_return && client.instance_id.is_some();
        let left = self.group.leave(&client.member_id, client.instance_id.as_deref(), will_return);
        assert!(matches!(left, Ok(()) | Err(Refusal::UnknownMemberId)), "{left:?}");
        client.lose_everything();
        client.member_id = format!("m{}", self.births);
        self.births += 1;
    }

    fn restart(&mut self, is_compacted: bool) {
        let live = self.group.group.describe();
        if is_compacted {
            compact(&mut self.group.log);
        }
        self.group.restart();
        assert_eq!(self.group.group.describe(), live);
    }

    /// Returns whether no partition has two owners, either in the group's records or among the clients. Clients that
    /// are no longer members do not count: they find out with their next heartbeat, and their commits are rejected.
    fn is_sound(&self) -> bool {
        let mut seen = BTreeSet::new();
        let members = self.group.group.describe().members;
        let recorded = members.iter().flat_map(|member| &member.assigned).all(|partition| seen.insert(*partition));
        let mut read = BTreeSet::new();
        let is_member = |client: &&Client| {
            members.iter().any(|member| member.member_id == client.member_id && member.epoch.is_some())
                && client.epoch > 0
        };
        let mut owned = self.clients.iter().filter(is_member).flat_map(|client| &client.owned);
        recorded && owned.all(|partition| read.insert(*partition))
    }

    /// Runs heartbeats without faults until every member should have its target assignment.
    fn settle(&mut self) {
        self.group.pass(46 * SECOND); // long enough for the sessions of departed members to expire
        for _ in 0..12 {
            (0..CLIENTS).for_each(|client| self.beat(client, false));
            self.group.pass(SECOND);
            assert!(self.is_sound());
        }
    }
}

impl Client {
    fn lose_everything(&mut self) {
        self.epoch = 0;
        self.owned.clear();
        self.granted.clear();
    }
}

/// Compacts the log: keeps only the last record of each key, and drops tombstones.
fn compact(log: &mut Vec<ConsumerGroupRecord>) {
    let key = |record: &ConsumerGroupRecord| {
        let record = CoordinatorRecord::ConsumerGroup { group: "g".to_owned(), record: record.clone() };
        let (mut key, mut value) = (Vec::new(), Vec::new());
        (record.encode(&mut key, &mut value).unwrap(), key)
    };
    let last: BTreeMap<_, _> = log.iter().enumerate().map(|(at, record)| (key(record).1, at)).collect();
    let mut at = 0..;
    log.retain(|record| {
        let (has_value, key) = key(record);
        last[&key] == at.next().unwrap() && has_value
    });
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn partitions_never_have_two_owners_and_members_converge(
        events in prop::collection::vec(any_event(), 1..150),
    ) {
        let mut world = World::new();
        for event in events {
            world.happen(event);
            prop_assert!(world.is_sound(), "after {:?}: {:#?}", event, world.clients);
        }
        world.settle();
        let description = world.group.group.describe();
        prop_assert_eq!(description.state, ConsumerGroupState::Stable);
        prop_assert_eq!(description.members.len(), CLIENTS);
        for client in &world.clients {
            let member = description.members.iter().find(|member| member.member_id == client.member_id).unwrap();
            prop_assert_eq!(&client.owned, &member.target);
        }
        let subscribed: BTreeSet<_> = world.clients.iter().flat_map(|client| &client.topics).collect();
        let count = |name: &&&str| usize::try_from(world.group.topics.find(name).unwrap().partition_count).unwrap();
        let owned: usize = world.clients.iter().map(|client| client.owned.len()).sum();
        prop_assert_eq!(owned, subscribed.iter().map(count).sum::<usize>());
    }
}

#[test]
fn simulation_detects_a_member_that_keeps_revoked_partitions() {
    let mut world = World::new();
    world.clients[3].is_lying = true;
    world.beat(3, false);
    world.beat(3, false);
    let is_sound = (0..10).all(|_| {
        (0..CLIENTS).for_each(|client| world.beat(client, false));
        world.group.pass(SECOND);
        world.is_sound()
    });
    assert!(!is_sound);
}
