//! A stress test with a thousand waiting fetches and two appending threads, in which no wake-up may be lost.
//!
//! The defaults are those of the full search (`THALWEG_FULL`). Plain `cargo test` runs a smaller sample.
//!
//! | variable | default | |
//! |---|---|---|
//! | `THALWEG_STRESS_ROUNDS` | 200000 | waits that must complete |
//!
//! The readers form groups. Each group has two partitions, one per appender, and its readers wait for one of them or
//! for both, as tasks or as threads. A round is a few batches in both partitions. The next round starts only when every
//! reader of the group has all of them. So no later append can mask a lost wake-up: the group stalls, and the test
//! reports it.
//!
//! The fastest readers register for the next round while the appenders are writing it. Segments are small, so most
//! rounds cross a segment boundary in some partition.

#![expect(clippy::unwrap_used, reason = "tests should panic where they fail")]

#[path = "../../src/search_size.rs"]
mod search_size;

use std::collections::VecDeque;
use std::future::Future;
use std::io::Write;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use search_size::search_size;
use thalweg::{
    Broker, Durability, FetchOptions, Fetched, Fetcher, Offset, Partition, Producer, ProducerConfig, ProducerRecord,
    TopicConfig, TopicPartition,
};

/// The environment variable for the number of waits that must complete.
const ROUNDS: &str = "THALWEG_STRESS_ROUNDS";

const GROUPS: usize = 32;

/// Async readers per group. A third each wait for the first partition, the second, and both.
const TASKS: usize = 31;

/// The total number of readers. Every second group also has a blocking one.
const WAITERS: usize = GROUPS * TASKS + GROUPS / 2;

/// Threads that poll the tasks.
const EXECUTORS: usize = 2;

/// The number of single-record batches per round and partition. `BATCH` is the size of each in bytes.
const BATCHES: usize = 3;
const BATCH: usize = 100;

/// The segment size in bytes, which holds a few rounds.
const SEGMENT: u64 = 2500;

/// If no wait completes for this long, a wake-up was lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn concurrent_fetches_lose_no_wake_up() {
    let waits: usize = std::env::var(ROUNDS).map_or(search_size(20_000, 200_000), |waits| waits.parse().unwrap());
    let rounds = waits.div_ceil(WAITERS);
    let memory = std::path::Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(SEGMENT);
    broker.create_topic("t", 2 * GROUPS as i32, config).unwrap();
    let test = Arc::new(StressTest::new(&broker, rounds));

    let (ended, has_ended) = channel();
    let run = |run: Box<dyn FnOnce() + Send>| {
        let ended = ended.clone();
        thread::spawn(move || {
            run();
            ended.send(()).unwrap();
        })
    };
    let mut threads = Vec::new();
    for side in 0..2 {
        let (test, producer) =
            (Arc::clone(&test), broker.producer(ProducerConfig::new().linger(Duration::ZERO)).unwrap());
        let appender = run(Box::new(move || test.append(side, &producer)));
        threads.push(appender);
    }
    test.appenders.set(threads.iter().map(|appender| appender.thread().clone()).collect()).unwrap();
    threads.iter().for_each(|appender| appender.thread().unpark());
    for group in (0..GROUPS).step_by(2) {
        let test = Arc::clone(&test);
        threads.push(run(Box::new(move || test.block(group))));
    }
    for number in 0..EXECUTORS {
        let test = Arc::clone(&test);
        threads.push(run(Box::new(move || test.execute(number))));
    }
    for _ in 0..threads.len() {
        test.wait_with_watchdog(|| has_ended.recv_timeout(STALL_TIMEOUT));
    }
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    print_uncaptured(&format!("{WAITERS} readers on {} partitions in {GROUPS} groups: {}", 2 * GROUPS, test.counts()));
    assert!(waits as u64 <= test.waits.load(Ordering::Relaxed));
}

struct StressTest {
    rounds: usize,
    groups: Vec<ReaderGroup>,
    appenders: OnceLock<Vec<Thread>>,
    /// The number of completed waits. `pending` counts the async fetches that were not ready on their first poll.
    waits: AtomicU64,
    pending: AtomicU64,
    /// The number of task polls that a wake-up caused.
    woken: AtomicU64,
}

struct ReaderGroup {
    partitions: [Arc<Partition>; 2],
    /// The round that is being appended, or is next.
    round: AtomicUsize,
    /// The number of readers that have not read the whole round yet.
    missing: AtomicUsize,
    size: usize,
}

/// A reader of one group, and the condition that it waits for.
struct Reader {
    test: Arc<StressTest>,
    group: usize,
    /// The first partition, the second, or both.
    choice: PartitionChoice,
    /// The maximum number of batches that one fetch waits for.
    batches: usize,
}

#[derive(Clone, Copy)]
enum PartitionChoice {
    One(usize),
    Both,
}

