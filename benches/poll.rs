//! Consumer throughput and wake-up latency, and the CPU cost of an idle poll.
//!
//! - `scan`: reads 64 MiB of 100-byte records in cached batches of 16 KiB, verifies checksums, and reads the length of
//!   every value. `bare` computes the same checksums over the same mapped bytes, and skips from record to record by
//!   their lengths. CPU time is reported too, because machine load does not inflate it.
//! - `wake`: one thread polls an idle topic, and another appends a record. The time runs from before the append until
//!   the poll returns. `bare` wakes a thread through a condition variable. It needs two idle cores.
//! - `idle`: the CPU time of a one-second poll of an idle topic.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::cell::LazyCell;
use std::time::Duration;

use criterion::{Criterion, Throughput};
use parking_lot::{Condvar, Mutex};
use thalweg::{FetchOptions, Offset};

use support::bare::walk;
use support::cpu::Cpu;
use support::log::Log;
use support::wake_ups::{Appender, wake_ups};
use support::{Group, size};

fn main() {
    support::run(&[scan, wake, idle]);
}

const VALUE: [u8; 100] = [7; 100];

fn scan(criterion: &mut Criterion) {
    let count = size((64 << 20) / VALUE.len(), 2000);
    let log = LazyCell::new(|| Log::filled(count, &VALUE));
    let slices = LazyCell::new(|| log.slices());
    let mut group = Group::new(criterion, "scan", Throughput::Elements(count as u64), ["cpu ns", "user ns"]);
    let bytes = (VALUE.len() * count) as u64;
    let mut cpu = Cpu::of_thread();
    group.bare("bare", move || {
        let slices = &*slices;
        cpu.measure(count, || {
            assert_eq!(slices.iter().map(|slice| walk(slice, VALUE.len()) as u64).sum::<u64>(), bytes)
        })
    });
    let mut function = |name: &str, scan: &mut dyn FnMut(&Log) -> u64| {
        let mut cpu = Cpu::of_thread();
        group.function(name, || {
            let log = &*log;
            cpu.measure(count, || assert_eq!(scan(log), bytes))
        });
    };
    function("batches", &mut |log| log.batches(&FetchOptions::new(), len));
    function("decode", &mut |log| log.decode(0..log.end(), &FetchOptions::new(), len));
    for max_poll_records in [500, 10_000] {
        let mut consumer = None;
        function(&format!("poll, {max_poll_records} records"), &mut |log| {
            log.poll(consumer.get_or_insert_with(|| log.consumer(max_poll_records)), len)
        });
    }
    group.finish();
}

fn len(value: &[u8]) -> u64 {
    value.len() as u64
}

fn wake(criterion: &mut Criterion) {
    let (count, wait) = (size(200, 10), Duration::from_secs(60));
    let (end, moved) = (Mutex::new(0), Condvar::new());
    let columns = ["p50 us", "p99 us", "append us"];
    let mut group = Group::new(criterion, "wake", Throughput::Elements(count as u64), columns);
    group.bare("bare", || {
        let begin = *end.lock();
        let append = &mut || {
            *end.lock() += 1;
            moved.notify_all();
        };
        wake_ups(count, Appender::Sleeps, append, &|round| {
            moved.wait_while(&mut end.lock(), |end| *end <= begin + round)
        })
    });
    let log = LazyCell::new(|| Log::filled(1, &VALUE));
    group.function("fetch", || {
        let (log, options) = (&*log, &FetchOptions::new().max_wait(wait));
        let begin = log.end();
        let fetch = |round| drop(log.partition.fetch(begin + round as Offset, options).unwrap());
        wake_ups(count, Appender::Sleeps, &mut || log.append(&VALUE), &fetch)
    });
    let polled = LazyCell::new(|| {
        let log = Log::filled(1, &VALUE);
        let mut consumer = log.consumer(500);
        assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 1);
        (log, Mutex::new(consumer))
    });
    group.function("poll", || {
        let (log, consumer) = &*polled;
        let poll = |_| assert_eq!(consumer.lock().poll(wait).unwrap().len(), 1);
        wake_ups(count, Appender::Sleeps, &mut || log.append(&VALUE), &poll)
    });
    group.finish();
}

fn idle(criterion: &mut Criterion) {
    let mut group = Group::new(criterion, "idle", Throughput::Elements(1), []);
    let topic = LazyCell::new(|| Log::filled(0, &VALUE));
    let (mut consumer, mut cpu) = (None, Cpu::of_thread());
    group.function("processor time of a second's poll", || {
        let consumer = consumer.get_or_insert_with(|| topic.consumer(500));
        let poll = || assert!(consumer.poll(Duration::from_millis(size(1000, 10))).unwrap().is_empty());
        let (_, [nanos, _]) = cpu.measure(1, poll);
        (Duration::from_nanos(nanos as u64), [])
    });
    group.finish();
}
