//! The state of a directory after a kill, and its comparison with the child's acknowledgements.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

use thalweg::{Broker, Offset, OffsetAndMetadata, TopicPartition};

use crate::child;
use crate::expected::{LogPromise, Presence, Promised};
use crate::values::{id_of, lane_name, sender_and_sequence};

/// The contents of a data directory after recovery.
pub(crate) struct Found {
    pub(crate) logs: BTreeMap<TopicPartition, FoundLog>,
    /// The version number of the settings of the topic `retained`.
    pub(crate) settings: u64,
    pub(crate) torn_ends_cut: usize,
    /// Inconsistencies that are errors regardless of what was acknowledged.
    wrong: Vec<String>,
}

/// The readable contents of one partition.
pub(crate) struct FoundLog {
    pub(crate) start: Offset,
    /// The ids of the records at consecutive offsets from `start`.
    pub(crate) ids: Vec<u64>,
    pub(crate) committed: Option<Offset>,
    /// The total size of the partition's batches in bytes.
    size: u64,
}

impl FoundLog {
    fn end(&self) -> Offset {
        self.start + self.ids.len() as Offset
    }
}

impl Found {
    /// Opens the directory, reads all records by offset, consumes the uncommitted ones as the group, and closes it
    /// cleanly.
    pub(crate) fn in_directory(directory: &Path) -> Self {
        let broker = Broker::open(directory).unwrap();
        let report = broker.recovery();
        let mut wrong = Vec::new();
        assert!(report.is_whole(), "{report}"); // the other checks need readable logs
        if report.clamped_offsets > 0 || !report.ignored.is_empty() {
            wrong.push(report.to_string());
        }
        let torn_ends_cut = report.partitions.iter().filter(|partition| partition.cut.is_some()).count();
        let mut logs = BTreeMap::new();
        for topic in broker.topics().iter().filter(|topic| !topic.name().starts_with("__")) {
            for number in 0..topic.partitions() {
                let name = TopicPartition::new(topic.name(), number);
                let log = read(&broker, &name, &mut wrong);
                logs.insert(name, log);
            }
        }
        let config = broker.topic("retained").unwrap().config().clone();
        let settings = child::settings_number(&config);
        if config != child::retained_config(config.clone(), settings) {
            wrong.push(format!("the topic's settings mix two versions: {config:?}"));
        }
        if let Err(complaint) = consume_the_rest(&broker, &logs) {
            wrong.push(complaint);
        }
        broker.close().unwrap();
        Found { logs, settings, torn_ends_cut, wrong }
    }

    pub(crate) fn has_deletable(&self) -> bool {
        self.logs.keys().any(|name| name.topic() == "deletable")
    }

    pub(crate) fn is_retained(&self) -> bool {
        self.logs.iter().any(|(name, log)| name.topic() == "retained" && log.start > 0)
    }

    /// Returns a description of every violated guarantee.
    pub(crate) fn compare(&self, promised: &Promised) -> Vec<String> {
        let mut wrong = self.wrong.clone();
        let (altered, asked) = promised.settings;
        if !(altered..=asked).contains(&self.settings) {
            wrong.push(format!("expected settings version {altered} to {asked}, but found {}", self.settings));
        }
        match (promised.deletable, self.has_deletable()) {
            (Presence::There, false) => wrong.push("the topic was created, but is missing".to_owned()),
            (Presence::Gone, true) => wrong.push("the topic was deleted, but exists".to_owned()),
            _ => {}
        }
        for (name, promise) in &promised.logs {
            match self.logs.get(name) {
                Some(log) => compare_log(name, log, promise, &mut wrong),
                None if name.topic() == "deletable" && promised.deletable == Presence::Unknown => {}
                None => wrong.push(format!("{name} is missing")),
            }
        }
        for (name, log) in &self.logs {
            let asked = promised.logs.get(name).map_or(0, |promise| promise.deleted.1);
            if name.topic() == "retained" {
                if log.start > 0 && log.size < child::RETENTION_BYTES_MIN {
                    wrong.push(format!("{name}: retention left only {} bytes", log.size));
                }
            } else if asked < log.start {
                wrong.push(format!("{name} starts at {}, but deletion was only requested up to {asked}", log.start));
            }
        }
        wrong
    }
}

fn compare_log(name: &TopicPartition, log: &FoundLog, promise: &LogPromise, wrong: &mut Vec<String>) {
    let end = log.end();
    if let Some((last, _)) = promise.records.last_key_value().filter(|(last, _)| end <= **last) {
        wrong.push(format!("{name}: offset {last} was acknowledged, but the log ends at {end}"));
    }
    let others =
        promise.records.range(log.start..end).find(|(offset, id)| log.ids[(**offset - log.start) as usize] != **id);
    if let Some((offset, id)) = others {
        let there = log.ids[(offset - log.start) as usize];
        wrong.push(format!(
            "{name}: offset {offset} has another record than was acknowledged: {there:x} instead of {id:x}"
        ));
    }
    if log.start < promise.deleted.0 {
        wrong.push(format!(
            "{name}: the records below {} were deleted, but it starts at {}",
            promise.deleted.0, log.start
        ));
    }
    if log.committed < promise.committed || log.committed.is_some_and(|committed| end < committed) {
        let (was, is) = (promise.committed, log.committed);
        wrong.push(format!(
            "{name}: {was:?} was committed, but the committed offset is {is:?} and the log ends at {end}"
        ));
    }
}

/// Reads a whole log by offset, and checks that offsets and each sender's sequence numbers are consecutive.
fn read(broker: &Broker, name: &TopicPartition, wrong: &mut Vec<String>) -> FoundLog {
    let log = broker.partition(name).unwrap();
    let (start, end) = (log.log_start().unwrap(), log.high_watermark().unwrap());
    let (mut ids, mut last_of_sender) = (Vec::new(), HashMap::new());
    let mut offset = start;
    while offset < end {
        let records = log.fetch(offset, &Default::default()).unwrap().decode(true).unwrap();
        for record in &records {
            if record.offset() != offset {
                wrong.push(format!("{name}: found offset {} instead of {offset}", record.offset()));
            }
            let id = record.value().and_then(id_of).filter(|id| lane_name(*id).as_ref() == Some(name)).unwrap_or(0);
            let (sender, sequence) = sender_and_sequence(id);
            let last = last_of_sender.insert(sender, sequence);
            if id == 0 {
                wrong.push(format!("{name}: the record at {offset} was never sent to it"));
            } else if last.is_some_and(|last| last + 1 != sequence) {
                wrong.push(format!(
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
    FoundLog { start, ids, committed, size: log.size().unwrap() }
}

/// Checks that the group resumes at its committed offsets and receives every later record.
fn consume_the_rest(broker: &Broker, logs: &BTreeMap<TopicPartition, FoundLog>) -> Result<(), String> {
    let subscribed = logs.iter().filter(|(name, _)| child::SUBSCRIBED.contains(&name.topic()));
    let mut next: BTreeMap<_, _> =
        subscribed.map(|(name, log)| (name.clone(), log.committed.unwrap_or(0).max(log.start))).collect();
    let mut consumer = child::consumer(broker, child::group_of(child::SUBSCRIBED[0]));
    consumer.subscribe(&child::SUBSCRIBED).unwrap();
    let mut patience = Duration::ZERO; // the first poll joins the group
    while next.iter().any(|(name, next)| *next < logs[name].end()) {
        let records = consumer.poll(patience).unwrap();
        if records.is_empty() && !patience.is_zero() {
            return Err(format!("the group resumed, but received no records from {next:?}"));
        }
        patience = Duration::from_secs(10);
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
