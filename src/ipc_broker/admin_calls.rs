//! The administrative calls of a [`Connection`](super::Connection).

use std::path::PathBuf;
use std::time::Duration;

use crate::broker::{Broker, BrokerStats, Compacted, OffsetReset, ReplicaStats};
use crate::client_types::OffsetAndMetadata;
use crate::config::TopicConfig;
use crate::error::Result;
use crate::group::{GroupDescription, GroupListing};
use crate::ipc::{Properties, calls, wire_enum, wire_struct, with_borrowed_properties};
use crate::schedule::ScheduledId;
use crate::share::ShareRecordDescription;
use crate::topic::{BackupReport, MissedRecords, RefusedWrites, TopicDescription};
use crate::types::{Offset, TopicPartition};

type Offsets = Vec<(TopicPartition, Offset)>;

calls! {
    60 Idempotent ListTopics {} -> Vec<TopicDescription> = |broker: &Broker| broker.try_topics();
    61 AtMostOnce CreateTopic { name: String, partitions: i32, config: Properties } -> TopicDescription = |broker: &Broker| {
        broker.create_topic(&name, partitions, TopicConfig::from_stored_properties(with_borrowed_properties(&config))?)
    };
    62 Idempotent AlterTopic { name: String, config: Properties } -> TopicDescription = |broker: &Broker| {
        broker.engine().check_topic_is_mutable(&name)?;
        let change = |current: &_| keep_unmentioned_settings(current, &config).map(Some);
        Ok(broker.engine().topics.alter_with(&name, &change)?.describe())
    };
    63 AtMostOnce CreatePartitions { name: String, count: i32 } -> TopicDescription = |broker: &Broker| {
        broker.create_partitions(&name, count)
    };
    64 AtMostOnce DeleteTopic { name: String } -> () = |broker: &Broker| broker.delete_topic(&name);
    49 AtMostOnce DeleteQueue { name: String } -> () = |broker: &Broker| broker.delete_queue(&name);
    65 AtMostOnce DeleteRecords { partition: TopicPartition, before: Offset } -> Offset = |broker: &Broker| {
        broker.partition(&partition)?.delete_records(before).inspect(|_| broker.engine().report_missed_records())
    };
    66 Idempotent ListGroups {} -> Vec<GroupListing> = |broker: &Broker| broker.try_groups();
    67 Idempotent DescribeGroup { group: String } -> GroupDescription = |broker: &Broker| broker.group(&group);
    68 Idempotent PlanGroupOffsets { group: String, partitions: Vec<TopicPartition>, to: OffsetReset } -> Offsets = |broker: &Broker| {
        broker.plan_group_offsets(&group, &partitions, to)
    };
    69 AtMostOnce ResetGroupOffsets { group: String, partitions: Vec<TopicPartition>, to: OffsetReset } -> Offsets = |broker: &Broker| {
        broker.reset_group_offsets(&group, &partitions, to)
    };
    70 Idempotent AlterGroupOffsets { group: String, offsets: Vec<(TopicPartition, OffsetAndMetadata)> } -> () = |broker: &Broker| {
        broker.alter_group_offsets(&group, &offsets)
    };
    71 AtMostOnce DeleteGroupOffsets { group: String, partitions: Vec<TopicPartition> } -> () = |broker: &Broker| {
        broker.delete_group_offsets(&group, &partitions)
    };
    72 AtMostOnce RemoveGroupMembers { group: String, instance_ids: Option<Vec<String>> } -> () = |broker: &Broker| {
        let instance_ids = instance_ids.as_ref().map(|ids| ids.iter().map(String::as_str).collect::<Vec<_>>());
        broker.remove_group_members(&group, instance_ids.as_deref())
    };
    73 AtMostOnce DeleteGroup { group: String } -> () = |broker: &Broker| broker.delete_group(&group);
    74 Idempotent DescribeShareRecords { group: String, partition: TopicPartition } -> Vec<ShareRecordDescription> = |broker: &Broker| {
        broker.share_records(&group, &partition)
    };
    75 Idempotent PlanShareGroupOffsets { group: String, partitions: Vec<TopicPartition>, to: OffsetReset } -> Offsets = |broker: &Broker| {
        broker.plan_share_group_offsets(&group, &partitions, to)
    };
    76 AtMostOnce ResetShareGroupOffsets { group: String, partitions: Vec<TopicPartition>, to: OffsetReset } -> Offsets = |broker: &Broker| {
        broker.reset_share_group_offsets(&group, &partitions, to)
    };
    77 AtMostOnce DeleteShareGroupOffsets { group: String, topic: String } -> () = |broker: &Broker| {
        broker.delete_share_group_offsets(&group, &topic)
    };
    78 AtMostOnce CancelScheduled { id: ScheduledId } -> bool = |broker: &Broker| broker.cancel_scheduled(id);
    79 Idempotent EnforceRetention {} -> u64 = |broker: &Broker| broker.enforce_retention();
    80 Idempotent Compact {} -> Compacted = |broker: &Broker| broker.compact_now();
    125 Idempotent CompactFully {} -> Compacted = |broker: &Broker| broker.compact_fully();
    81 AtMostOnce Checkpoint { target: PathBuf } -> BackupReport = |broker: &Broker| broker.checkpoint(target);
    82 Idempotent GetMetrics {} -> String = |broker: &Broker| broker.engine().check_open().map(|()| broker.metrics_text());
    86 Idempotent GetRecoveryReport {} -> String = |broker: &Broker| Ok(broker.recovery().to_string());
    113 Idempotent FlushReplica { timeout: Duration } -> () = |broker: &Broker| broker.replica()?.flush(timeout);
    114 AtMostOnce TakeOverReplica { timeout: Duration } -> () = |broker: &Broker| broker.replica()?.take_over(timeout);
    115 Idempotent GetReplicaStats {} -> Option<ReplicaStats> = |broker: &Broker| Ok(broker.replica().ok().map(|it| it.stats()));
    116 Idempotent GetStats {} -> BrokerStats = |broker: &Broker| broker.engine().check_open().map(|()| broker.stats());
    121 Idempotent GetMissedRecords {} -> (u64, Vec<MissedRecords>) = |broker: &Broker| {
        broker.engine().check_open().map(|()| broker.engine().topics.layout().miss_reporter.counts())
    };
    124 Idempotent GetRefusedWrites {} -> Option<RefusedWrites> = |broker: &Broker| {
        broker.engine().check_open().map(|()| broker.engine().topics.refused_writes())
    };
    122 AtMostOnce DeleteRecordsOnce { partition: TopicPartition, before: Offset } -> Offset = |broker: &Broker| {
        broker.engine().delete_records_once(&*broker.partition(&partition)?, before)
    };
    5 Idempotent IsBorrowed {} -> bool = |broker: &Broker| Ok(broker.engine().config.is_borrowing());
}

wire_struct! { Compacted { bytes_read, bytes_written, bytes_removed, records_removed } }
wire_enum! { OffsetReset { 0 Earliest, 1 Latest, 2 To(offset), 3 ShiftBy(count), 4 ToTime(time), 5 ByDuration(age) } }

/// A comment among the settings of [`AlterTopic`]. It shows that the client omits `retention.groups` only if that is empty.
pub(super) const KNOWS_RETENTION_GROUPS: &str = "#retention.groups";

/// Returns the settings `requested`, with the `current` values of those that the client's release does not know.
fn keep_unmentioned_settings(current: &TopicConfig, requested: &Properties) -> Result<TopicConfig> {
    let (current, always_listed) = (current.to_properties(), TopicConfig::new().to_properties());
    let keeps_groups = !with_borrowed_properties(requested).any(|(key, _)| key == KNOWS_RETENTION_GROUPS);
    let kept = current.iter().filter(|(key, _)| {
        always_listed.iter().any(|(listed, _)| listed == key) || keeps_groups && *key == "retention.groups"
    });
    let kept = kept.map(|(key, value)| (*key, value.as_str()));
    TopicConfig::from_stored_properties(kept.chain(with_borrowed_properties(requested)))
}
