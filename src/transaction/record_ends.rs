//! The offsets at which the records of a transaction end, as listed in the state records of a
//! [staged commit](super::staged_commit).
//!
//! ```text
//! i32 count  [string topic  i32 partition  uuid topic id  i64 offset after the transaction's last record]
//! ```

use uuid::Uuid;

use crate::error::Result;
use crate::log::Log;
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::sync::Arc;
use crate::topic::{Partition, Topics};
use crate::types::{Offset, TopicPartition};

/// The name of the record header that lists the records on which a staged commit depends.
pub(super) const STAGED_HEADER: &str = "thalweg.staged";

/// The name of the record header that lists committed records whose markers may not be durable.
pub(super) const COMMITTED_HEADER: &str = "thalweg.committed";

/// The end of one producer's transactional records in each of several partitions, sorted by partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordEnds(Vec<(TopicPartition, RecordEnd)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RecordEnd {
    topic_id: Uuid,
    offset: Offset,
    /// An offset after the commit marker, once the log is known to have that marker. It is not stored.
    marker_end: Option<Offset>,
}

/// The state of a staged commit's records in one partition after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The records are followed by a marker, which is appended only after the commit is durable.
    Marked,
    /// The records are durable, or were deleted on purpose.
    Intact,
    Lost,
}

impl RecordEnds {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, partition: &Partition, offset: Offset) {
        self.set(partition.name().clone(), RecordEnd { topic_id: partition.topic_id(), offset, marker_end: None });
    }

    fn set(&mut self, name: TopicPartition, end: RecordEnd) {
        let is_last = self.0.last().is_none_or(|(last, _)| *last < name); // callers usually insert in order
        match if is_last { Err(self.0.len()) } else { self.search(&name) } {
            Ok(index) => self.0[index].1 = end,
            Err(index) => self.0.insert(index, (name, end)),
        }
    }

    fn search(&self, name: &TopicPartition) -> std::result::Result<usize, usize> {
        self.0.binary_search_by(|(listed, _)| listed.cmp(name))
    }

    /// Moves the ends of a later transaction here. They replace earlier ones, because a log that has the later records also has
    /// the earlier marker.
    pub(super) fn append(&mut self, later: &mut RecordEnds) {
        later.0.drain(..).for_each(|(name, end)| self.set(name, end));
    }

    /// Records that the commit marker in the partition `name` ends at `marker_end`.
    pub(super) fn set_marker_end(&mut self, name: &TopicPartition, marker_end: Offset) {
        if let Ok(index) = self.search(name) {
            self.0[index].1.marker_end = Some(marker_end);
        }
    }

    /// Returns whether the producer's open transaction in `partition` consists of listed records.
    pub(super) fn lacks_marker_in(&self, partition: &Partition, producer_id: i64) -> bool {
        let end = self.search(partition.name()).ok().map(|index| self.0[index].1);
        let end = end.filter(|end| end.topic_id == partition.topic_id());
        end.is_some_and(|end| partition.log().is_ok_and(|log| end.lacks_marker(log, producer_id)))
    }

    /// Returns the listed partitions that have not been deleted, or the error for one whose topic is unavailable.
    pub(super) fn partitions<'a>(&'a self, topics: &'a Topics) -> impl Iterator<Item = Result<Arc<Partition>>> + 'a {
        self.0.iter().filter_map(|(name, end)| end.partition(topics, name).transpose())
    }

    /// Removes the partitions that were deleted, or whose marker is durable.
    pub(super) fn remove_durably_marked(&mut self, topics: &Topics, producer_id: i64) {
        self.0.retain_mut(|(name, end)| {
            let partition = match end.partition(topics, name) {
                Ok(Some(partition)) => partition,
                found => return found.is_err(),
            };
            let Ok(log) = partition.log() else { return true };
            // The open transactions of a log that failed during recovery are unknown.
            if end.marker_end.is_none() && log.check_not_failed().is_ok() && !end.lacks_marker(log, producer_id) {
                end.marker_end = Some(log.log_end());
            }
            end.marker_end.is_none_or(|marker_end| log.durable_offset() < marker_end)
        });
    }

    /// Decides a staged commit after a restart: returns whether all listed records have survived. They are then durable.
    ///
    /// Appends by other producers do not change the result, so it is the same after another crash. Retention and compaction
    /// can, because lost records then look like deleted ones. The caller must therefore record an abort promptly.
    ///
    /// # Errors
    ///
    /// The error of an unavailable partition, if the result depends on it.
    pub(super) fn have_all_survived(&self, topics: &Topics, producer_id: i64) -> Result<bool> {
        let evidence_in = |(name, end): &(_, RecordEnd)| match end.partition(topics, name)? {
            Some(partition) => end.evidence(&partition, producer_id),
            None => Ok(Evidence::Intact),
        };
        let evidence: Vec<_> = self.0.iter().map(evidence_in).collect();
        let has = |wanted| evidence.iter().flatten().any(|found| *found == wanted);
        if has(Evidence::Marked) || has(Evidence::Lost) {
            return Ok(has(Evidence::Marked));
        }
        evidence.into_iter().try_for_each(|found| found.map(drop)).map(|()| true)
    }

    /// Appends the list to `header` as the value of a record header. Appends nothing for an empty list.
    pub(super) fn encode(&self, header: &mut Vec<u8>) -> std::result::Result<(), TooLong> {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut writer = Writer::new(header, Encoding::Classic);
        writer.array_count(self.0.len())?;
        for (name, end) in &self.0 {
            writer.string(name.topic())?;
            writer.i32(name.partition());
            writer.uuid(end.topic_id);
            writer.i64(end.offset);
        }
        Ok(())
    }

    pub(super) fn decode(header: &[u8]) -> std::result::Result<Self, Malformed> {
        let (mut reader, mut ends) = (Reader::new(header), RecordEnds::default());
        for _ in 0..reader.array_count()? {
            let name = TopicPartition::new(reader.string()?, reader.i32()?);
            ends.set(name, RecordEnd { topic_id: reader.uuid()?, offset: reader.i64()?, marker_end: None });
        }
        Ok(ends)
    }
}

