//! The course of a run: processes that end in random ways, and a last one in which all work must finish.

mod branch;
mod tools;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg::replica::{Point, Replica, ReplicaVerification, RestoreOptions};
use thalweg::scheduler::{self, reach, thread};
use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Broker, BrokerConfig, Error};

pub(crate) use self::branch::take_branch;
use crate::actors::{Actors, faults, replica};
use crate::aims::{Activity, Aim, Interruption, VARIANTS};
use crate::allowances::Allowance;
use crate::devices::{self, CrashPoint};
use crate::history::Moment;
use crate::models::clock::timestamp;
use crate::models::faults::{Need, Part};
use crate::models::{Restart, Span};
use crate::offline::{self, LinkedCopy};
use crate::plan::Feature;
use crate::process::{Phase, Process, lock};
use crate::random::{below, millis, one_in, pick};
use crate::world::World;

/// The number of calls that the actors make in a run, apart from audits.
const CALLS: usize = 250;

/// The most partitions of a topic, which is that of the schedule.
const PARTITIONS_MAX: i32 = 256;

/// The files that are written in place, or that can stay without a sync. Every other small file must be replaced atomically.
const FILES_THAT_CRASHES_TEAR: &[&str] =
    &["thalweg-checkpoint", "thalweg-checkpoint.copy", "thalweg-topic.copy", "wall-clock", "partition.metadata"];

/// A disk, and the place of a directory on it.
pub(crate) type Directory = (SimulatedDisk, PathBuf);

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
    /// Whether the directory must survive a power cut. One that is new, or whose restore was interrupted, must only after an open.
    is_durable: bool,
}

/// How a process has ended.
#[derive(Default)]
struct End {
    is_closed: bool,
    lacked_partition: bool,
    store_loses_power: bool,
    /// The machine that has taken over the replica.
    successor: Option<Box<Machine>>,
}

pub(crate) fn run(world: &Arc<World>) {
    let (plan, store) = (Arc::clone(&world.environment.plan), world.root.join("replica"));
    std::fs::create_dir(&store).unwrap();
    let mut machine =
        Machine::new(world, (SimulatedDisk::new(), world.root.join("data")), (SimulatedDisk::new(), store));
    scheduler::lower_caps(plan.lowered_caps_eighths);
    // The schedule moves its entries at the end of an hour, which is 2,800 seconds away.
    scheduler::move_wall_clock(pick(&[0, 2_795_000, 2_799_000, 2_799_500]));
    for (index, ending) in plan.endings.iter().enumerate() {
        machine.run_process(Some(*ending), 1 + below(2 * CALLS / plan.endings.len()), 0 < index);
        thread::sleep(millis(&[1, 1, 500, 20_000]));
        if world.aims().hit().is_none() && one_in(4) && matches!(ending, Feature::Kills | Feature::PowerCuts) {
            machine.crash_during_recovery(*ending);
        }
        if world.aims().take_hit().is_some() {
            machine.follow_interruption();
            break;
        }
    }
    machine.run_process(None, if plan.endings.is_empty() { CALLS } else { 1 + below(40) }, false);
    machine.verify_replica();
    lock(&world.models).space.end_run();
}

impl Machine {
    fn new(world: &Arc<World>, (disk, data): Directory, store: Directory) -> Self {
        Machine {
            world: Arc::clone(world),
            disk,
            data,
            store,
            linked_copy: None,
            needs_recovery: false,
            is_durable: false,
        }
    }

    /// Follows the interruption of a sync with an open, a few calls and a second interruption.
    fn follow_interruption(&mut self) {
        if one_in(6) {
            self.crash_during_recovery(pick(&[Feature::Kills, Feature::PowerCuts]));
        }
        self.world.aims().set_random(one_in(3).then(|| Aim::at_rare_sync(below(6), VARIANTS[0])));
        self.run_process(Some(pick(&[Feature::PowerCuts, Feature::PowerCuts, Feature::Kills])), 1 + below(20), false);
    }

