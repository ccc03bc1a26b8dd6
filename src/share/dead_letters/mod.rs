//! Dead letters: copies of the records that a group has rejected, or that have reached the delivery limit.
//!
//! - [`writer`] appends them to the group's dead-letter topic.
//! - [`topic`] creates and configures those topics.
//! - [`handled`] tracks which dead letters were redriven or discarded.
//! - [`nested`] keeps the original job's id and reason when a worker fails on a dead letter.
//! - [`pending_deletions`] keeps the deletion of a queue from taking another group's new letter with it.
//! - [`positions`] finds them among other records, so that retention keeps only them.
//! - [`waiting`] lets a redrive or a discard reach the records whose letters a full store has refused.
//!
//! A record is archived only after its dead letter is durable, so a crash can duplicate a dead letter but cannot
//! lose one.

pub(super) mod handled;
pub(super) mod nested;
pub(super) mod pending_deletions;
pub(super) mod positions;
pub(super) mod topic;
mod waiting;
pub(super) mod writer;
