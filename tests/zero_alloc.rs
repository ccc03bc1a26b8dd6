//! Allocation counts. Fetching, decoding and iterating uncompressed batches allocates nothing, compressed batches are
//! decompressed into pooled buffers, and producers allocate per batch and not per record.
//!
//! This is a separate binary because it installs a global allocator.

#![cfg(all(unix, not(thalweg_portable)))]

#[path = "../src/search_size.rs"]
mod search_size;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::time::Duration;

use search_size::search_size;
use thalweg::scheduler::Simulation;
use thalweg::serialization::{BytesDeserializer, LongSerializer, StringDeserializer, StringSerializer};
use thalweg::{
    AutoOffsetReset, Broker, Compression, ConsumerConfig, Durability, FetchOptions, Partition, ProducerConfig,
    ProducerRecord, TopicConfig, TopicPartition, typed,
};

/// An allocator that counts the allocations of each thread.
struct CountingAllocator;

thread_local! {
    static ALLOCATED: Cell<Allocated> = const { Cell::new(Allocated { times: 0, bytes: 0 }) };
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Allocated {
    times: usize,
    bytes: usize,
}

fn count(bytes: usize) {
    // The counter is unavailable while a thread exits.
    let _ = ALLOCATED.try_with(|allocated| {
        let Allocated { times, bytes: before } = allocated.get();
        allocated.set(Allocated { times: times + 1, bytes: before + bytes });
    });
}

#[expect(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        // SAFETY: the caller upholds the contract of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns the allocations that `work` makes on this thread.
fn allocated_by(work: impl FnOnce()) -> Allocated {
    let before = ALLOCATED.get();
    work();
    let after = ALLOCATED.get();
    Allocated { times: after.times - before.times, bytes: after.bytes - before.bytes }
}

const NOTHING: Allocated = Allocated { times: 0, bytes: 0 };

/// The totals of a scan.
#[derive(Debug, Default, PartialEq)]
struct ScanTotals {
    records: usize,
    bytes: usize,
    headers: usize,
    fetches: usize,
}

/// Reads a whole partition with `Fetched::decode`.
fn scan(partition: &Partition, max_bytes: usize) -> ScanTotals {
    let options = FetchOptions::new().max_bytes(max_bytes);
    let (end, mut offset) = (partition.high_watermark().unwrap(), partition.log_start().unwrap());
    let mut seen = ScanTotals::default();
    while offset < end {
        let records = partition.fetch(offset, &options).unwrap().decode(true).unwrap();
        seen.fetches += 1;
        assert_eq!(records.iter().len(), records.len());
        for record in &records {
            seen.records += 1;
            seen.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
            for header in record.headers() {
                assert_eq!(header.key(), "name");
                seen.headers += usize::from(header.value() == Some(b"value"));
            }
        }
        offset = records.next_offset();
    }
    seen
}

/// Reads a whole partition with `Fetched::batches`.
fn scan_batches(partition: &Partition, max_bytes: usize) -> ScanTotals {
    let options = FetchOptions::new().max_bytes(max_bytes);
    let (end, mut offset) = (partition.high_watermark().unwrap(), partition.log_start().unwrap());
    let mut seen = ScanTotals::default();
    while offset < end {
        let fetched = partition.fetch(offset, &options).unwrap();
        seen.fetches += 1;
        let mut batches = fetched.batches(true);
        while let Some(records) = batches.next_batch().unwrap() {
            for record in records {
                seen.records += 1;
                seen.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
                seen.headers += record.headers().filter(|header| header.value() == Some(b"value")).count();
            }
        }
        offset = batches.next_offset();
    }
    seen
}

struct Topic {
    _dir: tempfile::TempDir,
    broker: Broker,
    partition: std::sync::Arc<Partition>,
}

const RECORDS: usize = 50_000;
const VALUE: [u8; 100] =
    *b"All of it is read where it lies. All of it is read where it lies. All of it is read where it lies...";

/// Creates a topic with many segments.
fn topic(compression: Compression) -> Topic {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(1 << 20);
    broker.create_topic("t", 1, config).unwrap();
    let producer = broker.producer(ProducerConfig::new().compression_type(compression)).unwrap();
    for number in 0..RECORDS {
        let record = ProducerRecord::new("t", &VALUE);
        let record = if number % 2 == 0 { record.key(b"key").header("name", Some(b"value")) } else { record };
        producer.send(record).unwrap().detach();
    }
    producer.close().unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    Topic { _dir: dir, broker, partition }
}

#[test]
fn counting_allocator_detects_allocations() {
    assert_eq!(allocated_by(|| drop(black_box(vec![1_u8; 100]))), Allocated { times: 1, bytes: 100 });
    assert_eq!(allocated_by(|| drop(black_box(vec![0_u8; 100]))), Allocated { times: 1, bytes: 100 });
    let mut grown = vec![1_u8; 100];
    assert_eq!(allocated_by(|| grown.reserve_exact(black_box(200))).times, 1);
    assert_eq!(allocated_by(|| assert!(black_box(true))), NOTHING);
}

#[test]
fn reading_uncompressed_batches_allocates_nothing() {
    let topic = topic(Compression::None);
    let expected = scan(&topic.partition, 32 << 10); // opens the segments
    assert_eq!((expected.records, expected.headers), (RECORDS, RECORDS / 2));
    assert_eq!(expected.bytes, RECORDS * VALUE.len() + RECORDS / 2 * 3);
    let (rounds, mut fetches) = (search_size(1, 6), 0);
    for max_bytes in [0, 32 << 10, 600 << 10, 1 << 20] {
        let allocated = allocated_by(|| {
            for _ in 0..rounds {
                let seen = scan(&topic.partition, max_bytes);
                fetches += seen.fetches;
                assert_eq!(ScanTotals { fetches: expected.fetches, ..seen }, expected);
            }
        });
        assert_eq!(allocated, NOTHING, "in fetches of {max_bytes} bytes");
        let allocated = allocated_by(|| assert_eq!(scan_batches(&topic.partition, max_bytes).records, RECORDS));
        assert_eq!(allocated, NOTHING, "batch by batch, in fetches of {max_bytes} bytes");
    }
    assert!(fetches > 500 * rounds, "{fetches}");
}

#[test]
fn allocation_fixture_has_fetches_that_span_two_segments() {
    let topic = topic(Compression::None);
    let options = FetchOptions::new().max_bytes(600 << 10);
    let (mut offset, mut over) = (0, 0);
    while offset < topic.partition.high_watermark().unwrap() {
        let fetched = topic.partition.fetch(offset, &options).unwrap();
        over += usize::from(fetched.slices().count() == 2);
        offset = fetched.next_offset();
    }
    assert!(over > 2, "the zero-allocation test must cover fetches that span segments");
}

#[test]
fn sharing_a_record_value_allocates_unlike_borrowing_it() {
    let topic = topic(Compression::None);
    let records = topic.partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap();
    let value = records.iter().next().unwrap().value().unwrap();
    assert_ne!(allocated_by(|| drop(records.share(value).unwrap())), NOTHING);
}

/// A poll allocates its list of partitions. A fetch allocates one buffer per partition, and the list of these buffers.
#[test]
fn polling_allocates_per_poll_not_per_record() {
    const PER_POLL: usize = 1;
    const PER_FETCH: usize = 2;
    let topic = topic(Compression::None);
    let mut consumer = topic.broker.consumer(ConsumerConfig::new().max_poll_records(500)).unwrap();
    let partition = topic.partition.name().clone();
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    let (mut records, mut polls) = (0, 0);
    let mut scan = || {
        consumer.seek(&partition, 0).unwrap();
        (records, polls) = (0, 0);
        while records < RECORDS {
            let polled = consumer.poll(Duration::ZERO).unwrap();
            records += polled.iter().filter(|record| black_box(record).value().is_some()).count();
            polls += 1;
        }
    };
    scan(); // opens the segments
    let allocated = allocated_by(&mut scan);
    let fetches = consumer.metrics().fetch_total as usize / 2;
    assert!(polls <= RECORDS / 500 + fetches, "{polls} polls, {fetches} fetches");
    assert!(
        allocated.times <= PER_POLL * polls + PER_FETCH * fetches + 1,
        "{allocated:?} in {polls} polls, {fetches} fetches"
    );
}

/// Returns the codecs that this build includes.
fn codecs() -> impl Iterator<Item = Compression> {
    let codecs = [
        (Compression::Gzip, cfg!(feature = "gzip")),
        (Compression::Snappy, cfg!(feature = "snappy")),
        (Compression::Lz4, cfg!(feature = "lz4")),
        (Compression::Zstd, cfg!(feature = "zstd")),
    ];
    codecs.into_iter().filter(|(_, built_in)| *built_in).map(|(codec, _)| codec)
}

/// Held by the tests that decompress, because they would take each other's buffers from the process-wide pool.
static DECOMPRESSION_POOL: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

#[test]
fn decompression_reuses_pooled_buffers() {
    let _pool = DECOMPRESSION_POOL.lock();
    for compression in codecs() {
        let topic = topic(compression);
        let mut seen = ScanTotals::default();
        for max_bytes in [8 << 10, 1 << 20] {
            scan(&topic.partition, max_bytes);
            let allocated = allocated_by(|| seen = scan(&topic.partition, max_bytes));
            assert_eq!((seen.records, seen.headers), (RECORDS, RECORDS / 2));
            // Each decode allocates one reference count for its buffer.
            assert!(allocated.times <= 2 * seen.fetches, "{compression}: {allocated:?} in {} fetches", seen.fetches);
            assert!(allocated.times < RECORDS / 100, "{compression}: {allocated:?}");
            assert!(
                allocated.bytes < seen.bytes / 100,
                "{compression}: {allocated:?} for {} decompressed bytes",
                seen.bytes
            );
            let mut in_batches = ScanTotals::default();
            let allocated = allocated_by(|| in_batches = scan_batches(&topic.partition, max_bytes));
            assert_eq!(ScanTotals { fetches: seen.fetches, ..in_batches }, seen);
            assert!(
                allocated.times <= seen.fetches && allocated.bytes < seen.bytes / 100,
                "{compression}: {allocated:?}"
            );
        }
    }
}

/// The most bytes that one decode decompresses, unless its first batch alone is larger.
const DECOMPRESSED_PER_DECODE: usize = 4 << 20;

/// Creates a topic with `count` compressed batches, each of which holds one value of `size` zeros.
fn bombs(compression: Compression, count: usize, size: usize) -> Topic {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = TopicConfig::new().durability(Durability::Os).max_message_bytes(16 << 20);
    broker.create_topic("t", 1, config).unwrap();
    let config = ProducerConfig::new().compression_type(compression).batch_size(1).max_request_size(16 << 20);
    let producer = broker.producer(config).unwrap();
    let value = vec![0; size];
    for _ in 0..count {
        producer.send(ProducerRecord::new("t", &value)).unwrap().detach();
    }
    producer.close().unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    assert_eq!(partition.high_watermark().unwrap(), count as i64);
    Topic { _dir: dir, broker, partition }
}

#[test]
fn decoding_stops_at_decompressed_size_limit() {
    const SIZE: usize = 32 << 10;
    let _pool = DECOMPRESSION_POOL.lock();
    for compression in codecs() {
        let topic = bombs(compression, 2000, SIZE);
        let fetched = topic.partition.fetch(0, &FetchOptions::new().max_partition_bytes(8 << 20)).unwrap();
        assert_eq!(fetched.next_offset(), 2000, "{compression}: one fetch should return all batches");
        let mut decoded = None;
        let allocated = allocated_by(|| decoded = Some(fetched.decode(true).unwrap()));
        let records = decoded.unwrap();
        let most = DECOMPRESSED_PER_DECODE / SIZE;
        assert!((most - 2..most).contains(&records.len()), "{compression}: {}", records.len());
        assert!(allocated.bytes < 4 * DECOMPRESSED_PER_DECODE, "{compression}: {allocated:?}"); // includes buffer growth
        assert_eq!(records.next_offset(), records.len() as i64);

        let rest = topic.partition.fetch(records.next_offset(), &FetchOptions::new()).unwrap().decode(true).unwrap();
        assert_eq!(
            rest.iter().next().unwrap().offset(),
            records.next_offset(),
            "{compression}: the next fetch should resume there"
        );
        assert!(rest.iter().all(|record| record.value().is_some_and(|value| value.len() == SIZE)));
    }
}

#[test]
fn first_batch_is_decoded_even_if_it_exceeds_decompressed_size_limit() {
    let _pool = DECOMPRESSION_POOL.lock();
    for compression in codecs() {
        let topic = bombs(compression, 3, DECOMPRESSED_PER_DECODE + 1);
        for offset in 0..3 {
            let fetched = topic.partition.fetch(offset, &FetchOptions::new().max_bytes(1 << 20)).unwrap();
            let records = fetched.decode(true).unwrap();
            assert_eq!((records.len(), records.next_offset()), (1, offset + 1), "{compression}");
        }
    }
}

/// Keys and values are serialized into reused buffers, so a typed producer allocates no more than a raw one.
#[test]
fn serializing_adds_no_allocations() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    let config = || ProducerConfig::new().batch_size(1 << 20).linger(Duration::from_secs(3600));
    let raw = broker.producer(config()).unwrap();
    let typed = typed::Producer::<str, i64>::new(broker.producer(config()).unwrap(), StringSerializer, LongSerializer);
    let send_raw = || {
        for value in 0..1000_i64 {
            let value = value.to_be_bytes();
            raw.send(ProducerRecord::new("t", &value).key("key").timestamp(1_700_000_000_000)).unwrap().detach();
        }
    };
    let send_typed = || {
        for value in 0..1000 {
            let record = typed::Record::new("t", &value).key("key").timestamp(1_700_000_000_000);
            typed.send(record).unwrap().detach();
        }
    };
    // Warm up the buffers.
    for _ in 0..2 {
        send_raw();
        send_typed();
        raw.flush().unwrap();
        typed.flush().unwrap();
    }
    let (raw_allocations, typed_allocations) = (allocated_by(send_raw), allocated_by(send_typed));
    assert_eq!(typed_allocations, raw_allocations);
    assert!(typed_allocations.times < 100, "{typed_allocations:?} for a thousand records");
}

