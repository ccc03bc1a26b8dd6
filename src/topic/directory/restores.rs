//! The file `thalweg.restores`, which lists the backups that a directory descends from.
//!
//! The ids of jobs and scheduled records contain offsets, and a restored directory reuses the offsets after its backup. Without this
//! list, a job that was pushed after the backup would look like one that has finished. The same holds for the jobs of a queue that were
//! acknowledged without a sync and lost in a power cut, so the file lists those crashes too.
//!
//! ```text
//! backup=1767607200000 81723    the time of its first open and the generation that began then, or nothing before that open
//! mails 17 4                    the end of each partition in that backup, for queues and the schedule
//! crash=1767693600000 0         the time of the open after a crash
//! mails 25 9                    the end of each partition then, for queues that do not sync each job
//! crc32=0a1b2c3d
//! ```

use std::io;
use std::path::Path;

use super::layout::DirectoryLayout;
use super::topic_file::TopicFile;
use crate::cap::Cap;
use crate::collections::SortedMap;
use crate::entries::{ChecksummedText, RESTORES_FILE, RESTORES_TEMP};
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, SyncPoint, read_start, write_via_temporary};
use crate::topic::topic_map::TopicMap;
use crate::topic::{SCHEDULE_TOPIC, Topic};
use crate::types::{Durability, Offset, Timestamp, TopicPartition};

/// Distinguishes the ids of records that were scheduled after different restores. It is 0 in an original directory, and otherwise
/// random, so that two restores of one backup differ too.
pub(crate) type Generation = u32;

pub(crate) const GENERATION_MAX: Generation = (1 << 22) - 1;

pub(crate) const CORRUPT_RESTORES_MESSAGE: &str = "the list of restored backups is corrupt, so finished jobs have no status; \
    put the file back or delete it, and reopen the directory. Jobs that a restore or a power cut has lost can be reported as done, \
    unless the file lists that loss";

const FILE_BYTES_MAX: u64 = 1 << 28;

/// Beyond this number, the oldest crashes are merged, which makes all jobs before them unknown.
const CRASHES_MAX: Cap<usize> = Cap::new(64, 3);

/// The end of a partition that is not loaded. It cannot change before the open that loads it, which replaces this value.
const UNKNOWN_END: Offset = -1;

/// The backups that a directory descends from, oldest first.
#[derive(Debug)]
pub(crate) struct RestoreHistory {
    backups: Result<Vec<RestoredBackup>>,
    generation: Generation,
    /// Whether this is the first open of a backup.
    is_just_restored: bool,
}

#[derive(Clone, Debug)]
struct RestoredBackup {
    /// Whether this is what a crash has left. That starts no generation, because the schedule syncs each record.
    is_crash: bool,
    first_open: Option<(Timestamp, Generation)>,
    ends: EndsByTopic,
}

pub(in crate::topic) type EndsByTopic = SortedMap<String, Vec<Offset>>;

impl RestoredBackup {
    fn has(&self, topic: &str, partition: i32, offset: Offset) -> bool {
        self.end(topic, partition).is_some_and(|end| offset < end)
    }

    /// Returns whether `topic`, which stores jobs of `queue`, may have lost some. The topics of a queue can differ in their durability.
    fn concerns(&self, queue: &str, topic: &str) -> bool {
        self.ends.contains_key(queue) || self.ends.contains_key(topic)
    }

    fn end(&self, topic: &str, partition: i32) -> Option<Offset> {
        self.ends.get(topic)?.get(usize::try_from(partition).ok()?).copied()
    }

    /// Makes this crash also cover the jobs that an earlier one has lost.
    fn merge(&mut self, earlier: RestoredBackup) {
        self.first_open = self.first_open.max(earlier.first_open);
        self.ends.extend(earlier.ends);
        self.ends.values_mut().for_each(|ends| ends.fill(0));
    }
}

impl RestoreHistory {
    /// Reads the file. If that fails, so do the answers that depend on it.
    pub(crate) fn read(layout: &DirectoryLayout) -> Self {
        let path = layout.dir.join(RESTORES_FILE);
        let backups = match read_start(&*layout.disk, &path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(Error::io("read", &path, error)),
            Ok(content) => parse(&content).ok_or_else(|| Error::storage(CORRUPT_RESTORES_MESSAGE).at_file(&path)),
        };
        let generation = match backups.as_deref().map(|backups| backups.iter().rfind(|backup| !backup.is_crash)) {
            Ok(None) => 0,
            Ok(Some(RestoredBackup { first_open: Some((_, generation)), .. })) => *generation,
            _ => 1 + random_uuid().as_fields().0 % GENERATION_MAX,
        };
        RestoreHistory { backups, generation, is_just_restored: false }
    }

