//! The course of a run: processes that end in random ways, and a last one in which all work must finish.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg::replica::{Replica, RestoreOptions};
use thalweg::scheduler::{self, reach, thread};
use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, BrokerConfig};

use crate::actors::{Actors, faults, replica};
use crate::devices::{self, CrashPoint};
use crate::history::Moment;
use crate::models::faults::Need;
use crate::models::{Restart, Span};
use crate::offline::{self, LinkedCopy};
use crate::plan::Feature;
use crate::process::{Phase, Process, World};
use crate::random::{below, millis, one_in, pick};

/// The number of calls that the actors make in a run, apart from audits.
const CALLS: usize = 250;

/// The syncs that show that a run has reached a rare path.
pub(crate) const RARE_SYNCS: [(SyncPoint, &str); 13] = [
    (SyncPoint::ReplayedSegment, "a journal is replayed"),
    (SyncPoint::DeferredJournal, "the replay of a journal is deferred"),
    (SyncPoint::CutSegment, "recovery truncates a log"),
    (SyncPoint::CleanedSegment, "a segment is rewritten"),
    (SyncPoint::EvictedSegment, "an unsynced segment is evicted"),
    (SyncPoint::RecoveredEnds, "a group is unavailable after a crash"),
    (SyncPoint::RecoveredCopy, "recovery replaces a segment with a copy"),
    (SyncPoint::UnsharedSegment, "a linked segment is copied"),
    (SyncPoint::UnsharedSegmentName, "the copy of a linked segment gets its name"),
    (SyncPoint::FollowedSegment, "a read-only broker syncs a segment"),
    (SyncPoint::FollowedSegmentName, "a read-only broker syncs a name"),
    (SyncPoint::Repair, "a repair writes a file"),
    (SyncPoint::RepairName, "a repair renames a file"),
];

/// A disk, and the place of a directory on it.
type Directory = (SimulatedDisk, PathBuf);

/// The disk, and the place of the data directory on it.
struct Machine {
    world: Arc<World>,
    disk: SimulatedDisk,
    data: PathBuf,
    /// The replica, which is on another machine.
    store: Directory,
    linked_copy: Option<LinkedCopy>,
    /// Whether the last process has ended without a successful close.
    needs_recovery: bool,
    disabled_syncs: &'static [SyncPoint],
}

/// How a process has ended.
#[derive(Default)]
struct End {
    is_closed: bool,
    lacked_partition: bool,
    /// The directory with which another machine has taken over the replica.
    successor: Option<Directory>,
}

pub(crate) fn run(world: Arc<World>, disabled_syncs: &'static [SyncPoint]) {
    let (plan, data) = (Arc::clone(&world.environment.plan), world.root.join("data"));
    let store = (SimulatedDisk::new(), world.root.join("replica"));
    std::fs::create_dir(&store.1).unwrap();
    let disk = SimulatedDisk::new();
    let mut machine = Machine { world, disk, data, store, linked_copy: None, needs_recovery: false, disabled_syncs };
    scheduler::lower_caps(plan.lowered_caps_eighths);
    // The schedule moves its entries at the end of an hour, which is 2,800 seconds away.
    scheduler::move_wall_clock(pick(&[0, 2_795_000, 2_799_000, 2_799_500]));
    for (index, ending) in plan.endings.iter().enumerate() {
        machine.run_process(Some(*ending), 1 + below(2 * CALLS / plan.endings.len()), 0 < index);
        thread::sleep(millis(&[1, 1, 500, 20_000]));
        if one_in(4) && matches!(ending, Feature::Kills | Feature::PowerCuts) {
            machine.crash_during_recovery(*ending);
        }
    }
    machine.run_process(None, if plan.endings.is_empty() { CALLS } else { 1 + below(40) }, false);
    machine.verify_replica();
    machine.replace_disk(SimulatedDisk::new());
}

impl Machine {
    fn start_process(&self) -> Arc<Process> {
        self.disk.restart();
        self.disabled_syncs.iter().for_each(|point| self.disk.switch_off(*point));
        if self.world.environment.plan.has_small_background_sizes {
            self.disk.shrink_background_sizes();
        }
        if self.world.environment.plan.has_write_maps {
            self.disk.enable_write_maps();
        }
        self.mount_store();
        let process = Process::new(&self.world, &self.disk, &self.store.0, &self.data);
        devices::attach(&process);
        process
    }

