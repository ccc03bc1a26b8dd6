//! Transactional logs that Apache Kafka wrote, compared with what Kafka's consumer read from them.
//! `tests/fixtures/kafka-*-transactions/HOW.md` describes the fixture.

use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::cleaned;
use crate::compare::{Listing, Row, compare, is_codec_left_out, listed, read};
use crate::search_size::search_size;
use thalweg::{
    AutoOffsetReset, Broker, BrokerConfig, ConsumerConfig, FetchOptions, Fetcher, IsolationLevel, Offset, Partition,
    ProducerConfig, ProducerRecord, Records, RepairOptions, TopicPartition, repair,
};

const LEVELS: [IsolationLevel; 2] = [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted];

/// The partition count of Kafka's `__consumer_offsets`. The fixture contains only the partition with records.
const OFFSETS_PARTITIONS: i32 = 50;

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.2.1-transactions")
}

/// Copies the fixture into a new data directory.
fn copy() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("meta.properties"), "version=1\nnode.id=1\n").unwrap();
    for entry in fs::read_dir(fixture()).unwrap().map(|entry| entry.unwrap()) {
        if entry.file_type().unwrap().is_dir() {
            let to = dir.path().join(entry.file_name());
            fs::create_dir(&to).unwrap();
            for file in fs::read_dir(entry.path()).unwrap().map(|file| file.unwrap()) {
                fs::copy(file.path(), to.join(file.file_name())).unwrap();
            }
        }
    }
    for number in 0..OFFSETS_PARTITIONS {
        fs::create_dir_all(dir.path().join(format!("__consumer_offsets-{number}"))).unwrap();
    }
    dir
}

#[test]
fn fixture_contains_committed_aborted_and_open_transactions() {
    let listed = listed(&fixture());
    let count = |topic: &str, outcome: &str| {
        let partition = &listed[&TopicPartition::new(topic, 0)];
        let rows = partition.uncommitted.iter();
        rows.filter(|(_, row)| row.contains(&format!("outcome={outcome}"))).count()
    };
    for topic in ["mixed", "trimmed", "zstd", "compacted"] {
        assert!(count(topic, "aborted") > 3 && count(topic, "committed") > 3, "{topic}");
    }
    assert!(count("mixed", "open") > 0);
    let mixed = &listed[&TopicPartition::new("mixed", 0)];
    assert!(mixed.committed.len() < mixed.expected(IsolationLevel::ReadCommitted).len());
    // Kafka's listings match the outcomes that the fixture's generator recorded.
    for partition in listed.values() {
        let counts = |(_, row): &&Row| row.contains("outcome=committed") || row.contains("outcome=plain");
        let expected: Vec<_> = partition.uncommitted.iter().filter(counts).cloned().collect();
        assert_eq!(partition.expected(IsolationLevel::ReadCommitted), expected);
    }
}

#[test]
fn both_isolation_levels_return_same_records_as_kafkas_consumer() {
    let dir = copy();
    for open in ["copied", "after a clean close"] {
        let broker = Broker::open(dir.path()).unwrap();
        assert!(broker.recovery().failed.is_empty(), "{open}: {}", broker.recovery());
        assert_eq!(broker.recovery().cut_bytes(), 0);
        for max_bytes in [1, 300, 1000, 1 << 20] {
            assert!(compare(&broker, &fixture(), max_bytes) > 250);
        }
        broker.close().unwrap();
    }
}

#[test]
fn reads_from_every_offset_return_same_records_as_kafkas_consumer() {
    let dir = copy();
    let listed: Vec<_> = listed(&fixture()).into_iter().collect();
    // Reopen each time, because the first read builds the list of transactions, and it may start anywhere in the log.
    for first in [0, 1, 40, 80] {
        let broker = Broker::open(dir.path()).unwrap();
        for (name, listed) in &listed {
            for (offset, level) in (listed.log_start + first..listed.high_watermark)
                .step_by(search_size(7, 1))
                .flat_map(|at| LEVELS.map(|level| (at, level)))
            {
                let mut expected = listed.expected(level);
                expected.retain(|row| offset <= row.0);
                match read(&broker, name, level, offset, 500) {
                    Ok(rows) => assert_eq!(rows, expected, "{name} from {offset}"),
                    Err(error) => assert!(is_codec_left_out(&error), "{error}"),
                }
            }
        }
        broker.close().unwrap();
    }
}

