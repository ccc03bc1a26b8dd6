//! Continuous backup into a directory. A comment gives the number of the required scenario that a test covers.

mod crashes;
mod damage;
mod fencing;
mod points;
mod progress;
mod restoring;
mod retention;
mod store_faults;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::replica::{Replica, ReplicaFailure, RestoreOptions};
use thalweg::simulation::{Background, Fault, OperationKind, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, ErrorKind, Result, Timestamp, TopicConfig};

use crate::support::{all_values, send_each};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

fn plain_config() -> BrokerConfig {
    BrokerConfig::new()
        .offsets_topic_num_partitions(1)
        .share_coordinator_state_topic_num_partitions(1)
        .store_reserve_bytes(0)
}

/// A machine and its store, each on a simulated disk.
struct Rig {
    disk: SimulatedDisk,
    store: SimulatedDisk,
    dir: tempfile::TempDir,
    copies: Cell<usize>,
}

impl Rig {
    fn new() -> Self {
        let rig = Rig {
            disk: SimulatedDisk::new(),
            store: SimulatedDisk::new(),
            dir: tempfile::tempdir().unwrap(),
            copies: 0.into(),
        };
        rig.disk.set_replica_disk(&rig.store);
        fs::create_dir(rig.path("replica")).unwrap();
        rig
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self) -> BrokerConfig {
        plain_config().replica_url(self.path("replica"))
    }

    /// Opens the directory `name` with the replica, and creates the topic `t` if it is missing.
    fn open(&self, name: &str) -> Broker {
        self.open_with(name, self.config())
    }

    fn open_with(&self, name: &str, config: BrokerConfig) -> Broker {
        let broker = self.disk.open_broker(self.path(name), config).unwrap();
        if broker.topic("t").is_err() {
            broker.create_topic("t", 1, TopicConfig::new().retention(None)).unwrap();
        }
        broker
    }

    fn replica(&self) -> Replica {
        self.disk.open_replica(&self.config()).unwrap()
    }

    /// Restores a point, checks the directory, and opens it without the replica.
    fn restore(&self, options: &RestoreOptions) -> Result<Broker> {
        let target = self.path(&format!("copy-{}", self.copies.replace(self.copies.get() + 1)));
        self.replica().restore(&target, options).inspect_err(|_| assert!(!target.exists()))?;
        let findings = thalweg::admin::verify(&target).unwrap().findings;
        assert_eq!(findings.iter().find(|finding| !finding.what.starts_with("the index is missing")), None);
        let broker = self.disk.open_broker(target, plain_config()).unwrap();
        assert!(broker.recovery().clean && broker.recovery().is_whole(), "{}", broker.recovery());
        Ok(broker)
    }

    fn newest_values(&self) -> Vec<String> {
        values(&self.restore(&RestoreOptions::new()).unwrap())
    }

    fn values_at(&self, time: Timestamp) -> Result<Vec<String>> {
        self.restore(&RestoreOptions::new().at(time)).map(|copy| values(&copy))
    }

    /// Lets `time` pass in `steps`, after each of which the writer does what is due.
    fn pass(&self, broker: &Broker, time: Duration, steps: u32) {
        for _ in 0..steps {
            self.disk.clock().advance(time / steps);
            Background::of(broker).replicate();
        }
    }

    /// Returns the content of every object by name.
    fn objects(&self) -> BTreeMap<String, Vec<u8>> {
        files_in(&self.path("replica"))
    }

    #[track_caller]
    fn assert_intact(&self) {
        assert_eq!(self.replica().verify_deep(self.dir.path()).unwrap().problems, [""; 0]);
    }
}

/// Returns a fault for each class of operation.
fn faults() -> [Fault; 4] {
    [Fault::any(), Fault::of(OperationKind::List), Fault::of(OperationKind::Open), Fault::of(OperationKind::Read)]
}

fn files_in(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(std::io::Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        match entry.path().is_dir() {
            true => {
                files.extend(files_in(&entry.path()).into_iter().map(|(inner, it)| (format!("{name}/{inner}"), it)))
            }
            false => _ = files.insert(name, fs::read(entry.path()).unwrap()),
        }
    }
    files
}

fn write_files(dir: &Path, files: &BTreeMap<String, Vec<u8>>) {
    for (name, content) in files {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), content).unwrap();
    }
}

fn values(broker: &Broker) -> Vec<String> {
    all_values(broker).into_iter().map(|value| String::from_utf8(value).unwrap()).collect()
}

fn try_flush(broker: &Broker) -> Result<()> {
    broker.replica().unwrap().flush(MINUTE)
}

/// Returns the time of the newest point after a flush.
#[track_caller]
fn flush(broker: &Broker) -> Timestamp {
    try_flush(broker).unwrap();
    broker.stats().replica.unwrap().newest_point.unwrap()
}

#[track_caller]
fn publish(broker: &Broker, value: &str) -> Timestamp {
    send_each(broker, [value]);
    flush(broker)
}

/// Asserts how a call has failed, and returns the message.
#[track_caller]
fn fails_as<T>(result: Result<T>, expected: ReplicaFailure) -> String {
    let error = result.map(drop).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Replica { failure, .. } if *failure == expected), "{error}");
    error.to_string()
}
