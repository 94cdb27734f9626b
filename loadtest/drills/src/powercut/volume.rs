//! A simulated volume that loses unsynced changes in a power cut. It combines the directory tree with the contents of
//! the files.

use super::{
    InodeNumber, PowerCutLosses, ROOT_INODE,
    directory_tree::{DirectoryTree, Entries},
    simulated_file::SimulatedFile,
};
use bulkhead_loadtest::clock;
use rand::{SeedableRng as _, rngs::StdRng};
use rustix::io::Errno;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The attributes of a file or directory, as in `stat`.
#[derive(Debug, Clone, Copy)]
pub struct InodeAttributes {
    pub ino: InodeNumber,
    pub is_directory: bool,
    pub len: u64,
    pub links: u32,
    pub mode: u16,
    pub modified_at: SystemTime,
}

/// The in-memory state of one simulated file system.
#[derive(Debug)]
pub struct Volume {
    backing_dir: PathBuf,
    tree: DirectoryTree,
    files: BTreeMap<InodeNumber, SimulatedFile>,
    modes: BTreeMap<InodeNumber, u16>,
    modified_at: BTreeMap<InodeNumber, SystemTime>,
    open_counts: BTreeMap<InodeNumber, u64>,
    last_ino: InodeNumber,
    rng: StdRng,
}

