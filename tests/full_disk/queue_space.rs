//! A queue's disk use follows its unfinished jobs, and a queue can be drained on a full disk.

use std::path::Path;
use std::time::Duration;

use thalweg::queue::{Queue, QueueConfig, ShareConsumerConfig};
use thalweg::simulation::{Background, Fault, OperationKind, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, ErrorKind, FetchOptions, Offset, OffsetReset, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
static JOB: [u8; 20_000] = [7; 20_000];

fn name(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

fn size(broker: &Broker, topic: &str) -> u64 {
    broker.partition(&name(topic)).unwrap().size().unwrap()
}

/// Returns the offsets of the records that the log still has.
fn stored(broker: &Broker, topic: &str) -> Vec<Offset> {
    let partition = broker.partition(&name(topic)).unwrap();
    let (mut next, mut offsets) = (partition.log_start().unwrap(), Vec::new());
    while next < partition.high_watermark().unwrap() {
        let records = partition.fetch(next, &FetchOptions::new()).unwrap().decode(true).unwrap();
        offsets.extend(records.iter().map(|record| record.offset()));
        next = records.next_offset();
    }
    offsets
}

/// Postpones the jobs at `postponed` and accepts all others that are runnable.
fn work(queue: &Queue, postponed: &[Offset]) {
    while let Some(job) = queue.take(Duration::ZERO).unwrap() {
        if postponed.contains(&job.offset()) { job.postpone(DAY).detach() } else { job.accept().detach() }
    }
}

fn push(broker: &Broker, job: &[u8], count: usize) -> thalweg::Result<()> {
    let producer = broker.producer(ProducerConfig::new().retries(0))?;
    producer.send_all((0..count).map(|_| ProducerRecord::new("jobs", job)))?.wait().map(drop)
}

#[test]
fn retention_deletes_finished_jobs_and_keeps_only_unfinished_ones() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    push(&broker, &JOB, 200).unwrap();
    work(&queue, &[0, 77, 199]);
    broker.enforce_retention().unwrap();
    assert_eq!(stored(&broker, "jobs"), [0, 77, 199]);
    drop(queue);
    broker.close().unwrap();
    assert!(thalweg::verify(dir.path()).unwrap().worst() < Some(thalweg::admin::Severity::Warning));

    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    disk.clock().advance(2 * DAY);
    Background::of(&broker).run_timers();
    for _ in 0..3 {
        let job = queue.take(Duration::ZERO).unwrap().unwrap();
        assert_eq!(job.value(), JOB);
        job.accept().detach();
    }
    broker.enforce_retention().unwrap();
    assert_eq!((queue.len().unwrap(), size(&broker, "jobs")), (0, 0));
}

#[test]
fn retention_keeps_jobs_blocked_by_an_earlier_job_with_the_same_key() {
    let dir = tempfile::tempdir().unwrap();
    let broker = SimulatedDisk::new().open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let queue = broker.queue_with("jobs", QueueConfig::new().one_at_a_time_by_key()).unwrap();
    for number in 0..40 {
        queue.push_with_key(if number % 10 == 0 { "stuck" } else { "other" }, JOB).unwrap().wait().unwrap();
    }
    work(&queue, &[0]);
    broker.enforce_retention().unwrap();
    assert_eq!(stored(&broker, "jobs"), [0, 10, 20, 30]);
}

#[test]
fn retention_keeps_finished_jobs_that_are_recent_or_still_needed() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let hour = Duration::from_secs(3600);
    let queue = broker.queue_with("jobs", QueueConfig::new().topic(TopicConfig::new().retention(Some(hour)))).unwrap();
    push(&broker, &JOB, 40).unwrap();
    work(&queue, &[0]);
    broker.enforce_retention().unwrap();
    assert_eq!(stored(&broker, "jobs").len(), 40, "retention.ms has not passed");

    drop(broker.share_consumer(ShareConsumerConfig::new().group_id("audit")).unwrap());
    broker.reset_share_group_offsets("audit", &[name("jobs")], OffsetReset::To(37)).unwrap();
    disk.clock().advance(2 * hour);
    broker.enforce_retention().unwrap();
    assert_eq!(stored(&broker, "jobs"), [0, 37, 38, 39]);
}

#[test]
fn retention_deletes_finished_jobs_that_were_pushed_in_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let broker = SimulatedDisk::new().open_broker(dir.path(), BrokerConfig::new()).unwrap();
    let queue = broker.queue("jobs").unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("sender")).unwrap();
    producer.init_transactions().unwrap();
    for _ in 0..3 {
        producer.begin_transaction().unwrap();
        producer.send_all((0..40).map(|_| ProducerRecord::new("jobs", &JOB))).unwrap().wait().unwrap();
        producer.commit_transaction().unwrap();
    }
    Background::of(&broker).flush();
    work(&queue, &[0, 60]);
    broker.enforce_retention().unwrap();
    assert_eq!(stored(&broker, "jobs"), [0, 60]);
}

