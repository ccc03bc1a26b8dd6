//! Concurrent fsyncs for the logs of many partitions.

use super::group_commit::Turn;
use crate::error::Result;
use crate::log::log::Log;
use crate::segment::Segment;
use crate::sync::Arc;
use crate::sys::SyncPoint;

impl Turn<'_> {
    /// Does [`Turn::sync`] for each of `leaders`, with the fsyncs running concurrently. Returns one result per leader,
    /// in the same order.
    pub(in crate::log) fn sync_together(turns: &[Turn<'_>]) -> Vec<Result<()>> {
        for turn in turns {
            turn.begin();
        }
        let segments: Vec<_> = turns.iter().map(|turn| only_unsynced(turn.log())).collect();
        let together: Vec<_> = segments.iter().flatten().cloned().collect();
        let Some(first) = turns.first().filter(|_| together.len() > 1) else {
            return turns.iter().map(Turn::sync).collect();
        };
        let disk = &*first.log().place.disk;
        let mut synced = Segment::sync_together(disk, &together, SyncPoint::Commit).into_iter();
        let end = |(turn, segment): (&Turn<'_>, Option<Arc<Segment>>)| match segment {
            None => turn.sync(),
            Some(segment) => match synced.next().flatten() {
                Some(end) => turn.log().syncing.note_synced(turn.log(), &segment, end),
                None => turn.sync(), // another thread was syncing the file
            },
        };
        turns.iter().zip(segments).map(end).collect()
    }
}

/// Returns the active segment if it needs an fsync, and the log needs no other work such as sealing.
fn only_unsynced(log: &Log) -> Option<Arc<Segment>> {
    let view = log.view.load();
    let active = view.active();
    let is_only = active.base() <= log.durable() && active.base() <= log.checkpointer.recovery_point();
    let is_only = is_only && !log.has_inherited();
    let is_needed = is_only && log.check_failure().is_ok() && !log.syncing.is_all_durable(log);
    is_needed.then(|| Arc::clone(active))
}
