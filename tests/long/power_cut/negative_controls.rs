//! Negative controls, in which a disabled sync must cause a loss. The simulation omits the other syncs, and lists these.

use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{BrokerConfig, TopicConfig};

use super::campaign::search;
use super::scenarios::SCENARIOS;
use super::workload_kind::WorkloadKind;
use crate::search_size::search_size;

#[test]
fn negative_control_each_scenario_needs_its_syncs() {
    let controls = SCENARIOS.iter().flat_map(|(scenario, points)| points.iter().map(move |point| (scenario, *point)));
    for (run_scenario, point) in controls.step_by(if super::is_long() { 1 } else { search_size(10, 3) }) {
        assert!(run_scenario(Some(point)).is_err(), "omitting {point} was not detected");
    }
}

#[test]
fn negative_control_kills_need_the_sync_of_recovered_names() {
    let outcome = search(1, 2000, Some((Some(SyncPoint::RecoveredNames), WorkloadKind::Kills)));
    assert!(!outcome.failures.into_inner().unwrap().is_empty());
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
