//! The `verify` entry point, and the checks of the data directory's top level.

use std::path::Path;

use super::partition::{IntactSegments, PartitionCheckContext, verify_partition};
use super::report::Verification;
use crate::check::finding::{Finding, Severity};
use crate::check::locked_directory::{LockedDirectory, is_clean, may_have_lost_unsynced_writes};
use crate::collections::SharedSort;
use crate::entries::{
    BACKUP_EXPORT, CLEAN_SHUTDOWN, DATA_DIRECTORY, DROPPED_JOBS_FILE, EntryKind, Format, LOSSES_FILE, META_PROPERTIES,
    PARTITION_DIRECTORY, PRODUCER_IDS, QUARANTINED_JOURNAL, RECOVERED_ENDS, RECOVERED_ENDS_COPY, RESTORES_FILE,
    SETTINGS, Use, WALL_CLOCK_FILE, topic_file_name, topic_name_from_file_name,
};
use crate::error::Result;
use crate::log::{JournalDirectory, OnMissingFiles, PossibleLoss};
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, RealDisk};
use crate::topic::{
    CORRUPT_RESTORES_MESSAGE, ExpectedTopic, LOST_JOURNAL_MESSAGE, RecoveredEnds, TopicFile, TopicState, is_internal,
    is_kafka_internal_topic, is_meta_properties, is_partially_created_partition_dir, is_restores_file_valid,
    load_settings, partition_directories, read_text, read_topic_file_copy,
};
use crate::types::TopicPartition;

pub(in crate::check) const MISSING_TOPIC_FILE_MESSAGE: &str = "the topic file with the topic's settings is missing; restore it from the \
    file thalweg-topic.copy in the topic's first partition directory";

/// Checks all files of a closed data directory. It verifies the checksum and records of every batch and the order of
/// offsets, and compares indexes, checkpoints and metadata files with the log.
///
/// The call changes no data and needs no write access. After a crash, it checks the segments as they will be once the journal
/// is replayed, and reports the traces of a power cut as warnings. A corrupt file does not stop the checks of other files.
/// Corruption and read errors are returned as findings, not as errors.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// thalweg::Broker::open(dir)?.close()?;
/// let found = thalweg::verify(dir)?;
/// assert!(found.clean && found.findings.is_empty(), "{found}");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`DirectoryLocked`](crate::ErrorKind::DirectoryLocked) if a broker has it open, or opens it during the call,
/// [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory), and [`Io`](crate::ErrorKind::Io) if the directory itself
/// cannot be listed or locked.
pub fn verify(directory: impl AsRef<Path>) -> Result<Verification> {
    verify_with_disk(directory.as_ref(), Arc::new(RealDisk::default()))
}

pub(crate) fn verify_with_disk(path: &Path, disk: Arc<dyn Disk>) -> Result<Verification> {
    let directory = LockedDirectory::lock(path, disk, true)?;
    let (mut verification, partitions) =
        DirectoryCheck::new(&directory.disk, &directory.path, &directory.entries, false).run();
    preview_journal_replay(&directory, &mut verification);
    for context in &partitions {
        directory.check_still_closed()?;
        verification.add_partition(verify_partition(context, &mut IntactSegments::default()));
    }
    verification.sort();
    directory.check_still_closed().map(|()| verification)
}

/// Replays the journals in memory, and reports what the next open will be unable to restore.
fn preview_journal_replay(directory: &LockedDirectory, verification: &mut Verification) {
    let replay = match directory.replay_journals(OnMissingFiles::Wait) {
        Ok(replay) => replay,
        Err(error) => return verification.push(Finding::read_failure(error.file().unwrap_or(&directory.path), &error)),
    };
    for error in &replay.unavailable {
        verification.push(Finding::new(Severity::Error, error.file().unwrap_or(&directory.path), error.to_string()));
    }
    for damaged in replay.damaged {
        verification.push(Finding::new(Severity::Error, damaged.file, damaged.what));
    }
    for (name, error) in replay.deferred {
        let finding = Finding::new(Severity::Error, directory.path.join(name.to_string()), error.to_string());
        verification.push(Finding { partition: Some(name), ..finding });
    }
}

