//! Writing the jobs, the dead letters and the settings of a local queue to a cluster.
//!
//! Workers read the records of aborted transactions by default, so a transaction cannot undo an interrupted import. The next import
//! reads what has [arrived](Import::resume) instead, and does not send that again.

use std::collections::HashSet;
use std::fmt::Write;
use std::time::Duration;

use super::job::{PortableJob, dead_letter_without_job};
use super::reader::QueueReader;
use super::retry_topic::RetryTopic;
use super::settings::ClusterQueueSettings;
use super::state::StateChange;
use super::topics::{ClusterQueue, PartitionId, partitions_of};
use super::transport::{Boundary, cluster_error};
use super::writer::{RECORD_BYTES_MAX, Writer};
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::config::{IsolationLevel, TopicConfig};
use crate::error::{Error, Result};
use crate::jobs::JobId;
use crate::producer::{Ack, Producer};
use crate::queue::DeadLetter;
use crate::record::RecordFingerprint;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// How long the import waits for the next acknowledgement, and how long after it was asked to stop.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The id and the checksum of a job, and whether the record is its dead letter. A restored directory can reuse an id.
type Identity = (JobId, u32, bool);

fn identity_of(id: JobId, record: &ConsumedRecord, is_dead: bool) -> Identity {
    (id, RecordFingerprint::new(0, 0, record.key.as_deref(), record.value.as_deref()).crc, is_dead)
}

pub(crate) struct Import {
    retry: Arc<RetryTopic>,
    jobs_config: TopicConfig,
    partitions: i32,
    letters: String,
    has_letters_retention: bool,
    producer: Producer,
    acks: Vec<Ack>,
    turn: i32,
    arrived: HashSet<Identity>,
}

impl Import {
    /// Prepares the import into a queue whose topics exist. `letters` is its dead-letter topic.
    pub(crate) fn new(queue: &ClusterQueue, letters: String) -> Result<Self> {
        let (ClusterQueue { topics, transport }, retry) = (queue, RetryTopic::new(queue));
        retry.refresh()?;
        let jobs_config = transport.topic_config(&topics.jobs)?;
        let batch_bytes = ClusterQueueSettings::producer_config(jobs_config.get_max_message_bytes()).get_batch_size();
        let config = ClusterQueueSettings::producer_config(RECORD_BYTES_MAX).batch_size(batch_bytes);
        Ok(Import {
            partitions: transport.describe(&topics.jobs)?.partitions.max(1),
            // Reading these settings needs a further permission. Without it, a retention must be assumed.
            has_letters_retention: !transport
                .topic_config(&letters)
                .is_ok_and(|config| config.get_retention().is_none()),
            // A job that was pushed compressed may fit only in that form.
            producer: transport.producer(config.linger(Duration::from_millis(5)), true)?,
            retry,
            jobs_config,
            letters,
            acks: Vec::new(),
            turn: 0,
            arrived: HashSet::new(),
        })
    }

    fn queue(&self) -> &ClusterQueue {
        self.retry.queue()
    }

    /// Stores the settings for the handles that are opened without any.
    pub(crate) fn store_settings(&self, settings: &ClusterQueueSettings) -> Result<()> {
        let tag = self.queue().transport.describe(&self.queue().topics.jobs)?.tag;
        let changes =
            [StateChange::Settings(tag, settings.to_text()), StateChange::DeadLetterTopic(self.letters.clone())];
        Writer::new(self.queue())?.write_state(&changes)
    }

    /// Returns the partitions that an import writes to.
    fn targets(&self) -> Result<(Vec<PartitionId>, Vec<TopicPartition>)> {
        let (ClusterQueue { topics, transport }, mut targets) = (self.queue(), Vec::new());
        for name in [&*topics.jobs, &*topics.retry, &*self.letters] {
            let topic = transport.describe(name)?;
            let identified = |name: TopicPartition| (PartitionId { tag: topic.tag, number: name.partition() }, name);
            targets.extend(partitions_of(name, topic.partitions).into_iter().map(identified));
        }
        Ok(targets.into_iter().unzip())
    }

    /// Returns the ends of the queue's partitions as text. The caller must store that before it adds a job.
    pub(crate) fn begin(&self) -> Result<String> {
        let ((ids, names), mut text) = (self.targets()?, "from".to_owned());
        for (id, end) in
            ids.iter().zip(self.queue().transport.list_offsets(&names, Boundary::End)?).filter(|(_, end)| 0 < *end)
        {
            let _ = write!(text, " {id}:{end}"); // writing to a `String` cannot fail
        }
        Ok(text)
    }

