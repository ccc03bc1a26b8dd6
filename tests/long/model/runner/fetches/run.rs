//! The runner that executes fetch scripts on the engine and the model.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, Durability, ErrorKind, Fetched, Fetcher, Offset, Partition, Producer, ProducerConfig,
    ProducerRecord, TopicConfig, TopicPartition,
};

use super::super::batches::compare_batches;
use super::super::directory::Directory;
use super::batch::{TIMESTAMP, encode, value};
use super::model::{ExpectedFetch, Model};
use super::prepare::write_initial_log;
use super::script::{FetchPosition, InjectedBug, Limits, Op, PARTITIONS, Setup};
use super::wait::{PendingFetch, options};

/// Runs the operations in order, in a fresh directory. Finally closes the broker while fetches may still be waiting.
///
/// # Panics
///
/// If the engine's results differ from the model's. The script is printed in that case.
pub fn run(setup: &Setup, ops: &[Op]) {
    run_with_injected_bug(setup, ops, InjectedBug::Nothing);
}

/// Like [`run`], but with a bug injected into the model.
pub fn run_with_injected_bug(setup: &Setup, ops: &[Op], injected_bug: InjectedBug) {
    let mut script = ScriptPrinter { setup, ops, done: 0 };
    let mut run = ScriptRun::new(setup, injected_bug);
    for op in ops {
        run.step(op);
        script.done += 1;
    }
    (0..PARTITIONS).for_each(|number| run.drain(number, &EVERYTHING));
    run.step(&Op::Reopen);
    (0..PARTITIONS).for_each(|number| run.drain(number, &EVERYTHING));
}

const EVERYTHING: Limits = Limits { min: 1, max: 1 << 20, partition_max: 1 << 20, committed: false };

/// Prints the script and its progress if the test panics.
struct ScriptPrinter<'a> {
    setup: &'a Setup,
    ops: &'a [Op],
    done: usize,
}

impl Drop for ScriptPrinter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let ScriptPrinter { setup, ops, done } = self;
            eprintln!("after {done} of {} ops: {setup:?} {ops:?}", ops.len());
        }
    }
}

pub fn topic_config(setup: &Setup) -> TopicConfig {
    TopicConfig::new()
        .durability(if setup.fsync { Durability::Fsync } else { Durability::Os })
        .internal_segment_bytes(setup.segment_bytes as u64)
        .index_interval_bytes(setup.index_interval)
        .retention(None)
}

struct ScriptRun {
    model: Model,
    /// The pending fetches. Like the producers, they are dropped before the broker.
    waiting: Vec<PendingFetch>,
    /// The first producer writes each record as its own batch. The second batches records until it is flushed.
    producers: Option<[Producer; 2]>,
    broker: Option<Broker>,
    disk: SimulatedDisk,
    directory: Directory,
    /// Number of records sent.
    sent: usize,
    /// Elapsed simulated time in milliseconds.
    now: u64,
}

/// Maximum size in bytes of a batch with several records.
const BATCH_SIZE_MAX: usize = 4096;

impl ScriptRun {
    fn new(setup: &Setup, injected_bug: InjectedBug) -> Self {
        let directory = Directory::create();
        let mut model = Model::new(setup, injected_bug);
        write_initial_log(directory.dir(), &mut model);
        let mut run = ScriptRun {
            model,
            waiting: Vec::new(),
            producers: None,
            broker: None,
            disk: SimulatedDisk::new(),
            directory,
            sent: 10_000,
            now: 0,
        };
        run.open();
        if setup.initial.is_empty() {
            run.broker().create_topic("t", PARTITIONS as i32, topic_config(setup)).unwrap();
        }
        run
    }

    fn open(&mut self) {
        let Setup { broker_max, cross_segments, .. } = self.model.setup;
        let config = BrokerConfig::new().store_reserve_bytes(0);
        let config = config.fetch_max_bytes(broker_max).fetch_cross_segments(cross_segments);
        let broker = self.disk.open_broker(self.directory.dir(), config).unwrap();
        let recovery = broker.recovery();
        assert!(recovery.failed.is_empty() && recovery.cut_bytes() == 0, "{recovery}");
        let producer = |linger| {
            broker
                .producer(ProducerConfig::new().enable_idempotence(false).linger(linger).batch_size(BATCH_SIZE_MAX))
                .unwrap()
        };
        self.producers = Some([producer(Duration::ZERO), producer(Duration::from_secs(3600))]);
        self.broker = Some(broker);
    }

