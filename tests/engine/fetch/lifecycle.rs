//! Waiting fetches and fetched data, while records and topics are deleted and brokers close.

#![cfg(target_os = "linux")]

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::{
    Broker, BrokerConfig, Compression, Durability, ErrorKind, FetchOptions, Fetcher, Offset, Partition, ProducerConfig,
    ProducerRecord, ReadMode, ReadOnlyBroker, TopicConfig, TopicPartition,
};

use crate::search_size::search_size;
use crate::support::{TestDir, no_fsync, send_each, with_schedules};

const TIMEOUT: Duration = Duration::from_secs(20);

fn dir() -> tempfile::TempDir {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

fn fast() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}

fn tp(number: i32) -> TopicPartition {
    TopicPartition::new("t", number)
}

fn send(broker: &Broker, partition: i32, count: usize) {
    // The linger never expires, so this thread writes each record and wakes its waiters before `wait` returns.
    let producer = broker.producer(ProducerConfig::new().linger(crate::support::HOUR)).unwrap();
    for _ in 0..count {
        producer.send(ProducerRecord::new("t", &[7; 500]).partition(partition)).unwrap().wait().unwrap();
    }
}

fn wait(millis: u64) -> FetchOptions {
    FetchOptions::new().max_wait(Duration::from_millis(millis))
}

struct CountingWaker(AtomicUsize);

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(waker))
}

#[test]
fn waiting_fetches_never_hang_while_topic_is_recreated() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let dir = dir();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
        broker.create_topic("t", 2, fast().internal_segment_bytes(2000)).unwrap();
        let (ended, reads) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (done, is_done) = channel();
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let (broker, ended, reads, done) = (&broker, &ended, &reads, done.clone());
                scope.spawn(move || {
                    while !ended.load(Ordering::SeqCst) {
                        let Ok(partition) = broker.partition(&tp(thread % 2)) else { continue };
                        let mut fetcher = Fetcher::new(wait(3_600_000).min_bytes(1200));
                        fetcher.add(Arc::clone(&partition), 0).unwrap();
                        loop {
                            if thread < 4 {
                                let Ok(offset) = partition.log_start() else { break };
                                match partition.fetch(offset, &wait(3_600_000).min_bytes(1200)) {
                                    Ok(fetched) => _ = fetched.decode(true).unwrap(),
                                    Err(error) => match error.kind() {
                                        ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::Closed => break,
                                        ErrorKind::OffsetOutOfRange { .. } => {}
                                        _ => panic!("{error}"),
                                    },
                                }
                                reads.fetch_add(1, Ordering::SeqCst);
                            } else {
                                let fetch_result = fetcher.fetch().pop().unwrap();
                                match fetch_result {
                                    Ok(fetched) => {
                                        let records = fetched.decode(true).unwrap();
                                        fetcher.seek(records.partition(), records.next_offset()).unwrap();
                                    }
                                    Err(error) => match error.kind() {
                                        ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::Closed => break,
                                        ErrorKind::OffsetOutOfRange { log_start, .. } => {
                                            fetcher.seek(partition.name(), *log_start).unwrap();
                                        }
                                        _ => panic!("{error}"),
                                    },
                                }
                                reads.fetch_add(1, Ordering::SeqCst);
                            }
                        }
                    }
                    done.send(()).unwrap();
                });
            }
            for round in 0..search_size(20, 60) {
                send(&broker, round % 2, 4);
                if round % 3 == 0 {
                    let partition = broker.partition(&tp(0)).unwrap();
                    partition.delete_records(partition.high_watermark().unwrap()).unwrap();
                }
                if round % 4 == 0 {
                    broker.delete_topic("t").unwrap();
                    broker.create_topic("t", 2, fast().internal_segment_bytes(2000)).unwrap();
                }
            }
            ended.store(true, Ordering::SeqCst);
            broker.delete_topic("t").unwrap();
            for _ in 0..8 {
                if is_done.recv_timeout(TIMEOUT).is_err() {
                    std::process::abort();
                }
            }
        });
    }
}

