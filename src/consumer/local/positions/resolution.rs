//! Resolution of unknown positions.

use std::time::Duration;

use super::{PartitionState, Position, Positions};
use crate::client_types::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::collections::HashSet;
use crate::config::AutoOffsetReset;
use crate::consumer::local::context::ConsumerContext;
use crate::consumer::local::subscription::Subscription;
use crate::consumer::mode::no_offset_error;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, TopicPartition};
use crate::wait::Waiter;

/// Interval between checks of whether a transaction with pending offset commits for the group has ended.
pub(crate) const PENDING_TXN_OFFSETS_RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The result of resolving all unknown positions.
#[derive(Default)]
pub(crate) struct ResolvedPositions {
    /// Whether a position may have moved.
    pub(crate) any_position_changed: bool,
    /// Whether any of the partitions was created after the subscription and has no committed offset.
    pub(crate) has_newly_created_partition: bool,
    /// The error of the first partition that could not be resolved.
    pub(crate) failure: Option<Error>,
}

impl Positions {
    /// Returns whether any position has yet to be resolved to an offset. Partitions that are parked as idle are not
    /// checked, because they always have a position.
    pub(crate) fn has_unresolved_position(&self) -> bool {
        self.partitions.active().any(|state| state.position().offset().is_none())
    }

    /// Returns whether any position still needs the group's committed offset.
    pub(crate) fn needs_committed_offsets(&self) -> bool {
        self.partitions.active().any(|state| state.position().needs_committed_offset())
    }

    /// Resolves the position of one partition, and returns it.
    pub(in crate::consumer::local) fn resolve(
        &mut self,
        context: &ConsumerContext,
        subscription: &Subscription,
        partition: &TopicPartition,
    ) -> Result<Offset> {
        let committed = committed_offsets(context, std::slice::from_ref(partition))?.pop().flatten();
        let state = self.get_mut(partition)?;
        let is_new = subscription.predates_partition(state.partition());
        let offset = state.resolve_position(committed, context.config.get_auto_offset_reset(), is_new)?;
        offset.ok_or_else(|| no_offset_error(vec![partition.clone()]))
    }

    pub(in crate::consumer::local) fn has_unannounced_positions(&self) -> bool {
        self.has_unannounced_positions
    }

    /// Gives the group's coordinator the first position in each newly assigned partition, so that a restart skips nothing there.
    pub(in crate::consumer::local) fn announce_positions(&mut self, context: &ConsumerContext) {
        let Some(group) = self.group.as_ref().filter(|_| self.has_unannounced_positions) else { return };
        let mut positions = Vec::new();
        self.has_unannounced_positions = false;
        for state in self.partitions.iter_mut().filter(|state| !state.has_announced_position) {
            match state.position().offset() {
                Some(offset) => {
                    state.has_announced_position = true;
                    positions.push((Arc::clone(state.partition()), offset));
                }
                None => self.has_unannounced_positions = true,
            }
        }
        context.engine.coordinator.commit_start_positions(group, positions);
    }

    /// Resolves every unknown position. A partition that cannot be resolved does not block the others.
    pub(in crate::consumer::local) fn resolve_all(
        &mut self,
        context: &ConsumerContext,
        subscription: &Subscription,
    ) -> ResolvedPositions {
        let unstable = partitions_with_pending_txn_offsets(context);
        let waits = |state: &PartitionState| {
            state.position().needs_committed_offset() && unstable.contains(state.partition().name())
        };
        let is_unresolved = |state: &PartitionState| state.position().offset().is_none() && !waits(state);
        let unresolved = self.partitions.iter().filter(|state| is_unresolved(state)).map(PartitionState::partition);
        let is_new = |partition: &Arc<Partition>| subscription.predates_partition(partition);
        let (names, are_new): (Vec<_>, Vec<_>) =
            unresolved.map(|partition| (partition.name().clone(), is_new(partition))).unzip();
        let must_wait = |group| context.engine.coordinator.defer_wait_for_commits(group, &names);
        if names.is_empty() || context.config.get_group_id().is_some_and(must_wait) {
            return ResolvedPositions::default();
        }
        let committed = match committed_offsets(context, &names) {
            Ok(committed) => committed,
            Err(error) => return ResolvedPositions { failure: Some(error), ..ResolvedPositions::default() },
        };
        let (policy, is_by_group) = (context.config.get_auto_offset_reset(), subscription.is_group_managed());
        let (mut without_offset, mut has_newly_created_partition, mut failure) = (Vec::new(), false, None);
        let unresolved = self.partitions.iter_mut().filter(|state| is_unresolved(state));
        for ((state, committed), is_new) in unresolved.zip(committed).zip(are_new) {
            has_newly_created_partition |= is_new && committed.is_none();
            match state.resolve_position(committed, policy, is_new) {
                Ok(Some(_)) => {}
                Ok(None) => without_offset.push(state.partition().name().clone()),
                Err(_) if is_by_group && state.is_deleted() => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let failure = failure.or_else(|| (!without_offset.is_empty()).then(|| no_offset_error(without_offset)));
        ResolvedPositions { any_position_changed: true, has_newly_created_partition, failure }
    }

    /// Converts pending seeks, such as a seek to the end, into offsets, so that the next commit includes the new
    /// positions. If that fails for a partition, the partition is left out of the commit and the next poll returns the
    /// error.
    pub(super) fn resolve_seeks(&mut self, policy: AutoOffsetReset) {
        let is_sought =
            |state: &PartitionState| matches!(state.position(), Position::Reset(_) | Position::Unvalidated(..));
        if !self.partitions.active().any(is_sought) {
            return; // avoid `iter_mut`, which would activate the parked partitions
        }
        for state in self.partitions.iter_mut().filter(|state| is_sought(state)) {
            let _ = state.resolve_position(None, policy, false);
        }
    }
}

/// Waits up to `default.api.timeout.ms` until no open transaction has a pending offset commit of the group for these
/// partitions. `check` is called between attempts, and can end the wait with an error.
pub(in crate::consumer::local) fn wait_for_pending_txn_offsets(
    context: &ConsumerContext,
    partitions: &[TopicPartition],
    check: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let deadline = SystemClock.instant() + context.config.get_default_api_timeout();
    while let Some(partition) =
        partitions_with_pending_txn_offsets(context).into_iter().find(|partition| partitions.contains(partition))
    {
        let now = SystemClock.instant();
        if deadline <= now {
            let what =
                "a transaction with pending offset commits for the group did not end within default.api.timeout.ms";
            return Err(Error::timeout(what).in_partition(&partition));
        }
        Waiter::default().wait_until(Some(now + PENDING_TXN_OFFSETS_RECHECK_INTERVAL));
        check()?;
    }
    Ok(())
}

/// Returns the partitions whose committed offsets an open transaction may change. Starting at those offsets could
/// process records twice (KIP-447).
fn partitions_with_pending_txn_offsets(context: &ConsumerContext) -> HashSet<TopicPartition> {
    let Some(group) = context.config.get_group_id() else { return HashSet::default() };
    context.engine.coordinator.partitions_with_pending_txn_offsets(group)
}

fn committed_offsets(
    context: &ConsumerContext,
    partitions: &[TopicPartition],
) -> Result<Vec<Option<OffsetAndMetadata>>> {
    match context.config.get_group_id() {
        Some(group) => context.engine.coordinator.committed_including_start_placeholders(group, partitions),
        None => Ok(vec![None; partitions.len()]),
    }
}
