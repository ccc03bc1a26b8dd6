//! The `repair` entry point, with its options and its report.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::partition::PartitionRepair;
use super::topic_file::{give_up_missing_topic, rebuild_topic_file, report_missing_partitions};
use crate::check::locked_directory::LockedDirectory;
use crate::check::verify::directory::MISSING_TOPIC_FILE_MESSAGE;
use crate::clock::{Clock, SystemClock};
use crate::collections::{SharedSort, SortedSet};
use crate::entries::{
    CLEAN_SHUTDOWN, RESTORES_FILE, RUNNING_MARKER_FILE, parse_partition_dir, topic_file_name, topic_name_from_file_name,
};
use crate::error::{Error, Result};
use crate::jobs::record_dropped_jobs;
use crate::log::{JournalDirectory, OnMissingFiles};
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, RealDisk, SyncPoint};
use crate::topic::{CORRUPT_RESTORES_MESSAGE, ExpectedTopic, TopicFile, is_restores_file_valid, read_topic_file_copy};
use crate::types::{Offset, TopicPartition};

/// The changes that [`repair`] is allowed to make. The default allows only changes that lose no record: rewriting
/// corrupt checkpoints and removing invalid index files.
///
/// ```
/// let options = thalweg::RepairOptions::new().dry_run(true).drop_damaged(true);
/// ```
#[derive(Clone, Debug, Default)]
pub struct RepairOptions {
    pub(super) dry_run: bool,
    pub(super) drop_damaged: bool,
    pub(super) cut_damage: bool,
    pub(super) accept_loss: bool,
    pub(super) rebuild_topics: bool,
    pub(super) truncate_to: Vec<(TopicPartition, Offset)>,
}

impl RepairOptions {
    /// Creates the default options, which allow only repairs that lose no record.
    pub fn new() -> Self {
        RepairOptions::default()
    }

    /// Sets whether to only report the planned steps, without changing anything. A dry run needs no write access.
    pub fn dry_run(mut self, dry_run: bool) -> Self {
        self.dry_run = dry_run;
        self
    }

    /// Sets whether to drop unreadable batches and keep all others at their offsets. This is the recommended repair for
    /// corrupt batches.
    ///
    /// The dropped bytes move to `.corrupt` files next to the log, and [`RepairReport::lost`] lists their offsets. Readers skip
    /// these offsets as they skip compacted ones, and no later record gets them. A damaged segment is rewritten, which needs free
    /// space for one copy of it.
    ///
    /// A lost transaction marker is restored if its outcome can be established. Otherwise the transaction is aborted, and the
    /// report says so.
    ///
    /// Together with [`accept_loss`](RepairOptions::accept_loss), the offsets of missing segments are skipped in the same way.
    /// So are unwritten sectors in the unsynced end of a log, which a power cut leaves and at which the next open would end the log.
    /// [`cut_damage`](RepairOptions::cut_damage) then applies only to damage that cannot be dropped. The option has no effect on a
    /// partition that is named in [`truncate_to`](RepairOptions::truncate_to).
    pub fn drop_damaged(mut self, drop_damaged: bool) -> Self {
        self.drop_damaged = drop_damaged;
        self
    }

    /// Sets whether to truncate a log at its first corrupt batch, in cases where opening would not. All data from there
    /// on moves to `.corrupt` files next to the log. That includes later intact batches, which
    /// [`drop_damaged`](RepairOptions::drop_damaged) would keep. The leader epoch is incremented, so that clients can
    /// detect the truncation.
    pub fn cut_damage(mut self, cut_damage: bool) -> Self {
        self.cut_damage = cut_damage;
        self
    }

    /// Sets whether to accept the loss of missing files.
    ///
    /// - If the first segments are missing, the log starts at the first remaining segment.
    /// - If the log ends below its recovery point, that end is accepted and a new leader epoch starts.
    /// - If the log ends below its start offset, it becomes an empty log at its start offset.
    /// - If files of the journal or files that its replay needs are missing or unreadable, the rest is restored.
    /// - If no file of the log remains, it becomes an empty log at offset 0.
    pub fn accept_loss(mut self, accept_loss: bool) -> Self {
        self.accept_loss = accept_loss;
        self
    }

