//! Consistency checks of a data directory.
//!
//! [`directory`] checks a closed directory and calls [`partition`] for each partition. [`live`] checks only the sealed
//! segments of a directory that a broker may have open. Both return the [`report`].
//!
//! A problem in one file never stops the checks of the others. No data is modified, so a crash leaves at most a new lock
//! file.

pub(super) mod directory;
pub(super) mod live;
mod partition;
pub(super) mod report;
