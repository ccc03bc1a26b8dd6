//! The result of fetching one partition: a table of cases, and an exhaustive comparison with a model.

use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thalweg::{BrokerConfig, ErrorKind, FetchOptions, Fetched, Fetcher, Offset, Partition, TopicConfig};

use crate::search_size::is_full_search;
use crate::support::{SimulatedBroker, WakeCounter, pending_fetch, ready, send_batch, tp};

/// The end offset and size of each batch in the log. The batches hold offsets 0-9, 10-19 and 20-29.
const BATCHES: [(Offset, usize); 3] = [(10, 1000), (20, 1000), (30, 5000)];

/// Returns the byte position at which `batch` ends.
fn byte_end(batch: usize) -> usize {
    BATCHES[..=batch].iter().map(|(_, size)| size).sum()
}

/// A broker with [`BATCHES`] in partition `t-0`, and one more batch in `t-1`.
struct TestLog {
    simulated: SimulatedBroker,
    partition: Arc<Partition>,
    /// All bytes of the log, as they were written.
    bytes: Vec<u8>,
    high_watermark: Offset,
}

impl TestLog {
    fn new(segments: usize, broker: BrokerConfig, high_watermark: Offset, log_start: Offset) -> Self {
        let simulated = SimulatedBroker::new(broker);
        // With two segments, the third batch does not fit after the first two.
        let topic = TopicConfig::new().internal_segment_bytes(if segments == 2 { 5000 } else { 1 << 20 });
        simulated.broker.create_topic("t", 2, topic).unwrap();
        send_batch(&simulated.broker, 1, 1000);
        simulated.sync_all();
        for (end, size) in BATCHES {
            send_batch(&simulated.broker, 0, size);
            if end == high_watermark {
                simulated.sync_all();
            }
        }
        let partition = simulated.broker.partition(&tp(0)).unwrap();
        // A segment may have a preallocated tail after its batches.
        let files: &[_] = if segments == 2 { &[(0, 2000), (20, 5000)] } else { &[(0, 7000)] };
        let batches = |(base, size): &(Offset, usize)| {
            fs::read(simulated.store.file(&format!("{base:020}.log"))).unwrap().into_iter().take(*size)
        };
        let bytes = files.iter().flat_map(batches);
        let table = TestLog { bytes: bytes.collect(), simulated, partition, high_watermark };
        assert_eq!(table.bytes.len(), 7000);
        assert_eq!(table.simulated.broker.stats().segments, segments + 1);
        assert_eq!(table.partition.log_end().unwrap(), 30);
        assert_eq!(table.partition.high_watermark().unwrap(), high_watermark);
        assert_eq!(table.partition.delete_records(log_start).unwrap(), log_start);
        table
    }

    /// Fetches after another partition, which uses up the guarantee of at least one batch.
    fn fetch_as_second(&self, offset: Offset, cap: usize) -> thalweg::Result<Fetched> {
        let mut fetcher = Fetcher::new(FetchOptions::new().max_partition_bytes(cap));
        fetcher.add(self.simulated.broker.partition(&tp(1)).unwrap(), 0).unwrap();
        fetcher.add(Arc::clone(&self.partition), offset).unwrap();
        let mut results = fetcher.fetch();
        assert!(!results[0].as_ref().unwrap().is_empty());
        results.remove(1)
    }

    fn fetch(&self, offset: Offset, cap: usize, is_first: bool) -> thalweg::Result<Fetched> {
        let options = FetchOptions::new().max_partition_bytes(cap);
        if is_first { self.partition.fetch(offset, &options) } else { self.fetch_as_second(offset, cap) }
    }

