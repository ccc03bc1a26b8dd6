//! Translation of consumer groups' committed offsets between a data directory and a cluster.
//!
//! The two sides hold the same records in the same order, but at different offsets. A group therefore resumes on the
//! target at the offset that leaves it the same number of unread records. The unread records of both sides are
//! compared, because any foreign record among them would make the group skip or repeat records.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::backlog::MIRROR_PREFIX;
use super::config::MirrorConfig;
use super::inbound::InboundSession;
use super::session::OutboundSession;
use super::source::{MirrorSource, SourcePartition};
use crate::broker::Engine;
use crate::client_types::OffsetAndMetadata;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::admin::{ClusterAdmin, REQUEST_TIMEOUT, consumer_config};
use crate::kafka::failure::{ClusterFailure, ClusterResult};
use crate::record::RecordFingerprint;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, TopicPartition};

/// Minimum number of offsets to read when searching backwards from the end of a partition.
const MIN_BACKWARD_SEARCH_OFFSETS: i64 = 10_000;

/// The result of translating the offsets of all groups.
#[derive(Default)]
pub(super) struct GroupOffsetTranslationSummary {
    pub(super) translated: u64,
    /// Groups that were not changed, because they are already further ahead on the target.
    pub(super) already_ahead: Vec<String>,
}

/// Commits offsets on the cluster that correspond to the local groups' committed offsets.
pub(super) fn translate_group_offsets_to_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    session: &mut OutboundSession,
    source: &MirrorSource,
) -> ClusterResult<GroupOffsetTranslationSummary> {
    let mut summary = GroupOffsetTranslationSummary::default();
    let groups = engine.coordinator.describe_all().map_err(ClusterFailure::Permanent)?;
    for group in groups.iter().filter(|group| !group.listing.group.starts_with(MIRROR_PREFIX)) {
        let (cluster, name, mut offsets) = (session.cluster(), &group.listing.group, TopicPartitionList::new());
        let to_failure = |error: KafkaError| match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::UnknownMemberId | RDKafkaErrorCode::IllegalGeneration) => active_members_error(name),
            _ => cluster.classify_error(&format!("commit offsets for group {name}"), &error).into(),
        };
        let mut finished = Vec::new();
        for offset in &group.offsets {
            let (Some(part), Some(committed)) = (source.partitions.get(&offset.partition), &offset.committed) else {
                continue;
            };
            let at = if is_compacted(engine, &offset.partition) {
                KafkaOffset::Beginning
            } else {
                let unread = local_digests(&part.partition, committed.offset(), part.replicated_end_offset)
                    .map_err(ClusterFailure::Permanent)?;
                finished.extend(unread.is_empty().then_some(part));
                let at = find_offset_of_matching_tail(cluster, &part.target, &unread)?;
                KafkaOffset::Offset(at.ok_or_else(|| records_differ_error(name, &offset.partition))?)
            };
            offsets.add_partition_offset(part.target.topic(), part.target.partition(), at).map_err(to_failure)?;
        }
        if offsets.count() == 0 {
            continue;
        }
        let committer: BaseConsumer =
            consumer_config(&config.properties).set("group.id", name).create().map_err(to_failure)?;
        let mut request = TopicPartitionList::new();
        for mut position in offsets.elements() {
            if position.offset() == KafkaOffset::Beginning {
                let ends = committer
                    .fetch_watermarks(position.topic(), position.partition(), REQUEST_TIMEOUT)
                    .map_err(to_failure)?;
                position.set_offset(KafkaOffset::Offset(ends.0)).map_err(to_failure)?;
            }
            request.add_partition(position.topic(), position.partition());
        }
        let known = committer.committed_offsets(request, REQUEST_TIMEOUT).map_err(to_failure)?;
        known.elements().iter().try_for_each(|position| position.error()).map_err(to_failure)?;
        let remote = |topic: &str, number| known.find_partition(topic, number)?.offset().to_raw().filter(|at| 0 <= *at);
        let mut is_ahead =
            offsets.elements().iter().any(|at| at.offset().to_raw() < remote(at.topic(), at.partition()));
        for part in finished {
            if let Some(at) = remote(part.target.topic(), part.target.partition()) {
                is_ahead = is_ahead || cluster_has_records_from_other_sources(cluster, part, at)?;
            }
        }
        if is_ahead {
            summary.already_ahead.push(name.clone());
            continue;
        }
        // The offsets are committed twice. The first commit is not transactional, and its purpose is to fail if the
        // group has active members on the cluster. The second commit is transactional, so that the offsets survive a
        // power cut.
        committer.commit(&offsets, CommitMode::Sync).map_err(to_failure)?;
        let metadata = committer
            .group_metadata()
            .ok_or_else(|| ClusterFailure::transient(format!("could not commit offsets for group {name}")))?;
        session.commit_offsets(&offsets, &metadata)?;
        summary.translated += 1;
    }
    Ok(summary)
}

