//! Sealing: what is finished becomes durable, gets its index files, and the checkpoint says so.

use super::checkpoint::Checkpoint;
use crate::error::{Error, Result};
use crate::log::log::{Log, LogPlace};
use crate::log::view::View;
use crate::segment::{End, Segment};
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

impl Log {
    /// Makes segments that were rolled over durable, writes their index files, and moves the recovery point to the
    /// base of the active segment.
    ///
    /// # Errors
    ///
    /// One that stays if the disk failed; no append follows then. For want of room or of file handles the segments are
    /// durable and only the checkpoint could not be written, or the room behind one could not be given back: call it again
    /// later.
    pub(crate) fn seal_rolled(&self) -> Result<()> {
        self.seal(Seal::Rolled)
    }

    /// Whether segments were rolled over that [`seal_rolled`](Log::seal_rolled) has something to do for.
    pub(crate) fn has_unsealed(&self) -> bool {
        self.failure.get().is_none() && !self.is_rolled_sealed(&self.view.load())
    }

    /// The recovery point alone does not tell: after a close it is where the log ended, which is where the next segment
    /// begins if the first append after the open finds no room.
    fn is_rolled_sealed(&self, view: &View) -> bool {
        let rolled = view.segments().iter().rev().nth(1);
        view.active().base() <= self.housekeeping.recovery_point() && rolled.is_none_or(|segment| segment.is_sealed())
    }

    /// Keeps short what the next open has to read after a crash: if much was written since the last checkpoint, it becomes
    /// durable and the checkpoint says so, whatever the topic's durability. Called every now and then.
    ///
    /// # Errors
    ///
    /// As [`seal_rolled`](Log::seal_rolled).
    pub(crate) fn checkpoint(&self) -> Result<()> {
        if self.is_settling() {
            return Ok(()); // whoever does that calls it afterwards
        }
        let active = self.view.load().active().clone();
        let unchecked = {
            let sealed = self.housekeeping.begin_sealing();
            let from = sealed.filter(|anchor| anchor.base == active.base()).map_or(0, |anchor| anchor.end.file_pos);
            active.written().file_pos.saturating_sub(from)
        };
        if unchecked < UNCHECKED_MAX || self.failure.get().is_some() || self.is_closed() {
            return Ok(());
        }
        self.seal(Seal::Synced)
    }

    pub(in crate::log) fn seal(&self, which: Seal) -> Result<()> {
        self.seal_with_start(which, self.log_start())
    }

    /// As [`seal`](Log::seal), and moves the log start to `log_start`, if it is behind the present one: on the disk
    /// first, then for readers.
    pub(in crate::log) fn seal_with_start(&self, which: Seal, log_start: Offset) -> Result<()> {
        self.check_failure()?;
        self.settle_inherited()?;
        let mut sealed = self.housekeeping.begin_sealing();
        self.check_failure()?;
        let moves_start = self.log_start() < log_start;
        let view = self.view.load_full();
        let (active, segments) = (view.active(), view.segments());
        if which == Seal::Rolled && !moves_start && self.is_rolled_sealed(&view) {
            return Ok(()); // somebody else has done it, or a close has done more
        }
        let is_known = *sealed == Some(Anchor { base: active.base(), end: active.written() });
        if which == Seal::All && !moves_start && is_known && active.is_sealed() {
            self.write_snapshot(which); // one that only says that the log has to be read, or none
            return Ok(()); // nothing was appended since the checkpoint was written
        }
        if which == Seal::All {
            self.writer.lock().let_go(); // the next append would open the segment again
        }
        let finished = if which == Seal::All { segments.len() } else { segments.len().saturating_sub(1) };
        for segment in segments.iter().take(finished).filter(|segment| !segment.is_sealed()) {
            self.trim(segment)?;
            segment.seal().map_err(|error| self.not_synced(segment, error))?;
            if which != Seal::All {
                // Who removes records gets a turn: what goes with them need not become durable.
                drop(sealed);
                sealed = self.housekeeping.begin_sealing();
                self.check_failure()?; // the directory may be gone, and its name another log's
                if !moves_start && active.is_sealed() && self.is_closed() {
                    return Ok(()); // the close has done the rest
                }
            }
        }
        let known = self.housekeeping.recovery_point(); // which a removal can have moved meanwhile
        let (base, end, recovery_point) = match which {
            Seal::Rolled => {
                let (view, recovery_point) = (self.view.load_full(), active.base().max(known));
                let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
                (open.base(), open.written(), recovery_point)
            }
            Seal::Synced => {
                let end =
                    active.sync(SyncPoint::CheckpointedSegment).map_err(|error| self.not_synced(active, error))?;
                if end.offset < known {
                    return Ok(()); // all of it went meanwhile
                }
                (active.base(), end, end.offset)
            }
            Seal::All => (active.base(), active.written(), active.written().offset),
        };
        self.write_snapshot(which); // its name becomes durable with the checkpoint's
        self.store_checkpoint(recovery_point, log_start, (base, end))?;
        let anchor = (recovery_point == end.offset).then_some(Anchor { base, end });
        self.housekeeping.note_checkpoint(&mut sealed, recovery_point, anchor);
        self.view.raise_log_start(log_start);
        Ok(())
    }

