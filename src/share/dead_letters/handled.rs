//! Tracking of the dead letters that were redriven or discarded.
//!
//! Progress is stored as the state of the share group `redrive.<topic>`, so retention frees handled dead letters like
//! finished jobs. Dead letters are read without being acquired: any number of them can be skipped, and skipping writes
//! nothing.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use super::nested::LetterKind;
use super::topic::redrive_tracking_group_id;
use super::waiting::WaitingLetters;
use super::writer::{DeadLetterWriterGuard, HEADER_PREFIX};
use crate::cap::Cap;
use crate::collections::SharedSort;
use crate::config::ShareConsumerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::record::Record;
use crate::share::groups::ShareGroups;
use crate::share::in_flight::merge_adjacent;
use crate::share::partition::SharePartition;
use crate::share::queue::Priority;
use crate::share::state::record::{RecordState, StateRange, Update};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, TopicPartition};

/// The maximum number of dead letters that are redriven or discarded with one fsync.
const DEAD_LETTERS_HANDLED_PER_SYNC: Cap<usize> = Cap::new(500, 2);

/// The action that a call takes on the dead letters that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LetterHandling {
    Redrive,
    Discard,
}

impl ShareGroups {
    /// Returns a function that takes an offset in the dead-letter `partition`, and finds the first dead letter at or
    /// after it that was neither redriven nor discarded.
    ///
    /// # Errors
    ///
    /// Fails if the state of the redrive group is corrupt.
    pub(crate) fn next_unhandled_offset_finder(
        &self,
        partition: &Partition,
    ) -> Result<impl Fn(Offset) -> Offset + use<>> {
        let group = redrive_tracking_group_id(partition.name().topic());
        let share = self.find(&group).and_then(|group| group.find(partition));
        if share.is_none() && self.context.coordinator.may_be_share_group(&group) {
            self.check_state_not_lost(&group, partition)?;
        }
        Ok(move |from| share.as_ref().map_or(from, |share| share.next_unfinished_offset(from)))
    }

    /// Handles, in batches, the dead letters that `topic` contains when the call starts, and those that then wait for room in the store.
    /// A redrive leaves the rest of those once the store has no room for what it adds.
    ///
    /// `select` runs without a lock and picks dead letters. `handle` returns for each one whether it is finished, and
    /// must have made its effect durable. The progress is durable on return. Concurrent calls never handle the same
    /// dead letter.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. Corrupt dead letters are skipped, and reported after the others are handled.
    pub(crate) fn handle_dead_letters<T>(
        &self,
        topic: &str,
        handling: LetterHandling,
        select: &mut dyn FnMut(&Partition, &Record<'_>) -> Option<T>,
        handle: &mut dyn FnMut(Vec<T>) -> Vec<bool>,
    ) -> Result<()> {
        let letters = self.context.topics.get(topic)?;
        let waiting = WaitingLetters::of(self, topic); // first, so that a letter which is being written is in one of the two
        let ends = || Vec::from_iter(letters.partitions().iter().map(|partition| partition.high_watermark()));
        let mut offsets = Vec::from_iter(ends().into_iter().map(|end| end.map(|end| 0..end)));
        let config = ShareConsumerConfig::new()
            .group_id(redrive_tracking_group_id(topic))
            .errors_deadletterqueue_topic_name("")
            .share_delivery_count_limit(i32::from(i16::MAX))
            .share_retry_backoff(Duration::ZERO)
            .share_partition_max_record_locks(100_000);
        let member = self.join(&config)?; // the group cannot be reset or deleted until this is dropped
        member.subscribe(&[topic])?;
        let group = self.existing_group(config.get_group_id())?;
        let (mut outcome, mut is_first_pass, mut has_unwritten) = (Ok(()), true, !waiting.is_empty());
        loop {
            let mut select = |partition: &Partition, letter: &Record<'_>| {
                if is_first_pass || waiting.contains(letter) { select(partition, letter) } else { None }
            };
            for (partition, offsets) in letters.partitions().iter().zip(&offsets) {
                let Some(share) = group.find(partition) else { continue }; // the topic was deleted
                outcome =
                    outcome.and(offsets.clone().and_then(|it| share.handle_dead_letters(it, &mut select, handle)));
                // Letters were skipped if another call has marked them. That call may have failed to sync, or still be syncing.
                outcome = outcome.and(share.sync_state()).and(partition.availability().loaded().map(drop));
            }
            if !has_unwritten || handling == LetterHandling::Redrive && !self.context.topics.has_room_to_revive_jobs() {
                break;
            }
            has_unwritten = waiting.write();
            let following = |(seen, end): (Result<Range<Offset>>, Result<Offset>)| Ok(seen?.end..end?);
            offsets = offsets.into_iter().zip(ends()).map(following).collect();
            if offsets.iter().flatten().all(Range::is_empty) {
                break;
            }
            is_first_pass = false;
        }
        if has_unwritten {
            tracing::warn!(
                "the store is full, so some dead jobs have no letter in {topic} yet and were left out; repeat the call once \
                 workers have made room, or handle the other letters"
            );
        }
        outcome
    }