    /// Sets whether to rebuild corrupt topic files. The topic id and partition count are taken from the partition
    /// directories. All settings get their defaults, except that `retention.ms` is unlimited.
    pub fn rebuild_topics(mut self, rebuild_topics: bool) -> Self {
        self.rebuild_topics = rebuild_topics;
        self
    }

    /// Truncates the log of `partition` at the start of the batch that contains `offset`. The removed data, including
    /// any corrupt part, moves to `.corrupt` files. An offset past the end of the log has no effect.
    pub fn truncate_to(mut self, partition: TopicPartition, offset: Offset) -> Self {
        self.truncate_to.push((partition, offset));
        self
    }
}

/// A step that a repair performed or would perform, or a problem that it left unrepaired.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairStep {
    /// The affected partition, if any.
    pub partition: Option<TopicPartition>,
    /// The affected file.
    pub file: PathBuf,
    /// A description of the step, or of the problem and the option that would repair it.
    pub what: String,
}

/// A range of records that a repair removed from a log, or would remove.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRecords {
    /// The partition that held the records.
    pub partition: TopicPartition,
    /// The offsets of the lost records. The range is never empty.
    pub offsets: Range<Offset>,
    /// The number of records, including transaction markers that could not be restored.
    pub count: u64,
    /// Whether `count` is exact. It is an upper bound in a compacted log, and at the end of a log that was not closed cleanly.
    pub is_exact: bool,
}

impl fmt::Display for LostRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_exact { "" } else { "at most " };
        match self.offsets.end.saturating_sub(1) {
            last if last == self.offsets.start => write!(f, "{bound}1 record is lost, at offset {last}"),
            last => write!(f, "{bound}{} records are lost, at offsets {} to {last}", self.count, self.offsets.start),
        }
    }
}

/// The result of [`repair`]. `Display` prints a short summary and the steps.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RepairReport {
    /// Whether this was a dry run, which changed nothing.
    pub dry_run: bool,
    /// The steps that were performed, or would be in a dry run, in order.
    pub steps: Vec<RepairStep>,
    /// The problems that remain, because the options do not allow their repair or because they cannot be repaired.
    pub left: Vec<RepairStep>,
    /// The records that [`drop_damaged`](RepairOptions::drop_damaged) or a truncation removed, or would remove, sorted
    /// by partition and offset.
    pub lost: Vec<LostRecords>,
}

impl fmt::Display for RepairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = if self.dry_run { "would be done" } else { "done" };
        write!(f, "{} steps {done}, {} problems left", self.steps.len(), self.left.len())?;
        if !self.lost.is_empty() {
            let bound = if self.lost.iter().all(|lost| lost.is_exact) { "" } else { "at most " };
            let count = self.lost.iter().fold(0, |count: u64, lost| count.saturating_add(lost.count));
            write!(f, "; records {}: {bound}{count}", if self.dry_run { "that would be lost" } else { "lost" })?;
        }
        for (label, steps) in [("", &self.steps), ("left: ", &self.left)] {
            for step in steps {
                write!(f, "\n  {label}{}: {}", step.file.display(), step.what)?;
            }
        }
        Ok(())
    }
}

/// Repairs a closed data directory as far as `options` allow. No data is discarded: bytes that are removed from a log
/// are kept in `.corrupt` files next to it.
///
/// Each step is durable before the next one starts. If the process is interrupted, run the repair again. A `.log` file
/// is replaced instead of truncated in place, so backups that hard-link it stay intact. After the first step, the
/// directory counts as not cleanly closed: the next open checks the end of every log, and lowers committed offsets that
/// point past it.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// thalweg::Broker::open(dir)?.close()?;
/// let report = thalweg::repair(dir, &thalweg::RepairOptions::new())?;
/// assert!(report.steps.is_empty() && report.left.is_empty(), "{report}");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`DirectoryLocked`](crate::ErrorKind::DirectoryLocked) while a broker has the directory open.
/// - [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory) if the directory contains something else.
/// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if a partition to truncate does not exist.
/// - A disk error. Steps that were already completed are not undone.
pub fn repair(directory: impl AsRef<Path>, options: &RepairOptions) -> Result<RepairReport> {
    repair_with_disk(directory.as_ref(), Arc::new(RealDisk::default()), options)
}

