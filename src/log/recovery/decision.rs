//! What is damage in a log, and what opening does about it: the table. Tools that check and repair go by it as well.

use crate::log::flush::checkpoint::Checkpoint;
use crate::segment::Damage;
use crate::types::{Offset, OnCorruption};

/// What is found where the row of whole batches ends, before the end of the log's files or of what was vouched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// A batch whose end is missing, or zeros, and no whole batch behind: what a write leaves that did not end.
    Torn,
    /// Anything else that is not a batch, or a torn one with whole batches behind.
    Damaged,
    /// Whole batches, but the next segment does not begin where they end.
    Gap,
    /// Whole batches to the end of the file, but fewer than the checkpoint speaks of.
    Short,
    /// Whole batches, but the first segment begins behind the log start.
    StartMissing,
}

/// Where it is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Where {
    /// At or behind the recovery point: nobody has vouched for it, unless it was the sync that was cut short.
    Behind,
    /// Below the recovery point: it was durable.
    Below,
    /// In the last segment of a log without a checkpoint.
    ImportedEnd,
    /// In a log without a checkpoint, with segments behind it.
    ImportedMiddle,
    /// Below the log start, all of it, where readers never come.
    BelowStart,
}

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The log ends there; the rest is removed.
    Cut,
    /// The log ends there; the rest is kept in side files.
    CutAndKeep,
    /// The log begins later: what is missing is passed over.
    MoveStart,
    /// Nothing is changed: what is whole can be read, the rest is an error, and nothing is appended.
    Refuse,
}

/// The table. A combination that cannot be met refuses.
pub(crate) fn decide(found: Found, place: Where, on_corruption: OnCorruption) -> Decision {
    match (found, place) {
        (Found::Torn, Where::Behind | Where::ImportedEnd) => Decision::Cut,
        (Found::Damaged, Where::Behind | Where::ImportedEnd) => Decision::CutAndKeep,
        // The segments behind a gap were never promised: see the order of syncs.
        (Found::Gap, Where::Behind) => Decision::CutAndKeep,
        (Found::StartMissing, _) if on_corruption != OnCorruption::Fail => Decision::MoveStart,
        (Found::Torn | Found::Damaged | Found::Gap | Found::Short, Where::Below | Where::ImportedMiddle) => {
            match on_corruption {
                OnCorruption::Fail => Decision::Refuse,
                OnCorruption::Truncate => Decision::Cut,
                OnCorruption::Quarantine => Decision::CutAndKeep,
            }
        }
        // To end a log below its start would be to begin it anew: only a repair does that.
        _ => Decision::Refuse,
    }
}

/// What damage is told by: the checkpoint of the log, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judge(pub(crate) Option<Checkpoint>);

impl Judge {
    /// Below it there may be gaps in the offsets.
    pub(crate) fn gaps_below(self) -> Offset {
        self.0.map_or(Offset::MAX, |checkpoint| checkpoint.gaps_below)
    }

    /// The offset up to which the checkpoint vouches for the log.
    pub(crate) fn vouched_for(self) -> Offset {
        self.0.map_or(0, |checkpoint| checkpoint.recovery_point.max(checkpoint.log_start))
    }

    /// Whether the segment behind one that ends at `end` may begin at `next`.
    pub(crate) fn leads_to(self, end: Offset, next: Offset) -> bool {
        end == next || (end < next && end < self.gaps_below())
    }

