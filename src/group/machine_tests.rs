use std::time::Duration;

use super::super::event::Protocol;
use super::super::member::PROTOCOL_TYPE;
use super::super::modern::TestTopics;
use super::super::protocol::Subscription;
use super::*;
use crate::clock::{Clock, SystemClock};

const RETENTION: Duration = Duration::from_millis(800);

/// A test harness for the group state machine, with fake topics and a fake clock.
struct TestMachine {
    machine: GroupStateMachine,
    unsettled: CommitsAwaitingDurability,
    topics: TestTopics,
    start: Instant,
}

impl TestMachine {
    fn new() -> Self {
        let settings = BrokerConfig::new();
        let (machine, topics) = (GroupStateMachine::new(settings), TestTopics::new(&[("t", 2)]));
        TestMachine { machine, unsettled: CommitsAwaitingDurability::default(), topics, start: SystemClock.instant() }
    }

    fn at(&self, timestamp: Timestamp) -> EventTime {
        EventTime { instant: self.start + Duration::from_millis(timestamp as u64), timestamp }
    }

    /// Joins and syncs a classic member of group `g`, and applies the resulting record.
    fn join_and_sync(&mut self, id: &str, topic: &str, now: Timestamp) -> MemberIdentity {
        let now = self.at(now);
        let topics = vec![topic.into()];
        let subscription =
            Subscription { topics, user_data: None, owned_partitions: Vec::new(), generation: None, rack: None };
        let request = JoinGroup {
            member_id: None,
            new_member_id: id.to_owned(),
            requires_known_member_id: false,
            supports_skip_assignment: false,
            instance_id: None,
            client_id: String::new(),
            client_host: String::new(),
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(10),
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocols: vec![Protocol { name: "range".to_owned(), metadata: subscription.encode().unwrap() }],
        };
        let mut effects = self.machine.join("g", RequestId(0), request, now);
        let Some((_, GroupResponse::Join(Ok(joined)))) = effects.responses.pop() else { panic!("{effects:?}") };
        let member = MemberIdentity { member_id: id.to_owned(), instance_id: None, generation: joined.generation };
        let request = SyncGroup {
            member: member.clone(),
            protocol_type: None,
            protocol: None,
            assignments: vec![(id.to_owned(), Vec::new())],
        };
        let effects = self.machine.sync("g", RequestId(1), request, now);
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

    fn record(&mut self, mut effects: GroupEffects, now: EventTime) {
        while let Some(record) = effects.record.take() {
            effects = self.machine.on_record_written("g", &record, Ok(()), now);
        }
    }

    fn commit(&mut self, member: Option<&MemberIdentity>, number: i32, now: Timestamp) -> Result<(), GroupError> {
        let records = self.machine.validate_and_build_commit_records(
            "g",
            member,
            &[(partition(number), 7.into())],
            &self.topics,
            self.at(now),
        )?;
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
    fn expired(&self, now: Timestamp) -> Vec<i32> {
        let number = |record| match record {
            CoordinatorRecord::OffsetCommit { partition, committed: None, .. } => partition,
            CoordinatorRecord::GroupMetadata { metadata: None, .. } | CoordinatorRecord::ConsumerGroup { .. } => -1,
            other => panic!("{other:?}"),
        };
        let tombstones = self.machine.group("g").map(|group| group.expiry_tombstones("g", now, RETENTION));
        tombstones.into_iter().flatten().map(number).collect()
    }

    /// Sends a KIP-848 heartbeat in `epoch`, where 0 joins the group. Returns the member's new epoch.
    fn consumer_heartbeat(&mut self, id: &str, epoch: i32, host: &str, now: Timestamp) -> Result<i32, GroupError> {
        let request = ConsumerHeartbeat {
            member_id: id.to_owned(),
            member_epoch: epoch,
            rebalance_timeout: Some(Duration::from_secs(10)),
            topics: Some(vec!["t".to_owned()]),
            owned_partitions: (epoch == 0).then(SortedSet::new),
            client_host: host.to_owned(),
            ..ConsumerHeartbeat::default()
        };
        let (records, response) = self.machine.consumer_heartbeat("g", &request, &self.topics, self.at(now))?;
        self.apply(records, now);
        Ok(response.member_epoch)
    }

    /// Runs the due timers of the KIP-848 group `g`.
    fn run_due_changes(&mut self, now: Timestamp) {
        let time = self.at(now);
        let records = self.machine.update_consumer_protocol_group("g", |group| {
            group.records_for_timeouts_and_topic_changes(&self.topics, time)
        });
        self.apply(records, now);
    }

    fn delete(&self) -> Result<Vec<CoordinatorRecord>, Error> {
        self.machine.group_tombstones("g", &self.unsettled)
    }
}

fn partition(number: i32) -> TopicPartition {
    TopicPartition::new("t", number)
}

#[test]
fn standalone_consumer_offsets_expire_after_the_retention_period() {
    let mut harness = TestMachine::new();
    for (number, time) in [(2, 1000), (0, 1000), (1, 1001)] {
        harness.commit(None, number, time).unwrap();
    }
    assert!(harness.expired(1799).is_empty());
    assert_eq!(harness.expired(1800), [0, 2]);
    assert_eq!(harness.expired(1801), [0, 1, 2]);
    assert!(
        harness.machine.group("g").unwrap().expiry_tombstones("g", Timestamp::MAX - 1, Duration::MAX).is_empty(),
        "the maximum retention must never expire"
    );
}

#[test]
fn active_group_expires_only_offsets_of_unsubscribed_topics() {
    let mut harness = TestMachine::new();
    let member = harness.join_and_sync("a", "t", 0);
    harness.commit(Some(&member), 0, 0).unwrap();
    let other = TopicPartition::new("u", 5);
    let records = harness
        .machine
        .validate_and_build_commit_records("g", Some(&member), &[(other, 1.into())], &harness.topics, harness.at(0))
        .unwrap();
    harness.apply(records, 0);
    assert_eq!(harness.expired(9000), [5], "only the unsubscribed topic's offset must expire, not the group");
}

#[test]
fn offset_retention_starts_when_the_last_member_leaves() {
    let mut harness = TestMachine::new();
    let member = harness.join_and_sync("a", "t", 0);
    harness.commit(Some(&member), 0, 0).unwrap();
    harness.leave(&member, 1500);
    assert!(harness.expired(2299).is_empty());
    assert_eq!(harness.expired(2300), [0, -1]);
    harness.commit(None, 1, 2000).unwrap();
    assert_eq!(harness.expired(2300), [0], "a later commit must age from its own timestamp");
    assert_eq!(harness.expired(2800), [0, 1, -1]);
}

#[test]
fn explicit_expire_timestamp_overrides_retention() {
    let mut harness = TestMachine::new();
    for (number, expire_timestamp) in [(0, 1010), (1, 5000)] {
        let committed = CommittedOffset {
            offset: 7,
            leader_epoch: None,
            metadata: String::new(),
            commit_timestamp: 1000,
            expire_timestamp: Some(expire_timestamp),
            topic_id: None,
            offsets_without_records: 0,
        };
        harness.apply(vec![offset_record("g", &partition(number), Some(committed))], 0);
    }
    assert!(harness.expired(1009).is_empty());
    assert_eq!(harness.expired(1010), [0]);
    assert_eq!(harness.expired(5000), [0, 1]);
}

#[test]
fn only_members_can_commit_to_a_non_empty_group() {
    let mut harness = TestMachine::new();
    let member = harness.join_and_sync("a", "t", 0);
    harness.commit(Some(&member), 0, 1).unwrap();
    let non_member = MemberIdentity { member_id: "b".to_owned(), ..member.clone() };
    for other in [None, Some(&non_member)] {
        assert!(matches!(harness.commit(other, 0, 2), Err(GroupError::UnknownMemberId)), "{other:?}");
    }
    harness.leave(&member, 3);
    assert!(harness.commit(Some(&member), 0, 4).is_err(), "a member that has left must not commit");
    harness.commit(None, 0, 5).unwrap();
}

#[test]
fn one_invalid_offset_rejects_the_whole_commit() {
    let mut harness = TestMachine::new();
    let good = (partition(0), OffsetAndMetadata::new(1));
    let negative = (partition(0), OffsetAndMetadata::new(-1));
    let long = (partition(0), OffsetAndMetadata::new(1).with_metadata("x".repeat(4097)));
    let now = harness.at(0);
    assert!(
        harness
            .machine
            .validate_and_build_commit_records("g", None, &[good.clone(), negative], &harness.topics, now)
            .is_err()
    );
    assert!(harness.machine.validate_and_build_commit_records("g", None, &[good, long], &harness.topics, now).is_err());
    assert!(harness.machine.group_names().is_empty(), "a rejected commit must not create the group");
}

#[test]
fn only_an_empty_group_can_be_deleted() {
    let mut harness = TestMachine::new();
    let unknown = |harness: &TestMachine| {
        let error = harness.delete().unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::GroupIdNotFound { group: "g".to_owned() });
    };
    unknown(&harness);
    let member = harness.join_and_sync("a", "t", 0);
    harness.commit(Some(&member), 0, 0).unwrap();
    harness.commit(Some(&member), 1, 0).unwrap();
    assert_eq!(harness.delete().unwrap_err().kind(), &ErrorKind::NonEmptyGroup { group: "g".to_owned() });
    harness.leave(&member, 1);
    let records = harness.delete().unwrap();
    assert_eq!(records.len(), 3, "{records:?}");
    harness.apply(records, 1);
    unknown(&harness);
    assert!(harness.machine.groups.is_empty() && harness.machine.deadlines.is_empty());
}

#[test]
fn restart_removes_only_in_process_members_from_classic_groups() {
    for (host, is_kept) in [(IN_PROCESS_CLIENT_HOST, false), ("/10.0.0.7", true)] {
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
        let mut harness = TestMachine::new();
        harness.apply(vec![CoordinatorRecord::GroupMetadata { group: "g".to_owned(), metadata: Some(metadata) }], 0);
        let now = harness.at(5);
        harness.machine.finish_replay(now);
        assert_eq!(harness.machine.groups_with_due_timers(now.instant), if is_kept { [].as_slice() } else { &["g"] });
        let effects = harness.machine.run_due_timers("g", now);
        harness.record(effects, now);
        assert_eq!(harness.delete().is_err(), is_kept, "{host}");
    }
}

#[test]
fn only_committed_offsets_past_the_log_end_are_lowered() {
    let mut harness = TestMachine::new();
    harness.commit(None, 0, 0).unwrap();
    assert!(harness.machine.records_clamping_offsets_to_log_end(|_, _| Some(7), 0).is_empty());
    assert!(
        harness.machine.records_clamping_offsets_to_log_end(|_, _| None, 0).is_empty(),
        "offsets of a missing partition must not be clamped"
    );
    let records = harness.machine.records_clamping_offsets_to_log_end(|_, _| Some(4), 0);
    assert_eq!(records.len(), 1);
    harness.apply(records.into_iter().map(|(_, record)| record).collect(), 0);
    assert_eq!(harness.machine.committed("g", &partition(0)).unwrap().offset(), 4);
}

#[test]
fn restart_removes_only_in_process_members_from_kip_848_groups() {
    for (host, is_kept) in [(IN_PROCESS_CLIENT_HOST, false), ("/10.0.0.7", true)] {
        let mut harness = TestMachine::new();
        let epoch = harness.consumer_heartbeat("a", 0, host, 0).unwrap();
        harness.machine.finish_replay(harness.at(5));
        harness.run_due_changes(5);
        assert_eq!(harness.delete().is_err(), is_kept, "{host}");
        assert_eq!(harness.consumer_heartbeat("a", epoch, host, 6).is_ok(), is_kept, "{host}");
    }
}

#[test]
fn kip_848_offset_retention_starts_when_the_last_member_leaves() {
    let mut harness = TestMachine::new();
    let epoch = harness.consumer_heartbeat("a", 0, "", 0).unwrap();
    let member = MemberIdentity { member_id: "a".to_owned(), instance_id: None, generation: epoch };
    harness.commit(Some(&member), 0, 1000).unwrap();
    assert!(harness.expired(9000).is_empty(), "offsets of a subscribed topic must not expire");
    let late = MemberIdentity { generation: epoch + 1, ..member.clone() };
    assert!(matches!(harness.commit(Some(&late), 0, 1000), Err(GroupError::StaleMemberEpoch)));
    assert!(matches!(harness.commit(None, 0, 1000), Err(GroupError::UnknownMemberId)));
    let now = harness.at(1500);
    let records = harness.machine.update_consumer_protocol_group("g", |group| {
        group.member_removal_records(&["a".to_owned()], &harness.topics, now)
    });
    harness.apply(records, 1500);
    assert!(harness.expired(2299).is_empty());
    assert_eq!(harness.expired(2300), [0, -1, -1], "the group's own records must expire with its last offset");
}

#[test]
fn only_an_empty_group_can_switch_its_protocol() {
    let mut harness = TestMachine::new();
    let member = harness.join_and_sync("a", "t", 0);
    assert!(matches!(harness.consumer_heartbeat("b", 0, "", 1), Err(GroupError::GroupIdNotFound)));
    assert!(
        harness.machine.tombstones_for_protocol_switch("g", true).is_empty(),
        "a group with members must keep its protocol"
    );
    harness.leave(&member, 2);
    assert!(
        matches!(harness.consumer_heartbeat("b", 0, "", 3), Err(GroupError::GroupIdNotFound)),
        "the group is still classic until its tombstone is written"
    );
    let records = harness.machine.tombstones_for_protocol_switch("g", true);
    harness.apply(records, 4);
    harness.consumer_heartbeat("b", 0, "", 5).unwrap();
    assert!(
        harness.machine.tombstones_for_protocol_switch("g", true).is_empty()
            && harness.machine.tombstones_for_protocol_switch("g", false).is_empty()
    );
}
