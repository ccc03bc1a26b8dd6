//! What a remote member says of records, which it knows by their offsets alone.

use super::super::in_flight::Part;
use super::super::share_partition::{SharePartition, Verdict};
use crate::error::{Error, Result};
use crate::topic::PendingWrite;
use crate::types::Offset;

/// Kafka's `AcknowledgementBatch`.
#[derive(Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) first: Offset,
    /// Inclusive.
    pub(crate) last: Offset,
    /// One for all of the records, or one for each.
    pub(crate) types: Vec<i8>,
}

/// The member has found no record at the offset.
const GAP: i8 = 0;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

impl Acknowledgement {
    /// Rule: `KafkaApis.validateAcknowledgementBatches`.
    fn holds(&self, may_renew: bool) -> bool {
        let known = GAP..=if may_renew { RENEW } else { REJECT };
        (0 <= self.first && self.first <= self.last && self.last < Offset::MAX)
            && (self.types.len() == 1 || usize::try_from(self.last - self.first + 1) == Ok(self.types.len()))
            && self.types.iter().all(|said| known.contains(said))
    }

    /// First and last offset of neighbours of which the same is said.
    fn runs(&self) -> impl Iterator<Item = (Offset, Offset, i8)> + '_ {
        self.types.chunk_by(PartialEq::eq).scan(self.first, |next, same| {
            let last = if self.types.len() == 1 { self.last } else { *next + Offset::try_from(same.len()).ok()? - 1 };
            Some((std::mem::replace(next, last + 1), last, *same.first()?))
        })
    }
}

impl SharePartition {
    /// Writes down what `holder` says, all or none.
    ///
    /// # Errors
    ///
    /// `IllegalArgument` for what no member should say, and as [`end`](SharePartition::end).
    pub(super) fn acknowledge(
        &self,
        holder: u32,
        said: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<Option<PendingWrite>> {
        if !said.iter().all(|one| one.holds(may_renew)) || !said.is_sorted_by(|one, next| one.last < next.first) {
            let reason =
                "acknowledgements have to be in the order of their offsets, with a known type for all or for each";
            return Err(Error::illegal_argument(reason).in_partition(self.name()));
        }
        let lock = self.group.rules().map(|rules| rules.lock).unwrap_or_default();
        let mut verdicts = Vec::new();
        for (part, said) in self.parts_of(holder, said)? {
            match said {
                RENEW => self.renew(part, lock)?,
                RELEASE => verdicts.push((part, Verdict::Release)),
                REJECT => verdicts.push((part, Verdict::Reject("the consumer rejected it".to_owned()))),
                _ => verdicts.push((part, Verdict::Accept)), // or compaction took it before it was sent
            }
        }
        self.end(verdicts)?.map(|round| self.write(&round)).transpose()
    }

    /// The deliveries that are meant. What lies below the start is done, whatever is said of it.
    fn parts_of(&self, holder: u32, said: &[Acknowledgement]) -> Result<Vec<(Part, i8)>> {
        let state = self.usable()?;
        if let Some(last) = said.last().map(|one| one.last).filter(|last| state.in_flight.end() <= *last) {
            let reason = format!("the record at offset {last} is acknowledged, which nobody was given");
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
