use std::time::Duration;

use super::super::event::Protocol;
use super::super::member::PROTOCOL_TYPE;
use super::super::modern::TestTopics;
use super::super::protocol::Subscription;
use super::*;
use crate::clock::{Clock, SystemClock};

const RETENTION: Duration = Duration::from_millis(800);

/// A test harness for the group state machine, with fake topics and a fake clock.
struct World {
    machine: GroupMachine,
    unsettled: Unsettled,
    topics: TestTopics,
    start: Instant,
}

impl World {
    fn new() -> Self {
        let settings = BrokerConfig::new();
        let (machine, topics) = (GroupMachine::new(settings), TestTopics::new(&[("t", 2)]));
        World { machine, unsettled: Unsettled::default(), topics, start: SystemClock.instant() }
    }

    fn at(&self, timestamp: Timestamp) -> Now {
        Now { instant: self.start + Duration::from_millis(timestamp as u64), timestamp }
    }

    /// Joins and syncs a classic member of group `g`, and applies the resulting record.
    fn enter(&mut self, id: &str, topic: &str, now: Timestamp) -> MemberIdentity {
        let now = self.at(now);
        let topics = vec![topic.into()];
        let subscription =
            Subscription { topics, user_data: None, owned_partitions: Vec::new(), generation: None, rack: None };
        let request = JoinGroup {
            member_id: None,
            fresh_id: id.to_owned(),
            requires_known_member_id: false,
            understands_skipping: false,
            instance_id: None,
            client_id: String::new(),
            client_host: String::new(),
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(10),
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols: vec![Protocol { name: "range".to_owned(), metadata: subscription.encode().unwrap() }],
        };
        let mut effects = self.machine.join("g", CallId(0), request, now);
        let Some((_, Answer::Joined(Ok(joined)))) = effects.answers.pop() else { panic!("{effects:?}") };
        let member = MemberIdentity { member_id: id.to_owned(), instance_id: None, generation: joined.generation };
        let request = SyncGroup {
            member: member.clone(),
            protocol_type: None,
            protocol: None,
            assignments: vec![(id.to_owned(), Vec::new())],
        };
        let effects = self.machine.sync("g", CallId(1), request, now);
        self.record(effects, now);
        member
    }

    fn leave(&mut self, member: &MemberIdentity, now: Timestamp) {
        let now = self.at(now);
        let leaving = LeavingMember { member_id: Some(member.member_id.clone()), instance_id: None };
        let (outcome, effects) = self.machine.leave("g", &[leaving], now);
        outcome.into_iter().for_each(|outcome| outcome.unwrap());
        self.record(effects, now);
    }

    fn record(&mut self, mut effects: Effects, now: Now) {
        while let Some(record) = effects.record.take() {
            effects = self.machine.written("g", &record, Ok(()), now);
        }
    }

    fn commit(&mut self, member: Option<&MemberIdentity>, number: i32, now: Timestamp) -> Result<(), Refusal> {
        let records = self.machine.commit("g", member, &[(partition(number), 7.into())], &self.topics, self.at(now))?;
        self.apply(records, now);
        Ok(())
    }

    /// Applies records as if they had been appended to the log.
    fn apply(&mut self, records: Vec<CoordinatorRecord>, now: Timestamp) {
        let now = self.at(now);
        records.into_iter().for_each(|record| self.machine.apply(record, now));
    }

    /// Returns the partition number of each offset that has expired at `now`, and -1 for each tombstone of the group
    /// itself.
    fn over(&self, now: Timestamp) -> Vec<i32> {
        let number = |record| match record {
            CoordinatorRecord::OffsetCommit { partition, committed: None, .. } => partition,
            CoordinatorRecord::GroupMetadata { metadata: None, .. } | CoordinatorRecord::ConsumerGroup { .. } => -1,
            other => panic!("{other:?}"),
        };
        self.machine.over("g", now, RETENTION).into_iter().map(number).collect()
    }

    /// Sends a KIP-848 heartbeat in `epoch`, where 0 joins the group. Returns the member's new epoch.
    fn speak(&mut self, id: &str, epoch: i32, host: &str, now: Timestamp) -> Result<i32, Refusal> {
        let request = ConsumerHeartbeat {
            member_id: id.to_owned(),
            member_epoch: epoch,
            rebalance_timeout: Some(Duration::from_secs(10)),
            topics: Some(vec!["t".to_owned()]),
            owned: (epoch == 0).then(BTreeSet::new),
            client_host: host.to_owned(),
            ..ConsumerHeartbeat::default()
        };
        let (records, answer) = self.machine.consumer_heartbeat("g", &request, &self.topics, self.at(now))?;
        self.apply(records, now);
        Ok(answer.member_epoch)
    }

