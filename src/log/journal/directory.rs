//! The journal's subdirectory of the data directory.
//!
//! It holds the files `0`, `1` and so on, and an empty marker file `version-2.<id>`. The journal exists exactly as long as
//! the marker does, which makes its removal atomic. Apache Kafka refuses a data directory with this subdirectory, so it
//! cannot miss the records that only the journal has.

use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, OpenMode, SyncPoint};

/// Name of the journal's subdirectory.
pub(crate) const JOURNAL_DIRECTORY: &str = "thalweg.journal";

const MARKER_PREFIX: &str = "version-";
const FORMAT_VERSION: &str = "2";

/// Files are filled with zeros in pieces of this size. Larger writes would make the page cache use larger folios, which
/// slow down every later write of a small frame.
const ZEROS: [u8; 16 << 10] = [0; 16 << 10];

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

    /// Returns the id and the files of the journal, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// `Storage` if the journal has another format version, or an I/O error.
    pub(super) fn find(&self) -> Result<Option<(u64, Vec<PathBuf>)>> {
        let names = self.names().map_err(|error| Error::io("list", &self.path, error))?.unwrap_or_default();
        let Some(marker) = names.iter().find_map(|name| name.strip_prefix(MARKER_PREFIX)) else { return Ok(None) };
        let id = marker.split_once('.').filter(|(version, _)| *version == FORMAT_VERSION);
        let id = id.and_then(|(_, id)| u64::from_str_radix(id, 16).ok()).ok_or_else(|| {
            let reason = "the journal has a format that this version of thalweg cannot replay; open and close the \
                 directory with the version that wrote it";
            Error::storage(reason).at_file(&self.path)
        })?;
        let files = names.iter().filter(|name| name.parse::<u32>().is_ok()).map(|name| self.path.join(name));
        Ok(Some((id, files.collect())))
    }

    /// Returns whether the journal with this id still exists.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.disk.entry(&self.marker_path(id)).is_ok()
    }

    /// Creates a journal without files, and returns its id. Its marker is durable after the first
    /// [`add_file`](JournalDirectory::add_file).
    pub(super) fn create(&self) -> io::Result<u64> {
        self.remove()?; // an earlier attempt may have failed halfway
        let id = Uuid::new_v4().as_u64_pair().1;
        self.disk.create_dir(&self.path)?;
        self.disk.open(&self.marker_path(id), OpenMode::Create)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalName)?;
        Ok(id)
    }

    /// Durably creates a file of `len` zeros. A frame then overwrites existing blocks, so its sync writes no metadata.
    pub(super) fn add_file(&self, number: usize, len: usize) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path.join(number.to_string());
        let create = || {
            let file = self.disk.open(&path, OpenMode::Create)?;
            for position in (0..len).step_by(ZEROS.len()) {
                file.write_at(ZEROS.get(..len - position).unwrap_or(&ZEROS), position as u64)?;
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
        for marker in names.iter().filter(|name| name.starts_with(MARKER_PREFIX)) {
            self.disk.remove_file(&self.path.join(marker))?;
        }
        self.disk.sync_dir(&self.path, SyncPoint::JournalRemoved)?; // a journal with missing files would seem damaged
        self.disk.remove_dir(&self.path)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalRemoved)
    }

    /// Durably renames the subdirectory, so that it is kept for inspection but never replayed. Returns the new path.
    pub(crate) fn quarantine(&self) -> io::Result<PathBuf> {
        let suffix = Uuid::new_v4().as_fields().0;
        let target = self.data_dir.join(format!("{JOURNAL_DIRECTORY}.{suffix:08x}{}", crate::log::QUARANTINE_SUFFIX));
        self.disk.rename(&self.path, &target)?;
        self.disk.sync_dir(&self.data_dir, SyncPoint::JournalRemoved)?;
        Ok(target)
    }
}
