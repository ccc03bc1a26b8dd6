//! Consumer groups: their membership and their committed offsets.
//!
//! - [`machine`] is the state machine, without a clock, log or thread.
//! - [`GroupCoordinator`] drives it and stores its records in the internal topic `__consumer_offsets`. Persistent state is
//!   written to the log before it changes in memory, and opening the broker replays the topic.
//! - [`record`] encodes those records in Kafka's format.
//!
//! In a [`classic`] group, the leader assigns the partitions. In a [`modern`] group (KIP-848), the coordinator does.
//! Membership is stored too, but in-process members do not survive a restart.
//!
//! A committed offset is deleted only when it has been unused for `offsets.retention.minutes`, or when it, its group or
//! its topic is deleted. The topic is compacted, so its size is proportional to the live state.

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

pub(crate) use coordinator::GroupCoordinator;
pub(crate) use coordinator::administration::SHARE_PROTOCOL_TYPE;
pub(crate) use coordinator::start_offsets::is_start_placeholder;
pub(crate) use coordinator::transactional::TransactionalCommit;
#[cfg(feature = "server")]
pub(crate) use coordinator::wire;
pub use description::{GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription};
pub(crate) use event::{GroupError, GroupResponse, JoinGroupResponse, JoinedMember, MemberIdentity, Protocol};
pub(crate) use member::{InProcessMember, MemberSettings, PendingResponse};
pub(crate) use protocol::{Assignment, Subscription};
pub(crate) use read_only::GroupsSnapshot;
pub(crate) use record::{TopicIdPartition, TopicWithShareState};

/// Fuzz target: decodes a record and, if it can be encoded, checks that it round-trips.
#[cfg(feature = "_fuzzing")]
pub(crate) fn fuzz_offsets_record_round_trip(key: &[u8], value: Option<&[u8]>) {
    use record::CoordinatorRecord;
    let Ok(record) = CoordinatorRecord::decode(key, value) else { return };
    let (mut key, mut value) = (Vec::new(), Vec::new());
    let Ok(has_value) = record.encode(&mut key, &mut value) else { return };
    let again = CoordinatorRecord::decode(&key, has_value.then_some(&value)).expect("an encoded record must decode");
    let (mut second_key, mut second_value) = (Vec::new(), Vec::new());
    assert_eq!(again.encode(&mut second_key, &mut second_value), Ok(has_value));
    assert_eq!((second_key, second_value), (key, value));
}
