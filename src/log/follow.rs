//! Read-only access to a log that another process writes.
//!
//! The reader takes no file lock and modifies nothing. It finds new data by listing the directory again, and accepts a
//! batch once it is complete and its checksum is valid. With durability `fsync`, it syncs a batch before exposing it,
//! as the owner does, so that no reader sees data that a power cut could lose. Slices of a segment stay readable after
//! the owner deletes it.
//!
//! A segment file can have a preallocated tail after its batches, which the owner later truncates, so the reader must
//! never access a byte of it. Segments that the checkpoint does not declare sealed are therefore scanned to find where
//! their batches end.
//!
//! Compaction by the owner replaces the file behind a segment's name. Each segment is therefore identified by its
//! inode, and is opened only if it is still the same file; otherwise the directory is listed again. A replacement that
//! is in progress, or was when the owner stopped, takes precedence over the segments that it covers, as in recovery.
//!
//! The topic settings are those from the time when the partition was opened in this process.

use std::io;

use super::flush::checkpoint::Checkpoint;
use super::log::{Log, LogPlace, Start};
use super::recovery::swap_files::LeftoverPlan;
use super::view::View;
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{End, SWAP, ScanOffsets, Segment, SegmentFile, SegmentFollower, scan_whole, with_suffix};
use crate::sync::Arc;
use crate::sys::{OpenMode, SyncPoint};
use crate::types::{Durability, FilePos, Offset};

/// The state of a log that another process writes.
#[derive(Debug)]
pub(super) struct Following {
    /// Tracks the growth of the active segment.
    follower: SegmentFollower,
    /// The segment files that existed when the segment list was built.
    known: Vec<FileId>,
    /// The content of `partition.metadata`, which distinguishes this directory from a later one with the same name.
    identity: Vec<u8>,
}

/// A segment file in a directory listing.
#[derive(Clone, Copy)]
struct Found {
    id: FileId,
    len: FilePos,
}

/// The identity of a segment file, which distinguishes it from a later file with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    base: Offset,
    inode: u64,
    /// Whether the file has the `.swap` suffix of a replacement.
    is_swap: bool,
}

impl Log {
    /// Opens a log for reading, even if another process has it open for writing.
    ///
    /// # Errors
    ///
    /// An I/O error if the directory or a segment cannot be read.
    pub(crate) fn open_read_only(mut place: LogPlace) -> Result<Self> {
        let identity = identity(&place)?;
        let (looked, known, gaps_below) = Looking::look_until_it_holds(&place, None)?;
        place.gaps_below = gaps_below;
        let (view, Some(follower)) = looked else {
            return Err(Error::illegal_state("internal error: the read-only log has no active segment to follow")
                .in_partition(&place.partition));
        };
        let sealed = view.segments().split_last().map_or(&[][..], |(_, sealed)| sealed).to_vec();
        let active = Arc::clone(view.active());
        let mut log = Log::new(place, sealed, active, Start::of_an_empty_log()); // `refresh` loads the rest
        log.following = Some(Following { follower, known, identity }.into());
        log.fail(Error::illegal_state("the directory was opened for reading only"));
        log.refresh()?;
        if let Err(error) = log.check_end() {
            tracing::warn!(
                "the end of the partition is unknown, so only the records before the damage can be read: {error}"
            );
        }
        Ok(log)
    }

    /// Raises the log start offset for readers to `offset`, for a log whose start is recorded outside its checkpoint.
    pub(crate) fn hide_below(&self, offset: Offset) {
        self.view.raise_log_start(offset.min(self.high_watermark()));
    }

    /// Returns the base offset of the active segment as of the last refresh. Compaction does not touch later offsets.
    pub(crate) fn active_base(&self) -> Offset {
        self.view.load().active().base()
    }

