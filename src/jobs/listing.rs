//! Listing the scheduled and the unfinished jobs of a queue.

use super::headers::application_headers;
use super::id::{JobId, QueueTag};
use super::status::JobStatus;
use super::view::QueueView;
use crate::collections::SortedMap;
use crate::error::Result;
use crate::record::Headers;
use crate::schedule::read_skipping_corruption;
use crate::share::Priority;

/// A job in a listing. It borrows from the log.
#[derive(Debug)]
pub(crate) struct ListedJob<'a> {
    pub(crate) id: JobId,
    pub(crate) status: JobStatus,
    pub(crate) priority: Priority,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: &'a [u8],
    pub(crate) headers: Headers<'a>,
}

/// Converts the first `max` scheduled jobs, earliest first. No lock is held while `convert` runs.
pub(crate) fn list_scheduled<T>(
    view: &dyn QueueView,
    max: usize,
    convert: &dyn Fn(ListedJob<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut found = SortedMap::new();
    view.read_scheduled(&view.scheduled_ids(None, max)?, &mut |entry| {
        let job = ListedJob {
            id: JobId::scheduled(QueueTag::of(view.topic_id()), entry.id),
            status: JobStatus::Scheduled { due_at: entry.id.at() },
            priority: Priority::split_topic(entry.topic).1,
            key: entry.key,
            value: entry.value.unwrap_or_default(),
            headers: application_headers(entry.headers),
        };
        found.insert(entry.id, convert(job));
    })?;
    found.into_values().collect()
}

/// Converts the first `max` jobs that are waiting, running or retrying, by priority and then in the order of arrival.
pub(crate) fn list_unfinished<T>(
    view: &dyn QueueView,
    max: usize,
    convert: &dyn Fn(ListedJob<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut found = Vec::new();
    for (first, partition) in view.partitions()? {
        let next_unfinished = view.unfinished(&partition)?.into_finder();
        let (mut offset, end) = (next_unfinished(partition.log_start()?), partition.high_watermark()?);
        while offset < end && found.len() < max {
            let records = read_skipping_corruption(&partition, offset)?;
            for record in records.iter().filter(|record| next_unfinished(record.offset()) == record.offset()) {
                if found.len() == max {
                    break;
                }
                let id = JobId::of_record(view.topic_id(), first.with_offset(record.offset()), &record);
                let status = view.status(id)?;
                if !status.is_finished() {
                    let (key, value) = (record.key(), record.value().unwrap_or_default());
                    let headers = application_headers(record.headers());
                    found.push(convert(ListedJob { id, status, priority: first.priority, key, value, headers })?);
                }
            }
            offset = next_unfinished(records.next_offset().max(offset + 1));
        }
    }
    Ok(found)
}
