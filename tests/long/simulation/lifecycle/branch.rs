//! A branch of a run: the process ends on a copy of its disk, and the models judge what a new process finds there. The run itself is
//! frozen meanwhile, and then continues with its own disk and models.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::{self, thread};
use thalweg::simulation::{Cut, SimulatedDisk, Survived};

use super::{End, Machine, choose_survival, count_and_show_operations, show_files};
use crate::actors::Actors;
use crate::aims::Aims;
use crate::branches::Branches;
use crate::history::Moment;
use crate::models::Restart;
use crate::offline::entries;
use crate::plan::Feature;
use crate::process::Process;
use crate::random::{below, pick};

/// Runs a branch in which `process` ends now. `ending` says whether the next process has the directory after a power cut, the last
/// backup after one, or a point from a store that has lost power.
pub(crate) fn take_branch(process: &Arc<Process>, ending: Feature) {
    let cut = Cut { at: usize::MAX, survival: choose_survival(), seed: below(1 << 20) as u64 };
    let survived = if ending == Feature::LostMachines { process.store.cut(&cut) } else { process.disk.cut(&cut) };
    // No other thread runs from here on, so the models fit that state.
    if !process.may_branch(ending) {
        return;
    }
    let world = process.world();
    let (directories, restore_world) = (entries(&world.root), world.preserve());
    (*world.branches(), *world.aims()) = (Branches::exhausted(), Aims::default());
    process.note(format!("* a branch begins with {ending:?}, and {:?} survives", cut.survival));
    let frozen = Arc::clone(process);
    if let Some(failure) = scheduler::branch(move || run_branch(&frozen, ending, survived)).failure {
        count_and_show_operations(&process.disk);
        panic!("{failure}");
    }
    restore_world();
    for added in entries(&world.root).into_iter().filter(|path| !directories.contains(path)) {
        fs::remove_dir_all(added).unwrap();
    }
}

fn run_branch(frozen: &Process, ending: Feature, mut survived: Survived) {
    let [data, store] = ["data", "replica"].map(|name| frozen.new_directory(name));
    let process = frozen.crashed_copy();
    let (source, target) = match (ending, process.backup()) {
        (Feature::LostMachines, _) => (frozen.store_path.clone(), &store),
        (Feature::Restores, Some((path, taken))) => {
            process.keep_backup(data.clone(), taken);
            (path, &data)
        }
        _ => (frozen.data.clone(), &data),
    };
    assert!(survived.write(&source, target).unwrap(), "D1, D17, D37: the directory would not survive a power cut");
    let (mut disk, mut store_disk) = (SimulatedDisk::after(&survived), SimulatedDisk::new());
    if ending == Feature::LostMachines {
        std::mem::swap(&mut disk, &mut store_disk);
    } else {
        copy_directory(&frozen.store_path, &store);
    }
    show_files(&store_disk, &store);
    let clock_error = frozen.traps().clock_error;
    if clock_error != 0 {
        process.clock().jump(-clock_error, process.now());
    }

    let mut machine = Machine { is_durable: true, ..Machine::new(frozen.world(), (disk, data), (store_disk, store)) };
    if ending == Feature::PowerCuts {
        process.models().restart(&Restart {
            at: process.now(),
            started: process.start,
            stopped: process.phase_start(),
            keeps_changes_before: Moment::NEVER,
            undoes_changes_after: Moment::NEVER,
            is_power_cut: true,
            is_after_close: false,
        });
        process.faults().end_process(true);
    } else {
        machine.end_process(&process, ending, End::default());
    }
    thread::sleep(Duration::from_millis(1)); // a lost job and its successor must not have the same time (D27)
    match below(16) {
        0 => machine.run_process(None, 1, false), // only this shows that all work is still done
        1 => {
            machine.run_process(Some(pick(&[Feature::PowerCuts, Feature::Kills])), 1, false);
            machine.audit();
        }
        _ => machine.audit(),
    }
}

impl Machine {
    /// Opens the directory, and compares its state with the models.
    fn audit(&mut self) {
        let process = self.start_process(true);
        let broker = self.open_and_check(&process, true).expect("D14: the directory does not open");
        let actors = Actors::prepare(&process, &broker, true);
        actors.audit_all();
        process.crash();
        let _ = broker.shutdown(); // ends the threads of a dead process
        drop(actors);
        self.release(&process, Some(broker));
    }
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for path in entries(from) {
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() { copy_directory(&path, &target) } else { _ = fs::copy(&path, &target).unwrap() }
    }
}
