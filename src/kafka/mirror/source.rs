//! The local side: partitions, and how far each has been handed over.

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

/// Bytes that are read at a time, and of one partition.
const FETCH: usize = 8 << 20;
const FETCH_PARTITION: usize = 2 << 20;

/// How long it waits for something to hand over, before it looks for new topics and whether somebody wants an end.
pub(super) const WAIT: Duration = Duration::from_millis(500);

/// Milliseconds that a record waits at most until the cluster takes its time.
const EARLY_MAX_MS: i64 = 24 * 3600 * 1000;

/// What a topic of the cluster takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Whether it is compacted.
    pub(super) needs_keys: bool,
    batch_bytes: i64,
    /// By how much the time of a record may lie before the present, and after it.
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

    /// Whether waiting can help a record whose time was refused. If this machine finds the time in order, one of the clocks is off.
    pub(super) fn may_take_later(self, time: Timestamp, now: Timestamp) -> bool {
        let latest = now.saturating_add(self.after_ms).saturating_add(EARLY_MAX_MS);
        (now.saturating_sub(self.before_ms)..=latest).contains(&time)
    }
}

/// A partition that is handed over.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) partition: Arc<Partition>,
    /// The topic on the cluster.
    pub(super) target: String,
    pub(super) rules: Rules,
    /// Under which its place is written down there.
    key: String,
    /// Everything before is on the cluster.
    pub(super) handed_over: Offset,
    /// Everything before is in the transaction that has begun.
    sent: Offset,
    /// The last record that was sent.
    last: Option<Mark>,
    /// The last record that is on the cluster.
    last_handed_over: Option<Mark>,
    /// The end of what was committed here when the session took it on: where a run stops that is to end.
    goal: Offset,
    /// Why it does not go on, until the next try.
    blocked: Option<Error>,
}

impl Part {
    /// Why nothing of it may be handed over, if its topic on the cluster is the one that it was copied from.
    pub(super) fn refusal_as_copy(&self, cluster: &Admin) -> Outcome<Option<Error>> {
        let (name, target) = (self.partition.name(), &self.target);
        let there = TopicPartition::new(target.as_str(), name.partition());
        if self.last.is_some() || !is_copy_of(cluster, &there, &self.partition, self.sent)? {
            return Ok(None);
        }
        let text = format!(
            "it is a copy of topic {target} on this cluster, which would get its own records again: leave it out of the mirror's \
             topics, or give it another name there, as with a prefix"
        );
        Ok(Some(Error::illegal_state(text).in_partition(name)))
    }
}

/// What tells a record from another one that has its offset in another copy of the log.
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

/// All partitions of a session.
pub(super) struct Source {
    pub(super) parts: HashMap<TopicPartition, Part>,
    fetcher: Fetcher,
    /// For a transaction that has records already: what is there now.
    at_once: FetchOptions,
    /// As the cluster has them.
    places: HashMap<String, String>,
    /// Offsets that were deleted before they were handed over.
    pub(super) lost: u64,
    /// The least that a topic of the cluster takes as a batch.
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

    /// Takes on topics that have come, and drops those that are gone.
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
                        // Nothing may be deleted here that is not there.
                        let text = format!(
                            "records of {name} were handed over, but topic {target} is empty on the cluster: either they went to \
                             another name, as with another prefix, or it was deleted. {}",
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
                "the cluster has other records below {place} than the log: the directory is an older copy, or a power cut took \
                 the end of the log. {}",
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

    /// What there is to hand over, of every partition some; `waits` for a while if there is nothing.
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

    /// Goes on behind records that are deleted, and leaves a partition alone that cannot be read.
    fn pass_over(&mut self, error: Error) {
        let Some(name) = error.partition().cloned() else { return };
        let Some(part) = self.parts.get_mut(&name) else { return };
        let start = part.partition.log_start().unwrap_or(0);
        if part.sent < start && matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) {
            // Not behind records of an open transaction: an abort would count the gap again.
            if part.sent == part.handed_over {
                self.lost += (start - part.sent).unsigned_abs();
                (part.sent, part.handed_over) = (start, start);
                let _ = self.fetcher.seek(&name, start); // it is there
            }
            return;
        }
        self.block(&name, error);
    }

