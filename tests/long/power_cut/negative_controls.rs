//! Negative controls. Each sync point is disabled in turn, and the power cut search must then detect a loss.

use thalweg::simulation::SyncPoint;

use super::campaign::search;
use super::scenarios::SCENARIOS;
use super::scripts::{SCRIPTS, check_every_cut};
use super::workload_kind::WorkloadKind;
use crate::search_size::is_full_search;

/// Sync points whose omission the workloads cannot detect, with the reason.
const UNDETECTABLE: &[(SyncPoint, &str)] = &[
    (SyncPoint::EvictedSegment, "covered by its own test in the module `evicted_handle`"),
    (SyncPoint::RecoveredCopy, "needs failing syncs: see the module `failed_syncs`"),
    (
        SyncPoint::SegmentName,
        "every checkpoint also syncs the directory, before any record of a new segment counts as durable",
    ),
    (
        SyncPoint::RemovedSegment,
        "reappearing segments are below the log start and are removed again: see the module `removed_segments`",
    ),
    (
        SyncPoint::TopicFileRemoved,
        "a reappearing topic file is removed again, unless a topic with that name is imported first",
    ),
    (SyncPoint::FollowedSegment, "a read-only broker uses the real disk"),
    (SyncPoint::FollowedSegmentName, "a read-only broker uses the real disk"),
    (SyncPoint::ProducerIds, "an unsynced file is detected as corrupt, and ids then start at a random number"),
    (SyncPoint::ProducerIdsName, "covered by a unit test in the module `producer_ids`"),
    (SyncPoint::RecoveredEnds, "needs a missing partition: see the module `unavailable` of `engine`"),
    (SyncPoint::Clocks, "covered by a unit test in the module `clock_jump`"),
    (SyncPoint::ClocksName, "covered by a unit test in the module `clock_jump`"),
    (SyncPoint::AbortedIndex, "only Kafka reads this file: see the transaction tests of `engine`"),
    (SyncPoint::ProducerSnapshot, "covered by a unit test in the module `idempotence`"),
    (SyncPoint::ReplicaObject, "needs a replica: see the module `replica::crashes` of `engine`"),
    (SyncPoint::ReplicaObjectName, "needs a replica: see the module `replica::crashes` of `engine`"),
    (SyncPoint::Repair, "a repair uses the real disk"),
    (SyncPoint::RepairName, "a repair uses the real disk"),
];

/// The sync points that the sample disables. Each omission is detected within a few power cuts.
const SAMPLE: [SyncPoint; 4] =
    [SyncPoint::Commit, SyncPoint::CheckpointName, SyncPoint::TopicFile, SyncPoint::MetaProperties];

fn workload_kind_for(point: SyncPoint) -> WorkloadKind {
    match point {
        SyncPoint::CheckpointInPlace => WorkloadKind::InodeExhaustion,
        SyncPoint::CheckpointedSegment => WorkloadKind::Large,
        SyncPoint::Backup => WorkloadKind::Backups,
        SyncPoint::RecoveredNames | SyncPoint::CutCopy => WorkloadKind::Kills,
        SyncPoint::TopicFile | SyncPoint::TopicFileName | SyncPoint::PartitionName => WorkloadKind::Topics,
        _ => WorkloadKind::Mixed,
    }
}

#[test]
fn negative_control_omitting_any_fsync_is_detected() {
    let states = super::env_number(super::CONTROLS, 2000) as usize;
    let only = std::env::var(super::ONLY).ok();
    let mut unnoticed = Vec::new();
    if is_full_search() && !super::is_long() {
        println!("checking every third of {} sync points; set THALWEG_LONG to check all", SyncPoint::ALL.len());
    }
    for (index, point) in SyncPoint::ALL.iter().enumerate() {
        let is_selected = if is_full_search() { index.is_multiple_of(3) } else { SAMPLE.contains(point) };
        if !is_selected && only.is_none() && !super::is_long() {
            continue;
        }
        if UNDETECTABLE.iter().any(|(known, _)| known == point) && only.is_none() {
            continue;
        }
        if only.as_ref().is_some_and(|only| !only.split(',').any(|name| name == point.to_string())) {
            continue;
        }
        let mut scenarios = SCENARIOS.iter().filter(|(_, points)| points.contains(point)).peekable();
        if scenarios.peek().is_some() {
            for (number, (run_scenario, _)) in scenarios.enumerate() {
                match run_scenario(Some(*point)) {
                    Err(failure) => println!("{point}, scenario {number}: {failure:.300}"),
                    Ok(()) => unnoticed.push(format!("{point}, scenario {number}")),
                }
            }
            continue;
        }
        let script = SCRIPTS.iter().find(|(_, points)| points.contains(point));
        let (tried, failure) = match script {
            Some((script, _)) => check_every_cut(*script, Some(*point), 50),
            None => {
                let outcome = search(1, states, Some((Some(*point), workload_kind_for(*point))));
                (outcome.states.into_inner(), outcome.failures.into_inner().unwrap())
            }
        };
        println!("{point}: {tried} states, {}", failure.first().map_or("nothing", |failure| failure));
        if failure.is_empty() {
            unnoticed.push(point.to_string());
        }
    }
    assert!(unnoticed.is_empty(), "omitting these syncs was not detected: {unnoticed:?}");
}
