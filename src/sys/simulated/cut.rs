//! Simulated power cuts, and the data that survives them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::change::{HardLinkId, Inode};
use crate::collections::HashMap;
use crate::types::SeededRandom;

/// A simulated power cut: when it happens, and which unsynced data survives. The same cut of the same operations always
/// gives the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The number of operations started before the cut, as counted by
    /// [`SimulatedDisk::operations`](super::SimulatedDisk::operations).
    pub at: usize,
    /// Which unsynced data survives.
    pub survival: Survival,
    /// Seed for the random choices of [`Survival::Some`].
    pub seed: u64,
}

/// Which unsynced data survives a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Survival {
    /// No unsynced change survives.
    Nothing,
    /// All unsynced changes survive.
    Everything,
    /// Directory entries survive, but file content does not.
    Entries,
    /// File content survives, but directory entries do not.
    Content,
    /// Directory entries and file lengths survive, but the unsynced content reads as zeros.
    Lengths,
    /// A random subset survives, chosen by the seed.
    Some,
    /// Like [`Some`](Survival::Some), but old names can also reappear although their directory was synced, as observed
    /// on Btrfs. This affects the former name of a renamed file, which becomes a second hard link, and the name of a
    /// deleted segment.
    OldNames,
}

impl Survival {
    /// All variants.
    pub const ALL: &[Survival] = &[
        Survival::Nothing,
        Survival::Everything,
        Survival::Entries,
        Survival::Content,
        Survival::Lengths,
        Survival::Some,
        Survival::OldNames,
    ];

    pub(super) fn survival_odds(self, seed: u64) -> SurvivalOdds {
        let chance = |content, len, entries| SurvivalOdds {
            content_eighths: content,
            file_len_eighths: len,
            dir_entry_eighths: entries,
            dir_changes_survive_in_order: false,
            unwritten_sectors_may_hold_garbage: false,
        };
        match self {
            Survival::Nothing => chance(0, 0, 0),
            Survival::Everything => chance(8, 8, 8),
            Survival::Entries => chance(0, 0, 8),
            Survival::Content => chance(8, 8, 0),
            Survival::Lengths => chance(0, 8, 8),
            Survival::Some | Survival::OldNames => {
                let mut random = SeededRandom::new(seed, 0);
                let mut likely = || [1, 4, 7][random.below(3)];
                SurvivalOdds {
                    content_eighths: likely(),
                    file_len_eighths: likely(),
                    dir_entry_eighths: likely(),
                    dir_changes_survive_in_order: random.chance(4),
                    unwritten_sectors_may_hold_garbage: random.chance(1),
                }
            }
        }
    }
}

/// The probabilities that unsynced file content, file lengths and directory entries survive a simulated power cut. Each
/// is a number from 0 (never) to 8 (always).
#[derive(Clone, Copy, Debug)]
pub(super) struct SurvivalOdds {
    pub(super) content_eighths: u64,
    pub(super) file_len_eighths: u64,
    pub(super) dir_entry_eighths: u64,
    /// Whether directory changes survive in order, so that only the most recent ones can be lost.
    pub(super) dir_changes_survive_in_order: bool,
    /// Whether sectors that were never written can contain random bytes.
    pub(super) unwritten_sectors_may_hold_garbage: bool,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cut after {} operations, {:?} survives, seed {}", self.at, self.survival, self.seed)
    }
}

/// The files and directories that remain after a power cut.
#[derive(Debug)]
pub struct Survived {
    pub(super) dirs: HashMap<Inode, BTreeMap<String, (HardLinkId, Inode)>>,
    pub(super) files: HashMap<Inode, Vec<u8>>,
    /// For each file, the bytes on the device that lie beyond its end, within its last block. Omitted if they are all
    /// zeros.
    pub(super) stale_bytes_past_eof: HashMap<Inode, Vec<u8>>,
    /// The real path to which each surviving file has been exported.
    pub(super) exported_paths: HashMap<Inode, PathBuf>,
}

impl Survived {
    /// Writes the surviving content of directory `from` to the real directory `to`. Returns false if `from` itself did
    /// not survive.
    ///
    /// # Errors
    ///
    /// Any I/O error from creating the files.
    pub fn write(&mut self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<bool> {
        let Some(dir) = self.find(from.as_ref()).filter(|inode| self.dirs.contains_key(inode)) else {
            return Ok(false);
        };
        self.write_dir(dir, to.as_ref())?;
        Ok(true)
    }

    /// Returns the path of each exported file that has old bytes on the device beyond its end, along with those bytes.
    pub(super) fn stale_bytes_past_eof(&self) -> impl Iterator<Item = (&Path, &[u8])> {
        self.stale_bytes_past_eof
            .iter()
            .filter_map(|(inode, tail)| Some((self.exported_paths.get(inode)?.as_path(), tail.as_slice())))
    }

    /// Returns every file name with its content, for comparing the results of two simulated power cuts.
    #[cfg(test)]
    pub(crate) fn content(&self) -> impl Ord + use<> {
        let names = self.dirs.iter().flat_map(|(dir, names)| names.iter().map(move |entry| (*dir, entry)));
        let mut content: Vec<_> = names
            .map(|(dir, (name, (_, inode)))| (dir, name.clone(), *inode, self.files.get(inode).cloned()))
            .collect();
        content.sort();
        content
    }

    fn find(&self, path: &Path) -> Option<Inode> {
        let mut inode = super::state::ROOT;
        for component in path.components() {
            if let Component::Normal(name) = component {
                inode = self.dirs.get(&inode)?.get(name.to_str()?)?.1;
            }
        }
        Some(inode)
    }

    fn write_dir(&mut self, dir: Inode, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        for (name, (_, inode)) in self.dirs.get(&dir).cloned().unwrap_or_default() {
            let path = to.join(name);
            match (self.files.get(&inode), self.exported_paths.get(&inode)) {
                (None, _) => self.write_dir(inode, &path)?,
                (Some(_), Some(written)) => fs::hard_link(written, path)?,
                (Some(content), None) => {
                    fs::write(&path, content)?;
                    self.exported_paths.insert(inode, path);
                }
            }
        }
        Ok(())
    }
}
