//! The state of readers and of dead letters' workers that commit b18ebf37 was the first to store.

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::queue::End;
use thalweg::simulation::Background;
use thalweg::{ConsumerConfig, IsolationLevel, OnCorruption, ReadOnlyBroker, TopicConfig, TopicPartition};

use super::data::archive;
use crate::opened::Opened;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn numbers(opened: &Opened, topic: &str) -> Vec<u8> {
    let records = opened.records(topic, 0, IsolationLevel::ReadUncommitted);
    records.into_iter().flat_map(|record| record.value.unwrap()).collect()
}

fn run_retention_after(opened: &Opened, time: Duration) {
    opened.advance(time);
    Background::of(&opened.broker).run().unwrap();
}

#[test]
fn buffer_keeps_its_settings() {
    let opened = Opened::new(archive("readers"));
    let config = TopicConfig::new().retention(Some(DAY)).retention_groups(&["fast", "slow"]);
    let stored = opened.broker.topic("buffer").unwrap().config().to_properties();
    assert_eq!(stored, config.on_corruption(OnCorruption::Skip).to_properties());
}

#[test]
fn buffer_waits_for_its_slowest_group() {
    let opened = Opened::new(archive("readers"));
    run_retention_after(&opened, 30 * DAY);
    assert_eq!(numbers(&opened, "buffer"), [3, 4, 5, 6, 7, 8, 9]);
    opened.broker.alter_group_offsets("slow", &[(TopicPartition::new("buffer", 0), 10.into())]).unwrap();
    run_retention_after(&opened, Duration::ZERO);
    assert_eq!(numbers(&opened, "buffer"), [7, 8, 9]);
}

#[test]
fn retention_reports_the_records_that_were_not_released() {
    let opened = Opened::new(archive("readers"));
    assert_eq!(numbers(&opened, "released"), [4, 5, 6, 7, 8, 9]);
    // With the empty mark of `delete_records`, a group that has read everything would prevent the report.
    opened.broker.alter_group_offsets("auditor", &[(TopicPartition::new("released", 0), 10.into())]).unwrap();
    run_retention_after(&opened, 2 * DAY);
    let missed = opened.broker.stats().missed_records.into_iter().filter(|missed| missed.topic == "released");
    assert_eq!(Vec::from_iter(missed.map(|missed| (missed.cause, missed.count))), [(MissCause::RetentionMs, 6)]);
}

#[test]
fn group_without_a_commit_resumes_where_it_began() {
    let opened = Opened::new(archive("readers"));
    let mut consumer = opened.broker.consumer(ConsumerConfig::new().group_id("new")).unwrap();
    let name = TopicPartition::new("events", 0);
    consumer.assign(std::slice::from_ref(&name)).unwrap();
    assert_eq!(consumer.position(&name).unwrap(), 2);
}

#[test]
fn deleted_transaction_markers_do_not_count_as_missed_records() {
    let dir = archive("readers").data();
    let group = ReadOnlyBroker::open(dir.path()).unwrap().group("late").unwrap();
    assert_eq!((group.offsets[0].start, group.offsets[0].deleted_unread), (Some(6), 4));
}

#[test]
fn letter_of_a_letter_keeps_its_job_and_its_reason() {
    let opened = Opened::new(archive("readers"));
    let broker = &opened.broker;
    assert_eq!(broker.dead_letters("dlq.payments").unwrap()[0].message, "the bank is down");
    assert_eq!(broker.redrive("dlq.payments", |_| true, None).unwrap().sent, 1);
    let (letters, mut seen) = (broker.queue("dlq.payments").unwrap(), Vec::new());
    let ran = letters.run_due(|job| {
        seen.extend(job.dead_letter().map(|letter| (letter.job_id(), letter.message)));
        End::Accept
    });
    ran.unwrap();
    assert_eq!(seen, [(Some(opened.archive.job_id("payment")), "declined".to_owned())]);
}
