//! Fetch throughput, compared with scanning the same bytes without the engine.
//!
//! The log holds 64 MiB of values in cached batches of 16 KiB, and checksums are verified. The `sum` variants touch
//! every value byte. `bare` computes the same checksum and sum over the raw bytes of a fetch, in batch-sized chunks.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::hint::black_box;

use criterion::{Criterion, Throughput};
use thalweg::{Compression, FetchOptions, ProducerConfig};

use support::bare::{crc_and_sum, sum};
use support::log::{Log, os};
use support::{Group, Random, size, time};

const BATCH_BYTES: usize = 16 << 10;

fn main() {
    support::run(&[plain, compressed]);
}

fn plain(criterion: &mut Criterion) {
    for len in [100, 1024] {
        let count = size(64 << 20, 1 << 20) / len;
        let log = LazyCell::new(|| Log::filled(count, &vec![7; len]));
        let slices = LazyCell::new(|| log.slices());
        let mut group = Group::new(criterion, format!("{len}_bytes"), Throughput::Elements(count as u64), []);
        group.bare("bare", || {
            let slices = &*slices;
            let pass = || slices.iter().map(|slice| crc_and_sum(slice, BATCH_BYTES)).fold(0, u64::wrapping_add);
            (time(|| _ = black_box(pass())), [])
        });
        let mut function = |name: &str, scan: &mut dyn FnMut(&Log) -> u64| {
            group.function(name, || {
                let log = &*log;
                (time(|| _ = black_box(scan(log))), [])
            });
        };
        // The default fetch size, and one that stays in the core's cache between decoding and iterating.
        let [large, small] = [1 << 20, 128 << 10].map(|bytes| FetchOptions::new().max_partition_bytes(bytes));
        function("batches", &mut |log| log.batches(&large, touch_len));
        function("batches, sum", &mut |log| log.batches(&large, sum));
        function("decode, 1 MiB", &mut |log| log.decode(0..log.end(), &large, touch_len));
        function("decode, 128 KiB", &mut |log| log.decode(0..log.end(), &small, touch_len));
        function("decode, in the core's cache", &mut |log| decode_again(log, &small));
        function("decode, 1 MiB, sum", &mut |log| log.decode(0..log.end(), &large, sum));
        function("decode, 128 KiB, sum", &mut |log| log.decode(0..log.end(), &small, sum));
        let mut consumer = None;
        function("poll", &mut |log| log.poll(consumer.get_or_insert_with(|| log.consumer(500)), touch_len));
        group.finish();
    }
}

fn compressed(criterion: &mut Criterion) {
    let count = size(64 << 20, 1 << 20) / 100;
    let mut group = Group::new(criterion, "100_bytes_compressed", Throughput::Elements(count as u64), []);
    for (compression, is_built_in) in [(Compression::Lz4, true), (Compression::Zstd, cfg!(feature = "zstd"))] {
        let log = LazyCell::new(|| {
            let (log, mut random) =
                (Log::new(os(), ProducerConfig::new().compression_type(compression)), Random::default());
            for _ in 0..count {
                let value = [0; 100].map(|_: u8| b'a' + random.below(16) as u8); // half of the bits are noise
                log.send(1, &value);
            }
            log.producer.flush().unwrap();
            log
        });
        if is_built_in {
            group.function(compression.name(), || {
                let log = &*log;
                (time(|| _ = black_box(log.decode(0..log.end(), &FetchOptions::new(), sum))), [])
            });
        }
    }
    group.finish();
}

fn touch_len(value: &[u8]) -> u64 {
    black_box(value).len() as u64
}

/// Decodes the first fetch repeatedly, until it has seen as many records as the log holds. Its bytes stay in the core's
/// cache.
fn decode_again(log: &Log, options: &FetchOptions) -> u64 {
    let first = log.partition.fetch(0, options).unwrap().next_offset();
    (0..log.end() / first).map(|_| log.decode(0..first, options, touch_len)).sum()
}
