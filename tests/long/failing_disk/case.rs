//! One fault case: a workload, the disk operation that fails and how, and the checks that follow.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival, SyncPoint};
use thalweg::{Error, ErrorKind};

use super::model::{CrashKind, Model};
use super::scripts::Script;
use super::session::{FaultSession, broker_config};

pub(crate) const EINTR: i32 = 4;
pub(crate) const EIO: i32 = 5;
pub(crate) const EAGAIN: i32 = 11;
pub(crate) const ENOMEM: i32 = 12;
pub(crate) const EACCES: i32 = 13;
pub(crate) const EMFILE: i32 = 24;
pub(crate) const ENOSPC: i32 = 28;
pub(crate) const EROFS: i32 = 30;
pub(crate) const EDQUOT: i32 = 122;

/// The error codes that are injected as single failures.
pub(crate) const ERRNOS: [i32; 9] = [EIO, ENOSPC, EDQUOT, EMFILE, EINTR, EAGAIN, ENOMEM, EROFS, EACCES];

#[derive(Clone, Copy)]
pub(crate) struct FaultCase {
    pub(crate) script: &'static Script,
    /// The kind of operation that fails, or `None` for any modifying operation.
    pub(crate) kind: Option<OperationKind>,
    /// The number of matching operations that succeed before the failure.
    pub(crate) after: usize,
    pub(crate) errno: i32,
    pub(crate) is_permanent: bool,
    /// The number of bytes that a failing write still writes.
    pub(crate) written: Option<usize>,
    /// The step from which the disk is full. If set, the other fault fields are ignored.
    pub(crate) full_at: Option<usize>,
    pub(crate) skipped_sync: Option<SyncPoint>,
    /// Selects one ending to check, either the kill or one of the power cuts. `None` checks all of them.
    pub(crate) end: Option<usize>,
}

impl fmt::Display for FaultCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.script.name)?;
        if let Some(step) = self.full_at {
            return write!(f, "the disk is full from step {step} on");
        }
        let kind = self.kind.map_or("operation".to_owned(), |kind| format!("{kind:?}"));
        write!(f, "{kind} {} fails with {}", self.after, io::Error::from_raw_os_error(self.errno))?;
        if let Some(written) = self.written {
            write!(f, " after {written} bytes")?;
        }
        f.write_str(if self.is_permanent { ", and all that follow" } else { "" })
    }
}

/// The result of a case that passed its checks.
#[derive(Clone, Debug)]
pub(crate) struct CaseOutcome {
    /// The errors that the application saw.
    pub(crate) errors: Vec<Error>,
}

impl FaultCase {
    pub(crate) fn new(script: &'static Script) -> Self {
        FaultCase {
            script,
            kind: None,
            after: 0,
            errno: EIO,
            is_permanent: false,
            written: None,
            full_at: None,
            skipped_sync: None,
            end: None,
        }
    }

    pub(crate) fn arm(&self, disk: &SimulatedDisk) {
        if self.full_at.is_some() {
            return;
        }
        let fault = self.kind.map_or(Fault::any(), Fault::of).after(self.after).errno(self.errno);
        let fault = self.written.map_or(fault, |written| fault.written(written));
        disk.fail(if self.is_permanent { fault.for_ever() } else { fault });
    }

    fn is_out_of_space(&self) -> bool {
        self.full_at.is_some() || [ENOSPC, EDQUOT].contains(&self.errno)
    }

    /// Returns whether the fault can hit a sync, after which the page cache may differ from the device.
    pub(crate) fn can_fail_sync(&self) -> bool {
        let is_sync = matches!(self.kind, Some(OperationKind::Sync | OperationKind::SyncDir));
        self.full_at.is_none() && (self.is_permanent || is_sync)
    }

    /// Returns whether the fault fails only a single operation.
    pub(crate) fn is_single_failure(&self) -> bool {
        self.full_at.is_none() && !self.is_permanent
    }

    /// Returns whether the fault is only a shortage of space or file handles, in an operation that needs them.
    /// Everything must work again once it ends.
    pub(crate) fn is_resource_shortage(&self) -> bool {
        use OperationKind::*;
        let needs_space = matches!(self.kind, Some(Write | Create | Rename | HardLink | SetLen | Reserve | CreateDir));
        let needs_handle = matches!(self.kind, Some(Create | Open | List | SyncDir));
        self.full_at.is_some() || self.is_out_of_space() && needs_space || self.errno == EMFILE && needs_handle
    }

