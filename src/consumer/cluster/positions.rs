//! Positions of the cluster consumer: resolving, seeking and pausing.

use super::background::take_response;
use super::reader::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use super::{
    AssignedPartition, ClusterConsumer, ConsumerTransport, FetchPosition, LateOffsets, ignore_retriable, with_offset,
};
use crate::client_types::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::consumer::mode::{SubscriptionMode, no_offset_error, not_assigned_error};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition, whole_millis};
use crate::wait::Completion;

/// The response to a position lookup. Some partitions can have an offset although others have failed.
#[derive(Clone)]
pub(super) struct ResolvedPositions {
    offsets: Vec<ResolvedPosition>,
    result: Result<()>,
}

#[derive(Clone)]
struct ResolvedPosition {
    partition: TopicPartition,
    offset: Offset,
    /// Whether the offset is the group's committed one, so that it does not need to be committed.
    is_committed: bool,
}

/// The result of searching for the partition in which a fetch has failed. The client library does not report it.
#[derive(Clone)]
pub(super) enum FetchFailureCause {
    OutOfRange(Vec<OutOfRangePosition>),
    /// The partition's batch at this offset cannot be read.
    Unreadable(TopicPartition, Offset, Error),
    /// The search has failed, or has not found the cause of this error.
    Unknown(Error),
}

#[derive(Clone)]
pub(super) struct OutOfRangePosition {
    partition: TopicPartition,
    offset: Offset,
    log_start: Offset,
    log_end: Offset,
}

impl ClusterConsumer {
    /// Applies the responses that have arrived, starts looking up unknown positions, and tells the client library to
    /// fetch from the known ones.
    pub(super) fn update_fetch_positions(&mut self) -> Result<()> {
        if let Some(cause) = take_response(&mut self.fetch_failure_search) {
            self.on_fetch_failure_found(cause)?;
        }
        let is_settled = !self.must_pass_assignment_to_transport
            && self.position_lookup.is_none()
            && self.partitions.values().all(|state| state.is_fetching);
        if is_settled || self.fetch_failure_search.is_some() {
            return Ok(());
        }
        if let Some(resolved) = take_response(&mut self.position_lookup) {
            // A failed lookup is repeated at the next wake-up. Partitions that it did not include need one now.
            if self.partitions.values().any(|state| state.offset().is_none() && !state.awaits_lookup) {
                self.waiter.wake();
            }
            // A partition whose position cannot be resolved does not block the others.
            if let Err(error) = ignore_retriable(self.on_position_lookup_done(resolved)) {
                self.deferred_error.get_or_insert(error);
            }
        } else if self.position_lookup.is_none() {
            self.start_position_lookup();
        }
        if self.must_pass_assignment_to_transport && self.position_lookup.is_some() {
            return Ok(()); // pass a new assignment in one call, because that call ends the rebalance
        }
        self.fetch_from_known_positions()
    }

    /// Acknowledges an assignment from the group that still waits for its positions. This blocks until they are known.
    /// If the subscription changed first, the client library would rejoin the group without revoking the partitions.
    pub(super) fn acknowledge_pending_assignment(&mut self) -> Result<()> {
        if !self.must_pass_assignment_to_transport || self.pending_event.is_some() {
            return Ok(());
        }
        let _ = self.resolve_positions(&self.assignment()); // the next poll reports a failure
        self.fetch_from_known_positions()
    }

    /// Passes the assignment and the changed positions to the client library.
    fn fetch_from_known_positions(&mut self) -> Result<()> {
        let all: Vec<_> = self.partitions.iter().filter_map(with_offset).collect();
        let new: Vec<_> =
            self.partitions.iter().filter(|(_, state)| !state.is_fetching).filter_map(with_offset).collect();
        if new.is_empty() && !self.must_pass_assignment_to_transport {
            return Ok(()); // no new position could be resolved
        }
        let is_by_group = !matches!(self.mode, SubscriptionMode::Assigned);
        if ignore_retriable(self.transport.assign_and_fetch_from(&all, &new, is_by_group))?.is_none() {
            return Ok(());
        }
        self.must_pass_assignment_to_transport = false;
        for state in self.partitions.values_mut().filter(|state| state.offset().is_some()) {
            state.is_fetching = true;
        }
        // Pause or resume each new partition explicitly. The Kafka client library remembers that a partition was
        // paused, even after the partition has been revoked and assigned again.
        let (paused, resumed): (Vec<_>, Vec<_>) = new
            .into_iter()
            .map(|(name, _)| name)
            .partition(|name| self.partitions.get(name).is_some_and(|state| state.is_paused));
        let result = if paused.is_empty() { Ok(()) } else { self.transport.pause(&paused, true) };
        if resumed.is_empty() { result } else { result.and(self.transport.pause(&resumed, false)) }
    }