    /// Discards the dead letters of a deleted queue. This happens only when the queue's name is about to be reused,
    /// so that until then they can still be redriven to another topic.
    pub(crate) fn discard_dead_letters_of_deleted_queue(&self, queue: &str) -> Result<()> {
        let topics = &self.context.topics;
        let is_deleted = || matches!(topics.find(queue), Ok(None));
        let belongs_to_queue = |letter: &Record<'_>| {
            let has = |name, value: &str| {
                let name = format!("{HEADER_PREFIX}errors.{name}");
                letter.headers().any(|header| header.key() == name && header.value() == Some(value.as_bytes()))
            };
            has("group", queue) && Priority::ALL.iter().any(|priority| has("topic", &priority.topic_of(queue)))
        };
        if !is_deleted() {
            return Ok(());
        }
        let default = format!("dlq.{queue}");
        let configured = match self.dead_letter_topic(queue) {
            Err(error) if error.is_corrupt_record() => None, // it was logged
            configured => configured?,
        };
        for name in configured.filter(|name| *name != default).into_iter().chain([default]) {
            let Some(letters) = topics.find(&name)?.filter(|_| is_deleted()) else { continue };
            let mut has_letters = false;
            for partition in letters.loaded_partitions()? {
                let end = partition.log_end()?;
                partition.sync_to(end)?;
                has_letters |= partition.log_start()? < end;
            }
            if !has_letters {
                continue;
            }
            // Check `is_deleted` again for each dead letter, because another thread may recreate the queue meanwhile.
            let mut select =
                |_: &Partition, letter: &Record<'_>| (belongs_to_queue(letter) && is_deleted()).then_some(());
            match self.handle_dead_letters(&name, LetterHandling::Discard, &mut select, &mut |letters| {
                vec![true; letters.len()]
            }) {
                Err(error) if error.is_corrupt_record() => {
                    tracing::error!("cannot discard all dead letters of the deleted queue {queue}: {error}");
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }
}

impl SharePartition {
    /// Withdraws the dead letters among `records` that were redriven or discarded, so that the workers of a queue of dead letters get
    /// only what its listing shows. Returns whether there were any. The caller must not hold the state lock.
    pub(in crate::share) fn withdraw_handled_letters(&self, records: &Records) -> Result<bool> {
        let mut has_withdrawn = false;
        for (offset, kind) in records.iter().map_while(|record| Some((record.offset(), LetterKind::of(&record)?))) {
            let Some(end) = self.end_of_handled_letters(offset, kind)? else { continue };
            let in_flight = &mut self.state.lock().in_flight;
            in_flight.mark_withdrawn(offset, false);
            in_flight.withdraw_gap(offset + 1..end); // one write then passes over any number of letters
            has_withdrawn = true;
        }
        Ok(has_withdrawn)
    }

    /// Returns the end of the consecutive handled letters that start with the record at `offset`, or `None` if its letter is open.
    fn end_of_handled_letters(&self, offset: Offset, kind: LetterKind) -> Result<Option<Offset>> {
        let Some(groups) = self.group.context.state_log.share_groups() else { return Err(Error::closed()) };
        let LetterKind::Copy { partition, offset: original } = kind else {
            let end = groups.next_unhandled_offset_finder(&self.partition)?(offset);
            return Ok((offset < end).then_some(end));
        };
        let name = TopicPartition::new(self.name().topic(), partition);
        let Some(partition) = self.group.context.topics.find_partition(&name)? else { return Ok(None) };
        Ok((original < groups.next_unhandled_offset_finder(&partition)?(original)).then_some(offset + 1))
    }

    fn is_redriven_or_discarded(&self, offset: Offset) -> bool {
        self.state.lock().in_flight.is_finished(offset)
    }

    fn handle_dead_letters<T>(
        &self,
        Range { start, end }: Range<Offset>,
        select: &mut dyn FnMut(&Partition, &Record<'_>) -> Option<T>,
        handle: &mut dyn FnMut(Vec<T>) -> Vec<bool>,
    ) -> Result<()> {
        let (mut next, mut outcome) = (start, Ok(()));
        loop {
            next = self.next_unfinished_offset(next.max(self.partition.log_start()?));
            if end <= next {
                return outcome;
            }
            let fetched = self.partition.fetch(next, &FetchOptions::new());
            let records = match fetched.and_then(|fetched| fetched.decode(true)) {
                Ok(records) => records,
                Err(_) if next < self.partition.log_start()? => continue,
                Err(error) => {
                    let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
                    next = next.max(*offset) + 1;
                    outcome = outcome.and(Err(error));
                    continue;
                }
            };
            // Also collect the offsets that hold no record, in `gaps`. They must be marked as finished too, or
            // retention could never delete past them.
            let (mut selected, mut gaps) = (Vec::new(), Vec::new());
            let page_end = records.next_offset().clamp(next + 1, end);
            for record in records.iter().take_while(|record| record.offset() < end) {
                let offset = record.offset();
                gaps.extend((next < offset).then_some((next, offset - 1)));
                next = offset + 1;
                if !self.is_redriven_or_discarded(offset) {
                    selected.extend(select(&self.partition, &record).map(|letter| (offset, letter)));
                }
                if selected.len() == DEAD_LETTERS_HANDLED_PER_SYNC.get() {
                    self.handle_selected_dead_letters(
                        std::mem::take(&mut selected),
                        std::mem::take(&mut gaps),
                        handle,
                    )?;
                }
            }
            gaps.extend((next < page_end).then_some((next, page_end - 1)));
            next = page_end;
            self.handle_selected_dead_letters(selected, gaps, handle)?;
        }
    }

    fn handle_selected_dead_letters<T>(
        &self,
        selected: Vec<(Offset, T)>,
        mut done: Vec<(Offset, Offset)>,
        handle: &mut dyn FnMut(Vec<T>) -> Vec<bool>,
    ) -> Result<()> {
        if selected.is_empty() && done.is_empty() {
            return Ok(());
        }
        let _guard = self.wait_for_other_redrives()?;
        let (offsets, letters): (Vec<_>, Vec<_>) =
            selected.into_iter().filter(|(offset, _)| !self.is_redriven_or_discarded(*offset)).unzip();
        let handled = offsets.into_iter().zip(handle(letters)).filter(|(_, is_done)| *is_done);
        done.extend(handled.map(|(offset, _)| (offset, offset)));
        if done.is_empty() { Ok(()) } else { self.mark_redriven_or_discarded(done) }
    }

    fn wait_for_other_redrives(&self) -> Result<DeadLetterWriterGuard<'_>> {
        let (mut state, this_thread) = (self.lock_state_if_open()?, thread::current().id());
        while state.dead_letter_thread.is_some_and(|other| other != this_thread) {
            self.dead_letter_writer_idle.wait(&mut state.guard);
        }
        if state.is_closing {
            return Err(Error::closed());
        }
        if state.dead_letter_thread.replace(this_thread).is_some() {
            return Err(Error::illegal_state(
                "cannot redrive or discard dead letters re-entrantly: a redrive is already running on this \
                 thread and woke the calling task",
            ));
        }
        Ok(DeadLetterWriterGuard(self))
    }

    /// Marks the given inclusive offset ranges of dead letters as finished, and syncs the state log.
    fn mark_redriven_or_discarded(&self, offset_runs: Vec<(Offset, Offset)>) -> Result<()> {
        let now = self.group.context.clock.now();
        let mut writer = self.writer.lock();
        drop(self.lock_state_if_open()?);
        let ranges = acknowledged_ranges(offset_runs);
        writer.append_update(&mut Update { ranges: ranges.clone(), ..Update::default() }, now)?;
        let mut summary = {
            let in_flight = &mut self.state.lock().in_flight;
            for range in &ranges {
                in_flight.finish_without_delivery(range.first, range.last);
            }
            Update::summary_of(in_flight)
        };
        let end = writer.append_update(&mut summary, now)?;
        self.advance_snapshot_if_due(&mut writer);
        let log = Arc::clone(&writer.log);
        drop(writer);
        log.sync_to(end)
    }
}

/// Converts disjoint, inclusive ranges of finished offsets to sorted and merged `Acknowledged` state ranges.
fn acknowledged_ranges(mut offset_runs: Vec<(Offset, Offset)>) -> Vec<StateRange> {
    offset_runs.shared_sort();
    let acknowledged = |(first, last)| StateRange::new(first, last, RecordState::Acknowledged, 0);
    merge_adjacent(offset_runs.into_iter().map(acknowledged).collect())
}
