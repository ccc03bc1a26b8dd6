//! The migration of a directory's unfinished jobs and dead letters to a cluster.
//!
//! A checkpoint is committed once the cluster has its jobs, so a repeated migration sends none of them again. Before its first job, a
//! queue also gets a checkpoint with which the [`Import`] finds the jobs that an interruption has left without one.
//!
//! A partition has one checkpoint. Each scheduled job has its own, because it can move from the schedule to its queue at any time.
//! The checkpoints identify the target's topics and the jobs, so they never apply to a recreated topic or to a restored directory.

use std::collections::HashMap;

use super::config::MirrorConfig;
use super::queues_from_cluster::{begun_key, read_checkpoints, write_checkpoints};
use super::session::OutboundSession;
use super::source::{checkpoint_key, fingerprint_at, format_checkpoint, parse_checkpoint};
use crate::broker::Engine;
use crate::clock::{Clock, SystemClock};
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::jobs::{QueueView, Tracker, application_headers};
use crate::kafka::failure::{ClusterFailure, cluster_error};
use crate::kafka::{Cluster, ClusterConfig};
use crate::queue::{
    ClusterQueue, ClusterQueueSettings, DeadLetter, Import, PortableJob, QueueConfig, QueueTopics, job_id_of,
    owned_headers, read_unfinished_records, to_consumed_record,
};
use crate::record::{Headers, RecordFingerprint};
use crate::share::attempts::DeliveryCount;
use crate::share::{JOB_HEADER_PREFIX, JobLocation};
use crate::sync::Arc;
use crate::topic::{Partition, none_if_unknown};
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// The number of jobs, and their size in bytes, at which checkpoints are committed.
const CHECKPOINT_JOBS: u64 = 10_000;
const CHECKPOINT_BYTES: usize = 16 << 20;

const LETTERS_PER_READ: usize = 100;

const NEW_ID_ADVICE: &str = "To move all unfinished jobs again, migrate this queue with a new mirror id";

/// A queue on the cluster.
struct Target {
    queue: ClusterQueue,
    settings: ClusterQueueSettings,
    /// The tags of the queue's topic and of its retry topic, and the key of the checkpoint that stores them.
    tags: String,
    tags_key: String,
}

impl Target {
    /// Creates the topics for a local queue.
    fn create(engine: &Engine, config: &MirrorConfig, cluster: &Cluster, local: &Tracker) -> Result<Self> {
        let (name, limit) =
            (config.target_topic(local.name()), engine.topics.get(local.name())?.config().get_max_message_bytes());
        let mut group = ClusterQueueSettings::supported_part_of(&local.settings()?.unwrap_or_default())?;
        if let Some(letters) = group.clone().group_id(local.queue()).get_dead_letter_topic() {
            let renamed = config.target_dead_letter_topic(local.name(), &letters);
            if group.clone().group_id(&name).get_dead_letter_topic() != Some(renamed.clone()) {
                group = group.errors_deadletterqueue_topic_name(renamed);
            }
        }
        let settings = QueueConfig::new().group(group).topic(TopicConfig::new().max_message_bytes(limit));
        cluster.queue_with(&name, settings.clone())?;
        let queue = cluster.queue_named(&name);
        queue.transport.create_own_topics(&queue.topics)?; // opening the queue only warns
        let tag = |topic| queue.transport.describe(topic).map(|topic| topic.tag);
        let tags = format!("{:x} {:x}", tag(&queue.topics.jobs)?, tag(&queue.topics.retry)?);
        let tags_key = format!("target-{name}-{}", QueueView::topic_id(local).simple());
        Ok(Target { settings: ClusterQueueSettings::new(&name, Some(&settings))?, queue, tags, tags_key })
    }

    fn name(&self) -> &str {
        &self.queue.topics.jobs
    }

    fn key(&self, kind: &str) -> String {
        format!("{kind}-{}", self.tags_key)
    }
}