pub(crate) fn repair_with_disk(path: &Path, disk: Arc<dyn Disk>, options: &RepairOptions) -> Result<RepairReport> {
    let directory = LockedDirectory::lock(path, disk, options.dry_run)?;
    let report = repair_directory(&directory, options);
    directory.check_still_closed().and(report)
}

fn repair_directory(directory: &LockedDirectory, options: &RepairOptions) -> Result<RepairReport> {
    let mut partitions: Vec<_> = directory
        .entries
        .iter()
        .filter(|entry| entry.is_dir)
        .filter_map(|entry| parse_partition_dir(&entry.name))
        .map(|(topic, number)| TopicPartition::new(topic, number))
        .collect();
    partitions.shared_sort();
    check_options(&partitions, options)?;
    let mut context = RepairContext::new(directory, options);
    let mut deferred = context.sync_interrupted_steps(&partitions)?;
    deferred.extend(context.replay_journals()?);
    let restores = directory.path.join(RESTORES_FILE);
    if directory.contains(RESTORES_FILE) && !is_restores_file_valid(&*directory.disk, &restores).unwrap_or(false) {
        context.record_unrepaired(None, &restores, CORRUPT_RESTORES_MESSAGE);
    }
    for entry in directory.entries.iter().filter(|entry| !entry.is_dir) {
        if let Some(topic) = topic_name_from_file_name(&entry.name) {
            rebuild_topic_file(&mut context, topic, &partitions)?;
            report_missing_partitions(&mut context, topic, &partitions, &deferred);
        }
    }
    let with_file: SortedSet<_> =
        directory.entries.iter().filter_map(|it| topic_name_from_file_name(&it.name)).collect();
    for topic in SortedSet::from_iter(partitions.iter().map(TopicPartition::topic)).difference(&with_file) {
        if read_topic_file_copy(&*directory.disk, &directory.path, topic).is_some() {
            // The copy can be outdated, and an old retention could delete records, so the operator decides.
            context.record_unrepaired(None, &directory.path.join(topic_file_name(topic)), MISSING_TOPIC_FILE_MESSAGE);
        }
        report_missing_partitions(&mut context, topic, &partitions, &deferred);
    }
    for missing in ExpectedTopic::missing_from(&directory.entries) {
        give_up_missing_topic(&mut context, missing)?;
    }
    for name in partitions.into_iter().filter(|name| !deferred.contains(name)) {
        PartitionRepair::new(&mut context, &name, &directory.path.join(name.to_string())).run()?;
    }
    Ok(context.report)
}

fn check_options(partitions: &[TopicPartition], options: &RepairOptions) -> Result<()> {
    for (name, offset) in &options.truncate_to {
        if *offset < 0 {
            return Err(Error::illegal_argument(format!("cannot truncate a log at the negative offset {offset}"))
                .in_partition(name));
        }
        if !partitions.contains(name) {
            return Err(Error::unknown_partition(name));
        }
    }
    Ok(())
}

/// The state of a running repair: its directory, its options and the report so far.
pub(super) struct RepairContext<'a> {
    pub(super) directory: &'a LockedDirectory,
    pub(super) options: &'a RepairOptions,
    report: RepairReport,
}

impl<'a> RepairContext<'a> {
    pub(super) fn new(directory: &'a LockedDirectory, options: &'a RepairOptions) -> Self {
        RepairContext {
            directory,
            options,
            report: RepairReport { dry_run: options.dry_run, ..RepairReport::default() },
        }
    }

    pub(super) fn into_report(self) -> RepairReport {
        self.report
    }

    /// Adds a step to the report, and returns whether the caller should perform it, which is false in a dry run.
    /// Removes the clean-shutdown marker before the first real step.
    pub(super) fn begin_step(
        &mut self,
        partition: Option<&TopicPartition>,
        file: &Path,
        what: impl Into<String>,
    ) -> Result<bool> {
        if !self.options.dry_run && self.report.steps.is_empty() {
            self.remove_clean_shutdown_marker()?;
        }
        let step = RepairStep { partition: partition.cloned(), file: file.to_owned(), what: what.into() };
        self.report.steps.push(step);
        Ok(!self.options.dry_run)
    }

