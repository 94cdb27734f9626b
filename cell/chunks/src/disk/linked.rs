//! A further disk of a node. Its files have random names; their extent names are symbolic links in the first directory.
//!
//! The links tell a disk that is not mounted from one that is new. A link is made before its file and removed after it.
//! A file that has lost its link, because its disk was replaced or mounted elsewhere, gets a new one.
//!
//! Node ids and chunk ids repeat in other cells, so that needs proof of ownership. The first directory and each further
//! disk have an empty subdirectory with the same random name. Older builds ignore subdirectories.

use super::{Disk, DiskFile, RealDisk, lock::LOCK};
use crate::{
    contents,
    extent::{ExtentNumbers, FileName},
    format::{ExtentHeader, FormatError, PAGE_BYTES},
};
use arc_swap::ArcSwapOption;
use bulkhead_model::NodeId;
use bulkhead_service::{directory, env::Rng};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, IoSlice},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A link with this suffix points to the lock file of a disk, which may have no extents yet.
const MARKER_SUFFIX: &str = ".disk";
const OWNER_PREFIX: &str = "owner-";

/// The name of each link to one directory, with the name of its file there.
type Names = BTreeMap<String, String>;

/// The links in a node's first directory.
pub(crate) struct Links {
    dir: PathBuf,
    node: NodeId,
    rng: Rng,
    pub numbers: Arc<ExtentNumbers>,
    /// The links found at the start. Each disk takes its own, so that the directory is read only once.
    unclaimed: Mutex<BTreeMap<PathBuf, Names>>,
    /// The name of the subdirectory that marks this node's disks, once it has been read or created.
    owner: Mutex<Option<String>>,
}

impl Links {
    /// Reads the links in `dir`, without following them. Also returns the directories that they point to.
    pub fn open(dir: PathBuf, node: NodeId, rng: Rng) -> io::Result<(Self, Vec<PathBuf>)> {
        let links =
            Self { dir, node, rng, numbers: Arc::default(), unclaimed: Mutex::default(), owner: Mutex::default() };
        let found = links.scan()?;
        let targets = found.keys().cloned().collect();
        Ok((Self { unclaimed: Mutex::new(found), ..links }, targets))
    }

