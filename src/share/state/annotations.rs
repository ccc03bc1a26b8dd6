//! Annotations of unfinished records: failure reasons and crash exemptions. Kafka's share state has no fields for them,
//! so they are stored in a tagged field.

use crate::share::run_map::{OffsetRun, RunMap};
use crate::sync::Arc;
use crate::types::Offset;

/// The maximum length of a stored failure reason, in bytes.
const REASON_LEN_MAX: usize = 4096;

/// Once a partition has this many failure reasons, further ones are truncated to [`SHORT_REASON_LEN_MAX`] bytes, to
/// bound memory.
const LONG_REASONS_MAX: usize = 1024;
const SHORT_REASON_LEN_MAX: usize = 200;

/// A failure reason or crash exemption for a range of offsets, as the state log stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Annotation {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    pub(crate) kind: AnnotationKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnnotationKind {
    /// The reason for the most recent failed delivery.
    Reason(Arc<str>),
    CrashExemption(CrashExemption),
}

/// The deliveries of a record that do not count as attempts, because the process crashed while other groups had records in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrashExemption {
    /// The number of exempted deliveries.
    pub(crate) crashes: i16,
    /// The delivery count of the last delivery that was exempted from the delivery limit, so that another broker
    /// restart does not exempt the same delivery again.
    pub(crate) delivery: i16,
}

#[derive(Clone, Debug)]
struct AnnotatedRun<T> {
    last: Offset,
    value: T,
}

impl<T: Clone + PartialEq> OffsetRun for AnnotatedRun<T> {
    fn last(&self) -> Offset {
        self.last
    }

    fn with_last(self, last: Offset) -> Self {
        AnnotatedRun { last, ..self }
    }

    fn can_merge(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

/// The failure reasons and crash exemptions of one share-partition.
#[derive(Clone, Debug, Default)]
pub(in crate::share) struct AnnotationMap {
    reasons: RunMap<AnnotatedRun<Arc<str>>>,
    exemptions: RunMap<AnnotatedRun<CrashExemption>>,
    /// The annotations that were added since the last write to the state log.
    unwritten: Vec<Annotation>,
}

impl AnnotationMap {
    /// Applies an annotation that was read from the state log.
    pub(in crate::share) fn apply(&mut self, Annotation { first, last, kind: fact }: Annotation) {
        match fact {
            AnnotationKind::Reason(value) => {
                self.reasons.remove_range(first, last);
                self.reasons.insert(first, AnnotatedRun { last, value });
            }
            AnnotationKind::CrashExemption(value) => {
                self.exemptions.remove_range(first, last);
                self.exemptions.insert(first, AnnotatedRun { last, value });
            }
        }
    }

    fn add(&mut self, note: Annotation) {
        self.unwritten.push(note.clone());
        self.apply(note);
    }

    /// Records why a delivery failed. A long reason is truncated.
    pub(in crate::share) fn set_reason(&mut self, first: Offset, last: Offset, reason: &str) {
        let len_max = if self.reasons.run_count() < LONG_REASONS_MAX { REASON_LEN_MAX } else { SHORT_REASON_LEN_MAX };
        let reason = (0..=reason.len().min(len_max)).rev().find_map(|end| reason.get(..end)).unwrap_or_default();
        self.add(Annotation { first, last, kind: AnnotationKind::Reason(reason.into()) });
    }

    /// Exempts the interrupted delivery number `delivery` from the delivery limit.
    pub(in crate::share) fn exempt_delivery(&mut self, first: Offset, last: Offset, delivery: i16) {
        let crashes = self.exemption_within(first, last).crashes.saturating_add(1);
        self.add(Annotation {
            first,
            last,
            kind: AnnotationKind::CrashExemption(CrashExemption { crashes, delivery }),
        });
    }

    pub(in crate::share) fn reason(&self, offset: Offset) -> Option<Arc<str>> {
        self.reasons.find(offset).map(|(_, run)| run.value)
    }

    /// Returns the largest number of crash-interrupted deliveries that do not count as attempts, among the records from
    /// `first` to `last`. Records that are delivered together all get this exemption.
    pub(in crate::share) fn exemption_within(&self, first: Offset, last: Offset) -> CrashExemption {
        let from = self.exemptions.find(first).map_or(first, |(from, _)| from);
        let exemptions = self.exemptions.within(from, last).map(|(_, run)| run.value);
        exemptions.max_by_key(|exempt_delivery| (exempt_delivery.crashes, exempt_delivery.delivery)).unwrap_or_default()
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

    /// Returns all annotations, for a snapshot.
    pub(in crate::share) fn all(&self) -> Vec<Annotation> {
        let reasons = self.reasons.iter().map(|(first, run)| (first, run.last, AnnotationKind::Reason(run.value)));
        let exemptions =
            self.exemptions.iter().map(|(first, run)| (first, run.last, AnnotationKind::CrashExemption(run.value)));
        reasons.chain(exemptions).map(|(first, last, fact)| Annotation { first, last, kind: fact }).collect()
    }
}
