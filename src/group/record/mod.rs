//! The records of the internal topic `__consumer_offsets`: committed offsets and what is known of groups, byte for byte
//! as Kafka writes them, and the partition in which a group has its records.
//!
//! A key is an i16 record type and a body, always in the classic encoding. A value is an i16 version and a body. A
//! record without a value is a tombstone.
//!
//! | type | key | value |
//! |---|---|---|
//! | 0, 1 | group string, topic string, partition i32 | committed offset; 0 is the old form, read and not written |
//! | 2 | group string | metadata of a classic group |
//! | 3 | group string | epoch of a `consumer` group |
//! | 4 | group string | old form of its topics; the value is not read, and only tombstones are written |
//! | 5 | group string, member id string | what a member has said of itself |
//! | 6 | group string | epoch of the targets |
//! | 7 | group string, member id string | target: the partitions that a member is to have |
//! | 8 | group string, member id string | the partitions that it has |
//! | 11 | group string | epoch of a share group |
//! | 10, 12 to 14 | group string, and but for 12 member id string | what Kafka knows of its members; not read, only tombstones are written |
//! | 15 | group string | the partitions that a share group has state for |
//! | 16 | group string, pattern string | the topics that a pattern stands for |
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
//! Committed offsets are written in version 4, those with an expire timestamp in version 1, which holds neither leader
//! epoch nor topic id; group metadata in version 3.
//!
//! All other values have version 0 and the flexible encoding:
//!
//! | value of | fields |
//! |---|---|
//! | 3 | epoch i32; tag 0: metadata hash i64, 0 if it is not there |
//! | 5 | instance id nullable string, rack nullable string, client id string, client host string |
//! | | topics array of strings, pattern nullable string (written empty for none), rebalance timeout i32, -1 for none |
//! | | assignor nullable string |
//! | | tag 0, always written: u8 0, or u8 1 and what follows for a member that speaks the classic protocol |
//! | | ... session timeout i32, array of protocols: name string, metadata bytes |
//! | 6 | epoch i32; tag 0: timestamp i64, 0 if it is not there |
//! | 7 | array of topics: topic id uuid, partitions array of i32 |
//! | 8 | member epoch i32, -2 for a static member that will be back; previous epoch i32, -1 for none |
//! | | state i8: 0 stable, 1 unrevoked partitions, 2 unreleased partitions |
//! | | what it has, and what it is to give up, each as array of topics: topic id uuid, partitions array of i32 |
//! | | ... tag 0: array of i32, the epoch in which each partition was assigned; if not there, the member's |
//! | 11 | epoch i32, metadata hash i64 |
//! | 15 | topics whose state is being made, and those that have it, each as array of: topic id uuid, name string, partitions array
//! | | of i32; topics whose state is being deleted, as array of: topic id uuid, name string |
//! | 16 | topics array of strings, version i64, timestamp i64 |
//!
//! What does not follow these rules to the last byte is an error value, never a panic, and no length or count that a
//! record announces is allocated before its bytes are there. Whether offsets, epochs and timestamps make sense is not
//! looked at.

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

pub(crate) use committed_offset::CommittedOffset;
pub(crate) use consumer_group_record::{ConsumerGroupRecord, GroupEpoch, ResolvedPattern, TargetEpoch};
pub(crate) use consumer_member::ConsumerMember;
pub(crate) use coordinator_record::CoordinatorRecord;
pub(crate) use group_metadata::{GroupMetadata, MemberMetadata};
pub(crate) use member_assignment::{MemberAssignment, MemberState, TopicIdPartition};
pub(crate) use share_group_record::{ShareGroupRecord, SharedTopic, SharedTopics};
