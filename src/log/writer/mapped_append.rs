//! The short way of an append: a small batch is stored where its readers find it, without a system call.
//!
//! It is there where no sync is promised. What an append has to look at otherwise, the settings, the age and the room of the
//! segment, is looked at once, when the [window](crate::sys::Window) is opened, and holds until that is closed: by a roll, by
//! other settings, at the close of the log, and when it was not used for a while.

use super::{Appended, Writer};
use crate::log::Log;
use crate::record::{self, BatchHeader};
use crate::segment::{STORED_MAX, SegmentWriter};
use crate::types::{Durability, Offset, Timestamp, TimestampType};

/// Small batches that are written before the others are stored: to open a window costs as much as some of them.
const WRITTEN_MIN: u32 = 8;

/// Which batches may be stored, while there is a window.
#[derive(Debug, Default)]
pub(super) struct Storing {
    /// Bytes that a batch may have: 0 where none may be stored.
    size_max: usize,
    /// The largest timestamp that does not make the segment roll.
    timestamp_max: Timestamp,
    /// Whether batches get the time of their append.
    stamps: bool,
    /// Whether something was stored since somebody asked.
    is_used: bool,
    /// Small batches that were written since then.
    written: u32,
}

/// The window has no room for a batch.
struct Full;

impl Log {
    /// Appends a batch if it can be stored at once: without a system call, and without waiting for anybody. Returns its offset.
    #[inline]
    pub(crate) fn try_store(&self, batch: &mut [u8], now: Timestamp) -> Option<Offset> {
        let mut writer = self.writer.try_lock()?;
        if writer.storing.stamps {
            return None; // the caller would not learn of the time
        }
        self.store_by(&mut writer, batch, now)?.ok()
    }

    /// Appends a batch if it may be stored.
    #[inline]
    pub(super) fn store(&self, batch: &mut [u8], now: Timestamp) -> Option<Appended> {
        let mut writer = self.writer.lock();
        let stamps = writer.storing.stamps;
        if stamps {
            record::stamp_log_append_time(batch, now);
        }
        let base_offset = match self.store_by(&mut writer, batch, now)? {
            Ok(base_offset) => base_offset,
            Err(Full) => {
                self.open_window(&mut writer);
                if writer.storing.stamps != stamps {
                    return None;
                }
                self.store_by(&mut writer, batch, now)?.ok()?
            }
        };
        let end = BatchHeader::of_whole(batch).map_or(base_offset, BatchHeader::next_offset);
        Some(Appended { base_offset, end, log_append_time: stamps.then_some(now), rolled: false, is_duplicate: false })
    }

    /// Returns the offset of the batch, and `None` for one that has to be written.
    #[inline]
    fn store_by(&self, writer: &mut Writer, batch: &mut [u8], now: Timestamp) -> Option<Result<Offset, Full>> {
        let Writer { active, writing: Some(writing), storing, producers, .. } = writer else { return None };
        if storing.size_max < batch.len() || self.failure.get().is_some() {
            return None;
        }
        let base_offset = active.written().offset;
        record::assign(batch, base_offset, self.epochs.latest());
        let header = BatchHeader::of_whole(batch)?;
        if storing.timestamp_max < header.max_timestamp() {
            return None;
        }
        let producer = match header.producer_id() {
            Some(_) => Some(producers.expecting(header)?), // others are checked, or answered with what they repeat
            None => None,
        };
        if !active.store(writing, batch, header) {
            return Some(Err(Full));
        }
        producer.into_iter().for_each(|producer| producer.note(header, now));
        storing.is_used = true;
        self.place.usage.add_appended(batch.len() as u64);
        Some(Ok(base_offset))
    }

    /// Takes note of a batch that was written: after some small ones those that follow are stored.
    pub(super) fn note_written(&self, writer: &mut Writer, size: usize) {
        if size > STORED_MAX as usize {
            return writer.stop_storing(); // it may have gone past the window, and the next one costs as much again
        }
        let storing = &mut writer.storing;
        storing.written = storing.written.saturating_add(1);
        if storing.written == WRITTEN_MIN {
            self.open_window(writer);
        }
    }