    fn mount_store(&self) {
        self.store.0.restart();
        replica::heal_store(&self.store.0);
        self.disk.set_replica_disk(&self.store.0);
    }

    fn config(&self, has_successor: bool) -> BrokerConfig {
        let plan = &self.world.environment.plan;
        let config = plan.broker_config(has_successor);
        if plan.has(Feature::Replica) { config.replica_url(&self.store.1) } else { config }
    }

    fn open(&self, process: &Process, has_successor: bool) -> Option<Broker> {
        let open = || self.disk.open_broker_with_threads(&self.data, self.config(has_successor));
        process.open(Need::Everything, "* open the broker", open)
    }

    /// Returns the replica as `disk` sees it.
    fn replica_for(&self, disk: &SimulatedDisk) -> Replica {
        disk.set_replica_disk(&self.store.0);
        disk.open_replica(&self.config(false)).unwrap()
    }

    /// Checks that every kept point has its objects, and that the newest one restores.
    fn verify_replica(&self) {
        if !self.world.environment.plan.has(Feature::Replica) {
            return;
        }
        self.mount_store();
        let replica = self.replica_for(&SimulatedDisk::new());
        if let Some(oldest) = replica.points().unwrap().first() {
            assert_eq!(replica.verify_deep(&self.world.root).unwrap().problems, [""; 0], "D37: the replica is damaged");
            (1 < oldest.epoch || 0 < oldest.number).then(|| reach("a point expires"));
        }
    }

    /// Restores on a new machine, which takes over the replica. While the store has faults, that can take several attempts.
    fn restore(&self, process: &Process, options: &RestoreOptions) -> Directory {
        let (disk, data) = (SimulatedDisk::new(), process.new_directory("data"));
        process.note(format!("* another machine restores with {options:?}"));
        loop {
            let start = process.now();
            match self.replica_for(&disk).restore_if_missing(&data, options) {
                Ok(restored) => break restored.map(|_| (disk, data)).expect("D37, D39: a restore finds no point"),
                Err(error) => assert!(process.models().replica.has_failed_since(start), "D39: {error}"),
            }
            thread::sleep(Duration::from_millis(500));
        }
    }

    /// Continues on a new machine, from the newest point or from that of an earlier flush. Returns when that point was taken.
    fn lose_machine(&mut self, process: &Process, successor: Option<Directory>) -> Span {
        let flushes = process.flushes();
        let newest = Span { start: flushes[flushes.len() - 1].1.start, end: Moment::NEVER };
        let (time, earlier) = pick(&flushes);
        let is_kept = !process.clock().has_jumped_since(Moment::default())
            && process.now().time < earlier.start.time + process.plan.replica_retention;
        let (directory, taken) = match successor {
            Some(successor) => (successor, newest),
            None if is_kept && one_in(2) => (self.restore(process, &RestoreOptions::new().at(time)), earlier),
            None => (self.restore(process, &RestoreOptions::new()), newest),
        };
        reach(if taken.end == Moment::NEVER { "the newest point is restored" } else { "an earlier point is restored" });
        self.replace_disk(directory.0);
        self.data = directory.1;
        taken
    }

    fn cut_power_of_store(&mut self, process: &Process) {
        let cut = Cut { at: self.store.0.operations(), survival: pick(Survival::ALL), seed: below(1 << 20) as u64 };
        process.note(format!("* the store's power {cut}"));
        let (mut survived, path) = (self.store.0.cut(&cut), process.new_directory("replica"));
        if 0 < cut.at && survived.write(&self.store.1, &path).unwrap() {
            self.store = (SimulatedDisk::after(&survived), path);
            show_files(&self.store.0, &self.store.1);
        }
    }