#[test]
fn fetched_bytes_outlive_topic_broker_and_directory() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        for compression in [Compression::None, Compression::Lz4] {
            let dir = dir();
            let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
            broker.create_topic("t", 1, fast().internal_segment_bytes(2000)).unwrap();
            let producer = broker.producer(ProducerConfig::new().compression_type(compression)).unwrap();
            for number in 0..50 {
                let value = format!("value {number} {}", "x".repeat(100));
                producer.send(ProducerRecord::new("t", &value).partition(0)).unwrap().wait().unwrap();
            }
            drop(producer);
            let partition = broker.partition(&tp(0)).unwrap();
            let fetched = partition.fetch(0, &FetchOptions::new()).unwrap();
            let slices: Vec<_> = fetched.slices().collect();
            let copies: Vec<_> = slices.iter().map(|slice| slice.to_vec()).collect();
            let records = fetched.decode(true).unwrap();
            let shared: Vec<_> = records.iter().map(|record| records.share(record.value().unwrap()).unwrap()).collect();
            assert!(records.share(&[1, 2, 3]).is_none());
            let outside = vec![0_u8; 10];
            assert!(records.share(&outside).is_none());
            assert!(records.share(&[]).is_none_or(|bytes| bytes.is_empty()));
            drop((fetched, records, partition));
            broker.delete_topic("t").unwrap();
            broker.close().unwrap();
            let path = dir.path().to_owned();
            drop(dir);
            assert!(!path.exists());
            // If the first decode had returned its buffers to the pool too early, these decodes would overwrite them.
            let other = self::dir();
            let broker = Broker::open(other.path()).unwrap();
            broker.create_topic("t", 1, fast()).unwrap();
            let producer = broker.producer(ProducerConfig::new().compression_type(Compression::Lz4)).unwrap();
            producer.send(ProducerRecord::new("t", &[9; 10_000]).partition(0)).unwrap().wait().unwrap();
            let partition = broker.partition(&tp(0)).unwrap();
            let many: Vec<_> =
                (0..20).map(|_| partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap()).collect();
            assert_eq!(slices, copies);
            for (number, bytes) in shared.iter().enumerate() {
                assert_eq!(*bytes, format!("value {number} {}", "x".repeat(100)).as_bytes());
            }
            drop(many);
        }
    }
}

/// A waiting fetch of a `ReadOnlyBroker` checks the files every 10 ms.
#[test]
fn read_only_fetch_sees_changes_made_by_the_writing_broker() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let dir = dir();
        let owner = Broker::open(dir.path()).unwrap();
        owner.create_topic("t", 1, fast().internal_segment_bytes(2000)).unwrap();
        send(&owner, 0, 1);
        let reader = ReadOnlyBroker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
        let partition = reader.partition(&tp(0)).unwrap();
        let mut offset = 0;
        let (result_tx, result_rx) = channel();
        let thread = std::thread::spawn(move || {
            loop {
                match partition.fetch(offset, &wait(3_600_000)) {
                    Ok(fetched) => {
                        let records = fetched.decode(true).unwrap();
                        let mut batches = fetched.batches(true);
                        let mut count = 0;
                        while let Some(batch) = batches.next_batch().unwrap() {
                            count += batch.count();
                        }
                        assert_eq!(count, records.len());
                        assert!(offset < records.next_offset());
                        offset = records.next_offset();
                        result_tx.send(Ok(offset)).unwrap();
                    }
                    Err(error) => match error.kind() {
                        ErrorKind::OffsetOutOfRange { log_start, .. } => offset = *log_start,
                        _ => {
                            result_tx.send(Err(error)).unwrap();
                            return;
                        }
                    },
                }
            }
        });
        let reach = |target: Offset| loop {
            let offset = result_rx.recv_timeout(TIMEOUT).expect("the fetch should return").unwrap();
            if target <= offset {
                break;
            }
        };
        reach(1);
        for round in 1..20 {
            send(&owner, 0, 3); // rolls a segment in some rounds
            reach(1 + 3 * round);
        }
        let there = owner.partition(&tp(0)).unwrap();
        there.delete_records(there.high_watermark().unwrap()).unwrap();
        send(&owner, 0, 2);
        reach(60);
        owner.delete_topic("t").unwrap();
        let error = result_rx.recv_timeout(TIMEOUT).expect("the fetch should report the deleted topic").unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error:?}");
        thread.join().unwrap();
    }
}

