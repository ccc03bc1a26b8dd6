//! The journal's subdirectory of the data directory.
//!
//! It holds the files `0`, `1` and so on, and an empty marker file `version-2.<id>`. The journal exists exactly as long as
//! the marker does, which makes its removal atomic. Apache Kafka refuses a data directory with this subdirectory, so it
//! cannot miss the records that only the journal has.
//!
//! If the replay into some logs fails, the journal is *deferred*: it gets an empty file for each of those logs, and another
//! name. Each later open tries these logs again, and ignores the entries of all others.
//!
//! # The guard
//!
//! While any journal is needed, an empty directory takes the place of the clean-shutdown marker. Releases that know no
//! journal must unlink that marker before they open a log, so they fail instead of missing records. The guard is created
//! after a journal and removed before the last one. A guard without a journal therefore shows that the journal was lost.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::sys::{BlockBuffer, Disk, DiskFile, OpenMode, SyncPoint};

/// Name of the journal's subdirectory.
const JOURNAL_DIRECTORY: &str = "thalweg.journal";

/// The clean-shutdown marker, which exists from a clean close until the next open. A directory of this name is the guard.
pub(crate) const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

const DEFERRED_SUFFIX: &str = ".deferred";

/// The topic id and the partition number of a log.
pub(crate) type LogId = (Uuid, i32);

const MARKER_PREFIX: &str = "version-";
const FORMAT_VERSION: &str = "2";

/// Files are filled with zeros in pieces of this size. Larger writes would make the page cache use larger folios, which
/// slow down every later write of a small frame.
const CACHED_FILL_BYTES: usize = 16 << 10;

/// The size of those pieces if they bypass the page cache. Larger writes would delay the frames that queue behind them.
const DIRECT_FILL_BYTES: usize = 512 << 10;