    /// Fails if the log ends at corrupt data or before its recovery point, for callers that need all records. A last
    /// batch that is still being written, or that its process never finished, is not an error. Does nothing for a log
    /// that this process owns.
    pub(crate) fn check_end(&self) -> Result<()> {
        let Some(following) = &self.following else { return Ok(()) };
        let durable = checkpoint(&self.place).map_or(0, |checkpoint| checkpoint.recovery_point);
        self.refresh()?;
        let follower = &mut following.lock().follower;
        let is_damaged = follower.ends_in_damage(shows_durable_only(&self.place));
        let is_damaged = is_damaged.map_err(|error| refused(&self.place, follower.segment().base(), error))?;
        let offset = self.log_end();
        let reason = if is_damaged {
            "the batch at this offset is invalid, and more data follows it".to_owned()
        } else if offset.max(self.log_start()) < durable {
            format!("there is no valid batch from this offset on, although the log had records up to offset {durable}")
        } else {
            return Ok(());
        };
        let path = self.place.segment(follower.segment().base()).path(SegmentFile::Log);
        Err(Error::new(ErrorKind::CorruptRecord { offset, reason }).at_file(&path).in_partition(self.partition()))
    }

    /// Picks up the changes that the owning process has made since the last refresh. Does nothing for a log that this
    /// process owns.
    ///
    /// # Errors
    ///
    /// An I/O error. The records that were visible before remain readable.
    pub(crate) fn refresh(&self) -> Result<()> {
        let Some(following) = &self.following else { return Ok(()) };
        let following = &mut *following.lock();
        // Read before the listing, so that the segments which it declares sealed were already sealed when they were
        // listed.
        let checkpoint = checkpoint(&self.place);
        let found = list(&self.place)?;
        let view = self.view.load_full();
        if ids(&found) == following.known && !following.is_outgrown(&found) {
            catch_up(&self.place, &mut following.follower, checkpoint)?;
        } else {
            let ((view, follower), known, gaps_below) =
                Looking::look_until_it_holds(&self.place, Some((&view, following)))?;
            // Apply all changes or none, and none from another log that has since taken the directory's name.
            check_identity(&self.place, following)?;
            following.known = known;
            match follower {
                Some(follower) => following.follower = follower,
                None => catch_up(&self.place, &mut following.follower, checkpoint)?,
            }
            self.view.allow_gaps_below(gaps_below); // before publishing segments with gaps
            self.view.replace(&self.writer.lock(), view);
        }
        let first_base = self.view.load().segments().first().map_or(0, |first| first.base());
        let log_start = checkpoint.map_or(first_base, |checkpoint| checkpoint.log_start.max(first_base));
        self.view.raise_log_start(log_start.min(self.high_watermark()));
        Ok(())
    }

    /// Checks that the directory still belongs to this log, and not to a recreated topic. Segments are opened by name
    /// on first read, so they could otherwise come from the new topic.
    pub(super) fn check_followed(&self) -> Result<()> {
        self.following.as_ref().map_or(Ok(()), |following| check_identity(&self.place, &following.lock()))
    }
}

impl Following {
    /// Returns the segment in `view` that corresponds to a listed file, if there is one.
    fn segment(&self, found: &Found, view: &View) -> Option<Arc<Segment>> {
        let same = view.segments().iter().find(|segment| segment.base() == found.id.base);
        same.filter(|_| self.known.contains(&found.id)).map(Arc::clone)
    }

    /// Returns whether the last file has outgrown its memory map.
    fn is_outgrown(&self, found: &[Found]) -> bool {
        found.last().is_some_and(|last| self.follower.is_too_small_for(last.len))
    }
}

/// One pass that builds a segment list from a directory listing.
struct Looking<'a> {
    place: &'a LogPlace,
    /// The checkpoint from before the listing, so that the segments which it declares sealed were already sealed then.
    checkpoint: Option<Checkpoint>,
}

/// The segment list, and a new follower for the last segment if the previous follower cannot be reused.
type Looked = (View, Option<SegmentFollower>);

