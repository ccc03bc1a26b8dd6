//! The migration of a directory's unfinished jobs to a cluster.
//!
//! Like other records, jobs are sent in transactions with their checkpoints, so a repeated migration sends none of them again. A
//! partition has one checkpoint. Each scheduled job has its own, because it can move from the schedule to its queue at any time.
//! The checkpoints identify the target's topics and the jobs, so they never apply to a recreated topic or to a restored directory.

use std::collections::HashMap;

use super::config::MirrorConfig;
use super::queues_from_cluster::{begun_key, read_checkpoints, write_checkpoints};
use super::session::OutboundSession;
use super::source::{checkpoint_key, fingerprint_at, format_checkpoint, parse_checkpoint};
use crate::broker::Engine;
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::jobs::{QueueView, Tracker, application_headers};
use crate::kafka::failure::{ClusterFailure, cluster_error};
use crate::kafka::{Cluster, ClusterConfig};
use crate::queue::{ClusterQueueSettings, PortableJob, QueueConfig, QueueTopics, owned_headers};
use crate::record::{Headers, RecordFingerprint};
use crate::share::JobLocation;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// The number of jobs, and their size in bytes, at which a transaction is committed.
const TRANSACTION_JOBS: u64 = 10_000;
const TRANSACTION_BYTES: usize = 16 << 20;

const NEW_ID_ADVICE: &str = "To move all unfinished jobs again, migrate this queue with a new mirror id";

/// A queue on the cluster.
struct Target {
    topics: QueueTopics,
    partitions: u64,
    max_job_bytes: usize,
    /// The tags of the queue's topic and of its retry topic, and the key of the checkpoint that stores them.
    tags: String,
    tags_key: String,
}

/// Moves the jobs of all matching queues, and returns the number of queues. `on_moved` receives numbers of jobs, and returns whether
/// to continue.
pub(super) fn move_queues_to_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    id: &str,
    on_moved: &dyn Fn(u64) -> bool,
) -> Result<u64> {
    let queues = config.local_queues(engine)?;
    if queues.is_empty() {
        return Ok(0);
    }
    let cluster = Cluster::connect(ClusterConfig(config.properties.clone()))?;
    let create = |queue: &Arc<Tracker>| {
        let (name, limit) =
            (config.target_topic(queue.name()), engine.topics.get(queue.name())?.config().get_max_message_bytes());
        cluster.queue_with(&name, QueueConfig::new().topic(TopicConfig::new().max_message_bytes(limit)))?;
        let (target, topic) = (cluster.queue_named(&name), cluster.topic(&name)?);
        target.transport.create_own_topics(&target.topics)?; // opening the queue only warns
        let partitions = topic.partitions().max(1).unsigned_abs().into();
        let tag = |topic| target.transport.describe(topic).map(|topic| topic.tag);
        let tags = format!("{:x} {:x}", tag(&target.topics.jobs)?, tag(&target.topics.retry)?);
        let tags_key = format!("target-{name}-{}", QueueView::topic_id(&**queue).simple());
        Ok(Target {
            topics: target.topics,
            tags,
            tags_key,
            partitions,
            max_job_bytes: topic.config().get_max_message_bytes(),
        })
    };
    let targets: Vec<_> = queues.iter().map(create).collect::<Result<_>>()?;
    let smallest_limit = targets.iter().map(|target| target.max_job_bytes).min().unwrap_or(0);
    let batch_bytes = ClusterQueueSettings::producer_config(smallest_limit).get_batch_size() as i64;
    let (session, stored) = OutboundSession::open(config, id, batch_bytes, |_| on_moved(0)).map_err(to_error)?;
    let mut mover = JobMover { session, stored, pending: HashMap::new(), count: 0, bytes: 0, on_moved };
    let inbound = read_checkpoints(engine, id)?;
    for (queue, target) in queues.iter().zip(&targets) {
        let begun = begun_key(QueueView::topic_id(&**queue));
        mover.check_checkpoints(queue, target)?;
        mover.check_not_mirrored(queue, target, inbound.contains_key(&begun))?;
        if inbound.contains_key(&begun) {
            write_checkpoints(engine, id, &HashMap::from([(begun, 1)]))?;
        }
        // The schedule comes first, so that a job which becomes due meanwhile is not missed.
        mover.move_scheduled(queue, target)?;
        mover.move_queued(queue, target)?;
    }
    Ok(queues.len() as u64)
}

