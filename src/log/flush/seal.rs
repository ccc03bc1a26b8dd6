//! Sealing: what is finished becomes durable, gets its index files, and the checkpoint says so.

use super::checkpoint::Checkpoint;
use crate::error::{Error, Result};
use crate::log::lock_order::{Ordered, OrderedGuard, Place};
use crate::log::log::{Log, LogPlace};
use crate::log::producer::manager::write_snapshot;
use crate::log::view::View;
use crate::segment::{End, Segment};
use crate::sync::{AtomicI64, Ordering};
use crate::sys::{SyncPoint, is_full};
use crate::types::{FilePos, Offset};

/// How far to seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Seal {
    /// The segments that were rolled over. The recovery point moves to the base of the active one.
    Rolled,
    /// These, and what is written to the active one by now becomes durable: the recovery point moves to its end.
    Synced,
    /// All of them, when nothing is appended any more.
    All,
}

/// A place in a segment up to which everything is durable, as the checkpoint says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct Anchor {
    /// Base of the segment.
    pub(in crate::log) base: Offset,
    pub(in crate::log) end: End,
}

/// Bytes that recovery may have to read: a new checkpoint is not worth its syncs for fewer.
const UNCHECKED_MAX: FilePos = 4 << 20;

/// The owner of a log's recovery point. It seals rolled segments and writes the checkpoint.
#[derive(Debug)]
pub(in crate::log) struct Checkpointer {
    /// Held while segments are sealed and the checkpoint is written, so that checkpoints never go backwards. Contains the file position of the recovery point, if the checkpoint records one.
    sealing: Ordered<Option<Anchor>>,
    /// The recovery point in the checkpoint file: all records below it are durable. Raised under `sealing`; a stale value only causes a redundant sealing pass.
    recovery_point: AtomicI64,
}

impl Checkpointer {
    /// Creates the state from the checkpoint that recovery found.
    pub(in crate::log) fn new(recovery_point: Offset, anchor: Option<Anchor>) -> Self {
        Checkpointer { sealing: Ordered::new(Place::Sealing, anchor), recovery_point: AtomicI64::new(recovery_point) }
    }

    /// Returns the offset below which the checkpoint on disk declares all records durable.
    pub(in crate::log) fn recovery_point(&self) -> Offset {
        self.recovery_point.load(Ordering::Acquire)
    }

