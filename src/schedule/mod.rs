//! Records for later: a timing wheel whose slots are the partitions of the internal topic `__schedule`.
//!
//! # What is stored
//!
//! A record that is due in hour `h` since 1970 lies in partition `h` modulo 256, with its time as its timestamp, and with
//! headers in front of its own:
//!
//! | header | value |
//! |---|---|
//! | `__schedule.topic` | the topic that it is for |
//! | `__schedule.partition` | the partition, if it is not the key that chooses it when the time comes |
//! | `__schedule.durability` | `interval` or `fsync`, if the record asks for it |
//! | `__schedule.id` | time, partition and offset that it had first, once it has moved |
//! | `__schedule.cancelled` | instead of all others: the same of a record that is cancelled |
//!
//! How far the hour has come is committed by the group `__schedule`, see [`progress`].
//!
//! # What always holds
//!
//! - An entry that is not done with lies in the slot of its hour, or in that of the [position](schedule::Position) if its hour is
//!   over. The wheel passes each slot once in 256 hours, and leaves nothing behind that is due.
//! - Whatever is committed as sent is durable in its topic, whatever the mode of that topic. Whatever
//!   is deleted was sent or is durable elsewhere.
//! - No entry enters a topic that was created after the entry: see [`deletions`].
//! - No entry is sent before its time by the wall clock.
//!
//! # A crash
//!
//! leaves the last commit, and what has been sent since then, at most 1000 records, is sent again. An hour that was ending goes on
//! to end: at most as many entries are in the slot twice then.

mod ack;
mod counts;
mod deletions;
mod entry;
mod id;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod memory_tests;
mod overdue;
mod progress;
mod read_only;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod schedule;
mod sending;
mod slot;
mod waiting;
mod wheel;

pub use ack::ScheduleAck;
pub use counts::ScheduleStats;
pub use id::ScheduledId;
pub(crate) use overdue::Overdue;
pub(crate) use read_only::{recorded_overdue, recorded_overdue_records};
pub(crate) use schedule::Schedule;
