//! The durable content of one simulated file, and its unsynced changes.

use std::collections::BTreeMap;
use std::ops::Range;

use super::cut::SurvivalOdds;
use crate::sync::Arc;
use crate::types::SeededRandom;
use crate::types::resize_with_zeros;

/// Size of a page, the unit in which the page cache writes back and evicts data.
const PAGE_BYTES: u64 = 4096;

/// Size of a sector, the unit that the device writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The state of one file on the simulated device.
#[derive(Debug, Default)]
pub(super) struct FileContent {
    /// The content that syncs have made durable.
    durable_bytes: Vec<u8>,
    /// Old bytes on the device that lie beyond the end of the file, within its last block. Reads do not return them,
    /// and writing that block erases them.
    stale_bytes_past_eof: Vec<u8>,
    /// The changes since the last successful sync, by page number and in order.
    unsynced_page_changes: BTreeMap<u64, Vec<PageChange>>,
    /// The lengths that the file has had since the last sync.
    lengths_since_sync: Vec<u64>,
    /// The file's current length, as the process sees it.
    len: u64,
}

/// A change within one page.
#[derive(Debug)]
struct PageChange {
    start: u64,
    end: u64,
    /// The buffer that was written, and the index in it at which this page's part starts. `None` if this change is a
    /// truncation; the truncated range reads as zeros if the file grows again.
    bytes: Option<(Arc<[u8]>, usize)>,
    /// Whether the next sync writes this change. A failed sync clears the flag, and the change may or may not be on the
    /// device.
    dirty: bool,
}

impl FileContent {
    pub(super) fn from_durable_bytes(bytes: &[u8]) -> Self {
        FileContent { durable_bytes: bytes.to_vec(), len: bytes.len() as u64, ..FileContent::default() }
    }

    pub(super) fn set_stale_bytes_past_eof(&mut self, bytes: &[u8]) {
        self.stale_bytes_past_eof = bytes.to_vec();
    }

    pub(super) fn write(&mut self, pos: u64, bytes: &Arc<[u8]>) {
        let end = pos + bytes.len() as u64;
        let mut start = pos;
        while start < end {
            let page = start / PAGE_BYTES;
            let change_end = end.min((page + 1) * PAGE_BYTES);
            let from = (start - pos) as usize;
            self.add_page_change(
                page,
                PageChange { start, end: change_end, bytes: Some((Arc::clone(bytes), from)), dirty: true },
            );
            start = change_end;
        }
        self.grow(end);
    }

    /// Records an unsynced change to `page`. Also marks the page's earlier changes dirty again, so that the next sync
    /// writes those that a failed sync skipped.
    fn add_page_change(&mut self, page: u64, change: PageChange) {
        let changes = self.unsynced_page_changes.entry(page).or_default();
        for earlier in changes.iter_mut() {
            earlier.dirty = true;
        }
        changes.push(change);
    }

    fn grow(&mut self, len: u64) {
        if self.len < len {
            self.len = len;
            self.lengths_since_sync.push(len);
        }
    }

