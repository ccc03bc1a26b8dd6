//! The rules that classify damage in a log and determine what recovery does about it. The `verify` and `repair`
//! commands use the same rules.

use crate::log::flush::checkpoint::Checkpoint;
use crate::segment::Damage;
use crate::types::{Offset, OnCorruption};

/// The kind of damage at the point where the valid batches of a log end too early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamageKind {
    /// An incomplete batch or zeros, with no valid batch after it, as an interrupted write leaves.
    Torn,
    /// Any other invalid data, or an incomplete batch that valid batches follow.
    Damaged,
    /// The batches are valid, but the next segment does not start where they end.
    Gap,
    /// The batches are valid up to the end of the file, but end before the checkpoint says they should.
    Short,
    /// The first segment starts after the log start offset.
    StartMissing,
}

/// The location of damage relative to the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamageLocation {
    /// At or after the recovery point, where the checkpoint does not guarantee durability.
    AfterRecoveryPoint,
    /// Below the recovery point, where the data was durable.
    BelowRecoveryPoint,
    /// The damage is in the last segment of a log whose own checkpoint file is missing or damaged, such as a log
    /// imported from Kafka. It is not below any known recovery point.
    ImportedEnd,
    /// The damage is in a segment other than the last, in a log whose own checkpoint file is missing or damaged. It is
    /// not below any known recovery point.
    ImportedMiddle,
    /// Below the log start offset, which readers never access.
    BelowStart,
}

/// The action that recovery takes for damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// Truncate the log at the damage, and discard the rest.
    Truncate,
    /// Truncate the log at the damage, and keep the rest in quarantine files.
    TruncateAndQuarantine,
    /// Advance the log start offset past the missing records.
    MoveStart,
    /// Change nothing. Valid records stay readable, the damaged ones return an error, and appends are rejected.
    Reject,
}

/// Returns what recovery does about damage of the given kind and location, under the `on.corruption` policy. Returns
/// `Reject` for combinations that cannot occur.
pub(crate) fn decide_recovery_action(
    kind: DamageKind,
    location: DamageLocation,
    on_corruption: OnCorruption,
) -> RecoveryAction {
    match (kind, location) {
        (DamageKind::Torn, DamageLocation::AfterRecoveryPoint | DamageLocation::ImportedEnd) => {
            RecoveryAction::Truncate
        }
        (DamageKind::Damaged, DamageLocation::AfterRecoveryPoint | DamageLocation::ImportedEnd) => {
            RecoveryAction::TruncateAndQuarantine
        }
        // A segment after the recovery point ends before the next one starts. Segments are synced in order, so the
        // records in the later segments were never acknowledged as durable, and can be removed.
        (DamageKind::Gap, DamageLocation::AfterRecoveryPoint) => RecoveryAction::TruncateAndQuarantine,
        (DamageKind::StartMissing, _) if on_corruption != OnCorruption::Fail => RecoveryAction::MoveStart,
        (
            DamageKind::Torn | DamageKind::Damaged | DamageKind::Gap | DamageKind::Short,
            DamageLocation::BelowRecoveryPoint | DamageLocation::ImportedMiddle,
        ) => match on_corruption {
            OnCorruption::Fail | OnCorruption::Skip => RecoveryAction::Reject,
            OnCorruption::Truncate => RecoveryAction::Truncate,
            OnCorruption::Quarantine => RecoveryAction::TruncateAndQuarantine,
        },
        // This includes damage below the log start offset. Truncating there would discard the whole log, which only the
        // `repair` command may do.
        _ => RecoveryAction::Reject,
    }
}

/// Classifies damage by comparing a log with its checkpoint, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamageClassifier(pub(crate) Option<Checkpoint>);

impl DamageClassifier {
    /// Returns the offset below which offset gaps are allowed.
    pub(crate) fn offset_gaps_allowed_below(self) -> Offset {
        self.0.map_or(Offset::MAX, |checkpoint| checkpoint.offset_gaps_allowed_below)
    }