    /// Starts looking up all unknown positions, if there are any. The response to an earlier lookup is then ignored.
    fn start_position_lookup(&mut self) {
        for state in self.partitions.values_mut() {
            state.awaits_lookup = state.offset().is_none();
        }
        let lookup = self.new_position_lookup(|_| true);
        self.position_lookup =
            (!lookup.positions.is_empty()).then(|| self.request_in_background(move |transport| lookup.run(transport)));
    }

    fn new_position_lookup(&self, is_wanted: impl Fn(&TopicPartition) -> bool) -> PositionLookup {
        let unresolved = self.partitions.iter().filter(|(name, state)| state.offset().is_none() && is_wanted(name));
        PositionLookup {
            positions: unresolved.map(|(name, state)| (name.clone(), state.position)).collect(),
            has_group: self.config.get_group_id().is_some(),
            auto_offset_reset: self.config.get_auto_offset_reset(),
        }
    }

    /// Applies the response to the background lookup to the partitions that still await it.
    fn on_position_lookup_done(&mut self, mut resolved: ResolvedPositions) -> Result<()> {
        let is_awaited = |name: &TopicPartition| self.partitions.get(name).is_some_and(|state| state.awaits_lookup);
        resolved.offsets.retain(|found| is_awaited(&found.partition));
        self.set_positions(&resolved.offsets);
        let mut unresolved = Vec::new();
        for (name, state) in &mut self.partitions {
            if std::mem::take(&mut state.awaits_lookup) && state.offset().is_none() {
                unresolved.push(name.clone());
            }
        }
        match resolved.result {
            _ if unresolved.is_empty() => Ok(()), // the application has sought or unassigned the failed partitions
            Err(error) if matches!(error.kind(), ErrorKind::NoOffsetForPartition { .. }) => {
                Err(no_offset_error(unresolved))
            }
            result => result,
        }
    }

    fn set_positions(&mut self, resolved: &[ResolvedPosition]) {
        for found in resolved {
            let Some(state) = self.partitions.get_mut(&found.partition) else { continue };
            (state.position, state.awaits_lookup) = (FetchPosition::At(found.offset), false);
            if !found.is_committed {
                self.auto_commit.mark_position_changed();
            }
        }
    }

    /// Returns the partitions with a pending seek to the beginning or end.
    pub(super) fn sought_partitions(&self) -> Vec<TopicPartition> {
        let sought = self.partitions.iter().filter(|(_, state)| matches!(state.position, FetchPosition::Reset(_)));
        sought.map(|(name, _)| name.clone()).collect()
    }

    fn awaits_lookup(&self, partition: &TopicPartition) -> bool {
        self.position_lookup.is_some() && self.partitions.get(partition).is_some_and(|state| state.awaits_lookup)
    }

    /// Returns a function with which a commit waits for the pending seeks to the beginning or end, if there are any. The
    /// commit and the consumer share one lookup, because a second one could commit records that were never returned.
    pub(super) fn offsets_of_pending_seeks(&mut self) -> Option<LateOffsets> {
        let sought = self.sought_partitions();
        if sought.is_empty() {
            return None;
        }
        if !sought.iter().all(|name| self.awaits_lookup(name)) {
            self.start_position_lookup();
        }
        let lookup = Arc::clone(self.position_lookup.as_ref()?);
        Some(Box::new(move || {
            let resolved = lookup.wait_until(None).into_iter().flat_map(|resolved| resolved.offsets);
            resolved
                .filter(|found| sought.contains(&found.partition))
                .map(|found| (found.partition, found.offset))
                .collect()
        }))
    }

    /// Resolves the positions of these partitions, and blocks until the cluster responds.
    pub(super) fn resolve_positions(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        if partitions.iter().any(|name| self.awaits_lookup(name))
            && let Some(resolved) = self.position_lookup.take().and_then(|lookup| lookup.wait_until(None))
        {
            let _ = self.on_position_lookup_done(resolved); // the error may be for other partitions
        }
        let resolved = self.new_position_lookup(|name| partitions.contains(name)).run(&*self.transport);
        self.set_positions(&resolved.offsets);
        resolved.result
    }

