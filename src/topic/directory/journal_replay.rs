//! The replay of the journal that an earlier process has left, into the partitions of a data directory.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::file_names::{PARTITION_METADATA_FILE, TOPIC_FILE_EXTENSION};
use super::small_file::read_text;
use super::topic_file::{TopicFile, TopicState, id_in_partition_metadata};
use super::topic_file_copy::read_topic_file_copy;
use crate::error::{Error, Result};
use crate::log::{DamagedFile, JournalContent, JournalDirectory, JournaledLog, Log};
use crate::sync::Arc;
use crate::sys::{Disk, DiskSpaceReserve, RunningMarker, is_disk_full_error};
use crate::topic::topic_name::check_topic_name;
use crate::types::{Offset, TopicPartition};

/// The result of [`replay_journal`].
#[derive(Debug, Default)]
pub(crate) struct JournalReplay {
    /// Bytes of record batches that the segments lacked.
    pub(crate) restored_bytes: u64,
    /// Set if acknowledged records may be missing. The journal was then quarantined instead of removed.
    pub(crate) damage: Option<DamagedFile>,
}

/// Restores the batches that only the journal has, and removes the journal. Does nothing if there is none. The caller must
/// have locked the directory, and must not have changed any log.
///
/// # Errors
///
/// An I/O error, or `Storage` if the journal has an unknown format. The journal then stays, so the call can be repeated.
pub(crate) fn replay_journal(disk: &Arc<dyn Disk>, dir: &Path, reserve: &DiskSpaceReserve) -> Result<JournalReplay> {
    let directory = JournalDirectory::new(Arc::clone(disk), dir);
    let (mut restored_bytes, mut problems) = (0, Vec::new());
    if let Some(content) = JournalContent::read(&directory)? {
        problems.extend(content.damage());
        content.remove_unneeded_files(&directory);
        for log in content.logs() {
            let name = &log.partition;
            let io_error =
                |error| Error::io("replay the journal into", &dir.join(name.to_string()), error).in_partition(name);
            let partition_dir = match locate(&**disk, dir, &log).map_err(io_error)? {
                LogLocation::At(partition_dir) => partition_dir,
                LogLocation::Deleted => continue,
                LogLocation::Missing => {
                    problems.push(format!("the journal has records of {name}, whose directory is missing"));
                    continue;
                }
            };
            let replayed = reserve.retry_releasing_space(|| log.replay(&**disk, &partition_dir), is_disk_full_error);
            let replayed = replayed.map_err(io_error)?;
            restored_bytes += replayed.restored_bytes;
            problems.extend(replayed.first_unrestored_offset.map(|offset| {
                format!("the journal's records of {name} from offset {offset} on do not match the segment and were not restored")
            }));
        }
    }
    if problems.is_empty() {
        directory.remove().map_err(|error| Error::io("remove the journal", directory.path(), error))?;
        return Ok(JournalReplay { restored_bytes, damage: None });
    }
    let kept = reserve.retry_io_releasing_space(|| directory.quarantine());
    let kept = kept.map_err(|error| Error::io("quarantine the journal", directory.path(), error))?;
    let what =
        format!("{}; acknowledged records may be lost, so the journal was kept under this name", problems.join("; "));
    let damage = DamagedFile::new(kept, what);
    tracing::error!("{damage}");
    Ok(JournalReplay { restored_bytes, damage: Some(damage) })
}

/// Where the entries of a journaled log belong.
enum LogLocation {
    At(PathBuf),
    /// The topic was deleted. Its name may belong to a new topic.
    Deleted,
    /// The topic exists, but the partition's directory does not.
    Missing,
}

fn locate(disk: &dyn Disk, dir: &Path, log: &JournaledLog<'_>) -> io::Result<LogLocation> {
    let topic = log.partition.topic();
    if check_topic_name(topic).is_err() {
        return Ok(LogLocation::Missing);
    }
    let read = |path: PathBuf| match read_text(disk, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    };
    let partition_dir = dir.join(log.partition.to_string());
    let text = read(dir.join(format!("{topic}{TOPIC_FILE_EXTENSION}")))?;
    let file = text
        .as_ref()
        .and_then(|text| TopicFile::from_text(text).ok().or_else(|| read_topic_file_copy(disk, dir, topic)));
    let id_in_directory =
        read(partition_dir.join(PARTITION_METADATA_FILE))?.and_then(|text| id_in_partition_metadata(&text));
    // Either file may be damaged, so one matching topic id is enough.
    let exists = match file {
        Some(file) if file.id == log.topic_id => file.state == TopicState::Live,
        None if text.is_some() && id_in_directory.is_none() => return Ok(LogLocation::Missing),
        _ => id_in_directory == Some(log.topic_id),
    };
    match disk.entry(&partition_dir) {
        _ if !exists => Ok(LogLocation::Deleted),
        Ok(entry) if entry.is_dir => Ok(LogLocation::At(partition_dir)),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(LogLocation::Missing),
    }
}

/// The offsets up to which the logs of a directory must reach according to its journal. A read-only broker cannot replay
/// the journal, so it uses them to refuse a partition that lacks acknowledged records.
#[derive(Debug, Default)]
pub(crate) struct JournaledEnds {
    journal: Option<(JournalDirectory, u64)>,
    ends: HashMap<(TopicPartition, Uuid), Offset>,
}

impl JournaledEnds {
    /// Reads the journal, unless the page cache is known to hold everything that its writer has appended.
    pub(crate) fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self> {
        if RunningMarker::is_page_cache_intact(&**disk, dir) {
            return Ok(JournaledEnds::default());
        }
        let directory = JournalDirectory::new(Arc::clone(disk), dir);
        let content = match JournalContent::read(&directory) {
            Err(error) if error.is_not_found() => None, // the owner has just removed it
            content => content?,
        };
        let Some(content) = content else { return Ok(JournaledEnds::default()) };
        let ends = content.logs().iter().map(|log| ((log.partition.clone(), log.topic_id), log.end_offset())).collect();
        Ok(JournaledEnds { journal: Some((directory, content.id())), ends })
    }

    /// Fails if the journal has records beyond the end of `log`, and has not been replayed since it was read.
    pub(super) fn check_log_is_complete(&self, log: &Log, topic_id: Uuid) -> Result<()> {
        let end = self.ends.get(&(log.partition().clone(), topic_id)).filter(|end| log.log_end() < **end);
        let (Some(end), Some((directory, id))) = (end, &self.journal) else { return Ok(()) };
        if !directory.contains(*id) {
            return Ok(());
        }
        let reason = format!(
            "after a crash, the records from offset {} to {} are only in the journal; to restore them, open the \
             directory with a broker or repair it",
            log.log_end(),
            end - 1
        );
        Err(Error::storage(reason).at_file(directory.path()).in_partition(log.partition()))
    }
}
