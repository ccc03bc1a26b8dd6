//! Background syncs that leave the device to commits.
//!
//! A sync queues all dirty pages of its file at once, and a commit that arrives meanwhile waits behind them. If they are first
//! written one piece at a time, a commit waits for one piece at most.

use std::io;
use std::ops::Range;

use crate::sync::{AtomicU32, Ordering};
use crate::sys::disk::DiskFile;

/// The smallest piece takes about as long as a commit. A large file needs larger ones to use the device's bandwidth.
const PIECE_BYTES_MIN_MAX: [u64; 2] = [64 << 10, 256 << 10];

/// Counts the syncs that callers have waited for. While it does not change, background syncs need not be considerate.
#[derive(Debug, Default)]
pub(crate) struct CommitCounter(AtomicU32);

impl CommitCounter {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Writes all but the last piece of `range` to the device, ahead of a sync. An error counts as one of that sync.
pub(super) fn write_back_in_pieces(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    leading_pieces(range).try_for_each(|piece| file.write_back(piece))
}

fn leading_pieces(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let [min, max] = PIECE_BYTES_MIN_MAX;
    let len = (range.end.saturating_sub(range.start) / 128).next_multiple_of(min).clamp(min, max);
    (range.start / min * min..range.end.saturating_sub(len)).step_by(len as usize).map(move |start| start..start + len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_contiguous_and_leave_at_most_one_to_the_sync() {
        assert_eq!(leading_pieces(100..60_000).count(), 0);
        for (range, len) in [(70_000..1 << 20, 64 << 10), (0..1 << 30, 256 << 10)] {
            let pieces = Vec::from_iter(leading_pieces(range.clone()));
            assert!(pieces.windows(2).all(|pair| pair[0].end == pair[1].start && pair[0].end - pair[0].start == len));
            assert!(pieces[0].contains(&range.start) && (1..=len).contains(&(range.end - pieces.last().unwrap().end)));
        }
    }
}
