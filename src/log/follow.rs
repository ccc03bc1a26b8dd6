//! Reading a log that another process writes.
//!
//! Nothing is locked and nothing is changed. What the owner has written is found by looking at the directory again: a
//! batch counts when all of it is there and its checksum holds. With durability `fsync` it is synced before it is shown,
//! here as there, so that no reader sees what a power cut can take. Segments that the owner removes stay readable for
//! those who hold slices of them.
//!
//! Where a file ends is not where its batches end while room is reserved behind them, and the owner gives that room back: a
//! byte in it must never be touched. So of segments that the checkpoint does not call finished the batches are counted.
//!
//! Segments that the owner compacts change their content under their names. Each is known by its inode, and opened only if it
//! is still the file that it was; where it is not, the directory is looked at once more. While a replacement of segments is
//! under way, or was when its owner ended, it counts instead of those that it stands for, as it does for recovery.
//!
//! The settings are those that the topic had when the partition was opened here.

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

/// What a log that follows another process remembers.
#[derive(Debug)]
pub(super) struct Following {
    /// Follows the active segment.
    follower: SegmentFollower,
    /// The files that there were when the view was made.
    known: Vec<FileId>,
    /// What tells the directory from another one that has its name later.
    identity: Vec<u8>,
}

/// A `.log` file in the directory.
#[derive(Clone, Copy)]
struct Found {
    id: FileId,
    len: FilePos,
}

/// What tells a file from another one that has its name later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    base: Offset,
    inode: u64,
    /// Whether it has the name with which it takes the place of others.
    is_swap: bool,
}

impl Log {
    /// Opens the log in `place` for reading, whoever has it open for writing.
    ///
    /// # Errors
    ///
    /// What the system refuses.
    pub(crate) fn open_read_only(mut place: LogPlace) -> Result<Self> {
        let identity = identity(&place)?;
        let (looked, known, gaps_below) = Looking::look_until_it_holds(&place, None)?;
        place.gaps_below = gaps_below;
        let (view, Some(follower)) = looked else {
            return Err(Error::illegal_state("nobody follows the log").in_partition(&place.partition));
        };
        let sealed = view.segments().split_last().map_or(&[][..], |(_, sealed)| sealed).to_vec();
        let active = Arc::clone(view.active());
        let mut log = Log::new(place, sealed, active, Start::of_an_empty_log()); // the rest is seen by each look
        log.following = Some(Following { follower, known, identity }.into());
        log.fail(Error::illegal_state("the directory was opened for reading only"));
        log.refresh()?;
        if let Err(error) = log.check_end() {
            tracing::warn!(
                "the end of the partition is unknown, and only the records before the damage are shown: {error}"
            );
        }
        Ok(log)
    }

    /// Shows nothing below `offset`: for a log whose start is written down elsewhere.
    pub(crate) fn hide_below(&self, offset: Offset) {
        self.view.raise_log_start(offset.min(self.high_watermark()));
    }

    /// Where the segment begins that is appended to, as of the last look. Compaction leaves alone what lies behind.
    pub(crate) fn active_base(&self) -> Offset {
        self.view.load().active().base()
    }

    /// Refuses a log that ends where something is damaged, or before what was durable: for whoever needs all of it. A batch that is
    /// being written, or that its process did not come to finish, is no damage. Does nothing for a log that this process owns.
    pub(crate) fn check_end(&self) -> Result<()> {
        let Some(following) = &self.following else { return Ok(()) };
        let durable = checkpoint(&self.place).map_or(0, |checkpoint| checkpoint.recovery_point);
        self.refresh()?;
        let follower = &mut following.lock().follower;
        let is_damaged = follower.ends_in_damage(shows_durable_only(&self.place));
        let is_damaged = is_damaged.map_err(|error| refused(&self.place, follower.segment().base(), error))?;
        let offset = self.log_end();
        let reason = if is_damaged {
            "the batch there does not hold, and it is not the last one".to_owned()
        } else if offset.max(self.log_start()) < durable {
            format!("nothing holds from there on, and there were records up to offset {durable}")
        } else {
            return Ok(());
        };
        let path = self.place.segment(follower.segment().base()).path(SegmentFile::Log);
        Err(Error::new(ErrorKind::CorruptRecord { offset, reason }).at_file(&path).in_partition(self.partition()))
    }

    /// Looks at what the owner did since the last look. Does nothing for a log that this process owns.
    ///
    /// # Errors
    ///
    /// What the system refuses. What was seen before can be read all the same.
    pub(crate) fn refresh(&self) -> Result<()> {
        let Some(following) = &self.following else { return Ok(()) };
        let following = &mut *following.lock();
        // Before the files are looked at: what it calls finished was finished then.
        let checkpoint = checkpoint(&self.place);
        let found = list(&self.place)?;
        let view = self.view.load_full();
        if ids(&found) == following.known && !following.is_outgrown(&found) {
            catch_up(&self.place, &mut following.follower, checkpoint)?;
        } else {
            let ((view, follower), known, gaps_below) =
                Looking::look_until_it_holds(&self.place, Some((&view, following)))?;
            // All of it or nothing, and nothing of another log that has the directory's name by now.
            check_identity(&self.place, following)?;
            following.known = known;
            match follower {
                Some(follower) => following.follower = follower,
                None => catch_up(&self.place, &mut following.follower, checkpoint)?,
            }
            self.view.allow_gaps_below(gaps_below); // before the segments that have them
            self.view.replace(&self.writer.lock(), view);
        }
        let first_base = self.view.load().segments().first().map_or(0, |first| first.base());
        let log_start = checkpoint.map_or(first_base, |checkpoint| checkpoint.log_start.max(first_base));
        self.view.raise_log_start(log_start.min(self.high_watermark()));
        Ok(())
    }

