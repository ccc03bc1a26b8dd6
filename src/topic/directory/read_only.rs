//! Read-only access to the topics of a directory that another process may have open.
//!
//! Logs without a topic file, such as those of a Kafka broker, are treated as the topics that an open would import. No
//! file is written.

use uuid::Uuid;

use super::expected_topics::ExpectedTopic;
use super::import::partition_directories;
use super::kafka_checkpoints::KafkaCheckpoints;
use super::layout::DirectoryLayout;
use super::load::MISSING_DIRECTORY_MESSAGE;
use super::topic_file::{TopicFile, TopicState};
use crate::collections::HashMap;
use crate::entries::topic_name_from_file_name;
use crate::error::{Error, Result};
use crate::log::Log;
use crate::sync::Arc;
use crate::sys::IoContext;
use crate::topic::partition::Partition;
use crate::topic::topic::TopicDescription;
use crate::types::TopicPartition;

impl DirectoryLayout {
    /// Describes the current topics, sorted by name. Topics that are being created or deleted are omitted.
    pub(crate) fn describe_all_topics(&self) -> Result<Vec<TopicDescription>> {
        let found = self.find_all_topics()?.into_iter();
        let described = found.map(|(name, found)| Ok(found?.map(|found| found.describe(&name))));
        described.filter_map(Result::transpose).collect()
    }

    /// Returns the sorted names of the current topics.
    pub(crate) fn topic_names(&self) -> Result<Vec<String>> {
        let found = self.find_all_topics()?.into_iter().filter(|(_, found)| !matches!(found, Ok(None)));
        Ok(found.map(|(name, _)| name).collect())
    }

    /// Returns the names of the current topics, keyed by topic id. Topics with an unreadable topic file are omitted.
    pub(crate) fn topic_names_by_id(&self) -> Result<HashMap<Uuid, Arc<str>>> {
        let found = self.find_all_topics()?.into_iter();
        Ok(found.filter_map(|(name, found)| Some((found.ok()??.file.id, name.into()))).collect())
    }

    /// Returns the names that any topic file or partition directory has. Looking up another name lists the directory each time.
    pub(crate) fn possible_topic_names(&self) -> Result<crate::collections::HashSet<String>> {
        let entries = self.list()?;
        let of_files = entries.iter().filter_map(|entry| topic_name_from_file_name(&entry.name));
        Ok(of_files.chain(partition_directories(&entries).into_keys()).map(str::to_owned).collect())
    }

    /// Describes a topic from the current content of its topic file.
    pub(crate) fn describe(&self, name: &str) -> Result<TopicDescription> {
        Ok(self.find_topic(name)?.describe(name))
    }

    /// Opens a partition for reading.
    pub(crate) fn open_read_only(&self, name: &TopicPartition) -> Result<Arc<Partition>> {
        let DiscoveredTopic { file, has_topic_file_on_disk: has_file } = self.find_topic(name.topic())?;
        if !(0..file.partitions).contains(&name.partition()) {
            return Err(Error::unknown_partition(name));
        }
        if !file.has_partition_directory(name.partition()) {
            return Ok(self.partition_without_directory(name, &file));
        }
        let log = Log::open_read_only(self.log_context(name, &file.config)).map_err(|error| {
            // A deletion changes the topic file before it removes any directory.
            let is_missing =
                error.is_unknown_topic() && self.find_topic(name.topic()).is_ok_and(|topic| topic.file.id == file.id);
            let missing =
                || Error::storage(MISSING_DIRECTORY_MESSAGE).at_file(&self.partition_dir(name)).in_partition(name);
            if is_missing { missing() } else { error }
        })?;
        self.journaled_ends.check_log_is_complete(&log, file.id)?;
        if !has_file
            && let Some(known) = KafkaCheckpoints::load(&*self.disk, &self.dir, &mut Vec::new()).for_partition(name)
        {
            log.hide_records_below(known.log_start);
        }
        Ok(self.partition(name, file.id, Ok(log)))
    }