/// Returns whether the cluster has records at or after `from` that did not come from the local partition. Moving a
/// group to the end would skip them.
fn cluster_has_records_from_other_sources(
    cluster: &ClusterAdmin,
    part: &SourcePartition,
    from: Offset,
) -> ClusterResult<bool> {
    let (start, end) = cluster.watermarks(&part.target)?;
    let unread = cluster_digests(cluster, &part.target, from.max(start).min(end))?;
    let unread: Vec<_> = unread.into_iter().map(|(_, digest)| digest).collect();
    Ok(!unread.is_empty()
        && !local_digests(&part.partition, 0, part.replicated_end_offset)
            .map_err(ClusterFailure::Permanent)?
            .ends_with(&unread))
}

fn active_members_error(group: &str) -> ClusterFailure {
    let text = format!("group {group} has members on the cluster: stop them, then try again");
    ClusterFailure::permanent(text)
}

fn records_differ_error(group: &str, partition: &TopicPartition) -> ClusterFailure {
    let text = format!(
        "cannot translate the offsets of group {group}: its unread records in {partition} differ between the \
         local log and the cluster, because another producer wrote to the target, or records were dead-lettered \
         or deleted. Let the group consume to the end first, or reset its offsets manually"
    );
    ClusterFailure::permanent(text)
}

/// Returns the checksum by which records are compared. It excludes the timestamp, which the cluster may overwrite.
fn digest(key: Option<&[u8]>, value: Option<&[u8]>) -> u32 {
    RecordFingerprint::new(0, 0, key, value).crc
}

/// Returns whether the partition's topic is compacted. Compaction keeps different records on each side, so offsets
/// cannot be translated by counting records.
fn is_compacted(engine: &Engine, partition: &TopicPartition) -> bool {
    engine.topics.get(partition.topic()).is_ok_and(|topic| topic.config().get_cleanup_policy().compacts())
}

/// Commits local offsets that correspond to the committed offsets of the cluster's groups.
pub(super) fn translate_group_offsets_from_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    inbound: &InboundSession<'_>,
) -> ClusterResult<GroupOffsetTranslationSummary> {
    if inbound.partitions().next().is_none() {
        return Ok(GroupOffsetTranslationSummary::default());
    }
    let cluster = &inbound.cluster;
    let groups = cluster.consumer.fetch_group_list(None, REQUEST_TIMEOUT);
    let groups = groups.map_err(|error| cluster.classify_error("list groups", &error))?;
    let mut summary = GroupOffsetTranslationSummary::default();
    for group in groups.groups().iter().filter(|group| ["", "consumer"].contains(&group.protocol_type())) {
        let failed =
            |error: KafkaError| cluster.classify_error(&format!("read the offsets of group {}", group.name()), &error);
        let consumer: BaseConsumer =
            consumer_config(&config.properties).set("group.id", group.name()).create().map_err(failed)?;
        let mut request = TopicPartitionList::new();
        for (remote, ..) in inbound.partitions() {
            request.add_partition(remote.topic(), remote.partition());
        }
        let committed = consumer.committed_offsets(request, REQUEST_TIMEOUT).map_err(failed)?;
        let mut offsets = Vec::new();
        for (remote, local, next) in inbound.partitions() {
            let Some(known) = committed.find_partition(remote.topic(), remote.partition()) else { continue };
            known.error().map_err(failed)?;
            let KafkaOffset::Offset(at) = known.offset() else { continue };
            let position = if is_compacted(engine, local.name()) {
                local.log_start().map_err(ClusterFailure::Permanent)?
            } else {
                let (start, end) = cluster.watermarks(remote)?;
                let unread = cluster_digests(cluster, remote, at.max(start).min(end))?;
                let unread: Vec<_> =
                    unread.iter().filter(|(offset, _)| *offset < next).map(|(_, digest)| *digest).collect();
                let end = local.log_end().map_err(ClusterFailure::Permanent)?;
                let position = end - unread.len() as i64;
                // Local retention may have deleted the oldest unread records, so only require that the records still in
                // the local log match the last of the unread records.
                if position < 0
                    || !unread.ends_with(&local_digests(local, position, end).map_err(ClusterFailure::Permanent)?)
                {
                    return Err(records_differ_error(group.name(), remote));
                }
                position
            };
            offsets.push((local.name().clone(), OffsetAndMetadata::new(position)));
        }
        if offsets.is_empty() {
            continue;
        }
        let known = engine.coordinator.describe(group.name()).map(|group| group.offsets).unwrap_or_default();
        let is_ahead = |(name, position): &(TopicPartition, OffsetAndMetadata)| {
            let local = known.iter().find(|at| at.partition == *name).and_then(|at| at.committed.as_ref());
            local.is_some_and(|local| position.offset() < local.offset())
        };
        if offsets.iter().any(is_ahead) {
            summary.already_ahead.push(group.name().to_owned());
            continue;
        }
        if !group.members().is_empty() {
            return Err(active_members_error(group.name()));
        }
        engine.coordinator.alter_offsets(group.name(), &offsets).map_err(ClusterFailure::Permanent)?;
        // Sync the commit regardless of `offsets.topic.durability`. The mirror reports this group's offsets as
        // translated, so they must survive a power cut.
        let offsets = engine.coordinator.offsets_partition(group.name()).map_err(ClusterFailure::Permanent)?;
        offsets.sync_to(Offset::MAX).map_err(ClusterFailure::Permanent)?;
        summary.translated += 1;
    }
    Ok(summary)
}

