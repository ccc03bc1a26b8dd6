//! Share groups (KIP-932): their members take records of one partition side by side, and acknowledge each by itself.
//!
//! - [`in_flight`] is the state of a partition and its rules, without clock, log or thread.
//! - [`SharePartition`] runs it: reads the records, writes down each change, ends locks and waits, and has [`dead_letters`]
//!   written.
//! - [`state_log`] is the topic `__share_group_state`, whose records are Kafka's, see [`state_record`].
//! - [`ShareGroups`] knows all groups, [`ShareMember`] what a member has subscribed to.
//! - [`queue_settings`] stores the settings of a queue, and [`isolation`] finds a record that crashes the process.
//! - [`space`] frees finished records and superseded state.
//! - `remote` has the members that come through a server.
//!
//! What a crash leaves: what was acknowledged and waited for stays done. Records in somebody's hands come again at once, with
//! the number of their deliveries. State that lies above the end of its partition, which a power cut took, is dropped when the
//! broker is opened, before anything is appended there.

mod ack;
mod dead_letters;
mod description;
mod group;
mod groups;
mod handled_letters;
mod in_flight;
mod isolation;
mod key_order;
mod letter_topic;
mod member;
mod notes;
mod queue_settings;
mod read_only;
mod reading;
#[cfg(feature = "server")]
pub(crate) mod remote;
mod rules;
mod share_partition;
mod space;
mod spans;
mod state_log;
mod state_record;
mod stored_settings;

pub use ack::ShareAck;
pub(crate) use dead_letters::{EMPTY_COPY_HEADER, PREFIX as DEAD_LETTER_PREFIX};
pub use description::{
    ShareGroupDescription, ShareMemberDescription, SharePartitionDescription, ShareRecordDescription, ShareRecordState,
};
pub(crate) use groups::ShareGroups;
pub(crate) use in_flight::Part;
pub(crate) use letter_topic::{append_moved, redrive_group, upgrade_dead_letter_topics};
pub(crate) use member::ShareMember;
pub(crate) use queue_settings::recorded_dead_letter_topic;
pub(crate) use read_only::{Unfinished, describe_all_recorded, describe_recorded};
pub(crate) use share_partition::{Acquired, Round, SharePartition, Verdict, Want};
