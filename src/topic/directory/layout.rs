//! File operations on the topics and partitions of a data directory.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::journaled_ends::JournaledEnds;
use super::small_file::read_text;
use super::topic_file::{TopicFile, TopicState, read_topic_id, topic_id_in};
use super::topic_file_copy::{read_topic_file_copy, topic_file_copy_path};
use crate::clock::Clock;
use crate::collections::SortedSet;
use crate::config::TopicConfig;
use crate::entries::{
    CHECKPOINT_COPY_FILE, CHECKPOINT_FILE, LEADER_EPOCH_FILE, ON_DEMAND_TOPIC_TEMP, PARTITION_METADATA_FILE,
    SEGMENT_COPY_TEMP_FILE_NAME, TEMP_FILE_NAME, TOPIC_FILE_REDUNDANT_COPY, topic_file_name,
};
use crate::error::{Error, Result};
use crate::log::{DamagedFile, DiskUsage, JournalContext, Log, LogContext, LossRecorder};
use crate::random::random_uuid;
use crate::segment::{SegmentFile, segment_bases};
use crate::sync::Arc;
use crate::sys::{
    Disk, DiskEntry, DiskSpaceReserve, IoContext, OpenFiles, SyncPoint, describe_unparsable_file, if_exists,
    remove_file_paced, write_redundant_copy, write_via_temporary,
};
use crate::topic::background::flusher::Flusher;
use crate::topic::fetch::delayed_fetch::FetchLimits;
use crate::topic::missed_records::MissReporter;
use crate::topic::partition::{Partition, SharedDeletionObserver};
use crate::topic::topic_name::{deleted_dir_name, stores_broker_state};
use crate::types::{Offset, TopicPartition};

/// The location of a data directory, and the services that all its partitions share.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryLayout {
    pub(crate) dir: Arc<Path>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) usage: Arc<DiskUsage>,
    pub(crate) disk_space_reserve: Arc<DiskSpaceReserve>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) fetch_limits: Arc<FetchLimits>,
    pub(crate) deletion_observer: SharedDeletionObserver,
    pub(crate) miss_reporter: Arc<MissReporter>,
    /// The end offsets of the journaled logs, for a read-only broker. It is empty after a replay of the journal.
    pub(crate) journaled_ends: Arc<JournaledEnds>,
    /// Whether new topic names must be valid on every supported operating system.
    pub(crate) require_portable_topic_names: bool,
}

impl DirectoryLayout {
    /// Creates the layout of the directory that `journal` belongs to, and shares its open files and its accounts of disk space.
    pub(crate) fn new(journal: JournalContext, handles_max: usize, clock: Arc<dyn Clock>, limits: FetchLimits) -> Self {
        DirectoryLayout {
            dir: journal.directory.data_dir.as_path().into(),
            disk: Arc::clone(&journal.directory.disk),
            open_files: Arc::clone(&journal.open_files),
            usage: Arc::clone(&journal.disk_usage),
            disk_space_reserve: Arc::clone(&journal.disk_space_reserve),
            miss_reporter: Arc::new(MissReporter::new(&clock)),
            clock,
            flusher: Arc::new(Flusher::new(handles_max, journal)),
            fetch_limits: Arc::new(limits),
            deletion_observer: Arc::default(),
            journaled_ends: Arc::default(),
            require_portable_topic_names: false,
        }
    }

    pub(in crate::topic) fn partition_dir(&self, name: &TopicPartition) -> PathBuf {
        self.dir.join(name.to_string())
    }

    pub(super) fn topic_file_path(&self, name: &str) -> PathBuf {
        self.dir.join(topic_file_name(name))
    }

    /// Lists the data directory.
    pub(super) fn list(&self) -> Result<Vec<DiskEntry>> {
        self.disk.list(&self.dir).context("list", &self.dir)
    }

