//! Tests that run Apache Kafka's dump tool, broker and consumer on directories that thalweg wrote, and the reverse.
//! They skip if Kafka is not installed; see `tests/kafka/README.md`.

#![cfg(unix)] // shell scripts start Kafka

mod compaction;
mod journal;
mod share_groups;
#[cfg(not(thalweg_portable))]
mod socket;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use crate::cleaned;
use crate::codecs::{self, RECORDS, levels, read_all, written};
use crate::compare::{compare, is_codec_left_out, listed};
use thalweg::{
    Broker, Compression, ConsumerConfig, Durability, OffsetAndMetadata, ProducerConfig, ProducerRecord, TopicConfig,
};
use thalweg::{TimestampType, TopicPartition};

/// The exit code of the scripts if Kafka or Java is missing.
const SKIPPED: i32 = 77;

/// Runs a script in `tests/kafka`. Prints a notice and returns `None` if Kafka is missing.
fn script(name: &str, arguments: &[&str]) -> Option<Output> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka").join(name);
    let output = Command::new("bash").arg(script).args(arguments).output().unwrap();
    if output.status.code() == Some(SKIPPED) {
        println!("skipped: {}", String::from_utf8_lossy(&output.stderr).trim());
        return None;
    }
    Some(output)
}

/// Like [`script`], and asserts that the script succeeds.
fn run(name: &str, arguments: &[&str]) -> Option<()> {
    let output = script(name, arguments)?;
    assert!(output.status.success(), "{name} {arguments:?}: {}", text(&output));
    Some(())
}

fn check(directory: &Path) -> Option<Output> {
    script("check.sh", &[directory.to_str().unwrap()])
}

/// A directory and ports for a real Kafka broker, which is stopped on drop.
struct KafkaBroker {
    dir: tempfile::TempDir,
    port: u16,
}

impl KafkaBroker {
    /// Finds two consecutive free ports. The second is for the controller.
    fn new() -> Self {
        let pair = |_| {
            let first = TcpListener::bind(("127.0.0.1", 0)).ok()?;
            let port = first.local_addr().ok()?.port();
            TcpListener::bind(("127.0.0.1", port.checked_add(1)?)).ok().map(|_| port)
        };
        KafkaBroker { dir: tempfile::tempdir().unwrap(), port: (0..100).find_map(pair).unwrap() }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    fn server(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Writes listings of every record into `self.dir`, using Kafka's consumer at both isolation levels.
    fn list(&self) -> Option<()> {
        let reader = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/Reader.java");
        run("run.sh", &[reader.to_str().unwrap(), &self.server(), self.dir.path().to_str().unwrap()])
    }
}

impl Drop for KafkaBroker {
    fn drop(&mut self) {
        if self.dir.path().join("data").exists() {
            let stopped = script("broker.sh", &["stop", &self.path("data")]);
            if !std::thread::panicking() {
                assert!(stopped.is_none_or(|output| output.status.success()));
            }
        }
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn codecs() -> impl Iterator<Item = Compression> {
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    codecs.into_iter().filter(|codec| codec.is_supported())
}

/// Writes logs with small segments, multi-record batches, headers, nulls, out-of-order timestamps and offset commits.
fn write(directory: &Path) {
    let broker = Broker::open(directory).unwrap();
    let rolled = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(20_000);
    broker.create_topic("rolled", 2, rolled.clone().index_interval_bytes(500)).unwrap();
    broker.create_topic("dense", 1, rolled.clone().index_interval_bytes(0).preallocate(true)).unwrap();
    broker.create_topic("stamped", 1, rolled.message_timestamp_type(TimestampType::LogAppendTime)).unwrap();
    broker.create_topic("empty", 1, TopicConfig::new()).unwrap();
    let compressed: Vec<_> = codecs().map(|codec| (format!("packed-{codec}"), codec)).collect();
    for (topic, _) in &compressed {
        broker.create_topic(topic, 1, TopicConfig::new().internal_segment_bytes(20_000)).unwrap();
    }
    let plain =
        [("rolled", 2000), ("dense", 0), ("stamped", 300)].map(|(topic, size)| (topic, size, Compression::None));
    let compressed = compressed.iter().map(|(topic, codec)| (topic.as_str(), 2000, *codec));
    for (topic, batch_size, codec) in plain.into_iter().chain(compressed) {
        let config = ProducerConfig::new().batch_size(batch_size).compression_type(codec);
        let producer = broker.producer(config).unwrap();
        for number in 0..1000i64 {
            let value = format!("value {number}").repeat(number as usize % 7);
            let key = number.to_string();
            let record = match number % 4 {
                0 => ProducerRecord::tombstone(topic, &key),
                1 => ProducerRecord::new(topic, &value),
                2 => ProducerRecord::new(topic, &value).key("").header("h", Some("v")).header("h", None::<&str>),
                _ => ProducerRecord::new(topic, &value).key(&key),
            };
            let time = 1_700_000_000_000 + number * 10 - (number % 13) * 1000;
            producer.send(record.timestamp(time)).unwrap().detach();
        }
        producer.close().unwrap();
    }
    for group in ["group", "my-group", "컨슈머"] {
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id(group)).unwrap();
        for offset in 0..5 {
            let offset = OffsetAndMetadata::new(offset).with_metadata("größe");
            let partitions = [("rolled", 0), ("rolled", 1), ("dense", 0)];
            let offsets = partitions.map(|(topic, number)| (TopicPartition::new(topic, number), offset.clone()));
            consumer.commit_sync_offsets(&offsets).unwrap();
        }
    }
    codecs::write_levels(&broker, directory);
    broker.close().unwrap();
}

#[test]
fn kafka_dump_tool_accepts_thalweg_logs() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path());
    let Some(output) = check(dir.path()) else { return };
    assert!(output.status.success(), "{}", text(&output));
    println!("{}", text(&output));
}

#[test]
fn kafka_dump_tool_detects_corrupt_index() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path());
    let path = dir.path().join("dense-0/00000000000000000000.index");
    let mut index = fs::read(&path).unwrap();
    index[3] += 1; // no longer the last offset of its batch
    fs::write(&path, index).unwrap();
    let Some(output) = check(dir.path()) else { return };
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
}