    /// Stops taking records from all partitions, so that their fetches are restarted at the current positions. Returns
    /// the positions to examine, or `None` if a search is already running: a restarted fetch then fails again.
    fn stop_fetching(&mut self) -> Option<Vec<(TopicPartition, Offset)>> {
        for state in self.partitions.values_mut() {
            state.is_fetching = false;
        }
        let positions = self.partitions.iter().filter_map(with_offset);
        self.fetch_failure_search.is_none().then(|| positions.collect())
    }

    /// Starts searching for the partitions whose positions are out of range. The client library has stopped fetching
    /// them.
    pub(super) fn search_out_of_range_positions(&mut self) {
        let Some(positions) = self.stop_fetching() else { return };
        self.fetch_failure_search = Some(self.request_in_background(move |transport| {
            match ignore_retriable(find_out_of_range(transport, positions)) {
                Ok(found) => FetchFailureCause::OutOfRange(found.unwrap_or_default()),
                Err(error) => FetchFailureCause::Unknown(error),
            }
        }));
    }

    /// Starts searching for a batch that cannot be read. A poll then returns an error with the batch's partition and
    /// offset, or `fallback_error` if the batch is not found. The error repeats until the application seeks past the
    /// batch or pauses its partition.
    pub(super) fn search_unreadable_batch(&mut self, fallback_error: Error) {
        let Some(mut positions) = self.stop_fetching() else { return };
        positions.retain(|(name, _)| self.partitions.get(name).is_some_and(|state| !state.is_paused));
        self.fetch_failure_search = Some(self.request_in_background(move |transport| {
            let found = positions.into_iter().find_map(|(name, offset)| {
                let error = transport.check_readable(&name, offset).ok()??;
                Some(FetchFailureCause::Unreadable(name, offset, error))
            });
            found.unwrap_or(FetchFailureCause::Unknown(fallback_error))
        }));
    }

    /// Reports a failed fetch or applies the reset policy, unless the partition's position has changed since.
    fn on_fetch_failure_found(&mut self, cause: FetchFailureCause) -> Result<()> {
        let out_of_range = match cause {
            FetchFailureCause::Unknown(error) => return Err(error),
            FetchFailureCause::Unreadable(name, offset, error) => {
                let is_current =
                    self.partitions.get(&name).is_some_and(|state| state.offset() == Some(offset) && !state.is_paused);
                return if is_current { Err(error) } else { Ok(()) };
            }
            FetchFailureCause::OutOfRange(found) => found,
        };
        let policy = self.config.get_auto_offset_reset();
        for OutOfRangePosition { partition, offset, log_start, log_end } in out_of_range {
            let Some(state) = self.partitions.get_mut(&partition).filter(|state| state.offset() == Some(offset)) else {
                continue;
            };
            if policy == AutoOffsetReset::None {
                let kind =
                    ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark: log_end, log_end };
                return Err(Error::new(kind).in_partition(&partition));
            }
            tracing::warn!(%partition, "offset {offset} is out of range (the log spans {log_start} to {log_end}); applying auto.offset.reset");
            state.position = FetchPosition::Reset(policy);
        }
        Ok(())
    }

    pub(in crate::consumer) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.check_open()?;
        if let Some(offset) = self.assigned_partition(partition)?.offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        self.resolve_positions(std::slice::from_ref(partition))?;
        let found = self.assigned_partition(partition)?.offset();
        found.ok_or_else(|| no_offset_error(vec![partition.clone()]))
    }

    pub(in crate::consumer) fn seek(&mut self, partition: &TopicPartition, to: OffsetAndMetadata) -> Result<()> {
        self.update_partitions(std::slice::from_ref(partition), |state| {
            state.move_to(FetchPosition::At(to.offset()));
        })
    }

    pub(crate) fn reset_positions(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        self.update_partitions(partitions, |state| state.move_to(FetchPosition::Reset(to)))
    }

    fn update_partitions(
        &mut self,
        partitions: &[TopicPartition],
        update: impl Fn(&mut AssignedPartition),
    ) -> Result<()> {
        self.check_open()?;
        partitions.iter().try_for_each(|name| self.assigned_partition(name).map(drop))?;
        for (_, state) in self.partitions.iter_mut().filter(|(name, _)| partitions.contains(name)) {
            update(state);
        }
        self.auto_commit.mark_position_changed();
        Ok(())
    }

    fn assigned_partition(&self, partition: &TopicPartition) -> Result<&AssignedPartition> {
        self.partitions.get(partition).ok_or_else(|| not_assigned_error(partition))
    }

    /// Pauses or resumes partitions. A resumed one is fetched again from the consumer's current position, because
    /// records that arrived while it was paused were dropped.
    pub(in crate::consumer) fn set_paused(&mut self, partitions: &[TopicPartition], is_paused: bool) -> Result<()> {
        self.update_partitions(partitions, |state| {
            if state.is_paused && !is_paused {
                state.is_fetching = false;
            }
            state.is_paused = is_paused;
        })?;
        self.transport.pause(partitions, is_paused)
    }

    pub(in crate::consumer) fn paused(&self) -> Vec<TopicPartition> {
        self.partitions.iter().filter(|(_, state)| state.is_paused).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the consumer's lag in `partition`. This sends a request to the cluster to get the partition's end
    /// offset.
    pub(in crate::consumer) fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        self.check_open()?;
        let Some(offset) = self.assigned_partition(partition)?.offset() else { return Ok(None) };
        let end = self.transport.list_offsets(&[(partition.clone(), LATEST_TIMESTAMP)])?;
        Ok(end.into_iter().next().flatten().map(|end| (end - offset).max(0).unsigned_abs()))
    }
}

