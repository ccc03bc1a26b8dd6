//! The records that an application has missed, as the health check and the pages show them.

use std::cmp::Reverse;

use serde_json::{Value, json};
use thalweg::admin::{GroupOffset, MissedRecords};
use thalweg::{Connection, OffsetAndMetadata};

use crate::numbers::MetricsSnapshot;
use crate::units::{pluralize, time_text};

#[derive(Clone, Debug, Default)]
pub(crate) struct Misses {
    pub(crate) count: u64,
    /// The most recent ones come first.
    pub(crate) details: Vec<MissedRecords>,
}

impl Misses {
    /// Asks the application for the details, if its `metrics` show any missed records.
    pub(crate) fn of(application: &Connection, metrics: &MetricsSnapshot) -> thalweg::Result<Self> {
        if metrics.sum("thalweg_missed_records_total").is_none_or(|count| count == 0.0) {
            return Ok(Misses::default());
        }
        let stats = application.stats()?;
        let mut details = stats.missed_records;
        details.sort_by_key(|missed| Reverse(missed.last_at));
        Ok(Misses { count: stats.missed_record_count, details })
    }

    pub(crate) fn summary(&self) -> String {
        format!("the application has missed {} since its start", pluralize(self.count, "record"))
    }

    pub(crate) fn to_json(&self) -> Value {
        let object = |missed: &MissedRecords| {
            json!({
                "topic": missed.topic,
                "group": missed.group,
                "cause": missed.cause.name(),
                "count": missed.count,
                "last_at": missed.last_at,
                "message": missed.to_string(),
            })
        };
        self.details.iter().map(object).collect()
    }
}

pub(crate) fn describe_miss(missed: &MissedRecords) -> String {
    format!("{}  {missed}", time_text(missed.last_at))
}

/// Describes the deleted records between a group's committed offset and the log start, if there are any.
pub(crate) fn describe_gap(group: &str, offset: &GroupOffset) -> Option<String> {
    let (committed, start) = (offset.committed.as_ref().map(OffsetAndMetadata::offset), offset.start?);
    (0 < offset.deleted_unread && committed < Some(start)).then(|| {
        let (records, partition, last) = (pluralize(offset.deleted_unread, "record"), &offset.partition, start - 1);
        let first = committed.map_or("up".to_owned(), |offset| offset.to_string());
        format!("group {group:?} has missed {records} of {partition}: offsets {first} to {last} were deleted before it had committed them")
    })
}
