//! A backup that another process asks for. Its target is a path of that process, and may mean another place to the owner.
//!
//! The owner writes the backup directly only if it finds the same directory at that path, and may write to it. Otherwise it
//! [exports](BackupExport) the backup, and the client writes the target.

use std::path::{Path, PathBuf};

use super::admin_calls::Checkpoint;
use crate::broker::{BackupExport, BackupTarget, Broker, ExportGuard};
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{Client, calls};
use crate::sync::Mutex;
use crate::sys::{Disk, FileId, RealDisk, access, file_id_at};
use crate::topic::{BackupReport, CLEAN_SHUTDOWN, reject_incomplete_backup};

calls! {
    110 Idempotent CanWriteDirectory { path: PathBuf, id: FileId } -> bool = |_broker: &Broker| {
        Ok(file_id_at(&path) == Some(id) && access(&path, true).is_ok())
    };
    111 AtMostOnce ExportBackup {} -> BackupExport;
    112 AtMostOnce RemoveBackupExport { name: String } -> ();
}

/// The exported backups of a session by name. They are removed when it ends.
#[derive(Debug, Default)]
pub(super) struct SessionExports(Mutex<HashMap<String, ExportGuard>>);

impl SessionExports {
    pub(super) fn add(&self, broker: &Broker) -> Result<BackupExport> {
        let (export, guard) = broker.export_backup()?;
        self.0.lock().insert(export.name.clone(), guard);
        Ok(export)
    }

    pub(super) fn remove(&self, name: &str) {
        let _removed_after_unlocking = self.0.lock().remove(name);
    }
}

/// Gets a backup from the owner. On success, it is at `path` as this process sees it.
pub(super) fn request_backup(client: &Client, path: &Path) -> Result<BackupReport> {
    let disk = RealDisk::default();
    let target = BackupTarget::check(&disk, client.directory(), path)?;
    let path = target.real_path();
    let nearest = path.ancestors().find_map(|dir| Some(CanWriteDirectory { id: file_id_at(dir)?, path: dir.into() }));
    match nearest.map_or(Ok(false), |call| client.call(&call)) {
        Ok(true) => checkpoint_at(client, &disk, &path),
        Ok(false) => target.fill(|dir| copy_export(client, &disk, dir)),
        Err(error) if matches!(error.kind(), ErrorKind::UnsupportedVersion { .. }) => {
            target.fill_through_older_release(|dir| checkpoint_at(client, &disk, dir))
        }
        Err(error) => Err(error),
    }
}

/// Lets the owner write to `path`, which has no backup, and checks that this process finds one there afterwards.
fn checkpoint_at(client: &Client, disk: &dyn Disk, path: &Path) -> Result<BackupReport> {
    let report = client.call(&Checkpoint { target: path.to_owned() })?;
    if disk.entry(&path.join(CLEAN_SHUTDOWN)).is_err() || reject_incomplete_backup(disk, path).is_err() {
        let reason = "the application has written the backup to this path in its own mount namespace, where this process \
                      does not find it; choose a directory that both see";
        return Err(Error::illegal_state(reason).at_file(path));
    }
    Ok(report)
}

fn copy_export(client: &Client, disk: &dyn Disk, dir: &Path) -> Result<BackupReport> {
    let export = client.call(&ExportBackup {})?;
    let copied = export.copy_to(disk, client.directory(), dir);
    let _ = client.call(&RemoveBackupExport { name: export.name }); // the end of the session removes it too
    copied
}
