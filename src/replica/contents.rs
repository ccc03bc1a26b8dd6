//! The state of a directory at a point, which follows from a manifest and the increments after it.

use uuid::Uuid;

use super::claims::Chain;
use super::format::{
    BatchesEnd, Changes, Extent, IncrementHead, Kind, LogChange, ManifestHead, ObjectId, ObjectRef, PACK_BYTES_MAX,
    PointEntry, PointInfo, SegmentChange, decode,
};
use super::separate_damage;
use super::store::Objects;
use crate::collections::SortedMap;
use crate::entries::{check_topic_name, is_image_file};
use crate::error::{Error, Result};
use crate::log::LogMetadata;
use crate::sys::map_in_parallel;
use crate::topic::{MAX_PARTITIONS, SmallFiles};
use crate::types::{Offset, TopicPartition};

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    pub(super) files: SmallFiles,
    pub(super) logs: SortedMap<TopicPartition, LogContents>,
}

#[derive(Clone, Debug)]
pub(super) struct LogContents {
    pub(super) topic_id: Uuid,
    pub(super) metadata: LogMetadata,
    pub(super) segments: SortedMap<Offset, SegmentContents>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SegmentContents {
    /// They follow each other from byte 0 to the end.
    pub(super) extents: Vec<Extent>,
    pub(super) end: BatchesEnd,
    pub(super) txn_index: Vec<u8>,
}

impl Contents {
    /// Applies the changes of the point `id`. They are checked, so that no name or size in them can do harm.
    ///
    /// A restore joins the names in `files` and `logs` to its target directory. So each must be a name that an image can
    /// have, which excludes paths. After an error the contents are partly changed, and describe no point.
    pub(super) fn apply(&mut self, id: ObjectId, changes: Changes) -> Result<()> {
        for (name, content) in changes.files {
            if !is_image_file(&name) {
                return Err(id.damage(format_args!("names the file {name:.100?}, which no data directory has")));
            }
            _ = match content {
                Some(content) => self.files.insert(name, content),
                None => self.files.remove(&name),
            };
        }
        changes.removed_logs.iter().for_each(|partition| _ = self.logs.remove(partition));
        for mut change in changes.logs {
            let (partition, topic_id) = (change.partition, change.topic_id);
            if check_topic_name(partition.topic()).is_err() || !(0..MAX_PARTITIONS).contains(&partition.partition()) {
                return Err(id.damage("names an invalid partition"));
            }
            let previous = self.logs.remove(&partition).map(|log| (log.segments, log.metadata.snapshot));
            let (mut segments, snapshot) = previous.unwrap_or_default();
            if let Some(((offset, kept), new)) = snapshot.zip(change.metadata.snapshot.as_mut())
                && (new.0, new.1.is_empty()) == (offset, true)
            {
                new.1 = kept;
            }
            change.removed_segments.iter().for_each(|base| _ = segments.remove(base));
            for change in change.segments {
                if change.base < 0 || segments.entry(change.base).or_default().append(id, change).is_none() {
                    return Err(id.damage(format_args!("does not continue the previous point in {partition}")));
                }
            }
            self.logs.insert(partition, LogContents { topic_id, metadata: change.metadata, segments });
        }
        Ok(())
    }

    /// Returns the changes that lead from an empty directory to this state.
    pub(super) fn describe(&self) -> Changes {
        let logs = self.logs.iter().map(|(partition, LogContents { topic_id, metadata, segments })| {
            let segments = segments.iter().map(|(base, SegmentContents { extents, end, txn_index })| SegmentChange {
                base: *base,
                extents: extents.clone(),
                end: *end,
                txn_index: (0, txn_index.clone()),
            });
            let (partition, topic_id, metadata) = (partition.clone(), *topic_id, metadata.clone());
            LogChange { partition, topic_id, metadata, removed_segments: Vec::new(), segments: segments.collect() }
        });
        let files = self.files.iter().map(|(name, content)| (name.clone(), Some(content.clone()))).collect();
        Changes { files, removed_logs: Vec::new(), logs: logs.collect() }
    }

    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        self.logs.values().flat_map(|log| log.segments.values()).flat_map(|segment| &segment.extents)
    }
}

impl SegmentContents {
    fn append(&mut self, point: ObjectId, change: SegmentChange) -> Option<()> {
        let mut len = self.end.len;
        for extent in &change.extents {
            let is_in_object = extent.position as usize + extent.len as usize <= PACK_BYTES_MAX;
            let has_source = match (extent.source.kind, point.kind) {
                (Kind::Increment, Kind::Manifest) => extent.source < point,
                (Kind::Increment, _) => extent.source == point,
                (kind, _) => kind == Kind::Pack,
            };
            len = (extent.start == len && 0 < extent.len && is_in_object && has_source).then_some(extent.end())?;
        }
        let (kept, added) = change.txn_index;
        let is_valid = len == change.end.len && len <= i32::MAX as u32 && change.end.last_batch <= len;
        (is_valid && kept as usize <= self.txn_index.len()).then(|| {
            self.extents.extend(change.extents);
            self.end = change.end;
            self.txn_index.splice(kept as usize.., added);
        })
    }
}

/// The points of a chain, as far as they are intact.
#[derive(Debug)]
pub(super) struct ChainContents {
    pub(super) head: ManifestHead,
    pub(super) increments: Vec<PointEntry>,
    /// The last intact point, and its state.
    pub(super) info: PointInfo,
    pub(super) contents: Contents,
    /// Why the next increment could not be read. If it could not be applied, the state is unusable, and the read fails instead.
    pub(super) damage: Option<Error>,
}

