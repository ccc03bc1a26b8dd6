//! The behaviour of the two simulated disks during one process. Observers of their operations add delays, aim faults and crashes at
//! single operations, and tell the models which operations have failed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Attempt, Fault, Observer, OperationKind, SimulatedDisk, SyncPoint};

use crate::aims::{Activity, Aim, Interruption, Side, Site, Step, Target, VARIANTS};
use crate::lifecycle::take_branch;
use crate::models::faults::{Failure, Part};
use crate::plan::Feature;
use crate::process::{Phase, Process, lock};
use crate::random::{below, millis, one_in, pick};
use crate::world::World;

/// An operation is rare while the process has made no more than this many of its kind.
const RARE_COUNT_MAX: usize = 3;

const STALL_TIME: Duration = Duration::from_secs(20);

/// The time within which the writer must repeat a request that gets no answer.
const REPEAT_TIME: Duration = Duration::from_secs(6);

/// What is going to happen to the operations of a process.
#[derive(Default)]
pub(crate) struct Traps {
    /// The time of each sync, while the disk is slow.
    pub(crate) sync_time: Option<Duration>,
    pub(crate) store_sync_time: Duration,
    /// A fault for the next operation of this kind on a segment, in this partition or in any.
    pub(crate) aimed_fault: Option<(OperationKind, Option<Part>, Fault)>,
    pub(crate) crash: Option<CrashPoint>,
    /// The milliseconds by which the wall clock is wrong for a while.
    pub(crate) clock_error: i64,
    counts: BTreeMap<(OperationKind, Option<SyncPoint>), usize>,
}

/// The operation before which the process crashes. Most operations are appends and their syncs, so a crash at a random time would
/// seldom interrupt anything else.
#[derive(Clone, Copy)]
pub(crate) struct CrashPoint {
    pub(crate) waits_for_rare_operation: bool,
    /// The number of changes of the disk that succeed from then on.
    pub(crate) after: usize,
}

struct DiskObserver(Weak<Process>);
struct StoreObserver(Weak<Process>);

pub(crate) fn attach(process: &Arc<Process>) {
    process.disk.set_observer(Some(Arc::new(DiskObserver(Arc::downgrade(process)))));
    process.store.set_observer(Some(Arc::new(StoreObserver(Arc::downgrade(process)))));
}

pub(crate) fn detach(process: &Process) {
    process.disk.set_observer(None);
    process.store.set_observer(None);
}

fn if_alive(process: &Weak<Process>) -> Option<Arc<Process>> {
    process.upgrade().filter(|process| process.phase() != Phase::Dead)
}

/// Reports one side of an operation to the aims, and returns the one that hits it.
fn find_hit(world: &World, site: Site, side: Side) -> Option<Aim> {
    if side == Side::After && site.sync_point() == world.scenario.omitted_sync {
        world.branches().enable(false);
        world.branches().on_disturbance("omission");
    }
    let aim = world.aims().on_operation(site, side)?;
    lock(&world.history).note(format!("* {:?} {side:?} {site:?}", aim.interruption));
    if aim.site.is_some() {
        world.branches().enable(false);
    }
    Some(aim)
}

/// Begins the branch that is due before a sync of `disk`, and applies the aim that hits this side of it.
fn on_sync(process: &Arc<Process>, disk: &SimulatedDisk, sync: Attempt<'_>, side: Side) {
    if side == Side::Before {
        let due = process.world().branches().take_due();
        due.into_iter().filter(|ending| process.may_branch(*ending)).for_each(|ending| take_branch(process, ending));
    }
    apply_aim(process, disk, sync, side);
}

fn apply_aim(process: &Process, disk: &SimulatedDisk, attempt: Attempt<'_>, side: Side) {
    let is_in_backup = !attempt.path.starts_with(&process.data) && !attempt.path.starts_with(&process.store_path);
    let activity = match process.phase() {
        _ if !process.takes_aims() => return,
        Phase::Dead => return,
        _ if !process.is_open() => Activity::Open,
        _ if is_in_backup => Activity::Backup,
        Phase::Closing => Activity::Close,
        Phase::Running | Phase::Settling => Activity::Run,
    };
    let step = attempt.point.map_or(Step::Other(attempt.kind), Step::Sync);
    // The point of a sync already tells the other files apart.
    let has_target = attempt.point.is_none() || is_segment(attempt.path);
    let target = if has_target { Target::of(attempt.path, &process.data) } else { Target::Other };
    match find_hit(process.world(), Site { step, target, activity }, side) {
        Some(aim) if aim.interruption == Interruption::Error => aim.inject_error(disk, attempt),
        Some(_) => process.crash(),
        None => {}
    }
}

