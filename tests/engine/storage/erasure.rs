//! The weekly removal of all finished data. `tests/growth` covers it for every workload.

use std::path::Path;

use thalweg::queue::End;
use thalweg::simulation::Background;
use thalweg::{FetchOptions, ProducerConfig, ProducerRecord, TopicConfig};

use crate::jobs::world::{DAY, RESTARTS, World};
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
    for restart in RESTARTS {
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
        assert!(w.broker.cancel_scheduled(scheduled.unwrap().wait().unwrap()).unwrap());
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
        let kept = w.broker.partition(&tp(0)).unwrap().fetch(1, &FetchOptions::new()).unwrap().decode(true).unwrap();
        assert_eq!((kept.len(), w.q.len().unwrap()), (1, 1));
    }
}