impl ChainContents {
    /// Reads the manifest and the heads of the increments, but no segment bytes.
    pub(super) fn read(objects: &Objects, chain: Chain) -> Result<Self> {
        let (head, _) = objects.read_head::<ManifestHead>(chain.manifest)?;
        let (mut contents, mut info, mut increments) = (Contents::default(), head.info, Vec::new());
        contents.apply(chain.manifest, decode(chain.manifest, &objects.read_body(chain.manifest)?)?)?;
        let damage = read_increments(objects, chain.increments(), head.info.nonce, &mut |object, increment| {
            increments.push(PointEntry::new(object, &increment.info, increment.packs));
            info = increment.info;
            contents.apply(object.id, increment.changes)
        })?;
        Ok(ChainContents { head, increments, info, contents, damage: damage.map(|(_, error)| error) })
    }
}

/// Passes the heads of the increments `ids` to `visit` in order. It stops at the first that is missing or damaged, and returns that.
pub(super) fn read_increments(
    objects: &Objects,
    mut ids: impl Iterator<Item = ObjectId>,
    nonce: u64,
    visit: &mut dyn FnMut(ObjectRef, IncrementHead) -> Result<()>,
) -> Result<Option<(ObjectId, Error)>> {
    let threads = objects.parallelism();
    loop {
        let batch: Vec<_> = ids.by_ref().take(4 * threads).collect();
        if batch.is_empty() {
            return Ok(None);
        }
        let heads = map_in_parallel(&batch, threads, |id| separate_damage(objects.read_head::<IncrementHead>(*id)))?;
        for (id, head) in batch.into_iter().zip(heads) {
            match head {
                Ok((head, object)) if head.info.nonce == nonce => visit(object, head)?,
                Ok(_) => return Ok(Some((id, id.damage("is of another replica")))),
                Err(error) => return Ok(Some((id, error))),
            }
        }
    }
}

/// Runs every decoder on `bytes`, and checks that changes which are accepted name nothing outside a directory.
#[cfg(feature = "_fuzzing")]
pub(crate) fn decode_for_fuzzing(bytes: &[u8]) {
    use super::format::{Claim, Header};
    let id = ObjectId { epoch: 1, number: 1, kind: Kind::Increment };
    let _ = Header::parse(id, bytes).and_then(|header| header.body(&bytes.to_vec().into()));
    let _ = (decode::<Claim>(id, bytes), decode::<ManifestHead>(id, bytes), decode::<IncrementHead>(id, bytes));
    super::knowledge::replay_for_fuzzing(bytes);
    let mut contents = Contents::default();
    for _ in 0..2 {
        let _ = decode(id, bytes).and_then(|changes| contents.apply(id, changes));
    }
    let _ = crate::topic::ImageTopics::parse(&contents.files);
    for name in contents.files.into_keys().chain(contents.logs.keys().map(ToString::to_string)) {
        assert!(std::path::Path::new(&name).file_name().is_some_and(|last| *last == *name), "{name}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Checkpoint;

    const POINT: ObjectId = ObjectId { epoch: 1, number: 0, kind: Kind::Manifest };

    fn apply_log(topic: &str, number: i32, segments: Vec<SegmentChange>) -> Result<()> {
        let checkpoint = Checkpoint::from_imported_offsets(0, 0, 0);
        let metadata = LogMetadata { checkpoint, leader_epochs: String::new(), snapshot: None };
        let partition = TopicPartition::new(topic, number);
        let log = LogChange { partition, topic_id: Uuid::nil(), metadata, removed_segments: Vec::new(), segments };
        Contents::default().apply(POINT, Changes { logs: vec![log], ..Changes::default() })
    }

    #[test]
    fn names_cannot_lead_outside_the_target() {
        let apply_file = |name: &str| {
            Contents::default()
                .apply(POINT, Changes { files: vec![(name.to_owned(), Some(Vec::new()))], ..Changes::default() })
        };
        apply_file("t.topic").and(apply_log("t", 0, Vec::new())).unwrap();
        for name in ["../t", "/t", "a/t", "a\\t", "..", "", "t\0"] {
            assert!(apply_file(&format!("{name}.topic")).is_err() && apply_file(name).is_err(), "{name}");
            assert!(apply_log(name, 0, Vec::new()).is_err(), "{name}");
        }
        assert!(apply_file("thalweg.replica").is_err());
        assert!(apply_log("t", -1, Vec::new()).is_err() && apply_log("t", i32::MAX, Vec::new()).is_err());
    }

    #[test]
    fn extents_must_cover_their_segment_and_fit_their_pack() {
        let apply = |start, len, position, total| {
            let extents = vec![Extent { start, len, source: ObjectId { kind: Kind::Pack, ..POINT }, position, crc: 0 }];
            let end = BatchesEnd { len: total, ..BatchesEnd::default() };
            apply_log("t", 0, vec![SegmentChange { base: 0, extents, end, txn_index: (0, Vec::new()) }]).is_ok()
        };
        assert!(apply(0, 100, 7, 100));
        assert!(!apply(1, 100, 7, 101) && !apply(0, 100, 7, 101) && !apply(0, 100, u32::MAX, 100));
        assert!(!apply(0, u32::MAX, 0, u32::MAX));
    }
}