struct JobMover<'a> {
    session: OutboundSession,
    /// The committed checkpoints.
    stored: HashMap<String, String>,
    /// The checkpoints, the number of jobs and the size of the open transaction.
    pending: HashMap<String, String>,
    count: u64,
    bytes: usize,
    on_moved: &'a dyn Fn(u64) -> bool,
}

impl JobMover<'_> {
    /// Fails if the checkpoints belong to other topics on the cluster, or to other local records.
    fn check_checkpoints(&self, queue: &Tracker, target: &Target) -> Result<()> {
        if self.stored.get(&target.tags_key).is_some_and(|tags| *tags != target.tags) {
            let (name, QueueTopics { jobs, retry, .. }) = (queue.name(), &target.topics);
            return Err(Error::illegal_state(format!(
                "jobs of queue {name} were migrated earlier, but topic {jobs} or {retry} was deleted on the cluster since \
                 then. {NEW_ID_ADVICE}"
            )));
        }
        QueueView::partitions(queue)?
            .iter()
            .try_for_each(|(_, partition)| self.resume_offset(target, partition).map(drop))
    }

    /// Returns the offset after the last job that was moved from `partition`.
    fn resume_offset(&self, target: &Target, partition: &Partition) -> Result<Offset> {
        let key = partition_key(target, partition);
        let Some(checkpoint) = self.stored.get(&key) else { return Ok(0) };
        let (next, Some(last)) = parse_checkpoint(checkpoint) else {
            return Err(cluster_error(format!("the mirror's checkpoint {key} is malformed"), false));
        };
        if fingerprint_at(partition, last.offset) == Some(last) || last.offset < partition.log_start()? {
            return Ok(next);
        }
        let reason = format!(
            "the jobs that were migrated below offset {next} do not match the local log: the data directory is an older \
             copy, or the log is unreadable. {NEW_ID_ADVICE}"
        );
        Err(Error::illegal_state(reason).in_partition(partition.name()))
    }

    /// Fails if the target has the same jobs from an earlier run of this mirror. Workers on the cluster would run them again.
    fn check_not_mirrored(&mut self, queue: &Tracker, target: &Target, is_from_cluster: bool) -> Result<()> {
        let (topic_id, name) = (QueueView::topic_id(queue), &target.topics.jobs);
        let is_mirrored = QueueView::partitions(queue)?
            .iter()
            .any(|(first, _)| self.stored.contains_key(&checkpoint_key(topic_id.into_bytes(), first.partition)));
        let checked = format!("checked-{name}-{}", topic_id.simple());
        if !(is_from_cluster || is_mirrored) || self.stored.contains_key(&checked) {
            return Ok(());
        }
        let (retry, mut has_records) = (&target.topics.retry, false);
        for (topic, partitions) in [(name, target.partitions as i32), (retry, QueueTopics::RETRY_PARTITIONS)] {
            for number in 0..partitions {
                has_records |= 0 < self.session.cluster().watermarks(topic, number).map_err(to_error)?.1;
            }
        }
        if has_records {
            return Err(Error::illegal_state(format!(
                "cannot migrate queue {}: the cluster has its records from before, including finished jobs; delete \
                 the topics {name} and {retry} on the cluster, or exclude the queue",
                queue.name()
            )));
        }
        self.pending.insert(checked, String::new());
        Ok(())
    }

    fn move_scheduled(&mut self, queue: &Tracker, target: &Target) -> Result<()> {
        let mut result = Ok(());
        queue.read_scheduled(&queue.scheduled_ids(None, usize::MAX)?, &mut |entry| {
            let record = record_of(target, entry.id.at(), entry.key, entry.value, entry.headers);
            let job = PortableJob {
                record,
                id: queue.id_of_entry(entry.id),
                used_attempts: None,
                due_at: Some(entry.id.at()),
            };
            let key = scheduled_key(target, &job);
            if result.is_ok() && !self.stored.contains_key(&key) {
                result = self.send(target, &job, key, String::new());
            }
        })?;
        result.and_then(|()| self.commit())
    }

    fn move_queued(&mut self, queue: &Tracker, target: &Target) -> Result<()> {
        for (first, partition) in QueueView::partitions(queue)? {
            let (key, offset) = (partition_key(target, &partition), self.resume_offset(target, &partition)?);
            queue.export(&partition, JobLocation { offset, ..first }, |job| {
                let (local, last) = (job.record, RecordFingerprint::of(&job.record));
                let record = record_of(target, local.timestamp(), local.key(), local.value(), local.headers());
                let job = PortableJob { record, id: job.id, used_attempts: job.used_attempts, due_at: job.due_at };
                if job.id.first_location().is_none() && self.stored.contains_key(&scheduled_key(target, &job)) {
                    return Ok(());
                }
                self.send(target, &job, key.clone(), format_checkpoint(last.offset + 1, Some(last)))
            })?;
            self.commit()?; // so that no transaction stays open if the next partition is refused
        }
        Ok(())
    }

    fn send(&mut self, target: &Target, job: &PortableJob, key: String, checkpoint: String) -> Result<()> {
        if self.count == 0 {
            self.session.begin_transaction().map_err(to_error)?;
            self.pending.insert(target.tags_key.clone(), target.tags.clone());
        }
        let record = job.arrival(&target.topics, target.max_job_bytes);
        let partition = record.partition.unwrap_or((self.count % target.partitions) as i32);
        self.session.send_owned(&record, partition).map_err(to_error)?;
        self.pending.insert(key, checkpoint);
        (self.count, self.bytes) = (self.count + 1, self.bytes + job.size());
        if TRANSACTION_JOBS <= self.count || TRANSACTION_BYTES <= self.bytes { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<()> {
        if 0 < self.count {
            let checkpoints = Vec::from_iter(self.pending.drain());
            self.session.commit(&checkpoints, |_| (self.on_moved)(0)).map_err(to_error)?;
            self.stored.extend(checkpoints);
            (self.on_moved)(self.count);
            (self.count, self.bytes) = (0, 0);
        }
        Ok(())
    }
}

fn partition_key(target: &Target, partition: &Partition) -> String {
    let source = checkpoint_key(partition.topic_id().into_bytes(), partition.name().partition());
    format!("jobs-{}-{source}", target.topics.jobs)
}

/// Returns the key of a scheduled job's checkpoint. It covers the content, because a restored directory can reuse the id.
fn scheduled_key(target: &Target, PortableJob { id, record, .. }: &PortableJob) -> String {
    let content = RecordFingerprint::new(0, 0, record.key.as_deref(), record.value.as_deref());
    format!("job-{}-{id}-{:08x}", target.topics.jobs, content.crc)
}

fn record_of(
    target: &Target,
    timestamp: Timestamp,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: Headers<'_>,
) -> ConsumedRecord {
    let headers = owned_headers(application_headers(headers));
    let partition = TopicPartition::new(Arc::clone(&target.topics.jobs), 0);
    ConsumedRecord {
        partition,
        offset: 0,
        timestamp,
        key: key.map(<[u8]>::to_vec),
        value: value.map(<[u8]>::to_vec),
        headers,
    }
}

fn to_error(failure: ClusterFailure) -> Error {
    let ClusterFailure::Rejected(records) = failure else { return failure.into_error() };
    let reason = records.first().map_or("its transaction was aborted", |record| &record.reason);
    cluster_error(format!("could not migrate a job: {reason}"), records.is_empty())
}