/// With borrowing deserializers, a typed consumer needs a few more allocations per poll than a raw one, and none per
/// record.
#[test]
fn deserializing_allocates_per_poll_not_per_record() {
    const PER_POLL: usize = 8;
    let topic = topic(Compression::None);
    let consumer = || {
        let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = topic.broker.consumer(config).unwrap();
        consumer.assign(&[topic.partition.name().clone()]).unwrap();
        consumer
    };
    let mut raw = consumer();
    let mut typed: typed::Consumer<str, [u8]> = typed::Consumer::new(consumer(), StringDeserializer, BytesDeserializer);
    let (mut bytes, mut polls) = (0, 0);
    let raw_allocations = allocated_by(|| {
        while let Some(records) = Some(raw.poll(Duration::ZERO).unwrap()).filter(|records| !records.is_empty()) {
            polls += 1;
            bytes += records.iter().map(|record| record.value().map_or(0, <[u8]>::len)).sum::<usize>();
        }
    });
    assert!(bytes == RECORDS * VALUE.len() && polls <= RECORDS / 250, "{polls} polls");
    let typed_allocations = allocated_by(|| {
        while let Some(records) = Some(typed.poll(Duration::ZERO).unwrap()).filter(|records| !records.is_empty()) {
            bytes -= records.iter().map(|record| record.value().map_or(0, <[u8]>::len)).sum::<usize>();
            assert!(records.iter().all(|record| record.key().is_none_or(|key| key == "key")));
        }
    });
    assert_eq!(bytes, 0);
    assert!(
        typed_allocations.times <= raw_allocations.times + PER_POLL * (polls + 1),
        "{typed_allocations:?} for {polls} polls, {raw_allocations:?}"
    );
}

