//! The state of a directory after a kill, and its comparison with the child's acknowledgements.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

use thalweg::{Broker, Offset, OffsetAndMetadata, TopicPartition};

use super::child;
use super::expected::{ExpectedLog, ExpectedState, Presence};
use super::values::{id_of, lane_name, sender_and_sequence};

/// The contents of a data directory after recovery.
pub(crate) struct RecoveredState {
    pub(crate) logs: BTreeMap<TopicPartition, RecoveredLog>,
    /// The version number of the settings of the topic `retained`.
    pub(crate) settings: u64,
    pub(crate) truncated_tails: usize,
    /// Inconsistencies that are errors regardless of what was acknowledged.
    violations: Vec<String>,
}

/// The readable contents of one partition.
pub(crate) struct RecoveredLog {
    pub(crate) start: Offset,
    /// The ids of the records at consecutive offsets from `start`.
    pub(crate) ids: Vec<u64>,
    pub(crate) committed: Option<Offset>,
    /// The total size of the partition's batches in bytes.
    size: u64,
}

impl RecoveredLog {
    fn end(&self) -> Offset {
        self.start + self.ids.len() as Offset
    }
}

impl RecoveredState {
    /// Opens the directory, reads all records by offset, consumes the uncommitted ones as the group, and closes it
    /// cleanly.
    pub(crate) fn read_from(directory: &Path) -> Self {
        let broker = Broker::open(directory).unwrap();
        let report = broker.recovery();
        let mut violations = Vec::new();
        assert!(report.is_whole(), "{report}"); // the other checks need readable logs
        if report.clamped_offsets > 0 || !report.ignored.is_empty() {
            violations.push(report.to_string());
        }
        let truncated_tails = report.partitions.iter().filter(|partition| partition.cut.is_some()).count();
        let mut logs = BTreeMap::new();
        for topic in broker.topics().iter().filter(|topic| !topic.name().starts_with("__")) {
            for number in 0..topic.partitions() {
                let name = TopicPartition::new(topic.name(), number);
                let log = read(&broker, &name, &mut violations);
                logs.insert(name, log);
            }
        }
        let config = broker.topic("retained").unwrap().config().clone();
        let settings = child::settings_number(&config);
        if config != child::retained_config(config.clone(), settings) {
            violations.push(format!("the topic's settings mix two versions: {config:?}"));
        }
        if let Err(violation) = consume_the_rest(&broker, &logs) {
            violations.push(violation);
        }
        broker.close().unwrap();
        RecoveredState { logs, settings, truncated_tails, violations }
    }

    pub(crate) fn has_deletable(&self) -> bool {
        self.logs.keys().any(|name| name.topic() == "deletable")
    }

    pub(crate) fn has_applied_retention(&self) -> bool {
        self.logs.iter().any(|(name, log)| name.topic() == "retained" && log.start > 0)
    }

    /// Returns a description of every violated guarantee.
    pub(crate) fn compare(&self, expected: &ExpectedState) -> Vec<String> {
        let mut violations = self.violations.clone();
        let (altered, requested) = expected.settings;
        if !(altered..=requested).contains(&self.settings) {
            violations.push(format!("expected settings version {altered} to {requested}, but found {}", self.settings));
        }
        match (expected.deletable, self.has_deletable()) {
            (Presence::Present, false) => violations.push("the topic was created, but is missing".to_owned()),
            (Presence::Absent, true) => violations.push("the topic was deleted, but exists".to_owned()),
            _ => {}
        }
        for (name, expected_log) in &expected.logs {
            match self.logs.get(name) {
                Some(log) => compare_log(name, log, expected_log, &mut violations),
                None if name.topic() == "deletable" && expected.deletable == Presence::Unknown => {}
                None => violations.push(format!("{name} is missing")),
            }
        }
        for (name, log) in &self.logs {
            let requested = expected.logs.get(name).map_or(0, |expected_log| expected_log.deleted.1);
            if name.topic() == "retained" {
                if log.start > 0 && log.size < child::retention_bytes_min() {
                    violations.push(format!("{name}: retention left only {} bytes", log.size));
                }
            } else if requested < log.start {
                violations
                    .push(format!("{name} starts at {}, but deletion was only requested up to {requested}", log.start));
            }
        }
        violations
    }
}

