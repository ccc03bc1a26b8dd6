//! The time from a send to its poll at fixed rates, in the durable mode. The sender never waits for an acknowledgement.
//!
//! A record counts from the time at which it was due, so a sender that falls behind cannot hide that. Each row runs the default
//! settings, `linger.ms=5` and a bare loop in turn, and prints the medians. The bare loop starts a sync whenever the last one has
//! ended, and reads nothing back. This benchmark does not use criterion.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod support;

use std::fs::File;
use std::hint::black_box;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use support::cpu::Cpu;
use support::{bare, directory, flush_page_cache, median, percentiles, size};

const TOPIC: &str = "t";

#[derive(Clone, Copy)]
struct Load {
    records_per_second: u32,
    partitions: usize,
    value_len: usize,
}

/// The p50 and the p99 in milliseconds, and the processor time per record in microseconds.
type Figures = [f64; 3];

fn main() {
    println!("| records/s | partitions | bytes | p50, ms | p99, ms | processor µs per record |");
    println!("|---:|---:|---:|---:|---:|---:|");
    let rows = [(100, 1, 1000), (5000, 16, 1000), (300_000, 1, 100), (300_000, 16, 100), (50_000, 100, 1000)];
    for (records_per_second, partitions, value_len) in rows {
        let load = Load { records_per_second, partitions, value_len };
        let lingering = || ProducerConfig::new().linger(Duration::from_millis(5));
        let round =
            |_| [with_thalweg(load, ProducerConfig::new()), with_thalweg(load, lingering()), with_bare_loop(load)];
        let rounds: Vec<_> = (0..size(5, 1)).map(round).collect();
        let cell = |column: usize| {
            let of_variant = |variant: usize| median(rounds.iter().map(|round| round[variant][column]));
            [0, 1, 2].map(|variant| format!("{:.2}", of_variant(variant))).join(" / ")
        };
        println!("| {records_per_second} | {partitions} | {value_len} | {} |", [0, 1, 2].map(cell).join(" | "));
    }
    println!("Each cell has the default settings / linger.ms=5 / the bare loop.");
}

impl Load {
    fn record_count(self) -> u32 {
        size(2 * self.records_per_second, 5)
    }

    fn due_after(self, number: u32) -> Duration {
        Duration::from_secs(number.into()) / self.records_per_second
    }

    /// Calls `send` with the numbers of the records that have become due, while another thread runs `receive`. That must pass
    /// the number of each record to its argument.
    fn measure(
        self,
        mut send: impl FnMut(std::ops::Range<u32>),
        receive: impl FnOnce(&mut dyn FnMut(u32, Instant)) + Send,
    ) -> Figures {
        flush_page_cache();
        let (count, mut latencies) = (self.record_count(), Vec::with_capacity(self.record_count() as usize));
        let (_, [nanos, _]) = Cpu::of_process().measure(count as usize, || {
            let began = Instant::now();
            let mut on_record = |number, now: Instant| latencies.push(now - (began + self.due_after(number)));
            thread::scope(|scope| {
                scope.spawn(|| receive(&mut on_record));
                let mut sent = 0;
                while sent < count {
                    thread::sleep(self.due_after(sent).saturating_sub(began.elapsed()));
                    let due = (began.elapsed().as_secs_f64() * f64::from(self.records_per_second)) as u32 + 1;
                    let end = due.clamp(sent + 1, count);
                    send(sent..end);
                    sent = end;
                }
            });
        });
        let [p50, p99] = percentiles(latencies);
        [p50, p99, nanos].map(|value| value / 1000.0)
    }
}

fn with_thalweg(load: Load, config: ProducerConfig) -> Figures {
    let directory = directory();
    let broker = Broker::open(directory.path()).unwrap();
    broker.create_topic(TOPIC, load.partitions as i32, TopicConfig::new()).unwrap();
    let (producer, value) = (broker.producer(config).unwrap(), vec![7; load.value_len]);
    let config = ConsumerConfig::new().group_id("live").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.subscribe(&[TOPIC]).unwrap();
    while consumer.assignment().is_empty() {
        consumer.poll(Duration::from_millis(10)).unwrap();
    }
    let send = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            producer.send(ProducerRecord::new(TOPIC, &value).key(&number.to_be_bytes())).unwrap().detach();
        }
    };
    load.measure(send, |on_record| {
        let mut left = load.record_count() as usize;
        while 0 < left {
            let (records, now) = (consumer.poll(Duration::from_secs(60)).unwrap(), Instant::now());
            assert!(!records.is_empty(), "{left} records have not arrived");
            for record in &records {
                on_record(u32::from_be_bytes(record.key().unwrap().try_into().unwrap()), now);
            }
            left -= records.len();
        }
    })
}

/// The bytes of each partition that are not written yet, and the number of records that were sent.
struct Unwritten {
    partitions: Vec<Vec<u8>>,
    sent: u32,
}

/// One thread copies records into a buffer per partition. Another writes each buffer to its file and all of them to a journal of
/// zeros, and syncs only that. A third is told which records are durable.
fn with_bare_loop(load: Load) -> Figures {
    let directory = directory();
    let create = |name: String| File::create(directory.path().join(name)).unwrap();
    let mut files: Vec<_> = (0..load.partitions).map(|number| create(number.to_string())).collect();
    let mut journal = create("journal".to_owned());
    for _ in 0..=load.record_count() as usize * load.value_len / 4096 {
        journal.write_all(&[0; 4096]).unwrap(); // small writes keep the cached pages small
    }
    journal.sync_all().unwrap();

    let buffers = || vec![Vec::new(); load.partitions];
    let (unwritten, value) = (Mutex::new(Unwritten { partitions: buffers(), sent: 0 }), vec![7; load.value_len]);
    let ((wake_writer, writer_wakeups), (report_durable, durable_ends)) = (mpsc::sync_channel(1), mpsc::channel());
    let (unwritten, mut taken) = (&unwritten, buffers());
    let write = move || {
        let (mut frame, mut position, mut durable) = (Vec::new(), 0, 0);
        while durable < load.record_count() && writer_wakeups.recv().is_ok() {
            let mut locked = unwritten.lock().unwrap();
            std::mem::swap(&mut locked.partitions, &mut taken);
            durable = locked.sent;
            drop(locked);
            for (file, bytes) in files.iter_mut().zip(&mut taken).filter(|(_, bytes)| !bytes.is_empty()) {
                black_box(bare::crc(bytes));
                file.write_all(bytes).unwrap();
                frame.append(bytes);
            }
            journal.write_all_at(&frame, position).and_then(|()| journal.sync_data()).unwrap();
            position += frame.len() as u64;
            frame.clear();
            report_durable.send(durable).unwrap();
        }
    };
    let send = |numbers: std::ops::Range<u32>| {
        let mut locked = unwritten.lock().unwrap();
        locked.sent = numbers.end;
        numbers.for_each(|number| locked.partitions[number as usize % load.partitions].extend_from_slice(&value));
        drop(locked);
        let _ = wake_writer.try_send(()); // a full channel already wakes it
    };
    load.measure(send, |on_record| {
        thread::scope(|scope| {
            scope.spawn(write);
            durable_ends.into_iter().fold(0, |start, end| {
                let now = Instant::now();
                (start..end).for_each(|number| on_record(number, now));
                end
            });
        });
    })
}
