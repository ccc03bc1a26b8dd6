//! Finding out the positions that are not known.

use std::collections::HashSet;
use std::time::Duration;

use super::{PartitionState, Position, Positions};
use crate::client::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::consumer::local::context::Setup;
use crate::consumer::local::subscription::Subscription;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, TopicPartition};
use crate::wait::Waiter;

/// Time between two looks at whether a transaction has ended that has offsets of the group.
pub(crate) const UNSTABLE_PAUSE: Duration = Duration::from_millis(10);

/// What has come of finding out positions.
#[derive(Default)]
pub(crate) struct Resolved {
    /// Whether a position may have moved.
    pub(crate) has_moved: bool,
    /// Whether a partition is among them that came after the subscription, and for which nothing is committed.
    pub(crate) has_new: bool,
    /// Why the first partition has no position that has none.
    pub(crate) failure: Option<Error>,
}

impl Positions {
    /// Whether a position is not known. Partitions at rest have one.
    pub(crate) fn has_unknown(&self) -> bool {
        self.partitions.awake().any(|state| state.position().offset().is_none())
    }

    /// Whether a position has yet to be taken from what the group has committed.
    pub(crate) fn waits_for_group(&self) -> bool {
        self.partitions.awake().any(|state| state.position().is_up_to_the_group())
    }

    /// Finds out the position of one partition.
    pub(in crate::consumer::local) fn resolve(
        &mut self,
        setup: &Setup,
        subscription: &Subscription,
        partition: &TopicPartition,
    ) -> Result<Offset> {
        let committed = committed_of(setup, std::slice::from_ref(partition))?.pop().flatten();
        let state = self.get_mut(partition)?;
        let is_new = subscription.is_older_than(state.partition());
        let offset = state.resolve(committed, setup.config().get_auto_offset_reset(), is_new)?;
        offset.ok_or_else(|| no_offset(vec![partition.clone()]))
    }

    /// Finds out every position that is not known. A partition that has none after this keeps the others from nothing.
    pub(in crate::consumer::local) fn resolve_all(&mut self, setup: &Setup, subscription: &Subscription) -> Resolved {
        let unstable = unstable(setup);
        let waits = |state: &PartitionState| {
            state.position().is_up_to_the_group() && unstable.contains(state.partition().name())
        };
        let is_open = |state: &PartitionState| state.position().offset().is_none() && !waits(state);
        let open = self.partitions.iter().filter(|state| is_open(state)).map(PartitionState::partition);
        let is_new = |partition: &Arc<Partition>| subscription.is_older_than(partition);
        let (names, are_new): (Vec<_>, Vec<_>) =
            open.map(|partition| (partition.name().clone(), is_new(partition))).unzip();
        if names.is_empty() {
            return Resolved::default();
        }
        let committed = match committed_of(setup, &names) {
            Ok(committed) => committed,
            Err(error) => return Resolved { failure: Some(error), ..Resolved::default() },
        };
        let (policy, is_by_group) = (setup.config().get_auto_offset_reset(), subscription.is_by_group());
        let (mut without, mut has_new, mut failure) = (Vec::new(), false, None);
        let open = self.partitions.iter_mut().filter(|state| is_open(state));
        for ((state, committed), is_new) in open.zip(committed).zip(are_new) {
            has_new |= is_new && committed.is_none();
            match state.resolve(committed, policy, is_new) {
                Ok(Some(_)) => {}
                Ok(None) => without.push(state.partition().name().clone()),
                Err(_) if is_by_group && state.is_gone() => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let failure = failure.or_else(|| (!without.is_empty()).then(|| no_offset(without)));
        Resolved { has_moved: true, has_new, failure }
    }

    /// Finds out the positions that the application has moved, so that a commit which follows is about the new ones. Where that
    /// fails, nothing is committed, and the next poll says why.
    pub(super) fn resolve_sought(&mut self, policy: AutoOffsetReset) {
        let is_sought =
            |state: &PartitionState| matches!(state.position(), Position::Reset(_) | Position::Unchecked(..));
        if !self.partitions.awake().any(is_sought) {
            return; // those at rest have a position, and are to go on resting
        }
        for state in self.partitions.iter_mut().filter(|state| is_sought(state)) {
            let _ = state.resolve(None, policy, false);
        }
    }
}

/// Waits, for up to `default.api.timeout.ms`, until no open transaction has an offset of the group for these partitions.
/// `check` says between two looks whether to go on.
pub(in crate::consumer::local) fn wait_until_stable(
    setup: &Setup,
    partitions: &[TopicPartition],
    check: impl Fn() -> Result<()>,
) -> Result<()> {
    let deadline = SystemClock.instant() + setup.config().get_default_api_timeout();
    while let Some(partition) = unstable(setup).into_iter().find(|partition| partitions.contains(partition)) {
        let now = SystemClock.instant();
        if deadline <= now {
            let what = "a transaction with an offset of the group did not end within default.api.timeout.ms".to_owned();
            return Err(Error::new(ErrorKind::Timeout { what }).in_partition(&partition));
        }
        Waiter::default().wait_until(Some(now + UNSTABLE_PAUSE));
        check()?;
    }
    Ok(())
}

/// Where the committed offset may be about to change: who began there would process records a second time (KIP-447).
fn unstable(setup: &Setup) -> HashSet<TopicPartition> {
    setup.config().get_group_id().map(|group| setup.engine().coordinator.unstable(group)).unwrap_or_default()
}

fn committed_of(setup: &Setup, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>> {
    match setup.config().get_group_id() {
        Some(group) => setup.engine().coordinator.known_place(group, partitions),
        None => Ok(vec![None; partitions.len()]),
    }
}

fn no_offset(partitions: Vec<TopicPartition>) -> Error {
    Error::new(ErrorKind::NoOffsetForPartition { partitions })
}