/// The checks of everything outside the partition directories.
pub(super) struct DirectoryCheck<'a> {
    disk: &'a Arc<dyn Disk>,
    path: &'a Path,
    entries: &'a [DiskEntry],
    may_have_lost_unsynced_writes: bool,
    verification: Verification,
    partitions: Vec<PartitionCheckContext>,
}

impl<'a> DirectoryCheck<'a> {
    /// Prepares the check of the data directory `path`. `live` means that a broker may have it open.
    pub(super) fn new(disk: &'a Arc<dyn Disk>, path: &'a Path, entries: &'a [DiskEntry], live: bool) -> Self {
        let verification = Verification { live, clean: !live && is_clean(entries), ..Verification::default() };
        let may_have_lost_unsynced_writes = may_have_lost_unsynced_writes(&**disk, path, entries);
        DirectoryCheck { disk, path, entries, may_have_lost_unsynced_writes, verification, partitions: Vec::new() }
    }

    /// Returns the result so far, and the partitions that remain to be checked.
    pub(super) fn run(mut self) -> (Verification, Vec<PartitionCheckContext>) {
        self.check_directory_entries();
        self.check_meta_properties();
        self.check_journals();
        self.report_possible_losses();
        self.check_topics();
        (self.verification, self.partitions)
    }

    /// Reads a small file, or reports that it is unreadable.
    fn read_text(&mut self, name: &str) -> Option<String> {
        let path = self.path.join(name);
        read_text(&**self.disk, &path).map_err(|error| self.verification.push(Finding::read_failure(path, error))).ok()
    }

    fn report(&mut self, severity: Severity, name: &str, what: impl Into<String>) {
        self.verification.push(Finding::new(severity, self.path.join(name), what));
    }

    fn check_directory_entries(&mut self) {
        for entry @ DiskEntry { name, is_dir, .. } in self.entries {
            let kind = EntryKind::find(DATA_DIRECTORY, name).filter(|kind| *is_dir || kind.name != PARTITION_DIRECTORY);
            let Some(kind) = kind else {
                self.report(Severity::Note, name, "this file or directory has a name that thalweg does not recognize");
                continue;
            };
            // A directory in the place of the clean-shutdown marker is the guard of a journal.
            let must_be_file = kind.format != Format::Directory && name != CLEAN_SHUTDOWN;
            let (severity, what) = match kind.usage {
                Use::Regular | Use::Temporary | Use::Foreign if *is_dir && must_be_file => {
                    (Severity::Error, "expected a file, but found a directory")
                }
                Use::Regular | Use::Foreign => {
                    self.check_content(entry);
                    continue;
                }
                _ if kind.name == BACKUP_EXPORT => {
                    (Severity::Note, "a backup for another process; the next open removes it")
                }
                _ if kind.name == QUARANTINED_JOURNAL => (
                    Severity::Warning,
                    "this journal could not be replayed completely, so acknowledged records may have been lost; \
                     delete it once you have dealt with that",
                ),
                Use::Temporary | Use::Replacement => (Severity::Note, "a temporary file left by an interrupted write"),
                Use::Retired => (Severity::Note, "this partition directory is no longer in use"),
                Use::Quarantined => (Severity::Note, "this corrupt file was quarantined and is no longer used"),
            };
            self.report(severity, name, what);
        }
    }

