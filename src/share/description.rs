//! Descriptions of share groups, their partitions and their records, for administrators.

use std::fmt;
use std::time::Duration;

use super::group::{MemberInfo, ShareGroup};
use super::in_flight::{InFlightRecords, Micros};
use super::partition::{DeliveryCounters, SharePartition};
use crate::collections::SharedSort;
use crate::group::{GroupListing, GroupState, SHARE_PROTOCOL_TYPE};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, Timestamp, TopicPartition};

/// A snapshot of a share group, returned by [`Broker::share_group`](crate::Broker::share_group). It implements
/// `Display`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareGroupDescription {
    /// The group's id and state.
    pub listing: GroupListing,
    /// The members, in the order in which they joined.
    pub members: Vec<ShareMemberDescription>,
    /// The partitions for which the group has state, sorted by topic and partition.
    pub partitions: Vec<SharePartitionDescription>,
}

/// The progress of a share group in all partitions of one topic, from [`ShareGroupDescription::topics`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareTopicSummary<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The number of unfinished records. `None` if that of a partition is unknown.
    pub backlog: Option<u64>,
    /// The number of records that members have acquired.
    pub locked_records: u64,
    /// The timestamp of the oldest unfinished record.
    pub oldest: Option<Timestamp>,
    /// The number of records accepted since the broker was opened.
    pub accepted: u64,
    /// The number of dead letters written since the broker was opened.
    pub dead_letters: u64,
}

impl ShareGroupDescription {
    /// Sums up the partitions of each topic. These are the figures of the metrics, the command and the web pages.
    pub fn topics(&self) -> impl Iterator<Item = ShareTopicSummary<'_>> {
        self.partitions.chunk_by(|a, b| a.partition.topic() == b.partition.topic()).filter_map(|shares| {
            Some(ShareTopicSummary {
                topic: shares.first()?.partition.topic(),
                backlog: shares.iter().map(|share| Some(share.backlog?.max(0).unsigned_abs())).sum(),
                locked_records: shares.iter().map(|share| share.in_hand.max(0).unsigned_abs()).sum(),
                oldest: shares.iter().filter_map(|share| share.oldest).min(),
                accepted: shares.iter().map(|share| share.accepted).sum(),
                dead_letters: shares.iter().map(|share| share.dead_letters).sum(),
            })
        })
    }

    /// Returns the number of unfinished records in all topics, or `None` if that of a partition is unknown.
    pub fn backlog(&self) -> Option<u64> {
        self.topics().map(|topic| topic.backlog).sum()
    }
}

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareMemberDescription {
    /// The member's `client.id`.
    pub client_id: String,
    /// The topics to which the member is subscribed.
    pub topics: Vec<String>,
}

/// The progress of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharePartitionDescription {
    /// The topic and partition.
    pub partition: TopicPartition,
    /// The share-partition start offset: every record below it is finished.
    pub start: Offset,
    /// The share-partition end offset: no record at or above it has been acquired yet.
    pub end: Offset,
    /// The number of unfinished records, delivered or not. Gaps left by compaction are counted too. `None` if the
    /// partition is not open or is damaged.
    pub backlog: Option<i64>,
    /// The older name of [`locked_records`](Self::locked_records). Prefer that.
    #[doc(hidden)]
    pub in_hand: i64,
    /// The number of records below [`end`](Self::end) that wait for a retry, for an earlier record with their key, or
    /// for a free worker.
    pub waiting: i64,
    /// The older name of [`is_at_capacity`](Self::is_at_capacity). Prefer that.
    #[doc(hidden)]
    pub is_held_up: bool,
    /// The older name of [`pending_dead_letters`](Self::pending_dead_letters). Prefer that.
    #[doc(hidden)]
    pub dead_letters_under_way: i64,
    /// The error of the last attempt to write a dead letter, or `None` if that attempt succeeded.
    pub dead_letter_error: Option<String>,
    /// Time until the next retry is due. It is zero if one is due already.
    pub next_due: Option<Duration>,
    /// The timestamp of the oldest unfinished record.
    pub oldest: Option<Timestamp>,
    /// The number of records that were deleted before they were finished, since the broker was opened.
    pub lost: u64,
    /// The number of deliveries since the broker was opened.
    pub acquired: u64,
    /// The number of records accepted since the broker was opened.
    pub accepted: u64,
    /// The number of deliveries that were released, postponed, failed or expired since the broker was opened.
    pub released: u64,
    /// The number of records rejected since the broker was opened.
    pub rejected: u64,
    /// The number of acquisition locks that expired since the broker was opened.
    pub expired: u64,
    /// The number of dead letters written since the broker was opened.
    pub dead_letters: u64,
    /// The older name of [`mean_processing_time`](Self::mean_processing_time). Prefer that.
    #[doc(hidden)]
    pub mean_time_in_hand: Option<Duration>,
}

