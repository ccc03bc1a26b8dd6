//! Isolated delivery of a suspected poison record, which may crash the process, while all other groups are paused.
//!
//! [`attempts`](super::attempts) decides which records are suspects, and for how long. The *search* starts with the first delivery of
//! one. After it, the remaining suspects run like other records. A crash during such a delivery is exempt too, so the next search has
//! fewer suspects and more time.

use super::attempts::{Blame, search_time};
use super::group::ShareGroup;
use super::groups::ShareGroups;
use super::in_flight::Micros;
use super::partition::micros;
use crate::sync::{Arc, AtomicBool, LeafMutex, Ordering};

/// Coordinates the isolated delivery of suspected poison records. A broker runs one such delivery at a time.
#[derive(Debug, Default)]
pub(super) struct PoisonRecordIsolation {
    other_groups_pause: LeafMutex<Option<OtherGroupsPause>>,
    /// Whether `other_groups_pause` may be in effect. This flag is written while that mutex is held.
    ///
    /// A member reads the flag under its share-partition's state lock before it acquires records. The group that starts
    /// a pause sets the flag first, and then takes those state locks to look for acquired records. So either that group
    /// sees the acquired records, or the member sees the flag.
    is_active: AtomicBool,
    /// Whether the members of all groups must be woken. Cleared by the thread that wakes them.
    must_wake_all_groups: AtomicBool,
    search: LeafMutex<Option<Search>>,
}

#[derive(Clone, Copy, Debug)]
struct Search {
    started_at: Micros,
    /// Whether a worker has crashed since, so that the next delivery of a suspect starts a new search.
    is_superseded: bool,
}

#[derive(Debug)]
struct OtherGroupsPause {
    pausing_group: Arc<str>,
    until: Micros,
    /// Whether the suspected poison record may be delivered. False while `pausing_group` still waits for the other
    /// groups to finish their acquired records.
    is_poison_record_delivered: bool,
}

impl PoisonRecordIsolation {
    /// Returns when a suspect with `crash_count` exemptions is no longer kept apart, or `None` before the search has started.
    pub(super) fn search_end(&self, crash_count: i16) -> Option<Micros> {
        let search = self.search.lock().filter(|search| !search.is_superseded)?;
        Some(search.started_at.saturating_add(micros(search_time(crash_count))))
    }

    pub(super) fn on_suspect_delivered(&self, now: Micros) {
        let mut search = self.search.lock();
        if search.is_none_or(|search| search.is_superseded) {
            *search = Some(Search { started_at: now, is_superseded: false });
        }
    }

    /// Allows a new search. Returns whether suspects may have been running together, because the last one had ended.
    pub(super) fn on_worker_crashed(&self, now: Micros, crash_count: i16) -> bool {
        self.search.lock().as_mut().is_some_and(|search| {
            search.is_superseded = true;
            search.started_at.saturating_add(micros(search_time(crash_count))) <= now
        })
    }

    /// Returns whether `group` must not acquire records now.
    pub(super) fn is_group_paused(&self, group: &ShareGroup, now: impl FnOnce() -> Micros) -> bool {
        if !self.is_active.load(Ordering::Acquire) {
            return false;
        }
        let (pause, now) = (self.other_groups_pause.lock(), now());
        let pause = pause.as_ref().filter(|pause| now < pause.until);
        self.is_active.store(pause.is_some(), Ordering::Release);
        pause.is_some_and(|pause| pause.pausing_group != group.name)
    }

    /// Pauses all groups except `group`, so that `group` can deliver a suspected poison record in isolation.
    /// `crash_count` is the number of crashes that did not count against the record. Returns whether the record may be
    /// delivered now, and when the pause ends.
    ///
    /// The caller must not hold a state lock.
    pub(super) fn pause_other_groups(&self, group: &ShareGroup, crash_count: i16, now: Micros) -> (bool, Micros) {
        let until = self.search_end(crash_count).unwrap_or(now.saturating_add(micros(search_time(crash_count))));
        let start = |pause: &mut Option<OtherGroupsPause>, is_poison_record_delivered| {
            *pause =
                Some(OtherGroupsPause { pausing_group: Arc::clone(&group.name), until, is_poison_record_delivered });
            self.is_active.store(true, Ordering::Release);
        };
        let deadline = {
            let mut pause = self.other_groups_pause.lock();
            match pause.as_ref() {
                Some(current) if now < current.until && current.pausing_group != group.name => {
                    return (false, current.until);
                }
                Some(current) if !current.is_poison_record_delivered => current.until,
                _ => {
                    start(&mut pause, false);
                    until
                }
            }
        };
        if now < deadline && other_groups_have_acquired_records(group) {
            return (false, deadline);
        }
        start(&mut self.other_groups_pause.lock(), true);
        (true, until)
    }

    /// Lets the other groups resume, if `group` paused them and has delivered its suspected poison record.
    pub(super) fn end_pause_after_delivery(&self, group: &ShareGroup) {
        if self
            .other_groups_pause
            .lock()
            .take_if(|pause| pause.is_poison_record_delivered && pause.pausing_group == group.name)
            .is_some()
        {
            self.request_wake_of_all_groups();
        }
    }

    /// Lets the other groups resume if `group` paused them, even if it has not delivered its suspected poison record
    /// yet.
    pub(super) fn cancel_pause(&self, group: &ShareGroup) {
        self.other_groups_pause.lock().take_if(|pause| pause.pausing_group == group.name);
        self.request_wake_of_all_groups();
    }

    /// Returns whether an isolated delivery may be in progress, in which case one group may be waiting for the other
    /// groups to finish their acquired records.
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    pub(super) fn request_wake_of_all_groups(&self) {
        self.must_wake_all_groups.store(true, Ordering::Release);
    }

    pub(super) fn take_wake_request(&self) -> bool {
        self.must_wake_all_groups.load(Ordering::Acquire) && self.must_wake_all_groups.swap(false, Ordering::AcqRel)
    }
}

fn other_groups_have_acquired_records(group: &ShareGroup) -> bool {
    let shares = group.context.state_log.share_groups().map(|groups| groups.all_partitions()).unwrap_or_default();
    shares.iter().any(|share| share.group.name != group.name && 0 < share.state.lock().in_flight.acquired_count())
}

impl ShareGroups {
    /// Stops counting the deliveries that the last crash interrupted towards the delivery limit, if several groups had
    /// records in flight, or a suspect ran beside others. In that case it is unknown which record caused the crash. Called once, when the broker opens.
    pub(super) fn exempt_deliveries_after_multi_group_crash(&self) {
        let (mut affected, mut has_unisolated_suspect) = (Vec::new(), false);
        for group in self.all() {
            let (mut is_affected, mut interrupted, mut has_suspect) = (false, 0, false);
            for share in group.share_partitions() {
                let in_flight = &share.state.lock().in_flight;
                is_affected |= in_flight.has_unexempted_crash_interruptions();
                interrupted += in_flight.crash_interrupted_count();
                has_suspect |= in_flight.has_interrupted_unisolated_suspect();
            }
            has_unisolated_suspect |= has_suspect && 1 < interrupted;
            affected.extend(is_affected.then_some(group));
        }
        if Blame::of_process(affected.len(), has_unisolated_suspect) == Blame::Culprit {
            return;
        }
        for share in affected.iter().flat_map(|group| group.share_partitions()) {
            if let Err(error) = share.exempt_interrupted_from_delivery_limit() {
                tracing::warn!(
                    "cannot exempt the deliveries that a crash interrupted from the delivery count limit: {error}"
                );
            }
        }
    }
}
