//! A queue whose backlog has filled the file system can be drained, with default settings.

use std::time::Duration;

use thalweg::queue::JobStatus;
use thalweg::{Broker, ErrorKind, ProducerConfig, ProducerRecord};

use crate::search_size::search_size;
use crate::small::{FileSystem, SmallFileSystem};

#[test]
fn backlog_on_full_disk_drains_after_restart() {
    for kind in [FileSystem::Tmpfs, FileSystem::Ext4, FileSystem::Xfs].into_iter().take(search_size(1, 3)) {
        match SmallFileSystem::mount(kind) {
            Ok(disk) => fill_and_drain(&disk, kind),
            Err(reason) => println!("skipped: {kind:?} cannot be mounted here: {reason}"),
        }
    }
}

fn fill_and_drain(disk: &SmallFileSystem, kind: FileSystem) {
    let push = |broker: &Broker| {
        let producer = broker.producer(ProducerConfig::new().retries(0))?;
        producer.send_all((0..100).map(|_| ProducerRecord::new("jobs", &[7; 500])))?.wait().map(drop)
    };
    let broker = Broker::open(disk.data()).unwrap();
    drop(broker.queue("jobs").unwrap());
    disk.fill_except(4 << 20);
    let error = std::iter::repeat_with(|| push(&broker)).find_map(Result::err).unwrap();
    assert_eq!(error.kind(), &ErrorKind::StorageFull, "{kind:?}: {error}");
    disk.fill_completely();
    broker.close().unwrap();

    let broker = Broker::open(disk.data()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    assert!(queue.len().unwrap() > 4000, "{kind:?}: the backlog is too small to exhaust the reserve");
    while let Some(job) = queue.take(Duration::ZERO).unwrap_or_else(|error| panic!("{kind:?}: {error}")) {
        match job.offset() {
            0 => job.postpone(Duration::from_secs(3600)).detach(),
            1 => job.reject("no such address").detach(),
            _ => job.accept().detach(),
        }
    }
    push(&broker).unwrap_or_else(|error| panic!("{kind:?}: {error}"));
    while broker.dead_letters("jobs").unwrap().is_empty() {
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn jobs_can_be_cancelled_and_finished_with_results_on_a_full_disk() {
    let disk = match SmallFileSystem::mount(FileSystem::Tmpfs) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: a tmpfs cannot be mounted here: {reason}"),
    };
    let broker = Broker::open(disk.data()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    let push = |number: usize| queue.job([7; 5000]).unique(number.to_string()).push().wait();
    let ids: Vec<_> = (0..100).map(|number| push(number).unwrap().id).collect();
    disk.fill_completely();
    let (rejected, error) = (100..).find_map(|number| Some((number, push(number).err()?))).unwrap();
    assert_eq!(error.kind(), &ErrorKind::StorageFull, "{error}");

    assert_eq!(push(0).unwrap().id, ids[0]);
    assert_eq!(queue.cancel(ids[1]).unwrap(), JobStatus::Cancelled);
    assert_eq!(queue.run_due(|job| job.set_result("sent")).unwrap(), rejected - 1);
    assert_eq!(queue.status(ids[0]).unwrap(), JobStatus::Done { result: Some(b"sent".to_vec()) });
    disk.remove_ballast(); // these few jobs free less space than the broker's reserve holds
    assert!(!push(rejected).unwrap().is_duplicate, "the rejected push holds its key");
}

#[test]
fn other_process_fills_a_disk_and_drains_its_queue_after_a_restart() {
    let disk = match SmallFileSystem::mount(FileSystem::Tmpfs) {
        Ok(disk) => disk,
        Err(reason) => return println!("skipped: tmpfs cannot be mounted here: {reason}"),
    };
    let broker = Broker::open(disk.data()).unwrap();
    let queue = Broker::connect(disk.data()).unwrap().queue("jobs").unwrap();
    disk.fill_except(2 << 20);
    let push = || queue.push([7; 2000]).and_then(|ack| ack.wait());
    let (acknowledged, error) = (0..).find_map(|count| Some((count, push().err()?))).unwrap();
    assert!(*error.kind() == ErrorKind::StorageFull && error.is_retriable(), "{error}");
    disk.fill_completely();
    broker.close().unwrap();

    let _broker = Broker::open(disk.data()).unwrap();
    let backlog = queue.len().unwrap() as usize;
    assert!(500 < acknowledged && acknowledged <= backlog);
    assert_eq!(queue.run_due(|_| ()).unwrap(), backlog);
    push().unwrap();
}
