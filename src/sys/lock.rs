//! The lock files of a data directory, and the process id stored in them.

use std::fs::File;
use std::io::{self, Read, Seek, Write};

/// The names of the two files that a broker locks in its data directory. `lock` is the dedicated lock file. `marker` is
/// `meta.properties`, which is never rewritten. If a user deletes the lock file because it looks stale, the lock on
/// `meta.properties` still excludes other processes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockFiles {
    pub(crate) lock: &'static str,
    #[cfg_attr(
        any(not(unix), thalweg_portable),
        allow(dead_code, reason = "the lock file suffices on these platforms")
    )]
    pub(crate) marker: &'static str,
}

/// The reason why the directory lock could not be acquired.
#[derive(Debug)]
pub(crate) enum LockFailure {
    /// Another owner holds the lock. Its process id, if known, comes from the lock file or from the kernel.
    Held(Option<u32>),
    /// The file could not be opened or locked.
    Io(io::Error),
}

/// Reads the owner's process id from a lock file.
pub(super) fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// Writes this process's id into a lock file, so that another process that fails to get the lock can name the holder in
/// its error message. Hard-linked copies of a directory share the lock with the file, so the id is right for all of its names.
pub(super) fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}
