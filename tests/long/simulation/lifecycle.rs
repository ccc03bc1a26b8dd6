//! The course of a run: processes that end in random ways, and a last one in which all work must finish.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thalweg::replica::{Replica, RestoreOptions};
use thalweg::scheduler::{self, thread};
use thalweg::simulation::{Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, BrokerConfig};

use crate::actors::replica::heal_store;
use crate::actors::{Actors, faults};
use crate::history::Moment;
use crate::models::{Restart, Span};
use crate::plan::{ENDINGS, Feature};
use crate::process::{Phase, Process, World};
use crate::random::{below, millis, one_in, pick};

/// The number of calls that the actors make in a run, apart from audits.
const CALLS: usize = 200;

/// The syncs that show that a run has reached a rare path.
pub(crate) const RARE_SYNCS: [(SyncPoint, &str); 6] = [
    (SyncPoint::ReplayedSegment, "a journal is replayed"),
    (SyncPoint::DeferredJournal, "the replay of a journal is deferred"),
    (SyncPoint::CutSegment, "recovery truncates a log"),
    (SyncPoint::CleanedSegment, "a segment is rewritten"),
    (SyncPoint::EvictedSegment, "an unsynced segment is evicted"),
    (SyncPoint::RecoveredEnds, "a group is unavailable after a crash"),
];

/// The disk, and the place of the data directory on it.
struct Machine {
    world: Arc<World>,
    disk: SimulatedDisk,
    data: PathBuf,
    /// The disk of the replica, which is on another machine, and its place there.
    store: (SimulatedDisk, PathBuf),
    /// Whether the page cache may have lost data since the last boot.
    has_had_io_errors: bool,
    disabled_syncs: &'static [SyncPoint],
}

pub(crate) fn run(world: Arc<World>, disabled_syncs: &'static [SyncPoint]) {
    let endings: Vec<_> = (0..=below(3)).filter_map(|_| world.plan.pick(ENDINGS)).collect();
    let data = world.root.join("data");
    let store = (SimulatedDisk::new(), world.root.join("replica"));
    std::fs::create_dir(&store.1).unwrap();
    let mut machine =
        Machine { world, disk: SimulatedDisk::new(), data, store, has_had_io_errors: false, disabled_syncs };
    // The schedule moves its entries at the end of an hour, which is 2,800 seconds away.
    scheduler::move_wall_clock(pick(&[0, 2_795_000, 2_799_000, 2_799_500]));
    for (index, ending) in endings.iter().enumerate() {
        machine.run_process(Some(*ending), 1 + below(2 * CALLS / endings.len()), 0 < index);
        thread::sleep(millis(&[1, 1, 500, 20_000]));
        if one_in(4) && matches!(ending, Feature::Kills | Feature::PowerCuts) {
            machine.crash_during_recovery(*ending);
        }
    }
    machine.run_process(None, if endings.is_empty() { CALLS } else { 1 + below(40) }, false);
    machine.verify_replica();
    machine.replace_disk(SimulatedDisk::new());
}

impl Machine {
    fn start_process(&self) -> Arc<Process> {
        self.disk.restart();
        faults::stop(&self.disk, &self.world.plan);
        self.disabled_syncs.iter().for_each(|point| self.disk.switch_off(*point));
        self.mount_store();
        Process::new(&self.world, &self.disk, &self.store.0)
    }

    fn mount_store(&self) {
        self.store.0.restart();
        heal_store(&self.store.0);
        self.disk.set_replica_disk(&self.store.0);
    }

    fn config(&self) -> BrokerConfig {
        let plan = &self.world.plan;
        let config = BrokerConfig::from_properties(plan.broker.iter().copied()).unwrap();
        let config = if plan.has(Feature::Replica) { config.replica_url(&self.store.1) } else { config };
        let retention = Duration::from_secs(if plan.has_short_replica_retention { 60 } else { 86_400 });
        config.replica_retention(retention).replica_manifest_retention(retention)
    }

