//! The difference between state that is empty and state that cannot be read.
//!
//! Missing files may come back, for example when a device is mounted. So a call that depends on a partition or topic which is
//! not [loaded](Availability::Loaded) fails with its error, and nothing is deleted, expired or completed because of what such a
//! partition seems to lack. Availability is decided when the directory is opened, and changes only with the next open.

use super::{Partition, Topic, Topics};
use crate::collections::SharedSort;
use crate::error::{Error, Result};
use crate::log::Log;
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};

/// Whether stored state could be read completely.
///
/// Unlike `Result`, this type is not iterable and has no conversion to `Option` or `bool`. A caller either
/// [passes the error on](Availability::loaded), or matches all three cases.
#[derive(Clone, Debug)]
#[must_use]
pub(crate) enum Availability<T> {
    /// Nothing is known to be missing. State that was never written is loaded, and empty.
    Loaded(T),
    /// Nothing is known about the state, because it could not be opened.
    Unavailable(Error),
    /// The state was opened, but some of its durable records are corrupt or missing. They stay lost unless their files are put back.
    Lost(Error),
}

impl<T> Availability<T> {
    /// Returns the state if it is complete, and otherwise the error that says why it is not.
    pub(crate) fn loaded(self) -> Result<T> {
        match self {
            Availability::Loaded(state) => Ok(state),
            Availability::Unavailable(error) | Availability::Lost(error) => Err(error),
        }
    }
}

impl Partition {
    /// Returns the log if it is complete. A log that only rejects appends, as after a failed sync, is still loaded. The partition
    /// of a deleted topic is unavailable, with the error `UnknownTopicOrPartition`.
    ///
    /// For a partition of a `ReadOnlyBroker`, this reads the checkpoint and the end of the log.
    pub(crate) fn availability(&self) -> Availability<&Log> {
        let log = match self.log() {
            Ok(log) => log,
            Err(error) => return Availability::Unavailable(error),
        };
        match log.check_not_damaged().and_then(|()| log.check_log_end_intact()) {
            Ok(()) => Availability::Loaded(log),
            Err(error) if error.is_corrupt_record() => Availability::Lost(error),
            Err(error) => Availability::Unavailable(error),
        }
    }

    /// Returns the high watermark of a loaded log. That of any other log may be too low for computing a lag.
    pub(crate) fn known_high_watermark(&self) -> Result<Offset> {
        Ok(self.availability().loaded()?.high_watermark())
    }

    /// Returns whether the record at `offset`, which cannot be read, is corrupt in an otherwise complete log. If not, it may be
    /// in a file that is missing for now, and must not be given up.
    pub(crate) fn is_corrupt_in_place(&self, offset: Offset) -> bool {
        match self.availability() {
            Availability::Loaded(log) => !log.is_after_last_batch_of_its_segment(offset),
            Availability::Unavailable(_) | Availability::Lost(_) => false,
        }
    }
}

impl Topic {
    /// Returns every partition with the availability of its log.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (&Arc<Partition>, Availability<&Log>)> {
        self.partitions().iter().map(|partition| (partition, partition.availability()))
    }

    /// Returns all partitions, or the error of the first one that is not loaded.
    pub(crate) fn loaded_partitions(&self) -> Result<&[Arc<Partition>]> {
        self.logs().try_for_each(|(_, log)| log.loaded().map(drop))?;
        Ok(self.partitions())
    }
}

impl Topics {
    /// Returns the topic, or `None` if it does not exist. Fails if it exists, but its topic file is unreadable.
    pub(crate) fn find(&self, name: &str) -> Result<Option<Arc<Topic>>> {
        none_if_unknown(self.get(name))
    }

    /// Returns the partition, or `None` if it does not exist. Fails if its topic file is unreadable.
    pub(crate) fn find_partition(&self, name: &TopicPartition) -> Result<Option<Arc<Partition>>> {
        none_if_unknown(self.partition(name))
    }

    /// Returns the topics whose names match, sorted by name. Fails if one of them is unreadable.
    pub(crate) fn matching(&self, matches: &dyn Fn(&str) -> bool) -> Result<Vec<Arc<Topic>>> {
        self.check_readable(&matches)?;
        Ok(self.all().into_iter().filter(|topic| matches(topic.name())).collect())
    }

    /// Fails with the error of the first unreadable topic whose name matches.
    pub(crate) fn check_readable(&self, matches: &dyn Fn(&str) -> bool) -> Result<()> {
        self.unreadable().into_iter().find(|(name, _)| matches(name)).map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    /// Fails if the partition may exist, but is not loaded.
    pub(crate) fn check_loaded_or_absent(&self, name: &TopicPartition) -> Result<()> {
        self.find_partition(name)?.map_or(Ok(()), |partition| partition.availability().loaded().map(drop))
    }

    /// Returns the name and error of each topic whose topic file is unreadable, sorted by name.
    pub(crate) fn unreadable(&self) -> Vec<(&str, &Error)> {
        let mut topics: Vec<_> = self.unreadable_topics.iter().map(|(name, error)| (name.as_str(), error)).collect();
        topics.shared_sort_by_key(|(name, _)| *name);
        topics
    }
}

/// Converts the result of a lookup, so that `None` means that the topic or partition does not exist. Other errors are kept.
pub(crate) fn none_if_unknown<T>(found: Result<T>) -> Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is_unknown_topic() => Ok(None),
        Err(error) => Err(error),
    }
}
