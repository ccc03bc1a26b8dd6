//! Acknowledgements from remote members, which identify records only by their offsets.

use crate::error::{Error, Result};
use crate::share::in_flight::Part;
use crate::share::partition::{SharePartition, Verdict};
use crate::topic::PendingWrite;
use crate::types::Offset;

/// Kafka's `AcknowledgementBatch`.
#[derive(Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    /// Either one acknowledge type for all offsets, or one for each offset.
    pub(crate) types: Vec<i8>,
}

/// The acknowledge type for an offset at which the member found no record.
const GAP: i8 = 0;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

impl Acknowledgement {
    /// Returns whether the offsets and types are valid, as in `KafkaApis.validateAcknowledgementBatches`.
    fn holds(&self, may_renew: bool) -> bool {
        let known = GAP..=if may_renew { RENEW } else { REJECT };
        (0 <= self.first && self.first <= self.last && self.last < Offset::MAX)
            && (self.types.len() == 1 || usize::try_from(self.last - self.first + 1) == Ok(self.types.len()))
            && self.types.iter().all(|said| known.contains(said))
    }

    /// Returns the first offset, last offset and type of each run of offsets with the same acknowledge type.
    fn runs(&self) -> impl Iterator<Item = (Offset, Offset, i8)> + '_ {
        self.types.chunk_by(PartialEq::eq).scan(self.first, |next, same| {
            let last = if self.types.len() == 1 { self.last } else { *next + Offset::try_from(same.len()).ok()? - 1 };
            Some((std::mem::replace(next, last + 1), last, *same.first()?))
        })
    }
}

impl SharePartition {
    /// Applies the acknowledgements of the session `holder`, either all or none, and appends the change to the state
    /// log.
    ///
    /// # Errors
    ///
    /// `IllegalArgument` for malformed acknowledgements, and the errors of [`end`](SharePartition::end).
    pub(super) fn acknowledge(
        &self,
        holder: u32,
        said: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<Option<PendingWrite>> {
        if !said.iter().all(|one| one.holds(may_renew)) || !said.is_sorted_by(|one, next| one.last < next.first) {
            let reason =
                "acknowledgements must be in offset order, and have either one valid type or one for each offset";
            return Err(Error::illegal_argument(reason).in_partition(self.name()));
        }
        let lock = self.group.rules().map(|rules| rules.lock).unwrap_or_default();
        let mut verdicts = Vec::new();
        for (part, said) in self.parts_of(holder, said)? {
            match said {
                RENEW => self.renew(part, lock)?,
                RELEASE => verdicts.push((part, Verdict::Release)),
                REJECT => verdicts.push((part, Verdict::Reject("the consumer rejected it".to_owned()))),
                _ => verdicts.push((part, Verdict::Accept)), // or a gap: compaction removed the record before it was sent
            }
        }
        self.end(verdicts)?.map(|round| self.write(&round)).transpose()
    }

    /// Maps acknowledgements to the ranges that `holder` has acquired. Offsets below the start offset are finished, and
    /// are ignored.
    fn parts_of(&self, holder: u32, said: &[Acknowledgement]) -> Result<Vec<(Part, i8)>> {
        let state = self.usable()?;
        if let Some(last) = said.last().map(|one| one.last).filter(|last| state.in_flight.end() <= *last) {
            let reason = format!("cannot acknowledge offset {last}: the record has not been delivered to any member");
            return Err(Error::illegal_argument(reason).in_partition(self.name()));
        }
        let (start, mut parts) = (state.in_flight.start(), Vec::new());
        for (first, last, said) in said.iter().flat_map(Acknowledgement::runs).filter(|run| start <= run.1) {
            let mut next = first.max(start);
            for part in state.in_flight.held_within(holder, next, last) {
                next = if part.first == next { part.last + 1 } else { next };
                parts.push((part, said));
            }
            if next <= last && said != GAP {
                return Err(self.not_held(next));
            }
        }
        Ok(parts)
    }
}
