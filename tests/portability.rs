//! Smoke tests for every platform: records survive a killed process, a second broker is locked out, and logs can be
//! rolled, compacted, backed up and deleted while they are being read.
//!
//! This is a separate binary so that it stays small enough to cross-compile and run in Wine or QEMU.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use thalweg::admin::{Severity, verify};
use thalweg::fetch::OffsetSpec;
use thalweg::simulation::SimulatedDisk;
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, ErrorKind, FetchOptions, Fetched, Offset, ProducerConfig,
    ProducerRecord, ReadOnlyBroker, TopicConfig, TopicPartition,
};

const CHILD: &str = "THALWEG_CHILD_DIRECTORY";

/// Names the emulator that runs this program, if the kernel cannot start it directly.
const EMULATOR: &str = "THALWEG_CHILD_EMULATOR";

fn this_program() -> Command {
    let program = env::current_exe().unwrap();
    let Some(emulator) = env::var_os(EMULATOR) else { return Command::new(program) };
    let mut command = Command::new(emulator);
    command.arg(program);
    command
}

/// Sends records until the process is killed, and prints the offset of each acknowledged record.
fn send_until_killed(directory: &Path) -> ! {
    let broker = Broker::open(directory).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    loop {
        let offset = producer.send(ProducerRecord::new("t", "record")).unwrap().wait().unwrap().offset;
        println!("durable: {offset};");
    }
}

fn fetch(broker: &Broker, topic: &str, offset: Offset) -> Fetched {
    broker.partition(&TopicPartition::new(topic, 0)).unwrap().fetch(offset, &FetchOptions::new()).unwrap()
}

#[test]
fn kill_recovery_and_topic_deletion_work_on_this_platform() {
    if let Some(directory) = env::var_os(CHILD) {
        send_until_killed(Path::new(&directory));
    }
    for durability in [Durability::Fsync, Durability::Os] {
        kill_and_delete(durability);
    }
}

fn kill_and_delete(durability: Durability) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new().durability(durability)).unwrap();
    let first = broker.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new("t", "record")).unwrap();
    assert_eq!(first.wait().unwrap().offset, 0);
    broker.close().unwrap(); // leaves index files that do not cover the child's records
    let mut child = this_program()
        .args(["--exact", "kill_recovery_and_topic_deletion_work_on_this_platform", "--nocapture"])
        .env(CHILD, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut durable =
        lines.filter_map(|line| line.strip_suffix(';')?.rsplit_once("durable: ")?.1.parse::<Offset>().ok());
    assert_eq!(durable.by_ref().find(|offset| 100 <= *offset), Some(100), "the child exited early");
    let held = Broker::open(dir.path()).unwrap_err();
    assert!(matches!(held.kind(), ErrorKind::DirectoryLocked { pid, .. } if *pid == Some(child.id())), "{held}");
    child.kill().unwrap();
    child.wait().unwrap();
    let last = durable.last().unwrap_or(100);

    let broker = Broker::open(dir.path()).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    let end = broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap();
    assert!(last < end, "the log ends at {end}, but offset {last} was acknowledged");
    broker.close().unwrap();
    let found = verify(dir.path()).unwrap();
    assert!(found.worst() < Some(Severity::Warning), "{found}");
    let broker = Broker::open(dir.path()).unwrap();
    let records = fetch(&broker, "t", end - 1).decode(true).unwrap();
    let last = records.iter().next().unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let found = partition.list_offset(OffsetSpec::Timestamp(last.timestamp())).unwrap().unwrap();
    assert!(found.timestamp == last.timestamp() && found.offset <= last.offset(), "{found:?}");
    assert_eq!(partition.list_offset(OffsetSpec::MaxTimestamp).unwrap().unwrap().timestamp, last.timestamp());
    let read = fetch(&broker, "t", 0);
    let mut file = fs::File::open(dir.path().join("t-0/00000000000000000000.log")).unwrap();
    broker.delete_topic("t").unwrap();
    assert!(0 < file.read(&mut [0; 100]).unwrap(), "an open handle must stay readable");
    assert_eq!(read.decode(true).unwrap().iter().next().unwrap().value(), Some(&b"record"[..]));
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    assert!(fetch(&broker, "t", 0).is_empty());
    drop((read, file));
    broker.close().unwrap();

    Broker::open(dir.path()).unwrap().close().unwrap();
    let names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let of_topic: Vec<_> = names.filter(|name| name.starts_with("t-") || name.ends_with("-delete")).collect();
    assert_eq!(of_topic, ["t-0"], "the deleted topic must leave no files");
}

