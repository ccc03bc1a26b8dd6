//! The randomized search: seeded workloads, each checked after many simulated power cuts.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use thalweg::simulation::{Cut, Survival, SyncPoint};

use super::crash_state::check_cut;
use super::workload::Workload;
use super::workload_kind::WorkloadKind;
use crate::random::Random;
use crate::search_size::{is_full_search, search_size};

/// Number of worker threads.
const WORKERS: usize = 2;

/// Number of power cuts that are checked per workload.
const CUTS_PER_WORKLOAD: usize = 60;

/// The counters and failures of a search.
#[derive(Default)]
pub(crate) struct SearchResult {
    pub(crate) states: AtomicUsize,
    pub(crate) workloads: AtomicUsize,
    pub(crate) operations: AtomicUsize,
    pub(crate) failures: Mutex<Vec<String>>,
}

/// Restricts a search to one workload kind, and optionally disables one sync point.
pub(crate) type SearchRestriction = Option<(Option<SyncPoint>, WorkloadKind)>;

/// Generates and runs the workload for `seed`.
pub(crate) fn run(dir: &tempfile::TempDir, seed: u64, control: SearchRestriction) -> Workload {
    let mut random = Random(seed);
    let kind = if random.percent(40) { WorkloadKind::Mixed } else { random.pick(&WorkloadKind::ALL) };
    let kind = control.map_or(kind, |(_, kind)| kind);
    let steps = if kind == WorkloadKind::Large { 6 } else { random.pick(&[10, 25, 50]) };
    Workload::run(control.and_then(|(point, _)| point), &dir.path().join("data"), seed, kind, steps)
}

/// Chooses the power cuts for a workload. Some are at random operations, and some directly after an acknowledgement.
fn cuts(workload: &Workload, seed: u64) -> Vec<Cut> {
    let mut random = Random(seed.wrapping_mul(31));
    let operations = workload.disk.operations();
    let promises = workload.model.ack_positions();
    let pick_position = |random: &mut Random| match random.below(10) {
        0..3 if !promises.is_empty() => random.pick(&promises),
        3 if !promises.is_empty() => random.pick(&promises).saturating_sub(random.below(4)), // or just before it
        4 => operations,
        _ => random.below(operations + 1),
    };
    let mut positions: Vec<_> = (0..CUTS_PER_WORKLOAD).map(|_| pick_position(&mut random)).collect();
    positions.sort_unstable();
    let survival = |random: &mut Random| if random.percent(50) { Survival::Some } else { random.pick(Survival::ALL) };
    positions.into_iter().map(|at| Cut { at, survival: survival(&mut random), seed: random.next() }).collect()
}

/// Checks workloads with consecutive seeds from `seed`, until `states` power cuts have been checked or one fails.
pub(crate) fn search(seed: u64, states: usize, control: SearchRestriction) -> SearchResult {
    let (outcome, next) = (SearchResult::default(), AtomicU64::new(seed));
    // The sample spreads its few cuts over more workloads. Negative controls and reruns of a seed check every cut.
    let is_negative_control = control.is_some_and(|(point, _)| point.is_some());
    let stride = if is_full_search() || is_negative_control || std::env::var_os(super::SEED).is_some() { 1 } else { 7 };
    let is_finished =
        || outcome.states.load(Ordering::Relaxed) >= states || !outcome.failures.lock().unwrap().is_empty();
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while !is_finished() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let dir = crate::temp_dir();
                    let workload = run(&dir, seed, control);
                    outcome.workloads.fetch_add(1, Ordering::Relaxed);
                    outcome.operations.fetch_add(workload.disk.operations(), Ordering::Relaxed);
                    for cut in cuts(&workload, seed).into_iter().step_by(stride) {
                        if is_finished() {
                            break;
                        }
                        outcome.states.fetch_add(1, Ordering::Relaxed);
                        if let Err(failure) = check_cut(&workload, seed, cut) {
                            outcome.failures.lock().unwrap().push(failure);
                        }
                    }
                }
            });
        }
    });
    outcome
}

#[test]
fn acknowledged_writes_survive_power_cuts() {
    let (seed, states) = (super::env_number(super::SEED, 1), super::cuts() as usize);
    println!("{}={seed}", super::SEED);
    #[expect(clippy::disallowed_methods, reason = "measures the test's own duration, not engine time")]
    let began = Instant::now();
    let outcome = search(seed, states, None);
    let (states, workloads) = (outcome.states.into_inner(), outcome.workloads.into_inner());
    let elapsed = began.elapsed().as_secs_f64();
    println!(
        "{states} states of {workloads} workloads with {} operations in {elapsed:.1} s: {:.0} states/s",
        outcome.operations.into_inner(),
        states as f64 / elapsed
    );
    let wrong = outcome.failures.into_inner().unwrap();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Masks the random ids in the names of backup staging directories, deleted partitions and journal markers.
fn without_ids(text: &str) -> String {
    const ID_LEN: usize = 32;
    let is_id = |part: &str| part.len() == ID_LEN && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let text = text.split_once("/version-2.").or(text.split_once(".journal/topic-")).map_or(text, |(before, _)| before);
    let parts = text.split_inclusive(['.', '-']);
    parts.map(|part| if is_id(&part[..part.len() - 1]) { "?" } else { part }).collect()
}

/// Workloads must be deterministic, so that a failure can be reproduced from its seed.
#[test]
fn same_seed_produces_same_disk_operations() {
    let history = |seed| {
        let dir = crate::temp_dir();
        let operations = run(&dir, seed, None).disk.history();
        let text = |operation: &thalweg::simulation::Operation| {
            let text = operation.to_string().replace(&dir.path().display().to_string(), "");
            without_ids(&text)
        };
        operations.iter().map(text).collect::<Vec<_>>()
    };
    for seed in [0, 1, 2, 5].into_iter().take(search_size(2, 4)) {
        let (one, other) = (history(seed), history(seed));
        let differs = one.iter().zip(&other).position(|(one, other)| one != other);
        assert_eq!(differs, None, "seed {seed}: {:?} {:?}", differs.map(|at| &one[at]), differs.map(|at| &other[at]));
        assert!(one.len() == other.len() && one.len() > 50);
    }
}
