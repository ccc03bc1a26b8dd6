//! Fetch futures with wakers that panic or call back into the broker, and futures that are leaked or dropped.

#![cfg(target_os = "linux")]

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::scheduler::locks::Mutex;
use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::SimulatedDisk;
use thalweg::{
    Broker, BrokerConfig, Durability, ErrorKind, FetchFuture, FetchOptions, Fetcher, Partition, ProducerConfig,
    ProducerRecord, TopicConfig, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{Watchdog, assert_elapsed, block_on, in_virtual_time, panic_on_purpose};

/// A `max_wait` in milliseconds that outlasts each test, so that its expiry cannot stand in for a lost wake-up.
const HOUR: u64 = 3_600_000;

fn dir() -> tempfile::TempDir {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

fn open(partitions: i32) -> (tempfile::TempDir, Broker, Vec<Arc<Partition>>) {
    open_with(partitions, |path| Broker::open(path))
}

fn open_with(
    partitions: i32,
    open: fn(&std::path::Path) -> thalweg::Result<Broker>,
) -> (tempfile::TempDir, Broker, Vec<Arc<Partition>>) {
    let dir = dir();
    let broker = open(dir.path()).unwrap();
    broker.create_topic("t", partitions, TopicConfig::new().durability(Durability::Os)).unwrap();
    let partitions = (0..partitions).map(|number| broker.partition(&TopicPartition::new("t", number)).unwrap());
    let partitions = partitions.collect();
    (dir, broker, partitions)
}

fn wait(millis: u64) -> FetchOptions {
    FetchOptions::new().max_wait(Duration::from_millis(millis))
}

/// A waker that calls a closure on every wake-up.
struct FnWaker<F: Fn() + Send + Sync>(F);

impl<F: Fn() + Send + Sync + 'static> Wake for FnWaker<F> {
    fn wake(self: Arc<Self>) {
        (self.0)();
    }
}

fn waker_fn(run: impl Fn() + Send + Sync + 'static) -> Waker {
    Waker::from(Arc::new(FnWaker(run)))
}

fn channel_waker() -> (Waker, Receiver<()>) {
    let (sender, receiver): (Sender<()>, _) = channel();
    (waker_fn(move || _ = sender.send(())), receiver)
}

fn poll<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(waker))
}

/// Asserts that a fetch of an empty partition waits for exactly `millis` of virtual time, and returns its future.
#[track_caller]
fn assert_fetch_expires(partition: &Arc<Partition>, millis: u64) -> FetchFuture {
    let start = elapsed();
    let mut future = partition.fetch_async(0, &wait(millis));
    assert!(block_on(&mut future).unwrap().is_empty());
    assert_elapsed(start, Duration::from_millis(millis));
    future
}

/// Returns whether a wake-up has arrived by the time that all other simulated threads wait.
fn is_woken(woken: &Receiver<()>) -> bool {
    thread::yield_now();
    woken.try_recv().is_ok()
}

fn send(broker: &Broker, partition: i32) {
    let producer = broker.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
    producer.send(ProducerRecord::new("t", "value").partition(partition)).unwrap().wait().unwrap();
}

#[test]
fn panicking_waker_does_not_block_other_fetch_deadlines() {
    in_virtual_time(|| {
        let (_dir, _broker, partitions) = open(1);
        let mut bad = partitions[0].fetch_async(0, &wait(50));
        assert!(poll(&mut bad, &waker_fn(|| panic_on_purpose())).is_pending());
        drop(assert_fetch_expires(&partitions[0], 200));
    });
}

#[test]
fn panicking_waker_does_not_block_other_wakeups_on_append() {
    in_virtual_time(|| {
        let (_dir, broker, partitions) = open(1);
        let mut bad = partitions[0].fetch_async(0, &wait(HOUR));
        assert!(poll(&mut bad, &waker_fn(|| panic_on_purpose())).is_pending());
        let (waker, woken) = channel_waker();
        let mut good = partitions[0].fetch_async(0, &wait(HOUR));
        assert!(poll(&mut good, &waker).is_pending());
        send(&broker, 0);
        assert!(is_woken(&woken));
        assert!(matches!(poll(&mut good, &waker), Poll::Ready(Ok(_))));
        assert!(matches!(poll(&mut bad, &waker), Poll::Ready(Ok(_))));
    });
}