    /// Whether the directory is still that of the log that was opened, and not one of its name that was made after it was
    /// deleted: segments are opened by name when they are read.
    pub(super) fn check_followed(&self) -> Result<()> {
        self.following.as_ref().map_or(Ok(()), |following| check_identity(&self.place, &following.lock()))
    }
}

impl Following {
    /// The segment of the view that a file is, if it is one.
    fn segment(&self, found: &Found, view: &View) -> Option<Arc<Segment>> {
        let same = view.segments().iter().find(|segment| segment.base() == found.id.base);
        same.filter(|_| self.known.contains(&found.id)).map(Arc::clone)
    }

    /// Whether the last file has become larger than its map.
    fn is_outgrown(&self, found: &[Found]) -> bool {
        found.last().is_some_and(|last| self.follower.is_too_small_for(last.len))
    }
}

/// A look at the directory.
struct Looking<'a> {
    place: &'a LogPlace,
    /// From before the look: what it calls finished was finished then.
    checkpoint: Option<Checkpoint>,
}

/// The segments that are there, and what follows the last one, if that is another one than before.
type Looked = (View, Option<SegmentFollower>);

impl Looking<'_> {
    /// Looks at the directory until nothing has come into the middle of it meanwhile: it takes several system calls, and
    /// files that are renamed during a listing can be missing in it. Also returns the files that there were, and below which
    /// offset there may be gaps.
    fn look_until_it_holds(
        place: &LogPlace,
        before: Option<(&View, &Following)>,
    ) -> Result<(Looked, Vec<FileId>, Offset)> {
        loop {
            let checkpoint = checkpoint(place);
            let found = list(place)?;
            // After the listing: there is no gap before it is allowed.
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

    /// The segments of these files. What is known from `before` keeps what is open of it.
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
        // A file that outgrew the owner's setting gets twice the room, so that this does not happen with each append.
        let capacity = self.place.segment_bytes().max(last.len.saturating_mul(2).min(i32::MAX as FilePos));
        let durable_below = self.checkpoint.map_or(0, |checkpoint| checkpoint.recovery_point);
        let mut follower = SegmentFollower::new(self.place.segment(last.id.base), capacity, durable_below)
            .map_err(|error| refused(self.place, last.id.base, error))?;
        catch_up(self.place, &mut follower, self.checkpoint)?;
        Ok((View::new(sealed, Arc::clone(follower.segment())), Some(follower)))
    }

    /// A segment that another one follows: all of it was written before that was made.
    fn open_sealed(&self, found: &Found, next_base: Offset) -> Result<Arc<Segment>> {
        let FileId { base, inode, is_swap } = found.id;
        let place = self.place.segment(base);
        let (disk, path) = (&self.place.disk, place.path(SegmentFile::Log));
        let path = if is_swap { with_suffix(&path, SWAP) } else { path };
        let finished_below = self.checkpoint.map_or(0, |checkpoint| checkpoint.active_base);
        let measure = || -> io::Result<FilePos> {
            let len = FilePos::try_from(disk.entry(&path)?.len).unwrap_or(FilePos::MAX); // now, not as it was listed
            if is_swap || base < finished_below {
                return Ok(len); // durable, and as long as its batches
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
            Err(error) if error.kind() == io::ErrorKind::NotFound => found.len, // removed meanwhile: it cannot be opened
            measured => measured.map_err(|error| refused(self.place, base, error))?,
        };
        // Where its batches end before the next segment begins, reading says that something is missing.
        Ok(Arc::new(Segment::open_file(place, End { offset: next_base, file_pos }, inode, is_swap)))
    }
}

/// Shows what was appended by now. Of a topic with durability `fsync` it is made durable first.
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

/// Kafka's file with the topic id, which a partition keeps for life.
pub(crate) const PARTITION_METADATA: &str = "partition.metadata";

fn identity(place: &LogPlace) -> Result<Vec<u8>> {
    let read = || -> io::Result<Vec<u8>> {
        let file = place.disk.open(&place.dir.join(PARTITION_METADATA), OpenMode::Read)?;
        let mut content = vec![0; 256]; // longer than any such file
        let read = file.read_at(&mut content, 0)?;
        content.truncate(read);
        Ok(content)
    };
    match read() {
        // A partition that somebody put here may come without; one that was deleted has not even a directory.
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

/// What becomes of an error about the directory: one that is gone was deleted.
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
    // The plan has to be about the same files as `found`.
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
