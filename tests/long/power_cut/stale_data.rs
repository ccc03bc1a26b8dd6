//! Power cuts that bring back old file names or stale data. Each search has a negative control which shows that it
//! detects the fault.

use std::fs;
use std::path::Path;

use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{BrokerConfig, Durability, TopicConfig};

use super::compacted;
use super::scenario::{CrashedDirectory, Scenario, read, send};
use crate::search_size::search_size;

#[test]
fn compacted_log_keeps_its_records_when_power_cut_restores_old_file_names() {
    search_compactions(|_| {}, search_size(7, 1)).unwrap();
    let lost = search_compactions(delete_leftovers_by_name, 1);
    assert!(lost.is_err(), "the search should detect a recovery that decides by file names alone");
}

/// Cuts the power throughout the second of two compactions, checking every `stride`th state. `prepare` runs on the
/// partition's directory before each open.
fn search_compactions(prepare: fn(&Path), stride: usize) -> Result<(), String> {
    let scenario = Scenario::begin(None);
    let broker = scenario.open();
    compacted::create_topic(&broker, 300);
    compacted::send(&broker, &["a1", "a2", "a3", "b1", "a4", "a5", "a6", "c1", "a7", "f1", "a8", "a9", "g1"]);
    broker.compact_now().unwrap();
    compacted::send(&broker, &["c2", "a1", "a2", "c3", "a3", "a4", "d1", "e1", "e2"]);
    let (sent, expected) = (scenario.now(), compacted::latest(&broker)?);
    assert!(broker.compact_now().unwrap().records_removed > 0);
    scenario.disk.kill_broker(broker);
    let cuts = (sent..=scenario.now()).flat_map(|at| (0..5).map(move |seed| (at, at as u64 * 5 + seed)));
    for (at, seed) in cuts.step_by(stride) {
        let (cut, dir) = (Cut { at, survival: Survival::OldNames, seed }, crate::temp_dir());
        let mut survived = scenario.disk.cut(&cut);
        survived.write(&scenario.data, dir.path()).unwrap();
        prepare(&dir.path().join("t-0"));
        let after = CrashedDirectory { at, disk: SimulatedDisk::after(&survived), data: dir.path().to_owned() };
        compacted::check_latest_values(&after, &expected).map_err(|failure| format!("{cut}: {failure}"))?;
    }
    Ok(())
}

/// Applies Kafka's recovery rule: deletes every `.cleaned` file, and every `.swap` file from the first `.cleaned` one
/// onward.
fn delete_leftovers_by_name(dir: &Path) {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let has_suffix = |path: &Path, suffix: &str| path.extension().is_some_and(|found| found == suffix);
    let uncommitted = paths.iter().skip_while(|path| !has_suffix(path, "cleaned"));
    for path in uncommitted.filter(|path| has_suffix(path, "cleaned") || has_suffix(path, "swap")) {
        fs::remove_file(path).unwrap();
    }
}

#[test]
fn records_lost_in_one_power_cut_do_not_reappear_after_a_second_power_cut() {
    for (mode, reopens) in [(Durability::Os, false), (Durability::Interval, true)] {
        search_second_cuts(mode, reopens, None).unwrap();
    }
    let revived = search_second_cuts(Durability::Os, false, Some(SyncPoint::RecoveredSegment)).unwrap_err();
    assert!(revived.contains("old"), "{revived}");
}

/// The first cut keeps the data of unsynced appends but not the file length. The second one hits the appends that replace them.
fn search_second_cuts(mode: Durability, reopens: bool, skipped_sync: Option<SyncPoint>) -> Result<(), String> {
    let mut scenario = Scenario::begin(None);
    scenario.create_log(TopicConfig::new().durability(mode), &["synced"]);
    let broker = scenario.open();
    for number in 0..6 {
        send(&broker, &format!("old {number}"))?;
    }
    let at = scenario.now();
    scenario.disk.kill_broker(broker);
    let seeds = if skipped_sync.is_some() { 24 } else { search_size(6, 24) }; // a negative control stops at its first failure
    for seed in 0..seeds {
        let dir = crate::temp_dir();
        let mut survived = scenario.disk.cut(&Cut { at, survival: Survival::Some, seed });
        survived.write(&scenario.data, dir.path()).unwrap();
        let disk = SimulatedDisk::after(&survived);
        if let Some(point) = skipped_sync {
            disk.switch_off(point);
        }
        let open = || disk.open_broker(dir.path(), BrokerConfig::new()).unwrap();
        if reopens {
            open().close().unwrap();
        }
        let broker = open();
        for number in 0..6 {
            send(&broker, &format!("new {number}"))?;
        }
        let (sent, at) = (read(&broker)?, disk.operations());
        disk.kill_broker(broker);
        for survival in [Survival::Lengths, Survival::Some] {
            let again = crate::temp_dir();
            disk.cut(&Cut { at, survival, seed }).write(dir.path(), again.path()).unwrap();
            let found =
                read(&CrashedDirectory { at, disk: SimulatedDisk::new(), data: again.path().to_owned() }.open()?)?;
            if !sent.starts_with(&found) {
                return Err(format!("seed {seed}, {survival:?}: {found:?}"));
            }
        }
    }
    Ok(())
}
