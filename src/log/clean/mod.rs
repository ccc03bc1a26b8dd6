//! Compaction: of the records with the same key the last stays.
//!
//! # What a cleaning does
//!
//! 1. It looks through the dirty part of the log, from where the last cleaning ended to the last segment that may be
//!    cleaned, and remembers the last offset of every key ([`survey`]). Every checksum is compared. When its memory is full
//!    it looks through the whole log once more and compares the keys in a [file](spilled_keys). Where there is no room for
//!    that either, it ends where the memory was full, and the next cleaning goes on.
//! 2. It goes through all segments from the first one on, in groups of which as much is expected to stay as fits into one
//!    segment, and writes that into a new one ([`copying`]). Where nothing goes, nothing is written.
//! 3. The new segment takes the place of the group ([`replacing`]).
//!
//! Steps 2 and 3 also remove the [`finished`] jobs of a queue.
//!
//! # Invariants
//!
//! - For every key the last record of the cleaned part stays, until it is a tombstone that `delete.retention.ms` is over for.
//!   Offsets, order and timestamps never change. Who has read a part of the log and goes on misses nothing but what has a
//!   later record.
//! - Nothing is cleaned that could still be lost, or is appended to: all of it lies below the recovery point.
//! - Before the first gap is made the checkpoint says that there may be gaps, and behind the last one how far the cleaning
//!   has come. A cleaning that is cut short is done again.
//! - A batch whose checksum does not hold ends the cleaning, and nothing is written in place of it. What lies in front of its
//!   group may be cleaned by then.
//! - The last batch of a group leaves its header at least: it says where the part of the log ends that a replacement stands
//!   for. So does the last batch of each producer that is remembered, because of its sequence number.
//!
//! # Beside others
//!
//! One cleaning at a time for a log, beside appends and fetches, which it does not keep waiting. Segments that go meanwhile,
//! by retention or because the topic is deleted, end it; the close of the log waits until it has ended, which is at the next
//! batch. Who holds a slice of a segment that was replaced keeps it.

mod cleanable;
mod cleaner;
#[cfg(test)]
mod crash_tests;
mod filter;
mod finished_jobs;
mod key_scan;
mod offset_map;
mod output;
mod spilled_keys;
mod state;
mod swap;
#[cfg(test)]
mod tests;

pub(crate) use cleanable::Cleanable;
pub(super) use cleanable::cleanable;
pub(super) use cleaner::Cleaner;
pub(crate) use cleaner::{Cleaned, CleaningMemory, Pace};
pub(super) use finished_jobs::remove_finished;
pub(crate) use finished_jobs::{UnfinishedOffsets, Urgency};
pub(super) use state::Cleaning;
pub(super) use swap::finish_names;