/// Moves the jobs of all matching queues, and returns the number of queues. `on_moved` receives numbers of jobs and of dead letters, and
/// returns whether to continue.
pub(super) fn move_queues_to_cluster(
    engine: &Engine,
    config: &MirrorConfig,
    id: &str,
    on_moved: &dyn Fn(u64, u64) -> bool,
) -> Result<u64> {
    let queues = config.local_queues(engine)?;
    if queues.is_empty() {
        return Ok(0);
    }
    let cluster = Cluster::connect(ClusterConfig(config.properties.clone()))?;
    let targets: Vec<_> =
        queues.iter().map(|queue| Target::create(engine, config, &cluster, queue)).collect::<Result<_>>()?;
    let batch_bytes = ClusterQueueSettings::producer_config(usize::MAX).get_batch_size() as i64;
    let (mut session, mut stored) =
        OutboundSession::open(config, id, &std::collections::HashSet::new(), batch_bytes, |_| on_moved(0, 0))
            .map_err(to_error)?;
    let inbound = read_checkpoints(engine, id)?;
    for (queue, target) in queues.iter().zip(&targets) {
        // A queue whose dead letters are turned off can have some from before.
        let letters = target.settings.dead_letter_topic.clone().unwrap_or_else(|| format!("dlq.{}", target.name()));
        target.queue.transport.create_dead_letter_topic(target.name(), &letters)?;
        let (import, begun) = (Import::new(&target.queue, letters)?, begun_key(QueueView::topic_id(&**queue)));
        let (session, stored) = (&mut session, &mut stored);
        let mut mover = JobMover {
            session,
            stored,
            queue,
            target,
            import,
            pending: HashMap::new(),
            counts: [0; 2],
            bytes: 0,
            on_moved,
        };
        mover.check_checkpoints()?;
        mover.check_not_mirrored(inbound.contains_key(&begun))?;
        if inbound.contains_key(&begun) {
            write_checkpoints(engine, id, &HashMap::from([(begun, 1)]))?;
        }
        // The letters in the topic of another queue move as its jobs.
        let letters = queue.dead_letter_topic()?;
        mover.move_all(engine, queues.iter().all(|other| other.queue() != letters))?;
    }
    Ok(queues.len() as u64)
}

#[derive(Clone, Copy)]
struct Death<'a> {
    reason: &'a str,
    at: Timestamp,
    /// Whether the content of the job is known.
    is_whole: bool,
}

/// The migration of one queue.
struct JobMover<'a> {
    session: &'a mut OutboundSession,
    /// The committed checkpoints.
    stored: &'a mut HashMap<String, String>,
    queue: &'a Tracker,
    target: &'a Target,
    import: Import,
    /// The checkpoints, the numbers of jobs and of dead letters, and their size, since the last commit.
    pending: HashMap<String, String>,
    counts: [u64; 2],
    bytes: usize,
    on_moved: &'a dyn Fn(u64, u64) -> bool,
}