    /// Runs the due timers of the KIP-848 group `g`.
    fn catch_up(&mut self, now: Timestamp) {
        let time = self.at(now);
        let records = self.machine.change_modern("g", |group| group.due(&self.topics, time));
        self.apply(records, now);
    }

    fn delete(&self) -> Result<Vec<CoordinatorRecord>, Error> {
        self.machine.delete("g", &self.unsettled)
    }
}

fn partition(number: i32) -> TopicPartition {
    TopicPartition::new("t", number)
}

#[test]
fn offset_of_simple_group_expires_after_retention_from_its_commit() {
    let mut world = World::new();
    for (number, time) in [(2, 1000), (0, 1000), (1, 1001)] {
        world.commit(None, number, time).unwrap();
    }
    assert!(world.over(1799).is_empty());
    assert_eq!(world.over(1800), [0, 2]);
    assert_eq!(world.over(1801), [0, 1, 2]);
    assert!(
        world.machine.over("g", Timestamp::MAX - 1, Duration::MAX).is_empty(),
        "the maximum retention must never expire"
    );
}

#[test]
fn active_group_expires_only_offsets_of_unsubscribed_topics() {
    let mut world = World::new();
    let member = world.enter("a", "t", 0);
    world.commit(Some(&member), 0, 0).unwrap();
    let other = TopicPartition::new("u", 5);
    let records = world.machine.commit("g", Some(&member), &[(other, 1.into())], &world.topics, world.at(0)).unwrap();
    world.apply(records, 0);
    assert_eq!(world.over(9000), [5], "only the unsubscribed topic's offset must expire, not the group");
}

#[test]
fn retention_counts_from_when_the_last_member_left() {
    let mut world = World::new();
    let member = world.enter("a", "t", 0);
    world.commit(Some(&member), 0, 0).unwrap();
    world.leave(&member, 1500);
    assert!(world.over(2299).is_empty());
    assert_eq!(world.over(2300), [0, -1]);
    world.commit(None, 1, 2000).unwrap();
    assert_eq!(world.over(2300), [0], "a later commit must age from its own timestamp");
    assert_eq!(world.over(2800), [0, 1, -1]);
}

#[test]
fn explicit_expire_timestamp_overrides_retention() {
    let mut world = World::new();
    for (number, expire_timestamp) in [(0, 1010), (1, 5000)] {
        let committed = CommittedOffset {
            offset: 7,
            leader_epoch: None,
            metadata: String::new(),
            commit_timestamp: 1000,
            expire_timestamp: Some(expire_timestamp),
            topic_id: None,
        };
        world.apply(vec![offset_record("g", &partition(number), Some(committed))], 0);
    }
    assert!(world.over(1009).is_empty());
    assert_eq!(world.over(1010), [0]);
    assert_eq!(world.over(5000), [0, 1]);
}

#[test]
fn only_members_can_commit_to_a_non_empty_group() {
    let mut world = World::new();
    let member = world.enter("a", "t", 0);
    world.commit(Some(&member), 0, 1).unwrap();
    let stranger = MemberIdentity { member_id: "b".to_owned(), ..member.clone() };
    for other in [None, Some(&stranger)] {
        assert!(matches!(world.commit(other, 0, 2), Err(Refusal::UnknownMemberId)), "{other:?}");
    }
    world.leave(&member, 3);
    assert!(world.commit(Some(&member), 0, 4).is_err(), "a member that has left must not commit");
    world.commit(None, 0, 5).unwrap();
}

#[test]
fn one_invalid_offset_rejects_the_whole_commit() {
    let mut world = World::new();
    let good = (partition(0), OffsetAndMetadata::new(1));
    let negative = (partition(0), OffsetAndMetadata::new(-1));
    let long = (partition(0), OffsetAndMetadata::new(1).with_metadata("x".repeat(4097)));
    let now = world.at(0);
    assert!(world.machine.commit("g", None, &[good.clone(), negative], &world.topics, now).is_err());
    assert!(world.machine.commit("g", None, &[good, long], &world.topics, now).is_err());
    assert!(world.machine.names().is_empty(), "a rejected commit must not create the group");
}

#[test]
fn only_an_empty_group_can_be_deleted_and_it_leaves_no_state() {
    let mut world = World::new();
    let unknown = |world: &World| {
        let error = world.delete().unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::GroupIdNotFound { group: "g".to_owned() });
    };
    unknown(&world);
    let member = world.enter("a", "t", 0);
    world.commit(Some(&member), 0, 0).unwrap();
    world.commit(Some(&member), 1, 0).unwrap();
    assert_eq!(world.delete().unwrap_err().kind(), &ErrorKind::NonEmptyGroup { group: "g".to_owned() });
    world.leave(&member, 1);
    let records = world.delete().unwrap();
    assert_eq!(records.len(), 3, "{records:?}");
    world.apply(records, 1);
    unknown(&world);
    assert!(world.machine.groups.is_empty() && world.machine.deadlines.is_empty());
}

