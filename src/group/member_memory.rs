//! The memory budget for the members of all groups. Remote members stay until their sessions expire, which can be long
//! after their connections close.

use std::time::{Duration, Instant};

use super::coordinator::GroupCoordinator;
use super::event::GroupError;
use super::group::GroupKind;
use crate::sync::Mutex;

/// The approximate memory of one member in bytes, excluding its names and metadata.
const MEMBER_LEN: usize = 1024;

/// Requests larger than this many bytes can use only half of the budget, which leaves the rest for typical members.
const SMALL_REQUEST_MAX: usize = 16 << 10;

/// The minimum time between two recounts of all groups.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// An estimate of the memory that group members use. Each request adds to it. When it exceeds the limit, it is replaced
/// by a recount of the actual members.
#[derive(Debug)]
pub(crate) struct MemberMemory {
    limit: usize,
    /// The estimate in bytes, and the time of the last recount.
    used: Mutex<(usize, Option<Instant>)>,
}

impl MemberMemory {
    pub(crate) fn new(limit: usize) -> Self {
        MemberMemory { limit, used: Mutex::default() }
    }

    /// Charges a request of `len` bytes to the budget. If the budget is used up, fails with an error that makes the
    /// client retry.
    pub(crate) fn reserve(&self, coordinator: &GroupCoordinator, len: usize) -> Result<(), GroupError> {
        let limit = if len <= SMALL_REQUEST_MAX { self.limit } else { self.limit / 2 };
        let ((used, counted_at), now) = (&mut *self.used.lock(), coordinator.clock.instant());
        if limit < *used && counted_at.is_none_or(|at| at + RECOUNT_INTERVAL <= now) {
            (*used, *counted_at) = (count_member_bytes(coordinator), Some(now));
            if limit < *used {
                tracing::warn!(
                    "the metadata of group members takes {used} bytes, which exceeds its memory budget; new \
                     members are rejected until sessions expire; raise queued.max.request.bytes to admit more"
                );
            }
        }
        if limit < *used {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        *used += len + MEMBER_LEN;
        Ok(())
    }
}

fn count_member_bytes(coordinator: &GroupCoordinator) -> usize {
    let of_group = |name: &String| match coordinator.state().machine.group(name).map(|group| &group.kind) {
        Some(GroupKind::Classic(group)) if 0 < group.size() => {
            name.len() + group.size() * MEMBER_LEN + group.member_data_len()
        }
        Some(GroupKind::Modern(group)) if 0 < group.size() => {
            name.len() + group.size() * MEMBER_LEN + group.member_data_len()
        }
        _ => 0,
    };
    let names = coordinator.state().machine.names();
    names.iter().map(of_group).sum()
}
