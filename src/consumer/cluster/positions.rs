//! Positions of the cluster consumer: resolving, seeking and pausing.

use super::reader::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use super::{AssignedPartition, ClusterConsumer, FetchPosition, ignore_retriable};
use crate::client::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::consumer::mode::{SubscriptionMode, not_assigned_error};
use crate::error::{Error, ErrorKind, Result};
use crate::types::{Offset, Timestamp, TopicPartition};

impl ClusterConsumer {
    /// Resolves unknown positions, and tells the client library to fetch from them.
    pub(super) fn update_fetch_positions(&mut self) -> Result<()> {
        let unresolved: Vec<_> =
            self.partitions.iter().filter(|(_, state)| !state.is_fetching).map(|(name, _)| name.clone()).collect();
        if unresolved.is_empty() && !self.must_pass_assignment_to_transport {
            return Ok(());
        }
        // A partition whose position cannot be resolved does not block the others.
        if let Err(error) = ignore_retriable(self.resolve_positions(&unresolved)) {
            self.errors.defer(error);
        }
        let with_offset = |(name, state): (&TopicPartition, &AssignedPartition)| Some((name.clone(), state.offset()?));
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

    /// Applies the reset policy to the partitions whose positions are out of range.
    pub(super) fn reset_out_of_range(&mut self) -> Result<()> {
        // The Kafka client library has stopped fetching the out-of-range partition, but does not report which one it
        // is. So restart the fetches of all partitions.
        for state in self.partitions.values_mut() {
            state.is_fetching = false;
        }
        let with_offset = |(name, state): (&TopicPartition, &AssignedPartition)| Some((name.clone(), state.offset()?));
        let all: Vec<_> = self.partitions.iter().filter_map(with_offset).collect();
        let ends = |which| {
            let times: Vec<_> = all.iter().map(|(name, _)| (name.clone(), which)).collect();
            self.transport.list_offsets(&times)
        };
        let Some((starts, ends)) =
            ignore_retriable(ends(EARLIEST_TIMESTAMP).and_then(|starts| Ok((starts, ends(LATEST_TIMESTAMP)?))))?
        else {
            return Ok(());
        };
        let policy = self.config.get_auto_offset_reset();
        for ((name, offset), (start, end)) in all.iter().zip(starts.into_iter().zip(ends)) {
            let (Some(start), Some(end)) = (start, end) else { continue };
            if (start..=end).contains(offset) {
                continue;
            }
            let Some(state) = self.partitions.get_mut(name) else { continue };
            if policy == AutoOffsetReset::None {
                let (log_start, high_watermark, log_end) = (start, end, end);
                let kind = ErrorKind::OffsetOutOfRange { requested: *offset, log_start, high_watermark, log_end };
                return Err(Error::new(kind).in_partition(name));
            }
            tracing::warn!(partition = %name, "offset {offset} is out of range (the log spans {start} to {end}); applying auto.offset.reset");
            state.position = FetchPosition::Reset(policy);
        }
        Ok(())
    }

    /// Handles a batch that cannot be read by restarting every partition's fetch at its current position. The error
    /// therefore repeats until the application seeks past the batch or pauses its partition.
    ///
    /// Returns an error that names the batch's partition and offset, or the original error `fallback_error` if the batch
    /// cannot be found.
    pub(super) fn refetch_and_locate_unreadable_batch(&mut self, fallback_error: Error) -> Error {
        for state in self.partitions.values_mut() {
            state.is_fetching = false;
        }
        let mut positions = self.partitions.iter().filter(|(_, state)| !state.is_paused);
        positions
            .find_map(|(name, state)| self.transport.check_readable(name, state.offset()?).ok()?)
            .unwrap_or(fallback_error)
    }

    /// Resolves the positions of these partitions, from their committed offsets or else from the reset policy.
    pub(super) fn resolve_positions(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        let is_unresolved = |name: &&TopicPartition| {
            self.partitions.get(*name).is_some_and(|state| !matches!(state.position, FetchPosition::At(_)))
        };
        let unresolved: Vec<_> = partitions.iter().filter(is_unresolved).cloned().collect();
        if unresolved.is_empty() {
            return Ok(());
        }
        let committed = match self.config.get_group_id() {
            Some(_) => self.transport.committed(&unresolved)?,
            None => vec![None; unresolved.len()],
        };
        let (mut times, mut without_offset) = (Vec::new(), Vec::new());
        for (name, committed) in unresolved.into_iter().zip(committed) {
            let Some(state) = self.partitions.get_mut(&name) else { continue };
            let policy = match (state.position, committed) {
                (FetchPosition::At(_), _) => continue,
                (FetchPosition::Unknown, Some(committed)) => {
                    state.position = FetchPosition::At(committed.offset());
                    continue;
                }
                (FetchPosition::Unknown, None) => self.config.get_auto_offset_reset(),
                (FetchPosition::Reset(policy), _) => policy,
            };
            match policy {
                AutoOffsetReset::Earliest => times.push((name, EARLIEST_TIMESTAMP)),
                AutoOffsetReset::Latest => times.push((name, LATEST_TIMESTAMP)),
                AutoOffsetReset::ByDuration(time) => {
                    let ago = Timestamp::try_from(time.as_millis()).unwrap_or(Timestamp::MAX);
                    times.push((name, SystemClock.now().saturating_sub(ago).max(0)));
                }
                AutoOffsetReset::None => without_offset.push(name),
            }
        }
        if !times.is_empty() {
            self.auto_commit.mark_position_changed();
            let found = self.transport.list_offsets(&times)?;
            let ends = times.iter().zip(&found).filter(|(_, found)| found.is_none());
            let ends: Vec<_> = ends.map(|((name, _), _)| (name.clone(), LATEST_TIMESTAMP)).collect();
            let mut ends = if ends.is_empty() { Vec::new() } else { self.transport.list_offsets(&ends)? }.into_iter();
            for ((name, _), found) in times.iter().zip(found) {
                let offset = found.or_else(|| ends.next().flatten());
                if let Some((state, offset)) = self.partitions.get_mut(name).zip(offset) {
                    state.position = FetchPosition::At(offset);
                }
            }
        }
        if without_offset.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NoOffsetForPartition { partitions: without_offset }))
    }

    pub(in crate::consumer) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.check_open()?;
        if let Some(offset) = self.assigned_partition(partition)?.offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        self.resolve_positions(std::slice::from_ref(partition))?;
        let found = self.assigned_partition(partition)?.offset();
        found.ok_or_else(|| Error::new(ErrorKind::NoOffsetForPartition { partitions: vec![partition.clone()] }))
    }

    pub(in crate::consumer) fn seek(&mut self, partition: &TopicPartition, to: OffsetAndMetadata) -> Result<()> {
        self.update_partitions(std::slice::from_ref(partition), |state| {
            (state.position, state.is_fetching) = (FetchPosition::At(to.offset()), false);
        })
    }

    pub(in crate::consumer) fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.request_offset_reset(partitions, AutoOffsetReset::Earliest)
    }

    pub(in crate::consumer) fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.request_offset_reset(partitions, AutoOffsetReset::Latest)
    }

    fn request_offset_reset(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        let all = if partitions.is_empty() { self.assignment() } else { partitions.to_vec() };
        self.update_partitions(&all, |state| (state.position, state.is_fetching) = (FetchPosition::Reset(to), false))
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

    pub(in crate::consumer) fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.update_partitions(partitions, |state| state.is_paused = true)?;
        self.transport.pause(partitions, true)
    }

    /// Resumes paused partitions. Each one is fetched again from the consumer's current position, because records that
    /// arrived while it was paused were dropped.
    pub(in crate::consumer) fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.update_partitions(partitions, |state| {
            state.is_fetching &= !state.is_paused;
            state.is_paused = false;
        })?;
        self.transport.pause(partitions, false)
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
