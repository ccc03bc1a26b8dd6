//! Fetch futures with wakers that panic or call back into the broker, and futures that are leaked or dropped.

#![cfg(target_os = "linux")]

use std::future::Future;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::{
    Broker, Durability, ErrorKind, FetchFuture, FetchOptions, Fetcher, Partition, ProducerConfig, ProducerRecord,
    TopicConfig, TopicPartition,
};

use crate::search_size::search_size;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A `max_wait` in milliseconds that outlasts [`TIMEOUT`], so that its expiry cannot stand in for a lost wake-up.
const HOUR: u64 = 3_600_000;

fn dir() -> tempfile::TempDir {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

fn open(partitions: i32) -> (tempfile::TempDir, Broker, Vec<Arc<Partition>>) {
    let dir = dir();
    let broker = Broker::open(dir.path()).unwrap();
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
    let sender = Mutex::new(sender);
    (waker_fn(move || _ = sender.lock().unwrap().send(())), receiver)
}

fn poll<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(waker))
}

/// Returns a pending fetch at `offset` that expires after `millis`. A first poll is ready if the thread is descheduled for
/// that long, so this tries again with a new future and a new waker.
fn expiring_fetch(partition: &Arc<Partition>, offset: i64, millis: u64, waker: impl Fn() -> Waker) -> FetchFuture {
    let attempt = |_| {
        let mut future = partition.fetch_async(offset, &wait(millis));
        poll(&mut future, &waker()).is_pending().then_some(future)
    };
    (0..100).find_map(attempt).expect("the fetch should wait for records")
}

/// Polls `future` after each wake-up until it is ready. An abandoned attempt of [`expiring_fetch`] may cause an early one.
#[track_caller]
fn wait_until_ready(
    future: &mut FetchFuture,
    waker: &Waker,
    woken: &Receiver<()>,
) -> thalweg::Result<thalweg::Fetched> {
    loop {
        woken.recv_timeout(TIMEOUT).expect("the fetch should time out");
        if let Poll::Ready(fetched) = poll(future, waker) {
            return fetched;
        }
    }
}

fn send(broker: &Broker, partition: i32) {
    let producer = broker.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
    producer.send(ProducerRecord::new("t", "value").partition(partition)).unwrap().wait().unwrap();
}

#[test]
fn panicking_waker_does_not_block_other_fetch_deadlines() {
    let (_dir, _broker, partitions) = open(1);
    let _bad = expiring_fetch(&partitions[0], 0, 50, || waker_fn(|| panic!("a waker that panics")));
    let (waker, woken) = channel_waker();
    let mut good = expiring_fetch(&partitions[0], 0, 200, || waker.clone());
    assert!(wait_until_ready(&mut good, &waker, &woken).unwrap().is_empty());
}

#[test]
fn panicking_waker_does_not_block_other_wakeups_on_append() {
    let (_dir, broker, partitions) = open(1);
    let mut bad = partitions[0].fetch_async(0, &wait(HOUR));
    assert!(poll(&mut bad, &waker_fn(|| panic!("a waker that panics"))).is_pending());
    let (waker, woken) = channel_waker();
    let mut good = partitions[0].fetch_async(0, &wait(HOUR));
    assert!(poll(&mut good, &waker).is_pending());
    send(&broker, 0);
    woken.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(poll(&mut good, &waker), Poll::Ready(Ok(_))));
    assert!(matches!(poll(&mut bad, &waker), Poll::Ready(Ok(_))));
}

/// The timer thread drops the waker when the fetch times out.
#[test]
fn waker_panicking_on_drop_does_not_block_other_fetch_deadlines() {
    struct Drops;
    impl Wake for Drops {
        fn wake(self: Arc<Self>) {}
    }
    impl Drop for Drops {
        fn drop(&mut self) {
            if std::thread::current().name() == Some("thalweg-timer") {
                panic!("a waker that panics on drop");
            }
        }
    }
    let (_dir, _broker, partitions) = open(1);
    let _bad = expiring_fetch(&partitions[0], 0, 50, || Waker::from(Arc::new(Drops)));
    let (waker, woken) = channel_waker();
    let _good = expiring_fetch(&partitions[0], 0, 200, || waker.clone());
    woken.recv_timeout(TIMEOUT).expect("the other fetch should time out");
}

/// Combines each action inside `wake` with each event that wakes a fetch.
#[test]
fn waker_can_call_broker_without_deadlock() {
    for act in
        ["append", "fetch", "drop itself", "drop another", "close", "delete", "create", "interrupt", "poll itself"]
    {
        for source in ["append", "deadline", "delete", "delete records", "close", "drop"] {
            check_reentry(act, source);
        }
    }
}

type Slot = Arc<Mutex<Option<FetchFuture>>>;

