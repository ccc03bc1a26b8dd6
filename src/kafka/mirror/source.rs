//! The local side of an outbound mirror: the source partitions and the replication progress of each.

use std::collections::HashMap;
use std::time::Duration;

use super::backlog::{Backlog, time_at};
use super::config::MirrorConfig;
use super::inbound::is_copy_of;
use super::rejected::BATCH_BYTES;
use crate::broker::Engine;
use crate::config::IsolationLevel;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::Admin;
use crate::kafka::failure::{Failure, Outcome, cluster_error};
use crate::log::Fetched;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Fetcher, Partition};
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::Waker;

/// Maximum bytes per fetch. The next constant is the limit per partition.
const FETCH: usize = 8 << 20;
const FETCH_PARTITION: usize = 2 << 20;

/// How long a fetch waits for records before the mirror checks for new topics and for a stop request.
pub(super) const WAIT: Duration = Duration::from_millis(500);

/// How far a timestamp may exceed the cluster's limit, in milliseconds, for the mirror to wait instead of
/// dead-lettering the record.
const EARLY_MAX_MS: i64 = 24 * 3600 * 1000;

/// The constraints that a target topic places on records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Whether the topic is compacted, and so rejects records without a key.
    pub(super) needs_keys: bool,
    batch_bytes: i64,
    /// How far a timestamp may lie in the past, in milliseconds. `after_ms` is the limit for the future.
    before_ms: i64,
    after_ms: i64,
    retention_ms: i64,
}

impl Rules {
    fn of(settings: &HashMap<String, String>) -> Self {
        let limit = |key: &str| settings.get(key)?.parse::<i64>().ok().filter(|limit| 0 <= *limit);
        let time = |key| limit(key).or_else(|| limit("message.timestamp.difference.max.ms")).unwrap_or(i64::MAX);
        Rules {
            needs_keys: settings.get("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            batch_bytes: limit("max.message.bytes").unwrap_or(BATCH_BYTES),
            before_ms: time("message.timestamp.before.max.ms"),
            after_ms: time("message.timestamp.after.max.ms"),
            retention_ms: limit("retention.ms").unwrap_or(i64::MAX),
        }
    }

    /// Returns whether the cluster may later accept a record that it rejected for its timestamp: either the timestamp
    /// is valid by the local clock, so one of the clocks is wrong, or it is at most a day too early.
    pub(super) fn may_take_later(self, time: Timestamp, now: Timestamp) -> bool {
        let latest = now.saturating_add(self.after_ms).saturating_add(EARLY_MAX_MS);
        (now.saturating_sub(self.before_ms)..=latest).contains(&time)
    }
}

/// The replication state of one local partition.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) partition: Arc<Partition>,
    /// The name of the target topic on the cluster.
    pub(super) target: String,
    pub(super) rules: Rules,
    /// The key of this partition's checkpoint on the cluster.
    key: String,
    /// All records below this offset are committed on the cluster.
    pub(super) handed_over: Offset,
    /// All records below this offset are committed or in the open transaction.
    sent: Offset,
    /// The fingerprint of the last record sent.
    last: Option<Mark>,
    /// The fingerprint of the last record committed on the cluster.
    last_handed_over: Option<Mark>,
    /// The last stable offset when the session added the partition. `run_once` stops there.
    goal: Offset,
    /// The error that blocks this partition until the next retry.
    blocked: Option<Error>,
}

impl Part {
    /// Returns an error if this partition is a copy of its own target, so that replicating it would duplicate the
    /// target's records.
    pub(super) fn refusal_as_copy(&self, cluster: &Admin) -> Outcome<Option<Error>> {
        let (name, target) = (self.partition.name(), &self.target);
        let there = TopicPartition::new(target.as_str(), name.partition());
        if self.last.is_some() || !is_copy_of(cluster, &there, &self.partition, self.sent)? {
            return Ok(None);
        }
        let text = format!(
            "this is a copy of topic {target} on the same cluster, which would receive its own records again: \
             exclude it from the mirror's topics, or give the target another name, for example with a prefix"
        );
        Ok(Some(Error::illegal_state(text).in_partition(name)))
    }
}

