//! Consumer metrics.

use std::fmt;
use std::time::{Duration, Instant};

use super::consumer::{Consumer, dispatch};
use super::group_metrics::{GroupCounters, GroupMetrics};
use crate::collections::SharedSort;
use crate::types::TopicPartition;

/// A consumer's counters. They are plain integers, because only the consumer's thread uses them, and they are updated
/// per poll, not per record.
#[derive(Debug, Default)]
pub(super) struct ConsumerCounters {
    /// The start times of the first and the latest poll.
    first_and_last_poll_start: Option<(Instant, Instant)>,
    polls: u32,
    between_polls_max: Duration,
    time_in_polls: Duration,
    records: u64,
    fetches: u64,
    fetched_bytes: u64,
    fetched_bytes_max: u64,
    pub(super) group: GroupCounters,
}

impl ConsumerCounters {
    pub(super) fn record_poll_start(&mut self, now: Instant) {
        let (first, last) = self.first_and_last_poll_start.unwrap_or((now, now));
        self.between_polls_max = self.between_polls_max.max(now.saturating_duration_since(last));
        self.first_and_last_poll_start = Some((first, now));
        self.polls = self.polls.saturating_add(1);
    }

    /// Records the end of a poll that returned `records` records. A failed poll counts as 0.
    pub(super) fn record_poll_end(&mut self, now: Instant, records: usize) {
        self.time_in_polls += self
            .first_and_last_poll_start
            .map_or(Duration::ZERO, |(_, started)| now.saturating_duration_since(started));
        self.records += records as u64;
    }

    /// Records a fetch that buffered `bytes` bytes.
    pub(super) fn record_fetch(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        self.fetches += u64::from(0 < bytes);
        self.fetched_bytes += bytes;
        self.fetched_bytes_max = self.fetched_bytes_max.max(bytes);
    }
}

/// A consumer's activity and current lag, as returned by [`Consumer::metrics`].
///
/// The fields are Kafka's metrics. Averages, rates and maximums cover the consumer's whole lifetime, whereas Kafka's cover the
/// last minute.
///
/// ```
/// # use std::time::Duration;
/// # use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = Broker::open(dir.path())?;
/// # broker.create_topic("orders", 1, TopicConfig::new())?;
/// # let producer = broker.producer(ProducerConfig::new())?;
/// # (0..5).try_for_each(|_| producer.send(ProducerRecord::new("orders", "a pear"))?.wait().map(drop))?;
/// # let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(3);
/// # let mut consumer = broker.consumer(config)?;
/// # consumer.assign(&[TopicPartition::new("orders", 0)])?;
/// consumer.poll(Duration::from_secs(1))?;
/// let metrics = consumer.metrics();
/// assert_eq!((metrics.records_consumed_total, metrics.records_lag_max), (3, Some(2)));
/// println!("{metrics}"); // one per line, with Kafka's names
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ConsumerMetrics {
    /// `records-consumed-total`: records that polls have returned.
    pub records_consumed_total: u64,
    /// `records-consumed-rate`: records per second since the first poll.
    pub records_consumed_rate: f64,
    /// `bytes-consumed-total`: bytes of the batches that were fetched, as they are stored.
    pub bytes_consumed_total: u64,
    /// `bytes-consumed-rate`: bytes per second since the first poll.
    pub bytes_consumed_rate: f64,
    /// `fetch-total`: fetches that returned data.
    pub fetch_total: u64,
    /// `fetch-rate`: such fetches per second since the first poll.
    pub fetch_rate: f64,
    /// `fetch-size-avg`: average bytes per fetch.
    pub fetch_size_avg: f64,
    /// `fetch-size-max`: bytes of the largest fetch.
    pub fetch_size_max: u64,
    /// `records-per-request-avg`: average records per fetch.
    pub records_per_request_avg: f64,
    /// `records-lag-max`: the largest [lag](PartitionMetrics::records_lag) of a partition; `None` while no position is known.
    pub records_lag_max: Option<u64>,
    /// `records-lead-min`: the smallest [lead](PartitionMetrics::records_lead) of a partition; `None` while no position is
    /// known.
    pub records_lead_min: Option<u64>,
    /// `last-poll-seconds-ago`: time since the last poll began; `None` before the first.
    pub last_poll_ago: Option<Duration>,
    /// `time-between-poll-avg`: average time from the start of one poll to the start of the next.
    pub time_between_poll_avg: Duration,
    /// `time-between-poll-max`: the longest such time. A group removes a member that exceeds `max.poll.interval.ms`.
    pub time_between_poll_max: Duration,
    /// `poll-idle-ratio-avg`: the fraction of time spent in polls since the first poll, 0 to 1. A value near 0 means that the
    /// application is the bottleneck.
    pub poll_idle_ratio_avg: f64,
    /// Commits, heartbeats and rebalances.
    pub group: GroupMetrics,
    /// Time since the first poll. The rates are averages over this time.
    pub elapsed: Duration,
    /// The assigned partitions, sorted.
    pub partitions: Vec<PartitionMetrics>,
}

