//! The check, at open, that this user can write the files that the broker needs.
//!
//! If another user, typically root, once had the directory open, it may contain files that only that user can write.
//! Without this check, the open would succeed and the first append would fail.

use std::io;
use std::path::Path;

use crate::entries::{
    METRICS_TEMP, PRODUCER_IDS_TEMP, RESTORES_TEMP, TEMP_FILE_NAME, parse_partition_dir, topic_name_from_file_name,
};
use crate::error::{Error, Result};
use crate::segment::{SegmentFile, segment_bases};
use crate::sys::{Disk, FileOwner, access, owner};

/// Fails unless the current user can write to the data directory, each partition directory, each active segment, and
/// any leftover temporary files. `names` holds the names of the data directory's entries. Other files need no check:
/// the broker replaces them with a rename, which only needs write permission on their directory.
pub(super) fn check_writable(path: &Path, names: &[String], disk: &dyn Disk) -> Result<()> {
    check_write_access(path, true)?;
    for name in names {
        let path = path.join(name);
        if let Some((topic, _)) = parse_partition_dir(name).filter(|_| path.is_dir()) {
            let has_topic_file = names.iter().any(|name| topic_name_from_file_name(name) == Some(topic));
            let found = disk.names(&path);

            if !has_topic_file && !found.as_ref().is_ok_and(|names| !segment_bases(names).is_empty()) {
                continue; // an unrelated directory whose name resembles a partition
            }
            check_write_access(&path, true)?;
            let Ok(names) = found else { continue }; // opening the log reports it, for this partition only
            let logs = names.iter().filter(|name| SegmentFile::Log.parse_base_offset(name).is_some());
            let temp_files = names.iter().filter(|name| *name == TEMP_FILE_NAME);
            logs.max()
                .into_iter()
                .chain(temp_files)
                .try_for_each(|name| check_write_access(&path.join(name), false))?;
        } else if [TEMP_FILE_NAME, PRODUCER_IDS_TEMP, METRICS_TEMP, RESTORES_TEMP].contains(&name.as_str()) {
            check_write_access(&path, false)?;
        }
    }
    Ok(())
}

/// Fails if write access to `path` is denied. Other errors are ignored here, and reported by the later write.
fn check_write_access(path: &Path, is_dir: bool) -> Result<()> {
    match access(path, is_dir) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(permission_error("write to it", path, error))
        }
        _ => Ok(()),
    }
}

/// Converts an I/O error on `path` into an [`Error`]. For a permission error, the message includes the file's owner or
/// mode, and advice.
pub(super) fn permission_error(operation: &'static str, path: &Path, error: io::Error) -> Error {
    let found = if error.kind() == io::ErrorKind::PermissionDenied { owner(path) } else { None };
    let reason = match found {
        None => return Error::io(operation, path, error),
        Some(FileOwner::CurrentUser { mode }) => {
            format!("{error}; its mode {mode:o} does not allow its owner to write to it")
        }
        Some(FileOwner::Other { owner, user }) => format!(
            "{error}; it belongs to user {owner}, but this process runs as user {user}: open the data directory \
             as {owner}, change its owner to {user} (chown -R) if {owner} no longer needs it, or use \
             ReadOnlyBroker if you only need to read"
        ),
    };
    Error::io(operation, path, io::Error::new(error.kind(), reason))
}
