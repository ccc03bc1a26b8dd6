//! Tests of the assignors: assignments that must match Kafka's, and properties that hold for any group.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::{client_assignor, server_assignor};
use crate::client_types::{MemberSubscription, PartitionAssignor, RebalanceProtocol};
use crate::config::AssignmentStrategy;
use crate::search_size::search_size;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// A simulated group that runs an assignor through successive rebalances.
#[derive(Clone, Debug)]
struct SimulatedGroup {
    assignor: Arc<dyn PartitionAssignor>,
    partition_counts: BTreeMap<Arc<str>, i32>,
    /// The members, with the partitions that they currently own.
    members: Vec<MemberSubscription>,
    generation: i32,
}

impl SimulatedGroup {
    /// Creates an empty group. `topics` lists names and partition counts, as in `t0:3 t1:2`.
    fn new(assignor: &str, topics: &str) -> Self {
        let topics = topics.split(' ').map(|topic| topic.split_once(':').unwrap());
        SimulatedGroup {
            assignor: AssignmentStrategy::from_name(assignor)
                .as_ref()
                .map(client_assignor)
                .or_else(|| server_assignor(assignor))
                .unwrap(),
            partition_counts: topics.map(|(name, count)| (name.into(), count.parse().unwrap())).collect(),
            members: Vec::new(),
            generation: 0,
        }
    }

    /// Replaces the member list. `a` subscribes to all topics, `b:t0,t1` to two, and `c@i` has the instance id `i`.
    fn set_members(&mut self, members: &str) {
        let before = std::mem::take(&mut self.members);
        for member in members.split(' ') {
            let (name, topics) = match member.split_once(':') {
                Some((name, topics)) => (name, topics.split(',').map(Arc::from).collect()),
                None => (member, self.partition_counts.keys().cloned().collect::<Vec<_>>()),
            };
            let (id, instance_id) = name.split_once('@').map_or((name, None), |(id, instance)| (id, Some(instance)));
            let mut member = MemberSubscription::new(id, topics);
            member.instance_id = instance_id.map(str::to_owned);
            if let Some(before) = before.iter().find(|before| before.member_id == id) {
                member.owned_partitions.clone_from(&before.owned_partitions);
                member.generation = before.generation;
            }
            self.members.push(member);
        }
    }

    fn is_cooperative(&self) -> bool {
        self.assignor.protocols().contains(&RebalanceProtocol::Cooperative)
    }

    /// Runs the assignor on the subscriptions that the members would send in a real group.
    fn assign(&self) -> Vec<Vec<TopicPartition>> {
        let keeps_partitions = self.is_cooperative() || self.assignor.name() == "uniform";
        let mut members = self.members.clone();
        for member in &mut members {
            member.user_data = self.assignor.user_data(&member.owned_partitions, member.generation);
            if !keeps_partitions {
                member.owned_partitions.clear();
            }
        }
        self.assignor.assign(&self.partition_counts, &members)
    }

    /// Runs one rebalance and gives each member its new assignment.
    fn rebalance(&mut self) {
        self.generation += 1;
        for (partitions, member) in self.assign().into_iter().zip(&mut self.members) {
            member.owned_partitions = partitions;
            member.generation = Some(self.generation);
        }
    }
}

/// Formats the assignment as `a t-0 t-1, b t-2`.
impl std::fmt::Display for SimulatedGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, member) in self.members.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            f.write_str(&member.member_id)?;
            member.owned_partitions.iter().try_for_each(|partition| write!(f, " {partition}"))?;
        }
        Ok(())
    }
}

/// A test case: its name, the assignor, the topics, and the members and expected assignment of each rebalance.
type Example = (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)]);