    /// Reads the file, and durably records the first open of a backup, and the open after a crash that may have lost unsynced records.
    ///
    /// # Errors
    ///
    /// A failed write, or a failed read if there is a crash to record. The broker must not open then: once new jobs have reused the
    /// offsets, no later open can tell where the logs had ended.
    pub(in crate::topic) fn open(layout: &DirectoryLayout, topics: &TopicMap, has_crashed: bool) -> Result<Self> {
        let mut history = RestoreHistory::read(layout);
        let (now, ends) = (layout.clock.now(), ends_of_unsynced_queues(topics.values().filter(|_| has_crashed)));
        let is_corrupt = |error: &Error| matches!(error.kind(), ErrorKind::Storage { .. });
        let backups = match &mut history.backups {
            Ok(backups) => backups,
            // A corrupt file makes statuses fail until an operator replaces it, whom its error warns.
            Err(error) if ends.is_empty() || is_corrupt(error) => return Ok(history),
            Err(error) => return Err(error.clone()),
        };
        let mut has_changed = !ends.is_empty();
        for (name, ends) in backups.iter_mut().flat_map(|backup| backup.ends.iter_mut()) {
            for (end, current) in ends.iter_mut().zip(topics.get(name).into_iter().flat_map(|topic| ends_of(topic))) {
                if *end == UNKNOWN_END && current != UNKNOWN_END {
                    (*end, has_changed) = (current, true);
                }
            }
        }
        if let Some(last) = backups.last_mut().filter(|last| last.first_open.is_none()) {
            (last.first_open, has_changed) = (Some((now, history.generation)), true);
            history.is_just_restored = true;
        }
        if !ends.is_empty() {
            add_crash(backups, now, ends);
        }
        if has_changed {
            write(layout, backups)?;
        }
        Ok(history)
    }

    pub(crate) fn is_just_restored(&self) -> bool {
        self.is_just_restored
    }

    /// Returns why the file could not be read.
    pub(in crate::topic) fn error(&self) -> Option<Error> {
        self.backups().err()
    }

    /// Returns the content of the file for a new backup with these ends.
    pub(in crate::topic) fn text_for_backup(&self, ends: EndsByTopic) -> Result<String> {
        Ok(text_with_backup(self.backups()?, ends))
    }

    /// Returns the content of the file, unless the history is empty.
    pub(in crate::topic) fn text(&self) -> Result<Option<String>> {
        Ok(Some(self.backups()?).filter(|backups| !backups.is_empty()).map(to_text))
    }

    /// Returns the generation of newly scheduled records.
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the generation that has written, or will write, this position of the schedule.
    pub(crate) fn generation_at(&self, slot: i32, offset: Offset) -> Result<Generation> {
        let earlier =
            self.backups()?.iter().rfind(|backup| !backup.is_crash && !backup.has(SCHEDULE_TOPIC, slot, offset));
        Ok(earlier.map_or(0, |backup| backup.first_open.map_or(self.generation, |(_, generation)| generation)))
    }

    /// Returns whether any restore or crash lists one of the `topics`, or that is unknown.
    pub(crate) fn may_list_any(&self, mut topics: impl Iterator<Item = impl AsRef<str>>) -> bool {
        let Ok(backups) = &self.backups else { return true };
        !backups.is_empty() && topics.any(|topic| backups.iter().any(|backup| backup.ends.contains_key(topic.as_ref())))
    }

    /// Returns whether a restore or a crash has removed the record of `queue` with this position and timestamp.
    pub(crate) fn has_lost(
        &self,
        queue: &str,
        topic: &str,
        partition: i32,
        offset: Offset,
        at: Timestamp,
    ) -> Result<bool> {
        Ok(self.backups()?.iter().any(|backup| {
            backup.concerns(queue, topic)
                && !backup.has(topic, partition, offset)
                && backup.first_open.is_none_or(|(restored_at, _)| at < restored_at)
        }))
    }

    /// Returns the offsets in a partition of `queue` from which a restore or a crash may have removed records.
    pub(crate) fn ends_before_losses(&self, queue: &str, topic: &str, partition: i32) -> Vec<Offset> {
        let of_queue = self.backups.iter().flatten().filter(|backup| backup.concerns(queue, topic));
        of_queue.map(|backup| backup.end(topic, partition).unwrap_or(0).max(0)).collect()
    }

    fn backups(&self) -> Result<&[RestoredBackup]> {
        self.backups.as_deref().map_err(Error::clone)
    }
}

fn text_with_backup(backups: &[RestoredBackup], ends: EndsByTopic) -> String {
    to_text(&[backups, &[RestoredBackup { is_crash: false, first_open: None, ends }]].concat())
}

/// Returns the file for a copy with these ends, given the original's file. Returns `None` if that is corrupt.
pub(super) fn text_for_copy(original: Option<&[u8]>, ends: EndsByTopic) -> Option<String> {
    Some(text_with_backup(&original.map_or(Some(Vec::new()), parse)?, ends))
}

