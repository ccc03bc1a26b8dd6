//! Read-only access to a log that another process writes.
//!
//! The reading process takes no file lock and modifies nothing. It finds new data by listing the directory again, and
//! accepts a batch once the batch is complete and its checksum is valid. With durability `fsync`, it syncs a batch
//! before exposing it, so that no reader sees data that a power cut could lose. Fetched data stays readable after the
//! writing process deletes its segment.
//!
//! A segment file can have preallocated zeros after its batches. The writing process later truncates them, so the
//! reading process must never access those bytes. Segments that the checkpoint does not declare sealed are therefore
//! scanned to find where their batches end.
//!
//! Compaction in the writing process replaces a segment file with a new file of the same name. Each segment is
//! therefore identified by its inode. If the inode has changed when the segment is opened, the directory is listed
//! again. If compaction has not finished replacing some segments, its `.swap` files are read instead of those segments,
//! as in recovery.
//!
//! The topic settings are those from the time when the partition was opened in this process.

use std::io;

use super::flush::checkpoint::Checkpoint;
use super::log::{DamagedRange, Log, LogContext, RecoveredState};
use super::recovery::missing_segments::MissingSegment;
use super::recovery::recover::corruption_error;
use super::recovery::swap_files::{SwapRecoveryPlan, find_discarded_segments};
use super::view::SegmentList;
use crate::collections::SharedSort;
use crate::entries::{CLEAN_SHUTDOWN, PARTITION_METADATA_FILE};
use crate::error::{Error, ErrorKind, Result};
use crate::segment::{
    SWAP_SUFFIX, Segment, SegmentEnd, SegmentFile, SegmentFollower, file_names, scan_valid_prefix, with_suffix,
};
use crate::sync::{Arc, Mutex};
use crate::sys::{OpenMode, SyncPoint, check_reached_device, if_exists, read_head};
use crate::types::{Durability, FilePos, Offset};

/// The state of a log that another process writes.
#[derive(Debug)]
pub(super) struct ReadOnlyLogState {
    /// Tracks the batches that the writing process appends to the active segment.
    active_segment_follower: SegmentFollower,
    /// The segment files that existed when the segment list was built.
    known_files: Vec<SegmentFileId>,
    /// The content of `partition.metadata`, which distinguishes this directory from a later one with the same name.
    partition_metadata_bytes: Vec<u8>,
}

/// A segment file in a directory listing.
#[derive(Clone, Copy)]
struct ListedSegment {
    id: SegmentFileId,
    len: FilePos,
}

/// The identity of a segment file, which distinguishes it from a later file with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SegmentFileId {
    base: Offset,
    inode: u64,
    /// Whether the file name ends in `.swap`, which marks a new segment that compaction is putting in place of old
    /// ones.
    has_swap_suffix: bool,
}

impl Log {
    /// Opens a log for reading, even if another process has it open for writing.
    ///
    /// # Errors
    ///
    /// An I/O error if the directory, the checkpoint or a segment cannot be read, and `CorruptRecord` if the last segment is
    /// missing.
    pub(crate) fn open_read_only(context: LogContext) -> Result<Self> {
        let identity = read_partition_metadata(&context)?;
        let opened = Log::scan_read_only(context.clone(), identity.clone());
        // The files of a deleted topic and of its successor together look like a corrupt log.
        check_partition_metadata_unchanged(&context, &identity)?;
        opened
    }

    fn scan_read_only(mut context: LogContext, identity: Vec<u8>) -> Result<Self> {
        let checkpoint = read_checkpoint(&context)?;
        let (scanned, known_files, gaps_below) = scan_until_listing_is_stable(&context, None)?;
        context.offset_gaps_allowed_below = gaps_below;
        let (view, Some(follower)) = scanned else {
            return Err(Error::illegal_state("internal error: the read-only log has no active segment to follow")
                .in_partition(&context.partition));
        };
        let sealed = view.rolled().to_vec();
        let active = Arc::clone(view.active());
        let damaged_ranges = find_missing_ranges(&context, &view, checkpoint)?;
        let mut log = Log::new(context, sealed, active, RecoveredState { damaged_ranges, ..RecoveredState::empty() }); // `refresh_from_disk` loads the rest
        log.read_only_state = Some(
            ReadOnlyLogState { active_segment_follower: follower, known_files, partition_metadata_bytes: identity }
                .into(),
        );
        log.mark_failed(Error::illegal_state("the directory was opened for reading only"));
        log.refresh_from_disk()?;
        if let Err(error) = log.check_log_end_intact() {
            tracing::warn!(
                "the end of the partition is unknown, so only the records before the damage can be read: {error}"
            );
        }
        Ok(log)
    }

