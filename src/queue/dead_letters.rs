//! What a group has given up: to be looked at, tried again, or dropped.

use super::delivery::copy_of;
use super::peek::read_unfinished;
use super::redrive::Redrive;
use crate::broker::Broker;
use crate::error::{Error, ErrorKind, Result};
use crate::record::Record;
use crate::share::{DEAD_LETTER_PREFIX, EMPTY_COPY_HEADER};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// A record that a share group has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Where the record was, and may still be.
    pub origin: TopicPartition,
    /// Its offset there.
    pub offset: Offset,
    /// Its own time.
    pub timestamp: Timestamp,
    /// The group that has given it up.
    pub group: String,
    /// How often it was delivered.
    pub delivery_count: i32,
    /// Why the last delivery failed.
    pub message: String,
    /// The dead letter itself, with the record's key, value and headers, and the time at which it was given up.
    pub letter: ConsumedRecord,
}

/// The result of [`Broker::redrive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redriven {
    /// Records that were sent again.
    pub sent: usize,
    /// Dead letters without a copy whose record is gone.
    pub missing: usize,
}

impl DeadLetter {
    pub(super) fn new(letter: ConsumedRecord) -> Option<Self> {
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

    /// Returns whether the letter holds a copy of its record.
    pub(super) fn has_copy(&self) -> bool {
        let is_copied = |(name, _): &(String, _)| name == EMPTY_COPY_HEADER || !name.starts_with(DEAD_LETTER_PREFIX);
        self.letter.key.is_some() || self.letter.value.is_some() || self.letter.headers.iter().any(is_copied)
    }

    /// Returns whether a record with this timestamp can be the letter's. Letters of Kafka and of corrupt records state none.
    pub(super) fn may_have_timestamp(&self, timestamp: Timestamp) -> bool {
        let name = format!("{DEAD_LETTER_PREFIX}errors.timestamp");
        timestamp == self.timestamp || self.timestamp < 0 || self.letter.headers.iter().all(|(other, _)| *other != name)
    }
}

/// Reads up to `max` unhandled letters that follow `after`. `open` returns a partition, and a function that maps an offset to the
/// first unhandled one from there on.
pub(super) fn read_page<F: Fn(Offset) -> Offset>(
    partitions: i32,
    after: Option<&DeadLetter>,
    max: usize,
    open: impl Fn(i32) -> Result<(Arc<Partition>, F)>,
) -> Result<Vec<DeadLetter>> {
    let mut letters = Vec::new();
    let (first, mut from) =
        after.map_or((0, 0), |last| (last.letter.partition.partition(), last.letter.offset.saturating_add(1)));
    for number in first..partitions {
        let (partition, next_unhandled) = open(number)?;
        letters.extend(read_unfinished(&partition, next_unhandled, from, max - letters.len(), DeadLetter::new)?);
        from = 0;
    }
    Ok(letters)
}

impl Broker {
    /// Returns the unhandled dead letters of a share group or queue, in the order of arrival. Reading them changes nothing.
    ///
    /// They are in the topic `dlq.<group>`. If the group has a different `errors.deadletterqueue.topic.name`, pass that name
    /// instead.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// queue.push("to: nobody")?.wait()?;
    /// queue.take(Duration::from_secs(1))?.expect("there is one").reject("no such address").wait()?;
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
    /// [`CorruptRecord`](ErrorKind::CorruptRecord) if a letter is corrupt, or the state that says which letters were handled, and
    /// other errors from reading the topic.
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
        self.engine().check_open()?;
        let Some(topic) = self.dead_letter_topic(group)? else { return Ok(Vec::new()) };
        read_page(self.topic(&topic)?.partitions(), after, max, |number| {
            let partition = self.partition(&TopicPartition::new(topic.as_str(), number))?;
            self.engine().shares.unhandled_letters(&partition).map(|next_unhandled| (partition, next_unhandled))
        })
    }

    /// Resends the dead letters that `filter` selects, to their original topic or to the topic `to`. The others are kept.
    ///
    /// The call considers each letter that exists when it begins once, and no later letters. A resent record gets a new offset,
    /// and its delivery count starts again. It is durable when the call returns, whatever the durability mode of its topic. A crash
    /// during the call can send a record twice.
    ///
    /// The original topic takes the record back even if its `max.message.bytes` is lower by now. Other groups that read the topic
    /// also see the record again. Pass a different topic to avoid that.
    ///
    /// # Errors
    ///
    /// - The error of the first record that could not be sent, such as [`RecordTooLarge`](ErrorKind::RecordTooLarge). That record
    ///   is kept, and the others are sent.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the topic does not exist.
    /// - The errors of [`discard`](Broker::discard).
    pub fn redrive(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        let mut redrive = Redrive::new(self.engine(), to);
        self.handle_letters(group, filter, |letters| redrive.send(letters))?;
        redrive.finish()
    }

    /// Discards the dead letters that `filter` selects, and returns their number. The change is durable when the call returns.
    ///
    /// Like [`redrive`](Broker::redrive), the call considers the letters that exist when it begins.
    ///
    /// # Errors
    ///
    /// - [`CorruptRecord`](ErrorKind::CorruptRecord) if the state that says which letters were handled is corrupt, or if a letter
    ///   is. The letters around a corrupt one are still handled.
    /// - A disk error.
    pub fn discard(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool) -> Result<usize> {
        let mut count = 0;
        self.handle_letters(group, filter, |letters| {
            count += letters.len();
            vec![true; letters.len()]
        })?;
        Ok(count)
    }

    /// Passes the letters that `filter` selects to `handle`, a few at a time, and marks those for which it returns true.
    fn handle_letters(
        &self,
        group: &str,
        filter: impl Fn(&DeadLetter) -> bool,
        handle: impl FnMut(Vec<DeadLetter>) -> Vec<bool>,
    ) -> Result<()> {
        self.engine().check_open()?;
        let Some(topic) = self.dead_letter_topic(group)? else { return Ok(()) };
        let select = |partition: &Partition, record: &Record<'_>| {
            DeadLetter::new(copy_of(partition.name(), record)).filter(&filter)
        };
        self.engine().shares.handle_letters(&topic, select, handle)
    }

    /// The topic with the dead letters of a group, if there is one.
    fn dead_letter_topic(&self, group: &str) -> Result<Option<String>> {
        // A queue's own topic has the name of its group: who looked for dead letters there would hold back its space.
        let topic = Some(group.to_owned()).filter(|_| !self.engine().coordinator.is_share_group(group));
        let names = [self.engine().shares.dead_letter_topic(group)?, Some(format!("dlq.{group}")), topic];
        // A topic that cannot be opened is found, so that the caller gets its error.
        let is_unknown = |error: Error| matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. });
        Ok(names.into_iter().flatten().find(|name| !self.engine().topics.get(name).is_err_and(is_unknown)))
    }
}
