//! The `thalweg bench` subcommand.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use thalweg::{
    AutoOffsetReset, Broker, ConsumerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::stop::StopSignal;
use crate::table::Table;
use crate::units;

/// The size of a record in bytes. The next constant is the size of each read and write of the plain file.
const RECORD_BYTES: usize = 1 << 10;
const CHUNK_BYTES: usize = 1 << 20;

/// Duration of each measurement of individually synced writes.
const SYNCED_WRITES_BENCH_DURATION: Duration = Duration::from_secs(2);

/// Benchmark a disk with 1 KiB records, and compare the result with a plain file
#[derive(Args, Debug)]
pub(crate) struct Bench {
    /// A directory on the disk for temporary files [default: the parent of the data directory]
    #[arg(value_name = "DIRECTORY")]
    place: Option<PathBuf>,
    /// The amount of data to write and read
    #[arg(long, value_parser = units::parse_byte_size, default_value = "512MiB")]
    size: u64,
}

/// One row of the benchmark's result.
struct Measurement {
    workload_name: &'static str,
    unit: &'static str,
    thalweg_rate: f64,
    plain_file_rate: f64,
}

impl Bench {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let parent = common.dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let directory = self.place.as_deref().unwrap_or(parent);
        let to_failure = |error| CommandError::Failed(format!("cannot write to {}: {error}", directory.display()));
        let dir = tempfile::Builder::new().prefix("thalweg-bench-").tempdir_in(directory).map_err(to_failure)?;
        let stop = StopSignal::on_signals()?;
        let count = (self.size / RECORD_BYTES as u64).max(1);
        let measured = [
            measure_append_throughput(dir.path(), count, &stop)?,
            measure_read_throughput(dir.path(), &stop)?,
            measure_synced_write_rate(dir.path(), &stop)?,
        ];
        dir.close()?;
        let mut out = io::stdout().lock();
        let mut table = Table::new(&["", "THALWEG", "PLAIN FILE", "OF IT"]).with_numbers(1..4);
        for Measurement { workload_name: what, unit, thalweg_rate: thalweg, plain_file_rate: plain } in measured {
            if common.json {
                writeln!(out, "{}", json!({"what": what, "unit": unit, "thalweg": thalweg, "plain_file": plain}))?;
            }
            let [ours, plain_text] = [thalweg, plain].map(|number| match unit {
                "GB/s" => format!("{number:.2} {unit}"),
                _ => format!("{number:.0} {unit}"),
            });
            table.add_row([what.to_owned(), ours, plain_text, format!("{:.0} %", thalweg / plain * 100.0)]);
        }
        if !common.json {
            table.print(&mut out)?;
        }
        Ok(())
    }
}

fn check_not_interrupted(stop: &StopSignal) -> Result<()> {
    if stop.is_requested() { failed("interrupted") } else { Ok(()) }
}

fn gigabytes_per_second(bytes: u64, started: Instant) -> f64 {
    bytes as f64 / started.elapsed().as_secs_f64() / 1e9
}

fn measure_append_throughput(dir: &Path, count: u64, stop: &StopSignal) -> Result<Measurement> {
    let broker = Broker::open(dir.join("data"))?;
    broker.create_topic("bench", 1, TopicConfig::new().durability(Durability::Os))?;
    let producer = broker.producer(ProducerConfig::new())?;
    let (value, started) = ([b'x'; RECORD_BYTES], Instant::now());
    for number in 0..count {
        if number % 10_000 == 0 {
            check_not_interrupted(stop)?;
        }
        producer.send(ProducerRecord::new("bench", &value))?.detach();
    }
    producer.close()?;
    let thalweg = gigabytes_per_second(count * RECORD_BYTES as u64, started);
    broker.close()?;

    let (chunk, started) = (vec![b'x'; CHUNK_BYTES], Instant::now());
    let mut file = File::create(dir.join("plain"))?;
    let mut left = count * RECORD_BYTES as u64;
    while 0 < left {
        check_not_interrupted(stop)?;
        let len = left.min(CHUNK_BYTES as u64);
        file.write_all(&chunk[..len as usize])?;
        left -= len;
    }
    let plain = gigabytes_per_second(count * RECORD_BYTES as u64, started);
    file.sync_all()?; // so that write-back does not disturb later measurements
    Ok(Measurement { workload_name: "append, not synced", unit: "GB/s", thalweg_rate: thalweg, plain_file_rate: plain })
}

fn measure_read_throughput(dir: &Path, stop: &StopSignal) -> Result<Measurement> {
    let broker = Broker::open(dir.join("data"))?;
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest))?;
    consumer.assign(&[TopicPartition::new("bench", 0)])?;
    let (mut bytes, started) = (0, Instant::now());
    loop {
        check_not_interrupted(stop)?;
        let records = consumer.poll(Duration::from_millis(10))?;
        if records.is_empty() {
            break;
        }
        bytes += records.iter().map(|record| record.value().map_or(0, <[u8]>::len) as u64).sum::<u64>();
    }
    let thalweg = gigabytes_per_second(bytes, started);
    consumer.close()?;
    broker.close()?;

    let (mut file, mut chunk) = (File::open(dir.join("plain"))?, vec![0; CHUNK_BYTES]);
    let (mut bytes, started) = (0, Instant::now());
    loop {
        let bytes_read = file.read(&mut chunk)?;
        if bytes_read == 0 {
            break;
        }
        bytes += bytes_read as u64;
    }
    Ok(Measurement {
        workload_name: "read from the cache",
        unit: "GB/s",
        thalweg_rate: thalweg,
        plain_file_rate: gigabytes_per_second(bytes, started),
    })
}

fn measure_synced_write_rate(dir: &Path, stop: &StopSignal) -> Result<Measurement> {
    let broker = Broker::open(dir.join("data"))?;
    broker.create_topic("durable", 1, TopicConfig::new())?;
    let producer = broker.producer(ProducerConfig::new())?;
    let value = [b'x'; RECORD_BYTES];
    let thalweg = calls_per_second(stop, || {
        producer.send(ProducerRecord::new("durable", &value))?.wait()?;
        Ok(())
    })?;
    producer.close()?;
    broker.close()?;

    let mut file = File::options().write(true).open(dir.join("plain"))?; // its blocks are already allocated
    file.rewind()?;
    let plain = calls_per_second(stop, || {
        file.write_all(&value)?;
        Ok(file.sync_data()?)
    })?;
    Ok(Measurement {
        workload_name: "durable, one by one",
        unit: "a second",
        thalweg_rate: thalweg,
        plain_file_rate: plain,
    })
}

/// Calls `operation` repeatedly and returns the number of calls per second.
fn calls_per_second(stop: &StopSignal, mut operation: impl FnMut() -> Result<()>) -> Result<f64> {
    operation()?; // warm up: the first call creates files
    let (mut count, started) = (0_u32, Instant::now());
    while started.elapsed() < SYNCED_WRITES_BENCH_DURATION {
        check_not_interrupted(stop)?;
        operation()?;
        count += 1;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}
