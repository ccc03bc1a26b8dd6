//! Batches whose topic is deleted while they are being written.

use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{BrokerConfig, ProducerConfig, ProducerRecord};

use crate::support::{in_virtual_time, is_unknown_topic, no_fsync};

/// The deletion takes effect during the joint write of several batches, which then fails.
#[test]
fn joined_batches_fail_with_unknown_topic_and_not_with_closed() {
    const SECOND: Duration = Duration::from_secs(1);
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        let producer = broker.producer(ProducerConfig::new().batch_size(0).enable_idempotence(false)).unwrap();
        let disk_full = || Fault::of(OperationKind::Write).errno(28).written(0);
        let record = || ProducerRecord::new("t", "v");
        producer.send(record()).unwrap().wait().unwrap();
        disk.set_sync_time(10 * SECOND);
        thread::scope(|scope| {
            scope.spawn(|| broker.delete_topic("t").unwrap());
            thread::sleep(SECOND);
            disk.set_sync_time(Duration::ZERO);

            // Two batches queue up during the retry of another, whose callback then blocks their write.
            disk.fail(disk_full());
            let [retried, _first, second] = [(); 3].map(|()| producer.send(record()).unwrap());
            let ((sender, held), same_disk) = (std::sync::mpsc::channel(), disk.clone());
            retried.on_complete(move |_| sender.send(same_disk.hold_writes()).unwrap());
            // These faults make the deletion skip the copy of the topic file, so that it needs no further write.
            disk.fail(Fault::of(OperationKind::Read).for_ever());
            disk.fail(Fault::of(OperationKind::List).for_ever());
            thread::sleep(10 * SECOND);
            broker.topic("t").unwrap_err();
            disk.heal();
            let _ = producer.try_send(record()); // makes the producer notice the deletion
            disk.fail(disk_full());
            drop(held.try_recv().unwrap());
            let error = second.wait().unwrap_err();
            assert!(is_unknown_topic(&error), "{error}");
        });
    });
}