    fn scan(&self) -> io::Result<BTreeMap<PathBuf, Names>> {
        let mut found = BTreeMap::<_, Names>::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            match FileName::parse(&name) {
                FileName::Extent(id) | FileName::Trash(id) | FileName::Unfinished(id) => self.numbers.skip(id),
                FileName::Foreign if name.ends_with(MARKER_SUFFIX) => {}
                FileName::Foreign => continue,
            }
            // Other disks rename and remove their links meanwhile.
            if entry.file_type()?.is_symlink()
                && let Some(target) = if_found(fs::read_link(entry.path()))?
                && let (Some(dir), Some(file)) = (target.parent(), target.file_name())
            {
                found.entry(self.dir.join(dir)).or_default().insert(name, file.to_string_lossy().into_owned());
            }
        }
        Ok(found)
    }

    fn owner(&self) -> io::Result<String> {
        let mut known = self.owner.lock();
        if let Some(name) = &*known {
            return Ok(name.clone());
        }
        let names = fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let found = names.collect::<io::Result<Vec<_>>>()?.into_iter().find(|name| name.starts_with(OWNER_PREFIX));
        let name = found.unwrap_or_else(|| format!("{OWNER_PREFIX}{:032x}", self.rng.u128()));
        fs::create_dir_all(self.dir.join(&name))?;
        self.sync()?;
        Ok(known.insert(name).clone())
    }

    fn to(&self, dir: &Path) -> io::Result<Names> {
        let unclaimed = self.unclaimed.lock().remove(dir);
        unclaimed.map_or_else(|| Ok(self.scan()?.remove(dir).unwrap_or_default()), Ok)
    }

    /// Moves the extents of another node into this node's directory `to`, which is on the same file system. They get
    /// their links when `to` is next attached. Returns the number that could not be moved. Safe to repeat.
    pub fn inherit(&self, from: &Path, to: &Path) -> io::Result<usize> {
        let source = RealDisk::open(from)?;
        let mark = to.join(self.owner()?);
        if !mark.try_exists()? && if_found(fs::read_dir(to))?.is_some_and(|mut entries| entries.next().is_some()) {
            return Err(io::Error::other(format!("{} has files that this node did not write", to.display())));
        }
        directory::make(&mark)?;

        let mut failed = 0;
        for name in source.list()?.into_iter().filter(|name| is_extent(name)) {
            let rewritten = source.open(&name).and_then(|file| self.rewrite_header(&*file));
            if let Err(error) = rewritten.and_then(|()| fs::rename(from.join(&name), to.join(&name))) {
                tracing::error!(dir = %from.display(), name, %error, "cannot take over an extent");
                failed += 1;
            }
        }
        File::open(to)?.sync_all()?;
        source.sync_names().map(|()| failed)
    }

    /// Makes this node the owner of an extent. A file with neither header nor footer has no readable chunks.
    fn rewrite_header(&self, file: &dyn DiskFile) -> io::Result<()> {
        let len = file.len()?;
        let header = match ExtentHeader::decode(&contents::read(file, 0, PAGE_BYTES.min(len))?) {
            Ok(header) => ExtentHeader { node: self.node, ..header },
            Err(error @ FormatError::Version(_)) => return Err(io::Error::other(error)),
            Err(_) => {
                let Some((trailer, _)) = contents::footer(file, len) else { return Ok(()) };
                ExtentHeader { node: self.node, extent: 0, nonce: trailer.nonce }
            }
        };
        // Only the first sector changes, so a power cut leaves either the old header or the new one.
        file.write_at(&mut [IoSlice::new(&header.encode())], 0)?;
        file.sync()
    }

    /// Removes the links to `dir`, and leaves its files alone.
    pub fn forget(&self, dir: &Path) -> io::Result<()> {
        self.to(dir)?.keys().try_for_each(|name| self.remove(name))?;
        self.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.dir.join(name))).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

/// A further disk. It is not touched before [`Disk::attach`].
pub(crate) struct LinkedDisk {
    dir: PathBuf,
    links: Arc<Links>,
    disk: ArcSwapOption<RealDisk>,
    names: Mutex<Names>,
}

impl LinkedDisk {
    pub fn new(dir: &Path, links: Arc<Links>) -> Self {
        Self { dir: dir.to_owned(), links, disk: ArcSwapOption::empty(), names: Mutex::default() }
    }

    fn disk(&self) -> io::Result<Arc<RealDisk>> {
        self.disk.load_full().ok_or_else(|| io::Error::other("the disk is not attached"))
    }