#[test]
fn push_on_full_disk_reclaims_space_of_finished_jobs() {
    for is_store in [true, false] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let config = BrokerConfig::new().store_max_bytes(is_store.then_some(1 << 20));
        let broker = disk.open_broker(dir.path(), config).unwrap();
        disk.set_capacity((!is_store).then_some(5 << 20));
        let queue = broker.queue("jobs").unwrap();
        for round in 0..120 {
            push(&broker, &JOB, 5).unwrap_or_else(|error| panic!("store: {is_store}, round {round}: {error}"));
            work(&queue, &[0]);
        }
        assert_eq!((queue.len().unwrap(), stored(&broker, "jobs")[0]), (1, 0));
    }
}

#[test]
fn rejected_job_is_eventually_dead_lettered_despite_full_disk() {
    for is_store in [true, false] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let config = BrokerConfig::new().store_max_bytes(is_store.then_some(1 << 20));
        let broker = disk.open_broker(dir.path(), config).unwrap();
        disk.set_capacity((!is_store).then_some(5 << 20));
        let queue = broker.queue("jobs").unwrap();
        let error = std::iter::repeat_with(|| push(&broker, &JOB, 1)).find_map(Result::err).unwrap();
        assert!(matches!(error.kind(), ErrorKind::StoreFull { .. } | ErrorKind::StorageFull), "{error}");
        queue.take(Duration::ZERO).unwrap().unwrap().reject("no such address").detach();
        Background::of(&broker).run_timers();
        work(&queue, &[]);
        push(&broker, &JOB, 1).unwrap();
        disk.clock().advance(Duration::from_secs(1));
        Background::of(&broker).run_timers();
        assert_eq!((broker.dead_letters("jobs").unwrap().len(), queue.len().unwrap()), (1, 1), "store: {is_store}");
    }
}

/// File creation that keeps failing simulates another program that takes every byte as soon as it is released.
#[test]
fn checkpoint_write_on_full_disk_uses_at_most_half_of_disk_space_reserve() {
    const ENOSPC: i32 = 28;
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let broker = disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("jobs", 1, TopicConfig::new().internal_segment_bytes(30_000)).unwrap();
    push(&broker, &JOB, 2).unwrap();
    disk.fail(Fault::of(OperationKind::Create).errno(ENOSPC).for_ever());
    broker.partition(&name("jobs")).unwrap().delete_records(1).unwrap();
    assert_eq!(std::fs::metadata(dir.path().join("thalweg.reserve")).unwrap().len(), 512 << 10);
}

/// Flips a bit in the last state record of `group`.
fn corrupt_state(dir: &Path, group: &str) {
    let file = dir.join("__share_group_state-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(group.len()).rposition(|name| name == group.as_bytes()).unwrap();
    bytes[at] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[test]
fn corrupt_share_state_blocks_retention_of_only_its_topic() {
    let dir = tempfile::tempdir().unwrap();
    let config = BrokerConfig::new().share_coordinator_state_topic_num_partitions(1);
    let broker = Broker::open_with(dir.path(), config.clone()).unwrap();
    broker.create_topic("jobs", 1, TopicConfig::new().retention(Some(Duration::ZERO))).unwrap();
    let mut audit = broker.share_consumer(ShareConsumerConfig::new().group_id("audit")).unwrap();
    audit.subscribe(&["jobs"]).unwrap();
    drop(audit);
    drop((broker.queue("jobs").unwrap(), broker.queue("healthy").unwrap()));
    broker.close().unwrap();
    corrupt_state(dir.path(), "audit");

    let broker = Broker::open_with(dir.path(), config).unwrap();
    assert!(!broker.recovery().is_whole(), "{}", broker.recovery());
    assert!(matches!(broker.share_group("audit").unwrap_err().kind(), ErrorKind::CorruptRecord { .. }));
    for topic in ["jobs", "healthy", "new"] {
        let queue = broker.queue(topic).unwrap();
        queue.push(JOB).unwrap().wait().unwrap();
        queue.work_until_empty(1, |_| ()).unwrap();
    }
    broker.enforce_retention().unwrap();
    assert_eq!(["jobs", "healthy", "new"].map(|topic| stored(&broker, topic).len()), [1, 0, 0]);
    broker.delete_group("audit").unwrap();
    broker.enforce_retention().unwrap();
    assert_eq!(size(&broker, "jobs"), 0);
}
