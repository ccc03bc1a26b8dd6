//! A backup for a target that the broker's process cannot see or write, as in a container or under systemd's `ProtectSystem`.
//!
//! The only place that both processes are sure to share is the data directory. The broker therefore writes the backup into a
//! subdirectory, mostly as hard links, and the other process copies it from there. The next open removes what a crash leaves.

use std::io;
use std::path::{Path, PathBuf};

use super::backup::{verify_logs, write_backup};
use super::backup_target::staging_name;
use super::data_directory::DataDirectory;
use crate::broker::Engine;
use crate::entries::{BACKUP_EXPORT, BACKUP_EXPORT_PREFIX, name_matches};
use crate::error::{Error, Result};
use crate::ipc::wire_struct;
use crate::sync::Arc;
use crate::sys::{Disk, DiskEntry, IoContext, OpenMode, SyncPoint, copy_range, is_readable_by_owner_of};
use crate::topic::BackupReport;

/// Removes an exported backup when it is dropped.
#[derive(Debug)]
pub(crate) struct ExportGuard {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for ExportGuard {
    fn drop(&mut self) {
        let _ = self.disk.remove_dir(&self.path); // the next open tries again
    }
}

/// A backup that waits in the data directory to be copied.
#[derive(Clone, Debug)]
pub(crate) struct BackupExport {
    pub(crate) name: String,
    /// The number of its files and directories, by which the reader notices that the broker has begun to remove it.
    entries: usize,
    report: BackupReport,
}

wire_struct! { BackupExport { name, entries, report } }

impl BackupExport {
    pub(in crate::broker) fn write(directory: &DataDirectory, engine: &Engine) -> Result<(Self, ExportGuard)> {
        let (disk, name) = (&*directory.disk, staging_name(BACKUP_EXPORT_PREFIX));
        let guard = ExportGuard { disk: Arc::clone(&directory.disk), path: directory.path.join(&name) };
        let io_error = |error| Error::io("prepare the backup", &guard.path, error);
        disk.create_dir(&guard.path).map_err(io_error)?;
        let report = write_backup(directory, engine, &guard.path)?;
        let entries = list_two_levels(disk, &guard.path).map_err(io_error)?.len();
        Ok((BackupExport { name, entries, report }, guard))
    }

    /// Copies the backup into `target`, and verifies the copy. It is durable once the caller has synced `target`.
    pub(crate) fn copy_to(&self, disk: &dyn Disk, data_directory: &Path, target: &Path) -> Result<BackupReport> {
        let source = data_directory.join(&self.name);
        let entries = list_two_levels(disk, &source).context("list", &source)?;
        if entries.len() != self.entries || !name_matches(BACKUP_EXPORT, &self.name) {
            let reason = "the application has removed the backup before it was copied; try again";
            return Err(Error::illegal_state(reason).at_file(&source));
        }
        for (name, entry) in &entries {
            let to = target.join(name);
            let copy = || {
                let file = disk.open(&source.join(name), OpenMode::Read)?;
                if !is_readable_by_owner_of(file.as_file(), &source)? {
                    return Err(io::Error::other("the source is not a file of the application"));
                }
                let copy = disk.open(&to, OpenMode::Create)?;
                copy_range(&*file, 0..entry.len, &*copy, 0)?;
                copy.sync(SyncPoint::Backup)
            };
            if entry.is_dir { disk.create_dir(&to) } else { copy() }.context("copy the backup", &to)?;
        }
        for dir in entries.iter().filter(|(_, entry)| entry.is_dir).map(|(name, _)| target.join(name)) {
            disk.sync_dir(&dir, SyncPoint::Backup).context("sync", &dir)?;
        }
        verify_logs(disk, target, data_directory)?;
        let mut report = self.report.clone();
        report.copied_segments += std::mem::take(&mut report.linked_segments);
        report.copied_bytes += std::mem::take(&mut report.linked_bytes);
        Ok(report)
    }
}

/// Returns the entries of `dir` and of its subdirectories with their relative paths. A directory precedes its entries.
fn list_two_levels(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(PathBuf, DiskEntry)>> {
    let mut found = Vec::new();
    for entry in disk.list(dir)? {
        let name = PathBuf::from(&entry.name);
        let inner = if entry.is_dir { disk.list(&dir.join(&name))? } else { Vec::new() };
        found.push((name.clone(), entry));
        found.extend(inner.into_iter().map(|entry| (name.join(&entry.name), entry)));
    }
    Ok(found)
}