    fn find_topic(&self, name: &str) -> Result<DiscoveredTopic> {
        let unknown = || Error::unknown_topic(name);
        if topic_name_from_file_name(&format!("{name}.topic")) != Some(name) {
            return Err(unknown()); // an invalid topic name must not be used in a path
        }
        if self.differs_only_in_case_from_existing_topic(name)? {
            return Err(unknown());
        }
        let existing = || {
            let entries = self.list()?;
            if let Some(missing) = ExpectedTopic::missing_from(&entries).find(|missing| missing.name == name) {
                return Err(missing.absence_error(&self.dir));
            }
            Ok(partition_directories(&entries).remove(name).unwrap_or_default())
        };
        self.look_up_topic(name, existing)?.ok_or_else(unknown)
    }

    /// Returns whether `name` would open a different topic's file on a case-insensitive file system, as "orders" opens
    /// the file of the topic "Orders".
    fn differs_only_in_case_from_existing_topic(&self, name: &str) -> Result<bool> {
        if self.disk.entry(&self.dir.join(format!("{name}.TOPIC"))).is_err() {
            return Ok(false); // no case-insensitive match, so skip the directory listing
        }
        let names = self.disk.names(&self.dir).context("list", &self.dir)?;
        let topics = || names.iter().filter_map(|name| topic_name_from_file_name(name));
        Ok(topics().all(|topic| topic != name) && topics().any(|topic| topic.eq_ignore_ascii_case(name)))
    }

    /// Returns each candidate topic name in the directory with the result of looking it up, sorted by name.
    fn find_all_topics(&self) -> Result<Vec<(String, Result<Option<DiscoveredTopic>>)>> {
        let entries = self.list()?;
        let mut names = partition_directories(&entries);
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            names.extend(topic_name_from_file_name(&entry.name).map(|name| (name, Vec::new())));
        }
        Ok(names
            .into_iter()
            .map(|(name, existing)| (name.to_owned(), self.look_up_topic(name, || Ok(existing))))
            .collect())
    }

    /// Looks up a topic by reading its topic file. If there is no such file, the topic is inferred from its partition
    /// directories, whose numbers `existing` returns. Returns `None` if the topic does not exist, or is being created
    /// or deleted.
    fn look_up_topic(
        &self,
        name: &str,
        existing: impl FnOnce() -> Result<Vec<i32>>,
    ) -> Result<Option<DiscoveredTopic>> {
        let by_file = || match self.read_topic_file(name) {
            Ok((file, _)) => Ok(Some(file)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        };
        let live = |file: TopicFile| {
            (file.state == TopicState::Live).then_some(DiscoveredTopic { file, has_topic_file_on_disk: true })
        };
        if let Some(file) = by_file()? {
            return Ok(live(file));
        }
        let existing = existing()?;
        if existing.is_empty() || self.is_interrupted_topic_creation(name, &existing) {
            return Ok(None);
        }
        let file = self.infer_topic_file(name, &existing);
        // Look for the topic file again, in case another process has just created the topic. That process writes the
        // topic file before the directories. So if the file is still missing, the directories were copied in from
        // outside.
        match (by_file()?, file) {
            (Some(file), _) => Ok(live(file)),
            (None, Err(error)) if error.is_not_found() => Ok(None), // deleted concurrently
            (None, file) => Ok(file?.map(|file| DiscoveredTopic { file, has_topic_file_on_disk: false })),
        }
    }
}

/// A live topic that was found in the directory.
struct DiscoveredTopic {
    file: TopicFile,
    /// Whether `file` was read from disk, as opposed to inferred from the partition directories.
    has_topic_file_on_disk: bool,
}

impl DiscoveredTopic {
    fn describe(self, name: &str) -> TopicDescription {
        let TopicFile { id, partitions, config, .. } = self.file;
        TopicDescription::new(name.into(), id, partitions, config)
    }
}
