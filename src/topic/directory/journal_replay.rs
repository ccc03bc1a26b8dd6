//! The replay of the journal that an earlier process has left, into the partitions of a data directory.
//!
//! | finding | action |
//! |---|---|
//! | A partition's files are missing or unreadable, or it lacks space. | Its replay is deferred, and it stays closed. |
//! | A needed part of the journal is missing or unreadable. | The journal stays in place, and its topics stay closed. |
//! | Frames or batches are corrupt, or the whole journal was deleted. | The rest is restored, and the loss is recorded. |
//!
//! Files can come back, so only a repair that accepts the loss treats the first two cases like the third.

use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::small_file::read_text;
use super::topic_file::{TopicFile, TopicState, id_in_partition_metadata};
use super::topic_file_copy::read_topic_file_copy;
use crate::collections::{HashMap, SortedSet};
use crate::entries::{PARTITION_METADATA_FILE, check_topic_name, parse_partition_dir, topic_file_name};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{
    DamagedFile, DeviceCheck, JournalContent, JournalDirectory, JournaledLog, LossRecorder, OnMissingFiles,
    PossibleLoss, SharedSyncs, replay_together,
};
use crate::sync::Arc;
use crate::sys::{Disk, DiskSpaceReserve, IoContext, if_exists};
use crate::types::{Timestamp, TopicPartition};

/// A damaged journal usually affects all its partitions alike, so a report names only the first few problems.
const PROBLEMS_SHOWN_MAX: usize = 3;

/// The report for a journal that [is lost](JournalDirectory::is_lost).
pub(crate) const LOST_JOURNAL_MESSAGE: &str = "the journal's files were deleted before the journal was replayed; \
    acknowledged records may be lost, so restore a backup or send them again";

/// The result of [`replay_journals`].
#[derive(Debug, Default)]
pub(crate) struct JournalReplay {
    /// Bytes of record batches that the segments lacked.
    pub(crate) restored_bytes: u64,
    /// Bytes of last writes that were discarded, because they are incomplete.
    pub(crate) torn_bytes: u64,
    /// The journals that could not restore all acknowledged records.
    pub(crate) damaged: Vec<DamagedFile>,
    /// The partitions whose replay was deferred to the next open. They must not be opened or changed.
    pub(crate) deferred: HashMap<TopicPartition, Error>,
    /// The errors of the journals that stay in place as a whole. If there is one, no new journal may be created.
    pub(crate) unavailable: Vec<Error>,
    /// The files and directories that the replay has synced. Recovery does not sync them again.
    pub(crate) syncs: SharedSyncs,
}

/// Restores the batches that only a journal has, and removes the journals. The caller must have locked the directory, and
/// must not have changed any log. A failure in one partition does not affect the others.
///
/// # Errors
///
/// An I/O error from listing the directory, or `Storage` if a journal has an unknown format. The call can then be repeated.
pub(crate) fn replay_journals(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    check: DeviceCheck<'_>,
    reserve: &DiskSpaceReserve,
    on_missing_files: OnMissingFiles,
    now: Timestamp,
) -> Result<JournalReplay> {
    let mut replayer =
        Replayer { disk: &**disk, dir, check, reserve, on_missing_files, now, result: JournalReplay::default() };
    let (last, mut journals) = (JournalDirectory::new(Arc::clone(disk), dir), JournalDirectory::find_all(disk, dir)?);
    if journals.is_empty() {
        journals.push(last); // it may have been deleted
    }
    for journal in journals {
        match replayer.replay(&journal) {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::Io { .. }) => {
                replayer.leave_in_place(&journal, error)?
            }
            replayed => replayed?,
        }
    }
    Ok(replayer.result)
}

struct Replayer<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    check: DeviceCheck<'a>,
    reserve: &'a DiskSpaceReserve,
    on_missing_files: OnMissingFiles,
    now: Timestamp,
    result: JournalReplay,
}

