//! Writing of rejected and exhausted records to the group's dead-letter topic.
//!
//! A letter is larger than its record, so a full store can refuse it. The record then waits until there is room.
//!
//! A record is archived only after its dead letter is durable. If a dead letter cannot be written, the group keeps the
//! record, retries later, and continues to deliver other records. A dead letter can be duplicated if its sync fails, or
//! if the process ends before the archival is stored. While the broker stays open, a failure to append the next dead
//! letter, or to write the group's state, does not cause an earlier one to be written again.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use super::nested::nest_letter_headers;
use super::topic::{append_dead_letter_or_redriven_record, finish_dead_letter_or_redriven_record, get_or_create};
use crate::cap::Cap;
use crate::error::{Error, ErrorKind, Result};
use crate::log::Records;
use crate::record::{BatchBuilder, Record};
use crate::share::partition::reader::BufferedRecordReader;
use crate::share::partition::{SharePartition, SharePartitionState, micros};
use crate::share::queue::{DeadJob, DeathRecord};
use crate::share::settings::rules::GroupRules;
use crate::sync::{Arc, RankedGuard, count_rare_path};
use crate::topic::{FetchOptions, Partition, Patience, Refusal, SpaceRequest, Topic, WriteKind};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp};
use crate::wait::contain_panic;

/// Prefix of the header names that a dead letter adds (Kafka's `ShareGroupDLQRecordHelper`).
pub(crate) const HEADER_PREFIX: &str = "__dlq.";

/// The name of the header that marks a dead letter as the copy of a record that had neither key nor value. Without it,
/// a dead letter without key and value means that the original record was not copied.
pub(crate) const EMPTY_ORIGINAL_RECORD_HEADER: &str = "__dlq.errors.empty";

/// The name of the header with the id of a queue's job.
pub(crate) const JOB_ID_HEADER: &str = "__dlq.errors.job.id";

/// Maximum number of dead letters that are written with one sync.
const DEAD_LETTERS_PER_SYNC: Cap<usize> = Cap::new(100, 2);

/// Delay before a failed dead-letter write is retried.
const DEAD_LETTER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// About how many bytes the headers of a letter and the outcome of its job take, apart from the reason that both have.
const DEAD_LETTER_OVERHEAD_BYTES: u64 = 512;

/// A record that was rejected or has reached the delivery limit.
struct FailedRecord {
    offset: Offset,
    delivery_count: i16,
    reason: String,
}

/// A guard that makes its thread the only one that writes or redrives a partition's dead letters. When it is dropped,
/// the share-partition's timer is scheduled to write any dead letters that are still pending.
pub(in crate::share) struct DeadLetterWriterGuard<'a>(pub(in crate::share) &'a SharePartition);

impl Drop for DeadLetterWriterGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.dead_letter_thread = None;
        self.0.schedule_timer(&state);
        drop(state);
        self.0.dead_letter_writer_idle.notify_all();
    }
}

impl SharePartition {
    /// Writes the pending dead letters. A dead letter that cannot be written stays pending and is retried later.
    ///
    /// # Errors
    ///
    /// Fails if the state change that archives the records cannot be written. It is then attempted again.
    pub(in crate::share) fn write_dead_letters(&self) -> Result<()> {
        let Some(rules) = self.group.rules() else { return Ok(()) };
        {
            let mut state = self.lock_state_if_open()?;
            if state.dead_letter_thread.is_some() {
                return Ok(()); // another thread is already writing them; a thread that deletes a topic also runs timer tasks
            }
            state.dead_letter_thread = Some(thread::current().id());
        }
        let _guard = DeadLetterWriterGuard(self);
        loop {
            let (is_sent, letters) = {
                let state = self.lock_state_if_open()?;
                if state.is_closing || state.dead_letter_failure.as_ref().is_some_and(|(_, at)| self.now() < *at) {
                    return Ok(());
                }
                let mut pending = state.in_flight.offsets_to_archive().take(DEAD_LETTERS_PER_SYNC.get()).peekable();
                let Some(&(.., is_sent)) = pending.peek() else { return Ok(()) };
                let failed = |(offset, delivery_count, _)| {
                    let reason = state.in_flight.annotations().failure_reason(offset);
                    let reason =
                        reason.unwrap_or_else(|| format!("the process ended during delivery {delivery_count}"));
                    FailedRecord { offset, delivery_count, reason }
                };
                let letters: Vec<_> = pending.take_while(|(.., other)| *other == is_sent).map(failed).collect();
                // Retries and lock expiries must not wait for the sync.
                self.group.context.timer.allow_concurrent_run(self);
                self.schedule_timer(&state);
                (is_sent, letters)
            };
            let (count, sent) =
                if is_sent { (letters.len(), Ok(())) } else { self.append_dead_letters(&rules, &letters) };
            if let Some(durable @ [_, ..]) = letters.get(..count) {
                let runs = durable.chunk_by(|a, b| a.offset + 1 == b.offset && a.delivery_count == b.delivery_count);
                self.archive_dead_lettered(runs.filter_map(|run| Some((run.first()?.offset, run.last()?.offset))))?;
            }
            match sent {
                Ok(()) => self.state.lock().dead_letter_failure = None,
                Err(error) => {
                    let mut state = self.state.lock();
                    if state.dead_letter_failure.is_none() {
                        let (group, partition) = (&*self.group.name, self.partition.name());
                        tracing::warn!(group, %partition, "cannot write a dead letter; it will be retried: {error}");
                    }
                    state.dead_letter_failure = Some((error, self.now() + micros(DEAD_LETTER_RETRY_DELAY)));
                    count_rare_path("a dead job waits for room", || state.do_letters_wait_for_room());
                    // The jobs behind these records could otherwise not free the space that the letters wait for.
                    if state.do_letters_wait_for_room() && state.in_flight.pass_on_turns_of_dead() {
                        self.wake_members_soon(&mut state);
                    }
                    return Ok(());
                }
            }
        }
    }

