//! A store that is full throughout, compared with the same work without a limit.
//!
//! A table fills half of the limit, and then ten times the limit passes through. Of each 100 records, two update the table, one is a job,
//! and the others are events. Every thousandth event is in a transaction with an offset. Under `refuse` and `block`, a shipper deletes a
//! twentieth of the limit whenever the store is full.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{
    Ack, Broker, BrokerConfig, CleanupPolicy, ConsumerConfig, ErrorKind, OffsetAndMetadata, ProducerConfig,
    ProducerRecord, Result, StoreFullPolicy, TopicConfig, TopicPartition,
};

use super::support::{Random, percentiles, resident, size};
use super::{LINE, MIB, TOPIC, counter, disk_use};

/// What one run has cost.
struct Cost {
    device_bytes: u64,
    send_p99_micros: f64,
    /// The largest disk use and heap in each half of the run, in bytes.
    peaks: [[u64; 2]; 2],
}

/// Prints a line for each policy. The limit is a hundredth of `bytes`.
pub(super) fn compare(dir: &Path, bytes: u64) {
    let limit = (bytes / 100).max(MIB);
    let unlimited = run(&dir.join("unlimited"), limit, None);
    println!("a limit of {} MiB; without it, the p99 of a send is {:.1} µs", limit / MIB, unlimited.send_p99_micros);
    for policy in [StoreFullPolicy::DropOldest, StoreFullPolicy::Block, StoreFullPolicy::Refuse] {
        let Cost { device_bytes, send_p99_micros, peaks } = run(&dir.join(format!("{policy:?}")), limit, Some(policy));
        let [disk, heap] = [0, 1].map(|kind| peaks.map(|half| half[kind] / MIB));
        println!(
            "  {policy:?}: {:.2} times the bytes written, {:.2} times the p99; in the two halves {disk:?} MiB on disk and \
             {heap:?} MiB of heap",
            device_bytes as f64 / unlimited.device_bytes.max(1) as f64,
            send_p99_micros / unlimited.send_p99_micros,
        );
    }
}

fn run(dir: &Path, limit: u64, policy: Option<StoreFullPolicy>) -> Cost {
    let config = BrokerConfig::new().store_max_bytes(policy.map(|_| limit));
    let broker = Broker::open_with(dir, config.store_full_policy(policy.unwrap_or(StoreFullPolicy::Refuse))).unwrap();
    broker.create_topic("table", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    broker.create_topic(TOPIC, 1, TopicConfig::new()).unwrap();
    let (written_before, is_done) = (counter("io", "write_bytes:"), AtomicBool::new(false));
    let worker = broker.queue("jobs").unwrap();
    let (latencies, peaks) = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                worker.take(Duration::from_millis(10)).unwrap().into_iter().for_each(|job| job.accept().detach());
            }
        });
        if matches!(policy, Some(StoreFullPolicy::Block | StoreFullPolicy::Refuse)) {
            scope.spawn(|| ship_when_full(&broker, limit, &is_done));
        }
        let measured = write(&broker, dir, limit);
        is_done.store(true, Ordering::Relaxed);
        measured
    });
    broker.close().unwrap();
    let device_bytes = counter("io", "write_bytes:") - written_before;
    Cost { device_bytes, send_p99_micros: percentiles(latencies)[1], peaks }
}

/// Waits until the store has not grown for a while although it is nearly full, so that the writer meets the limit each time.
fn ship_when_full(broker: &Broker, limit: u64, is_done: &AtomicBool) {
    let (events, mut previous) = (broker.partition(&TopicPartition::new(TOPIC, 0)).unwrap(), 0);
    while !is_done.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(20));
        let bytes = broker.stats().bytes;
        if std::mem::replace(&mut previous, bytes) == bytes && limit * 3 / 4 < bytes {
            let end = events.log_start().unwrap() + (limit / 20 / LINE.len() as u64) as i64;
            events.delete_records(end.min(events.high_watermark().unwrap())).unwrap();
        }
    }
}

/// Returns the error of a record that has failed at once, and does not wait for any other.
fn unless_refused(ack: Ack) -> Result<()> {
    ack.try_wait().transpose().map(drop)
}

/// Repeats a write until the store has space for it.
fn retry(mut write: impl FnMut() -> Result<()>) {
    while let Err(error) = write() {
        assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Returns the latencies of a sample of the sends, and the peaks of [`Cost`].
fn write(broker: &Broker, dir: &Path, limit: u64) -> (Vec<Duration>, [[u64; 2]; 2]) {
    let (producer, queue) = (broker.producer(ProducerConfig::new()).unwrap(), broker.queue("jobs").unwrap());
    let transactional = broker.producer(ProducerConfig::new().transactional_id("billing")).unwrap();
    let group = broker.consumer(ConsumerConfig::new().group_id("billing")).unwrap().group_metadata().unwrap();
    transactional.init_transactions().unwrap();
    let send = |record: ProducerRecord<'_>| producer.send(record).and_then(unless_refused);
    let update = |key: u64| retry(|| send(ProducerRecord::new("table", &LINE).key(&key.to_be_bytes())));
    let commit = |offset: i64| {
        transactional.begin_transaction()?;
        transactional.send(ProducerRecord::new(TOPIC, &LINE))?.detach();
        let offsets = [(TopicPartition::new(TOPIC, 0), OffsetAndMetadata::new(offset))];
        transactional.send_offsets_to_transaction(&offsets, &group)?;
        transactional.commit_transaction()
    };
    let (keys, count) = (limit / 2 / LINE.len() as u64, size(10, 1) * limit / LINE.len() as u64);
    (0..keys).for_each(update);
    // The vector is filled beforehand, so that it does not look like growth.
    let (mut latencies, mut peaks) = (vec![Duration::MAX; count.div_ceil(7) as usize], [[0; 2]; 2]);
    let mut random = Random::default();
    for number in 0..count {
        let started = Instant::now();
        match number % 100 {
            0 | 50 => update(random.below(keys)),
            1 => retry(|| queue.push(LINE).and_then(unless_refused)),
            _ => retry(|| send(ProducerRecord::new(TOPIC, &LINE))),
        }
        if number % 7 == 0 {
            latencies[(number / 7) as usize] = started.elapsed();
        }
        if number % 1000 == 0 {
            retry(|| commit(number as i64).or_else(|error| transactional.abort_transaction().and(Err(error))));
            let [disk, heap] = &mut peaks[(2 * number / count) as usize];
            (*disk, *heap) = (disk_use(dir).max(*disk), resident().max(*heap));
        }
    }
    producer.flush().unwrap();
    (latencies, peaks)
}
