//! The count of the writes that a full store has refused, and the warning about them.

use std::cmp::Reverse;
use std::fmt;
use std::time::{Duration, Instant};

use super::{HandlerScope, SpaceRequest, WriteKind};
use crate::collections::SharedSort;
use crate::error::Error;
use crate::topic::topic::Topic;
use crate::topic::topic_name::{JOBS_TOPIC, SCHEDULE_TOPIC, SHARE_STATE_TOPIC, is_internal};
use crate::topic::topics::Topics;
use crate::types::Timestamp;
use crate::wait::contain_panic;

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of topics that an explanation names.
const NAMED_TOPICS_MAX: usize = 3;

/// The writes that [`store.max.bytes`](crate::manual::retention#a-limit-for-all-topics) has refused since the broker was opened.
/// `Display` prints a sentence with the cause and the remedy, which the broker logs at most once a minute.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusedWrites {
    /// The number of refused calls, whether or not the application has waited for their results. Each attempt to write a dead letter or
    /// a recurring job counts too.
    pub count: u64,
    /// When the last one was refused, in milliseconds since the Unix epoch.
    pub last_at: Timestamp,
    /// Whether the store is still too full for that write.
    pub is_store_full: bool,
    /// The topics that take the most space now, and the remedy for each. The wording may change.
    pub explanation: String,
}

impl fmt::Display for RefusedWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writes = if self.count == 1 { "1 write".to_owned() } else { format!("{} writes", self.count) };
        if self.is_store_full {
            write!(f, "the store is full, and has refused {writes}: {}", self.explanation)
        } else {
            write!(f, "the store had reached store.max.bytes and has refused {writes}, but has room again")
        }
    }
}

/// The refusals of one broker.
#[derive(Debug, Default)]
pub(super) struct RefusalHistory {
    count: u64,
    last: Option<LastRefusal>,
    /// When a write was last refused that may fit later.
    last_temporary_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl RefusalHistory {
    pub(super) fn last_temporary_refusal(&self) -> Option<Instant> {
        self.last_temporary_at
    }
}

#[derive(Clone, Copy, Debug)]
struct LastRefusal {
    at: Timestamp,
    kind: WriteKind,
    /// The size of the write with its overhead.
    bytes: u64,
}

/// The answer to a write that does not fit. The caller [reports](Refusal::report) it if the write then fails.
#[derive(Clone, Debug)]
pub(crate) struct Refusal<'a> {
    topics: &'a Topics,
    kind: WriteKind,
    bytes: u64,
    may_fit_later: bool,
    error: Error,
}

impl<'a> Refusal<'a> {
    pub(super) fn new(topics: &'a Topics, request: SpaceRequest<'_>, may_fit_later: bool, error: Error) -> Self {
        let bytes = request.bytes.saturating_add(request.overhead.bytes());
        Refusal { topics, kind: request.kind, bytes, may_fit_later, error }
    }

    pub(super) fn caused_by(self, cause: Error) -> Self {
        Refusal { error: self.error.caused_by(cause), ..self }
    }

    /// Returns the error without counting it, for a caller that asks again before the write fails.
    #[cfg(feature = "server")]
    pub(crate) fn into_provisional_error(self) -> Error {
        self.error
    }

    /// Counts the refusal, logs a warning if one is due, and returns the error for the caller.
    ///
    /// This is not a `From`, because a second conversion to [`Error`] would break the type inference of released programs.
    #[cold]
    pub(crate) fn report(self) -> Error {
        let Refusal { topics, kind, bytes, may_fit_later, error } = self;
        topics.flusher().reclaimer.on_refusal();
        HandlerScope::note_error(&error);
        let (now, at) = (topics.layout.clock.instant(), topics.layout.clock.now());
        let mut history = topics.admission.refusals.lock();
        history.count += 1;
        history.last = Some(LastRefusal { at, kind, bytes });
        if may_fit_later {
            history.last_temporary_at = Some(now);
        }
        if history.warned_at.is_none_or(|warned_at| warned_at + WARNING_INTERVAL <= now) {
            history.warned_at = Some(now);
            let count = history.count;
            drop(history);
            let refused =
                RefusedWrites { count, last_at: at, is_store_full: true, explanation: topics.explain_usage() };
            contain_panic(|| tracing::warn!("{refused}"));
        }
        error
    }
}

impl Topics {
    /// Returns the writes that were refused, if there are any.
    pub(crate) fn refused_writes(&self) -> Option<RefusedWrites> {
        let (count, last) = {
            let history = self.admission.refusals.lock();
            (history.count, history.last?)
        };
        let is_store_full = !self.goal_of(SpaceRequest::new(last.kind, last.bytes)).is_met();
        Some(RefusedWrites { count, last_at: last.at, is_store_full, explanation: self.explain_usage() })
    }

    /// Names the largest topics, and what frees the space of each.
    fn explain_usage(&self) -> String {
        let size_of = |topic: &Topic| topic.partitions().iter().filter_map(|it| it.size().ok()).sum::<u64>();
        let mut topics = Vec::from_iter(self.all().into_iter().map(|topic| (size_of(&topic), topic)));
        topics.shared_sort_by_key(|(bytes, _)| Reverse(*bytes));
        let (bytes, limit) = (self.disk_usage().bytes(), self.disk_usage().limit_bytes().unwrap_or(u64::MAX));
        let mut parts = vec![format!("{bytes} of the {limit} bytes of store.max.bytes are used")];
        let largest = topics.iter().take(NAMED_TOPICS_MAX).filter(|(size, _)| bytes / 100 < *size);
        parts.extend(largest.map(|(size, topic)| {
            if let Some(group) = holding_group(topic) {
                return format!(
                    "records in {} that group {group:?} has not committed take {size} bytes (run its consumers, or remove it from \
                     the topic's retention.groups)",
                    topic.name()
                );
            }
            let (content, remedy) = content_and_remedy(topic);
            format!("{content} in {} take {size} bytes ({remedy})", topic.name())
        }));
        parts.push("a higher limit makes room too".to_owned());
        parts.join("; ")
    }
}

/// Returns the group that keeps the records of the largest partition, if the topic has `retention.groups`.
fn holding_group(topic: &Topic) -> Option<String> {
    let groups = topic.config().get_retention_groups();
    let largest = topic.partitions().iter().max_by_key(|partition| partition.size().unwrap_or(0))?;
    (!groups.is_empty()).then(|| largest.slowest_group().unwrap_or_else(|| groups.join(",")))
}

fn content_and_remedy(topic: &Topic) -> (&'static str, &'static str) {
    let config = topic.config();
    match &**topic.name() {
        SCHEDULE_TOPIC => {
            ("scheduled records and delayed jobs", "wait until they are due, or cancel or purge the jobs")
        }
        JOBS_TOPIC => ("outcomes and unique keys", "shorten outcome_retention and the windows of keys"),
        SHARE_STATE_TOPIC => ("the states of jobs", "let failing jobs finish, or purge them"),
        name if is_internal(name) => ("the broker's own records", "delete unused groups"),
        name if config.get_errors_deadletterqueue_group_enable() || name.starts_with("dlq.") => {
            ("dead letters", "discard or redrive them")
        }
        _ if config.get_retention_share_hold() => ("jobs", "run workers, or purge the queue"),
        _ if !config.get_cleanup_policy().deletes() && config.get_cleanup_policy().compacts() => {
            ("keys", "send tombstones")
        }
        _ => ("records", "delete records, or shorten the topic's retention"),
    }
}
