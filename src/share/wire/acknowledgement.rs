//! Acknowledgements from remote members, which identify records only by their offsets.

use crate::error::{Error, Result};
use crate::share::in_flight::DeliveryRange;
use crate::share::partition::{AckAction, SharePartition};
use crate::topic::PendingWrite;
use crate::types::Offset;

/// Kafka's `AcknowledgementBatch`.
#[derive(Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    /// Either one acknowledge type for all offsets, or one for each offset.
    pub(crate) ack_types: Vec<i8>,
}

/// The acknowledge type for an offset at which the member found no record.
const ACK_TYPE_GAP: i8 = 0;
const ACK_TYPE_RELEASE: i8 = 2;
const ACK_TYPE_REJECT: i8 = 3;
const ACK_TYPE_RENEW: i8 = 4;

impl Acknowledgement {
    /// Returns whether the offsets and types are valid, as in `KafkaApis.validateAcknowledgementBatches`.
    fn is_valid(&self, may_renew: bool) -> bool {
        let known = ACK_TYPE_GAP..=if may_renew { ACK_TYPE_RENEW } else { ACK_TYPE_REJECT };
        (0 <= self.first && self.first <= self.last && self.last < Offset::MAX)
            && (self.ack_types.len() == 1 || usize::try_from(self.last - self.first + 1) == Ok(self.ack_types.len()))
            && self.ack_types.iter().all(|ack_type| known.contains(ack_type))
    }

    /// Returns the first offset, last offset and type of each run of offsets with the same acknowledge type.
    fn ranges_with_same_ack_type(&self) -> impl Iterator<Item = (Offset, Offset, i8)> + '_ {
        self.ack_types.chunk_by(PartialEq::eq).scan(self.first, |next, same| {
            let last =
                if self.ack_types.len() == 1 { self.last } else { *next + Offset::try_from(same.len()).ok()? - 1 };
            Some((std::mem::replace(next, last + 1), last, *same.first()?))
        })
    }
}

impl SharePartition {
    /// Applies the acknowledgements of the share session that holds its acquisition locks as `lock_owner`, and appends
    /// the state changes to the share state log. The accepts, releases and rejects take effect together or not at all.
    /// Lock renewals are applied first, and stay in effect even if the rest fails.
    ///
    /// # Errors
    ///
    /// `IllegalArgument` for malformed acknowledgements, and the errors of [`end_deliveries`](SharePartition::end_deliveries).
    pub(super) fn acknowledge(
        &self,
        lock_owner: u32,
        acks: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<Option<PendingWrite>> {
        if !acks.iter().all(|one| one.is_valid(may_renew)) || !acks.is_sorted_by(|one, next| one.last < next.first) {
            let reason =
                "acknowledgements must be in offset order, and have either one valid type or one for each offset";
            return Err(Error::illegal_argument(reason).in_partition(self.name()));
        }
        let lock = self.group.rules().map(|rules| rules.lock_duration).unwrap_or_default();
        // A release is the only way in which such a worker can report that a job has failed.
        let is_queue = self.queue.is_some() && self.group.rules().is_some_and(|rules| rules.is_for_queue);
        let release =
            if is_queue { AckAction::Fail("the consumer released it".to_owned()) } else { AckAction::Release };
        let mut actions = Vec::new();
        for (part, acks) in self.acquired_ranges_of(lock_owner, acks)? {
            match acks {
                ACK_TYPE_RENEW => _ = self.renew_lock(part, lock)?,
                ACK_TYPE_RELEASE => actions.push((part, release.clone())),
                ACK_TYPE_REJECT => actions.push((part, AckAction::Reject("the consumer rejected it".to_owned()))),
                _ => actions.push((part, AckAction::Accept)), // or a gap: compaction removed the record before it was sent
            }
        }
        self.end_deliveries(actions, true)?.map(|round| self.write_state_changes(&round)).transpose()
    }

    /// Maps acknowledgements to the ranges that `lock_owner` has acquired. Offsets below the start offset are finished, and
    /// are ignored.
    fn acquired_ranges_of(&self, lock_owner: u32, ack: &[Acknowledgement]) -> Result<Vec<(DeliveryRange, i8)>> {
        let state = self.lock_state_if_open()?;
        if let Some(last) = ack.last().map(|one| one.last).filter(|last| state.in_flight.end() <= *last) {
            let reason = format!("cannot acknowledge offset {last}: the record has not been delivered to any member");
            return Err(Error::illegal_argument(reason).in_partition(self.name()));
        }
        let (start, mut parts) = (state.in_flight.start(), Vec::new());
        for (first, last, ack) in
            ack.iter().flat_map(Acknowledgement::ranges_with_same_ack_type).filter(|run| start <= run.1)
        {
            let mut next = first.max(start);
            for part in state.in_flight.ranges_acquired_within(lock_owner, next, last) {
                next = if part.first == next { part.last + 1 } else { next };
                parts.push((part, ack));
            }
            if next <= last && ack != ACK_TYPE_GAP {
                return Err(self.not_acquired_error(next));
            }
        }
        Ok(parts)
    }
}
