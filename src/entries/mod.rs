//! The kinds of entry that a data directory can hold.
//!
//! [`table`] describes each kind once. `verify`, `dump`, backups and the replica's image ask it what a name means, and
//! `THALWEG_RENEW=1 cargo test --lib entries::` copies it to the manual. This module does no I/O.
//!
//! # Invariants
//!
//! - The table describes every name that the engine creates in a data directory. In the project's tests, the simulated disk panics
//!   at any other.
//! - A backup deletes from its target only the kinds that are not [`Backup::Omitted`], and a restore writes only the files of
//!   [an image](is_image_file). Their patterns must therefore match no path, and should match no file of a user. That of a partition
//!   can, so a backup also looks into such a directory.

mod checksummed;
mod names;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use checksummed::ChecksummedText;
pub(crate) use names::*;
pub(crate) use table::*;

/// A row of the table.
#[derive(Debug)]
pub(crate) struct EntryKind {
    /// The name, or a [pattern](name_matches) of names.
    pub(crate) name: &'static str,
    pub(crate) format: Format,
    pub(crate) usage: Use,
    pub(crate) backup: Backup,
    #[cfg(test)]
    owner_and_description: (&'static str, &'static str),
}

/// The content of an entry, which selects how `dump` prints it and how `verify` reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Directory,
    /// Only the name matters.
    Empty,
    /// The tools do not open it. Closing `.lock`, for example, would release the record lock of a broker in the same process.
    Opaque,
    Text,
    /// See [`ChecksummedText`].
    Checksummed,
    Batches,
    OffsetIndex,
    TimeIndex,
    TxnIndex,
    Snapshot,
}

/// Why an entry exists, which selects what `verify` says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    Regular,
    /// Kafka or the file system has created it, and thalweg never changes it.
    Foreign,
    /// It exists during one operation, and after that was interrupted.
    Temporary,
    /// A stage of replacing or deleting a segment, which the next open completes.
    Replacement,
    /// A directory that is no longer a partition.
    Retired,
    /// Damaged data that is kept for inspection.
    Quarantined,
}

/// How an entry gets into a backup, and into a directory that is restored from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backup {
    /// It is copied as it is, after the cut.
    Copied,
    /// It has its state at the instant of the cut.
    FromCut,
    /// It is derived from other entries.
    Rewritten,
    /// It is not carried over, but writing the copy can create one.
    Incidental,
    Omitted,
}

impl EntryKind {
    /// Returns the row of `table` that describes `name`.
    pub(crate) fn find(table: &'static [Self], name: &str) -> Option<&'static Self> {
        table.iter().find(|kind| name_matches(kind.name, name))
    }
}

/// Returns the files at the top of a data directory that a backup copies as they are, if they exist.
pub(crate) fn copied_files() -> impl Iterator<Item = &'static str> {
    DATA_DIRECTORY.iter().filter(|kind| kind.backup == Backup::Copied).map(|kind| kind.name)
}

/// Returns whether writing a backup or a restore can create an entry with this name, besides the marker of an incomplete one.
pub(crate) fn is_backup_entry(name: &str) -> bool {
    EntryKind::find(DATA_DIRECTORY, name).is_some_and(|kind| kind.backup != Backup::Omitted)
}

/// Returns whether the image in a replica can have a file with this name. No such name leads outside its directory.
pub(crate) fn is_image_file(name: &str) -> bool {
    EntryKind::find(DATA_DIRECTORY, name).is_some_and(|kind| matches!(kind.backup, Backup::Copied | Backup::FromCut))
}
