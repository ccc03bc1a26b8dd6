//! Records that a group has given up go to its dead-letter topic.
//!
//! Each is there and durable before it counts as done. As long as one cannot be written the group keeps it, tries again, and
//! goes on with others. Only a crash in between can write it twice: what is there is not written again because the next one, or
//! the state of the group, cannot be.

use std::thread;
use std::time::Duration;

use super::in_flight::InFlight;
use super::letter_topic::{append_moved, get_or_create};
use super::reading::Reader;
use super::rules::Rules;
use super::share_partition::{SharePartition, micros};
use crate::error::{ErrorKind, Result};
use crate::record::{BatchBuilder, Record};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, Topic};
use crate::types::{NO_TIMESTAMP, Offset, Timestamp};

/// What the headers of dead letters begin with (Kafka's `ShareGroupDLQRecordHelper`).
pub(crate) const PREFIX: &str = "__dlq.";

/// The header of a letter whose record has neither key nor value. Without it, such a letter has no copy of its record.
pub(crate) const EMPTY_COPY_HEADER: &str = "__dlq.errors.empty";

/// Dead letters that share a sync.
const LETTERS_AT_A_TIME: i64 = 100;

/// Time until one is tried again, and the longest.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Held by the one thread that moves the dead letters of a partition. After it is dropped, the timer writes those that are left.
pub(super) struct DeadLetterGuard<'a>(pub(super) &'a SharePartition);

impl Drop for DeadLetterGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.buried_by = None;
        self.0.call_timer(&state);
        drop(state);
        self.0.are_buried.notify_all();
    }
}

impl SharePartition {
    /// Writes the dead letters that are due. What cannot be written is kept, and tried again later.
    ///
    /// # Errors
    ///
    /// Why it cannot be written that they are there: they will be written once more.
    pub(super) fn write_dead_letters(&self) -> Result<()> {
        let Some(rules) = self.group.rules() else { return Ok(()) };
        {
            let mut state = self.usable()?;
            if state.buried_by.is_some() {
                return Ok(()); // who deletes a topic runs the timer as well
            }
            state.buried_by = Some(thread::current().id());
        }
        let _guard = DeadLetterGuard(self);
        loop {
            let (first, last, is_sent, letters) = {
                let state = self.usable()?;
                if state.is_closing || state.dead_letters.as_ref().is_some_and(|(_, at)| self.now() < *at) {
                    return Ok(());
                }
                let Some((first, last, count, is_sent)) = state.in_flight.to_bury(LETTERS_AT_A_TIME) else {
                    return Ok(());
                };
                let reason = |offset| SharePartition::reason(&state, offset);
                let letters: Vec<_> = (first..=last).map(|offset| (offset, count, reason(offset))).collect();
                (first, last, is_sent, letters)
            };
            let (end, sent) = if is_sent { (last + 1, Ok(())) } else { self.send(&rules, &letters) };
            if first < end {
                self.bury(first, end - 1)?;
            }
            match sent {
                Ok(()) => self.state.lock().dead_letters = None,
                Err(error) => {
                    let mut state = self.state.lock();
                    if state.dead_letters.is_none() {
                        let (group, partition) = (&*self.group.name, self.partition.name());
                        tracing::warn!(group, %partition, "a dead letter cannot be written, and is tried again: {error}");
                    }
                    state.dead_letters = Some((error, self.now() + micros(RETRY_AFTER)));
                    return Ok(());
                }
            }
        }
    }

    /// Has no more of them written, and waits until it is recorded which are there: else the next open would write them again.
    pub(super) fn end_dead_letters(&self) {
        let (mut state, this) = (self.state.lock(), thread::current().id());
        state.is_closing = true;
        while state.buried_by.is_some_and(|other| other != this) {
            self.are_buried.wait(&mut state);
        }
    }

