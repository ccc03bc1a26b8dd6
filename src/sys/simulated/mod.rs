//! A simulated disk that tracks durable state separately from what the process sees.
//!
//! The process works on a real directory, which plays the role of the page cache, so maps, reads and names are real.
//! Every modification is also appended to a log of `DiskChange`s, and a `Device` tracks which of them are synced. A
//! power cut replays a prefix of that log and chooses which unsynced changes survive.
//!
//! - A file sync makes only that file's content and length durable, and a directory sync only that directory's entries.
//!   Real systems often do more, but do not guarantee it.
//! - Unsynced data survives in 512-byte sectors, in any order. A new length can survive without its content, which then
//!   reads as zeros or, rarely, as garbage. Each change of a directory entry is atomic.
//! - Sectors can survive without the length that covers them. They stay hidden in the file's last block until that
//!   block is rewritten. See [`SimulatedDisk::after`].
//! - [`Survival::OldNames`] violates the guarantee of a directory sync, as Btrfs does: former file names can reappear.
//! - After a failed sync, the pages are clean in the cache but not on the device, so a later sync writes nothing and
//!   succeeds. Each descriptor that was open at the time reports the error once. A descriptor opened later reports it
//!   only if no other descriptor has.

mod change;
mod clock;
mod content;
mod cut;
mod device;
mod disk;
mod fault;
mod file;
mod hold;
mod observer;
#[cfg(feature = "_scheduler")]
pub(super) mod socket;
mod state;
#[cfg(test)]
mod tests;
mod write_map;

pub use change::Operation;
pub use clock::SimulatedClock;
pub use cut::{Cut, Survival, Survived};
pub use disk::SimulatedDisk;
pub use fault::{Fault, OperationKind};
pub use hold::Held;
#[cfg(feature = "_scheduler")]
pub use observer::{Attempt, Observer};