/// Selects the ends of the topics whose offsets are part of ids. The partitions of a topic must be in ascending order.
pub(in crate::topic) fn ends_with_job_ids<'a>(
    topics: &[(Arc<str>, TopicFile)],
    partitions: impl Iterator<Item = (&'a TopicPartition, Offset)>,
) -> EndsByTopic {
    let with_ids =
        topics.iter().filter(|(name, file)| **name == *SCHEDULE_TOPIC || file.config.get_retention_share_hold());
    let mut ends: EndsByTopic = with_ids.map(|(name, _)| (name.to_string(), vec![0])).collect();
    for (partition, end) in partitions {
        if let Some(ends) = ends.get_mut(partition.topic()) {
            ends.resize(usize::try_from(partition.partition()).unwrap_or(0), 0);
            ends.push(end);
        }
    }
    ends
}

/// Replaces the file durably. It may use the whole reserve, because the directory stays closed otherwise.
fn write(layout: &DirectoryLayout, backups: &[RestoredBackup]) -> Result<()> {
    let (path, text) = (layout.dir.join(RESTORES_FILE), to_text(backups));
    let write = || write_via_temporary(&*layout.disk, RESTORES_TEMP, &path, text.as_bytes(), [SyncPoint::Backup; 2]);
    layout.disk_space_reserve.retry_io_releasing_space(write).context("write", &path)
}

fn ends_of_unsynced_queues<'a>(topics: impl Iterator<Item = &'a Arc<Topic>>) -> EndsByTopic {
    let queues = topics.filter(|topic| topic.config().get_retention_share_hold());
    let unsynced = queues.filter(|topic| topic.config().get_durability() != Durability::Fsync);
    unsynced.map(|topic| (topic.name().to_string(), ends_of(topic).collect())).collect()
}

fn ends_of(topic: &Topic) -> impl Iterator<Item = Offset> {
    topic.logs().map(|(_, log)| log.loaded().map_or(UNKNOWN_END, |log| log.log_end()))
}

fn add_crash(backups: &mut Vec<RestoredBackup>, now: Timestamp, ends: EndsByTopic) {
    backups.push(RestoredBackup { is_crash: true, first_open: Some((now, 0)), ends });
    if CRASHES_MAX.get() < backups.iter().filter(|backup| backup.is_crash).count() {
        let oldest = backups.extract_if(.., |backup| backup.is_crash).next();
        if let Some((next, oldest)) = backups.iter_mut().find(|backup| backup.is_crash).zip(oldest) {
            next.merge(oldest);
        }
    }
}

/// Returns whether the file at `path` is a valid list of restored backups.
pub(crate) fn is_restores_file_valid(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    Ok(parse(&read_start(disk, path, FILE_BYTES_MAX)?).is_some())
}

fn to_text(backups: &[RestoredBackup]) -> String {
    let mut lines = Vec::new();
    for RestoredBackup { is_crash, first_open, ends } in backups {
        let kind = if *is_crash { "crash" } else { "backup" };
        lines.push(first_open.map_or("backup=".to_owned(), |(at, generation)| format!("{kind}={at} {generation}")));
        for (topic, ends) in ends {
            lines.push(format!("{topic} {}", ends.iter().map(Offset::to_string).collect::<Vec<_>>().join(" ")));
        }
    }
    ChecksummedText::Properties.encode(&(lines.join("\n") + "\n"))
}

fn parse(content: &[u8]) -> Option<Vec<RestoredBackup>> {
    let body = ChecksummedText::Properties.decode(str::from_utf8(content).ok()?).ok()?;
    let mut backups = Vec::new();
    for line in body.lines() {
        if let Some((kind @ ("backup" | "crash"), fields)) = line.split_once('=') {
            let first_open = match fields.split_once(' ') {
                Some((at, generation)) => {
                    Some((at.parse().ok()?, generation.parse().ok().filter(|it| *it <= GENERATION_MAX)?))
                }
                None => None,
            };
            backups.push(RestoredBackup { is_crash: kind == "crash", first_open, ends: SortedMap::new() });
        } else {
            let (topic, ends) = line.split_once(' ')?;
            let ends = ends.split(' ').map(|end| end.parse().ok()).collect::<Option<_>>()?;
            backups.last_mut()?.ends.insert(topic.to_owned(), ends);
        }
    }
    Some(backups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_crashes_still_cover_their_lost_jobs() {
        let mut backups = Vec::new();
        for crash in 1..200 {
            let queue = if crash == 1 { "first" } else { "later" };
            add_crash(&mut backups, 1000 * crash, [(queue.to_owned(), vec![10 * crash])].into_iter().collect());
        }
        assert_eq!(backups.len(), CRASHES_MAX.get());
        let backups = Ok(parse(to_text(&backups).as_bytes()).unwrap());
        let history = RestoreHistory { backups, generation: 0, is_just_restored: false };
        let has_lost = |queue, offset, at| history.has_lost(queue, queue, 0, offset, at).unwrap();
        assert!(has_lost("first", 10, 999));
        assert!((2..200).all(|crash| has_lost("later", 10 * crash, 1000 * crash - 1)));
        assert!(!has_lost("later", 1989, 198_999) && !has_lost("later", 1990, 199_000));
    }
}
