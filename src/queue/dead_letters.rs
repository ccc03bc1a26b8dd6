//! The public API for listing, redriving and discarding dead letters.

use super::job_record::to_consumed_record;
use super::peek::read_unfinished_records;
use super::redrive::DeadLetterRedrive;
use crate::broker::Broker;
use crate::error::{Error, Result};
use crate::jobs::JobId;
use crate::record::Record;
use crate::share::{DEAD_LETTER_JOB_ID_HEADER, DEAD_LETTER_PREFIX, EMPTY_ORIGINAL_RECORD_HEADER, LetterHandling};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// A record that a share group has rejected, or that has reached the delivery limit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The partition of the original record, which may still be stored there.
    pub origin: TopicPartition,
    /// The offset of the original record.
    pub offset: Offset,
    /// The timestamp of the original record.
    pub timestamp: Timestamp,
    /// The id of the share group that wrote the dead letter.
    pub group: String,
    /// The number of times that the record was delivered.
    pub delivery_count: i32,
    /// The reason why the last delivery failed.
    pub message: String,
    /// The record in the dead-letter topic. It has the original key, value and headers, and its timestamp is the time
    /// of dead-lettering.
    pub letter: ConsumedRecord,
}

/// The result of [`Broker::redrive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redriven {
    /// The number of records that were resent.
    pub sent: usize,
    /// The number of dead letters that hold no copy of their record, and whose original record no longer exists.
    pub missing: usize,
    /// The number of dead letters that were kept, because another job now holds their [unique](super::JobBuilder::unique) key, or because a
    /// newer [version](super::JobBuilder::replace) has succeeded.
    pub conflicts: usize,
}

impl DeadLetter {
    pub(crate) fn new(letter: ConsumedRecord) -> Option<Self> {
        let header = |name: &str| {
            let name = format!("{DEAD_LETTER_PREFIX}errors.{name}");
            let (_, value) = letter.headers.iter().find(|(header, _)| *header == name)?;
            String::from_utf8(value.clone()?).ok()
        };
        Some(DeadLetter {
            origin: TopicPartition::new(header("topic")?, header("partition")?.parse().ok()?),
            offset: header("offset")?.parse().ok()?,
            timestamp: header("timestamp").and_then(|time| time.parse().ok()).unwrap_or(letter.timestamp),
            group: header("group")?,
            delivery_count: header("delivery.count").and_then(|count| count.parse().ok()).unwrap_or(0),
            message: header("message").unwrap_or_default(),
            letter,
        })
    }

    fn of_group(letter: ConsumedRecord, group: Option<&str>) -> Option<Self> {
        DeadLetter::new(letter).filter(|letter| group.is_none_or(|group| letter.group == group))
    }

    /// Returns the id of the job, which it keeps if it is redriven to its queue. It is `None` for a corrupt job, for a record
    /// of a share group that is not a queue, for the report of jobs that a cluster has deleted, and for dead letters of release 0.1.1.
    pub fn job_id(&self) -> Option<JobId> {
        let (_, id) = self.letter.headers.iter().rfind(|(name, _)| name == DEAD_LETTER_JOB_ID_HEADER)?;
        JobId::parse(id.as_deref()?)
    }

    /// Returns the partition number and the offset of the letter in the dead-letter topic.
    pub(crate) fn position(&self) -> (i32, Offset) {
        (self.letter.partition.partition(), self.letter.offset)
    }

    /// Returns whether the dead letter holds a copy of its record.
    pub(crate) fn contains_original_record(&self) -> bool {
        let is_copied =
            |(name, _): &(String, _)| name == EMPTY_ORIGINAL_RECORD_HEADER || !name.starts_with(DEAD_LETTER_PREFIX);
        self.letter.key.is_some() || self.letter.value.is_some() || self.letter.headers.iter().any(is_copied)
    }

    /// Returns whether a record with this timestamp can be the original record of this dead letter. Some dead letters
    /// do not store the original timestamp, namely those that Kafka wrote and those for corrupt records. For them, this
    /// always returns true.
    pub(crate) fn may_match_original_timestamp(&self, timestamp: Timestamp) -> bool {
        let name = format!("{DEAD_LETTER_PREFIX}errors.timestamp");
        timestamp == self.timestamp || self.timestamp < 0 || self.letter.headers.iter().all(|(other, _)| *other != name)
    }
}