    fn open(&self, process: &Process) -> Option<Broker> {
        process.open("* open the broker", || self.disk.open_broker_with_threads(&self.data, self.config()))
    }

    /// Returns the replica as `disk` sees it, after the faults of both have ended.
    fn replica_for(&self, disk: &SimulatedDisk) -> Replica {
        self.mount_store();
        disk.set_replica_disk(&self.store.0);
        disk.open_replica(&self.config()).unwrap()
    }

    /// Checks that every kept point has its objects, and that the newest one restores.
    fn verify_replica(&self) {
        let Some(replica) = self.world.plan.has(Feature::Replica).then(|| self.replica_for(&SimulatedDisk::new()))
        else {
            return;
        };
        if let Some(oldest) = replica.points().unwrap().first() {
            assert_eq!(replica.verify_deep(&self.world.root).unwrap().problems, [""; 0], "D37: the replica is damaged");
            (1 < oldest.epoch || 0 < oldest.number).then(|| scheduler::reach("a point expires"));
        }
    }

    /// Continues on a new machine, from the newest point or from that of an earlier flush. Returns when that point was taken.
    fn lose_machine(&mut self, process: &Process) -> Span {
        let (plan, flushes, mut options) = (&process.plan, process.flushes(), RestoreOptions::new());
        let mut taken = Span { start: flushes[flushes.len() - 1].1.start, end: Moment::NEVER };
        if !plan.has_short_replica_retention && !plan.has(Feature::ClockJumps) && one_in(2) {
            let (time, span) = pick(&flushes);
            (options, taken) = (options.at(time), span);
        }
        process.note(format!("* the machine is lost, and another restores with {options:?}"));
        scheduler::reach(if taken.end == Moment::NEVER {
            "the newest point is restored"
        } else {
            "an earlier point is restored"
        });
        self.replace_disk(SimulatedDisk::new());
        self.data = process.new_directory("data");
        self.replica_for(&self.disk)
            .restore_if_missing(&self.data, &options)
            .unwrap()
            .expect("D37: the replica has no point");
        taken
    }

    fn cut_power_of_store(&mut self, process: &Process) {
        let cut = Cut { at: self.store.0.operations(), survival: pick(Survival::ALL), seed: below(1 << 20) as u64 };
        process.note(format!("* the store's power {cut}"));
        let (mut survived, path) = (self.store.0.cut(&cut), process.new_directory("replica"));
        if 0 < cut.at && survived.write(&self.store.1, &path).unwrap() {
            self.store = (SimulatedDisk::after(&survived), path);
        }
    }

    /// Runs a process that ends as `ending` says after `calls` calls. Without an ending, it finishes all work and closes.
    fn run_process(&mut self, ending: Option<Feature>, calls: usize, may_lack_partition: bool) {
        let process = self.start_process();
        let lacks_partition = may_lack_partition && process.plan.sometimes(Feature::UnavailablePartitions, 2);
        if lacks_partition {
            faults::make_partition_unreadable(&process, &self.data);
        }
        let broker = self.open(&process).expect("D14, D16: the directory does not open");
        let recovery = broker.recovery();
        assert!(lacks_partition || recovery.failed.is_empty(), "D14: a partition does not open: {recovery}");
        assert!(recovery.possible_losses.is_empty(), "D14: a crash is reported as a possible loss: {recovery}");
        let actors = Actors::prepare(&process, &broker, self.data.clone(), ending.is_some());
        let is_closed = thread::scope(|scope| {
            let load = actors.start(scope);
            process.wait_for_calls(calls);
            thread::sleep(process.plan.sync_time * pick(&[0, 1, 2, 3, 5, 8, 20]) / 2);
            match ending {
                Some(Feature::Closes) => return actors.close(),
                Some(_) => crash(&process),
                None => {
                    process.note("* the load and the faults stop");
                    process.enter(Phase::Settling);
                    load.into_iter().for_each(|actor| actor.join().unwrap());
                    actors.settle();
                    assert!(actors.close(), "the last close fails");
                }
            }
            let _ = broker.shutdown(); // ends the threads of a dead process
            false
        });
        drop(actors);
        drop(broker);
        self.has_had_io_errors |= process.plan.has(Feature::IoErrors) && process.is_faulty();
        if let Some(ending) = ending {
            self.end_process(&process, ending, is_closed, lacks_partition);
        }
    }