/// The timer thread drops the waker when the fetch times out.
#[test]
fn waker_panicking_on_drop_does_not_block_other_fetch_deadlines() {
    in_virtual_time(|| {
        struct Drops;
        #[expect(clippy::manual_noop_waker, reason = "this waker acts when it is dropped")]
        impl Wake for Drops {
            fn wake(self: Arc<Self>) {}
        }
        impl Drop for Drops {
            fn drop(&mut self) {
                if std::thread::current().name() == Some("thalweg-timer") {
                    panic_on_purpose();
                }
            }
        }
        let (_dir, _broker, partitions) = open(1);
        let mut bad = partitions[0].fetch_async(0, &wait(50));
        assert!(poll(&mut bad, &Waker::from(Arc::new(Drops))).is_pending());
        drop(assert_fetch_expires(&partitions[0], 200));
    });
}

/// Combines each action inside `wake` with each event that wakes a fetch.
#[test]
fn waker_can_call_broker_without_deadlock() {
    for act in
        ["append", "fetch", "drop itself", "drop another", "close", "delete", "create", "interrupt", "poll itself"]
    {
        for source in ["append", "deadline", "delete", "delete records", "close", "drop"] {
            println!("{act} in {source}"); // shown if the test fails
            in_virtual_time(move || check_reentry(act, source));
        }
    }
}

type Slot = Arc<Mutex<Option<FetchFuture>>>;

fn check_reentry(act: &'static str, source: &'static str) {
    let (_dir, broker, partitions) = open(2);
    let fetcher = Fetcher::new(wait(1000));
    let interrupts = fetcher.waker();
    let producer = broker.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
    let broker = Arc::new(Mutex::new(Some(Arc::new(broker))));
    let (slot, other): (Slot, Slot) = (Arc::new(Mutex::new(None)), Arc::new(Mutex::new(None)));
    let (woken_tx, woken_rx) = channel();
    let waker = {
        let (broker, slot, other, partition) =
            (Arc::clone(&broker), Arc::clone(&slot), Arc::clone(&other), Arc::clone(&partitions[1]));
        waker_fn(move || {
            match act {
                "append" => {
                    if let Ok(ack) = producer.send(ProducerRecord::new("t", "again").partition(1)) {
                        let _ = ack.wait();
                    }
                }
                "fetch" => _ = partition.fetch(0, &wait(20)),
                "drop itself" => drop(slot.lock().take()),
                "drop another" => drop(other.lock().take()),
                "close" => drop(broker.lock().take()),
                "delete" => {
                    let broker = broker.lock().clone();
                    _ = broker.map(|broker| broker.delete_topic("t"));
                }
                "create" => {
                    let broker = broker.lock().clone();
                    _ = broker.map(|broker| broker.create_topic("t", 1, TopicConfig::new()));
                }
                "interrupt" => interrupts.wake(),
                _ => {
                    let mut mine = slot.lock().take();
                    if let Some(mine) = &mut mine {
                        assert!(poll(mine, Waker::noop()).is_ready());
                    }
                }
            }
            let _ = woken_tx.send(());
        })
    };
    let mut future = partitions[0].fetch_async(0, &wait(if source == "deadline" { 30 } else { HOUR }));
    assert!(poll(&mut future, &waker).is_pending());
    *slot.lock() = Some(future);
    let mut second = partitions[0].fetch_async(0, &wait(HOUR));
    assert!(poll(&mut second, Waker::noop()).is_pending());
    *other.lock() = Some(second);
    drop(waker);
    let handle = broker.lock().clone();
    match source {
        "append" => {
            let handle = handle.unwrap();
            let another = handle.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
            let ack = another.send(ProducerRecord::new("t", "value").partition(0)).unwrap();
            drop(handle); // the waker may now hold the last handle
            _ = ack.wait(); // the waker may have deleted the topic
        }
        "deadline" => drop(handle),
        "delete" => handle.unwrap().delete_topic("t").unwrap(),
        "delete records" => {
            let handle = handle.unwrap();
            let another = handle.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
            _ = another.send(ProducerRecord::new("t", "value").partition(0)).unwrap().wait();
            drop(handle);
            _ = partitions[0].delete_records(1);
        }
        _ => {
            drop(handle);
            let taken = broker.lock().take();
            if let Some(broker) = taken {
                match Arc::try_unwrap(broker) {
                    Ok(broker) if source == "close" => _ = broker.close(),
                    other => drop(other),
                }
            }
        }
    }
    thread::sleep(Duration::from_millis(51)); // the deadline, and the fetch in the waker
    assert!(is_woken(&woken_rx));
    drop((slot, other, fetcher));
}

