//! File operations whose standard library API differs between Unix and Windows.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as platform;
#[cfg(windows)]
use windows as platform;

pub(super) use platform::{
    identity, lock, lock_shared, open_to_read, read_at, remove_dir, remove_file, rename, reserve, sync, sync_dir,
    write_at,
};