impl Looking<'_> {
    /// Scans the directory, and repeats if a file has appeared before its last segment meanwhile. A listing takes
    /// several system calls, and can miss files that are renamed during it. Also returns the listed files, and the
    /// offset below which there may be gaps.
    fn look_until_it_holds(
        place: &LogPlace,
        before: Option<(&View, &Following)>,
    ) -> Result<(Looked, Vec<FileId>, Offset)> {
        loop {
            let checkpoint = checkpoint(place);
            let found = list(place)?;
            // Read after the listing, because the owner allows a gap in the checkpoint before it creates one.
            let gaps_below = self::checkpoint(place).map_or(Offset::MAX, |checkpoint| checkpoint.gaps_below);
            let place = LogPlace { gaps_below, ..place.clone() };
            let Some(files) = without_replaced(&place, &found, checkpoint)? else { continue };
            let looked = Looking { place: &place, checkpoint }.look(&files, before);
            let now = list(&place)?;
            let last_base = found.last().map_or(0, |last| last.id.base);
            let is_known = |file: &Found| last_base < file.id.base || found.iter().any(|found| found.id == file.id);
            if now.iter().all(is_known) {
                return Ok((looked?, ids(&found), gaps_below));
            }
        }
    }

    /// Builds the segment list for these files, and reuses the open segments from `before`.
    fn look(&self, found: &[Found], before: Option<(&View, &Following)>) -> Result<Looked> {
        let Some((last, others)) = found.split_last() else {
            let reason = "the directory of the partition has no segment";
            return Err(Error::storage(reason).at_file(&self.place.dir).in_partition(&self.place.partition));
        };
        let next_bases = others.iter().skip(1).map(|found| found.id.base).chain([last.id.base]);
        let sealed = others.iter().zip(next_bases).map(|(found, next_base)| {
            let known = before.and_then(|(view, following)| {
                following.segment(found, view).filter(|segment| !Arc::ptr_eq(segment, view.active()))
            });
            known.map_or_else(|| self.open_sealed(found, next_base), Ok)
        });
        let sealed = sealed.collect::<Result<Vec<_>>>()?;
        let followed = before.and_then(|(view, following)| {
            let is_followed = |segment: &Arc<Segment>| Arc::ptr_eq(segment, following.follower.segment());
            following.segment(last, view).filter(is_followed).filter(|_| !following.is_outgrown(found))
        });
        if let Some(active) = followed {
            return Ok((View::new(sealed, active), None));
        }
        // Map twice the size of a file that exceeds `segment.bytes`, so that it is not remapped after every append.
        let capacity = self.place.segment_bytes().max(last.len.saturating_mul(2).min(i32::MAX as FilePos));
        let durable_below = self.checkpoint.map_or(0, |checkpoint| checkpoint.recovery_point);
        let mut follower = SegmentFollower::new(self.place.segment(last.id.base), capacity, durable_below)
            .map_err(|error| refused(self.place, last.id.base, error))?;
        catch_up(self.place, &mut follower, self.checkpoint)?;
        Ok((View::new(sealed, Arc::clone(follower.segment())), Some(follower)))
    }

    /// Opens a segment that has a successor. It was completely written before the successor was created.
    fn open_sealed(&self, found: &Found, next_base: Offset) -> Result<Arc<Segment>> {
        let FileId { base, inode, is_swap } = found.id;
        let place = self.place.segment(base);
        let (disk, path) = (&self.place.disk, place.path(SegmentFile::Log));
        let path = if is_swap { with_suffix(&path, SWAP) } else { path };
        let finished_below = self.checkpoint.map_or(0, |checkpoint| checkpoint.active_base);
        let measure = || -> io::Result<FilePos> {
            let len = FilePos::try_from(disk.entry(&path)?.len).unwrap_or(FilePos::MAX); // the listed size may be outdated
            if is_swap || base < finished_below {
                return Ok(len); // durable, and without a preallocated tail
            }
            let file = disk.open(&path, OpenMode::Read)?;
            let offsets = ScanOffsets { base: place.base, from: place.base, gaps_below: place.gaps_below };
            let batches = scan_whole(&*file, 0..len, offsets, |_, _| {})?;
            if shows_durable_only(self.place) {
                file.sync(SyncPoint::FollowedSegment)?;
                disk.sync_dir(&self.place.dir, SyncPoint::FollowedSegmentName)?;
            }
            Ok(batches.valid_end)
        };
        let file_pos = match measure() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => found.len, // deleted meanwhile, so reads will fail
            measured => measured.map_err(|error| refused(self.place, base, error))?,
        };
        // If its batches end before the next base offset, a fetch reports the missing records.
        Ok(Arc::new(Segment::open_file(place, End { offset: next_base, file_pos }, inode, is_swap)))
    }
}

/// Exposes the batches that the owner has appended so far. With durability `fsync`, syncs them first.
fn catch_up(place: &LogPlace, follower: &mut SegmentFollower, checkpoint: Option<Checkpoint>) -> Result<()> {
    let base = follower.segment().base();
    follower.set_durable_end(checkpoint.filter(|known| known.active_base == base).and_then(|known| known.anchor()));
    follower.catch_up(shows_durable_only(place)).map_err(|error| refused(place, base, error))
}

