//! Counting the unfinished jobs that have options which a cluster lacks.

use super::headers::KEY_HEADER;
use super::id::JobId;
use super::view::{QueueView, scan_records};
use crate::error::Result;
use crate::record::Headers;
use crate::share::{ATTEMPTS_HEADER, Priority, job_header};

/// The numbers of a queue's unfinished jobs with each option.
#[derive(Debug, Default)]
pub(crate) struct JobOptions {
    pub(crate) priorities: u64,
    pub(crate) keys: u64,
    pub(crate) own_attempts: u64,
    /// Whether a job of the queue has ever had a priority.
    pub(crate) uses_priorities: bool,
}

/// Reads all scheduled and unfinished jobs of a queue.
pub(crate) fn count_job_options(queue: &dyn QueueView) -> Result<JobOptions> {
    let mut counts = JobOptions::default();
    let mut add = |priority, headers: Headers<'_>, is_unfinished: &dyn Fn() -> bool| {
        let [key, attempts] = [KEY_HEADER, ATTEMPTS_HEADER].map(|name| job_header(headers, name).is_some());
        if (priority != Priority::Normal || key || attempts) && is_unfinished() {
            counts.priorities += u64::from(priority != Priority::Normal);
            counts.keys += u64::from(key);
            counts.own_attempts += u64::from(attempts);
        }
    };
    queue.read_scheduled(&queue.scheduled_ids(None, usize::MAX)?, &mut |entry| {
        add(Priority::split_topic(entry.topic).1, entry.headers, &|| true);
    })?;
    let partitions = queue.partitions()?;
    for (first, partition) in &partitions {
        scan_records(partition, &queue.unfinished(partition)?.into_finder(), &mut |record| {
            let id = || JobId::of_record(queue.topic_id(), first.with_offset(record.offset()), record);
            // The record of a cancelled job is unfinished until a worker passes it.
            let has_ended = || queue.ended_at(id()).is_some() && queue.status(id()).is_ok_and(|it| it.is_finished());
            add(first.priority, record.headers(), &|| !has_ended());
        })?;
    }
    let has_levels = partitions.iter().any(|(first, _)| first.priority != Priority::Normal);
    Ok(JobOptions { uses_priorities: has_levels || 0 < counts.priorities, ..counts })
}