#[test]
fn kafka_consumer_reads_thalweg_logs() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path());
    let kafka = KafkaBroker::new();
    let (logs, data, port) = (dir.path().to_str().unwrap(), kafka.path("data"), kafka.port.to_string());
    let Some(()) = run("adopt.sh", &[logs, &data, &port]).and_then(|()| kafka.list()) else { return };
    let broker = Broker::open(dir.path()).unwrap();
    assert_eq!(
        compare(&broker, kafka.dir.path(), 1 << 20),
        2 * (1000 * (3 + codecs().count()) + RECORDS as usize * (1 + levels().count())),
        "both isolation levels should list every record"
    );
    // Check the listing against what was sent, independently of thalweg's reader.
    let dense = &listed(kafka.dir.path())[&TopicPartition::new("dense", 0)];
    assert!(dense.uncommitted.iter().map(|row| row.0).eq(0..1000));
    let row = "dense\t0\t10\t\tvalue 10value 10value 10\t1699999990100\th=v,h=\\N";
    assert_eq!(dense.uncommitted[10].1, row);
}

#[test]
fn thalweg_reads_freshly_written_kafka_transactions() {
    let kafka = KafkaBroker::new();
    let (data, lists, port) = (kafka.path("data"), kafka.path("lists"), kafka.port.to_string());
    // Regenerates the transactions fixture, with new producer ids, timestamps and cleaner passes, and with all of the
    // broker's files.
    let Some(()) = run("transactions.sh", &[&data, &lists, &port]) else { return };
    let copy = tempfile::tempdir().unwrap();
    copy_all(&Path::new(&data).join("logs"), copy.path());
    for open in ["copied", "after a clean close"] {
        let broker = Broker::open(copy.path()).unwrap();
        assert!(broker.recovery().failed.is_empty(), "{open}: {}", broker.recovery());
        for max_bytes in [1, 1000, 1 << 20] {
            assert!(compare(&broker, Path::new(&lists), max_bytes) > 250);
        }
        broker.close().unwrap();
    }
    assert_kafka_reads_compacted_copy(&kafka, copy.path());
}

/// Compacts `copy` with thalweg, returns the logs to Kafka's broker, and compares what both read.
fn assert_kafka_reads_compacted_copy(kafka: &KafkaBroker, copy: &Path) {
    assert!(cleaned::compact(copy) > 50);
    let output = script("check.sh", &["--gaps", copy.to_str().unwrap()]).unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let (data, port) = (kafka.path("data"), kafka.port.to_string());
    for name in ["compacted-0", "mixed-0", "trimmed-0", "zstd-0"] {
        let own = Path::new(&data).join("logs").join(name);
        fs::remove_dir_all(&own).unwrap();
        fs::create_dir(&own).unwrap();
        copy_all(&copy.join(name), &own);
    }
    run("broker.sh", &["start", &data, &port, "log.retention.ms=-1", "log.cleaner.enable=false"]).unwrap();
    kafka.list().unwrap();
    assert!(compare(&Broker::open(copy).unwrap(), kafka.dir.path(), 1 << 20) > 100);
}

