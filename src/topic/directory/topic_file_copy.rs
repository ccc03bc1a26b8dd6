//! The redundant copy of a topic file, which is stored in the topic's lowest-numbered partition directory.

use std::io;
use std::path::{Path, PathBuf};

use super::layout::is_partially_created_partition_dir;
use super::small_file::read_text;
use super::topic_file::{TopicFile, read_topic_id, topic_id_in};
use crate::collections::SortedSet;
use crate::entries::{TOPIC_FILE_REDUNDANT_COPY, parse_partition_dir};
use crate::sys::{Disk, if_exists};
use crate::topic::topic_name::{SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, is_internal};
use crate::topic::topics::MAX_PARTITIONS;
use crate::types::TopicPartition;

/// Returns the path of the redundant copy of the topic file `file`, or `None` if no partition of the topic has a
/// directory yet.
pub(crate) fn topic_file_copy_path(directory: &Path, topic: &str, file: &TopicFile) -> Option<PathBuf> {
    let first = (0..file.partitions).find(|number| file.has_partition_directory(*number))?;
    Some(copy_path_in_partition(directory, topic, first))
}

/// Reads the redundant copy of a topic file, for use when the original is unreadable. The copy can be outdated, because
/// older releases add partitions without updating it. The result therefore also includes any other partition directory
/// that has this topic's id and contains data.
pub(crate) fn read_topic_file_copy(disk: &dyn Disk, directory: &Path, topic: &str) -> Option<TopicFile> {
    let names = disk.names(directory).ok()?;
    let found = names.iter().filter_map(|name| parse_partition_dir(name));
    let numbers: SortedSet<_> = found.filter(|(name, _)| *name == topic).map(|(_, number)| number).collect();
    let read = |number: &i32| TopicFile::read(disk, &copy_path_in_partition(directory, topic, *number));
    let mut file = numbers.iter().find_map(read)?;
    for number in numbers {
        let dir = directory.join(TopicPartition::new(topic, number).to_string());
        let id = topic_id_in(disk, &dir);
        if !file.has_partition_directory(number)
            && id == Some(file.id)
            && is_partially_created_partition_dir(disk, &dir, None)
                .is_ok_and(|is_creation_leftover| !is_creation_leftover)
        {
            file.partitions = file.partitions.max(number.saturating_add(1).min(MAX_PARTITIONS));
            file = file.with_partition_directory(number);
        }
    }
    Some(file)
}

/// Returns the copy if `file` is outdated, because only the copy lists one of the `existing` partitions that is in use. A read error
/// must make the topic unavailable, or the open would overwrite the copy.
pub(super) fn read_newer_topic_file_copy(
    disk: &dyn Disk,
    directory: &Path,
    topic: &str,
    file: &TopicFile,
    existing: &[i32],
) -> io::Result<Option<TopicFile>> {
    for &number in existing.iter().filter(|number| file.partitions <= **number) {
        let dir = directory.join(TopicPartition::new(topic, number).to_string());
        if !is_partially_created_partition_dir(disk, &dir, None).unwrap_or(false)
            && let Some(text) = if_exists(read_text(disk, &copy_path_in_partition(directory, topic, 0)))?
            && let Ok(copy) = TopicFile::from_text(&text)
            && (copy.id == file.id && copy.state == file.state && copy.has_partition_directory(number))
            && read_topic_id(disk, &dir)? == Some(file.id)
        {
            return Ok(Some(copy));
        }
    }
    Ok(None)
}

/// Infers the partition count of a topic that has no topic file. `existing` holds the numbers of its partition
/// directories. Also returns the partitions that have a directory, or `None` if all are expected to.
///
/// An internal topic creates directories on first use, so it can have more partitions than directories. Its count must
/// be exact, because it determines which partition stores each group.
pub(crate) fn infer_partition_count(
    disk: &dyn Disk,
    directory: &Path,
    topic: &str,
    existing: &[i32],
) -> (i32, Option<SortedSet<i32>>) {
    let count = existing.iter().max().map_or(0, |highest| highest.saturating_add(1));
    if !is_internal(topic) || existing.is_empty() {
        return (count, None);
    }
    let known = match read_topic_file_copy(disk, directory, topic) {
        Some(copy) => copy.partitions,
        _ if topic == SCHEDULE_TOPIC => SCHEDULE_PARTITIONS,
        None if existing.len() < usize::try_from(count).unwrap_or(0) => DEFAULT_OFFSETS_TOPIC_PARTITIONS,
        None => 0,
    };
    (count.max(known), Some(existing.iter().copied().collect()))
}

/// The default partition count of the offsets topic, as in Kafka.
const DEFAULT_OFFSETS_TOPIC_PARTITIONS: i32 = 50;

fn copy_path_in_partition(directory: &Path, topic: &str, partition: i32) -> PathBuf {
    directory.join(TopicPartition::new(topic, partition).to_string()).join(TOPIC_FILE_REDUNDANT_COPY)
}
