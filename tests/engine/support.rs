//! Helpers shared by the engine tests.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::scheduler::locks::{Condvar, Mutex};
use thalweg::scheduler::{Simulation, elapsed, thread};
use thalweg::simulation::{Attempt, Background, Cut, Held, Observer, SimulatedDisk, Survival};
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, Durability, Error, ErrorKind, Offset, Producer,
    ProducerConfig,
};
use thalweg::{
    FetchOptions, Partition, ProducerRecord, ReadMode, ReadOnlyBroker, RecordMetadata, Result, TopicConfig,
    TopicPartition,
};

use crate::read_mode;

pub(crate) use crate::random::Random;

/// Runs `test` and the threads that it starts in virtual time, with fixed random numbers. A thread runs until it blocks, so a
/// sleep of any length lets all others get as far as they can.
///
/// The test must block only through the broker, this module and [`thalweg::scheduler`].
#[track_caller]
pub(crate) fn in_virtual_time(test: impl FnOnce() + Send + 'static) {
    // The time slice is finite only so that a busy loop is reported.
    simulate(Simulation { time_slice: 5_000_000, ..Simulation::new(0) }, test);
}

/// Like [`in_virtual_time`], but runs `test` under `count` schedules that preempt and stall threads. All of them must pass.
#[track_caller]
pub(crate) fn with_schedules(count: u64, test: impl FnOnce() + Clone + Send + 'static) {
    for seed in 0..count {
        let (time_slice, stall_max) = ([100, 20, 4][seed as usize % 3], Duration::from_micros(200));
        simulate(Simulation { time_slice, stall_max, ..Simulation::new(seed) }, test.clone());
    }
}

#[track_caller]
fn simulate(simulation: Simulation, test: impl FnOnce() + Send + 'static) {
    assert_eq!(simulation.run(test).failure, None, "seed {}", simulation.seed);
}

/// Asserts that `expected` has passed since the virtual time `start`. It compares whole milliseconds, because each reading of
/// the clock advances it slightly.
#[track_caller]
pub(crate) fn assert_elapsed(start: Duration, expected: Duration) {
    let passed = elapsed() - start;
    assert_eq!(passed.as_millis(), expected.as_millis(), "{passed:?} have passed");
}

/// Panics without calling the panic hook, which would fail a test in virtual time.
pub(crate) fn panic_on_purpose() -> ! {
    std::panic::resume_unwind(Box::new("an intentional panic"))
}

/// Overwrites the bytes at `pos` in place, so that existing memory maps of the file see the change.
pub(crate) fn overwrite(path: &Path, pos: usize, bytes: &[u8]) {
    let mut file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.seek(SeekFrom::Start(pos as u64)).unwrap();
    file.write_all(bytes).unwrap();
}

/// A temporary data directory, removed on drop.
pub(crate) struct TestDir {
    pub(crate) dir: tempfile::TempDir,
}

impl TestDir {
    pub(crate) fn new() -> Self {
        TestDir { dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn open(&self) -> Broker {
        open(self.dir.path()).unwrap()
    }

    pub(crate) fn open_with(&self, config: BrokerConfig) -> Broker {
        Broker::open_with(self.dir.path(), config.read_mode(read_mode())).unwrap()
    }

    /// Opens a broker and creates topic `t`.
    pub(crate) fn open_with_topic(&self, partitions: i32, config: TopicConfig) -> Broker {
        let broker = self.open();
        broker.create_topic("t", partitions, config).unwrap();
        broker
    }

    /// Rewrites the topic file of `t` with `state`, which marks the topic as being created or deleted.
    pub(crate) fn set_topic_state(&self, state: &str) {
        let path = self.dir.path().join("t.topic");
        let text = std::fs::read_to_string(&path).unwrap();
        let (body, _) = text.rsplit_once("crc32=").unwrap();
        let body = body.replacen("version=1\n", &format!("version=1\nstate={state}\n"), 1);
        std::fs::write(path, format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))).unwrap();
    }

