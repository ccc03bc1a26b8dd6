//! Job ids, status, cancellation, unique and recurring jobs, priorities, limits and async workers.
//!
//! "Scenario N" refers to the numbered scenarios of the specification of jobs.

mod async_workers;
mod browser;
mod cancel;
mod compaction;
mod damage;
mod expiry;
mod forwarding;
mod limits;
mod logging;
mod outage;
mod purge;
mod rate_restarts;
#[cfg(feature = "cron")]
mod recurring;
mod reopening;
mod restore;
mod revival;
mod slow_disk;
mod status;
mod sync_order;
mod threads;
mod typed;
mod unavailable;
mod unique;
mod worker_faults;
pub(crate) mod world;
