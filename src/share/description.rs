//! What an administrator sees of a share group.

use std::fmt;
use std::time::Duration;

use super::group::{MemberInfo, ShareGroup};
use super::in_flight::{InFlight, Micros};
use super::share_partition::{Counts, SharePartition};
use crate::error::Result;
use crate::group::{GroupListing, GroupState, SHARE_PROTOCOL_TYPE};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, Timestamp, TopicPartition};

/// A share group as it was when it was asked for: see [`Broker::share_group`](crate::Broker::share_group). It can be printed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareGroupDescription {
    /// Its id, and whether it has members.
    pub listing: GroupListing,
    /// In the order in which they came.
    pub members: Vec<ShareMemberDescription>,
    /// What it shares, sorted.
    pub partitions: Vec<SharePartitionDescription>,
}

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareMemberDescription {
    /// `client.id`.
    pub client_id: String,
    /// What it has subscribed to.
    pub topics: Vec<String>,
}

/// How far a share group has come in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharePartitionDescription {
    /// The partition.
    pub partition: TopicPartition,
    /// Everything below this offset is done.
    pub start: Offset,
    /// The first offset that nobody has been given yet.
    pub end: Offset,
    /// Records that are not done, whether somebody has had them or not; holes that compaction has left count. `None` if the
    /// partition is not open.
    pub backlog: Option<i64>,
    /// Records in the hands of members.
    pub in_hand: i64,
    /// Records below [`end`](Self::end) that wait for a delivery: for a retry, for their key, or for a free worker.
    pub waiting: i64,
    /// Whether so many are in hand or wait that no new ones are taken.
    pub is_held_up: bool,
    /// Records on their way to the dead-letter topic.
    pub dead_letters_under_way: i64,
    /// Why the last dead letter could not be written, while that is so.
    pub dead_letter_error: Option<String>,
    /// Time until the next retry is due. It is zero if one is due already.
    pub next_due: Option<Duration>,
    /// The time of the oldest record that is not done.
    pub oldest: Option<Timestamp>,
    /// Records that were deleted before they were done, since the broker was opened.
    pub lost: u64,
    /// Deliveries since the broker was opened.
    pub acquired: u64,
    /// Records that were accepted since then.
    pub accepted: u64,
    /// Deliveries that ended without a result, or with a failure.
    pub released: u64,
    /// Records that were rejected.
    pub rejected: u64,
    /// Records whose time was over.
    pub expired: u64,
    /// Dead letters that were written.
    pub dead_letters: u64,
    /// How long a record was in somebody's hands, on average; `None` before the first delivery has ended.
    pub mean_time_in_hand: Option<Duration>,
}

/// A record that is not done and that somebody has had: see [`Broker::share_records`](crate::Broker::share_records).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareRecordDescription {
    /// Its offset, or the first of several that follow each other.
    pub first: Offset,
    /// The last of them, inclusive.
    pub last: Offset,
    /// Where it is.
    pub state: ShareRecordState,
    /// Deliveries that have begun.
    pub delivery_count: i16,
    /// For how long somebody has had it.
    pub since: Option<Duration>,
    /// When its time is over, or it is free again; `None` if it waits for another one with the same key.
    pub until: Option<Duration>,
    /// Why the last delivery failed, as far as it is known.
    pub reason: Option<String>,
}

/// Where a record is that is not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ShareRecordState {
    /// In the hands of a member.
    InHand,
    /// On its way back to the members.
    Waiting,
    /// Rejected or out of attempts. Its dead letter is not stored yet.
    DeadLettering,
}

