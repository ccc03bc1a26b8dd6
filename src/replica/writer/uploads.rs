//! What the replica has of each log and file, and how the next point differs from the newest one.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::session::LogEnds;
use crate::cap::Cap;
use crate::error::Result;
use crate::log::{CutSegment, LogMetadata, SegmentId};
use crate::record::HEADER_LEN;
use crate::replica::contents::{Contents, SegmentContents};
use crate::replica::format::{
    BatchesEnd, Changes, Epoch, Extent, INLINE_BYTES_MAX, Kind, LogChange, ObjectId, ObjectRef, PACK_BYTES_MAX,
    SegmentChange,
};
use crate::replica::store::Objects;
use crate::replica::threads::map_in_parallel;
use crate::topic::{DirectoryImage, SmallFiles, WALL_CLOCK_FILE};
use crate::types::{FilePos, Offset, TopicPartition};

/// The most bytes of intact packs that one manifest moves into new ones.
const MERGED_BYTES_MAX: Cap<u64> = Cap::new(64 << 20, 8192);

#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// The files of the newest point.
    files: SmallFiles,
    logs: BTreeMap<TopicPartition, UploadedLog>,
    /// The logs of the newest point that no longer exist.
    removed_logs: Vec<TopicPartition>,
    /// The lengths of the packs that can be used.
    packs: BTreeMap<ObjectId, u32>,
    next_pack: (Epoch, u64),
    /// Whether this directory wrote the point that was read, so that its segments need no full comparison.
    is_own_history: bool,
}

#[derive(Debug)]
struct UploadedLog {
    topic_id: Uuid,
    /// That of the newest point, if it has this log.
    published: Option<LogMetadata>,
    segments: BTreeMap<Offset, UploadedSegment>,
    removed_segments: Vec<Offset>,
}

#[derive(Debug, Default)]
struct UploadedSegment {
    /// The local segment, or `None` until one has been compared with what an earlier writer has uploaded.
    id: Option<SegmentId>,
    /// It includes finished packs that no point names yet. An extent in an increment only says that these bytes need a pack.
    contents: SegmentContents,
    /// The lengths of the segment and its transaction index in the newest point, if that has the segment.
    published: Option<(FilePos, usize)>,
}

impl Uploads {
    /// Continues from a point. Only those of `packs` that the store still has are used again.
    pub(super) fn of(
        objects: &Objects,
        contents: Contents,
        packs: impl Iterator<Item = ObjectRef>,
        is_own_history: bool,
    ) -> Result<Self> {
        let needed: BTreeMap<_, _> = packs.map(|pack| (pack.id, pack.len)).collect();
        let epochs = Vec::from_iter(needed.keys().map(|id| id.epoch).collect::<BTreeSet<_>>());
        let listed = map_in_parallel(&epochs, objects.parallelism(), |epoch| objects.list(Kind::Pack, *epoch, None))?;
        let listed = listed.into_iter().flat_map(|listing| listing.objects);
        let packs =
            listed.filter_map(|(id, len)| Some((id, *needed.get(&id).filter(|it| u64::from(**it) == len)?))).collect();
        let logs = contents.logs.into_iter().map(|(partition, log)| {
            let segments = log.segments.into_iter().map(|(base, contents)| {
                (
                    base,
                    UploadedSegment {
                        id: None,
                        published: Some((contents.end.len, contents.txn_index.len())),
                        contents,
                    },
                )
            });
            (
                partition,
                UploadedLog {
                    published: Some(log.metadata),
                    segments: segments.collect(),
                    ..UploadedLog::new(log.topic_id)
                },
            )
        });
        Ok(Uploads { files: contents.files, logs: logs.collect(), packs, is_own_history, ..Uploads::default() })
    }

    pub(super) fn begin_epoch(&mut self, epoch: Epoch) {
        self.next_pack = (epoch, 0);
    }

    pub(super) fn next_pack(&self) -> ObjectId {
        ObjectId { epoch: self.next_pack.0, number: self.next_pack.1, kind: Kind::Pack }
    }

