//! Turning a point into a data directory, which looks like one only when it is complete and durable.

use std::fmt;
use std::path::{Path, PathBuf};

use super::claims::{Chain, Identity, Newest};
use super::contents::{ChainContents, Contents, LogContents};
use super::format::{Epoch, Extent, Kind, ObjectId, PACK_BYTES_MAX};
use super::history::{Point, describe_time};
use super::knowledge::{Note, Snapshot};
use super::notes::NoteFile;
use super::open::open_without_replica;
use super::reader::Replica;
use super::{ReplicaFailure, failure_of, replica_error};
use crate::broker::{BackgroundMode, BackupTarget, LOCK_RETRY_INTERVAL, finish_restore};
use crate::clock::{Clock, SystemClock};
use crate::collections::SortedMap;
use crate::config::BrokerConfig;
use crate::entries::{META_PROPERTIES, REPLICA_STATE_FILE, REPLICA_WRITER_FILE};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::encode;
use crate::log::create_segment_copy;
use crate::segment::{ExpectedOffsets, SegmentFile, find_valid_batch, segment_path};
use crate::sync::{Arc, thread};
use crate::sys::{Disk, IoContext, OpenMode, SyncPoint, map_in_parallel};
use crate::topic::{ImageTopics, create_partition_copy, is_internal};
use crate::types::{Timestamp, whole_millis};

/// Returns the number of packs to have in memory at a time.
pub(super) fn packs_at_a_time() -> usize {
    (crate::sys::fit_in_memory(3 * PACK_BYTES_MAX) / PACK_BYTES_MAX).max(1)
}

/// Which point to restore, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    at: Option<Timestamp>,
    pauses_queues: bool,
}

impl RestoreOptions {
    /// Selects the newest point.
    pub fn new() -> Self {
        RestoreOptions::default()
    }

    /// Selects the last point at or before `time`, in milliseconds since the Unix epoch. Record timestamps do not matter.
    pub fn at(self, time: Timestamp) -> Self {
        RestoreOptions { at: Some(time), ..self }
    }

    /// Pauses every queue of the restored directory, so that no job runs again until you resume it. Default false.
    pub fn pause_queues(self, pauses_queues: bool) -> Self {
        RestoreOptions { pauses_queues, ..self }
    }
}

/// What a restore has written. `Display` prints a one-line summary.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The point that was restored.
    pub point: Point,
    /// The number of topics, including internal ones.
    pub topics: usize,
    /// The bytes of record batches.
    pub bytes: u64,
    /// The queues that [`pause_queues`](RestoreOptions::pause_queues) has paused.
    pub paused_queues: Vec<String>,
    /// The topics with records that are already older than `retention.ms`. A broker may delete those soon after it opens.
    pub expiring_topics: Vec<String>,
}

impl fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} topics and {} bytes, as of {}", self.topics, self.bytes, describe_time(self.point.time))?;
        if !self.expiring_topics.is_empty() {
            write!(f, "; retention will delete old records of {}", self.expiring_topics.join(", "))?;
        }
        Ok(())
    }
}

impl Replica {
    /// Writes a point to `target` as a closed data directory, which is verified and durable on return.
    ///
    /// `target` must be missing or empty. A missing one appears only when it is complete. An empty one, such as a mount point, is
    /// filled in place, and no broker opens it before it is complete. The restore can be repeated after a crash.
    ///
    /// The copy does not write to the replica unless it [takes over](Replica::take_over).
    ///
    /// # Errors
    ///
    /// - [`ReplicaFailure::NoPoint`], which names the times that are available.
    /// - [`ReplicaFailure::Damaged`], which names the newest intact point. No older point is restored instead.
    /// - [`Io`](ErrorKind::Io) if `target` is not empty, or its disk fails.
    pub fn restore(&self, target: impl AsRef<Path>, options: &RestoreOptions) -> Result<RestoreReport> {
        let disk = (self.host.new_disk)();
        let target = BackupTarget::check_for_restore(&*disk, target.as_ref())?;
        let restored = self.select(options).and_then(|chain| {
            target.remove_abandoned_attempts();
            target.fill(|dir| self.write_point(&disk, dir, chain, None, options))
        });
        restored.map_err(|error| self.with_newest_intact_point(error))
    }

