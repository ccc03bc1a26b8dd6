//! Commit 2e802d38 was the first to mark a partition whose records the application deletes itself.

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::simulation::Background;
use thalweg::{IsolationLevel, TopicPartition};

use super::data::archive;
use crate::opened::Opened;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[test]
fn spool_keeps_the_records_that_the_application_has_not_deleted() {
    let opened = Opened::new(archive("spool"));
    let records = opened.records("spool", 0, IsolationLevel::ReadUncommitted);
    let values: Vec<_> = records.into_iter().flat_map(|record| record.value.unwrap()).collect();
    assert_eq!(values, [4, 5, 6, 7, 8, 9]);
}

#[test]
fn retention_is_reported_only_for_the_spool() {
    let opened = Opened::new(archive("spool"));
    opened.advance(2 * DAY);
    Background::of(&opened.broker).run().unwrap();
    for topic in ["spool", "untracked"] {
        let partition = opened.broker.partition(&TopicPartition::new(topic, 0)).unwrap();
        assert_eq!(partition.log_start().unwrap(), 10, "{topic}");
    }
    let missed = opened.broker.stats().missed_records;
    let missed: Vec<_> = missed.iter().map(|missed| (missed.topic.as_str(), missed.cause, missed.count)).collect();
    assert_eq!(missed, [("spool", MissCause::RetentionMs, 6)]);
}
