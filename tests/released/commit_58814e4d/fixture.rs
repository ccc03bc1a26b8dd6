//! Copies of the directories that commit 58814e4d wrote. The tests of the command and of the server include this file too.

#![allow(dead_code, reason = "not every test binary uses every function")]

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::queue::JobId;

/// The same data after a clean close, a kill and a power cut.
pub(crate) const NAMES: [&str; 3] = ["closed", "killed", "power_cut"];

pub(crate) fn path(name: &str) -> PathBuf {
    let in_package = |root: &Path| root.join("tests/fixtures/thalweg-58814e4d").join(name);
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(in_package).find(|path| path.exists()).unwrap()
}

/// Copies the data directory of a fixture to `to`, including the empty directories that git does not store.
pub(crate) fn copy_to(name: &str, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_to_string(path(name).join("entries.txt")).unwrap().lines() {
        if entry.ends_with('/') {
            fs::create_dir_all(to.join(entry)).unwrap();
        } else {
            fs::copy(path(name).join("data").join(entry), to.join(entry)).unwrap();
        }
    }
}

pub(crate) fn copy(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    copy_to(name, dir.path());
    dir
}

/// Returns the id that the release gave to the job with this payload.
pub(crate) fn job_id(name: &str, job: &str) -> JobId {
    let ids = fs::read_to_string(path(name).join("jobs.tsv")).unwrap();
    ids.lines().find_map(|line| line.strip_prefix(job)?.strip_prefix('\t')).expect(job).parse().unwrap()
}
