//! The writable memory map for small appends that the [journal](crate::log::journal) makes durable.
//!
//! A commit of many partitions would otherwise make a system call for each. The usual objection to a map is that a sync
//! writes whole folios. It does not apply here, because the segment is synced only when the journal frees space.
//!
//! The batches take the regular path, with all its checks. They are in the page cache afterwards, exactly as after `pwrite`.

use super::LogWriter;
use crate::cap::Cap;
use crate::config::TopicConfig;
use crate::log::Log;
use crate::segment::SegmentWriter;
use crate::sync::count_rare_path;

/// The size in bytes of the largest batch that is mapped. The other sizes here are multiples of it.
const BATCH_BYTES_MAX: Cap<u64> = Cap::new(4 << 10, 256);

impl Log {
    /// Opens, keeps or closes the map before an append of `size` bytes. Returns whether the append may use it.
    pub(super) fn prepare_journaled_map(&self, writer: &mut LogWriter, config: &TopicConfig, size: u64) -> bool {
        let journaled_len = writer.segment_writer.as_ref().and_then(SegmentWriter::journaled_len);
        let (unsynced, is_small) = (journaled_len.map_or(0, u64::from), size <= BATCH_BYTES_MAX.get());
        // A map pays for its system calls and its zeros only if the segment gets many appends between two syncs.
        if unsynced < 4 * BATCH_BYTES_MAX.get() {
            if 0 < writer.journaled_map_end {
                writer.close_write_map();
            }
            return false;
        }
        if is_small && writer.journaled_map_end <= u64::from(writer.end().file_pos) + size {
            self.open_journaled_map(writer, config, unsynced);
        }
        is_small
    }

    /// Maps the space for the next appends if that is possible. Otherwise they use `pwrite` until that space is filled.
    #[cold]
    fn open_journaled_map(&self, writer: &mut LogWriter, config: &TopicConfig, unsynced: u64) {
        let (unit, end) = (BATCH_BYTES_MAX.get(), u64::from(writer.end().file_pos));
        // The next sync also writes the zeros that are left, so they stay a small part of it. It is probably as large as the last one.
        let last_sync_len = writer.segment_writer.as_ref().map_or(0, |file| u64::from(file.last_sync_len()));
        let len = (unsynced / 4).max(last_sync_len / 8).next_power_of_two().clamp(8 * unit, 64 * unit);
        writer.journaled_map_end = (end + 2 * unit).next_multiple_of(len);
        // The journal cannot cover a segment that follows one with zeros at its end, so the appends must overwrite all of them.
        let to = writer.journaled_map_end.min(self.expected_segment_len(writer, config).saturating_sub(unit));
        let LogWriter { active, segment_writer: Some(segment_writer), .. } = writer else { return };
        if end < to && !self.context.disk_space_reserve.is_disk_full() && segment_writer.supports_write_maps() {
            let opened = active.open_write_map(segment_writer, to); // the write reports a full disk
            count_rare_path("journaled appends use a map", || opened.is_ok());
        }
    }
}
