//! Reloadable configuration files, which an operator may change while the server runs.

use std::fmt::Display;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::error::{Error, Result};
use crate::sync::{Arc, ArcSwap, Mutex};
use crate::sys::IoContext;

const MAX_FILE_BYTES: u64 = 16 << 20;

type LoadFn<T> = dyn Fn(&[PathBuf]) -> Result<T> + Send + Sync;

/// The metadata by which a change to a file is detected, or `None` if the file does not exist.
type FileChangeMetadata = Option<(Option<SystemTime>, u64, Permissions)>;

/// The most recent valid value parsed from a set of files.
pub(super) struct Reloadable<T> {
    files: Vec<PathBuf>,
    load: Box<LoadFn<T>>,
    /// Two snapshots of the files' metadata, for detecting changes: one from the last load attempt, and one from the
    /// last periodic check.
    metadata_at_last_load_and_check: Mutex<[Vec<FileChangeMetadata>; 2]>,
    value: ArcSwap<T>,
}

impl<T> Reloadable<T> {
    pub(super) fn new<'a>(
        files: impl IntoIterator<Item = &'a Path>,
        load: impl Fn(&[PathBuf]) -> Result<T> + Send + Sync + 'static,
    ) -> Result<Self> {
        let absolute = |file| std::path::absolute(file).context("resolve the path", file);
        let files = files.into_iter().map(absolute).collect::<Result<Vec<_>>>()?;
        let metadata_at_last_load_and_check = Mutex::new([stamps(&files), Vec::new()]);
        Ok(Reloadable {
            value: ArcSwap::from_pointee(load(&files)?),
            files,
            load: Box::new(load),
            metadata_at_last_load_and_check,
        })
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.value.load_full()
    }

    /// Reloads the files if they have changed since the last load, and have not changed again since the previous call.
    /// Returns whether the parsed value was replaced.
    ///
    /// Waiting for one more call avoids reading a half-written file. For example, an ACL file that still lacks its deny
    /// rules would allow too much.
    pub(super) fn reload(&self) -> bool {
        let [loaded, seen] = &mut *self.metadata_at_last_load_and_check.lock();
        if std::mem::replace(seen, stamps(&self.files)) != *seen || seen == loaded {
            return false;
        }
        let is_new = match (self.load)(&self.files) {
            Ok(_) if stamps(&self.files) != *seen => return false,
            Ok(value) => {
                self.value.store(Arc::new(value));
                tracing::info!("reloaded {:?}", self.files);
                true
            }
            Err(error) => {
                tracing::error!("could not reload a changed file, so its previous content stays in effect: {error}");
                if error.is_retriable() {
                    return false;
                }
                false
            }
        };
        loaded.clone_from(seen);
        is_new
    }
}

fn stamps(files: &[PathBuf]) -> Vec<FileChangeMetadata> {
    let stamp = |file| fs::metadata(file).ok().map(|file| (file.modified().ok(), file.len(), file.permissions()));
    files.iter().map(stamp).collect()
}

/// Who may be allowed to read a configuration file. Each discriminant is the mask of Unix permission bits that the file
/// must not have. Every mask forbids world-writable files.
#[derive(Clone, Copy)]
pub(super) enum AllowedFileReaders {
    Anybody = 0o002,
    Group = 0o007,
    Owner = 0o077,
}

/// Checks a file's size and permissions, and returns its text with line endings normalized to `\n`.
pub(super) fn read(path: &Path, readers: AllowedFileReaders) -> Result<String> {
    let failed = |error| Error::io("read the file", path, error);
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || MAX_FILE_BYTES < metadata.len() {
        return Err(invalid_file_error(path, "expected a regular file of at most 16 MiB"));
    }
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & readers as u32 != 0 {
        return Err(invalid_file_error(
            path,
            "this file is readable or writable by other users: restrict it with chmod 600",
        ));
    }
    #[cfg(not(unix))]
    let _ = readers;
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)).map_err(failed)?;
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| {
        invalid_file_error(
            path,
            "this file is not UTF-8 text: save it as UTF-8, and convert certificates and keys to PEM",
        )
    })?;
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// Parses each line of a file that is neither empty nor a comment.
pub(super) fn read_lines<T>(
    path: &Path,
    readers: AllowedFileReaders,
    parse: impl Fn(&str) -> std::result::Result<T, String>,
) -> Result<Vec<T>> {
    let text = read(path, readers)?;
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(line, number)| {
            parse(line).map_err(|reason| invalid_file_error(path, format!("line {number}: {reason}")))
        })
        .collect()
}

pub(super) fn invalid_file_error(path: &Path, reason: impl Display) -> Error {
    Error::illegal_argument(reason.to_string()).at_file(path)
}
