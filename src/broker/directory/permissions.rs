//! Whether this user may write what a broker writes.
//!
//! A directory that another user had open once, root most of all, may hold files that only that user may write. Opening it
//! needs none of them, and the first record would fail.

use std::io;
use std::path::Path;

use crate::error::{Error, Result};
use crate::segment::SegmentFile;
use crate::sys::{Disk, Owner, TEMPORARY, access, owner};
use crate::topic::{METRICS_BESIDE, PRODUCER_IDS_BESIDE, parse_partition_dir, topic_of_file};

/// Refuses a data directory with `names` in it if this user may not write to it, to the directory of a partition, or to the
/// segment that is appended to. The other files are replaced, which is up to their directory; but for what an earlier
/// user left of that.
pub(super) fn check_writable(path: &Path, names: &[String], disk: &dyn Disk) -> Result<()> {
    check(path, true)?;
    for name in names {
        let path = path.join(name);
        if let Some((topic, _)) = parse_partition_dir(name).filter(|_| path.is_dir()) {
            let is_ours = names.iter().any(|name| topic_of_file(name) == Some(topic));
            let found = disk.names(&path);
            let has_log = |names: &Vec<String>| names.iter().any(|name| SegmentFile::Log.base_of(name).is_some());
            if !is_ours && !found.as_ref().is_ok_and(has_log) {
                continue; // somebody else's, which only looks like one
            }
            check(&path, true)?;
            let names = found.map_err(|error| Error::io("list", &path, error))?;
            let logs = names.iter().filter(|name| SegmentFile::Log.base_of(name).is_some());
            let left = names.iter().filter(|name| *name == TEMPORARY);
            logs.max().into_iter().chain(left).try_for_each(|name| check(&path.join(name), false))?;
        } else if [TEMPORARY, PRODUCER_IDS_BESIDE, METRICS_BESIDE].contains(&name.as_str()) {
            check(&path, false)?;
        }
    }
    Ok(())
}

/// What cannot be asked, or is refused for another reason, is left to whoever writes there.
fn check(path: &Path, is_dir: bool) -> Result<()> {
    match access(path, is_dir) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(not_writable("write to it", path, error)),
        _ => Ok(()),
    }
}

/// The error of an operation that the system refused on `path`; where that was for want of a permission, with the owner and
/// what to do.
pub(super) fn not_writable(operation: &'static str, path: &Path, error: io::Error) -> Error {
    let found = if error.kind() == io::ErrorKind::PermissionDenied { owner(path) } else { None };
    let reason = match found {
        None => return Error::io(operation, path, error),
        Some(Owner::Ours { mode }) => format!("{error}; its mode, {mode:o}, does not let its owner write to it"),
        Some(Owner::Other { owner, user }) => format!(
            "{error}; it belongs to user {owner}, and this process runs as user {user}: open the data directory as {owner}, or \
             have everything in it given to {user} (chown -R); for reading alone there is ReadOnlyBroker"
        ),
    };
    Error::io(operation, path, io::Error::new(error.kind(), reason))
}