    /// Fetches and compares every property of the result with `expected`.
    fn check(&self, row: &str, offset: Offset, cap: usize, is_first: bool, expected: &Expected) {
        let result = self.fetch(offset, cap, is_first);
        let log_start = self.partition.log_start().unwrap();
        match (result, expected) {
            (Ok(fetched), Bytes(range)) => {
                let bytes: Vec<u8> = fetched.slices().flatten().collect();
                assert!(bytes == self.bytes[range.clone()], "{row}: {} bytes, not {range:?}", bytes.len());
                assert_eq!((fetched.len(), fetched.is_empty()), (range.len(), range.is_empty()), "{row}");
                let last_batch = BATCHES.iter().enumerate().find(|(batch, _)| byte_end(*batch) == range.end);
                let next = if range.is_empty() { offset } else { last_batch.unwrap().1.0 };
                assert_eq!((fetched.offset(), fetched.next_offset()), (offset, next), "{row}");
                assert_eq!((fetched.high_watermark(), fetched.log_start()), (self.high_watermark, log_start), "{row}");
                // Decoding skips the records below the offset, and returns all the others.
                let records = fetched.decode(true).unwrap();
                assert!(records.iter().map(|record| record.offset()).eq(offset..next), "{row}");
            }
            (Err(error), OutOfRange) => {
                let (high_watermark, log_end) = (self.high_watermark, 30);
                let kind = ErrorKind::OffsetOutOfRange { requested: offset, log_start, high_watermark, log_end };
                assert_eq!((error.kind(), error.partition()), (&kind, Some(&tp(0))), "{row}");
            }
            (result, _) => panic!("{row}: {result:?} instead of {expected:?}"),
        }
    }
}

#[derive(Debug)]
enum Expected {
    /// A byte range of the whole log.
    Bytes(Range<usize>),
    OutOfRange,
}

use Expected::{Bytes, OutOfRange};

const NOTHING: Expected = Bytes(0..0);

/// Byte limits for rows whose result does not depend on the limit.
const ANY: &[usize] = &[0, 1, 999, 1000, 4999, 5000, 1 << 20, usize::MAX];

struct FetchCase {
    offsets: &'static [Offset],
    caps: &'static [usize],
    is_first: bool,
    high_watermark: Offset,
    log_start: Offset,
    expected: Expected,
    /// Whether the fetch would wait if it had a `max_wait`.
    waits: bool,
}

/// Returns the table of requests and expected results, for batches of 1000, 1000 and 5000 bytes.
fn rows() -> Vec<FetchCase> {
    let row = |offsets, caps, is_first, high_watermark, log_start, expected| FetchCase {
        offsets,
        caps,
        is_first,
        high_watermark,
        log_start,
        expected,
        waits: false,
    };
    let waits = |row| FetchCase { waits: true, ..row };
    vec![
        row(&[0], &[1500], true, 30, 0, Bytes(0..1000)),
        row(&[5], &[2000], true, 30, 0, Bytes(0..2000)),
        row(&[20], &[1500], true, 30, 0, Bytes(2000..7000)),
        row(&[20], &[1500], false, 30, 0, NOTHING),
        row(&[0], &[10_000], true, 20, 0, Bytes(0..2000)),
        waits(row(&[20, 25], ANY, true, 20, 0, NOTHING)),
        waits(row(&[30], ANY, true, 30, 0, NOTHING)),
        row(&[31], ANY, true, 30, 0, OutOfRange),
        row(&[15], &[0, 1, 1000, 1500], true, 30, 15, Bytes(1000..2000)),
        row(&[15], &[1 << 20], true, 30, 15, Bytes(1000..7000)),
        row(&[14], ANY, true, 30, 15, OutOfRange),
        row(&[0], &[0], true, 30, 0, Bytes(0..1000)),
    ]
}

#[test]
fn fetch_returns_expected_bytes_for_each_offset_and_byte_limit() {
    for (segments, row) in [1, 2].into_iter().flat_map(|segments| rows().into_iter().map(move |row| (segments, row))) {
        let table = TestLog::new(segments, BrokerConfig::new(), row.high_watermark, row.log_start);
        for (offset, cap) in row.offsets.iter().flat_map(|offset| row.caps.iter().map(move |cap| (*offset, *cap))) {
            let name = format!("{segments} segments, {offset} with {cap}, to {}", row.high_watermark);
            table.check(&name, offset, cap, row.is_first, &row.expected);
            if row.waits {
                let _ = pending_fetch(&table.partition, offset, FetchOptions::new().max_partition_bytes(cap));
            }
        }
    }
}

