//! What happens to a log beside appends and fetches, and which parts of it exclude each other.

use super::clean::Cleaning;
use super::flush::seal::Anchor;
use super::lock_order::{Ordered, OrderedGuard, Place};
use crate::sync::{AtomicI64, Ordering};
use crate::types::Offset;

/// Removing records, replacing and copying segments, and the checkpoint: who is at it, and how far it has come.
#[derive(Debug)]
pub(super) struct Housekeeping {
    /// How far compaction has come, and who is at it.
    cleaning: Cleaning,
    /// Held while the log is copied, and while segments take the place of others: a copy goes by names.
    copying: Ordered<()>,
    /// Held while records are removed; whether the log was closed, after which the directory may be somebody else's.
    removing: Ordered<bool>,
    /// Held while segments are sealed and the checkpoint is written, so that checkpoints never go back: what the checkpoint
    /// says, if it says where.
    sealing: Ordered<Option<Anchor>>,
    /// What the checkpoint file says: all records below are durable, and that is on the disk. Raised under `sealing`; a
    /// stale value costs one more sealing.
    recovery_point: AtomicI64,
}

impl Housekeeping {
    pub(super) fn new(cleaner_offset: Offset, recovery_point: Offset, anchor: Option<Anchor>) -> Self {
        Housekeeping {
            cleaning: Cleaning::new(cleaner_offset),
            copying: Ordered::new(Place::Copying, ()),
            removing: Ordered::new(Place::Removing, false),
            sealing: Ordered::new(Place::Sealing, anchor),
            recovery_point: AtomicI64::new(recovery_point),
        }
    }

    /// How far compaction has come, and who is at it.
    pub(super) fn cleaning(&self) -> &Cleaning {
        &self.cleaning
    }

    /// Keeps the names of the segments what they are.
    pub(super) fn begin_copying(&self) -> OrderedGuard<'_, ()> {
        self.copying.lock()
    }

    /// One removal at a time; `None` when there is to be none any more.
    pub(super) fn begin_removing(&self) -> Option<OrderedGuard<'_, bool>> {
        Some(self.removing.lock()).filter(|closed| !**closed)
    }

    /// Lets no removal and no cleaning follow. When it returns, those that were under way have ended.
    pub(super) fn end(&self) {
        *self.removing.lock() = true;
        self.cleaning.stop();
    }

    /// One checkpoint at a time.
    pub(super) fn begin_sealing(&self) -> OrderedGuard<'_, Option<Anchor>> {
        self.sealing.lock()
    }

    /// The checkpoint on the disk says that all below `recovery_point` is durable, which is at `anchor`, if it says where.
    pub(super) fn note_checkpoint(
        &self,
        sealing: &mut OrderedGuard<'_, Option<Anchor>>,
        recovery_point: Offset,
        anchor: Option<Anchor>,
    ) {
        **sealing = anchor;
        self.recovery_point.store(recovery_point, Ordering::Release);
    }

    /// Everything below is durable, and the checkpoint on the disk says so.
    pub(super) fn recovery_point(&self) -> Offset {
        self.recovery_point.load(Ordering::Acquire)
    }
}