/// Returns the digests of the committed local records in `from..to`.
fn local_digests(partition: &Partition, from: Offset, to: Offset) -> Result<Vec<u32>> {
    let (mut offset, mut found) = (from.max(partition.log_start()?), Vec::new());
    let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    while offset < to {
        let records = partition.fetch(offset, &options)?.decode(true)?;
        let selected = records.iter().filter(|record| record.offset() < to);
        found.extend(selected.map(|record| digest(record.key(), record.value())));
        if records.next_offset() <= offset {
            break;
        }
        offset = records.next_offset();
    }
    Ok(found)
}

/// Checks whether the cluster's partition ends with records whose checksums equal `tail_digests`. If so, returns the
/// offset of the first of those records. Otherwise returns `None`.
fn find_offset_of_matching_tail(
    cluster: &ClusterAdmin,
    partition: &TopicPartition,
    tail_digests: &[u32],
) -> ClusterResult<Option<Offset>> {
    let (start, end) = cluster.watermarks(partition)?;
    if tail_digests.is_empty() {
        return Ok(Some(end));
    }
    let mut back =
        MIN_BACKWARD_SEARCH_OFFSETS.max(i64::try_from(tail_digests.len()).unwrap_or(i64::MAX).saturating_mul(2));
    loop {
        let from = end.saturating_sub(back).max(start);
        let found = cluster_digests(cluster, partition, from)?;
        match found.len().checked_sub(tail_digests.len()).and_then(|at| found.get(at..)) {
            Some(last) => {
                let is_same = last.iter().map(|(_, digest)| digest).eq(tail_digests);
                return Ok(last.first().map(|(offset, _)| *offset).filter(|_| is_same));
            }
            None if from == start => return Ok(None),
            None => back = back.saturating_mul(4),
        }
    }
}

/// Returns the offset and digest of every record of a cluster partition at or after `from`.
fn cluster_digests(
    cluster: &ClusterAdmin,
    partition: &TopicPartition,
    from: Offset,
) -> ClusterResult<Vec<(Offset, u32)>> {
    let failed = |error: KafkaError| cluster.classify_error("read a partition", &error);
    cluster.assign_at(partition, from).map_err(failed)?;
    let mut found = Vec::new();
    loop {
        match cluster.poll(REQUEST_TIMEOUT) {
            Some(Err(KafkaError::PartitionEOF(_))) => break,
            Some(message) => {
                let message = message.map_err(failed)?;
                found.push((message.offset(), digest(message.key(), message.payload())));
            }
            None => return Err(ClusterFailure::transient("timed out while reading a partition")),
        }
    }
    cluster.unassign()?;
    Ok(found)
}