    fn step(&mut self, op: &Op) {
        match op {
            Op::Append { partition, count, value, together } => self.append(*partition, *count, *value, *together),
            Op::Sync => {
                Background::of(self.broker()).flush();
                (0..PARTITIONS).for_each(|number| self.model.sync(number));
            }
            Op::Fetch { position, limits } => self.fetch(position, limits),
            Op::FetchMany { fetch_positions, limits } => self.fetch_many(fetch_positions, limits),
            Op::Drain { partition, limits } => self.drain(*partition, limits),
            Op::Delete { position } => self.delete(position),
            Op::Wait { fetch_positions, limits, time } => self.wait(fetch_positions, limits, *time),
            Op::Poll => self.waiting.iter_mut().for_each(|waiting| {
                // No fetch may be ready here, because ready ones were completed after the previous step.
                assert!(waiting.poll().is_pending(), "a fetch became ready without being woken");
            }),
            Op::Drop { index } => {
                if !self.waiting.is_empty() {
                    self.waiting.swap_remove(index % self.waiting.len());
                }
            }
            Op::AdvanceClock { ms } => {
                self.now += ms;
                self.disk.clock().advance(Duration::from_millis(*ms));
                Background::of(self.broker()).run_timers();
            }
            Op::Reopen => self.reopen(),
        }
        self.check_pending_fetches();
        self.compare_bounds();
    }

    fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    fn partition(&self, number: usize) -> Arc<Partition> {
        self.broker().partition(&name(number)).unwrap()
    }

    fn fetch_positions(&self, fetch_positions: &[FetchPosition]) -> Vec<(usize, Offset)> {
        let offset = |position: &FetchPosition| {
            let log = &self.model.logs[position.partition];
            (position.partition, position.at.offset(log.start, log.end()))
        };
        fetch_positions.iter().map(offset).collect()
    }

    fn append(&mut self, number: usize, count: usize, len: usize, together: bool) {
        let len = len.min(self.model.setup.segment_bytes - 100);
        let mut values: Vec<_> = (0..count).map(|at| value(self.sent + at, len)).collect();
        self.sent += count;
        let limit = BATCH_SIZE_MAX.min(self.model.setup.segment_bytes);
        while together && limit < encode(0, values.len() as Offset, 0, &values).len() {
            values.pop();
        }
        let producers = self.producers.as_ref().unwrap();
        let producer = &producers[usize::from(together)];
        for value in &values {
            let record = ProducerRecord::new("t", value).partition(number as i32).timestamp(TIMESTAMP);
            producer.send(record).unwrap().detach();
        }
        if together {
            producer.flush().unwrap();
            self.model.append(number, values);
            self.model.sync(number);
        } else {
            values.into_iter().for_each(|value| self.model.append(number, vec![value]));
        }
    }

    fn fetch(&self, position: &FetchPosition, limits: &Limits) {
        let fetch_positions = self.fetch_positions(std::slice::from_ref(position));
        let (number, offset) = fetch_positions[0];
        // Fetch with the given limits, and then with exactly the returned size and one byte less.
        let len = self.fetch_at(number, offset, limits);
        for max in len.into_iter().flat_map(|len| [len, len.saturating_sub(1)]) {
            self.fetch_at(number, offset, &Limits { max, ..*limits });
            self.fetch_at(number, offset, &Limits { partition_max: max, ..*limits });
        }
    }

    /// Fetches and compares with the model. Returns the number of bytes, unless the fetch was expected to fail.
    fn fetch_at(&self, number: usize, offset: Offset, limits: &Limits) -> Option<usize> {
        let mut attempt = self.model.attempt(&[(number, offset)], limits);
        let result = attempt.results.remove(0);
        let len = result.as_ref().ok().map(|result| result.bytes.len());
        compare(self.partition(number).fetch(offset, &options(limits)), result);
        len
    }

