//! Tools that verify, dump and repair a data directory without opening a broker.
//!
//! - [`verify()`] reads all files, checks them against each other, and changes nothing.
//! - [`verify_live`] checks a directory that a broker has open, and says what it had to leave out.
//! - [`dump()`] prints files as text. It takes no lock.
//! - [`repair()`] makes a directory usable again. Its caller chooses which data may be lost.
//!
//! All data is read with system calls instead of memory maps, so that a failing device causes an error and not a
//! signal. [`verify()`] and [`repair()`] lock the directory, and fail with
//! [`DirectoryLocked`](crate::ErrorKind::DirectoryLocked) if a broker has it open.
//!
//! # Severity of findings
//!
//! | severity | meaning |
//! |---|---|
//! | error | records are lost or unreadable, or a read may return a wrong result; opening does not fix it |
//! | warning | the next open truncates, rebuilds or ignores the data, or another tool would reject it |
//! | note | informational |
//!
//! # Limits
//!
//! These tools do not interpret the records of internal topics. They report what the next open will do with a torn write,
//! but leave it in place. [`verify()`] and a dry run replay the journal in memory, with the code that an open uses.

mod dump;
mod finding;
mod inspect;
mod locked_directory;
mod repair;
mod verify;

pub use dump::file::{DumpOptions, dump};
pub use finding::{Finding, Severity};
pub use repair::directory::{LostRecords, RepairOptions, RepairReport, RepairStep, repair};
pub(crate) use repair::on_open::skip_corrupt_batches;
pub use verify::directory::verify;
pub use verify::live::verify_live;
pub use verify::report::Verification;
#[cfg(feature = "_scheduler")]
pub(crate) use {repair::directory::repair_with_disk, verify::directory::verify_with_disk};
