//! The enumeration of the disk's operations. Each is interrupted in every way, and each sync is omitted as a control.
//!
//! A first pass finds histories that reach each sync point. The simulation is deterministic, so a second run of such a seed reaches the
//! same operation, and can aim at it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use thalweg::simulation::SyncPoint;

use crate::aims::{Aim, Interruption, Side, Site, Step, VARIANTS};
use crate::plan::Feature::{self, *};
use crate::run::run;
use crate::search_size::{is_full_search, is_long_search, search_size};
use crate::variables::Variables;
use crate::world::Scenario;

/// The features of the histories, which take turns. Together, they must reach all sync points.
const FOCUSES: &[&[Feature]] = &[
    &[Restores, Transactions, RepeatedBatches, DeletedRecords],
    &[LostMachines, Groups, DeletedRecords],
    &[Closes, Repairs, Followers],
    &[Closes, Kills, LinkedCopies, MappedAppends],
    &[PowerCuts, UnavailablePartitions, Groups, Transactions, Journal],
    &[Kills, Compaction, Retention, DeletedRecords, FullDisk],
    &[Kills, DeletedTopics, AddedPartitions, IoErrors],
    &[PowerCuts, ClockJumps, ScheduledRecords, LargeRecords],
    &[Kills, PowerCuts, Journal, Transactions, AlteredTopics],
    &[Kills, PowerCuts, ThreadedWorkers, Failures, Delays],
];

/// The most seeds in which the first pass must find all sync points.
const DISCOVERY_SEEDS_MAX: u64 = 400;

/// The most runs in which an omitted sync must cause a failure.
const CONTROL_RUNS_MAX: usize = 200;

/// The runs that have last noticed the omission of these syncs. A control begins there, and only takes longer if its run is outdated.
const LATE_CONTROL_RUNS: &[(SyncPoint, usize)] = &[
    (SyncPoint::CheckpointInPlace, 34),
    (SyncPoint::FollowedSegment, 49),
    (SyncPoint::PartitionName, 67),
    (SyncPoint::RecoveredCopy, 146),
    (SyncPoint::RecoveredSegment, 21),
    (SyncPoint::ReplayedSegmentName, 38),
    (SyncPoint::SegmentName, 20),
];

/// Most histories reach these syncs, but their omission does harm only with this feature.
const CONTROL_FEATURES: &[(SyncPoint, Feature)] = &[(SyncPoint::CheckpointInPlace, FullDisk)];

/// The syncs whose omission the simulation does not notice, by the file of the test that omits them instead. Most protect against
/// what no history does, such as a later import, a reboot or corruption. Others are repeated by a sync that usually follows at once.
const FOCUSED_CONTROLS: &[(&str, &[SyncPoint])] = {
    use SyncPoint::*;
    &[
        ("src/log/tests/idempotence.rs", &[ProducerSnapshot]),
        ("src/sys/file/removal.rs", &[RemovedSegment]),
        ("src/topic/background/clock_jump.rs", &[Clocks, ClocksName]),
        ("tests/engine/transactions.rs", &[AbortedIndex]),
        ("tests/long/power_cut/evicted_handle.rs", &[EvictedSegment]),
        ("tests/long/power_cut/negative_controls.rs", &[FollowedSegmentName, ProducerIds, TopicFileRemoved]),
        (
            "tests/long/power_cut/scenarios.rs",
            &[
                CleanMark,
                CleanMarkName,
                CleanMarkRemoved,
                CleanedSegmentName,
                CreationTakenBack,
                DeferredJournal,
                LeaderEpochs,
                LeaderEpochsName,
                PartitionRenamed,
                PossibleLoss,
                RecoveredNames,
                ReplacementStep,
                SideFile,
                SideFileName,
            ],
        ),
    ]
};

/// The way in which each round of a long enumeration interrupts all sites. A kill or an error just before a sync leaves the most
/// unsynced state to the next process, and no branch does that. So these come first, and are tried in two histories.
const ROUNDS: [(Side, Interruption); 8] = [
    (Side::Before, Interruption::Kill),
    (Side::Before, Interruption::Error),
    (Side::Before, Interruption::PowerCut),
    (Side::Before, Interruption::Kill),
    (Side::After, Interruption::Error),
    (Side::After, Interruption::PowerCut),
    (Side::Before, Interruption::Error),
    (Side::After, Interruption::Kill),
];

/// For each site, the seeds that reach it, and how often they do.
type Histories = BTreeMap<Site, Vec<(u64, usize)>>;

fn scenario(seed: u64) -> Scenario {
    Scenario { seed, focus: FOCUSES[seed as usize % FOCUSES.len()], ..Scenario::default() }
}

fn unreached(histories: &Histories) -> Vec<SyncPoint> {
    SyncPoint::ALL
        .iter()
        .copied()
        .filter(|point| histories.keys().all(|site| site.sync_point() != Some(*point)))
        .collect()
}