    /// Runs a process that ends as `ending` says after `calls` calls. Without an ending, it finishes all work and closes.
    fn run_process(&mut self, ending: Option<Feature>, calls: usize, may_lack_partition: bool) {
        let process = self.start_process();
        let lacked_partition = may_lack_partition && process.plan.sometimes(Feature::UnavailablePartitions, 2);
        if lacked_partition {
            faults::make_partition_unreadable(&process);
        }
        let broker = self.open(&process, ending.is_some()).expect("D14, D16: the directory does not open");
        process.models().replica.on_open(process.now());
        let recovery = broker.recovery();
        assert!(lacked_partition || recovery.failed.is_empty(), "D14: a partition does not open: {recovery}");
        assert!(recovery.possible_losses.is_empty(), "D14: a crash is reported as a possible loss: {recovery}");
        if process.plan.has_logs && !lacked_partition && self.needs_recovery {
            offline::check_durable_records(&process, &self.disk, &self.data);
        }
        let (actors, mut end) = (Actors::prepare(&process, &broker, ending.is_some()), End::default());
        thread::scope(|scope| {
            let load = actors.start(scope);
            // A crash right after a call shows whether the call has returned before its sync.
            let awaits_return = one_in(3);
            process.wait_for_calls(calls, awaits_return);
            let delay = process.plan.sync_time * pick(&[0, 1, 2, 3, 5, 8, 20]) / 2;
            thread::sleep(if awaits_return { Duration::from_micros(1) } else { delay });
            match ending {
                Some(Feature::Closes) => return end.is_closed = actors.close(),
                Some(Feature::LostMachines)
                    if process.plan.has(Feature::Takeovers) && !process.flushes().is_empty() =>
                {
                    end.successor = Some(actors.during_takeover(|| self.restore(&process, &RestoreOptions::new())));
                    process.crash();
                }
                Some(_) if awaits_return || one_in(3) => process.crash(),
                Some(_) => process.crash_at(CrashPoint { waits_for_rare_operation: !one_in(3), after: below(8) }),
                None => {
                    process.note("* the load and the faults stop");
                    process.enter(Phase::Settling);
                    load.into_iter().for_each(|actor| actor.join().unwrap());
                    actors.settle();
                    assert!(actors.close(), "the last close fails");
                }
            }
            let _ = broker.shutdown(); // ends the threads of a dead process
        });
        drop(actors);
        drop(broker);
        devices::detach(&process);
        self.linked_copy.take().inspect(|copy| copy.check_is_unchanged());
        match ending {
            Some(ending) => self.end_process(&process, ending, End { lacked_partition, ..end }),
            None if process.plan.has_logs => {
                process.models().logs.confirm_close();
                offline::check_durable_records(&process, &self.disk, &self.data);
            }
            None => {}
        }
    }

    fn crash_during_recovery(&mut self, ending: Feature) {
        let process = self.start_process();
        process.traps().sync_time = Some(Duration::from_millis(1));
        if process.plan.sometimes(Feature::IoErrors, 2) {
            process.traps().aimed_fault = Some((OperationKind::Sync, None, Fault::of(OperationKind::Sync)));
        }
        thread::scope(|scope| {
            let opening = scope.spawn(|| self.open(&process, true));
            thread::sleep(Duration::from_micros(below(20_000) as u64));
            process.crash();
            if opening.join().unwrap().is_none() {
                reach("a crash interrupts recovery");
            }
        });
        devices::detach(&process);
        self.end_process(&process, ending, End::default());
    }

