//! The names and bytes of a replica's objects. The manual's page on the file format describes them.
//!
//! The order of the fields in this file is the format. A change needs a new [`VERSION`], and a reader for the old one.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use uuid::Uuid;

use super::{ReplicaFailure, replica_error};
use crate::cap::Cap;
use crate::error::{Error, Result};
use crate::ipc::{Decoder, Wire, encode, wire_enum, wire_struct};
use crate::log::{Checkpoint, LogMetadata};
use crate::types::{FilePos, Offset, Timestamp, TopicPartition};

const MAGIC: u64 = u64::from_be_bytes(*b"thalwegR");

/// Version 2 has the layout of version 1. Its manifests can name increments, and its increments can keep a producer snapshot.
const VERSION: u16 = 2;

/// The length of an encoded [`Header`] with its checksum. Later versions keep this layout.
pub(super) const HEADER_LEN: usize = 47;

pub(super) const PACK_BYTES_MAX: usize = 16 << 20;

/// The most segment bytes that an increment has itself. More go into a pack.
pub(super) const INLINE_BYTES_MAX: usize = 4 << 20;

/// The limit on the head of an object, and on the body of a manifest.
const METADATA_BYTES_MAX: usize = 256 << 20;

/// The most increments between two manifests.
pub(super) const INCREMENTS_MAX: Cap<usize> = Cap::new(600, 12);

pub(super) type Epoch = u32;

/// Milliseconds on a clock that starts at the wall clock's time, but neither jumps while a writer runs nor ever goes back.
pub(super) type SteadyTime = i64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Claim,
    Manifest,
    Increment,
    Pack,
}

impl Kind {
    /// Returns the directory that has the objects of this kind.
    pub(super) fn directory(self, epoch: Epoch) -> String {
        match self {
            Kind::Claim => "claims".to_owned(),
            Kind::Manifest => format!("{epoch:010}/manifests"),
            Kind::Increment => format!("{epoch:010}/increments"),
            Kind::Pack => format!("{epoch:010}/packs"),
        }
    }

    /// Returns the limits on the head and the body.
    fn limits(self) -> (usize, usize) {
        match self {
            Kind::Claim => (1024, 0),
            Kind::Manifest => (METADATA_BYTES_MAX, METADATA_BYTES_MAX),
            Kind::Increment => (METADATA_BYTES_MAX, INLINE_BYTES_MAX),
            Kind::Pack => (0, PACK_BYTES_MAX),
        }
    }

    pub(super) fn object_len_max(self) -> usize {
        HEADER_LEN + self.limits().0 + self.limits().1
    }
}

/// The name of an object. The manifests and increments of an epoch share their numbers, so their order is that of the points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectId {
    pub(super) epoch: Epoch,
    pub(super) number: u64,
    pub(super) kind: Kind,
}

impl ObjectId {
    pub(super) fn claim(epoch: Epoch) -> Self {
        ObjectId { epoch, number: 0, kind: Kind::Claim }
    }

    /// Parses the last part of the name of an object in the [directory](Kind::directory) of `kind` and `epoch`.
    pub(super) fn parse(kind: Kind, epoch: Epoch, name: &str) -> Option<Self> {
        let id = match kind {
            Kind::Claim => ObjectId::claim(parse_epoch(name)?),
            _ => ObjectId { epoch, number: name.parse().ok()?, kind },
        };
        (id.file_name() == name).then_some(id)
    }

    pub(super) fn file_name(self) -> String {
        if self.kind == Kind::Claim { format!("{:010}", self.epoch) } else { format!("{:020}", self.number) }
    }

    /// Returns the id after which a listing must start in order to have this object, unless that is the first possible one.
    pub(super) fn previous(self) -> Option<Self> {
        match self.kind {
            Kind::Claim => Some(ObjectId::claim(self.epoch.checked_sub(1)?)),
            _ => Some(ObjectId { number: self.number.checked_sub(1)?, ..self }),
        }
    }

