//! Workers in another process than the one that has the directory open.
//!
//! For each [`RemotePool`], the owner keeps a local pool in its [`LentJobs`], and for each remote delivery a local one. All
//! rules of delivery therefore apply unchanged. When the session ends, the owner releases those deliveries.

pub(super) mod calls;
mod delivery;
mod lent_jobs;
mod pool;

pub(super) use delivery::RemoteDelivery;
pub(crate) use lent_jobs::LentJobs;
pub(super) use pool::RemotePool;