const EXAMPLES: &[Example] = &[
    ("R1", "range", "t0:3 t1:3", &[("C0 C1", "C0 t0-0 t0-1 t1-0 t1-1, C1 t0-2 t1-2")]),
    ("R2", "range", "t:7", &[("C0 C1 C2", "C0 t-0 t-1 t-2, C1 t-3 t-4, C2 t-5 t-6")]),
    ("R3", "range", "t:2", &[("C0 C1 C2", "C0 t-0, C1 t-1, C2")]),
    ("R4", "range", "t0:3 t1:2", &[("C0:t0 C1 C2:t0", "C0 t0-0, C1 t0-1 t1-0 t1-1, C2 t0-2")]),
    ("R5", "range", "t0:4", &[("zzz@i1 aaa bbb@i0", "zzz t0-2, aaa t0-3, bbb t0-0 t0-1")]),
    ("B1", "roundrobin", "t0:3 t1:3", &[("C0 C1", "C0 t0-0 t0-2 t1-1, C1 t0-1 t1-0 t1-2")]),
    ("B2", "roundrobin", "t0:1 t1:2 t2:3", &[("C0:t0 C1:t0,t1 C2", "C0 t0-0, C1 t1-0, C2 t1-1 t2-0 t2-1 t2-2")]),
    (
        "S1, S2",
        "sticky",
        "t0:2 t1:2 t2:2 t3:2",
        &[
            ("C0 C1 C2", "C0 t0-0 t1-1 t3-0, C1 t0-1 t2-0 t3-1, C2 t1-0 t2-1"),
            ("C0 C2", "C0 t0-0 t0-1 t1-1 t3-0, C2 t1-0 t2-0 t2-1 t3-1"),
        ],
    ),
    (
        "S3",
        "sticky",
        "t0:2 t1:2 t2:2 t3:2",
        &[
            ("C0 C1 C2", "C0 t0-0 t1-1 t3-0, C1 t0-1 t2-0 t3-1, C2 t1-0 t2-1"),
            ("C0 C1 C2 C3", "C0 t0-0 t3-0, C1 t0-1 t2-0, C2 t1-0 t2-1, C3 t1-1 t3-1"),
        ],
    ),
    (
        "S4",
        "cooperative-sticky",
        "t0:2 t1:2 t2:2 t3:2",
        &[
            ("C0 C1 C2", "C0 t0-0 t1-1 t3-0, C1 t0-1 t2-0 t3-1, C2 t1-0 t2-1"),
            ("C0 C1 C2 C3", "C0 t0-0 t3-0, C1 t0-1 t2-0, C2 t1-0 t2-1, C3"),
            ("C0 C1 C2 C3", "C0 t0-0 t3-0, C1 t0-1 t2-0, C2 t1-0 t2-1, C3 t1-1 t3-1"),
        ],
    ),
    (
        "S5",
        "sticky",
        "t0:1 t1:2 t2:3",
        &[
            ("C0:t0 C1:t0,t1 C2", "C0 t0-0, C1 t1-0 t1-1, C2 t2-0 t2-1 t2-2"),
            ("C1:t0,t1 C2", "C1 t0-0 t1-0 t1-1, C2 t2-0 t2-1 t2-2"),
        ],
    ),
    ("S6", "sticky", "t:6", &[("A B", "A t-0 t-2 t-4, B t-1 t-3 t-5"), ("A B C", "A t-0 t-2, B t-1 t-3, C t-4 t-5")]),
    (
        "a member joins, another leaves",
        "uniform",
        "t:7",
        &[("A B C", "A t-0 t-1, B t-2 t-3, C t-4 t-5 t-6"), ("A B C D", "A t-0 t-1, B t-2 t-3, C t-4 t-5, D t-6")],
    ),
    (
        "a member leaves",
        "uniform",
        "t:7",
        &[("A B C", "A t-0 t-1, B t-2 t-3, C t-4 t-5 t-6"), ("A C", "A t-0 t-1 t-2, C t-3 t-4 t-5 t-6")],
    ),
    (
        "a member joins",
        "uniform",
        "t:6",
        &[("A B", "A t-0 t-1 t-2, B t-3 t-4 t-5"), ("A B C", "A t-0 t-1, B t-3 t-4, C t-2 t-5")],
    ),
];

#[test]
fn assignments_match_worked_examples() {
    for (name, assignor, topics, rounds) in EXAMPLES {
        let mut group = SimulatedGroup::new(assignor, topics);
        for (members, expected) in *rounds {
            group.set_members(members);
            group.rebalance();
            assert_eq!(group.to_string(), *expected, "{name}");
        }
    }
}

