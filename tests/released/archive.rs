//! The directories that releases wrote. Each is one archive, `tests/fixtures/thalweg-<commit>/<name>.tar.gz`, with the directory
//! itself as `data/` and lists of its contents beside it. The tests of the command and of the server include this file too.

#![allow(dead_code, reason = "not every test binary uses every function")]

use std::fs::{self, File};
use std::io;
use std::path::Path;

use flate2::read::GzDecoder;
use tempfile::TempDir;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Archive<'a> {
    pub(crate) commit: &'a str,
    pub(crate) name: &'a str,
}

impl Archive<'_> {
    /// Writes the directory `inner` of the archive to `to`. The files get the current time and the default permissions.
    pub(crate) fn unpack_to(self, inner: &str, to: &Path) {
        for mut entry in self.open().entries().unwrap().map(Result::unwrap) {
            let Ok(path) = entry.path().unwrap().strip_prefix(inner).map(|path| to.join(path)) else { continue };
            if entry.header().entry_type().is_dir() {
                fs::create_dir_all(path).unwrap();
            } else {
                io::copy(&mut entry, &mut File::create(path).unwrap()).unwrap();
            }
        }
        assert!(fs::read_dir(to).is_ok_and(|mut entries| entries.next().is_some()), "{self:?} has no {inner}");
    }

    /// Returns a copy of the directory `inner`, or of the whole archive if `inner` is empty.
    pub(crate) fn unpack(self, inner: &str) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        self.unpack_to(inner, dir.path());
        dir
    }

    /// Returns a copy of the data directory.
    pub(crate) fn data(self) -> TempDir {
        self.unpack("data")
    }

    /// Returns the text of one file.
    pub(crate) fn read(self, file: &str) -> String {
        let mut archive = self.open();
        let mut entries = archive.entries().unwrap().map(Result::unwrap);
        let entry = entries.find(|entry| entry.path().unwrap() == Path::new(file));
        io::read_to_string(entry.unwrap_or_else(|| panic!("{self:?} has no {file}"))).unwrap()
    }

    /// Returns the id that the release gave to the job or scheduled record with this payload.
    pub(crate) fn id(self, payload: &str) -> String {
        let ids = self.read("jobs.tsv");
        ids.lines().find_map(|line| line.strip_prefix(payload)?.strip_prefix('\t')).expect(payload).to_owned()
    }

    pub(crate) fn job_id(self, job: &str) -> thalweg::queue::JobId {
        self.id(job).parse().unwrap()
    }

    fn open(self) -> tar::Archive<GzDecoder<File>> {
        let path = format!("tests/fixtures/thalweg-{}/{}.tar.gz", self.commit, self.name);
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().find_map(|root| File::open(root.join(&path)).ok());
        tar::Archive::new(GzDecoder::new(file.expect(&path)))
    }
}