#[test]
fn completed_fetch_future_can_be_polled_again() {
    in_virtual_time(|| {
        let (_dir, broker, partitions) = open(1);
        let waker = waker_fn(|| ());
        let mut future = assert_fetch_expires(&partitions[0], 20);
        for _ in 0..10 {
            assert!(poll(&mut future, &waker).is_ready());
        }
        send(&broker, 0);
        assert!(matches!(poll(&mut future, &waker), Poll::Ready(Ok(fetched)) if !fetched.is_empty()));
        broker.close().unwrap();
        let mut future = partitions[0].fetch_async(1, &wait(20));
        for _ in 0..3 {
            assert!(
                matches!(poll(&mut future, &waker), Poll::Ready(Err(error)) if matches!(error.kind(), ErrorKind::Closed))
            );
        }
    });
}

#[test]
fn fetcher_works_after_its_futures_are_leaked() {
    in_virtual_time(|| {
        // The futures would keep the threads of a real disk alive, and a simulation waits until all threads have ended.
        let (_dir, broker, partitions) =
            open_with(2, |path| SimulatedDisk::new().open_broker_with_threads(path, BrokerConfig::new()));
        let mut fetcher = Fetcher::new(wait(HOUR).min_bytes(150));
        for partition in &partitions {
            fetcher.add(Arc::clone(partition), 0).unwrap();
        }
        for _ in 0..1000 {
            let mut future = fetcher.fetch_async();
            assert!(poll(&mut future, Waker::noop()).is_pending());
            std::mem::forget(future);
        }
        let (waker, woken) = channel_waker();
        let mut future = fetcher.fetch_async();
        assert!(poll(&mut future, &waker).is_pending());
        send(&broker, 0);
        // Only half of `min_bytes` is available. The future may be woken, but stays pending.
        while is_woken(&woken) {
            assert!(poll(&mut future, &waker).is_pending());
        }
        send(&broker, 1);
        send(&broker, 1);
        assert!(is_woken(&woken));
        assert!(matches!(poll(&mut future, &waker), Poll::Ready(results) if results.len() == 2));
    });
}

#[test]
fn broker_closes_after_a_fetch_future_is_leaked() {
    let (_dir, broker, partitions) = open(1);
    std::mem::forget(partitions[0].fetch_async(0, &wait(50)));
    broker.close().unwrap();
}

