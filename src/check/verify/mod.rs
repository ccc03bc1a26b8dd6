//! Consistency checks of a data directory.
//!
//! [`directory`] checks a closed directory and calls [`partition`] for each partition. [`live`] runs the same checks
//! on a directory that a broker may have open. Both return the [`report`].
//!
//! A problem in one file never stops the checks of the others. No data is modified.

pub(super) mod directory;
pub(super) mod live;
pub(super) mod partition;
pub(super) mod report;
