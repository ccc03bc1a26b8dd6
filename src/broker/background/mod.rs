//! The broker's background threads, and the schedule of their periodic tasks.
//!
//! Only [`threads`] spawns threads. The lower layers provide the loops that these threads run, so a simulation can run the
//! same work on its own thread instead. Nothing here is stored on disk.

#[cfg(feature = "simulation")]
mod manual;
pub(super) mod threads;
mod throttle;
