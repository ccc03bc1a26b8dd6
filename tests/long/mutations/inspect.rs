//! The operations that are run on a mutated directory, and the outcomes that are acceptable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use thalweg::{Broker, DumpOptions, ErrorKind, FetchOptions, Offset, OffsetSpec, Partition, PartitionRecovery};
use thalweg::{RecoveryReport, Severity, TopicPartition, dump, verify};

use super::content::{DirectoryContent, Row, Rows};
use super::files::Files;
use crate::model::runner::batches::compare_batches;

/// The effect of a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// All records are intact, but `verify` reported a problem.
    IntactWithWarning,
    /// The log was truncated at its end or its start.
    Truncated,
    /// A partition is readable except for the damaged part, and rejects appends.
    Damaged,
    /// A partition, a topic or the directory fails to open.
    OpenFailed,
    /// Opening succeeded, but a read reported the damage.
    FoundByReading,
    /// The mutation went unnoticed, and no record is missing.
    Harmless,
}

pub(crate) const OUTCOMES: [(Outcome, &str); 6] = [
    (Outcome::IntactWithWarning, "whole"),
    (Outcome::Truncated, "cut"),
    (Outcome::Damaged, "damaged"),
    (Outcome::OpenFailed, "refused"),
    (Outcome::FoundByReading, "when read"),
    (Outcome::Harmless, "harmless"),
];

/// A test case: one directory with one mutation.
pub(crate) struct MutationCase<'a> {
    dir: &'a Path,
    /// The expected records, including those that the test has appended.
    pub(crate) rows: BTreeMap<TopicPartition, Rows>,
    pub(crate) committed: BTreeMap<TopicPartition, Vec<Offset>>,
    /// The offsets that recovery reported as lost.
    pub(crate) reported_lost: BTreeMap<TopicPartition, BTreeSet<Offset>>,
    /// The offsets that were read successfully, and must therefore stay readable.
    read: BTreeMap<TopicPartition, BTreeSet<Offset>>,
    pub(crate) worst: Outcome,
    /// Whether the mutation removed data that no checkpoint covers, so that the loss cannot be detected.
    pub(crate) loss_undetectable: bool,
    /// Whether the mutation changed a base offset in a log that may have gaps. If no batch follows, nothing contradicts
    /// the new offset.
    pub(crate) base_offset_changed: bool,
    pub(crate) failures: Vec<String>,
}

impl<'a> MutationCase<'a> {
    pub(crate) fn new(
        dir: &'a Path,
        content: &'a DirectoryContent,
        loss_undetectable: bool,
        base_offset_changed: bool,
    ) -> Self {
        MutationCase {
            dir,
            rows: content.rows.clone(),
            committed: content.committed.clone(),
            reported_lost: BTreeMap::new(),
            read: BTreeMap::new(),
            worst: Outcome::Harmless,
            loss_undetectable,
            base_offset_changed,
            failures: Vec::new(),
        }
    }

    /// Verifies and dumps the directory. Then opens, uses and closes it, twice.
    pub(crate) fn run(&mut self) -> Outcome {
        let verified = verify(self.dir);
        self.dump_everything();
        let before = Files::read(self.dir);
        self.session(&before);
        if let Err(error) = verify(self.dir) {
            self.check_error_location("verify", &error);
        }
        let outcome = self.worst;
        self.session(&Files::read(self.dir));
        let seen = verified.as_ref().map_or(Some(Severity::Error), |found| found.worst()) >= Some(Severity::Warning);
        match outcome {
            Outcome::Harmless if seen => Outcome::IntactWithWarning,
            Outcome::Harmless => Outcome::Harmless,
            outcome => {
                self.check(seen || self.loss_undetectable, || "verify reported no problem".to_owned());
                outcome
            }
        }
    }

    pub(crate) fn check(&mut self, is_ok: bool, failure: impl FnOnce() -> String) {
        if !is_ok && self.failures.len() < 5 {
            self.failures.push(failure());
        }
    }

    /// Checks that an error names its file and, for a corrupt record, the file position.
    pub(crate) fn check_error_location(&mut self, what: &str, error: &thalweg::Error) {
        let has_pos = !matches!(error.kind(), ErrorKind::CorruptRecord { .. }) || error.file_pos().is_some();
        let has_file = error.file().is_some() || matches!(error.kind(), ErrorKind::NotADataDirectory { .. });
        self.check(has_file && has_pos, || format!("{what}: the error does not name the file or position: {error}"));
        self.check(!error.to_string().contains("panic"), || format!("{what}: {error}"));
    }

