//! The requests and acknowledgements that the children of one directory have reported.

use std::collections::BTreeMap;

use thalweg::{Offset, TopicPartition};

use super::recovered::RecoveredState;

/// The guarantees that apply after a kill. A request without an acknowledgement may or may not have taken effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpectedState {
    pub(crate) logs: BTreeMap<TopicPartition, ExpectedLog>,
    /// Whether the topic `deletable` must exist.
    pub(crate) deletable: Presence,
    /// The settings versions of the topic `retained`: the last acknowledged one, and the last requested one.
    pub(crate) settings: (u64, u64),
    pub(crate) acknowledged: usize,
    pub(crate) commits: usize,
    pub(crate) deletions_of_records: usize,
    pub(crate) topic_changes: usize,
}

/// Whether a topic must exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Presence {
    #[default]
    Absent,
    Present,
    /// Its creation or deletion was requested, but not acknowledged.
    Unknown,
}

/// The guarantees for one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpectedLog {
    /// The ids of the records that were acknowledged or were found after an earlier kill, by offset.
    pub(crate) records: BTreeMap<Offset, u64>,
    pub(crate) committed: Option<Offset>,
    /// The highest acknowledged and the highest requested offset of `delete_records`.
    pub(crate) deleted: (Offset, Offset),
}

impl ExpectedState {
    /// Applies a line of the child's output. A line without the final `;` was cut off by the kill, and is ignored.
    pub(crate) fn apply_line(&mut self, line: &str) {
        let Some(line) = line.strip_suffix(';') else { return };
        let words: Vec<_> = line.split(' ').collect();
        match words[..] {
            ["sent", topic, partition, offset, id] => {
                let log = self.log(topic, partition);
                let previous = log.records.insert(offset.parse().unwrap(), id.parse().unwrap());
                assert_eq!(previous, None, "an offset was assigned twice: {line}");
                self.acknowledged += 1;
            }
            ["committed", topic, partition, offset] => {
                self.log(topic, partition).committed = Some(offset.parse().unwrap());
                self.commits += 1;
            }
            ["asked", topic, partition, offset] => {
                let requested = &mut self.log(topic, partition).deleted.1;
                *requested = offset.parse::<Offset>().unwrap().max(*requested);
            }
            ["deleted", topic, partition, offset] => {
                self.log(topic, partition).deleted.0 = offset.parse().unwrap();
                self.deletions_of_records += 1;
            }
            ["altering", number] => self.settings.1 = number.parse().unwrap(),
            ["altered", number] => {
                self.settings = (number.parse().unwrap(), number.parse().unwrap());
                self.topic_changes += 1;
            }
            ["creating"] => {
                assert_ne!(self.deletable, Presence::Present, "a child did not find the topic that was created");
                self.forget_deletable(); // an earlier child's deletion must have completed
                self.deletable = Presence::Unknown;
            }
            ["deleting"] => {
                assert_ne!(self.deletable, Presence::Absent, "a child found the topic that was deleted");
                self.deletable = Presence::Unknown;
            }
            ["created"] => {
                self.deletable = Presence::Present;
                self.topic_changes += 1;
            }
            ["deleted"] => {
                self.deletable = Presence::Absent;
                self.forget_deletable();
                self.topic_changes += 1;
            }
            _ => panic!("{line}"),
        }
    }

    fn forget_deletable(&mut self) {
        self.logs.retain(|partition, _| partition.topic() != "deletable");
    }

    fn log(&mut self, topic: &str, partition: &str) -> &mut ExpectedLog {
        self.logs.entry(TopicPartition::new(topic, partition.parse().unwrap())).or_default()
    }

    pub(crate) fn has_pending_topic_change(&self) -> bool {
        self.deletable == Presence::Unknown || self.settings.0 < self.settings.1
    }

    /// Adopts the recovered state as the new expectation, because no later kill may lose it.
    pub(crate) fn reset_to(&mut self, recovered: &RecoveredState) {
        self.deletable = if recovered.has_deletable() { Presence::Present } else { Presence::Absent };
        self.settings = (recovered.settings, recovered.settings);
        self.logs.clear();
        for (name, log) in &recovered.logs {
            let records = (log.start..).zip(log.ids.iter().copied()).collect();
            let expected_log = ExpectedLog { records, committed: log.committed, deleted: (log.start, log.start) };
            self.logs.insert(name.clone(), expected_log);
        }
    }
}
