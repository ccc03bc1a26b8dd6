//! A completed fetch whose records are taken a few at a time.

use super::batch_check::BatchCursor;
use super::decoder::FetchDecoder;
use super::records::Records;
use crate::error::Result;
use crate::log::fetch::read::Fetched;
use crate::types::Offset;

/// The fetched records of one partition, which a consumer takes a few at a time. A batch is validated only when its
/// records are requested. The batch is therefore still in the CPU cache when the consumer reads it, and batches that
/// are never requested are never decompressed.
#[derive(Debug)]
pub(crate) struct CompletedFetch {
    fetched: Fetched,
    check_crcs: bool,
    /// Records that have been validated but not yet taken.
    validated_records: Records,
    /// Position of the first batch that has not been validated.
    first_unvalidated_batch: BatchCursor,
}

impl CompletedFetch {
    pub(crate) fn new(fetched: Fetched, check_crcs: bool) -> Self {
        let ready = Records::empty(fetched.partition().clone(), fetched.offset());
        CompletedFetch {
            validated_records: ready,
            first_unvalidated_batch: BatchCursor::default(),
            fetched,
            check_crcs,
        }
    }

    /// Removes and returns the next `count` records. Returns fewer at the end of the fetch, before a corrupt batch, or
    /// when the decompression buffer is full. If only control batches or aborted batches remain, the result is empty,
    /// but its [`next_offset`](Records::next_offset) is past those batches.
    ///
    /// # Errors
    ///
    /// The errors of [`Fetched::decode`], for the next batch.
    pub(crate) fn take(&mut self, count: usize) -> Result<Records> {
        self.decode_up_to(count)?;
        Ok(self.validated_records.split_to(count))
    }

    /// Takes the next `count` records, and the rest of the batch that contains the last of them.
    ///
    /// # Errors
    ///
    /// The errors of [`take`](CompletedFetch::take).
    pub(crate) fn take_to_batch_end(&mut self, count: usize) -> Result<Records> {
        self.decode_up_to(count)?;
        let last =
            count.checked_sub(1).and_then(|at| self.validated_records.iter().nth(at)).map(|record| record.offset());
        let end = last.map_or(0, |last| self.end_offset_of_batch(last));
        let count = self.validated_records.iter().take_while(|record| record.offset() < end).count().max(count);
        Ok(self.validated_records.split_to(count))
    }

    /// Returns the offset after the batch that contains `offset`.
    fn end_offset_of_batch(&self, offset: Offset) -> Offset {
        self.fetched.raw_batches().map(|batch| batch.next_offset()).find(|end| offset < *end).unwrap_or(offset)
    }

    /// Decodes batches until `count` records are ready, if there are that many.
    fn decode_up_to(&mut self, count: usize) -> Result<()> {
        if self.validated_records.len() < count {
            let decode = FetchDecoder::new(
                &self.fetched,
                self.check_crcs,
                self.first_unvalidated_batch,
                self.validated_records.next_offset(),
            );
            self.first_unvalidated_batch = decode.decode_into(&mut self.validated_records, count)?;
        }
        Ok(())
    }

