//! The log of one partition in memory.

use std::io;
use std::path::Path;

use super::clean::Cleaning;
use super::counts::LogCounts;
use super::flush::group_commit::Syncing;
use super::flush::seal::{Anchor, Checkpointer, Seal};
use super::follow::Following;
use super::leader_epochs::LeaderEpochs;
use super::lock_order::{Ordered, Place};
use super::producer::aborted_txns::TransactionList;
use super::producer::manager::Producers;
use super::producer::ongoing_txns::OpenTransactions;
use super::reader_view::ReaderView;
use super::recovery::unverified_tail::Inherited;
use super::retention::delete_segments::Retention;
use super::retention::usage::Usage;
use super::view::View;
use super::writer::Writer;
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::segment::{End, Segment, SegmentPlace};
use crate::sync::{Arc, ArcSwap, Mutex, OnceLock};
use crate::sys::{Disk, OpenFiles, Reserve, is_out_of_handles};
use crate::types::{FilePos, Offset, Timestamp, TopicPartition};

/// The log of one partition: appended to by one caller at a time, read by any number without a lock.
///
/// Each part of its state has one owner; what several of them have to do with, such as a roll, stands where it begins. The locks
/// are taken in the order of [`lock_order`](super::lock_order).
#[derive(Debug)]
pub(crate) struct Log {
    pub(super) place: LogPlace,
    /// The topic's settings. Swapped under the writer's lock; a stale value is as if the reader had come earlier.
    pub(super) config: ArcSwap<TopicConfig>,
    pub(super) writer: Ordered<Writer>,
    pub(super) view: ReaderView,
    pub(super) syncing: Syncing,
    pub(super) checkpointer: Checkpointer,
    pub(super) retention: Retention,
    pub(super) cleaning: Cleaning,
    /// Held during a backup and while compaction replaces segments, because a backup accesses the segments by file name.
    pub(super) copying: Ordered<()>,
    /// The epochs of the batches: appended ones get the latest.
    pub(super) epochs: LeaderEpochs,
    /// What a killed process had written and the device may not have.
    pub(super) inherited: Inherited,
    /// How the log follows the process that owns it, if this one does not.
    pub(super) following: Option<Mutex<Following>>,
    /// What is not committed, once a reader had to know.
    pub(super) transactions: TransactionList,
    pub(super) open_transactions: OpenTransactions,
    /// Why nothing more is appended. Set once, by damage, a failed sync, a torn write or a panic.
    pub(super) failure: OnceLock<Error>,
}

/// Where a log lives, and its topic's settings at the time of its opening.
#[derive(Clone, Debug)]
pub(crate) struct LogPlace {
    pub(crate) partition: TopicPartition,
    pub(crate) dir: Arc<Path>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) open_files: Arc<OpenFiles>,
    /// What all logs hold together: this one's part is [`size`](Log::size), until it is abandoned.
    pub(crate) usage: Arc<Usage>,
    /// Space for what must not fail on a full disk.
    pub(crate) reserve: Arc<Reserve>,
    /// Whether appends are part of that.
    pub(crate) uses_reserve: bool,
    pub(crate) config: TopicConfig,
    /// As [`Checkpoint::gaps_below`](super::Checkpoint) had it when the log was opened: everything until that has been read.
    /// Only below it there can be what others wrote, such as transactions that never end.
    pub(crate) gaps_below: Offset,
}

/// What a log knows of itself when it is opened, beside its segments.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) log_start: Offset,
    pub(super) recovery_point: Offset,
    /// Compaction has been over everything below.
    pub(super) cleaner_offset: Offset,
    /// What the checkpoint vouches for, if it says where that is.
    pub(super) anchor: Option<Anchor>,
    /// Never empty: the latest is that of the batches to come.
    pub(super) epochs: LeaderEpochs,
    pub(super) damaged: Vec<DamagedRange>,
    pub(super) producers: Producers,
}