    /// Takes the sealing lock, which keeps other threads from sealing segments and from writing the checkpoint.
    pub(in crate::log) fn begin_sealing(&self) -> OrderedGuard<'_, Option<Anchor>> {
        self.sealing.lock()
    }

    /// Publishes the recovery point of the checkpoint on disk, and its file position if that is known.
    fn note_checkpoint(
        &self,
        sealing: &mut OrderedGuard<'_, Option<Anchor>>,
        recovery_point: Offset,
        anchor: Option<Anchor>,
    ) {
        **sealing = anchor;
        self.recovery_point.store(recovery_point, Ordering::Release);
    }

    /// Makes segments that were rolled over durable, writes their index files, and moves the recovery point to the
    /// base of the active segment.
    ///
    /// # Errors
    ///
    /// One that stays if the disk failed; no append follows then. For want of room or of file handles the segments are
    /// durable and only the checkpoint could not be written, or the room behind one could not be given back: call it again
    /// later.
    pub(in crate::log) fn seal_rolled(&self, log: &Log) -> Result<()> {
        self.seal(log, Seal::Rolled)
    }

    /// Whether segments were rolled over that [`seal_rolled`](Log::seal_rolled) has something to do for.
    pub(in crate::log) fn has_unsealed(&self, log: &Log) -> bool {
        log.failure.get().is_none() && !self.is_rolled_sealed(&log.view.load())
    }

    /// The recovery point alone does not tell: after a close it is where the log ended, which is where the next segment
    /// begins if the first append after the open finds no room.
    fn is_rolled_sealed(&self, view: &View) -> bool {
        let rolled = view.segments().iter().rev().nth(1);
        view.active().base() <= self.recovery_point() && rolled.is_none_or(|segment| segment.is_sealed())
    }

    /// Keeps short what the next open has to read after a crash: if much was written since the last checkpoint, it becomes
    /// durable and the checkpoint says so, whatever the topic's durability. Called every now and then.
    ///
    /// # Errors
    ///
    /// As [`seal_rolled`](Log::seal_rolled).
    pub(in crate::log) fn checkpoint(&self, log: &Log) -> Result<()> {
        if log.is_settling() {
            return Ok(()); // whoever does that calls it afterwards
        }
        let active = log.view.load().active().clone();
        let unchecked = {
            let sealed = self.begin_sealing();
            let from = sealed.filter(|anchor| anchor.base == active.base()).map_or(0, |anchor| anchor.end.file_pos);
            active.written().file_pos.saturating_sub(from)
        };
        if unchecked < UNCHECKED_MAX || log.failure.get().is_some() || log.is_closed() {
            return Ok(());
        }
        self.seal(log, Seal::Synced)
    }

    pub(in crate::log) fn seal(&self, log: &Log, which: Seal) -> Result<()> {
        self.seal_with_start(log, which, log.log_start())
    }

    /// As [`seal`](Checkpointer::seal), and moves the log start to `log_start`, if it is behind the present one: on the disk
    /// first, then for readers.
    pub(in crate::log) fn seal_with_start(&self, log: &Log, which: Seal, log_start: Offset) -> Result<()> {
        log.check_failure()?;
        log.inherited.settle_inherited(log)?;
        let mut sealed = self.begin_sealing();
        log.check_failure()?;
        let moves_start = log.log_start() < log_start;
        let view = log.view.load_full();
        let (active, segments) = (view.active(), view.segments());
        if which == Seal::Rolled && !moves_start && self.is_rolled_sealed(&view) {
            return Ok(()); // somebody else has done it, or a close has done more
        }
        let is_known = *sealed == Some(Anchor { base: active.base(), end: active.written() });
        if which == Seal::All && !moves_start && is_known && active.is_sealed() {
            write_snapshot(log, which); // one that only says that the log has to be read, or none
            return Ok(()); // nothing was appended since the checkpoint was written
        }
        if which == Seal::All {
            log.writer.lock().let_go(); // the next append would open the segment again
        }
        let finished = if which == Seal::All { segments.len() } else { segments.len().saturating_sub(1) };
        for segment in segments.iter().take(finished).filter(|segment| !segment.is_sealed()) {
            trim(log, segment)?;
            segment.seal().map_err(|error| log.not_synced(segment, error))?;
            if which != Seal::All {
                // Who removes records gets a turn: what goes with them need not become durable.
                drop(sealed);
                sealed = self.begin_sealing();
                log.check_failure()?; // the directory may be gone, and its name another log's
                if !moves_start && active.is_sealed() && log.is_closed() {
                    return Ok(()); // the close has done the rest
                }
            }
        }
        let known = self.recovery_point(); // which a removal can have moved meanwhile
        let (base, end, recovery_point) = match which {
            Seal::Rolled => {
                let (view, recovery_point) = (log.view.load_full(), active.base().max(known));
                let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
                (open.base(), open.written(), recovery_point)
            }
            Seal::Synced => {
                let end = active.sync(SyncPoint::CheckpointedSegment).map_err(|error| log.not_synced(active, error))?;
                if end.offset < known {
                    return Ok(()); // all of it went meanwhile
                }
                (active.base(), end, end.offset)
            }
            Seal::All => (active.base(), active.written(), active.written().offset),
        };
        write_snapshot(log, which); // its name becomes durable with the checkpoint's
        store_checkpoint(log, recovery_point, log_start, base, end)?;
        let anchor = (recovery_point == end.offset).then_some(Anchor { base, end });
        self.note_checkpoint(&mut sealed, recovery_point, anchor);
        log.view.raise_log_start(log_start);
        Ok(())
    }

    /// Writes the checkpoint anew, with the recovery point that it has, for what compaction has to say.
    pub(in crate::log) fn renew_checkpoint(&self, log: &Log) -> Result<()> {
        self.begin_at(log, log.log_start())
    }

    /// Makes `log_start`, where a segment begins, the log start: on the disk first, then for readers. What lies below goes, so that
    /// it need not become durable: the log is found to begin where the segment does, whatever a crash leaves of that.
    pub(in crate::log) fn begin_at(&self, log: &Log, log_start: Offset) -> Result<()> {
        let mut sealed = self.begin_sealing();
        log.check_failure()?;
        let (view, known) = (log.view.load_full(), self.recovery_point());
        let recovery_point = known.max(log_start);
        // Those before it are finished, which those behind the recovery point need not be.
        let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
        if known < recovery_point {
            open.sync(SyncPoint::CheckpointedSegment).map_err(|error| log.not_synced(open, error))?; // and its name
            self.note_checkpoint(&mut sealed, known, None);
        }
        let (base, end) = sealed.map_or((open.base(), open.written()), |anchor| (anchor.base, anchor.end));
        store_checkpoint(log, recovery_point, log_start, base, end)?;
        log.syncing.leave_behind(log_start);
        let anchor = *sealed;
        self.note_checkpoint(&mut sealed, recovery_point, anchor);
        log.view.raise_log_start(log_start);
        Ok(())
    }
}

/// Before the recovery point moves past a segment, its file ends where its batches end. One that cannot be cut now
/// keeps the recovery point where it is, and nothing else: recovery takes zeros for what they are.
fn trim(log: &Log, segment: &Segment) -> Result<()> {
    log.place
        .reserve
        .with_half_io(|| segment.trim()) // some file systems write anew what they cut
        .map_err(|error| Error::io("trim the segment", &segment.path(), error).in_partition(log.partition()))
}

fn store_checkpoint(log: &Log, recovery_point: Offset, log_start: Offset, active_base: Offset, end: End) -> Result<()> {
    let checkpoint = Checkpoint {
        recovery_point,
        log_start: log_start.max(log.log_start()),
        cleaner_offset: log.cleaning.offset().min(end.offset),
        gaps_below: log.gaps_below().min(end.offset),
        log_end: end.offset,
        active_base,
        active_size: end.file_pos,
    };
    let LogPlace { disk, dir, reserve, .. } = &log.place;
    // Another program may take each piece of the reserve as it is released. Commits must still find some afterwards.
    let stored = match reserve.with_half_io(|| checkpoint.store(&**disk, dir)) {
        Err(full) if is_full(&full) => match checkpoint.store_in_place(&**disk, dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(full), // a new log has none to write over
            stored => stored,
        },
        stored => stored,
    };
    stored.map_err(|error| {
        let refused = Error::io("write the checkpoint", dir, error).in_partition(log.partition());
        if refused.is_retriable() {
            return refused;
        }
        let reason =
            "the checkpoint could not be written: nothing more is accepted; close the broker and open it again";
        log.fail(Error::storage(reason).at_file(dir).caused_by(refused))
    })
}
