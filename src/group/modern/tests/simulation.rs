//! A simulation of members with lost responses and long pauses. No partition may ever have two owners, and once the
//! faults stop, every member must reach its target assignment.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::test_group::{SECOND, TestGroup, join_request, plain_heartbeat, static_join_request};
use crate::collections::SortedSet;
use crate::group::GroupState;
use crate::group::event::{ConsumerHeartbeat, GroupError};
use crate::group::modern::TopicsImage;
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord, TopicIdPartition};
use crate::search_size::search_size;

/// The client-side state of a simulated member.
#[derive(Debug, Default)]
struct SimulatedMember {
    member_id: String,
    instance_id: Option<String>,
    /// The member epoch, or 0 if the member must join.
    epoch: i32,
    topics: Vec<&'static str>,
    /// The partitions that the client is consuming.
    owned: SortedSet<TopicIdPartition>,
    /// The assignment from the last response that had one.
    granted: SortedSet<TopicIdPartition>,
    /// Whether the next heartbeat must be a full one, because the coordinator may not have the client's latest state.
    needs_full_heartbeat: bool,
    /// Injected bug: the client reports partitions as revoked but keeps consuming them.
    is_lying: bool,
}

/// One step of the simulation.
#[derive(Clone, Copy, Debug)]
enum SimulationEvent {
    /// A client applies its last assignment and sends a heartbeat. The response can be lost.
    Heartbeat {
        client: usize,
        is_response_lost: bool,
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
    AdvanceTime {
        seconds: u64,
    },
    /// The coordinator restarts and replays the log, optionally after compaction.
    Restart {
        is_compacted: bool,
    },
    /// A topic gets one more partition. `Recreate` deletes a topic and creates it again.
    AddPartition {
        topic: usize,
    },
    Recreate {
        topic: usize,
    },
}

const TOPICS: [&str; 3] = ["t0", "t1", "t2"];
const CLIENTS: usize = 4;

fn any_event() -> impl Strategy<Value = SimulationEvent> {
    let client = || 0..CLIENTS;
    prop_oneof![
        20 => (client(), prop::bool::weighted(0.1))
            .prop_map(|(client, is_response_lost)| SimulationEvent::Heartbeat { client, is_response_lost }),
        1 => (client(), any::<bool>()).prop_map(|(client, will_return)| SimulationEvent::Leave { client, will_return }),
        1 => (client(), 0..SUBSCRIPTIONS.len()).prop_map(|(client, topics)| SimulationEvent::Subscribe { client, topics }),
        4 => prop_oneof![4 => 0..4_u64, 1 => 0..50_u64].prop_map(|seconds| SimulationEvent::AdvanceTime { seconds }),
        1 => any::<bool>().prop_map(|is_compacted| SimulationEvent::Restart { is_compacted }),
        1 => (0..TOPICS.len()).prop_map(|topic| SimulationEvent::AddPartition { topic }),
        1 => (0..TOPICS.len()).prop_map(|topic| SimulationEvent::Recreate { topic }),
    ]
}

const SUBSCRIPTIONS: [&[&str]; 4] = [&["t0"], &["t0", "t1"], &["t1", "t2"], &["t0", "t1", "t2"]];

struct Simulation {
    group: TestGroup,
    clients: Vec<SimulatedMember>,
    /// The number of member ids issued so far.
    member_count: usize,
}

impl Simulation {
    fn new() -> Self {
        let group = TestGroup::new(&[("t0", 1), ("t1", 2), ("t2", 5)]);
        let client = |index: usize| SimulatedMember {
            member_id: format!("m{index}"),
            instance_id: (index < 2).then(|| format!("i{index}")),
            topics: SUBSCRIPTIONS[index].to_vec(),
            ..SimulatedMember::default()
        };
        Simulation { group, clients: (0..CLIENTS).map(client).collect(), member_count: CLIENTS }
    }

    fn run_event(&mut self, event: SimulationEvent) {
        match event {
            SimulationEvent::Heartbeat { client, is_response_lost } => self.heartbeat(client, is_response_lost),
            SimulationEvent::Leave { client, will_return } => self.leave(client, will_return),
            SimulationEvent::Subscribe { client, topics } => {
                self.clients[client].topics = SUBSCRIPTIONS[topics].to_vec();
                self.clients[client].needs_full_heartbeat = true;
            }
            SimulationEvent::AdvanceTime { seconds } => {
                self.group.advance_time(SECOND * u32::try_from(seconds).unwrap())
            }
            SimulationEvent::Restart { is_compacted } => self.restart(is_compacted),
            SimulationEvent::AddPartition { topic } => {
                let name = TOPICS[topic];
                let count = self.group.topics.find(name).unwrap().partition_count;
                self.group.topics.set(name, count + 1);
            }
            SimulationEvent::Recreate { topic } => {
                self.group.topics.delete(TOPICS[topic]);
                self.group.topics.set(TOPICS[topic], 2);
            }
        }
    }