    /// Returns a name for a pack. None is used twice, because a put that has failed may still arrive.
    pub(super) fn allocate_pack(&mut self) -> ObjectId {
        let id = self.next_pack();
        self.next_pack.1 += 1;
        id
    }

    pub(super) fn add_pack(&mut self, pack: ObjectRef) {
        self.packs.insert(pack.id, pack.len);
    }

    pub(super) fn retain_packs(&mut self, keep: impl Fn(ObjectRef) -> bool) {
        self.packs.retain(|id, len| keep(ObjectRef { id: *id, len: *len }));
    }

    /// Returns a log that ends later in the newest point than in `ends`.
    pub(super) fn first_log_ahead_of(&self, ends: &LogEnds) -> Option<&TopicPartition> {
        let is_ahead = |(partition, log): &(&TopicPartition, &UploadedLog)| {
            let ends = ends.get(&(log.topic_id, partition.partition())).zip(log.published.as_ref());
            ends.is_some_and(|(local, published)| *local < published.checkpoint.log_end)
        };
        self.logs.iter().find(is_ahead).map(|(partition, _)| partition)
    }

    /// Makes the logs and segments those of `image`, and forgets the bytes of those that were deleted or rewritten. Returns a log
    /// whose records differ although nothing has rewritten them.
    pub(super) fn follow(&mut self, objects: &Objects, image: &DirectoryImage) -> Result<Option<TopicPartition>> {
        self.logs.retain(|partition, log| {
            let exists = image.logs.get(partition).is_some_and(|local| local.topic_id == log.topic_id);
            self.removed_logs.extend((!exists && log.published.is_some()).then(|| partition.clone()));
            exists
        });
        let mut diverged = None;
        for (partition, local) in &image.logs {
            let log = self.logs.entry(partition.clone()).or_insert_with(|| UploadedLog::new(local.topic_id));
            let (segments, mut gone): (Vec<_>, _) = (local.cut.list_segments().collect(), Vec::new());
            for (base, uploaded) in &mut log.segments {
                let segment =
                    segments.binary_search_by_key(base, CutSegment::base).ok().and_then(|at| segments.get(at));
                match (segment, &uploaded.id) {
                    (Some(segment), Some(id)) if segment.has_id(id) => {}
                    (Some(segment), None) if uploaded.is_start_of(objects, *segment, self.is_own_history)? => {
                        uploaded.id = Some(segment.id());
                    }
                    (segment, id) => {
                        let has_diverged = id.is_none() && segment.is_some_and(|segment| !segment.may_be_rewritten());
                        diverged = diverged.or_else(|| has_diverged.then(|| partition.clone()));
                        gone.push(*base);
                    }
                }
            }
            let published =
                gone.into_iter().filter(|base| log.segments.remove(base).is_some_and(|it| it.published.is_some()));
            log.removed_segments.extend(published);
            for segment in segments {
                let new = || UploadedSegment { id: Some(segment.id()), ..UploadedSegment::default() };
                let SegmentContents { extents, end, .. } =
                    &mut log.segments.entry(segment.base()).or_insert_with(new).contents;
                // A failure can leave the first pieces of a batch that spans packs.
                extents.truncate(extents.partition_point(|extent| extent.start < end.len));
            }
        }
        Ok(diverged)
    }

    pub(super) fn segment(&self, partition: &TopicPartition, base: Offset) -> Option<&SegmentContents> {
        Some(&self.logs.get(partition)?.segments.get(&base)?.contents)
    }

    fn segment_mut(&mut self, partition: &TopicPartition, base: Offset) -> Option<&mut UploadedSegment> {
        self.logs.get_mut(partition)?.segments.get_mut(&base)
    }

