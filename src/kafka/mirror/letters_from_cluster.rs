//! The migration of a cluster's open dead letters to a directory.
//!
//! A cluster keeps redriven and discarded letters in their topic, and only the queue's state topic says which those are. The topic
//! therefore cannot be copied like others.
//!
//! Each local letter has a header with its position on the cluster, and is durable before that position is committed to the mirror's
//! local group. A repeated migration uses both to move no letter twice, and to discard those that were handled on the cluster meanwhile.

use std::collections::{HashMap, HashSet};

use super::config::MirrorConfig;
use super::queues_from_cluster::{read_checkpoints, write_checkpoints};
use crate::broker::Engine;
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{JobId, QueueView, scan_records};
use crate::kafka::Cluster;
use crate::kafka::topic_fit::{QueueTopicRole, TopicLimits};
use crate::queue::{DeadLetter, PartitionId, to_consumed_record};
use crate::record::{BatchBuilder, Record};
use crate::share::{
    DEAD_LETTER_PREFIX, LetterHandling, append_dead_letter_or_redriven_record, finish_dead_letter_or_redriven_record,
    get_or_create_dead_letter_topic,
};
use crate::sync::Arc;
use crate::topic::{Partition, Patience, Refusal, SpaceRequest, Topic, WriteKind};
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

const LETTERS_PER_CHECKPOINT: u64 = 1000;

/// The header with `<checkpoint key> <offset on the cluster>`. A redrive removes it, because it has the prefix of dead letters.
const SOURCE_HEADER: &str = "__dlq.mirror.source";

/// A queue on the cluster whose dead letters a migration moves.
pub(super) struct LetterSource {
    pub(super) queue: String,
    /// The queue's dead-letter topic.
    pub(super) topic: String,
    /// Whether the jobs of the queue are migrated too. Otherwise the pattern matches only `topic`.
    pub(super) is_queue_migrated: bool,
    /// Whether the pattern matches `topic`.
    pub(super) is_requested: bool,
}

impl LetterSource {
    /// Returns the name of the local topic for the letters. The local queue must exist if it is migrated.
    pub(super) fn local_topic(&self, engine: &Engine, config: &MirrorConfig) -> Result<String> {
        if self.is_queue_migrated {
            engine.jobs.tracker(&config.target_topic(&self.queue))?.dead_letter_topic()
        } else {
            Ok(config.target_topic(&self.topic))
        }
    }
}

/// Moves the open dead letters of `source`, whose local queue must exist if it is migrated. `on_moved` receives numbers of letters, and
/// returns whether to continue.
pub(super) fn move_letters_from_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    id: &str,
    cluster: &Cluster,
    source: &LetterSource,
    on_moved: &dyn Fn(u64) -> bool,
) -> Result<()> {
    let mut mover = LetterMover::new(engine, config, id, source)?;
    let mut open_letters = HashSet::new();
    let exported = cluster.queue_named(&source.queue).export_dead_letters(&mut |partition, dead| {
        let position = (mover.checkpoint_key(partition), dead.letter.offset);
        mover.add(&position, dead)?;
        open_letters.insert(position);
        if LETTERS_PER_CHECKPOINT <= mover.unsynced_count && !on_moved(mover.checkpoint()?) {
            return Err(Error::closed());
        }
        Ok(())
    });
    on_moved(mover.checkpoint()?);
    match exported {
        Ok(starts) => {
            let starts = starts.into_iter().map(|(partition, start)| (mover.checkpoint_key(partition), start));
            mover.discard_handled(&starts.collect(), &open_letters)
        }
        // The jobs have moved, and the letters are still on the cluster. A migration that has not asked for them succeeds.
        Err(error) if !source.is_requested && is_unreadable_on_cluster(&error) => {
            tracing::warn!(
                "some dead letters of queue {} stay in topic {} on the cluster: {error}; correct that, and repeat the migration",
                source.queue,
                source.topic
            );
            Ok(())
        }
        Err(error) => Err(error),
    }
}

