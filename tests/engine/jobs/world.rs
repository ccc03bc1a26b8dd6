//! A queue on a simulated disk and clock, which a test can restart in several ways. The power cut tests include this file too.

#![allow(dead_code, reason = "not every test binary uses every function")]

use std::path::PathBuf;
use std::time::Duration;

use thalweg::queue::{Delivery, JobId, JobStatus, Queue, QueueConfig};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, Timestamp};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
pub(crate) const DONE: JobStatus = JobStatus::Done { result: None };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restart {
    Close,
    Kill,
    PowerCut,
}

pub(crate) const RESTARTS: [Restart; 3] = [Restart::Close, Restart::Kill, Restart::PowerCut];

/// The queue `q` with its broker.
pub(crate) struct World {
    pub(crate) q: Queue,
    pub(crate) broker: Broker,
    pub(crate) disk: SimulatedDisk,
    dir: tempfile::TempDir,
}

pub(crate) fn broker_config() -> BrokerConfig {
    BrokerConfig::new().offsets_topic_num_partitions(1).share_coordinator_state_topic_num_partitions(1)
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

impl World {
    pub(crate) fn new() -> Self {
        World::with(QueueConfig::new())
    }

    pub(crate) fn with(config: QueueConfig) -> Self {
        World::with_broker(broker_config(), config)
    }

    pub(crate) fn with_broker(broker: BrokerConfig, config: QueueConfig) -> Self {
        let (disk, dir) = (SimulatedDisk::new(), temp_dir());
        let broker = disk.open_broker(dir.path().join("data"), broker).unwrap();
        World { q: broker.queue_with("q", config).unwrap(), broker, disk, dir }
    }

    pub(crate) fn open(disk: SimulatedDisk, dir: tempfile::TempDir) -> Self {
        let broker = disk.open_broker(dir.path().join("data"), broker_config()).unwrap();
        World { q: broker.queue("q").unwrap(), broker, disk, dir }
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn restart(self, how: Restart) -> Self {
        self.restart_after(how, Duration::ZERO)
    }

    pub(crate) fn restart_after(self, how: Restart, downtime: Duration) -> Self {
        if how == Restart::PowerCut {
            return self.after_cut(self.disk.operations(), Survival::Nothing, downtime);
        }
        let (disk, dir) = self.stop(how);
        disk.clock().advance(downtime);
        World::open(disk, dir)
    }

    /// Closes or kills the broker.
    pub(crate) fn stop(self, how: Restart) -> (SimulatedDisk, tempfile::TempDir) {
        let World { q, broker, disk, dir } = self;
        if how == Restart::Close {
            broker.close().unwrap();
        } else {
            disk.kill_broker(broker);
        }
        drop(q);
        (disk, dir)
    }

    /// Opens what a power cut after `at` operations would have left. Its clock continues from this world's.
    pub(crate) fn after_cut(&self, at: usize, survival: Survival, downtime: Duration) -> Self {
        self.after_cut_at_time(at, survival, self.now() + downtime.as_millis() as i64)
    }

    pub(crate) fn after_cut_at_time(&self, at: usize, survival: Survival, time: Timestamp) -> Self {
        let (disk, dir) = (SimulatedDisk::new(), temp_dir());
        self.disk.cut(&Cut { at, survival, seed: at as u64 }).write(self.data(), dir.path().join("data")).unwrap();
        disk.clock().set_wall_clock(time - disk.clock().timestamp());
        World::open(disk, dir)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.disk.clock().timestamp()
    }

    /// Advances the clock, and does all background work that is due.
    pub(crate) fn advance(&self, time: Duration) {
        self.disk.clock().advance(time);
        Background::of(&self.broker).run_due();
    }

    pub(crate) fn push(&self, job: &str) -> JobId {
        self.q.job(job).push().wait().unwrap().id
    }

    pub(crate) fn status(&self, id: impl Into<JobId>) -> JobStatus {
        self.q.status(id).unwrap()
    }

    pub(crate) fn try_take(&self) -> Option<Delivery> {
        self.q.take(Duration::ZERO).unwrap()
    }

    #[track_caller]
    pub(crate) fn take(&self) -> Delivery {
        self.try_take().expect("a job should be available")
    }

    /// Completes all jobs that can start now, and returns their payloads.
    pub(crate) fn run_all(&self) -> Vec<String> {
        let mut jobs = Vec::new();
        self.q.run_due(|job| jobs.push(job.text().into_owned())).unwrap();
        jobs
    }
}
