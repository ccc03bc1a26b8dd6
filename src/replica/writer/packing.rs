//! Reading the bytes that the replica lacks from the segments of a cut, and uploading them in packs, one at a time.

use super::uploads::Uploads;
use crate::cap::Cap;
use crate::error::Result;
use crate::log::CutSegment;
use crate::record;
use crate::replica::format::{
    BatchesEnd, Extent, HEADER_LEN, INLINE_BYTES_MAX, Kind, ObjectId, PACK_BYTES_MAX, add_header,
};
use crate::replica::store::Objects;
use crate::topic::DirectoryImage;
use crate::types::{FilePos, Offset, TopicPartition};

/// The sizes at which the writer begins another pack, and its first one. Readers accept the format's limits in any case.
const PACK_BYTES: Cap<usize> = Cap::new(PACK_BYTES_MAX, 4096);
const INLINE_BYTES: Cap<usize> = Cap::new(INLINE_BYTES_MAX, 1024);

/// What has to be uploaded of one segment.
struct Work<'a> {
    partition: &'a TopicPartition,
    segment: CutSegment<'a>,
    /// The uploaded bytes that need a new pack.
    moved: Vec<Extent>,
    /// Where the new batches start.
    from: BatchesEnd,
}

/// Uploads what the point `point` needs of `image`. Returns the bytes that an increment has itself.
///
/// After an error, `uploads` has the packs that were finished, and the next call continues from there.
pub(super) fn upload_segments(
    objects: &Objects,
    uploads: &mut Uploads,
    image: &DirectoryImage,
    point: ObjectId,
) -> Result<Vec<u8>> {
    let segments =
        image.logs.iter().flat_map(|(partition, log)| log.cut.list_segments().map(move |it| (partition, it)));
    let segments = segments.filter_map(|(partition, it)| Some((partition, it, uploads.segment(partition, it.base())?)));
    let segments: Vec<_> = segments.collect();
    let new_bytes =
        segments.iter().map(|(_, local, uploaded)| u64::from(local.len.saturating_sub(uploaded.end.len))).sum();
    let kept = (point.kind == Kind::Manifest).then(|| uploads.packs_worth_keeping(new_bytes));
    let work = segments.into_iter().filter_map(|(partition, segment, uploaded)| {
        let moved = kept.iter().flat_map(|kept| uploaded.extents.iter().filter(|it| !kept.contains(&it.source)));
        let work = Work { partition, segment, moved: moved.copied().collect(), from: uploaded.end };
        (!work.moved.is_empty() || work.from.len < segment.len).then_some(work)
    });
    let work: Vec<_> = work.collect();
    let bytes_left = new_bytes + work.iter().flat_map(|work| &work.moved).map(|it| u64::from(it.len)).sum::<u64>();
    let mut packer = Packer { objects, uploads, bytes: Vec::new(), parts: Vec::new(), bytes_left };
    let mut buffer = Vec::new();
    work.iter().try_for_each(|work| packer.add_segment(work, &mut buffer))?;
    if point.kind == Kind::Manifest || INLINE_BYTES.get() < packer.len() {
        packer.upload_pack()?;
    }
    packer.assign_parts(point);
    packer.bytes.drain(..packer.bytes.len().min(HEADER_LEN));
    Ok(packer.bytes)
}

struct Packer<'a> {
    objects: &'a Objects,
    uploads: &'a mut Uploads,
    /// Room for a header, and then the bytes of `parts`. It is empty without parts.
    bytes: Vec<u8>,
    parts: Vec<Part<'a>>,
    bytes_left: u64,
}

/// Consecutive bytes of one segment in the pack.
struct Part<'a> {
    segment: (&'a TopicPartition, Offset),
    start: FilePos,
    len: u32,
    end: Option<BatchesEnd>,
}

impl<'a> Packer<'a> {
    fn len(&self) -> usize {
        self.bytes.len().saturating_sub(HEADER_LEN)
    }