    fn start_process(&self, has_successor: bool) -> Arc<Process> {
        let plan = &self.world.environment.plan;
        self.disk.restart();
        self.world.switch_off_syncs(&self.disk);
        if plan.has_small_background_sizes {
            self.disk.shrink_background_sizes();
        }
        if plan.has_write_maps {
            self.disk.enable_write_maps();
        }
        self.disk.set_real_io(self.world.scenario.is_on_real_disk);
        self.mount_store();
        let process = Process::new(&self.world, &self.disk, &self.store, &self.data);
        process.allow(has_successor, self.is_durable);
        devices::attach(&process);
        process
    }

    /// Releases the directory after the threads of a process have ended.
    fn release(&mut self, process: &Process, broker: Option<Broker>) {
        drop(broker);
        devices::detach(process);
        self.disk.set_real_io(false);
        self.linked_copy.take().inspect(|copy| copy.check_is_unchanged());
    }

    fn mount_store(&self) {
        self.store.0.restart();
        self.world.switch_off_syncs(&self.store.0);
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

    /// Opens the broker, and checks its report. Returns `None` if a crash or a fault has interrupted that.
    fn open_and_check(&mut self, process: &Process, has_successor: bool) -> Option<Broker> {
        let broker = self.open(process, has_successor)?;
        self.is_durable = true;
        process.on_open();
        let recovery = broker.recovery();
        let is_disturbed = process.faults().disturbs(Need::Everything, process.start);
        assert!(is_disturbed || recovery.failed.is_empty(), "D14: a partition does not open: {recovery}");
        for damaged in &recovery.damaged_files {
            let name = damaged.file.file_name().unwrap().to_str().unwrap();
            assert!(FILES_THAT_CRASHES_TEAR.contains(&name), "D14: a crash has damaged {name}: {recovery}");
        }
        for part in recovery.failed.iter().flat_map(|error| parts_of(error, &self.data)) {
            process.faults().set_unreadable(part, process.models().logs.has_transactional_offsets());
        }
        assert!(recovery.possible_losses.is_empty(), "D14: a crash is reported as a possible loss: {recovery}");
        Some(broker)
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
        let points = replica.points().unwrap();
        let Some(oldest) = points.first() else { return };
        let ReplicaVerification { problems, newest_intact, .. } = replica.verify_deep(&self.world.root).unwrap();
        let has_only_gaps =
            newest_intact.as_ref() == points.last() && problems.iter().all(|it| it.contains("is missing"));
        assert!(
            problems.is_empty()
                || Allowance::ExpiredPointsAreMissing.applies(has_only_gaps && self.was_swept_while_full(&points)),
            "D37: the replica is damaged: {problems:?}"
        );
        (1 < oldest.epoch || 0 < oldest.number).then(|| reach("a point expires"));
    }

    /// Returns whether a sweep without a manifest has followed all `points`, and has found those expired that are not intact.
    fn was_swept_while_full(&self, points: &[Point]) -> bool {
        let Some(swept) = scheduler::last_reached("a store that accepts no object is swept") else { return false };
        let environment = &self.world.environment;
        let swept_at = timestamp() - scheduler::elapsed().saturating_sub(swept).as_millis() as i64;
        // After a jump, only the latest time that the clock has ever shown is a bound on its time at the sweep.
        let has_jumped = environment.clock.has_jumped_since(Moment::default());
        let swept_at = if has_jumped { environment.clock.latest_since(Moment::default()) } else { swept_at };
        let expired_until = swept_at - environment.plan.times.replica_retention.as_millis() as i64;
        points.iter().all(|point| point.time <= if point.is_intact { swept_at } else { expired_until })
    }

    fn cut_power_of_store(&mut self, process: &Process) {
        let cut = choose_cut(&self.store.0, choose_survival());
        process.note(format!("* the store's power {cut}"));
        let (mut survived, path) = (self.store.0.cut(&cut), process.new_directory("replica"));
        if 0 < cut.at && survived.write(&self.store.1, &path).unwrap() {
            self.store = (SimulatedDisk::after(&survived), path);
            show_files(&self.store.0, &self.store.1);
        }
    }

    /// Runs a process that ends as `ending` says after `calls` calls. Without an ending, it finishes all work and closes.
    fn run_process(&mut self, ending: Option<Feature>, calls: usize, may_lack_partition: bool) {
        let process = self.start_process(ending.is_some());
        let lacked_partition = may_lack_partition && process.plan.sometimes(Feature::UnavailablePartitions, 2);
        if lacked_partition {
            faults::make_partition_unreadable(&process);
        }
        let mut end = End { lacked_partition, ..End::default() };
        let broker = self.open_and_check(&process, ending.is_some());
        match &broker {
            Some(broker) => self.use_broker(&process, broker, ending, calls, &mut end),
            None => {
                let has_failed = process.phase() == Phase::Dead || process.faults().has_failure();
                assert!(has_failed, "D14, D16: the directory does not open");
                process.crash();
            }
        }
        // A close syncs only the partitions that have opened.
        end.lacked_partition |= end.is_closed && broker.as_ref().is_some_and(|it| !it.recovery().failed.is_empty());
        self.release(&process, broker);
        match ending {
            Some(ending) => {
                let ending = self.choose_ending(ending, &mut end);
                self.end_process(&process, ending, end);
            }
            None if process.plan.has_logs => {
                process.models().logs.confirm_close();
                offline::check_durable_records(&process, &self.disk, &self.data);
            }
            None => {}
        }
    }

    fn use_broker(
        &self,
        process: &Arc<Process>,
        broker: &Broker,
        ending: Option<Feature>,
        calls: usize,
        end: &mut End,
    ) {
        if self.needs_recovery {
            self.world.branches().on_disturbance("recovery");
            if process.plan.has_logs && !process.is_disturbed(Need::Everything, process.start) {
                offline::check_durable_records(process, &self.disk, &self.data);
            }
        }
        let actors = Actors::prepare(process, broker, ending.is_some());
        if self.needs_recovery && !one_in(4) {
            actors.append_everywhere();
        }
        thread::scope(|scope| {
            let load = actors.start(scope);
            // A crash right after a call shows whether the call has returned before its sync.
            let awaits_return = one_in(3);
            process.wait_for_calls(calls, awaits_return);
            let delay = process.plan.sync_time * pick(&[0, 1, 2, 3, 5, 8, 20]) / 2;
            thread::sleep(if awaits_return { Duration::from_micros(1) } else { delay });
            match ending {
                _ if process.phase() == Phase::Dead => {}
                Some(Feature::Closes) => {
                    end.is_closed = actors.close();
                    // A process that dies while it closes its queue never gets to close the broker.
                    if process.phase() != Phase::Dead {
                        return;
                    }
                }
                Some(Feature::LostMachines)
                    if process.plan.has(Feature::Takeovers) && !process.flushes().is_empty() =>
                {
                    process.allow(false, false);
                    let restore = || Box::new(self.restore(process, &RestoreOptions::new()));
                    end.successor = Some(actors.during_takeover(restore));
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
    }

    /// Returns how a process has ended, which is the `planned` way unless the enumeration has interrupted it.
    fn choose_ending(&self, planned: Feature, end: &mut End) -> Feature {
        let hit = self.world.aims().hit().filter(|_| end.successor.is_none());
        let Some(Aim { site: Some(site), interruption, .. }) = hit else { return planned };
        match interruption {
            _ if matches!(site.activity, Activity::Restore | Activity::Repair) => planned,
            Interruption::PowerCut
                if matches!(site.sync_point(), Some(SyncPoint::ReplicaObject | SyncPoint::ReplicaObjectName)) =>
            {
                end.store_loses_power = true;
                Feature::LostMachines
            }
            Interruption::PowerCut => Feature::PowerCuts,
            Interruption::Error if one_in(3) => planned,
            // The page cache then still shows what a failed sync has not stored.
            Interruption::Kill | Interruption::Error => Feature::Kills,
        }
    }

    fn crash_during_recovery(&mut self, ending: Feature) {
        let process = self.start_process(false);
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
        self.release(&process, None);
        // A power cut could undo an interrupted restore, which is not repeated here.
        self.end_process(&process, if self.is_durable { ending } else { Feature::Kills }, End::default());
    }

    /// Leaves the directory as `ending` does, and tells the models what may have been lost.
    fn end_process(&mut self, process: &Process, ending: Feature, end: End) {
        let (plan, End { is_closed, lacked_partition, store_loses_power, successor }) = (&process.plan, end);
        let (at, mut restored, mut survival) = (process.now(), None, None);
        self.disk.restart();
        self.needs_recovery = !is_closed;
        faults::stop(process);
        self.world.aims().set_random(None);
        let store_loses_power =
            store_loses_power || plan.has(Feature::Replica) && plan.sometimes(Feature::StoreFaults, 2);
        if store_loses_power {
            self.cut_power_of_store(process);
        }
        self.mount_store();
        if store_loses_power || one_in(plan.endings.len() + 1) {
            self.verify_replica();
        }
        let is_machine_lost = ending == Feature::LostMachines && !process.flushes().is_empty();
        if is_machine_lost {
            restored = Some(self.lose_machine(process, successor));
            survival = self.is_durable.then_some(Survival::Nothing);
        } else if let Some((path, start)) = process.unfinished_backup().filter(|_| !is_closed)
            && self.use_unfinished_backup(process, &path, ending)
        {
            restored = Some(Span { start, end: Moment::NEVER });
        } else if let Some((path, taken)) = process.backup().filter(|_| ending == Feature::Restores) {
            process.note("* restore the last backup");
            reach("a backup is restored");
            (self.data, restored, survival) = (path, Some(taken), Some(Survival::Nothing));
        } else if ending == Feature::PowerCuts || is_closed && !lacked_partition && one_in(2) {
            survival = Some(choose_survival());
        } else if !is_closed && ending == Feature::Kills && plan.sometimes(Feature::IoErrors, 3) {
            faults::fail_write_back(process);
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
        if restored.is_some() && !is_machine_lost && plan.has(Feature::Replica) {
            self.replica_for(&self.disk).take_over(&self.data).unwrap();
        }
        let is_intact =
            self.is_durable && !lacked_partition && !process.faults().may_have_dropped_cache(Need::Everything);
        process.models().restart(&restart);
        process.faults().end_process(has_rebooted);
        if is_intact {
            self.use_closed_directory(process, is_closed);
        }
    }

    /// Returns whether the directory is on a new disk, which is the case unless the old one has never seen it.
    fn cut_power(&mut self, process: &Process, survival: Survival) -> bool {
        let cut = choose_cut(&self.disk, survival);
        process.note(format!("* power {cut}"));
        if cut.at == 0 {
            return false;
        }
        let (mut survived, data) = (self.disk.cut(&cut), process.new_directory("data"));
        let has_survived = survived.write(&self.data, &data).unwrap();
        assert!(has_survived || !self.is_durable, "the directory has not survived");
        self.data = data;
        self.disk = SimulatedDisk::after(&survived);
        true
    }
}

/// Returns the partition or the whole topic that `error` names, either directly or by one of its files in the directory `data`.
fn parts_of(error: &Error, data: &Path) -> Vec<Part> {
    let by_name = error.partition().map(|name| Part::Partition(name.topic().to_owned(), name.partition()));
    match by_name.or_else(|| Some(Part::of(error.file()?, data))) {
        Some(part @ Part::Partition(..)) => vec![part],
        Some(Part::Topic(topic)) => {
            let partitions = (0..PARTITIONS_MAX).map(|number| Part::Partition(topic.clone(), number));
            partitions.chain([Part::Topic(topic.clone())]).collect()
        }
        _ => Vec::new(),
    }
}

/// Prefers the loss of everything, which shows a missing sync most often.
fn choose_survival() -> Survival {
    if one_in(3) { Survival::Nothing } else { pick(Survival::ALL) }
}

fn choose_cut(disk: &SimulatedDisk, survival: Survival) -> Cut {
    Cut { at: count_and_show_operations(disk), survival, seed: below(1 << 20) as u64 }
}

/// Shows a new disk the files in `dir`. Its next power cut would lose those that nothing has opened, such as the packs of no point.
fn show_files(disk: &SimulatedDisk, dir: &Path) {
    let paths: BTreeSet<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    for path in paths {
        disk.sync_elsewhere(&path).unwrap();
        if path.is_dir() {
            show_files(disk, &path);
        }
    }
}

/// Locks the disk once in either case, so that showing the history does not change the schedule.
fn count_and_show_operations(disk: &SimulatedDisk) -> usize {
    if std::env::var_os("THALWEG_SHOW").is_none_or(|shown| shown != "history") {
        return disk.operations();
    }
    disk.history().iter().enumerate().inspect(|(index, operation)| println!("operation {index}: {operation}")).count()
}