/// A record's offset and checksum, used to detect that a log has a different record at that offset, as after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    offset: Offset,
    crc: u32,
}

impl Mark {
    pub(super) fn of(record: &Record<'_>) -> Self {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&record.timestamp().to_be_bytes());
        for part in [record.key(), record.value()] {
            crc.update(&part.map_or(-1, |part| part.len() as i64).to_be_bytes());
            crc.update(part.unwrap_or_default());
        }
        Mark { offset: record.offset(), crc: crc.finalize() }
    }
}

/// The local partitions that one outbound session reads.
pub(super) struct Source {
    pub(super) parts: HashMap<TopicPartition, Part>,
    fetcher: Fetcher,
    /// Options for fetching without waiting, used once a transaction already has records.
    at_once: FetchOptions,
    /// The checkpoints that were read from the cluster when the session opened.
    places: HashMap<String, String>,
    /// The number of offsets that were deleted before they could be replicated.
    pub(super) lost: u64,
    /// The smallest maximum batch size among the target topics, in bytes.
    pub(super) batch_bytes: i64,
}

impl Source {
    pub(super) fn new(places: HashMap<String, String>) -> Self {
        let options = FetchOptions::new().max_bytes(FETCH).max_partition_bytes(FETCH_PARTITION);
        let at_once = options.isolation_level(IsolationLevel::ReadCommitted);
        let fetcher = Fetcher::new(at_once.clone().max_wait(WAIT));
        Source { parts: HashMap::new(), fetcher, at_once, places, lost: 0, batch_bytes: BATCH_BYTES }
    }

    pub(super) fn waker(&self) -> Waker {
        self.fetcher.waker()
    }

