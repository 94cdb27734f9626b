//! The directory entries of a file system that simulates power cuts (a *volume*): the state that processes see, the
//! durable state, and the unsynced changes between the two. Does no I/O.

use super::{InodeNumber, PowerCutLosses, ROOT_INODE};
use rand::{RngExt as _, rngs::StdRng};
use std::collections::{BTreeMap, BTreeSet};

/// One directory's entries.
pub type Entries = BTreeMap<String, InodeNumber>;

/// An unsynced change of directory entries.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Add { dir: InodeNumber, name: String, ino: InodeNumber },
    Remove { dir: InodeNumber, name: String },
    Rename { from: (InodeNumber, String), to: (InodeNumber, String), ino: InodeNumber },
}

/// The directories of a volume.
#[derive(Debug)]
pub struct DirectoryTree {
    visible: BTreeMap<InodeNumber, Entries>,
    durable: BTreeMap<InodeNumber, Entries>,
    unsynced_changes: Vec<Change>,
}

impl Change {
    fn dirs(&self) -> [InodeNumber; 2] {
        match self {
            Self::Add { dir, .. } | Self::Remove { dir, .. } => [*dir, *dir],
            Self::Rename { from, to, .. } => [from.0, to.0],
        }
    }

    fn apply(&self, dirs: &mut BTreeMap<InodeNumber, Entries>) {
        let mut insert =
            |dir: InodeNumber, name: &str, ino: InodeNumber| dirs.entry(dir).or_default().insert(name.to_owned(), ino);
        match self {
            Self::Add { dir, name, ino } => {
                insert(*dir, name, *ino);
            }
            Self::Remove { dir, name } => {
                dirs.entry(*dir).or_default().remove(name);
            }
            Self::Rename { from, to, ino } => {
                insert(to.0, &to.1, *ino);
                dirs.entry(from.0).or_default().remove(&from.1);
            }
        }
    }
}

impl DirectoryTree {
    /// A volume with an empty root directory.
    pub fn new() -> Self {
        let root = BTreeMap::from([(ROOT_INODE, Entries::new())]);
        Self { visible: root.clone(), durable: root, unsynced_changes: Vec::new() }
    }

    /// The current entries of `dir`; `None` if it is not a directory.
    pub fn entries(&self, dir: InodeNumber) -> Option<&Entries> {
        self.visible.get(&dir)
    }

    /// Returns the number of directory entries that refer to `ino`.
    pub fn link_count(&self, ino: InodeNumber) -> usize {
        self.visible.values().flat_map(Entries::values).filter(|entry_ino| **entry_ino == ino).count()
    }

    /// Whether `ino` is a directory.
    pub fn is_directory(&self, ino: InodeNumber) -> bool {
        self.visible.contains_key(&ino)
    }

    /// Creates a directory that no directory entry refers to yet.
    pub fn make_directory(&mut self, ino: InodeNumber) {
        self.visible.insert(ino, Entries::new());
        // The directory is unreachable until an entry that leads to it is durable.
        self.durable.insert(ino, Entries::new());
    }

    /// Adds a directory entry for a file or directory.
    pub fn add(&mut self, dir: InodeNumber, name: &str, ino: InodeNumber) {
        self.record_change(Change::Add { dir, name: name.to_owned(), ino });
    }

    /// Removes a directory entry.
    pub fn remove(&mut self, dir: InodeNumber, name: &str) {
        self.record_change(Change::Remove { dir, name: name.to_owned() });
    }

    /// Renames, replacing an existing target.
    pub fn rename(&mut self, from: (InodeNumber, &str), to: (InodeNumber, &str), ino: InodeNumber) {
        self.record_change(Change::Rename { from: (from.0, from.1.to_owned()), to: (to.0, to.1.to_owned()), ino });
    }

    fn record_change(&mut self, change: Change) {
        change.apply(&mut self.visible);
        self.unsynced_changes.push(change);
    }

    /// Implements `fsync` of a directory: makes its changes durable. If they include a rename between two directories,
    /// the earlier changes of the other directory become durable too.
    pub fn sync(&mut self, dir: InodeNumber) {
        let mut dirs = BTreeSet::from([dir]);
        let mut is_synced = vec![false; self.unsynced_changes.len()];
        for (index, change) in self.unsynced_changes.iter().enumerate().rev() {
            if change.dirs().iter().any(|changed_dir| dirs.contains(changed_dir)) {
                dirs.extend(change.dirs());
                is_synced[index] = true;
            }
        }

        for (change, _) in
            self.unsynced_changes.iter().zip(&is_synced).filter(|(_, is_change_synced)| **is_change_synced)
        {
            change.apply(&mut self.durable);
        }

        let mut is_synced = is_synced.into_iter();
        self.unsynced_changes.retain(|_| !is_synced.next().unwrap_or(false));
    }

    /// Simulates a power cut: each directory keeps its unsynced changes up to a random point, and loses the rest.
    pub fn cut_power(&mut self, rng: &mut StdRng) -> PowerCutLosses {
        let survival_probability = [0.0, 0.5, 0.9, 1.0][rng.random_range(0..4)];
        let mut dirs_with_lost_change = BTreeSet::new();
        let mut losses =
            PowerCutLosses { unsynced_dir_changes: self.unsynced_changes.len() as u64, ..PowerCutLosses::default() };
        for change in std::mem::take(&mut self.unsynced_changes) {
            let dirs = change.dirs();
            if dirs.iter().any(|dir| dirs_with_lost_change.contains(dir)) || !rng.random_bool(survival_probability) {
                dirs_with_lost_change.extend(dirs);
                losses.lost_dir_changes += 1;
            } else {
                change.apply(&mut self.durable);
            }
        }

        let reachable = reachable_from([ROOT_INODE].into_iter(), &[&self.durable]);
        self.durable.retain(|dir, _| reachable.contains(dir));
        self.visible = self.durable.clone();
        losses
    }