    fn fetch_many(&self, fetch_positions: &[FetchPosition], limits: &Limits) {
        let mut fetch_positions = self.fetch_positions(fetch_positions);
        let mut fetcher = Fetcher::new(options(limits));
        for (number, offset) in &fetch_positions {
            fetcher.add(self.partition(*number), *offset).unwrap();
        }
        for _ in 0..3 {
            let attempt = self.model.attempt(&fetch_positions, limits);
            let returned_data: Vec<_> = attempt
                .results
                .iter()
                .map(|result| !result.as_ref().is_ok_and(|result| result.bytes.is_empty()))
                .collect();
            compare_all(fetcher.fetch(), attempt.results);
            if self.model.injected_bug != InjectedBug::NoRotation {
                let (served, kept) = fetch_positions
                    .iter()
                    .zip(returned_data)
                    .partition::<Vec<_>, _>(|(_, returned_data)| *returned_data);
                fetch_positions = kept.into_iter().chain(served).map(|(position, _)| *position).collect();
            }
            let expected: Vec<_> = fetch_positions.iter().map(|(number, offset)| (name(*number), *offset)).collect();
            let positions: Vec<_> =
                fetcher.positions().map(|(partition, offset)| (partition.clone(), offset)).collect();
            assert_eq!(positions, expected, "the order of the next fetch");
        }
    }

    /// Fetches repeatedly from the log start, and checks that the results add up to the whole log.
    fn drain(&self, number: usize, limits: &Limits) {
        let log = &self.model.logs[number];
        let mut offset = log.start;
        let mut bytes = Vec::new();
        while offset < log.visible {
            let fetched = self.partition(number).fetch(offset, &options(limits)).unwrap();
            assert!(offset < fetched.next_offset(), "a fetch should return the first batch regardless of the limits");
            fetched.slices().for_each(|slice| bytes.extend_from_slice(&slice));
            compare(Ok(fetched.clone()), self.model.attempt(&[(number, offset)], limits).results.remove(0));
            offset = fetched.next_offset();
        }
        let batches = log.batches.iter().filter(|batch| log.start < batch.end && batch.end <= log.visible);
        assert!(
            bytes.iter().eq(batches.flat_map(|batch| &batch.bytes)),
            "partition {number}: the fetched bytes should equal the appended bytes"
        );
    }

    fn delete(&mut self, position: &FetchPosition) {
        let (number, before) = self.fetch_positions(std::slice::from_ref(position))[0];
        let deleted = self.partition(number).delete_records(before);
        let expected = self.model.delete(number, before);
        assert_eq!(deleted.as_ref().map_err(|error| error.kind()), expected.as_ref());
    }

    fn wait(&mut self, fetch_positions: &[FetchPosition], limits: &Limits, time: Option<u64>) {
        let fetch_positions = self.fetch_positions(fetch_positions);
        let partitions = fetch_positions.iter().map(|(number, _)| self.partition(*number)).collect();
        let until = time.map(|ms| self.now + ms);
        let mut waiting = PendingFetch::new(fetch_positions, partitions, limits, time, until);
        let attempt = self.model.attempt(&waiting.fetch_positions, limits);
        match waiting.poll() {
            Poll::Ready(results) => {
                assert!(attempt.is_enough || time == Some(0), "the fetch returned although it should have waited");
                compare_all(results, attempt.results);
            }
            Poll::Pending => {
                assert!(!attempt.is_enough, "the fetch waits although enough data is available");
                self.waiting.push(waiting);
            }
        }
    }

