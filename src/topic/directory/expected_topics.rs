//! The empty marker files that show that the job store or the schedule has been created.
//!
//! A topic whose files are all missing otherwise looks as if it had never existed. Cancelled jobs would then run, and scheduled jobs
//! would count as done. A marker is created only after its topic is durable. It is not synced, because each open creates it again.

use std::path::Path;

use super::layout::DirectoryLayout;
use crate::entries::{JOBS_MARKER, SCHEDULE_MARKER, parse_partition_dir, topic_name_from_file_name};
use crate::error::Error;
use crate::sys::{DiskEntry, OpenMode};
use crate::topic::topic_name::{JOBS_TOPIC, SCHEDULE_TOPIC};

/// An internal topic that must exist if its marker does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedTopic {
    pub(crate) name: &'static str,
    pub(crate) marker: &'static str,
}

impl ExpectedTopic {
    pub(crate) const ALL: [Self; 2] = [
        ExpectedTopic { name: JOBS_TOPIC, marker: JOBS_MARKER },
        ExpectedTopic { name: SCHEDULE_TOPIC, marker: SCHEDULE_MARKER },
    ];

    pub(in crate::topic) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name == name)
    }

    /// Returns the topics of which the data directory with these `entries` has only the marker.
    pub(crate) fn missing_from(entries: &[DiskEntry]) -> impl Iterator<Item = Self> {
        let topics = || {
            let names = entries.iter().map(|entry| entry.name.as_str());
            names.filter_map(|name| topic_name_from_file_name(name).or_else(|| Some(parse_partition_dir(name)?.0)))
        };
        Self::ALL
            .into_iter()
            .filter(move |topic| topic.is_marked_in(entries) && topics().all(|name| name != topic.name))
    }

    pub(super) fn is_marked_in(self, entries: &[DiskEntry]) -> bool {
        entries.iter().any(|entry| entry.name == self.marker)
    }

    /// Creates the marker. If that fails, a later open tries again.
    pub(in crate::topic) fn mark(self, layout: &DirectoryLayout) {
        let _ = layout.disk.open(&layout.dir.join(self.marker), OpenMode::Create);
    }

    pub(crate) fn describe_absence(self) -> String {
        format!(
            "all files of the topic {} are missing: restore them, or repair the directory with the option to accept the loss (--accept-loss)",
            self.name
        )
    }

    pub(super) fn absence_error(self, dir: &Path) -> Error {
        Error::storage(self.describe_absence()).at_file(dir)
    }
}
