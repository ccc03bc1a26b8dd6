//! Kafka's assignors: how the partitions of the topics that a group subscribes to are shared out among its members.
//!
//! | name | by | |
//! |---|---|---|
//! | `range` | [`RangeAssignor`] | neighbouring partitions of each topic |
//! | `roundrobin` | [`RoundRobinAssignor`] | one partition each in turn |
//! | `sticky` | [`StickyAssignor`] | as many for each, and most stay where they are |
//! | `cooperative-sticky` | [`CooperativeStickyAssignor`] | the same, in two rounds |
//! | `uniform` | [`UniformAssignor`] | the same, by the coordinator |
//!
//! All are functions of what members say: no clock, no chance, and the order in which members are listed means nothing.
//! [`Pool`] turns topics and members into numbers, [`Claims`] says who had what, and the last three share how they deal with
//! members that subscribe to different topics ([`heterogeneous`]).
//!
//! None of them looks at racks, as an embedded log has no replicas in any.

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

use claims::Claims;
use pool::Pool;
use uniform::UniformAssignor;