    /// Like [`is_partially_created_partition_dir`], but a directory that cannot be listed is no leftover.
    pub(super) fn is_creation_leftover(&self, dir: &Path, id: Option<Uuid>) -> bool {
        is_partially_created_partition_dir(&*self.disk, dir, id).unwrap_or(false)
    }

    /// Returns the recorder for possible losses that are found now.
    pub(crate) fn loss_recorder(&self) -> LossRecorder<'_> {
        LossRecorder { disk: &*self.disk, dir: &self.dir, reserve: &self.disk_space_reserve, now: self.clock.now() }
    }

    /// Reads a topic file. If it is corrupt, reads its redundant copy instead, and also returns a report of the
    /// corruption.
    pub(in crate::topic) fn read_topic_file(&self, name: &str) -> Result<(TopicFile, Option<DamagedFile>)> {
        let path = self.topic_file_path(name);
        let text = self.read_text(&path).context("read the topic file", &path)?;
        let reason = match TopicFile::from_text(&text) {
            Ok(file) => return Ok((file, None)),
            Err(reason) => reason,
        };
        if TopicFile::unsupported_version(&text).is_none()
            && let Some(file) = read_topic_file_copy(&*self.disk, &self.dir, name)
        {
            return Ok((
                file,
                Some(DamagedFile::new(path, format!("{reason}: the redundant copy of the topic file is used instead"))),
            ));
        }
        Err(Error::storage(format!("the settings of topic {name} cannot be read: {reason}")).at_file(&path))
    }

    /// Detects a topic file that was overwritten with the file of another topic. In that case, the redundant copy of
    /// the topic file and `partition.metadata` agree on a topic id that differs from the id in `file`. Returns the
    /// redundant copy if so. Fails if one of the two contradicts `file`, and the other cannot be read, or if a transient
    /// error hides both. A partition that stays unreadable must not make its whole topic unavailable.
    pub(super) fn topic_file_copy_with_other_id(&self, name: &str, file: &TopicFile) -> Result<Option<TopicFile>> {
        let Some(path) = topic_file_copy_path(&self.dir, name, file) else { return Ok(None) };
        let io_error = |error| Error::io("compare the topic file with its copy", &path, error);
        let id = || read_topic_id(&*self.disk, path.parent().unwrap_or(&self.dir)).map_err(io_error);
        match if_exists(self.read_text(&path)).map_err(io_error).map(|text| TopicFile::from_text(&text?).ok()) {
            Ok(Some(copy)) if copy.id != file.id => Ok((id()? == Some(copy.id)).then_some(copy)),
            Err(error) if id().map_or(error.is_transient_io(), |id| id.is_some_and(|id| id != file.id)) => Err(error),
            _ => Ok(None),
        }
    }

    /// Writes `file` to the redundant copy of the topic file. The copy is not synced, because the original is already
    /// durable. A topic that is still being created gets no copy, since it has no data to lose. Returns a report if the
    /// previous copy was corrupt.
    pub(super) fn update_topic_file_copy(&self, name: &str, file: &TopicFile) -> Option<DamagedFile> {
        let (path, text) = (topic_file_copy_path(&self.dir, name, file)?, file.to_text());
        let found = self.read_text(&path).ok();
        if file.state == TopicState::Creating || found.as_ref() == Some(&text) {
            return None;
        }
        if found.is_none() && self.disk.entry(&path.with_file_name(CHECKPOINT_FILE)).is_err() {
            return None; // do not add files to a partition directory that was emptied from outside
        }
        let is_damaged = found.is_some_and(|found| TopicFile::from_text(&found).is_err());
        let damage = is_damaged.then(|| describe_unparsable_file(&*self.disk, &path));
        let _ = write_redundant_copy(&*self.disk, &path, text.as_bytes());
        damage.map(|damage| DamagedFile::new(path, format!("{damage}: rewritten")))
    }

    pub(in crate::topic) fn read_text(&self, path: &Path) -> io::Result<String> {
        read_text(&*self.disk, path)
    }

    /// Atomically and durably creates or replaces a topic file. After an error, either the old or the new version may
    /// be on disk.
    pub(in crate::topic) fn write_topic_file(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_topic_file_via_temp(TEMP_FILE_NAME, name, file)
    }

    /// Like [`write_topic_file`](DirectoryLayout::write_topic_file), but uses a different temporary file. This lets a
    /// partition be created on first use while another thread changes other topics.
    pub(in crate::topic) fn write_on_demand_topic_file(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_topic_file_via_temp(ON_DEMAND_TOPIC_TEMP, name, file)
    }

    fn write_topic_file_via_temp(&self, temp_name: &str, name: &str, file: &TopicFile) -> Result<()> {
        let path = self.topic_file_path(name);
        let points = [SyncPoint::TopicFile, SyncPoint::TopicFileName];
        let text = file.to_text();
        self.disk_space_reserve
            .retry_io_releasing_space(|| write_via_temporary(&*self.disk, temp_name, &path, text.as_bytes(), points))
            .context("write the topic file", &path)?;
        self.update_topic_file_copy(name, file);
        Ok(())
    }

    /// Durably removes a topic file, if it exists.
    pub(in crate::topic) fn remove_topic_file(&self, name: &str) -> Result<()> {
        let path = self.topic_file_path(name);
        if_exists(self.disk.remove_file(&path)).context("remove the topic file", &path)?;
        self.sync(SyncPoint::TopicFileRemoved)
    }

    /// Syncs the data directory, which makes the creations, renames and removals in it durable.
    pub(super) fn sync(&self, point: SyncPoint) -> Result<()> {
        self.disk.sync_dir(&self.dir, point).context("sync", &self.dir)
    }

    /// Returns the directories that an interrupted creation has left for the partitions `numbers` of topic `name`.
    /// Fails if anything else exists at one of those paths, or if `id` is given and a directory has a different topic
    /// id. Changes nothing on disk.
    pub(in crate::topic) fn find_partially_created_partition_dirs(
        &self,
        name: &str,
        numbers: Range<i32>,
        id: Option<Uuid>,
    ) -> Result<Vec<PathBuf>> {
        let io_error = |dir: &Path, error| Error::io("create the partition", dir, error);
        let mut leftovers = Vec::new();
        for number in numbers {
            let dir = self.partition_dir(&TopicPartition::new(name, number));
            let Some(entry) = if_exists(self.disk.entry(&dir)).map_err(|error| io_error(&dir, error))? else {
                continue;
            };
            if !entry.is_dir
                || !is_partially_created_partition_dir(&*self.disk, &dir, id).map_err(|error| io_error(&dir, error))?
            {
                return Err(io_error(&dir, io::ErrorKind::AlreadyExists.into()));
            }
            leftovers.push(dir);
        }
        Ok(leftovers)
    }

    /// Returns the path of a partition's directory, or `None` if it does not exist.
    fn find_partition_dir(&self, name: &str, number: i32) -> Result<Option<PathBuf>> {
        let dir = self.partition_dir(&TopicPartition::new(name, number));
        let found = if_exists(self.disk.entry(&dir)).context("look up the path", &dir)?;
        Ok(found.filter(|entry| entry.is_dir).map(|_| dir))
    }

    /// Removes directories recursively.
    pub(in crate::topic) fn remove_dirs(&self, dirs: &[PathBuf]) -> Result<()> {
        dirs.iter().try_for_each(|dir| self.disk.remove_dir(dir).context("remove", dir))
    }

    /// Removes the directory of a deleted partition without stalling commits.
    pub(in crate::topic) fn remove_dir_paced(&self, dir: &Path) -> io::Result<()> {
        // A symbolic link is unlinked, not followed.
        if self.open_files.pacer.is_pacing() && dir.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            // Whatever this loop fails to remove, `remove_dir` tries again and reports.
            for name in self.disk.names(dir).iter().flatten() {
                if SegmentFile::Log.parse_base_offset(name).is_some() {
                    let _ = remove_file_paced(&*self.disk, &self.open_files, &dir.join(name));
                }
            }
            self.open_files.pacer.wait_for_turn(); // each small file costs a discard too
        }
        self.disk.remove_dir(dir)
    }

    /// Rolls back a failed topic creation. `file` is the topic file with state `creating`.
    ///
    /// The steps are: rewrite the topic file with state `creating`, remove the partition directories, and remove the
    /// topic file. The topic file goes last, because directories without one would be imported as a topic.
    ///
    /// If a step fails, the next creation attempt or the next open completes the rollback. There is one exception. If
    /// the failed creation had already stored a live topic file and the first step fails, the next open finds the
    /// complete topic.
    pub(in crate::topic) fn roll_back_creation(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_topic_file(name, file)?;
        self.remove_dirs(&self.find_partially_created_partition_dirs(name, 0..file.partitions, None)?)?;
        self.sync(SyncPoint::CreationTakenBack)?;
        self.remove_topic_file(name)
    }

    /// Rolls back a failed attempt to grow a topic to `count` partitions. `file` is the topic file from before the
    /// attempt.
    pub(in crate::topic) fn roll_back_added_partitions(&self, name: &str, file: &TopicFile, count: i32) -> Result<()> {
        self.write_topic_file(name, file)?; // first, because the file must never list missing partitions
        self.remove_dirs(&self.find_partially_created_partition_dirs(name, file.partitions..count, Some(file.id))?)
    }

    /// Durably renames the partition directories of a deleted topic, so that the topic name can be reused. `strays`
    /// holds partition numbers beyond the topic's partition count that may also have a directory. Such a directory is
    /// renamed only if an interrupted attempt to add partitions left it.
    ///
    /// Returns the old name and the new path of each directory. The path is `None` if the directory could not be
    /// renamed and was removed instead. Directories that an earlier call renamed are omitted.
    pub(in crate::topic) fn rename_deleted_partitions(
        &self,
        name: &str,
        file: &TopicFile,
        strays: &SortedSet<i32>,
    ) -> Result<Vec<(String, Option<PathBuf>)>> {
        let mut cleared = Vec::new();
        for number in (0..file.partitions).chain(strays.range(file.partitions..).copied()) {
            let Some(from) = self.find_partition_dir(name, number)? else { continue };
            if number < file.partitions || self.is_creation_leftover(&from, Some(file.id)) {
                let partition = TopicPartition::new(name, number);
                let to = self.dir.join(deleted_dir_name(&partition, random_uuid()));
                let to = match self.disk_space_reserve.retry_io_releasing_space(|| self.disk.rename(&from, &to)) {
                    // The directory cannot be renamed, so remove it instead. This happens on overlayfs for a directory
                    // from a container image, and on Windows for a directory with an open file. If the removal is
                    // interrupted by a crash, the topic file still exists, so the next open resumes the deletion.
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                        self.remove_dirs(&[from])?;
                        None
                    }
                    renamed => {
                        renamed.context("rename the partition", &from)?;
                        Some(to)
                    }
                };
                cleared.push((partition.to_string(), to));
            }
        }
        self.sync(SyncPoint::PartitionRenamed)?;
        Ok(cleared)
    }

    /// Looks for directories numbered consecutively after the topic's last partition, and adds their numbers to
    /// `strays`. Such directories may have been copied in since the broker was opened.
    pub(in crate::topic) fn find_stray_partition_dirs(
        &self,
        name: &str,
        file: &TopicFile,
        strays: &mut SortedSet<i32>,
    ) -> Result<()> {
        for number in file.partitions.. {
            if self.find_partition_dir(name, number)?.is_none() {
                break;
            }
            strays.insert(number);
        }
        Ok(())
    }

    /// Returns the names of the directories in `strays` that lie beyond the topic's partition count and contain a log.
    /// Directories left by an interrupted attempt to add partitions are excluded.
    pub(in crate::topic) fn logs_beyond_partition_count(
        &self,
        name: &str,
        file: &TopicFile,
        strays: &SortedSet<i32>,
    ) -> Result<Vec<String>> {
        let mut logs = Vec::new();
        for number in strays.range(file.partitions..) {
            let Some(dir) = self.find_partition_dir(name, *number)? else { continue };
            let io_error = |error| Error::io("check for other logs", &dir, error);
            let names = self.disk.names(&dir).map_err(io_error)?;
            let is_log = !segment_bases(&names).is_empty();
            if is_log && !is_partially_created_partition_dir(&*self.disk, &dir, Some(file.id)).map_err(io_error)? {
                logs.push(TopicPartition::new(name, *number).to_string());
            }
        }
        Ok(logs)
    }

    pub(super) fn log_context(&self, name: &TopicPartition, config: &TopicConfig) -> LogContext {
        LogContext {
            partition: name.clone(),
            dir: self.partition_dir(name).into(),
            disk: Arc::clone(&self.disk),
            open_files: Arc::clone(&self.open_files),
            disk_usage: Arc::clone(&self.usage),
            disk_space_reserve: Arc::clone(&self.disk_space_reserve),
            may_use_disk_space_reserve: stores_broker_state(name.topic()),
            config: config.clone(),
            offset_gaps_allowed_below: Offset::MAX,
        }
    }

    /// Creates the in-memory partition for a log of the topic with this id.
    pub(in crate::topic) fn partition(&self, name: &TopicPartition, id: Uuid, log: Result<Log>) -> Arc<Partition> {
        Arc::new(Partition::new(self, name, id, log))
    }

    /// Creates an empty in-memory partition that has no directory yet. The directory is created on first use.
    pub(in crate::topic) fn partition_without_directory(
        &self,
        name: &TopicPartition,
        file: &TopicFile,
    ) -> Arc<Partition> {
        let log = Log::empty(self.log_context(name, &file.config));
        Arc::new(Partition::new(self, name, file.id, Ok(log)).without_directory())
    }
}

