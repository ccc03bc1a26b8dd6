//! Filling packs from the segments of a cut: with the bytes that the replica lacks, or with those that move out of other objects.

use bytes::Bytes;
use uuid::Uuid;

use super::shared::Shared;
use super::state::State;
use super::uploads::{Tail, Uploads};
use crate::cap::Cap;
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, Result};
use crate::log::CutSegment;
use crate::record;
use crate::replica::format::{BatchesEnd, Epoch, Extent, HEADER_LEN, INLINE_BYTES_MAX, Kind, ObjectId, add_header};
use crate::replica::knowledge::{Knowledge, Move, Note, SegmentName, Staged};
use crate::topic::DirectoryImage;
use crate::types::{FilePos, TopicPartition};

/// The most bytes that an increment gets itself. Readers accept the format's limit in any case.
const INLINE_BYTES: Cap<usize> = Cap::new(INLINE_BYTES_MAX, 1024);

/// The names of an epoch's packs. None is used twice, because a put that has failed may still arrive.
#[derive(Debug)]
pub(super) struct PackNames(ObjectId);

impl PackNames {
    pub(super) fn new(epoch: Epoch) -> Self {
        PackNames(ObjectId { epoch, number: 0, kind: Kind::Pack })
    }

    pub(super) fn peek(&self) -> ObjectId {
        self.0
    }

    fn take(&mut self) -> ObjectId {
        let next = ObjectId { number: self.0.number + 1, ..self.0 };
        std::mem::replace(&mut self.0, next)
    }
}

/// What has to be uploaded of one segment.
struct Work<'a> {
    partition: &'a TopicPartition,
    topic_id: Uuid,
    segment: CutSegment<'a>,
    /// The end of the batches that are uploaded, and that of the uploaded bytes, which can be inside a later batch.
    from: (BatchesEnd, FilePos),
}

/// Uploads what the point `point` needs of `image`. Returns the bytes that an increment has itself, and the segments that grow.
///
/// The packs that were finished are staged, so the next call continues from there, also in another process.
pub(super) fn upload_new_bytes(
    shared: &Shared,
    state: &mut State,
    uploads: &Uploads,
    names: &mut PackNames,
    image: &DirectoryImage,
    point: ObjectId,
) -> Result<(Vec<u8>, SortedMap<SegmentName, Tail>)> {
    let (known, mut work) = (state.knowledge(), Vec::new());
    for (partition, log) in &image.logs {
        for segment in log.cut.list_segments() {
            let published = uploads.published(known, partition, segment).map(|it| it.end).unwrap_or_default();
            if published.len < segment.len {
                let staged = known.staged().get(&(partition.clone(), segment.base()));
                let staged = staged.and_then(|staged| Some((staged.end, staged.extents.last()?.end())));
                let from = staged.unwrap_or((published, published.len));
                work.push(Work { partition, topic_id: log.topic_id, segment, from });
            }
        }
    }
    let bytes_left = work.iter().map(|work| work.segment.len.saturating_sub(work.from.1) as usize).sum();
    let mut packer = Packer { shared, state, names, bytes: Vec::new(), room: 0, parts: Vec::new(), bytes_left };
    let (mut tails, mut buffer) = (SortedMap::new(), Vec::new());
    for work in &work {
        let txn_index = packer.add_segment(work, &mut buffer)?;
        tails.insert((work.partition.clone(), work.segment.base()), Tail { txn_index, inline: None });
    }
    if point.kind == Kind::Manifest || HEADER_LEN + INLINE_BYTES.get() < packer.bytes.len() {
        packer.upload_pack()?;
    }
    for (name, part) in packer.take_parts(point) {
        tails.entry(name).or_default().inline = Some(part);
    }
    packer.bytes.drain(..packer.bytes.len().min(HEADER_LEN));
    Ok((packer.bytes, tails))
}

struct Packer<'a> {
    shared: &'a Shared,
    state: &'a mut State,
    names: &'a mut PackNames,
    /// Room for a header, and then the bytes of `parts`. It is empty without parts.
    bytes: Vec<u8>,
    /// How many more bytes fit into this pack.
    room: usize,
    parts: Vec<Part>,
    bytes_left: usize,
}

/// Consecutive bytes of one segment in the pack.
struct Part {
    segment: SegmentName,
    topic_id: Uuid,
    start: FilePos,
    len: u32,
    end: BatchesEnd,
}

