//! Enforcement of `store.max.bytes` when sending.

use std::time::{Duration, Instant};

use crate::broker::Engine;
use crate::config::StoreFullPolicy;
use crate::error::Result;
use crate::topic::COMPACTION_WAIT;

/// How often a sender that is blocked by `store.max.bytes` tries to free space.
const DISK_SPACE_RECLAIM_INTERVAL: Duration = Duration::from_millis(20);

/// Makes `size` bytes available in a full store. It first frees the data that was given up, and then applies `store.full.policy`.
/// The policy `block` waits until `deadline`, or forever if that is `None`. The caller must hold no lock.
///
/// # Errors
///
/// `StoreFull` if there is still not enough space, and `Closed` if the broker was closed in the meantime.
#[cold]
pub(in crate::producer) fn ensure_store_space(engine: &Engine, deadline: Option<Instant>, size: u64) -> Result<()> {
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
                let has_room = usage.wait_for_space(size, Some(until), || engine.check_open().is_err());
                engine.check_open()?;
                if has_room || has_reclaimed() {
                    return Ok(());
                }
            }
            engine.check_open()?;
            Err(usage.reject_as_full())
        }
    }
}
