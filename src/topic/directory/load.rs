//! Loading of the topics in a data directory, which also completes or rolls back interrupted topic changes.

use uuid::Uuid;

use super::expected_topics::ExpectedTopic;
use super::import::partition_directories;
use super::journal_replay::JournalReplay;
use super::kafka_checkpoints::KafkaCheckpoints;
use super::layout::DirectoryLayout;
use super::report::RecoveryReport;
use super::topic_file::{
    TopicFile, TopicState, encode_topic_id, id_in_partition_metadata, partition_metadata, topic_id_in,
};
use super::topic_file_copy::{read_newer_topic_file_copy, read_topic_file_copy};
use crate::collections::HashMap;
use crate::config::TopicConfig;
use crate::entries::{
    DATA_DIRECTORY, DELETED_PARTITION, EntryKind, PARTITION_METADATA_FILE, Use, topic_name_from_file_name,
};
use crate::error::{Error, Result};
use crate::log::{
    Checkpoint, DamagedFile, DeviceCheck, JournalDirectory, LastShutdown, Log, LogContext, PartitionRecovery,
    PossibleLoss, SharedSyncs,
};
use crate::segment::{SegmentFile, segment_path};
use crate::sync::Arc;
use crate::sys::{DiskEntry, SyncPoint, write_redundant_copy};
use crate::topic::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_map::TopicMap;
use crate::topic::topic_name::parse_deleted_partition_dir;
use crate::topic::topics::{PendingDeletion, TopicAdminState};
use crate::types::{OnCorruption, TopicPartition};

pub(super) const MISSING_DIRECTORY_MESSAGE: &str =
    "the directory of the partition is missing: restore it, or its records are lost";

/// Drops the corrupt batches of a log that is not open, and records them as possible losses. Returns whether it has changed the log.
pub(crate) type RepairLog = fn(&DirectoryLayout, &TopicPartition, LastShutdown) -> Result<bool>;

/// The state and the results of loading a data directory's topics.
pub(in crate::topic) struct TopicLoader<'a> {
    layout: &'a DirectoryLayout,
    previous_exit: LastShutdown,
    pub(in crate::topic) topics: TopicMap,
    pub(in crate::topic) unreadable: HashMap<String, Error>,
    pub(in crate::topic) admin: TopicAdminState,
    pub(in crate::topic) report: RecoveryReport,
    /// The partitions that lack records which are in a journal, with the error that prevented the replay.
    deferred_replays: HashMap<TopicPartition, Error>,
    /// Kafka's offset checkpoints, loaded when the first log without a thalweg checkpoint is opened.
    kafka_checkpoints: Option<KafkaCheckpoints>,
    syncs: SharedSyncs,
    repair: RepairLog,
}

/// Whether a topic was created by thalweg or imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopicOrigin {
    /// The topic has a topic file, so each of its partitions must have a segment.
    Native,
    /// The topic's directories were added from outside, and some may be empty.
    Imported,
}

