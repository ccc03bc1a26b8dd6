//! The workloads on several partitions: durable appends, and transactions.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use crate::Result;
use crate::engines::{KeyedRecord, PartitionedLog, PartitionedOptions};
use crate::harness::{Records, WorkloadRun};

const VALUE_BYTES: usize = 300;

/// Sends keyed records to 16 partitions, and waits until they are durable after each call.
pub(crate) fn append_to_partitions(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let expected_bytes = turn.scale.bytes;
    for (threads, batch) in [(1, 100), (64, 1)] {
        let options = PartitionedOptions { partitions: 16, threads, is_transactional: false, expected_bytes };
        if let Some((calls, elapsed)) = measure(turn, options, batch)? {
            turn.rate(format!("16 partitions, {batch} a call, threads: {threads}"), calls * batch, elapsed);
        }
    }
    Ok(())
}

/// Commits transactions of nine records in three partitions, each with a position in the input.
pub(crate) fn commit_transactions(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let expected_bytes = turn.scale.bytes;
    for threads in [1, 8] {
        let options = PartitionedOptions { partitions: 3, threads, is_transactional: true, expected_bytes };
        if let Some((calls, elapsed)) = measure(turn, options, 9)? {
            turn.rate(format!("transactions, threads: {threads}"), calls, elapsed);
        }
    }
    Ok(())
}

/// Writes `batch` records per call on each thread until the time is up, and checks that the log has all of them.
/// Returns the number of timed calls and their duration, or `None` if the engine has no partitioned log.
fn measure(turn: &WorkloadRun<'_>, options: PartitionedOptions, batch: u64) -> Result<Option<(u64, Duration)>> {
    let Some(create) = turn.engine.create_partitioned else { return Ok(None) };
    let time = turn.scale.time * 2;
    thread::sleep(time); // let the device finish discarding deleted files
    let dir = turn.dir.join(options.threads.to_string());
    std::fs::create_dir(&dir)?;
    let log = create(&dir, options)?;
    rustix::fs::sync(); // or the first sync would flush earlier runs' data
    let all_are_ready = Barrier::new(options.threads.into());
    let run = Run { log: &*log, options, batch, time, values: Records::new(VALUE_BYTES), all_are_ready };
    let results: Vec<_> = thread::scope(|scope| {
        let run = &run;
        let writers: Vec<_> = (0..options.threads).map(|thread| scope.spawn(move || run.write(thread))).collect();
        writers.into_iter().map(|writer| writer.join().map_err(|_| "a thread panicked")?).collect::<Result<_>>()
    })?;
    let calls: u64 = results.iter().map(|timed| timed.calls).sum();
    let began = results.iter().map(|timed| timed.began).min().ok_or("no threads")?;
    let ended = results.iter().map(|timed| timed.ended).max().ok_or("no threads")?;
    if log.count_and_close()? != calls * batch + u64::from(options.threads) * u64::from(options.partitions) {
        return Err("the log has a different number of records than were appended".into());
    }
    Ok(Some((calls, ended - began)))
}

/// The state that the threads of one measurement share.
struct Run<'a> {
    log: &'a dyn PartitionedLog,
    options: PartitionedOptions,
    batch: u64,
    time: Duration,
    values: Records,
    all_are_ready: Barrier,
}

/// The timed calls of one thread.
struct TimedCalls {
    calls: u64,
    began: Instant,
    ended: Instant,
}

impl Run<'_> {
    /// Writes one record to each partition, so that all files exist, and then makes timed calls.
    fn write(&self, thread: u8) -> Result<TimedCalls> {
        let mut records: Vec<_> =
            (0..self.options.partitions).map(|number| self.record(thread, number.into())).collect();
        let writer = self.log.writer(thread).and_then(|mut write| write(&records).map(|()| write));
        self.all_are_ready.wait();
        let (mut write, mut calls, began) = (writer?, 0, Instant::now());
        while began.elapsed() < self.time {
            records.clear();
            records.extend((calls * self.batch..(calls + 1) * self.batch).map(|number| self.record(thread, number)));
            write(&records)?;
            calls += 1;
        }
        Ok(TimedCalls { calls, began, ended: Instant::now() })
    }

    /// Returns a thread's record with the given number. Each thread uses the partitions in turn.
    fn record(&self, thread: u8, number: u64) -> KeyedRecord<'_> {
        let partition = ((number + u64::from(thread)) % u64::from(self.options.partitions)) as u8;
        KeyedRecord { partition, key: (number << 8 | u64::from(thread)).to_be_bytes(), value: self.values.get(number) }
    }
}
