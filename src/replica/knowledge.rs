//! What a writer knows of its replica, and the notes by which that changes.
//!
//! The same notes change it while the writer runs and when the next one reads them from the data directory. Any prefix of them is a
//! state that was once true, and a start compares it with the store before it builds on it.

use uuid::Uuid;

use super::claims::{Chain, Landmark};
use super::contents::{ChainContents, Contents};
use super::format::{
    BatchesEnd, Changes, Epoch, Extent, IncrementHead, Kind, Limits, Link, ObjectId, ObjectRef, PointEntry, PointInfo,
    decode,
};
use crate::collections::{SortedMap, SortedSet};
use crate::error::Result;
use crate::ipc::{encode, wire_enum, wire_struct};
use crate::types::{FilePos, Offset, Timestamp, TopicPartition};

/// Stands for a note where an object's name is needed. It is later than every object.
const NOTE_ID: ObjectId = ObjectId { epoch: Epoch::MAX, number: u64::MAX, kind: Kind::Manifest };

/// A partition and the base offset of one of its segments.
pub(super) type SegmentName = (TopicPartition, Offset);

#[derive(Debug, Default)]
pub(super) struct Knowledge {
    base: Base,
    /// The newest point. Some of its bytes may have moved into packs that only the next manifest names.
    contents: Contents,
    staged: SortedMap<SegmentName, Staged>,
    /// The lengths of the objects that have, or since the last manifest have had, bytes of `contents` or `staged`.
    sources: SortedMap<ObjectId, u32>,
    /// Those of them that are missing or damaged. The newest point cannot be restored until a manifest has replaced them.
    lost: SortedSet<ObjectId>,
    marks: Marks,
}

/// What the next point builds on.
#[derive(Clone, Debug, Default)]
pub(super) struct Base {
    /// The epoch and the random value of a claim. No earlier epoch has a point after `last` that anyone relies on.
    pub(super) claim: Option<(Epoch, u64)>,
    /// The newest point, which may be unreadable.
    pub(super) last: Option<ObjectId>,
    /// The newest point that could be read.
    pub(super) newest: Option<PointInfo>,
    pub(super) link: Option<Link>,
    pub(super) limits: Option<Limits>,
    /// Whether the directory was restored from the newest point, so that its segments need no full comparison.
    pub(super) is_restored: bool,
}

/// The work that is left, and the lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    /// When the replica last had everything, by the wall clock.
    pub(super) complete_at: Option<Timestamp>,
    /// Whether the writer has seen a change since then.
    pub(super) is_behind: bool,
    /// The epoch from which on packs must be merged, however few increments there are. It is 0 while a round runs.
    pub(super) round_due: Option<Epoch>,
    pub(super) sweep: Option<Sweep>,
}

/// A sweep with the limits of `manifest`. Later points need only the objects that it names, later increments, and the packs from
/// `next_pack` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sweep {
    pub(super) manifest: ObjectId,
    pub(super) next_pack: ObjectId,
    /// That of the manifest's epoch, which tells this sweep from one of another replica.
    pub(super) nonce: u64,
}

/// Consecutive bytes of a segment that are in packs, but in no point.
#[derive(Clone, Debug)]
pub(super) struct Staged {
    pub(super) topic_id: Uuid,
    pub(super) extents: Vec<Extent>,
    /// The end of the batches that are complete. The extents may have the start of further ones.
    pub(super) end: BatchesEnd,
}

/// Bytes of the newest point that are now in another pack.
#[derive(Clone, Debug)]
pub(super) struct Move {
    pub(super) segment: SegmentName,
    pub(super) extent: Extent,
    /// The checksum of the bytes that follow in the last old extent, if that was divided.
    pub(super) rest_crc: u32,
}

#[derive(Debug)]
pub(super) enum Note {
    /// Everything that is known.
    Snapshot(Box<Snapshot>),
    Claimed(Epoch, u64),
    Increment(ObjectRef, Box<IncrementHead>),
    /// The increment that cannot be read, and the last one of its chain.
    Unreadable(Option<ObjectId>, ObjectId),
    /// A pack with new bytes.
    Staged(ObjectRef, Vec<(SegmentName, Staged)>),
    Unstaged(SegmentName),
    /// A pack with old bytes.
    Moved(ObjectRef, Vec<Move>),
    Marks(Marks),
    Lost(Vec<ObjectId>),
}

