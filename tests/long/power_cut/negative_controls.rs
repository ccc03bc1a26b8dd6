//! Negative controls, in which a disabled sync must cause a loss. The simulation omits the other syncs, and lists these.

use std::fs;

use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use super::scenario::{name, send};
use super::scenarios::SCENARIOS;
use crate::search_size::{is_long_search, search_size};

#[test]
fn negative_control_each_scenario_needs_its_syncs() {
    let controls = SCENARIOS.iter().flat_map(|(scenario, points)| points.iter().map(move |point| (scenario, *point)));
    for (run_scenario, point) in controls.step_by(if is_long_search() { 1 } else { search_size(10, 3) }) {
        assert!(run_scenario(Some(point)).is_err(), "omitting {point} was not detected");
    }
}

/// The file of a deleted topic would make the next open delete partitions of that name which an operator has copied in.
#[test]
fn file_of_a_deleted_topic_returns_only_without_its_sync() {
    for is_omitted in [false, true] {
        let (dir, disk) = (crate::temp_dir(), SimulatedDisk::new());
        let (data, after) = (dir.path().join("data"), dir.path().join("after"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        if is_omitted {
            disk.switch_off(SyncPoint::TopicFileRemoved);
        }
        broker.delete_topic("t").unwrap();
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();
        assert_eq!(after.join("t.topic").exists(), is_omitted);
    }
}

/// A torn file reuses no id, because it is detected. The open would report damage, though, and the ids would start anew at random.
#[test]
fn producer_id_file_is_torn_only_without_its_sync() {
    for is_omitted in [false, true] {
        let (dir, disk) = (crate::temp_dir(), SimulatedDisk::new());
        let (data, after) = (dir.path().join("data"), dir.path().join("after"));
        if is_omitted {
            disk.switch_off(SyncPoint::ProducerIds);
        }
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new().enable_idempotence(true)).unwrap();
        producer.send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Entries, seed: 0 }).write(&data, &after).unwrap();
        let [written, kept] = [data, after].map(|dir| fs::read(dir.join("producer-ids")).unwrap());
        assert_eq!(kept != written, is_omitted);
    }
}

/// The writer omits its syncs, as if it had stopped before them. Only the reader can then make the new segment durable.
#[test]
fn segment_that_a_reader_has_exposed_vanishes_only_without_its_sync() {
    for is_omitted in [false, true] {
        let (dir, disk) = (crate::temp_dir(), SimulatedDisk::new());
        let (data, after) = (dir.path().join("data"), dir.path().join("after"));
        let broker = disk.open_broker(&data, BrokerConfig::new()).unwrap();
        broker
            .create_topic("t", 1, TopicConfig::new().durability(Durability::Fsync).internal_segment_bytes(1024))
            .unwrap();
        let is_kept = |point: SyncPoint| {
            point == SyncPoint::FollowedSegment || (point == SyncPoint::FollowedSegmentName && !is_omitted)
        };
        SyncPoint::ALL.iter().filter(|point| !is_kept(**point)).for_each(|point| disk.switch_off(*point));
        for _ in 0..2 {
            send(&broker, &"a".repeat(600)).unwrap();
        }
        let reader = disk.open_read_only(&data, &BrokerConfig::new()).unwrap();
        assert_eq!(reader.partition(&name()).unwrap().high_watermark().unwrap(), 2);
        disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();
        assert_eq!(after.join("t-0/00000000000000000001.log").exists(), !is_omitted);
    }
}