impl SharePartitionDescription {
    /// Returns the number of records that members have currently acquired, each under an acquisition lock.
    pub fn locked_records(&self) -> i64 {
        self.in_hand
    }

    /// Returns whether no new records are delivered, because the partition has reached
    /// `share.partition.max.record.locks` or `share.partition.max.waiting.records`.
    pub fn is_at_capacity(&self) -> bool {
        self.is_held_up
    }

    /// Returns the number of records that wait to be written to the dead-letter topic.
    pub fn pending_dead_letters(&self) -> i64 {
        self.dead_letters_under_way
    }

    /// Returns the mean time from the acquisition of a record to the end of its delivery, or `None` if no delivery has
    /// ended since the broker was opened.
    pub fn mean_processing_time(&self) -> Option<Duration> {
        self.mean_time_in_hand
    }
}

/// An unfinished record below the share-partition end offset, or a run of such records. See
/// [`Broker::share_records`](crate::Broker::share_records).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareRecordDescription {
    /// The offset of the first record of the run.
    pub first: Offset,
    /// The offset of the last record of the run, inclusive.
    pub last: Offset,
    /// The delivery state.
    pub state: ShareRecordState,
    /// The number of deliveries so far, including one in progress.
    pub delivery_count: i16,
    /// The time since the record was acquired, or `None` if it is not acquired.
    pub since: Option<Duration>,
    /// The time until the acquisition lock expires or the record becomes available. `None` if the record waits for an
    /// earlier record with the same key, or for its dead letter.
    pub until: Option<Duration>,
    /// The reason why the last delivery failed, if one was recorded.
    pub reason: Option<String>,
}

/// The delivery state of an unfinished record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ShareRecordState {
    /// Acquired by a member. Same as [`ACQUIRED`](Self::ACQUIRED).
    InHand,
    /// Waiting for a retry, for an earlier record with the same key, or for a free worker.
    Waiting,
    /// Rejected or out of attempts. Its dead letter is not stored yet.
    DeadLettering,
}

impl ShareRecordState {
    /// A member has acquired the record, and holds its acquisition lock. The constant can be used in patterns.
    pub const ACQUIRED: Self = ShareRecordState::InHand;
}