#[test]
fn consumer_position_advances_past_uncommitted_records() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    for (name, listed) in listed(&fixture()) {
        let readable = read(&broker, &name, IsolationLevel::ReadUncommitted, listed.log_start, 1 << 20);
        if readable.is_err_and(|error| is_codec_left_out(&error)) {
            continue;
        }
        for (level, max_poll_records, fetch_bytes) in
            LEVELS.into_iter().flat_map(|level| [(level, 1, 1), (level, 3, 1 << 20), (level, 500, 700)])
        {
            let config = ConsumerConfig::new().isolation_level(level).auto_offset_reset(AutoOffsetReset::None);
            let config = config.max_poll_records(max_poll_records).max_partition_fetch_bytes(fetch_bytes);
            let mut consumer = broker.consumer(config).unwrap();
            consumer.assign(std::slice::from_ref(&name)).unwrap();
            consumer.seek(&name, listed.log_start).unwrap();
            let mut offsets = Vec::new();
            while consumer.position(&name).unwrap() < listed.high_watermark {
                let records = consumer.poll(Duration::ZERO).unwrap();
                assert!(records.len() <= max_poll_records);
                offsets.extend(records.iter().map(|record| record.offset()));
            }
            assert!(listed.expected(level).iter().map(|row| row.0).eq(offsets), "{name}, {level:?}");
        }
    }
}

#[test]
fn offsets_of_aborted_transactions_are_not_committed() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    let consumer = broker.consumer(ConsumerConfig::new().group_id("transactional")).unwrap();
    let committed = consumer.committed(&[TopicPartition::new("mixed", 0)]).unwrap();
    let (_, committed) = &committed[0];
    assert_eq!(committed.as_ref().unwrap().offset(), 3);
}

#[test]
fn repairing_checkpoint_preserves_transaction_outcomes() {
    let dir = copy();
    let committed = || {
        let broker = Broker::open(dir.path()).unwrap();
        let partition = broker.partition(&TopicPartition::new("mixed", 0)).unwrap();
        let (mut offset, mut count) = (partition.log_start().unwrap(), 0);
        let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
        while offset < partition.high_watermark().unwrap() {
            let records = partition.fetch(offset, &options).unwrap().decode(true).unwrap();
            count += records.len();
            offset = records.next_offset();
        }
        broker.close().unwrap();
        count
    };
    let before = committed();
    fs::write(dir.path().join("mixed-0/thalweg-checkpoint"), "damaged").unwrap();
    let report = repair(dir.path(), &RepairOptions::new()).unwrap();
    assert_eq!((report.steps.len(), report.left.len()), (1, 0), "{report}");
    assert_eq!(committed(), before);
}

/// Returns the fixture's partitions that this build can decode, with Kafka's listing of each.
fn readable(broker: &Broker) -> Vec<(TopicPartition, Listing, Arc<Partition>)> {
    let mut readable = Vec::new();
    for (name, listed) in listed(&fixture()) {
        let read = read(broker, &name, IsolationLevel::ReadUncommitted, listed.log_start, 1 << 20);
        if !read.is_err_and(|error| is_codec_left_out(&error)) {
            let partition = broker.partition(&name).unwrap();
            readable.push((name, listed, partition));
        }
    }
    assert!(!readable.is_empty());
    readable
}

fn offsets(records: &Records) -> Vec<Offset> {
    records.iter().map(|record| record.offset()).collect()
}

/// Returns the offsets that a reader must get, starting at `from`.
fn expected(listed: &Listing, level: IsolationLevel, from: Offset) -> Vec<Offset> {
    listed.expected(level).into_iter().map(|(offset, _)| offset).filter(|offset| from <= *offset).collect()
}

/// Each fetch stays within one segment, as in Kafka. Transactions span segments.
#[test]
fn fetches_limited_to_one_segment_return_same_records_as_kafkas_consumer() {
    let dir = copy();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().fetch_cross_segments(false)).unwrap();
    for max_bytes in [1, 300, 1 << 20] {
        assert!(compare(&broker, &fixture(), max_bytes) > 250);
    }
    // Fetch from the base offset of every segment, and from the offsets on either side.
    for (name, listed, partition) in readable(&broker) {
        let bases = fs::read_dir(dir.path().join(format!("{}-0", name.topic()))).unwrap();
        let bases = bases.filter_map(|file| file.unwrap().file_name().to_str()?.strip_suffix(".log")?.parse().ok());
        let bases: Vec<Offset> = bases.collect();
        assert!(bases.len() > 1, "{name}");
        for (base, level) in bases.iter().flat_map(|base| LEVELS.map(|level| (*base, level))) {
            for from in [base - 1, base, base + 1].into_iter().filter(|from| listed.log_start <= *from) {
                let options = FetchOptions::new().isolation_level(level);
                let fetched = partition.fetch(from, &options).unwrap();
                assert_eq!(fetched.slices().count(), 1, "{name} from {from}");
                let mut rows = expected(&listed, level, from);
                rows.retain(|offset| *offset < fetched.next_offset());
                assert_eq!(offsets(&fetched.decode(true).unwrap()), rows, "{name} from {from}");
            }
        }
    }
}