    fn add_segment(&mut self, Work { partition, segment, moved, from }: &Work<'a>, buffer: &mut Vec<u8>) -> Result<()> {
        let (name, in_partition) =
            ((*partition, segment.base()), |error: crate::error::Error| error.in_partition(partition));
        let source = segment.open().map_err(in_partition)?;
        self.uploads.set_txn_index(partition, segment.base(), &source.txn_index);
        for extent in moved {
            source.read(buffer, extent.start..extent.end()).map_err(in_partition)?;
            if crc32fast::hash(buffer) != extent.crc {
                let reason =
                    format!("{} bytes from this position differ from those that the replica got earlier", extent.len);
                return Err(in_partition(segment.corruption_error(segment.base(), extent.start, reason)));
            }
            self.add(name, extent.start, buffer, None)?;
        }
        let mut from = if from.len == 0 { BatchesEnd { next_offset: segment.base(), ..*from } } else { *from };
        while from.len < segment.len {
            let (next_offset, last) = source.read_batches(buffer, from.len, from.next_offset).map_err(in_partition)?;
            let header = buffer.get(last as usize..last as usize + record::HEADER_LEN).unwrap_or_default();
            let (len, last_batch) = (from.len + buffer.len() as FilePos, from.len + last);
            let end = BatchesEnd { len, next_offset, last_batch, last_header_crc: crc32fast::hash(header) };
            for piece in buffer.chunks(PACK_BYTES.get()) {
                let start = from.len;
                from.len += piece.len() as FilePos;
                self.add(name, start, piece, (from.len == len).then_some(end))?;
            }
            from = end;
        }
        Ok(())
    }

    fn add(
        &mut self,
        segment: (&'a TopicPartition, Offset),
        start: FilePos,
        bytes: &[u8],
        end: Option<BatchesEnd>,
    ) -> Result<()> {
        if PACK_BYTES.get() < self.len() + bytes.len() {
            self.upload_pack()?;
        }
        if self.bytes.is_empty() {
            self.bytes.reserve_exact(HEADER_LEN + self.bytes_left.min(PACK_BYTES_MAX as u64) as usize);
            self.bytes.resize(HEADER_LEN, 0);
        }
        self.bytes.extend_from_slice(bytes);
        self.bytes_left = self.bytes_left.saturating_sub(bytes.len() as u64);
        let len = bytes.len() as u32;
        match self.parts.last_mut().filter(|last| last.segment == segment && last.start + last.len == start) {
            Some(last) => (last.len, last.end) = (last.len + len, end.or(last.end)),
            None => self.parts.push(Part { segment, start, len, end }),
        }
        Ok(())
    }

    fn upload_pack(&mut self) -> Result<()> {
        if self.parts.is_empty() {
            return Ok(());
        }
        let id = self.uploads.allocate_pack();
        let bytes = add_header(id, std::mem::take(&mut self.bytes), HEADER_LEN)?;
        let pack = self.objects.put(id, &bytes)?;
        self.uploads.add_pack(pack);
        record_parts(self.uploads, std::mem::take(&mut self.parts), id, &bytes);
        Ok(())
    }

    /// Records that the remaining parts are in the increment `point`.
    fn assign_parts(&mut self, point: ObjectId) {
        record_parts(self.uploads, std::mem::take(&mut self.parts), point, &self.bytes);
    }
}

fn record_parts(uploads: &mut Uploads, parts: Vec<Part<'_>>, source: ObjectId, object: &[u8]) {
    let mut position = 0;
    for Part { segment: (partition, base), start, len, end } in parts {
        let bytes = object.get(HEADER_LEN + position as usize..).and_then(|rest| rest.get(..len as usize));
        let crc = crc32fast::hash(bytes.unwrap_or_default());
        uploads.add_extent(partition, base, Extent { start, len, source, position, crc }, end);
        position += len;
    }
}
