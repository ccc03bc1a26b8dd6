//! The repair of topics whose files are corrupt or missing.

use std::path::Path;

use uuid::Uuid;

use super::directory::RepairContext;
use crate::check::locked_directory::{LockedDirectory, read_file};
use crate::entries::topic_file_name;
use crate::error::Result;
use crate::random::random_uuid;
use crate::sys::{IoContext, SyncPoint, write_atomically};
use crate::topic::{
    ExpectedTopic, MAX_PARTITIONS, TopicFile, TopicState, imported_topic_config, infer_partition_count,
    read_topic_file_copy, topic_id_in,
};
use crate::types::TopicPartition;

/// Maximum length of a file name in bytes (`NAME_MAX`).
const NAME_LEN_MAX: usize = 255;

/// Repairs the topic file of `topic` if it is corrupt. The file is restored from its redundant copy if possible.
/// Otherwise, if the options allow it, it is rebuilt from the topic id and the count of its partitions, with the
/// settings of an imported topic.
pub(super) fn rebuild_topic_file(
    context: &mut RepairContext<'_>,
    topic: &str,
    partitions: &[TopicPartition],
) -> Result<()> {
    let LockedDirectory { path, disk, .. } = context.directory;
    let path = path.join(topic_file_name(topic));
    let content = read_file(&**disk, &path).context("read the topic file", &path)?;
    let text = String::from_utf8_lossy(&content);
    let Err(damage) = TopicFile::from_text(&text) else { return Ok(()) };
    if let Some(version) = TopicFile::unsupported_version(&text) {
        context.record_unrepaired(
            None,
            &path,
            format!(
                "the file is intact, but has the unsupported version {version}; open it with the release that wrote it"
            ),
        );
        return Ok(());
    }
    if let Some(file) = read_topic_file_copy(&**disk, &context.directory.path, topic) {
        if context.begin_step(None, &path, format!("{damage}: the topic file is restored from its redundant copy"))? {
            write_topic_file(context.directory, &path, &file)?;
        }
        return Ok(());
    }
    let topic_partitions: Vec<_> = partitions.iter().filter(|partition| partition.topic() == topic).collect();
    let existing: Vec<_> = topic_partitions.iter().map(|partition| partition.partition()).collect();
    let (count, materialized) = infer_partition_count(&**disk, &context.directory.path, topic, &existing);
    if !(1..=MAX_PARTITIONS).contains(&count) {
        context.record_unrepaired(
            None,
            &path,
            format!("{damage}, and the partition count cannot be determined from the partition directories"),
        );
        return Ok(());
    }
    if !context.options.rebuild_topics {
        context.record_unrepaired(
            None,
            &path,
            format!("{damage}; to recreate the file, use the option to rebuild topics (--rebuild-topics)"),
        );
        return Ok(());
    }
    let what = format!(
        "{damage}: the topic file is rebuilt with {count} partitions, default settings and unlimited retention"
    );
    if !context.begin_step(None, &path, what)? {
        return Ok(());
    }
    let file = TopicFile {
        state: TopicState::Live,
        id: find_topic_id(context.directory, &topic_partitions),
        partitions: count,
        partitions_with_directory: materialized,
        config: imported_topic_config(topic),
    };
    save_corrupt_file(context.directory, topic, &content)?;
    write_topic_file(context.directory, &path, &file)
}

/// Reports the partitions of `topic` that are neither among the sorted `existing` ones nor already `reported`.
pub(super) fn report_missing_partitions(
    context: &mut RepairContext<'_>,
    topic: &str,
    existing: &[TopicPartition],
    reported: &[TopicPartition],
) {
    let LockedDirectory { path, disk, .. } = context.directory;
    // `rebuild_topic_file` has reported a topic file that cannot be used.
    let file = context.read_topic_file(topic).or_else(|| read_topic_file_copy(&**disk, path, topic));
    let Some(file) = file.filter(|file| file.state == TopicState::Live) else { return };
    for number in (0..file.partitions).filter(|number| file.has_partition_directory(*number)) {
        let name = TopicPartition::new(topic, number);
        if existing.binary_search(&name).is_err() && !reported.contains(&name) {
            let what = "the partition directory is missing: restore it, or create an empty one and use the option to \
                 accept the loss (--accept-loss)";
            context.record_unrepaired(Some(&name), &path.join(name.to_string()), what);
        }
    }
}

/// Lets the directory continue without an internal topic whose files are all missing, if the options accept the loss.
pub(super) fn give_up_missing_topic(context: &mut RepairContext<'_>, topic: ExpectedTopic) -> Result<()> {
    let LockedDirectory { path, disk, .. } = context.directory;
    let marker = path.join(topic.marker);
    if !context.options.accept_loss {
        context.record_unrepaired(None, &marker, topic.describe_absence());
    } else if context.begin_step(None, &marker, format!("the missing topic {} is given up", topic.name))? {
        context.before_dropping_records(&TopicPartition::new(topic.name, 0), 0)?;
        let removed = disk.remove_file(&marker).and_then(|()| disk.sync_dir(path, SyncPoint::RepairName));
        removed.context("remove", &marker)?;
    }
    Ok(())
}

fn write_topic_file(directory: &LockedDirectory, path: &Path, file: &TopicFile) -> Result<()> {
    write_atomically(&*directory.disk, path, file.to_text().as_bytes(), [SyncPoint::Repair, SyncPoint::RepairName])
        .context("write the topic file", path)
}

fn find_topic_id(directory: &LockedDirectory, partitions: &[&TopicPartition]) -> Uuid {
    let id_of = |name: &&TopicPartition| topic_id_in(&*directory.disk, &directory.path.join(name.to_string()));
    partitions.iter().find_map(id_of).unwrap_or_else(random_uuid)
}

/// Saves the corrupt topic file with the suffix `.corrupt`, so that the user can recover its settings. Does nothing if
/// that name would be too long.
fn save_corrupt_file(directory: &LockedDirectory, topic: &str, content: &[u8]) -> Result<()> {
    let name = topic_file_name(topic) + ".corrupt";
    if name.len() > NAME_LEN_MAX {
        return Ok(());
    }
    let path = directory.path.join(name);
    write_atomically(&*directory.disk, &path, content, [SyncPoint::Repair, SyncPoint::RepairName])
        .context("write", &path)
}