/// Computes the expected result of a fetch from [`BATCHES`].
fn model(
    table: &TestLog,
    log_start: Offset,
    offset: Offset,
    cap: usize,
    is_first: bool,
    one_segment: bool,
) -> Expected {
    if offset < log_start || 30 < offset {
        return OutOfRange;
    }
    let visible = BATCHES.iter().filter(|(end, _)| *end <= table.high_watermark).count();
    let Some(first) = (0..visible).find(|batch| offset < BATCHES[*batch].0) else { return NOTHING };
    let from = byte_end(first) - BATCHES[first].1;
    let mut to = from;
    for batch in first..visible {
        let is_guaranteed = is_first && batch == first;
        let is_elsewhere = one_segment && batch == 2 && first < 2;
        if is_elsewhere || !is_guaranteed && cap < byte_end(batch) - from {
            break;
        }
        to = byte_end(batch);
    }
    if from == to { NOTHING } else { Bytes(from..to) }
}

/// Compares fetches with the model, for every offset and every relevant limit, high watermark and log start.
fn check_all(segments: usize, crosses_segments: bool) {
    for high_watermark in [0, 10, 20, 30] {
        for log_start in [0, 1, 10, 15, 20, 29, 30].into_iter().filter(|start| *start <= high_watermark) {
            if segments == 2 && log_start >= 20 {
                continue; // the first segment is deleted, which is the one-segment case
            }
            let config = BrokerConfig::new().fetch_cross_segments(crosses_segments);
            let table = TestLog::new(segments, config, high_watermark, log_start);
            for offset in
                (-1..=31).filter(|offset| is_full_search() || [-1, 0, 9, 10, 15, 19, 20, 29, 30, 31].contains(offset))
            {
                for cap in [0, 1, 999, 1000, 1001, 1999, 2000, 4999, 5000, 6000, 6999, 7000, usize::MAX] {
                    for is_first in [true, false] {
                        let one_segment = segments == 2 && !crosses_segments;
                        let expected = model(&table, log_start, offset, cap, is_first, one_segment);
                        let name = format!("{segments} segments, {log_start}..{high_watermark}, {offset} with {cap}");
                        table.check(&name, offset, cap, is_first, &expected);
                    }
                }
            }
        }
    }
}

#[test]
fn fetch_results_match_reference_model_in_log_with_one_segment() {
    check_all(1, true);
}

#[test]
fn fetch_results_match_reference_model_in_log_with_two_segments() {
    check_all(2, true);
}

/// This is Kafka's behaviour.
#[test]
fn fetch_stops_at_segment_end_when_cross_segment_fetch_is_disabled() {
    check_all(2, false);
    let table = TestLog::new(2, BrokerConfig::new().fetch_cross_segments(false), 30, 0);
    table.check("to the end of the segment", 0, usize::MAX, true, &Bytes(0..2000));
    table.check("then the next one", 20, usize::MAX, true, &Bytes(2000..7000));
}

#[test]
fn broker_fetch_max_bytes_caps_every_fetch() {
    for (limit, expected) in [(1024, 1000), (2047, 2000), (6999, 2000), (7000, 7000)] {
        let table = TestLog::new(1, BrokerConfig::new().fetch_max_bytes(limit), 30, 0);
        assert_eq!(table.partition.fetch(0, &FetchOptions::new()).unwrap().len(), expected, "limit {limit}");
        // The first batch is always returned.
        assert_eq!(table.partition.fetch(20, &FetchOptions::new()).unwrap().len(), 5000, "limit {limit}");
        // `min_bytes` is capped too, so the fetch does not wait for bytes that it could never return.
        let options = FetchOptions::new().min_bytes(usize::MAX).max_wait(Duration::MAX);
        let mut future = table.partition.fetch_async(0, &options);
        ready(WakeCounter::new().poll(&mut future)).unwrap();
    }
    let table = TestLog::new(1, BrokerConfig::new(), 30, 0);
    let _ = pending_fetch(&table.partition, 0, FetchOptions::new().min_bytes(usize::MAX));
}
