//! Redrive: resending the records of dead letters to a topic.

use super::dead_letters::{DeadLetter, Redriven};
use super::delivery::to_consumed_record;
use crate::broker::Engine;
use crate::client::partition_for_key;
use crate::error::{Error, ErrorKind, Result};
use crate::record::BatchBuilder;
use crate::share::{DEAD_LETTER_PREFIX, append_dead_letter_or_redriven_record};
use crate::sync::Arc;
use crate::topic::{FetchOptions, Partition, check_topic_name};
use crate::types::{ConsumedRecord, Offset};

/// The state of one call to [`Broker::redrive`](crate::Broker::redrive).
pub(super) struct DeadLetterRedrive<'a> {
    engine: &'a Engine,
    target_topic: Option<&'a str>,
    counts: Redriven,
    /// The error of the first record that could not be sent.
    first_error: Option<Error>,
}

impl<'a> DeadLetterRedrive<'a> {
    pub(super) fn new(engine: &'a Engine, target_topic: Option<&'a str>) -> Self {
        DeadLetterRedrive { engine, target_topic, counts: Redriven::default(), first_error: None }
    }

    /// Resends the records of the dead letters in `letters` and syncs them, regardless of the topic's durability mode.
    /// Returns for each dead letter whether it can be marked as redriven.
    pub(super) fn send(&mut self, letters: Vec<DeadLetter>) -> Vec<bool> {
        let appended: Vec<_> = letters.into_iter().map(|letter| self.append(letter)).collect();
        let finish = |appended: Result<Option<(Arc<Partition>, Offset)>>| {
            let outcome = appended.and_then(|appended| match appended {
                Some((partition, end)) => partition.sync_to(end).map(|()| &mut self.counts.sent),
                None => Ok(&mut self.counts.missing),
            });
            outcome.map(|count| *count += 1).map_err(|error| _ = self.first_error.get_or_insert(error)).is_ok()
        };
        appended.into_iter().map(finish).collect()
    }

    pub(super) fn finish(self) -> Result<Redriven> {
        self.first_error.map_or(Ok(self.counts), Err)
    }

    /// Appends the record of a dead letter. Returns `None` if the dead letter holds no copy and the original record no
    /// longer exists.
    fn append(&self, dead: DeadLetter) -> Result<Option<(Arc<Partition>, Offset)>> {
        let origin = dead.origin.clone();
        let Some(record) =
            (if dead.contains_original_record() { Some(dead.letter) } else { self.read_original_record(&dead)? })
        else {
            return Ok(None);
        };
        let name = self.target_topic.unwrap_or(origin.topic());
        check_topic_name(name)?;
        let topic = self.engine.topics.get(name)?;
        let (key, count) = (record.key.as_deref(), topic.partition_count());
        let number = key.map_or(origin.partition().rem_euclid(count), |key| partition_for_key(key, count));
        let partition = topic.partition(number)?;
        let headers = record.headers.iter().filter(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_deref()));
        let mut batch = BatchBuilder::new();
        batch.push(self.engine.clock.now(), key, record.value.as_deref(), headers);
        let end = append_dead_letter_or_redriven_record(
            &self.engine.topics,
            partition,
            &mut batch,
            key.is_some(),
            name == origin.topic(),
        )?;
        Ok(Some((Arc::clone(partition), end)))
    }

    fn read_original_record(&self, dead: &DeadLetter) -> Result<Option<ConsumedRecord>> {
        let read = || {
            let partition = self.engine.topics.partition(&dead.origin)?;
            partition.fetch(dead.offset, &FetchOptions::new().max_bytes(1))?.decode(true)
        };
        let records = match read() {
            Ok(records) => records,
            Err(error) if is_original_unavailable(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let record = records.iter().find(|record| record.offset() == dead.offset);
        // If the topic was deleted and recreated, the record at this offset is an unrelated one. Detect that by its
        // timestamp.
        let record = record.filter(|record| dead.may_match_original_timestamp(record.timestamp()));
        Ok(record.map(|record| to_consumed_record(records.partition(), &record)))
    }
}

fn is_original_unavailable(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::OffsetOutOfRange { .. }
            | ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::CorruptRecord { .. }
    )
}
