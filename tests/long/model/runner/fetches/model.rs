//! The fetch model: partitions as vectors of batches, and the expected fetch results.

use std::ops::RangeInclusive;

use thalweg::{ErrorKind, Offset};

use super::batch::encode;
use super::script::{InjectedBug, Limits, PARTITIONS, Setup};

/// The model of all partitions.
#[derive(Debug)]
pub struct Model {
    pub setup: Setup,
    pub injected_bug: InjectedBug,
    pub logs: [Log; PARTITIONS],
}

/// The model of one partition.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// Every batch ever appended, including deleted ones.
    pub batches: Vec<Batch>,
    pub start: Offset,
    /// The high watermark.
    pub visible: Offset,
    /// The number of segments started, and the size of the last one in bytes.
    pub segments: usize,
    pub segment_len: usize,
}

#[derive(Clone, Debug)]
pub struct Batch {
    pub base: Offset,
    pub end: Offset,
    pub values: Vec<Vec<u8>>,
    pub bytes: Vec<u8>,
    pub segment: usize,
}

/// The expected fetch result for one partition.
#[derive(Debug)]
pub struct ExpectedFetch {
    pub bytes: Vec<u8>,
    pub records: Vec<(Offset, Vec<u8>)>,
    /// The acceptable next offsets: from the end of the last batch to the end of the gap after it, which the fetch may
    /// have skipped.
    pub next_offset: RangeInclusive<Offset>,
    pub start: Offset,
    pub visible: Offset,
}

/// The expected results of one fetch attempt over all its partitions, and whether they satisfy a waiting fetch.
pub struct FetchAttempt {
    pub results: Vec<Result<ExpectedFetch, ErrorKind>>,
    pub is_enough: bool,
    /// Whether a waiting fetch must be woken. A segment roll alone wakes no fetch, although a fetch that does not cross
    /// segments would not start waiting after one.
    pub must_wake: bool,
}

impl Log {
    pub fn end(&self) -> Offset {
        self.batches.last().map_or(0, |batch| batch.end)
    }
}

impl Model {
    pub fn new(setup: &Setup, injected_bug: InjectedBug) -> Self {
        Model { setup: setup.clone(), injected_bug, logs: Default::default() }
    }

    /// Adds a batch that covers the offsets `base..end`.
    pub fn push(&mut self, partition: usize, base: Offset, end: Offset, values: Vec<Vec<u8>>, new_segment: bool) {
        let epoch = if self.injected_bug == InjectedBug::NoEpoch { -1 } else { 0 };
        let log = &mut self.logs[partition];
        let bytes = encode(base, end, epoch, &values);
        if new_segment {
            log.segments += 1;
            log.segment_len = 0;
        }
        log.segment_len += bytes.len();
        log.batches.push(Batch { base, end, values, bytes, segment: log.segments });
    }

    /// Appends a batch.
    pub fn append(&mut self, partition: usize, values: Vec<Vec<u8>>) {
        let log = &self.logs[partition];
        let (base, end) = (log.end(), log.end() + values.len() as Offset);
        let len = encode(base, end, 0, &values).len();
        let rolls = 0 < log.segment_len && self.setup.segment_bytes < log.segment_len + len;
        self.push(partition, base, end, values, rolls);
        if !self.setup.fsync || self.injected_bug == InjectedBug::UnsyncedVisible {
            self.sync(partition);
        }
    }

    pub fn sync(&mut self, partition: usize) {
        self.logs[partition].visible = self.logs[partition].end();
    }

    /// Deletes the records below `before`, and returns the new log start offset.
    pub fn delete(&mut self, partition: usize, before: Offset) -> Result<Offset, ErrorKind> {
        let log = &mut self.logs[partition];
        if before < 0 || log.visible < before {
            let (log_start, high_watermark, log_end) = (log.start, log.visible, log.end());
            return Err(ErrorKind::OffsetOutOfRange { requested: before, log_start, high_watermark, log_end });
        }
        let start = log.start.max(before);
        if self.injected_bug != InjectedBug::KeepStart {
            log.start = start;
        }
        if 0 < log.segment_len && log.end() <= start {
            log.segments += 1; // the active segment is deleted along with its last record
            log.segment_len = 0;
        }
        Ok(start)
    }

