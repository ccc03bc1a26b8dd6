//! The one place that counts and logs the records which a reader has missed.
//!
//! `engine.md` in the manual lists every place that deletes or skips records, and how each one reports here.

use std::fmt::{self, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::topic_name::is_engine_group;
use crate::clock::Clock;
use crate::collections::SortedMap;
use crate::error::Error;
use crate::sync::{Arc, Mutex};
use crate::types::{MissCause, Offset, Timestamp, TopicPartition};
use crate::wait::contain_panic;

/// The shortest time between two warnings with the same topic, group and cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of combinations of topic, group and cause that have their own count.
const COUNTS_MAX: usize = 1000;

/// The number of partitions whose offsets a warning names.
const NAMED_PARTITIONS_MAX: usize = 8;

/// The records of one topic that one reader has [missed](crate::manual::retention#when-records-are-missed) for one reason, since
/// the broker was opened. They include the records that a group's committed offset still lacked at the open. `Display` prints a sentence with the cause and the remedy.
///
/// | reader | has not finished with |
/// |---|---|
/// | a consumer group | the records that it has neither fetched nor committed, in partitions where it has an offset or a consumer |
/// | a consumer without a group | the records from its position on; it reports them when it polls |
/// | a share group or queue | the records that it has neither accepted nor rejected |
/// | a spool, which calls [`release`](crate::Partition::release) | all records that it has not released |
/// | a spool that calls [`delete_records`](crate::Partition::delete_records), if no group reads the partition | all records that it has not deleted |
/// | a mirror | the records that the cluster does not have |
/// | a dead-letter topic | the letters that were neither redriven nor discarded; without `retention.share.hold`, a group's progress can replace that |
///
/// `store.full.policy=drop-oldest` also counts for a partition that has none of these readers.
///
/// The broker logs at most one warning a minute for each topic, group and cause. The next warning, or the close, names the records that
/// were missed in between.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissedRecords {
    /// The topic of the records.
    pub topic: String,
    /// The consumer group, share group or queue that has missed them. It is `None` for any other reader, such as a spool, a
    /// mirror or a consumer without a group, and for dead letters and scheduled records.
    pub group: Option<String>,
    /// Why the reader has missed them.
    pub cause: MissCause,
    /// The number of records, without transaction markers, aborted records and the gaps of compaction. In
    /// [a few cases](crate::manual::engine#deleted-and-skipped-records) it is an upper bound.
    pub count: u64,
    /// When the broker last found such records, in milliseconds since the Unix epoch.
    pub last_at: Timestamp,
    /// The partition in which it found them then. Scheduled records are in a partition of `__schedule`.
    pub last_partition: TopicPartition,
    /// Their offsets in that partition.
    pub last_offsets: Range<Offset>,
}

impl MissedRecords {
    /// Describes `count` of these records, which are at `place`.
    fn sentence(&self, count: u64, place: &str) -> String {
        let records = if count == 1 { "1 record was".to_owned() } else { format!("{count} records were") };
        let pronoun = if count == 1 { "it" } else { "them" };
        let verb = if self.cause.is_deletion() { "deleted" } else { "skipped" };
        let topic = &self.topic;
        let summary = match &self.group {
            _ if self.cause == MissCause::ResultWithoutSpace => {
                format!("topic {topic}: {records} finished without a result")
            }
            _ if self.cause == MissCause::OutcomeWithoutSpace => {
                format!("queue {topic}: the oldest outcomes of jobs were given up, {count} in all")
            }
            _ if self.cause == MissCause::UniqueKeyWithoutSpace => {
                format!("queue {topic}: unique keys were released before their windows had ended, {count} in all")
            }
            Some(group) => {
                format!("topic {topic}, group {group:?}: {records} {verb} before the group had read {pronoun}")
            }
            None => format!("topic {topic}: {records} {verb} before the application had finished with {pronoun}"),
        };
        format!("{summary} ({place}): {}", self.cause.explanation())
    }
}

impl fmt::Display for MissedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = describe_offsets(&self.last_partition, &self.last_offsets);
        f.write_str(&self.sentence(self.count, &format!("most recently {place}")))
    }
}

fn describe_offsets(partition: &TopicPartition, offsets: &Range<Offset>) -> String {
    let last = offsets.end.saturating_sub(1);
    if offsets.start == last {
        format!("offset {last} of {partition}")
    } else {
        format!("offsets {} to {last} of {partition}", offsets.start)
    }
}

/// Records of one partition that a reader has just missed.
#[derive(Debug)]
pub(crate) struct Miss<'a> {
    /// The topic that the application knows them by.
    pub(crate) topic: &'a str,
    pub(crate) group: Option<&'a str>,
    pub(crate) cause: MissCause,
    pub(crate) partition: &'a TopicPartition,
    pub(crate) offsets: Range<Offset>,
    pub(crate) count: u64,
    pub(crate) error: Option<&'a Error>,
    /// Further advice for the warning.
    pub(crate) note: Option<&'static str>,
}

impl<'a> Miss<'a> {
    /// Describes the miss of all records at `offsets`.
    pub(crate) fn new(
        partition: &'a TopicPartition,
        group: Option<&'a str>,
        offsets: Range<Offset>,
        cause: MissCause,
    ) -> Self {
        let count = u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0);
        Miss { topic: partition.topic(), group, cause, partition, offsets, count, error: None, note: None }
    }
}

/// Counts missed records, and logs rate-limited warnings. Its lock is a leaf, so a caller may hold any other.
#[derive(Debug)]
pub(crate) struct MissReporter {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    total: u64,
    entries: SortedMap<(String, Option<String>, MissCause), Entry>,
}