impl Packer<'_> {
    /// Returns the segment's transaction index.
    fn add_segment(&mut self, work: &Work<'_>, buffer: &mut Vec<u8>) -> Result<Vec<u8>> {
        let (segment, (from, mut uploaded)) = (work.segment, work.from);
        let in_partition = |error: Error| error.in_partition(work.partition);
        let source = segment.open().map_err(in_partition)?;
        let mut from = if from.len == 0 { BatchesEnd { next_offset: segment.base(), ..from } } else { from };
        while from.len < segment.len {
            let (next_offset, last) = source.read_batches(buffer, from.len, from.next_offset).map_err(in_partition)?;
            let header = buffer.get(last as usize..last as usize + record::HEADER_LEN).unwrap_or_default();
            let (len, last_batch) = (from.len + buffer.len() as FilePos, from.len + last);
            let end = BatchesEnd { len, next_offset, last_batch, last_header_crc: crc32fast::hash(header) };
            while uploaded < len {
                self.make_room()?;
                let rest = buffer.get(uploaded.saturating_sub(from.len) as usize..).unwrap_or_default();
                let piece = rest.get(..self.room).unwrap_or(rest);
                self.add(work, uploaded, piece, if piece.len() == rest.len() { end } else { from });
                uploaded += piece.len() as FilePos;
            }
            from = end;
        }
        Ok(source.txn_index)
    }

    fn make_room(&mut self) -> Result<()> {
        if self.room == 0 {
            self.upload_pack()?;
            self.room = self.shared.objects.pack_bytes();
            self.bytes.reserve_exact(HEADER_LEN + self.bytes_left.min(self.room));
            self.bytes.resize(HEADER_LEN, 0);
        }
        Ok(())
    }

    fn add(&mut self, work: &Work<'_>, start: FilePos, bytes: &[u8], end: BatchesEnd) {
        self.bytes.extend_from_slice(bytes);
        (self.room, self.bytes_left) = (self.room - bytes.len(), self.bytes_left.saturating_sub(bytes.len()));
        let (segment, len) = ((work.partition.clone(), work.segment.base()), bytes.len() as u32);
        match self.parts.last_mut().filter(|last| last.segment == segment) {
            Some(last) => (last.len, last.end) = (last.len + len, end),
            None => self.parts.push(Part { segment, topic_id: work.topic_id, start, len, end }),
        }
    }

    fn upload_pack(&mut self) -> Result<()> {
        if self.parts.is_empty() {
            return Ok(());
        }
        let id = self.names.take();
        let parts = self.take_parts(id);
        let pack = self.shared.urgent_objects.put(id, &add_header(id, std::mem::take(&mut self.bytes), HEADER_LEN)?)?;
        self.state.note(Note::Staged(pack, parts));
        Ok(())
    }

    /// Returns the parts as extents of the object `source`.
    fn take_parts(&mut self, source: ObjectId) -> Vec<(SegmentName, Staged)> {
        let mut next = 0;
        let parts = self.parts.drain(..).map(|Part { segment, topic_id, start, len, end }| {
            let bytes = self.bytes.get(HEADER_LEN + next as usize..).and_then(|rest| rest.get(..len as usize));
            let extent = Extent { start, len, source, position: next, crc: crc32fast::hash(bytes.unwrap_or_default()) };
            next += len;
            (segment, Staged { topic_id, extents: vec![extent], end })
        });
        parts.collect()
    }
}

/// A pack with bytes that the newest point has in other objects.
#[derive(Debug)]
pub(super) struct MovedBytes {
    pub(super) id: ObjectId,
    pub(super) object: Bytes,
    pub(super) moves: Vec<Move>,
}

/// Reads the next bytes that are still in `sources` from `image`, or returns `None` if there are none. It goes segment by segment,
/// so that the extents get long. After an error, `reading` is the source whose local bytes could not be read.
pub(super) fn read_moved_bytes(
    shared: &Shared,
    known: &Knowledge,
    uploads: &Uploads,
    names: &mut PackNames,
    image: &DirectoryImage,
    sources: &SortedSet<ObjectId>,
    reading: &mut Option<ObjectId>,
) -> Result<Option<MovedBytes>> {
    let (id, len_max) = (names.peek(), HEADER_LEN + shared.objects.pack_bytes());
    let (mut bytes, mut buffer, mut moves) = (vec![0; HEADER_LEN], Vec::new(), Vec::<Move>::new());
    let segments =
        image.logs.iter().flat_map(|(partition, log)| log.cut.list_segments().map(move |it| (partition, it)));
    for (partition, segment) in segments {
        let extents = uploads.published(known, partition, segment).into_iter().flat_map(|it| &it.extents);
        let mut extents = extents.filter(|extent| sources.contains(&extent.source)).peekable();
        let Some(first) = extents.peek().filter(|_| bytes.len() < len_max) else { continue };
        *reading = Some(first.source);
        let (name, in_partition) = ((partition.clone(), segment.base()), |error: Error| error.in_partition(partition));
        let file = segment.open().map_err(in_partition)?;
        while let Some(old) = extents.next().filter(|_| bytes.len() < len_max) {
            *reading = Some(old.source);
            file.read(&mut buffer, old.start..old.end()).map_err(in_partition)?;
            if crc32fast::hash(&buffer) != old.crc {
                let reason =
                    format!("{} bytes from this position differ from those that the replica got earlier", old.len);
                return Err(in_partition(segment.corruption_error(segment.base(), old.start, reason)));
            }
            let (piece, rest) = buffer.split_at(buffer.len().min(len_max - bytes.len()));
            let (position, crc) =
                ((bytes.len() - HEADER_LEN) as u32, if rest.is_empty() { old.crc } else { crc32fast::hash(piece) });
            let mut extent = Extent { start: old.start, len: piece.len() as u32, source: id, position, crc };
            if let Some(Move { extent: last, .. }) =
                moves.pop_if(|it| it.segment == name && it.extent.end() == old.start)
            {
                extent = Extent { len: last.len + extent.len, crc: Extent::combined_crc(&[last, extent]), ..last };
            }
            moves.push(Move { segment: name.clone(), extent, rest_crc: crc32fast::hash(rest) });
            bytes.extend_from_slice(piece);
        }
    }
    *reading = None;
    if moves.is_empty() {
        return Ok(None);
    }
    Ok(Some(MovedBytes { id, object: add_header(names.take(), bytes, HEADER_LEN)?, moves }))
}