    /// Locks the state once no record below `end` waits for its dead letter, or once a lack of space prevents that letter.
    /// In that case it also returns the cause, so that a purge can free a full disk or store. It fails if anything else prevents the letter.
    pub(in crate::share) fn lock_state_after_dead_letters(
        &self,
        end: Offset,
    ) -> Result<(RankedGuard<'_, SharePartitionState>, Option<Error>)> {
        loop {
            let (written, can_write) = (self.write_dead_letters(), self.group.rules().is_some());
            let mut state = self.lock_state_if_open()?;
            let is_pending = state.in_flight.offsets_to_archive().next().is_some_and(|(first, ..)| first < end);
            // This also holds between a letter and the state change.
            let is_archiving = state.in_flight.archiving_offset_runs().next().is_some_and(|(first, ..)| first < end);
            if is_archiving && state.dead_letter_thread.is_some_and(|writer| writer != thread::current().id()) {
                self.dead_letter_writer_idle.wait(&mut state.guard); // it may succeed where the last attempt has failed
                state.dead_letter_failure.iter_mut().for_each(|(_, retry_at)| *retry_at = 0);
            } else if !is_pending {
                return Ok((state, None));
            } else if state.is_closing {
                return Err(Error::closed());
            } else if !can_write {
                return Err(Error::illegal_state(format!(
                    "cannot purge {}, because its settings are unknown and dead jobs wait for their letters; start a worker first",
                    self.group.name
                )));
            } else if state.dead_letter_thread.is_some() {
                return Err(Error::illegal_state(
                    "cannot purge a queue from a task that the writer of its dead letters has woken; use another thread",
                ));
            } else if let Some(error) = written.err().or_else(|| Some(state.dead_letter_failure.clone()?.0)) {
                return if error.is_lack_of_space() { Ok((state, Some(error))) } else { Err(error) };
            }
        }
    }

    /// Stops writing dead letters, and waits until a write in progress is recorded in the state log. Otherwise the next
    /// open would write those dead letters again.
    pub(in crate::share) fn stop_dead_letter_writes(&self) {
        let (mut state, this) = (self.state.lock(), thread::current().id());
        state.is_closing = true;
        while state.dead_letter_thread.is_some_and(|other| other != this) {
            self.dead_letter_writer_idle.wait(&mut state.guard);
        }
    }

