//! Continuous backup to another disk or to S3, and restoring from it. The [manual](crate::manual::replica) explains the setup.
//!
//! A broker with [`replica_url`](crate::BrokerConfig::replica_url) copies its directory in the background. [`ReplicaWriter`] shows its
//! progress and waits for it. [`Replica`] lists, verifies and restores the copy, also on another machine.
//!
//! ```
//! use std::time::Duration;
//! use thalweg::{Broker, BrokerConfig};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (dir, other_disk) = (tempfile::tempdir()?, tempfile::tempdir()?);
//! # let (data, other_disk) = (dir.path().join("data"), other_disk.path());
//! let config = BrokerConfig::new().replica_url(other_disk).replica_restore_if_missing(true);
//! let broker = Broker::open_with(&data, config.clone())?;
//! broker.queue("mail")?.job("welcome").push().wait()?;
//! broker.replica()?.flush(Duration::from_secs(30))?; // the job now survives the loss of this disk
//! broker.close()?;
//!
//! std::fs::remove_dir_all(&data)?;
//! let broker = Broker::open_with(&data, config)?;
//! assert_eq!(broker.queue("mail")?.len()?, 1);
//! # Ok(broker.close()?)
//! # }
//! ```

// The engine provides `with_image` and `finish_restore`, and calls `ReplicaHook`. `format` has the objects, `store` reads and writes
// them, `claims` decides who may write, `contents` and `history` interpret points, and `writer` publishes them. It keeps its
// `knowledge` of the replica as `notes` in the data directory.
//
// Invariants:
// - An object is created once, after everything that it names. A crash leaves only objects that nothing names.
// - A writer creates objects only in the epoch that it has claimed, and builds on the newest point that it finds after claiming.
// - A pack or increment that a manifest has dropped is never used again. So a successor reuses nothing that a stalled writer may delete.
// - Download threads end with the call that they help. So a failed restore can delete its target: no thread still writes there.

mod claims;
mod contents;
mod format;
mod history;
mod knowledge;
mod notes;
mod open;
mod reader;
mod restore;
mod store;
mod verify;
mod writer;

#[cfg(feature = "_fuzzing")]
pub(crate) use contents::decode_for_fuzzing;
pub use history::Point;
pub(crate) use open::{Host, open_broker, open_without_replica};
pub use reader::Replica;
pub use restore::{RestoreOptions, RestoreReport};
pub use verify::ReplicaVerification;
pub use writer::ReplicaWriter;

pub use crate::broker::{ReplicaState, ReplicaStats};
pub use crate::error::ReplicaFailure;
use crate::error::{Error, ErrorKind, Result};

fn replica_error(failure: ReplicaFailure, reason: impl Into<String>) -> Error {
    Error::new(ErrorKind::Replica { failure, reason: reason.into() })
}

fn failure_of(error: &Error) -> Option<ReplicaFailure> {
    match error.kind() {
        ErrorKind::Replica { failure, .. } => Some(*failure),
        _ => None,
    }
}

/// Separates damage, which a caller may work around, from the errors that say nothing about the replica.
fn separate_damage<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if failure_of(&error) != Some(ReplicaFailure::Damaged) => Err(error),
        result => Ok(result),
    }
}
