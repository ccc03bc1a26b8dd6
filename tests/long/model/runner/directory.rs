//! Temporary data directories, and in-memory copies of their files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use thalweg::Broker;

/// The contents of a directory's files, by relative path.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A temporary directory, on tmpfs if possible. It is deleted on drop.
#[derive(Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// Creates an empty directory.
    pub fn create() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = temp_root().join(format!("{PREFIX}{}-{number}", std::process::id()));
        let _ = fs::remove_dir_all(&dir); // left by an earlier process with the same id
        fs::create_dir(&dir).unwrap();
        Directory(dir)
    }

    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// Replaces the directory's content with `files`.
    pub fn write(&self, files: &Files) {
        fs::remove_dir_all(&self.0).unwrap();
        fs::create_dir(&self.0).unwrap();
        for (path, content) in files {
            let path = self.0.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0); // the next process removes any leftovers
    }
}

/// Runs `fill` on a new broker, closes it, and returns the files of its directory.
pub fn filled(fill: impl FnOnce(&Broker)) -> Files {
    let directory = Directory::create();
    let broker = Broker::open(directory.dir()).unwrap();
    fill(&broker);
    broker.close().unwrap();
    keep_one_offsets_partition(directory.dir());
    Broker::open(directory.dir()).unwrap().close().unwrap();
    read(directory.dir())
}

/// Reduces `__consumer_offsets` to the one partition that has records, as if a Kafka broker were configured with one.
/// Opening 50 partitions would dominate the run time. The next open adopts the partition.
fn keep_one_offsets_partition(dir: &Path) {
    let mut kept = 0;
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if !entry.file_name().to_string_lossy().starts_with("__consumer_offsets") {
            continue;
        } else if path.is_file() {
            fs::remove_file(path).unwrap();
        } else if fs::metadata(path.join("00000000000000000000.log")).unwrap().len() == 0 {
            fs::remove_dir_all(path).unwrap();
        } else {
            fs::rename(path, dir.join("kept")).unwrap();
            kept += 1;
        }
    }
    assert!(kept <= 1, "the template directory should contain the commits of only one group");
    if kept == 1 {
        fs::rename(dir.join("kept"), dir.join("__consumer_offsets-0")).unwrap();
    }
}

/// Returns `/dev/shm` if it exists, or else the system's temporary directory. Also deletes the directories of exited
/// processes, because a fuzzer exits without cleaning up.
fn temp_root() -> PathBuf {
    let temp_root = Path::new("/dev/shm");
    let temp_root = if temp_root.is_dir() { temp_root.to_owned() } else { std::env::temp_dir() };
    for entry in fs::read_dir(&temp_root).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        let has_ended = |pid| Path::new("/proc/self").exists() && !Path::new(&format!("/proc/{pid}")).exists();
        if pid.is_some_and(has_ended) {
            let _ = fs::remove_dir_all(entry.path()); // another process may have removed it first
        }
    }
    temp_root
}

const PREFIX: &str = "thalweg-script-";

/// Reads all files in `dir`, which a broker may have open. Files that the broker deletes concurrently are omitted, but
/// files that it replaces are included.
pub fn read(dir: &Path) -> Files {
    let mut files = Files::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(next) = dirs.pop() {
        let checkpoint = next.join(CHECKPOINT);
        let entries = fs::read_dir(&next).unwrap().map(|entry| entry.unwrap().path());
        let others = entries.filter(|path| *path != checkpoint);
        // Read the checkpoint first, because the data that it describes was written before it. Open it by name, because
        // a listing can miss a file that is being replaced.
        for path in std::iter::once(checkpoint.clone()).chain(others) {
            if path.is_dir() {
                dirs.push(path);
            } else if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("thalweg.reserve")) {
                // Skip the reserve files: their content is irrelevant, and larger than all other files.
            } else if let Ok(content) = fs::read(&path) {
                files.insert(path.strip_prefix(dir).unwrap().to_owned(), content);
            }
        }
    }
    files
}

/// The file in each partition directory that records the offset up to which the log is durable.
pub const CHECKPOINT: &str = "thalweg-checkpoint";
