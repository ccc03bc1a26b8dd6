//! The file `thalweg.restores`, which lists the backups that a directory descends from.
//!
//! The ids of jobs and scheduled records contain offsets, and a restored directory reuses the offsets after its backup. Without this
//! list, a job that was pushed after the backup would look like one that has finished.
//!
//! ```text
//! backup=1767607200000 81723    the time of its first open and the generation that began then, or nothing before that open
//! mails 17 4                    the end of each partition in that backup, for queues and the schedule
//! crc32=0a1b2c3d
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::file_names::RESTORES_FILE;
use super::layout::DirectoryLayout;
use crate::error::{Error, Result};
use crate::random::random_uuid;
use crate::sys::{Disk, SyncPoint, read_start, write_atomically};
use crate::topic::SCHEDULE_TOPIC;
use crate::types::{Offset, Timestamp};

/// Distinguishes the ids of records that were scheduled after different restores. It is 0 in an original directory, and otherwise
/// random, so that two restores of one backup differ too.
pub(crate) type Generation = u32;

pub(crate) const GENERATION_MAX: Generation = (1 << 22) - 1;

pub(crate) const CORRUPT_RESTORES_MESSAGE: &str = "the list of restored backups is corrupt, so finished jobs have no status; \
    put the file back and reopen the directory. If you delete it instead, jobs that a restore has lost can be reported as done";

const FILE_BYTES_MAX: u64 = 1 << 28;

/// The backups that a directory descends from, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct RestoreHistory {
    backups: Result<Vec<RestoredBackup>>,
    generation: Generation,
}

#[derive(Clone, Debug)]
struct RestoredBackup {
    first_open: Option<(Timestamp, Generation)>,
    ends: EndsByTopic,
}

pub(in crate::topic) type EndsByTopic = BTreeMap<String, Vec<Offset>>;

impl RestoredBackup {
    fn has(&self, topic: &str, partition: i32, offset: Offset) -> bool {
        let end = self.ends.get(topic).and_then(|ends| ends.get(usize::try_from(partition).ok()?));
        end.is_some_and(|end| offset < *end)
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
        let generation = match backups.as_deref() {
            Ok([]) => 0,
            Ok([.., RestoredBackup { first_open: Some((_, generation)), .. }]) => *generation,
            _ => 1 + random_uuid().as_fields().0 % GENERATION_MAX,
        };
        RestoreHistory { backups, generation }
    }

    /// Reads the file, and durably records the first open of a backup.
    pub(in crate::topic) fn open(layout: &DirectoryLayout) -> Self {
        let mut history = RestoreHistory::read(layout);
        if let Ok(backups) = &mut history.backups
            && let Some(last) = backups.last_mut().filter(|last| last.first_open.is_none())
        {
            last.first_open = Some((layout.clock.now(), history.generation));
            let (path, text) = (layout.dir.join(RESTORES_FILE), to_text(backups));
            let write = || write_atomically(&*layout.disk, &path, text.as_bytes(), [SyncPoint::Backup; 2]);
            if let Err(error) = layout.disk_space_reserve.retry_io_releasing_up_to_half(write) {
                let path = path.display();
                tracing::warn!(
                    "cannot write {path}, so after the next open, new jobs are unknown instead of done: {error}"
                );
            }
        }
        history
    }

    /// Returns why the file could not be read.
    pub(in crate::topic) fn error(&self) -> Option<Error> {
        self.backups().err()
    }

    /// Returns the content of the file for a new backup with these ends.
    pub(in crate::topic) fn text_for_backup(&self, ends: EndsByTopic) -> Result<String> {
        Ok(to_text(&[self.backups()?, &[RestoredBackup { first_open: None, ends }]].concat()))
    }

    /// Returns the generation of newly scheduled records.
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the generation that has written, or will write, this position of the schedule.
    pub(crate) fn generation_at(&self, slot: i32, offset: Offset) -> Result<Generation> {
        let earlier = self.backups()?.iter().rfind(|backup| !backup.has(SCHEDULE_TOPIC, slot, offset));
        Ok(earlier.map_or(0, |backup| backup.first_open.map_or(self.generation, |(_, generation)| generation)))
    }

    /// Returns whether a record of `queue` with this position and timestamp was written between a backup and its restore.
    pub(crate) fn has_lost(
        &self,
        queue: &str,
        topic: &str,
        partition: i32,
        offset: Offset,
        at: Timestamp,
    ) -> Result<bool> {
        Ok(self.backups()?.iter().any(|backup| {
            backup.ends.contains_key(queue)
                && !backup.has(topic, partition, offset)
                && backup.first_open.is_none_or(|(restored_at, _)| at < restored_at)
        }))
    }

    fn backups(&self) -> Result<&[RestoredBackup]> {
        self.backups.as_deref().map_err(Error::clone)
    }
}

/// Returns whether the file at `path` is a valid list of restored backups.
pub(crate) fn is_restores_file_valid(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    Ok(parse(&read_start(disk, path, FILE_BYTES_MAX)?).is_some())
}

fn to_text(backups: &[RestoredBackup]) -> String {
    let mut lines = Vec::new();
    for RestoredBackup { first_open, ends } in backups {
        lines.push(first_open.map_or("backup=".to_owned(), |(at, generation)| format!("backup={at} {generation}")));
        for (topic, ends) in ends {
            lines.push(format!("{topic} {}", ends.iter().map(Offset::to_string).collect::<Vec<_>>().join(" ")));
        }
    }
    let body = lines.join("\n") + "\n";
    format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))
}

fn parse(content: &[u8]) -> Option<Vec<RestoredBackup>> {
    let (body, crc) = str::from_utf8(content).ok()?.rsplit_once("crc32=")?;
    if crc.trim_end() != format!("{:08x}", crc32fast::hash(body.as_bytes())) {
        return None;
    }
    let mut backups = Vec::new();
    for line in body.lines() {
        if let Some(fields) = line.strip_prefix("backup=") {
            let first_open = match fields.split_once(' ') {
                Some((at, generation)) => {
                    Some((at.parse().ok()?, generation.parse().ok().filter(|it| *it <= GENERATION_MAX)?))
                }
                None => None,
            };
            backups.push(RestoredBackup { first_open, ends: BTreeMap::new() });
        } else {
            let (topic, ends) = line.split_once(' ')?;
            let ends = ends.split(' ').map(|end| end.parse().ok()).collect::<Option<_>>()?;
            backups.last_mut()?.ends.insert(topic.to_owned(), ends);
        }
    }
    Some(backups)
}