impl RecordEnd {
    /// Returns the partition, or `None` if its topic was deleted.
    fn partition(&self, topics: &Topics, name: &TopicPartition) -> Result<Option<Arc<Partition>>> {
        Ok(topics.find_partition(name)?.filter(|partition| partition.topic_id() == self.topic_id))
    }

    fn lacks_marker(&self, log: &Log, producer_id: i64) -> bool {
        log.open_transaction_first_offset(producer_id).is_some_and(|first| first < self.offset)
    }

    fn evidence(&self, partition: &Arc<Partition>, producer_id: i64) -> Result<Evidence> {
        let log = partition.log()?;
        log.check_not_failed()?;
        if self.offset <= log.log_start() {
            return Ok(Evidence::Intact);
        }
        if log.log_end() < self.offset {
            return Ok(Evidence::Lost);
        }
        let is_open = self.lacks_marker(log, producer_id);
        if is_open {
            // After a process kill, the records may be only in the page cache.
            partition.sync_to_under_lock(self.offset)?;
        }
        // The offsets of lost records may have been reused, so check who wrote the last one. Compaction removes it only
        // after its marker is durable.
        let mut evidence = Evidence::Intact;
        log.for_each_batch(self.offset - 1..self.offset, |batch| {
            evidence = match batch.producer_id() == Some(producer_id) && !batch.is_control() {
                true if is_open => Evidence::Intact,
                true => Evidence::Marked,
                false => Evidence::Lost,
            };
        })?;
        Ok(evidence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_ends_round_trip_through_a_record_header() {
        let end = RecordEnd { topic_id: Uuid::from_u128(7), offset: 9, marker_end: None };
        let ends = RecordEnds([0, 2].map(|number| (TopicPartition::new("t", number), end)).into());
        let mut header = Vec::new();
        RecordEnds::default().encode(&mut header).unwrap();
        ends.encode(&mut header).unwrap();
        assert_eq!(RecordEnds::decode(&header), Ok(ends));
        assert!(RecordEnds::decode(&header[..header.len() - 1]).is_err());
    }
}
