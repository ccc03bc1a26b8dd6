//! Records that the application has released. The call only notes an offset, and another thread deletes the records later.

use super::delete_segments::remove_records_below;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::log::log::Log;
use crate::sync::Ordering;
use crate::types::{MissCause, Offset, Timestamp};

pub(super) const NOTHING_RELEASED: Offset = -1;

impl Log {
    /// Notes that the records below `before` may be deleted. It takes no lock.
    #[inline]
    pub(crate) fn release(&self, before: Offset) -> Result<()> {
        // A change of the settings that forbids releases also forgets the earlier ones, so those need no further check.
        let is_allowed = self.released_below().is_some() && self.fatal_error.get().is_none();
        if !is_allowed || before < 0 || self.high_watermark() < before {
            self.check_records_can_be_released(before)?;
        }
        self.retention.released_below.fetch_max(before, Ordering::Relaxed);
        Ok(())
    }

    #[cold]
    fn check_records_can_be_released(&self, before: Offset) -> Result<()> {
        if self.config().get_retention_share_hold() {
            let reason = "cannot release the records of a queue, which deletes its jobs when they are finished";
            return Err(Error::new(ErrorKind::PolicyViolation { reason }).in_partition(self.partition()));
        }
        self.check_records_can_be_deleted(before)
    }

    /// Returns the highest offset that this process has released, if it has released any.
    #[inline]
    pub(crate) fn released_below(&self) -> Option<Offset> {
        Some(self.retention.released_below.load(Ordering::Relaxed)).filter(|offset| *offset != NOTHING_RELEASED)
    }

    /// Forgets the pending release if `config` forbids one.
    pub(in crate::log) fn forget_release_if_forbidden(&self, config: &TopicConfig) {
        let policy = config.get_cleanup_policy();
        if config.get_retention_share_hold() || policy.compacts() && !policy.deletes() {
            self.retention.released_below.store(NOTHING_RELEASED, Ordering::Relaxed);
        }
    }

    /// Durably deletes the records below `before`, which the application or its groups have finished with. Returns the bytes freed.
    pub(crate) fn delete_released(&self, before: Offset, cause: MissCause, now: Timestamp) -> Result<u64> {
        self.forget_release_if_forbidden(&self.config()); // a release can have raced with the change of the settings
        self.check_records_can_be_released(before)?;
        let _removing = self.retention.lock_for_deletion(self)?;
        Ok(remove_records_below(self, before, cause, now)?.bytes)
    }

    /// Returns whether the space of the records below `before` could be freed: by deleting the first segment, or by a trim.
    pub(crate) fn can_free_records_below(&self, before: Offset) -> bool {
        let first_bytes = self.view.load().segments().first().map_or(0, |first| first.written_end().file_pos);
        let freed_bytes = self.bytes_from(before).map_or(u64::MAX, |kept| self.size().saturating_sub(kept));
        u64::from(first_bytes) / 5 <= freed_bytes
    }
}