    fn file(&self, name: &str) -> io::Result<String> {
        self.names.lock().get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn link(&self, name: &str, file: &str) -> io::Result<()> {
        symlink(self.dir.join(file), self.links.dir.join(name))?;
        self.names.lock().insert(name.to_owned(), file.to_owned());
        Ok(())
    }

    /// Whether the directory has a lock file or any of the linked files. An empty mount point has neither.
    fn has_any(&self, names: &Names) -> io::Result<bool> {
        for file in [LOCK].into_iter().chain(names.values().map(String::as_str)) {
            if self.dir.join(file).try_exists()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks the disk as this node's. Refuses an unmarked disk with extent `files`, unless one of them has a link.
    fn claim(&self, disk: &RealDisk, files: &BTreeSet<String>) -> io::Result<()> {
        let mark = self.dir.join(self.links.owner()?);
        if mark.try_exists()? {
            return Ok(());
        }
        if !files.is_empty() && !self.links.scan()?.values().flat_map(Names::values).any(|file| files.contains(file)) {
            return Err(io::Error::other("it holds the chunks of another node, cell or fleet"));
        }
        match fs::create_dir(mark) {
            // A full or read-only disk must still be readable. It is marked when it is next opened.
            Err(error) if error.kind() == io::ErrorKind::StorageFull || disk.is_read_only() => Ok(()),
            created => created.and_then(|()| disk.sync_names()),
        }
    }

    /// Links those of `files` that are extents of this node, and leaves the others alone.
    fn adopt(&self, disk: &RealDisk, files: BTreeSet<String>) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        // The directory may have been known by another path. A file with two links would count as its own copy.
        for (dir, names) in self.links.scan()? {
            let shares_files = names.values().any(|file| files.contains(file));
            if dir != self.dir && shares_files && disk.is_at(&dir)? {
                self.links.forget(&dir)?;
            }
        }
        for file in files {
            let page = disk.open(&file).and_then(|opened| contents::read(&*opened, 0, PAGE_BYTES));
            match page.map(|page| ExtentHeader::decode(&page).map(|header| header.node)) {
                Ok(Ok(node)) if node == self.links.node => self.link(&self.links.numbers.next().to_string(), &file)?,
                owner => tracing::warn!(dir = %self.dir.display(), file, ?owner, "ignoring a file without a link"),
            }
        }
        self.links.sync()
    }
}

impl Disk for LinkedDisk {
    fn attach(&self, create: bool) -> io::Result<()> {
        let names = self.links.to(&self.dir)?;
        // Files created now would be on the file system below the mount point.
        if !create && !names.is_empty() && !self.has_any(&names)? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "its files are missing: it was emptied or unmounted"));
        }
        let disk = RealDisk::open(&self.dir)?;
        let mut files: BTreeSet<_> = disk.list()?.into_iter().collect();
        files.retain(|file| is_extent(file));
        disk.check()?;
        self.claim(&disk, &files)?;
        let (markers, names): (Names, Names) = names.into_iter().partition(|(_, file)| file == LOCK);
        if markers.is_empty() {
            symlink(self.dir.join(LOCK), self.links.dir.join(format!("{:016x}{MARKER_SUFFIX}", self.links.rng.u64())))?;
            self.links.sync()?;
        }
        let (present, dangling): (Names, Names) = names.into_iter().partition(|(_, file)| files.remove(file));
        dangling.keys().try_for_each(|name| self.links.remove(name))?;
        *self.names.lock() = present;
        self.adopt(&disk, files)?;
        self.disk.store(Some(Arc::new(disk)));
        Ok(())
    }

    fn detach(&self) {
        self.disk.store(None);
    }

    fn is_read_only(&self) -> bool {
        self.disk.load_full().is_some_and(|disk| disk.is_read_only())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names.lock().keys().cloned().collect())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let disk = self.disk()?;
        let file = format!("{:032x}", self.links.rng.u128());
        disk.check()?;
        self.link(name, &file)?;
        self.links.sync()?;
        let created = disk.create(&file, len).and_then(|created| disk.sync_names().map(|()| created));
        created.or_else(|error| self.remove(name).and(Err(error)))
    }

    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.disk()?.reuse(&self.file(name)?, len)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.disk()?.open(&self.file(name)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.file(from)?;
        if if_found(fs::rename(self.links.dir.join(from), self.links.dir.join(to)))?.is_none() {
            self.link(to, &file)?;
        }
        let mut names = self.names.lock();
        names.remove(from);
        names.insert(to.to_owned(), file);
        drop(names);
        self.links.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let disk = self.disk()?;
        disk.check()?;
        if_found(disk.remove(&self.file(name)?))?;
        disk.sync_names()?;
        self.names.lock().remove(name);
        self.links.remove(name)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk()?.free_bytes()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.disk.load_full()?.total_bytes()
    }

    fn check(&self) -> io::Result<()> {
        self.disk.load_full().map_or_else(|| self.dir.join(LOCK).metadata().map(drop), |disk| disk.check())
    }

    fn probe(&self) -> io::Result<()> {
        self.disk()?.probe()
    }
}

fn is_extent(file: &str) -> bool {
    file.len() == 32 && file.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