    /// Checks that an error has the right kind for this fault, and that its message is actionable.
    pub(crate) fn check_error(&self, error: &Error, is_first: bool) -> Result<(), &'static str> {
        let source = error.source().and_then(|source| source.downcast_ref::<io::Error>());
        // Error numbers differ on other operating systems.
        let is_injected =
            source.is_some_and(|source| cfg!(not(target_os = "linux")) || source.raw_os_error() == Some(self.errno));
        match error.kind() {
            ErrorKind::Storage { .. } if !error.to_string().contains("open") => {
                Err("the message does not tell the user to reopen the broker")
            }
            ErrorKind::Storage { .. } if error.is_retriable() => {
                Err("the error of a failed partition must not be retriable")
            }
            ErrorKind::Storage { reason } if reason.contains("delete it again") => Ok(()),
            ErrorKind::Storage { .. } if self.is_resource_shortage() => {
                Err("a resource shortage must not fail the partition")
            }
            ErrorKind::Storage { .. } => Ok(()),
            ErrorKind::StorageFull if self.is_out_of_space() && error.is_retriable() => Ok(()),
            ErrorKind::Io { .. } if self.is_out_of_space() && is_injected => {
                Err("lack of space must be reported as StorageFull")
            }
            ErrorKind::Io { .. } => Ok(()),
            _ if is_first => Err("the first error is not a disk error"),
            _ => Ok(()),
        }
    }

    /// Runs the workload with this fault, and checks the resulting directory. The error describes the failure.
    pub(crate) fn run(&self) -> Result<CaseOutcome, String> {
        let tried = catch_unwind(AssertUnwindSafe(|| self.run_in(&crate::temp_dir().path().join("data"))));
        let outcome = tried.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(format!("panic: {}", text.unwrap_or_default()))
        });
        outcome.map_err(|failure| format!("{self}: {failure}"))
    }

    pub(crate) fn disk(&self) -> SimulatedDisk {
        let disk = SimulatedDisk::new();
        if let Some(point) = self.skipped_sync {
            disk.switch_off(point);
        }
        disk
    }

    fn run_in(&self, dir: &Path) -> Result<CaseOutcome, String> {
        let mut session = FaultSession::new(self.disk(), dir, self);
        (self.script.run)(&mut session);
        let (ended, model) = (session.disk.operations(), session.model.clone());
        session.disk.heal();
        session.disk.set_capacity(None);
        let outcome = session.continue_after_healing();
        let continued = session.disk.operations();
        session.kill();
        let seed = self.after as u64 * 31 + u64::from(self.errno.unsigned_abs());
        let mut ends =
            vec![None, Some((continued, &session.model, Survival::Nothing)), Some((ended, &model, Survival::Some))];
        if let Some((at, model)) = &session.snapshot {
            let survival = if seed.is_multiple_of(2) { Survival::Some } else { Survival::Nothing };
            ends.push(Some((*at, model, survival)));
        }
        if let Some(only) = self.end {
            ends = vec![ends[only % ends.len()]];
        }
        if ends.iter().any(Option::is_none) {
            self.check_after_kill(&session).map_err(|failure| format!("after a kill: {failure}"))?;
        }
        let mut cuts: Vec<_> = ends.into_iter().flatten().collect();
        cuts.sort_by_key(|(at, ..)| *at);
        for (number, (at, model, survival)) in cuts.into_iter().enumerate() {
            let cut = Cut { at, survival, seed };
            self.check_after_power_cut(&session, cut, model, number).map_err(|failure| format!("{cut}: {failure}"))?;
        }
        outcome.map(|()| CaseOutcome { errors: session.errors })
    }

    /// Checks the directory as the next process finds it after a kill.
    fn check_after_kill(&self, session: &FaultSession<'_>) -> Result<(), String> {
        self.open_and_continue(&session.disk, &session.dir, &session.model, CrashKind::Kill)
    }

    /// Checks the data directory and the backups after a power cut. All are written out before any is opened, because
    /// they share hard-linked files that no open may modify.
    fn check_after_power_cut(
        &self,
        session: &FaultSession<'_>,
        cut: Cut,
        model: &Model,
        number: usize,
    ) -> Result<(), String> {
        // Backups are only checked for the later cuts, by which they were complete.
        let is_last = session.snapshot.as_ref().is_none_or(|(at, _)| *at < cut.at);
        let backups = session.backups.iter().filter(|_| is_last).map(|(path, model)| (path, model));
        let mut survived = session.disk.cut(&cut);
        let mut found = Vec::new();
        for (path, model) in [(&session.dir, model)].into_iter().chain(backups) {
            let what = path.file_name().unwrap().display();
            let to = session.dir.with_file_name(format!("{what}-{number}"));
            // With EACCES, the broker skips syncing a parent directory, because it assumes that it did not create it.
            if survived.write(path, &to).unwrap() {
                found.push((what, to, model));
            } else if !model.may_be_missing() && self.errno != EACCES {
                return Err(format!("{what} is missing"));
            }
        }
        for (what, to, model) in found {
            let outcome = self.open_and_continue(&self.disk(), &to, model, CrashKind::PowerCut);
            outcome.map_err(|failure| format!("{what}: {failure}"))?;
        }
        Ok(())
    }

    /// Checks that the directory opens, matches the model, accepts appends and closes cleanly.
    fn open_and_continue(&self, disk: &SimulatedDisk, dir: &Path, model: &Model, end: CrashKind) -> Result<(), String> {
        let open = || disk.open_broker(dir, broker_config()).map_err(|error| format!("open failed: {error:?}"));
        let broker = open()?;
        model.check(&broker, end)?;
        let append_error = |error| format!("append failed: {error:?}");
        super::append::append_to_all_partitions(&broker).map_err(append_error)?;
        broker.close().map_err(|error| format!("close failed: {error:?}"))
    }
}

/// A negative control: the checks must fail if the model claims an acknowledgement for a record that was never sent.
#[test]
fn negative_control_acknowledgement_of_unsent_record_is_detected() {
    let no_fault = FaultCase { after: usize::MAX, ..FaultCase::new(&super::scripts::SCRIPTS[0]) };
    for is_fabricated in [false, true] {
        let dir = crate::temp_dir();
        let mut session = FaultSession::new(no_fault.disk(), &dir.path().join("data"), &no_fault);
        (no_fault.script.run)(&mut session);
        if is_fabricated {
            let log = session.model.log(&super::session::partition("o", 0));
            log.sent.push("never sent".to_owned());
            log.acked.insert(log.acked_end(), log.sent.len() - 1);
        }
        session.kill();
        assert_eq!(no_fault.check_after_kill(&session).is_err(), is_fabricated);
    }
}