    /// Appends and syncs a dead letter for each record in `letters`, and for a queue also their outcomes. Returns for how many of the
    /// leading records all of that is durable, and the first error.
    fn append_dead_letters(&self, rules: &GroupRules, letters: &[FailedRecord]) -> (usize, Result<()>) {
        let topics = &self.group.context.topics;
        let target_partition =
            |topic: Arc<Topic>| topic.partition(self.partition.name().partition() % topic.partition_count()).cloned();
        let target =
            rules.dead_letter_topic.as_ref().map(|name| get_or_create(topics, name).and_then(target_partition));
        let target = match target.transpose() {
            Ok(target) => target,
            Err(error) => return (0, Err(error)),
        };
        let (mut reader, mut deaths) = (BufferedRecordReader::default(), Vec::new());
        let letters = match target.as_ref().map_or(Ok(letters), |it| self.admit_letters(&mut reader, it, letters)) {
            Ok(admitted) => admitted,
            Err(error) => return (0, Err(error)),
        };
        let recorded = letters.iter().try_for_each(|failed| {
            let Some(records) = self.read_failed_record(&mut reader, failed)? else {
                deaths.push(DeathRecord::default());
                return Ok(());
            };
            self.record_death(rules, failed, records.iter().next().as_ref()).map(|death| deaths.push(death))
        });
        // A job whose death a power cut has undone can still succeed. Only its stored outcome then stops a redrive of its letter.
        let sync = |write: Option<_>| {
            topics.flusher().sync_thread.sync_to(write.as_slice()).into_iter().collect::<Result<()>>()
        };
        if let Err(error) = sync(deaths.iter().rev().find_map(|death| death.write.clone())) {
            return (0, Err(error));
        }
        let mut count = 0;
        let appended = letters.iter().zip(deaths).try_for_each(|(failed, death)| {
            if let Some(records) = self.read_failed_record(&mut reader, failed)?.filter(|_| !death.has_other_outcome) {
                self.append_dead_letter(rules, target.as_ref(), failed, records.iter().next(), death)?;
            }
            count += 1;
            Ok(())
        });
        let write = target.map(|target| {
            self.group.context.pending_topic_deletions.check_not_announced(target.name().topic())?;
            let end = target.log_end()?; // fails if such a deletion has already finished
            Ok((target, end))
        });
        match write.transpose().and_then(sync) {
            Ok(()) => (count, appended.and(recorded)),
            failed => (0, failed),
        }
    }

