//! All acknowledgement types offer the same methods, with the same meaning. The simulated broker has no background threads, so only the
//! test causes an fsync.

use std::time::Duration;

use thalweg::simulation::Background;
use thalweg::{ErrorKind, ProducerRecord, TopicConfig};

use crate::support::{SimulatedBroker, block_on, consumer, producer, tp};

const IN_THE_YEAR_2100: i64 = 4_102_444_800_000;

/// Generates the tests for one type. `$create` returns an acknowledgement that needs an fsync, and keeps its client in `$keep`.
macro_rules! acknowledgement_tests {
    ($name:ident, |$broker:ident, $keep:ident| $create:block) => {
        mod $name {
            use super::*;

            #[test]
            fn ack_stays_pending_until_fsync() {
                let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
                let $broker = &simulated.broker;
                let $keep;
                #[allow(unused_mut, reason = "only ShareAck::try_wait takes &mut self")]
                let mut ack = $create;
                assert!(ack.try_wait().is_none());
                let error = ack.wait_timeout(Duration::from_millis(1)).unwrap_err();
                assert!(matches!(error.kind(), ErrorKind::Timeout { .. }), "{error}");
                assert!(ack.try_wait().is_none());

                Background::of($broker).flush();
                let result = ack.wait_timeout(Duration::ZERO).unwrap();
                assert_eq!(format!("{:?}", ack.try_wait().unwrap().unwrap()), format!("{result:?}"));
                assert_eq!(format!("{:?}", ack.wait().unwrap()), format!("{result:?}"));
                drop($keep);
            }

            #[test]
            fn ack_wait_timeout_returns_after_background_fsync() {
                let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
                let $broker = &simulated.broker;
                let $keep;
                let ack = $create;
                std::thread::scope(|scope| {
                    let waiting = scope.spawn(|| ack.wait_timeout(Duration::MAX).map(drop));
                    while !waiting.is_finished() {
                        Background::of($broker).flush();
                    }
                    waiting.join().unwrap().unwrap();
                });
                ack.detach();
                drop($keep);
            }

            #[test]
            fn awaited_ack_is_woken_by_background_fsync() {
                let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
                let $broker = &simulated.broker;
                let $keep;
                let ack = $create;
                std::thread::scope(|scope| {
                    let waiting = scope.spawn(move || format!("{:?}", block_on(ack)));
                    while !waiting.is_finished() {
                        Background::of($broker).flush();
                    }
                    let result = waiting.join().unwrap();
                    assert!(result.contains("Ok(") && !result.contains("Err("), "{result}");
                });
                drop($keep);
            }
        }
    };
}

acknowledgement_tests!(ack, |broker, client| {
    client = producer(broker);
    client.send(ProducerRecord::new("t", "v")).unwrap()
});

acknowledgement_tests!(sent_all, |broker, client| {
    client = producer(broker);
    client.send_all(["a", "b", "c"].map(|value| ProducerRecord::new("t", value))).unwrap()
});

acknowledgement_tests!(schedule_ack, |broker, client| {
    client = producer(broker);
    client.schedule(ProducerRecord::new("t", "v"), IN_THE_YEAR_2100).unwrap()
});

acknowledgement_tests!(commit_ack, |broker, client| {
    let mut consumer = consumer(broker, "g");
    let ack = consumer.commit_async_offsets(&[(tp(0), 0.into())]);
    client = consumer;
    ack
});

acknowledgement_tests!(share_ack, |broker, client| {
    client = broker.queue("jobs").unwrap();
    client.push("job").unwrap().wait().unwrap();
    client.take(Duration::ZERO).unwrap().unwrap().accept()
});
