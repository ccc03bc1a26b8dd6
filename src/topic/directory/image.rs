//! A consistent cut as plain values, for a copy that is not a directory, and the way back to the files of topics.

use std::path::Path;

use uuid::Uuid;

use super::backup::write_topic_files;
use super::restores::{ends_with_job_ids, text_for_copy};
use super::topic_file::TopicFile;
use crate::collections::{SharedSort, SortedMap};
use crate::entries::{RESTORES_FILE, topic_file_name, topic_name_from_file_name};
use crate::error::{Error, Result};
use crate::log::{DeletedSegments, LogCut, LogMetadata};
use crate::sync::Arc;
use crate::sys::Disk;
use crate::topic::{Topics, is_internal};
use crate::types::{Offset, TopicPartition};

/// The small files at the top of a data directory, by name.
pub(crate) type SmallFiles = SortedMap<String, Vec<u8>>;

/// The state of a data directory at one instant. It is durable in that directory.
#[derive(Debug)]
pub(crate) struct DirectoryImage {
    pub(crate) files: SmallFiles,
    pub(crate) logs: SortedMap<TopicPartition, LogImage>,
}

#[derive(Debug)]
pub(crate) struct LogImage {
    pub(crate) topic_id: Uuid,
    pub(crate) metadata: LogMetadata,
    pub(crate) cut: LogCut,
}

/// A value that differs after any change of topics or records. Reading it takes no lock of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangeMark {
    topic_map_version: u64,
    sum_of_offsets: Offset,
    bytes: u64,
}

impl Topics {
    /// Like [`with_consistent_cut`](Topics::with_consistent_cut). The image has the topic files and the history of restores.
    ///
    /// It keeps no deleted segment, so that a reader that hangs cannot fill the disk.
    pub(crate) fn with_image_of_topics<T>(&self, read: &mut dyn FnMut(DirectoryImage) -> Result<T>) -> Result<T> {
        self.with_consistent_cut(DeletedSegments::Released, &mut |cut| {
            let files = cut.topics.iter().map(|(name, file)| (topic_file_name(name), file.to_text()));
            let files = files.chain(self.restores.text()?.map(|text| (RESTORES_FILE.to_owned(), text)));
            let files = files.map(|(name, text)| (name, text.into_bytes())).collect();
            let logs = cut.partitions.into_iter().map(|(partition, cut)| {
                let metadata = partition.opened_log().map_or_else(|| partition.log(), Ok)?.metadata_of(&cut);
                Ok((partition.name().clone(), LogImage { topic_id: partition.topic_id(), metadata, cut }))
            });
            read(DirectoryImage { files, logs: logs.collect::<Result<_>>()? })
        })
    }

    pub(crate) fn change_mark(&self) -> ChangeMark {
        let (topic_map_version, mut sum) = (self.topic_map_version(), Offset::default());
        for (_, log) in self.all().iter().flat_map(|topic| topic.logs()) {
            sum = log.loaded().map_or(sum, |log| sum.wrapping_add(log.log_start()).wrapping_add(log.log_end()));
        }
        ChangeMark { topic_map_version, sum_of_offsets: sum, bytes: self.disk_usage().bytes() }
    }

    /// Returns the end of each loaded partition, by topic id and number.
    pub(crate) fn ends_by_topic_id(&self) -> SortedMap<(Uuid, i32), Offset> {
        let mut ends = SortedMap::new();
        for (partition, log) in self.all().iter().flat_map(|topic| topic.logs()) {
            if let Ok(log) = log.loaded() {
                ends.insert((partition.topic_id(), partition.name().partition()), log.log_end());
            }
        }
        ends
    }
}

/// The topic files of an image that was stored elsewhere.
#[derive(Debug)]
pub(crate) struct ImageTopics(Vec<(Arc<str>, TopicFile)>);

impl ImageTopics {
    /// Parses the topic files among `files`, or says which is invalid.
    pub(crate) fn parse(files: &SmallFiles) -> std::result::Result<Self, String> {
        let mut topics = Vec::new();
        for (name, content) in files.iter().filter_map(|(name, it)| Some((topic_name_from_file_name(name)?, it))) {
            let file = TopicFile::from_text(&String::from_utf8_lossy(content));
            topics.push((name.into(), file.map_err(|problem| format!("the topic {name} is invalid: {problem}"))?));
        }
        topics.shared_sort_by(|(one, _): &(Arc<str>, _), (other, _)| one.cmp(other));
        Ok(ImageTopics(topics))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&TopicFile> {
        self.0.get(self.0.binary_search_by(|(other, _)| (**other).cmp(name)).ok()?).map(|(_, file)| file)
    }

    /// Returns whether a restored log gets a new leader epoch. The engine would take one in its own topics, or in an empty queue,
    /// for the trace of a repair. It learns of the restore from `thalweg.restores` instead.
    pub(crate) fn needs_leader_epoch(&self, topic: &str, end: Offset) -> bool {
        !is_internal(topic) && (0 < end || self.get(topic).is_some_and(|file| !file.config.get_retention_share_hold()))
    }

    /// Writes the topic files into `target`, which the caller must sync. Returns the text of its `thalweg.restores`.
    pub(crate) fn write_to<'a>(
        &self,
        disk: &dyn Disk,
        target: &Path,
        files: &SmallFiles,
        ends: impl Iterator<Item = (&'a TopicPartition, Offset)>,
    ) -> Result<String> {
        write_topic_files(disk, target, &self.0)?;
        text_for_copy(files.get(RESTORES_FILE).map(Vec::as_slice), ends_with_job_ids(&self.0, ends))
            .ok_or_else(|| Error::storage("the copy's list of restored backups is corrupt"))
    }
}
