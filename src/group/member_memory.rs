//! What the members of all groups may take of the memory. Remote ones stay for their session, long after their connection.

use std::time::{Duration, Instant};

use super::coordinator::Coordinator;
use super::event::Refusal;
use super::group::Kind;
use crate::sync::Mutex;

/// What a member takes beside its names and its metadata, roughly.
const MEMBER_LEN: usize = 1024;

/// What is larger gets half of the memory only, and leaves room for usual members.
const USUAL_MAX: usize = 16 << 10;

/// Least time between two walks over all groups.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Adds up what comes, and counts what is really there when that sum reaches the limit.
#[derive(Debug)]
pub(crate) struct MemberMemory {
    limit: usize,
    /// The sum, and when it was last replaced by a count.
    used: Mutex<(usize, Option<Instant>)>,
}

impl MemberMemory {
    pub(crate) fn new(limit: usize) -> Self {
        MemberMemory { limit, used: Mutex::default() }
    }

    /// Refuses a request of `len` bytes for which there is no room. Its client tries again.
    pub(crate) fn take(&self, coordinator: &Coordinator, len: usize) -> Result<(), Refusal> {
        let limit = if len <= USUAL_MAX { self.limit } else { self.limit / 2 };
        let ((used, counted_at), now) = (&mut *self.used.lock(), coordinator.clock.instant());
        if limit < *used && counted_at.is_none_or(|at| at + COUNT_INTERVAL <= now) {
            (*used, *counted_at) = (count(coordinator), Some(now));
            if limit < *used {
                tracing::warn!(
                    "members of groups take {used} bytes: others wait until sessions end; see queued.max.request.bytes"
                );
            }
        }
        if limit < *used {
            return Err(Refusal::CoordinatorNotAvailable);
        }
        *used += len + MEMBER_LEN;
        Ok(())
    }
}

fn count(coordinator: &Coordinator) -> usize {
    let of_group = |name: &String| match coordinator.state().machine.group(name).map(|group| &group.kind) {
        Some(Kind::Classic(group)) if 0 < group.size() => name.len() + group.size() * MEMBER_LEN + group.said_len(),
        Some(Kind::Modern(group)) if 0 < group.size() => name.len() + group.size() * MEMBER_LEN + group.said_len(),
        _ => 0,
    };
    let names = coordinator.state().machine.names();
    names.iter().map(of_group).sum()
}
