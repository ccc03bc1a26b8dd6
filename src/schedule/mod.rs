//! Scheduled records: a timing wheel whose slots are the partitions of the internal topic `__schedule`.
//!
//! # Storage
//!
//! A record that is due in hour `h` since the Unix epoch is stored in partition `h` modulo 256. Its timestamp is its
//! due time, and these headers precede its own:
//!
//! | header | value |
//! |---|---|
//! | `__schedule.topic` | the target topic |
//! | `__schedule.partition` | the target partition, unless it is chosen when the record is due |
//! | `__schedule.durability` | `interval` or `fsync`, if the record requests it |
//! | `__schedule.generation` | in a restored directory, a number that keeps its ids apart from those that the restore has lost |
//! | `__schedule.id` | the due time, original partition and original offset, once the entry has moved |
//! | `__schedule.cancelled` | instead of all other headers: the id of a cancelled record |
//! | `__schedule.sent` | after that header, if the record was instead sent early |
//!
//! The progress within the current hour is committed as an offset of the group `__schedule`. See [`progress`].
//!
//! # Invariants
//!
//! - An unsent entry is in the slot of its hour, or in the slot of the wheel's [position](schedule::WheelPosition) if
//!   its hour has passed. The wheel visits each slot once every 256 hours, and leaves no due entry in it. The exceptions
//!   are the [`left_slots`], which it visits after each open.
//! - Nothing is sent from a slot that is not loaded, because a cancellation may be missing. Nothing is sent or scheduled while the
//!   progress is unavailable.
//! - A record that is committed as sent is durable in its topic, regardless of that topic's durability mode. An entry
//!   is deleted only after it was sent, is durable elsewhere, or [will never be sent](reclaim).
//! - No entry is sent to a topic that was created after the entry. See [`deletions`].
//! - No entry is sent before its due time by the wall clock.
//!
//! # After a crash
//!
//! The wheel resumes at the last commit, so up to 1000 records that were sent since then are sent again. If it was
//! moving entries out of a finished hour, it continues, and up to 1000 entries are stored twice. After a power failure,
//! these limits hold only if `offsets.topic.durability` is `fsync`, because the last commits may otherwise be lost.

mod ack;
mod counts;
mod deletions;
mod entry;
mod id;
mod left_slots;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod memory_tests;
mod observer;
mod overdue;
mod progress;
mod read_only;
mod reading;
mod reclaim;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod schedule;
mod sending;
mod slot;
mod targets;
mod unread;
mod waiting;
mod wheel;

pub use ack::ScheduleAck;
pub use counts::ScheduleStats;
pub use id::ScheduledId;
pub(crate) use observer::{ScanReport, ScheduleObserver, SendDecision, StoredEntry};
pub(crate) use overdue::OverdueRecordStats;
pub(crate) use read_only::{
    EntryPosition, read_entry_at, read_overdue_counts, read_overdue_records, read_unsent_entries, was_never_stored,
};
#[cfg(feature = "cron")]
pub(crate) use reading::for_each_record;
pub(crate) use reading::{none_if_unreadable, read_batch, read_record, read_skipping_corruption};
pub(crate) use schedule::{NewEntry, Schedule};
pub(crate) use sending::{check_record_fits_topic, encode_for_topic, encoding_error};
pub(crate) use unread::UnreadSlots;
