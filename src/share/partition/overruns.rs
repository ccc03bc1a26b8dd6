//! Handlers that are still running although their delivery has ended, because the lock expired or the workers were
//! closed.
//!
//! While such a handler runs, no other handler in this process starts its record, or another record with its key.

use crate::share::in_flight::Micros;
use crate::types::Offset;

/// The job handlers that are still running although their record's acquisition lock has expired or was released. There
/// is at most one for each worker thread.
#[derive(Debug, Default)]
pub(super) struct HandlersOutlivingDelivery(Vec<HandlerOutlivingDelivery>);

#[derive(Debug)]
struct HandlerOutlivingDelivery {
    delivery_id: u64,
    offset: Offset,
    key_hash: Option<u64>,
    /// The offset of the last record that was delayed because this handler is still running, and the time at which that
    /// delay ends.
    deferred_offset_and_deadline: Option<(Offset, Micros)>,
}

impl HandlersOutlivingDelivery {
    pub(super) fn add(&mut self, delivery_id: u64, offset: Offset, key: Option<u64>) {
        self.0.push(HandlerOutlivingDelivery {
            delivery_id,
            offset,
            key_hash: key,
            deferred_offset_and_deadline: None,
        });
    }

    /// Calls `defer` if a handler is still processing the record at `offset`, or another record with the same key.
    /// Returns whether the record was delayed until `until`.
    pub(super) fn defer_if_handler_conflicts(
        &mut self,
        offset: Offset,
        key: Option<u64>,
        until: Micros,
        defer: impl FnOnce(Micros) -> bool,
    ) -> bool {
        let conflict = self.0.iter_mut().find(|other| other.offset == offset || key.is_some() && other.key_hash == key);
        conflict
            .filter(|_| defer(until))
            .map(|overrun| overrun.deferred_offset_and_deadline = Some((offset, until)))
            .is_some()
    }

    pub(super) fn count_of_key(&self, key: u64) -> usize {
        self.0.iter().filter(|overrun| overrun.key_hash == Some(key)).count()
    }

    pub(super) fn offsets(&self) -> Vec<Offset> {
        self.0.iter().map(|overrun| overrun.offset).collect()
    }

    pub(super) fn contains(&self, delivery_id: u64) -> bool {
        self.0.iter().any(|overrun| overrun.delivery_id == delivery_id)
    }

    /// Forgets the job handler of `delivery_id`, which has returned. If a record was postponed because that handler was
    /// still running, returns its offset and the time until which it was postponed.
    pub(super) fn remove(&mut self, delivery_id: u64) -> Option<(Offset, Micros)> {
        let index = self.0.iter().position(|overrun| overrun.delivery_id == delivery_id)?;
        self.0.swap_remove(index).deferred_offset_and_deadline
    }
}