    /// What is wrong where the batches of a segment end, at `end`, if anything is. `damage` is what stands there, `next` the
    /// base of the next segment. Zeros are room in a segment that opening walks; the others have given theirs back.
    pub(crate) fn look_at<E>(
        self,
        damage: Option<Damage>,
        end: Offset,
        next: Option<Offset>,
        is_walked: bool,
        has_batch_behind: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Option<Found>, E> {
        let leads_on = next.map_or(self.vouched_for() <= end, |next| self.leads_to(end, next));
        Ok(match damage {
            Some(Damage::Malformed(_)) => Some(Found::Damaged),
            Some(Damage::Torn) if has_batch_behind()? => Some(Found::Damaged),
            None if leads_on => None,
            Some(Damage::Zeros) if leads_on && is_walked => None,
            Some(Damage::Torn | Damage::Zeros) => Some(Found::Torn),
            None if next.is_some() => Some(Found::Gap),
            None => Some(Found::Short),
        })
    }

    /// How many of the segments with these bases lie below the log start as a whole: what a crash has left, or brought back, of a
    /// removal. The next open finishes that.
    pub(crate) fn count_below_start(self, bases: impl Iterator<Item = Offset>) -> usize {
        self.0.map_or(0, |checkpoint| bases.skip(1).take_while(|next| *next <= checkpoint.log_start).count())
    }

    /// The first of the segments with these bases that opening walks. Those before it were finished and synced.
    pub(crate) fn first_walked(self, bases: impl Iterator<Item = Offset>) -> usize {
        self.0.map_or(0, |checkpoint| checkpoint.first_unfinished(bases))
    }

    /// Where `end` lies, in a segment that opening walks.
    pub(crate) fn place(self, end: Offset, is_last: bool) -> Where {
        match self.0 {
            Some(checkpoint) if end < checkpoint.log_start => Where::BelowStart,
            Some(checkpoint) if end < checkpoint.recovery_point => Where::Below,
            Some(checkpoint) if checkpoint.has_places() => Where::Behind,
            _ if is_last => Where::ImportedEnd,
            _ => Where::ImportedMiddle,
        }
    }

    /// Whether the next open goes on by itself where this is found, without what is behind it. Asked of a log that fails
    /// [on corruption](OnCorruption::Fail).
    pub(crate) fn is_cut(found: Found, place: Where) -> bool {
        matches!(decide(found, place, OnCorruption::Fail), Decision::Cut | Decision::CutAndKeep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every cell: what is found, and for each place what is done with `fail`, `truncate`, `quarantine`.
    #[test]
    fn every_cell() {
        use {Found::*, Where::*};
        const C: Decision = Decision::Cut;
        const K: Decision = Decision::CutAndKeep;
        const M: Decision = Decision::MoveStart;
        const R: Decision = Decision::Refuse;
        let places = [Behind, Below, ImportedEnd, ImportedMiddle, BelowStart];
        let policies = [OnCorruption::Fail, OnCorruption::Truncate, OnCorruption::Quarantine];
        #[rustfmt::skip]
        let table = [
            //              Behind     Below      ImportedEnd ImportedMiddle BelowStart
            (Torn,         [[C, C, C], [R, C, K], [C, C, C], [R, C, K], [R, R, R]]),
            (Damaged,      [[K, K, K], [R, C, K], [K, K, K], [R, C, K], [R, R, R]]),
            (Gap,          [[K, K, K], [R, C, K], [R, R, R], [R, C, K], [R, R, R]]),
            (Short,        [[R, R, R], [R, C, K], [R, R, R], [R, C, K], [R, R, R]]),
            (StartMissing, [[R, M, M], [R, M, M], [R, M, M], [R, M, M], [R, M, M]]),
        ];
        for (found, row) in table {
            for (place, cell) in places.into_iter().zip(row) {
                assert_eq!(policies.map(|policy| decide(found, place, policy)), cell, "{found:?} {place:?}");
            }
        }
    }

    /// A log from 10 on, of which everything below 50 is durable, with segments at 10, 30 and 50.
    fn judge() -> Judge {
        let [log_start, recovery_point] = [10, 50];
        Judge(Some(Checkpoint {
            recovery_point,
            log_start,
            cleaner_offset: 10,
            gaps_below: 20,
            log_end: 50,
            active_base: 50,
            active_size: 0,
        }))
    }

    #[test]
    fn zeros_are_room_where_nothing_is_missing_and_opening_looks() {
        let look = |damage, end, next, is_walked| judge().look_at(damage, end, next, is_walked, || Err(())).unwrap();
        let zeros = Some(Damage::Zeros);
        assert_eq!(judge().first_walked([10, 30, 50].into_iter()), 2);
        assert_eq!(look(zeros, 60, None, true), None);
        assert_eq!(look(zeros, 49, None, true), Some(Found::Torn), "the checkpoint vouched for more");
        assert_eq!(look(zeros, 30, Some(30), false), Some(Found::Torn), "a finished segment has no room");
        assert_eq!(look(None, 30, Some(30), false), None);
        assert_eq!(look(None, 15, Some(30), false), None, "compaction may have left a gap there");
        assert_eq!(look(None, 25, Some(30), false), Some(Found::Gap));
        assert_eq!(look(None, 49, None, true), Some(Found::Short));
    }

    /// What `verify` says about the next open is what the table has it do.
    #[test]
    fn opening_cuts_what_nobody_vouched_for() {
        let is_cut = |judge: Judge, end, is_last| Judge::is_cut(Found::Torn, judge.place(end, is_last));
        assert!(is_cut(judge(), 50, true) && is_cut(judge(), 50, false));
        assert!(!is_cut(judge(), 49, true) && !is_cut(judge(), 9, true));
        assert!(is_cut(Judge(None), 7, true) && !is_cut(Judge(None), 7, false));
    }
}
