//! Online backup of a data directory, for `Broker::checkpoint`.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::data_directory::{DataDirectory, sync_parents};
use crate::error::{Error, Result};
use crate::log::{Log, copy_file};
use crate::sys::{Disk, OpenMode, SyncPoint};
use crate::topic::{
    BACKUP_MARKER, CheckpointReport, META_PROPERTIES, TRANSACTION_STATE_TOPIC, Topics, WALL_CLOCK_FILE,
    parse_partition_dir,
};
use crate::types::TopicPartition;

/// Copies the records that are visible in `topics` to `target`, which becomes a cleanly closed data directory. The copy
/// is built in a staging directory and renamed at the end, so a crash never leaves an incomplete copy at `target`.
///
/// The caller's lock `guard` is dropped as soon as the files are copied, so that it is not held during the slow
/// verification of the copy.
pub(in crate::broker) fn copy_directory(
    directory: &DataDirectory,
    topics: &Topics,
    target: &Path,
    guard: impl Sized,
) -> Result<CheckpointReport> {
    if target.as_os_str().is_empty() {
        return Err(Error::illegal_argument("the target path of the checkpoint is empty"));
    }
    let target = std::path::absolute(target).map_err(|error| Error::io("find", target, error))?;
    let disk = &*directory.disk;
    check_target_is_unused(directory, &target)?;
    let staging = staging_path(&target);
    check_target_is_replaceable(disk, &staging, &target)?;
    let copied = build_backup_in_staging_dir(directory, topics, &staging).and_then(|report| {
        drop(guard);
        verify_logs(directory, &staging)?;
        rename(disk, &staging, &target).map_err(|error| Error::io("rename the checkpoint to", &target, error))?;
        sync_parents(disk, &target)?;
        Ok(report)
    });
    if copied.is_err() {
        let _ = disk.remove_dir(&staging); // best effort: a leftover `.tmp` directory is not mistaken for a backup
    }
    copied
}

/// Returns whether the directory is a backup whose open transactions have yet to be aborted.
pub(in crate::broker) fn has_backup_marker(directory: &DataDirectory) -> Result<bool> {
    let mark = directory.path.join(BACKUP_MARKER);
    match directory.disk.entry(&mark) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io("check for", &mark, error)),
    }
}

/// Durably removes the file `thalweg.backup`, which marks the directory as a backup. While that file exists, opening
/// the directory aborts its open transactions.
pub(in crate::broker) fn remove_backup_marker(directory: &DataDirectory) -> Result<()> {
    let (disk, mark) = (&directory.disk, directory.path.join(BACKUP_MARKER));
    let removed = disk.remove_file(&mark).and_then(|()| disk.sync_dir(&directory.path, SyncPoint::CleanMarkRemoved));
    removed.map_err(|error| Error::io("remove", &mark, error))
}