impl<'a> TopicLoader<'a> {
    /// Loads all topics of the data directory.
    pub(in crate::topic) fn run(
        layout: &'a DirectoryLayout,
        previous_exit: LastShutdown,
        replay: JournalReplay,
        repair: RepairLog,
    ) -> Result<Self> {
        let previous_exit =
            if replay.damaged.is_empty() { previous_exit } else { LastShutdown::CrashWithDamagedJournal };
        let mut loader = TopicLoader {
            layout,
            previous_exit,
            topics: TopicMap::default(),
            unreadable: HashMap::default(),
            admin: TopicAdminState::default(),
            report: RecoveryReport {
                replayed_bytes: replay.restored_bytes,
                is_journal_damaged: !replay.damaged.is_empty(),
                torn_journal_bytes: replay.torn_bytes,
                failed: replay.unavailable,
                damaged_files: replay.damaged,
                ..RecoveryReport::default()
            },
            deferred_replays: replay.deferred,
            kafka_checkpoints: None,
            syncs: replay.syncs,
            repair,
        };
        let entries = layout.list()?;
        loader.handle_deleted_and_stray_directories(&entries);
        let mut directories = partition_directories(&entries);
        let check = DeviceCheck {
            disk: &*layout.disk,
            files_per_sync: layout.open_files.max_files_per_sync(),
            is_cache_intact: previous_exit == LastShutdown::Kill,
        };
        if previous_exit != LastShutdown::Close {
            let partitions = directories
                .iter()
                .flat_map(|(topic, numbers)| numbers.iter().map(|number| TopicPartition::new(*topic, *number)))
                .filter(|partition| !loader.deferred_replays.contains_key(partition));
            let dirs = Vec::from_iter(partitions.map(|partition| layout.partition_dir(&partition)));
            loader.syncs.sync_before_recovery(check, &dirs);
        }
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            let Some(name) = topic_name_from_file_name(&entry.name) else { continue };
            let existing = directories.remove(name).unwrap_or_default();
            let opened = loader
                .read_and_repair_topic_file(name, &existing)
                .and_then(|file| loader.open_from_topic_file(name, file, &existing));
            loader.record_result(name, opened);
        }
        for (name, existing) in directories {
            let opened = loader.open_without_topic_file(name, &existing);
            loader.record_result(name, opened);
        }
        let topics = &loader.topics;
        let log_of = |name: &TopicPartition| topics.get(name.topic())?.partition(name.partition()).ok()?.log().ok();
        loader.report.failed.extend(std::mem::take(&mut loader.syncs).sync_after_recovery(check, &log_of));
        for missing in ExpectedTopic::missing_from(&entries) {
            loader.record_result(missing.name, Err(missing.absence_error(&layout.dir)));
        }
        // After a crash, the name of a new topic file may not be durable yet.
        for expected in ExpectedTopic::ALL {
            if loader.topics.get(expected.name).is_some()
                && !expected.is_marked_in(&entries)
                && layout.disk.sync_dir(&layout.dir, SyncPoint::TopicFileName).is_ok()
            {
                expected.mark(layout);
            }
        }
        loader.report_possible_losses();
        Ok(loader)
    }

    fn report_possible_losses(&mut self) {
        self.report.possible_losses = PossibleLoss::read_all(&*self.layout.disk, &self.layout.dir);
        for loss in &self.report.possible_losses {
            tracing::error!("a possible loss is on record in {}: {loss}", self.layout.dir.display());
            self.report.is_journal_damaged |= loss.file.to_str().is_some_and(JournalDirectory::is_journal_name);
        }
        self.report.is_journal_damaged |= matches!(&self.report.possible_losses[..], [only] if only.found_at.is_none());
    }

    fn record_result(&mut self, name: &str, opened: Result<Option<Topic>>) {
        match opened {
            Ok(Some(topic)) => {
                self.topics.insert(Arc::new(topic));
            }
            Ok(None) => {}
            Err(error) => {
                self.report.failed.push(error.clone());
                self.unreadable.insert(name.to_owned(), error);
            }
        }
    }

    /// Handles directories that are no longer partitions. Removes those of deleted topics, and ignores Kafka's
    /// `-future` and `-stray` directories.
    fn handle_deleted_and_stray_directories(&mut self, entries: &[DiskEntry]) {
        for DiskEntry { name, .. } in entries.iter().filter(|entry| entry.is_dir) {
            let Some(kind @ EntryKind { usage: Use::Retired, .. }) = EntryKind::find(DATA_DIRECTORY, name) else {
                continue;
            };
            if self.holds_only_copy_of_live_partition(name, entries) {
                let what = "this directory is marked as deleted, but it holds the only copy of a partition of an \
                 existing topic, so it was kept; to restore the records, rename it to <topic>-<partition>";
                self.report.damaged_files.push(DamagedFile::new(self.layout.dir.join(name), what));
                self.report.ignored.push(name.clone());
            } else if kind.name == DELETED_PARTITION && self.layout.disk.remove_dir(&self.layout.dir.join(name)).is_ok()
            {
                self.report.removed.push(name.clone());
            } else {
                self.report.ignored.push(name.clone());
            }
        }
    }

    /// Returns whether the directory `name`, which is named like a deleted partition, holds the only copy of a
    /// partition of an existing topic. Such a directory must not be removed.
    fn holds_only_copy_of_live_partition(&self, name: &str, entries: &[DiskEntry]) -> bool {
        let Some((prefix, number)) = parse_deleted_partition_dir(name) else { return false };
        let dir = self.layout.dir.join(name);
        if self.layout.is_creation_leftover(&dir, None) {
            return false;
        }
        let id = topic_id_in(&*self.layout.disk, &dir);
        // The directory name may contain only a prefix of a long topic name, so consider every topic that starts with
        // `prefix`.
        let topics = entries.iter().filter_map(|entry| topic_name_from_file_name(&entry.name));
        topics.filter(|topic| topic.starts_with(prefix)).any(|topic| {
            let is_live = match self.layout.read_topic_file(topic) {
                Ok((file, _)) => file.state == TopicState::Live && id.map_or(topic == prefix, |id| id == file.id),
                Err(_) => topic == prefix,
            };
            is_live && !self.has_segment(&TopicPartition::new(topic, number)).unwrap_or(false)
        })
    }

    /// Checks that it is safe to finish deleting the topic that `file` describes. Fails if one of its partition
    /// directories holds a log with a different topic id, because the deletion would destroy that log.
    fn check_deletion_affects_no_other_topic(&self, name: &str, file: &TopicFile, existing: &[i32]) -> Result<()> {
        for number in existing.iter().filter(|number| **number < file.partitions) {
            let dir = self.layout.partition_dir(&TopicPartition::new(name, *number));
            let is_foreign = topic_id_in(&*self.layout.disk, &dir).is_some_and(|id| id != file.id);
            if is_foreign && !self.layout.is_creation_leftover(&dir, None) {
                let reason = format!(
                    "topic {name} is marked as deleted, but {} holds a log with a different topic id: remove the topic file \
                     to keep that log, or remove the directory to finish the deletion",
                    dir.display()
                );
                return Err(Error::storage(reason).at_file(&self.layout.topic_file_path(name)));
            }
        }
        Ok(())
    }

    /// Reads a topic file. If the file is corrupt or outdated, it is restored from its redundant copy. Otherwise the copy is
    /// brought up to date, since a power cut can lose it and older releases do not update it.
    fn read_and_repair_topic_file(&mut self, name: &str, existing: &[i32]) -> Result<TopicFile> {
        let (mut file, mut damaged) = self.layout.read_topic_file(name)?;
        let path = self.layout.topic_file_path(name);
        let io_error = |error| Error::io("compare the topic file with its copy", &path, error);
        if damaged.is_none()
            && let Some(own) = self.layout.topic_file_copy_with_other_id(name, &file)?
        {
            let what = "the topic file belongs to a different topic, so it was restored from its redundant copy";
            damaged = Some(DamagedFile::new(path, what));
            file = own;
        } else if let Some(newer) =
            read_newer_topic_file_copy(&*self.layout.disk, &self.layout.dir, name, &file, existing).map_err(io_error)?
        {
            let what = "the topic file lacked partitions that have records, so it was restored from its redundant copy";
            damaged = Some(DamagedFile::new(path, what));
            file = newer;
        }
        if let Some(damaged) = damaged {
            self.report.damaged_files.push(damaged);
            let _ = self.layout.write_topic_file(name, &file); // on failure, the next open retries
        } else {
            let damaged_copy = self.layout.update_topic_file_copy(name, &file);
            self.report.damaged_files.extend(damaged_copy.filter(|_| self.previous_exit == LastShutdown::Close));
        }
        Ok(file)
    }

    fn open_from_topic_file(&mut self, name: &str, file: TopicFile, existing: &[i32]) -> Result<Option<Topic>> {
        if file.state != TopicState::Live {
            self.admin.stray_partition_dirs.insert(name.to_owned(), existing.iter().copied().collect());
        }
        match file.state {
            TopicState::Live => {
                let topic = self.open_topic(name, &file, existing, TopicOrigin::Native);
                let found = topic.to_topic_file();
                if found.partitions_with_directory != file.partitions_with_directory {
                    self.layout.write_topic_file(name, &found)?; // list newly found partitions before anything is appended to them
                }
                return Ok(Some(topic));
            }
            TopicState::Deleting => {
                self.check_deletion_affects_no_other_topic(name, &file, existing)?;
                self.admin.deletions.insert(name.to_owned(), PendingDeletion { file, error: None });
            }
            TopicState::Creating => {
                let numbers = existing.iter().filter(|number| **number < file.partitions);
                let names = numbers.map(|number| TopicPartition::new(name, *number).to_string());
                // Roll back the interrupted topic creation. Even if the rollback fails, the topic name stays available,
                // because creating the topic again replaces the leftover files.
                match self.layout.roll_back_creation(name, &file) {
                    Ok(()) => self.report.removed.extend(names),
                    Err(error) => self.report.failed.push(error),
                }
            }
        }
        Ok(None)
    }

    fn open_topic(&mut self, name: &str, file: &TopicFile, existing: &[i32], origin: TopicOrigin) -> Topic {
        let name: Arc<str> = name.into();
        let partitions = (0..file.partitions)
            .map(|number| {
                let partition = TopicPartition::new(Arc::clone(&name), number);
                let exists = existing.contains(&number);
                let is_materialized =
                    file.has_partition_directory(number) || exists && self.has_externally_added_log(&partition);
                if !is_materialized {
                    return self.layout.partition_without_directory(&partition, file);
                }
                let log = self.open_log(&partition, &file.config, exists, origin);
                if log.is_err() && !file.has_partition_directory(number) {
                    return Arc::new(
                        Partition::new(self.layout, &partition, file.id, log).with_unconfirmed_directory(),
                    );
                }
                if origin == TopicOrigin::Native && log.is_ok() {
                    self.repair_partition_metadata(&partition, file.id);
                }
                self.layout.partition(&partition, file.id, log)
            })
            .collect();
        for number in existing.iter().filter(|number| file.partitions <= **number) {
            self.handle_stray_directory(&TopicPartition::new(Arc::clone(&name), *number), file.id);
        }
        Topic::new(name, file.id, file.config.clone(), partitions)
    }

    /// Handles a directory that exists for a partition which, according to the topic file, has no directory yet.
    /// Returns `true` if it contains a log that was copied in from outside, which the partition then uses. A directory
    /// left by an interrupted creation is removed. Any other directory is left in place, and makes creating the
    /// partition fail later.
    fn has_externally_added_log(&mut self, partition: &TopicPartition) -> bool {
        let dir = self.layout.partition_dir(partition);
        if self.layout.is_creation_leftover(&dir, None) {
            if self.layout.disk.remove_dir(&dir).is_ok() {
                self.report.removed.push(partition.to_string());
            }
            return false;
        }
        let is_log = self.has_segment(partition).unwrap_or(true); // on a listing error, opening the log reports it
        if !is_log {
            self.report.ignored.push(partition.to_string());
        }
        is_log
    }

    /// Rewrites `partition.metadata` if it has the wrong topic id. A missing file is accepted, because only Kafka needs
    /// it and an imported log may lack it.
    fn repair_partition_metadata(&mut self, partition: &TopicPartition, id: Uuid) {
        let path = self.layout.partition_dir(partition).join(PARTITION_METADATA_FILE);
        let Ok(text) = self.layout.read_text(&path) else { return };
        if id_in_partition_metadata(&text) != Some(id) {
            // The log's checkpoint also stores the topic id, so update the checkpoint first. If `partition.metadata`
            // had the new id while the checkpoint had the old one, the checkpoint would appear to belong to another
            // partition.
            let (disk, dir) = (&*self.layout.disk, self.layout.partition_dir(partition));
            if Checkpoint::rewrite_with_topic_id(disk, &dir, &encode_topic_id(id)).is_ok() {
                let _ = write_redundant_copy(disk, &path, partition_metadata(id).as_bytes()); // on failure, the next open retries
            }
            self.report
                .damaged_files
                .push(DamagedFile::new(path, "partition.metadata did not contain the topic's id, so it was rewritten"));
        }
    }

    /// Handles a directory beyond the topic's partition count. It is removed if an interrupted attempt to add
    /// partitions left it, and ignored otherwise.
    fn handle_stray_directory(&mut self, partition: &TopicPartition, id: Uuid) {
        let dir = self.layout.partition_dir(partition);
        let is_leftover = self.layout.is_creation_leftover(&dir, Some(id));
        if is_leftover && self.layout.disk.remove_dir(&dir).is_ok() {
            self.report.removed.push(partition.to_string());
        } else {
            self.report.ignored.push(partition.to_string());
            self.admin
                .stray_partition_dirs
                .entry(partition.topic().to_owned())
                .or_default()
                .insert(partition.partition());
        }
    }

    fn open_log(
        &mut self,
        partition: &TopicPartition,
        config: &TopicConfig,
        exists: bool,
        origin: TopicOrigin,
    ) -> Result<Log> {
        let log_context = self.layout.log_context(partition, config);
        let missing =
            |reason: &str| Err(Error::storage(reason.to_owned()).at_file(&log_context.dir).in_partition(partition));
        let opened = if !exists {
            missing(MISSING_DIRECTORY_MESSAGE)
        } else if let Some(error) = self.deferred_replays.remove(partition) {
            Err(error)
        } else if origin == TopicOrigin::Native && self.has_lost_segments_and_checkpoint(partition) {
            missing("all segments of the partition are missing: restore them, or their records are lost")
        } else {
            let losses = self.layout.loss_recorder();
            let opened = Log::open_with_fallback_checkpoint(
                log_context.clone(),
                self.previous_exit,
                Some(losses),
                &mut self.syncs,
                &mut || {
                    let load =
                        || KafkaCheckpoints::load(&*self.layout.disk, &self.layout.dir, &mut self.report.damaged_files);
                    self.kafka_checkpoints.get_or_insert_with(load).for_partition(partition)
                },
            );
            if config.get_on_corruption() == OnCorruption::Skip {
                self.skip_corruption(log_context, opened)
            } else {
                opened
            }
        };
        match opened {
            Ok((log, recovery)) => {
                if let Some(cut) = recovery.cut.as_ref().filter(|cut| cut.has_intact_batches) {
                    tracing::warn!("recovery has truncated {partition}: {cut}");
                }
                self.report.partitions.push(recovery);
                Ok(log)
            }
            Err(error) => {
                self.report.failed.push(error.clone());
                Err(error)
            }
        }
    }

    /// Repairs a log in which recovery has found corruption, and opens it again. It stays damaged if the repair fails.
    fn skip_corruption(
        &self,
        context: LogContext,
        opened: Result<(Log, PartitionRecovery)>,
    ) -> Result<(Log, PartitionRecovery)> {
        let first = match opened {
            Ok((log, recovery)) if recovery.damage.is_some() => {
                log.abandon_before_deletion(Error::closed(), self.layout.clock.now());
                Some(recovery)
            }
            Err(error) if error.is_corrupt_record() => None,
            opened => return opened,
        };
        let is_repaired = (self.repair)(self.layout, &context.partition, self.previous_exit).unwrap_or_else(|error| {
            tracing::error!(
                "on.corruption=skip cannot repair {}; the next open tries again: {error}",
                context.partition
            );
            true // it may have done some of its steps
        });
        let exit = if self.previous_exit == LastShutdown::Close { LastShutdown::Crash } else { self.previous_exit };
        let (losses, mut syncs) = (Some(self.layout.loss_recorder()), SharedSyncs::default());
        let (log, mut recovery) = Log::open_with_fallback_checkpoint(context, exit, losses, &mut syncs, &mut || None)?;
        if let Some(first) = first {
            recovery.cut = recovery.cut.or(first.cut);
            recovery.moved_start = recovery.moved_start.or(first.moved_start);
            recovery.damaged_files.extend(first.damaged_files);
        }
        Ok((log, PartitionRecovery { is_repaired, ..recovery }))
    }

    /// Returns whether a partition directory has neither segments nor a checkpoint. Opening such a log would not notice
    /// that its records are lost. Returns false after an I/O error, because opening the log reports that error.
    fn has_lost_segments_and_checkpoint(&self, partition: &TopicPartition) -> bool {
        let has_checkpoint = || {
            let loaded = Checkpoint::load(&*self.layout.disk, &self.layout.partition_dir(partition));
            !matches!(loaded, Ok((None, _)))
        };
        !self.has_segment(partition).unwrap_or(true) && !has_checkpoint()
    }

    /// Returns whether a partition directory contains a segment or a `.swap` file that will become one. Checks for
    /// segment 0 first, which usually avoids a listing.
    fn has_segment(&self, partition: &TopicPartition) -> Result<bool> {
        let (dir, disk) = (self.layout.partition_dir(partition), &*self.layout.disk);
        if disk.entry(&segment_path(&dir, 0, SegmentFile::Log)).is_ok() {
            return Ok(true);
        }
        let names = disk.names(&dir).map_err(|error| Error::io("list", &dir, error).in_partition(partition))?;
        let is_segment = |name: &String| {
            let name = name.strip_suffix(".swap").unwrap_or(name);
            SegmentFile::Log.parse_base_offset(name).is_some()
        };
        Ok(names.iter().any(is_segment))
    }

    /// Handles the partition directories of a topic that has no topic file. Empty directories left by an interrupted
    /// creation on first use are removed. Directories that contain logs are imported as a topic, and the rest are
    /// ignored.
    ///
    /// `Topics::create` never leaves directories without a topic file: it writes that file first, and its rollback
    /// removes the file last.
    fn open_without_topic_file(&mut self, name: &str, existing: &[i32]) -> Result<Option<Topic>> {
        if self.layout.is_interrupted_topic_creation(name, existing) {
            for partition in existing.iter().map(|number| TopicPartition::new(name, *number)) {
                // If this empty leftover directory cannot be removed, report it as ignored. Creating the topic later
                // replaces it.
                let is_removed = self.layout.disk.remove_dir(&self.layout.partition_dir(&partition)).is_ok();
                let names = if is_removed { &mut self.report.removed } else { &mut self.report.ignored };
                names.push(partition.to_string());
            }
            return Ok(None);
        }
        if let Some(file) = self.layout.infer_topic_file(name, existing)? {
            return self.import_topic(name, &file, existing).map(Some);
        }
        let ignored = existing.iter().map(|number| TopicPartition::new(name, *number).to_string());
        self.report.ignored.extend(ignored);
        Ok(None)
    }

    /// Records a loss for each former partition that the inferred `file` lacks. The import overwrites the only evidence of them.
    fn record_missing_partitions(&self, name: &str, file: &TopicFile) -> Result<()> {
        let copy = read_topic_file_copy(&*self.layout.disk, &self.layout.dir, name).filter(|copy| copy.id == file.id);
        let Some(copy) = copy.filter(|copy| copy.state == TopicState::Live) else { return Ok(()) };
        let is_missing = |number: &i32| copy.has_partition_directory(*number) && !file.has_partition_directory(*number);
        (0..copy.partitions).filter(is_missing).try_for_each(|number| {
            let what =
                "the topic was adopted without this partition, because its directory and the topic file were missing";
            let missing = self.layout.partition_dir(&TopicPartition::new(name, number));
            self.layout.loss_recorder().record(&missing, what)
        })
    }

    fn import_topic(&mut self, name: &str, file: &TopicFile, existing: &[i32]) -> Result<Topic> {
        let topic = self.open_topic(name, file, existing, TopicOrigin::Imported);
        for number in existing {
            // Fail the import if a partition directory has no segment and its log failed to open. If the topic file
            // were written anyway, the next open would report that partition's records as lost.
            let partition = TopicPartition::new(name, *number);
            if !self.has_segment(&partition)? {
                topic.partition(*number)?.log()?;
            }
        }
        self.record_missing_partitions(name, file)?;
        self.layout.write_topic_file(name, file)?;
        self.report.adopted.push(name.to_owned());
        Ok(topic)
    }
}