    /// Reads what an interrupted import has sent since it got `ends` from [`begin`](Self::begin).
    pub(crate) fn resume(&mut self, ends: &str) -> Result<()> {
        let parse =
            |word: &str| word.split_once(':').and_then(|(id, end)| Some((PartitionId::parse(id)?, end.parse().ok()?)));
        let ends: Option<Vec<(PartitionId, Offset)>> =
            ends.strip_prefix("from").and_then(|rest| rest.split_whitespace().map(parse).collect());
        let ends = ends.ok_or_else(|| {
            cluster_error("the checkpoint of an interrupted migration is malformed: use a new mirror id", false)
        })?;
        let (mut reader, topics) =
            (QueueReader::for_scans(self.queue(), Some(IsolationLevel::ReadUncommitted))?, self.queue().topics.clone());
        let (ids, names) = self.targets()?;
        for ((id, name), extent) in ids.iter().zip(&names).zip(reader.extents(&names)?) {
            let from = ends.iter().find(|(other, _)| other == id).map_or(0, |(_, end)| *end);
            reader.scan_whole(name, from.max(extent.start)..extent.end, |offset, record| {
                // The job of a corrupt record is sent again.
                let Ok(record) = record else { return Ok(offset + 1) };
                self.arrived.extend(if name.topic() == self.letters {
                    let dead = DeadLetter::new(record).filter(|dead| dead.group == *topics.jobs);
                    dead.and_then(|dead| Some(identity_of(dead.job_id()?, &dead.letter, true)))
                } else {
                    let job = PortableJob::decode(&topics, record);
                    Some(identity_of(job.id, &job.record, false))
                });
                Ok(offset + 1)
            })?;
        }
        Ok(())
    }

    /// Sends a job, unless it has arrived earlier.
    pub(crate) fn add_job(&mut self, job: &PortableJob) -> Result<()> {
        if self.arrived.contains(&identity_of(job.id, &job.record, false)) {
            return Ok(());
        }
        job.due_at.into_iter().try_for_each(|due_at| self.retry.check_delay(due_at))?;
        self.turn = (self.turn + 1) % self.partitions;
        let record = job.arrival(&self.retry, &self.jobs_config);
        self.send(&OwnedRecord { partition: record.partition.or(Some(self.turn)), ..record })
    }

    /// Sends the dead letter of `job`, unless it has arrived earlier. Unless `is_whole`, the content of the job no longer exists.
    pub(crate) fn add_dead_letter(
        &mut self,
        job: &PortableJob,
        is_whole: bool,
        reason: &str,
        died_at: Timestamp,
    ) -> Result<()> {
        if self.arrived.contains(&identity_of(job.id, &job.record, true)) {
            return Ok(());
        }
        let (queue, count) = (&self.queue().topics.jobs, job.deliveries.unwrap_or_default().total);
        let letter = if is_whole {
            let mut job = job.clone();
            crate::share::remove_letter_headers(&mut job.record.headers); // the record can be the source's letter itself
            job.dead_letter(queue, &self.letters, count, reason)
        } else {
            // A redrive must not take the record that has this offset on the cluster for the job.
            let nowhere = ConsumedRecord { offset: -1, headers: Vec::new(), ..job.record.clone() };
            dead_letter_without_job(&nowhere, Some(job.id), queue, &self.letters, count, reason)
        };
        // A retention would delete an old letter on arrival.
        let timestamp = Some(died_at).filter(|time| !self.has_letters_retention && 0 <= *time);
        self.send(&OwnedRecord { timestamp, partition: Some(0), ..letter })
    }

    fn send(&mut self, record: &OwnedRecord) -> Result<()> {
        let ack = self.producer.send(record.as_record())?;
        ack.try_wait().transpose()?; // a missing topic would otherwise be awaited for each record
        self.acks.push(ack);
        Ok(())
    }

    /// Waits until the cluster has all that was added.
    pub(crate) fn flush(&mut self, should_continue: &dyn Fn() -> bool) -> Result<()> {
        let mut stop_at = None;
        for ack in std::mem::take(&mut self.acks) {
            let deadline = SystemClock.instant() + ACK_TIMEOUT;
            while ack.try_wait().transpose()?.is_none() {
                let now = SystemClock.instant();
                if !should_continue() && *stop_at.get_or_insert(now + STOP_TIMEOUT) <= now {
                    return Err(Error::closed());
                }
                if deadline <= now {
                    return Err(cluster_error(
                        format!("the cluster has acknowledged no job for {ACK_TIMEOUT:?}"),
                        true,
                    ));
                }
                let _ = ack.wait_timeout(STOP_CHECK_INTERVAL); // the loop reads the result
            }
        }
        Ok(())
    }
}

impl Drop for Import {
    /// A record that arrived after the next import has looked would be sent twice, so the remaining ones are discarded.
    fn drop(&mut self) {
        let _ = self.producer.close_timeout(STOP_TIMEOUT);
    }
}
