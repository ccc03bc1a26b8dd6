//! The write-ahead journal that all logs of a data directory share, so that one fsync makes many logs durable.
//!
//! A batch is appended to its segment as usual. A thread that needs it to be durable copies the unsynced end of the segment
//! into the journal, and syncs only the journal. The segments are synced later in the background, which *retires* their
//! copies and lets the journal reuse their space. Appends do not know about the journal.
//!
//! The journal is only an optimization. It exists only while several logs are being synced, and a log that it cannot
//! take is synced directly.
//!
//! | module | content |
//! |---|---|
//! | [`shared`] | when the journal is created, used, grown and removed |
//! | [`writer`] | copying batches, group commit, and retirement |
//! | [`space`] | the choice of a file for the next frame |
//! | [`directory`], [`inventory`], [`format`] | the files and their bytes |
//! | [`file`](mod@file), [`content`], [`replay`] | reading a journal after a crash, and restoring the segments from it |
//!
//! # Invariants
//!
//! - An entry starts where its segment is already durable, or where an earlier entry ends. It never leaves a hole.
//! - A segment has an entry only if the earlier segments are durable or have entries up to their ends.
//! - A frame is written only after the previous frame is durable, and the inventory lists its file and topics.
//! - A file is reused only after a durable frame has recorded that all its frames are retired.
//! - After a failed write or sync, no further frame is written.
//! - The journal is removed only after every segment that it covers is synced, sealed or deleted.
//! - A log is opened only after no journal of an earlier process can be replayed into it any more.
//!
//! # After a crash
//!
//! Segments can lack acknowledged batches, or be missing entirely. Replay only extends the valid batches of a segment,
//! and ignores segments that the checkpoint has passed. It therefore restores nothing that was deleted or compacted, and
//! can be repeated after another crash.

mod content;
mod directory;
mod file;
mod format;
mod inventory;
mod replay;
mod shared;
mod space;
mod writer;

pub(crate) use content::{JournalContent, JournaledLog};
pub(crate) use directory::{JournalDirectory, LogId};
#[cfg(feature = "_fuzzing")]
pub(crate) use format::check_frames;
pub(crate) use inventory::JournalScope;
pub(crate) use replay::{OnMissingFiles, replay_together};
pub(crate) use shared::{JournalContext, SharedJournal};
pub(crate) use writer::LogOwner;