    /// Computes the results of one fetch attempt at the given positions, in order.
    pub fn attempt(&self, fetch_positions: &[(usize, Offset)], limits: &Limits) -> FetchAttempt {
        let broker_max = if self.injected_bug == InjectedBug::NoBrokerMax { usize::MAX } else { self.setup.broker_max };
        let max = limits.max.min(broker_max);
        let (mut left, mut at_least_one) =
            (if self.injected_bug == InjectedBug::NoMax { usize::MAX } else { max }, true);
        let (mut counts, mut has_error) = (Vec::new(), false);
        let mut results = Vec::new();
        for (partition, offset) in fetch_positions {
            let limit =
                if self.injected_bug == InjectedBug::NoPartitionMax { left } else { left.min(limits.partition_max) };
            let result = self.read(*partition, *offset, limit, at_least_one).map(|(result, fits)| {
                let len = result.bytes.len();
                counts.push(if fits || self.injected_bug == InjectedBug::WaitForMax { len } else { len.max(limit) });
                at_least_one &= len == 0 || self.injected_bug == InjectedBug::GuaranteeForAll;
                left = left.saturating_sub(len);
                result
            });
            has_error |= result.is_err() && self.injected_bug != InjectedBug::ErrorsWait;
            results.push(result);
        }
        let min = match self.injected_bug {
            InjectedBug::MinBytesOneLess => limits.min.saturating_sub(1).min(max),
            InjectedBug::MinBytesOneMore => limits.min.min(max) + usize::from(0 < limits.min),
            _ => limits.min.min(max),
        };
        let is_enough = match self.injected_bug {
            InjectedBug::MinPerPartition => counts.iter().any(|count| min <= *count) || min == 0,
            _ => min <= counts.iter().fold(0, |sum: usize, count| sum.saturating_add(*count)),
        };
        let is_enough = is_enough || has_error;
        let visible: usize =
            fetch_positions.iter().map(|(partition, offset)| self.visible_bytes(*partition, *offset)).sum();
        FetchAttempt {
            results,
            is_enough,
            must_wake: is_enough && (self.setup.cross_segments || has_error || min <= visible),
        }
    }

    fn visible_bytes(&self, partition: usize, offset: Offset) -> usize {
        let log = &self.logs[partition];
        let batches = log.batches.iter().filter(|batch| offset < batch.end && batch.end <= log.visible);
        batches.map(|batch| batch.bytes.len()).sum()
    }

    /// Returns the expected result for one partition, and whether it includes all visible batches.
    fn read(
        &self,
        partition: usize,
        offset: Offset,
        limit: usize,
        at_least_one: bool,
    ) -> Result<(ExpectedFetch, bool), ErrorKind> {
        let log = &self.logs[partition];
        if offset < log.start || log.end() < offset {
            let (log_start, high_watermark, log_end) = (log.start, log.visible, log.end());
            return Err(ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark, log_end });
        }
        let mut result = ExpectedFetch {
            bytes: Vec::new(),
            records: Vec::new(),
            next_offset: offset..=offset,
            start: log.start,
            visible: log.visible,
        };
        let is_visible = |batch: &&Batch| offset < batch.end && batch.end <= log.visible && offset < log.visible;
        let batches: Vec<_> = log.batches.iter().filter(is_visible).collect();
        let crosses = self.setup.cross_segments != (self.injected_bug == InjectedBug::InvertCrossSegments);
        let mut taken = 0;
        for batch in &batches {
            let is_first = taken == 0 && at_least_one && self.injected_bug != InjectedBug::GuaranteeForNone;
            let is_elsewhere = !crosses && batch.segment != batches[0].segment;
            if is_elsewhere || (limit < result.bytes.len() + batch.bytes.len() && !is_first) {
                if self.injected_bug == InjectedBug::CutBatches && !is_elsewhere {
                    let fits = limit.saturating_sub(result.bytes.len());
                    result.bytes.extend_from_slice(&batch.bytes[..fits]);
                }
                break;
            }
            taken += 1;
            result.bytes.extend_from_slice(&batch.bytes);
            let after_gap = batches.get(taken).map_or(batch.end, |next| next.base);
            result.next_offset = batch.end..=after_gap;
            if self.injected_bug == InjectedBug::NoTail {
                let after_records = batch.base + batch.values.len() as Offset;
                result.next_offset = after_records..=after_records;
            }
            let records = batch.values.iter().enumerate();
            let records = records.map(|(delta, value)| (batch.base + delta as Offset, value.clone()));
            result.records.extend(records.filter(|(record, _)| offset <= *record));
        }
        Ok((result, taken == batches.len()))
    }
}
