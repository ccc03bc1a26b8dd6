//! The log ends to which committed offsets and share state must be lowered after a crash.
//!
//! A crash can truncate a log below the progress of a group. The open lowers that progress before anything is appended, because the
//! group would otherwise skip the records that reuse those offsets. If the *state partition* that stores the progress is
//! unavailable, the ends wait in the file [`RECOVERED_ENDS`] for an open that can read it:
//!
//! ```text
//! __consumer_offsets 17 orders 0 4711
//! crc32=68298bb9
//! ```
//!
//! A line names a state partition, a partition, and the end of its log. The file and its copy exist only while they have such a line.

use std::fmt::Write;
use std::path::Path;

use crate::collections::SortedMap;
use crate::entries::{ChecksummedText, RECOVERED_ENDS, RECOVERED_ENDS_COPY};
use crate::error::Result;
use crate::log::DamagedFile;
use crate::sys::{Disk, IoContext, SyncPoint, if_exists, read_start, write_atomically};
use crate::topic::{Availability, RecoveryReport, Topics, is_internal};
use crate::types::{Durability, Offset, TopicPartition};

/// The partition number that stands for all partitions of a topic whose topic file is unreadable.
pub(crate) const ALL_PARTITIONS: i32 = -1;

const FILE_BYTES_MAX: u64 = 1 << 30;

type LogEnds = SortedMap<TopicPartition, Offset>;
type EndsByStatePartition = SortedMap<TopicPartition, LogEnds>;

/// The ends of the logs that may have lost records, from this open and from earlier ones.
#[derive(Debug)]
pub(crate) struct RecoveredEnds {
    current: LogEnds,
    stored: EndsByStatePartition,
    is_file_damaged: bool,
}

impl RecoveredEnds {
    pub(crate) const DAMAGE_MESSAGE: &str =
        "the file is unreadable, so groups that were unavailable after a crash may skip records: check their offsets";

    /// Returns whether the file at `path` can be read and is valid.
    pub(crate) fn is_file_valid(disk: &dyn Disk, path: &Path) -> bool {
        read_start(disk, path, FILE_BYTES_MAX).is_ok_and(|content| parse(&String::from_utf8_lossy(&content)).is_some())
    }

    /// Reads the stored ends, and notes those of the partitions that `may_have_lost_records`. A damaged file is returned too.
    ///
    /// # Errors
    ///
    /// A read error that the next open may not meet.
    pub(crate) fn load(
        topics: &Topics,
        may_have_lost_records: impl Fn(&TopicPartition) -> bool,
    ) -> Result<(Self, Option<DamagedFile>)> {
        let mut current = LogEnds::new();
        for topic in topics.all() {
            for (partition, log) in topic.logs().filter(|(partition, _)| may_have_lost_records(partition.name())) {
                match log {
                    Availability::Loaded(log) => _ = current.insert(partition.name().clone(), log.log_end()),
                    // The real end is unknown. Nothing can be appended, and the next open recovers the log again.
                    Availability::Unavailable(_) | Availability::Lost(_) => {}
                }
            }
        }
        let stored = match [read(topics, RECOVERED_ENDS)?, read(topics, RECOVERED_ENDS_COPY)?] {
            [StoredFile::Valid(ends), _] | [_, StoredFile::Valid(ends)] => Some(ends),
            [StoredFile::Absent, StoredFile::Absent] => Some(SortedMap::new()),
            _ => None,
        };
        let path = topics.layout.dir.join(RECOVERED_ENDS);
        let damage = stored.is_none().then(|| DamagedFile::new(path, Self::DAMAGE_MESSAGE));
        Ok((RecoveredEnds { current, is_file_damaged: stored.is_none(), stored: stored.unwrap_or_default() }, damage))
    }

    /// Returns the highest progress in `partition` that `state_partition` may hold, or `None` if there is no limit.
    pub(crate) fn limit(&self, state_partition: &TopicPartition, partition: &TopicPartition) -> Option<Offset> {
        let stored = self.stored.iter().filter(|(owner, _)| overlap(owner, state_partition).is_some());
        stored.map(|(_, ends)| ends).chain([&self.current]).filter_map(|ends| ends.get(partition)).min().copied()
    }

