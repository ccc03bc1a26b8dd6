//! Positions of the cluster consumer: resolving, seeking and pausing.

use super::reader::{BEGINNING, END};
use super::{Place, RemoteConsumer, Wanted, unless_passing};
use crate::client::OffsetAndMetadata;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::consumer::mode::{Mode, not_assigned};
use crate::error::{Error, ErrorKind, Result};
use crate::types::{Offset, Timestamp, TopicPartition};

impl RemoteConsumer {
    /// Resolves unknown positions, and tells the client library to fetch from them.
    pub(super) fn place_all(&mut self) -> Result<()> {
        let open: Vec<_> =
            self.places.iter().filter(|(_, place)| !place.is_read).map(|(name, _)| name.clone()).collect();
        if open.is_empty() && !self.must_read {
            return Ok(());
        }
        // A partition whose position cannot be resolved does not block the others.
        if let Err(error) = unless_passing(self.resolve(&open)) {
            self.failures.keep(error);
        }
        let at = |(name, place): (&TopicPartition, &Place)| Some((name.clone(), place.offset()?));
        let all: Vec<_> = self.places.iter().filter_map(at).collect();
        let new: Vec<_> = self.places.iter().filter(|(_, place)| !place.is_read).filter_map(at).collect();
        if new.is_empty() && !self.must_read {
            return Ok(()); // no new position could be resolved
        }
        let is_by_group = !matches!(self.mode, Mode::Assigned);
        if unless_passing(self.reader.read(&all, &new, is_by_group))?.is_none() {
            return Ok(());
        }
        self.must_read = false;
        for place in self.places.values_mut().filter(|place| place.offset().is_some()) {
            place.is_read = true;
        }
        // Set the pause state explicitly, because the client library remembers it even for partitions that were revoked
        // in between.
        let (paused, awake): (Vec<_>, Vec<_>) = new
            .into_iter()
            .map(|(name, _)| name)
            .partition(|name| self.places.get(name).is_some_and(|place| place.is_paused));
        let told = if paused.is_empty() { Ok(()) } else { self.reader.pause(&paused, true) };
        if awake.is_empty() { told } else { told.and(self.reader.pause(&awake, false)) }
    }

    /// Applies the reset policy to the partitions whose positions are out of range.
    pub(super) fn reset_lost(&mut self) -> Result<()> {
        // The client library has stopped fetching one partition without saying which, so restart them all.
        for place in self.places.values_mut() {
            place.is_read = false;
        }
        let at = |(name, place): (&TopicPartition, &Place)| Some((name.clone(), place.offset()?));
        let all: Vec<_> = self.places.iter().filter_map(at).collect();
        let ends = |which| {
            let times: Vec<_> = all.iter().map(|(name, _)| (name.clone(), which)).collect();
            self.reader.find(&times)
        };
        let Some((starts, ends)) = unless_passing(ends(BEGINNING).and_then(|starts| Ok((starts, ends(END)?))))? else {
            return Ok(());
        };
        let policy = self.config.get_auto_offset_reset();
        for ((name, offset), (start, end)) in all.iter().zip(starts.into_iter().zip(ends)) {
            let (Some(start), Some(end)) = (start, end) else { continue };
            if (start..=end).contains(offset) {
                continue;
            }
            let Some(place) = self.places.get_mut(name) else { continue };
            if policy == AutoOffsetReset::None {
                let (log_start, high_watermark, log_end) = (start, end, end);
                let kind = ErrorKind::OffsetOutOfRange { requested: *offset, log_start, high_watermark, log_end };
                return Err(Error::new(kind).in_partition(name));
            }
            tracing::warn!(partition = %name, "offset {offset} is out of range (the log spans {start} to {end}); applying auto.offset.reset");
            place.position = Wanted::Reset(policy);
        }
        Ok(())
    }

    /// Rewinds the reader to the positions, so that the error repeats until the application seeks past the batch or pauses its
    /// partition. Returns an error that names both, or `unlocated` if the batch is not found again.
    pub(super) fn rewind_to_unreadable(&mut self, unlocated: Error) -> Error {
        for place in self.places.values_mut() {
            place.is_read = false;
        }
        let mut positions = self.places.iter().filter(|(_, place)| !place.is_paused);
        positions.find_map(|(name, place)| self.reader.check_readable(name, place.offset()?).ok()?).unwrap_or(unlocated)
    }