#[derive(Debug)]
struct Entry {
    missed: MissedRecords,
    warned_at: Option<Instant>,
    unlogged: Unlogged,
}

/// The misses that no warning has named yet.
#[derive(Debug, Default)]
struct Unlogged {
    count: u64,
    /// The lowest and the highest offsets in each partition.
    offsets: SortedMap<TopicPartition, Range<Offset>>,
    error: Option<Error>,
    note: Option<&'static str>,
}

impl Entry {
    /// Returns the warning for the misses that were not logged yet, if there are any.
    fn take_warning(&mut self, now: Instant) -> Option<String> {
        let Unlogged { count, offsets, error, note } = std::mem::take(&mut self.unlogged);
        if count == 0 {
            return None;
        }
        self.warned_at = Some(now);
        let named = offsets.iter().take(NAMED_PARTITIONS_MAX);
        let named: Vec<_> = named.map(|(partition, offsets)| describe_offsets(partition, offsets)).collect();
        let mut place = named.join(", ");
        if named.len() < offsets.len() {
            let _ = write!(place, ", and {} more partitions", offsets.len() - named.len()); // a String accepts every write
        }
        let mut sentence = self.missed.sentence(count, &place);
        sentence.extend(note.map(|note| format!("; {note}")));
        Some(match error {
            Some(error) => format!("{sentence}; the error was: {error}"),
            None => sentence,
        })
    }
}

impl State {
    /// Removes the entry whose last miss is oldest. The total keeps its count.
    fn remove_oldest(&mut self) -> Option<Entry> {
        let (key, _) = self.entries.iter().min_by_key(|(_, entry)| entry.missed.last_at)?;
        let key = key.clone();
        self.entries.remove(&key)
    }
}

impl MissReporter {
    pub(crate) fn new(clock: &Arc<dyn Clock>) -> Self {
        MissReporter { clock: Arc::clone(clock), state: Mutex::default() }
    }

    /// Counts a miss, and logs the warnings that are due.
    pub(crate) fn report(&self, miss: Miss<'_>) {
        self.count(miss);
        self.log_due_warnings();
    }

    /// Counts a miss. The caller must then call [`log_due_warnings`](Self::log_due_warnings), which joins the misses in several partitions.
    pub(crate) fn count(&self, miss: Miss<'_>) {
        let Miss { topic, group, cause, partition, offsets, count, error, note } = miss;
        if count == 0 {
            return;
        }
        let group = group.filter(|group| !is_engine_group(group)).map(str::to_owned);
        let key = (topic.to_owned(), group.clone(), cause);
        let mut missed = MissedRecords {
            topic: topic.to_owned(),
            group,
            cause,
            count,
            last_at: self.clock.now(),
            last_partition: partition.clone(),
            last_offsets: offsets.clone(),
        };
        let mut state = self.state.lock();
        state.total = state.total.saturating_add(count);
        let mut entry = match state.entries.remove(&key) {
            Some(earlier) => {
                missed.count = earlier.missed.count.saturating_add(count);
                Entry { missed, ..earlier }
            }
            None => Entry { missed, warned_at: None, unlogged: Unlogged::default() },
        };
        let unlogged = &mut entry.unlogged;
        unlogged.count = unlogged.count.saturating_add(count);
        unlogged.error = error.cloned();
        unlogged.note = note;
        let range = unlogged.offsets.entry(partition.clone()).or_insert_with(|| offsets.clone());
        *range = range.start.min(offsets.start)..range.end.max(offsets.end);
        let displaced = if state.entries.len() < COUNTS_MAX { None } else { state.remove_oldest() };
        state.entries.insert(key, entry);
        drop(state);
        if let Some(warning) = displaced.and_then(|mut entry| entry.take_warning(self.clock.instant())) {
            log_warning(&warning);
        }
    }

    /// Logs the misses that no warning has named yet, as far as the rate limit allows.
    pub(crate) fn log_due_warnings(&self) {
        self.log_warnings(WARNING_INTERVAL);
    }

    /// Logs all misses that no warning has named yet, because the broker is closing.
    pub(crate) fn log_all_warnings(&self) {
        self.log_warnings(Duration::ZERO);
    }

    fn log_warnings(&self, interval: Duration) {
        let mut state = self.state.lock();
        let now = self.clock.instant();
        let due = state.entries.values_mut().filter(|entry| entry.warned_at.is_none_or(|at| at + interval <= now));
        let warnings: Vec<_> = due.filter_map(|entry| entry.take_warning(now)).collect();
        drop(state);
        for warning in warnings {
            log_warning(&warning);
        }
    }

    /// Returns the number of all missed records, and their details by topic, group and cause.
    pub(crate) fn counts(&self) -> (u64, Vec<MissedRecords>) {
        let state = self.state.lock();
        (state.total, state.entries.values().map(|entry| entry.missed.clone()).collect())
    }
}

/// A panic of the application's subscriber must not interrupt the deletion or the delivery that reports here.
fn log_warning(warning: &str) {
    contain_panic(|| tracing::warn!("{warning}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;
    use crate::config::capture_log;

    #[test]
    fn counts_beyond_the_limit_keep_their_total_and_their_warning() {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let partition = TopicPartition::new("t", 0);
        let warnings = capture_log(|| {
            let reporter = MissReporter::new(&clock);
            for number in 0..COUNTS_MAX + 10 {
                reporter.count(Miss::new(&partition, Some(&format!("g{number}")), 0..2, MissCause::RetentionMs));
            }
            reporter.log_due_warnings();
            let (total, details) = reporter.counts();
            assert_eq!((total, details.len()), (2020, COUNTS_MAX));
            Ok(())
        });
        assert_eq!(warnings.len(), COUNTS_MAX + 10);
    }
}
