//! The migration of a cluster's unfinished jobs to a directory.
//!
//! Jobs are durable before their positions are committed to the mirror's local group, so an interruption can only repeat some.

use std::collections::HashMap;

use uuid::Uuid;

use super::backlog::MIRROR_PREFIX;
use super::config::MirrorConfig;
use super::inbound::InboundSession;
use super::letters_from_cluster::{LetterSource, move_letters_from_cluster};
use crate::broker::Engine;
use crate::client_types::ProducerRecord;
use crate::config::{IsolationLevel, ShareConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{NewJob, QueueView};
use crate::kafka::{Cluster, ClusterConfig};
use crate::queue::{Backlog, DeadLetter, PartitionId, QueueConfig};
use crate::share::Priority;
use crate::sync::Arc;
use crate::topic::{Partition, WriteKind};
use crate::types::{ConsumedRecord, Offset, TopicPartition};

const JOBS_PER_CHECKPOINT: usize = 1000;

/// How much the headers of a scheduled job can add to it, in bytes.
const HEADER_BYTES: usize = 1024;

/// Moves the jobs and the open dead letters of the queues that `inbound` has found. `on_moved` receives numbers of jobs and of dead
/// letters, and returns whether to continue.
pub(super) fn move_queues_from_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    id: &str,
    inbound: &InboundSession<'_>,
    on_moved: &dyn Fn(u64, u64) -> bool,
) -> Result<()> {
    if inbound.letter_sources.is_empty() {
        return Ok(());
    }
    let cluster = Cluster::connect(ClusterConfig(config.properties.clone()))?;
    move_jobs(engine, config, id, &cluster, &inbound.letter_sources, &|count| on_moved(count, 0))?;
    // The letters move last, so that a job that dies meanwhile is not missed.
    for source in &inbound.letter_sources {
        move_letters_from_cluster(engine, config, id, &cluster, source, &|count| on_moved(0, count))?;
        if inbound.queues.contains(&source.topic) {
            tracing::warn!(
                "the workers of queue {} get all open dead letters of queue {} again",
                source.topic,
                source.queue
            );
        } else if source.is_requested {
            tracing::warn!(
                "topic {} is the dead-letter topic of queue {}, so only its open letters move; other records, and the offsets \
                 of consumer groups in it, stay on the cluster",
                source.topic,
                source.queue
            );
        }
    }
    Ok(())
}

