//! The broker's background threads, and the schedule of their periodic tasks.
//!
//! Only [`threads`] spawns threads. The lower layers provide the loops that these threads run, so a simulation can run the
//! same work on its own thread instead. Only the time of the last [expiry](task_schedule) is stored, in the file `wall-clock`.

#[cfg(feature = "simulation")]
mod manual;
pub(super) mod periodic_tasks;
mod task_schedule;
pub(super) mod threads;
mod throttle;