    fn dump_everything(&mut self) {
        let mut paths = vec![self.dir.to_owned()];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
            let mut text = Vec::new();
            if let Err(error) = dump(&path, &DumpOptions::new().records(true), &mut text) {
                self.check(error.file().is_some(), || format!("dump: {error}"));
            }
            self.check(text.is_ascii(), || format!("the dump of {} is not ASCII text", path.display()));
        }
    }

    fn session(&mut self, before: &Files) {
        let broker = match Broker::open(self.dir) {
            Ok(broker) => broker,
            Err(error) => {
                self.check_error_location("open", &error);
                self.record_outcome(Outcome::OpenFailed);
                return;
            }
        };
        let report = broker.recovery().clone();
        self.record_report(&report);
        let partitions: Vec<_> = self.rows.keys().cloned().collect();
        let mut intact = BTreeSet::new();
        for name in &partitions {
            if self.check_partition(&broker, name, &report) {
                intact.insert(name.clone());
            }
        }
        self.consume(&broker, &intact, &report);
        for name in &partitions {
            self.append(&broker, name, &report);
        }
        self.commit(&broker, &report);
        if let Err(error) = broker.close() {
            self.check_error_location("close", &error);
        }
        self.check_unchanged(before, &report);
    }

    pub(crate) fn record_outcome(&mut self, outcome: Outcome) {
        let rank = |outcome: Outcome| match outcome {
            Outcome::Harmless | Outcome::IntactWithWarning => 0,
            Outcome::FoundByReading => 1,
            Outcome::Truncated => 2,
            Outcome::Damaged => 3,
            Outcome::OpenFailed => 4,
        };
        if rank(self.worst) < rank(outcome) {
            self.worst = outcome;
        }
    }

    fn record_report(&mut self, report: &RecoveryReport) {
        for error in &report.failed {
            self.check_error_location("not opened", error);
            self.record_outcome(Outcome::OpenFailed);
        }
        for PartitionRecovery { partition, cut, moved_start, damage, .. } in &report.partitions {
            if let Some(error) = damage {
                self.check_error_location("damage", error);
                self.record_outcome(Outcome::Damaged);
            }
            if cut.is_some() || moved_start.is_some() {
                self.record_outcome(Outcome::Truncated);
            }
            let reported_lost = self.reported_lost.entry(partition.clone()).or_default();
            let offsets = self.rows.get(partition).into_iter().flat_map(|rows| rows.keys().copied());
            let is_lost = |offset: &Offset| {
                cut.as_ref().is_some_and(|cut| cut.log_end <= *offset)
                    || moved_start.is_some_and(|(_, to)| *offset < to)
            };
            reported_lost.extend(offsets.filter(is_lost));
        }
    }

    /// Reads a partition by offset and by timestamp. Returns whether all its records are present.
    fn check_partition(&mut self, broker: &Broker, name: &TopicPartition, report: &RecoveryReport) -> bool {
        let partition = match broker.partition(name).and_then(|partition| partition.log_end().map(|_| partition)) {
            Ok(partition) => partition,
            Err(error) => {
                let is_reported = !report.failed.is_empty() || !report.ignored.is_empty();
                self.check(is_reported, || format!("{name} is missing, but recovery reported nothing: {error}"));
                self.record_outcome(Outcome::OpenFailed);
                return false;
            }
        };
        let (found, errors) = self.fetch_everything(name, &partition);
        let reported_lost = self.reported_lost.get(name).cloned().unwrap_or_default();
        let expected: BTreeSet<_> = self.rows[name].keys().copied().collect();
        let lost: Vec<_> = expected.iter().filter(|offset| !found.contains(offset)).collect();
        let silent: Vec<_> = lost.iter().filter(|at| !errors.contains(at) && !reported_lost.contains(at)).collect();
        self.check(self.loss_undetectable || self.base_offset_changed || silent.is_empty(), || {
            format!("{name}: offsets {silent:?} are missing without an error")
        });
        let before = self.read.entry(name.clone()).or_default();
        let gone: Vec<_> = before.iter().filter(|offset| !found.contains(offset)).copied().collect();
        before.extend(&found);
        self.check(gone.is_empty(), || {
            format!("{name}: offsets {gone:?} were readable after the first open but not after the second")
        });
        self.list_by_time(name, &partition, &found, errors.is_empty());
        lost.is_empty()
    }

    /// Fetches from every offset. Returns the offsets of the records read, and the offsets at which a fetch failed.
    fn fetch_everything(
        &mut self,
        name: &TopicPartition,
        partition: &Partition,
    ) -> (BTreeSet<Offset>, BTreeSet<Offset>) {
        let (start, end) = (partition.log_start().unwrap(), partition.high_watermark().unwrap());
        let (mut found, mut errors) = (BTreeSet::new(), BTreeSet::new());
        self.check(start <= end, || format!("{name}: the log start {start} is beyond the end {end}"));
        let offsets: BTreeSet<_> = self.rows[name].keys().copied().collect();
        for offset in offsets.into_iter().filter(|offset| (start..end).contains(offset)) {
            for max_bytes in [1, 250, 1 << 20] {
                let fetched = partition.fetch(offset, &FetchOptions::new().max_bytes(max_bytes));
                if let Ok(fetched) = &fetched {
                    compare_batches(fetched);
                }
                match fetched.and_then(|fetched| fetched.decode(true)) {
                    Ok(records) => {
                        let next = records.next_offset();
                        self.check(offset < next, || format!("{name}: a fetch at offset {offset} makes no progress"));
                        let rows: Rows = records.iter().map(|record| (record.offset(), Row::of(&record))).collect();
                        let expected = self.rows[name].range(offset..next.max(offset));
                        let expected = expected.filter(|(at, _)| {
                            !self.loss_undetectable || self.base_offset_changed || rows.contains_key(at)
                        });
                        let expected: Rows = expected.map(|(at, row)| (*at, row.clone())).collect();
                        let base_offset_changed = self.base_offset_changed
                            && rows.values().all(|row| self.rows[name].values().any(|at| at == row));
                        self.check(rows == expected || base_offset_changed, || {
                            format!("{name}: a fetch of {max_bytes} at {offset} gives {rows:?}, not {expected:?}")
                        });
                        found.extend(rows.keys());
                    }
                    Err(error) => {
                        self.check_error_location("fetch", &error);
                        self.record_outcome(Outcome::FoundByReading);
                        errors.insert(offset);
                    }
                }
            }
        }
        (found, errors)
    }

    /// Checks lookups by timestamp. Each must find the first readable record at or after the time, or fail if some
    /// records are unreadable.
    fn list_by_time(&mut self, name: &TopicPartition, partition: &Partition, found: &BTreeSet<Offset>, intact: bool) {
        let rows: Vec<_> = self.rows[name].iter().filter(|(offset, _)| found.contains(offset)).collect();
        let rows: Vec<_> = rows.into_iter().map(|(offset, row)| (*offset, row.timestamp)).collect();
        let times: BTreeSet<_> = rows.iter().flat_map(|(_, time)| [time - 1, *time, time + 1]).collect();
        for time in times {
            let expected = rows.iter().find(|(_, other)| time <= *other).map(|(offset, _)| *offset);
            self.check_listed(name, partition, OffsetSpec::Timestamp(time), expected, intact);
        }
        let largest = rows.iter().map(|(_, time)| *time).max();
        let expected = rows.iter().find(|(_, time)| Some(*time) == largest).map(|(offset, _)| *offset);
        self.check_listed(name, partition, OffsetSpec::MaxTimestamp, expected, intact);
    }

    fn check_listed(
        &mut self,
        name: &TopicPartition,
        partition: &Partition,
        spec: OffsetSpec,
        expected: Option<Offset>,
        intact: bool,
    ) {
        match partition.list_offset(spec) {
            Ok(listed) => {
                let listed = listed.map(|listed| listed.offset);
                // After a batch with a corrupt size, a timestamp lookup can find records that a fetch cannot.
                let is_all = self.expected_if_intact(name, spec) == listed;
                let is_ok = listed == expected || is_all || self.base_offset_changed || self.loss_undetectable;
                self.check(is_ok, || format!("{name}: {spec:?} is at {listed:?}, not {expected:?}"));
            }
            Err(error) => {
                self.check(!intact, || format!("{name}: {spec:?}: {error}"));
                self.check_error_location("list offset", &error);
            }
        }
    }

    /// Returns the expected lookup result if all records were readable.
    fn expected_if_intact(&self, name: &TopicPartition, spec: OffsetSpec) -> Option<Offset> {
        let rows = &self.rows[name];
        let time = match spec {
            OffsetSpec::Timestamp(time) => time,
            _ => rows.values().map(|row| row.timestamp).max()?,
        };
        rows.iter().find(|(_, row)| time <= row.timestamp).map(|(offset, _)| *offset)
    }

    /// Checks that the files of a damaged or unopened partition were not modified.
    fn check_unchanged(&mut self, before: &Files, report: &RecoveryReport) {
        let damaged = report.partitions.iter().filter(|recovery| recovery.damage.is_some());
        let damaged = damaged.map(|recovery| recovery.partition.clone());
        let failed = report.failed.iter().filter_map(|error| error.partition().cloned());
        let names: BTreeSet<_> = damaged.chain(failed).collect();
        let after = Files::read(self.dir);
        for name in names {
            let dir = name.to_string();
            let (before, after) = (before.below(Path::new(&dir)), after.below(Path::new(&dir)));
            let changed: Vec<_> = before.0.keys().chain(after.0.keys()).collect();
            // The backup copy of the topic file is not part of the log. Importing a topic creates it.
            let changed = changed.into_iter().filter(|at| !at.ends_with("thalweg-topic.copy"));
            // If only the replay of its state has failed, the log itself is open, and maintains its producer snapshots.
            let is_open = report.partitions.iter().any(|log| log.partition == name && log.damage.is_none());
            let changed = changed.filter(|at| !is_open || at.extension().is_none_or(|it| it != "snapshot"));
            let changed: BTreeSet<_> = changed.filter(|at| before.0.get(*at) != after.0.get(*at)).collect();
            self.check(changed.is_empty(), || format!("{name} is damaged, and {changed:?} changed"));
        }
    }
}

/// Reads all records of a partition.
pub(crate) fn read_through(partition: &Partition) -> thalweg::Result<Rows> {
    let (mut offset, end) = (partition.log_start()?, partition.high_watermark()?);
    let mut rows = Rows::new();
    while offset < end {
        let records = partition.fetch(offset, &FetchOptions::new())?.decode(true)?;
        rows.extend(records.iter().map(|record| (record.offset(), Row::of(&record))));
        offset = records.next_offset();
    }
    Ok(rows)
}