/// The requests that turn unknown positions into offsets: the committed offset, or else the result of the reset policy.
struct PositionLookup {
    positions: Vec<(TopicPartition, FetchPosition)>,
    has_group: bool,
    auto_offset_reset: AutoOffsetReset,
}

impl PositionLookup {
    fn run(&self, transport: &dyn ConsumerTransport) -> ResolvedPositions {
        let mut offsets = Vec::new();
        let result = self.resolve_into(transport, &mut offsets);
        ResolvedPositions { offsets, result }
    }

    fn resolve_into(&self, transport: &dyn ConsumerTransport, resolved: &mut Vec<ResolvedPosition>) -> Result<()> {
        let names: Vec<_> = self.positions.iter().map(|(name, _)| name.clone()).collect();
        let needs_committed = self.has_group && self.positions.iter().any(|(_, at)| *at == FetchPosition::Unknown);
        let committed = if needs_committed { transport.committed(&names)? } else { vec![None; names.len()] };
        let (mut times, mut without_offset) = (Vec::new(), Vec::new());
        for ((partition, position), committed) in self.positions.iter().cloned().zip(committed) {
            let policy = match (position, committed) {
                (FetchPosition::At(_), _) => continue,
                (FetchPosition::Unknown, Some(committed)) => {
                    resolved.push(ResolvedPosition { partition, offset: committed.offset(), is_committed: true });
                    continue;
                }
                (FetchPosition::Unknown, None) => self.auto_offset_reset,
                (FetchPosition::Reset(policy), _) => policy,
            };
            match policy {
                AutoOffsetReset::Earliest => times.push((partition, EARLIEST_TIMESTAMP)),
                AutoOffsetReset::Latest => times.push((partition, LATEST_TIMESTAMP)),
                AutoOffsetReset::ByDuration(time) => {
                    times.push((partition, SystemClock.now().saturating_sub(whole_millis(time)).max(0)));
                }
                AutoOffsetReset::None => without_offset.push(partition),
            }
        }
        let found = transport.list_offsets(&times)?;
        let ends = times.iter().zip(&found).filter(|(_, found)| found.is_none());
        let ends: Vec<_> = ends.map(|((name, _), _)| (name.clone(), LATEST_TIMESTAMP)).collect();
        let mut ends = transport.list_offsets(&ends)?.into_iter();
        for ((partition, _), found) in times.into_iter().zip(found) {
            if let Some(offset) = found.or_else(|| ends.next().flatten()) {
                resolved.push(ResolvedPosition { partition, offset, is_committed: false });
            }
        }
        if without_offset.is_empty() {
            return Ok(());
        }
        Err(no_offset_error(without_offset))
    }
}

/// Returns those of `positions` that lie outside their partition's log.
fn find_out_of_range(
    transport: &dyn ConsumerTransport,
    positions: Vec<(TopicPartition, Offset)>,
) -> Result<Vec<OutOfRangePosition>> {
    let list_offsets = |timestamp| {
        let times: Vec<_> = positions.iter().map(|(name, _)| (name.clone(), timestamp)).collect();
        transport.list_offsets(&times)
    };
    let bounds = list_offsets(EARLIEST_TIMESTAMP)?.into_iter().zip(list_offsets(LATEST_TIMESTAMP)?);
    let out_of_range = positions.into_iter().zip(bounds).filter_map(|((partition, offset), (start, end))| {
        let (log_start, log_end) = (start?, end?);
        let position = OutOfRangePosition { partition, offset, log_start, log_end };
        (!(log_start..=log_end).contains(&offset)).then_some(position)
    });
    Ok(out_of_range.collect())
}
