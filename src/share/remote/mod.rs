//! Members of share groups that are elsewhere, and come through a server. They share their groups with local members.
//!
//! As in Kafka, such a member has two ties that begin and end by themselves:
//!
//! - [`members`]: it is in its group as long as it sends heartbeats. It is assigned all partitions of its topics.
//! - [`session`]: it takes and [acknowledges](acknowledgement) records in a share session, which ends with its connection. The records are
//!   the session's, so they can be acknowledged after the member has left.
//!
//! Neither is recorded: after a restart members are told to join again, and nobody has to wait for an assignment. What they cannot bring
//! along, the [`settings`] of their group, is recorded.

mod acknowledgement;
mod members;
mod session;
mod settings;
mod taken;

pub(crate) use acknowledgement::Acknowledgement;
pub(crate) use members::{DescribedMember, Heartbeat, RemoteMembers};
pub(crate) use session::{Demand, MemberName, PartitionKey, Session, SessionRefusal};
pub(crate) use settings::DEAD_LETTER_KEY;
pub(crate) use taken::Taken;
