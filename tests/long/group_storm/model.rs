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
pub(crate) struct Topic {
    /// The number of times that the topic has been created.
    pub(crate) life: usize,
    /// The log end offset of each partition. Empty while the topic does not exist.
    pub(crate) ends: Vec<Offset>,
    /// For each partition number, the last incarnation of the topic that had it.
    pub(crate) lives: [usize; PARTITIONS_MAX],
}

impl Topic {
    pub(crate) fn add_partition(&mut self) {
        self.lives[self.ends.len()] = self.life;
        self.ends.push(0);
    }

    /// Returns the topic's partitions.
    pub(crate) fn partitions(&self, topic: usize) -> Vec<TopicPartition> {
        (0..self.ends.len()).map(|number| name(topic, number)).collect()
    }
}

/// The offsets that a group may have committed for one partition. `None` means no committed offset.
#[derive(Clone, Debug)]
pub(crate) struct Commits {
    /// The candidate writes, in log order. The broker must report one of them, and never an earlier one than it
    /// reported last.
    writes: Vec<Write>,
    /// The time of the last commit.
    pub(crate) made: Moment,
    /// The number of the consumer that was last assigned the partition.
    pub(crate) owner: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Write {
    offset: Option<Offset>,
    /// Whether the write is known to have happened. The timing of automatic commits is not known.
    is_sure: bool,
}

impl Default for Commits {
    fn default() -> Self {
        Commits { writes: vec![Write { offset: None, is_sure: true }], made: Moment::default(), owner: None }
    }
}

impl Commits {
    /// Adds a commit of `offset` that may or may not happen, such as an automatic one.
    pub(crate) fn may_come(&mut self, offset: Offset, now: Timestamp) {
        self.made.latest = now;
        self.push(Write { offset: Some(offset), is_sure: false });
    }

    /// Adds a commit of `offset` that is in the log and takes effect eventually.
    pub(crate) fn came(&mut self, offset: Offset, now: Timestamp) {
        self.made = Moment::at(now);
        self.push(Write { offset: Some(offset), is_sure: true });
    }

    fn push(&mut self, write: Write) {
        if self.writes.last() != Some(&write) {
            self.writes.push(write);
        }
    }

    /// Discards the candidates before the last certain write, which has now taken effect.
    pub(crate) fn settle(&mut self) {
        let last = self.writes.iter().rposition(|write| write.is_sure).unwrap_or(0);
        self.writes.drain(..last);
    }

    /// Marks the writes that have not taken effect as uncertain, because a fault may lose them.
    pub(crate) fn doubt(&mut self) {
        self.writes.iter_mut().skip(1).for_each(|write| write.is_sure = false);
    }

    /// Applies offset expiry. `None` means that the model cannot tell whether the offset has expired.
    pub(crate) fn expire(&mut self, is_over: Option<bool>) {
        match is_over {
            Some(false) => {}
            Some(true) if self.writes.len() == 1 => self.writes = Commits::default().writes,
            _ => self.push(Write { offset: None, is_sure: false }),
        }
    }

    /// Clears the commits after the topic was deleted.
    pub(crate) fn forget(&mut self) {
        *self = Commits { owner: self.owner, ..Commits::default() };
    }

    /// Returns whether a new owner of the partition may start at `offset`.
    pub(crate) fn may_begin_at(&self, offset: Offset) -> bool {
        self.writes.iter().any(|write| write.offset.unwrap_or(0) == offset)
    }

    /// Checks the committed offset that the broker reports, and discards earlier candidates. With `is_durable`, later
    /// ones are discarded too.
    pub(crate) fn said(&mut self, offset: Option<Offset>, is_settled: bool) -> Result<(), String> {
        let found = self.writes.iter().position(|write| write.offset == offset);
        let found =
            found.ok_or_else(|| format!("{offset:?} is committed, but the model allows only {:?}", self.writes))?;
        self.writes.drain(..found);
        if is_settled {
            self.writes = vec![Write { offset, is_sure: true }];
        }
        Ok(())
    }
}

/// The kind of disk fault that is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// The disk is full. The broker recovers once space is freed.
    Full,
    /// Operations fail. Only the next process finds out what was really stored.
    Broken,
}

impl Trouble {
    /// Returns whether this fault is a legitimate cause of `error`.
    pub(crate) fn explains(self, error: &ErrorKind) -> bool {
        match error {
            ErrorKind::StorageFull => true,
            ErrorKind::Storage { .. } | ErrorKind::Io { .. } => self == Trouble::Broken,
            _ => false,
        }
    }
}

/// The interval in which an event last happened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    /// The earliest possible time.
    earliest: Timestamp,
    /// The latest possible time.
    latest: Timestamp,
}

impl Moment {
    pub(crate) fn at(now: Timestamp) -> Self {
        Moment { earliest: now, latest: now }
    }

    pub(crate) fn until(now: Timestamp) -> Self {
        Moment { earliest: 0, latest: now }
    }

    /// Returns whether both events are older than [`RETENTION`], or `None` if the intervals leave that open.
    pub(crate) fn is_over(self, other: Moment, now: Timestamp) -> Option<bool> {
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
pub(crate) fn value(life: usize, partition: &TopicPartition, offset: Offset) -> String {
    format!("{life} {partition} {offset}")
}
