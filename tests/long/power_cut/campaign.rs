//! The randomized search: seeded workloads, each checked after many simulated power cuts.

use thalweg::simulation::{Cut, Survival, SyncPoint};

use super::crash_state::check_cut;
use super::workload::Workload;
use super::workload_kind::WorkloadKind;
use crate::random::Random;
use crate::search_size::{is_full_search, search_size};

/// Number of power cuts that are checked per workload.
const CUTS_PER_WORKLOAD: usize = 60;

/// Generates and runs the workload for `seed`.
fn run(dir: &tempfile::TempDir, seed: u64, kind: WorkloadKind, skipped_sync: Option<SyncPoint>) -> Workload {
    Workload::run(skipped_sync, &dir.path().join("data"), seed, kind, Random(seed).pick(&[10, 25, 50]))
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

/// Checks workloads with consecutive seeds from `seed`, until `count` power cuts have been checked or one fails.
pub(crate) fn search(
    seed: u64,
    count: usize,
    kind: WorkloadKind,
    skipped_sync: Option<SyncPoint>,
) -> Result<(), String> {
    // The sample spreads its few cuts over more workloads. Negative controls and reruns of a seed check every cut.
    let stride =
        if is_full_search() || skipped_sync.is_some() || std::env::var_os(super::SEED).is_some() { 1 } else { 7 };
    (seed..).take(count.div_ceil(CUTS_PER_WORKLOAD.div_ceil(stride))).try_for_each(|seed| {
        let dir = crate::temp_dir();
        let workload = run(&dir, seed, kind, skipped_sync);
        cuts(&workload, seed).into_iter().step_by(stride).try_for_each(|cut| check_cut(&workload, seed, cut))
    })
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
        let operations = run(&dir, seed, WorkloadKind::ShareGroup, None).disk.history();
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