/// Fetches all partitions together, with byte limits that end results at arbitrary batches.
#[test]
fn multi_partition_fetcher_returns_same_offsets_as_kafkas_consumer() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    let partitions = readable(&broker);
    for (level, max_bytes) in LEVELS.into_iter().flat_map(|level| [1, 400, 3000, 1 << 20].map(|bytes| (level, bytes))) {
        let mut fetcher = Fetcher::new(FetchOptions::new().isolation_level(level).max_bytes(max_bytes));
        for (_, listed, partition) in &partitions {
            fetcher.add(Arc::clone(partition), listed.log_start).unwrap();
        }
        let mut read: Vec<(TopicPartition, Offset)> = Vec::new();
        loop {
            let results: Vec<_> = fetcher.fetch().into_iter().map(|result| result.unwrap()).collect();
            if results.iter().all(|fetched| fetched.is_empty()) {
                break;
            }
            for fetched in results {
                let records = fetched.decode(true).unwrap();
                read.extend(offsets(&records).into_iter().map(|offset| (records.partition().clone(), offset)));
                fetcher.seek(records.partition(), records.next_offset()).unwrap();
            }
        }
        for (name, listed, _) in &partitions {
            let of_one = read.iter().filter(|(partition, _)| partition == name).map(|(_, offset)| *offset);
            assert!(of_one.eq(expected(listed, level, 0)), "{name}, {level:?}, {max_bytes} bytes");
        }
    }
}

fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn block_on<F: Future + Unpin>(future: &mut F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match Pin::new(&mut *future).poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// A delayed fetch must still filter aborted records (KAFKA-5355, KAFKA-5376), even if it starts inside a gap.
#[test]
fn delayed_fetch_keeps_its_isolation_level() {
    for is_fetcher in [false, true] {
        let dir = copy();
        let broker = Broker::open(dir.path()).unwrap();
        for (name, listed, partition) in readable(&broker) {
            let mut waiting = Vec::new();
            for (level, from) in
                (listed.log_start..=listed.high_watermark).flat_map(|from| LEVELS.map(|level| (level, from)))
            {
                let available = partition.fetch(from, &FetchOptions::new()).unwrap().len();
                let options =
                    FetchOptions::new().isolation_level(level).min_bytes(available + 1).max_wait(Duration::MAX);
                if is_fetcher {
                    let mut fetcher = Fetcher::new(options);
                    fetcher.add(Arc::clone(&partition), from).unwrap();
                    // The future borrows the fetcher, so an async block owns both.
                    let mut future: Pin<Box<dyn Future<Output = _>>> =
                        Box::pin(async move { fetcher.fetch_async().await.remove(0) });
                    assert!(poll(&mut future).is_pending());
                    waiting.push((level, from, future));
                } else {
                    let mut future: Pin<Box<dyn Future<Output = _>>> = Box::pin(partition.fetch_async(from, &options));
                    assert!(poll(&mut future).is_pending());
                    waiting.push((level, from, future));
                }
            }
            let producer = broker.producer(ProducerConfig::new()).unwrap();
            let record = ProducerRecord::new(name.topic(), "plain").partition(0);
            let sent = producer.send(record).unwrap().wait().unwrap().offset;
            assert_eq!(sent, listed.high_watermark);
            for (level, from, mut future) in waiting {
                let fetched = block_on(&mut future); // the wake-up may come slightly after the acknowledgement
                let mut rows = expected(&listed, level, from);
                rows.push(sent);
                assert_eq!(offsets(&fetched.unwrap().decode(true).unwrap()), rows, "{name} from {from}, {level:?}");
            }
        }
    }
}

#[test]
fn consumer_with_fetch_min_bytes_skips_uncommitted_records() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    for (name, listed, _) in readable(&broker) {
        for (level, min_bytes) in LEVELS.into_iter().flat_map(|level| [0, 500, 1 << 20].map(|bytes| (level, bytes))) {
            let config = ConsumerConfig::new().isolation_level(level).auto_offset_reset(AutoOffsetReset::Earliest);
            let config = config.fetch_min_bytes(min_bytes).fetch_max_wait(Duration::from_millis(1));
            let mut consumer = broker.consumer(config.max_partition_fetch_bytes(400)).unwrap();
            consumer.assign(std::slice::from_ref(&name)).unwrap();
            consumer.seek(&name, listed.log_start).unwrap();
            let mut offsets = Vec::new();
            while consumer.position(&name).unwrap() < listed.high_watermark {
                let records = consumer.poll(Duration::from_millis(20)).unwrap();
                offsets.extend(records.iter().map(|record| record.offset()));
            }
            assert_eq!(offsets, expected(&listed, level, 0), "{name}, {level:?}, {min_bytes} bytes");
        }
    }
}