    /// Checks a small file that no later step reads.
    fn check_content(&mut self, DiskEntry { name, len, .. }: &DiskEntry) {
        let (disk, dir) = (&**self.disk, self.path);
        let has_valid_ends = |name: &str| RecoveredEnds::is_file_valid(disk, &dir.join(name));
        match name.as_str() {
            // A broker can do without their content, but must be able to read them.
            PRODUCER_IDS | WALL_CLOCK_FILE => _ = self.read_text(name),
            RECOVERED_ENDS | RECOVERED_ENDS_COPY if !has_valid_ends(name) => {
                if has_valid_ends(RECOVERED_ENDS) || has_valid_ends(RECOVERED_ENDS_COPY) {
                    self.report(Severity::Warning, name, "the file is damaged; the next open uses its other copy");
                } else {
                    self.report(Severity::Error, name, RecoveredEnds::DAMAGE_MESSAGE);
                }
            }
            RESTORES_FILE if !is_restores_file_valid(disk, &dir.join(name)).unwrap_or(false) => {
                self.report(Severity::Error, name, CORRUPT_RESTORES_MESSAGE)
            }
            SETTINGS if 0 < *len => {
                if let Err(error) = load_settings(disk, &dir.join(name)) {
                    self.report(Severity::Warning, name, error.to_string());
                }
            }
            _ => {}
        }
    }

    fn check_journals(&mut self) {
        let current = JournalDirectory::new(Arc::clone(self.disk), self.path);
        for entry in self.entries.iter().filter(|entry| JournalDirectory::is_journal_name(&entry.name)) {
            if !self.verification.live {
                let what = "the journal has not been replayed, so segments may lack their newest records and Apache \
                     Kafka refuses the directory; the next open replays it";
                self.report(Severity::Warning, &entry.name, what);
            } else if !current.path().ends_with(&entry.name) {
                let what = "the last open could not replay this journal, so some partitions are unavailable; stop the \
                     application and verify the directory again for the reason";
                self.report(Severity::Error, &entry.name, what);
            }
        }
        // In a closed directory, the preview of the replay reports a lost journal.
        match self.verification.live.then(|| current.is_lost()) {
            Some(Ok(true)) => {
                self.verification.push(Finding::new(Severity::Error, current.path(), LOST_JOURNAL_MESSAGE))
            }
            Some(Err(error)) => self.verification.push(Finding::read_failure(current.path(), error)),
            _ => {}
        }
    }

    fn report_possible_losses(&mut self) {
        if PossibleLoss::read_file(&**self.disk, &self.path.join(DROPPED_JOBS_FILE))
            .iter()
            .any(|loss| loss.found_at.is_none())
        {
            let what = "the file is damaged, so each open makes finished jobs unknown: delete it after the next open and close";
            self.report(Severity::Warning, DROPPED_JOBS_FILE, what);
        }
        for loss in PossibleLoss::read_all(&**self.disk, self.path) {
            self.report(
                Severity::Warning,
                LOSSES_FILE,
                format!("a possible loss is on record until it is cleared: {loss}"),
            );
        }
    }

    fn check_meta_properties(&mut self) {
        if !self.entries.iter().any(|entry| entry.name == META_PROPERTIES) {
            return self.report(
                Severity::Warning,
                META_PROPERTIES,
                "meta.properties is missing; the next open recreates it",
            );
        }
        if self.read_text(META_PROPERTIES).is_some_and(|text| !is_meta_properties(&text)) {
            self.report(Severity::Warning, META_PROPERTIES, "meta.properties has no supported version");
        }
    }