/// Closes each of the brokers in turn, including the one whose timer holds the fetch's deadline.
#[test]
fn fetcher_spanning_two_brokers_wakes_when_either_closes() {
    in_virtual_time(|| {
        for closes in [0, 1] {
            let ((_a, one, ones), (_b, two, twos)) = (open(1), open(1));
            let mut fetcher = Fetcher::new(wait(HOUR));
            fetcher.add(Arc::clone(&ones[0]), 0).unwrap();
            // A fetcher identifies partitions by name, so the other broker's `t-0` is a duplicate.
            assert!(fetcher.add(Arc::clone(&twos[0]), 0).is_err());
            two.create_topic("u", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
            fetcher.add(two.partition(&TopicPartition::new("u", 0)).unwrap(), 0).unwrap();
            let (waker, woken) = channel_waker();
            let mut future = fetcher.fetch_async();
            assert!(poll(&mut future, &waker).is_pending());
            let (closed, _other) = if closes == 0 { (one, two) } else { (two, one) };
            closed.close().unwrap();
            assert!(is_woken(&woken));
            let Poll::Ready(results) = poll(&mut future, &waker) else {
                panic!("the fetch should complete when a broker closes")
            };
            assert_eq!(results.iter().filter(|answer| answer.is_err()).count(), 1);
            drop(future);
        }
    });
}

#[test]
fn huge_max_wait_neither_expires_nor_spins() {
    for wait in [
        Duration::from_secs(i64::MAX as u64 / 2),
        Duration::from_secs(1 << 40),
        Duration::from_secs(u32::MAX.into()),
        Duration::from_millis(i64::MAX as u64),
        Duration::from_secs(u64::MAX),
        Duration::MAX,
    ] {
        let (_dir, broker, partitions) = open(1);
        let options = FetchOptions::new().max_wait(wait);
        let partition = Arc::clone(&partitions[0]);
        let (done, is_done) = channel();
        let thread = std::thread::spawn(move || {
            let begin = cpu_ticks();
            let len = partition.fetch(0, &options).unwrap().len();
            done.send(()).unwrap();
            (len, cpu_ticks() - begin)
        });
        assert!(
            is_done.recv_timeout(Duration::from_millis(search_size(150, 300))).is_err(),
            "{wait:?} expired immediately"
        );
        send(&broker, 0);
        let (len, ticks) = thread.join().unwrap();
        assert!(0 < len && ticks < 10, "{wait:?} used {ticks} hundredths of a second of CPU time");
        // The same for a future, whose deadline the timer thread tracks.
        let (waker, woken) = channel_waker();
        let mut future = partitions[0].fetch_async(1, &FetchOptions::new().max_wait(wait));
        assert!(poll(&mut future, &waker).is_pending());
        assert!(
            woken.recv_timeout(Duration::from_millis(search_size(30, 100))).is_err(),
            "{wait:?} expired immediately"
        );
        let _watchdog = Watchdog::new("the shorter wait should expire");
        assert!(block_on(partitions[0].fetch_async(1, &self::wait(50))).unwrap().is_empty());
        in_virtual_time(move || {
            let (_dir, _broker, partitions) = open(1);
            let (waker, woken) = channel_waker();
            let mut future = partitions[0].fetch_async(0, &FetchOptions::new().max_wait(wait));
            assert!(poll(&mut future, &waker).is_pending());
            drop(assert_fetch_expires(&partitions[0], 50));
            assert!(!is_woken(&woken));
        });
    }
}

fn cpu_ticks() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    let fields: Vec<_> = text.rsplit_once(')').unwrap().1.split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// `Waker::clone` runs application code too, so the fetcher must not hold a lock while it clones a waker.
#[test]
#[expect(unsafe_code, reason = "builds a waker with a custom clone function")]
fn clone_function_of_waker_can_call_fetcher_without_deadlock() {
    use std::task::{RawWaker, RawWakerVTable};
    static INTERRUPTS: Mutex<Option<thalweg::fetch::Waker>> = Mutex::new(None);
    fn copy(data: *const ()) -> RawWaker {
        let interrupts = INTERRUPTS.lock().clone();
        if let Some(interrupts) = interrupts {
            interrupts.wake();
        }
        RawWaker::new(data, &TABLE)
    }
    static TABLE: RawWakerVTable = RawWakerVTable::new(copy, |_| {}, |_| {}, |_| {});
    in_virtual_time(|| {
        let (_dir, _broker, partitions) = open(1);
        let mut fetcher = Fetcher::new(wait(HOUR));
        fetcher.add(Arc::clone(&partitions[0]), 0).unwrap();
        // SAFETY: no function of the vtable dereferences the data pointer.
        let waker = unsafe { Waker::from_raw(RawWaker::new(std::ptr::null(), &TABLE)) };
        *INTERRUPTS.lock() = Some(fetcher.waker());
        let mut future = fetcher.fetch_async();
        _ = poll(&mut future, &waker);
    });
}

#[test]
fn fetch_types_implement_send() {
    fn sent<T: Send>() {}
    fn shared<T: Send + Sync>() {}
    shared::<thalweg::Fetched>();
    shared::<thalweg::Records>();
    sent::<FetchFuture>();
    sent::<thalweg::FetcherFuture<'static>>();
    sent::<Fetcher>();
    shared::<thalweg::fetch::Waker>();
    sent::<thalweg::RecordBatches<'static>>();
}

#[test]
fn dropping_futures_during_wakeups_leaves_partition_usable() {
    let (_dir, broker, partitions) = open(2);
    let ended = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..4_u64 {
            let (partitions, ended) = (&partitions, &ended);
            scope.spawn(move || {
                let mut fetcher = Fetcher::new(wait(1 + thread).min_bytes(200));
                for partition in partitions.iter() {
                    fetcher.add(Arc::clone(partition), 0).unwrap();
                }
                let mut round = 0_u64;
                while !ended.load(std::sync::atomic::Ordering::Relaxed) {
                    round += 1;
                    for partition in partitions {
                        fetcher.seek(partition.name(), partition.high_watermark().unwrap()).unwrap();
                    }
                    let mut together = fetcher.fetch_async();
                    let at = partitions[round as usize % 2].high_watermark().unwrap();
                    let mut single_fetch = partitions[round as usize % 2].fetch_async(at, &wait(round % 3));
                    _ = poll(&mut together, Waker::noop());
                    _ = poll(&mut single_fetch, Waker::noop());
                    if round.is_multiple_of(3) {
                        std::thread::yield_now();
                    }
                    if round.is_multiple_of(1000) {
                        std::mem::forget(single_fetch);
                    }
                    _ = poll(&mut together, Waker::noop());
                }
            });
        }
        for number in 0..search_size(1000, 3000) {
            send(&broker, number % 2);
        }
        ended.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    let (waker, woken) = channel_waker();
    let at = partitions[0].high_watermark().unwrap();
    let mut future = partitions[0].fetch_async(at, &wait(HOUR));
    assert!(poll(&mut future, &waker).is_pending());
    send(&broker, 0);
    let _watchdog = Watchdog::new("the append should wake the fetch");
    woken.recv().unwrap();
}