    /// Returns the error for this object, which is missing or damaged as `problem` says.
    pub(super) fn damage(self, problem: impl fmt::Display) -> Error {
        let error = replica_error(ReplicaFailure::Damaged, format!("an object of the replica {problem}"));
        error.at_file(Path::new(&self.to_string()))
    }

    /// Returns whether `error` is a [`damage`](Self::damage) of this object.
    pub(super) fn is_subject_of(self, error: &Error) -> bool {
        error.file().is_some_and(|file| file == Path::new(&self.to_string()))
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.directory(self.epoch), self.file_name())
    }
}

pub(super) fn parse_epoch(name: &str) -> Option<Epoch> {
    name.parse().ok().filter(|epoch| 0 < *epoch && format!("{epoch:010}") == name)
}

/// An object that another one needs, with its length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectRef {
    pub(super) id: ObjectId,
    pub(super) len: u32,
}

/// The start of every object. A head follows, which can be read alone, and then a body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    magic: u64,
    version: u16,
    /// Reserved for encryption. 0 means none.
    key_id: u32,
    id: ObjectId,
    head_len: u32,
    head_crc: u32,
    body_len: u32,
    body_crc: u32,
}

impl Header {
    /// Parses the start of the object `id`.
    pub(super) fn parse(id: ObjectId, bytes: &[u8]) -> Result<Self> {
        let Some((fields, crc)) = bytes.get(..HEADER_LEN).and_then(<[u8]>::split_last_chunk) else {
            return Err(id.damage("is too short"));
        };
        let (magic, version) = Decoder::for_response(fields).read::<(u64, u16)>().unwrap_or_default();
        if magic != MAGIC || crc32fast::hash(fields) != u32::from_be_bytes(*crc) {
            return Err(id.damage("has a damaged header"));
        }
        let header = (1..=VERSION).contains(&version).then(|| decode::<Header>(id, fields)).transpose()?;
        let Some(header) = header.filter(|header| header.key_id == 0) else {
            let reason =
                format!("a newer release has written this replica, in format version {version}: upgrade thalweg");
            return Err(replica_error(ReplicaFailure::NewerFormat, reason).at_file(Path::new(&id.to_string())));
        };
        if header.id != id {
            return Err(id.damage(format_args!("has the content of {}", header.id)));
        }
        if !header.is_within_limits() {
            return Err(id.damage("is larger than the format allows"));
        }
        Ok(header)
    }

    fn is_within_limits(&self) -> bool {
        let (head_max, body_max) = self.id.kind.limits();
        self.head_len as usize <= head_max && self.body_len as usize <= body_max
    }

    pub(super) fn head_end(&self) -> usize {
        HEADER_LEN + self.head_len as usize
    }

    pub(super) fn object_len(&self) -> u32 {
        self.head_end() as u32 + self.body_len
    }

    /// Verifies and returns the head, given the object up to at least its end.
    pub(super) fn head<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8]> {
        let head = bytes.get(HEADER_LEN..self.head_end()).ok_or_else(|| self.id.damage("is too short"))?;
        if crc32fast::hash(head) == self.head_crc { Ok(head) } else { Err(self.id.damage("has a wrong checksum")) }
    }

    /// Verifies the whole object, and returns its body.
    pub(super) fn body(&self, bytes: &Bytes) -> Result<Bytes> {
        self.head(bytes)?;
        if bytes.len() != self.object_len() as usize {
            return Err(self.id.damage(format_args!("should have {} bytes", self.object_len())));
        }
        let body = bytes.slice(self.head_end()..);
        if crc32fast::hash(&body) == self.body_crc { Ok(body) } else { Err(self.id.damage("has a wrong checksum")) }
    }
}