    /// Checks that the pending fetches with enough data or an expired timeout are ready. The others must stay pending,
    /// even if they were woken.
    fn check_pending_fetches(&mut self) {
        let (model, now) = (&self.model, self.now);
        self.waiting.retain_mut(|waiting| {
            let attempt = model.attempt(&waiting.fetch_positions, &waiting.limits);
            let is_timed_out =
                waiting.until.is_some_and(|until| until <= now) && model.injected_bug != InjectedBug::NoTime;
            if attempt.must_wake || is_timed_out || (attempt.is_enough && waiting.is_woken()) {
                assert!(
                    waiting.is_woken(),
                    "the fetch was not woken: {:?} {:?}",
                    waiting.fetch_positions,
                    waiting.limits
                );
                let Poll::Ready(results) = waiting.poll() else {
                    panic!("the fetch still waits although it should be ready")
                };
                compare_all(results, attempt.results);
                return false;
            }
            assert!(!waiting.is_woken() || waiting.poll().is_pending(), "the fetch was ready too early");
            true
        });
    }

    /// Closes and reopens the broker. Every pending fetch must complete, with the available data or a `Closed` error.
    fn reopen(&mut self) {
        // Closing syncs all remaining data.
        self.producers = None;
        self.broker.take().unwrap().close().unwrap();
        (0..PARTITIONS).for_each(|number| self.model.sync(number));
        for mut waiting in std::mem::take(&mut self.waiting) {
            assert!(waiting.is_woken(), "closing the broker did not wake the fetch");
            let Poll::Ready(results) = waiting.poll() else {
                panic!("the fetch still waits after the broker was closed")
            };
            if cfg!(any(not(unix), thalweg_portable)) {
                continue; // without maps nothing can be read after a close
            }
            let attempt = self.model.attempt(&waiting.fetch_positions, &waiting.limits);
            for (result, expected) in results.into_iter().zip(attempt.results) {
                match result {
                    Err(error) if error.kind() == &ErrorKind::Closed => {
                        let is_empty = expected.is_ok_and(|result| result.bytes.is_empty());
                        assert!(
                            is_empty && !attempt.is_enough,
                            "the fetch failed with Closed although data was available"
                        );
                    }
                    result => compare(result, expected),
                }
            }
        }
        self.open();
    }

    fn compare_bounds(&self) {
        for (number, log) in self.model.logs.iter().enumerate() {
            let partition = self.partition(number);
            let bounds =
                (partition.log_start().unwrap(), partition.high_watermark().unwrap(), partition.log_end().unwrap());
            assert_eq!(bounds, (log.start, log.visible, log.end()), "{number}: log start, high watermark, log end");
        }
    }
}

fn name(number: usize) -> TopicPartition {
    TopicPartition::new("t", number as i32)
}

fn compare_all(results: Vec<thalweg::Result<Fetched>>, expected: Vec<Result<ExpectedFetch, ErrorKind>>) {
    assert_eq!(results.len(), expected.len());
    results.into_iter().zip(expected).for_each(|(result, expected)| compare(result, expected));
}

fn compare(fetched: thalweg::Result<Fetched>, expected: Result<ExpectedFetch, ErrorKind>) {
    let (fetched, expected) = match (fetched, expected) {
        (Ok(fetched), Ok(expected)) => (fetched, expected),
        (Err(error), Err(expected)) => return assert_eq!(error.kind(), &expected),
        (fetched, expected) => panic!("got {fetched:?}, expected {expected:?}"),
    };
    let bytes: Vec<u8> = fetched.slices().flat_map(|slice| slice.to_vec()).collect();
    assert_eq!((fetched.len(), fetched.is_empty()), (bytes.len(), bytes.is_empty()));
    assert_eq!(bytes.len(), expected.bytes.len());
    assert!(
        expected.next_offset.contains(&fetched.next_offset()),
        "got {fetched:?}, expected {:?}",
        expected.next_offset
    );
    assert!(bytes == expected.bytes, "the fetched bytes differ from the model's");
    assert_eq!((fetched.log_start(), fetched.high_watermark()), (expected.start, expected.visible));
    compare_batches(&fetched);
    let records = fetched.decode(true).unwrap();
    let found: Vec<_> =
        records.iter().map(|record| (record.offset(), record.value().unwrap_or_default().to_vec())).collect();
    assert_eq!(found, expected.records);
    assert!(
        expected.next_offset.contains(&records.next_offset()),
        "got {records:?}, expected {:?}",
        expected.next_offset
    );
    assert!(records.iter().all(|record| record.timestamp() == TIMESTAMP && record.key().is_none()));
}