    /// Returns whether all records have been taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.validated_records.is_empty() && self.first_unvalidated_batch.is_end_of(&self.fetched)
    }

    /// Returns whether the fetch keeps the disk space of a segment that was deleted or replaced.
    pub(crate) fn pins_removed_segment(&self) -> bool {
        self.fetched.segment_slices().iter().any(|slice| slice.pins_removed_segment())
    }

    /// Copies the batches of removed segments to the heap, so that their disk space can be freed.
    pub(crate) fn unpin_removed_segments(&mut self) {
        if self.pins_removed_segment() {
            self.fetched.unpin_removed_segments();
            self.validated_records.unpin_removed_segments();
        }
    }

    /// Returns the size of the fetch in bytes.
    pub(crate) fn fetched_bytes(&self) -> usize {
        self.fetched.len()
    }

    /// Returns the heap memory in bytes that the remaining records hold. `is_mapped` tells whether the fetched batches
    /// are memory-mapped.
    #[cfg(feature = "server")]
    pub(crate) fn heap_bytes(&self, is_mapped: bool) -> usize {
        self.validated_records.decompression_buffer_bytes() + if is_mapped { 0 } else { self.fetched.len() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::config::TopicConfig;
    use crate::log::{FetchBudget, LastShutdown, Log, LogContext};
    use crate::record::{BatchBuilder, Compression};
    use crate::sync::Arc;
    use crate::sys::{FileExt, OpenFiles, RealDisk};
    use crate::types::{Durability, TopicPartition};

    /// Creates a log in `dir` with one batch per entry of `batches`, which gives its record count and codec.
    fn log(dir: &std::path::Path, batches: &[(i64, Compression)]) -> Log {
        let context = LogContext {
            partition: TopicPartition::new("t", 0),
            dir: dir.into(),
            disk: Arc::new(RealDisk::default()),
            open_files: OpenFiles::new(4, 4),
            disk_usage: Arc::default(),
            disk_space_reserve: Arc::default(),
            may_use_disk_space_reserve: false,
            config: TopicConfig::new().durability(Durability::Os).internal_segment_bytes(400),
            offset_gaps_allowed_below: 0,
        };
        let (log, _) = Log::open(context, LastShutdown::Crash).unwrap();
        for (count, compression) in batches {
            let mut builder = BatchBuilder::new();
            (0..*count).for_each(|time| _ = builder.push(time, None, Some(&[7; 20]), std::iter::empty()));
            log.append(builder.finish(*compression, None).unwrap(), 0).unwrap();
        }
        log
    }

    fn compression() -> impl Strategy<Value = Compression> {
        let supported = Compression::ALL.into_iter().filter(|compression| compression.is_supported());
        prop_oneof![2 => Just(Compression::None), 1 => proptest::sample::select(supported.collect::<Vec<_>>())]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn successive_takes_return_each_fetched_record_exactly_once(
            batches in vec((1_i64..8, compression()), 1..12),
            counts in vec(1_usize..20, 1..5),
            start in 0_i64..8,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let log = log(dir.path(), &batches);
            let start = start.min(log.log_end() - 1);
            let mut queue = CompletedFetch::new(log.fetch(start, FetchBudget::new(1 << 20)).unwrap(), true);
            let is_plain = batches.iter().all(|(_, compression)| *compression == Compression::None);
            let mut next = start;
            for count in counts.into_iter().cycle() {
                let records = queue.take(count).unwrap();
                let offsets: Vec<_> = records.iter().map(|record| record.offset()).collect();
                prop_assert!(!offsets.is_empty() && offsets.len() <= count);
                prop_assert!(offsets.iter().copied().eq(next..records.next_offset()), "{next}: {offsets:?}");
                prop_assert!(!is_plain || offsets.len() == count || queue.is_empty(), "should return as many records as requested");
                next = records.next_offset();
                if queue.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(next, log.log_end());
        }
    }

    /// The records before the corrupt batch are returned first.
    #[test]
    fn take_keeps_failing_at_corrupt_batch() {
        let dir = tempfile::tempdir().unwrap();
        let log = log(dir.path(), &[(2, Compression::None); 3]);
        let path = dir.path().join("00000000000000000000.log");
        let mut bytes = std::fs::read(&path).unwrap();
        let batch = bytes.len() / 3;
        bytes[2 * batch + 70] ^= 1;
        std::fs::File::options().write(true).open(&path).unwrap().write_all_at(&bytes, 0).unwrap(); // in place, because it is mapped
        let mut queue = CompletedFetch::new(log.fetch(0, FetchBudget::new(1 << 20)).unwrap(), true);
        assert_eq!([3, 3].map(|count| queue.take(count).unwrap().next_offset()), [3, 4]);
        let errors = [(); 2].map(|()| queue.take(4).unwrap_err().to_string());
        assert_eq!(errors[0], errors[1]);
        assert!(errors[0].contains("corrupt at offset 4") && !queue.is_empty(), "{}", errors[0]);
    }
}
