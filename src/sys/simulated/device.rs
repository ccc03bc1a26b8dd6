//! The simulated device: durable files and directory entries, and the unsynced changes to them.

use std::collections::BTreeMap;
use std::path::Path;

use super::change::{DiskChange, EntryChange, EntryName, HardLinkId, Inode};
use super::content::FileContent;
use super::cut::{Cut, Survival, SurvivalOdds, Survived};
use super::state::ROOT;
use crate::collections::HashMap;
use crate::types::SeededRandom;

/// The durable state of the simulated disk, and the changes that may or may not survive a power loss.
#[derive(Debug, Default)]
pub(super) struct Device {
    files: HashMap<Inode, FileContent>,
    directory_tree: DirectoryTree,
    /// Unsynced changes of directory entries, in order.
    unsynced_entry_changes: Vec<EntryChange>,
    /// File names that were renamed or removed, oldest first. A power cut with [`Survival::OldNames`] can make them
    /// reappear.
    removed_names: Vec<(EntryName, HardLinkId, Inode)>,
}

/// The directory tree, indexed both by directory and by link.
#[derive(Clone, Debug, Default)]
struct DirectoryTree {
    dirs: HashMap<Inode, BTreeMap<String, (HardLinkId, Inode)>>,
    entry_names: HashMap<HardLinkId, EntryName>,
}

impl DirectoryTree {
    fn apply(&mut self, change: &EntryChange) {
        if let Some(entry_name) = self.entry_names.remove(&change.link)
            && let Some(dir) = self.dirs.get_mut(&entry_name.dir)
        {
            dir.remove(&entry_name.name);
        }
        if let Some(to) = &change.to {
            let dir = self.dirs.entry(to.dir).or_default();
            if let Some((former, _)) = dir.insert(to.name.clone(), (change.link, change.inode)) {
                self.entry_names.remove(&former);
            }
            self.entry_names.insert(change.link, to.clone());
        }
    }
}

impl Device {
    pub(super) fn apply(&mut self, change: &DiskChange) {
        match change {
            DiskChange::New { inode, content: Some(content) } => {
                self.files.insert(*inode, FileContent::from_durable_bytes(content));
            }
            DiskChange::New { inode, content: None } => _ = self.directory_tree.dirs.entry(*inode).or_default(),
            DiskChange::PreexistingEntry(change) => self.directory_tree.apply(change),
            DiskChange::Tail { inode, bytes } => {
                self.modify_file(*inode, |content| content.set_stale_bytes_past_eof(bytes))
            }
            DiskChange::Entry(change) => self.unsynced_entry_changes.push(change.clone()),
            DiskChange::SyncDir { dir } => self.sync_dir(*dir),
            DiskChange::Write { inode, pos, bytes } => self.modify_file(*inode, |content| content.write(*pos, bytes)),
            DiskChange::SetLen { inode, len } => {
                self.forget_names_if_deleted(*inode);
                self.modify_file(*inode, |content| content.set_len(*len));
            }
            DiskChange::Sync { inode } => self.modify_file(*inode, FileContent::sync),
            DiskChange::WriteBackFailed { inode } => self.modify_file(*inode, FileContent::fail_write_back),
            DiskChange::DropCache { inode } => self.modify_file(*inode, |content| _ = content.drop_cache()),
        }
    }

    fn modify_file(&mut self, inode: Inode, change: impl FnOnce(&mut FileContent)) {
        if let Some(content) = self.files.get_mut(&inode) {
            change(content);
        }
    }

    pub(super) fn file(&mut self, inode: Inode) -> Option<&mut FileContent> {
        self.files.get_mut(&inode)
    }

    /// Makes the unsynced changes to the entries of `dir` durable. Also discards older unsynced changes in other
    /// directories that affect the same hard link or the same target name. Otherwise a simulated power cut could apply
    /// such an older change on top of the newer, durable one.
    fn sync_dir(&mut self, dir: Inode) {
        let mut still_pending: Vec<EntryChange> = Vec::new();
        for change in std::mem::take(&mut self.unsynced_entry_changes) {
            if [&change.from, &change.to].into_iter().flatten().any(|entry_name| entry_name.dir == dir) {
                self.directory_tree.apply(&change);
                self.remember_removed_name(&change);
                still_pending
                    .retain(|former| former.link != change.link && (change.to.is_none() || former.to != change.to));
            } else {
                still_pending.push(change);
            }
        }
        self.unsynced_entry_changes = still_pending;
    }