    /// Reads no more of a partition until the next [`retry`](Source::retry). What was sent of it stays sent.
    pub(super) fn block(&mut self, name: &TopicPartition, error: Error) {
        self.fetcher.remove(name);
        if let Some(part) = self.parts.get_mut(name) {
            part.blocked = Some(error);
        }
    }

    /// Tries the partitions again that are left out.
    pub(super) fn retry(&mut self) {
        for part in self.parts.values_mut() {
            if part.blocked.take().is_some() {
                let _ = self.fetcher.add(Arc::clone(&part.partition), part.sent); // it was removed
            }
        }
    }

    /// Whether there is no partition to read.
    pub(super) fn is_idle(&self) -> bool {
        self.parts.values().all(|part| part.blocked.is_some())
    }

    /// Why a partition is left out.
    pub(super) fn blocked(&self) -> Option<Error> {
        let is_deleted = |error: &&Error| matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. });
        let blocked = self.parts.values().filter_map(|part| part.blocked.as_ref());
        // The next look drops what is deleted.
        blocked.filter(|error| !is_deleted(error)).min_by_key(|error| error.partition().cloned()).cloned()
    }

    /// Says that everything before `offset` is in the transaction, and which record was the last.
    pub(super) fn note_sent(&mut self, name: &TopicPartition, offset: Offset, last: Option<Mark>) {
        if let Some(part) = self.parts.get_mut(name) {
            (part.sent, part.last) = (offset, last.or(part.last));
            let _ = self.fetcher.seek(name, offset); // a partition that is left out is not there
        }
    }

    /// What is to be written down: the places that have moved. Before that it makes durable what is below them: what a power cut
    /// takes here must not be on the cluster, or others would be missing there.
    pub(super) fn moved(&self) -> Result<Vec<(String, String)>> {
        let moved = self.parts.values().filter(|part| part.handed_over < part.sent);
        let place = |part: &Part| {
            part.partition.sync_to(part.sent)?;
            let last = part.last.map_or(String::new(), |Mark { offset, crc }| format!(" {offset} {crc:08x}"));
            Ok((part.key.clone(), format!("{}{last}", part.sent)))
        };
        moved.map(place).collect()
    }

    /// The transaction is committed. `moved` hears of each partition that was in it, and its new place.
    pub(super) fn note_committed(&mut self, mut moved: impl FnMut(&TopicPartition, Offset)) {
        for (name, part) in self.parts.iter_mut().filter(|(_, part)| part.handed_over < part.sent) {
            (part.handed_over, part.last_handed_over) = (part.sent, part.last);
            moved(name, part.sent);
        }
    }

    /// The transaction is aborted: everything in it comes again.
    pub(super) fn rewind(&mut self) {
        for (name, part) in self.parts.iter_mut().filter(|(_, part)| part.handed_over < part.sent) {
            (part.sent, part.last) = (part.handed_over, part.last_handed_over);
            if part.blocked.take().is_some() {
                let _ = self.fetcher.add(Arc::clone(&part.partition), part.sent); // it was removed
            } else {
                let _ = self.fetcher.seek(name, part.sent); // it is there
            }
        }
    }

    /// Whether each partition has reached its goal, or is left out.
    pub(super) fn is_done(&self) -> bool {
        self.parts.values().all(|part| part.blocked.is_some() || part.goal <= part.handed_over)
    }
}

/// `<next offset> <offset of the last record> <its checksum>`, without the last two where there was none.
fn read_place(text: &str) -> (Offset, Option<Mark>) {
    let mut words = text.split(' ');
    let place = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
    let mark = || Some(Mark { offset: words.next()?.parse().ok()?, crc: u32::from_str_radix(words.next()?, 16).ok()? });
    (place, { mark }())
}

/// The record at an offset, if it is still there.
pub(super) fn mark_at(partition: &Partition, offset: Offset) -> Option<Mark> {
    let records = partition.fetch(offset, &FetchOptions::new().max_bytes(1)).ok()?.decode(true).ok()?;
    records.iter().next().filter(|record| record.offset() == offset).map(|record| Mark::of(&record))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_read_as_they_are_written() {
        assert_eq!(read_place("12 10 00ff00ff"), (12, Some(Mark { offset: 10, crc: 0x00ff_00ff })));
        assert_eq!(read_place("12"), (12, None));
        assert_eq!(read_place("x"), (0, None));
    }
}
