//! The file in which a data directory keeps the possible losses that recovery has found, until an operator clears them.
//!
//! Each line is one loss: the time in milliseconds, the affected file and a description, separated by tabs. Recovery appends
//! and syncs the line before it changes the files that show the loss, so no crash can hide it. The file exists only if a loss
//! was found. An empty, malformed or unreadable file therefore counts as a loss whose details are unknown.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::entries::LOSSES_FILE;
use crate::error::Result;
use crate::sys::{Disk, DiskSpaceReserve, IoContext, SyncPoint, open_or_create, read_start};
use crate::types::Timestamp;

pub(crate) const EMPTIED_LOG_MESSAGE: &str =
    "the log is empty and both of its checkpoints are unusable, so any records that it had are lost";

/// Only this much of the file is read, which is enough for thousands of losses.
const READ_BYTES_MAX: u64 = 1 << 20;

/// Damage that a crash cannot explain, after which recovery has continued without records that may have been acknowledged.
///
/// It stays on record until [`clear_possible_losses`](crate::admin::clear_possible_losses) is called.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PossibleLoss {
    /// When recovery found it, in milliseconds since the Unix epoch. It is `None` if the record itself is damaged.
    pub found_at: Option<Timestamp>,
    /// The affected file, relative to the data directory.
    pub file: PathBuf,
    /// A description of the damage, with the affected offsets if they are known.
    pub what: String,
}

impl fmt::Display for PossibleLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.what)
    }
}

impl PossibleLoss {
    /// Returns the losses that are on record in the data directory `dir`, oldest first.
    pub(crate) fn read_all(disk: &dyn Disk, dir: &Path) -> Vec<Self> {
        Self::read_file(disk, &dir.join(LOSSES_FILE))
    }

    /// Reads a file that has the format of [`LOSSES_FILE`].
    pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Vec<Self> {
        let bytes = match read_start(disk, path, READ_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
            Err(error) => return vec![Self::unknown(&format!("cannot be read: {error}"))],
        };
        let text = String::from_utf8_lossy(&bytes);
        let lines = || text.trim_start_matches('\u{feff}').split(['\n', '\r']).filter(|line| !line.trim().is_empty());
        let mut losses: Vec<_> = lines().filter_map(Self::parse).collect();
        if bytes.len() as u64 == READ_BYTES_MAX {
            losses.push(Self::unknown("is too long to be shown in full"));
        } else if losses.len() < lines().count().max(1) {
            losses.push(Self::unknown("is damaged, so some details are missing"));
        }
        losses
    }

    /// Durably removes the losses that are on record in `dir`, and returns them.
    pub(crate) fn clear_all(disk: &dyn Disk, dir: &Path) -> Result<Vec<Self>> {
        let (losses, path) = (Self::read_all(disk, dir), dir.join(LOSSES_FILE));
        let removed = if losses.is_empty() { Ok(()) } else { disk.remove_file(&path) };
        let synced = removed.and_then(|()| disk.sync_dir(dir, SyncPoint::PossibleLoss));
        synced.map(|()| losses).context("remove", &path)
    }

    fn parse(line: &str) -> Option<Self> {
        let (time, rest) = line.split_once('\t')?;
        let (file, what) = rest.split_once('\t')?;
        Some(PossibleLoss { found_at: Some(time.parse().ok()?), file: file.into(), what: what.trim().to_owned() })
    }

    fn unknown(problem: &str) -> Self {
        let what = format!("the record of possible losses {problem}");
        PossibleLoss { found_at: None, file: LOSSES_FILE.into(), what }
    }
}

/// Adds losses to the record of a data directory. The caller must have locked the directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LossRecorder<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) dir: &'a Path,
    pub(crate) reserve: &'a DiskSpaceReserve,
    pub(crate) now: Timestamp,
}

impl LossRecorder<'_> {
    /// Durably records a loss. After an error, the caller must leave the evidence in place for the next open.
    pub(crate) fn record(&self, file: &Path, what: &str) -> Result<()> {
        let file = file.strip_prefix(self.dir).unwrap_or(file).to_string_lossy();
        let [file, what] = [&*file, what].map(|text| text.replace(char::is_control, " "));
        let (path, line) = (self.dir.join(LOSSES_FILE), format!("{}\t{file}\t{what}\n", self.now));
        let appended =
            self.reserve.retry_io_releasing_space(|| append_loss_line(self.disk, self.dir, LOSSES_FILE, &line));
        appended.context("record a possible loss", &path)
    }

    /// Like [`record`](Self::record), unless this loss is already on record. Every reader of a corrupt batch finds it again.
    pub(crate) fn record_once(&self, file: &Path, what: &str) -> Result<()> {
        let known = crate::sys::read_up_to(self.disk, &self.dir.join(LOSSES_FILE), u64::MAX).unwrap_or_default();
        let line = format!("{}\t{what}\n", file.strip_prefix(self.dir).unwrap_or(file).to_string_lossy());
        if String::from_utf8_lossy(&known).contains(&line) { Ok(()) } else { self.record(file, what) }
    }
}

/// Durably appends a line to the file `name` in `dir`, which it creates if necessary.
pub(crate) fn append_loss_line(disk: &dyn Disk, dir: &Path, name: &str, line: &str) -> io::Result<()> {
    let path = &dir.join(name);
    let file = open_or_create(disk, crate::entries::TEMP_FILE_NAME, path)?;
    let len = file.len()?;
    let mut last = *b"\n";
    file.read_at(&mut last, len.saturating_sub(1))?;
    let end_of_torn_line = if last == *b"\n" { "" } else { "\n" };
    file.write_at(format!("{end_of_torn_line}{line}").as_bytes(), len)?;
    file.sync(SyncPoint::PossibleLoss)?;
    disk.sync_dir(dir, SyncPoint::PossibleLoss)
}
