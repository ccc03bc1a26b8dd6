//! Locking and initialization of the data directory, and its clean-shutdown marker.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::permissions::{check_writable, permission_error};
use crate::clock::{Clock, SystemClock};
use crate::config::BrokerConfig;
use crate::entries::{
    BACKUP_EXPORT, CLEAN_SHUTDOWN, INCOMPLETE_BACKUP_MARKER, LOCK, LOST_AND_FOUND, META_PROPERTIES, METRICS,
    REPLICA_WRITER_FILE, RESTORES_FILE, RUNNING_MARKER_FILE, SOCKET, TEMP_FILE_NAME, identifies_data_directory,
    name_matches,
};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{WantDirectory, notify_owner};
use crate::log::{DamagedFile, LastShutdown};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::sys::{BorrowMark, Disk, IoContext, RunningMarker, SyncPoint, is_disk_full_error, write_atomically};
use crate::topic::{DataDirectoryLock, encode_topic_id, is_meta_properties, read_text, reject_incomplete_backup};
use crate::wait::Waiter;

/// Entries that an uninitialized data directory may contain: files from an interrupted first open, the id from the takeover of
/// a replica without points, and `lost+found`.
pub(super) const ENTRIES_ALLOWED_IN_NEW_DIRECTORY: [&str; 4] =
    [LOCK, TEMP_FILE_NAME, REPLICA_WRITER_FILE, LOST_AND_FOUND];

/// An open data directory. It stays locked against other brokers until this value is dropped.
#[derive(Debug)]
pub(in crate::broker) struct DataDirectory {
    pub(in crate::broker) path: PathBuf,
    pub(in crate::broker) disk: Arc<dyn Disk>,
    /// Whether the data directory was new, so that `DataDirectory::open` initialized it.
    pub(in crate::broker) created: bool,
    /// Whether the directory is new or was last closed cleanly.
    pub(in crate::broker) clean: bool,
    /// How the previous process ended. Unlike `clean`, this distinguishes a process kill from a system crash.
    pub(in crate::broker) previous_exit: LastShutdown,
    pub(in crate::broker) lock: DataDirectoryLock,
}

/// How often an open tries to lock a directory that another broker has open.
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// How long an open waits for a borrowed directory.
const BORROW_TIMEOUT: Duration = Duration::from_secs(120);

