//! What the storm knows of groups and topics, without asking them.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::{ErrorKind, Offset, Timestamp, TopicPartition};

/// Members of the last one speak the newer protocol (KIP-848).
pub(crate) const GROUPS: [&str; 3] = ["eager", "cooperative", "modern"];
pub(crate) const MODERN: usize = 2;
pub(crate) const TOPICS: [&str; 2] = ["t0", "t1"];

/// Partitions that a topic can have.
pub(crate) const PARTITIONS_MAX: usize = 4;

/// How long committed offsets are kept that nobody uses.
pub(crate) const RETENTION: Duration = Duration::from_secs(60);

/// Where partitions are read on.
pub(crate) type Positions = BTreeMap<TopicPartition, Offset>;

/// A topic that is there, or can be.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topic {
    /// How often it was created.
    pub(crate) life: usize,
    /// The end of each partition; none while there is no such topic.
    pub(crate) ends: Vec<Offset>,
    /// In which of its lives the topic had each partition last.
    pub(crate) lives: [usize; PARTITIONS_MAX],
}

impl Topic {
    pub(crate) fn add_partition(&mut self) {
        self.lives[self.ends.len()] = self.life;
        self.ends.push(0);
    }

    /// The names of its partitions.
    pub(crate) fn partitions(&self, topic: usize) -> Vec<TopicPartition> {
        (0..self.ends.len()).map(|number| name(topic, number)).collect()
    }
}

/// What a group may have committed for a partition: `None` is nothing.
#[derive(Clone, Debug)]
pub(crate) struct Commits {
    /// In the order of the log. What the group says is one of them, and never one before what it said last.
    writes: Vec<Write>,
    /// When the last one was made.
    pub(crate) made: Moment,
    /// The consumer that was given the partition last.
    pub(crate) owner: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Write {
    offset: Option<Offset>,
    /// Whether it was made for certain. Automatic commits come when they want.
    is_sure: bool,
}

impl Default for Commits {
    fn default() -> Self {
        Commits { writes: vec![Write { offset: None, is_sure: true }], made: Moment::default(), owner: None }
    }
}

impl Commits {
    /// An automatic commit may come, and may be of this.
    pub(crate) fn may_come(&mut self, offset: Offset, now: Timestamp) {
        self.made.latest = now;
        self.push(Write { offset: Some(offset), is_sure: false });
    }

    /// This is in the log, and counts sooner or later.
    pub(crate) fn came(&mut self, offset: Offset, now: Timestamp) {
        self.made = Moment::at(now);
        self.push(Write { offset: Some(offset), is_sure: true });
    }

    fn push(&mut self, write: Write) {
        if self.writes.last() != Some(&write) {
            self.writes.push(write);
        }
    }

    /// What is in the log counts now.
    pub(crate) fn settle(&mut self) {
        let last = self.writes.iter().rposition(|write| write.is_sure).unwrap_or(0);
        self.writes.drain(..last);
    }

    /// What is in the log and does not count yet may never do.
    pub(crate) fn doubt(&mut self) {
        self.writes.iter_mut().skip(1).for_each(|write| write.is_sure = false);
    }

    /// Forgotten for want of use; `None`: nobody can say whether it is.
    pub(crate) fn expire(&mut self, is_over: Option<bool>) {
        match is_over {
            Some(false) => {}
            Some(true) if self.writes.len() == 1 => self.writes = Commits::default().writes,
            _ => self.push(Write { offset: None, is_sure: false }),
        }
    }

    /// The topic is gone.
    pub(crate) fn forget(&mut self) {
        *self = Commits { owner: self.owner, ..Commits::default() };
    }

    /// Whether a new owner may begin here.
    pub(crate) fn may_begin_at(&self, offset: Offset) -> bool {
        self.writes.iter().any(|write| write.offset.unwrap_or(0) == offset)
    }

    /// Takes note of what the group says. With `is_settled` nothing else is in the log.
    pub(crate) fn said(&mut self, offset: Option<Offset>, is_settled: bool) -> Result<(), String> {
        let found = self.writes.iter().position(|write| write.offset == offset);
        let found = found.ok_or_else(|| format!("{offset:?} is committed, and not one of {:?}", self.writes))?;
        self.writes.drain(..found);
        if is_settled {
            self.writes = vec![Write { offset, is_sure: true }];
        }
        Ok(())
    }
}

/// What is wrong with the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// Somebody has to make room, and everything goes on.
    Full,
    /// What is really stored the next process finds out.
    Broken,
}

impl Trouble {
    /// Whether an error is what somebody has to be told then.
    pub(crate) fn explains(self, error: &ErrorKind) -> bool {
        match error {
            ErrorKind::StorageFull => true,
            ErrorKind::Storage { .. } | ErrorKind::Io { .. } => self == Trouble::Broken,
            _ => false,
        }
    }
}

/// When something happened last.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    /// Not before this.
    earliest: Timestamp,
    /// Not after this.
    latest: Timestamp,
}

impl Moment {
    pub(crate) fn at(now: Timestamp) -> Self {
        Moment { earliest: now, latest: now }
    }

    pub(crate) fn until(now: Timestamp) -> Self {
        Moment { earliest: 0, latest: now }
    }

    /// Whether both are longer ago than [`RETENTION`]; `None`: nobody can say.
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

/// What the record at an offset has in it.
pub(crate) fn value(life: usize, partition: &TopicPartition, offset: Offset) -> String {
    format!("{life} {partition} {offset}")
}
