//! `thalweg bench`.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;
use thalweg::{
    AutoOffsetReset, Broker, ConsumerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

use crate::cli::Common;
use crate::failure::{Failure, Result, failed};
use crate::stop::Stop;
use crate::table::Table;
use crate::units;

/// The size of a record in bytes. The next constant is the size of each read and write of the plain file.
const RECORD: usize = 1 << 10;
const PIECE: usize = 1 << 20;

/// Duration of each measurement of individually synced writes.
const DURABLE_FOR: Duration = Duration::from_secs(2);

/// Benchmark a disk with 1 KiB records, and compare the result with a plain file
#[derive(Args, Debug)]
pub(crate) struct Bench {
    /// A directory on the disk for temporary files [default: the parent of the data directory]
    #[arg(value_name = "DIRECTORY")]
    place: Option<PathBuf>,
    /// The amount of data to write and read
    #[arg(long, value_parser = units::bytes, default_value = "512MiB")]
    size: u64,
}

/// One row of the benchmark's result.
struct Measured {
    what: &'static str,
    unit: &'static str,
    thalweg: f64,
    plain: f64,
}

impl Bench {
    pub(crate) fn run(&self, common: &Common) -> Result<()> {
        let parent = common.dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let place = self.place.as_deref().unwrap_or(parent);
        let refused = |error| Failure::Failed(format!("cannot write to {}: {error}", place.display()));
        let dir = tempfile::Builder::new().prefix("thalweg-bench-").tempdir_in(place).map_err(refused)?;
        let stop = Stop::on_signals()?;
        let count = (self.size / RECORD as u64).max(1);
        let measured = [append(dir.path(), count, &stop)?, read(dir.path(), &stop)?, durable(dir.path(), &stop)?];
        dir.close()?;
        let mut out = io::stdout().lock();
        let mut table = Table::new(&["", "THALWEG", "PLAIN FILE", "OF IT"]);
        for Measured { what, unit, thalweg, plain } in measured {
            if common.json {
                writeln!(out, "{}", json!({"what": what, "unit": unit, "thalweg": thalweg, "plain_file": plain}))?;
            }
            let [ours, plain_text] = [thalweg, plain].map(|number| match unit {
                "GB/s" => format!("{number:.2} {unit}"),
                _ => format!("{number:.0} {unit}"),
            });
            table.row([what.to_owned(), ours, plain_text, format!("{:.0} %", thalweg / plain * 100.0)]);
        }
        if !common.json {
            table.print(&mut out)?;
        }
        Ok(())
    }
}

fn go_on(stop: &Stop) -> Result<()> {
    if stop.is_asked() { failed("interrupted") } else { Ok(()) }
}

fn rate(bytes: u64, began: Instant) -> f64 {
    bytes as f64 / began.elapsed().as_secs_f64() / 1e9
}

fn append(dir: &Path, count: u64, stop: &Stop) -> Result<Measured> {
    let broker = Broker::open(dir.join("data"))?;
    broker.create_topic("bench", 1, TopicConfig::new().durability(Durability::Os))?;
    let producer = broker.producer(ProducerConfig::new())?;
    let (value, began) = ([b'x'; RECORD], Instant::now());
    for number in 0..count {
        if number % 10_000 == 0 {
            go_on(stop)?;
        }
        producer.send(ProducerRecord::new("bench", &value))?.detach();
    }
    producer.close()?;
    let thalweg = rate(count * RECORD as u64, began);
    broker.close()?;

    let (piece, began) = (vec![b'x'; PIECE], Instant::now());
    let mut file = File::create(dir.join("plain"))?;
    let mut left = count * RECORD as u64;
    while 0 < left {
        go_on(stop)?;
        let len = left.min(PIECE as u64);
        file.write_all(&piece[..len as usize])?;
        left -= len;
    }
    let plain = rate(count * RECORD as u64, began);
    file.sync_all()?; // so that write-back does not disturb later measurements
    Ok(Measured { what: "append, not synced", unit: "GB/s", thalweg, plain })
}

fn read(dir: &Path, stop: &Stop) -> Result<Measured> {
    let broker = Broker::open(dir.join("data"))?;
    let mut consumer = broker.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest))?;
    consumer.assign(&[TopicPartition::new("bench", 0)])?;
    let (mut bytes, began) = (0, Instant::now());
    loop {
        go_on(stop)?;
        let records = consumer.poll(Duration::from_millis(10))?;
        if records.is_empty() {
            break;
        }
        bytes += records.iter().map(|record| record.value().map_or(0, <[u8]>::len) as u64).sum::<u64>();
    }
    let thalweg = rate(bytes, began);
    consumer.close()?;
    broker.close()?;

    let (mut file, mut piece) = (File::open(dir.join("plain"))?, vec![0; PIECE]);
    let (mut bytes, began) = (0, Instant::now());
    loop {
        let read = file.read(&mut piece)?;
        if read == 0 {
            break;
        }
        bytes += read as u64;
    }
    Ok(Measured { what: "read from the cache", unit: "GB/s", thalweg, plain: rate(bytes, began) })
}

fn durable(dir: &Path, stop: &Stop) -> Result<Measured> {
    let broker = Broker::open(dir.join("data"))?;
    broker.create_topic("durable", 1, TopicConfig::new())?;
    let producer = broker.producer(ProducerConfig::new())?;
    let value = [b'x'; RECORD];
    let thalweg = each_second(stop, || {
        producer.send(ProducerRecord::new("durable", &value))?.wait()?;
        Ok(())
    })?;
    producer.close()?;
    broker.close()?;

    let mut file = File::options().write(true).open(dir.join("plain"))?; // its blocks are already allocated
    file.rewind()?;
    let plain = each_second(stop, || {
        file.write_all(&value)?;
        Ok(file.sync_data()?)
    })?;
    Ok(Measured { what: "durable, one by one", unit: "a second", thalweg, plain })
}

/// Calls `once` repeatedly and returns the number of calls per second.
fn each_second(stop: &Stop, mut once: impl FnMut() -> Result<()>) -> Result<f64> {
    once()?; // warm up: the first call creates files
    let (mut count, began) = (0_u32, Instant::now());
    while began.elapsed() < DURABLE_FOR {
        go_on(stop)?;
        once()?;
        count += 1;
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}
