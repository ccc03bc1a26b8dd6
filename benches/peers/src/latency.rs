//! The latency workload: durable pushes at a fixed rate, for long enough to include the engines' housekeeping.
//!
//! A push's latency counts from the time at which it was due, so a stall delays every push that arrives during it. thalweg pushes
//! to job queues whose workers finish the jobs meanwhile. The other engines only append.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use thalweg::Broker;
use thalweg::queue::Queue;

use crate::Result;
use crate::engines::{KeyedRecord, PartitionedLog, PartitionedOptions, PartitionedWriter};
use crate::harness::{Records, WorkloadRun};

/// The start of the titles of this workload's tables.
pub(crate) const TITLE: &str = "latency, ";

const PERCENTILES: [f64; 5] = [50.0, 90.0, 99.0, 99.9, 99.99];
const INTERVAL: Duration = Duration::from_micros(500);
const PARTITIONS: u8 = 4;
const WORKERS_PER_QUEUE: usize = 2;

/// The threads take turns, so that a push need not wait for the previous call to return.
const THREADS: u8 = 8;

/// Makes 2,000 durable pushes of 1 KiB a second.
pub(crate) fn push_at_fixed_rate(turn: &mut WorkloadRun<'_>) -> Result<()> {
    let Some(create) = turn.engine.create_partitioned else { return Ok(()) };
    let (time, expected_bytes) = (turn.scale.latency_time, turn.scale.bytes);
    thread::sleep(time / 10); // let the device finish discarding deleted files
    let options =
        PartitionedOptions { partitions: PARTITIONS, threads: THREADS, is_transactional: false, expected_bytes };
    let log = if turn.engine.name == "thalweg" { Queues::create(turn.dir)? } else { create(turn.dir, options)? };
    rustix::fs::sync();
    let (values, count) = (Records::new(1 << 10), time.div_duration_f64(INTERVAL) as u32);
    let began = Instant::now() + time / 100;
    let push = |thread: u8| -> Result<Histogram<u64>> {
        let (mut write, mut nanos) = (log.writer(thread)?, Histogram::new(3)?);
        for number in (thread.into()..count).step_by(THREADS.into()) {
            let (due, key) = (began + INTERVAL * number, u64::from(number).to_be_bytes());
            thread::sleep(due.saturating_duration_since(Instant::now()));
            write(&[KeyedRecord { partition: thread % PARTITIONS, key, value: values.get(number.into()) }])?;
            nanos.record(due.elapsed().as_nanos() as u64)?;
        }
        Ok(nanos)
    };
    let mut nanos = Histogram::<u64>::new(3)?;
    thread::scope(|scope| -> Result<()> {
        for pusher in Vec::from_iter((0..THREADS).map(|thread| scope.spawn(move || push(thread)))) {
            nanos.add(pusher.join().map_err(|_| "a thread panicked")??)?;
        }
        Ok(())
    })?;
    if log.count_and_close()? != u64::from(count) {
        return Err("the engine has a different number of records than were pushed".into());
    }
    for percentile in PERCENTILES {
        turn.millis(&format!("{TITLE}p{percentile}"), Duration::from_nanos(nanos.value_at_percentile(percentile)));
    }
    Ok(())
}

/// One job queue for each partition, with running workers.
struct Queues {
    queues: Vec<Queue>,
    workers: Vec<thread::JoinHandle<thalweg::Result<()>>>,
    broker: Broker,
}

impl Queues {
    fn create(dir: &Path) -> Result<Box<dyn PartitionedLog>> {
        let broker = Broker::open(dir)?;
        let queues = (0..PARTITIONS).map(|number| broker.queue(&format!("queue-{number}")));
        let queues = queues.collect::<thalweg::Result<Vec<_>>>()?;
        let work = |queue: Queue| thread::spawn(move || queue.work(WORKERS_PER_QUEUE, |_| ()).map(drop));
        Ok(Box::new(Queues { workers: queues.iter().cloned().map(work).collect(), queues, broker }))
    }
}

impl PartitionedLog for Queues {
    fn writer(&self, _: u8) -> Result<PartitionedWriter<'_>> {
        let push =
            |record: &KeyedRecord<'_>| self.queues[usize::from(record.partition)].push(record.value)?.wait().map(drop);
        Ok(Box::new(move |records| Ok(records.iter().try_for_each(push)?)))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        let mut count = 0;
        for (queue, worker) in self.queues.iter().zip(self.workers) {
            count += queue
                .describe()?
                .partitions
                .iter()
                .map(|state| self.broker.partition(&state.partition)?.log_end())
                .sum::<thalweg::Result<i64>>()?;
            queue.close(Duration::from_secs(5))?;
            worker.join().map_err(|_| "a thread panicked")??;
        }
        self.broker.close()?;
        Ok(count as u64)
    }
}
