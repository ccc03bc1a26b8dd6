//! The calls of a [`JobBrowser`](super::JobBrowser) on a running broker.

use super::paging;
use super::paging::{ChosenTopics, LazyChosenTopics};
use super::types::{BrowsedJob, JobPage, JobPosition, JobState, QueueSummary};
use crate::broker::Engine;
use crate::collections::SortedSet;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{Properties, calls, to_owned_properties};
use crate::jobs::{JobId, QueueView, Tracker};
use crate::share::Priority;
use crate::sync::Arc;
use crate::topic::none_if_unknown;

calls! {
    90 Idempotent SummarizeQueues {} -> Vec<QueueSummary> = |engine: &Engine| {
        engine.check_open()?;
        let chosen = chosen_topics(engine);
        let summarize = |name: &str| match view(engine, name).and_then(|view| summarize(engine, &view, &chosen)) {
            Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => None,
            summary => Some(summary.unwrap_or_else(|error| QueueSummary::unreadable(name, &error))),
        };
        Ok(possible_queues(engine).iter().filter_map(|name| summarize(name)).collect())
    };
    91 Idempotent SummarizeQueue { queue: Arc<str> } -> QueueSummary = |engine: &Engine| {
        let view = view(engine, &queue)?;
        Ok(QueueSummary { scheduled: view.scheduled_count()?, ..summarize(engine, &view, &chosen_topics(engine))? })
    };
    92 Idempotent BrowsePage { queue: Arc<str>, state: JobState, after: Option<JobPosition>, max: usize } -> JobPage = |engine: &Engine| {
        paging::page(&*view(engine, &queue)?, state, after, max)
    };
    93 Idempotent BrowseJob { queue: Arc<str>, id: JobId } -> BrowsedJob = |engine: &Engine| paging::job(&*view(engine, &queue)?, id);
    94 Idempotent BrowseDeadLetter { queue: Arc<str>, position: JobPosition } -> Option<BrowsedJob> = |engine: &Engine| {
        paging::dead_letter(&*view(engine, &queue)?, position)
    };
    /// Returns the stored settings of a queue's group.
    123 Idempotent GetQueueSettings { queue: Arc<str> } -> Properties = |engine: &Engine| settings_of(&*view(engine, &queue)?);
}

pub(super) fn settings_of(view: &dyn QueueView) -> Result<Properties> {
    Ok(to_owned_properties(view.settings()?.unwrap_or_default().properties_stored_with_job_queue()))
}

/// Returns the names of the groups, and of the topics that may belong to a queue whose group is not loaded.
fn possible_queues(engine: &Engine) -> SortedSet<String> {
    let may_be_queue = |name: &String| Priority::split_topic(name).1 == Priority::Normal && !name.starts_with("dlq.");
    let topics = engine.topics.all().into_iter().filter(|topic| topic.config().get_retention_share_hold());
    let names = topics.map(|topic| topic.name().to_string()).filter(may_be_queue);
    names.chain(engine.groups().into_iter().map(|listing| listing.group)).collect()
}

/// Returns the tracker of `queue`, if that is a queue and not just a topic or a group.
fn view(engine: &Engine, queue: &str) -> Result<Arc<Tracker>> {
    engine.check_open()?;
    if !engine.share_groups.has_share_group(queue)? {
        return Err(Error::unknown_group(queue));
    }
    match none_if_unknown(engine.topics.get(queue))? {
        Some(topic) if topic.config().get_retention_share_hold() => engine.jobs.tracker(queue),
        _ => Err(Error::unknown_group(queue)),
    }
}

/// A group whose settings cannot be read reports that in its own summary.
fn chosen_topics(engine: &Engine) -> LazyChosenTopics<'_> {
    LazyChosenTopics::new(Box::new(|| ChosenTopics::among(engine.share_groups.chosen_dead_letter_topics().into_iter())))
}

fn summarize(engine: &Engine, view: &Tracker, chosen: &LazyChosenTopics<'_>) -> Result<QueueSummary> {
    let partitions = engine.share_groups.describe(view.name())?.partitions;
    let error = partitions.iter().find_map(|partition| partition.dead_letter_error.as_ref());
    Ok(QueueSummary {
        done: Some(partitions.iter().map(|partition| partition.accepted).sum()),
        error: error.map(|error| format!("dead letters cannot be written: {error}")),
        ..paging::summarize(view, chosen)?
    })
}