/// Returns the bytes of an object.
pub(super) fn encode_object(id: ObjectId, head: &impl Wire, body: &[u8]) -> Result<Bytes> {
    let mut bytes = vec![0; HEADER_LEN];
    head.encode(&mut bytes);
    let head_end = bytes.len();
    bytes.extend_from_slice(body);
    add_header(id, bytes, head_end)
}

/// Fills in the first [`HEADER_LEN`] bytes of an object whose body starts at `head_end`.
pub(super) fn add_header(id: ObjectId, mut bytes: Vec<u8>, head_end: usize) -> Result<Bytes> {
    let (head, body) = (bytes.get(HEADER_LEN..head_end).unwrap_or_default(), bytes.get(head_end..).unwrap_or_default());
    let len = |part: &[u8]| u32::try_from(part.len()).unwrap_or(u32::MAX);
    let (head_len, head_crc, body_len, body_crc) = (len(head), crc32fast::hash(head), len(body), crc32fast::hash(body));
    let header = Header { magic: MAGIC, version: VERSION, key_id: 0, id, head_len, head_crc, body_len, body_crc };
    if !header.is_within_limits() {
        let reason =
            format!("the description of the directory exceeds {METADATA_BYTES_MAX} bytes, which a replica cannot hold");
        return Err(replica_error(ReplicaFailure::Source, reason));
    }
    let mut fields = encode(&header);
    crc32fast::hash(&fields).encode(&mut fields);
    bytes.splice(..HEADER_LEN, fields);
    Ok(bytes.into())
}

/// Decodes a verified part of the object `id`.
pub(super) fn decode<T: Wire>(id: ObjectId, bytes: &[u8]) -> Result<T> {
    let mut decoder = Decoder::for_response(bytes);
    let value = decoder.read().and_then(|value| decoder.expect_end().map(|()| value));
    value.map_err(|malformed| id.damage(format_args!("is malformed: {malformed}")))
}

/// The head of a claim.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) writer: Uuid,
    /// Tells this claim from one of another process with the same writer id.
    pub(super) nonce: u64,
    /// The newest point before the claim. The previous writer may still add some, so the epoch's first manifest decides.
    pub(super) parent: Option<ObjectId>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PointInfo {
    /// The wall-clock time just after the cut.
    pub(super) time: Timestamp,
    /// The offsets that were written and deleted since the previous point.
    pub(super) gap_records: u64,
    pub(super) writer: Uuid,
    /// That of the epoch's claim.
    pub(super) nonce: u64,
    /// The count of topic changes in the writer's own file, which shows that a copy of its directory is stale.
    pub(super) topic_changes: u64,
}

/// The head of an increment. Its body has segment bytes.
#[derive(Debug)]
pub(super) struct IncrementHead {
    pub(super) info: PointInfo,
    pub(super) packs: Vec<ObjectRef>,
    pub(super) changes: Changes,
}

/// The head of a manifest. Its body has the [`Changes`] from an empty directory.
#[derive(Clone, Debug)]
pub(super) struct ManifestHead {
    pub(super) info: PointInfo,
    pub(super) steady_time: SteadyTime,
    pub(super) limits: Limits,
    /// Whether nothing has changed since the previous manifest.
    pub(super) is_repetition: bool,
    /// The objects with its segment bytes, in ascending order. Those that are not yet in a pack are in earlier increments.
    pub(super) packs: Vec<ObjectRef>,
    pub(super) previous: Option<Link>,
}

/// Which points the last sweep has kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) swept_at: SteadyTime,
    /// A manifest of this time or later keeps the increments before it, and the manifest that they need.
    pub(super) increments_from: SteadyTime,
    pub(super) manifests_from: SteadyTime,
}

/// A manifest and the increments after it. The next manifest has this, so that a sweep reads no increment.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) manifest: ObjectId,
    pub(super) steady_time: SteadyTime,
    pub(super) increments: Vec<PointEntry>,
}

#[derive(Clone, Debug)]
pub(super) struct PointEntry {
    pub(super) object: ObjectRef,
    pub(super) time: Timestamp,
    pub(super) gap_records: u64,
    pub(super) packs: Vec<ObjectRef>,
}

