//! The runner that executes scripts on the engine and the model.

use std::path::PathBuf;
use std::sync::LazyLock;

use thalweg::{
    Ack, Broker, Consumer, ConsumerConfig, Offset, OffsetAndMetadata, Producer, Records, TopicConfig, TopicPartition,
};

use super::directory::{self, Directory, Files};
use super::log::Log;
use super::op::{InjectedBug, Op, PARTITIONS, Setup};
use super::record::Record;

pub(super) const TOPIC: &str = "t";
pub(super) const GROUP: &str = "g";

/// Runs the operations in order, in a fresh directory, and finally reopens the broker twice.
///
/// # Panics
///
/// If the engine's results differ from the model's. The script is printed in that case.
pub fn run(setup: &Setup, ops: &[Op]) {
    run_with_injected_bug(setup, ops, InjectedBug::Nothing);
}

/// Like [`run`], but with a bug injected into the model.
pub fn run_with_injected_bug(setup: &Setup, ops: &[Op], injected_bug: InjectedBug) {
    let mut script = ScriptPrinter { setup, ops, done: 0 };
    let mut run = ScriptRun::new(setup, injected_bug);
    for op in ops {
        run.step(op);
        script.done += 1;
    }
    run.step(&Op::Reopen);
    run.step(&Op::Reopen);
}

/// Prints the script and its progress if the test panics.
struct ScriptPrinter<'a> {
    setup: &'a Setup,
    ops: &'a [Op],
    done: usize,
}

impl Drop for ScriptPrinter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let ScriptPrinter { setup, ops, done } = self;
            eprintln!("after {done} of {} ops: {setup:?} {ops:?}", ops.len());
        }
    }
}

/// The state of a running script: the engine and its model.
pub(super) struct ScriptRun {
    pub(super) setup: Setup,
    pub(super) injected_bug: InjectedBug,
    /// `None` only while the broker is being reopened.
    pub(super) broker: Option<Broker>,
    pub(super) producer: Option<Producer>,
    pub(super) consumer: Option<Consumer>,
    pub(super) directory: Directory,
    pub(super) logs: Vec<Log>,
    /// The partitions' files before the last operation, if it removed records.
    pub(super) files_before: Files,
    /// The group's committed offsets.
    pub(super) committed: [Option<Offset>; PARTITIONS],
    /// The consumer's positions, once it has polled.
    pub(super) positions: [Option<Offset>; PARTITIONS],
    /// The outstanding acknowledgements, each with its expected partition and offset.
    pub(super) acks: Vec<(Ack, usize, Offset)>,
    /// For each partition, the number of waits after which no record has been written immediately.
    pub(super) unused_waits: [usize; PARTITIONS],
    /// Number of records sent.
    pub(super) sent: u64,
}

impl ScriptRun {
    fn new(setup: &Setup, injected_bug: InjectedBug) -> Self {
        let directory = Directory::create();
        directory.write(&TEMPLATE);
        let broker = setup.open(directory.dir());
        broker.create_topic(TOPIC, PARTITIONS as i32, setup.topic_config()).unwrap();
        ScriptRun {
            setup: setup.clone(),
            injected_bug,
            broker: Some(broker),
            producer: None,
            consumer: None,
            directory,
            files_before: Files::new(),
            logs: vec![Log::new(setup, injected_bug); PARTITIONS],
            committed: Default::default(),
            positions: Default::default(),
            acks: Vec::new(),
            unused_waits: [0; PARTITIONS],
            sent: 0,
        }
    }

