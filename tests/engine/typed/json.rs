//! The short ways to JSON, and the values that the calls accept.

use std::time::{Duration, UNIX_EPOCH};

use thalweg::producer::OwnedRecord;
use thalweg::queue::JobStatus;
use thalweg::typed::Record;
use thalweg::{ConsumerConfig, ErrorKind, IntoTimestamp, ProducerRecord};

use crate::support::{HOUR, SimulatedBroker, TestDir, all_values, block_on, no_fsync, producer, tp};

#[test]
fn every_way_to_send_a_typed_record_stores_it() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let numbers = producer(&broker).json::<f64>();
    numbers.try_send(Record::new("t", &1.0).key("a").header("unit", "m")).unwrap().detach();
    let sending = numbers.send_async(Record::new("t", &f64::from(2)));
    block_on(sending).unwrap().detach();
    numbers.send_all([3.0, 4.0].iter().map(|number| Record::new("t", number))).unwrap().detach();
    let refused = numbers.send_all([5.0, f64::NAN].iter().map(|number| Record::new("t", number))).unwrap_err();
    assert!(matches!(refused.kind(), ErrorKind::Serialization { .. }));
    block_on(numbers.flush_async()).unwrap();

    let mut consumer = broker.consumer(ConsumerConfig::new()).unwrap().json::<f64>();
    let ends = consumer.assign_from_beginning("t").unwrap();
    let records = consumer.poll_until(&ends).unwrap().unwrap();
    let read: Vec<_> = (&records).into_iter().map(|record| (record.key(), *record.value().unwrap())).collect();
    assert_eq!(read, [(Some("a"), 1.0), (None, 2.0), (None, 3.0), (None, 4.0)]);
    assert_eq!(records.iter().next().unwrap().headers().next().unwrap().value(), Some(&b"m"[..]));
    assert_eq!(records.next_offsets()[0].1.offset(), 4);
    assert!(consumer.poll_until(&ends).unwrap().is_none());
}

#[test]
fn unreadable_record_stops_a_rebuild_until_it_is_skipped() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    crate::support::send_each(&broker, ["1", "not JSON"]);
    let mut consumer = broker.consumer(ConsumerConfig::new()).unwrap().json::<u8>();
    let ends = consumer.assign_from_beginning("t").unwrap();
    assert_eq!(consumer.poll_until(&ends).unwrap().unwrap().len(), 1);
    for _ in 0..2 {
        assert!(matches!(consumer.poll_until(&ends).unwrap_err().kind(), ErrorKind::RecordDeserialization { .. }));
    }
    consumer.seek(&tp(0), 2).unwrap();
    assert!(consumer.poll_until(&ends).unwrap().is_none());
}

#[test]
fn producer_stays_open_until_its_last_clone_or_view_is_gone() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let plain = producer(&broker);
    let (clone, view) = (plain.clone(), plain.json::<str>());
    drop(plain);
    view.clone().close().unwrap();
    view.close().unwrap();
    clone.send_owned(OwnedRecord::new("t", format!("{} pears", 2)).key(7.to_string())).unwrap().detach();
    drop(clone);
    assert_eq!(all_values(&broker), [b"2 pears"]);
}

#[test]
fn job_has_a_typed_result_and_a_due_time_from_a_system_time() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let (queue, now) = (simulated.broker.queue("q").unwrap(), simulated.disk.clock().timestamp());
    let due = UNIX_EPOCH + Duration::from_millis(now as u64) + HOUR;
    let id = queue.job("job").due_at(due).push().wait().unwrap().id;
    assert_eq!(queue.status(id).unwrap(), JobStatus::Scheduled { due_at: now + 3_600_000 });
    assert_eq!(queue.status(id).unwrap().json_result::<u8>().unwrap(), None);
    simulated.advance(HOUR);
    assert_eq!(queue.run_due(|job| job.set_json_result(&[1, 2])).unwrap(), 1);
    let done = queue.status(id).unwrap();
    assert_eq!(done.json_result().unwrap(), Some([1, 2]));
    assert!(matches!(done.json_result::<String>().unwrap_err().kind(), ErrorKind::Serialization { .. }));
    assert!((UNIX_EPOCH - Duration::from_nanos(1)).into_timestamp() < 0);
}

/// A generic parameter would make each of these calls fail to compile, which is why the wider forms have new names.
#[test]
fn released_calls_keep_their_type_inference() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    let (producer, buffer) = (producer(&broker), &mut Vec::new());
    for byte in [1, 2] {
        buffer.push(byte);
        producer.send(ProducerRecord::new("t", buffer)).unwrap().wait().unwrap();
    }
    assert_eq!(all_values(&broker), [vec![1], vec![1, 2]]);
    broker.queue("q").unwrap().job("job").at(HOUR.as_millis().try_into().unwrap()).push().wait().unwrap();
}