impl StressTest {
    fn new(broker: &Broker, rounds: usize) -> Self {
        let partition = |number: usize| broker.partition(&TopicPartition::new("t", number as i32)).unwrap();
        let group = |number: usize| {
            let size = TASKS + usize::from(number.is_multiple_of(2));
            ReaderGroup {
                partitions: [partition(2 * number), partition(2 * number + 1)],
                round: AtomicUsize::new(0),
                missing: AtomicUsize::new(size),
                size,
            }
        };
        StressTest {
            rounds,
            groups: (0..GROUPS).map(group).collect(),
            appenders: OnceLock::new(),
            waits: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            woken: AtomicU64::new(0),
        }
    }

    /// Appends round after round to one partition of each group.
    fn append(&self, side: usize, producer: &Producer) {
        while self.appenders.get().is_none() {
            thread::park();
        }
        let mut appended = [0; GROUPS];
        while appended.iter().any(|rounds| *rounds < self.rounds) {
            let mut has_appended = false;
            for (number, (group, appended)) in self.groups.iter().zip(&mut appended).enumerate() {
                if *appended < self.rounds && *appended <= group.round.load(Ordering::Acquire) {
                    for _ in 0..BATCHES {
                        let record = ProducerRecord::new("t", &[7; BATCH - 68]).partition((2 * number + side) as i32);
                        producer.send(record).unwrap().wait().unwrap();
                    }
                    *appended += 1;
                    has_appended = true;
                }
            }
            if !has_appended {
                thread::park(); // the reader that finishes a round unparks this thread
            }
        }
    }

    /// Records that a reader has read the whole round. The group's last reader starts the next round.
    fn finish_round(&self, number: usize) {
        let group = &self.groups[number];
        if group.missing.fetch_sub(1, Ordering::AcqRel) == 1 {
            group.missing.store(group.size, Ordering::Relaxed);
            group.round.fetch_add(1, Ordering::Release);
            self.appenders.get().into_iter().flatten().for_each(Thread::unpark);
        }
    }

    /// Runs a blocking reader for `group`.
    fn block(self: &Arc<Self>, group: usize) {
        let choice = [PartitionChoice::One(0), PartitionChoice::Both, PartitionChoice::One(1), PartitionChoice::Both]
            [group / 2 % 4];
        let reader = Reader { test: Arc::clone(self), group, choice, batches: 1 + group / 2 % BATCHES };
        reader.run_blocking();
    }

    /// Polls this executor's share of the async readers until they have all finished.
    fn execute(self: &Arc<Self>, executor: usize) {
        let queue = Arc::new(RunQueue::default());
        let readers = (0..GROUPS * TASKS).filter(|number| number % EXECUTORS == executor).map(|number| {
            let (group, of_group) = (number / TASKS, number % TASKS);
            let choice = [PartitionChoice::One(0), PartitionChoice::One(1), PartitionChoice::Both][of_group % 3];
            Reader { test: Arc::clone(self), group, choice, batches: 1 + of_group / 3 % BATCHES }
        });
        type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
        let mut tasks: Vec<Option<Task>> = readers.map(|reader| Some(Box::pin(reader.run_async()) as Task)).collect();
        let wakers: Vec<_> = (0..tasks.len())
            .map(|index| Arc::new(TaskWaker { queue: Arc::clone(&queue), index, queued: AtomicBool::new(false) }))
            .collect();
        wakers.iter().for_each(|waker| waker.wake_by_ref());
        let mut left = tasks.len();
        while 0 < left {
            let index = queue.pop();
            wakers[index].queued.store(false, Ordering::Release);
            self.woken.fetch_add(1, Ordering::Relaxed);
            let Some(task) = &mut tasks[index] else { continue };
            let waker = Waker::from(Arc::clone(&wakers[index]));
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                tasks[index] = None;
                left -= 1;
            }
        }
    }

    fn counts(&self) -> String {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        format!(
            "{} rounds, {} waits completed, {} async fetches had to wait, {} task wake-ups",
            self.rounds * GROUPS,
            load(&self.waits),
            load(&self.pending),
            load(&self.woken)
        )
    }

    /// Calls `wait` until it succeeds. If no fetch completed during a timeout, aborts the process, because the stalled
    /// threads would never exit.
    fn wait_with_watchdog(&self, wait: impl Fn() -> Result<(), RecvTimeoutError>) {
        loop {
            let before = self.waits.load(Ordering::Relaxed);
            if wait().is_ok() {
                return;
            }
            if self.waits.load(Ordering::Relaxed) == before {
                for (number, group) in self.groups.iter().enumerate() {
                    let (round, missing) = (group.round.load(Ordering::Relaxed), group.missing.load(Ordering::Relaxed));
                    let ends = group.partitions.each_ref().map(|partition| partition.high_watermark().unwrap());
                    if round < self.rounds {
                        print_uncaptured(&format!(
                            "group {number}: round {round}, {missing} of {} wait, ends {ends:?}",
                            group.size
                        ));
                    }
                }
                print_uncaptured(&format!("a wake-up was lost: no progress for {STALL_TIMEOUT:?}; {}", self.counts()));
                std::process::abort();
            }
        }
    }
}