    /// Adds `lost`, the records that the current repair step removes from the log, to the report.
    pub(super) fn record_loss(&mut self, lost: Option<LostRecords>) {
        self.report.lost.extend(lost);
    }

    /// Prepares a step that gives up records of `partition` below the offset `end`. They may be jobs or their outcomes, so it records
    /// that. The jobs would otherwise count as done.
    pub(super) fn before_dropping_records(&self, partition: &TopicPartition, end: Offset) -> Result<()> {
        record_dropped_jobs(&*self.directory.disk, &self.directory.path, partition, end, SystemClock.now())
    }

    pub(super) fn read_topic_file(&self, topic: &str) -> Option<TopicFile> {
        TopicFile::read(&*self.directory.disk, &self.directory.path.join(topic_file_name(topic)))
    }

    /// Adds a problem that stays unrepaired to the report.
    pub(super) fn record_unrepaired(
        &mut self,
        partition: Option<&TopicPartition>,
        file: &Path,
        what: impl Into<String>,
    ) {
        let step = RepairStep { partition: partition.cloned(), file: file.to_owned(), what: what.into() };
        self.report.left.push(step);
    }

    /// Syncs the directories in which an interrupted repair may have renamed a file. This repair would otherwise find nothing to do
    /// there, and a power cut could undo what it reports as repaired. Returns the partitions for which that has failed.
    fn sync_interrupted_steps(&mut self, partitions: &[TopicPartition]) -> Result<Vec<TopicPartition>> {
        let LockedDirectory { path, disk, .. } = self.directory;
        let mut failed = Vec::new();
        if self.options.dry_run || self.directory.contains(CLEAN_SHUTDOWN) && !self.directory.has_journal_guard() {
            return Ok(failed); // the first step of a repair removes the marker
        }
        disk.sync_dir(path, SyncPoint::RepairName).context("sync", path)?;
        let dirs = Vec::from_iter(partitions.iter().map(|name| path.join(name.to_string())));
        let dirs = Vec::from_iter(dirs.iter().map(PathBuf::as_path));
        let results = disk.sync_dirs_together(&dirs, SyncPoint::RepairName);
        for ((name, dir), result) in partitions.iter().zip(dirs).zip(results) {
            if let Err(error) = result {
                let what =
                    format!("the directory could not be synced: {error}; remove the cause, and repeat the repair");
                self.record_unrepaired(Some(name), dir, what);
                failed.push(name.clone());
            }
        }
        Ok(failed)
    }

    /// Replays the journals, and returns the partitions for which that has failed. This must be the first step, because
    /// a later replay could undo a truncation.
    fn replay_journals(&mut self) -> Result<Vec<TopicPartition>> {
        let LockedDirectory { path, entries, .. } = self.directory;
        let what = "restore the records in the journal to their segments, as the next open would; the journal is kept for as long as a \
             partition needs it";
        let journal = entries.iter().map(|entry| &*entry.name).find(|name| JournalDirectory::is_journal_name(name));
        let Some(name) = journal.or(self.directory.has_journal_guard().then_some(CLEAN_SHUTDOWN)) else {
            return Ok(Vec::new());
        };
        self.begin_step(None, &path.join(name), what)?;
        let on_missing_files = if self.options.accept_loss { OnMissingFiles::AcceptLoss } else { OnMissingFiles::Wait };
        let replay = self.directory.replay_journals(on_missing_files)?; // a dry run replays in memory
        for error in &replay.unavailable {
            self.record_unrepaired(None, error.file().unwrap_or(path), error.to_string());
        }
        for damaged in replay.damaged {
            self.record_unrepaired(None, &damaged.file, damaged.what);
        }
        let mut deferred: Vec<_> = replay.deferred.into_iter().collect();
        deferred.shared_sort_by(|(a, _), (b, _)| a.cmp(b));
        for (name, error) in &deferred {
            self.record_unrepaired(Some(name), &path.join(name.to_string()), error.to_string());
        }
        Ok(deferred.into_iter().map(|(name, _)| name).collect())
    }

