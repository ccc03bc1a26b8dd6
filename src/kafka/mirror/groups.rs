//! Translation of consumer groups' committed offsets between a data directory and a cluster.
//!
//! The two sides hold the same records in the same order, but at different offsets. A group therefore resumes on the
//! target at the offset that leaves it the same number of unread records. The unread records of both sides are
//! compared, because any foreign record among them would make the group skip or repeat records.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::backlog::OWN_PREFIX;
use super::config::MirrorConfig;
use super::inbound::Copying;
use super::session::Link;
use super::source::{Part, Source};
use crate::broker::Engine;
use crate::client::OffsetAndMetadata;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::admin::{ANSWER_MAX, Admin, reading};
use crate::kafka::failure::{Failure, Outcome, cluster_error};
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, TopicPartition};

/// Minimum number of offsets to read when searching backwards from the end of a partition.
const LOOK_BACK: i64 = 10_000;

/// The result of translating the offsets of all groups.
#[derive(Default)]
pub(super) struct Translated {
    pub(super) count: u64,
    /// Groups that were not changed, because they are already further ahead on the target.
    pub(super) ahead: Vec<String>,
}

/// Commits offsets on the cluster that correspond to the local groups' committed offsets.
pub(super) fn to_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    link: &mut Link,
    source: &Source,
) -> Outcome<Translated> {
    let mut translated = Translated::default();
    for group in engine.coordinator.describe_all().iter().filter(|group| !group.listing.group.starts_with(OWN_PREFIX)) {
        let (cluster, name, mut places) = (link.cluster(), &group.listing.group, TopicPartitionList::new());
        let refused = |error: KafkaError| match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::UnknownMemberId | RDKafkaErrorCode::IllegalGeneration) => has_members(name),
            _ => cluster.failed(&format!("commit offsets for group {name}"), &error),
        };
        let mut finished = Vec::new();
        for offset in &group.offsets {
            let (Some(part), Some(committed)) = (source.parts.get(&offset.partition), &offset.committed) else {
                continue;
            };
            let number = offset.partition.partition();
            let at = if is_compacted(engine, &offset.partition) {
                KafkaOffset::Beginning
            } else {
                let left =
                    left_here(&part.partition, committed.offset(), part.handed_over).map_err(Failure::Lasting)?;
                finished.extend(left.is_empty().then_some(part));
                let at = offset_from_end(cluster, &part.target, number, &left)?;
                KafkaOffset::Offset(at.ok_or_else(|| differs(name, &offset.partition))?)
            };
            places.add_partition_offset(&part.target, number, at).map_err(refused)?;
        }
        if places.count() == 0 {
            continue;
        }
        let committer: BaseConsumer = reading(&config.properties).set("group.id", name).create().map_err(refused)?;
        for mut place in places.elements() {
            if place.offset() == KafkaOffset::Beginning {
                let ends = committer.fetch_watermarks(place.topic(), place.partition(), ANSWER_MAX).map_err(refused)?;
                place.set_offset(KafkaOffset::Offset(ends.0)).map_err(refused)?;
            }
        }
        let mut asked = TopicPartitionList::new();
        for place in &places.elements() {
            asked.add_partition(place.topic(), place.partition());
        }
        let known = committer.committed_offsets(asked, ANSWER_MAX).map_err(refused)?;
        known.elements().iter().try_for_each(|place| place.error()).map_err(refused)?;
        let there = |topic: &str, number| known.find_partition(topic, number)?.offset().to_raw().filter(|at| 0 <= *at);
        let mut is_ahead = places.elements().iter().any(|at| at.offset().to_raw() < there(at.topic(), at.partition()));
        for part in finished {
            if let Some(at) = there(&part.target, part.partition.name().partition()) {
                is_ahead = is_ahead || has_other_records(cluster, part, at)?;
            }
        }
        if is_ahead {
            translated.ahead.push(name.clone());
            continue;
        }
        // The plain commit fails if the group has members. The transactional one survives a power cut.
        committer.commit(&places, CommitMode::Sync).map_err(refused)?;
        let metadata = committer.group_metadata().ok_or_else(|| {
            Failure::Passing(cluster_error(format!("could not commit offsets for group {name}"), true))
        })?;
        link.commit_offsets(&places, &metadata)?;
        translated.count += 1;
    }
    Ok(translated)
}

