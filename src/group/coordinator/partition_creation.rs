//! Creation of a group's offsets partition on the timer thread, for async tasks that must not block on the disk.

use super::GroupCoordinator;
use crate::sync::Arc;
use crate::wait::{is_deferring_blocking_steps, run_blocking_step};

impl GroupCoordinator {
    /// Defers the creation of the offsets partition of `group`, if it is missing and blocking steps are being deferred.
    pub(crate) fn defer_offsets_partition_creation(self: &Arc<Self>, group: &str) {
        if is_deferring_blocking_steps() && matches!(self.log.existing_partition(group), Ok(None)) {
            let (this, group) = (Arc::clone(self), group.to_owned());
            let _ = run_blocking_step(move || {
                let _ = this.log.partition(&group); // on failure, the join or the commit retries and gets the error
                Ok(())
            });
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
