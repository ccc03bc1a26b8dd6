//! Files that an operator may change while the server runs.

use std::fmt::Display;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::error::{Error, Result};
use crate::sync::{Arc, ArcSwap, Mutex};

const LEN_MAX: u64 = 16 << 20;

type Load<T> = dyn Fn(&[PathBuf]) -> Result<T> + Send + Sync;

/// By what a change of a file is noticed; `None` if it is not there.
type Stamp = Option<(Option<SystemTime>, u64, Permissions)>;

/// What some files said when they last made sense.
pub(super) struct Loaded<T> {
    files: Vec<PathBuf>,
    load: Box<Load<T>>,
    /// Those of the last attempt to load, and those of the last look.
    stamps: Mutex<[Vec<Stamp>; 2]>,
    value: ArcSwap<T>,
}

impl<T> Loaded<T> {
    pub(super) fn new<'a>(
        files: impl IntoIterator<Item = &'a Path>,
        load: impl Fn(&[PathBuf]) -> Result<T> + Send + Sync + 'static,
    ) -> Result<Self> {
        let absolute = |file| std::path::absolute(file).map_err(|error| Error::io("find the file", file, error));
        let files = files.into_iter().map(absolute).collect::<Result<Vec<_>>>()?;
        let stamps = Mutex::new([stamps(&files), Vec::new()]);
        Ok(Loaded { value: ArcSwap::from_pointee(load(&files)?), files, load: Box::new(load), stamps })
    }

    pub(super) fn get(&self) -> Arc<T> {
        self.value.load_full()
    }

    /// Reads files that have changed, and not since the last look: half of the rules can allow more than all of them.
    /// Returns whether the value is new.
    pub(super) fn reload(&self) -> bool {
        let [loaded, seen] = &mut *self.stamps.lock();
        if std::mem::replace(seen, stamps(&self.files)) != *seen || seen == loaded {
            return false;
        }
        let is_new = match (self.load)(&self.files) {
            Ok(_) if stamps(&self.files) != *seen => return false,
            Ok(value) => {
                self.value.store(Arc::new(value));
                tracing::info!("read again: {:?}", self.files);
                true
            }
            Err(error) => {
                tracing::error!("a changed file cannot be used, so its old content still holds: {error}");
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

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file| fs::metadata(file).ok().map(|file| (file.modified().ok(), file.len(), file.permissions()));
    files.iter().map(stamp).collect()
}

/// Who may read a file, as the bits of its mode that it must not have. Other users may change none.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    Anybody = 0o002,
    Group = 0o007,
    Owner = 0o077,
}

/// The text of a file, with `\n` at the ends of its lines.
pub(super) fn read(path: &Path, readers: Readers) -> Result<String> {
    let failed = |error| Error::io("read the file", path, error);
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || LEN_MAX < metadata.len() {
        return Err(unusable(path, "this is not a file of at most 16 MiB"));
    }
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&metadata) & readers as u32 != 0 {
        return Err(unusable(path, "other users can read or change this file: take their rights away with chmod 600"));
    }
    #[cfg(not(unix))]
    let _ = readers;
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(LEN_MAX).read_to_end(&mut bytes)).map_err(failed)?;
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| {
        unusable(
            path,
            "this is not text in UTF-8: save text with that encoding, and convert certificates and keys to PEM",
        )
    })?;
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// Has `parse` read each line that is neither empty nor a comment.
pub(super) fn read_lines<T>(
    path: &Path,
    readers: Readers,
    parse: impl Fn(&str) -> std::result::Result<T, String>,
) -> Result<Vec<T>> {
    let text = read(path, readers)?;
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(line, number)| parse(line).map_err(|reason| unusable(path, format!("line {number}: {reason}"))))
        .collect()
}

pub(super) fn unusable(path: &Path, reason: impl Display) -> Error {
    Error::illegal_argument(reason.to_string()).at_file(path)
}