/// Returns whether the cluster has records at or after `from` that did not come from the local partition. Moving a
/// group to the end would skip them.
fn has_other_records(cluster: &Admin, part: &Part, from: Offset) -> Outcome<bool> {
    let there = TopicPartition::new(part.target.as_str(), part.partition.name().partition());
    let (start, end) = cluster.ends(there.topic(), there.partition())?;
    let unread = left_there(cluster, &there, from.max(start).min(end))?;
    let unread: Vec<_> = unread.into_iter().map(|(_, digest)| digest).collect();
    Ok(!unread.is_empty()
        && !left_here(&part.partition, 0, part.handed_over).map_err(Failure::Lasting)?.ends_with(&unread))
}

fn has_members(group: &str) -> Failure {
    let text = format!("group {group} has members on the cluster: stop them, then try again");
    Failure::Lasting(cluster_error(text, false))
}

fn differs(group: &str, partition: &TopicPartition) -> Failure {
    let text = format!(
        "the unread records of group {group} in {partition} differ on the two sides: another producer wrote to \
         the target, or records were dead-lettered or deleted. Let the group consume to the end first, or reset \
         its offsets manually"
    );
    Failure::Lasting(cluster_error(text, false))
}

/// Returns the checksum by which records are compared. It excludes the timestamp, which the cluster may overwrite.
fn digest(key: Option<&[u8]>, value: Option<&[u8]>) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    for part in [key, value] {
        crc.update(&part.map_or(-1, |part| part.len() as i64).to_be_bytes());
        crc.update(part.unwrap_or_default());
    }
    crc.finalize()
}

/// Returns whether the partition's topic is compacted. Compaction keeps different records on each side, so offsets
/// cannot be translated by counting records.
fn is_compacted(engine: &Engine, partition: &TopicPartition) -> bool {
    engine.topics.get(partition.topic()).is_ok_and(|topic| topic.describe().config().get_cleanup_policy().compacts())
}

/// Commits local offsets that correspond to the committed offsets of the cluster's groups.
pub(super) fn from_cluster(engine: &Engine, config: &MirrorConfig, copying: &Copying<'_>) -> Outcome<Translated> {
    let cluster = &copying.cluster;
    let groups = cluster.reader.fetch_group_list(None, ANSWER_MAX);
    let groups = groups.map_err(|error| cluster.failed("list groups", &error))?;
    let mut translated = Translated::default();
    for group in groups.groups().iter().filter(|group| ["", "consumer"].contains(&group.protocol_type())) {
        let failed = |error: KafkaError| cluster.failed(&format!("read the offsets of group {}", group.name()), &error);
        let asking: BaseConsumer =
            reading(&config.properties).set("group.id", group.name()).create().map_err(failed)?;
        let mut asked = TopicPartitionList::new();
        for (there, ..) in copying.places() {
            asked.add_partition(there.topic(), there.partition());
        }
        let committed = asking.committed_offsets(asked, ANSWER_MAX).map_err(failed)?;
        let mut places = Vec::new();
        for (there, here, next) in copying.places() {
            let Some(known) = committed.find_partition(there.topic(), there.partition()) else { continue };
            known.error().map_err(failed)?;
            let KafkaOffset::Offset(at) = known.offset() else { continue };
            let place = if is_compacted(engine, here.name()) {
                here.log_start().map_err(Failure::Lasting)?
            } else {
                let (start, end) = cluster.ends(there.topic(), there.partition())?;
                let left = left_there(cluster, there, at.max(start).min(end))?;
                let left: Vec<_> =
                    left.iter().filter(|(offset, _)| *offset < next).map(|(_, digest)| *digest).collect();
                let end = here.log_end().map_err(Failure::Lasting)?;
                let place = end - left.len() as i64;
                // Local retention may have deleted the oldest unread records, so compare only the suffix.
                if place < 0 || !left.ends_with(&left_here(here, place, end).map_err(Failure::Lasting)?) {
                    return Err(differs(group.name(), there));
                }
                place
            };
            places.push((here.name().clone(), OffsetAndMetadata::new(place)));
        }
        if places.is_empty() {
            continue;
        }
        let known = engine.coordinator.describe(group.name()).map(|group| group.offsets).unwrap_or_default();
        let is_ahead = |(name, place): &(TopicPartition, OffsetAndMetadata)| {
            let here = known.iter().find(|at| at.partition == *name).and_then(|at| at.committed.as_ref());
            here.is_some_and(|here| place.offset() < here.offset())
        };
        if places.iter().any(is_ahead) {
            translated.ahead.push(group.name().to_owned());
            continue;
        }
        if !group.members().is_empty() {
            return Err(has_members(group.name()));
        }
        engine.coordinator.alter_offsets(group.name(), &places).map_err(Failure::Lasting)?;
        // The command reports the group as moved, so the commit must survive a power cut in every mode.
        let offsets = engine.coordinator.offsets_partition(group.name()).map_err(Failure::Lasting)?;
        offsets.sync_to(Offset::MAX).map_err(Failure::Lasting)?;
        translated.count += 1;
    }
    Ok(translated)
}