#[test]
fn contested_partition_goes_to_the_member_with_the_newest_generation() {
    type Claim = (std::ops::Range<i32>, i32);
    let after = |assignor, a: Claim, b: Claim| {
        let mut group = SimulatedGroup::new(assignor, "t:6");
        group.set_members("A B");
        for (member, (partitions, generation)) in group.members.iter_mut().zip([a, b]) {
            member.owned_partitions = partitions.map(|partition| TopicPartition::new("t", partition)).collect();
            member.generation = Some(generation);
        }
        group.rebalance();
        group.to_string()
    };
    assert_eq!(after("sticky", (0..3, 1), (2..6, 1)), "A t-0 t-1 t-2, B t-3 t-4 t-5");
    assert_eq!(after("cooperative-sticky", (0..3, 1), (2..6, 1)), "A t-0 t-1, B t-3 t-4 t-5");
    for assignor in ["sticky", "cooperative-sticky"] {
        assert_eq!(after(assignor, (0..4, 4), (2..5, 5)), "A t-0 t-1 t-5, B t-2 t-3 t-4");
        assert_eq!(after(assignor, (2..5, 5), (0..4, 4)), "A t-2 t-3 t-4, B t-0 t-1 t-5");
    }
}

/// A random change to a group. `topics` is a bit set, and indexes are taken modulo the number of members or topics.
#[derive(Clone, Copy, Debug)]
enum GroupChange {
    Join { id: u8, topics: u8 },
    Leave { index: usize },
    Subscribe { index: usize, topics: u8 },
    AddPartition { topic: usize },
}

fn changes(topics: impl Strategy<Value = u8> + Clone + 'static) -> impl Strategy<Value = Vec<GroupChange>> {
    let change = prop_oneof![
        3 => (any::<u8>(), topics.clone()).prop_map(|(id, topics)| GroupChange::Join { id, topics }),
        1 => any::<usize>().prop_map(|index| GroupChange::Leave { index }),
        1 => (any::<usize>(), topics).prop_map(|(index, topics)| GroupChange::Subscribe { index, topics }),
        1 => any::<usize>().prop_map(|topic| GroupChange::AddPartition { topic }),
    ];
    proptest::collection::vec(change, 1..20)
}

fn partition_counts() -> impl Strategy<Value = Vec<i32>> {
    proptest::collection::vec(0..9, 1..6)
}

impl SimulatedGroup {
    fn with_partition_counts(assignor: &str, counts: &[i32]) -> Self {
        let topics: Vec<_> = counts.iter().enumerate().map(|(topic, count)| format!("t{topic}:{count}")).collect();
        SimulatedGroup::new(assignor, &topics.join(" "))
    }

    /// Returns the topic names for a bit set. Some of these topics may not exist.
    fn topics(bits: u8) -> impl Iterator<Item = String> {
        (0..8).filter(move |bit| bits & (1 << bit) != 0).map(|bit| format!("t{bit}"))
    }

    fn change(&mut self, change: GroupChange) {
        let member_count = self.members.len();
        match change {
            GroupChange::Join { id, topics } => {
                let member = MemberSubscription::new(format!("{id:02x}"), SimulatedGroup::topics(topics));
                if self.members.iter().all(|other| other.member_id != member.member_id) {
                    self.members.push(member);
                }
            }
            GroupChange::Leave { index } if 0 < member_count => drop(self.members.remove(index % member_count)),
            GroupChange::Subscribe { index, topics } if 0 < member_count => {
                self.members[index % member_count].topics = SimulatedGroup::topics(topics).map(Into::into).collect();
            }
            GroupChange::AddPartition { topic } => {
                let topic = topic % self.partition_counts.len();
                *self.partition_counts.values_mut().nth(topic).unwrap() += 1;
            }
            GroupChange::Leave { .. } | GroupChange::Subscribe { .. } => {}
        }
    }

    /// Returns the member id of each partition's owner.
    fn owners(&self) -> BTreeMap<TopicPartition, String> {
        let mut owners = BTreeMap::new();
        for member in &self.members {
            for partition in &member.owned_partitions {
                let other = owners.insert(partition.clone(), member.member_id.clone());
                assert_eq!(other, None, "{partition} is assigned twice");
            }
        }
        owners
    }

