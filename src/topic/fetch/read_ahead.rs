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

/// The number of bytes that are loaded ahead of a reader.
const READ_AHEAD_BYTES: FilePos = 16 << 20;

/// A reader makes one check or request per this many bytes.
const STEP_BYTES: usize = 4 << 20;

const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// One reader's progress through one partition. It costs nothing at the end of the log.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The reader is sequential if its next fetch starts here.
    next_offset: Offset,
    bytes_until_step: usize,
    /// Set by the first page that was missing, until the reader seeks or catches up. Later checks would only find loaded pages.
    is_cold: bool,
}

impl ReadAhead {
    /// Records a fetch, and has the bytes after it loaded if the reader will need them.
    pub(crate) fn on_fetch(&mut self, partition: &Arc<Partition>, fetched: &Fetched) {
        if fetched.offset() != std::mem::replace(&mut self.next_offset, fetched.next_offset()) {
            (self.bytes_until_step, self.is_cold) = (0, false);
        } else if fetched.stop_reason() != FetchStopReason::Budget {
            self.is_cold = false;
        } else if let Some(left) = self.bytes_until_step.checked_sub(fetched.len()) {
            self.bytes_until_step = left;
        } else {
            self.bytes_until_step = STEP_BYTES;
            self.is_cold = self.is_cold || fetched.is_page_missing_ahead(READ_AHEAD_BYTES);
            if self.is_cold {
                partition.fetch_limits().read_ahead.request(partition, self.next_offset);
            }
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
}

impl ReadAheadQueue {
    fn request(self: &Arc<Self>, partition: &Arc<Partition>, offset: Offset) {
        let (mut requests, partition) = (self.requests.lock(), Arc::downgrade(partition));
        if requests.is_none() {
            let queue = Arc::clone(self);
            if thread::Builder::new().name("thalweg-read-ahead".to_owned()).spawn(move || queue.run()).is_err() {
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
                let _ = partition.warm_up(offset, READ_AHEAD_BYTES as usize); // the reader will meet the same error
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
