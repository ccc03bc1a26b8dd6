//! Redrive: resending the records of dead letters to a topic.

use super::dead_letters::{DeadLetter, Redriven};
use super::job_record::to_consumed_record;
use crate::broker::Engine;
use crate::client_types::partition_for_key;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{ID_HEADER, RedriveDecision};
use crate::record::BatchBuilder;
use crate::schedule::read_batch;
use crate::share::{
    DEAD_LETTER_PREFIX, INNER_LETTER_PREFIX, JOB_HEADER_PREFIX, Priority, append_dead_letter_or_redriven_record,
    finish_dead_letter_or_redriven_record, nest_letter_headers,
};
use crate::sync::Arc;
use crate::topic::{Patience, SpaceRequest, WriteKind, check_topic_name, none_if_unknown};
use crate::types::ConsumedRecord;

/// The state of one call to [`Broker::redrive`](crate::Broker::redrive).
pub(super) struct DeadLetterRedrive<'a> {
    engine: &'a Engine,
    target_topic: Option<&'a str>,
    counts: Redriven,
    /// The error of the first record that could not be sent.
    first_error: Option<Error>,
    /// Whether the store has no room for further copies.
    is_refused: bool,
}

impl<'a> DeadLetterRedrive<'a> {
    pub(super) fn new(engine: &'a Engine, target_topic: Option<&'a str>) -> Self {
        DeadLetterRedrive { engine, target_topic, counts: Redriven::default(), first_error: None, is_refused: false }
    }

    /// Resends the records of the dead letters in `letters` and syncs them, regardless of the topic's durability mode.
    /// Returns for each dead letter whether it can be marked as redriven.
    pub(super) fn send(&mut self, letters: Vec<DeadLetter>) -> Vec<bool> {
        let payload_len = |dead: &DeadLetter| dead.letter.value.as_ref().map_or(0, Vec::len) as u64;
        let request = SpaceRequest::new(WriteKind::Move, letters.iter().map(payload_len).sum());
        if !self.admit(request) {
            return vec![false; letters.len()];
        }
        let appended: Vec<_> = letters.into_iter().map(|letter| self.append(letter)).collect();
        let finish = |resent: Result<Option<RedriveDecision>>| -> Result<bool> {
            match resent? {
                Some(RedriveDecision::Queued { partition, end }) => {
                    partition.sync_to(end)?;
                    self.counts.sent += 1;
                }
                Some(RedriveDecision::Obsolete(outcome)) => outcome.wait()?,
                None => self.counts.missing += 1,
                Some(RedriveDecision::Conflict) => {
                    self.counts.conflicts += 1;
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let is_handled = |result: Result<bool>| {
            result.unwrap_or_else(|error| {
                self.first_error.get_or_insert(error);
                false
            })
        };
        appended.into_iter().map(finish).map(is_handled).collect()
    }

    /// Makes room for the next letters, and returns whether the redrive may continue.
    fn admit(&mut self, request: SpaceRequest<'_>) -> bool {
        if !self.is_refused {
            self.engine.topics.admit_accepted_work(request);
            if let Err(refusal) = self.engine.topics.admit(SpaceRequest::new(WriteKind::Redrive, 0), Patience::Evict) {
                self.first_error.get_or_insert(refusal.report());
                self.is_refused = true;
            }
        }
        !self.is_refused
    }

    pub(super) fn finish(self) -> Result<Redriven> {
        self.first_error.map_or(Ok(self.counts), Err)
    }

    /// Appends the record of a dead letter. Returns `None` if that record no longer exists.
    fn append(&self, dead: DeadLetter) -> Result<Option<RedriveDecision>> {
        let (origin, job_id) = (dead.origin.clone(), dead.job_id());
        let Some(record) =
            (if dead.contains_original_record() { Some(dead.letter) } else { self.read_original_record(&dead)? })
        else {
            return Ok(None);
        };
        let is_own_queue = |target: &&str| {
            Priority::split_topic(origin.topic()).0 == *target && self.engine.topics.get(origin.topic()).is_ok()
        };
        let name = self.target_topic.filter(|target| !is_own_queue(target)).unwrap_or(origin.topic());
        check_topic_name(name)?;
        let topic = self.engine.topics.get(name)?;
        let (key, count) = (record.key.as_deref(), topic.partition_count());
        let number = key.map_or(origin.partition().rem_euclid(count), |key| partition_for_key(key, count));
        let partition = topic.partition(number)?;
        let queue = job_id.zip(self.engine.jobs.tracker_of_topic(name)?).filter(|(id, queue)| queue.owns_id(*id));
        // Anywhere but in its own queue, the record is a new job without a key.
        let now = self.engine.clock.now();
        let id_header = queue.as_ref().map(|(id, _)| (ID_HEADER, id.to_string()));
        let (topics, is_origin) = (&self.engine.topics, name == origin.topic());
        let is_kept = |name: &str| match &id_header {
            _ if name.starts_with(DEAD_LETTER_PREFIX) => is_origin && name.starts_with(INNER_LETTER_PREFIX),
            Some((id_name, _)) => name != *id_name,
            None => !name.starts_with(JOB_HEADER_PREFIX),
        };
        let headers = record.headers.iter().filter(|(name, _)| is_kept(name));
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_deref()));
        let headers = id_header.iter().map(|(name, id)| (*name, Some(id.as_bytes()))).chain(headers);
        let mut batch = BatchBuilder::new();
        batch.push(now, key, record.value.as_deref(), headers);
        let batch = finish_dead_letter_or_redriven_record(topics, partition, &mut batch, key.is_some(), is_origin)?;
        let Some((id, queue)) = queue else {
            let end = append_dead_letter_or_redriven_record(partition, batch)?;
            return Ok(Some(RedriveDecision::Queued { partition: Arc::clone(partition), end }));
        };
        queue.append_redriven(id, &record, partition, batch).map(Some)
    }

    fn read_original_record(&self, dead: &DeadLetter) -> Result<Option<ConsumedRecord>> {
        let Some(partition) = self.engine.topics.find_partition(&dead.origin)? else { return Ok(None) };
        none_if_unknown(partition.availability().loaded())?;
        let records = match read_batch(&partition, dead.offset) {
            Ok(records) => records,
            Err(error) if is_original_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let record = records.iter().find(|record| record.offset() == dead.offset);
        // If the topic was deleted and recreated, the record at this offset is an unrelated one. Detect that by its
        // timestamp.
        let record = record.filter(|record| dead.may_match_original_timestamp(record.timestamp()));
        let Some(record) = record else { return Ok(None) };
        let mut original = to_consumed_record(records.partition(), &record);
        nest_letter_headers(&mut original.headers, Some((dead.origin.partition(), dead.offset)));
        Ok(Some(original))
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
