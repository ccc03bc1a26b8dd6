//! The claims of workers in other processes on the jobs that they were running before they connected.

use std::time::Duration;

use super::acquire::fetch_options;
use super::{AckAction, AcquireRequest, AcquiredRecords, SharePartition, micros};
use crate::error::Result;
use crate::record::Record;
use crate::share::attempts::Blame;
use crate::share::in_flight::{DeliveryRange, LockRequest};
use crate::sync::Arc;
use crate::types::Offset;

impl SharePartition {
    pub(in crate::share) fn has_held_records(&self) -> bool {
        self.state.lock().in_flight.has_held_records()
    }

    /// Lets the held records wait `grace` for their workers. With a `blame`, an unclaimed one counts as a crash.
    pub(in crate::share) fn start_grace_period(&self, grace: Duration, blame: Option<Blame>) {
        let mut state = self.state.lock();
        state.unclaimed_end = blame.map(AckAction::WorkerCrashed);
        state.in_flight.limit_holds(self.now().saturating_add(micros(grace)));
        self.schedule_timer(&state);
    }

    /// Returns a delivery for a worker that is still running the record at `offset`, unless that is finished.
    ///
    /// The delivery has acquired the record if that was held with this `delivery_count`. Otherwise it is like one whose lock has
    /// expired: its handler keeps the job and its key from being started again.
    pub(in crate::share) fn reclaim(
        self: &Arc<Self>,
        offset: Offset,
        mut delivery_count: i16,
        may_be_held: bool,
        request: AcquireRequest,
        is_same_job: impl FnOnce(&Record<'_>) -> bool,
    ) -> Result<Option<AcquiredRecords>> {
        let _rules = self.group.read_lock_rules();
        let Some(rules) = self.group.rules() else { return Ok(None) };
        let mut reader = self.reader.lock();
        reader.set_isolation_level(rules.isolation_level);
        let records = reader.read(&self.partition, offset..=offset, 1, false, &fetch_options(&rules))?;
        let Some(record) = records.iter().next().filter(|record| record.offset() == offset).filter(is_same_job) else {
            return Ok(None);
        };
        let key = record.key().filter(|_| rules.is_ordered_by_key).map(|key| self.group.hash_key(key));
        let (mut state, since) = (self.lock_state_if_open()?, self.now());
        let lock = LockRequest { is_lent: true, ..request.lock_from(since) };
        let range = match may_be_held.then(|| state.in_flight.reclaim(offset, delivery_count, lock)).flatten() {
            Some(range) => range,
            None if !lock.has_handler || state.in_flight.is_finished(offset) => return Ok(None),
            None => {
                delivery_count = state.in_flight.count_for_late_success(offset, delivery_count);
                let range = state.in_flight.new_delivery(offset);
                state.handlers_outliving_delivery.add(range.delivery_id, offset, key);
                range
            }
        };
        self.schedule_timer(&state);
        Ok(Some(AcquiredRecords {
            share_partition: Arc::clone(self),
            records,
            range,
            delivery_count,
            lock_expiry: lock.until,
            must_be_delivered_alone: true,
        }))
    }

    /// Returns whether a failure of this delivery would leave its records without attempts.
    pub(crate) fn is_last_attempt(&self, range: DeliveryRange, delivery_count: i16) -> bool {
        let is_last = |rules| self.state.lock().in_flight.is_exhausted(range.first, range.last, delivery_count, rules);
        self.group.rules().as_deref().is_some_and(is_last)
    }

    pub(crate) fn is_poison_suspect(&self, range: DeliveryRange) -> bool {
        self.state.lock().in_flight.is_poison_suspect(range)
    }
}
