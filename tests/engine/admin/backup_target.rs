//! Where a backup is written, who can read it, and what an interrupted one leaves.

use std::fs;
use std::path::Path;

use thalweg::admin::verify_live;
use thalweg::simulation::{Cut, Fault, OperationKind, Survival};
use thalweg::{ErrorKind, RepairOptions, Severity, repair, verify};

use crate::support::{SimulatedBroker, TestDir, all_values, no_fsync, open, open_read_only, send_each};

fn with_records() -> SimulatedBroker {
    let world = SimulatedBroker::with_topic(1, no_fsync().internal_segment_bytes(256));
    world.broker.create_topic("u", 1, no_fsync()).unwrap();
    send_each(&world.broker, [[7; 50]; 3]);
    world
}

#[track_caller]
fn assert_whole(path: &Path) {
    let found = verify(path).unwrap();
    assert!(found.clean && found.worst() < Some(Severity::Error), "{found}");
    let broker = open(path).unwrap();
    assert_eq!((all_values(&broker).len(), broker.topics().len()), (3, 2));
}

#[track_caller]
fn assert_rejected(path: &Path) {
    let opened = [open(path).err(), open_read_only(path).err()];
    let checked = [verify(path).err(), verify_live(path).err(), repair(path, &RepairOptions::new()).err()];
    for error in opened.into_iter().chain(checked).map(Option::unwrap) {
        assert!(matches!(error.kind(), ErrorKind::NotADataDirectory { .. }), "{error}");
        assert!(error.to_string().contains("incomplete backup"), "{error}");
    }
}

fn is_empty(path: &Path) -> bool {
    fs::read_dir(path).unwrap().next().is_none()
}

/// Defends D17.
#[test]
fn interrupted_backup_neither_opens_nor_verifies() {
    for exists in [false, true] {
        let (world, backups) = (with_records(), tempfile::tempdir().unwrap());
        if exists {
            fs::create_dir(backups.path().join("b")).unwrap();
        }
        let start = world.disk.operations();
        world.broker.checkpoint(backups.path().join("b")).unwrap();
        let end = world.disk.operations();
        for (at, &survival) in (start..=end).flat_map(|at| Survival::ALL.iter().map(move |survival| (at, survival))) {
            let dir = tempfile::tempdir().unwrap();
            let (after, mut is_whole) = (dir.path().join("after"), false);
            world.disk.cut(&Cut { at, survival, seed: at as u64 }).write(backups.path(), &after).unwrap();
            for path in fs::read_dir(&after).unwrap().map(|entry| entry.unwrap().path()) {
                if !path.ends_with("b") || exists && path.join("thalweg.incomplete").exists() {
                    assert_rejected(&path);
                } else if !(exists && is_empty(&path)) {
                    assert_whole(&path);
                    is_whole = true;
                }
            }
            assert!(is_whole || at < end, "{survival:?}");
        }
    }
}

#[test]
fn next_backup_replaces_an_interrupted_one_but_no_other_files() {
    let (world, target) = (with_records(), tempfile::tempdir().unwrap());
    world.broker.checkpoint(tempfile::tempdir().unwrap().path()).unwrap(); // the faults then hit only the target
    world.disk.fail(Fault::of(OperationKind::Rename));
    world.broker.checkpoint(target.path()).unwrap_err();
    assert!(is_empty(target.path()));
    world.disk.fail(Fault::any().after(12).for_ever());
    world.broker.checkpoint(target.path()).unwrap_err();
    world.disk.heal();
    assert_rejected(target.path());
    fs::write(target.path().join("notes"), "").unwrap();
    world.broker.checkpoint(target.path()).unwrap_err();
    fs::remove_file(target.path().join("notes")).unwrap();
    world.broker.checkpoint(target.path()).unwrap();
    assert_whole(target.path());
}