fn move_jobs(
    engine: &Engine,
    config: &MirrorConfig,
    id: &str,
    cluster: &Cluster,
    queues: &[LetterSource],
    on_moved: &dyn Fn(u64) -> bool,
) -> Result<()> {
    let stored = read_checkpoints(engine, id)?;
    for LetterSource { queue: source, topic: letters, .. } in queues.iter().filter(|it| it.is_queue_migrated) {
        let name = config.target_topic(source);
        if engine.topics.find(&name)?.is_some() && engine.jobs.tracker_of_topic(&name)?.is_none() {
            return Err(Error::illegal_state(format!(
                "cannot migrate queue {source}: the local topic {name} is not a queue, and its records would become jobs; delete it, \
                 or give the queue another name"
            )));
        }
        let limit =
            cluster.topic(source)?.config().get_max_message_bytes().saturating_add(HEADER_BYTES).min(i32::MAX as usize);
        // A new queue finds its letters in the topic that the application has named.
        let letters = config.target_dead_letter_topic(source, letters);
        let mut group = None;
        if letters != format!("dlq.{name}") && engine.topics.find(&name)?.is_none() {
            group = Some(ShareConsumerConfig::new().errors_deadletterqueue_topic_name(letters));
        }
        let _member = engine.open_queue(&name, group, QueueConfig::new().topic_settings().max_message_bytes(limit))?;
        let (queue, topic_id) = (engine.jobs.tracker(&name)?, engine.topics.get(&name)?.id());
        let key = |source: PartitionId| TopicPartition::new(format!("__mirror_jobs.{source}.{}", topic_id.simple()), 0);
        // A migration to the cluster leaves its jobs in the directory, where they look unfinished.
        let begun = begun_key(topic_id);
        if stored.get(&begun) != Some(&0) && has_unfinished_jobs(&*queue)? {
            return Err(Error::illegal_state(format!(
                "cannot migrate queue {source}: the local queue {name} has jobs that may have run on the cluster; use a new \
                 directory, or delete that queue"
            )));
        }
        write_checkpoints(engine, id, &HashMap::from([(begun, 0)]))?;
        let checkpoint = |pushes: &mut Vec<(PartitionId, Offset, Arc<Partition>)>| {
            let count = pushes.len() as u64;
            // An acknowledgement would only have the durability of the queue, which may have existed before.
            let synced = pushes
                .drain(..)
                .map(|(source, offset, log)| log.sync_to(log.log_end()?).map(|()| (key(source), offset + 1)));
            write_checkpoints(engine, id, &synced.collect::<Result<_>>()?)?;
            if on_moved(count) { Ok(()) } else { Err(Error::closed()) }
        };
        // If this queue receives the dead letters of others, those move as letters, and its workers get the open ones again.
        let mut letter_origins = Vec::new();
        for origin in queues.iter().filter(|origin| origin.topic == *source) {
            if config.target_dead_letter_topic(&origin.queue, source) == name {
                letter_origins.push(&origin.queue);
            }
        }
        let is_letter = |record: &ConsumedRecord| {
            !letter_origins.is_empty()
                && DeadLetter::new(record.clone()).is_some_and(|dead| letter_origins.contains(&&dead.group))
        };
        let (mut pushes, resume_at) = (Vec::new(), |source| stored.get(&key(source)).copied().unwrap_or(0));
        let read = Backlog::new(cluster.queue_named(source), Some(IsolationLevel::ReadCommitted)).for_each(
            resume_at,
            |source, offset, job| {
                if is_letter(&job.record) {
                    return Ok(());
                }
                let record = ProducerRecord::forward(&name, &job.record).without_job_headers();
                let record = ProducerRecord { timestamp: None, ..record };
                let due_at = job.due_at.filter(|at| engine.clock.now() < *at);
                let (priority, kind) = (Priority::Normal, WriteKind::New);
                let push = queue.push(NewJob { record, priority, due_at, key: None, stamp: None, kind })?;
                pushes.push((source, offset, Arc::clone(push.write().partition())));
                if pushes.len() < JOBS_PER_CHECKPOINT { Ok(()) } else { checkpoint(&mut pushes) }
            },
        );
        read.and(if pushes.is_empty() { Ok(()) } else { checkpoint(&mut pushes) })?;
    }
    Ok(())
}

/// Commits checkpoints, and syncs them regardless of `offsets.topic.durability`.
pub(super) fn write_checkpoints(
    engine: &Engine,
    id: &str,
    checkpoints: &HashMap<TopicPartition, Offset>,
) -> Result<()> {
    let group = format!("{MIRROR_PREFIX}{id}");
    let offsets = Vec::from_iter(checkpoints.iter().map(|(key, offset)| (key, None, *offset, "")));
    engine.coordinator.commit_mirror_offsets(&group, &offsets)?;
    engine.coordinator.offsets_partition(&group)?.sync_to(Offset::MAX)
}

pub(super) fn read_checkpoints(engine: &Engine, id: &str) -> Result<HashMap<TopicPartition, Offset>> {
    let offsets = match engine.coordinator.describe(&format!("{MIRROR_PREFIX}{id}")) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Vec::new(),
        described => described?.offsets,
    };
    Ok(offsets.into_iter().filter_map(|at| Some((at.partition, at.committed?.offset()))).collect())
}

/// Returns the key of the checkpoint which says that a local queue has received jobs from a cluster. Its offset is 0, or 1 once the
/// queue has been migrated back.
pub(super) fn begun_key(topic_id: Uuid) -> TopicPartition {
    TopicPartition::new(format!("__mirror_jobs.{}", topic_id.simple()), 0)
}

fn has_unfinished_jobs(queue: &dyn QueueView) -> Result<bool> {
    let mut has_jobs = !queue.scheduled_ids(None, 1)?.is_empty();
    for (_, partition) in queue.partitions()? {
        has_jobs |= queue.unfinished(&partition)?.first().is_some();
    }
    Ok(has_jobs)
}
