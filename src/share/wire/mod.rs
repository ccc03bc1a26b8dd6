//! The server side of share groups: members that connect through Kafka's wire protocol. They can be in the same group
//! as local members.
//!
//! As in Kafka, a remote member has a membership and a share session, whose lifetimes are independent:
//!
//! - [`members`]: the member stays in its group while it sends heartbeats. It is assigned all partitions of its topics.
//! - [`session`]: the member acquires and [acknowledges](acknowledgement) records in a share session, which ends with
//!   its connection. The session owns the acquisition locks, so records can be acknowledged after the member has left.
//!
//! Neither is persisted: after a restart members must join again, and they get their assignment immediately. The
//! group's [`settings`] are persisted, because remote members cannot supply them.

mod acknowledgement;
mod acquired_batches;
mod members;
mod session;
mod settings;

pub(crate) use super::group::PartitionKey;
pub(crate) use super::groups::DEAD_LETTER_TOPIC_KEY;
pub(crate) use acknowledgement::Acknowledgement;
pub(crate) use acquired_batches::AcquiredBatches;
pub(crate) use members::{DescribedMember, Heartbeat, RemoteMembers};
pub(crate) use session::{MemberKey, SessionError, ShareFetchLimits, ShareSession};
