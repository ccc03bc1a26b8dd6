//! Concurrent fsyncs for the logs of many partitions.

use super::group_commit::SyncLeader;
use crate::error::Result;
use crate::log::log::Log;
use crate::segment::Segment;
use crate::sync::Arc;
use crate::sys::SyncPoint;

impl Log {
    /// Does [`SyncLeader::sync`] for each of `leaders`, with the fsyncs running concurrently. Returns one result per leader,
    /// in the same order.
    pub(crate) fn sync_concurrently(leaders: &[SyncLeader<'_>]) -> Vec<Result<()>> {
        for leader in leaders {
            leader.mark_sync_started();
        }
        let segments: Vec<_> =
            leaders.iter().map(|leader| leader.log().group_commit.sole_unsynced_segment(leader.log())).collect();
        let together: Vec<_> = segments.iter().flatten().cloned().collect();
        let Some(first) = leaders.first().filter(|_| together.len() > 1) else {
            return leaders.iter().map(SyncLeader::sync).collect();
        };
        let disk = &*first.log().context.disk;
        let mut synced = Segment::sync_concurrently(disk, &together, SyncPoint::Commit).into_iter();
        let end = |(leader, segment): (&SyncLeader<'_>, Option<Arc<Segment>>)| match segment {
            None => leader.sync(),
            Some(segment) => match synced.next().flatten() {
                Some(end) => leader.log().group_commit.on_synced(leader.log(), &segment, end),
                None => leader.sync(), // another thread was syncing the file
            },
        };
        leaders.iter().zip(segments).map(end).collect()
    }
}
