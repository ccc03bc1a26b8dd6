//! Deletions that are interrupted and repeated. One that succeeds must survive a power cut.

use std::path::Path;

use crate::broker::Broker;
use crate::config::{BrokerConfig, TopicConfig};
use crate::error::{ErrorKind, Result};
use crate::sys::{Cut, Fault, OperationKind, SimulatedDisk, Survival};
use crate::topic::SHARE_STATE_TOPIC;
use crate::types::TopicPartition;

fn config() -> BrokerConfig {
    BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1)
}

/// Creates the queue `q` with a finished job, and the topic `t` with an offset of the group `g`.
fn prepare(disk: &SimulatedDisk, data: &Path) -> Broker {
    let broker = disk.open_broker(data, config()).unwrap();
    let queue = broker.queue("q").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    assert_eq!(queue.run_due(|_| ()).unwrap(), 1);
    drop(queue);
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    broker.alter_group_offsets("g", &[(TopicPartition::new("t", 0), 0.into())]).unwrap();
    broker.close().unwrap();
    disk.open_broker(data, config()).unwrap()
}

fn open_after_power_cut(disk: &SimulatedDisk, data: &Path, after: &Path) -> Broker {
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    assert!(disk.cut(&cut).write(data, after).unwrap());
    SimulatedDisk::new().open_broker(after, config()).unwrap()
}

#[test]
fn share_state_stays_deleted_although_a_killed_process_has_not_synced_its_tombstone() {
    let deletions: [fn(&Broker) -> Result<()>; 2] =
        [|broker| broker.delete_group("q"), |broker| broker.delete_share_group_offsets("q", "q")];
    for delete in deletions {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = prepare(&disk, dir.path());
        // The process is killed after it has appended the tombstone, and before its sync.
        let state = TopicPartition::new(SHARE_STATE_TOPIC, 0);
        let topic_id = broker.engine().topics.get("q").unwrap().id();
        let key = [&b"\0\0\0\x01q"[..], topic_id.as_bytes(), &[0; 4]].concat();
        append_tombstone(&broker, &state, &key);
        disk.kill_broker(broker);

        let broker = disk.open_broker(dir.path(), config()).unwrap();
        assert_eq!(broker.share_group("q").unwrap().partitions.len(), 0);
        delete(&broker).unwrap();
        let after = tempfile::tempdir().unwrap();
        let broker = open_after_power_cut(&disk, dir.path(), &after.path().join("data"));
        assert_eq!(existing(broker.share_group("q")).map_or(0, |group| group.partitions.len()), 0);
    }
}

fn append_tombstone(broker: &Broker, partition: &TopicPartition, key: &[u8]) {
    let mut batch = crate::record::BatchBuilder::new();
    batch.push(broker.engine().clock.now(), Some(key), None, std::iter::empty());
    let batch = batch.finish(crate::types::Compression::None, None).unwrap();
    broker.engine().topics.partition(partition).unwrap().append(batch, crate::types::Durability::Os, false).unwrap();
}

/// Returns the group, or `None` if it does not exist. Any other error fails the test.
fn existing<T>(group: Result<T>) -> Option<T> {
    group.inspect_err(|error| assert!(matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }), "{error}")).ok()
}

fn has_offsets(broker: &Broker) -> bool {
    existing(broker.group("g")).is_some_and(|group| !group.offsets.is_empty())
}

#[test]
fn offsets_of_a_deleted_topic_stay_deleted_if_a_power_cut_loses_the_tombstones_of_a_killed_process() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let data = dir.path().join("data");
    let broker = prepare(&disk, &data);
    let interrupt = |_: &str| {
        let offsets = TopicPartition::new(crate::topic::OFFSETS_TOPIC, 0);
        append_tombstone(&broker, &offsets, b"\0\x01\0\x01g\0\x01t\0\0\0\0");
        Err(crate::error::Error::storage("the process is killed"))
    };
    broker.engine().topics.delete("t", None, &interrupt).unwrap_err();
    disk.kill_broker(broker);

    let broker = disk.open_broker(&data, config()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    assert!(!has_offsets(&broker));
    assert!(!has_offsets(&open_after_power_cut(&disk, &data, &dir.path().join("after"))));
}

#[test]
fn deletion_that_succeeds_after_a_failed_sync_survives_a_power_cut() {
    type Case = (fn(&Broker) -> Result<()>, fn(&Broker) -> bool);
    let cases: [Case; 5] = [
        (|broker| broker.delete_topic("t"), has_offsets),
        (|broker| broker.delete_group("g"), has_offsets),
        (|broker| broker.delete_group_offsets("g", &[TopicPartition::new("t", 0)]), has_offsets),
        (|broker| broker.delete_group("q"), |broker| existing(broker.share_group("q")).is_some()),
        (
            |broker| broker.delete_share_group_offsets("q", "q"),
            |broker| !broker.share_group("q").unwrap().partitions.is_empty(),
        ),
    ];
    for (number, (delete, exists)) in cases.into_iter().enumerate() {
        for skipped in 0.. {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
            let data = dir.path().join("data");
            let mut broker = prepare(&disk, &data);
            assert!(exists(&broker));
            disk.fail(Fault::of(OperationKind::Sync).after(skipped));
            let has_failed = delete(&broker).is_err();
            if has_failed && delete(&broker).is_err() {
                // The partition has failed, so the deletion must succeed after a restart, unless it is complete by then.
                disk.kill_broker(broker);
                broker = disk.open_broker(&data, config()).unwrap();
                if exists(&broker) {
                    delete(&broker).unwrap();
                }
            }
            let after = open_after_power_cut(&disk, &data, &dir.path().join("after"));
            assert!(!exists(&after), "case {number}, sync {skipped}");
            if !has_failed {
                assert!(0 < skipped, "case {number} needs no sync");
                break;
            }
        }
    }
}