impl DataDirectory {
    /// Opens the directory like [`open`](DataDirectory::open), and waits up to `lock.timeout.ms` of real time for its lock. It
    /// waits longer while another process has [borrowed](crate::Broker::borrow) the directory.
    pub(in crate::broker) fn open_within(path: &Path, disk: &Arc<dyn Disk>, config: &BrokerConfig) -> Result<Self> {
        let started = SystemClock.instant();
        // The mark may have been removed between a failed attempt and the check, so one more attempt follows.
        let (mut was_borrowed, mut warn_at) = (!config.is_borrowing(), Some(started + Duration::from_secs(1)));
        loop {
            let opened = DataDirectory::open(path, Arc::clone(disk), config.is_restoring());
            if !opened.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::DirectoryLocked { .. })) {
                return opened;
            }
            let now = SystemClock.instant();
            let is_borrowed = !config.is_borrowing() && now < started + BORROW_TIMEOUT && BorrowMark::is_set(path);
            if is_borrowed {
                notify_owner(path, &WantDirectory {});
                if let Some(error) = opened.as_ref().err().filter(|_| warn_at.take_if(|at| *at <= now).is_some()) {
                    tracing::warn!("waiting up to {BORROW_TIMEOUT:?} for a command that is busy or suspended: {error}");
                }
            }
            if is_borrowed || now < started + config.get_lock_timeout() {
                Waiter::default().wait_until(Some(now + LOCK_RETRY_INTERVAL));
            } else if !was_borrowed {
                return opened;
            }
            was_borrowed = is_borrowed;
        }
    }

    /// Locks the directory, and creates it if it is missing.
    ///
    /// The clean-shutdown marker is removed before any log is loaded, so a crash from here on makes the next open run
    /// recovery. Only a restore may open the directory that it is still writing.
    fn open(path: &Path, disk: Arc<dyn Disk>, is_restoring: bool) -> Result<Self> {
        disk.create_dir(path).context("create the data directory", path)?;
        let lock = DataDirectoryLock::open(path, &*disk)?;
        if !is_restoring {
            reject_unrelated_directory(path, &*disk)?; // before locking, which would create a lock file in it
        }
        lock.lock(permission_error)?;
        let names = list_entry_names(path, &*disk)?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if !is_restoring && has(INCOMPLETE_BACKUP_MARKER) {
            reject_incomplete_backup(&*disk, path)?; // a restore has had the lock in between
        }
        check_writable(path, &names, &*disk)?;
        for left_by_killed_process in names.iter().filter(|name| [METRICS, SOCKET].contains(&name.as_str())) {
            let _ = disk.remove_file(&path.join(left_by_killed_process));
        }
        for export in names.iter().filter(|name| name_matches(BACKUP_EXPORT, name)) {
            let _ = disk.remove_dir(&path.join(export));
        }
        let created = !names.iter().any(|name| identifies_data_directory(name));
        let is_journal_guard = || disk.entry(&path.join(CLEAN_SHUTDOWN)).is_ok_and(|entry| entry.is_dir);
        let clean = created || has(CLEAN_SHUTDOWN) && !is_journal_guard();
        let was_running = has(RUNNING_MARKER_FILE) && RunningMarker::remove_and_check_page_cache_intact(&*disk, path);
        let previous_exit = match (clean, was_running) {
            (true, _) => LastShutdown::Close,
            (false, true) => LastShutdown::Kill,
            (false, false) => LastShutdown::Crash,
        };
        let directory = DataDirectory { path: path.to_owned(), disk, created, clean, previous_exit, lock };
        if !has(META_PROPERTIES) {
            directory.write_meta_properties()?;
            directory.lock.lock_meta_properties();
        } else if clean && !is_restoring && has(RESTORES_FILE) {
            // An interrupted backup or restore can leave a complete directory whose own name is not durable.
            sync_parents(&*directory.disk, path)?;
        }
        if !created {
            directory.remove_clean_shutdown_marker()?;
        }
        Ok(directory)
    }

    /// Returns a report for `meta.properties` if that file is corrupt.
    pub(in crate::broker) fn meta_properties_damage(&self) -> Option<DamagedFile> {
        let path = self.path.join(META_PROPERTIES);
        let text = read_text(&*self.disk, &path).ok()?;
        let what =
            "meta.properties has no supported version; thalweg can still use the directory, but a Kafka broker cannot";
        (!is_meta_properties(&text)).then(|| DamagedFile::new(path, what))
    }

    /// Returns the unique `directory.id` from `meta.properties`, if it has one.
    #[cfg(feature = "kafka")]
    pub(in crate::broker) fn id(&self) -> Option<String> {
        self.meta_property("directory.id")
    }

    /// Returns Kafka's `cluster.id` and `node.id` from `meta.properties`. The defaults are the nil UUID and 0.
    #[cfg(feature = "server")]
    pub(in crate::broker) fn cluster_and_node_id(&self) -> (String, i32) {
        let cluster_id = self.meta_property("cluster.id").unwrap_or_else(|| encode_topic_id(uuid::Uuid::nil()));
        let node_id = self.meta_property("node.id").and_then(|id| id.parse().ok()).filter(|id| 0 <= *id);
        (cluster_id, node_id.unwrap_or(0))
    }

    #[cfg(any(feature = "kafka", feature = "server"))]
    fn meta_property(&self, key: &str) -> Option<String> {
        let text = read_text(&*self.disk, &self.path.join(META_PROPERTIES)).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?.trim();
        (!value.is_empty()).then(|| value.to_owned())
    }

    fn write_meta_properties(&self) -> Result<()> {
        sync_parents(&*self.disk, &self.path)?;
        let [cluster, directory] = [random_uuid(), random_uuid()].map(encode_topic_id);
        let text = format!("version=1\nnode.id=0\ncluster.id={cluster}\ndirectory.id={directory}\n");
        let path = self.path.join(META_PROPERTIES);
        let points = [SyncPoint::MetaProperties, SyncPoint::MetaPropertiesName];
        write_atomically(&*self.disk, &path, text.as_bytes(), points).context("write", &path)
    }

    /// Removes the clean-shutdown marker file, and syncs the data directory. The sync is needed even if the file is
    /// already missing: an earlier process may have removed it and crashed before making the removal durable.
    fn remove_clean_shutdown_marker(&self) -> Result<()> {
        let path = self.path.join(CLEAN_SHUTDOWN);
        let removed = if self.clean { self.disk.remove_file(&path) } else { Ok(()) };
        removed.and_then(|()| self.disk.sync_dir(&self.path, SyncPoint::CleanMarkRemoved)).context("remove", &path)
    }

    /// Durably writes the clean-shutdown marker. This must be the last write to the directory.
    pub(in crate::broker) fn write_clean_shutdown_marker(&self) -> Result<()> {
        write_clean_shutdown_marker_in(&*self.disk, &self.path)
    }
}