    /// Does what [`replica_restore_if_missing`](BrokerConfig::replica_restore_if_missing) does at an open. If `target` has no data
    /// directory, it fences the replica's writer, restores a point, and makes `target` the next writer.
    ///
    /// Returns `None` if `target` has data, or if the replica has no point. While another process restores `target`, the call waits
    /// for up to `lock.timeout.ms`, and fences nobody.
    ///
    /// # Errors
    ///
    /// The same as [`restore`](Replica::restore), and [`DirectoryLocked`](ErrorKind::DirectoryLocked) after that wait. A store that
    /// fails is never taken for an empty replica, and neither is a replica that was emptied while its writer went on.
    pub fn restore_if_missing(
        &self,
        target: impl AsRef<Path>,
        options: &RestoreOptions,
    ) -> Result<Option<RestoreReport>> {
        let deadline = SystemClock.instant().checked_add(self.lock_timeout);
        loop {
            match self.try_restore_if_missing(target.as_ref(), options) {
                Err(error)
                    if matches!(error.kind(), ErrorKind::DirectoryLocked { .. })
                        && deadline.is_none_or(|deadline| SystemClock.instant() < deadline) =>
                {
                    thread::sleep(LOCK_RETRY_INTERVAL);
                }
                restored => return restored.map_err(|error| self.with_newest_intact_point(error)),
            }
        }
    }

    fn try_restore_if_missing(&self, target: &Path, options: &RestoreOptions) -> Result<Option<RestoreReport>> {
        let (disk, identity) = ((self.host.new_disk)(), Identity::new());
        let Some(target) = BackupTarget::check_if_without_data(&*disk, target)? else { return Ok(None) };
        let newest = self.find_newest()?;
        if newest.epoch == 0 {
            return Ok(None);
        }
        if options.at.is_some() && newest.chain.is_some() {
            self.select(options)?; // a mistyped time must not fence the writer
        }
        target.remove_abandoned_attempts();
        let restored = target.fill_under_lock(|dir| {
            // The claim comes first, so that the point has everything that the previous writer has flushed.
            let (claim, chain) = newest.claim_next(&self.objects, identity.writer)?;
            let write = |chain| {
                let (chain, claim) =
                    if options.at.is_some() { (self.select(options)?, None) } else { (chain, Some(claim)) };
                self.write_point(&disk, dir, chain, claim, options)
            };
            let report = chain.map(write).transpose()?;
            identity.write(&*disk, dir).map(|()| report).context("write", &dir.join(REPLICA_WRITER_FILE))
        });
        restored.map(Option::flatten)
    }

    /// Like [`Newest::find`], but fails if all that is left of the replica are the increments that followed its deletion.
    pub(super) fn find_newest(&self) -> Result<Newest> {
        let newest = Newest::find(&self.objects)?;
        let problem = "has neither its claim nor its manifest, so the replica was emptied while its writer was running; \
             start that writer, which uploads everything again, or delete all objects to start without data";
        newest.orphan.filter(|_| newest.chain.is_none()).map_or(Ok(newest), |orphan| Err(orphan.damage(problem)))
    }

    fn select(&self, options: &RestoreOptions) -> Result<Chain> {
        let Some(time) = options.at else {
            return self.find_newest()?.chain.ok_or_else(|| self.no_point_error());
        };
        let history = self.history()?.ok_or_else(|| self.no_point_error())?;
        history.chain_at(time)?.ok_or_else(|| {
            let times = || history.points().map(|point| point.time);
            let [at, first, last] = [Some(time), times().min(), times().max()].map(|it| describe_time(it.unwrap_or(0)));
            let reason = format!("the replica has no point at or before {at}; its points range from {first} to {last}");
            replica_error(ReplicaFailure::NoPoint, reason)
        })
    }

    pub(super) fn no_point_error(&self) -> Error {
        replica_error(
            ReplicaFailure::NoPoint,
            format!("the replica {} has no point: check its URL", self.objects.url()),
        )
    }

