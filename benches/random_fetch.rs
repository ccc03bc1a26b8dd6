//! The cost of reading one record by its offset, compared with a binary search and a slice of the same map.
//!
//! Every lookup is timed individually. `clock` shows the overhead of that timing.
//!
//! - `random`: 1 GiB of 1 KiB values in cached batches of 16 KiB, in segments of 128 MiB or in one segment. Offsets are
//!   random, so each lookup touches memory that recent ones did not.
//! - `tail`: repeatedly reads the last batch of a log, which holds one record of 100 bytes.
//!
//! The variants are:
//!
//! - `bare`: looks up the batch in a list of offsets and positions, and reads its first bytes.
//! - `fetch`: fetches the one batch that holds the offset.
//! - `record`: like `fetch`, but also verifies the checksum, validates the records, and skips to the requested one.
//! - `record, bare`: like `bare`, but also computes the batch's checksum.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::{LazyCell, RefCell};
use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput};
use thalweg::{FetchOptions, Offset, ProducerConfig, TopicConfig};

use support::bare::{batches, crc, sum};
use support::log::{Log, no_linger, os};
use support::{Group, Random, latencies, size};

const COLUMNS: [&str; 2] = ["p50 us", "p99 us"];

fn main() {
    support::run(&[random, tail]);
}

fn random(criterion: &mut Criterion) {
    let count = size(10_000, 100);
    let log = |segment_bytes| LazyCell::new(move || Indexed::new(os().segment_bytes(segment_bytes)));
    let (segments, one, options) = (log(128 << 20), log((2 << 30) - 1), &FetchOptions::new().max_bytes(0));
    let random = RefCell::new(Random::default());
    let sample = |lookup: &dyn Fn(Offset) -> u64| {
        let (end, mut random) = (one.log.end() as u64, random.borrow_mut());
        latencies(count, || _ = black_box(lookup(random.below(end) as Offset)))
    };
    let mut group = Group::new(criterion, "random", Throughput::Elements(count as u64), COLUMNS);
    group.bare("bare", || sample(&|offset| one.bare(offset)));
    let mut function = |name: &str, lookup: &dyn Fn(Offset) -> u64| group.function(name, || sample(lookup));
    function("clock", &|_| 0);
    function("fetch, 128 MiB segments", &|offset| segments.fetch(offset, options));
    function("fetch, one segment", &|offset| one.fetch(offset, options));
    function("record, bare", &|offset| one.bare_record(offset));
    function("record, 128 MiB segments", &|offset| segments.record(offset, options));
    function("record, one segment", &|offset| one.record(offset, options));
    group.finish();
}

fn tail(criterion: &mut Criterion) {
    let count = size(10_000, 100);
    let tail = LazyCell::new(|| {
        let log = Log::new(os(), no_linger());
        log.send(1000, &[7; 100]);
        Indexed::of(log)
    });
    let options = &FetchOptions::new().max_bytes(0);
    let waits = &options.clone().max_wait(Duration::from_secs(1));
    let sample = |lookup: &dyn Fn(&Indexed, Offset) -> u64| {
        let (tail, last) = (&*tail, tail.log.end() - 1);
        latencies(count, || _ = black_box(lookup(tail, last)))
    };
    let mut group = Group::new(criterion, "tail", Throughput::Elements(count as u64), COLUMNS);
    group.bare("bare", || sample(&|tail, last| tail.bare(last)));
    let mut function = |name: &str, lookup: &dyn Fn(&Indexed, Offset) -> u64| group.function(name, || sample(lookup));
    function("clock", &|_, _| 0);
    function("fetch", &|tail, last| tail.fetch(last, options));
    function("fetch, may wait", &|tail, last| tail.fetch(last, waits));
    function("record", &|tail, last| tail.record(last, options));
    group.finish();
}

/// A log, with the index of its batches that the baseline reader uses.
struct Indexed {
    log: Log,
    /// Each batch with its first offset.
    batches: Vec<(Offset, Bytes)>,
}

impl Indexed {
    fn new(topic: TopicConfig) -> Self {
        let log = Log::new(topic, ProducerConfig::new().batch_size(16 << 10));
        log.send(size(1 << 20, 4 << 10), &[7; 1024]);
        log.producer.flush().unwrap();
        Indexed::of(log)
    }

    fn of(log: Log) -> Self {
        let mut all = Vec::new();
        for slice in log.slices() {
            all.extend(batches(&slice).map(|batch| (base_offset(batch), slice.slice_ref(batch))));
        }
        all.iter().for_each(|(_, batch)| _ = black_box(sum(batch))); // faults the pages in
        Indexed { log, batches: all }
    }

    fn batch(&self, offset: Offset) -> &[u8] {
        &self.batches[self.batches.partition_point(|batch| batch.0 <= offset) - 1].1
    }

    fn bare(&self, offset: Offset) -> u64 {
        base_offset(self.batch(offset)) as u64
    }

    fn bare_record(&self, offset: Offset) -> u64 {
        crc(self.batch(offset))
    }

    fn fetch(&self, offset: Offset, options: &FetchOptions) -> u64 {
        self.log.partition.fetch(offset, options).unwrap().len() as u64
    }

    fn record(&self, offset: Offset, options: &FetchOptions) -> u64 {
        let records = self.log.partition.fetch(offset, options).unwrap().decode(true).unwrap();
        let record = records.iter().next().unwrap();
        assert_eq!(record.offset(), offset);
        u64::from(record.value().unwrap()[0])
    }
}

fn base_offset(batch: &[u8]) -> Offset {
    i64::from_be_bytes(batch[..8].try_into().unwrap())
}