#[test]
fn restart_removes_in_process_classic_members_but_keeps_remote_ones() {
    for (host, is_there) in [(LOCAL_HOST, false), ("/10.0.0.7", true)] {
        let member = MemberMetadata {
            member_id: "a".to_owned(),
            instance_id: None,
            client_id: String::new(),
            client_host: host.to_owned(),
            rebalance_timeout_ms: Some(10_000),
            session_timeout_ms: 10_000,
            subscription: Vec::new(),
            assignment: Vec::new(),
        };
        let metadata = GroupMetadata {
            protocol_type: PROTOCOL_TYPE.to_owned(),
            generation: 3,
            protocol: Some("range".to_owned()),
            leader: Some("a".to_owned()),
            state_timestamp: Some(0),
            members: vec![member],
        };
        let mut world = World::new();
        world.apply(vec![CoordinatorRecord::GroupMetadata { group: "g".to_owned(), metadata: Some(metadata) }], 0);
        let now = world.at(5);
        world.machine.begin(now);
        assert_eq!(world.machine.due(now.instant), if is_there { [].as_slice() } else { &["g"] });
        let effects = world.machine.expire("g", now);
        world.record(effects, now);
        assert_eq!(world.delete().is_err(), is_there, "{host}");
    }
}

#[test]
fn only_offsets_past_the_log_end_are_clamped() {
    let mut world = World::new();
    world.commit(None, 0, 0).unwrap();
    assert!(world.machine.clamp(|_| Some(7), 0).is_empty());
    assert!(world.machine.clamp(|_| None, 0).is_empty(), "offsets of a missing partition must not be clamped");
    let records = world.machine.clamp(|_| Some(4), 0);
    assert_eq!(records.len(), 1);
    world.apply(records.into_iter().map(|(_, record)| record).collect(), 0);
    assert_eq!(world.machine.committed("g", &partition(0)).unwrap().offset(), 4);
}

#[test]
fn restart_removes_in_process_consumer_protocol_members_but_keeps_remote_ones() {
    for (host, is_there) in [(LOCAL_HOST, false), ("/10.0.0.7", true)] {
        let mut world = World::new();
        let epoch = world.speak("a", 0, host, 0).unwrap();
        world.machine.begin(world.at(5));
        world.catch_up(5);
        assert_eq!(world.delete().is_err(), is_there, "{host}");
        assert_eq!(world.speak("a", epoch, host, 6).is_ok(), is_there, "{host}");
    }
}

#[test]
fn consumer_protocol_offsets_age_from_when_the_last_member_left() {
    let mut world = World::new();
    let epoch = world.speak("a", 0, "", 0).unwrap();
    let member = MemberIdentity { member_id: "a".to_owned(), instance_id: None, generation: epoch };
    world.commit(Some(&member), 0, 1000).unwrap();
    assert!(world.over(9000).is_empty(), "offsets of a subscribed topic must not expire");
    let late = MemberIdentity { generation: epoch + 1, ..member.clone() };
    assert!(matches!(world.commit(Some(&late), 0, 1000), Err(Refusal::StaleMemberEpoch)));
    assert!(matches!(world.commit(None, 0, 1000), Err(Refusal::UnknownMemberId)));
    let now = world.at(1500);
    let records = world.machine.change_modern("g", |group| group.remove(&["a".to_owned()], &world.topics, now));
    world.apply(records, 1500);
    assert!(world.over(2299).is_empty());
    assert_eq!(world.over(2300), [0, -1, -1], "the group's own records must expire with its last offset");
}

#[test]
fn group_changes_protocol_only_when_empty_and_after_tombstones() {
    let mut world = World::new();
    let member = world.enter("a", "t", 0);
    assert!(matches!(world.speak("b", 0, "", 1), Err(Refusal::GroupIdNotFound)));
    assert!(world.machine.make_room("g", true).is_empty(), "a group with members must keep its protocol");
    world.leave(&member, 2);
    assert!(
        matches!(world.speak("b", 0, "", 3), Err(Refusal::GroupIdNotFound)),
        "the group is still classic until its tombstone is written"
    );
    let records = world.machine.make_room("g", true);
    world.apply(records, 4);
    world.speak("b", 0, "", 5).unwrap();
    assert!(world.machine.make_room("g", true).is_empty() && world.machine.make_room("g", false).is_empty());
}