    /// Adds new local partitions, creating their target topics if necessary, and drops deleted ones.
    pub(super) fn follow_topics(
        &mut self,
        engine: &Engine,
        config: &MirrorConfig,
        cluster: &Admin,
        backlog: &Backlog,
    ) -> Outcome<()> {
        let topics = config.local_topics(engine).map_err(Failure::Lasting)?;
        let there: Vec<_> = topics.iter().flat_map(|topic| topic.partitions()).map(Arc::as_ptr).collect();
        let gone = self.parts.iter().filter(|(_, part)| !there.contains(&Arc::as_ptr(&part.partition)));
        let gone: Vec<_> = gone.map(|(name, _)| name.clone()).collect();
        for name in gone {
            self.parts.remove(&name);
            self.fetcher.remove(&name);
        }
        for topic in &topics {
            if topic.partitions().iter().all(|partition| self.parts.contains_key(partition.name())) {
                continue;
            }
            let (target, described, count) = (config.target(topic.name()), topic.describe(), topic.partition_count());
            let there = cluster.ensure_topic(&target, count, described.config())?;
            let rules = Rules::of(&cluster.settings(&target)?);
            self.batch_bytes = self.batch_bytes.min(rules.batch_bytes).max(1);
            if there < count {
                let text = format!(
                    "topic {target} has {there} partition{} on the cluster and {count} here: add partitions there",
                    if there == 1 { "" } else { "s" }
                );
                return Err(Failure::Lasting(cluster_error(text, false)));
            }
            for partition in topic.partitions() {
                if !self.parts.contains_key(partition.name()) {
                    let name = partition.name();
                    self.add(partition, target.clone(), rules, described.id(), backlog).map_err(Failure::Lasting)?;
                    let Some(part) = self.parts.get(name) else { continue };
                    let age = time_at(partition, part.sent).map(|time| engine.clock.now().saturating_sub(time));
                    if age.is_some_and(|age| rules.retention_ms < age) {
                        tracing::warn!(
                            "{name} has records older than retention.ms of {target}: the cluster will delete them soon"
                        );
                    }
                    if part.last_handed_over.is_some() && cluster.ends(&target, name.partition())?.1 == 0 {
                        // Stop, because the mirror would otherwise delete local records that the cluster does not have.
                        let text = format!(
                            "records of {name} were replicated, but topic {target} is empty on the cluster: \
                             either they went to another topic, for example with another prefix, or the topic \
                             was deleted. {}",
                            backlog.advise_new_id()
                        );
                        return Err(Failure::Lasting(cluster_error(text, false)));
                    }
                }
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        partition: &Arc<Partition>,
        target: String,
        rules: Rules,
        topic_id: [u8; 16],
        backlog: &Backlog,
    ) -> Result<()> {
        let topic: String = topic_id.iter().map(|byte| format!("{byte:02x}")).collect();
        let key = format!("{topic}-{}", partition.name().partition());
        let there = self.places.get(&key).map(|text| read_place(text));
        let (place, last) = there.unwrap_or((0, None));
        let (start, end) = (partition.log_start()?, partition.log_end()?);
        let is_other =
            end < place || last.is_some_and(|last| mark_at(partition, last.offset).is_some_and(|here| here != last));
        if is_other {
            let text = format!(
                "the cluster has other records below offset {place} than the local log: the directory is an \
                 older copy, or a power cut truncated the log. {}",
                backlog.advise_new_id()
            );
            return Err(Error::illegal_state(text).in_partition(partition.name()));
        }
        let accounted = backlog.accounted(partition, there.map(|(place, _)| place));
        self.lost += (start - accounted).max(0).unsigned_abs();
        let goal = partition.last_stable_offset()?;
        let place = place.max(start);
        self.fetcher.add(Arc::clone(partition), place)?;
        let partition = Arc::clone(partition);
        let name = partition.name().clone();
        self.parts.insert(
            name,
            Part {
                partition,
                target,
                rules,
                key,
                handed_over: place,
                sent: place,
                last,
                last_handed_over: last,
                goal,
                blocked: None,
            },
        );
        Ok(())
    }

    /// Fetches unsent records from every readable partition. With `waits`, blocks briefly if there are none.
    pub(super) fn fetch(&mut self, waits: bool) -> Vec<Fetched> {
        let answers = if waits {
            self.fetcher.fetch()
        } else {
            let open = self.parts.values().filter(|part| part.blocked.is_none());
            open.map(|part| part.partition.fetch(part.sent, &self.at_once)).collect()
        };
        let mut found = Vec::new();
        for answer in answers {
            match answer {
                Ok(fetched)
                    if self.parts.get(fetched.partition()).is_none_or(|part| part.sent == fetched.next_offset()) => {}
                Ok(fetched) => found.push(fetched),
                Err(error) => self.pass_over(error),
            }
        }
        found
    }

    /// Handles a partition's fetch error: skips records that were deleted, and blocks the partition on any other error.
    fn pass_over(&mut self, error: Error) {
        let Some(name) = error.partition().cloned() else { return };
        let Some(part) = self.parts.get_mut(&name) else { return };
        let start = part.partition.log_start().unwrap_or(0);
        if part.sent < start && matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) {
            // Skip only if the open transaction has no records of this partition, because an abort would count the gap
            // twice.
            if part.sent == part.handed_over {
                self.lost += (start - part.sent).unsigned_abs();
                (part.sent, part.handed_over) = (start, start);
                let _ = self.fetcher.seek(&name, start); // the fetcher has this partition
            }
            return;
        }
        self.block(&name, error);
    }

    /// Stops reading a partition until the next [`retry`](Source::retry). Its records that were already sent stay in
    /// the transaction.
    pub(super) fn block(&mut self, name: &TopicPartition, error: Error) {
        self.fetcher.remove(name);
        if let Some(part) = self.parts.get_mut(name) {
            part.blocked = Some(error);
        }
    }

    /// Unblocks all blocked partitions.
    pub(super) fn retry(&mut self) {
        for part in self.parts.values_mut() {
            if part.blocked.take().is_some() {
                let _ = self.fetcher.add(Arc::clone(&part.partition), part.sent); // `block` removed it
            }
        }
    }

    /// Returns `true` if there is no partition to read, because all are blocked or there are none.
    pub(super) fn is_idle(&self) -> bool {
        self.parts.values().all(|part| part.blocked.is_some())
    }

    /// Returns the error of the first blocked partition.
    pub(super) fn blocked(&self) -> Option<Error> {
        let is_deleted = |error: &&Error| matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. });
        let blocked = self.parts.values().filter_map(|part| part.blocked.as_ref());
        // Deleted partitions are not an error: the next topic refresh drops them.
        blocked.filter(|error| !is_deleted(error)).min_by_key(|error| error.partition().cloned()).cloned()
    }

    /// Records that everything below `offset` has been sent, and the fingerprint of the last sent record.
    pub(super) fn note_sent(&mut self, name: &TopicPartition, offset: Offset, last: Option<Mark>) {
        if let Some(part) = self.parts.get_mut(name) {
            (part.sent, part.last) = (offset, last.or(part.last));
            let _ = self.fetcher.seek(name, offset); // fails harmlessly for a blocked partition
        }
    }

    /// Syncs each partition that has advanced, and returns its new checkpoint. The sync comes first because the cluster
    /// must not have records that a local power cut can lose: their offsets would be reused, and the new records
    /// skipped.
    pub(super) fn moved(&self) -> Result<Vec<(String, String)>> {
        let moved = self.parts.values().filter(|part| part.handed_over < part.sent);
        let place = |part: &Part| {
            part.partition.sync_to(part.sent)?;
            let last = part.last.map_or(String::new(), |Mark { offset, crc }| format!(" {offset} {crc:08x}"));
            Ok((part.key.clone(), format!("{}{last}", part.sent)))
        };
        moved.map(place).collect()
    }

    /// Marks all sent records as replicated after a commit. Calls `moved` with each partition of the transaction and
    /// its new offset.
    pub(super) fn note_committed(&mut self, mut moved: impl FnMut(&TopicPartition, Offset)) {
        for (name, part) in self.parts.iter_mut().filter(|(_, part)| part.handed_over < part.sent) {
            (part.handed_over, part.last_handed_over) = (part.sent, part.last);
            moved(name, part.sent);
        }
    }

    /// Rewinds all partitions to their replicated offsets after an abort, so that the records are sent again.
    pub(super) fn rewind(&mut self) {
        for (name, part) in self.parts.iter_mut().filter(|(_, part)| part.handed_over < part.sent) {
            (part.sent, part.last) = (part.handed_over, part.last_handed_over);
            if part.blocked.take().is_some() {
                let _ = self.fetcher.add(Arc::clone(&part.partition), part.sent); // `block` removed it
            } else {
                let _ = self.fetcher.seek(name, part.sent); // the fetcher has this partition
            }
        }
    }

    /// Returns whether every partition is blocked or has reached the offset at which `run_once` stops.
    pub(super) fn is_done(&self) -> bool {
        self.parts.values().all(|part| part.blocked.is_some() || part.goal <= part.handed_over)
    }
}

/// Parses a checkpoint: `<next offset> <offset of the last record> <its checksum>`. The last two fields are absent if
/// no record was sent.
fn read_place(text: &str) -> (Offset, Option<Mark>) {
    let mut words = text.split(' ');
    let place = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
    let mark = || Some(Mark { offset: words.next()?.parse().ok()?, crc: u32::from_str_radix(words.next()?, 16).ok()? });
    (place, { mark }())
}

/// Returns the fingerprint of the record at `offset`, if that record still exists.
pub(super) fn mark_at(partition: &Partition, offset: Offset) -> Option<Mark> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().filter(|record| record.offset() == offset).map(|record| Mark::of(&record))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_parses_with_and_without_fingerprint() {
        assert_eq!(read_place("12 10 00ff00ff"), (12, Some(Mark { offset: 10, crc: 0x00ff_00ff })));
        assert_eq!(read_place("12"), (12, None));
        assert_eq!(read_place("x"), (0, None));
    }
}
