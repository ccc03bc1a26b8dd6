//! The replay of the journal that an earlier process has left, into the partitions of a data directory.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::file_names::{PARTITION_METADATA_FILE, TOPIC_FILE_EXTENSION};
use super::small_file::read_text;
use super::topic_file::{TopicFile, TopicState, id_in_partition_metadata};
use super::topic_file_copy::read_topic_file_copy;
use crate::error::{Error, Result};
use crate::log::{DamagedFile, JournalContent, JournalDirectory, JournaledLog, Log, LogId};
use crate::sync::Arc;
use crate::sys::{Disk, DiskSpaceReserve, RunningMarker};
use crate::topic::topic_name::check_topic_name;
use crate::types::{Offset, TopicPartition};

/// A damaged journal usually affects all its partitions alike, so a report names only the first few problems.
const PROBLEMS_SHOWN_MAX: usize = 3;

/// The report for a journal that [is lost](JournalDirectory::is_lost).
pub(crate) const LOST_JOURNAL_MESSAGE: &str = "the journal or its file version-* was deleted before the journal was \
    replayed; acknowledged records may be lost, so restore a backup or send them again";

/// The result of [`replay_journals`].
#[derive(Debug, Default)]
pub(crate) struct JournalReplay {
    /// Bytes of record batches that the segments lacked.
    pub(crate) restored_bytes: u64,
    /// The journals that could not restore all acknowledged records.
    pub(crate) damaged: Vec<DamagedFile>,
    /// The partitions whose replay has failed and was deferred to the next open. They must not be opened or changed.
    pub(crate) deferred: HashMap<TopicPartition, Error>,
}

/// Restores the batches that only a journal has, and removes the journals. The caller must have locked the directory, and
/// must not have changed any log. A failure in one partition does not affect the others.
///
/// # Errors
///
/// An I/O error of a journal itself, or `Storage` if it has an unknown format. The call can then be repeated.
pub(crate) fn replay_journals(disk: &Arc<dyn Disk>, dir: &Path, reserve: &DiskSpaceReserve) -> Result<JournalReplay> {
    let mut replay = JournalReplay::default();
    let last = JournalDirectory::new(Arc::clone(disk), dir);
    if last.is_lost().map_err(|error| Error::io("look for a journal in", dir, error))? {
        let kept = reserve.retry_io_releasing_space(|| last.quarantine());
        let path = kept.map_err(|error| Error::io("quarantine the journal", last.path(), error))?;
        replay.report_damage(DamagedFile::new(path, LOST_JOURNAL_MESSAGE));
    }
    for journal in JournalDirectory::find_all(disk, dir)? {
        replay.replay(&journal, &**disk, dir, reserve)?;
    }
    Ok(replay)
}

impl JournalReplay {
    fn replay(
        &mut self,
        journal: &JournalDirectory,
        disk: &dyn Disk,
        dir: &Path,
        reserve: &DiskSpaceReserve,
    ) -> Result<()> {
        let content = JournalContent::read(journal)?;
        let mut problems: Vec<_> = content.iter().filter_map(JournalContent::damage).collect();
        let mut deferred = BTreeSet::new();
        if let Some(content) = &content {
            content.remove_unneeded_files(journal);
        }
        for log in content.iter().flat_map(JournalContent::logs) {
            let name = &log.partition;
            let replay = || locate(disk, dir, &log)?.map(|partition_dir| log.replay(disk, &partition_dir)).transpose();
            match reserve.retry_io_releasing_up_to_half(replay) {
                Ok(None) => {}
                Ok(Some(outcome)) => {
                    self.restored_bytes += outcome.restored_bytes;
                    problems.extend(outcome.first_unrestored_offset.map(|offset| {
                        format!("the journal's records of {name} from offset {offset} on could not be restored")
                    }));
                }
                Err(error) => {
                    let error = Error::io("replay the journal into", &dir.join(name.to_string()), error);
                    self.deferred.insert(name.clone(), error.in_partition(name));
                    deferred.insert(log.id());
                }
            }
        }
        let io_error = |operation, error| Error::io(operation, journal.path(), error);
        let mut path = journal.path().to_owned();
        if !deferred.is_empty() {
            let outcome = reserve.retry_io_releasing_space(|| journal.defer(&deferred));
            outcome.map_err(|error| io_error("defer the replay of the journal", error))?;
        } else if problems.is_empty() {
            journal.remove().map_err(|error| io_error("remove the journal", error))?;
        } else {
            let kept = reserve.retry_io_releasing_space(|| journal.quarantine());
            path = kept.map_err(|error| io_error("quarantine the journal", error))?;
        }
        if !problems.is_empty() {
            let more =
                problems.len().checked_sub(PROBLEMS_SHOWN_MAX + 1).map(|count| format!("and {} more", count + 1));
            let shown: Vec<_> = problems.into_iter().take(PROBLEMS_SHOWN_MAX).chain(more).collect();
            let what = format!(
                "{}; acknowledged records may be lost, so restore a backup or send them again, and then delete the journal",
                shown.join("; ")
            );
            self.report_damage(DamagedFile::new(path, what));
        }
        Ok(())
    }