/// Returns whether `dir` contains only files that an interrupted partition creation can leave. If `id` is given, the
/// result is false for a directory whose `partition.metadata` has a different topic id.
pub(crate) fn is_partially_created_partition_dir(disk: &dyn Disk, dir: &Path, id: Option<Uuid>) -> io::Result<bool> {
    if !disk.list(dir)?.iter().all(is_written_by_partition_creation) {
        return Ok(false);
    }
    let found = topic_id_in(disk, dir);
    Ok(id.is_none() || found.is_none() || found == id)
}

/// Returns whether an interrupted [`DirectoryLayout::create_partitions`] can have left this entry, in this release or an
/// earlier one.
pub(super) fn is_written_by_partition_creation(entry: &DiskEntry) -> bool {
    const PARTITION_CREATION_FILE_NAMES: [&str; 6] = [
        PARTITION_METADATA_FILE,
        LEADER_EPOCH_FILE,
        CHECKPOINT_FILE,
        CHECKPOINT_COPY_FILE,
        TOPIC_FILE_REDUNDANT_COPY,
        TEMP_FILE_NAME,
    ];
    let is_own_name = PARTITION_CREATION_FILE_NAMES.contains(&entry.name.as_str());
    let is_index = entry.name.ends_with(".index") || entry.name.ends_with(".timeindex");
    // Recovery replaces even such a segment with a copy if its sync fails.
    let is_segment = ["00000000000000000000.log", SEGMENT_COPY_TEMP_FILE_NAME].contains(&entry.name.as_str());
    !entry.is_dir && (is_own_name || (is_index || is_segment) && entry.len == 0)
}
