//! Annotations of unfinished records: failure reasons and crash exemptions. Kafka's share state has no fields for them,
//! so they are stored in a tagged field.

use std::borrow::Cow;
use std::ops::Range;

use super::reasons::{Reason, ReasonBlock, ReasonTable, Size};
use crate::share::run_map::{OffsetRunMap, ValueRun};
use crate::sync::Arc;
use crate::types::Offset;

/// The maximum length of a stored failure reason, in bytes.
const MAX_FAILURE_REASON_BYTES: usize = 4096;

/// Once the reasons of a partition take this much memory, further ones are shortened to [`TRUNCATED_FAILURE_REASON_BYTES`].
const FULL_LENGTH_REASON_BYTES_MAX: usize = 256 << 20;
const TRUNCATED_FAILURE_REASON_BYTES: usize = 200;

/// The reason that is stored in place of one for which the store has no room.
const OMITTED_REASON: &str = "the reason is only in the log, because store.max.bytes left no room for it";

/// Shortens `reason` to at most `len_max` bytes, which must be at least 8. It omits the middle, because the start says what has
/// failed, and the end of a chain of errors is the root cause.
pub(crate) fn shorten_failure_reason(reason: &str, len_max: usize) -> Cow<'_, str> {
    const OMISSION: &str = " ... ";
    if reason.len() <= len_max {
        return Cow::Borrowed(reason);
    }
    let start = (0..=len_max / 4).rev().find_map(|end| reason.get(..end)).unwrap_or_default();
    let end_len_max = len_max.saturating_sub(start.len() + OMISSION.len());
    let end = (reason.len() - end_len_max..).find_map(|from| reason.get(from..)).unwrap_or_default();
    Cow::Owned([start, OMISSION, end].concat())
}

/// Extra information about a range of records, as stored in the share state log: a failure reason, or a count of
/// deliveries that are exempt from the delivery limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Annotation {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    pub(crate) kind: AnnotationKind,
}