/// Watches the disk on which a restore or a repair works.
struct ToolObserver {
    world: Arc<World>,
    disk: SimulatedDisk,
    activity: Activity,
    interruption: Mutex<Option<Interruption>>,
}

/// Runs a restore or a repair on `disk`, and returns how it was interrupted. For a power cut, this only kills the tool.
pub(crate) fn run_tool<T>(
    world: &Arc<World>,
    disk: &SimulatedDisk,
    activity: Activity,
    tool: impl FnOnce() -> T,
) -> (T, Option<Interruption>) {
    let observer =
        ToolObserver { world: Arc::clone(world), disk: disk.clone(), activity, interruption: Mutex::default() };
    let observer = Arc::new(observer);
    world.aims().set_random(one_in(2).then(|| Aim::at_rare_sync(below(10), pick(&VARIANTS))));
    world.switch_off_syncs(disk);
    disk.set_observer(Some(observer.clone()));
    let result = tool();
    disk.set_observer(None);
    world.aims().set_random(None);
    disk.heal();
    disk.restart();
    let interruption = *lock(&observer.interruption);
    (result, interruption)
}

impl ToolObserver {
    fn on_sync(&self, sync: Attempt<'_>, side: Side) {
        let site = Site { step: Step::Sync(sync.point.unwrap()), target: Target::Other, activity: self.activity };
        if lock(&self.interruption).is_none()
            && let Some(aim) = find_hit(&self.world, site, side)
        {
            *lock(&self.interruption) = Some(aim.interruption);
            if aim.interruption == Interruption::Error { aim.inject_error(&self.disk, sync) } else { self.disk.kill() }
        }
    }
}

