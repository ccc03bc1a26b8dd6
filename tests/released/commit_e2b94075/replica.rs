//! The replica that commit e2b94075 wrote, which defines replica format 1. The tests of the directories check the contents of its
//! newest point.

use std::path::Path;
use std::time::Duration;

use thalweg::BrokerConfig;
use thalweg::queue::JobStatus;
use thalweg::replica::{Replica, RestoreOptions};

use super::data::archive;
use crate::opened::{Opened, complete};

const MINUTE: Duration = Duration::from_secs(60);

fn store() -> tempfile::TempDir {
    archive("replica").unpack("replica")
}

fn restore(store: &Path, options: &RestoreOptions) -> Opened {
    let dir = tempfile::tempdir().unwrap();
    Replica::open(store).unwrap().restore(dir.path(), options).unwrap();
    let opened = Opened::with(archive("replica"), dir, BrokerConfig::new());
    assert!(opened.broker.recovery().is_whole(), "{}", opened.broker.recovery());
    opened
}

/// Restores the newest point with this version, and opens it.
pub(super) fn restored() -> Opened {
    restore(store().path(), &RestoreOptions::new())
}

/// Checks every object, and that the release's points come first. Returns the number of later points.
#[track_caller]
fn count_new_points(store: &Path) -> usize {
    let (replica, scratch) = (Replica::open(store).unwrap(), tempfile::tempdir().unwrap());
    assert_eq!(replica.verify_deep(scratch.path()).unwrap().problems, [""; 0]);
    let points = replica.points().unwrap();
    let listed: String = points.iter().map(|it| format!("{}\t{}\t{}\n", it.time, it.epoch, it.number)).collect();
    listed.strip_prefix(&archive("replica").read("points.tsv")).expect(&listed).lines().count()
}

/// Pushes a job, closes the writer, and returns the jobs of that queue in the newest point.
fn continue_and_restore(writer: Opened, store: &Path) -> Vec<String> {
    writer.broker.queue("restores").unwrap().push("after the upgrade").unwrap().wait().unwrap();
    writer.broker.replica().unwrap().flush(MINUTE).unwrap();
    writer.broker.close().unwrap();
    assert_ne!(count_new_points(store), 0);
    let copy = restore(store, &RestoreOptions::new());
    let status = copy.broker.queue("states").unwrap().status(copy.archive.job_id("done last")).unwrap();
    assert_eq!(status, JobStatus::Done { result: Some(b"last result".to_vec()) });
    complete(&copy.broker.queue("restores").unwrap())
}

#[test]
fn every_point_is_listed_and_intact() {
    assert_eq!(count_new_points(store().path()), 0);
}

#[test]
fn point_of_an_earlier_epoch_restores_its_own_state() {
    let store = store();
    let points = Replica::open(store.path()).unwrap().points().unwrap();
    let point = points.iter().rfind(|point| point.epoch == 1).unwrap();
    let copy = restore(store.path(), &RestoreOptions::new().at(point.time));
    assert!(copy.broker.topic("states").is_err());
    assert_eq!(complete(&copy.broker.queue("purged").unwrap()), ["after the purge/1"]);
}

#[test]
fn killed_writer_continues_without_a_takeover() {
    let (store, killed) = (store(), archive("killed"));
    let writer = Opened::with(killed, killed.data(), BrokerConfig::new().replica_url(store.path()));
    let jobs = continue_and_restore(writer, store.path());
    assert_eq!(jobs, ["after the copy/1", "after the upgrade/1", "before the copy/1"]);
}

#[test]
fn empty_directory_restores_the_replica_and_continues_it() {
    let store = store();
    let config = BrokerConfig::new().replica_url(store.path()).replica_restore_if_missing(true);
    let writer = Opened::with(archive("replica"), tempfile::tempdir().unwrap(), config);
    assert_eq!(continue_and_restore(writer, store.path()), ["after the upgrade/1", "before the copy/1"]);
}

#[test]
fn directory_that_the_release_restored_continues_only_after_a_takeover() {
    let (store, restored) = (store(), archive("restored_replica"));
    let writer = Opened::with(restored, restored.data(), BrokerConfig::new().replica_url(store.path()));
    writer.broker.replica().unwrap().flush(MINUTE).unwrap_err();
    assert_eq!(count_new_points(store.path()), 0);
    writer.broker.replica().unwrap().take_over(MINUTE).unwrap();
    let jobs = continue_and_restore(writer, store.path());
    assert_eq!(jobs, ["after the restore/1", "after the upgrade/1", "before the copy/1"]);
}