    /// Raises the log start offset that readers see to `offset`, without changing any file. Used if the log start
    /// offset is stored somewhere other than in this log's checkpoint.
    pub(crate) fn hide_records_below(&self, offset: Offset) {
        self.view.raise_log_start(offset.min(self.high_watermark()));
    }

    /// Returns the base offset of the active segment, as of the last time that the directory was listed. Compaction
    /// never changes records from this offset on.
    pub(crate) fn active_segment_base_offset(&self) -> Offset {
        self.view.load().active().base()
    }

    /// Checks that a read-only log is complete, for callers that need all records. Fails if the readable batches end at
    /// corrupt data, or before the checkpoint's recovery point. An incomplete last batch is not an error, because its
    /// write may be in progress or may have been interrupted. Does nothing if this process writes the log.
    pub(crate) fn check_log_end_intact(&self) -> Result<()> {
        let Some(follower_state) = &self.read_only_state else { return Ok(()) };
        self.check_end_of_active_segment(follower_state).map_err(|error| self.unless_partition_deleted(error))
    }

    fn check_end_of_active_segment(&self, follower_state: &Mutex<ReadOnlyLogState>) -> Result<()> {
        let durable = read_checkpoint(&self.context)?.map_or(0, |checkpoint| checkpoint.recovery_point);
        self.refresh_from_disk()?;
        let follower = &mut follower_state.lock().active_segment_follower;
        let is_damaged = follower.ends_in_corrupt_batch(exposes_only_durable_records(&self.context));
        let is_damaged = is_damaged.map_err(|error| self.context.read_error(follower.segment().base(), error))?;
        let offset = self.view.load().log_end();
        let reason = if is_damaged {
            "the batch at this offset is invalid, and more data follows it".to_owned()
        } else if offset.max(self.log_start()) < durable {
            describe_short_log(durable)
        } else {
            return Ok(());
        };
        let path = self.context.segment_path(follower.segment().base());
        Err(Error::new(ErrorKind::CorruptRecord { offset, reason }).at_file(&path).in_partition(self.partition()))
    }

    /// Returns whether the rolled segment at `base` is missing or ends before `end`, although no checkpoint has passed it.
    pub(crate) fn is_rolled_segment_short(&self, base: Offset, end: SegmentEnd) -> Result<bool> {
        let view = self.view.load_full();
        let finished_below = read_checkpoint(&self.context)?.map_or(0, |it| it.active_segment_base_offset);
        let is_whole =
            |segment: &Arc<Segment>| segment.base() == base && end.file_pos <= segment.written_end().file_pos;
        let is_needed = (finished_below..view.active().base()).contains(&base) && self.log_start() < end.offset;
        Ok(is_needed && !view.segments_from(base).first().is_some_and(is_whole))
    }

    /// Picks up the appends and other changes that the writing process has made since the last call. Does nothing if
    /// this process is the one that writes the log.
    ///
    /// # Errors
    ///
    /// An I/O error. The records that were visible before remain readable.
    pub(crate) fn refresh_from_disk(&self) -> Result<()> {
        let Some(follower_state) = &self.read_only_state else { return Ok(()) };
        let refreshed = self.refresh(&mut follower_state.lock());
        refreshed.map_err(|error| self.unless_partition_deleted(error))
    }