fn is_unreadable_on_cluster(error: &Error) -> bool {
    error.is_corrupt_record() || matches!(error.kind(), ErrorKind::Cluster { is_retriable: false, .. })
}

/// The key of a cluster partition's checkpoint, and the offset of a letter in that partition.
type Position = (String, Offset);

/// What tells dead letters apart regardless of where they are stored.
#[derive(PartialEq, Eq, Hash)]
struct LetterIdentity {
    job: Option<JobId>,
    offset: Offset,
    died_at: Timestamp,
    reason: String,
}

impl LetterIdentity {
    fn of(dead: &DeadLetter) -> Self {
        LetterIdentity {
            job: dead.job_id(),
            offset: dead.offset,
            died_at: dead.letter.timestamp,
            reason: dead.message.clone(),
        }
    }
}

/// The local side of the migration of one queue's dead letters.
struct LetterMover<'a> {
    engine: &'a Engine,
    mirror_id: &'a str,
    /// The name of the queue in the local letters.
    queue: String,
    topic: Arc<Topic>,
    /// The end of each checkpoint key. It identifies the local queue and topic, so that no checkpoint applies to new ones, and the
    /// queue on the cluster, because several can share a topic.
    key_suffix: String,
    /// The offset after the last moved letter, by checkpoint key.
    resume_offsets: HashMap<String, Offset>,
    /// The local letters, open or handled. They can come from another migration, or be the originals of a migration to the cluster.
    present: HashSet<LetterIdentity>,
    uncommitted: HashMap<TopicPartition, Offset>,
    unsynced_count: u64,
}

impl<'a> LetterMover<'a> {
    fn new(engine: &'a Engine, config: &MirrorConfig, mirror_id: &'a str, source: &LetterSource) -> Result<Self> {
        let mut queue = source.queue.clone();
        let mut key_suffix = String::new();
        if source.is_queue_migrated {
            queue = config.target_topic(&source.queue);
            key_suffix = engine.topics.get(&queue)?.id().simple().to_string();
        }
        let topic = get_or_create_dead_letter_topic(&engine.topics, &source.local_topic(engine, config)?)?;
        key_suffix += &format!("{}{:08x}", topic.id().simple(), crc32fast::hash(source.queue.as_bytes()));
        warn_of_conflicts(&topic);

        let checkpoints = read_checkpoints(engine, mirror_id)?;
        let mut resume_offsets: HashMap<_, _> =
            checkpoints.into_iter().map(|(key, offset)| (key.topic().to_owned(), offset)).collect();
        let mut present = HashSet::new();
        for partition in topic.partitions() {
            scan_records(partition, &|offset| offset, &mut |record| {
                // An interruption can leave letters after the last checkpoint.
                if let Some((key, offset)) = position_of(record) {
                    let resume_offset = resume_offsets.entry(key).or_default();
                    *resume_offset = (offset + 1).max(*resume_offset);
                }
                if let Some(dead) = DeadLetter::new(to_consumed_record(partition.name(), record)) {
                    present.insert(LetterIdentity::of(&dead));
                }
            })?;
        }
        Ok(LetterMover {
            engine,
            mirror_id,
            queue,
            topic,
            key_suffix,
            resume_offsets,
            present,
            uncommitted: HashMap::new(),
            unsynced_count: 0,
        })
    }

    fn checkpoint_key(&self, partition: PartitionId) -> String {
        format!("__mirror_letters.{partition}.{}", self.key_suffix)
    }