impl Observer for ToolObserver {
    fn before(&self, _: Attempt<'_>) {}

    fn before_storing(&self, attempt: Attempt<'_>) {
        self.on_sync(attempt, Side::Before);
    }

    fn after_storing(&self, attempt: Attempt<'_>) {
        self.on_sync(attempt, Side::After);
    }

    fn on_failure(&self, _: Attempt<'_>, _: &io::Error) {}
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

impl Traps {
    fn is_crash_due(&mut self, attempt: Attempt<'_>) -> bool {
        use OperationKind::{DropCache, List, Open, Read};
        if matches!(attempt.kind, Open | List | Read | DropCache) {
            return false;
        }
        let count = self.counts.entry((attempt.kind, attempt.point)).or_default();
        *count += 1;
        let Some(crash) = &mut self.crash else { return false };
        crash.waits_for_rare_operation &= RARE_COUNT_MAX < *count;
        if crash.waits_for_rare_operation {
            return false;
        }
        crash.after.checked_sub(1).inspect(|left| crash.after = *left).is_none()
    }
}

impl Observer for DiskObserver {
    fn before(&self, attempt: Attempt<'_>) {
        let Some(process) = if_alive(&self.0) else { return };
        if process.traps().is_crash_due(attempt) {
            return process.crash();
        }
        let is_aimed_at = |(kind, part, _): &mut (OperationKind, Option<Part>, Fault)| {
            let is_in_part = |part: &Part| *part == Part::of(attempt.path, &process.data);
            *kind == attempt.kind && is_segment(attempt.path) && part.as_ref().is_none_or(is_in_part)
        };
        let aimed = process.traps().aimed_fault.take_if(is_aimed_at);
        aimed.into_iter().for_each(|(.., fault)| process.disk.fail(fault));
        if attempt.point.is_some() {
            // Uneven times let one sync outlast a whole later call.
            let uneven = process.plan.has(Feature::UnevenSyncs).then(|| millis(&[0, 0, 1, 20]));
            let time = process.traps().sync_time.or(uneven).unwrap_or(process.plan.sync_time);
            process.begin_sync(time);
            process.disk.set_sync_time(time);
        } else {
            apply_aim(&process, &process.disk, attempt, Side::Before);
        }
    }

    fn before_storing(&self, attempt: Attempt<'_>) {
        if_alive(&self.0).inspect(|process| on_sync(process, &process.disk, attempt, Side::Before));
    }

    fn after_storing(&self, attempt: Attempt<'_>) {
        let Some(process) = self.0.upgrade() else { return };
        if attempt.kind == OperationKind::Sync {
            process.faults().on_sync(Part::of(attempt.path, &process.data), process.now());
        }
        on_sync(&process, &process.disk, attempt, Side::After);
    }

    fn on_failure(&self, attempt: Attempt<'_>, error: &io::Error) {
        let Some(process) = if_alive(&self.0) else { return };
        let (part, errno) = (Part::of(attempt.path, &process.data), error.raw_os_error().unwrap());
        let name = attempt.path.file_name().unwrap_or_default();
        let name = if attempt.path == process.data || part == Part::Outside { "" } else { name.to_str().unwrap() };
        process.note(format!("* {:?} fails with errno {errno} in {part:?} {name} {:?}", attempt.kind, attempt.point));
        if name == "wall-clock" && matches!(attempt.kind, OperationKind::Open | OperationKind::Read) {
            process.clock().assume_jump(process.now());
        }
        let segment_sync = attempt.point.filter(|_| is_segment(attempt.path));
        process.faults().add(Failure { at: process.now(), part, kind: attempt.kind, errno, segment_sync });
        let kind = attempt.point.map_or("an operation fails".to_owned(), |point| format!("{point} fails"));
        process.world().branches().on_disturbance(&kind);
    }
}

impl Observer for StoreObserver {
    fn before(&self, attempt: Attempt<'_>) {
        let Some(process) = if_alive(&self.0) else { return };
        let folder = attempt.path.parent().and_then(Path::file_name).unwrap_or_default();
        let (is_point, link) = (folder == "increments" || folder == "manifests", process.plan.link);
        // A point may wait for the requests that the writer makes for it, and for nothing else.
        let is_for_point = match std::thread::current().name() {
            Some("thalweg-request") => true,
            Some("thalweg-replica") => matches!(attempt.kind, OperationKind::Open | OperationKind::Read),
            Some("thalweg-pack" | "thalweg-sweep") => false,
            _ => return,
        };
        let delay = |time| spend(&process, is_for_point, time);
        match attempt.kind {
            OperationKind::Create => {
                if is_point {
                    process.models().replica.begin_point(process.now());
                }
                let may_stall = process.phase() == Phase::Running && process.plan.has(Feature::StalledRequests);
                if may_stall && one_in(if is_for_point { 20 } else { 2 }) {
                    process.note("* a request to the store gets no answer");
                    // The writer is more patient with a store whose every put has been slow.
                    let patience = if process.plan.has(Feature::StoreFaults) { STALL_TIME } else { REPEAT_TIME };
                    delay(patience);
                    spend(&process, false, STALL_TIME - patience);
                }
                delay(link.latency);
            }
            OperationKind::Open => {
                if is_for_point && folder == "increments" {
                    process.models().replica.on_read_of_increment(process.now());
                }
                delay(link.latency);
            }
            OperationKind::Write => delay(link.time_for(attempt.len)),
            OperationKind::Sync => {
                let time = process.traps().store_sync_time;
                delay(time);
            }
            OperationKind::HardLink if is_point && !attempt.path.exists() => {
                process.models().replica.publish_point(process.now());
            }
            _ => {}
        }
        if is_for_point && matches!(attempt.kind, OperationKind::Sync | OperationKind::SyncDir) {
            process.models().replica.on_sync_for_point(process.now());
        }
    }

    fn before_storing(&self, attempt: Attempt<'_>) {
        if_alive(&self.0).inspect(|process| on_sync(process, &process.store, attempt, Side::Before));
    }

    fn after_storing(&self, attempt: Attempt<'_>) {
        if_alive(&self.0).inspect(|process| on_sync(process, &process.store, attempt, Side::After));
    }

    fn on_failure(&self, attempt: Attempt<'_>, _: &io::Error) {
        let Some(process) = if_alive(&self.0) else { return };
        process.note(format!("* {:?} fails in the store", attempt.kind));
        process.models().replica.on_failed_request(process.now());
    }
}

/// Delays a request to the store, unless its process dies.
fn spend(process: &Process, is_for_point: bool, mut time: Duration) {
    while !time.is_zero() && process.phase() != Phase::Dead {
        let step = time.min(Duration::from_millis(250));
        if is_for_point {
            process.models().replica.spend(step, process.now());
        }
        thread::sleep(step);
        time -= step;
    }
}
