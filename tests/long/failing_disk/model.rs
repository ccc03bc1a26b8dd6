//! The model of a workload with faults: its requests and acknowledgements, and what a reopened broker must therefore
//! contain.

use std::collections::BTreeMap;

use thalweg::{
    Broker, ConsumerConfig, FetchOptions, Offset, OffsetAndMetadata, Partition, TopicConfig, TopicPartition,
};

pub(crate) const GROUP: &str = "g";

/// How the process ended, which determines the guarantees that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process was killed, so all acknowledged records must exist.
    Kill,
    /// The power failed, so the records acknowledged as durable must exist.
    PowerCut,
}

/// Whether a topic must exist. After a failed call, either state may be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Yes,
    No,
    Maybe,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) topics: BTreeMap<String, TopicModel>,
}

#[derive(Clone, Debug)]
pub(crate) struct TopicModel {
    pub(crate) presence: Presence,
    /// The valid partition counts. The last one is the most recently requested.
    pub(crate) counts: Vec<i32>,
    pub(crate) configs: Vec<TopicConfig>,
    /// Whether every visible record of the topic is durable.
    pub(crate) visible_is_durable: bool,
    pub(crate) logs: Vec<LogModel>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogModel {
    /// All values in the order in which they were sent, including failed ones.
    pub(crate) sent: Vec<String>,
    /// The index into `sent` of each acknowledged offset.
    pub(crate) acked: BTreeMap<Offset, usize>,
    /// The offset below which records must survive a power cut.
    pub(crate) durable: Offset,
    /// The lowest and highest valid log start: the acknowledged one, and the latest requested or observed one.
    pub(crate) start: (Offset, Offset),
    /// Whether a commit was acknowledged, and the valid committed offsets.
    pub(crate) commits: (bool, Vec<Offset>),
    /// The high watermark at the time the partition failed, if it has.
    pub(crate) failed: Option<Offset>,
    /// Whether a sync of this log has failed. The next open then ignores the page cache, and keeps only what is on the
    /// device.
    pub(crate) has_failed_sync: bool,
}

impl LogModel {
    /// Returns the offset after the last acknowledged record.
    pub(crate) fn acked_end(&self) -> Offset {
        self.acked.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    fn guaranteed_end(&self, end: CrashKind) -> Offset {
        if end == CrashKind::Kill && !self.has_failed_sync { self.acked_end().max(self.durable) } else { self.durable }
    }
}

impl Model {
    pub(crate) fn log(&mut self, name: &TopicPartition) -> &mut LogModel {
        &mut self.topics.get_mut(name.topic()).unwrap().logs[name.partition() as usize]
    }

    /// Returns whether no topic is known to exist, so that the whole directory may be missing.
    pub(crate) fn may_be_missing(&self) -> bool {
        self.topics.values().all(|topic| topic.presence != Presence::Yes)
    }