/// Runs the first pass once for all tests. The sample ends it early, and so lacks the rarest sync points.
fn histories() -> &'static Histories {
    static HISTORIES: OnceLock<Histories> = OnceLock::new();
    HISTORIES.get_or_init(|| {
        let (mut variables, mut histories) = (Variables::read(1), Histories::new());
        let (first, is_full) = (variables.seeds.start, is_full_search() || variables.has_seeds);
        let seeds_min = FOCUSES.len() as u64 * if is_full { 4 } else { 1 };
        for seed in first..first + DISCOVERY_SEEDS_MAX {
            if first + seeds_min <= seed && (!is_full || unreached(&histories).is_empty()) {
                println!("{} seeds reach {} sites", seed - first, histories.len());
                return histories;
            }
            let report = run(scenario(seed));
            variables.judge(&report, " interrupted_syncs");
            report.sites.into_iter().for_each(|(site, count)| histories.entry(site).or_default().push((seed, count)));
        }
        panic!("no history reaches these sync points: {:?}", unreached(&histories))
    })
}

/// Each round interrupts every site once. The short search has one round, in which the ways take turns.
#[test]
fn interrupted_syncs_keep_all_promises() {
    let mut variables = Variables::read(1);
    if variables.seeds.clone().count() == 1 && variables.has_seeds {
        let report = run(Scenario { aim: variables.aim, ..scenario(variables.seeds.start) });
        variables.judge(&report, " interrupted_syncs");
        assert!(!report.has_missed_aim, "this seed does not reach THALWEG_AIM; the code may have changed since");
        return variables.assert_no_failures();
    }
    let mut sites = Vec::from_iter(histories());
    if !variables.has_seeds {
        // The short search interrupts each sync point, and each other kind of operation, only at its rarest site.
        sites.sort_by_key(|(site, reaching)| (site.step, reaching.len()));
        sites.dedup_by_key(|(site, _)| site.step);
    }
    let runs = if variables.has_seeds { variables.seeds.clone().count() } else { search_size(10, sites.len()) };
    let first = variables.seeds.start as usize; // so that consecutive ranges continue with the next rounds
    for number in first..first + runs {
        let (round, index) = (number / sites.len(), number % sites.len());
        let (site, reaching) = sites[index];
        let way = match site.step {
            Step::Other(_) => (Side::Before, Interruption::Error), // the random search kills between operations
            Step::Sync(_) if variables.has_seeds => ROUNDS[round % ROUNDS.len()],
            Step::Sync(_) => VARIANTS[index % VARIANTS.len()],
        };
        let (seed, count) = reaching[(round + index) % reaching.len()];
        // The first and the last sync at a site are often the only ones of their kind.
        let skip = [0, count - 1, 0, number % count][(round + index) % 4];
        let aim = Some(Aim::at(*site, skip, way));
        let report = run(Scenario { aim, ..scenario(seed) });
        variables.judge(&report, " interrupted_syncs");
        let is_missed = report.has_missed_aim && report.outcome.failure.is_none();
        assert!(!is_missed, "seed {seed} has not reached {site:?} again");
    }
    println!("{runs} runs have interrupted {} sites", sites.len().min(runs));
    variables.assert_no_failures();
}

/// Returns the number of a run and its failure, from the histories that reach `point`, if they omit that sync.
fn find_failure_without(point: SyncPoint) -> Option<(usize, String)> {
    let known = histories().iter().filter(|(site, _)| site.sync_point() == Some(point)).flat_map(|(_, seeds)| seeds);
    let feature = CONTROL_FEATURES.iter().find(|(other, _)| *other == point).map(|(_, feature)| feature);
    let has_feature = |seed: &u64| feature.is_none_or(|feature| scenario(*seed).focus.contains(feature));
    let known = Vec::from_iter(known.map(|(seed, _)| *seed).filter(has_feature));
    assert!(!known.is_empty(), "no suitable history reaches {point}");
    let first = LATE_CONTROL_RUNS.iter().find(|(late, _)| *late == point).map_or(0, |(_, run)| run - 1);
    (first..CONTROL_RUNS_MAX).chain(0..first).find_map(|number| {
        // After the known seeds come others with the same focus.
        let seed = known[number % known.len()] + (number / known.len() * FOCUSES.len()) as u64 * DISCOVERY_SEEDS_MAX;
        let failure = run(Scenario { omitted_sync: Some(point), ..scenario(seed) }).outcome.failure?;
        assert_eq!(run(scenario(seed)).outcome.failure, None, "seed {seed} also fails with the sync");
        Some((number + 1, failure))
    })
}

/// The long search omits each sync that has no focused control. Other searches omit only that of a commit.
#[test]
fn omitted_syncs_are_noticed() {
    let chosen = Variables::read(1).omitted;
    let is_selected = |point: &&SyncPoint| match chosen[..] {
        [] if is_long_search() => FOCUSED_CONTROLS.iter().all(|(_, points)| !points.contains(point)),
        [] => **point == SyncPoint::Commit,
        _ => chosen.contains(point),
    };
    let mut unnoticed = Vec::new();
    for point in SyncPoint::ALL.iter().filter(is_selected) {
        match find_failure_without(*point) {
            Some((runs, failure)) => println!("without {point}, run {runs} fails: {:.200}", failure.replace('\n', " ")),
            None => unnoticed.push(point),
        }
    }
    assert!(unnoticed.is_empty(), "no run fails without these syncs: {unnoticed:?}");
}

#[test]
fn focused_controls_name_their_sync_points() {
    for (file, points) in FOCUSED_CONTROLS {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)).unwrap();
        for point in *points {
            assert!(
                text.split("SyncPoint::")
                    .skip(1)
                    .any(|rest| rest.split(|c: char| !c.is_alphabetic()).next() == Some(&point.to_string())),
                "{file} does not omit {point}"
            );
        }
    }
}