/// Durably marks `directory`, such as a backup, as cleanly closed.
pub(super) fn write_clean_shutdown_marker_in(disk: &dyn Disk, directory: &Path) -> Result<()> {
    let (path, points) = (directory.join(CLEAN_SHUTDOWN), [SyncPoint::CleanMark, SyncPoint::CleanMarkName]);
    write_atomically(disk, &path, b"{\"version\":0,\"brokerEpoch\":-1}", points).context("write", &path)
}

/// Syncs the ancestor directories of `path`, nearest first. Any of them may have just been created, by this process or
/// by an earlier one that was interrupted. Without the syncs, a crash could lose `path` and the acknowledged records in
/// it.
///
/// The function stops at the first ancestor that cannot be synced, and returns `Ok`. It assumes that this process may
/// not open that ancestor, and therefore did not create it. Two kinds of error are returned instead: a full disk or
/// `EIO` on any ancestor, and any error other than `EINVAL` or a permission error on the direct parent.
pub(super) fn sync_parents(disk: &dyn Disk, path: &Path) -> Result<()> {
    for (distance, parent) in path.ancestors().skip(1).enumerate() {
        match disk.sync_dir(parent, SyncPoint::DataDirectory) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => break, // a read-only image such as SquashFS has no sync
            Err(error)
                if is_device_error(&error) || distance == 0 && error.kind() != io::ErrorKind::PermissionDenied =>
            {
                return Err(Error::io("sync", parent, error));
            }
            Err(_) => break,
        }
    }
    Ok(())
}

fn is_device_error(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    is_disk_full_error(error) || cfg!(unix) && error.raw_os_error() == Some(EIO)
}