    fn check_topics(&mut self) {
        for missing in ExpectedTopic::missing_from(self.entries) {
            self.report(Severity::Error, &topic_file_name(missing.name), missing.describe_absence());
        }
        let mut partitions = partition_directories(self.entries);
        for numbers in partitions.values_mut() {
            numbers.shared_sort();
        }
        for entry in self.entries.iter().filter(|entry| !entry.is_dir) {
            let Some(topic) = topic_name_from_file_name(&entry.name) else { continue };
            let mut existing = partitions.remove(topic).unwrap_or_default();
            let file = self.read_topic_file(&entry.name);
            let unfinished = match file.as_ref().map(|file| file.state) {
                Some(TopicState::Creating) => "the topic's creation was interrupted; the next open rolls it back",
                Some(TopicState::Deleting) => "the topic's deletion was interrupted; the next open completes it",
                Some(TopicState::Live) | None => {
                    if let Some(file) = &file {
                        self.check_partition_numbers(topic, file, &mut existing);
                    }
                    self.check_topic(topic, file.as_ref(), &existing);
                    continue;
                }
            };
            self.report(Severity::Note, &entry.name, unfinished);
        }
        for (topic, existing) in partitions {
            if is_kafka_internal_topic(topic) {
                for number in existing {
                    let what = "this partition belongs to an internal topic of a Kafka broker, so thalweg ignores it";
                    self.report(Severity::Note, &TopicPartition::new(topic, number).to_string(), what);
                }
                continue;
            }
            self.check_topic_without_file(topic, existing);
        }
    }

    fn check_topic_without_file(&mut self, topic: &str, mut existing: Vec<i32>) {
        let name = |number: &i32| TopicPartition::new(topic, *number).to_string();
        let is_unused = existing.iter().all(|number| {
            is_partially_created_partition_dir(&**self.disk, &self.path.join(name(number)), None).unwrap_or(false)
        });
        if is_unused && is_internal(topic) {
            // The first partition of such a topic is created before its topic file.
            for number in &existing {
                self.report(Severity::Note, &name(number), "this directory was left by an interrupted topic creation");
            }
            return;
        }
        if let Some(copy) = read_topic_file_copy(&**self.disk, self.path, topic) {
            self.report(Severity::Error, &topic_file_name(topic), MISSING_TOPIC_FILE_MESSAGE);
            self.check_partition_numbers(topic, &copy, &mut existing);
            return self.check_topic(topic, None, &existing);
        }
        // An internal topic creates its partitions on first use.
        let severity = if is_internal(topic) { Severity::Warning } else { Severity::Error };
        for number in (0..existing.last().copied().unwrap_or(0)).take(existing.len() + 100) {
            if existing.binary_search(&number).is_err() {
                let what = "the partition directory is missing, but higher-numbered partitions of the topic exist; \
                     this partition will be unavailable after the topic is imported";
                self.report(severity, &name(&number), what);
            }
        }
        for number in &existing {
            let what = "the partition's topic has no topic file; the next open imports the partition if it \
                 contains records";
            self.report(Severity::Note, &name(number), what);
        }
        self.check_topic(topic, None, &existing);
    }

    fn read_topic_file(&mut self, name: &str) -> Option<TopicFile> {
        let text = self.read_text(name)?;
        let what = match TopicFile::from_text(&text) {
            Ok(file) => return Some(file),
            Err(what) => what,
        };
        let topic = topic_name_from_file_name(name).filter(|_| TopicFile::unsupported_version(&text).is_none());
        let file = topic.and_then(|topic| read_topic_file_copy(&**self.disk, self.path, topic));
        match file {
            Some(_) => self.report(
                Severity::Warning,
                name,
                format!("{what}; the next open uses the redundant copy of the topic file"),
            ),
            None => self.report(Severity::Error, name, format!("{what}; the topic cannot be used")),
        }
        file
    }

    /// Checks that the topic's partition directories match the partitions in its topic file. `existing` holds the
    /// partition numbers of the directories. Those that an interrupted partition creation left behind are removed from
    /// `existing`.
    fn check_partition_numbers(&mut self, topic: &str, file: &TopicFile, existing: &mut Vec<i32>) {
        for number in (0..file.partitions).filter(|number| file.has_partition_directory(*number)) {
            if existing.binary_search(&number).is_err() {
                let name = TopicPartition::new(topic, number);
                let what = "the partition directory is missing: restore it, or its records are lost";
                let finding = Finding::new(Severity::Error, self.path.join(name.to_string()), what);
                self.verification.push(Finding { partition: Some(name), ..finding });
            }
        }
        existing.retain(|number| {
            let name = TopicPartition::new(topic, *number).to_string();
            if file.has_partition_directory(*number) {
                return true;
            }
            let is_in_range = *number < file.partitions;
            let dir = self.path.join(&name);
            let id = (!is_in_range).then_some(file.id);
            let is_leftover = is_partially_created_partition_dir(&**self.disk, &dir, id).unwrap_or(false);
            if is_leftover {
                let what = "this directory was left by an interrupted partition creation; the next open removes it";
                self.report(Severity::Note, &name, what);
            } else if !is_in_range {
                let what = format!("the topic has only {} partitions; this directory is ignored", file.partitions);
                self.report(Severity::Warning, &name, what);
            }
            !is_leftover
        });
    }

