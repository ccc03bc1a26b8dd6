//! The pipeline workload: one thread appends without pause, while another reads each record once it is durable.
//!
//! thalweg runs with default settings, keyed records and a consumer group. The other engines have no producer that batches and syncs in the
//! background, so they get calls of a megabyte, and a channel tells their reader what is durable.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use crate::Result;
use crate::engines::Log;
use crate::harness::{Records, SIZES, WorkloadRun, warm_memory};

const CALL_BYTES: usize = 1 << 20;
const TOPIC: &str = "log";

/// Passes the scale's bytes through the engine, for each size of a record.
pub(crate) fn send_and_read(turn: &mut WorkloadRun<'_>) -> Result<()> {
    if !turn.engine.syncs {
        return Ok(());
    }
    for (name, size) in SIZES {
        let (records, bytes) = (Records::new(size), turn.scale.bytes);
        let per_call = CALL_BYTES.min(bytes / 4) / size;
        let count = bytes / size / per_call * per_call;
        thread::sleep(turn.scale.time); // let the device finish discarding deleted files
        warm_memory(bytes)?;
        let measured = if turn.engine.name == "thalweg" {
            Some(through_a_group(&turn.dir.join(name), &records, count)?)
        } else {
            let log = turn.open(name, true, bytes)?;
            let call = Vec::from_iter((0..per_call).map(|number| records.get(number as u64).to_vec()));
            let measured = through_a_channel(&*log, &call, count / per_call)?;
            log.close()?;
            measured
        };
        match measured {
            Some((read_bytes, _)) if read_bytes != count * size => {
                return Err("the reader got other bytes than were appended".into());
            }
            Some((_, time)) => turn.rate(format!("pipeline {name}"), count as u64, time),
            None => {}
        }
    }
    Ok(())
}

/// Returns the bytes that were read and the time, or `None` if the engine cannot read a range.
fn through_a_channel(log: &dyn Log, call: &[Vec<u8>], calls: usize) -> Result<Option<(usize, Duration)>> {
    if !log.read_range(0..0, &mut |_| {})? {
        return Ok(None);
    }
    rustix::fs::sync(); // or the first sync would flush earlier runs' data
    let ((durable, ranges), len, began) = (mpsc::channel(), call.len() as u64, Instant::now());
    let append = move || {
        let mut write = log.writer()?;
        (0..calls as u64).try_for_each(|number| {
            write(call)?;
            Ok(durable.send(number * len..(number + 1) * len)?)
        })
    };
    let read = || {
        let mut bytes = 0;
        for range in ranges {
            log.read_range(range, &mut |record| bytes += record.len())?;
        }
        Ok(bytes)
    };
    Ok(Some((beside(append, read)?, began.elapsed())))
}

fn through_a_group(dir: &Path, records: &Records, count: usize) -> Result<(usize, Duration)> {
    let broker = Broker::open(dir)?;
    broker.create_topic(TOPIC, 1, TopicConfig::new())?;
    let producer = broker.producer(ProducerConfig::new())?;
    let mut consumer =
        broker.consumer(ConsumerConfig::new().group_id("group").auto_offset_reset(AutoOffsetReset::Earliest))?;
    consumer.subscribe(&[TOPIC])?;
    while consumer.assignment().is_empty() {
        consumer.poll(Duration::from_millis(10))?;
    }
    rustix::fs::sync();
    let began = Instant::now();
    let append = || {
        for number in 0..count as u64 {
            producer.send(ProducerRecord::new(TOPIC, records.get(number)).key(&number.to_be_bytes()))?.detach();
        }
        Ok(producer.flush()?)
    };
    let read = || {
        let (mut polled, mut bytes) = (0, 0);
        while polled < count {
            let records = consumer.poll(Duration::from_secs(60))?;
            if records.is_empty() {
                return Err("no record has arrived for a minute".into());
            }
            polled += records.len();
            bytes += records.iter().map(|record| record.value().map_or(0, <[u8]>::len)).sum::<usize>();
        }
        consumer.commit_sync()?;
        Ok(bytes)
    };
    let measured = (beside(append, read)?, began.elapsed());
    consumer.close()?;
    broker.close()?;
    Ok(measured)
}

/// Runs `append` on another thread, and returns the result of `read`.
fn beside(append: impl FnOnce() -> Result<()> + Send, read: impl FnOnce() -> Result<usize>) -> Result<usize> {
    thread::scope(|scope| {
        let appending = scope.spawn(append);
        let bytes = read();
        appending.join().map_err(|_| "a thread panicked")??;
        bytes
    })
}
