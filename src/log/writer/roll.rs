//! Rolling: deciding when the active segment is finished, and creating the next one.

use std::io;
use std::time::Duration;

use super::LogWriter;
use crate::cap::Cap;
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::log::Log;
use crate::random::random_uuid;
use crate::record::Batch;
use crate::segment::{AppendOptions, Segment, SegmentWriter};
use crate::sync::Arc;
use crate::types::{FilePos, Offset, Timestamp, whole_millis};

/// Lets a simulation roll the segments of internal topics, whose `segment.bytes` it cannot set.
const INTERNAL_SEGMENT_BYTES_MAX: Cap<FilePos> = Cap::new(FilePos::MAX, 600);

impl Log {
    /// Returns whether `batch` must be appended to a new segment instead of at `file_pos` of the active one.
    ///
    /// Follows Kafka's `LogSegment.shouldRoll`, without the condition for a full index, because indexes grow in memory.
    pub(super) fn must_roll(
        &self,
        writer: &mut LogWriter,
        config: &TopicConfig,
        batch: &Batch<'_>,
        file_pos: FilePos,
        now: Timestamp,
    ) -> bool {
        let base = writer.active.base();
        let full = u64::from(file_pos) + batch.size() as u64 > writer.capacity(config)
            || self.should_roll_early(config, file_pos)
            || self.internal_segment_len_max() < file_pos;
        let is_offset_overflow = batch.last_offset() - base > Offset::from(i32::MAX);
        full || is_offset_overflow || writer.must_roll || (file_pos > 0 && writer.must_roll_by_age(config, batch, now))
    }

    /// Returns the size in bytes that the active segment is expected to reach before it rolls.
    pub(super) fn expected_segment_len(&self, writer: &LogWriter, config: &TopicConfig) -> u64 {
        writer.capacity(config).min(self.early_roll_len(config)).min(self.internal_segment_len_max().into())
    }

    fn internal_segment_len_max(&self) -> FilePos {
        if self.partition().topic().starts_with("__") { INTERNAL_SEGMENT_BYTES_MAX.get() } else { FilePos::MAX }
    }

    /// Rolls the active segment if it is older than `segment.ms` at `now`, and `segment.roll.timer` is set or the log is compacted.
    /// A quiet compacted log would otherwise keep its deleted keys forever.
    /// Returns whether it rolled. If so, [`seal_rolled_segments`](Log::seal_rolled_segments) should be called later.
    /// Also closes the segment's writable memory map if it is idle.
    ///
    /// # Errors
    ///
    /// An I/O error from creating the new segment. The active segment is then unchanged.
    pub(crate) fn roll_if_due_by_wall_clock(&self, now: Timestamp) -> Result<bool> {
        let mut writer = self.writer.lock();
        self.close_idle_write_map(&mut writer);
        let is_empty = writer.active.written_end().file_pos == 0;
        let has_timer = self.config().get_segment_roll_timer() || self.config().get_cleanup_policy().compacts();
        if !has_timer || is_empty || writer.closed || self.fatal_error.get().is_some() {
            return Ok(false);
        }
        // If this process has not appended to the segment yet, measure its age from the timestamp of its first batch.
        // Use `now` instead if that timestamp is in the future.
        let written = writer.first_timestamp().filter(|timestamp| *timestamp <= now).unwrap_or(now);
        let began = *writer.first_append_time.get_or_insert(written);
        if now.saturating_sub(began) <= writer.segment_age_max_ms(&self.config()) {
            return Ok(false);
        }
        self.roll(&mut writer).map(|()| true)
    }

    /// Starts a new active segment at the log end offset. The old one is sealed later, outside the writer lock, by
    /// [`seal_rolled_segments`](Log::seal_rolled_segments). An empty active segment is enlarged instead of rolled.
    pub(in crate::log) fn roll(&self, writer: &mut LogWriter) -> Result<()> {
        if writer.active.written_end().file_pos == 0 {
            return self.enlarge_empty_segment(writer);
        }
        self.roll_with_options(writer, self.append_options())
    }

    /// Like [`roll`](Log::roll), for a non-empty active segment that is about to be deleted. Preallocation of the new
    /// segment is deferred to its first append, because the disk may be full until then.
    pub(in crate::log) fn roll_without_preallocation(&self, writer: &mut LogWriter) -> Result<()> {
        self.roll_with_options(writer, AppendOptions { preallocate: false, ..self.append_options() })?;
        writer.segment_writer = None; // the first append reopens it with the current settings
        Ok(())
    }

