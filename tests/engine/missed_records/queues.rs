//! Queues, share groups, dead letters and the schedule.

use std::time::Duration;

use thalweg::admin::MissCause::{DeliveryLimit, RejectedWhenDue, RetentionMs};
use thalweg::queue::{AcknowledgeType, AcknowledgementMode, End, QueueConfig, ShareConsumerConfig};
use thalweg::{AutoOffsetReset, TopicConfig, TopicPartition};

use super::{assert_one_warning, entry, missed, one_day, pass, send, world_with};
use crate::jobs::world::{DAY, HOUR, MINUTE, RESTARTS, Restart, World};
use crate::log_capture::capture_warnings;

fn reject_all(w: &World) {
    w.q.run_due(|_| End::Reject("no such address".into())).unwrap();
    w.advance(Duration::from_secs(1));
}

fn share_group() -> ShareConsumerConfig {
    ShareConsumerConfig::new().group_id("s").share_auto_offset_reset(AutoOffsetReset::Earliest)
}

/// Defends D40.
#[test]
fn retention_is_reported_for_a_share_group_without_members() {
    let w = world_with(one_day());
    send(&w.broker, 10);
    let mut consumer = w.broker.share_consumer(share_group()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    consumer.close().unwrap();
    let warnings = capture_warnings(|| pass(&w, 2 * DAY));
    assert_one_warning(&warnings, &["group \"s\"", "offsets 0 to 9 of t-0", "retention.ms"]);
    assert_eq!(missed(&w.broker), [entry("t/s", RetentionMs, 10)]);

    w.advance(MINUTE);
    let w = w.restart(Restart::Close);
    assert_eq!(w.broker.share_group("s").unwrap().partitions.len(), 1);
    assert_eq!(missed(&w.broker), [], "a restart must not report them again");
}

#[test]
fn job_that_is_out_of_attempts_is_missed_only_without_a_dead_letter() {
    for (letters, expected) in [("", vec![entry("q/q", DeliveryLimit, 1)]), ("dlq.q", vec![])] {
        let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name(letters);
        let w = World::with(QueueConfig::new().group(group).max_attempts(1));
        w.push("fails");
        w.push("is rejected");
        w.take().fail("busy").wait().unwrap();
        reject_all(&w);
        assert_eq!(missed(&w.broker), expected);
    }
}

#[test]
fn delayed_job_that_its_topic_rejects_is_reported() {
    let w = World::new();
    w.q.job("job").delay(MINUTE).push().wait().unwrap();
    let keyed = w.broker.topic("q").unwrap().config().clone().cleanup_policy(thalweg::CleanupPolicy::Compact);
    w.broker.alter_topic("q", keyed).unwrap();
    assert_one_warning(
        &capture_warnings(|| w.advance(MINUTE)),
        &["topic q:", "rejected them when they were due", "key"],
    );
    assert_eq!(missed(&w.broker), [entry("q/", RejectedWhenDue, 1)]);
}

#[test]
fn finished_jobs_that_a_consumer_group_has_not_read_are_reported() {
    let w = World::new();
    let name = TopicPartition::new("q", 0);
    for _ in 0..100 {
        w.q.job([7; 2000]).push().wait().unwrap();
    }
    w.broker.alter_group_offsets("audit", &[(name.clone(), 40.into())]).unwrap();
    w.take().postpone(DAY).wait().unwrap(); // keeps the log start, so that the segment is rewritten
    w.run_all();
    pass(&w, MINUTE);
    assert_eq!(w.broker.partition(&name).unwrap().log_start().unwrap(), 0);
    assert_eq!(missed(&w.broker), [entry("q/audit", RetentionMs, 60)]);
}

#[test]
fn retention_of_unhandled_dead_letters_is_reported() {
    let w = World::new();
    w.broker.create_topic("dlq.q", 1, TopicConfig::new()).unwrap();
    w.push("job");
    reject_all(&w);
    pass(&w, 8 * DAY);
    assert_eq!(missed(&w.broker), [entry("dlq.q/", RetentionMs, 1)]);
}

#[test]
fn worker_of_the_dead_letters_leaves_them_for_a_redrive() {
    for (name, restart) in ["dlq.q", "failures", "dlq.q"].into_iter().zip(RESTARTS) {
        let w =
            World::with(QueueConfig::new().group(ShareConsumerConfig::new().errors_deadletterqueue_topic_name(name)));
        let letters = w.broker.queue(name).unwrap();
        let mut ids = Vec::new();
        for _ in 0..2 {
            ids.push(Some(w.q.job("job").unique("key").push().wait().unwrap().id));
            reject_all(&w);
        }
        let mut seen = Vec::new();
        letters.run_due(|job| seen.extend(job.dead_letter())).unwrap();
        assert_eq!(Vec::from_iter(seen.iter().map(|letter| letter.job_id())), ids);
        assert_eq!(seen[0].message, "no such address");
        drop(letters);
        pass(&w, HOUR);
        let w = w.restart(restart);
        pass(&w, 8 * DAY);
        assert_eq!(w.broker.dead_letters("q").unwrap(), seen, "{restart:?}");

        assert_eq!(w.broker.discard("q", |_| true).unwrap(), 2);
        pass(&w, HOUR);
        assert_eq!(w.broker.partition(&TopicPartition::new(name, 0)).unwrap().size().unwrap(), 0);
        assert_eq!(missed(&w.broker), []);
    }
}

#[test]
fn letters_outlive_their_worker_and_the_group_that_has_written_them() {
    let w = World::new();
    let letters = w.broker.queue("failures").unwrap();
    let config = share_group().share_acknowledgement_mode(AcknowledgementMode::Explicit);
    let mut consumer = w.broker.share_consumer(config.errors_deadletterqueue_topic_name("failures")).unwrap();
    w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    send(&w.broker, 1);
    consumer.subscribe(&["t"]).unwrap();
    for record in &consumer.poll(Duration::ZERO).unwrap() {
        consumer.acknowledge(&record, AcknowledgeType::Reject).unwrap();
    }
    consumer.close().unwrap();
    w.advance(Duration::from_secs(1));
    assert_eq!(letters.run_due(|_| ()).unwrap(), 1);
    w.broker.delete_group("s").unwrap();
    pass(&w, HOUR);
    let stored = || w.broker.partition(&TopicPartition::new("failures", 0)).unwrap().log_start().unwrap();
    assert_eq!(stored(), 0);

    letters.close(Duration::ZERO).unwrap();
    w.broker.delete_queue("failures").unwrap();
    pass(&w, HOUR);
    assert_eq!(stored(), 0);
}

#[test]
fn healthy_service_has_no_warning_and_no_lag_for_30_days() {
    let mut world = Some(World::new());
    let warnings = capture_warnings(|| {
        for hour in (0..30 * 24).step_by(5) {
            let w = world.take().unwrap();
            w.push("now");
            w.q.job("soon").delay(10 * MINUTE).push().wait().unwrap();
            w.q.job("replaced").replace("report").delay(50 * MINUTE).push().wait().unwrap();
            w.q.job("replacement").replace("report").delay(50 * MINUTE).push().wait().unwrap();
            let cancelled = [20 * MINUTE, 3 * HOUR, 11 * DAY];
            let cancelled = cancelled.map(|delay| w.q.job("cancelled").delay(delay).push().wait().unwrap());
            let groups = w.broker.groups().into_iter().map(|listing| w.broker.group(&listing.group).unwrap());
            assert_eq!(groups.map(|group| group.lag_by_topic().count()).sum::<usize>(), 0, "hour {hour}");
            for job in cancelled {
                w.q.cancel(job).unwrap();
            }
            pass(&w, MINUTE);
            pass(&w, 5 * HOUR - MINUTE);
            assert_eq!(w.run_all(), ["now", "soon", "replacement"]);
            assert_eq!(missed(&w.broker), []);
            world = Some(if hour % 100 == 95 { w.restart(Restart::Close) } else { w });
        }
    });
    assert_eq!(warnings, [""; 0]);
}
