//! The files of topics in a data directory: their formats, and how they are created, loaded, imported and copied.
//!
//! | module | responsibility |
//! |---|---|
//! | [`topic_file`], [`topic_file_copy`], [`settings_file`] | formats; [`crate::entries`] has the names |
//! | [`layout`], [`new_partitions`] | the file operations of topic changes |
//! | [`lock`], [`load`], [`expected_topics`], [`report`] | opening a directory |
//! | [`journal_replay`], [`journaled_ends`] | the journal of an earlier process |
//! | [`import`], [`kafka_checkpoints`] | logs without a topic file, such as Kafka's |
//! | [`read_only`], [`backup`] | reading and copying a directory that is in use |
//! | [`restores`] | the backups that a directory descends from |
//!
//! # Invariants
//!
//! - A topic file is replaced atomically. Its redundant copy is not synced.
//! - A partition's directory is durable before a live topic file lists it, so a listed partition without one is data
//!   loss.
//! - A partition receives records only after the topic file lists it.
//!
//! # After a crash
//!
//! A topic file can be in the state `creating` or `deleting`, and empty directories can exist that no topic file lists.
//! [`load`] rolls back the creation, schedules the rest of the deletion, and removes those directories.

pub(super) mod backup;
pub(super) mod expected_topics;
pub(super) mod image;
pub(super) mod import;
pub(super) mod journal_replay;
pub(super) mod journaled_ends;
mod kafka_checkpoints;
pub(super) mod layout;
pub(super) mod load;
pub(super) mod lock;
mod new_partitions;
mod read_only;
pub(super) mod report;
pub(super) mod restores;
pub(super) mod settings_file;
pub(super) mod small_file;
pub(super) mod topic_file;
pub(super) mod topic_file_copy;