    /// Adds to the error for a damaged object what can be restored instead.
    fn with_newest_intact_point(&self, error: Error) -> Error {
        let is_damage = failure_of(&error) == Some(ReplicaFailure::Damaged);
        let Some(Ok(Some(mut history))) = is_damage.then(|| self.history()) else { return error };
        let subject = history.needed().into_iter().find(|object| object.id.is_subject_of(&error));
        history.damage.extend(subject.map(|object| (object.id, error.clone())));
        let advice = match history.points().filter(|point| point.is_intact).last() {
            Some(Point { time, .. }) => format!("the newest intact point is at {} ({time})", describe_time(time)),
            None => "no point is intact".to_owned(),
        };
        replica_error(ReplicaFailure::Damaged, format!("{error}; nothing was restored, and {advice}"))
    }

    /// With the epoch and random value of a claim, the directory gets what its writer needs to know in order to continue `chain`.
    fn write_point(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        chain: Chain,
        claim: Option<(Epoch, u64)>,
        options: &RestoreOptions,
    ) -> Result<RestoreReport> {
        let read = ChainContents::read(&self.objects, chain)?;
        read.damage.clone().map_or(Ok(()), Err)?;
        let knowledge = claim.map(|_| {
            let mut snapshot = Snapshot::of(chain, &read);
            snapshot.base.claim = claim;
            snapshot.base.is_restored = true;
            encode(&Note::Snapshot(Box::new(snapshot)))
        });
        let ChainContents { info, mut contents, .. } = read;
        let topics =
            parse_topics(&contents).map_err(|problem| chain.last.damage(format_args!("is inconsistent: {problem}")))?;
        let bytes = self.write_segments(&**disk, dir, &contents)?;
        let mut expiring_topics = Vec::new();
        for (partition, log) in contents.logs.iter_mut() {
            let (topic, dir) = (partition.topic(), dir.join(partition.to_string()));
            if topics.needs_leader_epoch(topic, log.metadata.checkpoint.log_end) {
                log.metadata.start_leader_epoch();
            }
            log.metadata.write_to(&**disk, &dir).context("write the log's metadata to", &dir)?;
            expiring_topics.extend(self.is_expiring(&**disk, &dir, &topics, topic, log).then(|| topic.to_owned()));
        }
        expiring_topics.dedup();
        let ends = contents.logs.iter().map(|(partition, log)| (partition, log.metadata.checkpoint.log_end));
        finish_restore(disk, &self.host.clock, dir, (&topics, &contents.files), ends).map_err(|error| {
            match error.kind() {
                ErrorKind::CorruptRecord { offset, .. } => {
                    let partition = error.partition().map(ToString::to_string).unwrap_or_default();
                    chain.last.damage(format_args!("has an invalid batch at offset {offset} of {partition}"))
                }
                _ => error,
            }
        })?;
        let paused_queues = if options.pauses_queues { self.pause_queues(dir)? } else { Vec::new() };
        if let Some(knowledge) = knowledge {
            let path = dir.join(REPLICA_STATE_FILE);
            NoteFile::create(&**disk, &path, &knowledge).context("write", &path)?;
        }
        let point = Point::new(chain.last, info.time, info.gap_records, true);
        Ok(RestoreReport { point, topics: topics.len(), bytes, paused_queues, expiring_topics })
    }

