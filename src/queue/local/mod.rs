//! Workers in the process that has the directory open.

mod combiner;
mod delivery;
mod exchange;
mod idle;
mod pool;

pub(super) use delivery::LocalDelivery;
pub(super) use exchange::ExchangeSlot;
pub(super) use idle::IdleWorkers;
pub(super) use pool::WorkerPool;
