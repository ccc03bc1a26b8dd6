//! Where topics live: the names and files of the data directory.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::file_names::{
    LEADER_EPOCHS, OFFSETS_TOPIC_BESIDE, PARTITION_METADATA, TEMPORARY, TOPIC_COPY, TOPIC_FILE_EXTENSION,
};
use super::small_file::read_text;
use super::topic_file::{TopicFile, TopicState, id_in_partition_metadata, partition_metadata};
use super::topic_file_copy::{read_topic_copy, topic_copy_path};
use crate::clock::Clock;
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::log::{CHECKPOINT_COPY, CHECKPOINT_FILE, Checkpoint, DamagedFile, LeftBy, Log, LogPlace, Usage};
use crate::segment::{SegmentFile, segment_path};
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, OpenFiles, OpenMode, Reserve, SyncPoint, damage_of, write_by_way_of, write_copy};
use crate::topic::background::flusher::Flusher;
use crate::topic::fetch::delayed_fetch::FetchLimits;
use crate::topic::partition::Partition;
use crate::topic::topic_name::{deleted_dir_name, holds_state};
use crate::types::{Offset, TopicPartition};

/// Where topics live, and what their partitions need.
#[derive(Clone, Debug)]
pub(crate) struct TopicPlace {
    pub(crate) dir: Arc<Path>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) reserve: Arc<Reserve>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) fetch_limits: Arc<FetchLimits>,
    /// Whether new topics get only names that every system can have.
    pub(crate) portable_names: bool,
}

impl TopicPlace {
    pub(in crate::topic) fn partition_dir(&self, name: &TopicPartition) -> PathBuf {
        self.dir.join(name.to_string())
    }