    /// Closes the segments that the writing process has deleted or replaced. It reads no records unless there are such segments.
    pub(crate) fn release_removed_segments(&self) {
        let Some(follower_state) = &self.read_only_state else { return };
        let mut follower_state = follower_state.lock();
        let mut listed = segment_file_ids(&list_segment_files(&self.context).unwrap_or_default());
        listed.truncate(follower_state.known_files.len());
        // The reader's next call reports the error, which is usually the deletion of the topic.
        if listed != follower_state.known_files && self.refresh(&mut follower_state).is_err() {
            self.view.load().segments().iter().for_each(|segment| segment.close_unless_recently_read());
        }
    }

    fn refresh(&self, follower_state: &mut ReadOnlyLogState) -> Result<()> {
        // Read the checkpoint before listing the directory, so that the segments which the checkpoint declares sealed
        // were already sealed when they were listed.
        let checkpoint = read_checkpoint(&self.context)?;
        let listed = list_segment_files(&self.context)?;
        let view = self.view.load_full();
        if segment_file_ids(&listed) == follower_state.known_files
            && !follower_state.has_last_file_outgrown_map(&listed)
            && !listed.iter().any(|file| is_shorter_than_sealed_segment(file, &view))
        {
            catch_up_with_writer(&self.context, &mut follower_state.active_segment_follower, checkpoint)?;
        } else {
            let scanned = scan_until_listing_is_stable(&self.context, Some((&view, follower_state)));
            // The topic may have been deleted and recreated, so that the directory belongs to another log. Check for
            // that before updating any state, so that a failure leaves the state unchanged.
            check_partition_metadata_unchanged(&self.context, &follower_state.partition_metadata_bytes)?;
            let ((view, follower), known_files, gaps_below) = scanned?;
            let context = LogContext { offset_gaps_allowed_below: gaps_below, ..self.context.clone() };
            let is_new = |range: &DamagedRange| self.view.damaged_ranges().iter().all(|known| known.to != range.to);
            if let Some(missing) = find_missing_ranges(&context, &view, None)?.into_iter().find(is_new) {
                return Err(missing.error);
            }
            // A trim keeps the name of its segment, so only a checkpoint from after the listing tells its gap from a compaction's.
            let log_start = read_checkpoint(&self.context)?.map_or(0, |checkpoint| checkpoint.log_start);
            match follower {
                Some(follower) => follower_state.active_segment_follower = follower,
                None => catch_up_with_writer(&self.context, &mut follower_state.active_segment_follower, checkpoint)?,
            }
            follower_state.known_files = known_files;
            self.view.raise_log_start(log_start.min(view.high_watermark_segment_and_end().1.offset));
            self.view.allow_offset_gaps_below(gaps_below); // before publishing segments with gaps
            let mut writer = self.writer.lock();
            writer.follow(view.active());
            self.view.replace(&writer, view);
        }
        let first_base = self.view.load().first_base();
        let first_base = self.view.damaged_ranges().iter().map(|missing| missing.from).fold(first_base, Offset::min);
        let log_start = checkpoint.map_or(first_base, |checkpoint| checkpoint.log_start.max(first_base));
        self.view.raise_log_start(log_start.min(self.high_watermark()));
        Ok(())
    }

    /// Checks that the directory still belongs to this log, and not to a recreated topic. Segments are opened by name
    /// on first read, so they could otherwise come from the new topic.
    pub(super) fn check_partition_not_recreated(&self) -> Result<()> {
        let Some(follower_state) = &self.read_only_state else { return Ok(()) };
        check_partition_metadata_unchanged(&self.context, &follower_state.lock().partition_metadata_bytes)
    }

    /// Returns `error`, unless the writing process has deleted the partition. Its files then look missing or corrupt.
    #[cold]
    pub(super) fn unless_partition_deleted(&self, error: Error) -> Error {
        let changed = self.check_partition_not_recreated().err();
        changed.filter(|changed| changed.is_unknown_topic()).unwrap_or(error)
    }
}

impl ReadOnlyLogState {
    /// Returns the segment in `view` that corresponds to a listed file, if there is one.
    fn find_open_segment(&self, listed: &ListedSegment, view: &SegmentList) -> Option<Arc<Segment>> {
        let same = view.segments().iter().find(|segment| segment.base() == listed.id.base);
        same.filter(|_| self.known_files.contains(&listed.id) && !is_shorter_than_sealed_segment(listed, view))
            .map(Arc::clone)
    }

