//! Faults of the disk and of the wall clock.

use std::collections::BTreeMap;

use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind};

use super::Actors;
use crate::aims::{Aim, Target, VARIANTS};
use crate::models::faults::{EACCES, EDQUOT, EIO, EMFILE, ENOSPC, EROFS, Failure, Part};
use crate::models::logs::FAILED_SYNC_DELAY;
use crate::models::topics::STABLE;
use crate::offline::{entries, segments};
use crate::plan::Feature::*;
use crate::process::{Phase, Process};
use crate::random::{below, millis, one_in, pause, pick};

const HOUR_MS: i64 = 3_600_000;

/// `EINTR`, `EAGAIN` and `ENOMEM` on Linux, and the errors for a lack of handles or space.
const TRANSIENT_ERRNOS: &[i32] = &[4, 11, 12, EMFILE, ENOSPC, EDQUOT];

const WRITES: [&str; 2] = ["write", "store"];

impl Actors<'_> {
    pub(super) fn inject_faults(&self, _: usize) {
        let (process, Process { plan, disk, .. }) = (self.process, &**self.process);
        while let Some(fault) = plan.pick(&[IoErrors, TransientErrors, FullDisk, SlowSyncs, ClockJumps]) {
            (0..below(8)).for_each(|_| pause(plan.pace));
            let mut clock_error = 0;
            match fault {
                _ if process.phase() != Phase::Running => return,
                IoErrors if self.has_successor && one_in(3) => {
                    process.note("* a rare sync will fail");
                    process.world().aims().set_random(Some(Aim::at_rare_sync(below(3), VARIANTS[0])));
                }
                IoErrors if self.has_successor && one_in(4) => {
                    process.note("* a rare operation will fail");
                    process.world().aims().set_random(Some(Aim::at_rare_operation(below(3))));
                }
                IoErrors if self.has_successor && one_in(2) => self.inject(choose_io_error()),
                IoErrors if self.has_successor => {
                    let part = choose_partition(process).filter(|_| !one_in(4));
                    process.note(format!("* the next sync of a segment in {part:?} will fail"));
                    process.traps().aimed_fault = Some((OperationKind::Sync, part, Fault::of(OperationKind::Sync)));
                }
                TransientErrors => self.inject(choose_transient_error()),
                FullDisk => {
                    process.note("* the disk is full");
                    process.faults().on_full_disk();
                    disk.set_capacity(Some(disk.used_bytes() + pick(&[0, 100, 3000])));
                }
                SlowSyncs => process.traps().sync_time = Some(millis(&[10, 50])),
                ClockJumps => {
                    clock_error = pick(&[-HOUR_MS, -5000, 5000, HOUR_MS, 72 * HOUR_MS]);
                    process.note(format!("* the wall clock is wrong by {clock_error} ms"));
                    process.clock().jump(clock_error, process.now());
                    process.traps().clock_error = clock_error;
                }
                _ => {}
            }
            thread::sleep(millis(&[20, 500, 3000]));
            if clock_error != 0 {
                process.clock().jump(-clock_error, process.now());
                process.traps().clock_error = 0;
            }
            stop(process);
            process.note(format!("* {fault:?} ends"));
            self.probe_failed_logs();
        }
    }

    /// Checks that each log of the first topic whose sync has failed rejects records, and that it is still readable.
    fn probe_failed_logs(&self) {
        let process = self.process;
        for place in
            self.places().filter(|place| place.0 == STABLE && process.faults().failed_sync_of(*place).is_some())
        {
            thread::sleep(2 * FAILED_SYNC_DELAY);
            if process.phase() == Phase::Running {
                self.send_and_confirm(place);
                self.read_whole_log(place, false).inspect(|read| process.models().logs.check_read(read, process.now()));
            }
        }
    }

    fn inject(&self, fault: Fault) {
        self.process.note(format!("* {fault:?}"));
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

/// Returns a fault for the next operation of a kind other than a sync.
pub(crate) fn choose_error_of(kind: OperationKind) -> Fault {
    let errno = if one_in(3) { pick(&[EIO, EIO, EACCES, EROFS]) } else { pick(TRANSIENT_ERRNOS) };
    let fault = Fault::of(kind).errno(errno);
    if kind == OperationKind::Write && one_in(2) { fault.written(pick(&[0, 1, 61, usize::MAX])) } else { fault }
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

pub(crate) fn stop(process: &Process) {
    process.disk.heal();
    process.disk.set_capacity(None);
    process.traps().sync_time = None;
}

/// Chooses a partition that has a directory. Each kind of topic is equally likely, however many partitions it has.
fn choose_partition(process: &Process) -> Option<Part> {
    let paths = entries(&process.data).into_iter().filter(|path| !path.to_str().unwrap().ends_with("-delete"));
    let mut by_kind = BTreeMap::<Target, Vec<Part>>::new();
    for part in paths.map(|path| Part::of(&path, &process.data)) {
        if let Part::Partition(topic, _) = &part {
            by_kind.entry(Target::of_topic(topic)).or_default().push(part);
        }
    }
    let parts = by_kind.values().nth(below(by_kind.len().max(1)))?;
    Some(parts[below(parts.len())].clone())
}

/// Makes the kernel fail to write back the last segment of a partition, if that has unsynced data. Its process has ended.
pub(crate) fn fail_write_back(process: &Process) {
    if let Some(part @ Part::Partition(topic, number)) = &choose_partition(process)
        && let Some(segment) = segments(&process.data.join(format!("{topic}-{number}"))).last()
        && process.disk.history().iter().rfind(|it| it.path == segment).is_some_and(|it| WRITES.contains(&it.kind))
    {
        process.note(format!("* the write-back of {topic}-{number} fails"));
        process.disk.fail_writeback(segment).unwrap();
        let (part, kind) = (part.clone(), OperationKind::Sync);
        process.faults().add(Failure { at: process.now(), part, kind, errno: EIO, segment_sync: None });
    }
}

pub(crate) fn make_partition_unreadable(process: &Process) {
    if let Some(part @ Part::Partition(topic, number)) = &choose_partition(process) {
        process.note(format!("* {topic}-{number} is unreadable"));
        process.faults().set_unreadable(part.clone(), process.models().logs.has_transactional_offsets());
        process.disk.make_unreadable(process.data.join(format!("{topic}-{number}"))).unwrap();
    }
}
