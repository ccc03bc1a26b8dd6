//! The journal's subdirectory of the data directory.
//!
//! It holds the files `0`, `1` and so on, their [inventory](super::inventory), and an empty marker file `version-2.<id>`. The journal exists exactly as long as
//! the marker does, which makes its removal atomic. Apache Kafka refuses a data directory with this subdirectory, so it
//! cannot miss the records that only the journal has.
//!
//! If the replay into some logs fails, the journal is *deferred*: it gets two empty files for each of those logs, and another
//! name. Each later open tries these logs again, and ignores the entries of all others.
//!
//! # The guard
//!
//! While any journal is needed, an empty directory takes the place of the clean-shutdown marker. Releases that know no
//! journal must unlink that marker before they open a log, so they fail instead of missing records. The guard is created
//! after a journal and removed before the last one. A guard without a journal therefore shows that the journal was lost.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use uuid::Uuid;

use super::inventory::{Inventory, JournalScope};
use crate::clock::Stopwatch;
use crate::collections::{SortedMap, SortedSet};
use crate::entries::{CLEAN_SHUTDOWN, DEFERRED_JOURNAL, JOURNAL_DIRECTORY, name_matches};
use crate::error::{Error, Result};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::sys::{
    BLOCK_BYTES, BlockBuffer, Disk, DiskFile, HugePage, IoContext, IoPacer, OpenMode, SyncPoint, if_exists,
};

const DEFERRED_SUFFIX: &str = ".deferred";

/// Each deferred log is listed twice, so that the loss of one entry does not drop its records.
const DEFERRED_LOG_SUFFIXES: [&str; 2] = [".copy", ""];

/// The topic id and the partition number of a log.
pub(crate) type LogId = (Uuid, i32);

const MARKER_PREFIX: &str = "version-";
const FORMAT_VERSION: &str = "2";

/// Files are filled with zeros in pieces of this size. Larger writes would make the page cache use larger folios, which
/// slow down every later write of a small frame.
const CACHED_FILL_BYTES: usize = 16 << 10;

/// The size of those pieces if they bypass the page cache. Larger writes would delay the frames that queue behind them.
const DIRECT_FILL_BYTES: usize = 256 << 10;

/// The result of listing a journal's subdirectory.
#[derive(Debug)]
pub(super) enum JournalListing {
    /// There is no journal, or only what an interrupted creation or removal has left.
    Absent,
    /// A journal may exist, but its id is unknown for the given reason.
    Unidentified(String),
    Found {
        id: u64,
        /// The number of each file that must be read, with its minimum length in bytes.
        files: SortedMap<u32, u64>,
        /// The logs that remain to be replayed, or `None` if the journal is not deferred.
        deferred_logs: Option<SortedSet<LogId>>,
    },
}

/// The location of a data directory's journal, which may not exist.
#[derive(Clone, Debug)]
pub(crate) struct JournalDirectory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) data_dir: PathBuf,
    path: PathBuf,
}

