//! Which local segments continue those of the replica, and how the next point differs from the newest one.

use super::shared::Shared;
use super::state::State;
use crate::cap::Cap;
use crate::collections::{SortedMap, SortedSet};
use crate::entries::WALL_CLOCK_FILE;
use crate::error::Result;
use crate::log::{CutSegment, LogMetadata, SegmentId};
use crate::record::HEADER_LEN;
use crate::replica::claims::Identity;
use crate::replica::contents::SegmentContents;
use crate::replica::format::{BatchesEnd, Changes, Extent, LogChange, SegmentChange};
use crate::replica::knowledge::{Knowledge, Note, SegmentName, Staged};
use crate::topic::DirectoryImage;
use crate::types::{FilePos, Offset, TopicPartition};

/// The largest producer snapshot that every increment of its log repeats.
const REPEATED_SNAPSHOT_BYTES: Cap<usize> = Cap::new(512, 0);

#[derive(Debug)]
pub(super) struct Uploads {
    /// The segments of the last image that was [followed](Uploads::follow).
    segments: SortedMap<TopicPartition, SortedMap<Offset, LocalSegment>>,
    /// Whether this directory wrote the newest point, so that its segments need no full comparison.
    is_own_history: bool,
}

#[derive(Debug)]
struct LocalSegment {
    id: SegmentId,
    /// Whether it starts with the bytes that the newest point has for its base offset.
    is_published: bool,
}

/// What the next point adds to a segment besides the staged bytes.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) txn_index: Vec<u8>,
    /// The bytes that an increment has itself.
    pub(super) inline: Option<Staged>,
}

impl Uploads {
    pub(super) fn new(known: &Knowledge, identity: Identity) -> Self {
        let is_own = known.base().is_restored || known.base().newest.is_some_and(|it| it.writer == identity.writer);
        Uploads { segments: SortedMap::new(), is_own_history: is_own }
    }

    /// Compares the new and rewritten segments of `image` with the replica, and drops the staged bytes that continue none. Returns a
    /// log whose records differ although nothing has rewritten them.
    pub(super) fn follow(
        &mut self,
        shared: &Shared,
        state: &mut State,
        image: &DirectoryImage,
    ) -> Result<Option<TopicPartition>> {
        self.segments.retain(|partition, _| image.logs.contains_key(partition));
        let mut diverged = None;
        for (partition, log) in &image.logs {
            let seen = self.segments.entry(partition.clone()).or_default();
            let segments: Vec<_> = log.cut.list_segments().collect();
            seen.retain(|base, _| segments.binary_search_by_key(base, CutSegment::base).is_ok());
            for segment in segments {
                let earlier = seen.get(&segment.base());
                if earlier.is_some_and(|earlier| segment.has_id(&earlier.id)) {
                    continue;
                }
                let (known, name) = (state.knowledge(), (partition.clone(), segment.base()));
                let may_differ = earlier.is_some() || segment.may_be_rewritten();
                let published = known.contents().logs.get(partition).filter(|it| it.topic_id == log.topic_id);
                let mut published = published.and_then(|log| log.segments.get(&segment.base()));
                if let Some(SegmentContents { extents, end, .. }) = published
                    && !has_bytes(shared, segment, extents, *end, may_differ || !self.is_own_history)?
                {
                    (published, diverged) = (None, diverged.or_else(|| (!may_differ).then(|| partition.clone())));
                }
                let (is_published, start) = (published.is_some(), published.map_or(0, |it| it.end.len));
                if let Some(Staged { topic_id, extents, end }) = known.staged().get(&name)
                    && !((*topic_id, extents.first().map(|it| it.start)) == (log.topic_id, Some(start))
                        && has_bytes(shared, segment, extents, *end, may_differ)?)
                {
                    state.note(Note::Unstaged(name));
                }
                seen.insert(segment.base(), LocalSegment { id: segment.id(), is_published });
            }
        }
        let is_gone = |(partition, base): &&SegmentName| self.local(partition, *base).is_none();
        let gone: Vec<_> = state.knowledge().staged().keys().filter(is_gone).cloned().collect();
        gone.into_iter().for_each(|name| state.note(Note::Unstaged(name)));
        Ok(diverged)
    }

    fn local(&self, partition: &TopicPartition, base: Offset) -> Option<&LocalSegment> {
        self.segments.get(partition)?.get(&base)
    }

