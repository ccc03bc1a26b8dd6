//! The `consumer` group: the coordinator shares out the partitions, and tells each member what it is to have (KIP-848).
//!
//! [`ModernGroup`] is a function of what it is told: no clock, no log, no thread, no randomness. It answers with the records
//! that an event asks for, and changes only by applying them; only the times since when members are silent are kept beside.
//!
//! Three epochs tell how far the group is. Each change of members, subscriptions or topics begins an epoch of the *group*.
//! The *targets*, the partitions that members are to have, are computed for it by an assignor, at most once in an interval.
//! Each *member* goes from one epoch of the targets to the next by its heartbeats, when it has given up what it has to.
//!
//! | state | |
//! |---|---|
//! | `Empty` | there are no members |
//! | `Assigning` | the targets belong to an older epoch of the group |
//! | `Reconciling` | members are on their way to their targets |
//! | `Stable` | all have what they are to have |
//!
//! | file | |
//! |---|---|
//! | `group_records` | what the records say of a group: all of its state |
//! | `draft` | a change that is being worked out: each step sees the records of those before |
//! | `heartbeat`, `admission`, `removal` | what members ask for, and whether they may |
//! | `subscriptions`, `targets`, `reconcile` | the steps from a change to the partitions of a member: one for each epoch |
//!
//! A classic group is another thing, and none becomes one while it has members: a member of the one kind is refused by a
//! group of the other (`group.consumer.migration.policy=disabled`). With `InconsistentGroupProtocol` if it speaks the classic
//! protocol, else with `GroupIdNotFound`. A group without members makes room: its tombstones are written first.
//!
//! Rule: Kafka's `ConsumerGroup` and `GroupMetadataManager`, whose answers and records random stories are compared with.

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

pub(crate) use config::ModernConfig;
#[cfg(feature = "server")]
pub(crate) use description::ConsumerGroupDescription;
pub(crate) use description::ConsumerMemberDescription;
pub(crate) use group::ModernGroup;
pub(crate) use group_records::ConsumerGroupState;
#[cfg(test)]
pub(crate) use tests::TestTopics;
pub(crate) use topics_image::{BrokerTopics, TopicsImage};
