//! Workers in another process than the one that has the directory open.
//!
//! For each [`IpcPool`], the owner keeps a local pool in its [`LentJobs`], and for each remote delivery a local one. All
//! rules of delivery therefore apply unchanged. If the client disappears, the owner treats that as a crash of the worker. If the owner ends,
//! the jobs stay acquired in its files, and each pool begins its next session by claiming those that it still runs.

pub(super) mod calls;
mod delivery;
mod lent_jobs;
mod pool;

pub(super) use delivery::IpcDelivery;
pub(crate) use lent_jobs::{LentJobs, WorkerProcesses};
pub(super) use pool::IpcPool;
