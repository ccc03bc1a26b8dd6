//! The records of the internal topic `__consumer_offsets`: committed offsets and group state, byte for byte as Kafka
//! writes them.
//!
//! A key is an i16 record type and a body, always in the classic encoding. A value is an i16 version and a body. A
//! record without a value is a tombstone.
//!
//! | type | key | value |
//! |---|---|---|
//! | 0, 1 | group string, topic string, partition i32 | committed offset; type 0 is the legacy form, which is only read |
//! | 2 | group string | metadata of a classic group |
//! | 3 | group string | epoch of a `consumer` group |
//! | 4 | group string | legacy topic metadata; the value is not read, and only tombstones are written |
//! | 5 | group string, member id string | a member's metadata and subscription |
//! | 6 | group string | epoch of the target assignment |
//! | 7 | group string, member id string | a member's target assignment |
//! | 8 | group string, member id string | a member's current assignment |
//! | 11 | group string | epoch of a share group |
//! | 10, 12 to 14 | group string, member id string (not in 12) | share group membership; the value is not read, and only tombstones are written |
//! | 15 | group string | the partitions for which a share group has state |
//! | 16 | group string, pattern string | the topics that a pattern matches |
//! | others | | skipped |
//!
//! Values of the types 0 to 2 have the versions 0 to 4, of which 4 has the flexible encoding:
//!
//! | value of | fields | versions |
//! |---|---|---|
//! | 0, 1 | offset i64 | |
//! | | leader epoch i32, -1 for none | 3 and up |
//! | | metadata string, commit timestamp i64 | |
//! | | expire timestamp i64, -1 for none | 1 |
//! | | tag 0: topic id uuid | 4 |
//! | 2 | protocol type string, generation i32, protocol nullable string, leader nullable string | |
//! | | state timestamp i64, -1 for none | 2 and up |
//! | | array of members: member id string | |
//! | | ... instance id nullable string | 3 and up |
//! | | ... client id string, client host string | |
//! | | ... rebalance timeout i32, -1 for none | 1 and up |
//! | | ... session timeout i32, subscription bytes, assignment bytes | |
//!
//! Committed offsets are written in version 4. Those with an expire timestamp are written in version 1, which has
//! neither a leader epoch nor a topic id. Group metadata is written in version 3.
//!
//! All other values have version 0 and the flexible encoding:
//!
//! | value of | fields |
//! |---|---|
//! | 3 | epoch i32; tag 0: metadata hash i64, 0 if absent |
//! | 5 | instance id nullable string, rack nullable string, client id string, client host string |
//! | | topics array of strings, pattern nullable string (written empty for none), rebalance timeout i32, -1 for none |
//! | | assignor nullable string |
//! | | tag 0, always written: u8 0, or for a member with the classic protocol u8 1 and the following |
//! | | ... session timeout i32, array of protocols: name string, metadata bytes |
//! | 6 | epoch i32; tag 0: timestamp i64, 0 if absent |
//! | 7 | array of topics: topic id uuid, partitions array of i32 |
//! | 8 | member epoch i32, -2 for a static member that has left temporarily; previous epoch i32, -1 for none |
//! | | state i8: 0 stable, 1 unrevoked partitions, 2 unreleased partitions |
//! | | assigned and pending revocation, each an array of topics: topic id uuid, partitions array of i32 |
//! | | ... tag 0: array of i32, the epoch in which each partition was assigned; the member epoch if absent |
//! | 11 | epoch i32, metadata hash i64 |
//! | 15 | initializing and initialized topics, each an array of: topic id uuid, name string, partitions array of i32 |
//! | | deleting topics, an array of: topic id uuid, name string |
//! | 16 | topics array of strings, version i64, timestamp i64 |
//!
//! Malformed input, including trailing bytes, returns an error and never panics. Memory is allocated only for data that
//! is present, not for a declared length or count. Decoding does not check that offsets, epochs and timestamps are
//! plausible.

mod committed_offset;
mod consumer_group_record;
mod consumer_member;
mod coordinator_record;
mod error;
mod group_metadata;
mod member_assignment;
mod share_group_record;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use committed_offset::{CommittedOffset, START_POSITION_METADATA};
pub(crate) use consumer_group_record::{ConsumerGroupRecord, GroupEpoch, ResolvedPattern, TargetAssignmentEpoch};
pub(crate) use consumer_member::ConsumerMember;
pub(crate) use coordinator_record::CoordinatorRecord;
pub(crate) use group_metadata::{GroupMetadata, MemberMetadata};
pub(crate) use member_assignment::{MemberAssignment, MemberState, TopicIdPartition};
pub(crate) use share_group_record::{ShareGroupRecord, ShareStatePartitionMetadata, TopicWithShareState};