/// Reads up to `max` dead letters that were neither redriven nor discarded, continuing after the partition and offset `after`.
///
/// `open_partition` takes a partition number. It returns that partition of the dead-letter topic, and a function that
/// finds the first such dead letter at or after a given offset. With a `group`, the letters of others are left out.
pub(super) fn read_dead_letter_page<F: Fn(Offset) -> Offset>(
    partitions: i32,
    group: Option<&str>,
    after: Option<(i32, Offset)>,
    max: usize,
    open_partition: impl Fn(i32) -> Result<(Arc<Partition>, F)>,
) -> Result<Vec<DeadLetter>> {
    let mut letters = Vec::new();
    let (first, mut from) = after.map_or((0, 0), |(partition, offset)| (partition, offset.saturating_add(1)));
    for number in first..partitions {
        let (partition, next_unhandled) = open_partition(number)?;
        let room = max - letters.len();
        letters.extend(read_unfinished_records(&partition, &next_unhandled, from, room, &|name, record| {
            DeadLetter::of_group(to_consumed_record(name, record), group)
        })?);
        from = 0;
    }
    Ok(letters)
}

impl Broker {
    /// Returns the unhandled dead letters of a share group or queue, in the order of arrival. Reading them changes nothing.
    ///
    /// They are in the topic `dlq.<group>`, or in the queue's `errors.deadletterqueue.topic.name`. If groups share that topic, each
    /// sees, redrives and discards only its own letters. Pass the topic's name for all of them, and for the topic of a share group
    /// that is not a queue.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// queue.job("to: nobody").push().wait()?;
    /// queue.take(Duration::from_secs(1))?.expect("a job was pushed").reject("no such address").wait()?;
    /// while !queue.is_empty()? {}
    ///
    /// for letter in broker.dead_letters("mails")? {
    ///     println!("{} of {}: {}", letter.offset, letter.origin, letter.message);
    /// }
    /// broker.redrive("mails", |letter| letter.message.contains("address"), None)?; // the others stay
    /// assert_eq!((broker.dead_letters("mails")?.len(), queue.len()?), (0, 1));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](crate::ErrorKind::CorruptRecord) if a dead letter is corrupt, or the state that tracks handled dead
    /// letters is. Also other errors from reading the topic.
    pub fn dead_letters(&self, group: &str) -> Result<Vec<DeadLetter>> {
        self.dead_letters_page(group, None, usize::MAX)
    }

    /// Returns up to `max` of the [dead letters](Broker::dead_letters) that follow `after`, the last letter of the previous page.
    ///
    /// Pass `None` for the first page. A page with fewer than `max` letters is the last one.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mut page = broker.dead_letters_page("mails", None, 100)?;
    /// while let Some(last) = page.last() {
    ///     println!("{} letters, up to job {}", page.len(), last.offset);
    ///     page = broker.dead_letters_page("mails", Some(last), 100)?;
    /// }
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as [`dead_letters`](Broker::dead_letters).
    pub fn dead_letters_page(&self, group: &str, after: Option<&DeadLetter>, max: usize) -> Result<Vec<DeadLetter>> {
        self.dead_letters_after(group, after.map(DeadLetter::position), max)
    }

    pub(crate) fn dead_letters_after(
        &self,
        group: &str,
        after: Option<(i32, Offset)>,
        max: usize,
    ) -> Result<Vec<DeadLetter>> {
        self.engine().check_open()?;
        let Some(topic) = self.dead_letter_topic(group)? else { return Ok(Vec::new()) };
        read_dead_letter_page(self.topic(&topic)?.partitions(), self.if_share_group(group), after, max, |number| {
            let partition = self.partition(&TopicPartition::new(topic.as_str(), number))?;
            let next_unhandled = self.engine().share_groups.next_unhandled_offset_finder(&partition)?;
            Ok((partition, next_unhandled))
        })
    }

