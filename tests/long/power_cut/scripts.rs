//! Short fixed workloads for situations that the random search rarely reaches, with a power cut at every operation.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use thalweg::simulation::{Cut, Survival};
use thalweg::{Durability, TopicConfig, TopicPartition};

use super::crash_state::check_cut;
use super::workload::Workload;
use super::workload_kind::WorkloadKind;
use crate::search_size::search_size;

/// A fixed sequence of workload steps.
type Script = fn(&mut Workload);

const SCRIPTS: [Script; 2] = [kill_with_preallocated_tail, backup_at_segment_boundary];

fn kill_with_preallocated_tail(workload: &mut Workload) {
    workload.create_topic_as("a", 1, TopicConfig::new().preallocate(true).internal_segment_bytes(2000));
    let name = TopicPartition::new("a", 0);
    for _ in 0..4 {
        workload.send_to(&name, 800);
    }
    workload.run_timers();
    workload.kill();
    workload.reopen();
    workload.flush();
    workload.send_to(&name, 10);
    workload.wait_for_acks();
    workload.flush();
}

fn backup_at_segment_boundary(workload: &mut Workload) {
    workload.create_topic_as("a", 1, TopicConfig::new().internal_segment_bytes(2000).durability(Durability::Fsync));
    let name = TopicPartition::new("a", 0);
    workload.send_to(&name, 1200);
    workload.wait_for_acks();
    workload.send_to(&name, 1200); // goes into the next segment, and is not synced
    workload.run_timers();
    workload.back_up();
    workload.wait_for_acks();
}

/// Checks a power cut at every operation of a script, with three fixed survival patterns and a random one. Returns
/// the number of states checked and the failures.
///
/// The sample checks every eleventh operation.
fn check_every_cut(script: Script) -> (usize, Vec<String>) {
    let dir = crate::temp_dir();
    let mut workload = Workload::begin(None, &dir.path().join("data"), 0, WorkloadKind::Mixed);
    let began = workload.disk.operations();
    script(&mut workload);
    let stride = search_size(11, 1);
    let end = workload.disk.operations();
    let positions: Vec<_> = (began..=end).filter(|at| (end - at).is_multiple_of(stride)).collect();
    let (states, failures) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for positions in positions.chunks(positions.len().div_ceil(2)) {
            let (workload, states, failures) = (&workload, &states, &failures);
            scope.spawn(move || {
                for at in positions {
                    let special =
                        [Survival::Nothing, Survival::Entries, Survival::Content].map(|survival| (survival, 0));
                    for (survival, seed) in special.into_iter().chain([(Survival::Some, 1)]) {
                        if !failures.lock().unwrap().is_empty() {
                            return;
                        }
                        states.fetch_add(1, Ordering::Relaxed);
                        if let Err(found) = check_cut(workload, 0, Cut { at: *at, survival, seed }) {
                            failures.lock().unwrap().push(found);
                        }
                    }
                }
            });
        }
    });
    (states.into_inner(), failures.into_inner().unwrap())
}

#[test]
fn scripted_workloads_survive_a_power_cut_at_every_operation() {
    for (number, script) in SCRIPTS.iter().enumerate() {
        let (states, failures) = check_every_cut(*script);
        println!("script {number}: {states} states");
        assert!(failures.is_empty(), "script {number}: {failures:#?}");
    }
}
