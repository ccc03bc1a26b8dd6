//! Proptest strategies for arbitrary records.

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use uuid::Uuid;

use crate::collections::{SortedMap, SortedSet};
use crate::group::record::committed_offset::NO_TOPIC_ID;
use crate::group::record::consumer_member::ClassicMember;
use crate::group::record::group_metadata::MemberMetadata;
use crate::group::record::*;

/// Generates an optional number. `Some(-1)` is excluded, because Kafka encodes `None` as -1.
fn optional_i64() -> impl Strategy<Value = Option<i64>> {
    option::of(any::<i64>().prop_filter("the sentinel", |value| *value != -1))
}

fn optional_i32() -> impl Strategy<Value = Option<i32>> {
    option::of(any::<i32>().prop_filter("the sentinel", |value| *value != -1))
}

prop_compose! {
    /// Version 1 has no leader epoch or topic id, so a commit has either those or an expire timestamp.
    fn any_committed()(
        (offset, commit_timestamp) in any::<(i64, i64)>(),
        metadata in ".{0,200}",
        expire_timestamp in optional_i64(),
        leader_epoch in optional_i32(),
        topic_id in option::of(any::<[u8; 16]>().prop_filter("none", |id| *id != NO_TOPIC_ID)),
    ) -> CommittedOffset {
        let current = expire_timestamp.is_none();
        CommittedOffset {
            offset,
            leader_epoch: leader_epoch.filter(|_| current),
            metadata,
            commit_timestamp,
            expire_timestamp,
            topic_id: topic_id.filter(|_| current),
            offsets_without_records: if current { offset.unsigned_abs() % 3 } else { 0 },
        }
    }
}

prop_compose! {
    fn any_member()(
        (member_id, client_id, client_host) in (".{0,9}", ".{0,9}", ".{0,9}"),
        instance_id in option::of(".{0,9}"),
        rebalance_timeout_ms in optional_i32(),
        session_timeout_ms in any::<i32>(),
        subscription in vec(any::<u8>(), 0..40),
        assignment in vec(any::<u8>(), 0..40),
    ) -> MemberMetadata {
        MemberMetadata {
            member_id,
            instance_id,
            client_id,
            client_host,
            rebalance_timeout_ms,
            session_timeout_ms,
            subscription,
            assignment,
        }
    }
}

prop_compose! {
    fn any_metadata()(
        protocol_type in ".{0,9}",
        generation in any::<i32>(),
        (protocol, leader) in (option::of(".{0,9}"), option::of(".{0,9}")),
        state_timestamp in optional_i64(),
        members in vec(any_member(), 0..4),
    ) -> GroupMetadata {
        GroupMetadata { protocol_type, generation, protocol, leader, state_timestamp, members }
    }
}

pub(super) fn any_record() -> impl Strategy<Value = CoordinatorRecord> {
    let commit = (".{0,20}", ".{0,20}", any::<i32>(), option::of(any_committed())).prop_map(
        |(group, topic, partition, committed)| CoordinatorRecord::OffsetCommit {
            group,
            topic: topic.into(),
            partition,
            committed,
        },
    );
    let group = (".{0,20}", option::of(any_metadata()))
        .prop_map(|(group, metadata)| CoordinatorRecord::GroupMetadata { group, metadata });
    let consumer_group = (".{0,20}", any_consumer_group_record())
        .prop_map(|(group, record)| CoordinatorRecord::ConsumerGroup { group, record });
    prop_oneof![commit, group, consumer_group]
}

fn any_consumer_group_record() -> impl Strategy<Value = ConsumerGroupRecord> {
    let epoch = any::<(i32, i64)>().prop_map(|(epoch, metadata_hash)| GroupEpoch { epoch, metadata_hash });
    let timestamp = option::of(any::<i64>().prop_filter("none", |timestamp| *timestamp != 0));
    let target_epoch =
        (any::<i32>(), timestamp).prop_map(|(epoch, timestamp)| TargetAssignmentEpoch { epoch, timestamp });
    prop_oneof![
        option::of(epoch).prop_map(ConsumerGroupRecord::Epoch),
        Just(ConsumerGroupRecord::PartitionMetadata { has_value: false }),
        (".{0,9}", option::of(any_consumer_member()))
            .prop_map(|(member_id, member)| ConsumerGroupRecord::Member { member_id, member }),
        option::of(target_epoch).prop_map(ConsumerGroupRecord::TargetAssignmentEpoch),
        (".{0,9}", option::of(btree_set(any_partition(), 0..9).prop_map(SortedSet::from_iter)))
            .prop_map(|(member_id, partitions)| ConsumerGroupRecord::Target { member_id, partitions }),
        (".{0,9}", option::of(any_assignment()))
            .prop_map(|(member_id, assignment)| ConsumerGroupRecord::Assignment { member_id, assignment }),
        (".{0,9}", option::of(any_resolved()))
            .prop_map(|(pattern, topics)| ConsumerGroupRecord::Pattern { pattern, topics }),
    ]
}

/// Generates a partition of one of three topics, so that some topics have several partitions.
fn any_partition() -> impl Strategy<Value = TopicIdPartition> {
    (0..3_u128, any::<i32>())
        .prop_map(|(topic, partition)| TopicIdPartition { topic_id: Uuid::from_u128(topic << 100), partition })
}

fn any_topics() -> impl Strategy<Value = SortedSet<String>> {
    btree_set(".{0,9}", 0..4).prop_map(SortedSet::from_iter)
}

prop_compose! {
    fn any_consumer_member()(
        (client_id, client_host) in (".{0,9}", ".{0,9}"),
        (instance_id, rack_id) in (option::of(".{0,9}"), option::of(".{0,9}")),
        topics in any_topics(),
        (pattern, assignor) in (option::of(".{1,9}"), option::of(".{0,9}")),
        rebalance_timeout_ms in optional_i32(),
        classic in option::of((any::<i32>(), vec((".{0,9}", vec(any::<u8>(), 0..9)), 0..3))),
    ) -> ConsumerMember {
        let classic = classic.map(|(session_timeout_ms, protocols)| ClassicMember { session_timeout_ms, protocols });
        ConsumerMember {
            instance_id,
            rack_id,
            client_id,
            client_host,
            topics,
            pattern,
            rebalance_timeout_ms,
            assignor,
            classic,
        }
    }
}

prop_compose! {
    fn any_assignment()(
        epoch in option::of(any::<i32>().prop_filter("the sentinel", |epoch| *epoch != -2)),
        previous_epoch in optional_i32(),
        state in prop_oneof![
            Just(MemberState::Stable),
            Just(MemberState::UnrevokedPartitions),
            Just(MemberState::UnreleasedPartitions),
            Just(MemberState::Unknown),
        ],
        assigned in btree_map(any_partition(), any::<i32>(), 0..9).prop_map(SortedMap::from_iter),
        revoking in btree_map(any_partition(), any::<i32>(), 0..9).prop_map(SortedMap::from_iter),
    ) -> MemberAssignment {
        MemberAssignment { epoch, previous_epoch, state, assigned, revoking }
    }
}

prop_compose! {
    fn any_resolved()(topics in any_topics(), version in any::<i64>(), timestamp in any::<i64>()) -> ResolvedPattern {
        ResolvedPattern { topics, topic_metadata_version: version, timestamp }
    }
}