impl Start {
    /// What there is to know of a log that has had no record.
    pub(super) fn of_an_empty_log() -> Self {
        Start {
            log_start: 0,
            recovery_point: 0,
            cleaner_offset: 0,
            anchor: None,
            epochs: LeaderEpochs::since(0, 0),
            damaged: Vec::new(),
            producers: Producers::none(),
        }
    }
}

/// Offsets that cannot be read, and were left as they are.
#[derive(Debug)]
pub(super) struct DamagedRange {
    pub(super) from: Offset,
    /// Exclusive: the base of the next segment, or the end that was vouched for.
    pub(super) to: Offset,
    pub(super) error: Error,
}

impl Log {
    /// A log over `segments`, which recovery found whole and durable, but for what `start` names.
    pub(super) fn new(place: LogPlace, sealed: Vec<Arc<Segment>>, active: Arc<Segment>, start: Start) -> Self {
        let end = active.written();
        let failure = start.damaged.first().map(|damaged| OnceLock::from(damaged.error.clone())).unwrap_or_default();
        Log {
            config: ArcSwap::from_pointee(place.config.clone()),
            writer: Ordered::new(Place::Writing, Writer::new(Arc::clone(&active), start.producers)),
            view: ReaderView::new(View::new(sealed, active), start.log_start, place.gaps_below, start.damaged),
            syncing: Syncing::new(end.offset),
            checkpointer: Checkpointer::new(start.recovery_point, start.anchor),
            retention: Retention::new(),
            cleaning: Cleaning::new(start.cleaner_offset),
            copying: Ordered::new(Place::Copying, ()),
            inherited: Inherited::default(),
            epochs: start.epochs,
            following: None,
            transactions: TransactionList::default(),
            open_transactions: OpenTransactions::new(end.offset),
            failure,
            place,
        }
    }

    /// An empty log whose directory is not there. It can be read; nothing may be appended before
    /// [`open`](Log::open) has made its files.
    pub(crate) fn without_files(mut place: LogPlace) -> Self {
        place.gaps_below = 0;
        let segment = Segment::open(place.segment(0), End { offset: 0, file_pos: 0 });
        Log::new(place, Vec::new(), Arc::new(segment), Start::of_an_empty_log())
    }

    /// The partition whose log it is.
    pub(crate) fn partition(&self) -> &TopicPartition {
        &self.place.partition
    }

    /// The first offset that clients may read.
    pub(crate) fn log_start(&self) -> Offset {
        self.view.log_start()
    }