    /// Returns whether the last segment file in `listed` has grown larger than the memory map through which it is read.
    fn has_last_file_outgrown_map(&self, listed: &[ListedSegment]) -> bool {
        listed.last().is_some_and(|last| self.active_segment_follower.is_too_small_for(last.len))
    }
}

/// Returns whether `file` has replaced a sealed segment of `view` with a shorter one. A second replacement can reuse the inode.
fn is_shorter_than_sealed_segment(file: &ListedSegment, view: &SegmentList) -> bool {
    let same = view.segments_from(file.id.base).first().filter(|segment| segment.base() == file.id.base);
    same.is_some_and(|segment| !Arc::ptr_eq(segment, view.active()) && file.len < segment.written_end().file_pos)
}

/// The result of scanning the directory of a read-only log: the segment list, and a new `SegmentFollower` to track
/// appends to the last segment. The second value is `None` if the existing `SegmentFollower` can be reused.
type ScannedSegments = (SegmentList, Option<SegmentFollower>);

/// Builds the segment list from a directory listing. Also returns the listed files, and the offset below which
/// there may be offset gaps.
///
/// A listing takes several system calls, so it can miss a file that is being renamed. This function therefore lists
/// the directory again afterwards, and starts over if it finds a new file at or before the last segment. It also
/// starts over if the scan has failed and the files have changed, because retention may have deleted a listed file.
fn scan_until_listing_is_stable(
    context: &LogContext,
    previous: Option<(&SegmentList, &ReadOnlyLogState)>,
) -> Result<(ScannedSegments, Vec<SegmentFileId>, Offset)> {
    loop {
        let checkpoint = read_checkpoint(context)?;
        let listed = list_segment_files(context)?;
        // Read the checkpoint again after listing the directory, to get the offset below which offset gaps are
        // allowed. The writing process raises that offset before compaction creates a gap, so it covers the gaps in
        // all listed segments.
        let gaps_below =
            read_checkpoint(context)?.map_or(Offset::MAX, |checkpoint| checkpoint.offset_gaps_allowed_below);
        let context = LogContext { offset_gaps_allowed_below: gaps_below, ..context.clone() };
        let Some(files) = without_replaced_segments(&context, &listed, checkpoint)? else { continue };
        let scanned = build_segment_list(&context, checkpoint, &files, previous);
        let now = list_segment_files(&context)?;
        let last_base = listed.last().map_or(0, |last| last.id.base);
        let is_known =
            |file: &ListedSegment| last_base < file.id.base || listed.iter().any(|listed| listed.id == file.id);
        let is_error_outdated = scanned.is_err() && segment_file_ids(&now) != segment_file_ids(&listed);
        if now.iter().all(is_known) && !is_error_outdated {
            return Ok((scanned?, segment_file_ids(&listed), gaps_below));
        }
    }
}

