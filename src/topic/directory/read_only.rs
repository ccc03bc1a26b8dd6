//! Topics of a directory that another process has open.
//!
//! Logs without a topic file are those of a Kafka broker, or somebody else put them there: they count as they do for an open,
//! which writes the file.

use std::collections::HashMap;

use uuid::Uuid;

use super::file_names::topic_of_file;
use super::import::partition_directories;
use super::kafka_checkpoints::KafkaCheckpoints;
use super::layout::TopicPlace;
use super::topic_file::{TopicFile, TopicState};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Log;
use crate::sync::Arc;
use crate::topic::partition::Partition;
use crate::topic::topic::TopicDescription;
use crate::types::TopicPartition;

impl TopicPlace {
    /// Describes the topics that are there now, by name. What is being created or deleted is not there.
    pub(crate) fn describe_all(&self) -> Result<Vec<TopicDescription>> {
        let found = self.find_all()?.into_iter();
        let described = found.map(|(name, found)| Ok(found?.map(|found| found.describe(&name))));
        described.filter_map(Result::transpose).collect()
    }

    /// The names of the topics that are there now, sorted.
    pub(crate) fn names(&self) -> Result<Vec<String>> {
        let found = self.find_all()?.into_iter().filter(|(_, found)| !matches!(found, Ok(None)));
        Ok(found.map(|(name, _)| name).collect())
    }

    /// The names of the topics that are there now, by their ids. Those whose file cannot be read are not among them.
    pub(crate) fn names_by_id(&self) -> Result<HashMap<Uuid, Arc<str>>> {
        let found = self.find_all()?.into_iter();
        Ok(found.filter_map(|(name, found)| Some((found.ok()??.file.id, name.into()))).collect())
    }

    /// Describes a topic as its file has it now.
    pub(crate) fn describe(&self, name: &str) -> Result<TopicDescription> {
        Ok(self.find_topic(name)?.describe(name))
    }

    /// Opens a partition for reading.
    pub(crate) fn open_read_only(&self, name: &TopicPartition) -> Result<Arc<Partition>> {
        let Found { file, has_file } = self.find_topic(name.topic())?;
        if !(0..file.partitions).contains(&name.partition()) {
            let (topic, partition) = (name.topic().to_owned(), Some(name.partition()));
            return Err(Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition }));
        }
        if !file.is_made(name.partition()) {
            return Ok(self.partition_not_made(name, &file));
        }
        let log = Log::open_read_only(self.log_place(name, &file.config))?;
        if !has_file && let Some(known) = KafkaCheckpoints::load(&*self.disk, &self.dir, &mut Vec::new()).of(name) {
            log.hide_below(known.log_start);
        }
        Ok(self.partition(name, file.id, Ok(log)))
    }

    fn find_topic(&self, name: &str) -> Result<Found> {
        let unknown = || Error::new(ErrorKind::UnknownTopicOrPartition { topic: name.to_owned(), partition: None });
        if topic_of_file(&format!("{name}.topic")) != Some(name) {
            return Err(unknown()); // not a name that could be part of a path
        }
        if self.finds_another_case(name)? {
            return Err(unknown());
        }
        let there = || {
            let entries = self.disk.list(&self.dir).map_err(|error| Error::io("list", &self.dir, error))?;
            Ok(partition_directories(&entries).remove(name).unwrap_or_default())
        };
        self.look_for(name, there)?.ok_or_else(unknown)
    }

    /// Whether the file system ignores case, and would open the file of `Orders` for `orders`.
    fn finds_another_case(&self, name: &str) -> Result<bool> {
        if self.disk.entry(&self.dir.join(format!("{name}.TOPIC"))).is_err() {
            return Ok(false); // spares the listing
        }
        let names = self.disk.names(&self.dir).map_err(|error| Error::io("list", &self.dir, error))?;
        let topics = || names.iter().filter_map(|name| topic_of_file(name));
        Ok(topics().all(|topic| topic != name) && topics().any(|topic| topic.eq_ignore_ascii_case(name)))
    }

    /// What there is now, by name.
    fn find_all(&self) -> Result<Vec<(String, Result<Option<Found>>)>> {
        let entries = self.disk.list(&self.dir).map_err(|error| Error::io("list", &self.dir, error))?;
        let mut names = partition_directories(&entries);
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            names.extend(topic_of_file(&entry.name).map(|name| (name, Vec::new())));
        }
        Ok(names.into_iter().map(|(name, there)| (name.to_owned(), self.look_for(name, || Ok(there)))).collect())
    }

    /// The topic of this name, by its file, or else by its directories, whose numbers `there` tells.
    fn look_for(&self, name: &str, there: impl FnOnce() -> Result<Vec<i32>>) -> Result<Option<Found>> {
        let by_file = || match self.read_topic_file(name) {
            Ok((file, _)) => Ok(Some(file)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        };
        let live = |file: TopicFile| (file.state == TopicState::Live).then_some(Found { file, has_file: true });
        if let Some(file) = by_file()? {
            return Ok(live(file));
        }
        let there = there()?;
        if there.is_empty() || self.is_unfinished_creation(name, &there) {
            return Ok(None);
        }
        let file = self.file_of_logs(name, &there);
        // Whoever creates a topic writes its file first: now it is there, or the directories are somebody else's.
        match (by_file()?, file) {
            (Some(file), _) => Ok(live(file)),
            (None, Err(error)) if error.is_not_found() => Ok(None), // just deleted
            (None, file) => Ok(file?.map(|file| Found { file, has_file: false })),
        }
    }
}

/// A topic that is there.
struct Found {
    file: TopicFile,
    /// Whether that is on the disk.
    has_file: bool,
}

impl Found {
    fn describe(self, name: &str) -> TopicDescription {
        let TopicFile { id, partitions, config, .. } = self.file;
        TopicDescription::new(name.into(), id, partitions, config)
    }
}