    fn remember_removed_name(&mut self, change: &EntryChange) {
        // Forget earlier files that had these names, because a removed name can reappear only for the last file that
        // had it.
        self.removed_names.retain(|(entry_name, ..)| {
            ![&change.from, &change.to].into_iter().flatten().any(|other| other == entry_name)
        });
        if let Some(from) = &change.from
            && self.files.contains_key(&change.inode)
            && (change.to.is_some() || Path::new(&from.name).extension().is_some_and(|kind| kind == "log"))
        {
            self.removed_names.push((from.clone(), change.link, change.inode));
        }
    }

    /// Btrfs brings old names back when it replays its tree log. The truncation of a deleted file is never logged. It becomes durable
    /// only with a transaction commit, which discards that log. So a name cannot return for a file that was truncated after its deletion.
    fn forget_names_if_deleted(&mut self, inode: Inode) {
        let is_linked =
            || self.directory_tree.dirs.values().flat_map(BTreeMap::values).any(|(_, linked)| *linked == inode);
        if self.removed_names.iter().any(|(.., removed)| *removed == inode) && !is_linked() {
            self.removed_names.retain(|(.., removed)| *removed != inode);
        }
    }

    /// Makes about half of the file names that were renamed or removed reappear, unless they have been reused. This
    /// simulates a power cut on Btrfs.
    fn restore_some_removed_names(&self, names: &mut DirectoryTree, seed: u64) {
        let mut random = SeededRandom::new(seed, u64::MAX);
        for (entry_name, link, inode) in self.removed_names.iter().filter(|_| random.chance(4)) {
            if let Some(dir) = names.dirs.get_mut(&entry_name.dir) {
                dir.entry(entry_name.name.clone()).or_insert((*link, *inode));
            }
        }
    }

    /// Returns the state that a power cut would leave now.
    pub(super) fn simulate_power_cut(&self, cut: &Cut) -> Survived {
        let chance = cut.survival.survival_odds(cut.seed);
        let mut names = self.directory_tree_after_power_cut(chance, cut.seed);
        if cut.survival == Survival::OldNames {
            self.restore_some_removed_names(&mut names, cut.seed);
        }
        let mut survived = Survived {
            dirs: HashMap::default(),
            files: HashMap::default(),
            stale_bytes_past_eof: HashMap::default(),
            exported_paths: HashMap::default(),
        };
        let mut dirs = vec![ROOT];
        while let Some(dir) = dirs.pop() {
            let entries = names.dirs.get(&dir).cloned().unwrap_or_default();
            for (_, inode) in entries.values() {
                match self.files.get(inode) {
                    None => dirs.push(*inode),
                    Some(content) => {
                        let (content, tail) =
                            content.after_power_loss(chance, &mut SeededRandom::new(cut.seed, *inode as u64 + 2));
                        survived.files.insert(*inode, content);
                        if tail != vec![0; tail.len()] {
                            survived.stale_bytes_past_eof.insert(*inode, tail);
                        }
                    }
                }
            }
            survived.dirs.insert(dir, entries);
        }
        survived
    }

    fn directory_tree_after_power_cut(&self, chance: SurvivalOdds, seed: u64) -> DirectoryTree {
        let mut names = self.directory_tree.clone();
        let mut random = SeededRandom::new(seed, 1);
        let first = random.below(self.unsynced_entry_changes.len() + 1);
        for (index, change) in self.unsynced_entry_changes.iter().enumerate() {
            let survives = match chance.dir_entry_eighths {
                0 | 8 => chance.dir_entry_eighths == 8,
                _ if chance.dir_changes_survive_in_order => index < first,
                likely => random.chance(likely),
            };
            if survives {
                names.apply(change);
            }
        }
        names
    }
}
