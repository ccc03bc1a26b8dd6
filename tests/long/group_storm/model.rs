//! The model of groups and topics that the storm compares the broker with.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::{ErrorKind, Offset, Timestamp, TopicPartition};

/// The group ids. The last group uses the consumer protocol (KIP-848).
pub(crate) const GROUPS: [&str; 3] = ["eager", "cooperative", "modern"];
pub(crate) const MODERN: usize = 2;
pub(crate) const TOPICS: [&str; 2] = ["t0", "t1"];

/// The maximum number of partitions of a topic.
pub(crate) const PARTITIONS_MAX: usize = 4;

/// The retention time of unused committed offsets.
pub(crate) const RETENTION: Duration = Duration::from_secs(60);

/// The next offset to read in each partition.
pub(crate) type Positions = BTreeMap<TopicPartition, Offset>;

/// The model of one topic name, which may or may not exist at the moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicModel {
    /// The number of times that the topic has been created.
    pub(crate) incarnation: usize,
    /// The log end offset of each partition. Empty while the topic does not exist.
    pub(crate) ends: Vec<Offset>,
    /// For each partition number, the last incarnation of the topic that had it.
    pub(crate) incarnations: [usize; PARTITIONS_MAX],
}

impl TopicModel {
    pub(crate) fn add_partition(&mut self) {
        self.incarnations[self.ends.len()] = self.incarnation;
        self.ends.push(0);
    }

    /// Returns the topic's partitions.
    pub(crate) fn partitions(&self, topic: usize) -> Vec<TopicPartition> {
        (0..self.ends.len()).map(|number| name(topic, number)).collect()
    }
}

/// The offsets that a group may have committed for one partition. `None` means no committed offset.
#[derive(Clone, Debug)]
pub(crate) struct CommitModel {
    /// The candidate writes, in log order. The broker must report one of them, and never an earlier one than it
    /// reported last.
    writes: Vec<CandidateWrite>,
    /// The time of the last commit.
    pub(crate) last_commit: TimeRange,
    /// The number of the consumer that was last assigned the partition.
    pub(crate) owner: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CandidateWrite {
    offset: Option<Offset>,
    /// Whether the write is known to have happened. The timing of automatic commits is not known.
    is_certain: bool,
}

impl Default for CommitModel {
    fn default() -> Self {
        CommitModel {
            writes: vec![CandidateWrite { offset: None, is_certain: true }],
            last_commit: TimeRange::default(),
            owner: None,
        }
    }
}

impl CommitModel {
    /// Adds a commit of `offset` that may or may not happen, such as an automatic one.
    pub(crate) fn add_possible(&mut self, offset: Offset, now: Timestamp) {
        self.last_commit.latest = now;
        self.push(CandidateWrite { offset: Some(offset), is_certain: false });
    }

    /// Adds a commit of `offset` that is in the log and takes effect eventually.
    pub(crate) fn add_certain(&mut self, offset: Offset, now: Timestamp) {
        self.last_commit = TimeRange::at(now);
        self.push(CandidateWrite { offset: Some(offset), is_certain: true });
    }

    fn push(&mut self, write: CandidateWrite) {
        if self.writes.last() != Some(&write) {
            self.writes.push(write);
        }
    }

    /// Discards the candidates before the last certain write, which has now taken effect.
    pub(crate) fn mark_durable(&mut self) {
        let last = self.writes.iter().rposition(|write| write.is_certain).unwrap_or(0);
        self.writes.drain(..last);
    }

    /// Marks the writes that have not taken effect as uncertain, because a fault may lose them.
    pub(crate) fn mark_uncertain(&mut self) {
        self.writes.iter_mut().skip(1).for_each(|write| write.is_certain = false);
    }

    /// Applies offset expiry. `None` means that the model cannot tell whether the offset has expired.
    pub(crate) fn expire(&mut self, is_expired: Option<bool>) {
        match is_expired {
            Some(false) => {}
            Some(true) if self.writes.len() == 1 => self.writes = CommitModel::default().writes,
            _ => self.push(CandidateWrite { offset: None, is_certain: false }),
        }
    }

    /// Clears the commits after the topic was deleted.
    pub(crate) fn clear(&mut self) {
        *self = CommitModel { owner: self.owner, ..CommitModel::default() };
    }

    /// Returns whether a new owner of the partition may start at `offset`.
    pub(crate) fn may_start_at(&self, offset: Offset) -> bool {
        self.writes.iter().any(|write| write.offset.unwrap_or(0) == offset)
    }

    /// Checks the committed offset that the broker reports, and discards earlier candidates. With `is_durable`, later
    /// ones are discarded too.
    pub(crate) fn check_reported(&mut self, offset: Option<Offset>, is_durable: bool) -> Result<(), String> {
        let found = self.writes.iter().position(|write| write.offset == offset);
        let found =
            found.ok_or_else(|| format!("{offset:?} is committed, but the model allows only {:?}", self.writes))?;
        self.writes.drain(..found);
        if is_durable {
            self.writes = vec![CandidateWrite { offset, is_certain: true }];
        }
        Ok(())
    }
}

/// The kind of disk fault that is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskFault {
    /// The disk is full. The broker recovers once space is freed.
    Full,
    /// Operations fail. Only the next process finds out what was really stored.
    Broken,
}

impl DiskFault {
    /// Returns whether this fault is a legitimate cause of `error`.
    pub(crate) fn explains(self, error: &ErrorKind) -> bool {
        match error {
            ErrorKind::StorageFull => true,
            ErrorKind::Storage { .. } | ErrorKind::Io { .. } => self == DiskFault::Broken,
            _ => false,
        }
    }
}

/// The interval in which an event last happened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeRange {
    /// The earliest possible time.
    earliest: Timestamp,
    /// The latest possible time.
    latest: Timestamp,
}

impl TimeRange {
    pub(crate) fn at(now: Timestamp) -> Self {
        TimeRange { earliest: now, latest: now }
    }

    pub(crate) fn until(now: Timestamp) -> Self {
        TimeRange { earliest: 0, latest: now }
    }

    /// Notes that the event may have happened again at `now`.
    pub(crate) fn extend_to(&mut self, now: Timestamp) {
        self.latest = now;
    }

    /// Returns whether both events are older than [`RETENTION`], or `None` if the intervals leave that open.
    pub(crate) fn is_expired(self, other: TimeRange, now: Timestamp) -> Option<bool> {
        let since = now - RETENTION.as_millis() as Timestamp;
        match (self.earliest.max(other.earliest), self.latest.max(other.latest)) {
            (_, latest) if latest <= since => Some(true),
            (earliest, _) if since < earliest => Some(false),
            _ => None,
        }
    }
}

pub(crate) fn name(topic: usize, partition: usize) -> TopicPartition {
    TopicPartition::new(TOPICS[topic], partition as i32)
}

pub(crate) fn topic_of(partition: &TopicPartition) -> usize {
    TOPICS.iter().position(|topic| *topic == partition.topic()).unwrap()
}

/// Returns the expected value of the record at `offset`, in the given incarnation of its topic.
pub(crate) fn value(incarnation: usize, partition: &TopicPartition, offset: Offset) -> String {
    format!("{incarnation} {partition} {offset}")
}
