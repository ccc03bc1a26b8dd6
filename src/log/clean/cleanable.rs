//! What of a log may be cleaned, and how much it needs it.

use std::io;
use std::time::Duration;

use crate::error::Result;
use crate::log::fetch::read::Unreadable;
use crate::log::log::Log;
use crate::log::retention::delete_segments::largest_timestamp;
use crate::log::view::View;
use crate::segment::Segment;
use crate::sync::Arc;
use crate::types::{Offset, Timestamp};

/// The part of a log that may be cleaned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cleanable {
    /// Where the last cleaning ended.
    pub(crate) first_dirty: Offset,
    /// Where the first segment begins that may not be cleaned.
    pub(crate) end: Offset,
    /// Bytes of the segments that begin before `first_dirty`.
    pub(crate) clean_bytes: u64,
    /// Bytes of the segments from the one with `first_dirty` to the end.
    pub(crate) dirty_bytes: u64,
    /// Whether some of them wait for longer than `max.compaction.lag.ms`.
    pub(crate) is_overdue: bool,
}

impl Cleanable {
    /// The dirty part of the bytes, from 0 to 1.
    pub(crate) fn dirty_ratio(&self) -> f64 {
        let all = self.clean_bytes + self.dirty_bytes;
        if all == 0 { 0.0 } else { self.dirty_bytes as f64 / all as f64 }
    }
}

/// What may be cleaned at `now`; `None` for a log that is not compacted, or that nothing can be written to.
///
/// Rule: Kafka's `LogCleanerManager.cleanableOffsets`.
///
/// # Errors
///
/// What the system refuses when a segment has to be opened for the times of its records.
pub(in crate::log) fn cleanable(log: &Log, now: Timestamp) -> Result<Option<Cleanable>> {
    let is_writable = log.failure.get().is_none() && log.view.damaged().is_empty();
    if !log.config().get_cleanup_policy().compacts() || !is_writable || log.cleaning.is_stopped() {
        return Ok(None);
    }
    let view = log.view.load_full();
    let first_dirty = first_dirty_offset(log, &view);
    let (mut end, mut clean_bytes, mut dirty_bytes) = (first_dirty, 0, 0);
    let mut oldest = Timestamp::MAX;
    for (segment, next_base) in finished(log, &view) {
        let bytes = u64::from(segment.written().file_pos);
        if next_base <= first_dirty {
            clean_bytes += bytes;
            continue;
        }
        if is_too_young(log, segment, now)? {
            break;
        }
        (end, dirty_bytes) = (next_base, dirty_bytes + bytes);
        if let Some(first) = first_timestamp(log, segment)? {
            oldest = oldest.min(first);
        }
    }
    let lag_max = log.config().get_max_compaction_lag();
    let is_overdue = dirty_bytes > 0 && oldest < now.saturating_sub(millis(lag_max));
    Ok(Some(Cleanable { first_dirty, end, clean_bytes, dirty_bytes, is_overdue }))
}

/// Where the last cleaning ended, if the log has that offset.
fn first_dirty_offset(log: &Log, view: &View) -> Offset {
    let offset = log.cleaning.offset();
    let log_start = log.log_start();
    if (log_start..=view.log_end()).contains(&offset) { offset } else { log_start }
}

/// The segments that no append, no crash and no end of a transaction changes any more, with the base of the next one each.
pub(super) fn finished<'a>(log: &Log, view: &'a View) -> impl Iterator<Item = (&'a Arc<Segment>, Offset)> + use<'a> {
    let stable = log.open_transactions.stable_below(view.high_watermark().1.offset);
    let end = log.checkpointer.recovery_point().min(stable);
    let next_bases = view.segments().iter().skip(1).map(|next| next.base());
    view.segments().iter().zip(next_bases).take_while(move |(segment, next)| *next <= end && segment.is_sealed())
}

/// Whether it has records that `min.compaction.lag.ms` protects.
fn is_too_young(log: &Log, segment: &Arc<Segment>, now: Timestamp) -> Result<bool> {
    let lag_min = log.config().get_min_compaction_lag();
    if lag_min.is_zero() {
        return Ok(false);
    }
    let now = log.place.usage.expiry_time(now);
    Ok(now.saturating_sub(millis(lag_min)) < largest_timestamp(segment, now))
}

/// The time of the first batch, if `max.compaction.lag.ms` asks for it.
fn first_timestamp(log: &Log, segment: &Arc<Segment>) -> Result<Option<Timestamp>> {
    if millis(log.config().get_max_compaction_lag()) == Timestamp::MAX {
        return Ok(None);
    }
    let refused = |error: io::Error| log.unreadable(segment, segment.base(), Unreadable::Io(error));
    Ok(segment.reader().map_err(refused)?.first_timestamp(segment.written()))
}

/// As a difference of timestamps.
pub(super) fn millis(time: Duration) -> Timestamp {
    Timestamp::try_from(time.as_millis()).unwrap_or(Timestamp::MAX)
}