    /// Returns what the newest point has of `segment`, unless that is new or has been rewritten.
    pub(super) fn published<'a>(
        &self,
        known: &'a Knowledge,
        partition: &TopicPartition,
        segment: CutSegment<'_>,
    ) -> Option<&'a SegmentContents> {
        self.local(partition, segment.base()).filter(|local| local.is_published && segment.has_id(&local.id))?;
        known.contents().logs.get(partition)?.segments.get(&segment.base())
    }

    /// Records that the image that was followed last is now the newest point.
    pub(super) fn mark_published(&mut self) {
        self.segments.values_mut().flat_map(SortedMap::values_mut).for_each(|segment| segment.is_published = true);
        self.is_own_history = true;
    }

    /// Returns how `image`, whose bytes are staged or in `tails`, differs from the newest point. Also returns the number of offsets
    /// that neither has. The changes for a manifest have each producer snapshot that differs.
    pub(super) fn changes(
        &self,
        known: &Knowledge,
        image: &DirectoryImage,
        mut tails: SortedMap<SegmentName, Tail>,
        is_manifest: bool,
    ) -> (Changes, u64) {
        let (old, mut changes, mut gap) = (known.contents(), Changes::default(), 0_u64);
        let is_kept = |partition, id| image.logs.get(partition).is_some_and(|local| local.topic_id == id);
        let removed = old.logs.iter().filter(|(partition, log)| !is_kept(*partition, log.topic_id));
        changes.removed_logs = removed.map(|(partition, _)| partition.clone()).collect();
        for (partition, local) in &image.logs {
            let log = old.logs.get(partition).filter(|log| log.topic_id == local.topic_id);
            let is_removed = |base: &Offset| self.local(partition, *base).is_none_or(|it| !it.is_published);
            let removed_segments: Vec<_> =
                log.iter().flat_map(|log| log.segments.keys().copied()).filter(is_removed).collect();
            let segments = local.cut.list_segments().filter_map(|segment| {
                let (name, published) =
                    ((partition.clone(), segment.base()), self.published(known, partition, segment));
                let tail = tails.remove(&name).or_else(|| published.is_none().then(Tail::default))?;
                Some(segment_change(segment.base(), published, known.staged().get(&name), tail))
            });
            let (segments, new): (Vec<_>, _) = (segments.collect(), &local.metadata);
            let old = log.map(|log| &log.metadata).filter(|_| removed_segments.is_empty());
            let is_same = |old: &LogMetadata| {
                (old.checkpoint, &old.leader_epochs) == (new.checkpoint, &new.leader_epochs)
                    && (!is_manifest || old.snapshot == new.snapshot)
            };
            if !segments.is_empty() || !old.is_some_and(is_same) {
                let end = log.map_or(0, |log| log.metadata.checkpoint.log_end);
                gap = gap.saturating_add(new.checkpoint.log_start.saturating_sub(end).try_into().unwrap_or(0));
                let metadata = with_kept_snapshot(old.filter(|_| !is_manifest), new).unwrap_or_else(|| new.clone());
                let (partition, topic_id) = (partition.clone(), local.topic_id);
                changes.logs.push(LogChange { partition, topic_id, metadata, removed_segments, segments });
            }
        }
        let names: SortedSet<_> = old.files.keys().chain(image.files.keys()).collect();
        let changed = names.into_iter().filter(|name| old.files.get(*name) != image.files.get(*name));
        changes.files = changed.map(|name| (name.clone(), image.files.get(name).cloned())).collect();
        // That file changes while the broker is idle.
        if changes.logs.is_empty()
            && changes.removed_logs.is_empty()
            && changes.files.iter().all(|(name, _)| name == WALL_CLOCK_FILE)
        {
            changes.files.clear();
        }
        (changes, gap)
    }
}

/// Returns `new` with a reference to the snapshot of `old`, if that is worthwhile and all batches since then are still there. The
/// caller knows that no segment was removed.
fn with_kept_snapshot(old: Option<&LogMetadata>, new: &LogMetadata) -> Option<LogMetadata> {
    let cleaning = |it: &LogMetadata| (it.checkpoint.cleaner_offset, it.checkpoint.offset_gaps_allowed_below);
    let (offset, _) = old.filter(|old| cleaning(old) == cleaning(new))?.snapshot.as_ref()?;
    new.snapshot.as_ref().filter(|(_, content)| REPEATED_SNAPSHOT_BYTES.get() < content.len())?;
    let (checkpoint, leader_epochs) = (new.checkpoint, new.leader_epochs.clone());
    Some(LogMetadata { checkpoint, leader_epochs, snapshot: Some((*offset, Vec::new())) })
}

fn segment_change(
    base: Offset,
    published: Option<&SegmentContents>,
    staged: Option<&Staged>,
    tail: Tail,
) -> SegmentChange {
    let parts = || staged.into_iter().chain(&tail.inline);
    let extents = parts().flat_map(|part| &part.extents).copied().collect();
    let end = parts().last().map(|part| part.end).or(published.map(|it| it.end)).unwrap_or_default();
    let kept = published.map(|it| &it.txn_index).filter(|old| tail.txn_index.starts_with(old)).map_or(0, Vec::len);
    SegmentChange {
        base,
        extents,
        end,
        txn_index: (kept as u32, tail.txn_index.get(kept..).unwrap_or_default().to_vec()),
    }
}

/// Returns whether `local` has the uploaded bytes. In one history without rewrites, the last batch proves that for all before it.
fn has_bytes(
    shared: &Shared,
    local: CutSegment<'_>,
    extents: &[Extent],
    end: BatchesEnd,
    compares_all: bool,
) -> Result<bool> {
    let len = extents.last().map_or(0, Extent::end).max(end.len);
    if len == 0 || local.len < len {
        return Ok(len == 0);
    }
    let (source, mut buffer) = (local.open()?, Vec::new());
    let mut has_crc = |range, crc| {
        shared.objects.check_not_stopped()?;
        source.read(&mut buffer, range).map(|()| crc32fast::hash(&buffer) == crc)
    };
    let last_header = end.last_batch.min(end.len)..end.len.min(end.last_batch.saturating_add(HEADER_LEN as FilePos));
    if 0 < end.len && !has_crc(last_header, end.last_header_crc)? {
        return Ok(false);
    }
    for extent in extents.iter().filter(|extent| compares_all || end.len < extent.end()) {
        if !has_crc(extent.start..extent.end(), extent.crc)? {
            return Ok(false);
        }
    }
    Ok(true)
}