    /// Opens a window, if the settings and the disk allow it.
    #[cold]
    fn open_window(&self, writer: &mut Writer) {
        writer.stop_storing();
        writer.storing.written = WRITTEN_MIN; // not tried again soon where there cannot be one
        let config = self.config();
        if self.is_large_for_queue(writer.end().file_pos) {
            return; // the next batch is written, which rolls the segment
        }
        self.grow_workspace(usize::MAX); // stored batches are not counted
        // The reserve comes first: what room there is belongs to others.
        let may_store =
            config.get_durability() == Durability::Os && !writer.must_roll && self.place.reserve.make_whole().is_ok();
        let timestamp_max = self.timestamp_max(writer);
        let Writer { active, writing, storing, .. } = writer;
        let (Some(timestamp_max), Some(writing)) = (timestamp_max.filter(|_| may_store), writing) else {
            return;
        };
        // The window lies within the segment's room, which a smaller `segment.bytes` takes away.
        let is_possible = writing.capacity() <= self.segment_bytes() && writing.has_windows();
        if is_possible && active.open_window(writing).is_ok() {
            let size_max = config.get_max_message_bytes().min(STORED_MAX as usize);
            let stamps = config.get_message_timestamp_type() == TimestampType::LogAppendTime;
            *storing = Storing { size_max, timestamp_max, stamps, is_used: true, written: 0 };
        }
    }

    /// Closes a window that was not used since the last call, and keeps the next ones small where little is appended.
    pub(super) fn close_idle_window(&self, writer: &mut Writer) {
        if !std::mem::take(&mut writer.storing.is_used) {
            writer.stop_storing(); // where there was none, it is tried again
        }
        if !writer.closed && self.failure.get().is_none() {
            writer.writing.iter_mut().for_each(SegmentWriter::slow_down);
        }
    }
}

impl Writer {
    /// Has the next batches written, until there is a new window.
    pub(in crate::log) fn stop_storing(&mut self) {
        self.storing = Storing::default();
        if let Some(writing) = &mut self.writing {
            writing.close_window();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::TopicConfig;
    use crate::log::{FetchBudget, LeftBy, LogPlace};
    use crate::record::{BatchBuilder, Compression};
    use crate::sync::Arc;
    use crate::sys::{OpenFiles, RealDisk};
    use crate::types::{ReadMode, TopicPartition};

    fn open(dir: &Path, mode: ReadMode, config: &TopicConfig) -> Log {
        let place = LogPlace {
            partition: TopicPartition::new("t", 0),
            dir: dir.into(),
            disk: Arc::new(RealDisk::reading(mode)),
            open_files: OpenFiles::with_mode(mode, 8, 8),
            usage: Arc::default(),
            reserve: Arc::default(),
            uses_reserve: false,
            config: config.clone(),
            gaps_below: Offset::MAX,
        };
        Log::open(place, LeftBy::Crash).unwrap().0
    }

    /// A batch of one record, of a producer that numbers its records.
    fn append(log: &Log, number: i32, timestamp: Timestamp, len: usize) -> Appended {
        let mut builder = BatchBuilder::new();
        builder.push(timestamp, None, Some(&vec![number as u8; len]), std::iter::empty());
        builder.set_producer(7, 0, number);
        log.append(builder.finish(Compression::None, None).unwrap(), timestamp).unwrap()
    }

    fn is_storing(log: &Log) -> bool {
        log.writer.lock().storing.size_max > 0
    }

    fn values(log: &Log) -> Vec<(u8, usize)> {
        let records = log.fetch(0, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
        records.iter().map(|record| record.value().map(|value| (value[0], value.len())).unwrap()).collect()
    }

    /// Small batches, one that is too large for a window, rolls by size and by time.
    fn fill(log: &Log) {
        for number in 0..200 {
            let len = if number == 50 { STORED_MAX as usize + 1 } else { 40 + number as usize };
            let timestamp = if number < 120 { 1000 } else { 1_000_000 };
            assert_eq!(append(log, number, timestamp, len).base_offset, Offset::from(number));
        }
    }

    fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
        let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
        let mut files: Vec<_> = entries
            .map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap()))
            .collect();
        files.sort_unstable();
        files
    }

    #[test]
    fn what_is_stored_is_what_would_be_written() {
        let config = TopicConfig::new().durability(Durability::Os).internal_segment_bytes(30_000);
        let config = config.segment_age(std::time::Duration::from_secs(60));
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let modes = [ReadMode::Mmap, ReadMode::Pread]; // the latter maps nothing, so that it has no windows
        let [stored, written] = [0, 1].map(|at| open(dirs[at].path(), modes[at], &config));
        fill(&stored);
        fill(&written);
        assert!(!is_storing(&written));
        assert_eq!(values(&stored), values(&written));
        assert_eq!((stored.log_end(), stored.size()), (written.log_end(), written.size()));
        stored.close().unwrap();
        written.close().unwrap();
        assert!(files(dirs[0].path()) == files(dirs[1].path()), "batches, indexes, checkpoints, without any room");
    }