impl Replayer<'_> {
    fn replay(&mut self, journal: &JournalDirectory) -> Result<()> {
        let Some(content) = JournalContent::read(journal)? else {
            if journal.is_lost().context("look for the journal", journal.path())? {
                return self.quarantine(journal, LOST_JOURNAL_MESSAGE);
            }
            return journal.remove().context("remove the journal", journal.path());
        };
        if let Some(problem) = content.missing_part().filter(|_| self.on_missing_files == OnMissingFiles::Wait) {
            let reason = format!(
                "{problem}; the journal may have acknowledged records there, so its topics stay closed: restore it and open \
                 the directory again, or repair the directory with the option to accept the loss (--accept-loss)"
            );
            return self.leave_in_place(journal, Error::storage(reason).at_file(journal.path()));
        }
        let (mut problems, mut deferred) = (Vec::from_iter(content.damage()), SortedSet::new());
        content.remove_unneeded_files(journal);
        self.result.torn_bytes += content.torn_bytes();
        let Replayer { disk, dir, check, reserve, on_missing_files, .. } = *self;
        let logs = Vec::from_iter(content.logs());
        let mut located = Vec::new();
        let mut failed = Vec::new();
        for log in &logs {
            match locate(disk, dir, log) {
                Ok(found) => located.extend(found.map(|dir| (log, dir))),
                Err(error) => failed.push((log, error)),
            }
        }
        let located = Vec::from_iter(located.iter().map(|(log, dir)| (*log, dir.as_path())));
        let outcomes = replay_together(check, &located, on_missing_files, reserve, &mut self.result.syncs);
        for ((log, _), outcome) in located.into_iter().zip(outcomes) {
            match outcome {
                Ok(outcome) => {
                    self.result.restored_bytes += outcome.restored_bytes;
                    problems.extend(outcome.first_unrestored_offset.map(|offset| {
                        format!(
                            "the journal's records of {} from offset {offset} on could not be restored",
                            log.partition
                        )
                    }));
                }
                Err(error) => failed.push((log, error)),
            }
        }
        for (log, error) in failed {
            let name = &log.partition;
            let error = Error::io("replay the journal into", &dir.join(name.to_string()), error);
            self.result.deferred.insert(name.clone(), error.in_partition(name));
            deferred.insert(log.id());
        }
        match (describe_loss(problems), deferred.is_empty()) {
            (None, true) => journal.remove().context("remove the journal", journal.path()),
            (Some(loss), true) => self.quarantine(journal, &loss),
            (loss, false) => {
                loss.map_or(Ok(()), |loss| self.record_loss(journal, &loss))?;
                let outcome = self.reserve.retry_io_releasing_space(|| journal.defer(&deferred));
                outcome.context("defer the replay of the journal", journal.path())
            }
        }
    }

    fn record_loss(&mut self, journal: &JournalDirectory, what: &str) -> Result<()> {
        let Replayer { disk, dir, reserve, now, .. } = *self;
        // Every open finds the damage of a deferred journal again.
        let is_same = |loss: &PossibleLoss| loss.what == what && journal.path().ends_with(&loss.file);
        if !journal.is_deferred() || !PossibleLoss::read_all(disk, dir).iter().any(is_same) {
            LossRecorder { disk, dir, reserve, now }.record(journal.path(), what)?;
        }
        self.result.damaged.push(DamagedFile::new(journal.path().to_owned(), what));
        Ok(())
    }

    /// Records the loss, and then sets the journal aside.
    fn quarantine(&mut self, journal: &JournalDirectory, loss: &str) -> Result<()> {
        self.record_loss(journal, loss)?;
        let kept = self.reserve.retry_io_releasing_space(|| journal.quarantine());
        let kept = kept.context("quarantine the journal", journal.path())?;
        if let Some(damaged) = self.result.damaged.last_mut() {
            damaged.file = kept;
        }
        Ok(())
    }

    /// Keeps every partition closed that the journal may have records of, so that a later open can replay all of it.
    fn leave_in_place(&mut self, journal: &JournalDirectory, error: Error) -> Result<()> {
        let (scope, mut topic_ids) = (journal.scope(), HashMap::<&str, Option<Uuid>>::default());
        let names = self.disk.names(self.dir).context("list", self.dir)?;
        for (topic, number) in names.iter().filter_map(|name| parse_partition_dir(name)) {
            let read_id = || Some(TopicFile::read(self.disk, &self.dir.join(topic_file_name(topic)))?.id);
            if topic_ids.entry(topic).or_insert_with(read_id).is_none_or(|id| scope.contains((id, number))) {
                let name = TopicPartition::new(topic, number);
                self.result.deferred.insert(name.clone(), error.clone().in_partition(&name));
            }
        }
        self.result.unavailable.push(error);
        Ok(())
    }
}

fn describe_loss(problems: Vec<String>) -> Option<String> {
    let more = problems.len().checked_sub(PROBLEMS_SHOWN_MAX + 1).map(|count| format!("and {} more", count + 1));
    let shown: Vec<_> = problems.into_iter().take(PROBLEMS_SHOWN_MAX).chain(more).collect();
    let advice = "acknowledged records may be lost, so restore a backup or send them again";
    (!shown.is_empty()).then(|| format!("{}; {advice}", shown.join("; ")))
}

/// Returns the directory of a journaled log, or `None` if its topic was deleted. The name may then belong to a new topic.
fn locate(disk: &dyn Disk, dir: &Path, log: &JournaledLog<'_>) -> io::Result<Option<PathBuf>> {
    let topic = log.partition.topic();
    if check_topic_name(topic).is_err() {
        return Ok(None); // no such topic can exist, and the name must not be used in a path
    }
    let read = |path: PathBuf| if_exists(read_text(disk, &path));
    let partition_dir = dir.join(log.partition.to_string());
    let text = read(dir.join(topic_file_name(topic)))?;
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
