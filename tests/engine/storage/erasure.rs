//! The weekly removal of all finished data. `tests/growth` covers it for every workload.

use std::path::Path;

use thalweg::queue::{End, JobStatus, QueueConfig};
use thalweg::simulation::Background;
use thalweg::{FetchOptions, ProducerConfig, ProducerRecord, TopicConfig};

use crate::jobs::world::{DAY, RESTARTS, Restart, World, broker_config};
use crate::support::tp;

fn has_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| has_secret(&entry.unwrap().path())),
        Err(_) => std::fs::read(path).is_ok_and(|content| content.windows(6).any(|bytes| bytes == b"secret")),
    }
}

/// Defends D46.
#[test]
fn finished_data_leaves_the_files_within_two_weeks_of_short_lives() {
    for restart in [Restart::Close, Restart::Kill] {
        let mut w = World::new();
        w.push("stays");
        w.take().end(End::Postpone(20 * DAY)).wait().unwrap();
        w.push("secret payload");
        w.take().end(End::RetryAfter(DAY / 2, "secret reason".to_owned())).wait().unwrap();
        w.advance(DAY);
        assert_eq!(w.run_all(), ["secret payload"]);
        w.broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
        let producer = w.broker.producer(ProducerConfig::new()).unwrap();
        let scheduled = producer.schedule_at(ProducerRecord::new("t", "secret later"), w.now() + 100 * 86_400_000);
        let scheduled = scheduled.unwrap().wait().unwrap();
        assert!(w.broker.cancel_scheduled(scheduled).unwrap());
        producer.send_all(["secret record", "stays"].map(|it| ProducerRecord::new("t", it))).unwrap().wait().unwrap();
        w.broker.partition(&tp(0)).unwrap().delete_records(1).unwrap();
        drop(producer);
        assert!(has_secret(&w.data()));

        for _ in 0..14 {
            w = w.restart(restart);
            w.advance(DAY);
            Background::of(&w.broker).run().unwrap();
        }
        assert!(!has_secret(&w.data()), "{restart:?}");
        assert!(w.broker.cancel_scheduled(scheduled).unwrap(), "a repeated cancellation has the same result");
        let kept = w.broker.partition(&tp(0)).unwrap().fetch(1, &FetchOptions::new()).unwrap().decode(true).unwrap();
        assert_eq!((kept.len(), w.q.len().unwrap()), (1, 1));
    }
}

/// Defends D46.
#[test]
fn cancelled_jobs_behind_a_waiting_one_are_erased_and_never_counted() {
    for restart in RESTARTS {
        let mut w = World::new();
        w.push("first");
        let cancelled = w.push("secret");
        w.push("second");
        let delayed = w.q.job("secret delay").delay(DAY / 2).push().wait().unwrap();
        w.advance(DAY);
        w.push("third");
        let ids = [cancelled, delayed.into(), w.push("secret at the end")];
        for id in ids {
            w.q.cancel(id).unwrap();
        }
        for _ in 0..14 {
            w.advance(DAY);
            Background::of(&w.broker).run().unwrap();
        }
        assert!(!has_secret(&w.data()));
        assert_eq!(w.q.len().unwrap(), 3);

        w = w.restart(restart);
        assert_eq!(w.q.len().unwrap(), 3, "{restart:?}");
        assert!(!ids.into_iter().any(|id| matches!(w.status(id), JobStatus::Done { .. } | JobStatus::Waiting)));
        assert_eq!(w.run_all(), ["first", "second", "third"]);
        assert_eq!(w.q.len().unwrap(), 0);
    }
}

#[test]
fn erased_job_that_is_next_in_turn_is_not_reported_as_missed() {
    let mut w = World::new();
    w.push("first");
    w.q.cancel(w.push("secret")).unwrap();
    w.take().end(End::Accept).wait().unwrap();
    for _ in 0..14 {
        w.advance(DAY);
        Background::of(&w.broker).run().unwrap();
    }
    assert!(!has_secret(&w.data()));
    for _ in 0..2 {
        assert_eq!(w.q.len().unwrap(), 0);
        assert!(w.broker.stats().missed_records.is_empty());
        w = w.restart(Restart::Close);
    }
}

#[test]
fn cancelled_jobs_behind_a_waiting_one_do_not_fill_the_store() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(2 << 20)), QueueConfig::new());
    w.push("waits");
    for _ in 0..400 {
        w.q.cancel(w.push(&"x".repeat(20_000))).unwrap();
    }
    assert_eq!(w.run_all(), ["waits"]);
}

#[test]
fn store_frees_deleted_records_once_the_deletions_have_stopped() {
    let w = World::with_broker(broker_config().store_max_bytes(Some(8 << 20)), QueueConfig::new());
    w.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    let (partition, mut writer) = (w.broker.partition(&tp(0)).unwrap(), w.broker.partition_writer(&tp(0)).unwrap());
    let mut fill = || (0..).take_while(|_| writer.append(ProducerRecord::new("t", &[7; 10_000])).is_ok()).count();
    fill();
    let mut admitted = 0;
    for end in [15, 16, 30] {
        partition.delete_records(end).unwrap();
        admitted += fill();
    }
    w.advance(DAY / 24);
    admitted += fill();
    assert!((25..=30).contains(&admitted), "30 deleted records have made room for {admitted}");
}