    /// Resends the dead letters that `filter` selects, to their original topic or to the topic `to`. The others are kept.
    ///
    /// The call considers each dead letter that exists when it starts once, and no later ones. A resent record gets a
    /// new offset, and its delivery count restarts. It is durable when the call returns, regardless of its topic's
    /// durability mode. A crash during the call can send a record twice.
    ///
    /// A job that returns to its queue keeps its id, its priority and its unique key. If another job holds that key now, the
    /// dead letter is kept and counted in [`conflicts`](Redriven::conflicts). A job that is in its queue already is not added again.
    /// If a job is on record as cancelled, replaced or done, its dead letter is discarded without being counted. Among the dead
    /// versions of a `replace` key, a newer one replaces an older one. Once a version has succeeded, the older ones count as
    /// conflicts, and stay until you [discard](Broker::discard) them. Letters that a release up to e2b94075 has written lack that protection.
    ///
    /// In a [full store](crate::manual::retention#a-limit-for-all-topics), dead jobs can wait for their letters. The call includes them
    /// as far as it can make room, and logs a warning if it cannot.
    ///
    /// The original topic accepts the record even if its `max.message.bytes` has been lowered since. Other groups that
    /// read the topic also see the record again. Pass a different topic to avoid that.
    ///
    /// # Errors
    ///
    /// - The error of the first record that could not be sent, such as [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge). That record
    ///   is kept, and the others are sent.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if the topic does not exist.
    /// - [`StoreFull`](crate::ErrorKind::StoreFull) if the copies would take the store beyond its bound, because another reader keeps the
    ///   letters. The remaining letters are kept.
    /// - The errors of [`discard`](Broker::discard).
    pub fn redrive(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        let mut redrive = DeadLetterRedrive::new(self.engine(), to);
        self.handle_dead_letters(group, LetterHandling::Redrive, &filter, &mut |letters| redrive.send(letters))?;
        redrive.finish()
    }

    /// Discards the dead letters that `filter` selects, and returns their number. The change is durable when the call returns.
    ///
    /// Like [`redrive`](Broker::redrive), the call considers the dead letters that exist when it starts.
    ///
    /// # Errors
    ///
    /// - [`CorruptRecord`](crate::ErrorKind::CorruptRecord) if the state that tracks handled dead letters is corrupt, or if a
    ///   dead letter is. The dead letters around a corrupt one are still handled.
    /// - A disk error.
    pub fn discard(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool) -> Result<usize> {
        let mut count = 0;
        self.handle_dead_letters(group, LetterHandling::Discard, &filter, &mut |letters| {
            count += letters.len();
            vec![true; letters.len()]
        })?;
        Ok(count)
    }

    /// Passes the dead letters that `filter` selects to `handle` in batches, and marks as handled those for which it
    /// returns true.
    fn handle_dead_letters(
        &self,
        group: &str,
        handling: LetterHandling,
        filter: &dyn Fn(&DeadLetter) -> bool,
        handle: &mut dyn FnMut(Vec<DeadLetter>) -> Vec<bool>,
    ) -> Result<()> {
        self.engine().check_open()?;
        let Some(topic) = self.dead_letter_topic(group)? else { return Ok(()) };
        let group = self.if_share_group(group);
        let mut select = |partition: &Partition, record: &Record<'_>| {
            DeadLetter::of_group(to_consumed_record(partition.name(), record), group).filter(filter)
        };
        self.engine().share_groups.handle_dead_letters(&topic, handling, &mut select, handle)
    }

    fn if_share_group<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.engine().coordinator.is_share_group(name).then_some(name)
    }

    /// Returns the name of the topic that holds a group's dead letters, if that topic exists.
    fn dead_letter_topic(&self, group: &str) -> Result<Option<String>> {
        // Callers may pass the name of a dead-letter topic instead of a group. That fallback must not apply if `group`
        // is a share group. A queue's job topic has the same name as its group, so it would be mistaken for a
        // dead-letter topic, and redrive tracking would then keep its jobs from being deleted.
        let topic = (!self.engine().coordinator.is_share_group(group)).then(|| group.to_owned());
        let names = [self.engine().share_groups.dead_letter_topic(group)?, Some(format!("dlq.{group}")), topic];
        // Skip only topics that do not exist. If a topic exists but cannot be opened, return its name, so that the
        // caller reports the error.
        let is_unknown = |error: Error| error.is_unknown_topic();
        Ok(names.into_iter().flatten().find(|name| !self.engine().topics.get(name).is_err_and(is_unknown)))
    }
}