#[test]
fn read_only_fetch_fails_when_topic_is_recreated() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let dir = dir();
        let owner = Broker::open(dir.path()).unwrap();
        owner.create_topic("t", 1, fast()).unwrap();
        send(&owner, 0, 3);
        let reader = ReadOnlyBroker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
        let partition = reader.partition(&tp(0)).unwrap();
        assert_eq!(partition.fetch(0, &wait(0)).unwrap().decode(true).unwrap().len(), 3);
        let (result_tx, result_rx) = channel();
        let thread = std::thread::spawn(move || {
            result_tx
                .send(partition.fetch(3, &wait(3_600_000)).map(|fetched| fetched.decode(true).unwrap().len()))
                .unwrap();
        });
        std::thread::yield_now();
        owner.delete_topic("t").unwrap();
        owner.create_topic("t", 1, fast()).unwrap();
        send(&owner, 0, 5);
        let fetch_result = result_rx.recv_timeout(TIMEOUT).unwrap();
        assert!(
            matches!(&fetch_result, Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. })),
            "{mode}: {fetch_result:?}"
        );
        thread.join().unwrap();
    }
}

/// Each of 2,000 partitions has its own waiting fetch, and one `Fetcher` waits for all of them.
#[test]
fn append_wakes_only_fetches_waiting_on_its_partition_among_thousands() {
    let dir = dir();
    let broker = Broker::open(dir.path()).unwrap();
    let count: i32 = search_size(200, 2_000);
    broker.create_topic("t", count, fast()).unwrap();
    let partitions: Vec<Arc<Partition>> = (0..count).map(|number| broker.partition(&tp(number)).unwrap()).collect();
    let counts = Arc::new(CountingWaker(AtomicUsize::new(0)));
    let waker = Waker::from(Arc::clone(&counts));
    let mut futures: Vec<_> = partitions.iter().map(|partition| partition.fetch_async(0, &wait(3_600_000))).collect();
    assert!(futures.iter_mut().all(|future| poll(future, &waker).is_pending()));
    let mut fetcher = Fetcher::new(wait(3_600_000));
    for partition in &partitions {
        fetcher.add(Arc::clone(partition), 0).unwrap();
    }
    let all = Arc::new(CountingWaker(AtomicUsize::new(0)));
    let mut future = fetcher.fetch_async();
    assert!(poll(&mut future, &Waker::from(Arc::clone(&all))).is_pending());
    send(&broker, count - 1, 1);
    assert_eq!((counts.0.load(Ordering::SeqCst), all.0.load(Ordering::SeqCst)), (1, 1));
    let Poll::Ready(results) = poll(&mut future, &waker) else { panic!("the fetch should be ready") };
    assert_eq!(results.len(), count as usize);
    drop(future);
    for partition in &partitions {
        fetcher.seek(partition.name(), 0).unwrap();
    }
    broker.close().unwrap();
    assert_eq!(counts.0.load(Ordering::SeqCst), count as usize);
    let ready = |future: &mut _| matches!(poll(future, &waker), Poll::Ready(_));
    assert!(futures.iter_mut().all(ready));
}

#[test]
fn is_cached_and_warm_up_handle_extreme_arguments() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let dir = dir();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new().read_mode(mode)).unwrap();
        broker.create_topic("t", 1, fast().internal_segment_bytes(2000)).unwrap();
        let partition = broker.partition(&tp(0)).unwrap();
        for round in 0..3 {
            let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
            for offset in [Offset::MIN, -1, 0, 1, start - 1, start, end - 1, end, end + 1, Offset::MAX] {
                for bytes in [0, 1, 4095, 4096, 1 << 20, u32::MAX as usize, i64::MAX as usize, usize::MAX] {
                    let in_range = (start..=end).contains(&offset);
                    let cached = partition.is_cached(offset, bytes);
                    let warmed = partition.warm_up(offset, bytes);
                    assert_eq!((cached.is_ok(), warmed.is_ok()), (in_range, in_range), "{offset} {bytes}");
                    if in_range && mode == ReadMode::Mmap && cfg!(all(unix, not(thalweg_portable))) {
                        assert!(partition.is_cached(offset, bytes).unwrap(), "{round}: {offset} {bytes}");
                    }
                }
            }
            send(&broker, 0, 10);
            if round == 1 {
                partition.delete_records(7).unwrap();
            }
        }
        broker.delete_topic("t").unwrap();
        assert!(partition.is_cached(0, 1).is_err() && partition.warm_up(0, 1).is_err());
    }
}

