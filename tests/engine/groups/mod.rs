//! Consumer groups: membership, rebalances and committed offsets.

mod commit_deleted_topic;
mod commit_failures;
mod commits;
mod consumer_protocol;
mod expiry;
mod failover;
mod membership;
mod new_partitions;
mod offsets_topic;
mod read_only;
mod reassignment;
pub(crate) mod rebalance;
mod restarts;
mod timeouts;
