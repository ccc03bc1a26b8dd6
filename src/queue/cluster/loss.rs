//! Unfinished jobs that the cluster has deleted, and the dead letter that reports them.
//!
//! The owner of a partition reports a loss in three steps, and then commits past it:
//!
//! 1. It stores the offsets in the state topic, and logs a warning. No later owner counts these offsets as a new loss.
//! 2. It writes the dead letter.
//! 3. It marks the loss as reported in the state topic.
//!
//! If the second step fails, the jobs continue, and this owner or a later one repeats it. A crash between the last two steps repeats
//! the letter.

use std::ops::Range;

use super::job::dead_letter_of;
use super::state::QueueState;
use super::topics::{ClusterQueue, PartitionId};
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::queue::DeadLetter;
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// The header that tells the letter of a loss from that of a job. Its value is the number of lost offsets.
const LOST_HEADER: &str = "__dlq.errors.lost.count";

/// The most ranges that a message lists.
const LISTED_RANGES_MAX: usize = 20;

/// Offsets of one partition that were unfinished when they were deleted, as at least one range in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Loss(Vec<Range<Offset>>);

impl Loss {
    /// Returns the part of `ranges` that the state topic does not have as a loss yet, if there is any.
    pub(super) fn unrecorded(state: &QueueState, id: PartitionId, mut ranges: Vec<Range<Offset>>) -> Option<Self> {
        if ranges.is_empty() {
            return None;
        }
        for known in state.losses_of(id).flat_map(|loss| &loss.0) {
            ranges = ranges
                .into_iter()
                .flat_map(|range| [range.start..range.end.min(known.start), range.start.max(known.end)..range.end])
                .filter(|range| !range.is_empty())
                .collect();
        }
        if ranges.is_empty() { None } else { Some(Loss(ranges)) }
    }

    pub(super) fn first_offset(&self) -> Offset {
        self.0.first().map_or(0, |range| range.start)
    }

    fn count(&self) -> u64 {
        self.0.iter().map(|range| range.end.abs_diff(range.start)).sum()
    }

    pub(super) fn encode(&self) -> String {
        Vec::from_iter(self.0.iter().map(|range| format!("{}..{}", range.start, range.end))).join(" ")
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let parse = |word: &str| {
            let (start, end) = word.split_once("..")?;
            let range: Range<Offset> = start.parse().ok()?..end.parse().ok()?;
            (0 <= range.start && !range.is_empty()).then_some(range)
        };
        text.split(' ').map(parse).collect::<Option<_>>().map(Loss)
    }

    /// Returns the text of the warning and of the dead letter. It asks the cluster for the topic's retention.
    pub(super) fn describe(&self, queue: &ClusterQueue, partition: &TopicPartition) -> String {
        let topic = partition.topic();
        let mut limits = Vec::new();
        let config = queue.transport.topic_config(topic);
        if let Ok(config) = &config {
            limits.extend(config.get_retention().map(|time| format!("retention.ms={}", time.as_millis())));
            limits.extend(config.get_retention_bytes().map(|bytes| format!("retention.bytes={bytes}")));
        }
        let cause = match config {
            Err(_) => "The topic's settings could not be read",
            Ok(_) if limits.is_empty() => {
                "The topic has no retention now, so it had one earlier, or a client has deleted the records"
            }
            Ok(_) => &format!("The topic has {}", limits.join(" and ")),
        };
        // A deleted offset may have been a transaction marker or an aborted job, so the count is an upper bound.
        format!(
            "the cluster has deleted unfinished jobs from topic {topic}, partition {}, at offsets {} (at most {} in all). \
             {cause}. Keep retention.ms=-1 and retention.bytes=-1 on this topic, and push the lost jobs again, because a \
             redrive cannot restore them",
            partition.partition(),
            self.list_offsets(),
            self.count()
        )
    }

    fn list_offsets(&self) -> String {
        let show = |range: &Range<Offset>| match range.end - 1 {
            last if last == range.start => last.to_string(),
            last => format!("{} to {last}", range.start),
        };
        let (listed, others) = self.0.split_at(self.0.len().min(LISTED_RANGES_MAX));
        let text = Vec::from_iter(listed.iter().map(show)).join(", ");
        match others.last() {
            Some(last) => format!("{text}, and others up to {}", last.end - 1),
            None => text,
        }
    }

    /// Returns the letter for the dead-letter topic `letters`. It has no job, and its origin is the first lost offset.
    pub(super) fn dead_letter(&self, queue: &ClusterQueue, partition: &TopicPartition, letters: &str) -> OwnedRecord {
        // A redrive looks for a record with this offset and timestamp. Without a timestamp, an earlier release could take a job of
        // a recreated topic for it.
        let origin = ConsumedRecord {
            timestamp: SystemClock.now(),
            ..ConsumedRecord::new(partition.clone(), self.first_offset())
        };
        let mut letter = dead_letter_of(&origin, &queue.topics.jobs, letters, 0, &self.describe(queue, partition));
        letter.headers.push((LOST_HEADER.to_owned(), Some(self.count().to_string().into_bytes())));
        letter
    }
}

/// Returns whether a dead letter reports a loss, instead of standing for one job.
pub(super) fn reports_loss(dead: &DeadLetter) -> bool {
    dead.letter.headers.iter().any(|(name, _)| name == LOST_HEADER)
}

#[cfg(test)]
mod tests {
    use super::super::state::StateChange;
    use super::*;

    const ID: PartitionId = PartitionId { tag: 1, number: 0 };

    #[test]
    fn recorded_offsets_are_no_new_loss() {
        let mut state = QueueState::default();
        state.apply(StateChange::Loss { id: ID, loss: Loss(vec![2..3, 5..9]), is_reported: false }, None);
        assert_eq!(Loss::unrecorded(&state, ID, vec![2..3, 6..9]), None);
        let later = Loss::unrecorded(&state, ID, vec![0..1, 2..12]).unwrap();
        assert_eq!(later.list_offsets(), "0, 3 to 4, 9 to 11");
        assert_eq!(later.count(), 6);
    }

    #[test]
    fn reported_loss_stays_reported_when_its_first_record_is_read_later() {
        let mut state = QueueState::default();
        for (is_reported, unreported) in [(false, 1), (true, 0), (false, 0)] {
            state.apply(StateChange::Loss { id: ID, loss: Loss(vec![2..3, 5..9]), is_reported }, None);
            assert_eq!(state.unreported_losses().count(), unreported);
        }
    }
}
