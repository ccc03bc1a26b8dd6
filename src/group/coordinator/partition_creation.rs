//! Creation of a group's offsets partition on the timer thread, for async tasks that must not block on the disk.

use super::GroupCoordinator;
use crate::sync::{Arc, AtomicBool, Ordering};
use crate::wait::Waiter;

/// A request to create a group's offsets partition. Dropping it sets the completion flag and wakes the waiter, whether
/// or not the creation succeeded.
#[derive(Debug)]
pub(in crate::group) struct PartitionCreationRequest {
    group: String,
    waiter: Arc<Waiter>,
    is_done: Arc<AtomicBool>,
}

impl Drop for PartitionCreationRequest {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Release);
        self.waiter.wake_catching_panic();
    }
}

impl GroupCoordinator {
    /// Asks the timer thread to create the offsets partition of `group`. The returned flag becomes true when the
    /// attempt has finished, and `waiter` is then woken. A member that joins afterwards either finds the partition or
    /// gets the creation error.
    ///
    /// Returns `None` if there is nothing to wait for: the partition exists or is unavailable, or the timer has no
    /// thread.
    pub(crate) fn request_offsets_partition_creation(
        &self,
        group: &str,
        waiter: &Arc<Waiter>,
    ) -> Option<Arc<AtomicBool>> {
        let is_missing = matches!(self.log.existing_partition(group), Ok(None));
        if !is_missing || !self.timer.has_thread() {
            return None;
        }
        let is_done = Arc::<AtomicBool>::default();
        let (waiter, done_flag) = (Arc::clone(waiter), Arc::clone(&is_done));
        self.partition_creation_requests.lock().push(PartitionCreationRequest {
            group: group.to_owned(),
            waiter,
            is_done: done_flag,
        });
        self.schedule_timer(self.clock.instant());
        Some(is_done)
    }

    pub(super) fn create_requested_partitions(&self) {
        let requests = std::mem::take(&mut *self.partition_creation_requests.lock());
        for request in requests {
            let _ = self.log.partition(&request.group); // on failure, the joining member retries and gets the error
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use crate::broker::Broker;
    use crate::clock::SystemClock;
    use crate::config::{ConsumerConfig, GroupProtocol, TopicConfig};
    use crate::sync::Arc;
    use crate::sys::FaultyDisk;

    #[test]
    fn async_poll_does_not_block_on_offsets_partition_creation() {
        for protocol in [GroupProtocol::Classic, GroupProtocol::Consumer] {
            let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
            let faults = disk.faults();
            let broker = Broker::open_with_disk_and_clock(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g").group_protocol(protocol)).unwrap();
            consumer.subscribe(&["t"]).unwrap();
            faults.block_syncs();
            for _ in 0..2 {
                let mut poll = pin!(consumer.poll_async(Duration::ZERO));
                assert!(poll.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
            faults.unblock_all();
            while consumer.assignment().is_empty() {
                consumer.poll(Duration::from_millis(1)).unwrap();
            }
        }
    }
}