    /// Leaves the directory as `ending` does, and tells the models what may have been lost.
    fn end_process(&mut self, process: &Process, ending: Feature, end: End) {
        let (plan, End { is_closed, lacked_partition, successor }) = (&process.plan, end);
        let (at, mut restored, mut survival) = (process.now(), None, None);
        self.disk.restart();
        self.needs_recovery = !is_closed;
        faults::stop(process);
        let store_loses_power = plan.has(Feature::Replica) && plan.sometimes(Feature::StoreFaults, 2);
        if store_loses_power {
            self.cut_power_of_store(process);
        }
        self.mount_store();
        if store_loses_power || one_in(plan.endings.len() + 1) {
            self.verify_replica();
        }
        if ending == Feature::LostMachines && !process.flushes().is_empty() {
            (restored, survival) = (Some(self.lose_machine(process, successor)), Some(Survival::Nothing));
        } else if let Some((path, taken)) = process.backup().filter(|_| ending == Feature::Restores) {
            process.note("* restore the last backup");
            reach("a backup is restored");
            (self.data, restored, survival) = (path, Some(taken), Some(Survival::Nothing));
        } else if ending == Feature::PowerCuts || is_closed && !lacked_partition && one_in(2) {
            survival = Some(if one_in(3) { Survival::Nothing } else { pick(Survival::ALL) });
        }
        let restart = Restart {
            at,
            started: process.start,
            stopped: process.phase_start(),
            keeps_changes_before: restored
                .map_or(Moment::NEVER, |taken| offline::check_copy(process, &self.data, taken)),
            undoes_changes_after: restored.map_or(Moment::NEVER, |taken| taken.end),
            is_power_cut: survival.is_some() && restored.is_none(),
            is_after_close: is_closed,
        };
        // Only a new disk makes the partition readable again.
        let survival = survival.or(lacked_partition.then_some(Survival::Everything));
        let has_rebooted = survival.is_some_and(|survival| self.cut_power(process, survival));
        if restored.is_some() && ending == Feature::Restores && plan.has(Feature::Replica) {
            self.replica_for(&self.disk).take_over(&self.data).unwrap();
        }
        let is_intact = !lacked_partition && !process.faults().may_have_dropped_cache(Need::Everything);
        process.models().restart(&restart);
        process.faults().end_process(has_rebooted);
        if is_intact {
            self.use_closed_directory(process, is_closed);
        }
    }

    /// Does what an operator may do while no process is running.
    fn use_closed_directory(&mut self, process: &Process, is_closed: bool) {
        if one_in(4 + 2 * process.plan.endings.len()) {
            offline::check_needs_no_repair(&self.disk, &self.data);
        }
        if is_closed && process.plan.sometimes(Feature::Repairs, 2) {
            // The new disk has not read the files yet, so it takes the damage for their durable content.
            if self.cut_power(process, Survival::Everything)
                && offline::damage_and_repair(process, &self.disk, &self.data)
            {
                self.cut_power(process, pick(Survival::ALL));
            }
        } else if is_closed && process.plan.sometimes(Feature::LinkedCopies, 2) {
            self.linked_copy = Some(LinkedCopy::new(&self.data, &process.new_directory("links")));
        }
    }

    /// Returns whether the directory is on a new disk, which is the case unless the old one has never seen it.
    fn cut_power(&mut self, process: &Process, survival: Survival) -> bool {
        let cut = Cut { at: count_and_show_operations(&self.disk), survival, seed: below(1 << 20) as u64 };
        process.note(format!("* power {cut}"));
        if cut.at == 0 {
            return false;
        }
        let (mut survived, data) = (self.disk.cut(&cut), process.new_directory("data"));
        assert!(survived.write(&self.data, &data).unwrap(), "the directory has not survived");
        self.data = data;
        self.replace_disk(SimulatedDisk::after(&survived));
        true
    }

    fn replace_disk(&mut self, disk: SimulatedDisk) {
        for (_, path) in RARE_SYNCS.iter().filter(|(point, _)| 0 < self.disk.count(*point)) {
            reach(path);
        }
        self.disk = disk;
    }
}

/// Shows a new disk the files in `dir`. Its next power cut would lose those that nothing has opened, such as the packs of no point.
fn show_files(disk: &SimulatedDisk, dir: &Path) {
    let paths: BTreeSet<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    for path in paths {
        if path.is_dir() { show_files(disk, &path) } else { disk.sync_elsewhere(&path).unwrap() }
    }
}

/// Locks the disk once in either case, so that showing the history does not change the schedule.
#[expect(clippy::print_stdout, reason = "the history was asked for")]
fn count_and_show_operations(disk: &SimulatedDisk) -> usize {
    if std::env::var_os("THALWEG_SHOW").is_none_or(|shown| shown != "history") {
        return disk.operations();
    }
    disk.history().iter().enumerate().inspect(|(index, operation)| println!("operation {index}: {operation}")).count()
}
