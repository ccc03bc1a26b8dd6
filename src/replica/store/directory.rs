//! A replica in a directory. Each object is a file, which gets its name by a hard link, because that never replaces another.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{Access, Store, TEMPORARY_SUFFIX, Transfer, none_if};
use crate::collections::SortedSet;
use crate::random::random_u64;
use crate::replica::format::Kind;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::sys::{Disk, OpenMode, SyncPoint, if_exists, read_start};

pub(super) struct DirectoryStore {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    access: Access,
    /// Whether the root has had claims. If they disappear, its volume is probably no longer mounted.
    has_had_claims: AtomicBool,
    /// The subdirectories whose names are known to be durable.
    durable: Mutex<SortedSet<PathBuf>>,
}

impl DirectoryStore {
    pub(super) fn new(disk: &Arc<dyn Disk>, root: &Path, access: Access) -> io::Result<Self> {
        let (disk, root, has_had_claims) = (Arc::clone(disk), std::path::absolute(root)?, AtomicBool::new(false));
        Ok(DirectoryStore { disk, root, access, has_had_claims, durable: Mutex::default() })
    }

    /// Fails unless the root is there, so that an unmounted volume is neither taken for an empty replica nor filled.
    fn check_root(&self) -> io::Result<()> {
        let claims = if_found(self.disk.entry(&self.root.join(Kind::Claim.directory(0))))?;
        let problem = if claims.is_some_and(|entry| entry.is_dir) {
            self.has_had_claims.store(true, Ordering::Relaxed);
            return Ok(());
        } else if self.has_had_claims.load(Ordering::Relaxed) {
            "its content has disappeared: mount its volume again, or restart the broker to begin a new replica"
        } else {
            match if_found(self.disk.entry(&self.root))? {
                Some(entry) if entry.is_dir => return Ok(()),
                Some(_) => "it is not a directory",
                None => "there is no such directory: create it, or mount its volume",
            }
        };
        Err(io::Error::new(io::ErrorKind::NotADirectory, problem))
    }

    fn create_durable_directory(&self, dir: &Path) -> io::Result<()> {
        if !self.durable.lock().contains(dir) || self.disk.entry(dir).is_err() {
            self.disk.create_dir(dir)?;
            let mut parents = dir.ancestors().skip(1).take_while(|parent| parent.starts_with(&self.root));
            parents.try_for_each(|parent| self.disk.sync_dir(parent, SyncPoint::ReplicaObjectName))?;
            self.durable.lock().insert(dir.to_owned());
        }
        Ok(())
    }
}

impl Store for DirectoryStore {
    fn create(&self, name: &str, bytes: &Bytes, _: &Arc<Transfer>) -> io::Result<()> {
        self.check_root()?;
        let (path, temporary) = (self.root.join(name), format!("{name}.{:016x}{TEMPORARY_SUFFIX}", random_u64()));
        let (dir, temporary) = (path.parent().unwrap_or(&self.root), self.root.join(temporary));
        self.create_durable_directory(dir)?;
        let write = |file: Arc<dyn crate::sys::DiskFile>| {
            file.write_at(bytes, 0).and_then(|()| file.sync(SyncPoint::ReplicaObject))
        };
        let written = self.disk.open(&temporary, OpenMode::Create).and_then(write);
        let linked = written.and_then(|()| self.disk.hard_link(&temporary, &path));
        let _ = self.disk.remove_file(&temporary); // a sweep deletes it too
        // An earlier attempt may have created the name without syncing it.
        if linked.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            self.disk.sync_dir(dir, SyncPoint::ReplicaObjectName)?;
        }
        linked
    }

    fn get(&self, name: &str, len_max: usize) -> io::Result<Bytes> {
        let read = read_start(&*self.disk, &self.root.join(name), len_max as u64);
        read.map(Bytes::from).or_else(|error| self.check_root().and(Err(error)))
    }

    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let dir = self.root.join(directory);
        let names = if_found(self.disk.names(&dir))?.unwrap_or_default();
        self.check_root()?;
        if self.access == Access::Write && !names.is_empty() {
            self.sync(directory)?;
        }
        let mut found = Vec::new();
        for name in names.into_iter().filter(|name| after < name.as_str()) {
            let entry = if_found(self.disk.entry(&dir.join(&name)))?;
            found.extend(entry.filter(|entry| !entry.is_dir).map(|entry| (name, entry.len)));
        }
        Ok(found)
    }

    fn list_directories(&self) -> io::Result<Vec<String>> {
        self.check_root()?;
        Ok(self.disk.list(&self.root)?.into_iter().filter(|entry| entry.is_dir).map(|entry| entry.name).collect())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        // No sync is needed: nothing names an object that a power cut brings back, and the next sweep deletes it again.
        names.iter().try_for_each(|name| if_exists(self.disk.remove_file(&self.root.join(name))).map(drop))
    }

    fn sync(&self, directory: &str) -> io::Result<()> {
        if_found(self.disk.sync_dir(&self.root.join(directory), SyncPoint::ReplicaObjectName)).map(drop)
    }

    fn remove_if_empty(&self, directory: &str) {
        let dir = self.root.join(directory);
        let is_empty = |name: &String| self.disk.names(&dir.join(name)).is_ok_and(|names| names.is_empty());
        if self.disk.names(&dir).is_ok_and(|names| names.iter().all(is_empty)) {
            let _ = self.disk.remove_dir(&dir); // the next sweep tries again
        }
    }

    fn parallelism(&self) -> usize {
        self.disk.parallelism()
    }
}

/// Returns `None` for a path that does not exist, also if a stray file is in the place of its parent.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    Ok(none_if(io::ErrorKind::NotADirectory, if_exists(result))?.flatten())
}