    /// End (exclusive) of what readers see.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.at_least_damaged(self.view.load().high_watermark().1.offset)
    }

    /// The offset that the next record will get.
    pub(crate) fn log_end(&self) -> Offset {
        self.at_least_damaged(self.view.load().log_end())
    }

    /// What was durable and cannot be read any more has had its offsets: the ends of a log lie behind it.
    pub(super) fn at_least_damaged(&self, end: Offset) -> Offset {
        self.view.damaged().iter().map(|damaged| damaged.to).fold(end, Offset::max)
    }

    /// End (exclusive) of what is known to be durable.
    pub(crate) fn durable(&self) -> Offset {
        self.syncing.durable()
    }

    /// Below it there may be gaps in the offsets. Asked for after the view was loaded.
    pub(super) fn gaps_below(&self) -> Offset {
        self.view.gaps_below()
    }

    /// The leader epoch in which the record at `offset` was appended, if that is known.
    pub(crate) fn leader_epoch_at(&self, offset: Offset) -> Option<i32> {
        self.epochs.at(offset)
    }

    /// Where the records of a leader epoch end, or of the latest before it that the log has, with that epoch; `None` if the log
    /// never came so far.
    pub(crate) fn end_of_epoch(&self, epoch: i32) -> Option<(i32, Offset)> {
        self.epochs.end_of(epoch, self.log_end())
    }

    /// Bytes of record batches in all segments.
    pub(crate) fn size(&self) -> u64 {
        self.view.load().segments().iter().map(|segment| u64::from(segment.written().file_pos)).sum()
    }

    /// The error that keeps this log from being appended to, if there is one.
    pub(crate) fn check_failure(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Lets no append succeed any more. The first reason stays.
    pub(crate) fn fail(&self, error: Error) -> Error {
        self.place.open_files.running.remove(); // the next open looks at everything
        self.refuse_appends(error)
    }

    fn refuse_appends(&self, error: Error) -> Error {
        self.failure.get_or_init(|| error.in_partition(self.partition())).clone()
    }

    /// Lets no cleaning go on: whoever paces the one that is under way should not take long now.
    pub(crate) fn forbid_cleaning(&self) {
        self.cleaning.forbid();
    }

    /// Makes everything durable, writes the index files and the checkpoint, and lets no append follow.
    pub(crate) fn close(&self) -> Result<()> {
        self.retention.close();
        self.cleaning.stop();
        if !self.view.damaged().is_empty() || self.following.is_some() {
            return Ok(()); // nothing was changed
        }
        if self.writer.lock().close() {
            return Ok(());
        }
        self.sync_to(self.log_end())?;
        self.checkpointer.seal(self, Seal::All)
    }

    /// Lets nothing follow that goes by the name of the directory or of a file in it, for `reason`: the directory is
    /// going to be removed, and its name may be another log's then. When it returns, what was under way has ended.
    /// Those who hold slices go on reading them. Called once.
    pub(crate) fn abandon(&self, reason: Error, now: Timestamp) {
        self.refuse_appends(reason);
        self.retention.close();
        self.cleaning.stop();
        self.writer.lock().close();
        drop(self.checkpointer.begin_sealing());
        self.writer.lock().let_go(); // Windows renames no directory in which a file is open
        for segment in self.view.load().segments() {
            self.place.usage.pin(segment.retire(), u64::from(segment.written().file_pos), now);
        }
        self.place.usage.remove(self.size());
    }

    /// Whether nothing is appended any more, because the log was closed.
    pub(super) fn is_closed(&self) -> bool {
        self.writer.lock().is_closed()
    }

    /// Counts. Looks at every segment, takes no lock.
    pub(crate) fn counts(&self) -> LogCounts {
        let view = self.view.load();
        let segments = view.segments();
        LogCounts {
            segments: segments.len(),
            mapped: segments.iter().filter(|segment| segment.is_mapped()).count(),
            bytes: segments.iter().map(|segment| u64::from(segment.written().file_pos)).sum(),
            end: view.log_end(),
            is_read_only: self.failure.get().is_some(),
        }
    }

    /// What becomes of the log when a segment could not be synced.
    pub(super) fn not_synced(&self, segment: &Segment, error: io::Error) -> Error {
        if is_out_of_handles(&error) {
            return Error::io("open the directory of", &segment.path(), error).in_partition(self.partition());
        }
        self.fail(sync_failed(&segment.path(), error))
    }

    /// Whether a transaction that begins at `first` was written here, and did not come with the log from elsewhere.
    pub(crate) fn is_written_here(&self, first: Offset) -> bool {
        self.place.gaps_below <= first
    }
}

impl LogPlace {
    /// The place of the segment at `base`.
    pub(super) fn segment(&self, base: Offset) -> SegmentPlace {
        SegmentPlace {
            disk: Arc::clone(&self.disk),
            open_files: Arc::clone(&self.open_files),
            dir: Arc::clone(&self.dir),
            base,
            gaps_below: self.gaps_below,
            index_interval: u32::try_from(self.config.get_index_interval_bytes()).unwrap_or(u32::MAX),
        }
    }

    /// Bytes that a segment may have.
    pub(super) fn segment_bytes(&self) -> FilePos {
        FilePos::try_from(self.config.get_segment_bytes()).unwrap_or(FilePos::MAX)
    }
}

/// The error of a log whose file could not be synced: nothing is known about what the device holds of it.
pub(super) fn sync_failed(file: &Path, error: io::Error) -> Error {
    Error::storage(
        "a sync failed: what was not acknowledged may be lost and nothing more is accepted; close the broker and open \
         it again, which reads back what the device has",
    )
    .at_file(file)
    .caused_by(error)
}