/// The number of records that the producer test sends.
const SENT: usize = 100_000;

/// A producer's allocations per batch, once its buffers exist.
const PER_BATCH: usize = 4;

/// Opens a broker with topic `t` in mode `os`.
fn broker() -> (tempfile::TempDir, Broker) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
    (dir, broker)
}

#[test]
fn sending_allocates_per_batch_not_per_record() {
    // No thread is preempted. The sender would need more buffers while the timer thread stalls in a write.
    let outcome = Simulation { time_slice: u32::MAX, ..Simulation::new(0) }.run(|| {
        for batch_size in [16 << 10, 1 << 20] {
            let (_dir, broker) = broker();
            // Linger never expires, because the timer thread would otherwise write some batches and hide their allocations.
            let config = ProducerConfig::new().batch_size(batch_size).linger(Duration::from_secs(3600));
            let producer = broker.producer(config).unwrap();
            let send =
                || (0..SENT).for_each(|_| producer.send(ProducerRecord::new("t", &VALUE).key("key")).unwrap().detach());
            send();
            producer.flush().unwrap();
            let batches = SENT * (VALUE.len() + 3) / batch_size + 2;
            let before = producer.stats();
            let allocated = allocated_by(send);
            assert!(producer.stats().record_send_total - before.record_send_total > SENT as u64 * 8 / 10);
            assert!(allocated.bytes <= 1000 * batches * 11 / 10, "{allocated:?}: batch buffers should be reused");
            assert!(
                allocated.times <= PER_BATCH * batches * 11 / 10,
                "{allocated:?} for about {batches} batches of {SENT} records"
            );
        }
    });
    assert_eq!(outcome.failure, None);
}