    /// Appends a letter, unless the directory has or has had it.
    fn add(&mut self, (key, offset): &Position, dead: DeadLetter) -> Result<()> {
        if self.resume_offsets.get(key).is_none_or(|resume_offset| resume_offset <= offset)
            && !self.present.contains(&LetterIdentity::of(&dead))
        {
            let letter = self.local_letter(dead, format!("{key} {offset}"));
            let headers = letter.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
            let mut batch = BatchBuilder::new();
            batch.push(letter.timestamp, letter.key.as_deref(), letter.value.as_deref(), headers);
            // One partition keeps the letters in order, so that a power cut leaves no gap among them.
            let partition = self.topic.partition(0)?;
            let has_key = letter.key.is_some();
            let batch =
                finish_dead_letter_or_redriven_record(&self.engine.topics, partition, &mut batch, has_key, true)?;
            let request = SpaceRequest::new(WriteKind::DeadLetter, batch.len() as u64);
            self.engine.topics.admit(request, Patience::Evict).map_err(Refusal::report)?;
            append_dead_letter_or_redriven_record(partition, batch)?;
            self.unsynced_count += 1;
        }
        let next = (offset + 1).max(self.resume_offsets.get(key).copied().unwrap_or(0));
        self.uncommitted.insert(TopicPartition::new(key.as_str(), 0), next);
        Ok(())
    }

    /// Returns the record of a letter whose origin is the local queue.
    fn local_letter(&self, dead: DeadLetter, source: String) -> ConsumedRecord {
        let has_job = dead.contains_original_record();
        let mut letter = dead.letter;
        letter.headers.retain(|(name, _)| name != SOURCE_HEADER);
        for (name, value) in &mut letter.headers {
            match name.strip_prefix(DEAD_LETTER_PREFIX) {
                Some("errors.topic" | "errors.group") => *value = Some(self.queue.clone().into_bytes()),
                // A redrive must not take the local record at this offset for the job.
                Some("errors.offset") if !has_job => *value = Some(b"-1".to_vec()),
                _ => {}
            }
        }
        letter.headers.push((SOURCE_HEADER.to_owned(), Some(source.into_bytes())));
        letter
    }

    /// Syncs the letters that were added and commits their positions. Returns their number.
    fn checkpoint(&mut self) -> Result<u64> {
        if !self.uncommitted.is_empty() {
            let partition = self.topic.partition(0)?;
            partition.sync_to(partition.log_end()?)?;
            write_checkpoints(self.engine, self.mirror_id, &std::mem::take(&mut self.uncommitted))?;
        }
        Ok(std::mem::take(&mut self.unsynced_count))
    }

    /// Discards the letters of an earlier run that are no longer open on the cluster. A letter below the start of its partition is
    /// kept, because a retention may have deleted it there.
    fn discard_handled(&self, starts: &HashMap<String, Offset>, open_letters: &HashSet<Position>) -> Result<()> {
        if !starts.keys().any(|key| self.resume_offsets.contains_key(key)) {
            return Ok(());
        }
        let mut select = |_: &Partition, record: &Record<'_>| {
            let position = position_of(record)?;
            let is_handled = *starts.get(&position.0)? <= position.1 && !open_letters.contains(&position);
            is_handled.then_some(())
        };
        self.engine.share_groups.handle_dead_letters(
            self.topic.name(),
            LetterHandling::Discard,
            &mut select,
            &mut |letters| vec![true; letters.len()],
        )
    }
}

fn position_of(record: &Record<'_>) -> Option<Position> {
    let header = record.headers().find(|header| header.key() == SOURCE_HEADER)?;
    let (key, offset) = std::str::from_utf8(header.value()?).ok()?.split_once(' ')?;
    Some((key.to_owned(), offset.parse().ok()?))
}

/// Warns if a local topic that existed before would delete open letters.
fn warn_of_conflicts(topic: &Topic) {
    if topic.config().get_retention_share_hold() {
        return; // its retention deletes only handled letters
    }
    let role = QueueTopicRole::DeadLetters;
    for conflict in TopicLimits::of(topic.config()).conflicts_with(role.needs(0)) {
        tracing::warn!("the local {}: {}", role.describe(topic.name(), conflict, 0), conflict.remedy());
    }
}
