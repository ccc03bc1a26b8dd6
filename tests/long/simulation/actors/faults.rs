//! Faults of the disk and of the wall clock.

use std::path::Path;
use std::time::Duration;

use thalweg::scheduler::{move_wall_clock, thread};
use thalweg::simulation::{Fault, OperationKind, SimulatedDisk, SyncPoint};

use super::Actors;
use super::operator::partition_name;
use crate::plan::{Feature, Plan};
use crate::process::{Phase, Process};
use crate::random::{below, millis, one_in, pause, pick};

const HOUR_MS: i64 = 3_600_000;

/// `EINTR`, `EAGAIN`, `ENOMEM`, `EMFILE`, `ENOSPC` and `EDQUOT` on Linux.
const TRANSIENT_ERRNOS: &[i32] = &[4, 11, 12, EMFILE, 28, 122];
const EMFILE: i32 = 24;

impl Actors<'_> {
    pub(super) fn inject_faults(&self, _: usize) {
        let Process { plan, disk, .. } = &**self.process;
        while let Some(fault) = plan.pick(&[
            Feature::IoErrors,
            Feature::TransientErrors,
            Feature::FullDisk,
            Feature::SlowSyncs,
            Feature::ClockJumps,
        ]) {
            (0..below(12)).for_each(|_| pause());
            let (mut clock_error, first_operation) = (0, disk.operations());
            let verifications = disk.count(SyncPoint::RecoveredSegment);
            match fault {
                _ if self.process.phase() != Phase::Running => return,
                Feature::IoErrors if self.has_successor => self.inject(choose_io_error()),
                Feature::TransientErrors => self.inject(choose_transient_error()),
                Feature::FullDisk => {
                    self.process.announce_fault("the disk is full".to_owned());
                    disk.set_capacity(Some(disk.used_bytes() + pick(&[0, 100, 3000])));
                }
                Feature::SlowSyncs => disk.set_sync_time(millis(&[10, 50])),
                Feature::ClockJumps => {
                    clock_error = pick(&[-HOUR_MS, -5000, 5000, HOUR_MS, 72 * HOUR_MS]);
                    self.process.note(format!("* the wall clock is wrong by {clock_error} ms"));
                    move_wall_clock(clock_error);
                }
                _ => {}
            }
            thread::sleep(millis(&[20, 500, 3000]));
            move_wall_clock(-clock_error);
            stop(disk, plan);
            self.process.note(format!("* {fault:?} ends"));
            // If the sync of what a killed process wrote fails, the log replaces that file instead of failing.
            if fault == Feature::IoErrors && verifications == disk.count(SyncPoint::RecoveredSegment) {
                self.probe_failed_logs(first_operation);
            }
        }
    }

    /// Sends a record to each log of the first topic that the disk has failed to sync since `first_operation`.
    fn probe_failed_logs(&self, first_operation: usize) {
        let mut failures = self.process.disk.history().split_off(first_operation);
        failures.retain(|it| it.kind == "write-back failed" && it.path.extension().is_some_and(|end| end == "log"));
        for place in self.places().filter(|place| place.0 == 0) {
            let dir = self.data.join(partition_name(place).to_string());
            if failures.iter().any(|failure| failure.path.starts_with(&dir)) {
                thread::sleep(Duration::from_millis(200)); // the sync may not have returned yet
                if self.process.phase() == Phase::Running {
                    self.process.note(format!("* a sync of {place:?} has failed"));
                    self.process.models().logs.fail(place);
                    self.send_and_confirm(place);
                }
            }
        }
    }

    fn inject(&self, fault: Fault) {
        self.process.announce_fault(format!("{fault:?}"));
        self.process.disk.fail(fault);
    }
}

pub(super) fn choose_io_error() -> Fault {
    use OperationKind::{Create, Open, SetLen, Sync, SyncDir, Write};
    let fault =
        if one_in(3) { Fault::any() } else { Fault::of(pick(&[Write, Write, Sync, SyncDir, Open, Create, SetLen])) };
    let fault = if one_in(3) { fault.written(short_write()) } else { fault }.after(below(10));
    match below(4) {
        0 => fault.for_ever(),
        1 => fault,
        _ => fault.errno(pick(TRANSIENT_ERRNOS)),
    }
}

/// Returns a fault that must neither lose a record nor need a restart.
fn choose_transient_error() -> Fault {
    use OperationKind::{Create, Open, Write};
    let (kind, after, errno) = (pick(&[Write, Write, Write, Create, Open]), below(6), pick(TRANSIENT_ERRNOS));
    // Any other error of the open before a sync fails the partition, like one of the sync itself.
    let fault = Fault::of(kind).after(after).errno(if kind == Open { EMFILE } else { errno });
    if one_in(2) { fault.written(short_write()) } else { fault }
}

fn short_write() -> usize {
    below(pick(&[300, 300, 3000]))
}

pub(crate) fn stop(disk: &SimulatedDisk, plan: &Plan) {
    disk.heal();
    disk.set_capacity(None);
    disk.set_sync_time(plan.sync_time);
    if plan.has_small_background_sizes {
        disk.shrink_background_sizes();
    }
}

pub(crate) fn make_partition_unreadable(process: &Process, data: &Path) {
    let names = std::fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> =
        names.filter(|name| name.rsplit_once('-').is_some_and(|(_, end)| end.parse::<u8>().is_ok())).collect();
    names.sort();
    if let Some(name) = names.get(below(names.len().max(1))) {
        process.announce_fault(format!("{name} is unreadable"));
        process.disk.make_unreadable(data.join(name)).unwrap();
    }
}