fn list_entry_names(path: &Path, disk: &dyn Disk) -> Result<Vec<String>> {
    let entries = disk.list(path).context("list the data directory", path)?;
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

/// Fails if the directory has unrelated content and no file that identifies it as a data directory.
fn reject_unrelated_directory(path: &Path, disk: &dyn Disk) -> Result<()> {
    reject_incomplete_backup(disk, path)?;
    let names = list_entry_names(path, disk)?;
    if names.iter().any(|name| identifies_data_directory(name)) {
        return Ok(());
    }
    match names.into_iter().find(|name| !ENTRIES_ALLOWED_IN_NEW_DIRECTORY.contains(&name.as_str())) {
        None => Ok(()),
        Some(found) => Err(Error::new(ErrorKind::NotADataDirectory { directory: path.to_owned(), found })),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::broker::Broker;
    use crate::client_types::ProducerRecord;
    use crate::config::{ProducerConfig, TopicConfig};
    use crate::types::Durability;

    fn send(broker: &Broker) -> crate::error::Result<()> {
        broker.producer(ProducerConfig::new())?.send(ProducerRecord::new("t", "v"))?.wait().map(drop)
    }

    #[test]
    #[cfg(all(target_os = "linux", not(thalweg_portable)))]
    fn periodic_check_stops_a_partition_whose_active_segment_is_lost() {
        use crate::broker::BackgroundMode;
        use crate::sync::Arc;
        use crate::types::ReadMode;

        for damage in ["remove", "replace", "truncate"] {
            let Ok(dir) = tempfile::tempdir_in("/dev/shm") else { return println!("skip: no tmpfs at /dev/shm") };
            let config = crate::BrokerConfig::new().read_mode(ReadMode::Pread); // a truncated map raises SIGBUS
            let (disk, clock) =
                (crate::sys::RealDisk::with_read_mode(ReadMode::Pread), Arc::new(crate::clock::SystemClock));
            let broker =
                Broker::open_configured(dir.path(), Arc::new(disk), clock, config, BackgroundMode::Manual).unwrap();
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            for _ in 0..2 {
                send(&broker).unwrap();
                broker.engine().topics.check_directory_not_replaced();
            }
            let [segment, copy] = ["t-0/00000000000000000000.log", "copy"].map(|name| dir.path().join(name));
            match damage {
                "remove" => fs::remove_file(&segment).unwrap(),
                "replace" => fs::copy(&segment, &copy).and_then(|_| fs::rename(&copy, &segment)).unwrap(),
                _ => fs::write(&segment, "").unwrap(),
            }
            broker.engine().topics.check_directory_not_replaced();
            let error = send(&broker).expect_err(damage).to_string();
            assert!(error.contains("removed or truncated") && error.contains("t-0"), "{error}");
            broker.create_topic("other", 1, TopicConfig::new()).unwrap();
            assert!(broker.close().is_err());
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", not(thalweg_portable)))]
    fn close_reports_a_removed_active_segment() {
        use crate::sync::Arc;

        let Ok(dir) = tempfile::tempdir_in("/dev/shm") else { return println!("skip: no tmpfs at /dev/shm") };
        let (disk, clock) = (Arc::new(crate::sys::RealDisk::default()), Arc::new(crate::clock::SystemClock));
        let (config, mode) = (crate::BrokerConfig::new(), crate::broker::BackgroundMode::Manual);
        let broker = Broker::open_configured(dir.path(), disk, clock, config, mode).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        send(&broker).unwrap();
        fs::remove_file(dir.path().join("t-0/00000000000000000000.log")).unwrap();
        let error = broker.close().unwrap_err().to_string();
        assert!(error.contains("removed or truncated"), "{error}");
    }

    /// Defends D18 for records that are never synced, so that only the periodic check can detect the replacement.
    #[test]
    #[cfg_attr(any(not(unix), thalweg_portable), ignore = "these platforms address directories by path")]
    fn periodic_check_detects_a_replaced_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [data, old] = ["data", "old"].map(|name| dir.path().join(name));
        let broker = Broker::open(&data).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        fs::rename(&data, &old).unwrap();
        broker.engine().topics.check_directory_not_replaced();
        send(&broker).unwrap();
        fs::create_dir(&data).unwrap();
        broker.engine().topics.check_directory_not_replaced();
        let error = send(&broker).unwrap_err();
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        assert!(cause.is_some_and(|cause| cause.contains("with the records is now at")), "{error:?}");
        assert!(broker.close().is_err());
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
    }

    #[test]
    fn topic_can_be_deleted_after_its_partition_directory_disappears() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        for _ in 0..2 {
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            send(&broker).unwrap();
            fs::remove_dir_all(dir.path().join("t-0")).unwrap();
            broker.delete_topic("t").unwrap();
        }
    }
}