    fn check_topic(&mut self, topic: &str, file: Option<&TopicFile>, existing: &[i32]) {
        self.verification.topics += 1;
        self.verification.partitions += existing.len();
        for number in existing {
            let name = TopicPartition::new(topic, *number);
            let context = PartitionCheckContext {
                disk: Arc::clone(self.disk),
                dir: self.path.join(name.to_string()),
                name,
                topic_id: file.map(|file| file.id),
                is_listed_in_topic_file: file.is_some_and(|file| file.has_partition_directory(*number)),
                was_closed_cleanly: self.verification.clean,
                may_have_lost_unsynced_writes: self.may_have_lost_unsynced_writes,
                is_live: self.verification.live,
            };
            self.partitions.push(context);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::check::{RepairOptions, repair};
    use crate::clock::SystemClock;
    use crate::config::TopicConfig;
    use crate::search_size::search_size;
    use crate::sync::Ordering;
    use crate::sys::FaultyDisk;

    fn open(dir: &Path) -> (Broker, Arc<crate::sys::Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        faults.skips_syncs.store(true, Ordering::SeqCst);
        (Broker::open_with_disk_and_clock(dir, Arc::new(disk), Arc::new(SystemClock)).unwrap(), faults)
    }

    type TopicChange = fn(&Broker) -> Result<()>;

    #[test]
    fn interrupted_topic_changes_are_not_reported_as_corruption() {
        let create = |broker: &Broker| broker.create_topic("n", 2, TopicConfig::new()).map(drop);
        let alter = |broker: &Broker| broker.alter_topic("t", TopicConfig::new().max_message_bytes(54_321)).map(drop);
        let grow = |broker: &Broker| broker.create_partitions("t", 4).map(drop);
        let delete = |broker: &Broker| broker.delete_topic("t");
        let materialize = |broker: &Broker| {
            let topics = &broker.engine().topics;
            topics.create_partition(topics.get_or_create_on_demand("o", 9, None, TopicConfig::new())?.partition(3)?)
        };
        for (name, change) in [
            ("create", create as TopicChange),
            ("alter", alter),
            ("grow", grow),
            ("delete", delete),
            ("make", materialize),
        ] {
            for changes in (search_size(1, 0)..).step_by(search_size(5, 1)) {
                let dir = tempfile::tempdir().unwrap();
                let (broker, _) = open(dir.path());
                broker.create_topic("t", 2, TopicConfig::new()).unwrap();
                broker.close().unwrap();
                let (broker, faults) = open(dir.path());
                faults.keeps_failing.store(true, Ordering::SeqCst);
                *faults.mutations_until_failure.lock() = Some(changes);
                let _ = change(&broker);
                let ran_to_completion = faults.has_mutations_left_before_failure();
                drop(broker);
                let found = verify(dir.path()).unwrap();
                assert!(found.worst() < Some(Severity::Warning), "{name} {changes}: {found}");
                let report = repair(dir.path(), &RepairOptions::new().dry_run(true)).unwrap();
                assert!(report.steps.is_empty() && report.left.is_empty(), "{name} {changes}: {report}");
                if ran_to_completion {
                    assert!(changes > 1);
                    break;
                }
            }
        }
    }
}