/// Returns the digests of the committed local records in `from..to`.
fn left_here(partition: &Partition, from: Offset, to: Offset) -> Result<Vec<u32>> {
    let (mut offset, mut found) = (from.max(partition.log_start()?), Vec::new());
    let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    while offset < to {
        let records = partition.fetch(offset, &options)?.decode(true)?;
        let wanted = records.iter().filter(|record| record.offset() < to);
        found.extend(wanted.map(|record| digest(record.key(), record.value())));
        if records.next_offset() <= offset {
            break;
        }
        offset = records.next_offset();
    }
    Ok(found)
}

/// Returns the cluster offset from which exactly the records with these digests remain, or `None` if the partition does
/// not end with them.
fn offset_from_end(cluster: &Admin, topic: &str, number: i32, left: &[u32]) -> Outcome<Option<Offset>> {
    let (start, end) = cluster.ends(topic, number)?;
    if left.is_empty() {
        return Ok(Some(end));
    }
    let mut back = LOOK_BACK.max(i64::try_from(left.len()).unwrap_or(i64::MAX).saturating_mul(2));
    loop {
        let from = end.saturating_sub(back).max(start);
        let found = left_there(cluster, &TopicPartition::new(topic, number), from)?;
        match found.len().checked_sub(left.len()).and_then(|at| found.get(at..)) {
            Some(last) => {
                let is_same = last.iter().map(|(_, digest)| digest).eq(left);
                return Ok(last.first().map(|(offset, _)| *offset).filter(|_| is_same));
            }
            None if from == start => return Ok(None),
            None => back = back.saturating_mul(4),
        }
    }
}

/// Returns the offset and digest of every record of a cluster partition at or after `from`.
fn left_there(cluster: &Admin, partition: &TopicPartition, from: Offset) -> Outcome<Vec<(Offset, u32)>> {
    let failed = |error: KafkaError| cluster.failed("read a partition", &error);
    let mut wanted = TopicPartitionList::new();
    wanted.add_partition_offset(partition.topic(), partition.partition(), KafkaOffset::Offset(from)).map_err(failed)?;
    cluster.reader.assign(&wanted).map_err(failed)?;
    let mut found = Vec::new();
    loop {
        match cluster.reader.poll(ANSWER_MAX) {
            Some(Err(KafkaError::PartitionEOF(_))) => break,
            Some(message) => {
                let message = message.map_err(failed)?;
                found.push((message.offset(), digest(message.key(), message.payload())));
            }
            None => return Err(Failure::Passing(cluster_error("timed out while reading a partition", true))),
        }
    }
    cluster.leave()?;
    Ok(found)
}