impl JournalDirectory {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        JournalDirectory { disk, data_dir: data_dir.to_owned(), path: data_dir.join(JOURNAL_DIRECTORY) }
    }

    /// Returns the journals in a data directory: the deferred ones, and that of the last process.
    ///
    /// # Errors
    ///
    /// The I/O error from listing the data directory.
    pub(crate) fn find_all(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<Vec<Self>> {
        let names = disk.names(data_dir).context("list", data_dir)?;
        let at =
            |name: &String| JournalDirectory { path: data_dir.join(name), ..Self::new(Arc::clone(disk), data_dir) };
        Ok(names.iter().filter(|name| Self::is_journal_name(name)).map(at).collect())
    }

    /// Returns whether an entry of the data directory with this name is a journal that must be replayed.
    pub(crate) fn is_journal_name(name: &str) -> bool {
        name == JOURNAL_DIRECTORY || name_matches(DEFERRED_JOURNAL, name)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file_path(&self, number: u32) -> PathBuf {
        self.path.join(number.to_string())
    }

    fn marker_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{MARKER_PREFIX}{FORMAT_VERSION}.{id:016x}"))
    }

    /// Returns the names of the entries, or `None` if the subdirectory does not exist.
    fn names(&self) -> io::Result<Option<Vec<String>>> {
        if_exists(self.disk.names(&self.path))
    }

    /// Lists the journal.
    ///
    /// # Errors
    ///
    /// `Storage` if the journal has another format version or several markers.
    pub(super) fn list(&self) -> Result<JournalListing> {
        let unreadable = |error| JournalListing::Unidentified(format!("the journal cannot be listed: {error}"));
        let names = match self.names() {
            Ok(Some(names)) => names,
            Ok(None) => return Ok(JournalListing::Absent),
            Err(error) => return Ok(unreadable(error)),
        };
        let markers: Vec<_> = names.iter().filter_map(|name| name.strip_prefix(MARKER_PREFIX)).collect();
        let marker = match markers[..] {
            [] => {
                return Ok(match self.is_marker_missing(&names) {
                    Ok(true) => JournalListing::Unidentified("the journal's file version-* is missing".to_owned()),
                    Ok(false) => JournalListing::Absent,
                    Err(error) => unreadable(error),
                });
            }
            [marker] => marker,
            _ => {
                let reason = "the journal has several files named version-*; remove those that were added to it";
                return Err(Error::storage(reason).at_file(&self.path));
            }
        };
        let id = marker.split_once('.').filter(|(version, _)| *version == FORMAT_VERSION);
        let id = id.and_then(|(_, id)| u64::from_str_radix(id, 16).ok()).ok_or_else(|| {
            let reason = format!(
                "this version of thalweg cannot replay a journal of version {marker:?}; open and close the directory \
                 with the version that wrote it"
            );
            Error::storage(reason).at_file(&self.path)
        })?;
        // A file is complete before the next one is created, so only the last one can be empty after a crash.
        let numbers: SortedSet<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let existing = numbers.iter().map(|number| (*number, u64::from(Some(number) != numbers.iter().next_back())));
        let mut files: SortedMap<_, _> = existing.collect();
        files.extend(Inventory::from_names(&names).files);
        Ok(JournalListing::Found { id, files, deferred_logs: self.deferred_logs(&names) })
    }

    /// Returns whether `names`, which include no marker, are more than an interrupted removal leaves. A removal first deletes
    /// the guard or, if another journal needs that, the inventory of its files.
    fn is_marker_missing(&self, names: &[String]) -> io::Result<bool> {
        Ok(self.has_guard()?
            && (names.iter().any(|name| Inventory::is_file_entry(name))
                || names.iter().any(|name| name.parse::<u32>().is_ok())
                    && !self.has_other_journal_with(&|name| name.starts_with(MARKER_PREFIX))?))
    }

    /// Returns whether a journal may exist whose id is unknown.
    pub(crate) fn is_unidentified(&self) -> bool {
        !matches!(self.list(), Ok(JournalListing::Absent | JournalListing::Found { .. }))
    }

    /// Returns the logs that the journal can have records of. If that is unknown, the result includes all logs.
    pub(crate) fn scope(&self) -> JournalScope {
        let Ok(Some(names)) = self.names() else { return JournalScope::default() };
        JournalScope {
            topics: Some(Inventory::from_names(&names).topics).filter(|topics| !topics.is_empty()),
            logs: self.deferred_logs(&names).filter(|logs| !logs.is_empty()),
        }
    }

    /// Returns whether the journal with this id may still exist.
    pub(crate) fn contains(&self, id: u64) -> bool {
        !self.disk.entry(&self.marker_path(id)).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Durably creates a journal without files, and returns its id.
    pub(super) fn create(&self) -> io::Result<u64> {
        self.remove()?; // an earlier attempt may have failed halfway
        let id = random_uuid().as_u64_pair().1;
        self.disk.create_dir(&self.path)?;
        self.disk.open(&self.marker_path(id), OpenMode::Create)?;
        self.disk.sync_dir(&self.path, SyncPoint::JournalName)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalName)?;
        self.disk.create_dir(&self.data_dir.join(CLEAN_SHUTDOWN))?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalName)?;
        Ok(id)
    }

    /// Returns whether the data directory has a guard, but no journal. No crash leaves that state.
    pub(crate) fn is_lost(&self) -> io::Result<bool> {
        let is_part = |name: &str| name.starts_with(MARKER_PREFIX) || name.parse::<u32>().is_ok();
        Ok(self.has_guard()? && !self.has_entry(&is_part)? && !self.has_other_journal_with(&is_part)?)
    }

    fn has_guard(&self) -> io::Result<bool> {
        Ok(if_exists(self.disk.entry(&self.data_dir.join(CLEAN_SHUTDOWN)))?.is_some_and(|entry| entry.is_dir))
    }

    fn has_entry(&self, matches: &dyn Fn(&str) -> bool) -> io::Result<bool> {
        Ok(self.names()?.iter().flatten().any(|name| matches(name)))
    }

    /// Returns whether another journal of the data directory has a matching entry, or cannot be listed.
    fn has_other_journal_with(&self, matches: &dyn Fn(&str) -> bool) -> io::Result<bool> {
        let names = self.disk.names(&self.data_dir)?;
        let paths = names.iter().filter(|name| Self::is_journal_name(name)).map(|name| self.data_dir.join(name));
        let mut others = paths.filter(|path| *path != self.path).map(|path| JournalDirectory { path, ..self.clone() });
        Ok(others.any(|other| other.has_entry(&matches).unwrap_or(true)))
    }

    /// Durably removes the guard, unless another journal needs it. No segment may need this journal any more.
    fn release_guard(&self) -> io::Result<()> {
        if self.has_other_journal_with(&|name| name.starts_with(MARKER_PREFIX) || Inventory::is_file_entry(name))? {
            return Ok(());
        }
        if self.has_guard()? {
            self.disk.remove_dir(&self.data_dir.join(CLEAN_SHUTDOWN))?;
        }
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalRemoved) // also after a removal whose sync has failed
    }

    /// Durably creates a file of `len` zeros. A frame then overwrites existing blocks, so its sync writes no metadata.
    ///
    /// The file bypasses the page cache if it can, because it is rarely read. `len` must be a multiple of the block size.
    /// Also returns how long the sync of the grown file took.
    pub(super) fn add_file(
        &self,
        number: u32,
        len: usize,
        pacer: &IoPacer,
    ) -> io::Result<(Arc<dyn DiskFile>, Duration)> {
        let path = self.file_path(number);
        let create = || {
            let file = self.disk.open(&path, OpenMode::Create)?;
            let write_len = if file.try_bypass_page_cache() { DIRECT_FILL_BYTES } else { CACHED_FILL_BYTES };
            let (zeros, mut start) = (BlockBuffer::zeroed(write_len.min(len)), 0);
            let mut huge_page = HugePage::default();
            let zeros = if DIRECT_FILL_BYTES < len { huge_page.contiguous(zeros.bytes()) } else { zeros.bytes() };
            while start < len {
                let end = pacer
                    .wait_for_turn()
                    .map_or(len, |piece| len.min(start + (piece as usize).next_multiple_of(BLOCK_BYTES)));
                crate::sync::count_rare_path("a sync is split into pieces", || end < len);
                for position in (start..end).step_by(write_len) {
                    file.write_at(zeros.get(..end - position).unwrap_or(zeros), position as u64)?;
                }
                file.write_back(start as u64..end as u64)?; // for a file that uses the page cache
                start = end;
            }
            let watch = Stopwatch::start();
            file.sync(SyncPoint::Journal)?;
            let sync_time = watch.elapsed();
            self.disk.sync_dir(&self.path, SyncPoint::JournalName)?;
            Ok((file, sync_time))
        };
        create().inspect_err(|_| _ = self.disk.remove_file(&path)) // free the disk space
    }

    /// Durably adds entries to the inventory.
    pub(super) fn add_to_inventory(&self, entries: &[String]) -> io::Result<()> {
        for entry in entries {
            self.disk.open(&self.path.join(entry), OpenMode::Create)?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::JournalName)
    }

    /// Durably removes the selected files from the inventory, after which they may be deleted.
    pub(super) fn remove_from_inventory(&self, is_selected: &dyn Fn(u32) -> bool) -> io::Result<()> {
        let inventory = Inventory::from_names(&self.disk.names(&self.path)?);
        for (number, len) in inventory.files.into_iter().filter(|(number, _)| is_selected(*number)) {
            self.disk.remove_file(&self.path.join(Inventory::file_entry(number, len)))?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::JournalRemoved)
    }

    /// Durably removes the journal, or what an interrupted creation or removal has left of it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let Some(names) = self.names()? else { return Ok(()) };
        self.release_guard()?;
        if self.has_guard()? {
            self.remove_from_inventory(&|_| true)?; // see `is_marker_missing`
        }
        for marker in names.iter().filter(|name| name.starts_with(MARKER_PREFIX)) {
            self.disk.remove_file(&self.path.join(marker))?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::JournalRemoved)?; // a journal with missing files would seem damaged
        self.disk.remove_dir(&self.path)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalRemoved)
    }

    pub(crate) fn is_deferred(&self) -> bool {
        !self.path.ends_with(JOURNAL_DIRECTORY)
    }

    /// Returns the logs that remain to be replayed, or `None` if the journal is not deferred.
    fn deferred_logs(&self, names: &[String]) -> Option<SortedSet<LogId>> {
        self.is_deferred().then(|| names.iter().filter_map(|name| parse_deferred_log(name)).collect())
    }

    /// Durably limits later replays to `logs`, and frees the journal's name for a new journal. All other logs may change
    /// afterwards.
    pub(crate) fn defer(&self, logs: &SortedSet<LogId>) -> io::Result<()> {
        let mut listed = SortedSet::from_iter(self.disk.names(&self.path)?);
        listed.retain(|name| parse_deferred_log(name).is_some());
        let entries = |(topic_id, partition): &LogId| {
            DEFERRED_LOG_SUFFIXES.map(|suffix| format!("{}_{partition}{suffix}", topic_id.simple()))
        };
        let needed: SortedSet<_> = logs.iter().flat_map(entries).collect();
        for name in listed.difference(&needed) {
            self.disk.remove_file(&self.path.join(name))?;
        }
        for name in needed.difference(&listed) {
            self.disk.open(&self.path.join(name), OpenMode::Create)?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::DeferredJournal)?;
        if !self.is_deferred() {
            self.rename(DEFERRED_SUFFIX, SyncPoint::DeferredJournal)?;
        }
        Ok(())
    }

    /// Durably renames the subdirectory, so that it is kept for inspection but never replayed. Returns the new path, or
    /// the old one if the subdirectory does not exist.
    pub(crate) fn quarantine(&self) -> io::Result<PathBuf> {
        self.release_guard()?;
        if matches!(self.names(), Ok(None)) {
            return Ok(self.path.clone());
        }
        self.rename(crate::log::QUARANTINE_SUFFIX, SyncPoint::JournalRemoved)
    }

    fn rename(&self, suffix: &str, point: SyncPoint) -> io::Result<PathBuf> {
        let target = self.data_dir.join(format!("{JOURNAL_DIRECTORY}.{:08x}{suffix}", random_uuid().as_fields().0));
        self.disk.rename(&self.path, &target)?;
        self.disk.sync_dir(&self.data_dir, point)?;
        Ok(target)
    }
}

fn parse_deferred_log(name: &str) -> Option<LogId> {
    let name = DEFERRED_LOG_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))?;
    let (topic_id, partition) = name.split_once('_')?;
    Some((topic_id.parse().ok()?, partition.parse().ok()?))
}