    pub(super) fn topic_file_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}{TOPIC_FILE_EXTENSION}"))
    }

    /// Reads the file of a topic, or its second copy if it is damaged, which the other value says.
    pub(super) fn read_topic_file(&self, name: &str) -> Result<(TopicFile, Option<DamagedFile>)> {
        let path = self.topic_file_path(name);
        let text = self.read_text(&path).map_err(|error| Error::io("read the topic file", &path, error))?;
        let reason = match TopicFile::from_text(&text) {
            Ok(file) => return Ok((file, None)),
            Err(reason) => reason,
        };
        if TopicFile::foreign_version(&text).is_none()
            && let Some(file) = read_topic_copy(&*self.disk, &self.dir, name)
        {
            return Ok((file, Some(DamagedFile::new(path, format!("{reason}: its second copy took its place")))));
        }
        Err(Error::storage(format!("the settings of topic {name} cannot be read: {reason}")).at_file(&path))
    }

    /// What the second copy says, if it and the partition agree that the file is another topic's, which somebody has put there.
    pub(super) fn contradicting_copy(&self, name: &str, file: &TopicFile) -> Option<TopicFile> {
        let path = topic_copy_path(&self.dir, name, file)?;
        let copy = TopicFile::from_text(&self.read_text(&path).ok()?).ok().filter(|copy| copy.id != file.id)?;
        let metadata = self.read_text(&path.with_file_name(PARTITION_METADATA)).ok()?;
        (id_in_partition_metadata(&metadata) == Some(copy.id)).then_some(copy)
    }

    /// Brings the second copy of a topic's file up to date, without a sync: the first one is whole. While a topic is being
    /// created there is none, since nothing of it is there that could get lost. Returns the copy, if it was damaged.
    pub(super) fn renew_topic_copy(&self, name: &str, file: &TopicFile) -> Option<DamagedFile> {
        let (path, text) = (topic_copy_path(&self.dir, name, file)?, file.to_text());
        let found = self.read_text(&path).ok();
        if file.state == TopicState::Creating || found.as_ref() == Some(&text) {
            return None;
        }
        if found.is_none() && self.disk.entry(&path.with_file_name(CHECKPOINT_FILE)).is_err() {
            return None; // a partition that somebody emptied stays empty
        }
        let is_damaged = found.is_some_and(|found| TopicFile::from_text(&found).is_err());
        let damage = is_damaged.then(|| damage_of(&*self.disk, &path));
        let _ = write_copy(&*self.disk, &path, text.as_bytes());
        damage.map(|damage| DamagedFile::new(path, format!("{damage}: written anew")))
    }

    pub(in crate::topic) fn read_text(&self, path: &Path) -> io::Result<String> {
        read_text(&*self.disk, path)
    }

    /// Writes the file of a topic, also over one that is there. Durable when it returns; after an error nobody knows which
    /// of the two is there.
    pub(in crate::topic) fn write_topic_file(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_by_way_of(TEMPORARY, name, file)
    }

    /// The same, for whoever [makes a partition](super::Topics::make) while others may write the files of other topics.
    pub(in crate::topic) fn write_topic_file_beside(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_by_way_of(OFFSETS_TOPIC_BESIDE, name, file)
    }

    fn write_by_way_of(&self, beside: &str, name: &str, file: &TopicFile) -> Result<()> {
        let path = self.topic_file_path(name);
        let points = [SyncPoint::TopicFile, SyncPoint::TopicFileName];
        let text = file.to_text();
        self.reserve
            .with_io(|| write_by_way_of(&*self.disk, beside, &path, text.as_bytes(), points))
            .map_err(|error| Error::io("write the topic file", &path, error))?;
        self.renew_topic_copy(name, file);
        Ok(())
    }

    /// Removes the file of a topic, if it is there. Durable when it returns.
    pub(in crate::topic) fn remove_topic_file(&self, name: &str) -> Result<()> {
        let path = self.topic_file_path(name);
        match self.disk.remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Error::io("remove the topic file", &path, error))
            }
            _ => self.sync(SyncPoint::TopicFileRemoved),
        }
    }

    /// Makes what was created, renamed and removed here durable.
    fn sync(&self, point: SyncPoint) -> Result<()> {
        self.disk.sync_dir(&self.dir, point).map_err(|error| Error::io("sync", &self.dir, error))
    }

    /// Makes the partitions `numbers` of a topic, whose directories are not there. Durable when it returns.
    pub(in crate::topic) fn create_partitions(
        &self,
        name: &Arc<str>,
        file: &TopicFile,
        numbers: Range<i32>,
    ) -> Result<Vec<Arc<Partition>>> {
        let _ = self.reserve.take_back(); // new files come after those that others may need
        let partitions = numbers
            .map(|number| self.create_partition(&TopicPartition::new(Arc::clone(name), number), file))
            .collect::<Result<Vec<_>>>()?;
        self.sync(SyncPoint::PartitionName)?;
        Ok(partitions)
    }

    fn create_partition(&self, name: &TopicPartition, file: &TopicFile) -> Result<Arc<Partition>> {
        let partition = self.partition(name, file.id, Ok(self.create_log(name, file)?));
        partition.note_coming();
        Ok(partition)
    }

    /// Makes the directory of a partition that is there without one. Durable when it returns.
    pub(in crate::topic) fn make_partition(&self, name: &TopicPartition, file: &TopicFile) -> Result<()> {
        self.create_log(name, file)?;
        self.sync(SyncPoint::PartitionName)
    }

    /// Makes the directory of a partition as a close leaves one that has had no record. Its files are durable when it returns;
    /// until the topic's file counts it, whatever a crash leaves of it is removed.
    fn create_log(&self, name: &TopicPartition, file: &TopicFile) -> Result<Log> {
        let dir = self.partition_dir(name);
        let make = || -> io::Result<()> {
            self.disk.create_dir(&dir)?;
            for file in [SegmentFile::Log, SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
                self.disk.open(&segment_path(&dir, 0, file), OpenMode::Create)?; // without content there is nothing to sync
            }
            let write = |(name, content): (&str, String)| {
                let file = self.disk.open(&dir.join(name), OpenMode::Create)?;
                file.write_at(content.as_bytes(), 0).map(|()| file)
            };
            let metadata = write((PARTITION_METADATA, partition_metadata(file.id)))?;
            let epochs = write((LEADER_EPOCHS, "0\n1\n0 0\n".to_owned()))?;
            let synced = self.disk.sync_together(&[&*metadata, &*epochs], SyncPoint::PartitionFile);
            synced.into_iter().collect::<io::Result<()>>()?;
            // Last: where there is one but no segment, segments were lost. It makes all names durable.
            Checkpoint::of_an_empty_log().store(&*self.disk, &dir)
        };
        make().map_err(|error| Error::io("create the partition", &dir, error).in_partition(name))?;
        Ok(Log::open(self.log_place(name, &file.config), LeftBy::Close)?.0)
    }

    /// The directories of partitions `numbers` of topic `name` that are there. They are what an attempt to create them
    /// left: with `id`, one to create them for the topic of this id. Anything else is an error, and nothing is changed.
    pub(in crate::topic) fn leftovers(
        &self,
        name: &str,
        numbers: Range<i32>,
        id: Option<Uuid>,
    ) -> Result<Vec<PathBuf>> {
        let refused = |dir: &Path, error| Error::io("create the partition", dir, error);
        let mut leftovers = Vec::new();
        for number in numbers {
            let dir = self.partition_dir(&TopicPartition::new(name, number));
            let Some(entry) = self.find(&dir).map_err(|error| refused(&dir, error))? else { continue };
            if !entry.is_dir || !self.is_leftover(&dir, id).map_err(|error| refused(&dir, error))? {
                return Err(refused(&dir, io::ErrorKind::AlreadyExists.into()));
            }
            leftovers.push(dir);
        }
        Ok(leftovers)
    }

    /// What has this name, if anything has.
    fn find(&self, path: &Path) -> io::Result<Option<DiskEntry>> {
        match self.disk.entry(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            entry => entry.map(Some),
        }
    }

    /// The directory of a partition, if there is one.
    fn find_dir(&self, name: &str, number: i32) -> Result<Option<PathBuf>> {
        let dir = self.partition_dir(&TopicPartition::new(name, number));
        let found = self.find(&dir).map_err(|error| Error::io("look for", &dir, error))?;
        Ok(found.filter(|entry| entry.is_dir).map(|_| dir))
    }

    /// Whether a directory holds nothing but what [`create_partition`](TopicPlace::create_partition) can leave when it is
    /// cut short, for the topic of this id, if it is given.
    pub(in crate::topic) fn is_leftover(&self, dir: &Path, id: Option<Uuid>) -> io::Result<bool> {
        is_leftover(&*self.disk, dir, id)
    }

    /// Removes directories with all that is in them.
    pub(in crate::topic) fn remove(&self, dirs: &[PathBuf]) -> Result<()> {
        dirs.iter().try_for_each(|dir| self.disk.remove_dir(dir).map_err(|error| Error::io("remove", dir, error)))
    }

    /// Takes back what a failed creation of a topic left. `file` says that it is being created.
    ///
    /// The file last: without it, directories count as a topic that somebody put there. If anything fails, the next
    /// attempt or the next open does the rest; or the topic is there as a whole, if that was all that could be written.
    pub(in crate::topic) fn take_back_creation(&self, name: &str, file: &TopicFile) -> Result<()> {
        self.write_topic_file(name, file)?;
        self.remove(&self.leftovers(name, 0..file.partitions, None)?)?;
        self.sync(SyncPoint::CreationTakenBack)?;
        self.remove_topic_file(name)
    }

    /// Takes back what a failed attempt to add partitions left. `file` is that of the topic without them.
    pub(in crate::topic) fn take_back_growth(&self, name: &str, file: &TopicFile, count: i32) -> Result<()> {
        self.write_topic_file(name, file)?; // no file may speak of partitions that are not there
        self.remove(&self.leftovers(name, file.partitions..count, Some(file.id))?)
    }

    /// Moves the directories of a topic that is being deleted out of the way of a new one of its name. `strays` are the
    /// numbers of others that may be there: they go if an attempt to add partitions left them. Durable when it returns.
    /// Returns the former name of each, and the path that it has now, if it is not gone yet. Those that have been renamed
    /// before are not among them.
    pub(in crate::topic) fn clear_partitions(
        &self,
        name: &str,
        file: &TopicFile,
        strays: &BTreeSet<i32>,
    ) -> Result<Vec<(String, Option<PathBuf>)>> {
        let mut cleared = Vec::new();
        for number in (0..file.partitions).chain(strays.range(file.partitions..).copied()) {
            let Some(from) = self.find_dir(name, number)? else { continue };
            if number < file.partitions || self.is_leftover(&from, Some(file.id)).unwrap_or(false) {
                let partition = TopicPartition::new(name, number);
                let to = self.dir.join(deleted_dir_name(&partition, Uuid::new_v4()));
                let to = match self.reserve.with_io(|| self.disk.rename(&from, &to)) {
                    // overlayfs moves no directory of a lower layer, such as that of a container image, and Windows none in
                    // which a file is open. Then the name is free when all of it is gone, and a crash before that leaves the topic's file, by which the next open
                    // goes on.
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                        self.remove(&[from])?;
                        None
                    }
                    renamed => {
                        renamed.map_err(|error| Error::io("rename the partition", &from, error))?;
                        Some(to)
                    }
                };
                cleared.push((partition.to_string(), to));
            }
        }
        self.sync(SyncPoint::PartitionRenamed)?;
        Ok(cleared)
    }

    /// Adds to `strays` the numbers behind the partitions of a topic for which somebody has put directories there since the
    /// open, as far as they follow the last one without a gap.
    pub(in crate::topic) fn find_strays(&self, name: &str, file: &TopicFile, strays: &mut BTreeSet<i32>) -> Result<()> {
        for number in file.partitions.. {
            if self.find_dir(name, number)?.is_none() {
                break;
            }
            strays.insert(number);
        }
        Ok(())
    }

    /// Those of `strays` behind the partitions of a topic that hold a log, and are not what an attempt to add partitions
    /// left.
    pub(in crate::topic) fn foreign_logs(
        &self,
        name: &str,
        file: &TopicFile,
        strays: &BTreeSet<i32>,
    ) -> Result<Vec<String>> {
        let mut logs = Vec::new();
        for number in strays.range(file.partitions..) {
            let Some(dir) = self.find_dir(name, *number)? else { continue };
            let refused = |error| Error::io("look for other logs in", &dir, error);
            let names = self.disk.names(&dir).map_err(refused)?;
            let is_log = names.iter().any(|name| SegmentFile::Log.base_of(name).is_some());
            if is_log && !self.is_leftover(&dir, Some(file.id)).map_err(refused)? {
                logs.push(TopicPartition::new(name, *number).to_string());
            }
        }
        Ok(logs)
    }

    pub(super) fn log_place(&self, name: &TopicPartition, config: &TopicConfig) -> LogPlace {
        LogPlace {
            partition: name.clone(),
            dir: self.partition_dir(name).into(),
            disk: Arc::clone(&self.disk),
            open_files: Arc::clone(&self.open_files),
            usage: Arc::clone(&self.usage),
            reserve: Arc::clone(&self.reserve),
            uses_reserve: holds_state(name.topic()),
            config: config.clone(),
            gaps_below: Offset::MAX,
        }
    }

    /// A partition of the topic with this id.
    pub(in crate::topic) fn partition(&self, name: &TopicPartition, id: Uuid, log: Result<Log>) -> Arc<Partition> {
        Arc::new(self.new_partition(name, id, log))
    }

    /// One that has not been made.
    pub(in crate::topic) fn partition_not_made(&self, name: &TopicPartition, file: &TopicFile) -> Arc<Partition> {
        let log = Log::without_files(self.log_place(name, &file.config));
        Arc::new(self.new_partition(name, file.id, Ok(log)).not_made())
    }

    fn new_partition(&self, name: &TopicPartition, id: Uuid, log: Result<Log>) -> Partition {
        let shared = (Arc::clone(&self.flusher), Arc::clone(&self.fetch_limits));
        Partition::new((name.clone(), id), log, shared, Arc::clone(&self.clock))
    }
}

