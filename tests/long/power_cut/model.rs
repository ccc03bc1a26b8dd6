//! The model of a workload: every request and acknowledgement, timed by the count of disk operations. It determines
//! what a directory must and may contain after a power cut at any operation.

use std::path::PathBuf;
use std::sync::Arc;

use thalweg::{
    Broker, ConsumerConfig, FetchOptions, Offset, OffsetAndMetadata, Partition, ProducerRecord, Record, TopicConfig,
    TopicPartition,
};

pub(crate) const GROUP: &str = "g";

/// The duration of one call, as the number of disk operations at its start and at its return.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallSpan {
    pub(crate) began: usize,
    pub(crate) acked: usize,
}

impl CallSpan {
    /// A call that completed before the first disk operation.
    pub(crate) const ALWAYS: CallSpan = CallSpan { began: 0, acked: 0 };

    /// Returns whether the call's effect must survive a power cut at `at`.
    pub(crate) fn is_done(self, at: usize) -> bool {
        self.acked <= at
    }

    /// Returns whether the call's effect may exist after a power cut at `at`.
    pub(crate) fn has_begun(self, at: usize) -> bool {
        self.began < at || self.is_done(at)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct WorkloadModel {
    pub(crate) topics: Vec<TopicModel>,
    pub(crate) backups: Vec<BackupModel>,
    /// The periods during which the directory was cleanly closed, in disk operations.
    pub(crate) closed: Vec<(usize, usize)>,
    /// The periods from the end of an open to the start of the next close, in disk operations.
    pub(crate) in_use: Vec<(usize, usize)>,
}

/// The history of one topic, from its creation to its deletion. A later topic may reuse the name.
#[derive(Clone, Debug)]
pub(crate) struct TopicModel {
    pub(crate) name: String,
    pub(crate) created: CallSpan,
    pub(crate) deleted: Option<CallSpan>,
    /// The requested partition counts. The last one equals the length of `logs`.
    pub(crate) counts: Vec<(CallSpan, i32)>,
    pub(crate) config: TopicConfig,
    pub(crate) logs: Vec<LogModel>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogModel {
    /// The records that were sent, indexed by offset.
    pub(crate) sent: Vec<SentRecord>,
    /// Pairs of an operation count and the offset below which records are durable from then on.
    pub(crate) durable: Vec<(usize, Offset)>,
    pub(crate) starts: Vec<(CallSpan, Offset)>,
    pub(crate) commits: Vec<(CallSpan, Offset)>,
    /// The offsets that the share group has accepted or rejected.
    pub(crate) accepted: Vec<(CallSpan, Offset)>,
}

#[derive(Clone, Debug)]
pub(crate) struct SentRecord {
    /// The number of disk operations when the record was sent.
    pub(crate) began: usize,
    pub(crate) value: Arc<str>,
}

impl SentRecord {
    pub(crate) fn to_producer_record<'a>(&'a self, name: &'a TopicPartition) -> ProducerRecord<'a> {
        ProducerRecord::new(name.topic(), &*self.value).partition(name.partition())
    }

    fn matches(&self, record: &Record<'_>) -> bool {
        record.key().is_none() && record.value() == Some(self.value.as_bytes())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct BackupModel {
    pub(crate) path: PathBuf,
    pub(crate) created: CallSpan,
    /// The expected content of the backup.
    pub(crate) model: WorkloadModel,
}

impl TopicModel {
    pub(crate) fn new(name: &str, created: CallSpan, partitions: i32, config: TopicConfig) -> Self {
        TopicModel {
            name: name.to_owned(),
            created,
            deleted: None,
            counts: vec![(created, partitions)],
            config,
            logs: vec![LogModel::default(); partitions as usize],
        }
    }

    pub(crate) fn partition(&self, number: usize) -> TopicPartition {
        TopicPartition::new(self.name.as_str(), number as i32)
    }
}

/// Returns the values that are valid after a power cut at `at`: the last acknowledged one, and all requested since.
fn possible_values<T: Clone>(list: &[(CallSpan, T)], at: usize) -> Vec<T> {
    let last = list.iter().rposition(|(event, _)| event.is_done(at)).unwrap_or(0);
    list.iter().skip(last).filter(|(event, _)| event.has_begun(at)).map(|(_, value)| value.clone()).collect()
}

impl WorkloadModel {
    /// Returns the topics that have not been deleted.
    pub(crate) fn live(&self) -> impl Iterator<Item = &TopicModel> {
        self.topics.iter().filter(|topic| topic.deleted.is_none())
    }

    pub(crate) fn live_mut(&mut self) -> impl Iterator<Item = &mut TopicModel> {
        self.topics.iter_mut().filter(|topic| topic.deleted.is_none())
    }

    /// Returns the sorted operation counts at which an acknowledgement was given.
    pub(crate) fn ack_positions(&self) -> Vec<usize> {
        let logs = || self.topics.iter().flat_map(|topic| &topic.logs);
        let durable = logs().flat_map(|log| log.durable.iter().map(|(at, _)| *at));
        let moved = logs()
            .flat_map(|log| log.starts.iter().chain(&log.commits).chain(&log.accepted).map(|(event, _)| event.acked));
        let deleted = self.topics.iter().filter_map(|topic| topic.deleted).map(|event| event.acked);
        let grown = self.topics.iter().flat_map(|topic| topic.counts.iter().map(|(event, _)| event.acked));
        let all = durable.chain(moved).chain(deleted).chain(grown);
        let mut all: Vec<_> = all.filter(|at| *at != usize::MAX).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the log of this partition in the most recent topic with its name.
    pub(crate) fn log_of(&self, name: &TopicPartition) -> Option<&LogModel> {
        let topic = self.topics.iter().rev().find(|topic| topic.name == name.topic())?;
        topic.logs.get(name.partition() as usize)
    }

    /// Returns the log of this partition in the topic that may have its name after a power cut at `at`.
    pub(crate) fn log_at(&self, at: usize, name: &TopicPartition) -> Option<&LogModel> {
        let topic = self.topics.iter().find(|topic| topic.name == name.topic() && topic.may_exist(at))?;
        topic.logs.get(name.partition() as usize)
    }

    /// Returns whether no topic creation was acknowledged by `at`, so that the whole directory may be missing.
    pub(crate) fn may_be_missing(&self, at: usize) -> bool {
        !self.topics.iter().any(|topic| topic.created.is_done(at))
    }

    /// Returns whether a share group has completed any record.
    pub(crate) fn has_share_progress(&self) -> bool {
        self.topics.iter().flat_map(|topic| &topic.logs).any(|log| !log.accepted.is_empty())
    }

    /// Returns whether the directory was cleanly closed at operation `at`.
    pub(crate) fn is_closed(&self, at: usize) -> bool {
        self.closed.iter().any(|(closed, opened)| *closed <= at && at <= *opened)
    }

    /// Returns whether the directory was open at operation `at`, or left open by a killed process.
    pub(crate) fn is_in_use(&self, at: usize) -> bool {
        self.in_use.iter().any(|(opened, closing)| *opened <= at && at <= *closing)
    }

    /// Checks the state of `broker` against the model, for a power cut at `at`.
    pub(crate) fn check(&self, at: usize, broker: &Broker) -> Result<(), String> {
        let recovery = broker.recovery();
        if !crate::is_usable(recovery) || !recovery.adopted.is_empty() {
            return Err(format!("recovery found corruption or imported a topic: {recovery:?}"));
        }
        if let Some(moved) = recovery.partitions.iter().find(|partition| partition.moved_start.is_some()) {
            return Err(format!("segments are missing: {moved:?}"));
        }
        let recovered = broker.topics();
        for topic in recovered.iter().filter(|topic| !topic.is_internal()) {
            let known = self.topics.iter().any(|known| known.name == topic.name() && known.may_exist(at));
            if !known {
                return Err(format!("topic {} should not exist", topic.name()));
            }
        }
        for topic in self.topics.iter().filter(|topic| topic.may_exist(at)) {
            match recovered.iter().find(|recovered| recovered.name() == topic.name) {
                None if topic.must_exist(at) => return Err(format!("topic {} is missing", topic.name)),
                None => {}
                Some(recovered) => topic.check(at, recovered, broker)?,
            }
        }
        Ok(())
    }

    /// Returns a new model in which the recovered state of `broker` counts as acknowledged before the first operation.
    pub(crate) fn rebased_on_recovered(&self, at: usize, broker: &Broker) -> WorkloadModel {
        let topics = broker.topics().into_iter().filter(|topic| !topic.is_internal()).map(|recovered| {
            let known = self.topics.iter().find(|known| known.name == recovered.name() && known.may_exist(at)).unwrap();
            let mut topic =
                TopicModel::new(&known.name, CallSpan::ALWAYS, recovered.partitions(), recovered.config().clone());
            for (number, log) in topic.logs.iter_mut().enumerate() {
                let name = TopicPartition::new(recovered.name(), number as i32);
                let partition = broker.partition(&name).unwrap();
                let (start, end) = (partition.log_start().unwrap(), partition.log_end().unwrap());
                let sent = known.logs[number].sent.iter().take(end as usize);
                log.sent = sent.map(|sent| SentRecord { began: 0, ..sent.clone() }).collect();
                log.durable = vec![(0, end)];
                log.starts = vec![(CallSpan::ALWAYS, start)];
                log.commits = committed(broker, &name).into_iter().map(|offset| (CallSpan::ALWAYS, offset)).collect();
            }
            topic
        });
        WorkloadModel { topics: topics.collect(), ..WorkloadModel::default() }
    }
}

impl TopicModel {
    fn may_exist(&self, at: usize) -> bool {
        self.created.has_begun(at) && !self.deleted.is_some_and(|deleted| deleted.is_done(at))
    }

    fn must_exist(&self, at: usize) -> bool {
        self.created.is_done(at) && !self.deleted.is_some_and(|deleted| deleted.has_begun(at))
    }

    fn check(&self, at: usize, found: &thalweg::TopicDescription, broker: &Broker) -> Result<(), String> {
        let counts = possible_values(&self.counts, at);
        if !counts.contains(&found.partitions()) {
            return Err(format!("topic {} has {} partitions, not {counts:?}", self.name, found.partitions()));
        }
        if self.config != *found.config() {
            return Err(format!("topic {} has the wrong settings", self.name));
        }
        for (number, log) in self.logs.iter().enumerate().take(found.partitions() as usize) {
            let name = self.partition(number);
            let partition = broker.partition(&name).map_err(|error| error.to_string())?;
            log.check(at, &partition, committed(broker, &name)).map_err(|failure| format!("{name}: {failure}"))?;
        }
        Ok(())
    }
}

impl LogModel {
    fn check(&self, at: usize, partition: &Partition, committed: Option<Offset>) -> Result<(), String> {
        let text = |error: thalweg::Error| error.to_string();
        let (start, end) = (partition.log_start().map_err(text)?, partition.log_end().map_err(text)?);
        let high_watermark = partition.high_watermark().map_err(text)?;
        let promised = self.durable.iter().filter(|(from, _)| *from <= at).map(|(_, end)| *end).max().unwrap_or(0);
        let sent = self.sent.iter().filter(|sent| sent.began < at || sent.began == 0).count() as Offset;
        if !(promised..=sent).contains(&end) {
            return Err(format!("the log ends at {end}, but {promised} records were durable and {sent} were sent"));
        }
        if high_watermark != end {
            return Err(format!("after opening, the high watermark is {high_watermark} and not the log end {end}"));
        }
        let starts = possible_values(&self.starts, at);
        let (first, last) = (starts.iter().min().copied().unwrap_or(0), starts.iter().max().copied().unwrap_or(0));
        let first = if self.starts.iter().any(|(event, _)| event.is_done(at)) { first } else { 0 };
        if !(first..=last).contains(&start) || end < start {
            return Err(format!(
                "the log starts at {start} and ends at {end}; it should start within {first}..={last}"
            ));
        }
        self.check_records(partition, start, end)?;
        let possible_commits = possible_values(&self.commits, at);
        let none_is_possible = !self.commits.iter().any(|(event, _)| event.is_done(at));
        match committed {
            None if none_is_possible => Ok(()),
            Some(offset) if possible_commits.iter().any(|commit| (*commit).min(end) == offset) => Ok(()),
            other => Err(format!(
                "the committed offset is {other:?}, not one of {possible_commits:?}; the log ends at {end}"
            )),
        }
    }

    fn check_records(&self, partition: &Partition, start: Offset, end: Offset) -> Result<(), String> {
        let mut next = start;
        while next < end {
            let fetched = partition.fetch(next, &FetchOptions::new()).map_err(|error| format!("at {next}: {error}"))?;
            let records = fetched.decode(true).map_err(|error| format!("at {next}: {error}"))?;
            if records.is_empty() {
                return Err(format!("no record is readable at offset {next}, below the log end {end}"));
            }
            for record in records.iter() {
                let (offset, value) = (record.offset(), record.text());
                if offset != next || !self.sent.get(offset as usize).is_some_and(|sent| sent.matches(&record)) {
                    return Err(format!("expected the record at offset {next}, but found {value:.30} at {offset}"));
                }
                next += 1;
            }
        }
        Ok(())
    }
}

pub(crate) fn committed(broker: &Broker, name: &TopicPartition) -> Option<Offset> {
    let consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false)).unwrap();
    let committed = consumer.committed(std::slice::from_ref(name)).unwrap();
    committed[0].1.as_ref().map(OffsetAndMetadata::offset)
}