    fn remove_clean_shutdown_marker(&self) -> Result<()> {
        let LockedDirectory { path, disk, .. } = self.directory;
        let clean_marker = (!self.directory.has_journal_guard()).then_some(CLEAN_SHUTDOWN);
        for mark in [RUNNING_MARKER_FILE].into_iter().chain(clean_marker).map(|name| path.join(name)) {
            match disk.remove_file(&mark) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => {
                    removed.and_then(|()| disk.sync_dir(path, SyncPoint::CleanMarkRemoved)).context("remove", &mark)?
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[cfg(feature = "simulation")]
#[path = "crash_tests.rs"]
mod crash_tests;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};
    use crate::log::Checkpoint;
    use crate::search_size::search_size;
    use crate::segment::SegmentFile;
    use crate::sys::FaultyDisk;
    use crate::types::Durability;

    /// Creates a directory whose log `t-0` has 30 records in several segments, with a corrupt batch in the third. Also
    /// returns the offset of that batch.
    fn create_corrupt_directory() -> (tempfile::TempDir, Offset) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(500);
        broker.create_topic("t", 1, config).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..30 {
            producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        }
        drop(producer);
        broker.close().unwrap();
        let names = RealDisk::default().list(&dir.path().join("t-0")).unwrap();
        let base = names.iter().filter_map(|entry| entry.name.strip_suffix(".log")).nth(2).unwrap();
        let log = dir.path().join("t-0").join(format!("{base}.log"));
        let mut content = fs::read(&log).unwrap();
        content[69 + 65] ^= 1; // in the second batch
        fs::write(&log, content).unwrap();
        (dir, base.parse::<Offset>().unwrap() + 1)
    }

    fn open_log_end(path: &Path) -> Result<Offset> {
        let broker = Broker::open(path).unwrap();
        let recovery = &broker.recovery().partitions;
        if let Some(damage) = recovery.iter().find_map(|partition| partition.damage.clone()) {
            return Err(damage);
        }
        broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end()
    }

    #[test]
    fn interrupted_repair_is_completed_by_the_next_run() {
        let options = RepairOptions::new().cut_damage(true);
        for with_checkpoint in [true, false] {
            for syncs in (0..).step_by(search_size(5, 1)) {
                let (dir, expected) = create_corrupt_directory();
                if !with_checkpoint {
                    fs::remove_file(dir.path().join("t-0/thalweg-checkpoint")).unwrap();
                }
                let disk = FaultyDisk::default();
                let faults = disk.faults();
                *faults.dir_syncs_until_failure.lock() = Some(syncs);
                let repaired = repair_with_disk(dir.path(), Arc::new(disk), &options);
                let failed = faults.dir_syncs_until_failure.lock().is_none();
                assert_eq!(repaired.is_err(), failed);
                if failed {
                    let opened = open_log_end(dir.path());
                    // The log fails to open, is already truncated, or still has all 30 records, because corruption in a
                    // sealed segment is only detected on read.
                    assert!(opened.is_err() || opened.is_ok_and(|end| [30, expected].contains(&end)), "{syncs}");
                    let report = repair(dir.path(), &options).unwrap();
                    assert!(report.left.is_empty(), "{syncs}: {report}");
                }
                assert_eq!(open_log_end(dir.path()).unwrap(), expected, "{syncs}");
                let found = crate::verify(dir.path()).unwrap();
                assert!(found.worst() < Some(crate::Severity::Error), "{syncs}: {found}");
                if !failed {
                    assert!(syncs > 5);
                    break;
                }
            }
        }
    }

    /// Undoes the corruption that [`create_corrupt_directory`] introduced.
    fn undo_corruption(dir: &Path, end: Offset) {
        let log = dir.join(format!("t-0/{:020}.log", end - 1));
        let mut content = fs::read(&log).unwrap();
        content[69 + 65] ^= 1;
        fs::write(log, content).unwrap();
    }

    /// Interrupts a repair after every possible number of disk changes, opens the directory, repairs it again, and
    /// checks that the log ends at an `expected` offset. `prepare` receives the directory from [`create_corrupt_directory`] and the
    /// corrupt offset.
    fn assert_repair_resumes(prepare: impl Fn(&Path, Offset), options: &RepairOptions, expected: &[Offset]) {
        for changes in (search_size(4, 0)..).step_by(search_size(11, 1)) {
            let (dir, damage) = create_corrupt_directory();
            prepare(dir.path(), damage);
            let disk = FaultyDisk::default();
            let faults = disk.faults();
            faults.keeps_failing.store(true, crate::sync::Ordering::SeqCst);
            faults.skips_syncs.store(true, crate::sync::Ordering::SeqCst);
            *faults.mutations_until_failure.lock() = Some(changes);
            let _ = repair_with_disk(dir.path(), Arc::new(disk), options);
            let ran_to_completion = faults.has_mutations_left_before_failure();
            if !ran_to_completion {
                drop(Broker::open(dir.path()).unwrap());
                let disk = FaultyDisk::default();
                disk.faults().skips_syncs.store(true, crate::sync::Ordering::SeqCst);
                let report = repair_with_disk(dir.path(), Arc::new(disk), options).unwrap();
                assert!(report.left.is_empty(), "{changes}: {report}");
            }
            let end = open_log_end(dir.path()).unwrap();
            assert!(expected.contains(&end), "{changes}: {end}");
            if ran_to_completion {
                assert!(changes > 5);
                break;
            }
        }
    }

    #[test]
    fn interrupted_truncation_is_completed_by_the_next_repair() {
        for offset in [3, 8, 0].into_iter().take(search_size(1, 3)) {
            let options = RepairOptions::new().truncate_to(TopicPartition::new("t", 0), offset);
            assert_repair_resumes(undo_corruption, &options, &[offset]);
            assert_repair_resumes(|_, _| {}, &options, &[offset]); // truncates before the corrupt batch
        }
    }

    #[test]
    fn interrupted_reset_to_empty_log_is_completed_by_next_repair() {
        let starts_at = |dir: &Path, log_start| {
            let dir = dir.join("t-0");
            let old = Checkpoint::load(&RealDisk::default(), &dir).unwrap().0.unwrap();
            Checkpoint { log_start, ..old }.store(&RealDisk::default(), &dir).unwrap();
        };
        let (options, new_start) = (RepairOptions::new().cut_damage(true), create_corrupt_directory().1 + 1);
        assert_repair_resumes(|dir, damage| starts_at(dir, damage + 1), &options, &[new_start]);
        let (dir, _) = create_corrupt_directory(); // the corrupt segment will be below the log start
        starts_at(dir.path(), 29);
        assert_eq!(repair(dir.path(), &options).unwrap().steps.len(), 0);
        assert_eq!(open_log_end(dir.path()).unwrap(), 30);
        let remove_first_segments = |dir: &Path, damage| {
            undo_corruption(dir, damage);
            for entry in RealDisk::default().list(&dir.join("t-0")).unwrap() {
                if SegmentFile::Log.parse_base_offset(&entry.name).is_some_and(|base| base < damage - 1) {
                    fs::remove_file(dir.join("t-0").join(entry.name)).unwrap();
                }
            }
        };
        let options = RepairOptions::new().truncate_to(TopicPartition::new("t", 0), 3);
        assert_repair_resumes(remove_first_segments, &options, &[3]);
    }

    #[test]
    fn missing_segments_are_not_mistaken_for_an_interrupted_truncation() {
        let (dir, damage) = create_corrupt_directory();
        undo_corruption(dir.path(), damage);
        for entry in RealDisk::default().list(&dir.path().join("t-0")).unwrap() {
            if SegmentFile::Log.parse_base_offset(&entry.name).is_some_and(|base| damage <= base) {
                fs::remove_file(dir.path().join("t-0").join(entry.name)).unwrap();
            }
        }
        let options = RepairOptions::new().truncate_to(TopicPartition::new("t", 0), 29);
        let report = repair(dir.path(), &options).unwrap();
        assert_eq!((report.steps.len(), report.left.len()), (0, 1), "{report}");
    }
}