    /// Resolves the positions of these partitions, from their committed offsets or else from the reset policy.
    pub(super) fn resolve(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        let is_open = |name: &&TopicPartition| {
            self.places.get(*name).is_some_and(|place| !matches!(place.position, Wanted::At(_)))
        };
        let open: Vec<_> = partitions.iter().filter(is_open).cloned().collect();
        if open.is_empty() {
            return Ok(());
        }
        let committed = match self.config.get_group_id() {
            Some(_) => self.reader.committed(&open)?,
            None => vec![None; open.len()],
        };
        let (mut times, mut without) = (Vec::new(), Vec::new());
        for (name, committed) in open.into_iter().zip(committed) {
            let Some(place) = self.places.get_mut(&name) else { continue };
            let policy = match (place.position, committed) {
                (Wanted::At(_), _) => continue,
                (Wanted::Unknown, Some(committed)) => {
                    place.position = Wanted::At(committed.offset());
                    continue;
                }
                (Wanted::Unknown, None) => self.config.get_auto_offset_reset(),
                (Wanted::Reset(policy), _) => policy,
            };
            match policy {
                AutoOffsetReset::Earliest => times.push((name, BEGINNING)),
                AutoOffsetReset::Latest => times.push((name, END)),
                AutoOffsetReset::ByDuration(time) => {
                    let ago = Timestamp::try_from(time.as_millis()).unwrap_or(Timestamp::MAX);
                    times.push((name, SystemClock.now().saturating_sub(ago).max(0)));
                }
                AutoOffsetReset::None => without.push(name),
            }
        }
        if !times.is_empty() {
            self.auto_commit.note_moved();
            let found = self.reader.find(&times)?;
            let ends = times.iter().zip(&found).filter(|(_, found)| found.is_none());
            let ends: Vec<_> = ends.map(|((name, _), _)| (name.clone(), END)).collect();
            let mut ends = if ends.is_empty() { Vec::new() } else { self.reader.find(&ends)? }.into_iter();
            for ((name, _), found) in times.iter().zip(found) {
                let offset = found.or_else(|| ends.next().flatten());
                if let Some((place, offset)) = self.places.get_mut(name).zip(offset) {
                    place.position = Wanted::At(offset);
                }
            }
        }
        if without.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NoOffsetForPartition { partitions: without }))
    }

    pub(in crate::consumer) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.check_open()?;
        if let Some(offset) = self.assigned_partition(partition)?.offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        self.resolve(std::slice::from_ref(partition))?;
        let found = self.assigned_partition(partition)?.offset();
        found.ok_or_else(|| Error::new(ErrorKind::NoOffsetForPartition { partitions: vec![partition.clone()] }))
    }

    pub(in crate::consumer) fn seek(&mut self, partition: &TopicPartition, to: OffsetAndMetadata) -> Result<()> {
        self.change(std::slice::from_ref(partition), |place| {
            (place.position, place.is_read) = (Wanted::At(to.offset()), false);
        })
    }

    pub(in crate::consumer) fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset(partitions, AutoOffsetReset::Earliest)
    }

    pub(in crate::consumer) fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset(partitions, AutoOffsetReset::Latest)
    }

    fn reset(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        let all = if partitions.is_empty() { self.assignment() } else { partitions.to_vec() };
        self.change(&all, |place| (place.position, place.is_read) = (Wanted::Reset(to), false))
    }

    fn change(&mut self, partitions: &[TopicPartition], change: impl Fn(&mut Place)) -> Result<()> {
        self.check_open()?;
        partitions.iter().try_for_each(|name| self.assigned_partition(name).map(drop))?;
        for (_, place) in self.places.iter_mut().filter(|(name, _)| partitions.contains(name)) {
            change(place);
        }
        self.auto_commit.note_moved();
        Ok(())
    }

    fn assigned_partition(&self, partition: &TopicPartition) -> Result<&Place> {
        self.places.get(partition).ok_or_else(|| not_assigned(partition))
    }

    pub(in crate::consumer) fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.change(partitions, |place| place.is_paused = true)?;
        self.reader.pause(partitions, true)
    }

    /// Resumes partitions. Their fetches restart at the position, because records that arrived during the pause were
    /// dropped.
    pub(in crate::consumer) fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.change(partitions, |place| {
            place.is_read &= !place.is_paused;
            place.is_paused = false;
        })?;
        self.reader.pause(partitions, false)
    }

    pub(in crate::consumer) fn paused(&self) -> Vec<TopicPartition> {
        self.places.iter().filter(|(_, place)| place.is_paused).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the lag, which takes a request to the cluster for the end offset.
    pub(in crate::consumer) fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        self.check_open()?;
        let Some(offset) = self.assigned_partition(partition)?.offset() else { return Ok(None) };
        let end = self.reader.find(&[(partition.clone(), END)])?;
        Ok(end.into_iter().next().flatten().map(|end| (end - offset).max(0).unsigned_abs()))
    }
}