/// Returns the offsets of the records in topic `t`, and asserts that each value equals its offset.
fn offsets(broker: &Broker) -> Vec<Offset> {
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let (mut found, mut next) = (Vec::new(), partition.log_start().unwrap());
    while next < partition.high_watermark().unwrap() {
        let fetched = fetch(broker, "t", next);
        found.extend(checked_offsets(&fetched));
        next = fetched.next_offset();
    }
    found
}

fn checked_offsets(fetched: &Fetched) -> Vec<Offset> {
    let records = fetched.decode(true).unwrap();
    for record in records.iter() {
        assert_eq!(record.value().unwrap(), record.offset().to_be_bytes());
    }
    records.iter().map(|record| record.offset()).collect()
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn assert_no_temporary_files(dir: &Path) {
    let mut left = [names(dir), names(&dir.join("t-0"))].concat();
    left.retain(|name| ["-delete", ".deleted", ".cleaned", ".swap"].iter().any(|end| name.ends_with(end)));
    assert!(left.is_empty(), "{left:?}");
    let found = verify(dir).unwrap();
    assert!(found.worst() < Some(Severity::Warning), "{found}");
}

/// Creates topic `t`, rolls it, backs it up to `backup`, compacts it and deletes its first records. Returns a fetch
/// result from before these changes.
fn change_under_a_reader(broker: &Broker, backup: &Path) -> Fetched {
    let config = TopicConfig::new().internal_segment_bytes(1000);
    broker.create_topic("t", 1, config.clone()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let send = |offset: Offset| {
        producer
            .send(ProducerRecord::new("t", &offset.to_be_bytes()).key(&[offset as u8 % 5]))
            .unwrap()
            .wait()
            .unwrap();
    };
    (0..3).for_each(send);
    let held = fetch(broker, "t", 0);
    (3..60).for_each(send);
    broker.checkpoint(backup).unwrap();
    broker.alter_topic("t", config.clone().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    broker.compact_now().unwrap();
    let left = offsets(broker);
    assert!(left.len() < 30 && left.ends_with(&[55, 56, 57, 58, 59]), "{left:?}");
    broker.alter_topic("t", config).unwrap();
    broker.partition(&TopicPartition::new("t", 0)).unwrap().delete_records(58).unwrap();
    assert_eq!(checked_offsets(&held), [0, 1, 2]);
    held
}

#[test]
fn crash_with_open_readers_leaves_no_temporary_files() {
    if let Some(directory) = env::var_os(CHILD) {
        let directory = Path::new(&directory);
        let broker = Broker::open(directory.join("data")).unwrap();
        let _of_deleted = change_under_a_reader(&broker, &directory.join("first"));
        broker.delete_topic("t").unwrap();
        let _of_compacted = change_under_a_reader(&broker, &directory.join("second"));
        std::process::exit(42); // exits without closing the broker or dropping the fetch results
    }
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("second")).unwrap(); // a backup may replace an empty directory
    let child = this_program()
        .args(["--exact", "crash_with_open_readers_leaves_no_temporary_files", "--nocapture"])
        .env(CHILD, dir.path())
        .output()
        .unwrap();
    assert_eq!(child.status.code(), Some(42), "{}", String::from_utf8_lossy(&child.stderr));
    for (name, start) in [("data", 58), ("first", 0), ("second", 0)] {
        let broker = Broker::open(dir.path().join(name)).unwrap();
        assert_eq!(offsets(&broker), Vec::from_iter(start..60), "{name}");
        broker.close().unwrap();
        assert_no_temporary_files(&dir.path().join(name));
    }
}

#[test]
fn torn_tail_is_truncated_after_simulated_kill() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", &[0; 8])).unwrap().wait().unwrap();
    disk.kill();
    drop((producer, broker));
    let log = dir.path().join("t-0/00000000000000000000.log");
    let bytes = fs::read(&log).unwrap();
    let batch = &bytes[..12 + usize::from(bytes[11])];
    fs::write(&log, [batch, &batch[..30]].concat()).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    assert_eq!((offsets(&broker), broker.recovery().cut_bytes()), (vec![0], 30));
}

#[test]
fn non_portable_topic_names_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let needs_opt_in = cfg!(not(any(windows, target_vendor = "apple")));
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().portable_topic_names(needs_opt_in)).unwrap();
    broker.create_topic("Orders", 1, TopicConfig::new()).unwrap();
    for name in ["con", "AUX", "nul.x", "com1", "x.", "orders", "__Consumer_Offsets", "a:b", "a\\b", "a ", ""] {
        let error = broker.create_topic(name, 1, TopicConfig::new()).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{name}: {error}");
    }
    let longest = "x".repeat(249); // its paths exceed the 260 characters of the legacy Windows API
    broker.create_topic(&longest, 1, TopicConfig::new()).unwrap();
    broker.delete_topic(&longest).unwrap();
    let second = Broker::open(dir.path()).unwrap_err();
    assert!(matches!(second.kind(), ErrorKind::DirectoryLocked { .. }), "{second}");
    let reader = ReadOnlyBroker::open(dir.path()).unwrap();
    reader.topic("Orders").unwrap();
    let error = reader.topic("orders").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    broker.close().unwrap();
}