    /// Returns the offset up to which the checkpoint guarantees that the log extends.
    pub(crate) fn checkpointed_end_offset(self) -> Offset {
        self.0.map_or(0, |checkpoint| checkpoint.recovery_point.max(checkpoint.log_start))
    }

    /// Returns whether a segment that ends at offset `end` may be followed by one with base offset `next`.
    pub(crate) fn is_valid_next_segment_base(self, end: Offset, next: Offset) -> bool {
        end == next || (end < next && end < self.offset_gaps_allowed_below())
    }

    /// Determines the kind of damage, if any, at the point where the valid batches of a segment end.
    ///
    /// `end` is the offset after the last valid batch, and `damage` is what the scan found there. `next` is the base
    /// offset of the next segment. `is_scanned` is whether the segment is recent enough for recovery to scan it. Only
    /// such a segment may end in preallocated zeros, because older ones have been trimmed.
    pub(crate) fn classify<E>(
        self,
        damage: Option<Damage>,
        end: Offset,
        next: Option<Offset>,
        is_scanned: bool,
        has_later_batch: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Option<DamageKind>, E> {
        let is_contiguous =
            next.map_or(self.checkpointed_end_offset() <= end, |next| self.is_valid_next_segment_base(end, next));
        Ok(match damage {
            Some(Damage::Malformed(_)) => Some(DamageKind::Damaged),
            Some(Damage::Torn) if has_later_batch()? => Some(DamageKind::Damaged),
            None if is_contiguous => None,
            Some(Damage::Zeros) if is_contiguous && is_scanned => None,
            Some(Damage::Torn | Damage::Zeros) => Some(DamageKind::Torn),
            None if next.is_some() => Some(DamageKind::Gap),
            None => Some(DamageKind::Short),
        })
    }

    /// Counts the segments in `bases` that lie entirely below the log start offset. Such segments remain if a crash
    /// happened while retention was deleting them. The next open deletes them.
    pub(crate) fn count_segments_below_log_start(self, bases: impl Iterator<Item = Offset>) -> usize {
        self.0.map_or(0, |checkpoint| bases.skip(1).take_while(|next| *next <= checkpoint.log_start).count())
    }

    /// Returns the index of the first segment that recovery scans: the one that was active when the checkpoint was
    /// written. Earlier segments were sealed and synced.
    ///
    /// The recovery point can be in a later segment. The returned segment then has no new batches, but it may still end
    /// in preallocated zeros.
    pub(crate) fn first_segment_index_to_scan<Len>(self, segments: &[(Offset, Len)]) -> usize {
        let Some(checkpoint) = self.0 else { return 0 };
        let unsealed_from = checkpoint.active_segment_base_offset.min(checkpoint.recovery_point);
        segments.iter().take_while(|(base, _)| *base <= unsealed_from).count().saturating_sub(1)
    }

    /// Returns where damage at offset `end` lies relative to the checkpoint's log start offset and recovery point. The
    /// damage must be in a segment that recovery scans. `is_last` is whether that is the last segment of the log.
    pub(crate) fn locate_damage(self, end: Offset, is_last: bool) -> DamageLocation {
        match self.0 {
            Some(checkpoint) if end < checkpoint.log_start => DamageLocation::BelowStart,
            Some(checkpoint) if end < checkpoint.recovery_point => DamageLocation::BelowRecoveryPoint,
            Some(checkpoint) if checkpoint.has_file_positions() => DamageLocation::AfterRecoveryPoint,
            _ if is_last => DamageLocation::ImportedEnd,
            _ => DamageLocation::ImportedMiddle,
        }
    }

    /// Returns whether the next open truncates the log at this damage even with [`OnCorruption::Fail`].
    pub(crate) fn is_truncated_on_open(kind: DamageKind, location: DamageLocation) -> bool {
        matches!(
            decide_recovery_action(kind, location, OnCorruption::Fail),
            RecoveryAction::Truncate | RecoveryAction::TruncateAndQuarantine
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is a kind of damage, and lists for each location the action under `fail`, `truncate` and `quarantine`.
    #[test]
    fn recovery_action_matches_decision_table() {
        use {DamageKind::*, DamageLocation::*};
        const C: RecoveryAction = RecoveryAction::Truncate;
        const K: RecoveryAction = RecoveryAction::TruncateAndQuarantine;
        const M: RecoveryAction = RecoveryAction::MoveStart;
        const R: RecoveryAction = RecoveryAction::Reject;
        let locations = [AfterRecoveryPoint, BelowRecoveryPoint, ImportedEnd, ImportedMiddle, BelowStart];
        let policies = [OnCorruption::Fail, OnCorruption::Truncate, OnCorruption::Quarantine];
        #[rustfmt::skip]
        let table = [
            // Columns: after and below the recovery point, imported end, imported middle, below the log start.
            (Torn,         [[C, C, C], [R, C, K], [C, C, C], [R, C, K], [R, R, R]]),
            (Damaged,      [[K, K, K], [R, C, K], [K, K, K], [R, C, K], [R, R, R]]),
            (Gap,          [[K, K, K], [R, C, K], [R, R, R], [R, C, K], [R, R, R]]),
            (Short,        [[R, R, R], [R, C, K], [R, R, R], [R, C, K], [R, R, R]]),
            (StartMissing, [[R, M, M], [R, M, M], [R, M, M], [R, M, M], [R, M, M]]),
        ];
        for (kind, row) in table {
            for (location, cell) in locations.into_iter().zip(row) {
                assert_eq!(
                    policies.map(|policy| decide_recovery_action(kind, location, policy)),
                    cell,
                    "{kind:?} {location:?}"
                );
            }
        }
    }

    /// Returns a classifier for a log that starts at offset 10 and is durable below 50, with segments at 10, 30 and 50.
    fn classifier() -> DamageClassifier {
        let [log_start, recovery_point] = [10, 50];
        DamageClassifier(Some(Checkpoint {
            recovery_point,
            log_start,
            cleaner_offset: 10,
            offset_gaps_allowed_below: 20,
            log_end: 50,
            active_segment_base_offset: 50,
            active_segment_size: 0,
        }))
    }

    /// Zeros are damage in a sealed segment, or where the checkpoint guarantees that there are records.
    #[test]
    fn trailing_zeros_in_place_of_durable_records_are_damage() {
        let classify =
            |damage, end, next, is_scanned| classifier().classify(damage, end, next, is_scanned, || Err(())).unwrap();
        let zeros = Some(Damage::Zeros);
        assert_eq!(classifier().first_segment_index_to_scan(&[(10, 1), (30, 1), (50, 1)]), 2);
        assert_eq!(classify(zeros, 60, None, true), None);
        assert_eq!(classify(zeros, 49, None, true), Some(DamageKind::Torn), "the checkpoint guarantees more records");
        assert_eq!(
            classify(zeros, 30, Some(30), false),
            Some(DamageKind::Torn),
            "a sealed segment has no preallocated tail"
        );
        assert_eq!(classify(None, 30, Some(30), false), None);
        assert_eq!(classify(None, 15, Some(30), false), None, "compaction may have left a gap there");
        assert_eq!(classify(None, 25, Some(30), false), Some(DamageKind::Gap));
        assert_eq!(classify(None, 49, None, true), Some(DamageKind::Short));
    }

    /// `verify` uses `is_truncated_on_open` to predict what the next open will do.
    #[test]
    fn open_truncates_only_data_that_checkpoint_does_not_cover() {
        let is_cut = |classifier: DamageClassifier, end, is_last| {
            DamageClassifier::is_truncated_on_open(DamageKind::Torn, classifier.locate_damage(end, is_last))
        };
        assert!(is_cut(classifier(), 50, true) && is_cut(classifier(), 50, false));
        assert!(!is_cut(classifier(), 49, true) && !is_cut(classifier(), 9, true));
        assert!(is_cut(DamageClassifier(None), 7, true) && !is_cut(DamageClassifier(None), 7, false));
    }
}