    fn step(&mut self, op: &Op) {
        if !matches!(op, Op::Send { .. } | Op::Crash { .. }) {
            self.await_acks();
        }
        if !matches!(op, Op::Crash { .. }) {
            self.files_before.clear();
            self.logs.iter_mut().for_each(|log| log.removed.clear());
        }
        match op {
            Op::Send { records, wait } => self.send(records, *wait),
            Op::Flush => self.flush(),
            Op::Fetch { partition, offset, bytes_max } => self.fetch(*partition, *offset, *bytes_max),
            Op::FetchAll { partition, bytes_max } => self.fetch_all(*partition, *bytes_max),
            Op::Delete { partition, before } => self.delete(*partition, *before),
            Op::Retain => self.retain(),
            Op::Poll => self.poll(),
            Op::Commit => self.commit(),
            Op::CommitOffset { partition, offset, metadata_len } => {
                self.commit_offset(*partition, *offset, *metadata_len);
            }
            Op::Seek { partition, offset } => self.seek(*partition, *offset),
            Op::EndConsumer { close } => self.end_consumer(*close),
            Op::Reopen => self.reopen(),
            Op::Crash { loss } => self.crash(loss),
        }
        self.compare_bounds();
    }

    pub(super) fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    pub(super) fn partition(&self, number: usize) -> std::sync::Arc<thalweg::Partition> {
        self.broker().partition(&name(number)).unwrap()
    }

    /// Checks each log's offsets, size and segment files. Unacknowledged records may not be visible yet.
    fn compare_bounds(&self) {
        for (number, log) in self.logs.iter().enumerate() {
            let partition = self.partition(number);
            let bounds = (partition.log_start().unwrap(), partition.log_end().unwrap(), partition.size().unwrap());
            assert_eq!(bounds, (log.start, log.end(), log.size() as u64), "{number}: log start, log end, size");
            let high_watermark = partition.high_watermark().unwrap();
            if self.acks.is_empty() {
                assert_eq!(high_watermark, log.end(), "{number}: high watermark");
            }
            assert!((log.start..=log.end()).contains(&high_watermark), "{number}: high watermark {high_watermark}");
            self.compare_files(number, true);
        }
    }

    /// Checks the segment files and their lengths. If `allow_preallocation` is set, files may have a preallocated tail.
    pub(super) fn compare_files(&self, number: usize, allow_preallocation: bool) {
        let mut files = self.segment_files(number);
        let expected: Vec<_> =
            self.logs[number].segments.iter().map(|segment| (segment.base, segment.size() as u64)).collect();
        for ((_, len), (_, size)) in files.iter_mut().zip(&expected).filter(|_| allow_preallocation) {
            let is_preallocated = *len <= (self.setup.segment_bytes as u64).max(*size);
            *len = if is_preallocated { (*len).min(*size) } else { *len };
        }
        assert_eq!(files, expected, "{number}: segments and their lengths");
    }

    fn segment_files(&self, number: usize) -> Vec<(Offset, u64)> {
        let entries = std::fs::read_dir(self.directory.dir().join(partition_dir(number))).unwrap().map(Result::unwrap);
        let segment = |entry: std::fs::DirEntry| {
            let base = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
            Some((base, entry.metadata().unwrap().len()))
        };
        let mut files: Vec<_> = entries.filter_map(segment).collect();
        files.sort_unstable();
        files
    }

    /// Asserts that `records` equal the model's records from `offset` onward.
    pub(super) fn compare_records(&self, number: usize, offset: Offset, records: &Records) {
        let mut next = offset;
        for record in records {
            assert_eq!(record.offset(), next, "{number}");
            assert_eq!(Some(&Record::read(record)), self.logs[number].records.get(next as usize), "{number}: {next}");
            next += 1;
        }
        assert_eq!(records.next_offset(), next, "{number}");
    }
}

pub(super) fn name(number: usize) -> TopicPartition {
    TopicPartition::new(TOPIC, number as i32)
}

pub(super) fn partition_dir(number: usize) -> PathBuf {
    PathBuf::from(name(number).to_string())
}

/// A template directory in which the offsets topic already exists.
static TEMPLATE: LazyLock<Files> = LazyLock::new(|| {
    directory::filled(|broker| {
        broker.create_topic("other", 1, TopicConfig::new()).unwrap();
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP)).unwrap();
        consumer.commit_sync_offsets(&[(TopicPartition::new("other", 0), OffsetAndMetadata::new(0))]).unwrap();
    })
});
