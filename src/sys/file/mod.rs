//! File types built on [`Disk`](super::Disk): append-only files, their readers, and atomically replaced files.
//!
//! - `append_file` is the writer's side of a log file, and `followed_file` is the view of a read-only process.
//! - `file_bytes` gives readers the published prefix of either, through a memory map or `pread`.
//! - `open_files` limits the open descriptors and maps. A `handle` reopens its file after an eviction.
//! - `journal_tail` keeps the newest appends to a file until the journal has copied them.
//! - `pacer` keeps background I/O from delaying commits, and `removal` deletes a large file at that pace.
//! - `replace` replaces a small file so that a power loss leaves either the old or the new content.
//! - `block_buffer` is aligned memory for direct I/O, and `huge_page` makes it contiguous.
//! - `deferred_drop` postpones slow drops, and `full_io` retries short reads and writes.

pub(super) mod append_file;
pub(super) mod block_buffer;
pub(super) mod deferred_drop;
pub(super) mod file_bytes;
pub(super) mod followed_file;
pub(super) mod full_io;
mod handle;
pub(super) mod huge_page;
mod journal_tail;
pub(super) mod open_files;
pub(super) mod pacer;
#[cfg(test)]
pub(super) mod positional_io;
pub(super) mod removal;
pub(super) mod replace;
pub(super) mod small_files;
