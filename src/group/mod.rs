//! Consumer groups: who is a member, and which offsets are committed.
//!
//! - [`machine`] is the state and its rules, without clock, log or thread.
//! - [`Coordinator`] runs it over the internal topic `__consumer_offsets`: what must survive is a record there first
//!   and memory second, and opening the topic replays it.
//! - [`record`] has the bytes of those records, which are Kafka's.
//!
//! A group is [`classic`], where one of the members shares out the partitions, or [`modern`], where the coordinator does. Its
//! members are recorded as well. Those in this process are gone when it ends.
//!
//! What is committed is forgotten when its group has not been used for `offsets.retention.minutes`, when the group or the
//! topic is deleted, and never otherwise. The topic is compacted, so that its size follows what is known.

mod classic;
mod coordinator;
mod description;
mod event;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod group;
mod local_members;
mod machine;
mod member;
#[cfg(feature = "server")]
mod member_memory;
mod modern;
mod offsets_log;
mod pending_commits;
mod pending_offsets;
mod protocol;
mod read_only;
mod record;
mod topic_index;

pub(crate) use coordinator::Coordinator;
pub(crate) use coordinator::administration::SHARE_PROTOCOL_TYPE;
pub(crate) use coordinator::start_offsets::has_yet_to_begin;
pub(crate) use coordinator::transactional::TransactionalCommit;
#[cfg(feature = "server")]
pub(crate) use coordinator::wire;
pub use description::{GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription};
pub(crate) use event::{Answer, Joined, JoinedMember, MemberIdentity, Protocol, Refusal};
pub(crate) use member::{Call, Member, MemberSettings};
pub(crate) use protocol::{Assignment, Subscription};
pub(crate) use read_only::RecordedGroups;
pub(crate) use record::{SharedTopic, TopicIdPartition};

/// Decodes a record and, if it can be written, checks that it reads as the same again. For the fuzzer.
#[cfg(feature = "_fuzzing")]
pub(crate) fn decode_offsets_record(key: &[u8], value: Option<&[u8]>) {
    use record::CoordinatorRecord;
    let Ok(record) = CoordinatorRecord::decode(key, value) else { return };
    let (mut key, mut value) = (Vec::new(), Vec::new());
    let Ok(has_value) = record.encode(&mut key, &mut value) else { return };
    let again = CoordinatorRecord::decode(&key, has_value.then_some(&value)).expect("what was written can be read");
    let (mut second_key, mut second_value) = (Vec::new(), Vec::new());
    assert_eq!(again.encode(&mut second_key, &mut second_value), Ok(has_value));
    assert_eq!((second_key, second_value), (key, value));
}
