//! Fast recovery after a process kill, when everything that the process wrote is still in the page cache.
//!
//! After the recovery point, only the batch headers are scanned. The last batch of each segment is verified in full,
//! because its write may have been interrupted. If the files show anything that a process kill cannot explain, full
//! recovery runs instead.
//!
//! None of this data is known to be on disk; see [`unverified_tail`](super::unverified_tail). With durability `fsync`,
//! readers may see only durable data, so full recovery always runs.

use super::recover::{LeftBy, Recovering};
use super::report::Cut;
use super::unverified_tail::Part;
use crate::error::Result;
use crate::segment::{
    Damage, End, ScanOffsets, Segment, SegmentFile, SegmentPlace, Skim, holds_batch_behind, scan, skim,
};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::{Durability, FilePos, Offset};

/// The sealed segments and the active segment of a log, and the ranges of them that may be only in the page cache.
pub(in crate::log) type Believed = ((Vec<Arc<Segment>>, Arc<Segment>), Vec<Part>);

/// A segment whose batch headers have been scanned.
struct Skimmed {
    /// The start of the batches that are not known to be on disk.
    from: End,
    end: End,
    skim: Skim,
    file: Arc<dyn DiskFile>,
}

impl Recovering<'_> {
    /// Recovers the log from the page cache after a process kill. Returns `None` if full recovery is needed.
    pub(in crate::log) fn believe_cache(&mut self, all: &[(Offset, FilePos)]) -> Result<Option<Believed>> {
        let shows_durable_only = self.place.config.get_durability() == Durability::Fsync;
        let is_whole = !self.stale && self.recovery.leftovers == 0;
        let checkpoint = self.checkpoint.filter(|_| self.left_by == LeftBy::Kill && is_whole && !shows_durable_only);
        let Some(checkpoint) = checkpoint else { return Ok(None) };
        if !self.place.disk.is_on_mount_of_parent(&self.place.dir) {
            return Ok(None); // only the data directory's mount is known to be unchanged
        }
        let (finished, rest) = all.split_at(checkpoint.first_unfinished(all.iter().map(|(base, _)| *base)));
        let mut segments = self.open_unscanned(finished, rest.first().map_or(0, |(base, _)| *base));
        let (mut parts, mut skims, scanned_before) = (Vec::new(), Vec::new(), self.recovery.scanned_bytes);
        for (at, (base, len)) in rest.iter().enumerate() {
            let (place, next_base) = (self.place.segment(*base), rest.get(at + 1).map(|(base, _)| *base));
            let Some(found) = self.believe_segment(&place, *len, next_base)? else {
                self.recovery.scanned_bytes = scanned_before;
                return Ok(None);
            };
            let Skimmed { from, mut end, skim, file } = found;
            let is_cut = end.file_pos < *len;
            skims.push((place.clone(), end.file_pos, skim, is_cut.then_some(file)));
            end.offset = next_base.unwrap_or(end.offset); // after compaction, the next segment may start later
            let segment = Arc::new(Segment::open(place, end));
            // The names of older segments were synced together with the checkpoint.
            let is_new = checkpoint.active_base < *base;
            if is_new {
                segment.forget_entry();
            }
            if is_new || is_cut || from.file_pos < end.file_pos {
                parts.push(Part { segment: Arc::clone(&segment), from, end });
            }
            segments.push(segment);
        }
        let Some(active) = segments.pop() else { return Ok(None) };
        // No file is modified until all segments have been accepted.
        for (place, len, skim, file) in skims {
            // Removes a preallocated tail, or a torn batch that no reader has seen. A power cut before the next sync
            // can bring it back, but full recovery then scans from the recovery point.
            let cut = file.map_or(Ok(()), |file| file.set_len(u64::from(len)));
            cut.map_err(|error| self.refused("truncate the segment", &place.path(SegmentFile::Log), error))?;
            skim.write_indexes(&place, len);
        }
        self.is_closed = false;
        Ok(Some(((segments, active), parts)))
    }

    fn believe_segment(
        &mut self,
        place: &SegmentPlace,
        len: FilePos,
        next_base: Option<Offset>,
    ) -> Result<Option<Skimmed>> {
        let path = place.path(SegmentFile::Log);
        let refused = |error| self.refused("read the segment", &path, error);
        let from = self.anchor(place.base).unwrap_or(End { offset: place.base, file_pos: 0 });
        if len < from.file_pos {
            return Ok(None);
        }
        let file = place.disk.open(&path, OpenMode::Write).map_err(refused)?;
        let mut skim = skim(place, &file, from, len).map_err(refused)?;
        let last = skim.last;
        let offsets = ScanOffsets { base: place.base, from: last.offset, gaps_below: place.gaps_below };
        let found = scan(&*file, last.file_pos..len, offsets, |file_pos, batch| skim.note(place, file_pos, batch))
            .map_err(refused)?;
        let end = End { offset: found.next_offset, file_pos: found.valid_end };
        let is_torn = found.damage == Some(Damage::Torn);
        let is_as_left = match (found.damage, next_base) {
            (None | Some(Damage::Zeros), Some(next)) => self.judge().leads_to(end.offset, next),
            (None | Some(Damage::Zeros), None) => self.judge().vouched_for() <= end.offset,
            (Some(Damage::Torn), None) => {
                let range = end.file_pos..len;
                let holds_more = holds_batch_behind(&*file, range, place.base, end.offset).map_err(refused)?;
                self.judge().vouched_for() <= end.offset && !holds_more
            }
            _ => false,
        };
        if !is_as_left {
            return Ok(None);
        }
        let data_end = self.without_room(&found, len);
        if is_torn {
            self.recovery.cut = Some(Cut {
                file_pos: u64::from(end.file_pos),
                bytes: u64::from(data_end - end.file_pos),
                log_end: end.offset,
                file: path,
                reason: Damage::Torn.to_string(),
                kept_in: Vec::new(),
            });
        }
        self.recovery.scanned_bytes += u64::from(data_end - last.file_pos);
        Ok(Some(Skimmed { from, end, skim, file }))
    }
}
