//! Listing, redriving and discarding dead letters. Kafka keeps them all, so the state topic lists those that were handled.

use std::ops::ControlFlow;

use super::job::PortableJob;
use super::loss::reports_loss;
use super::reader::QueueReader;
use super::retry_topic::RetryTopic;
use super::state::{HANDLED_LETTERS_MAX, Handling, StateChange, push_range};
use super::topics::{ClusterQueue, PartitionId, QueueTopics, partitions_of};
use super::transport::{Boundary, cluster_error};
use super::writer::Writer;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::queue::{DeadLetter, Redriven};
use crate::share::{DEAD_LETTER_PREFIX, INNER_LETTER_PREFIX, nest_letter_headers};
use crate::topic::none_if_unknown;
use crate::types::{Offset, TopicPartition};

/// The size of the letters at which a batch is handled, in bytes.
const BATCH_BYTES: usize = 8 << 20;

impl ClusterQueue {
    /// Returns up to `max` unhandled letters after a partition and offset.
    pub(crate) fn dead_letters_page(&self, after: Option<(i32, Offset)>, max: usize) -> Result<Vec<DeadLetter>> {
        let mut letters = Vec::new();
        self.for_each_letter(after, |_, letter| {
            letters.extend((0 < max).then_some(letter));
            Ok(if letters.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(letters)
    }

    /// Returns the name of the topic that the workers write dead letters to.
    pub(crate) fn dead_letter_topic(&self) -> Result<String> {
        let reader = QueueReader::for_dead_letters(self)?;
        Ok(reader.map_or_else(|| format!("dlq.{}", self.topics.jobs), |reader| reader.dead_letter_topic()))
    }

    /// Visits the unhandled letters for a migration. One that has only a position gets its job, if that still exists. Returns the
    /// start offset that each partition of their topic has afterwards.
    pub(crate) fn export_dead_letters(
        &self,
        visit: &mut dyn FnMut(PartitionId, DeadLetter) -> Result<()>,
    ) -> Result<Vec<(PartitionId, Offset)>> {
        let mut reader = None;
        self.for_each_letter(None, |id, mut dead| {
            if !dead.contains_original_record() {
                match self.read_original(&mut reader, &dead) {
                    Ok(Some(job)) => {
                        let count = dead.delivery_count.try_into().unwrap_or(i16::MAX);
                        let whole = job.dead_letter(&dead.group, dead.letter.partition.topic(), count, &dead.message);
                        dead.letter.key = whole.key;
                        dead.letter.value = whole.value;
                        dead.letter.headers = whole.headers;
                    }
                    Err(error) if !error.is_corrupt_record() => return Err(error),
                    Ok(None) | Err(_) => {}
                }
            }
            visit(id, dead).map(ControlFlow::Continue)
        })?;
        let name = self.dead_letter_topic()?;
        self.check_no_transaction_hides_letters(&name)?;
        let Some(topic) = none_if_unknown(self.transport.describe(&name))? else { return Ok(Vec::new()) };
        let starts = self.transport.list_offsets(&partitions_of(&name, topic.partitions), Boundary::Start)?;
        Ok((0..).map(|number| PartitionId { tag: topic.tag, number }).zip(starts).collect())
    }

    pub(crate) fn redrive(&self, filter: &dyn Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        let ClusterQueue { topics, transport } = self;
        let target = to.unwrap_or(&topics.jobs);
        if QueueTopics::is_reserved(target) {
            return Err(Error::illegal_argument(format!(
                "cannot redrive to {target}, which is an internal topic of a queue"
            )));
        }
        transport.describe(target)?;
        let config = (target == &*topics.jobs).then(|| transport.topic_config(target)).transpose()?;
        let (mut reader, retry) = (None, RetryTopic::new(self));
        if config.is_some() {
            let _ = retry.refresh(); // only a job that is too large for its topic needs the retry topic
        }
        let handling = if config.is_some() { Handling::Redriven } else { Handling::Removed };
        let (sent, missing) = self.handle_letters(filter, handling, |dead| {
            let (id, mut record) = if dead.contains_original_record() {
                (dead.job_id(), dead.letter)
            } else if let Some(mut job) = self.read_original(&mut reader, &dead)? {
                nest_letter_headers(&mut job.record.headers, None);
                (Some(job.id), job.record)
            } else {
                return Ok(None);
            };
            record.timestamp = SystemClock.now();
            let is_inner = |name: &str| config.is_some() && name.starts_with(INNER_LETTER_PREFIX);
            record.headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX) || is_inner(name));
            Ok(Some(match id.zip(config.as_ref()) {
                Some((id, config)) => {
                    PortableJob { record, id, deliveries: None, due_at: None }.arrival(&retry, config)
                }
                None => OwnedRecord::from(&ProducerRecord::forward(target, &record)),
            }))
        })?;
        Ok(Redriven { sent, missing, conflicts: 0 })
    }

    /// Reads the job of a letter that has only its position. Returns `None` if the record no longer exists.
    fn read_original(&self, reader: &mut Option<QueueReader>, dead: &DeadLetter) -> Result<Option<PortableJob>> {
        if reports_loss(dead) {
            return Ok(None);
        }
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(QueueReader::for_lookups(self)?),
        };
        let topic = none_if_unknown(self.transport.describe(dead.origin.topic()))?;
        let has_partition = topic.is_some_and(|topic| (0..topic.partitions).contains(&dead.origin.partition()));
        if !has_partition || !reader.extent(&dead.origin)?.contains(&dead.offset) {
            return Ok(None);
        }
        let record = reader.record_at(&dead.origin, dead.offset)?.transpose();
        let record = record.map_err(|error| error.in_partition(&dead.origin))?;
        let original = record.filter(|record| dead.may_match_original_timestamp(record.timestamp));
        // The time of a corrupt job is unknown, but a job that is newer than its letter belongs to a recreated topic.
        let original = original.filter(|record| 0 <= dead.timestamp || record.timestamp <= dead.letter.timestamp);
        Ok(original.map(|record| PortableJob::decode(&self.topics, record)))
    }

