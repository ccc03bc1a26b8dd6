//! Reading partitions up to given offsets, for example to rebuild state from a topic.

use std::time::{Duration, Instant};

use super::consumer::{Consumer, ConsumerBackend, dispatch};
use super::records::ConsumerRecords;
use crate::clock::{Clock, SystemClock};
use crate::config::AutoOffsetReset;
use crate::error::{Error, Result};
use crate::types::{Offset, TopicPartition};

/// The timeout of each poll while no position advances.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The progress of [`Consumer::poll_until`]. It outlives a call, because the records of other partitions can end every one.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The last result of [`Consumer::assign_from_beginning`], until it is reached.
    ends_of_rebuild: Vec<(TopicPartition, Offset)>,
    /// The number of offsets that were left at the last look.
    remaining: Offset,
    /// The time spent in polls since that number last changed. It is `None` before the first such poll.
    stall: Option<Duration>,
}

impl CatchUp {
    fn poll_timeout(&self) -> Duration {
        self.stall.map_or(Duration::ZERO, |_| POLL_TIMEOUT)
    }

    fn add_poll(&mut self, records: &ConsumerRecords, started: Instant) {
        let has_timed_out = records.is_empty() && !records.has_advanced_any_position();
        let waited =
            if has_timed_out { self.poll_timeout() } else { SystemClock.instant().saturating_duration_since(started) };
        self.stall = Some(self.stall.unwrap_or_default() + waited);
    }
}

impl Consumer {
    /// [Assigns](Consumer::assign) all partitions of `topic`, seeks to their beginning, and returns their current
    /// [ends](Consumer::end_offsets) for [`poll_until`](Consumer::poll_until).
    ///
    /// Unless `auto.offset.reset` is `none`, it becomes `earliest`, so that retention cannot make the consumer skip to the end. With
    /// `read_committed`, a partition ends before its oldest open transaction. A consumer with a `group.id` commits as usual.
    ///
    /// ```
    /// # use std::collections::HashMap;
    /// # use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("names", 2, TopicConfig::new())?;
    /// # broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("names", "Ann").key("7"))?.wait()?;
    /// let (mut consumer, mut names) = (broker.consumer(ConsumerConfig::new())?, HashMap::new());
    /// let ends = consumer.assign_from_beginning("names")?;
    /// while let Some(records) = consumer.poll_until(&ends)? {
    ///     for record in &records {
    ///         names.insert(record.key().map(<[u8]>::to_vec), record.text().into_owned());
    ///     }
    /// }
    /// # assert_eq!(names.len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if the topic does not exist, and the errors of
    /// [`assign`](Consumer::assign) and [`end_offsets`](Consumer::end_offsets).
    pub fn assign_from_beginning(&mut self, topic: &str) -> Result<Vec<(TopicPartition, Offset)>> {
        let partitions = self.partitions_for(topic)?;
        if partitions.is_empty() {
            return Err(Error::unknown_topic(topic));
        }
        self.assign(&partitions)?;
        self.seek_to_beginning(&partitions)?;
        self.resume(&partitions)?;
        let config = dispatch!(&mut self.backend, config_mut());
        if config.get_auto_offset_reset() != AutoOffsetReset::None {
            *config = config.clone().auto_offset_reset(AutoOffsetReset::Earliest);
        }
        let ends = self.end_offsets(&partitions)?;
        self.catch_up = CatchUp { ends_of_rebuild: ends.clone(), ..CatchUp::default() };
        Ok(ends)
    }

    /// [Polls](Consumer::poll) for the next records, or returns `None` once each partition in `ends` has reached its offset.
    ///
    /// The result is never empty. Gaps from compaction and transaction markers count as read. Records beyond `ends` can be among
    /// the results, so that a later `poll` continues with nothing skipped.
    ///
    /// During the read, compaction can delete a record in favour of one beyond `ends`. With the ends from
    /// [`assign_from_beginning`](Consumer::assign_from_beginning), the call then reads further, so that no key is missing. A cluster
    /// does not report compactions, so set the topic's `min.compaction.lag.ms` there to more than the read takes.
    ///
    /// # Errors
    ///
    /// The errors of [`poll`](Consumer::poll) and [`position`](Consumer::position). [`Timeout`](crate::ErrorKind::Timeout) if no position
    /// advances for `default.api.timeout.ms`, for example because a partition is paused.
    pub fn poll_until(&mut self, ends: &[(TopicPartition, Offset)]) -> Result<Option<ConsumerRecords>> {
        while self.is_behind(ends)? {
            let started = SystemClock.instant();
            let records = self.poll(self.catch_up.poll_timeout())?;
            self.catch_up.add_poll(&records, started);
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    /// Like [`poll_until`](Consumer::poll_until), but waits for records [asynchronously](Consumer::poll_async). On a cluster, it
    /// blocks while it looks up offsets.
    ///
    /// # Errors
    ///
    /// The same as [`poll_until`](Consumer::poll_until).
    pub async fn poll_until_async(&mut self, ends: &[(TopicPartition, Offset)]) -> Result<Option<ConsumerRecords>> {
        while self.is_behind(ends)? {
            let started = SystemClock.instant();
            let records = self.poll_async(self.catch_up.poll_timeout()).await?;
            self.catch_up.add_poll(&records, started);
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    fn is_behind(&mut self, ends: &[(TopicPartition, Offset)]) -> Result<bool> {
        let (mut unread, is_rebuild) = (Vec::new(), self.catch_up.ends_of_rebuild == ends);
        for (partition, end) in ends {
            let mut offsets = self.position(partition)?..*end;
            match &self.backend {
                ConsumerBackend::Local(local) if is_rebuild => {
                    offsets.end = local.compacted_below(partition)?.max(*end)
                }
                _ => {}
            }
            unread.extend((!offsets.is_empty()).then_some((partition, offsets)));
        }
        let remaining = unread.iter().map(|(_, it)| it.end.saturating_sub(it.start)).fold(0, Offset::wrapping_add);
        let stall = self.catch_up.stall.take().filter(|_| self.catch_up.remaining == remaining);
        for (partition, offsets) in unread {
            let may_have_records = match &self.backend {
                ConsumerBackend::Local(_) => true,
                // The client library does not tell when it has skipped markers or a gap, so a stall needs a second look.
                #[cfg(feature = "kafka")]
                ConsumerBackend::Cluster(cluster) => {
                    stall < Some(3 * POLL_TIMEOUT) || cluster.transport.may_have_records(partition, offsets.clone())?
                }
            };
            if !may_have_records {
                continue;
            }
            if Some(dispatch!(&mut self.backend, config_mut()).get_default_api_timeout()) < stall {
                let what =
                    format!("reading up to offset {}, because the position stays at {}", offsets.end, offsets.start);
                return Err(Error::timeout(what).in_partition(partition));
            }
            (self.catch_up.remaining, self.catch_up.stall) = (remaining, stall);
            return Ok(true);
        }
        self.catch_up = CatchUp::default();
        Ok(false)
    }
}