    /// Returns the sorted names of the directory entries that belong to topic `t`.
    pub(crate) fn topic_entries(&self) -> Vec<String> {
        let names = std::fs::read_dir(self.dir.path()).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name.starts_with("t-") || name.starts_with("t.")).collect();
        names.sort();
        names
    }

    /// Returns the path of a file in partition `t-0`.
    pub(crate) fn file(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join("t-0").join(name)
    }
}

/// Opens a broker with the read mode of this test run.
pub(crate) fn open(path: impl AsRef<Path>) -> Result<Broker> {
    Broker::open_with(path, BrokerConfig::new().read_mode(read_mode()))
}

/// Opens a read-only broker with the read mode of this test run.
pub(crate) fn open_read_only(path: impl AsRef<Path>) -> Result<ReadOnlyBroker> {
    ReadOnlyBroker::open_with(path, BrokerConfig::new().read_mode(read_mode()))
}

/// Returns true, and prints a notice, if a test that inspects memory maps must be skipped.
pub(crate) fn skip_without_mmap() -> bool {
    let has_none = read_mode() != ReadMode::Mmap || cfg!(not(target_os = "linux"));
    if has_none {
        println!("skipped: segments are not mapped, or this platform cannot list maps");
    }
    has_none
}

/// Returns a topic configuration whose appends do not wait for fsync.
pub(crate) fn no_fsync() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}

pub(crate) fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

/// Creates a producer that does not wait for missing topics.
pub(crate) fn producer(broker: &Broker) -> Producer {
    broker.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap()
}

/// Returns whether `error` is `UnknownTopicOrPartition`, or a timeout caused by it.
pub(crate) fn is_unknown_topic(error: &Error) -> bool {
    let is_timeout = matches!(error.kind(), ErrorKind::Timeout { .. });
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<Error>());
    matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. })
        || is_timeout && cause.is_some_and(is_unknown_topic)
}

/// Sends each value to partition `t-0` in its own batch, and returns the offsets.
pub(crate) fn send_each<V: AsRef<[u8]>>(broker: &Broker, values: impl IntoIterator<Item = V>) -> Vec<Offset> {
    let producer = producer(broker);
    let send = |value: V| producer.send(ProducerRecord::new("t", &value).partition(0)).unwrap().wait().unwrap().offset;
    values.into_iter().map(send).collect()
}

/// Creates a consumer in `group` that starts at the earliest offset and does not auto-commit.
pub(crate) fn consumer(broker: &Broker, group: &str) -> Consumer {
    let config = ConsumerConfig::new().group_id(group).auto_offset_reset(AutoOffsetReset::Earliest);
    broker.consumer(config.enable_auto_commit(false)).unwrap()
}

/// Polls until `count` records have arrived, and returns the partition, offset and value of each.
pub(crate) fn poll_values(consumer: &mut Consumer, count: usize) -> Vec<(i32, Offset, Vec<u8>)> {
    let mut values = Vec::new();
    while values.len() < count {
        let records = consumer.poll(Duration::from_secs(10)).unwrap();
        assert!(!records.is_empty(), "received {} of {count} records", values.len());
        values.extend(
            records
                .iter()
                .map(|record| (record.partition(), record.offset(), record.value().unwrap_or_default().to_vec())),
        );
    }
    values
}

