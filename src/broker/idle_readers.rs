//! Releasing the deleted segments that the partitions of a read-only broker still have open.
//!
//! Such a partition learns of a deletion at its next call. A reader that has stopped calling, for example because its output is
//! blocked, would keep the disk space for as long as it lives.

use std::time::Duration;

use crate::sync::{Arc, Mutex, Weak, thread};
use crate::topic::Partition;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time that each partition adds to the interval, so that listing their directories takes a small part of a processor.
const INTERVAL_PER_PARTITION: Duration = Duration::from_millis(5);

/// The partitions that the thread `thalweg-release` checks. The thread ends when the application has dropped them all.
#[derive(Debug, Default)]
pub(super) struct IdleReaders {
    /// `None` while there is no thread.
    partitions: Mutex<Option<Vec<Weak<Partition>>>>,
}

impl IdleReaders {
    pub(super) fn add(self: &Arc<Self>, partition: &Arc<Partition>) {
        let mut partitions = self.partitions.lock();
        if partitions.is_none() {
            let this = Arc::clone(self);
            if let Err(error) = thread::spawn_named("thalweg-release", move || this.run()) {
                return tracing::warn!("cannot start a thread, so an idle reader will keep deleted segments: {error}");
            }
        }
        let partitions = partitions.get_or_insert_default();
        if partitions.len() == partitions.capacity() {
            partitions.retain(|partition| 0 < partition.strong_count());
        }
        partitions.push(Arc::downgrade(partition));
    }

    fn run(&self) {
        let mut count = 0;
        loop {
            thread::sleep(CHECK_INTERVAL + INTERVAL_PER_PARTITION * count);
            let Some(partitions) = self.live_partitions() else { return };
            count = u32::try_from(partitions.len()).unwrap_or(u32::MAX);
            for partition in partitions.iter().filter_map(Weak::upgrade) {
                partition.opened_log().inspect(|log| log.release_removed_segments());
            }
        }
    }

    fn live_partitions(&self) -> Option<Vec<Weak<Partition>>> {
        let mut partitions = self.partitions.lock();
        partitions.as_mut()?.retain(|partition| 0 < partition.strong_count());
        partitions.take_if(|partitions| partitions.is_empty());
        partitions.clone()
    }
}