    fn roll_with_options(&self, writer: &mut LogWriter, options: AppendOptions) -> Result<()> {
        crate::sync::count_rare_path("a segment rolls during a sync", || self.group_commit.is_syncing());
        let base = writer.active.written_end().offset;
        let segment_context = self.new_segment_context(base);
        let path = segment_context.log_path();
        let (active, segment_writer) = Segment::create(segment_context, options).map_err(|error| {
            let is_file_left = error.kind() == io::ErrorKind::Other;
            let error = self.context.io_error("create the segment", &path, error);
            if is_file_left {
                let reason = "a new segment could be neither created nor removed again, so the partition accepts no more \
                 writes; close the broker and open it again";
                return self.mark_failed(Error::storage(reason).at_file(&path).caused_by(error));
            }
            error
        })?;
        if let Some(previous) = &writer.segment_writer {
            previous.add_final_time_index_entry();
            segment_writer.continue_after(previous);
        }
        self.view.replace(writer, self.view.load().with_new_active_segment(Arc::clone(&active)));
        self.context.disk_usage.replace_rolled_segments(0, 1);
        writer.close_write_map();
        writer.active = active;
        writer.segment_writer = Some(segment_writer);
        writer.first_append_time = None;
        writer.roll_jitter = None;
        writer.must_roll = false;
        writer.failed_write = None;
        writer.producers.on_roll(base);
        Ok(())
    }

    /// Reopens the empty active segment with the capacity of the current settings.
    ///
    /// The file is reused, because a failure to recreate it would leave the log without an active segment.
    fn enlarge_empty_segment(&self, writer: &mut LogWriter) -> Result<()> {
        self.sync_undone_appends()?; // the reopened file would not know of them
        let active =
            Arc::new(Segment::open(self.new_segment_context(writer.active.base()), writer.active.written_end()));
        active.mark_dir_entry_unsynced(); // `Segment::open` assumes that the file's name is durable
        // An existing writer stays in use after an error, so its file must not be replaced.
        if writer.segment_writer.is_none() {
            self.unshare(&active)?;
        }
        let segment_writer = active
            .writer(self.append_options())
            .map_err(|error| self.context.io_error("open the segment", &active.path(), error))?;
        let view = self.view.load_full();
        let sealed = view.rolled().to_vec();
        self.view.replace(writer, view.with_segments(sealed, Arc::clone(&active)));
        writer.active = active;
        writer.segment_writer = Some(segment_writer);
        writer.must_roll = false;
        writer.close_write_map();
        Ok(())
    }
}

impl LogWriter {
    /// Returns the size in bytes that the active segment must not exceed. Its file has room for more if it already
    /// exceeded `segment.bytes` when it was opened.
    fn capacity(&self, config: &TopicConfig) -> u64 {
        u64::from(self.segment_writer.as_ref().map_or(0, SegmentWriter::capacity)).min(config.get_segment_bytes())
    }

    /// Returns whether the segment must roll by age. The age is the difference between the timestamps of `batch` and of
    /// the segment's first batch, or the wall-clock time since the first append if the first batch has no timestamp.
    fn must_roll_by_age(&mut self, config: &TopicConfig, batch: &Batch<'_>, now: Timestamp) -> bool {
        let age_max = self.segment_age_max_ms(config);
        let age = match self.first_timestamp() {
            Some(timestamp) => batch.max_timestamp().saturating_sub(timestamp),
            None => now.saturating_sub(self.first_append_time.unwrap_or(now)),
        };
        age > age_max
    }

    /// Returns the largest batch timestamp that can be appended without rolling the active segment because of
    /// `segment.ms`. Returns `None` if the segment's first batch has no timestamp, so that its age is measured by the
    /// wall clock.
    pub(super) fn max_timestamp_before_roll(&mut self, config: &TopicConfig) -> Option<Timestamp> {
        let age_max = self.segment_age_max_ms(config);
        self.first_timestamp().map(|first| first.saturating_add(age_max))
    }

    /// Returns the age in milliseconds at which the active segment rolls. The jitter is drawn once per segment.
    fn segment_age_max_ms(&mut self, config: &TopicConfig) -> i64 {
        let (mut age, jitter) = (config.get_segment_age(), config.get_segment_jitter());
        if config.get_cleanup_policy().compacts() {
            age = age.min(config.get_max_compaction_lag()); // the active segment is never compacted
        }
        let drawn = *self.roll_jitter.get_or_insert_with(|| random_below(jitter.min(age)));
        whole_millis(age - drawn.min(age))
    }

    /// Returns the largest timestamp of the active segment's first batch.
    pub(in crate::log) fn first_timestamp(&self) -> Option<Timestamp> {
        match &self.segment_writer {
            Some(segment_writer) => segment_writer.first_timestamp(),
            None => self.active.reader().ok()?.first_timestamp(self.active.written_end()),
        }
    }
}

/// Returns a random duration below `limit`.
fn random_below(limit: Duration) -> Duration {
    let millis = limit.as_millis();
    Duration::from_millis(u64::try_from(random_uuid().as_u128() % millis.max(1)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_roll_jitter_varies_and_stays_below_its_limit() {
        assert_eq!(random_below(Duration::ZERO), Duration::ZERO);
        let drawn: Vec<_> = (0..100).map(|_| random_below(Duration::from_secs(1000))).collect();
        assert!(drawn.iter().all(|drawn| *drawn < Duration::from_secs(1000)));
        assert!(drawn.iter().any(|drawn| *drawn > Duration::from_secs(500)));
        assert!(drawn.iter().any(|drawn| *drawn < Duration::from_secs(500)));
    }
}
