//! The behaviour of the two simulated disks during one process. Observers of their operations add delays, aim faults and crashes at
//! single operations, and tell the models which operations have failed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Attempt, Fault, Observer, OperationKind, SyncPoint};

use crate::models::faults::{Failure, Part};
use crate::plan::Feature;
use crate::process::{Phase, Process};
use crate::random::{millis, one_in};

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
        }
    }

    fn on_failure(&self, attempt: Attempt<'_>, error: &io::Error) {
        let Some(process) = if_alive(&self.0) else { return };
        let (part, errno) = (Part::of(attempt.path, &process.data), error.raw_os_error().unwrap());
        let name = attempt.path.file_name().unwrap_or_default();
        let name = if attempt.path == process.data || part == Part::Outside { "" } else { name.to_str().unwrap() };
        process.note(format!("* {:?} fails with errno {errno} in {part:?} {name} {:?}", attempt.kind, attempt.point));
        let segment_sync = attempt.point.filter(|_| is_segment(attempt.path));
        process.faults().add(Failure { at: process.now(), part, kind: attempt.kind, errno, segment_sync });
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
