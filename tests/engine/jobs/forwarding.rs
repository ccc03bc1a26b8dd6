//! Records that an application has copied from a job, with all of its headers.

use std::task::Poll;

use thalweg::queue::QueueConfig;
use thalweg::{Acks, ConsumedRecord, ProducerRecord, TimestampType, TopicConfig, TopicPartition};

use super::world::{HOUR, Restart, SECOND, World};

/// The ways in which an application can write a record.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Route {
    Send,
    SendWithoutTimestamp,
    TrySend,
    SendAsync,
    SendAll,
    Schedule,
    Writer,
    WriterBatch,
    EncodedBatch,
}

const ROUTES: [Route; 9] = [
    Route::Send,
    Route::SendWithoutTimestamp,
    Route::TrySend,
    Route::SendAsync,
    Route::SendAll,
    Route::Schedule,
    Route::Writer,
    Route::WriterBatch,
    Route::EncodedBatch,
];

fn read(w: &World, topic: &str) -> Vec<ConsumedRecord> {
    let name = TopicPartition::new(topic, 0);
    let records = w.broker.partition(&name).unwrap().fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    let convert = |record: thalweg::fetch::Record<'_>| {
        let mut consumed = ConsumedRecord::new(name.clone(), record.offset());
        consumed.timestamp = record.timestamp();
        consumed.value = record.value().map(<[u8]>::to_vec);
        let headers = record.headers().map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec)));
        consumed.headers = headers.collect();
        consumed
    };
    records.iter().map(convert).collect()
}

fn header_names(record: &ConsumedRecord) -> Vec<&str> {
    record.headers.iter().map(|(name, _)| name.as_str()).collect()
}

/// Copies the first record of the queue `q` to `topic`. A record without headers can precede the copy.
fn forward(w: &World, route: Route, topic: &str) {
    let (original, target) = (read(w, "q").remove(0), TopicPartition::new(topic, 0));
    let (producer, copy) = (w.q.producer(), ProducerRecord::forward(topic, &original));
    let plain = ProducerRecord::new(topic, "plain");
    let without_timestamp =
        copy.get_headers().fold(ProducerRecord::new(topic, "job"), |record, (name, value)| record.header(name, value));
    match route {
        Route::Send => producer.send(copy).unwrap().detach(),
        Route::SendWithoutTimestamp => {
            producer.send(plain).unwrap().detach(); // opens a batch for the fast path
            producer.send(without_timestamp).unwrap().detach();
        }
        Route::TrySend => producer.try_send(copy).unwrap().detach(),
        Route::SendAsync => {
            let mut sending = std::pin::pin!(producer.send_async(copy));
            let polled = sending.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
            assert!(!matches!(polled, Poll::Ready(Err(_))));
        }
        Route::SendAll => drop(producer.send_all([plain, without_timestamp]).unwrap()),
        Route::Schedule => drop(producer.schedule(copy, w.now() + 1).unwrap().wait().unwrap()),
        Route::Writer => {
            let mut writer = w.broker.partition_writer(&target).unwrap();
            writer.append(plain).and_then(|_| writer.append(without_timestamp)).unwrap();
        }
        Route::WriterBatch => drop(w.broker.partition_writer(&target).unwrap().append_batch([plain, copy]).unwrap()),
        Route::EncodedBatch => {
            // A client cannot send a batch that is marked `LogAppendTime`, so take the bytes from an ordinary topic.
            w.broker.create_topic("relay", 1, TopicConfig::new()).unwrap();
            producer.send(ProducerRecord::forward("relay", &original)).unwrap().wait().unwrap();
            let relay = w.broker.partition(&TopicPartition::new("relay", 0)).unwrap();
            let batch = relay.fetch(0, &Default::default()).unwrap().slices().next().unwrap();
            w.broker.partition(&target).unwrap().append_batch(&batch, Acks::All).unwrap();
        }
    }
    producer.flush().unwrap();
    w.advance(SECOND);
}

/// Returns a queue with one scheduled job that is due, and has a key and a header of the application.
fn queue_with_due_job(timestamps: TimestampType) -> World {
    let w = World::with(QueueConfig::new().topic(TopicConfig::new().message_timestamp_type(timestamps)));
    w.q.job("job").replace("key").header("trace", "7").delay(SECOND).push().wait().unwrap();
    w.advance(HOUR);
    w
}

fn count_runs(w: &World) -> usize {
    w.run_all().iter().filter(|job| *job == "job").count()
}

/// Defends D27.
#[test]
fn forwarded_job_runs_after_the_original_has_ended() {
    let mut lost = Vec::new();
    for timestamps in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
        for route in ROUTES {
            let w = queue_with_due_job(timestamps);
            let original = w.take();
            forward(&w, route, "q");
            original.set_result("result").unwrap();
            original.accept().wait().unwrap();
            if count_runs(&w) != 1 {
                lost.push((timestamps, route));
            }
        }
    }
    assert_eq!(lost, []);
}

#[test]
fn forwarded_job_does_not_replace_the_original_after_a_restart() {
    for route in ROUTES {
        let w = queue_with_due_job(TimestampType::CreateTime);
        forward(&w, route, "q");
        assert_eq!(header_names(read(&w, "q").last().unwrap()).last(), Some(&"trace"), "{route:?}");
        let w = w.restart(Restart::Kill);
        w.advance(SECOND);
        assert_eq!(count_runs(&w), 2, "{route:?}");
    }
}

#[test]
fn ordinary_topic_keeps_the_headers_of_a_forwarded_job() {
    for route in ROUTES {
        let w = queue_with_due_job(TimestampType::CreateTime);
        w.broker.create_topic("audit", 1, TopicConfig::new()).unwrap();
        forward(&w, route, "audit");
        assert_eq!(header_names(read(&w, "audit").last().unwrap()), ["__job.id", "__job.key", "trace"], "{route:?}");
    }
}

#[test]
fn key_of_another_queue_is_ignored_in_a_topic_that_becomes_a_queue() {
    let w = queue_with_due_job(TimestampType::CreateTime);
    w.broker.create_topic("later", 1, TopicConfig::new()).unwrap();
    forward(&w, Route::Send, "later");
    forward(&w, Route::Send, "later");
    let later = w.broker.queue("later").unwrap();
    later.job("own").replace("key").push().wait().unwrap();
    w.advance(SECOND);
    assert_eq!(later.run_due(|_| ()).unwrap(), 3);
}