/// Creates `topic` with one durable record, and closes the broker.
fn write_one(dir: &Path, topic: &str, config: BrokerConfig) {
    let broker = Broker::open_with(dir, config).unwrap();
    broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
    broker.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new(topic, &[0; 8])).unwrap().wait().unwrap();
    broker.close().unwrap();
}

#[test]
fn records_survive_reopen_with_sync_barrier_setting_enabled() {
    let dir = tempfile::tempdir().unwrap();
    write_one(dir.path(), "t", BrokerConfig::new().sync_barrier(true));
    assert_eq!(offsets(&Broker::open(dir.path()).unwrap()), [0]);
}

/// Windows cannot sync a file without write access.
#[test]
fn read_only_broker_needs_no_write_permission() {
    let dir = tempfile::tempdir().unwrap();
    write_one(dir.path(), "t", BrokerConfig::new());
    let log = dir.path().join("t-0/00000000000000000000.log");
    let mut permissions = fs::metadata(&log).unwrap().permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&log, permissions).unwrap();
    let partition = ReadOnlyBroker::open(dir.path()).unwrap().partition(&TopicPartition::new("t", 0)).unwrap();
    assert_eq!(checked_offsets(&partition.fetch(0, &FetchOptions::new()).unwrap()), [0]);
}

#[test]
fn finder_and_explorer_metadata_files_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    for name in [".DS_Store", "desktop.ini"] {
        fs::write(data.join(name), "settings").unwrap();
    }
    write_one(&data, "t", BrokerConfig::new());
    write_one(&data, "._real", BrokerConfig::new());
    // Add AppleDouble files, as in an archive created on macOS.
    for dir in [data.join("t-0"), data.clone()] {
        for name in names(&dir) {
            fs::write(dir.join(format!("._{name}")), b"\0\x05\x16\x07\0\x02\0\0Mac OS X        ").unwrap();
        }
    }
    let found = verify(&data).unwrap();
    assert!(found.findings.is_empty(), "{found}");
    let broker = Broker::open(&data).unwrap();
    assert!(broker.recovery().is_whole(), "{}", broker.recovery());
    assert_eq!((offsets(&broker), fetch(&broker, "._real", 0).next_offset()), (vec![0], 1));
    broker.checkpoint(dir.path().join("copy")).unwrap();
    assert_eq!(ReadOnlyBroker::open(&data).unwrap().topics().unwrap().len(), 2);
}
