//! Read-only listing of unfinished jobs and dead letters, also while another process has the directory open.

use super::dead_letters::{DeadLetter, read_dead_letter_page};
use super::job_record::to_consumed_record;
use crate::broker::ReadOnlyBroker;
use crate::error::{ErrorKind, Result};
use crate::jobs::{JobId, QueueTag, QueueView, StoredQueueView, read_stored_queues};
use crate::record::Record;
use crate::schedule::read_overdue_records;
use crate::share::{JobLocation, Priority, ShareRecordDescription, UnfinishedRecords, redrive_tracking_group_id};
use crate::topic::{FetchOptions, Partition, none_if_unknown};
use crate::types::{ConsumedRecord, Offset, TopicPartition};

impl ReadOnlyBroker {
    /// Returns, in offset order, the first `max` records of a partition that a share group or [`Queue`](super::Queue)
    /// has not finished. The result includes records that workers have acquired. The call itself acquires nothing.
    ///
    /// Scheduled records that are due and not yet in the topic follow those of partition 0, with offset -1. A record that the
    /// owner of the directory has just moved into the topic can be listed twice for about a second.
    ///
    /// The call reads the whole topic `__share_group_state`. If the group has no state for the partition, all of its
    /// records are unfinished. Records of open and aborted [transactions](crate::manual::transactions) can be listed
    /// until the group has passed them, regardless of its isolation level.
    ///
    /// For a queue, the call also reads the state of its jobs, like [`browse_jobs`](Self::browse_jobs), and leaves out those
    /// that have ended, such as cancelled ones. If that state cannot be read, they are listed.
    ///
    /// ```
    /// use thalweg::{Broker, ReadOnlyBroker, TopicPartition};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let dir = dir.path();
    /// let broker = Broker::open(dir)?;
    /// broker.queue("mails")?.job("to: ann").push().wait()?;
    ///
    /// let reader = ReadOnlyBroker::open(dir)?; // usually in another process
    /// let jobs = reader.unfinished("mails", &TopicPartition::new("mails", 0), 10)?;
    /// assert_eq!(jobs[0].value.as_deref(), Some(&b"to: ann"[..]));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`GroupIdNotFound`](ErrorKind::GroupIdNotFound),
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), and errors from reading the directory.
    pub fn unfinished(&self, group: &str, partition: &TopicPartition, max: usize) -> Result<Vec<ConsumedRecord>> {
        let (queue, priority) = Priority::split_topic(partition.topic());
        let view = (queue == group).then(|| self.stored_queue(queue)).flatten();
        let has_ended = |id_in_topic: &dyn Fn(uuid::Uuid) -> JobId| {
            let status = view.as_ref().and_then(|view| view.status(id_in_topic(view.topic_id())).ok());
            status.is_some_and(|status| status.is_finished())
        };
        let is_still_due = |scheduled| !has_ended(&|topic_id| JobId::scheduled(QueueTag::of(topic_id), scheduled));
        let convert = |name: &TopicPartition, record: &Record<'_>| {
            let location = JobLocation { priority, partition: name.partition(), offset: record.offset() };
            let is_over = has_ended(&|topic_id| JobId::of_record(topic_id, location, record));
            (!is_over).then(|| to_consumed_record(name, record))
        };
        // Read the overdue scheduled records first, and the topic second. In the opposite order, a record that moves
        // from the schedule to the topic between the two reads would be missed.
        let overdue = if partition.partition() == 0 {
            read_overdue_records(self.layout(), partition, max, is_still_due)?
        } else {
            Vec::new()
        };
        let partition = self.partition(partition)?;
        let unfinished = UnfinishedRecords::read(self.layout(), group, &partition)?;
        let mut found =
            read_unfinished_records(&partition, &|from| unfinished.next_unfinished_offset(from), 0, max, &convert)?;
        found.extend(overdue.into_iter().take(max - found.len()));
        Ok(found)
    }

    /// Returns `None` if `name` is not a queue, or if its state cannot be read.
    fn stored_queue(&self, name: &str) -> Option<StoredQueueView> {
        self.topic(name).ok().filter(|topic| topic.config().get_retention_share_hold())?;
        read_stored_queues(self.layout()).ok()?.remove(name)?.ok()
    }

    /// Returns the unfinished records of a partition that were delivered before, with their delivery counts and last failures, like
    /// [`Broker::share_records`](crate::Broker::share_records). A record that a worker has now is listed as waiting.
    ///
    /// # Errors
    ///
    /// The same as [`unfinished`](ReadOnlyBroker::unfinished).
    pub fn share_records(&self, group: &str, partition: &TopicPartition) -> Result<Vec<ShareRecordDescription>> {
        Ok(UnfinishedRecords::read(self.layout(), group, &*self.partition(partition)?)?.describe())
    }

    /// Returns the unhandled dead letters like [`Broker::dead_letters`](crate::Broker::dead_letters), from a directory
    /// that another process may have open.
    ///
    /// # Errors
    ///
    /// Errors from reading the dead-letter topic or the group's state.
    pub fn dead_letters(&self, group: &str) -> Result<Vec<DeadLetter>> {
        self.dead_letters_page(group, None, usize::MAX)
    }

    /// Returns a page of dead letters like [`Broker::dead_letters_page`](crate::Broker::dead_letters_page). Each call
    /// reads the whole topic `__share_group_state`.
    ///
    /// # Errors
    ///
    /// The same as [`Broker::dead_letters`](crate::Broker::dead_letters).
    pub fn dead_letters_page(&self, group: &str, after: Option<&DeadLetter>, max: usize) -> Result<Vec<DeadLetter>> {
        let partitions =
            |name: &str| none_if_unknown(self.topic(name).map(|topic| (name.to_owned(), topic.partitions())));
        let stored = crate::share::StoredQueueSettings::read(self.layout())?.of(group)?;
        let stored = stored.and_then(|config| config.get_dead_letter_topic());
        let mut found = stored.map(|name| partitions(&name)).transpose()?.flatten();
        if found.is_none() {
            found = partitions(&format!("dlq.{group}"))?;
        }
        // Callers may pass the name of a dead-letter topic instead of a group. That fallback must not apply if `group`
        // is an existing group. A queue's job topic has the same name as its group, so it would be mistaken for a
        // dead-letter topic.
        if found.is_none() && !self.groups()?.iter().any(|known| known.group == group) {
            found = partitions(group)?;
        }
        let Some((topic, partitions)) = found else { return Ok(Vec::new()) };
        let is_share_group = crate::share::is_stored_share_group(self.layout(), group)?;
        let after = after.map(DeadLetter::position);
        read_dead_letter_page(partitions, is_share_group.then_some(group), after, max, |number| {
            let partition = self.partition(&TopicPartition::new(topic.as_str(), number))?;
            let unfinished =
                match UnfinishedRecords::read(self.layout(), &redrive_tracking_group_id(&topic), &partition) {
                    Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => {
                        UnfinishedRecords::all_from(partition.log_start()?)
                    }
                    unfinished => unfinished?,
                };
            Ok((partition, move |from| unfinished.next_unfinished_offset(from)))
        })
    }
}