    /// Records where some bytes of a segment are now. `end` is the new end of its batches, if they have grown.
    pub(super) fn add_extent(
        &mut self,
        partition: &TopicPartition,
        base: Offset,
        extent: Extent,
        end: Option<BatchesEnd>,
    ) {
        let Some(UploadedSegment { contents, .. }) = self.segment_mut(partition, base) else { return };
        let [from, to] = [extent.start, extent.end()].map(|at| contents.extents.partition_point(|it| it.start < at));
        contents.extents.splice(from..to, [extent]);
        contents.end = end.unwrap_or(contents.end);
    }

    pub(super) fn set_txn_index(&mut self, partition: &TopicPartition, base: Offset, index: &[u8]) {
        let Some(segment) = self.segment_mut(partition, base) else { return };
        if let Some((_, kept)) = segment.published.as_mut().filter(|_| !index.starts_with(&segment.contents.txn_index))
        {
            *kept = 0;
        }
        index.clone_into(&mut segment.contents.txn_index);
    }

    /// Returns the packs that a manifest keeps. It moves the bytes of lost, mostly dead and small packs into new ones. A small pack
    /// is merged only with at least half as many bytes, so each byte moves a logarithmic number of times.
    pub(super) fn packs_worth_keeping(&self, new_bytes: u64) -> BTreeSet<ObjectId> {
        let (mut live, mut fresh) = (BTreeMap::<ObjectId, u64>::new(), new_bytes);
        for extent in self.logs.values().flat_map(|log| log.segments.values()).flat_map(|it| &it.contents.extents) {
            let is_in_pack = self.packs.contains_key(&extent.source);
            *(if is_in_pack { live.entry(extent.source).or_default() } else { &mut fresh }) += u64::from(extent.len);
        }
        let (mut by_size, mut merged): (Vec<_>, u64) = (live.into_iter().collect(), 0);
        by_size.sort_by_key(|(_, live)| *live);
        by_size.retain(|(id, live)| {
            let is_mostly_dead = self.packs.get(id).is_some_and(|len| 2 * live < u64::from(*len));
            let is_small = *live < PACK_BYTES_MAX as u64 / 2 && *live <= 2 * (fresh + merged);
            let is_merged = (is_mostly_dead || is_small) && merged + live <= MERGED_BYTES_MAX.get();
            merged += if is_merged { *live } else { 0 };
            !is_merged
        });
        by_size.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns how `image`, whose segments are uploaded, differs from the newest point, and counts it as the newest one from now on.
    /// Also returns the number of offsets that neither has.
    pub(super) fn take_changes(&mut self, image: &DirectoryImage) -> (Changes, u64) {
        let (mut changes, mut gap) =
            (Changes { removed_logs: std::mem::take(&mut self.removed_logs), ..Changes::default() }, 0_u64);
        for ((partition, log), local) in self.logs.iter_mut().zip(image.logs.values()) {
            let segments: Vec<_> =
                log.segments.iter_mut().filter_map(|(base, segment)| segment.take_change(*base)).collect();
            if !segments.is_empty()
                || !log.removed_segments.is_empty()
                || log.published.as_ref() != Some(&local.metadata)
            {
                let end = log.published.replace(local.metadata.clone()).map_or(0, |old| old.checkpoint.log_end);
                gap =
                    gap.saturating_add(local.metadata.checkpoint.log_start.saturating_sub(end).try_into().unwrap_or(0));
                let (partition, metadata, removed_segments) =
                    (partition.clone(), local.metadata.clone(), std::mem::take(&mut log.removed_segments));
                changes.logs.push(LogChange {
                    partition,
                    topic_id: log.topic_id,
                    metadata,
                    removed_segments,
                    segments,
                });
            }
        }
        let names: BTreeSet<_> = self.files.keys().chain(image.files.keys()).collect();
        let changed = names.into_iter().filter(|name| self.files.get(*name) != image.files.get(*name));
        changes.files = changed.map(|name| (name.clone(), image.files.get(name).cloned())).collect();
        // That file changes while the broker is idle.
        if changes.logs.is_empty()
            && changes.removed_logs.is_empty()
            && changes.files.iter().all(|(name, _)| name == WALL_CLOCK_FILE)
        {
            changes.files.clear();
        } else {
            self.files.clone_from(&image.files);
        }
        (changes, gap)
    }

    /// Describes the newest point in full.
    pub(super) fn describe_all(&self) -> Changes {
        let logs = self.logs.iter().filter_map(|(partition, log)| {
            let segments = log.segments.iter().map(|(base, segment)| segment.change_from(*base, (0, 0))).collect();
            let (partition, metadata) = (partition.clone(), log.published.clone()?);
            Some(LogChange { partition, topic_id: log.topic_id, metadata, removed_segments: Vec::new(), segments })
        });
        let files = self.files.iter().map(|(name, content)| (name.clone(), Some(content.clone()))).collect();
        Changes { files, removed_logs: Vec::new(), logs: logs.collect() }
    }

    /// Returns the packs that `changes` name, in ascending order.
    pub(super) fn packs_of(&self, changes: &Changes) -> Vec<ObjectRef> {
        let extents = changes.logs.iter().flat_map(|log| &log.segments).flat_map(|segment| &segment.extents);
        let ids: BTreeSet<_> = extents.map(|extent| extent.source).collect();
        ids.into_iter().filter_map(|id| Some(ObjectRef { id, len: *self.packs.get(&id)? })).collect()
    }
}

impl UploadedLog {
    fn new(topic_id: Uuid) -> Self {
        UploadedLog { topic_id, published: None, segments: BTreeMap::new(), removed_segments: Vec::new() }
    }
}

impl UploadedSegment {
    /// Returns whether `local` starts with the uploaded bytes. In one history without rewrites, the last batch proves that.
    fn is_start_of(&self, objects: &Objects, local: CutSegment<'_>, is_own_history: bool) -> Result<bool> {
        let SegmentContents { extents, end, .. } = &self.contents;
        if end.len == 0 || local.len < end.len {
            return Ok(end.len == 0);
        }
        let (source, mut buffer) = (local.open()?, Vec::new());
        let mut has_crc = |range, crc| {
            objects.check_not_stopped()?;
            source.read(&mut buffer, range).map(|()| crc32fast::hash(&buffer) == crc)
        };
        if !has_crc(end.last_batch..end.len.min(end.last_batch + HEADER_LEN as FilePos), end.last_header_crc)? {
            return Ok(false);
        }
        for extent in extents.iter().filter(|_| !is_own_history || local.may_be_rewritten()) {
            if !has_crc(extent.start..extent.end(), extent.crc)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn change_from(&self, base: Offset, (len, index_len): (FilePos, usize)) -> SegmentChange {
        let SegmentContents { extents, end, txn_index } = &self.contents;
        let extents = extents.get(extents.partition_point(|extent| extent.start < len)..).unwrap_or_default().to_vec();
        SegmentChange {
            base,
            extents,
            end: *end,
            txn_index: (index_len as u32, txn_index.get(index_len..).unwrap_or_default().to_vec()),
        }
    }

    fn take_change(&mut self, base: Offset) -> Option<SegmentChange> {
        let now = (self.contents.end.len, self.contents.txn_index.len());
        let published = self.published.replace(now);
        let change = (published != Some(now)).then(|| self.change_from(base, published.unwrap_or_default()))?;
        // Without merging, memory would grow with the number of increments times that of partitions.
        if let [.., first, second] = &mut *self.contents.extents
            && (first.source.kind, second.source.kind) == (Kind::Increment, Kind::Increment)
            && (first.len + second.len) as usize <= INLINE_BYTES_MAX
        {
            let mut crc = crc32fast::Hasher::new_with_initial_len(first.crc, first.len.into());
            crc.combine(&crc32fast::Hasher::new_with_initial_len(second.crc, second.len.into()));
            (first.crc, first.len) = (crc.finalize(), first.len + second.len);
            self.contents.extents.pop();
        }
        Some(change)
    }
}