    fn check_no_transaction_hides_letters(&self, topic: &str) -> Result<()> {
        let Some(info) = none_if_unknown(self.transport.describe(topic))? else { return Ok(()) };
        let partitions = partitions_of(topic, info.partitions);
        let ends = self.transport.list_offsets(&partitions, Boundary::End)?;
        let limits = self.transport.list_offsets(&partitions, Boundary::LastStable)?;
        if limits.iter().zip(&ends).any(|(limit, end)| limit < end) {
            return Err(cluster_error(format!("an open transaction hides dead letters in topic {topic}"), true));
        }
        Ok(())
    }

    /// Returns the records that a redrive would read, because their unhandled letters have only a position.
    pub(super) fn originals_of_letters(&self, topic: &str) -> Result<Vec<(TopicPartition, Offset)>> {
        self.check_no_transaction_hides_letters(topic)?;
        let mut originals = Vec::new();
        self.for_each_letter(None, |_, dead| {
            if !dead.contains_original_record() && !reports_loss(&dead) {
                originals.push((dead.origin, dead.offset));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(originals)
    }

    pub(crate) fn discard(&self, filter: &dyn Fn(&DeadLetter) -> bool) -> Result<usize> {
        self.handle_letters(filter, Handling::Removed, |_| Ok(None)).map(|(_, discarded)| discarded)
    }

    /// Handles the letters that `filter` selects. Returns the numbers of those with and without a `successor`. `handling` applies to
    /// the former.
    fn handle_letters(
        &self,
        filter: &dyn Fn(&DeadLetter) -> bool,
        handling: Handling,
        mut successor: impl FnMut(DeadLetter) -> Result<Option<OwnedRecord>>,
    ) -> Result<(usize, usize)> {
        let (mut writer, mut batch, mut bytes) = (Writer::new(self)?, Vec::new(), 0);
        let (mut counts, mut first_error) = ((0, 0), None);
        let scanned = self.for_each_letter(None, |id, dead| {
            if filter(&dead) {
                match (dead.letter.offset, successor(dead)) {
                    (offset, Ok(record)) => {
                        bytes += record.as_ref().and_then(|record| record.value.as_ref()).map_or(0, Vec::len);
                        *(if record.is_some() { &mut counts.0 } else { &mut counts.1 }) += 1;
                        batch.push((id, offset, record));
                    }
                    (_, Err(error)) if error.is_retriable() => return Err(error), // each further letter would wait as long
                    (_, Err(error)) => _ = first_error.get_or_insert(error),
                }
            }
            if HANDLED_LETTERS_MAX <= batch.len() || BATCH_BYTES <= bytes {
                bytes = 0;
                write_batch(&mut writer, &std::mem::take(&mut batch), handling, &mut first_error)?;
            }
            Ok(ControlFlow::Continue(()))
        });
        scanned.and(write_batch(&mut writer, &batch, handling, &mut first_error))?;
        first_error.map_or(Ok(counts), Err)
    }

    /// Visits the unhandled letters that exist now. A corrupt one fails the call after the others were visited.
    fn for_each_letter(
        &self,
        after: Option<(i32, Offset)>,
        mut visit: impl FnMut(PartitionId, DeadLetter) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        let Some(mut reader) = QueueReader::for_dead_letters(self)? else { return Ok(()) };
        let name = reader.dead_letter_topic();
        let Some(topic) = none_if_unknown(self.transport.describe(&name))? else { return Ok(()) };
        let (partitions, (first, last_seen)) = (partitions_of(&name, topic.partitions), after.unwrap_or((0, -1)));
        let (mut flow, mut corruption) = (ControlFlow::Continue(()), None);
        for (partition, extent) in partitions.iter().zip(reader.extents(&partitions)?) {
            let id = PartitionId { tag: topic.tag, number: partition.partition() };
            if id.number < first || flow.is_break() {
                continue;
            }
            let handled = reader.state().handled(id);
            let next_unhandled = |from: Offset| {
                let range = handled.get(handled.partition_point(|range| range.end <= from));
                range.filter(|range| range.contains(&from)).map_or(from, |range| range.end)
            };
            let from = if id.number == first { extent.start.max(last_seen.saturating_add(1)) } else { extent.start };
            reader.scan_whole(partition, next_unhandled(from)..extent.end, |offset, record| {
                match record.map(DeadLetter::new) {
                    Ok(Some(dead)) if next_unhandled(offset) == offset && dead.group == *self.topics.jobs => {
                        flow = visit(id, dead)?
                    }
                    Ok(_) => {}
                    Err(error) => _ = corruption.get_or_insert(error.in_partition(partition)),
                }
                Ok(if flow.is_break() { extent.end } else { next_unhandled(offset + 1) })
            })?;
        }
        corruption.map_or(Ok(()), Err)
    }
}

/// Writes the successors of letters, and then marks the letters as handled. One whose successor has failed is kept.
fn write_batch(
    writer: &mut Writer,
    batch: &[(PartitionId, Offset, Option<OwnedRecord>)],
    handling: Handling,
    first_error: &mut Option<Error>,
) -> Result<()> {
    let mut results =
        writer.write(&Vec::from_iter(batch.iter().filter_map(|(.., record)| record.as_ref()))).into_iter();
    let mut changes = Vec::new();
    for letters in batch.chunk_by(|a, b| a.0 == b.0 && a.2.is_some() == b.2.is_some()) {
        let mut ranges = Vec::new();
        for (_, offset, record) in letters {
            match record.as_ref().and_then(|_| results.next()) {
                Some(Err(error)) => _ = first_error.get_or_insert(error),
                Some(Ok(())) | None => push_range(&mut ranges, *offset..offset + 1),
            }
        }
        changes.extend(letters.iter().zip(ranges).map(|((id, _, record), range)| {
            StateChange::Handled(*id, range, if record.is_some() { handling } else { Handling::Removed })
        }));
    }
    writer.write_state(&changes)
}