    /// Checks the state of `broker` against the model, after the process ended as `end` says.
    pub(crate) fn check(&self, broker: &Broker, end: CrashKind) -> Result<(), String> {
        let recovery = broker.recovery();
        if !crate::is_usable(recovery) || !recovery.adopted.is_empty() {
            return Err(format!("recovery found corruption or imported a topic: {recovery}"));
        }
        if let Some(moved) = recovery.partitions.iter().find(|partition| partition.moved_start.is_some()) {
            return Err(format!("segments are missing: {moved:?}"));
        }
        let found = broker.topics();
        for topic in found.iter().filter(|topic| !topic.is_internal()) {
            if self.topics.get(topic.name()).is_none_or(|known| known.presence == Presence::No) {
                return Err(format!("topic {} should not exist", topic.name()));
            }
        }
        for (name, topic) in &self.topics {
            let Some(found) = found.iter().find(|found| found.name() == name) else {
                if topic.presence == Presence::Yes {
                    return Err(format!("topic {name} is missing"));
                }
                continue;
            };
            if !topic.counts.contains(&found.partitions()) {
                return Err(format!("topic {name} has {} partitions, not {:?}", found.partitions(), topic.counts));
            }
            if !topic.configs.contains(found.config()) {
                return Err(format!("topic {name} has the wrong settings"));
            }
            for (number, log) in topic.logs.iter().enumerate().take(found.partitions() as usize) {
                let name = TopicPartition::new(name.as_str(), number as i32);
                let partition = broker.partition(&name).map_err(|error| error.to_string())?;
                log.check(&partition, end).map_err(|failure| format!("{name}: {failure}"))?;
                log.check_committed(committed(broker, &name)?, &partition)
                    .map_err(|failure| format!("{name}: {failure}"))?;
            }
        }
        Ok(())
    }
}

impl LogModel {
    fn check(&self, partition: &Partition, after: CrashKind) -> Result<(), String> {
        let text = |error: thalweg::Error| error.to_string();
        let (start, end) = (partition.log_start().map_err(text)?, partition.log_end().map_err(text)?);
        let high_watermark = partition.high_watermark().map_err(text)?;
        let (guaranteed_end, sent) = (self.guaranteed_end(after), self.sent.len() as Offset);
        if !(guaranteed_end..=sent).contains(&end) {
            return Err(format!(
                "the log ends at {end}, but {guaranteed_end} records were guaranteed and {sent} were sent"
            ));
        }
        if high_watermark != end {
            return Err(format!("after opening, the high watermark is {high_watermark} and not the log end {end}"));
        }
        if !(self.start.0..=self.start.1).contains(&start) || end < start {
            return Err(format!(
                "the log starts at {start} and ends at {end}; it should start within {:?}",
                self.start
            ));
        }
        self.check_records(partition, start, end)
    }

    fn check_committed(&self, committed: Option<Offset>, partition: &Partition) -> Result<(), String> {
        let end = partition.log_end().map_err(|error| error.to_string())?;
        let (is_acked, possible) = &self.commits;
        match committed {
            None if !is_acked => Ok(()),
            Some(offset) if possible.iter().any(|commit| (*commit).min(end) == offset) => Ok(()),
            other => Err(format!("the committed offset is {other:?}, not one of {possible:?}; the log ends at {end}")),
        }
    }

    /// Checks that all records in `start..end` are readable, were sent in this order, and are at their acknowledged
    /// offsets.
    pub(crate) fn check_records(&self, partition: &Partition, start: Offset, end: Offset) -> Result<(), String> {
        let (mut next, mut search_from) = (start, 0);
        while next < end {
            let fetched = partition.fetch(next, &FetchOptions::new()).map_err(|error| format!("at {next}: {error}"))?;
            let records = fetched.decode(true).map_err(|error| format!("at {next}: {error}"))?;
            if records.is_empty() {
                return Err(format!("no record is readable at offset {next}, below the end {end}"));
            }
            for record in records.iter() {
                let value = String::from_utf8_lossy(record.value().unwrap_or_default()).into_owned();
                let found =
                    self.sent.iter().skip(search_from).position(|sent| *sent == value).map(|at| at + search_from);
                let acked = self.acked.get(&next).filter(|_| next < self.durable || !self.has_failed_sync);
                let is_acked = acked.is_none_or(|sent| Some(*sent) == found);
                let Some(found) = found.filter(|_| record.offset() == next && is_acked) else {
                    return Err(format!(
                        "unexpected record at offset {next}: it has offset {} and the value {value:.30}",
                        record.offset()
                    ));
                };
                (next, search_from) = (next + 1, found + 1);
            }
        }
        Ok(())
    }
}

pub(crate) fn committed(broker: &Broker, name: &TopicPartition) -> Result<Option<Offset>, String> {
    let read_committed = || {
        let consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false))?;
        consumer.committed(std::slice::from_ref(name))
    };
    let committed = read_committed().map_err(|error| format!("committed offsets cannot be read: {error}"))?;
    Ok(committed[0].1.as_ref().map(OffsetAndMetadata::offset))
}