/// Whether a directory holds nothing but what an attempt to create a partition can leave when it is cut short, for the
/// topic of this id, if it is given.
pub(crate) fn is_leftover(disk: &dyn Disk, dir: &Path, id: Option<Uuid>) -> io::Result<bool> {
    if !disk.list(dir)?.iter().all(is_part_of_a_creation) {
        return Ok(false);
    }
    let found = read_text(disk, &dir.join(PARTITION_METADATA)).ok();
    let found = found.and_then(|text| id_in_partition_metadata(&text));
    Ok(id.is_none() || found.is_none() || found == id)
}

/// What [`TopicPlace::create_partition`] can leave behind when it is cut short.
pub(super) fn is_part_of_a_creation(entry: &DiskEntry) -> bool {
    const OWN_NAMES: [&str; 6] =
        [PARTITION_METADATA, LEADER_EPOCHS, CHECKPOINT_FILE, CHECKPOINT_COPY, TOPIC_COPY, TEMPORARY];
    let is_own_name = OWN_NAMES.contains(&entry.name.as_str());
    let is_index = entry.name.ends_with(".index") || entry.name.ends_with(".timeindex");
    !entry.is_dir
        && (is_own_name || (is_index && entry.len == 0) || (entry.name == "00000000000000000000.log" && entry.len == 0))
}
