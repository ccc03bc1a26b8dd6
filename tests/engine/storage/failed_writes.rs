//! What a failed write leaves in the log if it had several batches, or if the file cannot be read afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind, SyncPoint};
use thalweg::{Ack, Broker, BrokerConfig, Durability, Producer, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::{SimulatedBroker, all_values, before_each_operation, in_virtual_time, stall_writer, tp};

const EIO: i32 = 5;
const ENOMEM: i32 = 12;
const ENOSPC: i32 = 28;

/// Size of a batch with one value of one byte.
const BATCH_BYTES: usize = 69;

/// Returns a fault whose write lacks the last `missing` bytes of its batch.
fn short_write(errno: i32, missing: usize) -> Fault {
    Fault::of(OperationKind::Write).errno(errno).written(BATCH_BYTES - missing)
}

fn send(producer: &Producer, value: &str) -> thalweg::Result<Ack> {
    producer.send(ProducerRecord::new("t", value))
}

fn stored(broker: &Broker) -> String {
    String::from_utf8(all_values(broker).concat()).unwrap()
}

fn stored_after_restart(SimulatedBroker { broker, disk, store }: SimulatedBroker) -> String {
    _ = broker.close();
    stored(&disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap())
}

/// The batches `b`, `c` and `d` share a write. Only the first incomplete one fails, unless the partition does.
#[test]
fn failed_combined_write_keeps_its_complete_batches() {
    // The index of the batch at which the write fails, the fault, the acknowledged values, and the stored ones.
    let cases = [
        (0, ENOMEM, 0, "bd", "bd"),
        (1, ENOMEM, 2, "bd", "bd"),
        (1, ENOMEM, 0, "bc", "bc"),
        (2, ENOMEM, 0, "bcd", "bcd"),
        (1, ENOSPC, 2, "bd", "bd"),
        (1, ENOSPC, 1, "bc", "bc"),
        (2, ENOSPC, 1, "bcd", "bcd"),
        (1, EIO, 2, "bd", "bd"),
        (1, EIO, 0, "", "bc"),
    ];
    for (index, errno, missing, expected_acknowledged, expected_stored) in cases {
        in_virtual_time(move || {
            let case = format!("batch {index}, errno {errno}, {missing} bytes missing");
            let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
            let SimulatedBroker { broker, disk, .. } = &simulated;
            let producer = broker.producer(ProducerConfig::new().batch_size(0).retries(0)).unwrap();
            send(&producer, "-").unwrap().wait().unwrap();

            // The simulated disk writes batch by batch. The log end stays at 2 only while they belong to one append.
            let (partition, same_disk) = (broker.partition(&tp(0)).unwrap(), disk.clone());
            let writes = AtomicUsize::new(0);
            before_each_operation(disk, move |attempt| {
                let is_batch = attempt.kind == OperationKind::Write && attempt.len == BATCH_BYTES;
                if is_batch && partition.log_end().unwrap() == 2 && writes.fetch_add(1, Ordering::Relaxed) == index {
                    same_disk.fail(short_write(errno, missing));
                }
            });
            let acks = thread::scope(|scope| {
                let _stalled = stall_writer(scope, disk, &producer, b"a".to_vec());
                ["b", "c", "d"].map(|value| (value, send(&producer, value).unwrap()))
            });
            let acknowledged: String =
                acks.into_iter().filter_map(|(value, ack)| ack.wait().is_ok().then_some(value)).collect();
            disk.set_observer(None);

            assert_eq!(acknowledged, expected_acknowledged, "{case}");
            let durable = stored(&simulated.after_power_cut().broker);
            assert!(durable.ends_with(&acknowledged), "{case}: {durable}");
            assert_eq!(stored_after_restart(simulated), format!("-a{expected_stored}"), "{case}");
        });
    }
}

/// The batch may be complete, so the writer may neither remove nor acknowledge it. Recovery decides.
#[test]
fn failed_write_that_cannot_be_read_back_fails_its_partition() {
    for errno in [ENOSPC, ENOMEM, EIO] {
        for (missing, expected) in [(0, "ab"), (2, "a")] {
            let case = format!("errno {errno}, {missing} bytes missing");
            let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
            let producer = simulated.broker.producer(ProducerConfig::new().retries(0)).unwrap();
            send(&producer, "a").unwrap().wait().unwrap();
            simulated.disk.fail(short_write(errno, missing));
            simulated.disk.fail(Fault::of(OperationKind::Read).for_ever());
            for value in ["b", "c"] {
                let error = send(&producer, value).and_then(Ack::wait).expect_err(&case);
                assert!(!error.is_retriable() && error.to_string().contains("could not be undone"), "{case}: {error}");
                simulated.disk.heal();
            }
            assert_eq!(stored(&simulated.broker), "a", "{case}");
            assert_eq!(stored_after_restart(simulated), expected, "{case}");
        }
    }
}

/// A power cut could otherwise keep the half-written sector beside later ones, which recovery must take for corruption.
#[test]
fn retry_syncs_the_truncation_only_if_the_write_has_stopped_inside_a_sector() {
    for (stop, expected_syncs) in [(BATCH_BYTES, 0), (1024, 0), (300, 1), (1100, 1)] {
        let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().durability(Durability::Os));
        let SimulatedBroker { broker, disk, .. } = &simulated;
        let producer = broker.producer(ProducerConfig::new().enable_idempotence(false).retries(0)).unwrap();
        send(&producer, "-").unwrap().wait().unwrap();
        let value = "x".repeat(100_000);
        let append = || producer.send(ProducerRecord::new("t", &value).timestamp(1)).unwrap().wait();

        disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(stop - BATCH_BYTES).for_ever());
        append().unwrap_err();
        disk.heal();
        let syncs = disk.count(SyncPoint::Commit);
        append().unwrap();
        assert_eq!(disk.count(SyncPoint::Commit) - syncs, expected_syncs, "the write has stopped at {stop}");
    }
}