/// Methods named after system calls behave like them and return the same errors.
impl Volume {
    /// Creates an empty volume that keeps durable bytes in `backing_dir`, which must be empty.
    pub fn new(backing_dir: &Path, seed: u64) -> Self {
        Self {
            backing_dir: backing_dir.to_owned(),
            tree: DirectoryTree::new(),
            files: BTreeMap::new(),
            modes: BTreeMap::from([(ROOT_INODE, 0o700)]),
            modified_at: BTreeMap::new(),
            open_counts: BTreeMap::new(),
            last_ino: ROOT_INODE,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Simulates a power cut. The volume must not be mounted.
    ///
    /// # Errors
    /// Fails if the durable bytes cannot be written.
    pub fn cut_power(&mut self) -> std::io::Result<PowerCutLosses> {
        self.open_counts.clear();
        let mut losses = self.tree.cut_power(&mut self.rng);
        self.delete_unreachable_files();
        for file in self.files.values_mut() {
            losses += file.cut_power(&mut self.rng)?;
        }
        Ok(losses)
    }

    /// The directory on the real file system that stores the synced contents of the files.
    pub fn backing_dir(&self) -> &Path {
        &self.backing_dir
    }

    pub fn lookup(&self, dir: InodeNumber, name: &str) -> Result<InodeAttributes, Errno> {
        self.attributes(self.find_inode(dir, name)?)
    }

    pub fn attributes(&self, ino: InodeNumber) -> Result<InodeAttributes, Errno> {
        let is_directory = self.tree.is_directory(ino);
        let len = match self.files.get(&ino) {
            Some(file) => file.len(),
            None if is_directory => 4096,
            None => return Err(Errno::NOENT),
        };

        let links = if is_directory { 2 } else { self.tree.link_count(ino) as u32 };
        let mode = self.modes.get(&ino).copied().unwrap_or(0o600);
        let modified_at = self.modified_at.get(&ino).copied().unwrap_or(SystemTime::UNIX_EPOCH);
        Ok(InodeAttributes { ino, is_directory, len, links, mode, modified_at })
    }

    pub fn entries(&self, dir: InodeNumber) -> Result<&Entries, Errno> {
        self.tree.entries(dir).ok_or(Errno::NOTDIR)
    }

    pub fn create(&mut self, dir: InodeNumber, name: &str, mode: u16) -> Result<InodeAttributes, Errno> {
        let ino = self.allocate_ino(dir, name)?;
        let file = SimulatedFile::create(&self.backing_file(ino)).map_err(to_errno)?;
        self.files.insert(ino, file);
        self.add_new_entry(dir, name, ino, mode)
    }

    pub fn mkdir(&mut self, dir: InodeNumber, name: &str, mode: u16) -> Result<InodeAttributes, Errno> {
        let ino = self.allocate_ino(dir, name)?;
        self.tree.make_directory(ino);
        self.add_new_entry(dir, name, ino, mode)
    }

    pub fn link(&mut self, ino: InodeNumber, dir: InodeNumber, name: &str) -> Result<InodeAttributes, Errno> {
        if self.tree.is_directory(ino) {
            return Err(Errno::PERM);
        }
        self.ensure_absent(dir, name)?;
        self.tree.add(dir, name, ino);
        self.attributes(ino)
    }

    pub fn unlink(&mut self, dir: InodeNumber, name: &str) -> Result<(), Errno> {
        if self.tree.is_directory(self.find_inode(dir, name)?) {
            return Err(Errno::ISDIR);
        }
        self.tree.remove(dir, name);
        Ok(())
    }

    pub fn rmdir(&mut self, dir: InodeNumber, name: &str) -> Result<(), Errno> {
        let ino = self.find_inode(dir, name)?;
        if !self.entries(ino)?.is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.tree.remove(dir, name);
        Ok(())
    }

    pub fn rename(
        &mut self,
        from: (InodeNumber, &str),
        to: (InodeNumber, &str),
        may_replace: bool,
    ) -> Result<(), Errno> {
        let ino = self.find_inode(from.0, from.1)?;
        match self.find_inode(to.0, to.1) {
            Ok(_) if !may_replace => return Err(Errno::EXIST),
            Ok(existing) if existing == ino => return Ok(()),
            Ok(existing) => match (self.tree.is_directory(ino), self.tree.is_directory(existing)) {
                (true, false) => return Err(Errno::NOTDIR),
                (false, true) => return Err(Errno::ISDIR),
                (true, true) if !self.entries(existing)?.is_empty() => return Err(Errno::NOTEMPTY),
                (true, true) | (false, false) => {}
            },
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error),
        }

        self.tree.rename(from, to, ino);
        Ok(())
    }

    pub fn open(&mut self, ino: InodeNumber) -> Result<(), Errno> {
        self.attributes(ino)?;
        *self.open_counts.entry(ino).or_default() += 1;
        Ok(())
    }

    pub fn close(&mut self, ino: InodeNumber) {
        let Some(count) = self.open_counts.get_mut(&ino) else { return };
        *count -= 1;
        if *count == 0 {
            self.open_counts.remove(&ino);
            if self.tree.link_count(ino) == 0 {
                self.delete_unreachable_files();
            }
        }
    }

    pub fn read(&self, ino: InodeNumber, offset: u64, size: usize) -> Result<Vec<u8>, Errno> {
        self.files.get(&ino).ok_or(Errno::NOENT)?.read(offset, size).map_err(to_errno)
    }

    pub fn write(&mut self, ino: InodeNumber, offset: u64, bytes: &[u8]) -> Result<(), Errno> {
        self.file_for_write(ino)?.write(offset, bytes).map_err(to_errno)
    }

    pub fn set_len(&mut self, ino: InodeNumber, len: u64) -> Result<(), Errno> {
        self.file_for_write(ino)?.set_len(len).map_err(to_errno)
    }

    pub fn set_mode(&mut self, ino: InodeNumber, mode: u16) {
        self.modes.insert(ino, mode);
    }

    /// Implements `fallocate`. It only changes the length, because the volume does not limit space.
    pub fn fallocate(&mut self, ino: InodeNumber, offset: u64, len: u64, keep_length: bool) -> Result<(), Errno> {
        let file = self.file_for_write(ino)?;
        let end = offset.checked_add(len).ok_or(Errno::FBIG)?;
        if keep_length || end <= file.len() { Ok(()) } else { file.set_len(end).map_err(to_errno) }
    }

    pub fn zero_range(&mut self, ino: InodeNumber, offset: u64, len: u64) -> Result<(), Errno> {
        self.file_for_write(ino)?.zero(offset, len).map_err(to_errno)
    }

    pub fn fsync(&mut self, ino: InodeNumber) -> Result<(), Errno> {
        if self.tree.is_directory(ino) {
            self.tree.sync(ino);
            self.delete_unreachable_files();
            return Ok(());
        }
        self.files.get_mut(&ino).ok_or(Errno::NOENT)?.sync().map_err(to_errno)
    }

    fn find_inode(&self, dir: InodeNumber, name: &str) -> Result<InodeNumber, Errno> {
        self.entries(dir)?.get(name).copied().ok_or(Errno::NOENT)
    }

    fn ensure_absent(&self, dir: InodeNumber, name: &str) -> Result<(), Errno> {
        match self.find_inode(dir, name) {
            Ok(_) => Err(Errno::EXIST),
            Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn allocate_ino(&mut self, dir: InodeNumber, name: &str) -> Result<InodeNumber, Errno> {
        self.ensure_absent(dir, name)?;
        self.last_ino += 1;
        Ok(self.last_ino)
    }

    fn add_new_entry(
        &mut self,
        dir: InodeNumber,
        name: &str,
        ino: InodeNumber,
        mode: u16,
    ) -> Result<InodeAttributes, Errno> {
        self.modes.insert(ino, mode);
        self.modified_at.insert(ino, clock::wall_time().into());
        self.tree.add(dir, name, ino);
        self.attributes(ino)
    }

    /// Returns a file for modification, and updates its modification time.
    fn file_for_write(&mut self, ino: InodeNumber) -> Result<&mut SimulatedFile, Errno> {
        self.modified_at.insert(ino, clock::wall_time().into());
        self.files.get_mut(&ino).ok_or(Errno::NOENT)
    }

    /// Deletes files that are not open and that no directory entry refers to, either now or after any possible power
    /// cut.
    fn delete_unreachable_files(&mut self) {
        let reachable = self.tree.reachable_inodes();
        let unreachable_inodes: Vec<InodeNumber> = self
            .files
            .keys()
            .filter(|ino| !reachable.contains(ino) && !self.open_counts.contains_key(ino))
            .copied()
            .collect();

        for ino in unreachable_inodes {
            self.files.remove(&ino);
            self.modes.remove(&ino);
            self.modified_at.remove(&ino);
            if let Err(error) = std::fs::remove_file(self.backing_file(ino)) {
                eprintln!("{} stays: {error}", self.backing_file(ino).display());
            }
        }
    }

    fn backing_file(&self, ino: InodeNumber) -> PathBuf {
        self.backing_dir.join(ino.to_string())
    }
}

fn to_errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
