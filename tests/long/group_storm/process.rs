//! The storm's faults: disk errors, a full disk, and stopping and restarting the process.

use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use thalweg::simulation::{Background, Cut, Fault, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, Consumer, ErrorKind};

use super::member::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT};
use super::model::{CommitModel, DiskFault, RETENTION};
use super::step::{ConsumerCall, StopKind};
use super::world::{CheckResult, MEMBERS, Storm};

impl Storm {
    /// Makes the disk fail after `after` operations: once, or with `is_lasting` permanently.
    pub(crate) fn break_disk(&mut self, after: usize, is_lasting: bool) {
        let fault = Fault::any().after(after);
        self.disk.fail(if is_lasting { fault.for_ever() } else { fault });
        self.start_fault(DiskFault::Broken);
    }

    pub(crate) fn fill_disk(&mut self) {
        self.disk.set_capacity(Some(0));
        self.start_fault(DiskFault::Full);
    }

    fn start_fault(&mut self, trouble: DiskFault) {
        self.disk_fault = self.disk_fault.max(Some(trouble));
        self.commits.values_mut().for_each(CommitModel::mark_uncertain);
    }

    pub(crate) fn free_disk_space(&mut self) {
        self.disk.set_capacity(None);
        let was_full = self.disk_fault.take_if(|trouble| *trouble == DiskFault::Full);
        self.members.iter_mut().flatten().for_each(|member| member.disk_fault = member.disk_fault.max(was_full));
    }

    /// Returns whether the active disk fault is a legitimate cause of `error`.
    pub(crate) fn is_explained_by_fault(&self, error: &ErrorKind) -> bool {
        self.disk_fault.is_some_and(|trouble| trouble.explains(error))
    }

    /// Stops the process at the first write of a consumer's call, or with `is_syncing` at its first sync, and then
    /// restarts it. If the call has no such operation, the process stops after it.
    pub(crate) fn restart_during(
        &mut self,
        slot: usize,
        call: ConsumerCall,
        is_syncing: bool,
        stop_kind: StopKind,
    ) -> CheckResult {
        self.start_fault(DiskFault::Broken);
        let disk = self.disk.clone();
        let held = if is_syncing { disk.hold_syncs() } else { disk.hold_writes() };
        thread::scope(|scope| {
            let called = scope.spawn(|| match call {
                ConsumerCall::Poll => self.poll(slot),
                ConsumerCall::Commit => self.commit(slot, true, |consumer, _| consumer.commit_sync()),
            });
            while !called.is_finished() && held.waiting() == 0 {
                thread::yield_now();
            }
            disk.kill();
            drop(held);
            called.join().unwrap()
        })?;
        self.restart(stop_kind);
        Ok(())
    }

    /// Stops the process in the given way, and reopens the broker.
    pub(crate) fn restart(&mut self, stop_kind: StopKind) {
        if stop_kind != StopKind::Close {
            self.disk.kill();
        }
        for slot in 0..MEMBERS {
            if stop_kind == StopKind::Close { self.leave(slot, Consumer::close) } else { self.members[slot] = None }
        }
        let broker = self.broker.take().unwrap();
        if stop_kind != StopKind::Close {
            drop(broker);
        } else if let Err(error) = broker.close() {
            assert!(self.is_explained_by_fault(error.kind()), "{error}");
        }
        self.track_membership_after_stop(
            matches!(stop_kind, StopKind::CutPower(..)) || self.disk_fault == Some(DiskFault::Broken),
        );
        if let StopKind::CutPower(survival, seed) = stop_kind {
            self.cut_power(&Cut { at: self.disk.operations(), survival, seed });
        }
        self.disk.restart();
        self.disk.heal();
        self.disk.set_capacity(None);
        self.disk_fault = None;
        self.broker = Some(open(&self.disk, &self.dir));
    }

    /// Continues on a new disk that holds what survived the power cut.
    fn cut_power(&mut self, cut: &Cut) {
        let (disk, dir) = (SimulatedDisk::new(), new_dir());
        assert!(self.disk.cut(cut).write(self.dir.path(), dir.path()).unwrap());
        let passed = self.now() - disk.clock().timestamp();
        disk.clock().advance(Duration::from_millis(passed as u64));
        (self.disk, self.dir) = (disk, dir);
    }

    /// Advances the clock and runs the broker's timers.
    pub(crate) fn advance_time(&self, seconds: u32) {
        self.disk.clock().advance(Duration::from_secs(seconds.into()));
        Background::of(self.broker()).run_timers();
    }
}

pub(crate) fn open(disk: &SimulatedDisk, dir: &TempDir) -> Broker {
    let config = BrokerConfig::new()
        .offsets_retention(RETENTION)
        .group_consumer_min_session_timeout(SESSION_TIMEOUT)
        .group_consumer_session_timeout(SESSION_TIMEOUT)
        .group_consumer_min_heartbeat_interval(HEARTBEAT_INTERVAL)
        .group_consumer_heartbeat_interval(HEARTBEAT_INTERVAL);
    disk.open_broker(dir.path(), config).unwrap()
}

pub(crate) fn new_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}