/// Builds the segment list for these files, and reuses the open segments from `previous`.
///
/// `checkpoint` must have been read before the directory was listed, so that the segments that it declares sealed were
/// already sealed when they were listed.
fn build_segment_list(
    context: &LogContext,
    checkpoint: Option<Checkpoint>,
    listed: &[ListedSegment],
    previous: Option<(&SegmentList, &ReadOnlyLogState)>,
) -> Result<ScannedSegments> {
    let Some((last, others)) = listed.split_last() else {
        let reason = "the directory of the partition has no segment";
        return Err(Error::storage(reason).at_file(&context.dir).in_partition(&context.partition));
    };
    let next_bases = others.iter().skip(1).map(|listed| listed.id.base).chain([last.id.base]);
    let sealed = others.iter().zip(next_bases).map(|(listed, next_base)| {
        let reused = previous.and_then(|(view, follower_state)| {
            // After a roll has failed, the writing process removes the new segment and appends to the old one again.
            let successor = view.segments_from(listed.id.base).get(1);
            if successor?.base() != next_base {
                return None;
            }
            follower_state.find_open_segment(listed, view)
        });
        reused.map_or_else(|| open_sealed_segment(context, checkpoint, listed, next_base), Ok)
    });
    let sealed = sealed.collect::<Result<Vec<_>>>()?;
    let followed = previous.and_then(|(view, follower_state)| {
        let is_followed =
            |segment: &Arc<Segment>| Arc::ptr_eq(segment, follower_state.active_segment_follower.segment());
        follower_state
            .find_open_segment(last, view)
            .filter(is_followed)
            .filter(|_| !follower_state.has_last_file_outgrown_map(listed))
    });
    if let Some(active) = followed {
        return Ok((SegmentList::new(sealed, active), None));
    }
    // Make the memory map at least twice as large as the file. Otherwise a file that exceeds `segment.bytes` would
    // have to be mapped again after every append.
    let capacity = context.segment_bytes().max(last.len.saturating_mul(2).min(i32::MAX as FilePos));
    let durable_below = checkpoint.map_or(0, |checkpoint| checkpoint.recovery_point);
    let mut follower = SegmentFollower::new(context.segment_context(last.id.base), capacity, durable_below)
        .map_err(|error| context.read_error(last.id.base, error))?;
    catch_up_with_writer(context, &mut follower, checkpoint)?;
    Ok((SegmentList::new(sealed, Arc::clone(follower.segment())), Some(follower)))
}

/// Opens a segment other than the last one. Its batches are complete, because the writing process created the next
/// segment only after writing them.
fn open_sealed_segment(
    context: &LogContext,
    checkpoint: Option<Checkpoint>,
    listed: &ListedSegment,
    next_base: Offset,
) -> Result<Arc<Segment>> {
    let SegmentFileId { base, inode, has_swap_suffix } = listed.id;
    let segment_context = context.segment_context(base);
    let (disk, path) = (&context.disk, segment_context.log_path());
    let path = if has_swap_suffix { with_suffix(&path, SWAP_SUFFIX) } else { path };
    let finished_below = checkpoint.map_or(0, |checkpoint| checkpoint.active_segment_base_offset);
    let measure = || -> io::Result<FilePos> {
        let len = FilePos::try_from(disk.entry(&path)?.len).unwrap_or(FilePos::MAX); // the listed size may be outdated
        if has_swap_suffix || base < finished_below {
            return Ok(len); // durable, and without a preallocated tail
        }
        let file = disk.open(&path, OpenMode::Read)?;
        // Start after the checkpointed batches, so that a corrupt one among them does not hide those after it.
        let from = checkpoint.and_then(|checkpoint| checkpoint.recovery_point_position_in(base));
        let start = SegmentEnd::start_of(base);
        let from = from.filter(|from| from.file_pos <= len).unwrap_or(start);
        let scan = |from: SegmentEnd| {
            let offsets = segment_context.expected_offsets(from.offset);
            scan_valid_prefix(&*file, from.file_pos..len, offsets, &mut |_, _| {}).map(|batches| batches.valid_end)
        };
        let mut end = scan(from)?;
        // A compaction may have rewritten the segment since the checkpoint, whose position can then be inside a batch.
        if end < len && from.file_pos > 0 && base < segment_context.offset_gaps_allowed_below {
            end = end.max(scan(start)?);
        }
        if exposes_only_durable_records(context) {
            file.sync(SyncPoint::FollowedSegment)?;
            check_reached_device(&*file, from.file_pos..end)?;
            disk.sync_dir(&context.dir, SyncPoint::FollowedSegmentName)?;
        }
        Ok(end)
    };
    let measured = if_exists(measure()).map_err(|error| context.read_error(base, error))?;
    let file_pos = measured.unwrap_or(listed.len); // deleted meanwhile, so reads will fail
    // Assume that the segment ends at the next base offset. If its batches end earlier, a fetch reports the missing
    // records.
    Ok(Arc::new(Segment::open_with_expected_inode(
        segment_context,
        SegmentEnd { offset: next_base, file_pos },
        inode,
        has_swap_suffix,
    )))
}

