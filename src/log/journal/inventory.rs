//! The empty files whose names list what a journal consists of.
//!
//! The frames cannot show that a file with later frames is missing, nor which logs those frames were for. So the journal has an
//! entry `file-<number>.<length>` for each file, and `topic-<id>` for each topic. Both are durable before a frame depends on
//! them. The first journals had no inventory, and the release that wrote them ignores it.

use uuid::Uuid;

use crate::collections::{SortedMap, SortedSet};

const FILE_PREFIX: &str = "file-";
const TOPIC_PREFIX: &str = "topic-";

/// The files and topics that a journal lists.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// The length of each file in bytes, by its number.
    pub(super) files: SortedMap<u32, u64>,
    pub(super) topics: SortedSet<Uuid>,
}

impl Inventory {
    pub(super) fn from_names(names: &[String]) -> Self {
        let file = |name: &String| {
            let (number, len) = name.strip_prefix(FILE_PREFIX)?.split_once('.')?;
            Some((number.parse().ok()?, len.parse().ok()?))
        };
        let topic = |name: &String| name.strip_prefix(TOPIC_PREFIX)?.parse().ok();
        Inventory { files: names.iter().filter_map(file).collect(), topics: names.iter().filter_map(topic).collect() }
    }

    pub(super) fn file_entry(number: u32, len: u64) -> String {
        format!("{FILE_PREFIX}{number}.{len}")
    }

    pub(super) fn is_file_entry(name: &str) -> bool {
        name.starts_with(FILE_PREFIX)
    }

    pub(super) fn topic_entry(id: Uuid) -> String {
        format!("{TOPIC_PREFIX}{}", id.simple())
    }
}

/// The logs whose records a journal can hold, as far as that is known without its frames.
#[derive(Clone, Debug, Default)]
pub(crate) struct JournalScope {
    /// The ids of the topics, or `None` if the journal does not list them.
    pub(super) topics: Option<SortedSet<Uuid>>,
    /// The logs that remain to be replayed, if the journal is deferred.
    pub(super) logs: Option<SortedSet<super::LogId>>,
}

impl JournalScope {
    pub(crate) fn contains(&self, log: super::LogId) -> bool {
        self.topics.as_ref().is_none_or(|topics| topics.contains(&log.0))
            && self.logs.as_ref().is_none_or(|logs| logs.contains(&log))
    }
}
