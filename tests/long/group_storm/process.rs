//! The storm's faults: disk errors, a full disk, and stopping and restarting the process.

use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use thalweg::simulation::{Background, Cut, Fault, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, Consumer, ErrorKind};

use crate::member::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT};
use crate::model::{Commits, RETENTION, Trouble};
use crate::step::{Call, End};
use crate::world::{Checked, MEMBERS, World};

impl World {
    /// Makes the disk fail after `after` operations: once, or with `is_lasting` permanently.
    pub(crate) fn break_disk(&mut self, after: usize, is_lasting: bool) {
        let fault = Fault::any().after(after);
        self.disk.fail(if is_lasting { fault.for_ever() } else { fault });
        self.begin_trouble(Trouble::Broken);
    }

    pub(crate) fn fill_disk(&mut self) {
        self.disk.set_capacity(Some(0));
        self.begin_trouble(Trouble::Full);
    }

    fn begin_trouble(&mut self, trouble: Trouble) {
        self.trouble = self.trouble.max(Some(trouble));
        self.commits.values_mut().for_each(Commits::doubt);
    }

    pub(crate) fn make_room(&mut self) {
        self.disk.set_capacity(None);
        let was_full = self.trouble.take_if(|trouble| *trouble == Trouble::Full);
        self.members.iter_mut().flatten().for_each(|member| member.trouble = member.trouble.max(was_full));
    }

    /// Returns whether the active disk fault is a legitimate cause of `error`.
    pub(crate) fn is_trouble(&self, error: &ErrorKind) -> bool {
        self.trouble.is_some_and(|trouble| trouble.explains(error))
    }

    /// Stops the process at the first write of a consumer's call, or with `is_syncing` at its first sync, and then
    /// restarts it. If the call has no such operation, the process stops after it.
    pub(crate) fn end_within(&mut self, slot: usize, call: Call, is_syncing: bool, end: End) -> Checked {
        self.begin_trouble(Trouble::Broken);
        let disk = self.disk.clone();
        let held = if is_syncing { disk.hold_syncs() } else { disk.hold_writes() };
        thread::scope(|scope| {
            let called = scope.spawn(|| match call {
                Call::Poll => self.poll(slot),
                Call::Commit => self.commit(slot, true, |consumer, _| consumer.commit_sync()),
            });
            while !called.is_finished() && held.waiting() == 0 {
                thread::yield_now();
            }
            disk.kill();
            drop(held);
            called.join().unwrap()
        })?;
        self.end(end);
        Ok(())
    }

    /// Stops the process in the given way, and reopens the broker.
    pub(crate) fn end(&mut self, end: End) {
        if end != End::Close {
            self.disk.kill();
        }
        for slot in 0..MEMBERS {
            if end == End::Close { self.leave(slot, Consumer::close) } else { self.members[slot] = None }
        }
        let broker = self.broker.take().unwrap();
        if end != End::Close {
            drop(broker);
        } else if let Err(error) = broker.close() {
            assert!(self.is_trouble(error.kind()), "{error}");
        }
        self.forget_members(matches!(end, End::CutPower(..)) || self.trouble == Some(Trouble::Broken));
        if let End::CutPower(survival, seed) = end {
            self.cut_power(&Cut { at: self.disk.operations(), survival, seed });
        }
        self.disk.restart();
        self.disk.heal();
        self.disk.set_capacity(None);
        self.trouble = None;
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
    pub(crate) fn pass(&self, seconds: u32) {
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