/// As Kafka's tool for share groups prints it: a line for each partition.
impl fmt::Display for ShareGroupDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GroupListing { group, state, .. } = &self.listing;
        writeln!(f, "share group {group}: {state}, members: {}", self.members.len())?;
        for partition in &self.partitions {
            let backlog = partition.backlog.map_or_else(|| "-".to_owned(), |backlog| backlog.to_string());
            write!(
                f,
                "  {}: start {}, backlog {backlog}, {} in hand, {} waiting",
                partition.partition, partition.start, partition.in_hand, partition.waiting
            )?;
            if 0 < partition.dead_letters_under_way {
                write!(f, ", {} on their way to the dead letters", partition.dead_letters_under_way)?;
            }
            if 0 < partition.lost {
                write!(f, ", {} lost", partition.lost)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

pub(super) fn describe(group: &ShareGroup, state: GroupState) -> ShareGroupDescription {
    let listing = GroupListing { group: group.name.to_string(), protocol_type: SHARE_PROTOCOL_TYPE.to_owned(), state };
    let describe_member = |member: &MemberInfo| ShareMemberDescription {
        client_id: member.client_id.clone(),
        topics: member.topics.iter().map(ToString::to_string).collect(),
    };
    let members = group.members.lock().by_number.values().map(describe_member).collect();
    let mut partitions: Vec<_> = group.shares().iter().map(describe_partition).collect();
    partitions.sort_by(|a, b| a.partition.cmp(&b.partition));
    ShareGroupDescription { listing, members, partitions }
}

fn describe_partition(share: &Arc<SharePartition>) -> SharePartitionDescription {
    let now = share.now();
    let mut state = share.state.lock();
    let _ = share.follow_log_start(&mut state);
    let Counts { acquired, accepted, released, rejected, expired, dead_letters, in_hand } = state.counts;
    let ended = accepted + released + rejected;
    let mut description = SharePartitionDescription {
        is_held_up: share.is_held_up(&state),
        dead_letter_error: state.dead_letters.as_ref().map(|(error, _)| error.to_string()),
        lost: state.lost,
        acquired,
        accepted,
        released,
        rejected,
        expired,
        dead_letters,
        mean_time_in_hand: in_hand.checked_div(ended).map(Duration::from_micros),
        ..describe_state(&share.partition, &state.in_flight, now)
    };
    drop(state); // the record may have to come from the disk
    description.oldest = oldest(&share.partition, description.start);
    description
}

/// What a group has of a partition, but for what has happened since the open.
pub(super) fn describe_state(partition: &Partition, in_flight: &InFlight, now: Micros) -> SharePartitionDescription {
    let (start, end) = (in_flight.start(), in_flight.end());
    let log_end = partition.high_watermark().ok();
    let next_due = if in_flight.has_due_retry() { Some(0) } else { in_flight.next_retry() };
    SharePartitionDescription {
        partition: partition.name().clone(),
        start,
        end,
        backlog: log_end.map(|log_end| in_flight.backlog(log_end)),
        in_hand: in_flight.held_count(),
        waiting: in_flight.waiting_count(),
        is_held_up: false,
        dead_letters_under_way: in_flight.dead_count(),
        dead_letter_error: None,
        next_due: next_due.map(|until| left(until, now)),
        oldest: None,
        lost: 0,
        acquired: 0,
        accepted: 0,
        released: 0,
        rejected: 0,
        expired: 0,
        dead_letters: 0,
        mean_time_in_hand: None,
    }
}

/// The time of the first record from `start` on.
pub(super) fn oldest(partition: &Partition, start: Offset) -> Option<Timestamp> {
    if partition.high_watermark().ok()? <= start {
        return None;
    }
    let records = partition.fetch(start, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    Some(records.iter().next()?.timestamp())
}

pub(super) fn describe_records(share: &SharePartition) -> Result<Vec<ShareRecordDescription>> {
    let (now, state) = (share.now(), share.usable()?);
    let reason = |offset| SharePartition::reason(&state, offset);
    let held = state.in_flight.held().map(|(first, held)| ShareRecordDescription {
        first,
        last: held.last,
        state: ShareRecordState::InHand,
        delivery_count: held.count,
        since: Some(left(now, held.since)),
        until: Some(left(held.until, now)),
        reason: reason(first),
    });
    let waiting = state.in_flight.waiting().map(|(first, last, until, delivery_count)| ShareRecordDescription {
        first,
        last,
        state: ShareRecordState::Waiting,
        delivery_count,
        since: None,
        until: until.map(|until| left(until, now)),
        reason: reason(first),
    });
    let dead = state.in_flight.dead().map(|(first, last, delivery_count)| ShareRecordDescription {
        first,
        last,
        state: ShareRecordState::DeadLettering,
        delivery_count,
        since: None,
        until: None,
        reason: reason(first),
    });
    let mut records: Vec<_> = held.chain(waiting).chain(dead).collect();
    records.sort_by_key(|record| record.first);
    Ok(records)
}

fn left(later: Micros, earlier: Micros) -> Duration {
    Duration::from_micros(later.saturating_sub(earlier))
}