#[test]
fn second_backup_leaves_a_running_one_alone() {
    let (world, other, target) = (with_records(), with_records(), tempfile::tempdir().unwrap());
    std::thread::scope(|scope| {
        let held = world.disk.hold_writes();
        scope.spawn(|| world.broker.checkpoint(target.path()).unwrap());
        held.wait_for(1);
        assert!(other.broker.checkpoint(target.path()).unwrap_err().to_string().contains("another backup"));
    });
    assert_whole(target.path());
}

#[test]
fn interrupted_backup_of_an_older_release_is_rejected() {
    let (world, dir) = (with_records(), tempfile::tempdir().unwrap());
    let path = dir.path().join(format!("monday.{}.tmp", "0f".repeat(16)));
    world.broker.checkpoint(&path).unwrap();
    assert_whole(&path);
    fs::remove_file(path.join("meta.properties")).unwrap();
    assert_rejected(&path);
}

#[cfg(unix)]
mod unix {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    /// The owner and the ACL belong to the inode.
    #[test]
    fn existing_target_keeps_its_inode_and_mode_however_it_is_named() {
        let world = with_records();
        for name in ["real", "real/", "real/.", "real/../real", "link", "link/"] {
            let (dir, broker) = (tempfile::tempdir().unwrap(), &world.broker);
            let real = dir.path().join("real");
            symlink("real", dir.path().join("link")).unwrap();
            broker.checkpoint(dir.path().join("link/")).unwrap_err(); // its volume may not be mounted
            fs::create_dir(&real).unwrap();
            set_mode(&real, 0o710);
            let identity = || fs::metadata(&real).map(|found| (found.ino(), found.mode())).unwrap();
            let before = identity();
            broker.checkpoint(dir.path().join(name)).unwrap();
            assert_eq!((identity(), fs::read_dir(dir.path()).unwrap().count()), (before, 2), "{name}");
            assert_whole(&real);
        }
    }

    #[test]
    fn new_target_is_as_private_as_the_data_from_its_first_write() {
        for (name, private) in [("new/", "."), ("new/.", "meta.properties"), (&"n".repeat(255), ".")] {
            let (world, dir) = (with_records(), tempfile::tempdir().unwrap());
            set_mode(world.store.dir.path(), 0o755);
            set_mode(&world.store.dir.path().join(private), 0o700);
            let mode = || fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().metadata().unwrap().mode() & 0o777;
            std::thread::scope(|scope| {
                let held = world.disk.hold_writes();
                scope.spawn(|| world.broker.checkpoint(dir.path().join(name)).unwrap());
                held.wait_for(1);
                assert_eq!(mode(), 0o700);
            });
            assert_eq!(mode(), 0o700);
            assert_whole(&dir.path().join(name));
        }
    }

    #[test]
    fn new_target_is_private_if_a_parent_of_the_data_is() {
        let dir = tempfile::tempdir().unwrap();
        let broker = open(dir.path().join("private/data")).unwrap();
        set_mode(&dir.path().join("private"), 0o700);
        broker.checkpoint(dir.path().join("new")).unwrap();
        assert_eq!(fs::metadata(dir.path().join("new")).unwrap().mode() & 0o777, 0o700);
    }
}

#[cfg(unix)]
#[test]
fn unreadable_partition_of_incomplete_backup_is_reported() {
    let (world, target) = (with_records(), tempfile::tempdir().unwrap());
    let partition = target.path().join("t-0");
    fs::write(target.path().join("thalweg.incomplete"), "").unwrap();
    std::os::unix::fs::symlink(&partition, &partition).unwrap();
    assert_eq!(world.broker.checkpoint(target.path()).unwrap_err().file(), Some(&*partition));
}

#[test]
fn backup_names_the_source_file_that_it_cannot_read() {
    let (store, target) = (TestDir::new(), tempfile::tempdir().unwrap());
    let (broker, source) = (store.open(), store.dir.path().join("meta.properties"));
    fs::remove_file(&source).unwrap();
    fs::create_dir(&source).unwrap();
    let error = broker.checkpoint(target.path()).unwrap_err();
    assert_eq!(error.file().and_then(|file| file.canonicalize().ok()), source.canonicalize().ok(), "{error}");
}