impl Annotation {
    pub(super) fn text_len(&self) -> usize {
        if let AnnotationKind::Reason(text) = &self.kind { text.len() } else { 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnnotationKind {
    /// The reason for the most recent failed delivery.
    Reason(Arc<str>),
    DeliveryLimitExemption(DeliveryLimitExemption),
}

/// Counts a record's deliveries that are exempt from the delivery limit. A delivery is exempt if a crash interrupted it
/// while other groups also had records in flight, so that the cause of the crash is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeliveryLimitExemption {
    /// The number of exempted deliveries.
    pub(crate) exempted_delivery_count: i16,
    /// The record's delivery count at the most recent exempted delivery. It keeps a second broker restart from
    /// exempting that delivery again. If it is negative, it is instead the negated count of a delivery in which the record was
    /// a suspect that was not kept apart.
    pub(crate) last_exempted_delivery: i16,
}

/// The failure reasons and delivery limit exemptions of the unfinished records in one share-partition.
#[derive(Clone, Debug, Default)]
pub(in crate::share) struct AnnotationMap {
    reasons: ReasonTable,
    has_logged_shortening: bool,
    exemptions: OffsetRunMap<ValueRun<DeliveryLimitExemption>>,
    /// The annotations that were added since the last write to the state log.
    unwritten: Vec<Annotation>,
}

impl AnnotationMap {
    /// Applies an annotation that was read from the state log.
    pub(in crate::share) fn apply(&mut self, Annotation { first, last, kind }: Annotation) {
        match kind {
            AnnotationKind::Reason(text) => self.reasons.set(&Reason { first, last, text }),
            AnnotationKind::DeliveryLimitExemption(value) => self.exemptions.overwrite(first, ValueRun { last, value }),
        }
    }

    pub(super) fn apply_block(&mut self, block: ReasonBlock) {
        self.reasons.set_block(block);
    }

    fn add(&mut self, annotation: Annotation) {
        self.unwritten.push(annotation.clone());
        self.apply(annotation);
    }

    /// Records why a delivery failed. A long reason is shortened.
    pub(in crate::share) fn set_failure_reason(&mut self, first: Offset, last: Offset, reason: &str) {
        let bytes_max = crate::sys::fit_in_memory(FULL_LENGTH_REASON_BYTES_MAX);
        let is_full = bytes_max <= self.reasons.size().stored_bytes;
        if !std::mem::replace(&mut self.has_logged_shortening, is_full) && is_full {
            crate::wait::contain_panic(|| {
                tracing::warn!(
                    "the failure reasons of a partition take {bytes_max} bytes, so further ones are shortened to \
                     {TRUNCATED_FAILURE_REASON_BYTES} bytes"
                );
            });
        }
        let len_max = if is_full { TRUNCATED_FAILURE_REASON_BYTES } else { MAX_FAILURE_REASON_BYTES };
        let reason = shorten_failure_reason(reason, len_max);
        // Most retries of an outage fail in the same way again.
        if first != last || self.reasons.within(first..first + 1).next().is_none_or(|old| *old.text != *reason) {
            self.add(Annotation { first, last, kind: AnnotationKind::Reason(reason.into()) });
        }
    }

    /// Records a failure in hardly any space. It keeps only a reason that recent failures had too, and joins equal neighbours.
    pub(in crate::share) fn set_failure_reason_without_room(&mut self, first: Offset, last: Offset, reason: &str) {
        let reason = shorten_failure_reason(reason, MAX_FAILURE_REASON_BYTES);
        let text: Arc<str> = if self.reasons.is_recent(&reason) { reason.into() } else { OMITTED_REASON.into() };
        let equal_at = |offset| self.reasons.at(offset).filter(|other| other.text == text);
        let first = equal_at(first - 1).map_or(first, |before| before.first);
        let last = equal_at(last + 1).map_or(last, |after| after.last);
        self.add(Annotation { first, last, kind: AnnotationKind::Reason(text) });
    }

    pub(in crate::share) fn stored_reason_bytes(&self) -> u64 {
        self.reasons.size().stored_bytes as u64
    }

    /// Exempts the interrupted delivery number `delivery` from the delivery limit.
    pub(in crate::share) fn exempt_from_delivery_limit(&mut self, first: Offset, last: Offset, delivery: i16) {
        let exempted_delivery_count =
            self.largest_exemption_within(first, last).exempted_delivery_count.saturating_add(1);
        let exemption = DeliveryLimitExemption { exempted_delivery_count, last_exempted_delivery: delivery };
        self.add(Annotation { first, last, kind: AnnotationKind::DeliveryLimitExemption(exemption) });
    }

    /// Notes that a suspect runs beside other suspects in delivery number `delivery`.
    pub(in crate::share) fn mark_unisolated(&mut self, first: Offset, last: Offset, delivery: i16) {
        let exemption =
            DeliveryLimitExemption { last_exempted_delivery: -delivery, ..self.largest_exemption_within(first, last) };
        self.add(Annotation { first, last, kind: AnnotationKind::DeliveryLimitExemption(exemption) });
    }

    pub(in crate::share) fn failure_reason(&self, offset: Offset) -> Option<String> {
        self.reasons.within(offset..offset.saturating_add(1)).next().map(|reason| reason.text.to_string())
    }

    /// Returns the largest delivery limit exemption among the records from `first` to `last`. Records that are
    /// delivered together share one delivery count, so this exemption is applied to all of them.
    pub(in crate::share) fn largest_exemption_within(&self, first: Offset, last: Offset) -> DeliveryLimitExemption {
        self.exemptions
            .runs_overlapping(first, last)
            .map(|(_, run)| run.value)
            .max_by_key(|exemption| (exemption.exempted_delivery_count, exemption.last_exempted_delivery))
            .unwrap_or_default()
    }

    /// Drops the annotations of records that are finished or deleted.
    pub(in crate::share) fn remove_range(&mut self, first: Offset, last: Offset) {
        self.reasons.remove_range(first, last);
        self.exemptions.remove_range(first, last);
    }

    /// Removes and returns the annotations that the next state update must store.
    pub(in crate::share) fn take_unwritten(&mut self) -> Vec<Annotation> {
        std::mem::take(&mut self.unwritten)
    }

    /// Returns the annotations of the records within `offsets`, for a snapshot.
    pub(in crate::share) fn within(&self, offsets: Range<Offset>) -> Vec<Annotation> {
        let annotate = |Reason { first, last, text }| Annotation { first, last, kind: AnnotationKind::Reason(text) };
        self.reasons.within(offsets.clone()).map(annotate).chain(self.exemptions_within(&offsets)).collect()
    }

    /// Returns the same as [`within`](Self::within), but leaves the reasons in their compact form.
    pub(super) fn compact_within(&self, offsets: Range<Offset>) -> (Vec<Annotation>, Vec<ReasonBlock>) {
        (self.exemptions_within(&offsets).collect(), self.reasons.blocks_within(offsets))
    }

    fn exemptions_within(&self, offsets: &Range<Offset>) -> impl Iterator<Item = Annotation> {
        self.exemptions.clipped_to(offsets).map(|(first, run)| Annotation {
            first,
            last: run.last,
            kind: AnnotationKind::DeliveryLimitExemption(run.value),
        })
    }

    /// Returns the end of a range from `start` that has about `count` annotations of a kind, or reasons that take `stored_bytes`.
    pub(in crate::share) fn end_of_part_from(&self, start: Offset, count: usize, stored_bytes: usize) -> Offset {
        let end = self.reasons.end_of_blocks_from(start, Size { reasons: count, stored_bytes });
        end.min(self.exemptions.end_of_runs_from(start, count))
    }

    /// Returns how often at most [`end_of_part_from`](Self::end_of_part_from) ends a range.
    pub(in crate::share) fn part_count(&self, count: usize, stored_bytes: usize) -> usize {
        let reasons = self.reasons.size();
        (self.exemptions.run_count() + reasons.reasons) / count + reasons.stored_bytes / stored_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_reason_has_whole_characters_from_both_ends() {
        let reason = format!("ab{}z", "é€😀".repeat(9));
        for len_max in 8..reason.len() {
            let short = shorten_failure_reason(&reason, len_max);
            let (start, end) = short.split_once(" ... ").unwrap();
            assert!((len_max - 3..=len_max).contains(&short.len()), "{short}");
            assert!(!start.is_empty() && reason.starts_with(start) && !end.is_empty() && reason.ends_with(end));
        }
        assert_eq!(shorten_failure_reason(&reason, reason.len()), reason);
    }

    #[test]
    fn root_cause_is_kept_however_many_records_have_failed() {
        let mut annotations = AnnotationMap::default();
        for offset in 0..2000 {
            let reason = format!("cannot send {offset}{}: refused", ": a layer".repeat(500));
            annotations.set_failure_reason(offset, offset, &reason);
            let kept = annotations.failure_reason(offset).unwrap();
            assert!(kept.starts_with(&format!("cannot send {offset}:")) && kept.ends_with(": refused"), "{kept}");
        }
    }
}
