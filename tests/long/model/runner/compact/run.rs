//! The runner that executes compaction scripts on the engine and the model.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, Durability, FetchOptions, Fetched, Offset, Partition, Producer,
    ProducerConfig, ProducerRecord, TopicConfig, TopicPartition,
};

use super::super::directory::Directory;
use super::model::{InjectedBug, Model, RETENTION_MS, Record};
use super::script::{Op, RecordSpec, Setup};

/// Runs the operations in order, in a fresh directory.
///
/// # Panics
///
/// If the engine's records differ from the model's. The script is printed in that case.
pub fn run(setup: &Setup, ops: &[Op]) {
    run_with_injected_bug(setup, ops, InjectedBug::Nothing);
}

/// Like [`run`], but with a bug injected into the model.
pub fn run_with_injected_bug(setup: &Setup, ops: &[Op], injected_bug: InjectedBug) {
    let mut script = ScriptPrinter { setup, ops, done: 0 };
    let mut run = ScriptRun::new(*setup, injected_bug);
    for op in ops.iter().chain([&Op::Compact, &Op::Reopen]) {
        run.step(op);
        script.done += 1;
    }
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

struct ScriptRun {
    setup: Setup,
    model: Model,
    /// Dropped before the broker.
    producer: Option<Producer>,
    broker: Option<Broker>,
    disk: SimulatedDisk,
    /// The data directory on the current simulated disk.
    dir: PathBuf,
    directory: Directory,
    /// Number of power cuts so far.
    cuts: usize,
    /// The disk's operation count and the model state before the last script operation.
    before: (usize, Model),
}

impl ScriptRun {
    fn new(setup: Setup, injected_bug: InjectedBug) -> Self {
        let (directory, model) = (Directory::create(), Model::new(injected_bug));
        let mut run = ScriptRun {
            setup,
            before: (0, model.clone()),
            model,
            producer: None,
            broker: None,
            disk: SimulatedDisk::new(),
            dir: directory.dir().join("0"),
            directory,
            cuts: 0,
        };
        run.open();
        let policy = if setup.deletes { CleanupPolicy::CompactAndDelete } else { CleanupPolicy::Compact };
        let config = TopicConfig::new()
            .cleanup_policy(policy)
            .durability(setup.durability)
            .internal_segment_bytes(setup.segment_bytes)
            .delete_retention(Duration::from_millis(RETENTION_MS as u64))
            .retention(Some(Duration::from_secs(5)));
        run.broker().create_topic("t", 1, config).unwrap();
        run.before.0 = run.disk.operations();
        run
    }

    fn open(&mut self) {
        let config = BrokerConfig::new().store_reserve_bytes(0).log_cleaner_dedupe_buffer_size(1 << 20);
        let broker = self.disk.open_broker(&self.dir, config).unwrap();
        // A power cut may leave intact batches after a torn one, which `is_whole` reports.
        let report = broker.recovery();
        let has_damage = report.is_journal_damaged || report.partitions.iter().any(|log| log.damage.is_some());
        assert!(report.failed.is_empty() && !has_damage, "{report}");
        let config = ProducerConfig::new().linger(Duration::from_secs(3600)).compression_type(self.setup.compression);
        let config = config.batch_size(self.setup.segment_bytes as usize - 50);
        self.producer = Some(broker.producer(config).unwrap());
        self.broker = Some(broker);
    }

    fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    fn partition(&self) -> Arc<Partition> {
        self.broker().partition(&TopicPartition::new("t", 0)).unwrap()
    }

    fn step(&mut self, op: &Op) {
        let before = (self.disk.operations(), self.model.clone());
        let reader = self.partition().fetch(self.model.start, &FetchOptions::new().max_bytes(200)).unwrap();
        match op {
            Op::Send { records } => self.send(records),
            Op::Compact => self.compact(true),
            Op::CompactInBackground => self.compact(false),
            Op::AdvanceClock { ms } => self.disk.clock().advance(Duration::from_millis(*ms)),
            Op::Delete { before } if self.setup.deletes => {
                let before = (self.model.start + *before as Offset).min(self.model.end());
                self.model.start = self.partition().delete_records(before).unwrap();
                assert_eq!(self.model.start, before);
            }
            Op::Delete { .. } => {}
            Op::Retain => {
                Background::of(self.broker()).enforce_retention().unwrap();
                let start = self.partition().log_start().unwrap();
                assert!(self.model.start <= start && (self.setup.deletes || self.model.start == start));
                self.model.start = start;
            }
            Op::Flush => {
                Background::of(self.broker()).flush();
                if self.setup.durability != Durability::Os {
                    self.model.durable = self.model.end();
                }
            }
            Op::Reopen => {
                self.producer = None;
                self.broker.take().unwrap().close().unwrap();
                self.model.durable = self.model.end();
                self.open();
            }
            Op::Kill => {
                self.kill();
                self.open();
            }
            Op::Cut { back, survival, seed } => return self.cut(*back, *survival, *seed),
        }
        self.before = before;
        self.check_reads(Some(reader));
    }

    fn send(&mut self, records: &[RecordSpec]) {
        let records = records.iter().enumerate().map(|(at, sent)| {
            let value =
                sent.value.map(|len| [format!("{} ", self.model.sent.len() + at).into_bytes(), vec![7; len]].concat());
            (sent.key, value)
        });
        let records: Vec<Record> = records.collect();
        let producer = self.producer.as_ref().unwrap();
        let acks = records.iter().map(|(key, value)| {
            let key = [*key];
            let record = match value {
                Some(value) => ProducerRecord::new("t", value).key(&key),
                None => ProducerRecord::tombstone("t", &key),
            };
            producer.send(record).unwrap()
        });
        acks.collect::<Vec<_>>().into_iter().for_each(|ack| _ = ack.wait().unwrap());
        self.model.sent.extend(records);
        if self.setup.durability == Durability::Fsync {
            self.model.durable = self.model.end();
        }
    }

    fn compact(&mut self, all: bool) {
        let now = self.disk.clock().timestamp();
        // The active segment's base offset is the largest one among the file names.
        let files = std::fs::read_dir(self.dir.join("t-0")).unwrap().map(|entry| entry.unwrap().file_name());
        let bases = files.filter_map(|name| name.to_str()?.strip_suffix(".log")?.parse::<Offset>().ok());
        let end = bases.max().unwrap();
        self.model.begin_compaction(end, now);
        if !all {
            return Background::of(self.broker()).compact();
        }
        self.broker().compact_now().unwrap();
        self.model.durable = self.model.durable.max(end);
        let found = self.read(self.model.start);
        self.model.end_compaction(end, now, self.disk.clock().timestamp(), &found);
    }

    fn kill(&mut self) {
        self.disk.kill();
        self.producer = None;
        self.broker = None;
        self.disk.restart();
    }

    fn cut(&mut self, back: usize, survival: Survival, seed: u64) {
        let (began, now) = (self.before.0, self.disk.operations());
        self.kill();
        let at = now - back.min(now - began);
        self.cuts += 1;
        let to = self.directory.dir().join(self.cuts.to_string());
        let from = std::mem::replace(&mut self.dir, to);
        assert!(self.disk.cut(&Cut { at, survival, seed }).write(&from, &self.dir).unwrap());
        std::fs::remove_dir_all(from).unwrap();
        let before = std::mem::replace(&mut self.disk, SimulatedDisk::new());
        let passed = before.clock().timestamp() - self.disk.clock().timestamp();
        self.disk.clock().advance(Duration::from_millis(passed as u64));
        self.open();
        let partition = self.partition();
        let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
        let guaranteed = if at == now { self.model.clone() } else { self.before.1.clone() };
        self.model.cut(&guaranteed, start, end);
        self.before = (self.disk.operations(), self.model.clone());
        self.check_reads(None);
    }

    /// Checks what a new reader sees, and what `reader` sees if it continues from its earlier fetch.
    fn check_reads(&self, reader: Option<Fetched>) {
        let partition = self.partition();
        assert_eq!(
            (partition.log_start().unwrap(), partition.log_end().unwrap()),
            (self.model.start, self.model.end())
        );
        let now = self.disk.clock().timestamp();
        self.model.check(self.model.start, &self.read(self.model.start), now);
        if let Some(reader) = reader {
            let mut seen = BTreeSet::new();
            let next = self.collect_offsets(&reader, &mut seen).max(self.model.start);
            seen.extend(self.read(next));
            // The reader may have seen a key's old value but missed its expired tombstone, so check only from `next`
            // onward.
            self.model.check(next, &seen, now);
        }
    }

    /// Returns the offsets of all records from `next` onward.
    fn read(&self, mut next: Offset) -> BTreeSet<Offset> {
        let (partition, mut found) = (self.partition(), BTreeSet::new());
        let end = partition.high_watermark().unwrap();
        while next < end {
            let fetched = partition.fetch(next, &FetchOptions::new().max_bytes(1000)).unwrap();
            let after = self.collect_offsets(&fetched, &mut found);
            assert!(next < after, "a fetch at offset {next} made no progress before the end offset {end}");
            next = after;
        }
        found
    }

    /// Checks the fetched records against those sent, and adds their offsets to `found`. Returns the next offset.
    fn collect_offsets(&self, fetched: &Fetched, found: &mut BTreeSet<Offset>) -> Offset {
        let records = fetched.decode(true).unwrap();
        for record in records.iter() {
            let offset = record.offset();
            let (key, value) = &self.model.sent[offset as usize];
            assert_eq!((record.key(), record.value()), (Some(&[*key][..]), value.as_deref()), "at {offset}");
            assert!(found.last().is_none_or(|last| *last < offset), "{offset} comes after {found:?}");
            found.insert(offset);
        }
        records.next_offset()
    }
}
