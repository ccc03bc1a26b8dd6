//! Wake-ups that are postponed until the calling thread has released its locks.

use super::group::{ShareContext, ShareGroup};
use super::partition::{BatchedStateWrite, SharePartition};
use super::queue::QueueControls;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::wait::run_blocking_step;

/// A share-partition, with the pending state log write for the record state changes that new group settings have caused
/// in it.
pub(super) type PendingRuleChangeWrite = (Arc<BatchedStateWrite>, Arc<SharePartition>);

/// Collects work that can wake tasks, and performs it when it is dropped.
///
/// Waking runs application code, which may itself open a queue, so no lock may be held at that point. A caller that
/// takes a lock must therefore create this value first, so that the lock guard is dropped before it.
#[derive(Debug, Default)]
pub(crate) struct DeferredWakeups {
    rule_changes: Vec<PendingRuleChangeWrite>,
    state_logs: Vec<Arc<Partition>>,
    groups: Vec<Arc<ShareGroup>>,
    groups_with_changed_deliveries: Vec<Arc<ShareGroup>>,
    queues_with_events: Vec<Arc<QueueControls>>,
    context_to_prune: Option<Arc<ShareContext>>,
}

impl DeferredWakeups {
    /// Defers writing the state changes that new settings have caused. The timer retries writes that fail.
    pub(super) fn write_rule_changes(&mut self, rule_changes: Vec<PendingRuleChangeWrite>) {
        self.rule_changes.extend(rule_changes);
    }

    /// Defers waking the waiters of a partition of the state topic. Call it after the append.
    pub(super) fn wake_state_log_waiters(&mut self, log: &Arc<Partition>) {
        if !log.has_nothing_to_notify() {
            self.state_logs.push(Arc::clone(log));
        }
    }

    /// Defers waking the members of `group`, so that they try again to acquire records.
    pub(super) fn wake_members(&mut self, group: &Arc<ShareGroup>) {
        self.groups.push(Arc::clone(group));
    }

    /// Defers waking the handlers of `group` that watch for the cancellation of their jobs.
    pub(super) fn wake_delivery_watchers(&mut self, group: &Arc<ShareGroup>) {
        self.groups_with_changed_deliveries.push(Arc::clone(group));
    }

    /// Defers passing the events of `queue` to the jobs layer.
    pub(super) fn dispatch_queue_events(&mut self, queue: &Arc<QueueControls>) {
        if !self.queues_with_events.last().is_some_and(|last| Arc::ptr_eq(last, queue)) {
            self.queues_with_events.push(Arc::clone(queue));
        }
    }

    /// Defers pruning the state log if the disk is full. Pruning syncs that log, which wakes its waiters.
    pub(super) fn prune_state_if_disk_full(&mut self, context: &Arc<ShareContext>) {
        if context.topics.disk_space_reserve().is_disk_full() {
            self.context_to_prune = Some(Arc::clone(context));
        }
    }
}

impl Drop for DeferredWakeups {
    fn drop(&mut self) {
        for (round, share) in &self.rule_changes {
            let _ = share.write_state_changes(round);
        }
        for log in &self.state_logs {
            log.wake_waiters();
        }
        for queue in &self.queues_with_events {
            queue.dispatch_events();
        }
        for group in &self.groups_with_changed_deliveries {
            group.delivery_watchers().wake_all();
        }
        for group in &self.groups {
            group.notify_available();
        }
        if let Some(context) = self.context_to_prune.take() {
            let _ = run_blocking_step(move || {
                context.prune_state_if_disk_full();
                Ok(())
            });
        }
    }
}