/// A consumer's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMetrics {
    /// The partition.
    pub partition: TopicPartition,
    /// `records-consumed-total`: records that polls have returned since it was assigned.
    pub records_consumed_total: u64,
    /// `records-lag`: number of records from the position, not from the committed offset, to the end; `None` while the position
    /// is not known.
    pub records_lag: Option<u64>,
    /// `records-lead`: number of records from the log start to the position. A value near 0 means that retention is about to
    /// delete unread records.
    pub records_lead: Option<u64>,
}

impl Consumer {
    /// Returns the consumer's metrics, including its current lag.
    pub fn metrics(&self) -> ConsumerMetrics {
        dispatch!(&self.backend, metrics())
    }
}

impl ConsumerCounters {
    /// Returns the metrics at `now`, combined with the given partition and group metrics.
    pub(super) fn snapshot(
        &self,
        now: Instant,
        mut partitions: Vec<PartitionMetrics>,
        group: GroupMetrics,
    ) -> ConsumerMetrics {
        let (first, last) = self.first_and_last_poll_start.unzip();
        let since = |then: Option<Instant>| then.map(|then| now.saturating_duration_since(then));
        let elapsed = since(first).unwrap_or_default();
        let seconds = elapsed.as_secs_f64().max(1e-9);
        let per_fetch = |count: u64| if self.fetches == 0 { 0.0 } else { count as f64 / self.fetches as f64 };
        partitions.shared_sort_by(|a, b| a.partition.cmp(&b.partition));
        let gaps = self.polls.saturating_sub(1).max(1);
        ConsumerMetrics {
            records_consumed_total: self.records,
            records_consumed_rate: self.records as f64 / seconds,
            bytes_consumed_total: self.fetched_bytes,
            bytes_consumed_rate: self.fetched_bytes as f64 / seconds,
            fetch_total: self.fetches,
            fetch_rate: self.fetches as f64 / seconds,
            fetch_size_avg: per_fetch(self.fetched_bytes),
            fetch_size_max: self.fetched_bytes_max,
            records_per_request_avg: per_fetch(self.records),
            records_lag_max: partitions.iter().filter_map(|partition| partition.records_lag).max(),
            records_lead_min: partitions.iter().filter_map(|partition| partition.records_lead).min(),
            last_poll_ago: since(last),
            time_between_poll_avg: self
                .first_and_last_poll_start
                .map_or(Duration::ZERO, |(first, last)| (last - first) / gaps),
            time_between_poll_max: self.between_polls_max,
            poll_idle_ratio_avg: self.time_in_polls.as_secs_f64() / seconds,
            group,
            elapsed,
            partitions,
        }
    }
}

impl ConsumerMetrics {
    /// Iterates over the metrics of the whole consumer, with Kafka's names and units.
    ///
    /// Times are in milliseconds, except for `last-poll-seconds-ago`. Unknown values are omitted.
    pub fn metrics(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let millis = |time: Duration| time.as_secs_f64() * 1e3;
        let count = |number: Option<u64>| number.map(|number| number as f64);
        [
            ("records-consumed-total", Some(self.records_consumed_total as f64)),
            ("records-consumed-rate", Some(self.records_consumed_rate)),
            ("bytes-consumed-total", Some(self.bytes_consumed_total as f64)),
            ("bytes-consumed-rate", Some(self.bytes_consumed_rate)),
            ("fetch-total", Some(self.fetch_total as f64)),
            ("fetch-rate", Some(self.fetch_rate)),
            ("fetch-size-avg", Some(self.fetch_size_avg)),
            ("fetch-size-max", Some(self.fetch_size_max as f64)),
            ("records-per-request-avg", Some(self.records_per_request_avg)),
            ("records-lag-max", count(self.records_lag_max)),
            ("records-lead-min", count(self.records_lead_min)),
            ("last-poll-seconds-ago", self.last_poll_ago.map(|time| time.as_secs_f64())),
            ("time-between-poll-avg", Some(millis(self.time_between_poll_avg))),
            ("time-between-poll-max", Some(millis(self.time_between_poll_max))),
            ("poll-idle-ratio-avg", Some(self.poll_idle_ratio_avg)),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .chain(self.group.metrics(self.elapsed))
    }
}

impl fmt::Display for ConsumerMetrics {
    /// Prints one metric per line with Kafka's names, then one line per partition.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.metrics().try_for_each(|(name, value)| writeln!(f, "{name} {value}"))?;
        self.partitions.iter().try_for_each(|partition| writeln!(f, "{partition}"))
    }
}

impl fmt::Display for PartitionMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records-consumed-total {}", self.partition, self.records_consumed_total)?;
        for (name, number) in [("records-lag", self.records_lag), ("records-lead", self.records_lead)] {
            if let Some(number) = number {
                write!(f, " {name} {number}")?;
            }
        }
        Ok(())
    }
}