fn compare_log(name: &TopicPartition, log: &RecoveredLog, expected_log: &ExpectedLog, violations: &mut Vec<String>) {
    let end = log.end();
    if let Some((last, _)) = expected_log.records.last_key_value().filter(|(last, _)| end <= **last) {
        violations.push(format!("{name}: offset {last} was acknowledged, but the log ends at {end}"));
    }
    let others = expected_log
        .records
        .range(log.start..end)
        .find(|(offset, id)| log.ids[(**offset - log.start) as usize] != **id);
    if let Some((offset, id)) = others {
        let actual = log.ids[(offset - log.start) as usize];
        violations.push(format!(
            "{name}: offset {offset} has another record than was acknowledged: {actual:x} instead of {id:x}"
        ));
    }
    if log.start < expected_log.deleted.0 {
        violations.push(format!(
            "{name}: the records below {} were deleted, but it starts at {}",
            expected_log.deleted.0, log.start
        ));
    }
    if log.committed < expected_log.committed || log.committed.is_some_and(|committed| end < committed) {
        let (acknowledged, recovered) = (expected_log.committed, log.committed);
        violations.push(format!(
            "{name}: {acknowledged:?} was committed, but the committed offset is {recovered:?} and the log ends at {end}"
        ));
    }
}

/// Reads a whole log by offset, and checks that offsets and each sender's sequence numbers are consecutive.
fn read(broker: &Broker, name: &TopicPartition, violations: &mut Vec<String>) -> RecoveredLog {
    let log = broker.partition(name).unwrap();
    let (start, end) = (log.log_start().unwrap(), log.high_watermark().unwrap());
    let (mut ids, mut last_of_sender) = (Vec::new(), HashMap::new());
    let mut offset = start;
    while offset < end {
        let records = log.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        for record in &records {
            if record.offset() != offset {
                violations.push(format!("{name}: found offset {} instead of {offset}", record.offset()));
            }
            let id = record.value().and_then(id_of).filter(|id| lane_name(*id).as_ref() == Some(name)).unwrap_or(0);
            let (sender, sequence) = sender_and_sequence(id);
            let last = last_of_sender.insert(sender, sequence);
            if id == 0 {
                violations.push(format!("{name}: the record at {offset} was never sent to it"));
            } else if last.is_some_and(|last| last + 1 != sequence) {
                violations.push(format!(
                    "{name}: at offset {offset}, sequence {sequence} of sender {sender:x} follows {last:?}"
                ));
            }
            ids.push(id);
            offset = record.offset() + 1;
        }
    }
    let group = child::consumer(broker, child::group_of(name.topic()));
    let committed = group.committed(std::slice::from_ref(name)).unwrap();
    let committed = committed[0].1.as_ref().map(OffsetAndMetadata::offset);
    RecoveredLog { start, ids, committed, size: log.size().unwrap() }
}

/// Checks that the group resumes at its committed offsets and receives every later record.
fn consume_the_rest(broker: &Broker, logs: &BTreeMap<TopicPartition, RecoveredLog>) -> Result<(), String> {
    let subscribed = logs.iter().filter(|(name, _)| child::SUBSCRIBED.contains(&name.topic()));
    let mut next: BTreeMap<_, _> =
        subscribed.map(|(name, log)| (name.clone(), log.committed.unwrap_or(0).max(log.start))).collect();
    let mut consumer = child::consumer(broker, child::group_of(child::SUBSCRIBED[0]));
    consumer.subscribe(&child::SUBSCRIBED).unwrap();
    let mut timeout = Duration::ZERO; // the first poll joins the group
    while next.iter().any(|(name, next)| *next < logs[name].end()) {
        let records = consumer.poll(timeout).unwrap();
        if records.is_empty() && !timeout.is_zero() {
            return Err(format!("the group resumed, but received no records from {next:?}"));
        }
        timeout = Duration::from_secs(10);
        for (name, records) in records.partitions() {
            let next = next.get_mut(name).ok_or_else(|| format!("{name} was not subscribed to"))?;
            for record in records {
                if record.offset() != *next {
                    return Err(format!("{name}: the group received offset {} instead of {next}", record.offset()));
                }
                *next += 1;
            }
        }
    }
    consumer.close().unwrap();
    Ok(())
}