/// Checks that `target` is missing or empty, and is not inside the data directory.
fn check_target_is_unused(directory: &DataDirectory, target: &Path) -> Result<()> {
    check_outside_data_directory(directory, target)?;
    match directory.disk.list(target) {
        Ok(entries) if entries.is_empty() => Ok(()),
        Ok(_) => Err(Error::io("write the checkpoint", target, io::ErrorKind::DirectoryNotEmpty.into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::io("write the checkpoint", target, error)),
    }
}

/// Checks that a directory can be renamed onto `target`, which is impossible for a mount point. If `target` exists,
/// this creates the empty directory `staging` and renames it to `target`. A backup thus fails before it copies any
/// data.
fn check_target_is_replaceable(disk: &dyn Disk, staging: &Path, target: &Path) -> Result<()> {
    if disk.entry(target).is_err() {
        return Ok(());
    }
    disk.create_dir(staging).map_err(|error| Error::io("create the directory", staging, error))?;
    rename(disk, staging, target).map_err(|error| {
        let _ = disk.remove_dir(staging);
        match error.kind() {
            io::ErrorKind::ResourceBusy | io::ErrorKind::CrossesDevices => {
                let reason = "the target of a checkpoint cannot be a mount point: use a subdirectory of it";
                Error::illegal_argument(reason).at_file(target).caused_by(error)
            }
            _ => Error::io("write the checkpoint", target, error),
        }
    })
}

/// Renames a directory, and retries while the directory is busy. On Windows, a virus scanner that reads a new file in
/// the directory makes the rename fail. Each failed attempt there takes 85 ms.
fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    const ATTEMPTS: usize = 120;
    for _ in 1..ATTEMPTS {
        match disk.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    disk.rename(from, to).map_err(|error| error.downcast::<io::Error>().unwrap_or_else(|error| error))
}

/// Checks that `path` is outside the data directory, even through symbolic links. Otherwise the backup would be part of
/// its own source.
fn check_outside_data_directory(directory: &DataDirectory, path: &Path) -> Result<()> {
    if resolve_symlinks(path).starts_with(resolve_symlinks(&directory.path)) {
        return Err(
            Error::illegal_argument("the target of a checkpoint must be outside the data directory").at_file(path)
        );
    }
    Ok(())
}

/// Resolves symbolic links in the longest prefix of `path` that exists.
fn resolve_symlinks(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|ancestor| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.join(rest))
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

/// Returns a unique path next to `target` for the staging directory, so that concurrent backups do not collide.
fn staging_path(target: &Path) -> PathBuf {
    let mut name = OsString::from(target);
    name.push(format!(".{}.tmp", Uuid::new_v4().simple()));
    PathBuf::from(name)
}

fn build_backup_in_staging_dir(directory: &DataDirectory, topics: &Topics, staging: &Path) -> Result<CheckpointReport> {
    let disk = &*directory.disk;
    disk.create_dir(staging).map_err(|error| Error::io("create the directory", staging, error))?;
    check_outside_data_directory(directory, staging)?; // check again: now that the parents exist, ".." may resolve differently
    let report = topics.copy_to(staging)?;
    let meta = staging.join(META_PROPERTIES);
    copy_file(disk, &directory.path.join(META_PROPERTIES), &meta)
        .and_then(|_| sync(disk, &meta))
        .map_err(|error| Error::io("copy", &meta, error))?;
    // Copy the `wall-clock` file, if there is one. It records recent jumps of the system clock. Without it, a broker
    // that opens the backup could expire data too early.
    let clocks = staging.join(WALL_CLOCK_FILE);
    copy_file(disk, &directory.path.join(WALL_CLOCK_FILE), &clocks)
        .and_then(|exists| if exists { sync(disk, &clocks) } else { Ok(()) })
        .map_err(|error| Error::io("copy", &clocks, error))?;
    if topics.get(TRANSACTION_STATE_TOPIC).is_ok() {
        let mark = staging.join(BACKUP_MARKER);
        disk.open(&mark, OpenMode::Create)
            .and_then(|file| file.sync(SyncPoint::Backup))
            .map_err(|error| Error::io("create", &mark, error))?;
    }
    directory.write_clean_shutdown_marker_in(staging)?; // also syncs the directory
    Ok(report)
}

/// Verifies the checksums of all copied logs. This is needed because neither opening nor copying a log reads its sealed
/// segments.
fn verify_logs(directory: &DataDirectory, copy: &Path) -> Result<()> {
    let disk = &*directory.disk;
    for name in disk.names(copy).map_err(|error| Error::io("list", copy, error))? {
        let Some((topic, number)) = parse_partition_dir(&name) else { continue };
        let verified = Log::verify_backup(disk, &copy.join(&name), &directory.path.join(&name));
        verified.map_err(|error| error.in_partition(&TopicPartition::new(topic, number)))?;
    }
    Ok(())
}

fn sync(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.open(path, OpenMode::Write)?.sync(SyncPoint::Backup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::client::OffsetAndMetadata;
    use crate::client::ProducerRecord;
    use crate::clock::SystemClock;
    use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::error::ErrorKind;
    use crate::sync::{Arc, Ordering};
    use crate::sys::{Faults, FaultyDisk};
    use crate::topic::OFFSETS_TOPIC;
    use crate::types::Offset;

    fn open(dir: &Path) -> (Broker, Arc<Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        faults.skips_syncs.store(true, Ordering::SeqCst);
        (Broker::open_with_disk_and_clock(dir, Arc::new(disk), Arc::new(SystemClock)).unwrap(), faults)
    }

    fn committed(broker: &Broker) -> Option<Offset> {
        let consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let committed = consumer.committed(&[TopicPartition::new("t", 0)]).unwrap();
        committed[0].1.as_ref().map(OffsetAndMetadata::offset)
    }

    /// Creates topic `t` and returns a consumer. Also creates the offsets topic, so that injected faults do not hit its
    /// creation.
    fn prepare(broker: &Broker) -> crate::Consumer {
        broker.engine().topics.create(OFFSETS_TOPIC, 1, TopicConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.consumer(ConsumerConfig::new().group_id("g")).unwrap()
    }

    fn commit_at_offset_7() -> [(TopicPartition, OffsetAndMetadata); 1] {
        [(TopicPartition::new("t", 0), OffsetAndMetadata::new(7))]
    }

    #[test]
    fn recreated_topic_does_not_inherit_a_failed_offset_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(dir.path());
        let mut consumer = prepare(&broker);
        *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
        consumer.commit_sync_offsets(&commit_at_offset_7()).unwrap_err();
        assert_eq!(committed(&broker), None);
        // After the failed sync, no tombstone can be written for the commit, so the topic name stays reserved until the
        // next open.
        broker.delete_topic("t").unwrap_err();
        assert!(broker.topic("t").is_err());
        broker.create_topic("t", 1, TopicConfig::new()).unwrap_err();
        drop(consumer);
        let _ = broker.close();
        let (broker, _) = open(dir.path());
        assert!(broker.recovery().failed.is_empty(), "{}", broker.recovery());
        create_with_records(&broker);
        broker.close().unwrap();
        let (broker, _) = open(dir.path());
        assert_eq!(committed(&broker), None);
    }

    fn create_with_records(broker: &Broker) {
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for _ in 0..10 {
            producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        }
    }

    #[test]
    fn backup_to_a_mount_point_is_rejected_before_copying() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(&dir.path().join("data"));
        let target = dir.path().join("copy");
        std::fs::create_dir(&target).unwrap();
        let written = faults.write_count.load(Ordering::SeqCst);
        *faults.next_rename_error.lock() = Some(io::ErrorKind::ResourceBusy);
        let error = broker.checkpoint(&target).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
        assert_eq!(faults.write_count.load(Ordering::SeqCst), written);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "a staging directory was left");
        broker.checkpoint(&target).unwrap();
    }

    #[test]
    fn rename_retries_while_directory_is_busy() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        std::fs::create_dir(&from).unwrap();
        let disk = FaultyDisk::default();
        *disk.faults().next_rename_error.lock() = Some(io::ErrorKind::CrossesDevices);
        rename(&disk, &from, &to).unwrap();
        assert!(to.is_dir());
    }

    #[test]
    fn backup_fails_while_a_topic_deletion_is_unfinished() {
        let mut rejected = 0;
        for changes in 0..20 {
            let dir = tempfile::tempdir().unwrap();
            let (broker, faults) = open(&dir.path().join("data"));
            prepare(&broker).commit_sync_offsets(&commit_at_offset_7()).unwrap();
            *faults.mutations_until_failure.lock() = Some(changes);
            if broker.delete_topic("t").is_ok() || broker.topic("t").is_ok() {
                continue;
            }
            *faults.mutations_until_failure.lock() = None;
            let copy = dir.path().join("copy");
            let error = broker.checkpoint(&copy).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
            assert!(error.to_string().contains("deleted topic t"), "{error}");
            rejected += 1;
            let finished = broker.delete_topic("t").is_ok();
            let broker = if finished {
                broker
            } else {
                drop(broker); // only a reopen recovers from a failed sync of the offset tombstones
                open(&dir.path().join("data")).0
            };
            broker.checkpoint(&copy).unwrap();
            let (copy, _) = open(&copy);
            copy.create_topic("t", 1, TopicConfig::new()).unwrap();
            assert_eq!(committed(&copy), None);
        }
        assert!(rejected > 0);
    }
}
