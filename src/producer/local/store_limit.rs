//! Room for a record in a store that is full.

use std::time::{Duration, Instant};

use crate::broker::Engine;
use crate::config::StoreFullPolicy;
use crate::error::Result;

/// How often a blocked sender checks whether workers have finished jobs.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(20);

/// Frees finished jobs. If that is not enough, does what `store.full.policy` says
/// about a record of `size` bytes for which there is no room, and returns if there is
/// room by then; with `block`, by `deadline`, where `None` is never. Called without any lock.
///
/// # Errors
///
/// `StoreFull` if there is none, `Closed` if the broker was closed meanwhile.
#[cold]
pub(super) fn make_room(engine: &Engine, deadline: Option<Instant>, size: u64) -> Result<()> {
    let usage = engine.topics.usage();
    let has_reclaimed = || {
        engine.shares.reclaim();
        usage.has_room(size)
    };
    if has_reclaimed() {
        return Ok(());
    }
    match engine.config.get_store_full_policy() {
        StoreFullPolicy::Refuse => Err(usage.full()),
        StoreFullPolicy::DropOldest => engine.topics.drop_oldest(size),
        StoreFullPolicy::Block => {
            let mut until = engine.clock.instant();
            while deadline.is_none_or(|deadline| until < deadline) {
                until = deadline.map_or(until + RECLAIM_INTERVAL, |deadline| deadline.min(until + RECLAIM_INTERVAL));
                let has_room = usage.wait_for_room(size, Some(until), || engine.check_open().is_err());
                engine.check_open()?;
                if has_room || has_reclaimed() {
                    return Ok(());
                }
            }
            engine.check_open()?;
            Err(usage.full())
        }
    }
}
