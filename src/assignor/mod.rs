//! Kafka's partition assignors, which distribute the partitions of a group's subscribed topics among its members.
//!
//! | name | type | assignment |
//! |---|---|---|
//! | `range` | [`RangeAssignor`] | a contiguous range of each topic's partitions for each member |
//! | `roundrobin` | [`RoundRobinAssignor`] | one partition to each member in turn |
//! | `sticky` | [`StickyAssignor`] | balanced, and most partitions keep their owner |
//! | `cooperative-sticky` | [`CooperativeStickyAssignor`] | as `sticky`, but a partition moves in two rebalances |
//! | `uniform` | [`UniformAssignor`] | balanced and sticky, computed by the coordinator |
//!
//! Each assignor is a pure function of the subscriptions: it uses no clock and no randomness, and the order of the
//! members does not matter. [`IndexedAssignmentInput`] maps partitions and members to indexes, and [`OwnershipClaims`] holds the previous owners.
//! The last three assignors share the algorithm for members with different subscriptions ([`heterogeneous`]).
//!
//! No assignor is rack-aware, because an embedded log has no replicas.

mod claims;
mod cooperative_sticky;
mod heterogeneous;
mod homogeneous;
mod names;
mod partition_list;
mod pool;
mod range;
mod round_robin;
mod sticky;
#[cfg(test)]
mod tests;
mod uniform;

pub use cooperative_sticky::CooperativeStickyAssignor;
pub(crate) use names::{client_assignor, server_assignor};
pub(crate) use partition_list::{read_partitions, write_partitions};
pub use range::RangeAssignor;
pub use round_robin::RoundRobinAssignor;
pub use sticky::StickyAssignor;

use claims::OwnershipClaims;
use pool::IndexedAssignmentInput;
use uniform::UniformAssignor;