/// The location of a data directory's journal, which may not exist.
#[derive(Clone, Debug)]
pub(crate) struct JournalDirectory {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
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
        let names = disk.names(data_dir).map_err(|error| Error::io("list", data_dir, error))?;
        let at =
            |name: &String| JournalDirectory { path: data_dir.join(name), ..Self::new(Arc::clone(disk), data_dir) };
        Ok(names.iter().filter(|name| Self::is_journal_name(name)).map(at).collect())
    }

    /// Returns whether an entry of the data directory with this name is a journal that must be replayed.
    pub(crate) fn is_journal_name(name: &str) -> bool {
        name.strip_prefix(JOURNAL_DIRECTORY).is_some_and(|rest| rest.is_empty() || rest.ends_with(DEFERRED_SUFFIX))
    }

    /// Returns whether an entry of the data directory with this name is a damaged journal that was set aside.
    pub(crate) fn is_quarantined_name(name: &str) -> bool {
        name.starts_with(JOURNAL_DIRECTORY) && name.ends_with(crate::log::QUARANTINE_SUFFIX)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    fn marker_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{MARKER_PREFIX}{FORMAT_VERSION}.{id:016x}"))
    }

    /// Returns the names of the entries, or `None` if the subdirectory does not exist.
    fn names(&self) -> io::Result<Option<Vec<String>>> {
        match self.disk.names(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            names => names.map(Some),
        }
    }

    /// Returns the id and the files of the journal, or `None` if the subdirectory has no marker.
    ///
    /// # Errors
    ///
    /// `Storage` if the journal has another format version or several markers, or an I/O error.
    pub(super) fn find(&self) -> Result<Option<(u64, Vec<PathBuf>)>> {
        let entries = self.disk.list(&self.path).map_err(|error| Error::io("list the journal", &self.path, error))?;
        let markers: Vec<_> = entries.iter().filter_map(|entry| entry.name.strip_prefix(MARKER_PREFIX)).collect();
        let marker = match markers[..] {
            [] => return Ok(None),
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
        // A FIFO has the length 0, and opening it would block.
        let files = entries.iter().filter(|entry| !entry.is_dir && entry.len > 0 && entry.name.parse::<u32>().is_ok());
        Ok(Some((id, files.map(|entry| self.path.join(&entry.name)).collect())))
    }

    /// Returns whether the journal with this id still exists.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.disk.entry(&self.marker_path(id)).is_ok()
    }

    /// Durably creates a journal without files, and returns its id.
    pub(super) fn create(&self) -> io::Result<u64> {
        self.remove()?; // an earlier attempt may have failed halfway
        let id = Uuid::new_v4().as_u64_pair().1;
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
        Ok(self.has_guard()? && self.paths_of_journals_with_marker()?.is_empty())
    }

    fn has_guard(&self) -> io::Result<bool> {
        match self.disk.entry(&self.data_dir.join(CLEAN_SHUTDOWN)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            entry => entry.map(|entry| entry.is_dir),
        }
    }

    fn paths_of_journals_with_marker(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for name in self.disk.names(&self.data_dir)?.iter().filter(|name| Self::is_journal_name(name)) {
            let path = self.data_dir.join(name);
            if self.disk.names(&path)?.iter().any(|name| name.starts_with(MARKER_PREFIX)) {
                paths.push(path);
            }
        }
        Ok(paths)
    }

    /// Durably removes the guard, unless another journal needs it. No segment may need this journal any more.
    fn release_guard(&self) -> io::Result<()> {
        if self.paths_of_journals_with_marker()?.iter().any(|path| *path != self.path) {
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
    pub(super) fn add_file(&self, number: usize, len: usize) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path.join(number.to_string());
        let create = || {
            let file = self.disk.open(&path, OpenMode::Create)?;
            let piece_len = if file.try_bypass_page_cache() { DIRECT_FILL_BYTES } else { CACHED_FILL_BYTES };
            let zeros = BlockBuffer::zeroed(piece_len.min(len));
            for position in (0..len).step_by(piece_len) {
                file.write_at(zeros.bytes().get(..len - position).unwrap_or(zeros.bytes()), position as u64)?;
            }
            file.sync(SyncPoint::Journal)?;
            self.disk.sync_dir(&self.path, SyncPoint::JournalName)?;
            Ok(file)
        };
        create().inspect_err(|_| _ = self.disk.remove_file(&path)) // free the disk space
    }

    /// Durably removes the journal, or what an interrupted creation or removal has left of it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let Some(names) = self.names()? else { return Ok(()) };
        self.release_guard()?;
        for marker in names.iter().filter(|name| name.starts_with(MARKER_PREFIX)) {
            self.disk.remove_file(&self.path.join(marker))?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::JournalRemoved)?; // a journal with missing files would seem damaged
        self.disk.remove_dir(&self.path)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalRemoved)
    }

    fn is_deferred(&self) -> bool {
        !self.path.ends_with(JOURNAL_DIRECTORY)
    }

    fn deferred_log_path(&self, (topic_id, partition): LogId) -> PathBuf {
        self.path.join(format!("{}_{partition}", topic_id.simple()))
    }

    fn listed_logs(&self) -> io::Result<BTreeSet<LogId>> {
        let parse = |name: &String| {
            let (topic_id, partition) = name.split_once('_')?;
            Some((topic_id.parse().ok()?, partition.parse().ok()?))
        };
        Ok(self.names()?.unwrap_or_default().iter().filter_map(parse).collect())
    }

    /// Returns the logs that remain to be replayed, or `None` if the journal is not deferred.
    pub(super) fn deferred_logs(&self) -> io::Result<Option<BTreeSet<LogId>>> {
        self.is_deferred().then(|| self.listed_logs()).transpose()
    }

    /// Durably limits later replays to `logs`, and frees the journal's name for a new journal. All other logs may change
    /// afterwards.
    pub(crate) fn defer(&self, logs: &BTreeSet<LogId>) -> io::Result<()> {
        let listed = self.listed_logs()?;
        for log in listed.difference(logs) {
            self.disk.remove_file(&self.deferred_log_path(*log))?;
        }
        for log in logs.difference(&listed) {
            self.disk.open(&self.deferred_log_path(*log), OpenMode::Create)?;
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
        if self.names()?.is_none() {
            return Ok(self.path.clone());
        }
        self.rename(crate::log::QUARANTINE_SUFFIX, SyncPoint::JournalRemoved)
    }

    fn rename(&self, suffix: &str, point: SyncPoint) -> io::Result<PathBuf> {
        let target = self.data_dir.join(format!("{JOURNAL_DIRECTORY}.{:08x}{suffix}", Uuid::new_v4().as_fields().0));
        self.disk.rename(&self.path, &target)?;
        self.disk.sync_dir(&self.data_dir, point)?;
        Ok(target)
    }
}
