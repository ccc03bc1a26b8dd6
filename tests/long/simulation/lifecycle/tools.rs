//! What an operator does between two processes: restores and repairs. They are interrupted like a process, and then repeated.

use std::path::Path;
use std::time::Duration;

use thalweg::replica::RestoreOptions;
use thalweg::scheduler::{reach, thread};
use thalweg::simulation::{SimulatedDisk, Survival};
use thalweg::{BrokerConfig, RepairOptions};

use super::{Machine, choose_cut, choose_survival, show_files};
use crate::aims::{Activity, Interruption};
use crate::devices::run_tool;
use crate::history::Moment;
use crate::models::Span;
use crate::offline::{self, Damage, LinkedCopy, entries};
use crate::plan::Feature;
use crate::process::Process;
use crate::random::{one_in, pick};

impl Machine {
    /// Restores on a new machine, which takes over the replica. That can take several attempts.
    pub(super) fn restore(&self, process: &Process, options: &RestoreOptions) -> Machine {
        let directory = (SimulatedDisk::new(), process.new_directory("data"));
        let mut new = Machine::new(&self.world, directory, self.store.clone());
        process.note(format!("* another machine restores with {options:?}"));
        let mut was_interrupted = false;
        loop {
            let (start, replica) = (process.now(), self.replica_for(&new.disk));
            let restore = || replica.restore_if_missing(&new.data, options);
            let (restored, interruption) = run_tool(&self.world, &new.disk, Activity::Restore, restore);
            match restored {
                _ if interruption == Some(Interruption::PowerCut) => _ = new.cut_power(process, choose_survival()),
                Ok(Some(_)) if interruption != Some(Interruption::Kill) => return Machine { is_durable: true, ..new },
                Ok(None) if was_interrupted => {
                    reach("an interrupted restore is complete");
                    return new;
                }
                _ if interruption.is_some() => {}
                Ok(_) => panic!("D37, D39: a restore finds no point"),
                Err(error) => assert!(process.models().replica.has_failed_since(start), "D39: {error}"),
            }
            was_interrupted |= interruption.is_some() || process.models().replica.has_failed_since(start);
            thread::sleep(Duration::from_millis(500));
        }
    }

    /// Continues on a new machine, from the newest point or from that of an earlier flush. Returns when that point was taken.
    pub(super) fn lose_machine(&mut self, process: &Process, successor: Option<Box<Machine>>) -> Span {
        let flushes = process.flushes();
        let newest = Span { start: flushes[flushes.len() - 1].1.start, end: Moment::NEVER };
        let (time, earlier) = pick(&flushes);
        let is_kept = !process.clock().has_jumped_since(Moment::default())
            && process.now().time < earlier.start.time + process.plan.times.replica_retention;
        let (new, taken) = match successor {
            Some(successor) => (*successor, newest),
            None if is_kept && one_in(3) => (self.restore(process, &RestoreOptions::new().at(time)), earlier),
            None => (self.restore(process, &RestoreOptions::new()), newest),
        };
        reach(if taken.end == Moment::NEVER { "the newest point is restored" } else { "an earlier point is restored" });
        (self.disk, self.data, self.is_durable) = (new.disk, new.data, new.is_durable);
        taken
    }

    /// Continues with what an interrupted backup has left at `target`, if that exists. Nothing else that it has left may open (D17).
    pub(super) fn use_unfinished_backup(&mut self, process: &Process, target: &Path, ending: Feature) -> bool {
        let prefix = format!("{}.", target.display());
        for staged in entries(&self.world.root).iter().filter(|path| path.to_str().unwrap().starts_with(&prefix)) {
            let opened = SimulatedDisk::new().open_broker(staged, BrokerConfig::new());
            assert!(opened.is_err(), "D17: an incomplete backup opens");
        }
        if ending == Feature::PowerCuts {
            let (cut, data) = (choose_cut(&self.disk, choose_survival()), process.new_directory("data"));
            let mut survived = self.disk.cut(&cut);
            if !survived.write(target, &data).unwrap() {
                return false;
            }
            (self.disk, self.data) = (SimulatedDisk::after(&survived), data);
        } else if target.exists() {
            (self.data, self.is_durable) = (target.to_owned(), false);
        } else {
            return false;
        }
        process.note("* continue with the interrupted backup");
        reach("an interrupted backup is complete");
        true
    }

    /// Does what an operator may do while no process is running.
    pub(super) fn use_closed_directory(&mut self, process: &Process, is_closed: bool) {
        if one_in(4 + 2 * process.plan.endings.len()) {
            offline::check_needs_no_repair(&self.disk, &self.data);
        }
        if is_closed && process.plan.sometimes(Feature::Repairs, 2) {
            // The new disk has not read the files yet, so it takes the damage for their durable content.
            if self.cut_power(process, Survival::Everything)
                && let Some(damage) = Damage::flip_bit(process, &self.data)
            {
                self.repair(process, &damage);
                self.cut_power(process, choose_survival());
            }
        } else if process.plan.sometimes(Feature::LinkedCopies, if is_closed { 1 } else { 6 }) {
            self.linked_copy = Some(LinkedCopy::new(&self.data, &process.new_directory("links")));
            process.models().jobs.on_linked_copy();
        }
    }

    fn repair(&mut self, process: &Process, damage: &Damage) {
        let options = RepairOptions::new().drop_damaged(true);
        show_files(&self.disk, &self.data);
        damage.check_is_reported(&self.disk, &self.data);
        let preview = self.disk.repair(&self.data, &options.clone().dry_run(true)).unwrap();
        damage.drop_lost_records(process, &preview);
        let mut was_interrupted = false;
        loop {
            let repair = || self.disk.repair(&self.data, &options);
            let (report, interruption) = run_tool(&self.world, &self.disk, Activity::Repair, repair);
            match interruption {
                Some(Interruption::PowerCut) => {
                    self.cut_power(process, choose_survival());
                    show_files(&self.disk, &self.data);
                }
                Some(Interruption::Kill) => {}
                Some(Interruption::Error) if !report.as_ref().is_ok_and(|report| report.left.is_empty()) => {}
                Some(Interruption::Error) | None => {
                    let report = report.expect("D14: a repair fails");
                    let is_as_previewed = preview.lost == report.lost || was_interrupted;
                    assert!(
                        report.left.is_empty() && is_as_previewed,
                        "D14: the preview is {preview}, and the repair {report}"
                    );
                    return reach("a damaged batch is dropped");
                }
            }
            was_interrupted = true;
        }
    }
}
