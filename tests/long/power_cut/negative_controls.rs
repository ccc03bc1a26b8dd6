//! Negative controls. Each sync point is disabled in turn, and the power cut search must then detect a loss.

use thalweg::simulation::SyncPoint;

use crate::campaign::try_many;
use crate::scenarios::STORIES;
use crate::scripts::{SCRIPTS, try_all};
use crate::workload_kind::Kind;

/// Sync points whose omission the workloads cannot detect, with the reason.
const NOT_SHOWN: &[(SyncPoint, &str)] = &[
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
    (SyncPoint::Clocks, "covered by a unit test in the module `clock_jump`"),
    (SyncPoint::ClocksName, "covered by a unit test in the module `clock_jump`"),
    (SyncPoint::AbortedIndex, "only Kafka reads this file: see the transaction tests of `engine`"),
    (SyncPoint::Repair, "a repair uses the real disk"),
    (SyncPoint::RepairName, "a repair uses the real disk"),
];

fn kind(point: SyncPoint) -> Kind {
    match point {
        SyncPoint::CheckpointInPlace => Kind::Starved,
        SyncPoint::CheckpointedSegment => Kind::Large,
        SyncPoint::Backup => Kind::Backups,
        SyncPoint::RecoveredNames | SyncPoint::CutCopy => Kind::Kills,
        SyncPoint::TopicFile | SyncPoint::TopicFileName | SyncPoint::PartitionName => Kind::Topics,
        _ => Kind::Mixed,
    }
}

#[test]
fn omitting_any_sync_point_is_detected() {
    let states = crate::variable(crate::CONTROLS, 2000) as usize;
    let only = std::env::var(crate::ONLY).ok();
    let mut unnoticed = Vec::new();
    if !crate::is_long() {
        println!("checking every third of {} sync points; set THALWEG_LONG to check all", SyncPoint::ALL.len());
    }
    for (at, point) in SyncPoint::ALL.iter().enumerate() {
        if !at.is_multiple_of(3) && only.is_none() && !crate::is_long() {
            continue;
        }
        if NOT_SHOWN.iter().any(|(known, _)| known == point) && only.is_none() {
            continue;
        }
        if only.as_ref().is_some_and(|only| !only.split(',').any(|name| name == point.to_string())) {
            continue;
        }
        let mut stories = STORIES.iter().filter(|(_, points)| points.contains(point)).peekable();
        if stories.peek().is_some() {
            for (number, (tell, _)) in stories.enumerate() {
                match tell(Some(*point)) {
                    Err(wrong) => println!("{point}, scenario {number}: {wrong:.300}"),
                    Ok(()) => unnoticed.push(format!("{point}, scenario {number}")),
                }
            }
            continue;
        }
        let script = SCRIPTS.iter().find(|(_, points)| points.contains(point));
        let (tried, wrong) = match script {
            Some((script, _)) => try_all(*script, Some(*point), 50),
            None => {
                let outcome = try_many(1, states, Some((Some(*point), kind(*point))));
                (outcome.states.into_inner(), outcome.wrong.into_inner().unwrap())
            }
        };
        println!("{point}: {tried} states, {}", wrong.first().map_or("nothing", |wrong| wrong));
        if wrong.is_empty() {
            unnoticed.push(point.to_string());
        }
    }
    assert!(unnoticed.is_empty(), "omitting these syncs was not detected: {unnoticed:?}");
}