/// A sender that waits for each record produces one batch per record, and allocates nothing else.
#[test]
fn send_and_wait_allocates_a_bounded_amount_per_batch() {
    let (_dir, broker) = broker();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send = |count: usize| {
        for _ in 0..count {
            producer.send(ProducerRecord::new("t", &VALUE)).unwrap().wait().unwrap();
        }
    };
    send(1000);
    let few = allocated_by(|| send(1000));
    let many = allocated_by(|| send(10_000));
    assert!(few.times <= 1000 * (PER_BATCH + 2), "{few:?} for 1000");
    assert!(many.times <= 10_000 * (PER_BATCH + 2), "{many:?} for 10000");
    assert!(many.bytes <= 10_000 * 1000, "{many:?}");

    // Wait for each of a thousand records in one batch.
    let long_linger =
        broker.producer(ProducerConfig::new().batch_size(1 << 20).linger(Duration::from_secs(3600))).unwrap();
    let mut acks = Vec::with_capacity(1000);
    let round = |acks: &mut Vec<thalweg::Ack>| {
        acks.extend((0..1000).map(|_| long_linger.send(ProducerRecord::new("t", &VALUE)).unwrap()));
        for ack in acks.drain(..) {
            drop(ack.wait().unwrap());
        }
    };
    round(&mut acks);
    let allocated = allocated_by(|| round(&mut acks));
    // The partition name in each record's metadata is shared, not copied.
    assert!(allocated.times <= 20, "{allocated:?} for 1000 records of one batch");
}