    /// Returns all files and directories that a process can reach, or that may be reachable after a power cut, through
    /// any visible, durable or unsynced entry.
    pub fn reachable_inodes(&self) -> BTreeSet<InodeNumber> {
        let unsynced_inodes = self.unsynced_changes.iter().filter_map(|change| match change {
            Change::Add { ino, .. } | Change::Rename { ino, .. } => Some(*ino),
            Change::Remove { .. } => None,
        });
        reachable_from(unsynced_inodes.chain([ROOT_INODE]), &[&self.visible, &self.durable])
    }
}

/// Returns the inodes that are reachable from `roots` through the entries of any of the given states.
fn reachable_from(
    roots: impl Iterator<Item = InodeNumber>,
    states: &[&BTreeMap<InodeNumber, Entries>],
) -> BTreeSet<InodeNumber> {
    let mut stack: Vec<InodeNumber> = roots.collect();
    let mut reachable: BTreeSet<InodeNumber> = stack.iter().copied().collect();
    while let Some(dir) = stack.pop() {
        for ino in states.iter().filter_map(|dirs| dirs.get(&dir)).flat_map(Entries::values) {
            if reachable.insert(*ino) {
                stack.push(*ino);
            }
        }
    }

    reachable
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    const DIR: InodeNumber = 2;

    /// A volume with a durable directory `DIR` in the root.
    fn new_tree() -> DirectoryTree {
        let mut tree = DirectoryTree::new();
        tree.make_directory(DIR);
        tree.add(ROOT_INODE, "dir", DIR);
        tree.sync(ROOT_INODE);
        tree
    }

    /// Returns the contents of the root and of `DIR` that can remain after a power cut, over many seeds.
    fn outcomes_after_power_cut(make_changes: impl Fn(&mut DirectoryTree)) -> BTreeSet<(Vec<String>, Vec<String>)> {
        let outcome_for_seed = |seed| {
            let mut tree = new_tree();
            make_changes(&mut tree);
            tree.cut_power(&mut StdRng::seed_from_u64(seed));
            let entry_names =
                |dir| tree.entries(dir).map(|entries| entries.keys().cloned().collect()).unwrap_or_default();
            (entry_names(ROOT_INODE), entry_names(DIR))
        };

        (0..200).map(outcome_for_seed).collect()
    }

    fn strings<const N: usize>(names: [&str; N]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn synced_entries_survive_and_unsynced_ones_survive_in_order() {
        let results = outcomes_after_power_cut(|tree| {
            tree.add(DIR, "synced", 10);
            tree.sync(DIR);
            tree.add(DIR, "first", 11);
            tree.add(DIR, "second", 12);
        });

        let root = || strings(["dir"]);
        let expected = [strings(["synced"]), strings(["first", "synced"]), strings(["first", "second", "synced"])];
        assert_eq!(results, expected.map(|dir| (root(), dir)).into());
    }

    #[test]
    fn rename_between_directories_is_atomic() {
        let results = outcomes_after_power_cut(|tree| {
            tree.add(DIR, "new", 10);
            tree.sync(DIR);
            tree.rename((DIR, "new"), (ROOT_INODE, "final"), 10);
        });
        let before = (strings(["dir"]), strings(["new"]));
        let after = (strings(["dir", "final"]), strings([]));
        assert_eq!(results, BTreeSet::from([before, after]));
    }

    #[test]
    fn syncing_target_dir_of_rename_persists_earlier_changes_of_source_dir() {
        let results = outcomes_after_power_cut(|tree| {
            tree.add(DIR, "earlier", 9);
            tree.add(DIR, "new", 10);
            tree.rename((DIR, "new"), (ROOT_INODE, "final"), 10);
            tree.add(DIR, "later", 11);
            tree.sync(ROOT_INODE);
        });

        let root = || strings(["dir", "final"]);
        let expected = [strings(["earlier"]), strings(["earlier", "later"])];
        assert_eq!(results, expected.map(|dir| (root(), dir)).into());
    }

    #[test]
    fn directory_without_a_durable_entry_can_be_lost_with_its_contents() {
        let mut tree = new_tree();
        tree.make_directory(3);
        tree.add(DIR, "sub", 3);
        tree.add(3, "file", 10);
        tree.sync(3);
        assert!(tree.reachable_inodes().contains(&10));

        let is_ever_lost = (0..50).any(|seed| {
            let mut tree = DirectoryTree {
                visible: tree.visible.clone(),
                durable: tree.durable.clone(),
                unsynced_changes: tree.unsynced_changes.clone(),
            };
            tree.cut_power(&mut StdRng::seed_from_u64(seed));
            !tree.reachable_inodes().contains(&10) && tree.entries(3).is_none()
        });

        assert!(is_ever_lost);
        tree.sync(DIR);
        tree.cut_power(&mut StdRng::seed_from_u64(1));
        assert_eq!(tree.entries(3).map(Entries::len), Some(1));
    }

    #[test]
    fn durable_contents_of_an_unsynced_directory_stay_reachable() {
        let mut tree = DirectoryTree::new();
        tree.make_directory(3);
        tree.add(ROOT_INODE, "dir", 3);
        tree.add(3, "file", 10);
        tree.sync(3);
        tree.remove(3, "file");
        assert!(tree.reachable_inodes().contains(&10), "a cut may keep the directory and undo the removal");
    }
}