    /// As a process leaves it that is killed.
    #[test]
    fn what_was_stored_is_found_by_the_next_process() {
        let dir = tempfile::tempdir().unwrap();
        let config = TopicConfig::new().durability(Durability::Os);
        let log = open(dir.path(), ReadMode::Mmap, &config);
        (0..100).for_each(|number| _ = append(&log, number, 1000, 100));
        let has_windows = is_storing(&log);
        drop(log);
        let len = std::fs::metadata(dir.path().join("00000000000000000000.log")).unwrap().len();
        let log = open(dir.path(), ReadMode::Mmap, &config);
        assert_eq!((log.log_end(), values(&log).len()), (100, 100));
        assert!(!has_windows || log.size() < len, "there was room behind it");
        assert_eq!(append(&log, 100, 1000, 100).base_offset, 100);
    }

    #[test]
    fn a_window_is_there_while_it_is_used_and_no_sync_is_promised() {
        let dir = tempfile::tempdir().unwrap();
        let config = TopicConfig::new().durability(Durability::Os);
        let log = open(dir.path(), ReadMode::Mmap, &config);
        append(&log, 0, 1000, 100);
        assert!(!is_storing(&log), "the first ones are written");
        let append_some = |log: &Log| {
            let next = log.log_end() as i32;
            (next..next + 20).for_each(|number| _ = append(log, number, 1000, 100));
            is_storing(log)
        };
        if !append_some(&log) {
            println!("skipped: nothing is stored on the file system of the temporary files");
            return;
        }
        log.roll_by_clock(1000).unwrap();
        assert!(is_storing(&log));
        log.roll_by_clock(1000).unwrap();
        assert!(!is_storing(&log), "it was not used between two looks");
        let len = std::fs::metadata(dir.path().join("00000000000000000000.log")).unwrap().len();
        assert_eq!(len, log.size(), "its room is for others");
        assert!(append_some(&log));
        log.alter(&Arc::new(config.clone().durability(Durability::Fsync)));
        assert!(!append_some(&log));
        assert_eq!(log.high_watermark(), 41, "what comes now waits for a sync");
        log.alter(&Arc::new(config));
        assert!(append_some(&log));
        log.fail(crate::error::Error::storage("a sync failed"));
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(b"x"), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000).unwrap_err();
        assert_eq!(log.log_end(), 81);
    }

    #[test]
    fn what_a_large_batch_leaves_of_a_window_goes_back_too() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), ReadMode::Mmap, &TopicConfig::new().durability(Durability::Os));
        (0..20).for_each(|number| _ = append(&log, number, 1000, 100));
        let len = || std::fs::metadata(dir.path().join("00000000000000000000.log")).unwrap().len();
        let has_windows = is_storing(&log);
        append(&log, 20, 1000, 20_000);
        assert!(!has_windows || log.size() < len(), "there is room behind it");
        log.roll_by_clock(1000).unwrap();
        assert_eq!(len(), log.size());
    }

    #[test]
    fn what_is_stored_gets_the_time_of_its_append_where_the_topic_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let config = TopicConfig::new().durability(Durability::Os);
        let log = open(dir.path(), ReadMode::Mmap, &config.message_timestamp_type(TimestampType::LogAppendTime));
        for number in 0..30 {
            let now = 5000 + Timestamp::from(number);
            let mut builder = BatchBuilder::new();
            builder.push(1, None, Some(b"x"), std::iter::empty());
            let appended = log.append(builder.finish(Compression::None, None).unwrap(), now).unwrap();
            assert_eq!((appended.base_offset, appended.log_append_time), (Offset::from(number), Some(now)));
        }
        let records = log.fetch(0, FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
        assert!(records.iter().map(|record| record.timestamp()).eq(5000..5030));
    }

    /// A repeat of one that was stored is answered as always.
    #[test]
    fn producers_are_told_of_what_was_stored() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), ReadMode::Mmap, &TopicConfig::new().durability(Durability::Os));
        (0..30).for_each(|number| _ = append(&log, number, 1000, 100));
        let repeated = append(&log, 27, 1000, 100);
        assert_eq!((repeated.is_duplicate, repeated.base_offset, log.log_end()), (true, 27, 30));
        assert_eq!(append(&log, 30, 1000, 100).base_offset, 30);
    }
}