/// Makes the batches that the writing process has appended so far visible to readers in this process. With durability
/// `fsync`, syncs them first.
fn catch_up_with_writer(
    context: &LogContext,
    follower: &mut SegmentFollower,
    checkpoint: Option<Checkpoint>,
) -> Result<()> {
    let base = follower.segment().base();
    follower.set_durable_end(checkpoint.and_then(|checkpoint| checkpoint.recovery_point_position_in(base)));
    follower
        .catch_up_with_writer(exposes_only_durable_records(context))
        .map_err(|error| context.read_error(base, error))
}

fn exposes_only_durable_records(context: &LogContext) -> bool {
    context.config.get_durability() == Durability::Fsync
}

fn read_checkpoint(context: &LogContext) -> Result<Option<Checkpoint>> {
    Ok(Checkpoint::load(&*context.disk, &context.dir).map_err(|error| directory_error(context, error))?.0)
}

/// Returns the offsets whose segments are missing from `view`. `earlier` is the checkpoint from before `view` was built.
///
/// The writing process updates the checkpoint after it appends and before it deletes. So the end is compared with the earlier
/// checkpoint, and the start with a later one.
fn find_missing_ranges(
    context: &LogContext,
    view: &SegmentList,
    earlier: Option<Checkpoint>,
) -> Result<Vec<DamagedRange>> {
    let LogContext { disk, dir, .. } = context;
    let find = || {
        let checkpoint = Checkpoint::load(&**disk, dir)?.0;
        let was_closed = disk.entry(&dir.with_file_name(CLEAN_SHUTDOWN)).is_ok_and(|marker| !marker.is_dir);
        let missing = if_exists(MissingSegment::find_all(&**disk, dir, &disk.names(dir)?, checkpoint, was_closed))?;
        Ok((checkpoint, missing.unwrap_or_default())) // a file disappears while the log is being changed
    };
    let (later, mut missing) = find().map_err(|error| directory_error(context, error))?;
    missing.retain(|segment| !segment.is_noticed_by_readers(context.offset_gaps_allowed_below));
    if !missing.is_empty() {
        let (_, again) = find().map_err(|error| directory_error(context, error))?; // a listing can miss a renamed file
        missing.retain(|segment| again.contains(segment));
    }
    let first_base = view.first_base();
    let log_start = later.filter(Checkpoint::has_file_positions).map_or(first_base, |checkpoint| checkpoint.log_start);
    if log_start < first_base {
        missing.push(MissingSegment { path: dir.to_path_buf(), base: log_start, end: Some(first_base) });
    }
    let to_range = |segment: &MissingSegment| match segment.end {
        Some(to) => Ok(DamagedRange { from: segment.base, to, error: segment.error(context) }),
        None => Err(segment.error(context)),
    };
    let mut ranges = missing.iter().map(to_range).collect::<Result<Vec<_>>>()?;
    let (end, durable) = (view.active().written_end(), earlier.map_or(0, |checkpoint| checkpoint.recovery_point));
    if end.offset.max(log_start) < durable {
        let error = corruption_error(context, &view.active().path(), end, describe_short_log(durable));
        ranges.push(DamagedRange { from: end.offset, to: durable, error });
    }
    Ok(ranges)
}

fn describe_short_log(durable: Offset) -> String {
    format!(
        "the log has no valid batch from this offset on, although its checkpoint shows that it had records up to offset \
         {durable}"
    )
}

fn read_partition_metadata(context: &LogContext) -> Result<Vec<u8>> {
    // No `partition.metadata` is longer than this.
    match read_head(&*context.disk, &context.dir.join(PARTITION_METADATA_FILE), 256) {
        // A missing `partition.metadata` is normal for an imported partition. List the directory to distinguish that
        // case from a deleted partition, whose directory is missing too.
        Err(error) if error.kind() == io::ErrorKind::NotFound => context.disk.list(&context.dir).map(|_| Vec::new()),
        content => content,
    }
    .map_err(|error| directory_error(context, error))
}