/// Reads unfinished records starting at offset `from`, until `convert` has accepted `max` of them. `next_unfinished`
/// maps an offset to the first unfinished offset at or after it.
pub(crate) fn read_unfinished_records<T>(
    partition: &Partition,
    next_unfinished: &dyn Fn(Offset) -> Offset,
    from: Offset,
    max: usize,
    convert: &dyn Fn(&TopicPartition, &Record<'_>) -> Option<T>,
) -> Result<Vec<T>> {
    partition.availability().loaded()?;
    let mut found = Vec::new();
    let (mut offset, end) = (next_unfinished(from.max(partition.log_start()?)), partition.high_watermark()?);
    while offset < end && found.len() < max {
        let records = match partition.fetch(offset, &FetchOptions::new()) {
            Err(_) if offset < partition.log_start()? => {
                offset = next_unfinished(partition.log_start()?); // retention has run meanwhile
                continue;
            }
            fetched => fetched?.decode(true)?,
        };
        let remaining = records.iter().filter(|record| next_unfinished(record.offset()) == record.offset());
        let remaining = remaining.filter_map(|record| convert(records.partition(), &record));
        found.extend(remaining.take(max - found.len()));
        if records.next_offset() <= offset {
            break;
        }
        offset = next_unfinished(records.next_offset());
    }
    Ok(found)
}