    pub(super) fn set_len(&mut self, len: u64) {
        if self.len <= len {
            return self.grow(len);
        }
        let stable_end = self.durable_bytes.len() as u64;
        let end = self.lengths_since_sync.iter().copied().chain([stable_end]).max().unwrap_or(0);
        for page in len / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
            let (start, end) = (len.max(page * PAGE_BYTES), (page + 1) * PAGE_BYTES);
            if self.unsynced_page_changes.contains_key(&page) || start < stable_end {
                self.add_page_change(page, PageChange { start, end, bytes: None, dirty: true });
            }
        }
        self.len = len;
        self.lengths_since_sync.push(len);
    }

    pub(super) fn sync(&mut self) {
        let stable_len = self.durable_bytes.len() as u64;
        let last_block = self.unsynced_page_changes.get(&(stable_len / PAGE_BYTES));
        if self.len != stable_len || last_block.is_some_and(|changes| changes.iter().any(|change| change.dirty)) {
            self.stale_bytes_past_eof.clear();
        }
        let longest = self.len.max(self.durable_bytes.len() as u64);
        resize_with_zeros(&mut self.durable_bytes, longest as usize);
        for changes in self.unsynced_page_changes.values_mut() {
            for change in changes.iter().filter(|change| change.dirty) {
                change.apply(&mut self.durable_bytes, change.start..change.end);
            }
            changes.retain(|change| !change.dirty);
        }
        self.unsynced_page_changes.retain(|_, changes| !changes.is_empty());
        resize_with_zeros(&mut self.durable_bytes, self.len as usize);
        self.lengths_since_sync.clear();
    }

    /// Returns the content that a direct read sees. The kernel first writes back dirty pages, which does not make them
    /// durable.
    pub(super) fn content_after_write_back(&self) -> Vec<u8> {
        let mut content = self.durable_bytes.clone();
        resize_with_zeros(&mut content, self.len as usize);
        for change in self.unsynced_page_changes.values().flatten().filter(|change| change.dirty) {
            change.apply(&mut content, change.start..change.end);
        }
        content
    }

    /// Marks all written pages clean, as a failed write-back does. Truncations stay pending, because they are metadata.
    pub(super) fn fail_write_back(&mut self) {
        for change in self.unsynced_page_changes.values_mut().flatten() {
            change.dirty &= change.bytes.is_none();
        }
    }

    /// Returns whether the page cache has changes that a failed write-back has kept from the device.
    pub(super) fn has_lost_writes(&self) -> bool {
        self.unsynced_page_changes.values().flatten().any(|change| !change.dirty)
    }

    /// Simulates evicting the file's clean pages from the page cache. This loses the changes that a failed write-back
    /// marked clean without writing them. Returns the file position and the on-device content of each page that lost
    /// changes.
    pub(super) fn drop_cache(&mut self) -> Vec<(u64, Vec<u8>)> {
        let mut dropped = Vec::new();
        self.unsynced_page_changes.retain(|page, changes| {
            let is_dirty = changes.iter().any(|change| change.dirty);
            if !is_dirty {
                dropped.push(*page);
            }
            is_dirty
        });
        let on_device = |page: u64| {
            let (start, end) = (page * PAGE_BYTES, ((page + 1) * PAGE_BYTES).min(self.len));
            let byte = |at: u64| self.durable_bytes.get(at as usize).copied().unwrap_or(0);
            (start < end).then(|| (start, (start..end).map(byte).collect()))
        };
        dropped.into_iter().filter_map(on_device).collect()
    }

    /// Simulates a power loss. Returns the surviving content, and the rest of the file's last block.
    pub(super) fn after_power_loss(&self, chance: SurvivalOdds, random: &mut SeededRandom) -> (Vec<u8>, Vec<u8>) {
        let stable_len = self.durable_bytes.len() as u64;
        let len = match chance.file_len_eighths {
            0 => stable_len,
            8 => self.len,
            _ if random.chance(chance.file_len_eighths) => self.len,
            _ => match random.below(self.lengths_since_sync.len() + 1) {
                0 => stable_len,
                at => self.lengths_since_sync.get(at - 1).copied().unwrap_or(stable_len),
            },
        };
        let mut content = [&*self.durable_bytes, &self.stale_bytes_past_eof].concat();
        let stale_end = content.len() as u64;
        resize_with_zeros(&mut content, len.next_multiple_of(PAGE_BYTES) as usize);
        // Use a separate random generator for the bytes beyond the end of the file, so that they do not influence the
        // random choices for the file's content.
        let mut beyond_end = SeededRandom::new(len, stable_len ^ chance.content_eighths);
        for (page, changes) in &self.unsynced_page_changes {
            for sector in 0..PAGE_BYTES / SECTOR_BYTES {
                let start = page * PAGE_BYTES + sector * SECTOR_BYTES;
                let range = start..start + SECTOR_BYTES;
                let touching = || changes.iter().filter(|change| change.start < range.end && range.start < change.end);
                let count = touching().count();
                if count == 0 || content.len() as u64 <= start {
                    continue;
                }
                let random = if len <= start { &mut beyond_end } else { &mut *random };
                let survive = if random.chance(chance.content_eighths) { count } else { random.below(count) };
                let survive = if chance.content_eighths == 0 { 0 } else { survive };
                if survive == 0
                    && stable_len <= start
                    && start < len
                    && chance.unwritten_sectors_may_hold_garbage
                    && random.chance(2)
                {
                    content[start as usize..range.end.min(len) as usize].fill_with(|| random.next() as u8);
                }
                if survive > 0 {
                    // This sector was written from the page cache, which has zeros where the device had stale bytes
                    // beyond the end of the file.
                    let stale = start.max(stable_len) as usize..range.end.min(stale_end) as usize;
                    content.get_mut(stale).unwrap_or_default().fill(0);
                }
                for change in touching().take(survive) {
                    change.apply(&mut content, range.clone());
                }
            }
        }
        let tail = content.split_off(len as usize);
        (content, tail)
    }
}

impl PageChange {
    /// Applies the part of this change that lies within both `range` and `content`.
    fn apply(&self, content: &mut [u8], range: Range<u64>) {
        let start = self.start.max(range.start);
        let end = self.end.min(range.end).min(content.len() as u64);
        if end <= start {
            return;
        }
        let Some(target) = content.get_mut(start as usize..end as usize) else { return };
        match &self.bytes {
            None => target.fill(0),
            Some((bytes, from)) => {
                let from = from + (start - self.start) as usize;
                if let Some(source) = bytes.get(from..from + target.len()) {
                    target.copy_from_slice(source);
                }
            }
        }
    }
}