#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) base: Base,
    pub(super) contents: Changes,
    pub(super) staged: Vec<(SegmentName, Staged)>,
    pub(super) sources: Vec<ObjectRef>,
    pub(super) lost: Vec<ObjectId>,
    pub(super) marks: Marks,
}

impl Snapshot {
    /// Returns what is known from reading all of `chain`.
    pub(super) fn of(chain: Chain, read: &ChainContents) -> Self {
        let ChainContents { head, increments, info, contents, .. } = read;
        let sources = increments.iter().flat_map(|increment| increment.packs.iter().chain([&increment.object]));
        let link = Link { manifest: chain.manifest, steady_time: head.steady_time, increments: increments.clone() };
        let base = Base {
            claim: Some((chain.manifest.epoch, info.nonce)),
            last: Some(chain.last),
            newest: Some(*info),
            link: Some(link),
            limits: Some(head.limits),
            is_restored: false,
        };
        let sources = head.packs.iter().chain(sources).copied().collect();
        Snapshot { base, contents: contents.describe(), sources, ..Snapshot::default() }
    }
}

impl Knowledge {
    /// Applies stored notes. It knows nothing if one of them does not fit.
    pub(super) fn replay<'a>(records: impl IntoIterator<Item = &'a [u8]>) -> Option<Self> {
        let mut knowledge = Knowledge::default();
        records.into_iter().try_for_each(|record| knowledge.apply(decode(NOTE_ID, record)?)).ok().map(|()| knowledge)
    }

    /// Returns the encoded note that restates everything.
    pub(super) fn encode_snapshot(&self) -> Vec<u8> {
        encode(&Note::Snapshot(Box::new(Snapshot {
            base: self.base.clone(),
            contents: self.contents.describe(),
            staged: self.staged.clone().into_iter().collect(),
            sources: self.sources.iter().map(|(id, len)| ObjectRef { id: *id, len: *len }).collect(),
            lost: self.lost.iter().copied().collect(),
            marks: self.marks,
        })))
    }

    /// Applies a note. After an error, only a snapshot makes the state usable again.
    pub(super) fn apply(&mut self, note: Note) -> Result<()> {
        match note {
            Note::Snapshot(snapshot) => {
                let Snapshot { base, contents, staged, sources, lost, marks } = *snapshot;
                let (staged, sources) =
                    (staged.into_iter().collect(), sources.iter().map(|it| (it.id, it.len)).collect());
                *self = Knowledge {
                    base,
                    contents: Contents::default(),
                    staged,
                    sources,
                    lost: lost.into_iter().collect(),
                    marks,
                };
                self.contents.apply(NOTE_ID, contents)?;
            }
            Note::Claimed(epoch, nonce) => self.base.claim = Some((epoch, nonce)),
            Note::Increment(object, head) => {
                let IncrementHead { info, packs, changes } = *head;
                self.contents.apply(object.id, changes)?;
                self.staged.clear();
                self.sources.extend(packs.iter().chain([&object]).map(|it| (it.id, it.len)));
                (self.base.last, self.base.newest, self.base.is_restored) = (Some(object.id), Some(info), false);
                self.add_to_link(Some(PointEntry::new(object, &info, packs)));
            }
            Note::Unreadable(first, last) => {
                // Without an entry, a restore to that time would silently get the point before it.
                self.add_to_link(first.zip(self.base.newest).map(|(id, previous)| PointEntry::lost(id, &previous)));
                self.base.last = Some(last);
            }
            Note::Staged(pack, parts) => {
                self.sources.insert(pack.id, pack.len);
                for (segment, part) in parts {
                    let earlier = self.staged.remove(&segment).map(|staged| staged.extents).unwrap_or_default();
                    self.staged.insert(segment, Staged { extents: [earlier, part.extents].concat(), ..part });
                }
            }
            Note::Unstaged(segment) => _ = self.staged.remove(&segment),
            Note::Moved(pack, moves) => {
                self.sources.insert(pack.id, pack.len);
                moves.iter().for_each(|moved| _ = self.apply_move(moved));
            }
            Note::Marks(marks) => self.marks = marks,
            Note::Lost(lost) => self.lost.extend(lost),
        }
        Ok(())
    }

    fn add_to_link(&mut self, entry: Option<PointEntry>) {
        if let Some(link) = &mut self.base.link {
            link.increments.extend(entry);
        }
    }

    /// Does nothing unless the segment still has these bytes. A point may have replaced it during the upload.
    fn apply_move(&mut self, Move { segment: (partition, base), extent, rest_crc }: &Move) -> Option<()> {
        let extents = &mut self.contents.logs.get_mut(partition)?.segments.get_mut(base)?.extents;
        let [from, to] = [extent.start, extent.end()].map(|at| extents.partition_point(|it| it.start < at));
        let old = extents.get(from..to)?;
        let (first, last) = (old.first()?, old.last()?);
        let len: FilePos = last.end().checked_sub(extent.end())?;
        let position = last.position.checked_add(last.len.checked_sub(len)?)?;
        let rest = (0 < len).then_some(Extent { start: extent.end(), len, position, crc: *rest_crc, ..*last });
        let new: Vec<_> = [*extent].into_iter().chain(rest).collect();
        let is_same = first.start == extent.start && Extent::combined_crc(old) == Extent::combined_crc(&new);
        is_same.then(|| _ = extents.splice(from..to, new))
    }

    pub(super) fn base(&self) -> &Base {
        &self.base
    }

    pub(super) fn contents(&self) -> &Contents {
        &self.contents
    }

    pub(super) fn staged(&self) -> &SortedMap<SegmentName, Staged> {
        &self.staged
    }

    pub(super) fn lost(&self) -> &SortedSet<ObjectId> {
        &self.lost
    }

    pub(super) fn marks(&self) -> Marks {
        self.marks
    }

    pub(super) fn chain(&self) -> Option<Chain> {
        Some(Chain { manifest: self.base.link.as_ref()?.manifest, last: self.base.last? })
    }

    pub(super) fn landmark(&self) -> Option<Landmark> {
        let needs_manifest = self.base.newest.is_some();
        self.base.claim.map(|(epoch, nonce)| Landmark { epoch, nonce, chain: self.chain(), needs_manifest })
    }

    /// Returns the extents of the newest point, and the staged ones.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.contents.extents().chain(self.staged.values().flat_map(|staged| &staged.extents))
    }

    pub(super) fn source(&self, id: ObjectId) -> Option<ObjectRef> {
        self.sources.get(&id).map(|len| ObjectRef { id, len: *len })
    }

    /// Returns the objects that have these extents, in ascending order.
    pub(super) fn sources_of<'a>(&self, extents: impl Iterator<Item = &'a Extent>) -> Vec<ObjectRef> {
        let ids: SortedSet<_> = extents.map(|extent| extent.source).collect();
        ids.into_iter().filter_map(|id| self.source(id)).collect()
    }
}

#[cfg(feature = "_fuzzing")]
pub(super) fn replay_for_fuzzing(bytes: &[u8]) {
    let _ = Knowledge::replay([bytes, bytes]).map(|knowledge| knowledge.encode_snapshot());
}

wire_enum! {
    Note {
        0 Snapshot(snapshot), 1 Claimed(epoch, nonce), 2 Increment(object, head), 3 Unreadable(first, last),
        4 Staged(pack, parts), 5 Unstaged(segment), 6 Moved(pack, moves), 7 Marks(marks), 8 Lost(lost)
    }
}

wire_struct! {
    Snapshot { base, contents, staged, sources, lost, marks }
    Base { claim, last, newest, link, limits, is_restored }
    Marks { complete_at, is_behind, round_due, sweep }
    Sweep { manifest, next_pack, nonce }
    Staged { topic_id, extents, end }
    Move { segment, extent, rest_crc }
}
