//! The simulated device: durable files and directory entries, and the unsynced changes to them.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use super::change::{DiskChange, EntryChange, EntryName, Inode, Link};
use super::content::FileContent;
use super::cut::{Cut, Survival, SurvivalOdds, Survived};
use super::random::Random;
use super::state::ROOT;

/// The durable state of the simulated disk, and the changes that may or may not survive a power loss.
#[derive(Debug, Default)]
pub(super) struct Device {
    files: HashMap<Inode, FileContent>,
    names: DirectoryTree,
    /// Unsynced changes of directory entries, in order.
    pending: Vec<EntryChange>,
    /// Names that [`Survival::OldNames`] can restore, in the order in which they were removed.
    former: Vec<(EntryName, Link, Inode)>,
}

/// The directory tree, indexed both by directory and by link.
#[derive(Clone, Debug, Default)]
struct DirectoryTree {
    dirs: HashMap<Inode, BTreeMap<String, (Link, Inode)>>,
    entry_names: HashMap<Link, EntryName>,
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
            DiskChange::Preexisting { link, inode, entry_name, content } => {
                self.add(*inode, content.as_deref());
                if entry_name.is_some() {
                    self.names.apply(&EntryChange { link: *link, inode: *inode, from: None, to: entry_name.clone() });
                }
            }
            DiskChange::New { inode, is_dir } => self.add(*inode, (!is_dir).then_some(&[])),
            DiskChange::Tail { inode, bytes } => self.change(*inode, |content| content.set_tail(bytes)),
            DiskChange::Entry(change) => self.pending.push(change.clone()),
            DiskChange::SyncDir { dir } => self.sync_dir(*dir),
            DiskChange::Write { inode, pos, bytes } => self.change(*inode, |content| content.write(*pos, bytes)),
            DiskChange::SetLen { inode, len } => self.change(*inode, |content| content.set_len(*len)),
            DiskChange::Sync { inode } => self.change(*inode, FileContent::sync),
            DiskChange::WriteBackFailed { inode } => self.change(*inode, FileContent::fail_write_back),
            DiskChange::DropCache { inode } => self.change(*inode, |content| _ = content.drop_cache()),
        }
    }

    fn add(&mut self, inode: Inode, content: Option<&[u8]>) {
        match content {
            Some(content) => _ = self.files.insert(inode, FileContent::durable(content)),
            None => _ = self.names.dirs.entry(inode).or_default(),
        }
    }

    fn change(&mut self, inode: Inode, change: impl FnOnce(&mut FileContent)) {
        if let Some(content) = self.files.get_mut(&inode) {
            change(content);
        }
    }

    pub(super) fn file(&mut self, inode: Inode) -> Option<&mut FileContent> {
        self.files.get_mut(&inode)
    }

    /// Makes the pending changes to the entries of `dir` durable. Also discards older pending changes in other
    /// directories that affect the same hard links or target names, because a power cut must not apply them after the
    /// newer change.
    fn sync_dir(&mut self, dir: Inode) {
        let mut still_pending: Vec<EntryChange> = Vec::new();
        for change in std::mem::take(&mut self.pending) {
            if [&change.from, &change.to].into_iter().flatten().any(|entry_name| entry_name.dir == dir) {
                self.names.apply(&change);
                self.remember_former_name(&change);
                still_pending
                    .retain(|former| former.link != change.link && (change.to.is_none() || former.to != change.to));
            } else {
                still_pending.push(change);
            }
        }
        self.pending = still_pending;
    }

    fn remember_former_name(&mut self, change: &EntryChange) {
        // A name can only be restored to the last file that had it.
        self.former.retain(|(entry_name, ..)| {
            ![&change.from, &change.to].into_iter().flatten().any(|other| other == entry_name)
        });
        if let Some(from) = &change.from
            && self.files.contains_key(&change.inode)
            && (change.to.is_some() || Path::new(&from.name).extension().is_some_and(|kind| kind == "log"))
        {
            self.former.push((from.clone(), change.link, change.inode));
        }
    }

    /// Makes about half of the file names that were renamed or removed reappear, unless they have been reused. This
    /// simulates a power cut on Btrfs.
    fn resurrect(&self, names: &mut DirectoryTree, seed: u64) {
        let mut random = Random::new(seed, u64::MAX);
        for (entry_name, link, inode) in self.former.iter().filter(|_| random.chance(4)) {
            if let Some(dir) = names.dirs.get_mut(&entry_name.dir) {
                dir.entry(entry_name.name.clone()).or_insert((*link, *inode));
            }
        }
    }

    /// Returns the state that a power cut would leave now.
    pub(super) fn cut(&self, cut: &Cut) -> Survived {
        let chance = cut.survival.chance(cut.seed);
        let mut names = self.surviving_names(chance, cut.seed);
        if cut.survival == Survival::OldNames {
            self.resurrect(&mut names, cut.seed);
        }
        let (files, tails, written) = (HashMap::new(), HashMap::new(), HashMap::new());
        let mut survived = Survived { dirs: HashMap::new(), files, tails, written };
        let mut dirs = vec![ROOT];
        while let Some(dir) = dirs.pop() {
            let entries = names.dirs.get(&dir).cloned().unwrap_or_default();
            for (_, inode) in entries.values() {
                match self.files.get(inode) {
                    None => dirs.push(*inode),
                    Some(content) => {
                        let (content, tail) =
                            content.after_power_loss(chance, &mut Random::new(cut.seed, *inode as u64 + 2));
                        survived.files.insert(*inode, content);
                        if tail.iter().any(|byte| *byte != 0) {
                            survived.tails.insert(*inode, tail);
                        }
                    }
                }
            }
            survived.dirs.insert(dir, entries);
        }
        survived
    }

    fn surviving_names(&self, chance: SurvivalOdds, seed: u64) -> DirectoryTree {
        let mut names = self.names.clone();
        let mut random = Random::new(seed, 1);
        let first = random.below(self.pending.len() + 1);
        for (index, change) in self.pending.iter().enumerate() {
            let survives = match chance.entries {
                0 | 8 => chance.entries == 8,
                _ if chance.in_order => index < first,
                likely => random.chance(likely),
            };
            if survives {
                names.apply(change);
            }
        }
        names
    }
}