#[test]
fn kafka_reads_thalweg_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 2, TopicConfig::new().internal_segment_bytes(500)).unwrap();
    let group = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap().group_metadata().unwrap();
    let producers = ["a", "b"].map(|id| broker.producer(ProducerConfig::new().transactional_id(id)).unwrap());
    producers
        .iter()
        .for_each(|producer| producer.init_transactions().and_then(|()| producer.begin_transaction()).unwrap());
    // A transaction with a deleted topic is committed step by step, so the state log also gets a `PrepareCommit`.
    broker.create_topic("deleted", 1, TopicConfig::new()).unwrap();
    producers[0].send(ProducerRecord::new("deleted", "v")).unwrap().wait().unwrap();
    broker.delete_topic("deleted").unwrap();
    producers[0].commit_transaction().and_then(|()| producers[0].begin_transaction()).unwrap();
    for (number, producer) in (0..20).zip(producers.iter().cycle()) {
        if number % 3 == 0 { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
        producer.begin_transaction().unwrap();
        for partition in 0..2 {
            producer.send(ProducerRecord::new("t", &number.to_string()).partition(partition)).unwrap().wait().unwrap();
        }
        let offsets = [(TopicPartition::new("t", 0), OffsetAndMetadata::new(number))];
        producer.send_offsets_to_transaction(&offsets, &group).unwrap();
    }
    broker.close().unwrap();
    let state = dir.path().join("__transaction_state-47/00000000000000000000.log"); // Kafka's partition for transactional id "a"
    let dump = ["kafka.tools.DumpLogSegments", "--transaction-log-decoder", "--files", state.to_str().unwrap()];
    let Some(dumped) = script("run.sh", &dump).as_ref().map(text) else { return };
    let states = (0..6).map(|state| format!(r#""transactionTimeoutMs":60000,"transactionStatus":{state}"#));
    for part in states.chain([r#""transactionalId":"a""#, r#""topic":"t","partitionIds":[0,1]"#].map(String::from)) {
        assert!(dumped.contains(&part), "{part}: {dumped:.3000}");
    }
    if !crate::search_size::is_long_search() {
        return println!("skipped: set THALWEG_LONG to also load these logs into a Kafka broker");
    }
    let (kafka, logs) = (KafkaBroker::new(), dir.path().to_str().unwrap());
    run("check.sh", &[logs]).unwrap();
    run("adopt.sh", &[logs, &kafka.path("data"), &kafka.port.to_string()]).unwrap();
    kafka.list().unwrap();
    assert!(compare(&Broker::open(dir.path()).unwrap(), kafka.dir.path(), 1 << 20) >= 40);
}

#[test]
fn compressed_batches_and_key_partitioning_are_compatible_with_live_kafka_producer() {
    let kafka = KafkaBroker::new();
    let (data, lists, port) = (kafka.path("data"), kafka.path("lists"), kafka.port.to_string());
    let Some(()) = run("codecs.sh", &[&data, &lists, &port]) else { return };
    let copy = tempfile::tempdir().unwrap();
    copy_all(&Path::new(&data).join("logs"), copy.path());
    let broker = Broker::open(copy.path()).unwrap();
    assert!(broker.recovery().failed.is_empty(), "{}", broker.recovery());
    assert!(compare(&broker, Path::new(&lists), 1 << 20) > 2 * 401);
    let listed = listed(Path::new(&lists));
    let compressed = listed.keys().map(TopicPartition::topic).filter(|topic| !["idempotent", "keys"].contains(topic));
    for topic in compressed {
        match read_all(&broker, topic) {
            Ok(read) => assert_eq!(read, (0..RECORDS).map(written).collect::<Vec<_>>(), "{topic}"),
            Err(error) => assert!(is_codec_left_out(&error), "{topic}: {error}"),
        }
    }
    broker.create_topic("places", 12, TopicConfig::new().durability(Durability::Os)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let mut count = 0;
    for (name, listed) in listed.iter().filter(|(name, _)| name.topic() == "keys") {
        for (_, row) in &listed.uncommitted {
            let key = row.split('\t').nth(3).unwrap().replace("\\xc3\\xbc", "ü");
            let sent = producer.send(ProducerRecord::new("places", "v").key(&key)).unwrap().wait().unwrap();
            assert_eq!(sent.partition.partition(), name.partition(), "{key}");
            count += 1;
        }
    }
    assert_eq!(count, 401);
}

/// Takes over a minute, and needs an otherwise idle machine because the transcripts depend on timing. `group_scenarios`
/// compares thalweg with the same transcripts in every run.
#[test]
fn live_kafka_reproduces_recorded_group_transcripts() {
    if std::env::var_os("THALWEG_KAFKA_GROUPS").is_none() {
        println!("skipped: set THALWEG_KAFKA_GROUPS=1 to run the group scenarios on Kafka");
        return;
    }
    let kafka = KafkaBroker::new();
    let (data, seen, port) = (kafka.path("data"), kafka.path("seen"), kafka.port.to_string());
    let Some(()) = run("groups.sh", &[&data, &seen, &port]) else { return };
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/groups");
    let transcript = |path: &Path| fs::read_to_string(path).unwrap();
    let mut count = 0;
    for entry in fs::read_dir(&seen).unwrap().map(|entry| entry.unwrap()) {
        assert_eq!(transcript(&entry.path()), transcript(&scripts.join(entry.file_name())), "{:?}", entry.file_name());
        count += 1;
    }
    let is_script = |entry: &fs::DirEntry| entry.path().extension().is_some_and(|extension| extension == "txt");
    assert_eq!(count, fs::read_dir(scripts).unwrap().filter(|entry| is_script(entry.as_ref().unwrap())).count());
}

fn copy_all(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&to).unwrap();
            copy_all(&entry.path(), &to);
        } else if entry.path().is_file() {
            fs::copy(entry.path(), &to).unwrap();
        }
    }
}
