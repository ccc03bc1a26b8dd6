//! The memory budget for the members of all groups. Remote members stay until their sessions expire, which can be long
//! after their connections close.

use std::time::{Duration, Instant};

use super::coordinator::GroupCoordinator;
use super::event::GroupError;
use super::group::GroupKind;
use crate::sync::Mutex;

/// The approximate memory of one member in bytes, excluding its names and metadata.
const MEMBER_OVERHEAD_BYTES: usize = 1024;

/// A request that is larger than this many bytes is admitted only within the first half of the memory budget for
/// group members. The other half is left for requests of ordinary size.
const SMALL_REQUEST_MAX_BYTES: usize = 16 << 10;

/// The minimum time between two scans of all groups that recompute how much memory their members use.
const MIN_MEMORY_RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// A limit on the memory that group members use, with an estimate of the current use. Each request adds its size to the
/// estimate. When the estimate exceeds the limit, it is recomputed from the members that actually exist.
#[derive(Debug)]
pub(crate) struct MemberMemoryBudget {
    limit_bytes: usize,
    /// The estimated memory use of all members in bytes, and the time at which it was last recomputed.
    used_bytes_and_recount_time: Mutex<(usize, Option<Instant>)>,
}

impl MemberMemoryBudget {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        MemberMemoryBudget { limit_bytes, used_bytes_and_recount_time: Mutex::default() }
    }

    /// Adds a request of `len` bytes to the estimated memory use of group members. If the members already use more than
    /// the limit, fails with an error that makes the client retry.
    pub(crate) fn reserve_bytes(&self, coordinator: &GroupCoordinator, len: usize) -> Result<(), GroupError> {
        let limit_bytes = if len <= SMALL_REQUEST_MAX_BYTES { self.limit_bytes } else { self.limit_bytes / 2 };
        let ((used_bytes, counted_at), now) =
            (&mut *self.used_bytes_and_recount_time.lock(), coordinator.clock.instant());
        if limit_bytes < *used_bytes && counted_at.is_none_or(|at| at + MIN_MEMORY_RECOUNT_INTERVAL <= now) {
            (*used_bytes, *counted_at) = (count_member_bytes(coordinator), Some(now));
            if limit_bytes < *used_bytes {
                tracing::warn!(
                    "the metadata of group members takes {used_bytes} bytes, which exceeds its memory budget; new \
                     members are rejected until sessions expire; raise queued.max.request.bytes to admit more"
                );
            }
        }
        if limit_bytes < *used_bytes {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        *used_bytes += len + MEMBER_OVERHEAD_BYTES;
        Ok(())
    }
}

fn count_member_bytes(coordinator: &GroupCoordinator) -> usize {
    let of_group = |name: &String| {
        let (members, bytes) = match coordinator.state().machine.kind(name) {
            Some(GroupKind::Classic(group)) => (group.size(), group.member_data_bytes()),
            Some(GroupKind::Modern(group)) => (group.size(), group.member_data_bytes()),
            _ => (0, 0),
        };
        if members == 0 { 0 } else { name.len() + members * MEMBER_OVERHEAD_BYTES + bytes }
    };
    let names = coordinator.state().machine.group_names();
    names.iter().map(of_group).sum()
}