    /// Durably keeps the ends for the state partitions `unavailable`, and forgets those of all others, whose progress must have
    /// been lowered. If new ends cannot be stored, the logs that expose unsynced records reject appends instead.
    ///
    /// # Errors
    ///
    /// Fails if ends cannot be forgotten, because the next open would then lower newer progress to them.
    pub(crate) fn keep_for(
        self,
        topics: &Topics,
        unavailable: &[TopicPartition],
        report: &mut RecoveryReport,
    ) -> Result<()> {
        let mut kept = EndsByStatePartition::new();
        for (owner, ends) in &self.stored {
            for owner in unavailable.iter().filter_map(|other| overlap(owner, other)) {
                add_lowest(&mut kept, owner, ends);
            }
            // Share state names its topic by id, so it is lowered only once the topic file is readable.
            add_lowest(&mut kept, owner, ends.iter().filter(|(name, _)| topics.find(name.topic()).is_err()));
        }
        let forgets_ends = kept != self.stored;
        for owner in unavailable {
            add_lowest(&mut kept, owner, &self.current);
        }
        if kept.is_empty() && !forgets_ends && !self.is_file_damaged {
            return Ok(());
        }
        // An unchanged file is written again, because the process that wrote it may not have synced its name.
        let recorded = if self.is_file_damaged { record_damage(topics, report) } else { Ok(()) };
        let Err(error) = recorded.and_then(|()| store(topics, &kept)) else { return Ok(()) };
        if forgets_ends {
            return Err(error);
        }
        for name in self.current.keys().filter(|name| kept != self.stored && !is_internal(name.topic())) {
            let partition = topics.partition(name)?;
            if partition.log()?.config().get_durability() != Durability::Fsync {
                partition.fail(&format!(
                    "groups that are unavailable could skip new records, because the end of the log could not be stored \
                     for them: {error}; fix that error and reopen the broker"
                ));
            }
        }
        report.failed.push(error);
        Ok(())
    }
}

enum StoredFile {
    Absent,
    Valid(EndsByStatePartition),
    Damaged,
}

fn read(topics: &Topics, name: &str) -> Result<StoredFile> {
    let (disk, dir) = (&*topics.layout.disk, &topics.layout.dir);
    let path = dir.join(name);
    match read_start(disk, &path, FILE_BYTES_MAX).context("read", &path) {
        Ok(content) => Ok(parse(&String::from_utf8_lossy(&content)).map_or(StoredFile::Damaged, StoredFile::Valid)),
        Err(error) if error.is_not_found() => Ok(StoredFile::Absent),
        Err(error) if error.is_retriable() => Err(error),
        // A file that was never written is not damaged, even if looking for it has failed.
        Err(error) if !disk.names(dir).is_ok_and(|names| names.iter().any(|found| found == name)) => Err(error),
        Err(_) => Ok(StoredFile::Damaged),
    }
}

fn record_damage(topics: &Topics, report: &mut RecoveryReport) -> Result<()> {
    topics.layout.loss_recorder().record(Path::new(RECOVERED_ENDS), RecoveredEnds::DAMAGE_MESSAGE)?;
    report.possible_losses = topics.possible_losses();
    Ok(())
}

/// Returns the state partitions that both names include.
fn overlap<'a>(a: &'a TopicPartition, b: &'a TopicPartition) -> Option<&'a TopicPartition> {
    let (wider, narrower) = if a.partition() == ALL_PARTITIONS { (a, b) } else { (b, a) };
    (a.topic() == b.topic() && [ALL_PARTITIONS, narrower.partition()].contains(&wider.partition())).then_some(narrower)
}

fn add_lowest<'a>(
    kept: &mut EndsByStatePartition,
    owner: &TopicPartition,
    ends: impl IntoIterator<Item = (&'a TopicPartition, &'a Offset)>,
) {
    for (name, end) in ends {
        let lowest = kept.entry(owner.clone()).or_default().entry(name.clone()).or_insert(*end);
        *lowest = (*lowest).min(*end);
    }
}

fn store(topics: &Topics, kept: &EndsByStatePartition) -> Result<()> {
    let (disk, dir) = (&*topics.layout.disk, &topics.layout.dir);
    let (path, point) = (dir.join(RECOVERED_ENDS), SyncPoint::RecoveredEnds);
    let paths = [&path, &dir.join(RECOVERED_ENDS_COPY)];
    if kept.is_empty() {
        let remove = |path| if_exists(disk.remove_file(path)).map(drop);
        let removed = paths.iter().try_for_each(|path| remove(path)).and_then(|()| disk.sync_dir(dir, point));
        return removed.context("remove", &path);
    }
    let mut text = String::new();
    for (owner, ends) in kept {
        for (name, end) in ends {
            // Writing to a `String` cannot fail.
            let _ =
                writeln!(text, "{} {} {} {} {end}", owner.topic(), owner.partition(), name.topic(), name.partition());
        }
    }
    let text = ChecksummedText::Properties.encode(&text);
    let _admin = topics.lock_admin()?; // it protects the temporary file
    let write = || paths.iter().try_for_each(|path| write_atomically(disk, path, text.as_bytes(), [point; 2]));
    topics.disk_space_reserve().retry_io_releasing_space(write).context("write", &path)
}

fn parse(text: &str) -> Option<EndsByStatePartition> {
    let body = ChecksummedText::Properties.decode(text).ok()?;
    let mut stored = EndsByStatePartition::new();
    for line in body.lines() {
        let mut words = line.split(' ');
        let mut name = || Some(TopicPartition::new(words.next()?, words.next()?.parse().ok()?));
        let (owner, name) = (name()?, name()?);
        stored.entry(owner).or_default().insert(name, words.next()?.parse().ok()?);
    }
    Some(stored)
}
