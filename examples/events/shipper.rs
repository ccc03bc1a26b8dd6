//! A log shipper with a bounded spool.
//!
//! One thread writes compressed lines to a directory that holds at most 1 MiB of records. When it
//! is full, `send` waits. Another thread ships the lines to a sink that sometimes fails, and
//! deletes them once the sink has accepted them.

use std::{error::Error, thread, time::Duration};

use thalweg::config::StoreFullPolicy;
use thalweg::{
    Broker, BrokerConfig, Compression, FetchOptions, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

const LINES: usize = 20_000;

/// Generates a line. The trace id compresses badly, so the lines do not all fit in the spool.
fn line(number: usize) -> String {
    let mut state = number as u64;
    let mut trace = String::new();
    for _ in 0..8 {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        trace += &format!("{state:016x}");
    }
    format!("request {number} served, trace {trace}")
}

/// Stands in for a remote service. Every third call fails.
#[derive(Default)]
struct Sink {
    calls: usize,
    lines: Vec<String>,
}

impl Sink {
    fn accept(&mut self, lines: Vec<String>) -> Result<(), &'static str> {
        self.calls += 1;
        if self.calls.is_multiple_of(3) {
            return Err("the sink is unavailable");
        }
        self.lines.extend(lines);
        Ok(())
    }
}

fn write(broker: &Broker) -> thalweg::Result<()> {
    let producer = broker.producer(ProducerConfig::new().compression_type(Compression::Lz4))?;
    let mut acks = Vec::new();
    for number in 0..LINES {
        acks.push(producer.send(ProducerRecord::new("lines", &line(number)).header("host", "web-1"))?);
    }
    // Waiting only at the end lets many lines share a sync.
    for ack in acks {
        ack.wait()?;
    }
    Ok(())
}

/// Ships lines until the writer has finished and the spool is empty.
fn ship(broker: &Broker, sink: &mut Sink, writer_finished: impl Fn() -> bool) -> thalweg::Result<()> {
    let spool = broker.partition(&TopicPartition::new("lines", 0))?;
    let options = FetchOptions::new().max_partition_bytes(256 << 10).max_wait(Duration::from_millis(100));
    while !writer_finished() || spool.log_start()? < spool.high_watermark()? {
        // The spool starts at the first unshipped line, also after a failure or a restart.
        let records = spool.fetch(spool.log_start()?, &options)?.decode(true)?;
        let lines: Vec<String> = records.iter().map(|record| record.text().into()).collect();
        // A real shipper would back off after a failure.
        if !lines.is_empty() && sink.accept(lines).is_ok() {
            spool.delete_records(records.next_offset())?;
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new().store_max_bytes(Some(1 << 20)).store_full_policy(StoreFullPolicy::Block);
    let broker = Broker::open_with(dir.path(), config)?;
    // The default retention would delete unshipped lines after an outage of seven days.
    broker.create_topic_if_missing("lines", 1, TopicConfig::new().retention(None))?;

    let mut sink = Sink::default();
    thread::scope(|scope| -> Result<(), Box<dyn Error>> {
        let writer = scope.spawn(|| write(&broker));
        ship(&broker, &mut sink, || writer.is_finished())?;
        Ok(writer.join().map_err(|_| "the writer panicked")??)
    })?;
    assert!(sink.lines.iter().cloned().eq((0..LINES).map(line)), "every line arrives once, in order");
    println!("shipped {} lines in {} calls", sink.lines.len(), sink.calls);
    Ok(broker.close()?)
}