    /// Writes letters, and why one could not be written. All before the returned offset are there and durable.
    fn send(&self, rules: &Rules, letters: &[(Offset, i16, Option<String>)]) -> (Offset, Result<()>) {
        let first = letters.first().map_or(0, |(offset, ..)| *offset);
        let topic = rules.dead_letters.as_ref().map(|name| get_or_create(&self.group.shared.topics, name)).transpose();
        let target = topic.and_then(|topic| {
            let of = |topic: Arc<Topic>| {
                topic.partition(self.partition.name().partition() % topic.partition_count()).cloned()
            };
            topic.map(of).transpose()
        });
        let target = match target {
            Ok(Some(target)) => target,
            Ok(None) => return (first + Offset::try_from(letters.len()).unwrap_or(0), Ok(())), // nobody wants them any more
            Err(error) => return (first, Err(error)),
        };
        let (mut end, mut outcome, mut reader) = (first, Ok(()), Reader::default());
        for (offset, count, reason) in letters {
            outcome = self.send_one(rules, &target, &mut reader, (*offset, *count, reason.as_deref()));
            if outcome.is_err() {
                break;
            }
            end = offset + 1;
        }
        match target.log_end().and_then(|log_end| target.sync_to(log_end)) {
            Ok(()) => (end, outcome),
            Err(error) => (first, Err(error)),
        }
    }

    fn send_one(
        &self,
        rules: &Rules,
        target: &Arc<Partition>,
        reader: &mut Reader,
        (offset, count, reason): (Offset, i16, Option<&str>),
    ) -> Result<()> {
        let topics = &self.group.shared.topics;
        // At any isolation level: the record was delivered, perhaps under other settings.
        let options = FetchOptions::new().max_bytes(1);
        let records = match reader.read(&self.partition, &InFlight::look_at(offset, offset), 1, false, &options) {
            Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => return Ok(()), // it is gone
            Err(error) if matches!(error.kind(), ErrorKind::CorruptRecord { .. }) => {
                let mut letter = self.letter((offset, NO_TIMESTAMP), count, reason, None);
                return append_moved(topics, target, &mut letter, false, false).map(drop);
            }
            records => records?,
        };
        for record in &records {
            let letter = |copied| self.letter((record.offset(), record.timestamp()), count, reason, copied);
            // The limit of the dead-letter topic applies to what a letter adds. The record has passed that of its own topic.
            let is_accepted = letter(None).len() <= target.log()?.config().get_max_message_bytes();
            let copied = rules.copies_dead.then_some(&record);
            append_moved(topics, target, &mut letter(copied), copied.and_then(Record::key).is_some(), is_accepted)?;
        }
        Ok(())
    }

    /// The batch with the dead letter for a record, and what is to be copied of it.
    fn letter(
        &self,
        (offset, timestamp): (Offset, Timestamp),
        count: i16,
        reason: Option<&str>,
        copied: Option<&Record<'_>>,
    ) -> BatchBuilder {
        let name = self.partition.name();
        let cut = format!("the process ended during delivery {count}");
        let own = [
            ("errors.topic", name.topic().to_owned()),
            ("errors.partition", name.partition().to_string()),
            ("errors.offset", offset.to_string()),
            ("errors.group", self.group.name.to_string()),
            ("errors.delivery.count", count.to_string()),
            ("errors.message", reason.map_or(cut, str::to_owned)),
            ("errors.timestamp", timestamp.to_string()),
        ];
        let own: Vec<_> = own.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value)).collect();
        let kept = copied.into_iter().flat_map(Record::headers);
        let kept: Vec<_> = kept.map(|header| (header.key().into_owned(), header.value())).collect();
        let kept = kept.iter().filter(|(name, _)| name != EMPTY_COPY_HEADER && !own.iter().any(|(own, _)| own == name));
        let headers = kept.map(|(name, value)| (name.as_str(), *value));
        let headers = headers.chain(own.iter().map(|(name, value)| (name.as_str(), Some(value.as_bytes()))));
        let mut headers: Vec<_> = headers.collect();
        let (key, value) = (copied.and_then(Record::key), copied.and_then(Record::value));
        if copied.is_some() && key.is_none() && value.is_none() {
            headers.push((EMPTY_COPY_HEADER, Some(b"true")));
        }
        let mut batch = BatchBuilder::new();
        batch.push(self.group.shared.clock.now(), key, value, headers.iter().copied());
        batch
    }
}
