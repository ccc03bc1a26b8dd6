//! The `consumer` group protocol (KIP-848), in which the coordinator assigns the partitions.
//!
//! [`ConsumerProtocolGroup`] is a pure state machine, with no clock, log, thread or randomness. It returns the records for each
//! event, and changes only when they are applied. The members' timers are the only state that is not in the records.
//!
//! There are three epochs. Each change of members, subscriptions or topics bumps the *group epoch*. An assignor then
//! computes the *target assignment* for that epoch, at most once per assignment interval. Each *member epoch* advances
//! to the target's epoch through heartbeats, once the member has revoked the partitions that it loses.
//!
//! | state | meaning |
//! |---|---|
//! | `Empty` | there are no members |
//! | `Assigning` | the target assignment belongs to an older group epoch |
//! | `Reconciling` | some members have not reached their target assignment |
//! | `Stable` | all members have their target assignment |
//!
//! | module | responsibility |
//! |---|---|
//! | `group_records` | the persistent state of a group, built from its records |
//! | `draft` | a tentative change, in which each step sees the records of the earlier steps |
//! | `heartbeat`, `admission`, `removal` | the members' requests and their validation |
//! | `subscriptions`, `targets`, `reconcile` | the group epoch, the target assignment and the member epoch, respectively |
//!
//! A group cannot change its protocol while it has members (`group.consumer.migration.policy=disabled`). A classic
//! member that joins a KIP-848 group gets `InconsistentGroupProtocol`, and a KIP-848 member that joins a classic group
//! gets `GroupIdNotFound`. An empty group is converted, after tombstones are written for its old records.
//!
//! Follows Kafka's `ConsumerGroup` and `GroupMetadataManager`. Tests compare the responses and records with traces of
//! Kafka's coordinator on random event sequences.

mod admission;
mod commit;
mod config;
mod description;
mod draft;
mod group;
mod group_records;
mod heartbeat;
mod metadata_hash;
mod reconcile;
mod removal;
mod subscriptions;
mod targets;
#[cfg(test)]
mod tests;
mod timers;
mod topics_image;

pub(crate) use config::ConsumerProtocolConfig;
#[cfg(feature = "server")]
pub(crate) use description::{ConsumerGroupDescription, ConsumerMemberDescription};
pub(crate) use group::ConsumerProtocolGroup;
#[cfg(test)]
pub(crate) use tests::TestTopics;
pub(crate) use topics_image::{BrokerTopics, TopicsImage};
