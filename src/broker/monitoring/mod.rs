//! Statistics and metrics of a broker.
//!
//! [`stats`] is the public snapshot. [`metrics`] defines the Prometheus metrics, and [`publisher`] exports them. Metric
//! names are stable.
//!
//! The only file is the metrics file, which is never synced. A crash can leave a stale one, which the next open removes.

mod metrics;
mod misses;
pub(super) mod publisher;
#[cfg(feature = "metrics")]
mod recorder;
pub(super) mod replica;
pub(super) mod stats;