fn shows_durable_only(place: &LogPlace) -> bool {
    place.config.get_durability() == Durability::Fsync
}

fn refused(place: &LogPlace, base: Offset, error: io::Error) -> Error {
    let path = place.segment(base).path(SegmentFile::Log);
    Error::io("read the segment", &path, error).in_partition(&place.partition)
}

fn checkpoint(place: &LogPlace) -> Option<Checkpoint> {
    Checkpoint::load(&*place.disk, &place.dir).ok()?.0
}

/// Name of Kafka's file with the topic id, which never changes during the life of a partition.
pub(crate) const PARTITION_METADATA: &str = "partition.metadata";

fn identity(place: &LogPlace) -> Result<Vec<u8>> {
    let read = || -> io::Result<Vec<u8>> {
        let file = place.disk.open(&place.dir.join(PARTITION_METADATA), OpenMode::Read)?;
        let mut content = vec![0; 256]; // longer than any `partition.metadata`
        let read = file.read_at(&mut content, 0)?;
        content.truncate(read);
        Ok(content)
    };
    match read() {
        // An imported partition may lack the file, whereas a deleted partition has no directory either.
        Err(error) if error.kind() == io::ErrorKind::NotFound => place.disk.list(&place.dir).map(|_| Vec::new()),
        content => content,
    }
    .map_err(|error| not_there(place, error))
}

fn check_identity(place: &LogPlace, following: &Following) -> Result<()> {
    if identity(place)? == following.identity {
        return Ok(());
    }
    Err(unknown(place))
}

/// Converts an error about the directory. A missing directory means that the partition was deleted.
fn not_there(place: &LogPlace, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => unknown(place),
        _ => Error::io("read the directory of the partition", &place.dir, error).in_partition(&place.partition),
    }
}

fn unknown(place: &LogPlace) -> Error {
    let (topic, partition) = (place.partition.topic().to_owned(), place.partition.partition());
    Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition: Some(partition) })
}

fn list(place: &LogPlace) -> Result<Vec<Found>> {
    let entries = place.disk.list(&place.dir).map_err(|error| not_there(place, error))?;
    let base_of = |name: &str, suffix| SegmentFile::Log.base_of(name.strip_suffix(suffix)?);
    let segments = entries.iter().filter(|entry| !entry.is_dir).filter_map(|entry| {
        let swapped = base_of(&entry.name, SWAP);
        let base = SegmentFile::Log.base_of(&entry.name).or(swapped)?;
        let id = FileId { base, inode: entry.inode, is_swap: swapped.is_some() };
        Some(Found { id, len: FilePos::try_from(entry.len).ok()? })
    });
    let mut found: Vec<_> = segments.collect();
    found.sort_unstable_by_key(|found| (found.id.base, found.id.is_swap));
    Ok(found)
}

/// Returns the files that recovery would keep as segments, or `None` if the owner has renamed or removed one meanwhile.
fn without_replaced(place: &LogPlace, found: &[Found], checkpoint: Option<Checkpoint>) -> Result<Option<Vec<Found>>> {
    if !found.iter().any(|file| file.id.is_swap) {
        return Ok(Some(found.to_vec()));
    }
    let entries = place.disk.list(&place.dir).map_err(|error| not_there(place, error))?;
    let names: Vec<_> = entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name).collect();
    // The plan must be based on the same files as the listing.
    let is_listed = |file: &Found| {
        let name = format!("{:020}.log{}", file.id.base, if file.id.is_swap { SWAP } else { "" });
        names.binary_search(&name).is_ok()
    };
    if !found.iter().all(is_listed) {
        return Ok(None);
    }
    let plan = match LeftoverPlan::of(&*place.disk, &place.dir, &names, checkpoint) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        plan => plan.map_err(|error| not_there(place, error))?,
    };
    let counts = |file: &&Found| match file.id {
        FileId { base, is_swap: true, .. } => plan.installs(base),
        FileId { base, .. } => !plan.replaces(base) && !plan.superseded.contains(&base),
    };
    Ok(Some(found.iter().filter(counts).copied().collect()))
}

fn ids(found: &[Found]) -> Vec<FileId> {
    found.iter().map(|found| found.id).collect()
}
