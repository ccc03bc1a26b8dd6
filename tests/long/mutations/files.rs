//! An in-memory copy of a directory's files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// File contents by relative path. Empty directories are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Files(pub(crate) BTreeMap<PathBuf, Vec<u8>>);

impl Files {
    pub(crate) fn read(dir: &Path) -> Self {
        fn collect(root: &Path, dir: &Path, files: &mut Files) {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    collect(root, &path, files);
                } else if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("thalweg.reserve")) {
                    // Skip the reserve files: their content is irrelevant, and larger than all other files together.
                } else if let Ok(content) = fs::read(&path) {
                    files.0.insert(path.strip_prefix(root).unwrap().to_owned(), content);
                }
            }
        }
        let mut files = Files::default();
        collect(dir, dir, &mut files);
        files
    }

    /// Replaces the content of `dir` with these files.
    pub(crate) fn write_to(&self, dir: &Path) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
        }
        for (path, content) in &self.0 {
            let path = dir.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    /// Returns the files below `dir`.
    pub(crate) fn below(&self, dir: &Path) -> Self {
        Files(self.0.iter().filter(|(path, _)| path.starts_with(dir)).map(|(k, v)| (k.clone(), v.clone())).collect())
    }
}