    fn heartbeat(&mut self, index: usize, is_response_lost: bool) {
        let client = &mut self.clients[index];
        let has_new_assignment = client.owned != client.granted;
        // Revocation and new assignment can happen in one step, because the coordinator assigns only partitions that
        // are free.
        if !client.is_lying {
            client.owned = client.granted.clone();
        }
        let request = match client.epoch {
            0 => match &client.instance_id {
                Some(instance_id) => static_join_request(instance_id, &client.member_id, &client.topics),
                None => join_request(&client.member_id, &client.topics),
            },
            epoch => {
                let whole = join_request(&client.member_id, &client.topics);
                let part = ConsumerHeartbeat {
                    instance_id: client.instance_id.clone(),
                    ..plain_heartbeat(&client.member_id, epoch)
                };
                let owned = Some(client.granted.clone());
                match (client.needs_full_heartbeat, has_new_assignment) {
                    (true, _) => ConsumerHeartbeat {
                        topics: whole.topics,
                        rebalance_timeout: whole.rebalance_timeout,
                        owned_partitions: owned,
                        ..part
                    },
                    (false, true) => ConsumerHeartbeat { owned_partitions: owned, ..part },
                    (false, false) => part,
                }
            }
        };
        match self.group.heartbeat(&request) {
            Ok(_) if is_response_lost => self.clients[index].needs_full_heartbeat = true,
            Ok(response) => {
                let client = &mut self.clients[index];
                client.epoch = response.member_epoch;
                client.needs_full_heartbeat = false;
                client.granted = response.assignment.unwrap_or_else(|| client.granted.clone());
                if client.is_lying {
                    client.owned.extend(client.granted.iter().copied());
                }
            }
            // The previous join succeeded but its response was lost. A new process would wait for the session to
            // expire.
            Err(GroupError::UnreleasedInstanceId) => {}
            Err(GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) => self.clients[index].lose_everything(),
            Err(refusal) => panic!("unexpected error {refusal:?} for {request:?}"),
        }
    }

    fn leave(&mut self, index: usize, will_return: bool) {
        let client = &mut self.clients[index];
        if client.epoch == 0 {
            return;
        }
        let will_return = will_return && client.instance_id.is_some();
        let left = self.group.leave(&client.member_id, client.instance_id.as_deref(), will_return);
        assert!(matches!(left, Ok(()) | Err(GroupError::UnknownMemberId)), "{left:?}");
        client.lose_everything();
        client.member_id = format!("m{}", self.member_count);
        self.member_count += 1;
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
    fn has_unique_owners(&self) -> bool {
        let mut seen = SortedSet::new();
        let members = self.group.group.describe().members;
        let recorded = members.iter().flat_map(|member| &member.assigned).all(|partition| seen.insert(*partition));
        let mut read = SortedSet::new();
        let is_member = |client: &&SimulatedMember| {
            members.iter().any(|member| member.member_id == client.member_id && member.epoch.is_some())
                && client.epoch > 0
        };
        let mut owned = self.clients.iter().filter(is_member).flat_map(|client| &client.owned);
        recorded && owned.all(|partition| read.insert(*partition))
    }

    /// Runs heartbeats without faults until every member should have its target assignment.
    fn converge(&mut self) {
        self.group.advance_time(46 * SECOND); // long enough for the sessions of departed members to expire
        for _ in 0..12 {
            (0..CLIENTS).for_each(|client| self.heartbeat(client, false));
            self.group.advance_time(SECOND);
            assert!(self.has_unique_owners());
        }
    }
}

impl SimulatedMember {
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
    let last: BTreeMap<_, _> = log.iter().enumerate().map(|(index, record)| (key(record).1, index)).collect();
    let mut index = 0..;
    log.retain(|record| {
        let (has_value, key) = key(record);
        last[&key] == index.next().unwrap() && has_value
    });
}

proptest! {
    #![proptest_config(ProptestConfig { cases: search_size(20, 100), ..ProptestConfig::default() })]

    #[test]
    fn partition_never_has_two_owners_in_simulated_rebalances(
        events in prop::collection::vec(any_event(), 1..150),
    ) {
        let mut world = Simulation::new();
        for event in events {
            world.run_event(event);
            prop_assert!(world.has_unique_owners(), "after {:?}: {:#?}", event, world.clients);
        }
        world.converge();
        let description = world.group.group.describe();
        prop_assert_eq!(description.state, GroupState::Stable);
        prop_assert_eq!(description.members.len(), CLIENTS);
        for client in &world.clients {
            let member = description.members.iter().find(|member| member.member_id == client.member_id).unwrap();
            prop_assert_eq!(&client.owned, &member.target_partitions);
        }
        let subscribed: SortedSet<_> = world.clients.iter().flat_map(|client| &client.topics).collect();
        let count = |name: &&&str| usize::try_from(world.group.topics.find(name).unwrap().partition_count).unwrap();
        let owned: usize = world.clients.iter().map(|client| client.owned.len()).sum();
        prop_assert_eq!(owned, subscribed.iter().map(count).sum::<usize>());
    }
}

#[test]
fn simulation_detects_a_member_that_keeps_revoked_partitions() {
    let mut world = Simulation::new();
    world.clients[3].is_lying = true;
    world.heartbeat(3, false);
    world.heartbeat(3, false);
    let has_unique_owners = (0..10).all(|_| {
        (0..CLIENTS).for_each(|client| world.heartbeat(client, false));
        world.group.advance_time(SECOND);
        world.has_unique_owners()
    });
    assert!(!has_unique_owners);
}