    /// Returns the leading `letters` that the store admits. It makes room only for the first, so that it frees earlier records meanwhile.
    fn admit_letters<'a>(
        &self,
        reader: &mut BufferedRecordReader,
        target: &Arc<Partition>,
        letters: &'a [FailedRecord],
    ) -> Result<&'a [FailedRecord]> {
        let topics = &self.group.context.topics;
        if topics.disk_usage().limit_bytes().is_none() {
            return Ok(letters);
        }
        let mut earlier_bytes = 0;
        for (index, failed) in letters.iter().enumerate() {
            let added_bytes = DEAD_LETTER_OVERHEAD_BYTES + 2 * failed.reason.len() as u64;
            let request = SpaceRequest::new(WriteKind::DeadLetter, added_bytes);
            let request = request.with_overhead(&earlier_bytes).with_target(std::slice::from_ref(target));
            if index == 0 {
                topics.admit(request, Patience::Evict).map_err(Refusal::report)?;
            } else if !topics.try_admit(request) {
                return Ok(&letters[..index]);
            }
            // The append reports a record that cannot be read.
            let records = self.read_failed_record(reader, failed).ok().flatten();
            earlier_bytes += added_bytes + records.iter().flatten().map(|record| record.size() as u64).sum::<u64>();
        }
        Ok(letters)
    }

    /// Returns the records that wait for their letters in `topic`, if the store has a limit that can keep them waiting.
    pub(in crate::share) fn offsets_waiting_for_letters_in(&self, topic: &str) -> Vec<Range<Offset>> {
        let is_target = self.group.rules().is_some_and(|rules| rules.dead_letter_topic.as_deref() == Some(topic));
        if !is_target || self.group.context.topics.disk_usage().limit_bytes().is_none() {
            return Vec::new();
        }
        self.state.lock().in_flight.archiving_offset_runs().map(|(first, last, _)| first..last + 1).collect()
    }

    /// Writes the letters of the records below `end` as far as they fit, without waiting for the next retry. Returns whether all fit.
    pub(in crate::share) fn write_waiting_letters(&self, end: Offset) -> Result<bool> {
        self.state.lock().dead_letter_failure.iter_mut().for_each(|(_, retry_at)| *retry_at = 0);
        self.lock_state_after_dead_letters(end).map(|(_, obstacle)| obstacle.is_none())
    }

    /// Reads one record. The result is empty if it is corrupt, and `None` if it no longer exists.
    fn read_failed_record(&self, reader: &mut BufferedRecordReader, failed: &FailedRecord) -> Result<Option<Records>> {
        // Ignore the group's isolation level: the record may have been delivered under other settings.
        let offsets = failed.offset..=failed.offset;
        match reader.read(&self.partition, offsets, 1, false, &FetchOptions::new().max_bytes(1)) {
            Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => {
                // The record was deleted. If it were only archived, its job would count as done.
                self.advance_to_log_start(&mut self.state.lock()).map(|()| None)
            }
            Err(error) if error.is_corrupt_record() && self.partition.is_corrupt_in_place(failed.offset) => {
                Ok(Some(Records::empty(self.name().clone(), failed.offset + 1)))
            }
            records => Ok(Some(records?).filter(|records| !records.is_empty())),
        }
    }

    fn append_dead_letter(
        &self,
        rules: &GroupRules,
        target: Option<&Arc<Partition>>,
        failed: &FailedRecord,
        record: Option<Record<'_>>,
        death: DeathRecord,
    ) -> Result<()> {
        if let Some(target) = target {
            let timestamp = record.map_or(NO_TIMESTAMP, |record| record.timestamp());
            let dead_letter = |copied| self.build_dead_letter(failed, timestamp, death.id.as_deref(), copied);
            // Check `max.message.bytes` of the dead-letter topic against the dead letter without the copied record. The
            // record itself was already accepted by its own topic, so its size must not prevent the write.
            let is_accepted =
                record.is_some() && dead_letter(None).len() <= target.log()?.config().get_max_message_bytes();
            let copied = record.as_ref().filter(|_| rules.copies_record_into_dead_letter);
            let (mut batch, has_key) = (dead_letter(copied), copied.and_then(Record::key).is_some());
            let topics = &self.group.context.topics;
            let batch = finish_dead_letter_or_redriven_record(topics, target, &mut batch, has_key, is_accepted)?;
            append_dead_letter_or_redriven_record(target, batch)?;
        }
        // A panic of the subscriber would make the timer repeat the dead letter.
        contain_panic(|| {
            tracing::error!(
                group = &*self.group.name,
                partition = %self.name(),
                offset = failed.offset,
                job.id = death.id,
                attempts = failed.delivery_count,
                dead_letter_topic = rules.dead_letter_topic,
                reason = failed.reason,
                "a record has failed permanently, and is not delivered again"
            )
        });
        Ok(())
    }

    /// Reports a dead job to the jobs layer, if this share-partition belongs to a queue.
    fn record_death(
        &self,
        rules: &GroupRules,
        failed: &FailedRecord,
        record: Option<&Record<'_>>,
    ) -> Result<DeathRecord> {
        let queue = self.queue.as_ref().filter(|_| rules.is_for_queue);
        let Some((queue, observer)) = queue.and_then(|queue| Some((queue, queue.controls.observer()?))) else {
            return Ok(DeathRecord::default());
        };
        let location = queue.location(failed.offset);
        let job = DeadJob { location, record, attempts: failed.delivery_count, reason: &failed.reason };
        observer.record_death(&queue.controls, job)
    }

    /// Builds the batch that holds the dead letter for one record. `copied` is the record, if its content is to be
    /// included.
    fn build_dead_letter(
        &self,
        failed: &FailedRecord,
        timestamp: Timestamp,
        job_id: Option<&str>,
        copied: Option<&Record<'_>>,
    ) -> BatchBuilder {
        let name = self.partition.name();
        let dlq_headers = [
            ("errors.topic", name.topic().to_owned()),
            ("errors.partition", name.partition().to_string()),
            ("errors.offset", failed.offset.to_string()),
            ("errors.group", self.group.name.to_string()),
            ("errors.delivery.count", failed.delivery_count.to_string()),
            ("errors.message", failed.reason.clone()),
            ("errors.timestamp", timestamp.to_string()),
        ];
        let dlq_headers = dlq_headers.into_iter().map(|(name, value)| (format!("{HEADER_PREFIX}{name}"), value));
        let dlq_headers: Vec<_> =
            dlq_headers.chain(job_id.map(|id| (JOB_ID_HEADER.to_owned(), id.to_owned()))).collect();
        let copied_headers = copied.into_iter().flat_map(Record::headers);
        let mut copied_headers: Vec<_> =
            copied_headers.map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec))).collect();
        nest_letter_headers(&mut copied_headers, Some((name.partition(), failed.offset)));
        let copied_headers = copied_headers.iter().filter(|(name, _)| {
            name != EMPTY_ORIGINAL_RECORD_HEADER && !dlq_headers.iter().any(|(dlq_headers, _)| dlq_headers == name)
        });
        let headers = copied_headers.map(|(name, value)| (name.as_str(), value.as_deref()));
        let headers = headers.chain(dlq_headers.iter().map(|(name, value)| (name.as_str(), Some(value.as_bytes()))));
        let mut headers: Vec<_> = headers.collect();
        let (key, value) = (copied.and_then(Record::key), copied.and_then(Record::value));
        if copied.is_some() && key.is_none() && value.is_none() {
            headers.push((EMPTY_ORIGINAL_RECORD_HEADER, Some(b"true")));
        }
        let mut batch = BatchBuilder::new();
        batch.push(self.group.context.clock.now(), key, value, headers.iter().copied());
        batch
    }
}