/// Prints one line for each partition, like Kafka's `kafka-share-groups` tool.
impl fmt::Display for ShareGroupDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GroupListing { group, state, .. } = &self.listing;
        writeln!(f, "share group {group}: {state}, members: {}", self.members.len())?;
        for partition in &self.partitions {
            let backlog = partition.backlog.map_or_else(|| "-".to_owned(), |backlog| backlog.to_string());
            write!(
                f,
                "  {}: start {}, backlog {backlog}, {} acquired, {} waiting",
                partition.partition,
                partition.start,
                partition.locked_records(),
                partition.waiting
            )?;
            if 0 < partition.pending_dead_letters() {
                write!(f, ", {} pending dead letters", partition.pending_dead_letters())?;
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
    let members = group.members.lock().by_member_number.values().map(describe_member).collect();
    let mut partitions: Vec<_> = group.share_partitions().iter().map(describe_partition).collect();
    partitions.shared_sort_by(|a, b| a.partition.cmp(&b.partition));
    ShareGroupDescription { listing, members, partitions }
}

fn describe_partition(share: &Arc<SharePartition>) -> SharePartitionDescription {
    let now = share.now();
    let mut state = share.state.lock();
    let _ = share.advance_to_log_start(&mut state);
    let mut description = SharePartitionDescription {
        is_held_up: state.is_at_capacity(share.group.rules().as_deref()),
        dead_letter_error: state.dead_letter_failure.as_ref().map(|(error, _)| error.to_string()),
        backlog: share.partition.known_high_watermark().ok().map(|log_end| share.backlog_below(&state, log_end)),
        lost: state.deleted_unfinished_count,
        ..describe_state(&share.partition, &state.in_flight, state.counters, now)
    };
    drop(state); // the record may have to be read from disk
    description.oldest = oldest_record_timestamp(&share.partition, description.start);
    description
}

/// Describes the delivery state of a share-partition. The other facts that only a running broker has are left empty.
pub(super) fn describe_state(
    partition: &Partition,
    in_flight: &InFlightRecords,
    counters: DeliveryCounters,
    now: Micros,
) -> SharePartitionDescription {
    let ended = counters.accepted + counters.released + counters.rejected;
    let (start, end) = (in_flight.start(), in_flight.end());
    let log_end = partition.known_high_watermark().ok();
    let next_due = if in_flight.has_due_retry() { Some(0) } else { in_flight.next_retry_time() };
    SharePartitionDescription {
        partition: partition.name().clone(),
        start,
        end,
        backlog: log_end.map(|log_end| in_flight.backlog(log_end)),
        in_hand: in_flight.acquired_count(),
        waiting: in_flight.awaiting_delivery_count(),
        is_held_up: false,
        dead_letters_under_way: in_flight.archiving_count(),
        dead_letter_error: None,
        next_due: next_due.map(|until| duration_between(until, now)),
        oldest: None,
        lost: 0,
        acquired: counters.acquired,
        accepted: counters.accepted,
        released: counters.released,
        rejected: counters.rejected,
        expired: counters.expired,
        dead_letters: counters.dead_letters,
        mean_time_in_hand: counters.processing_time.checked_div(ended).map(Duration::from_micros),
    }
}

/// Returns the timestamp of the first record at or after `start_offset`.
pub(super) fn oldest_record_timestamp(partition: &Partition, start_offset: Offset) -> Option<Timestamp> {
    if partition.high_watermark().ok()? <= start_offset {
        return None;
    }
    let records = partition.fetch(start_offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    Some(records.iter().next()?.timestamp())
}

pub(super) fn describe_in_flight_records(in_flight: &InFlightRecords, now: Micros) -> Vec<ShareRecordDescription> {
    let describe = |first, last, state, delivery_count| {
        let reason = in_flight.annotations().failure_reason(first);
        ShareRecordDescription { first, last, state, delivery_count, since: None, until: None, reason }
    };
    let held = in_flight.acquired_offset_runs().map(|(first, held)| ShareRecordDescription {
        since: Some(duration_between(now, held.acquired_at)),
        until: Some(duration_between(held.lock_expiry, now)),
        ..describe(first, held.last, ShareRecordState::ACQUIRED, held.delivery_count)
    });
    let waiting = in_flight.offset_runs_awaiting_delivery().map(|(first, last, until, count)| ShareRecordDescription {
        until: until.map(|until| duration_between(until, now)),
        ..describe(first, last, ShareRecordState::Waiting, count)
    });
    let dead = in_flight
        .archiving_offset_runs()
        .map(|(first, last, count)| describe(first, last, ShareRecordState::DeadLettering, count));
    let mut records: Vec<_> = held.chain(waiting).chain(dead).collect();
    records.shared_sort_by_key(|record| record.first);
    records
}

fn duration_between(later: Micros, earlier: Micros) -> Duration {
    Duration::from_micros(later.saturating_sub(earlier))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;

    #[test]
    fn description_accessors_return_the_corresponding_public_fields() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let description = SharePartitionDescription {
            in_hand: 2,
            is_held_up: true,
            dead_letters_under_way: 3,
            mean_time_in_hand: Some(Duration::from_secs(4)),
            ..broker.queue("mails").unwrap().describe().unwrap().partitions.remove(0)
        };
        assert_eq!(description.locked_records(), 2);
        assert!(description.is_at_capacity());
        assert_eq!(description.pending_dead_letters(), 3);
        assert_eq!(description.mean_processing_time(), Some(Duration::from_secs(4)));
        assert!(matches!(ShareRecordState::InHand, ShareRecordState::ACQUIRED));
    }
}
