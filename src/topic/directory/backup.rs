//! Writing a consistent cut as the topics of another directory, and recognizing a backup that was interrupted.

use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::report::BackupReport;
use super::topic_file::{TopicFile, partition_metadata};
use super::topic_file_copy::topic_file_copy_path;
use crate::entries::{
    INCOMPLETE_BACKUP_MARKER, INCOMPLETE_BACKUP_SUFFIX, META_PROPERTIES, PARTITION_METADATA_FILE, name_matches,
    topic_file_name,
};
use crate::error::{Error, ErrorKind, Result};
use crate::log::write_backup_file;
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, write_redundant_copy};
use crate::topic::cut::ConsistentCut;
use crate::types::TopicPartition;

impl ConsistentCut {
    /// Writes every topic into `target`, which has none. The copy is durable once the caller has synced `target`.
    pub(crate) fn write_to(self, disk: &dyn Disk, target: &Path) -> Result<BackupReport> {
        let (topics, partitions) = (self.topics.len(), self.partitions.len());
        let mut report = BackupReport { topics, partitions, ..BackupReport::default() };
        for (partition, cut) in self.partitions {
            let log = partition.opened_log().map_or_else(|| partition.log(), Ok)?; // its topic may have been deleted since
            let dir = create_partition_copy(disk, target, partition.name(), partition.topic_id())?;
            let copied = log.write_backup(&cut, &dir)?; // also syncs the directory
            report.linked_segments += copied.linked_segments;
            report.copied_segments += copied.copied_segments;
            report.linked_bytes += copied.linked_bytes;
            report.copied_bytes += copied.copied_bytes;
        }
        write_topic_files(disk, target, &self.topics).map(|()| report)
    }
}

/// Creates the directory of a partition in the copy `target`, and returns its path. The caller must sync both.
pub(crate) fn create_partition_copy(
    disk: &dyn Disk,
    target: &Path,
    name: &TopicPartition,
    topic_id: Uuid,
) -> Result<PathBuf> {
    let (dir, metadata) = (target.join(name.to_string()), partition_metadata(topic_id));
    disk.create_dir(&dir)
        .and_then(|()| write_backup_file(disk, &dir.join(PARTITION_METADATA_FILE), metadata.as_bytes()))
        .map_err(|error| Error::io("copy the partition", &dir, error).in_partition(name))?;
    Ok(dir)
}

pub(super) fn write_topic_files(disk: &dyn Disk, target: &Path, topics: &[(Arc<str>, TopicFile)]) -> Result<()> {
    for (name, file) in topics {
        let (path, text) = (target.join(topic_file_name(name)), file.to_text());
        write_backup_file(disk, &path, text.as_bytes()).context("write the topic file", &path)?;
        if let Some(copy) = topic_file_copy_path(target, name, file) {
            let _ = write_redundant_copy(disk, &copy, text.as_bytes());
        }
    }
    Ok(())
}

/// Fails with `NotADataDirectory` if `path` is a backup that is being written or was interrupted.
pub(crate) fn reject_incomplete_backup(disk: &dyn Disk, path: &Path) -> Result<()> {
    let names = disk.names(path).context("list the data directory", path)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    // A staging directory has no marker for a moment after its creation and before its rename.
    let real_path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let name = real_path.file_name().unwrap_or_default().to_string_lossy();
    let ends_with_id_and = |suffix: &str| name_matches(&format!("<any>.<uuid>{suffix}"), &name);
    // Up to commit 58814e4d, a backup had no marker, and got `meta.properties` after all topics.
    let is_of_older_release = ends_with_id_and(".tmp") && !names.is_empty() && !has(META_PROPERTIES);
    if has(INCOMPLETE_BACKUP_MARKER) || ends_with_id_and(INCOMPLETE_BACKUP_SUFFIX) || is_of_older_release {
        let found = INCOMPLETE_BACKUP_MARKER.to_owned();
        return Err(Error::new(ErrorKind::NotADataDirectory { directory: path.to_owned(), found }));
    }
    Ok(())
}