/// The log start moves into the middle of a batch. Fetches at or above the new start keep waiting.
#[test]
fn delete_records_fails_only_fetches_waiting_below_new_log_start() {
    let dir = dir();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, fast()).unwrap();
    let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600))).unwrap();
    for _ in 0..10 {
        _ = producer.send(ProducerRecord::new("t", "value").partition(0)).unwrap();
    }
    producer.flush().unwrap();
    let partition = broker.partition(&tp(0)).unwrap();
    let len = partition.fetch(0, &wait(0)).unwrap().len();
    let counts = Arc::new(CountingWaker(AtomicUsize::new(0)));
    let waker = Waker::from(Arc::clone(&counts));
    let mut below = partition.fetch_async(4, &wait(3_600_000).min_bytes(len + 1));
    let mut at = partition.fetch_async(5, &wait(3_600_000).min_bytes(len + 1));
    let mut above = partition.fetch_async(6, &wait(3_600_000).min_bytes(len + 1));
    assert!(poll(&mut below, &waker).is_pending() && poll(&mut at, &waker).is_pending());
    assert!(poll(&mut above, &waker).is_pending());
    partition.delete_records(5).unwrap();
    assert!(matches!(poll(&mut below, &waker), Poll::Ready(Err(_))));
    assert!(poll(&mut at, &waker).is_pending() && poll(&mut above, &waker).is_pending());
    _ = producer.send(ProducerRecord::new("t", "value").partition(0)).unwrap();
    producer.flush().unwrap();
    for (offset, future) in [(5, &mut at), (6, &mut above)] {
        let Poll::Ready(Ok(fetched)) = poll(future, &waker) else { panic!("the fetch should have reached min_bytes") };
        assert_eq!(fetched.decode(true).unwrap().iter().next().unwrap().offset(), offset);
        let mut batches = fetched.batches(true);
        assert_eq!(batches.next_batch().unwrap().unwrap().next().unwrap().offset(), offset);
    }
}

/// Covers an exit with and without closing the broker.
#[test]
fn process_exits_cleanly_while_segments_are_being_unmapped() {
    if let Ok(path) = std::env::var("THALWEG_CHILD_DIRECTORY") {
        let broker = Broker::open(&path).unwrap();
        broker.create_topic("t", 1, fast().segment_bytes(32 << 20)).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..search_size(80, 200) {
            producer.send(ProducerRecord::new("t", &vec![7; 500_000]).partition(0)).unwrap().wait().unwrap();
        }
        let partition = broker.partition(&tp(0)).unwrap();
        let end = partition.high_watermark().unwrap();
        let held: Vec<_> =
            (0..end).step_by(30).map(|offset| partition.fetch(offset, &FetchOptions::new()).unwrap()).collect();
        broker.delete_topic("t").unwrap();
        static HELD: Mutex<Vec<thalweg::Fetched>> = Mutex::new(Vec::new());
        HELD.lock().unwrap().extend(held.iter().take(1).cloned()); // never dropped
        drop(held);
        if std::env::var("THALWEG_CHILD_CASE").is_ok() {
            broker.close().unwrap();
        } else {
            std::mem::forget(broker);
        }
        std::process::exit(17);
    }
    for close in [false, true] {
        let dir = dir();
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command
            .args([
                "--exact",
                "fetch::lifecycle::process_exits_cleanly_while_segments_are_being_unmapped",
                "--nocapture",
            ])
            .env("THALWEG_CHILD_DIRECTORY", dir.path());
        if close {
            command.env("THALWEG_CHILD_CASE", "1");
        }
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(17), "{output:?}");
    }
}

#[test]
fn fetch_does_not_stop_at_a_segment_that_is_deleted_meanwhile() {
    with_schedules(30, || {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
        send_each(&broker, [[0; 600]; 12]);
        let partition = broker.partition(&tp(0)).unwrap();
        thalweg::scheduler::thread::scope(|scope| {
            let deletion = scope.spawn(|| (1..12).for_each(|start| _ = partition.delete_records(start).unwrap()));
            while !deletion.is_finished() {
                match partition.fetch(partition.log_start().unwrap(), &FetchOptions::new()) {
                    Ok(fetched) => assert_eq!(fetched.next_offset(), 12),
                    Err(error) => assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }), "{error}"),
                }
            }
        });
    });
}
