//! Reading and clearing the possible losses that are on record in a data directory.

use std::path::Path;

use super::ReadOnlyBroker;
use crate::clock::{Clock, SystemClock};
use crate::error::Result;
use crate::jobs::keep_losses_for_jobs;
use crate::log::PossibleLoss;
use crate::sys::RealDisk;
use crate::topic::list_data_directory;

/// Returns the possible losses that are on record in a data directory, oldest first. A broker may have it open.
///
/// A record that cannot be read is returned as a loss whose details are unknown.
///
/// # Errors
///
/// [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory), or the error from listing the directory.
pub fn possible_losses(directory: impl AsRef<Path>) -> Result<Vec<PossibleLoss>> {
    let (disk, path) = (RealDisk::default(), directory.as_ref());
    list_data_directory(&disk, path)?;
    Ok(PossibleLoss::read_all(&disk, path))
}

/// Durably removes the possible losses from the record of a data directory, and returns them. Call it once you have dealt with
/// them. A broker may have the directory open, but its [recovery report](crate::Broker::recovery) does not change.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let dir = dir.path();
/// # thalweg::Broker::open(dir)?.close()?;
/// for loss in thalweg::admin::clear_possible_losses(dir)? {
///     println!("cleared: {loss}");
/// }
/// assert!(thalweg::admin::possible_losses(dir)?.is_empty());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory), or an error of the operating system.
pub fn clear_possible_losses(directory: impl AsRef<Path>) -> Result<Vec<PossibleLoss>> {
    let (disk, path) = (RealDisk::default(), directory.as_ref());
    list_data_directory(&disk, path)?;
    keep_losses_for_jobs(&disk, path, SystemClock.now())?;
    PossibleLoss::clear_all(&disk, path)
}

impl ReadOnlyBroker {
    /// Returns the possible losses that are on record now, like [`possible_losses`].
    pub fn possible_losses(&self) -> Vec<PossibleLoss> {
        PossibleLoss::read_all(&*self.layout().disk, &self.layout().dir)
    }
}
