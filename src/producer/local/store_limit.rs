//! Enforcement of `store.max.bytes` when sending.

use std::time::{Duration, Instant};

use super::producer_core::ProducerCore;
use crate::broker::Engine;
use crate::config::StoreFullPolicy;
use crate::error::Result;
use crate::topic::COMPACTION_WAIT;

/// How often a sender that is blocked by `store.max.bytes` tries to free space.
const DISK_SPACE_RECLAIM_INTERVAL: Duration = Duration::from_millis(20);

impl ProducerCore {
    /// Calls [`free_store_space`] for a send of this producer, and ends its wait if the producer closes.
    #[cold]
    pub(in crate::producer) fn ensure_store_space(&self, deadline: Option<Instant>, size: u64) -> Result<()> {
        self.write_batches_that_count_toward_store_limit();
        free_store_space(&self.engine, deadline, size, &|| self.check_open())
    }

    /// Writes the deferred batches that take space in a full store, because only records in a log can be evicted or compacted.
    pub(in crate::producer) fn write_batches_that_count_toward_store_limit(&self) {
        if 0 < self.engine.topics.disk_usage().deferred_bytes() {
            self.write_deferred_batches();
        }
    }
}

/// Makes `size` bytes available in a full store. It first frees the data that was given up, and then applies `store.full.policy`.
/// The policy `block` waits until `deadline`, or forever if that is `None`. The caller must hold no lock.
///
/// # Errors
///
/// `StoreFull` if there is still not enough space, and the error of `check_open` if that fails during a wait.
#[cold]
pub(in crate::producer) fn free_store_space(
    engine: &Engine,
    deadline: Option<Instant>,
    size: u64,
    check_open: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let usage = engine.topics.disk_usage();
    let has_reclaimed = || {
        engine.topics.reclaim_space(size, deadline.or_else(|| engine.clock.instant().checked_add(COMPACTION_WAIT)));
        usage.has_space(size)
    };
    if has_reclaimed() {
        return Ok(());
    }
    match engine.config.get_store_full_policy() {
        StoreFullPolicy::Refuse => Err(usage.reject_as_full()),
        StoreFullPolicy::DropOldest => engine.topics.evict_oldest_segments(size),
        StoreFullPolicy::Block => {
            let mut until = engine.clock.instant();
            while deadline.is_none_or(|deadline| until < deadline) {
                until += DISK_SPACE_RECLAIM_INTERVAL;
                until = deadline.map_or(until, |deadline| deadline.min(until));
                let has_room = usage.wait_for_space(size, Some(until), || check_open().is_err());
                check_open()?;
                if has_room || has_reclaimed() {
                    return Ok(());
                }
            }
            check_open()?;
            Err(usage.reject_as_full())
        }
    }
}