/// Prints a line that bypasses the test harness's capture, so that it is visible after an abort.
fn print_uncaptured(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

impl Reader {
    fn partitions(&self) -> Vec<Arc<Partition>> {
        let partitions = &self.test.groups[self.group].partitions;
        match self.choice {
            PartitionChoice::One(side) => vec![Arc::clone(&partitions[side])],
            PartitionChoice::Both => partitions.to_vec(),
        }
    }

    /// Returns the number of bytes to wait for while `missing` records of the round are unread.
    fn min_bytes(&self, missing: i64) -> usize {
        let batches = match self.choice {
            PartitionChoice::One(_) => self.batches,
            PartitionChoice::Both => 2 * BATCHES - self.batches + 1, // more than one partition alone can provide
        };
        BATCH * batches.min(missing as usize)
    }

    fn options(&self, missing: i64) -> FetchOptions {
        FetchOptions::new().min_bytes(self.min_bytes(missing)).max_wait(Duration::MAX)
    }

    /// Checks that a fetch returned at least its `min_bytes`, and counts the wait.
    fn record_fetch(&self, fetched: &[Fetched], missing: i64) {
        let bytes: usize = fetched.iter().map(Fetched::len).sum();
        assert!(self.min_bytes(missing) <= bytes, "{bytes} bytes are not enough");
        self.test.waits.fetch_add(1, Ordering::Relaxed);
    }

    async fn run_async(self) {
        let partitions = self.partitions();
        let mut offsets = vec![0; partitions.len()];
        for round in 1..=self.test.rounds {
            while let missing @ 1.. = missing(&offsets, round) {
                let fetched = match &partitions[..] {
                    [partition] => {
                        let fetched = CountPending {
                            test: &self.test,
                            inner: partition.fetch_async(offsets[0], &self.options(missing)),
                            polled: false,
                        };
                        vec![fetched.await.unwrap()]
                    }
                    _ => {
                        let mut fetcher = self.fetcher(&partitions, &offsets, missing);
                        let fetched =
                            CountPending { test: &self.test, inner: fetcher.fetch_async(), polled: false }.await;
                        fetched.into_iter().map(Result::unwrap).collect()
                    }
                };
                self.record_fetch(&fetched, missing);
                advance(&partitions, &mut offsets, &fetched);
            }
            self.test.finish_round(self.group);
        }
    }

    fn run_blocking(self) {
        let partitions = self.partitions();
        let mut offsets = vec![0; partitions.len()];
        for round in 1..=self.test.rounds {
            while let missing @ 1.. = missing(&offsets, round) {
                let fetched = match &partitions[..] {
                    [partition] => vec![partition.fetch(offsets[0], &self.options(missing)).unwrap()],
                    _ => {
                        let mut fetcher = self.fetcher(&partitions, &offsets, missing);
                        fetcher.fetch().into_iter().map(Result::unwrap).collect()
                    }
                };
                self.record_fetch(&fetched, missing);
                advance(&partitions, &mut offsets, &fetched);
            }
            self.test.finish_round(self.group);
        }
    }

    fn fetcher(&self, partitions: &[Arc<Partition>], offsets: &[Offset], missing: i64) -> Fetcher {
        let mut fetcher = Fetcher::new(self.options(missing));
        for (partition, offset) in partitions.iter().zip(offsets) {
            fetcher.add(Arc::clone(partition), *offset).unwrap();
        }
        fetcher
    }
}

/// Returns how many records up to the end of `round` a reader at these offsets has not read.
fn missing(offsets: &[Offset], round: usize) -> i64 {
    offsets.iter().map(|offset| (round * BATCHES) as i64 - offset).sum()
}

fn advance(partitions: &[Arc<Partition>], offsets: &mut [Offset], fetched: &[Fetched]) {
    for fetched in fetched {
        let index = partitions.iter().position(|partition| partition.name() == fetched.partition()).unwrap();
        assert!(offsets[index] <= fetched.next_offset());
        offsets[index] = fetched.next_offset();
    }
}

/// A future wrapper that counts the fetch as pending if its first poll is not ready.
struct CountPending<'a, F> {
    test: &'a StressTest,
    inner: F,
    polled: bool,
}

impl<F: Future + Unpin> Future for CountPending<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let polled = Pin::new(&mut self.inner).poll(context);
        if polled.is_pending() && !std::mem::replace(&mut self.polled, true) {
            self.test.pending.fetch_add(1, Ordering::Relaxed);
        }
        polled
    }
}

/// The executor's queue of woken tasks.
#[derive(Default)]
struct RunQueue {
    tasks: Mutex<VecDeque<usize>>,
    not_empty: Condvar,
}

impl RunQueue {
    fn pop(&self) -> usize {
        let mut tasks = self.not_empty.wait_while(self.tasks.lock().unwrap(), |tasks| tasks.is_empty()).unwrap();
        tasks.pop_front().unwrap()
    }
}

struct TaskWaker {
    queue: Arc<RunQueue>,
    index: usize,
    queued: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::AcqRel) {
            self.queue.tasks.lock().unwrap().push_back(self.index);
            self.queue.not_empty.notify_one();
        }
    }
}