    fn crash_during_recovery(&mut self, ending: Feature) {
        let process = self.start_process();
        self.disk.set_sync_time(Duration::from_millis(1));
        thread::scope(|scope| {
            let opening = scope.spawn(|| self.open(&process));
            thread::sleep(Duration::from_micros(below(20_000) as u64));
            crash(&process);
            if opening.join().unwrap().is_none() {
                scheduler::reach("a crash interrupts recovery");
            }
        });
        self.end_process(&process, ending, false, false);
    }

    /// Leaves the directory as `ending` does, and tells the models what may have been lost.
    fn end_process(&mut self, process: &Process, ending: Feature, is_closed: bool, lacked_partition: bool) {
        let mut restart = Restart {
            at: process.now(),
            started: process.start,
            stopped: process.phase_start(),
            keeps_changes_before: Moment::NEVER,
            undoes_changes_after: Moment::NEVER,
            may_lose_unsynced: self.has_had_io_errors,
            is_after_close: is_closed,
            was_faulty: process.is_faulty(),
            lacked_partition,
        };
        if process.plan.has(Feature::Replica) && process.plan.sometimes(Feature::StoreFaults, 2) {
            self.cut_power_of_store(process);
        }
        self.verify_replica();
        if ending == Feature::LostMachines && !process.flushes().is_empty() {
            Span { start: restart.keeps_changes_before, end: restart.undoes_changes_after } =
                self.lose_machine(process);
            self.cut_power(process, Survival::Nothing);
        } else if let Some((path, taken)) = process.backup().filter(|_| ending == Feature::Restores) {
            process.note("* restore the last backup");
            scheduler::reach("a backup is restored");
            (self.data, restart.keeps_changes_before, restart.undoes_changes_after) = (path, taken.start, taken.end);
            self.cut_power(process, Survival::Nothing);
            if process.plan.has(Feature::Replica) {
                self.replica_for(&self.disk).take_over(&self.data).unwrap();
            }
        } else if ending == Feature::PowerCuts || is_closed && !lacked_partition && one_in(2) {
            restart.may_lose_unsynced |= !is_closed;
            self.cut_power(process, pick(Survival::ALL));
        } else if lacked_partition {
            self.cut_power(process, Survival::Everything);
        }
        process.models().restart(&restart);
    }

    #[expect(clippy::print_stdout, reason = "the history was asked for")]
    fn cut_power(&mut self, process: &Process, survival: Survival) {
        let cut = Cut { at: self.disk.operations(), survival, seed: below(1 << 20) as u64 };
        process.note(format!("* power {cut}"));
        if std::env::var_os("THALWEG_SHOW").is_some_and(|shown| shown == "history") {
            self.disk
                .history()
                .iter()
                .enumerate()
                .for_each(|(index, operation)| println!("operation {index}: {operation}"));
        }
        if cut.at == 0 {
            return; // the disk has not seen the directory since the previous cut
        }
        let (mut survived, data) = (self.disk.cut(&cut), process.new_directory("data"));
        assert!(survived.write(&self.data, &data).unwrap(), "the directory has not survived");
        (self.data, self.has_had_io_errors) = (data, false);
        self.replace_disk(SimulatedDisk::after(&survived));
    }

    fn replace_disk(&mut self, disk: SimulatedDisk) {
        for (_, path) in RARE_SYNCS.iter().filter(|(point, _)| 0 < self.disk.count(*point)) {
            scheduler::reach(path);
        }
        self.disk = disk;
    }
}

fn crash(process: &Process) {
    process.disk.kill();
    process.enter(Phase::Dead); // before another thread can run and find the disk dead
    process.store.kill();
    process.note("* crash");
}
