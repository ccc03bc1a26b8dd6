//! The ways in which an item of a data directory becomes unavailable, and how it is put back.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::simulation::SimulatedDisk;

/// A file or a partition directory.
#[derive(Debug)]
pub(crate) struct Item {
    /// The path within the data directory.
    pub(crate) path: PathBuf,
    is_dir: bool,
    pub(crate) is_empty: bool,
}

impl Item {
    pub(crate) fn all_in(data: &Path) -> Vec<Self> {
        let is_partition = |path: &Path| path.to_str().unwrap().contains('-');
        let items = entries(data).into_iter().map(|path| {
            let metadata = data.join(&path).metadata().unwrap();
            Item { is_dir: metadata.is_dir(), is_empty: metadata.is_file() && metadata.len() == 0, path }
        });
        items.filter(|item| !item.is_dir || is_partition(&item.path)).collect()
    }

    /// Returns whether the topic `idle`, which shares nothing with the others, may depend on this item.
    pub(crate) fn may_affect_idle_topic(&self) -> bool {
        self.path.to_str().unwrap().starts_with("idle")
    }
}

/// Returns the relative paths of everything below `dir`, with each directory before its entries.
pub(crate) fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            paths.extend(entries(&entry.path()).iter().map(|inner| name.join(inner)));
        }
        paths.push(name);
    }
    paths.sort();
    paths
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    Missing,
    Empty,
    /// The item is unreadable: opening or listing it fails with `EIO` on the simulated disk.
    DeviceError,
    /// The item is unreadable on the real disk too, even for root: it is a symbolic link to itself.
    #[cfg(unix)]
    LinkLoop,
}

impl Damage {
    pub(crate) const ALL: &[Damage] = &[
        Damage::Missing,
        Damage::Empty,
        Damage::DeviceError,
        #[cfg(unix)]
        Damage::LinkLoop,
    ];

    pub(crate) fn apply(self, item: &Item, data: &Path, disk: &SimulatedDisk) {
        let path = data.join(&item.path);
        if self != Damage::DeviceError {
            fs::rename(&path, data.with_file_name("away")).unwrap();
        }
        match self {
            Damage::Missing => {}
            Damage::Empty if item.is_dir => fs::create_dir(path).unwrap(),
            Damage::Empty => fs::write(path, []).unwrap(),
            Damage::DeviceError => disk.make_unreadable(path).unwrap(),
            #[cfg(unix)]
            Damage::LinkLoop => std::os::unix::fs::symlink(&path, &path).unwrap(),
        }
    }

    /// Puts the item back in place of whatever has its name now, as mounting a device does.
    pub(crate) fn undo(self, item: &Item, data: &Path) {
        let path = data.join(&item.path);
        // A journal that did not need the item has been replayed and removed.
        if self != Damage::DeviceError && path.parent().unwrap().exists() {
            let _ = fs::remove_dir_all(&path);
            fs::rename(data.with_file_name("away"), path).unwrap();
        }
    }
}