fn check_partition_metadata_unchanged(context: &LogContext, identity: &[u8]) -> Result<()> {
    if read_partition_metadata(context)? == identity {
        return Ok(());
    }
    Err(Error::unknown_partition(&context.partition))
}

/// Converts an error about the directory. A missing directory means that the partition was deleted.
fn directory_error(context: &LogContext, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::unknown_partition(&context.partition),
        _ => context.io_error("read the directory of the partition", &context.dir, error),
    }
}

fn list_segment_files(context: &LogContext) -> Result<Vec<ListedSegment>> {
    let entries = context.disk.list(&context.dir).map_err(|error| directory_error(context, error))?;
    let base_of = |name: &str, suffix| SegmentFile::Log.parse_base_offset(name.strip_suffix(suffix)?);
    let segments = entries.iter().filter(|entry| !entry.is_dir).filter_map(|entry| {
        let swapped = base_of(&entry.name, SWAP_SUFFIX);
        let base = SegmentFile::Log.parse_base_offset(&entry.name).or(swapped)?;
        let id = SegmentFileId { base, inode: entry.inode, has_swap_suffix: swapped.is_some() };
        Some(ListedSegment { id, len: FilePos::try_from(entry.len).ok()? })
    });
    let mut listed: Vec<_> = segments.collect();
    listed.shared_sort_by_key(|listed| (listed.id.base, listed.id.has_swap_suffix));
    Ok(listed)
}

/// Filters `listed` down to the segment files that are current, as recovery would, if compaction has not finished
/// replacing some segments. Returns `None` if the writing process has renamed or deleted a listed file meanwhile.
fn without_replaced_segments(
    context: &LogContext,
    listed: &[ListedSegment],
    checkpoint: Option<Checkpoint>,
) -> Result<Option<Vec<ListedSegment>>> {
    if !listed.iter().any(|file| file.id.has_swap_suffix) {
        return without_discarded_segments(context, listed, checkpoint).map(Some);
    }
    let entries = context.disk.list(&context.dir).map_err(|error| directory_error(context, error))?;
    let names = file_names(&entries);
    // `names` comes from a second directory listing, and determines which segments count as replaced. Check that it
    // still contains every file of the first listing, `listed`.
    let is_listed = |file: &ListedSegment| {
        let name = format!("{:020}.log{}", file.id.base, if file.id.has_swap_suffix { SWAP_SUFFIX } else { "" });
        names.binary_search(&name).is_ok()
    };
    if !listed.iter().all(is_listed) {
        return Ok(None);
    }
    let plan = if_exists(SwapRecoveryPlan::from_directory(&*context.disk, &context.dir, &names, checkpoint));
    let Some(plan) = plan.map_err(|error| directory_error(context, error))? else { return Ok(None) };
    let is_current = |file: &&ListedSegment| match file.id {
        SegmentFileId { base, has_swap_suffix: true, .. } => plan.installs_swap_file_at(base),
        SegmentFileId { base, .. } => !plan.replaces_segment_at(base) && !plan.superseded_base_offsets.contains(&base),
    };
    Ok(Some(listed.iter().filter(is_current).copied().collect()))
}

/// Leaves out the segments that an earlier recovery has cut off. They would hide the records that have reused their offsets.
fn without_discarded_segments(
    context: &LogContext,
    listed: &[ListedSegment],
    checkpoint: Option<Checkpoint>,
) -> Result<Vec<ListedSegment>> {
    let Some(checkpoint) = checkpoint.filter(|_| 1 < listed.len()) else { return Ok(listed.to_vec()) };
    let (disk, dir) = (&*context.disk, &context.dir);
    let bases: Vec<_> = listed.iter().map(|file| file.id.base).collect();
    let discarded = disk.names(dir).and_then(|names| find_discarded_segments(disk, dir, &names, &bases, checkpoint));
    let discarded = discarded.map_err(|error| directory_error(context, error))?;
    Ok(listed.iter().filter(|file| !discarded.contains(&file.id.base)).copied().collect())
}

fn segment_file_ids(listed: &[ListedSegment]) -> Vec<SegmentFileId> {
    listed.iter().map(|listed| listed.id).collect()
}
