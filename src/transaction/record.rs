//! The records of `__transaction_state` (Kafka's `TransactionLogKey.json` and `TransactionLogValue.json`).
//!
//! ```text
//! key    i16 0  string transactional id
//! value  i16 version  i64 producer id  i16 epoch  i32 timeout  i8 state  nullable [string topic, [i32 partition]]
//!        i64 last update timestamp  i64 start timestamp
//! ```
//!
//! Only version 0 is written. Version 1 uses the flexible encoding, with tagged fields that only Kafka's transaction
//! protocol 2 needs.

use super::acknowledged::AcknowledgedRanges;
use super::record_ends::RecordEnds;
use crate::collections::{ShortVec, SortedSet};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::record::ProducerIdAndEpoch;
use crate::types::{Timestamp, TopicPartition};

/// The state of a transaction, with Kafka's names and numeric codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionState {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
    /// The id has expired.
    Dead = 6,
}

impl TransactionState {
    pub(crate) const ALL: [Self; 7] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
        Self::Dead,
    ];

    /// Returns whether the outcome is decided but the markers may not all be written yet.
    pub(super) fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// The persistent state of a `transactional.id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransactionMetadata {
    pub(crate) producer: ProducerIdAndEpoch,
    /// The producer id and epoch from before the last epoch bump, unless that bump was for a new producer. A producer
    /// with this id and epoch may still call `InitProducerId`. Kafka's format has no field for this, so it is stored in
    /// a record header.
    pub(super) previous_producer: Option<ProducerIdAndEpoch>,
    /// The offsets that were acknowledged in the open transaction. `Some` only if the transaction belongs to a remote
    /// producer, and so continues after a broker restart. Stored in a record header.
    pub(super) acknowledged_ranges: Option<AcknowledgedRanges>,
    /// The records on which a [staged commit](super::staged_commit) depends. In memory, the list is empty unless recovery
    /// has yet to decide that commit. Stored in a record header.
    pub(super) staged_ends: RecordEnds,
    /// The records of staged commits that have succeeded, but whose markers may not be durable. Stored in a record header.
    pub(super) committed_ends: RecordEnds,
    pub(crate) timeout_ms: i32,
    pub(crate) state: TransactionState,
    /// The partitions in the transaction, each of which needs a commit or abort marker.
    pub(crate) partitions: SortedSet<TopicPartition>,
    pub(crate) update_time: Timestamp,
    /// The start time of the latest transaction, or -1 before the first.
    pub(crate) start_time: Timestamp,
}

impl TransactionMetadata {
    /// Creates the metadata of a producer that has not started a transaction.
    pub(super) fn empty(producer: ProducerIdAndEpoch, timeout_ms: i32, update_time: Timestamp) -> Self {
        let (state, partitions) = (TransactionState::Empty, SortedSet::new());
        TransactionMetadata {
            producer,
            previous_producer: None,
            acknowledged_ranges: None,
            staged_ends: RecordEnds::default(),
            committed_ends: RecordEnds::default(),
            timeout_ms,
            state,
            partitions,
            update_time,
            start_time: -1,
        }
    }

