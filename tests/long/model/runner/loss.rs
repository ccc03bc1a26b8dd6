//! Simulated crash damage to a partition's files, and its expected effect on the log.

use std::path::{Path, PathBuf};

use thalweg::Offset;

use super::directory::{CHECKPOINT, Files};
use super::log::Log;
use super::op::{AfterLoss, InjectedBug};

/// The values in a partition's checkpoint file.
#[derive(Clone, Copy, Debug)]
pub struct Checkpoint {
    pub recovery_point: Offset,
    pub log_start: Offset,
    active_base: Offset,
}

impl Checkpoint {
    pub fn of(partition: &Path, files: &Files) -> Self {
        let text = std::str::from_utf8(&files[&partition.join(CHECKPOINT)]).unwrap();
        let value = |key: &str| -> Offset {
            text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok()).unwrap()
        };
        Checkpoint {
            recovery_point: value("recovery-point"),
            log_start: value("log-start-offset"),
            active_base: value("active-base"),
        }
    }
}

impl Log {
    /// Writes invalid bytes after a partition's last batch. Returns the number of bytes that recovery should truncate.
    pub fn tear(&self, partition: &Path, files: &mut Files, bytes: &[u8]) -> usize {
        let mut torn = bytes.to_vec();
        if let Some(magic) = torn.get_mut(16) {
            *magic = 9;
        }
        let segment = self.segments.last().unwrap();
        let content = files.get_mut(&log_path(partition, segment.base)).unwrap();
        let len = content.len().max(segment.size() + torn.len());
        content.truncate(segment.size());
        content.extend_from_slice(&torn);
        content.resize(len, 0);
        self.truncated_len(content, segment.size())
    }

    /// Returns how many bytes recovery reports as truncated from a file whose batches end at `end`. Preallocated zeros
    /// do not count.
    fn truncated_len(&self, content: &[u8], end: usize) -> usize {
        let zeros = content[end..].iter().rev().take_while(|byte| **byte == 0).count();
        match end + zeros == content.len() {
            true => 0,
            false => (content.len() - zeros).next_multiple_of(4096).min(content.len()) - end,
        }
    }

    /// Restores the files of the last `count` removed segments, except the index files of the first, which are deleted
    /// earlier. The model is unchanged, because opening the log deletes everything below its start again.
    pub fn restore_removed_segments(&self, partition: &Path, files: &mut Files, before: &Files, count: usize) {
        let kept_count = self.removed.len() - count % (self.removed.len() + 1);
        for (number, segment) in self.removed[kept_count..].iter().enumerate() {
            let log = log_path(partition, segment.base);
            for extension in if number == 0 { &["log"][..] } else { &EXTENSIONS } {
                let path = log.with_extension(extension);
                if let Some(content) = before.get(&path) {
                    let mut content = content.clone();
                    if extension == &"log" {
                        content.truncate(segment.size()); // the segment was trimmed before it was removed
                    }
                    files.insert(path, content);
                }
            }
        }
    }

    /// Removes the last `missing` bytes of the log, but none that belong to records below `durable_end`. The model keeps
    /// the complete batches before the first missing byte. Returns the number of bytes that recovery should truncate.
    pub fn lose(
        &mut self,
        partition: &Path,
        files: &mut Files,
        durable_end: Offset,
        missing: usize,
        after_loss: AfterLoss,
    ) -> usize {
        let durable_len: usize = self.batches().filter(|batch| batch.base < durable_end).map(|batch| batch.size).sum();
        let at = self.size().saturating_sub(missing).max(durable_len);
        let (number, file_pos) = self.locate_byte(at);
        let path = |base: Offset| log_path(partition, base);
        let next_bases: Vec<_> = self.segments[number + 1..].iter().map(|segment| segment.base).collect();
        if after_loss != AfterLoss::Segments {
            next_bases.iter().for_each(|base| remove_segment(files, path(*base)));
        }

        let content = files.get_mut(&path(self.segments[number].base)).unwrap();
        let whole_len = match after_loss {
            AfterLoss::Zeros => zero(content, file_pos),
            _ => {
                content.truncate(file_pos);
                file_pos
            }
        };
        let is_empty = content.is_empty();
        let mut cut_len = 0;
        if after_loss == AfterLoss::Segments {
            cut_len += next_bases.iter().map(|base| self.truncated_len(&files[&path(*base)], 0)).sum::<usize>();
        }
        let kept_len = self.keep(number, whole_len);
        let content = &files[&path(self.segments[number].base)];
        let is_hole = after_loss == AfterLoss::Segments && next_bases.first().is_some_and(|next| self.end() < *next);
        cut_len += match is_hole && content[kept_len..].iter().all(|byte| *byte == 0) {
            true => content.len() - kept_len, // these zeros are a hole, not preallocation
            false => self.truncated_len(content, kept_len),
        };
        // An empty file between others is not part of the log. An empty last file may also never have been created, unless
        // the checkpoint names it, because the name is synced first.
        let is_name_durable = self.segments[number].base <= Checkpoint::of(partition, files).active_base;
        let never_arrived = after_loss == AfterLoss::Nothing && at.is_multiple_of(2) && !is_name_durable;
        if is_empty && number > 0 && (never_arrived || (after_loss == AfterLoss::Segments && !next_bases.is_empty())) {
            let segment = self.segments.pop().unwrap();
            if never_arrived {
                remove_segment(files, path(segment.base));
            } else {
                let before = self.segments.last().unwrap();
                cut_len += files[&path(before.base)].len() - before.size(); // the hole starts here, so its zeros count too
            }
        }
        cut_len
    }

    /// Returns the segment index and file position of byte `at` of the log.
    fn locate_byte(&self, at: usize) -> (usize, usize) {
        let mut file_pos = at;
        for (number, segment) in self.segments.iter().enumerate() {
            if file_pos < segment.size() || number + 1 == self.segments.len() {
                return (number, file_pos);
            }
            file_pos -= segment.size();
        }
        unreachable!("a log always has a segment")
    }

    /// Truncates the model to the first `whole_len` bytes of segment `number`. Returns the size of the complete batches
    /// in them.
    fn keep(&mut self, number: usize, whole_len: usize) -> usize {
        self.segments.truncate(number + 1);
        let segment = self.segments.last_mut().unwrap();
        let mut kept_len = 0;
        let is_whole = |batch: &&super::record::Batch| {
            let fits = kept_len + batch.size <= whole_len;
            kept_len += if fits { batch.size } else { 0 };
            fits
        };
        let count = segment.batches.iter().take_while(is_whole).count();
        segment.batches.truncate(count);
        let end = segment.end() as usize;
        if self.injected_bug != InjectedBug::CrashLosesNothing {
            self.records.truncate(end);
        }
        kept_len
    }
}

/// Overwrites `content` with zeros from `from` onward. Returns the length of the prefix that is unchanged.
fn zero(content: &mut [u8], from: usize) -> usize {
    let same_len = content[from..].iter().take_while(|byte| **byte == 0).count();
    content[from..].fill(0);
    from + same_len
}

fn log_path(partition: &Path, base: Offset) -> PathBuf {
    partition.join(format!("{base:020}.log"))
}

/// The file extensions of a segment.
const EXTENSIONS: [&str; 3] = ["log", "index", "timeindex"];

fn remove_segment(files: &mut Files, log: PathBuf) {
    for extension in EXTENSIONS {
        files.remove(&log.with_extension(extension));
    }
}
