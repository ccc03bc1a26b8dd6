//! The loop that rebuilds state from a partition of an internal topic.

use crate::error::{Error, ErrorKind, Result};
use crate::log::Fetched;
use crate::record::Record;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// State that [`replay`] rebuilds from the records of a partition.
pub(crate) trait Replay {
    /// Applies the next record to the state. For a malformed record, returns the reason as an error, which the replay
    /// treats as corruption at the record's offset.
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String>;

    /// Fetches the next batches. If one of them is corrupt, none of them is applied.
    fn fetch(&self, partition: &Partition, offset: Offset) -> Result<Fetched> {
        partition.fetch(offset, &FetchOptions::new())
    }

    /// Handles a corrupt batch or a malformed record. If this returns `Ok`, the replay continues at the next offset.
    fn on_corruption(&mut self, error: Error) -> Result<()> {
        Err(error)
    }

    /// Called if records were deleted before they were read. The replay continues at the new log start offset.
    fn on_log_start_moved(&mut self) {}
}

/// Applies the records from `next_offset` up to the high watermark to `state`, and advances `next_offset` past them.
///
/// Another thread or process may append or delete records meanwhile. If records are deleted before they are replayed,
/// the replay continues at the new log start. It then also reads the high watermark again, because newer records that
/// supersede the deleted ones may have been appended.
pub(crate) fn replay(partition: &Partition, next_offset: &mut Offset, state: &mut impl Replay) -> Result<()> {
    *next_offset = (*next_offset).max(partition.log_start()?);
    let mut end = partition.high_watermark()?;
    while *next_offset < end {
        match apply_batches(partition, *next_offset, state) {
            Ok(next) if next <= *next_offset => break, // No visible record is left.
            Ok(next) => *next_offset = next,
            Err(error) => match *error.kind() {
                ErrorKind::OffsetOutOfRange { requested, log_start, .. } if requested < log_start => {
                    (*next_offset, end) = (log_start, partition.high_watermark()?);
                    state.on_log_start_moved();
                }
                ErrorKind::CorruptRecord { offset, .. } => {
                    state.on_corruption(error)?;
                    *next_offset = (*next_offset).max(offset).saturating_add(1);
                }
                _ => return Err(error),
            },
        }
    }
    Ok(())
}

/// Applies the records of one fetch, and returns the offset after them.
fn apply_batches(partition: &Partition, offset: Offset, state: &mut impl Replay) -> Result<Offset> {
    let records = state.fetch(partition, offset)?.decode(true)?;
    for record in &records {
        state.apply(&record).map_err(|reason| {
            Error::new(ErrorKind::CorruptRecord { offset: record.offset(), reason }).in_partition(partition.name())
        })?;
    }
    Ok(records.next_offset())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};
    use crate::sync::Arc;
    use crate::types::TopicPartition;

    /// Reads one batch per fetch, calls `on_record` for each record, and logs every event.
    struct Recorder<F> {
        on_record: F,
        skips_corruption: bool,
        events: Vec<String>,
    }

    impl<F: FnMut(Offset) -> std::result::Result<(), String>> Replay for Recorder<F> {
        fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
            (self.on_record)(record.offset()).map(|()| self.events.push(record.offset().to_string()))
        }

        fn fetch(&self, partition: &Partition, offset: Offset) -> Result<Fetched> {
            partition.fetch(offset, &FetchOptions::new().max_bytes(1))
        }

        fn on_corruption(&mut self, error: Error) -> Result<()> {
            self.events.push("corrupt".into());
            if self.skips_corruption { Ok(()) } else { Err(error) }
        }

        fn on_log_start_moved(&mut self) {
            self.events.push("moved".into());
        }
    }

    fn append(broker: &Broker, count: usize) {
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..count {
            producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        }
    }

    fn partition_with_three_records(dir: &std::path::Path) -> (Broker, Arc<Partition>) {
        let broker = Broker::open(dir).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        append(&broker, 3);
        let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
        (broker, partition)
    }

    /// Records are deleted before the replay reads them, so it must continue up to the new high watermark.
    #[test]
    fn replay_reads_newer_records_after_a_concurrent_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, partition) = partition_with_three_records(dir.path());
        let on_record = |offset| {
            if offset == 0 {
                append(&broker, 2);
                partition.delete_records(3).unwrap();
            }
            Ok(())
        };
        let (mut state, mut next_offset) = (Recorder { on_record, skips_corruption: false, events: Vec::new() }, 0);
        replay(&partition, &mut next_offset, &mut state).unwrap();
        assert_eq!((state.events.join(" "), next_offset), ("0 moved 3 4".into(), 5));
    }

    #[test]
    fn corruption_handler_decides_whether_replay_skips_a_malformed_record() {
        let dir = tempfile::tempdir().unwrap();
        let (_broker, partition) = partition_with_three_records(dir.path());
        for (skips_corruption, events) in [(false, "0 corrupt"), (true, "0 corrupt 2")] {
            let on_record = |offset| if offset == 1 { Err("malformed".into()) } else { Ok(()) };
            let mut state = Recorder { on_record, skips_corruption, events: Vec::new() };
            let result = replay(&partition, &mut 0, &mut state);
            assert_eq!((result.is_ok(), state.events.join(" ")), (skips_corruption, events.into()));
        }
    }
}