    fn report_damage(&mut self, damaged: DamagedFile) {
        tracing::error!("{damaged}");
        self.damaged.push(damaged);
    }
}

/// Returns the directory of a journaled log, or `None` if its topic was deleted. The name may then belong to a new topic.
fn locate(disk: &dyn Disk, dir: &Path, log: &JournaledLog<'_>) -> io::Result<Option<PathBuf>> {
    let topic = log.partition.topic();
    if check_topic_name(topic).is_err() {
        return Ok(None); // no such topic can exist, and the name must not be used in a path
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
        None if text.is_some() && id_in_directory.is_none() => {
            return Err(io::Error::other("neither the topic file nor partition.metadata has a readable topic id"));
        }
        _ => id_in_directory == Some(log.topic_id),
    };
    Ok(exists.then_some(partition_dir))
}

/// The offsets up to which the logs of a directory must reach according to its journal. A read-only broker cannot replay
/// the journal, so it uses them to refuse a partition that lacks acknowledged records.
#[derive(Debug, Default)]
pub(crate) struct JournaledEnds {
    /// For each log, its journaled end offset, and the journal with its id.
    ends: HashMap<LogId, (Offset, JournalDirectory, u64)>,
    /// The location of a journal that was deleted before its replay. Any log may lack records then.
    lost: Option<JournalDirectory>,
}

impl JournaledEnds {
    /// Reads the journals, unless the page cache is known to hold everything that they cover.
    pub(crate) fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self> {
        if RunningMarker::is_page_cache_intact(&**disk, dir) {
            return Ok(JournaledEnds::default());
        }
        let (mut ends, last) = (HashMap::new(), JournalDirectory::new(Arc::clone(disk), dir));
        let lost = is_lost(&last)?.then_some(last);
        for journal in JournalDirectory::find_all(disk, dir)? {
            let content = match JournalContent::read(&journal) {
                Err(error) if error.is_not_found() => None, // the owner has just removed it
                content => content?,
            };
            let Some(content) = content else { continue };
            ends.extend(content.logs().iter().map(|log| (log.id(), (log.end_offset(), journal.clone(), content.id()))));
        }
        Ok(JournaledEnds { ends, lost })
    }

    /// Fails if the journal has records beyond the end of `log` or is lost, and no broker has dealt with that since.
    pub(super) fn check_log_is_complete(&self, log: &Log, topic_id: Uuid) -> Result<()> {
        // Check again, because a running owner can remove its journal between the two steps of one check.
        if let Some(journal) = &self.lost
            && is_lost(journal)?
        {
            let reason = format!(
                "{LOST_JOURNAL_MESSAGE}; to read the remaining ones, open the directory with a broker or repair it"
            );
            return Err(Error::storage(reason).at_file(journal.path()).in_partition(log.partition()));
        }
        let Some((end, directory, id)) = self.ends.get(&(topic_id, log.partition().partition())) else { return Ok(()) };
        if *end <= log.log_end() || !directory.contains(*id) {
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

/// Like [`JournalDirectory::is_lost`], for a reader beside an owner that may be removing its journal.
fn is_lost(journal: &JournalDirectory) -> Result<bool> {
    match journal.is_lost() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        is_lost => is_lost.map_err(|error| Error::io("look for the journal", journal.path(), error)),
    }
}