fn check_reentry(act: &'static str, source: &'static str) {
    let (done, is_done) = channel();
    let thread = std::thread::spawn(move || {
        let (_dir, broker, partitions) = open(2);
        let fetcher = Fetcher::new(wait(1000));
        let interrupts = fetcher.waker();
        let producer = broker.producer(ProducerConfig::new().max_block(Duration::ZERO)).unwrap();
        let broker = Arc::new(Mutex::new(Some(Arc::new(broker))));
        let (slot, other): (Slot, Slot) = (Arc::default(), Arc::default());
        let (woken_tx, woken_rx) = channel();
        let woken_tx = Mutex::new(woken_tx);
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
                    "drop itself" => drop(slot.lock().unwrap().take()),
                    "drop another" => drop(other.lock().unwrap().take()),
                    "close" => drop(broker.lock().unwrap().take()),
                    "delete" => {
                        let broker = broker.lock().unwrap().clone();
                        _ = broker.map(|broker| broker.delete_topic("t"));
                    }
                    "create" => {
                        let broker = broker.lock().unwrap().clone();
                        _ = broker.map(|broker| broker.create_topic("t", 1, TopicConfig::new()));
                    }
                    "interrupt" => interrupts.wake(),
                    _ => {
                        let mut mine = slot.lock().unwrap().take();
                        if let Some(mine) = &mut mine {
                            assert!(poll(mine, Waker::noop()).is_ready());
                        }
                    }
                }
                let _ = woken_tx.lock().unwrap().send(());
            })
        };
        let mut second = partitions[0].fetch_async(0, &wait(HOUR));
        assert!(poll(&mut second, Waker::noop()).is_pending());
        *other.lock().unwrap() = Some(second);
        // The action must not run before its future is stored, and not for an attempt that was abandoned.
        for attempt in 0.. {
            assert!(attempt < 100, "the fetch should wait for records");
            let mut future = partitions[0].fetch_async(0, &wait(if source == "deadline" { 30 } else { HOUR }));
            let is_armed = Arc::new(Mutex::new(false));
            let mut arming = is_armed.lock().unwrap();
            let (is_armed, waker) = (Arc::clone(&is_armed), waker.clone());
            let gated = waker_fn(move || {
                if *is_armed.lock().unwrap() {
                    waker.wake_by_ref();
                }
            });
            if poll(&mut future, &gated).is_pending() {
                *slot.lock().unwrap() = Some(future);
                *arming = true;
                break;
            }
        }
        drop(waker);
        let handle = broker.lock().unwrap().clone();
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
                let taken = broker.lock().unwrap().take();
                if let Some(broker) = taken {
                    match Arc::try_unwrap(broker) {
                        Ok(broker) if source == "close" => _ = broker.close(),
                        other => drop(other),
                    }
                }
            }
        }
        woken_rx.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("{act} in {source}: not woken"));
        done.send(()).unwrap();
        drop((slot, other, fetcher));
    });
    if is_done.recv_timeout(2 * TIMEOUT).is_err() {
        assert!(thread.is_finished(), "{act} in {source} hangs");
        thread.join().unwrap();
    }
}

#[test]
fn completed_fetch_future_can_be_polled_again() {
    let (_dir, broker, partitions) = open(1);
    let (waker, woken) = channel_waker();
    let mut future = expiring_fetch(&partitions[0], 0, 20, || waker.clone());
    wait_until_ready(&mut future, &waker, &woken).unwrap();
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
}

#[test]
fn fetcher_works_after_its_futures_are_leaked() {
    let (_dir, broker, partitions) = open(2);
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
    while woken.recv_timeout(Duration::from_millis(50)).is_ok() {
        assert!(poll(&mut future, &waker).is_pending());
    }
    send(&broker, 1);
    send(&broker, 1);
    woken.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(poll(&mut future, &waker), Poll::Ready(results) if results.len() == 2));
    std::mem::forget(partitions[0].fetch_async(1, &wait(50)));
}

fn rss_kib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn dropped_fetch_futures_leak_no_memory() {
    if !crate::support::enter_own_process("fetch::wakers::dropped_fetch_futures_leak_no_memory") {
        return;
    }
    let (_dir, broker, partitions) = open(2);
    let mut fetcher = Fetcher::new(wait(HOUR));
    for partition in &partitions {
        fetcher.add(Arc::clone(partition), 0).unwrap();
    }
    let mut before = 0;
    for round in 0..search_size(60_000, 300_000) {
        let mut future = partitions[0].fetch_async(0, &wait(HOUR));
        assert!(poll(&mut future, Waker::noop()).is_pending());
        drop(future);
        let mut future = fetcher.fetch_async();
        assert!(poll(&mut future, Waker::noop()).is_pending());
        drop(future);
        if round == search_size(10_000, 20_000) {
            before = rss_kib();
        }
    }
    let after = rss_kib();
    assert!(after < before + 2048, "{before} KiB, then {after} KiB");
    broker.close().unwrap();
}

/// Closes each of the brokers in turn, including the one whose timer holds the fetch's deadline.
#[test]
fn fetcher_spanning_two_brokers_wakes_when_either_closes() {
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
        woken.recv_timeout(TIMEOUT).unwrap();
        let Poll::Ready(results) = poll(&mut future, &waker) else {
            panic!("the fetch should complete when a broker closes")
        };
        assert_eq!(results.iter().filter(|answer| answer.is_err()).count(), 1);
        drop(future);
    }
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
        let mut short = expiring_fetch(&partitions[0], 1, 50, || waker.clone());
        wait_until_ready(&mut short, &waker, &woken).unwrap();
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
        let interrupts = INTERRUPTS.lock().unwrap().clone();
        if let Some(interrupts) = interrupts {
            interrupts.wake();
        }
        RawWaker::new(data, &TABLE)
    }
    static TABLE: RawWakerVTable = RawWakerVTable::new(copy, |_| {}, |_| {}, |_| {});
    let (done, is_done) = channel();
    std::thread::spawn(move || {
        let (_dir, _broker, partitions) = open(1);
        let mut fetcher = Fetcher::new(wait(HOUR));
        fetcher.add(Arc::clone(&partitions[0]), 0).unwrap();
        // SAFETY: no function of the vtable dereferences the data pointer.
        let waker = unsafe { Waker::from_raw(RawWaker::new(std::ptr::null(), &TABLE)) };
        *INTERRUPTS.lock().unwrap() = Some(fetcher.waker());
        let mut future = fetcher.fetch_async();
        _ = poll(&mut future, &waker);
        done.send(()).unwrap();
    });
    is_done.recv_timeout(TIMEOUT).expect("the poll should not deadlock");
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
    woken.recv_timeout(TIMEOUT).unwrap();
}