#[test]
fn durable_commit_allocates_at_most_five_times() {
    const COMMITS: usize = 200;
    let outcome = Simulation { time_slice: u32::MAX, ..Simulation::new(0) }.run(|| {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        broker.create_topic("t", 16, TopicConfig::new()).unwrap();
        let config = || ProducerConfig::new().linger(Duration::from_secs(3600));
        let [plain, transactional] = [config(), config().transactional_id("id")].map(|it| broker.producer(it).unwrap());
        transactional.init_transactions().unwrap();
        let group = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap().group_metadata().unwrap();
        let offsets = [(TopicPartition::new("t", 0), 1.into())];
        let record = |partition: i32| ProducerRecord::new("t", &VALUE).partition(partition);
        let mut acks = Vec::with_capacity(100);
        let mut send_and_wait = |count: i32| {
            acks.extend((0..count).map(|number| plain.send(record(number % 16)).unwrap()));
            acks.drain(..).for_each(|ack| _ = ack.wait().unwrap());
        };
        let check = |name: &str, whole_allocations: usize, commit: &mut dyn FnMut()| {
            let mut commit_all = || {
                for _ in 0..COMMITS {
                    commit();
                    thalweg::scheduler::thread::sleep(Duration::from_micros(200)); // the journal's thread needs its turn
                }
            };
            commit_all();
            let allocated = allocated_by(commit_all);
            // The fraction is for the indexes and maps that grow now and then.
            assert!(allocated.times / COMMITS <= whole_allocations, "{name}: {allocated:?} for {COMMITS} commits");
        };
        check("one record", 1, &mut || send_and_wait(1));
        check("100 records in 16 partitions", 2, &mut || send_and_wait(100));
        check("a transaction of 9 records and an offset", 5, &mut || {
            transactional.begin_transaction().unwrap();
            (0..9).for_each(|number| transactional.send(record(number % 3)).unwrap().detach());
            transactional.send_offsets_to_transaction(&offsets, &group).unwrap();
            transactional.commit_transaction().unwrap();
        });
    });
    assert_eq!(outcome.failure, None);
}