/// Covers offsets inside a gap, the compacted last offset of a batch, and the offset after it.
#[test]
fn fetch_in_compaction_gap_returns_next_batch() {
    let dir = copy();
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&TopicPartition::new("compacted", 0)).unwrap();
    let base = |offset: Offset| {
        let slice = partition.fetch(offset, &FetchOptions::new().max_bytes(0)).unwrap().slices().next().unwrap();
        Offset::from_be_bytes(slice[..8].try_into().unwrap())
    };
    // Batches 51-54 and 60-63; between segments 38 and 41; 86-89.
    for (offset, expected) in [(54, 51), (55, 60), (59, 60), (60, 60), (38, 38), (39, 41), (40, 41), (86, 90), (78, 79)]
    {
        assert_eq!(base(offset), expected, "{offset}");
    }
    // Readers skip empty batches, and the compacted offsets at the end of a batch.
    let first = partition.fetch(0, &FetchOptions::new().max_bytes(0)).unwrap();
    assert_eq!((first.len(), first.next_offset(), first.decode(true).unwrap().len()), (61, 1, 0));
    for (_, listed, partition) in readable(&broker).into_iter().filter(|(name, ..)| name.topic() == "compacted") {
        for offset in 0..listed.high_watermark {
            let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(0)).unwrap();
            assert!(offset < fetched.next_offset());
            // The fetch knows where the next segment starts, while decoding knows only the batches it has read.
            let next = fetched.decode(true).unwrap().next_offset();
            assert!(offset < next && next <= fetched.next_offset());
        }
    }
}

/// Compaction keeps empty batches at the end of a log, to preserve their offsets.
#[test]
fn compacted_log_that_ends_in_empty_batches_can_be_fetched_and_appended_to() {
    let dir = copy();
    let topic = dir.path().join("compacted-0");
    for file in fs::read_dir(&topic).unwrap().map(|file| file.unwrap()) {
        if file.file_name() != "00000000000000000000.log" {
            fs::remove_file(file.path()).unwrap();
        }
    }
    let path = topic.join("00000000000000000000.log");
    let mut bytes = fs::read(&path).unwrap();
    let mut empty = bytes[..61].to_vec(); // the first batch is empty, and the checksum does not cover its base offset
    for base in [45_i64, 49] {
        empty[..8].copy_from_slice(&base.to_be_bytes());
        bytes.extend(&empty);
    }
    fs::write(&path, bytes).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let partition = broker.partition(&TopicPartition::new("compacted", 0)).unwrap();
    assert_eq!((partition.log_end().unwrap(), partition.high_watermark().unwrap()), (50, 50));
    for offset in 39..=49 {
        let fetched = partition.fetch(offset, &FetchOptions::new()).unwrap();
        let batches = if offset <= 45 { 2 } else { 1 };
        assert_eq!((fetched.len(), fetched.next_offset()), (61 * batches, 50), "{offset}");
        let records = fetched.decode(true).unwrap();
        assert_eq!((records.len(), records.next_offset()), (0, 50));
    }
    // A fetch at the log end is empty, or waits.
    let at_the_end = partition.fetch(50, &FetchOptions::new()).unwrap();
    assert_eq!((at_the_end.len(), at_the_end.next_offset()), (0, 50));
    let options = FetchOptions::new().max_wait(Duration::MAX);
    let mut future = partition.fetch_async(50, &options);
    assert!(poll(&mut future).is_pending());
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("compacted", "v").key("k").partition(0)).unwrap().wait().unwrap();
    assert_eq!(offsets(&block_on(&mut future).unwrap().decode(true).unwrap()), [50]);
    assert!(partition.fetch(52, &options).is_err());
}

/// Compaction removes aborted records, keeps those of open transactions, and keeps markers while they are needed.
#[test]
fn compacting_kafkas_transactional_logs_keeps_same_records_as_reference_model() {
    let dir = copy();
    assert!(cleaned::compact(dir.path()) > 50);
}
