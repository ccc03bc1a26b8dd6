//! Rebuilding of a corrupt topic file.

use std::path::Path;

use uuid::Uuid;

use super::directory::Repairing;
use crate::check::locked_directory::{ClosedDirectory, read_whole};
use crate::error::{Error, Result};
use crate::sys::{SyncPoint, write_atomically};
use crate::topic::{
    MAX_PARTITIONS, PARTITION_METADATA, TOPIC_FILE_EXTENSION, TopicFile, TopicState, count_partitions,
    id_in_partition_metadata, read_text, read_topic_copy, settings_of_unknown,
};
use crate::types::TopicPartition;

/// Maximum length of a file name in bytes (`NAME_MAX`).
const NAME_LEN_MAX: usize = 255;

/// Repairs the topic file of `topic` if it is corrupt. The file is restored from its redundant copy if possible.
/// Otherwise, if the options allow it, it is rebuilt from the topic id and the count of its partitions, with the
/// settings of an imported topic.
pub(super) fn rebuild_topic_file(
    repairing: &mut Repairing<'_>,
    topic: &str,
    partitions: &[TopicPartition],
) -> Result<()> {
    let ClosedDirectory { path, disk, .. } = repairing.directory;
    let path = path.join(format!("{topic}{TOPIC_FILE_EXTENSION}"));
    let content = read_whole(&**disk, &path).map_err(|error| Error::io("read the topic file", &path, error))?;
    let text = String::from_utf8_lossy(&content);
    let Err(damage) = TopicFile::from_text(&text) else { return Ok(()) };
    if let Some(version) = TopicFile::foreign_version(&text) {
        repairing.leave(
            None,
            &path,
            format!(
                "the file is intact, but has the unsupported version {version}; open it with the release that wrote it"
            ),
        );
        return Ok(());
    }
    if let Some(file) = read_topic_copy(&**disk, &repairing.directory.path, topic) {
        if repairing.step(None, &path, format!("{damage}: restored from its redundant copy"))? {
            write(repairing.directory, &path, &file)?;
        }
        return Ok(());
    }
    let own: Vec<_> = partitions.iter().filter(|partition| partition.topic() == topic).collect();
    let there: Vec<_> = own.iter().map(|partition| partition.partition()).collect();
    let (count, made) = count_partitions(&**disk, &repairing.directory.path, topic, &there);
    if !(1..=MAX_PARTITIONS).contains(&count) {
        repairing.leave(
            None,
            &path,
            format!("{damage}, and the partition count cannot be determined from the partition directories"),
        );
        return Ok(());
    }
    if !repairing.options.rebuild_topics {
        repairing.leave(None, &path, format!("{damage}; to recreate the file, use the option to rebuild topics"));
        return Ok(());
    }
    let what = format!("{damage}: rebuilt with {count} partitions, default settings and unlimited retention");
    if !repairing.step(None, &path, what)? {
        return Ok(());
    }
    let file = TopicFile {
        state: TopicState::Live,
        id: find_id(repairing.directory, &own),
        partitions: count,
        made,
        config: settings_of_unknown(topic),
    };
    keep(repairing.directory, topic, &content)?;
    write(repairing.directory, &path, &file)
}

fn write(directory: &ClosedDirectory, path: &Path, file: &TopicFile) -> Result<()> {
    write_atomically(&*directory.disk, path, file.to_text().as_bytes(), [SyncPoint::Repair, SyncPoint::RepairName])
        .map_err(|error| Error::io("write the topic file", path, error))
}

fn find_id(directory: &ClosedDirectory, partitions: &[&TopicPartition]) -> Uuid {
    let id_of = |partition: &&TopicPartition| {
        let path = directory.path.join(partition.to_string()).join(PARTITION_METADATA);
        id_in_partition_metadata(&read_text(&*directory.disk, &path).ok()?)
    };
    partitions.iter().find_map(id_of).unwrap_or_else(Uuid::new_v4)
}

/// Saves the corrupt topic file with the suffix `.corrupt`, so that the user can recover its settings. Does nothing if
/// that name would be too long.
fn keep(directory: &ClosedDirectory, topic: &str, content: &[u8]) -> Result<()> {
    let name = format!("{topic}{TOPIC_FILE_EXTENSION}.corrupt");
    if name.len() > NAME_LEN_MAX {
        return Ok(());
    }
    let path = directory.path.join(name);
    write_atomically(&*directory.disk, &path, content, [SyncPoint::Repair, SyncPoint::RepairName])
        .map_err(|error| Error::io("write", &path, error))
}
