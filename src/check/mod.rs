//! Tools for data directories that, but for one, nobody has open: looking for damage, showing what is there, repairing.
//!
//! - [`verify()`] reads everything, compares what can be compared, and changes nothing.
//! - [`verify_live`] does that for what no longer changes of a directory that somebody has open.
//! - [`dump()`] prints files so that a person can read them. It takes no lock.
//! - [`repair()`] makes a directory openable again, with what may be lost chosen by its caller.
//!
//! Everything is read through files and not through maps, so that a failing device is an error value and not a signal.
//! [`verify()`] and [`repair()`] take the lock of the directory: [`DirectoryLocked`](crate::ErrorKind::DirectoryLocked) says
//! that a broker has it.
//!
//! # How bad a finding is
//!
//! | severity | meaning |
//! |---|---|
//! | error | records are lost or cannot be read, or an answer may be wrong; opening does not heal it |
//! | warning | the next open cuts, rebuilds or ignores it; or another tool would object |
//! | note | worth knowing |
//!
//! # What this layer does not do
//!
//! It does not look into the records of the engine's own topics, and runs no recovery: what the next open will do to a torn
//! end is said but not done.

mod dump;
mod finding;
mod inspect;
mod locked_directory;
mod repair;
mod verify;

pub use dump::file::{DumpOptions, dump};
pub use finding::{Finding, Severity};
pub use repair::directory::{LostRecords, RepairOptions, RepairReport, RepairStep, repair};
pub use verify::directory::verify;
pub use verify::live::verify_live;
pub use verify::report::Verification;
