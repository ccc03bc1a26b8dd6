//! Read-ahead for sequential readers that have fallen behind the page cache.
//!
//! The kernel's own read-ahead ends with each file, and waits while the reader decodes. So the thread `thalweg-read-ahead` loads the
//! data instead, across segments. It exists only while a reader needs it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::log::{FetchStopReason, Fetched};
use crate::sync::{Arc, Condvar, Mutex, Weak, thread};
use crate::topic::partition::Partition;
use crate::types::{FilePos, Offset};

/// The most bytes that are loaded ahead of one reader.
const WINDOW_BYTES_MAX: u64 = 16 << 20;

/// The kernel's own read-ahead loads about this much, so a smaller window is not worth a request.
const WINDOW_BYTES_MIN: u64 = 256 << 10;

/// The most bytes that are loaded ahead of all readers together. Pages that do not fit into memory would be evicted before their use,
/// and read twice, so it is also at most an eighth of the memory limit.
const TOTAL_BYTES_MAX: u64 = 1 << 30;

/// The same while there are commits, whose syncs wait for the reads that the device has queued.
const TOTAL_BYTES_BESIDE_COMMITS_MAX: u64 = 16 << 20;

/// A reader makes this many checks or requests per window.
const STEPS_PER_WINDOW: u64 = 4;

const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// One reader's progress through one partition. It costs nothing at the end of the log.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The reader is sequential if its next fetch starts here.
    next_offset: Offset,
    bytes_until_step: usize,
    /// Set by the first page that was missing, until the reader seeks or catches up. Later checks would only find loaded pages.
    /// It is a clone of [`ReadAheadQueue::cold_readers`].
    cold_token: Option<Arc<()>>,
}

impl ReadAhead {
    /// Records a fetch, and has the bytes after it loaded if the reader will need them.
    pub(crate) fn on_fetch(&mut self, partition: &Arc<Partition>, fetched: &Fetched) {
        if fetched.offset() != std::mem::replace(&mut self.next_offset, fetched.next_offset()) {
            (self.bytes_until_step, self.cold_token) = (0, None);
        } else if fetched.stop_reason() != FetchStopReason::Budget {
            self.cold_token = None;
        } else if let Some(left) = self.bytes_until_step.checked_sub(fetched.len()) {
            self.bytes_until_step = left;
        } else {
            let queue = &partition.fetch_limits().read_ahead;
            let window = queue.window_bytes(partition);
            self.bytes_until_step = (window.max(WINDOW_BYTES_MIN) / STEPS_PER_WINDOW) as usize;
            if self.cold_token.is_none() && fetched.is_page_missing_ahead(window.max(WINDOW_BYTES_MIN) as FilePos) {
                self.cold_token = Some(Arc::clone(&queue.cold_readers));
            }
            if self.cold_token.is_some() && WINDOW_BYTES_MIN <= window {
                queue.request(partition, self.next_offset);
            }
        }
        if self.cold_token.is_some() {
            fetched.expect_cold_scan();
        }
    }
}

/// A partition, and the offset from which to load it.
type Request = (Weak<Partition>, Offset);

/// The loads that a broker's readers have requested.
#[derive(Debug, Default)]
pub(crate) struct ReadAheadQueue {
    /// At most one request per partition. `None` while there is no thread.
    requests: Mutex<Option<VecDeque<Request>>>,
    requested: Condvar,
    /// Its reference count tells how many readers share the budget.
    cold_readers: Arc<()>,
}

/// Returns how many bytes to load ahead of each of `readers` readers, in a process that may use `memory_limit` bytes.
fn window_bytes(memory_limit: u64, readers: u64, has_commits: bool) -> u64 {
    let total = if has_commits { TOTAL_BYTES_BESIDE_COMMITS_MAX } else { TOTAL_BYTES_MAX };
    // The first readers get no more than a quarter each, because others may be about to start.
    (total.min(memory_limit / 8) / readers.max(4)).min(WINDOW_BYTES_MAX)
}

impl ReadAheadQueue {
    fn window_bytes(&self, partition: &Partition) -> u64 {
        let readers = Arc::strong_count(&self.cold_readers) as u64 - 1;
        let Some(log) = partition.opened_log() else { return 0 };
        window_bytes(crate::sys::memory_allowed(), readers, log.is_background_io_paced())
    }

    fn request(self: &Arc<Self>, partition: &Arc<Partition>, offset: Offset) {
        let (mut requests, partition) = (self.requests.lock(), Arc::downgrade(partition));
        if requests.is_none() {
            let queue = Arc::clone(self);
            if thread::spawn_named("thalweg-read-ahead", move || queue.run()).is_err() {
                return; // the reader loads the pages itself
            }
        }
        let requests = requests.get_or_insert_default();
        match requests.iter_mut().find(|(queued, _)| queued.ptr_eq(&partition)) {
            Some((_, outdated)) => *outdated = offset,
            None => requests.push_back((partition, offset)),
        }
        self.requested.notify_one();
    }

    fn run(&self) {
        while let Some((partition, offset)) = self.wait_for_request() {
            if let Some(partition) = partition.upgrade() {
                let _ = partition.warm_up(offset, self.window_bytes(&partition) as usize); // the reader will meet the same error
            }
        }
    }

    fn wait_for_request(&self) -> Option<(Weak<Partition>, Offset)> {
        let mut requests = self.requests.lock();
        if requests.as_ref()?.is_empty() {
            self.requested.wait_for(&mut requests, IDLE_TIMEOUT);
        }
        let request = requests.as_mut()?.pop_front();
        if request.is_none() {
            *requests = None;
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_together_load_at_most_an_eighth_of_the_memory_ahead() {
        assert_eq!(window_bytes(u64::MAX, 16, false), WINDOW_BYTES_MAX);
        for (limit, readers) in [(64 << 20, 1), (64 << 20, 16), (1 << 30, 1000), (u64::MAX, 10_000)] {
            assert!(readers * window_bytes(limit, readers, false) <= TOTAL_BYTES_MAX.min(limit / 8));
        }
    }

    #[test]
    fn readers_beside_commits_get_4_mib_each_and_16_mib_together() {
        assert_eq!([1, 4, 16].map(|readers| window_bytes(u64::MAX, readers, true)), [4 << 20, 4 << 20, 1 << 20]);
    }
}