impl PointEntry {
    pub(super) fn new(object: ObjectRef, info: &PointInfo, packs: Vec<ObjectRef>) -> Self {
        PointEntry { object, time: info.time, gap_records: info.gap_records, packs }
    }

    /// Stands for the unreadable point `id` and all later ones of its chain. No object has its length of 0.
    pub(super) fn lost(id: ObjectId, previous: &PointInfo) -> Self {
        let (object, time) = (ObjectRef { id, len: 0 }, previous.time.saturating_add(1));
        PointEntry { object, time, gap_records: 0, packs: Vec::new() }
    }
}

/// The difference between two points.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The new content of small files, or `None` for those that were removed.
    pub(super) files: Vec<(String, Option<Vec<u8>>)>,
    pub(super) removed_logs: Vec<TopicPartition>,
    pub(super) logs: Vec<LogChange>,
}

#[derive(Debug)]
pub(super) struct LogChange {
    pub(super) partition: TopicPartition,
    pub(super) topic_id: Uuid,
    /// A producer snapshot without content stands for the previous one. An open brings that up to date from the batches.
    pub(super) metadata: LogMetadata,
    pub(super) removed_segments: Vec<Offset>,
    pub(super) segments: Vec<SegmentChange>,
}

/// What is appended to a segment, which is created if it is missing.
#[derive(Debug)]
pub(super) struct SegmentChange {
    pub(super) base: Offset,
    pub(super) extents: Vec<Extent>,
    pub(super) end: BatchesEnd,
    /// How many bytes of the transaction index stay, and what follows them.
    pub(super) txn_index: (u32, Vec<u8>),
}

/// The `len` bytes of a segment from `start`, which are at `position` in the body of `source`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) start: FilePos,
    pub(super) len: u32,
    pub(super) source: ObjectId,
    pub(super) position: u32,
    pub(super) crc: u32,
}

impl Extent {
    pub(super) fn end(&self) -> FilePos {
        self.start.saturating_add(self.len)
    }

    /// Returns the checksum of the bytes of consecutive extents.
    pub(super) fn combined_crc(extents: &[Extent]) -> u32 {
        let mut crc = crc32fast::Hasher::new();
        extents.iter().for_each(|it| crc.combine(&crc32fast::Hasher::new_with_initial_len(it.crc, it.len.into())));
        crc.finalize()
    }
}

/// The end of the batches of a segment. The last batch's header identifies their history.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchesEnd {
    pub(super) len: FilePos,
    pub(super) next_offset: Offset,
    pub(super) last_batch: FilePos,
    pub(super) last_header_crc: u32,
}

wire_enum! { Kind { 0 Claim, 1 Manifest, 2 Increment, 3 Pack } }

wire_struct! {
    Header { magic, version, key_id, id, head_len, head_crc, body_len, body_crc }
    ObjectId { epoch, number, kind }
    ObjectRef { id, len }
    Claim { writer, nonce, parent }
    PointInfo { time, gap_records, writer, nonce, topic_changes }
    IncrementHead { info, packs, changes }
    ManifestHead { info, steady_time, limits, is_repetition, packs, previous }
    Limits { swept_at, increments_from, manifests_from }
    Link { manifest, steady_time, increments }
    PointEntry { object, time, gap_records, packs }
    Changes { files, removed_logs, logs }
    LogChange { partition, topic_id, metadata, removed_segments, segments }
    LogMetadata { checkpoint, leader_epochs, snapshot }
    Checkpoint {
        recovery_point, log_start, cleaner_offset, offset_gaps_allowed_below, log_end, active_segment_base_offset, active_segment_size
    }
    SegmentChange { base, extents, end, txn_index }
    Extent { start, len, source, position, crc }
    BatchesEnd { len, next_offset, last_batch, last_header_crc }
}