    /// Rebalances until the assignment is stable, and checks each round. An eager assignor must be stable after one
    /// round. A cooperative one can need more than two if subscriptions differ.
    fn rebalance_until_stable(&mut self) {
        let rounds_max = if self.is_cooperative() { 6 } else { 2 };
        for _ in 0..rounds_max {
            let before = self.owners();
            self.rebalance();
            self.check(&before);
            if self.owners() == before {
                return;
            }
        }
        panic!("the assignment does not stabilize: {self}");
    }

    /// Checks the invariants of one rebalance, given the owners `before` it.
    fn check(&self, before: &BTreeMap<TopicPartition, String>) {
        let mut owners = self.owners();
        for (topic, count) in &self.partition_counts {
            let subscribers: Vec<_> = self.members.iter().filter(|member| member.topics.contains(topic)).collect();
            for partition in (0..*count).map(|partition| TopicPartition::new(Arc::clone(topic), partition)) {
                let is_in_transfer = |owner| before.get(&partition).is_some_and(|before| Some(before) != owner);
                match owners.remove(&partition) {
                    Some(owner) => {
                        assert!(subscribers.iter().any(|member| member.member_id == owner), "{partition}: {self}");
                        assert!(!self.is_cooperative() || !is_in_transfer(Some(&owner)), "{partition}: {self}");
                    }
                    None => {
                        let waits = self.is_cooperative() && is_in_transfer(None);
                        assert!(waits || subscribers.is_empty(), "{partition} is unassigned: {self}");
                    }
                }
            }
        }
        assert_eq!(owners, BTreeMap::new(), "nonexistent partitions were assigned");
    }

    /// Checks that moving a single partition to another subscriber could not improve the balance.
    fn check_balance(&self) {
        for giver in &self.members {
            for taker in &self.members {
                let subscribes_to =
                    |partition: &TopicPartition| taker.topics.iter().any(|topic| **topic == *partition.topic());
                let is_balanced = giver.owned_partitions.len() <= taker.owned_partitions.len() + 1;
                assert!(is_balanced || !giver.owned_partitions.iter().any(subscribes_to), "{self}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(48, 256)))]

    #[test]
    fn assignments_are_valid_regardless_of_member_order(
        assignor in select(&["range", "roundrobin", "sticky", "cooperative-sticky", "uniform"]),
        counts in partition_counts(),
        changes in changes(any::<u8>()),
    ) {
        let mut group = SimulatedGroup::with_partition_counts(assignor, &counts);
        for change in changes {
            group.change(change);
            let mut in_other_order = group.clone();
            in_other_order.members.reverse();
            group.rebalance_until_stable();
            in_other_order.rebalance_until_stable();
            prop_assert_eq!(group.owners(), in_other_order.owners());
            if !["range", "roundrobin"].contains(&assignor) {
                group.check_balance();
            }
        }
    }

    #[test]
    fn sticky_assignors_move_partitions_only_when_membership_changes(
        assignor in select(&["sticky", "cooperative-sticky", "uniform"]),
        counts in partition_counts(),
        changes in changes(Just(u8::MAX)),
    ) {
        let mut group = SimulatedGroup::with_partition_counts(assignor, &counts);
        for change in changes {
            let before = group.clone();
            group.change(change);
            group.rebalance_until_stable();
            let is_in = |group: &SimulatedGroup, id: &str| group.members.iter().any(|member| member.member_id == id);
            let owners = group.owners();
            for (partition, owner_before) in before.owners() {
                let owner = owners.get(&partition);
                let has_reason = !is_in(&group, &owner_before) || owner.is_some_and(|owner| !is_in(&before, owner));
                prop_assert!(has_reason || owner == Some(&owner_before), "{before} becomes {group}");
            }
        }
    }

    #[test]
    fn round_robin_is_balanced_with_equal_subscriptions(counts in partition_counts(), member_count in 1..9_u8) {
        let mut group = SimulatedGroup::with_partition_counts("roundrobin", &counts);
        (0..member_count).for_each(|id| group.change(GroupChange::Join { id, topics: u8::MAX }));
        group.rebalance_until_stable();
        group.check_balance();
    }
}
