//! Redrive: resending the records of dead letters to a topic.

use super::dead_letters::{DeadLetter, Redriven};
use super::job_record::to_consumed_record;
use crate::broker::Engine;
use crate::client::partition_for_key;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{RedriveDecision, RedriveTicket};
use crate::record::BatchBuilder;
use crate::share::{
    DEAD_LETTER_PREFIX, JOB_HEADER_PREFIX, append_dead_letter_or_redriven_record, finish_dead_letter_or_redriven_record,
};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, PendingWrite, check_topic_name, none_if_unknown};
use crate::types::{ConsumedRecord, Offset};

/// The state of one call to [`Broker::redrive`](crate::Broker::redrive).
pub(super) struct DeadLetterRedrive<'a> {
    engine: &'a Engine,
    target_topic: Option<&'a str>,
    counts: Redriven,
    /// The error of the first record that could not be sent.
    first_error: Option<Error>,
}

/// The result of resending one dead letter.
enum Resent {
    /// Its record ends at this offset, and is not synced yet. The ticket is that of a job which has returned to its queue.
    Appended {
        partition: Arc<Partition>,
        end: Offset,
        ticket: Option<RedriveTicket>,
    },
    /// The job has ended in another way, which this write makes durable.
    Obsolete(PendingWrite),
    Missing,
    Conflict,
}

impl<'a> DeadLetterRedrive<'a> {
    pub(super) fn new(engine: &'a Engine, target_topic: Option<&'a str>) -> Self {
        DeadLetterRedrive { engine, target_topic, counts: Redriven::default(), first_error: None }
    }

    /// Resends the records of the dead letters in `letters` and syncs them, regardless of the topic's durability mode.
    /// Returns for each dead letter whether it can be marked as redriven.
    pub(super) fn send(&mut self, letters: Vec<DeadLetter>) -> Vec<bool> {
        let appended: Vec<_> = letters.into_iter().map(|letter| self.append(letter)).collect();
        let mut outcome_writes = Vec::new();
        let finish = |resent: Result<Resent>| -> Result<bool> {
            match resent? {
                Resent::Appended { partition, end, ticket } => {
                    partition.sync_to(end)?;
                    outcome_writes.extend(ticket.map(RedriveTicket::complete));
                    self.counts.sent += 1;
                }
                Resent::Obsolete(outcome) => outcome.wait()?,
                Resent::Missing => self.counts.missing += 1,
                Resent::Conflict => {
                    self.counts.conflicts += 1;
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let results: Vec<_> = appended.into_iter().map(finish).collect();
        // The jobs are in their queue either way. If their deaths are still on record, their next ends replace them.
        if let Err(error) = outcome_writes
            .into_iter()
            .rev()
            .try_for_each(|write| write.as_ref().map_err(Error::clone).and_then(PendingWrite::wait))
        {
            tracing::warn!("cannot store that redriven jobs are no longer dead: {error}");
        }
        let is_handled = |result: Result<bool>| {
            result.unwrap_or_else(|error| {
                self.first_error.get_or_insert(error);
                false
            })
        };
        results.into_iter().map(is_handled).collect()
    }

    pub(super) fn finish(self) -> Result<Redriven> {
        self.first_error.map_or(Ok(self.counts), Err)
    }

    /// Appends the record of a dead letter.
    fn append(&self, dead: DeadLetter) -> Result<Resent> {
        let (origin, job_id) = (dead.origin.clone(), dead.job_id());
        let Some(record) =
            (if dead.contains_original_record() { Some(dead.letter) } else { self.read_original_record(&dead)? })
        else {
            return Ok(Resent::Missing);
        };
        let name = self.target_topic.unwrap_or(origin.topic());
        check_topic_name(name)?;
        let topic = self.engine.topics.get(name)?;
        let (key, count) = (record.key.as_deref(), topic.partition_count());
        let number = key.map_or(origin.partition().rem_euclid(count), |key| partition_for_key(key, count));
        let partition = topic.partition(number)?;
        let queue = job_id.zip(self.engine.jobs.tracker_of_topic(name)?).filter(|(id, queue)| queue.owns_id(*id));
        // Anywhere but in its own queue, the record is a new job without a key.
        let now = self.engine.clock.now();
        let id_header = queue.as_ref().map(|(id, _)| RedriveTicket::id_header(*id));
        let is_kept = |name: &str| match &id_header {
            Some((id_name, _)) => name != *id_name,
            None => !name.starts_with(JOB_HEADER_PREFIX),
        };
        let headers = record.headers.iter().filter(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX) && is_kept(name));
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_deref()));
        let headers = id_header.iter().map(|(name, id)| (*name, Some(id.as_bytes()))).chain(headers);
        let mut batch = BatchBuilder::new();
        batch.push(now, key, record.value.as_deref(), headers);
        let (topics, is_origin) = (&self.engine.topics, name == origin.topic());
        let batch = finish_dead_letter_or_redriven_record(topics, partition, &mut batch, key.is_some(), is_origin)?;
        let Some((id, queue)) = queue else {
            let end = append_dead_letter_or_redriven_record(partition, batch)?;
            return Ok(Resent::Appended { partition: Arc::clone(partition), end, ticket: None });
        };
        Ok(match queue.append_redriven(id, &record, partition, batch)? {
            RedriveDecision::Queued { partition, end, ticket } => {
                Resent::Appended { partition, end, ticket: Some(ticket) }
            }
            RedriveDecision::Obsolete(outcome) => Resent::Obsolete(outcome),
            RedriveDecision::Conflict => Resent::Conflict,
        })
    }

    fn read_original_record(&self, dead: &DeadLetter) -> Result<Option<ConsumedRecord>> {
        let Some(partition) = self.engine.topics.find_partition(&dead.origin)? else { return Ok(None) };
        none_if_unknown(partition.availability().loaded())?;
        let fetched = partition.fetch(dead.offset, &FetchOptions::new().max_bytes(1));
        let records = match fetched.and_then(|fetched| fetched.decode(true)) {
            Ok(records) => records,
            Err(error) if is_original_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let record = records.iter().find(|record| record.offset() == dead.offset);
        // If the topic was deleted and recreated, the record at this offset is an unrelated one. Detect that by its
        // timestamp.
        let record = record.filter(|record| dead.may_match_original_timestamp(record.timestamp()));
        Ok(record.map(|record| to_consumed_record(records.partition(), &record)))
    }
}

fn is_original_gone(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::OffsetOutOfRange { .. }
            | ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::CorruptRecord { .. }
    )
}