    /// Downloads each object that has bytes of the point once, and returns the total size of the segments, which are then durable.
    fn write_segments(&self, disk: &dyn Disk, dir: &Path, contents: &Contents) -> Result<u64> {
        let (mut paths, mut by_source) = (Vec::<PathBuf>::new(), SortedMap::<ObjectId, Vec<(usize, &Extent)>>::new());
        for (partition, log) in &contents.logs {
            let dir = create_partition_copy(disk, dir, partition, log.topic_id)?;
            for (base, segment) in &log.segments {
                segment.extents.iter().for_each(|it| by_source.entry(it.source).or_default().push((paths.len(), it)));
                let path = create_segment_copy(disk, &dir, *base, &segment.txn_index);
                paths.push(path.context("create a segment", &dir)?);
            }
        }
        let len_of =
            |extents: &[(usize, &Extent)]| extents.iter().map(|(_, extent)| u64::from(extent.len)).sum::<u64>();
        let total = by_source.values().map(|extents| len_of(extents)).sum();
        let add_progress = self.start_progress(total);
        let copy = |(source, extents): &(ObjectId, Vec<(usize, &Extent)>)| {
            let body = self.objects.read_body(*source)?;
            if (body.len() as u64) < len_of(extents) {
                return Err(source.damage("is smaller than what the point takes from it"));
            }
            for (path, extent) in extents.iter().filter_map(|(index, extent)| Some((paths.get(*index)?, extent))) {
                let bytes = body.get(extent.position as usize..).and_then(|rest| rest.get(..extent.len as usize));
                let bytes = bytes.filter(|bytes| crc32fast::hash(bytes) == extent.crc);
                let bytes = bytes.ok_or_else(|| source.damage("does not have the bytes that the point needs"))?;
                let write = disk.open(path, OpenMode::Write).and_then(|file| {
                    file.write_at(bytes, extent.start.into())?;
                    file.start_writeback(extent.start.into()..extent.end().into());
                    Ok(())
                });
                write.context("write", path)?;
            }
            add_progress(len_of(extents));
            Ok(())
        };
        let (packs, increments): (Vec<_>, Vec<_>) = by_source.into_iter().partition(|(id, _)| id.kind == Kind::Pack);
        map_in_parallel(&packs, self.objects.parallelism().min(packs_at_a_time()), copy)?;
        map_in_parallel(&increments, self.objects.parallelism(), copy)?;
        map_in_parallel(&paths, disk.parallelism(), |path| {
            let synced = disk.open(path, OpenMode::Write).and_then(|file| file.sync(SyncPoint::Backup));
            synced.context("sync", path)
        })?;
        Ok(total)
    }

    /// Returns whether the first batch of a restored log is older than its topic's `retention.ms`.
    fn is_expiring(&self, disk: &dyn Disk, dir: &Path, topics: &ImageTopics, topic: &str, log: &LogContents) -> bool {
        let config = topics.get(topic).map(|file| &file.config);
        let config = config.filter(|it| it.expires_records() && !it.get_retention_share_hold() && !is_internal(topic));
        let Some((retention, (base, segment))) =
            config.and_then(|it| it.get_retention()).zip(log.segments.first_key_value())
        else {
            return false;
        };
        let limit = self.host.clock.now().saturating_sub(whole_millis(retention));
        let offsets = ExpectedOffsets::new(*base, i64::MAX);
        let file = disk.open(&segment_path(dir, *base, SegmentFile::Log), OpenMode::Read);
        let first = file.and_then(|file| find_valid_batch(&*file, 0..segment.end.len, offsets, &|_, _| true));
        // The verification that follows reports an error.
        matches!(first, Ok(Some((_, batch))) if batch.max_timestamp() < limit)
    }

    /// Opens the directory without background work, so that nothing expires and no scheduled record is sent.
    fn pause_queues(&self, dir: &Path) -> Result<Vec<String>> {
        let broker = open_without_replica(dir, &self.host, BrokerConfig::for_restore(), BackgroundMode::Manual)?;
        let paused = broker.engine().jobs.pause_all()?;
        broker.close().map(|()| paused)
    }
}

/// Parses the topic files, and checks that they agree with the logs.
fn parse_topics(contents: &Contents) -> std::result::Result<ImageTopics, String> {
    let topics = ImageTopics::parse(&contents.files)?;
    for (partition, log) in &contents.logs {
        let file = topics.get(partition.topic()).filter(|file| file.id == log.topic_id);
        file.filter(|file| partition.partition() < file.partitions)
            .ok_or_else(|| format!("{partition} has no topic"))?;
    }
    contents.files.contains_key(META_PROPERTIES).then_some(topics).ok_or_else(|| format!("it has no {META_PROPERTIES}"))
}