/// Small batches must not inherit the buffers of large records. With many partitions, that would far exceed
/// `buffer.memory`.
#[test]
fn small_batches_do_not_retain_buffers_of_large_records() {
    const PARTITIONS: i32 = 64;
    const LARGE: usize = 900 << 10;
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", PARTITIONS, TopicConfig::new().durability(Durability::Os)).unwrap();
    let limit = 4 << 20;
    let config = ProducerConfig::new().buffer_memory(limit).linger(Duration::from_secs(3600));
    let producer = broker.producer(config).unwrap();
    let large = vec![7; LARGE];
    let allocated = allocated_by(|| {
        for partition in 0..PARTITIONS {
            producer.send(ProducerRecord::new("t", &large).partition(partition)).unwrap().detach();
            producer.send(ProducerRecord::new("t", "lingers").partition(partition)).unwrap().detach();
        }
    });
    assert_eq!(producer.stats().record_send_total, PARTITIONS as u64, "all small records should still be lingering");
    assert!(allocated.bytes as u64 <= 2 * limit, "{allocated:?}, where buffer.memory is {limit}");
}

#[test]
fn producer_memory_is_independent_of_unused_partitions() {
    let (_dir, broker) = broker();
    let first_record = |topic: &str| {
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let send = || producer.send(ProducerRecord::new(topic, "v").partition(7)).unwrap().wait().unwrap();
        let allocated = allocated_by(|| _ = send());
        producer.close().unwrap();
        allocated.bytes
    };
    let many = search_size(200, 1000);
    for (topic, partitions) in [("narrow", 10), ("wide", many)] {
        broker.create_topic(topic, partitions, TopicConfig::new().durability(Durability::Os)).unwrap();
        first_record(topic); // opens the log
    }
    let (narrow, wide) = (first_record("narrow"), first_record("wide"));
    assert!(wide < narrow + many as usize, "{narrow} bytes with 10 partitions, {wide} with {many}");
}