/// Fetches all values of partition `t-0` below the high watermark.
pub(crate) fn all_values(broker: &Broker) -> Vec<Vec<u8>> {
    let partition = broker.partition(&tp(0)).unwrap();
    let (mut offset, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
    let mut values = Vec::new();
    while offset < end {
        let records = partition.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        values.extend(records.iter().map(|record| record.value().unwrap_or_default().to_vec()));
        offset = records.next_offset();
    }
    values
}

/// A broker on a simulated disk and clock, without background threads. The test triggers syncs and advances time.
pub(crate) struct SimulatedBroker {
    pub(crate) broker: Broker,
    pub(crate) disk: SimulatedDisk,
    pub(crate) store: TestDir,
}

impl SimulatedBroker {
    pub(crate) fn new(config: BrokerConfig) -> Self {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        SimulatedBroker {
            broker: disk.open_broker(store.dir.path(), config.read_mode(read_mode())).unwrap(),
            disk,
            store,
        }
    }

    /// Creates a simulated broker with topic `t`.
    pub(crate) fn with_topic(partitions: i32, config: TopicConfig) -> Self {
        let simulated = SimulatedBroker::new(BrokerConfig::new());
        simulated.broker.create_topic("t", partitions, config).unwrap();
        simulated
    }

    /// Opens a copy of the directory that has only what was synced.
    pub(crate) fn after_power_cut(&self) -> Self {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let cut = Cut { at: self.disk.operations(), survival: Survival::Nothing, seed: 0 };
        self.disk.cut(&cut).write(self.store.dir.path(), store.dir.path()).unwrap();
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new().read_mode(read_mode())).unwrap();
        SimulatedBroker { broker, disk, store }
    }

    /// Syncs all partitions, which moves their high watermarks to the log ends.
    pub(crate) fn sync_all(&self) {
        Background::of(&self.broker).flush();
    }

    /// Advances the clock and runs the timers that are due.
    pub(crate) fn advance(&self, time: Duration) {
        self.disk.clock().advance(time);
        Background::of(&self.broker).run_timers();
    }
}

/// Calls `hook` before each operation of `disk`, until the disk's observer is removed.
pub(crate) fn before_each_operation(disk: &SimulatedDisk, hook: impl Fn(Attempt<'_>) + Send + Sync + 'static) {
    struct Hook<F>(F);
    impl<F: Fn(Attempt<'_>) + Send + Sync> Observer for Hook<F> {
        fn before(&self, attempt: Attempt<'_>) {
            self.0(attempt);
        }

        fn on_failure(&self, _: Attempt<'_>, _: &std::io::Error) {}
    }
    disk.set_observer(Some(Arc::new(Hook(hook))));
}

/// Appends one batch of ten records and exactly `size` bytes, without waiting for the acknowledgement.
pub(crate) fn send_batch(broker: &Broker, partition: i32, size: usize) {
    const HEADER: usize = 61;
    /// Overhead of a record whose value has at least 64 bytes: two 2-byte lengths and five 1-byte fields.
    const FRAME: usize = 9;
    let share = (size - HEADER) / 10;
    let last = size - HEADER - 9 * share;
    let producer = broker.producer(ProducerConfig::new().batch_size(size).linger(Duration::from_secs(3600))).unwrap();
    for len in std::iter::repeat_n(share, 9).chain([last]) {
        let value = vec![7; len - FRAME];
        producer.send(ProducerRecord::new("t", &value).partition(partition).timestamp(1000)).unwrap().detach();
    }
}

/// A waker that counts its wake-ups.
#[derive(Default)]
pub(crate) struct WakeCounter(AtomicUsize);

impl WakeCounter {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    /// Polls `future` once with this waker.
    pub(crate) fn poll<F: Future + Unpin>(self: &Arc<Self>, future: &mut F) -> Poll<F::Output> {
        Pin::new(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }
}

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Unwraps `Poll::Ready`, and panics on `Poll::Pending`.
#[track_caller]
pub(crate) fn ready<T>(poll: Poll<T>) -> T {
    match poll {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the future is still pending"),
    }
}

/// Runs a future on this thread.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    struct Signal {
        is_woken: Mutex<bool>,
        changed: Condvar,
    }
    impl Wake for Signal {
        fn wake(self: Arc<Self>) {
            *self.is_woken.lock() = true;
            self.changed.notify_one();
        }
    }
    let signal = Arc::new(Signal { is_woken: Mutex::new(false), changed: Condvar::new() });
    let waker = Waker::from(Arc::clone(&signal));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => {
                signal.changed.wait_while(&mut signal.is_woken.lock(), |is_woken| !std::mem::take(is_woken))
            }
        }
    }
}

/// Starts a fetch without a timeout and asserts that its first poll is pending. Returns the future and its waker.
pub(crate) fn pending_fetch(
    partition: &Arc<Partition>,
    offset: Offset,
    options: FetchOptions,
) -> (thalweg::FetchFuture, Arc<WakeCounter>) {
    let (mut future, wakes) = (partition.fetch_async(offset, &options.max_wait(Duration::MAX)), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending(), "the fetch should be pending");
    assert_eq!(wakes.count(), 0);
    (future, wakes)
}