    /// Writes the checkpoint anew, with the recovery point that it has, for what compaction has to say.
    pub(in crate::log) fn renew_checkpoint(&self) -> Result<()> {
        self.begin_at(self.log_start())
    }

    /// Makes `log_start`, where a segment begins, the log start: on the disk first, then for readers. What lies below goes, so that
    /// it need not become durable: the log is found to begin where the segment does, whatever a crash leaves of that.
    pub(in crate::log) fn begin_at(&self, log_start: Offset) -> Result<()> {
        let mut sealed = self.housekeeping.begin_sealing();
        self.check_failure()?;
        let (view, known) = (self.view.load_full(), self.housekeeping.recovery_point());
        let recovery_point = known.max(log_start);
        // Those before it are finished, which those behind the recovery point need not be.
        let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
        if known < recovery_point {
            open.sync(SyncPoint::CheckpointedSegment).map_err(|error| self.not_synced(open, error))?; // and its name
            self.housekeeping.note_checkpoint(&mut sealed, known, None);
        }
        let place = sealed.map_or((open.base(), open.written()), |anchor| (anchor.base, anchor.end));
        self.store_checkpoint(recovery_point, log_start, place)?;
        self.syncing.leave_behind(log_start);
        let anchor = *sealed;
        self.housekeeping.note_checkpoint(&mut sealed, recovery_point, anchor);
        self.view.raise_log_start(log_start);
        Ok(())
    }

    /// Before the recovery point moves past a segment, its file ends where its batches end. One that cannot be cut now
    /// keeps the recovery point where it is, and nothing else: recovery takes zeros for what they are.
    fn trim(&self, segment: &Segment) -> Result<()> {
        self.place
            .reserve
            .with_half_io(|| segment.trim()) // some file systems write anew what they cut
            .map_err(|error| Error::io("trim the segment", &segment.path(), error).in_partition(self.partition()))
    }

    fn store_checkpoint(
        &self,
        recovery_point: Offset,
        log_start: Offset,
        (active_base, end): (Offset, End),
    ) -> Result<()> {
        let checkpoint = Checkpoint {
            recovery_point,
            log_start: log_start.max(self.log_start()),
            cleaner_offset: self.housekeeping.cleaning().offset().min(end.offset),
            gaps_below: self.gaps_below().min(end.offset),
            log_end: end.offset,
            active_base,
            active_size: end.file_pos,
        };
        let LogPlace { disk, dir, reserve, .. } = &self.place;
        // Another program may take each piece of the reserve as it is released. Commits must still find some afterwards.
        let stored = match reserve.with_half_io(|| checkpoint.store(&**disk, dir)) {
            Err(full) if is_full(&full) => match checkpoint.store_in_place(&**disk, dir) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(full), // a new log has none to write over
                stored => stored,
            },
            stored => stored,
        };
        stored.map_err(|error| {
            let refused = Error::io("write the checkpoint", dir, error).in_partition(self.partition());
            if refused.is_retriable() {
                return refused;
            }
            let reason =
                "the checkpoint could not be written: nothing more is accepted; close the broker and open it again";
            self.fail(Error::storage(reason).at_file(dir).caused_by(refused))
        })
    }
}