    /// Returns the transaction's partition numbers, grouped by topic.
    #[cfg(feature = "server")]
    pub(crate) fn topics(&self) -> Vec<(&str, Vec<i32>)> {
        let mut topics: Vec<(&str, Vec<i32>)> = Vec::new();
        for name in &self.partitions {
            match topics.last_mut() {
                Some((topic, numbers)) if *topic == name.topic() => numbers.push(name.partition()),
                _ => topics.push((name.topic(), vec![name.partition()])),
            }
        }
        topics
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, TooLong> {
        let mut value = Vec::new();
        self.encode_to(&mut value).map(|()| value)
    }

    /// Appends the record value to `value`.
    pub(super) fn encode_to(&self, value: &mut Vec<u8>) -> Result<(), TooLong> {
        let names: ShortVec<_> = self.partitions.iter().collect();
        let topics = || names.chunk_by(|a, b| a.topic() == b.topic());
        let mut writer = Writer::new(value, Encoding::Classic);
        writer.i16(0);
        writer.i64(self.producer.id);
        writer.i16(self.producer.epoch);
        writer.i32(self.timeout_ms);
        writer.i8(self.state as i8);
        match self.state {
            TransactionState::Empty => writer.i32(-1),
            _ => writer.array_count(topics().count())?,
        }
        for partitions in topics() {
            writer.string(partitions.first().map_or("", |first| first.topic()))?;
            writer.array_count(partitions.len())?;
            partitions.iter().for_each(|name| writer.i32(name.partition()));
        }
        writer.i64(self.update_time);
        writer.i64(self.start_time);
        Ok(())
    }

    /// Decodes a record value. Returns `None` for an unknown version or state.
    pub(super) fn decode(value: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut reader = Reader::new(value);
        match reader.i16()? {
            0 => {}
            1 => reader.set_encoding(Encoding::Flexible),
            _ => return Ok(None),
        }
        let producer = ProducerIdAndEpoch { id: reader.i64()?, epoch: reader.i16()? };
        let (timeout_ms, code) = (reader.i32()?, reader.i8()?);
        let mut partitions = SortedSet::new();
        for _ in 0..reader.nullable_array_count()?.unwrap_or(0) {
            let topic = reader.string()?;
            for _ in 0..reader.array_count()? {
                partitions.insert(TopicPartition::new(topic, reader.i32()?));
            }
            reader.skip_tagged_fields()?;
        }
        let (update_time, start_time) = (reader.i64()?, reader.i64()?);
        let state = TransactionState::ALL.into_iter().find(|state| *state as i8 == code);
        let empty = TransactionMetadata::empty(producer, timeout_ms, update_time);
        Ok(state.map(|state| TransactionMetadata { state, partitions, start_time, ..empty }))
    }
}

/// The name of the header that holds [`previous_producer`](TransactionMetadata::previous_producer) as i64 producer id and i16 epoch. Kafka
/// ignores headers in this topic.
pub(super) const PREVIOUS_PRODUCER_HEADER: &str = "thalweg.former";

pub(super) fn encode_previous_producer(previous: ProducerIdAndEpoch) -> Vec<u8> {
    [&previous.id.to_be_bytes()[..], &previous.epoch.to_be_bytes()].concat()
}

pub(super) fn decode_previous_producer(header: &[u8]) -> Option<ProducerIdAndEpoch> {
    let mut reader = Reader::new(header);
    Some(ProducerIdAndEpoch { id: reader.i64().ok()?, epoch: reader.i16().ok()? })
}

/// Appends the record key of the transactional id `id` to `key`.
pub(super) fn encode_key(id: &str, key: &mut Vec<u8>) -> Result<(), TooLong> {
    key.extend([0, 0]);
    Writer::new(key, Encoding::Classic).string(id)
}

/// Decodes the transactional id from a record key. Returns `None` for other record types, which replay skips.
pub(super) fn decode_key(key: &[u8]) -> Result<Option<&str>, Malformed> {
    let mut reader = Reader::new(key);
    if reader.i16()? == 0 { reader.string().map(Some) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Batches, RecordIter};

    #[test]
    fn records_written_by_kafka_decode_and_round_trip() {
        let segment = "/tests/fixtures/kafka-4.2.1/__transaction_state-0/00000000000000000000.log";
        let bytes = std::fs::read(format!("{}{segment}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let mut states = SortedSet::new();
        for (_, batch) in Batches::new(&bytes).map(Result::unwrap) {
            for record in RecordIter::new(batch, batch.records_bytes()) {
                let mut key = Vec::new();
                encode_key("fixture", &mut key).unwrap();
                assert_eq!(record.key().unwrap(), key);
                let metadata = TransactionMetadata::decode(record.value().unwrap()).unwrap().unwrap();
                assert_eq!(metadata.timeout_ms, 60_000);
                states.insert((metadata.state as i8, metadata.partitions.is_empty()));
                let value = metadata.encode().unwrap();
                assert_eq!(TransactionMetadata::decode(&value), Ok(Some(metadata)));
                assert!((0..value.len()).all(|len| TransactionMetadata::decode(&value[..len]).is_err()));
            }
        }
        assert_eq!(states, [(0, true), (1, false), (2, false), (3, false), (4, true), (5, true)].into_iter().collect());
    }
}