/// A timeout that never expires, even if it starts on a simulated clock, which lies far in the past.
pub(crate) const FOREVER: Duration = Duration::from_secs(1000 * 365 * 86_400);

/// Longer than any test takes by the real clock.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Returns a value whose single-record batch, without key or headers, has exactly `size` bytes.
pub(crate) fn value_for_batch_size(size: usize) -> Vec<u8> {
    const HEADER: usize = 61;
    const FRAME: usize = 9; // as in `send_batch`
    vec![7; size - HEADER - FRAME]
}

/// Spins until another thread makes a condition true. Panics with `what` if that takes too long.
#[track_caller]
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..50_000_000 {
        if condition() {
            return;
        }
        thread::yield_now();
    }
    panic!("timed out waiting for: {what}");
}

/// Waits until all of `buffer.memory` is free. The writer may release a batch's memory just after acknowledging it.
#[track_caller]
pub(crate) fn assert_memory_released(producer: &Producer) {
    eventually("release of all buffer.memory", || {
        let stats = producer.stats();
        stats.buffer_available_bytes == stats.buffer_total_bytes
    });
}

/// Returns the bytes of `buffer.memory` that are in use.
pub(crate) fn used_memory(producer: &Producer) -> u64 {
    let stats = producer.stats();
    stats.buffer_total_bytes - stats.buffer_available_bytes
}

/// Sends a record to `t-0` on a new thread and blocks its disk write until the returned `Held` is dropped. Meanwhile,
/// other senders queue their batches for that thread.
pub(crate) fn stall_writer<'scope>(
    scope: &thread::Scope<'scope, '_>,
    disk: &SimulatedDisk,
    producer: &'scope Producer,
    value: Vec<u8>,
) -> (Held, thread::ScopedJoinHandle<'scope, Result<RecordMetadata>>) {
    let held = disk.hold_writes();
    let writer = scope.spawn(move || producer.send(ProducerRecord::new("t", &value).partition(0))?.wait());
    held.wait_for(1);
    (held, writer)
}

/// Aborts the process with a message unless it is dropped in time, so that a hanging test is identified.
pub(crate) struct Watchdog {
    _end: Sender<()>,
}

impl Watchdog {
    pub(crate) fn new(what: &'static str) -> Self {
        let (end, ended) = channel::<()>();
        std::thread::spawn(move || {
            if ended.recv_timeout(Duration::from_secs(30)) == Err(RecvTimeoutError::Timeout) {
                println!("HANG: {what}");
                std::process::abort();
            }
        });
        Watchdog { _end: end }
    }
}

/// Returns the values in `partition`, by offset.
pub(crate) fn values_by_offset(partition: &Partition) -> BTreeMap<i64, String> {
    let (found, outcome) = values_before_error(partition);
    outcome.unwrap();
    found
}

/// Returns the values that precede the first unreadable batch of `partition`, and the result of the last fetch.
pub(crate) fn values_before_error(partition: &Partition) -> (BTreeMap<i64, String>, Result<()>) {
    let (mut next, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
    let mut found = BTreeMap::new();
    while next < end {
        let fetched = match partition.fetch(next, &FetchOptions::new()) {
            Ok(fetched) => fetched,
            Err(error) => return (found, Err(error)),
        };
        let records = fetched.decode(true).unwrap();
        assert!(!records.is_empty(), "no records at offset {next}, below the high watermark {end}");
        for record in records.iter() {
            found.insert(record.offset(), String::from_utf8_lossy(record.value().unwrap()).into_owned());
            next = record.offset() + 1;
        }
    }
    (found, Ok(()))
}

/// Returns true if the test `name` is the only test in this process. Otherwise runs it in a child process, asserts that it
/// passes there, and returns false. Tests that measure the memory of the whole process need this isolation.
#[cfg(target_os = "linux")]
pub(crate) fn enter_own_process(name: &str) -> bool {
    const CHILD: &str = "THALWEG_CHILD_TEST";
    if std::env::var_os(CHILD).is_some() {
        return true;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", name]).env(CHILD, "1").output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{name}: {}{stderr}{stdout}", output.status);
    false
}