impl JobMover<'_> {
    /// Fails if the checkpoints belong to other topics on the cluster, or to other local records.
    fn check_checkpoints(&self) -> Result<()> {
        let JobMover { queue, target, .. } = *self;
        if self.stored.get(&target.tags_key).is_some_and(|tags| *tags != target.tags) {
            let (name, QueueTopics { jobs, retry, .. }) = (queue.name(), &target.queue.topics);
            return Err(Error::illegal_state(format!(
                "jobs of queue {name} were migrated earlier, but topic {jobs} or {retry} was deleted on the cluster since \
                 then. {NEW_ID_ADVICE}"
            )));
        }
        QueueView::partitions(queue)?.iter().try_for_each(|(_, partition)| self.resume_offset(partition).map(drop))
    }

    /// Returns the offset after the last job that was moved from `partition`.
    fn resume_offset(&self, partition: &Partition) -> Result<Offset> {
        let key = partition_key(self.target, partition);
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
    fn check_not_mirrored(&mut self, is_from_cluster: bool) -> Result<()> {
        let JobMover { queue, target, .. } = *self;
        let (topic_id, name) = (QueueView::topic_id(queue), &target.queue.topics.jobs);
        let is_mirrored = QueueView::partitions(queue)?
            .iter()
            .any(|(first, _)| self.stored.contains_key(&checkpoint_key(topic_id, first.partition)));
        let checked = format!("checked-{name}-{}", topic_id.simple());
        if !(is_from_cluster || is_mirrored) || self.stored.contains_key(&checked) {
            return Ok(());
        }
        let (retry, mut has_records) = (&target.queue.topics.retry, false);
        for topic in [name, retry] {
            for number in 0..target.queue.transport.describe(topic)?.partitions {
                has_records |= 0 < self.session.cluster().watermarks(&TopicPartition::new(&**topic, number))?.1;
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

    fn move_all(&mut self, engine: &Engine, moves_letters: bool) -> Result<()> {
        let (settings, settings_key) = (self.target.settings.to_text(), self.target.key("settings"));
        if *self.stored.get(&settings_key).unwrap_or(&String::new()) != settings {
            self.import.store_settings(&self.target.settings)?;
            self.pending.insert(settings_key, settings);
        }
        if let Some(ends) = self.stored.get(&self.target.key("begun")).filter(|ends| !ends.is_empty()) {
            self.import.resume(ends)?;
        }
        // A job goes from the schedule to its queue and then to the dead letters, so one that moves meanwhile is not missed.
        self.move_scheduled()?;
        self.move_queued()?;
        if moves_letters {
            self.move_dead_letters(engine)?;
        }
        self.pending.extend(self.has_begun().then(|| (self.target.key("begun"), String::new())));
        self.commit()
    }

    fn move_scheduled(&mut self) -> Result<()> {
        let (queue, target, mut result) = (self.queue, self.target, Ok(()));
        queue.read_scheduled(&queue.scheduled_ids(None, usize::MAX)?, &mut |entry| {
            let record = record_of(target, entry.id.at(), entry.key, entry.value, entry.headers);
            let job =
                PortableJob { record, id: queue.id_of_entry(entry.id), deliveries: None, due_at: Some(entry.id.at()) };
            let key = scheduled_key(target, &job);
            if result.is_ok() && !self.stored.contains_key(&key) {
                result = self.send(&job, None, key, String::new());
            }
        })?;
        result.and_then(|()| self.commit())
    }

    fn move_queued(&mut self) -> Result<()> {
        let JobMover { queue, target, .. } = *self;
        for (first, partition) in QueueView::partitions(queue)? {
            let (key, offset) = (partition_key(target, &partition), self.resume_offset(&partition)?);
            queue.export(&partition, JobLocation { offset, ..first }, |job| {
                let (local, last) = (job.record, RecordFingerprint::of(&job.record));
                let record = record_of(target, local.timestamp(), local.key(), local.value(), local.headers());
                let (death, job) =
                    (job.death, PortableJob { record, id: job.id, deliveries: job.deliveries, due_at: job.due_at });
                let checkpoint = format_checkpoint(last.offset + 1, Some(last));
                match death {
                    Some(_) if target.settings.dead_letter_topic.is_none() => Ok(()),
                    Some(reason) => {
                        // The local letter may be stored already, or later, and must not be moved too.
                        self.send(
                            &job,
                            Some(Death { reason: &reason, at: SystemClock.now(), is_whole: true }),
                            key.clone(),
                            checkpoint,
                        )?;
                        self.pending.insert(dead_key(target, &job), String::new());
                        Ok(())
                    }
                    None if job.id.first_location().is_none()
                        && self.stored.contains_key(&scheduled_key(target, &job)) =>
                    {
                        Ok(())
                    }
                    None => self.send(&job, None, key.clone(), checkpoint),
                }
            })?;
        }
        Ok(())
    }

    fn move_dead_letters(&mut self, engine: &Engine) -> Result<()> {
        for (partition, unhandled) in QueueView::dead_letters(self.queue)? {
            let (key, next_unhandled) = (partition_key(self.target, &partition), unhandled.into_finder());
            let mut from = self.resume_offset(&partition)?;
            partition.sync_to(partition.log_end()?)?;
            loop {
                let letters =
                    read_unfinished_records(&partition, &next_unhandled, from, LETTERS_PER_READ, &|name, record| {
                        let dead = DeadLetter::new(to_consumed_record(name, record))
                            .filter(|dead| dead.group == self.queue.queue())?;
                        Some((dead, RecordFingerprint::of(record)))
                    })?;
                let Some((_, last)) = letters.last() else { break };
                from = last.offset + 1;
                for (dead, last) in letters {
                    let (job, is_whole) = job_of_letter(engine, self.target, &dead)?;
                    let death = Death { reason: &dead.message, at: dead.letter.timestamp, is_whole };
                    let moved = dead_key(self.target, &job);
                    if !self.stored.contains_key(&moved) && !self.pending.contains_key(&moved) {
                        self.send(&job, Some(death), key.clone(), format_checkpoint(last.offset + 1, Some(last)))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn has_begun(&self) -> bool {
        self.stored.get(&self.target.key("begun")).is_some_and(|ends| !ends.is_empty())
    }

    /// Sends a job, or with `death` its dead letter.
    fn send(&mut self, job: &PortableJob, death: Option<Death<'_>>, key: String, checkpoint: String) -> Result<()> {
        if !self.has_begun() {
            self.pending.insert(self.target.tags_key.clone(), self.target.tags.clone());
            self.pending.insert(self.target.key("begun"), self.import.begin()?);
            self.commit()?;
        }
        match death {
            None => self.import.add_job(job)?,
            Some(Death { reason, at, is_whole }) => self.import.add_dead_letter(job, is_whole, reason, at)?,
        }
        self.pending.insert(key, checkpoint);
        self.counts[usize::from(death.is_some())] += 1;
        self.bytes += job.size();
        if CHECKPOINT_JOBS <= self.counts.iter().sum() || CHECKPOINT_BYTES <= self.bytes {
            self.commit()
        } else {
            Ok(())
        }
    }

    fn commit(&mut self) -> Result<()> {
        if !self.pending.is_empty() {
            let (checkpoints, on_moved) = (Vec::from_iter(self.pending.drain()), self.on_moved);
            self.import.flush(&|| on_moved(0, 0))?;
            self.session.begin_transaction().map_err(to_error)?;
            self.session.commit(&checkpoints, |_| on_moved(0, 0)).map_err(to_error)?;
            self.stored.extend(checkpoints);
            let [jobs, letters] = std::mem::take(&mut self.counts);
            self.bytes = 0;
            if !on_moved(jobs, letters) {
                return Err(Error::closed());
            }
        }
        Ok(())
    }
}

/// Returns the job of a local dead letter, and whether its content is known. A letter without a copy needs the original record.
fn job_of_letter(engine: &Engine, target: &Target, dead: &DeadLetter) -> Result<(PortableJob, bool)> {
    let mut content = dead.contains_original_record().then(|| dead.letter.clone());
    if content.is_none()
        && let Some(partition) = none_if_unknown(engine.topics.partition(&dead.origin))?
    {
        let found = read_unfinished_records(&partition, &|offset| offset, dead.offset, 1, &|name, record| {
            Some(to_consumed_record(name, record))
        });
        // The letter of a corrupt job stays without one.
        let found = found.or_else(|error| if error.is_corrupt_record() { Ok(Vec::new()) } else { Err(error) });
        content = found?
            .pop()
            .filter(|record| record.offset == dead.offset && dead.may_match_original_timestamp(record.timestamp));
    }
    let (is_whole, partition) = (content.is_some(), TopicPartition::new(target.name(), dead.origin.partition()));
    let content = content.unwrap_or_else(|| ConsumedRecord::new(partition.clone(), 0));
    let mut record = ConsumedRecord { partition, offset: dead.offset, timestamp: dead.timestamp, ..content };
    record.headers.retain(|(name, _)| !name.starts_with(JOB_HEADER_PREFIX));
    // A letter without an id gets one that no job of the cluster has.
    let id =
        dead.job_id().unwrap_or_else(|| job_id_of(&dead.letter.partition, dead.letter.offset, dead.letter.timestamp));
    let deliveries = Some(DeliveryCount { total: dead.delivery_count.try_into().unwrap_or(i16::MAX), exempt: 0 });
    Ok((PortableJob { record, id, deliveries, due_at: None }, is_whole))
}

fn partition_key(target: &Target, partition: &Partition) -> String {
    let source = checkpoint_key(partition.topic_id(), partition.name().partition());
    format!("jobs-{}-{source}", target.name())
}

/// Returns the key of a scheduled job's checkpoint. It covers the content, because a restored directory can reuse the id.
fn scheduled_key(target: &Target, PortableJob { id, record, .. }: &PortableJob) -> String {
    let content = RecordFingerprint::new(0, 0, record.key.as_deref(), record.value.as_deref());
    format!("job-{}-{id}-{:08x}", target.name(), content.crc)
}

/// Returns the key of the checkpoint of a dead job that was moved before its letter was stored.
fn dead_key(target: &Target, job: &PortableJob) -> String {
    format!("dead-{}", scheduled_key(target, job))
}

fn record_of(
    target: &Target,
    timestamp: Timestamp,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: Headers<'_>,
) -> ConsumedRecord {
    let headers = owned_headers(application_headers(headers));
    let partition = TopicPartition::new(Arc::clone(&target.queue.topics.jobs), 0);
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
    let records = match failure {
        ClusterFailure::Transient(error) | ClusterFailure::Permanent(error) => return error,
        ClusterFailure::Rejected(records) => records,
    };
    let reason = records.first().map_or("its transaction was aborted", |record| &record.reason);
    cluster_error(format!("could not store the progress of the migration: {reason}"), records.is_empty())
}
