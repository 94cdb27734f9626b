//! An additional disk of a node. Its extent files (append-only files of chunks) have random names. For each file, the
//! chunk directory on the node's first disk has a symbolic link that is named after the extent's id.
//!
//! The links make it possible to tell an unmounted disk from a new, empty one. A link is created before its file and
//! removed after it. A file that has lost its link, because its disk was replaced or mounted elsewhere, gets a new one.
//!
//! Node ids and chunk ids repeat in other cells, so relinking a file requires proof that this node owns it. As proof,
//! the first disk and each additional disk have an empty subdirectory with the same random name, the *owner marker*.
//! Older builds ignore subdirectories.

use super::{Disk, DiskFile, RealDisk, lock::LOCK_FILE};
use crate::{
    extent::{ExtentIdAllocator, FileKind},
    extent_contents,
    format::{ExtentHeader, FormatError, PAGE_BYTES},
};
use arc_swap::ArcSwapOption;
use bulkhead_model::NodeId;
use bulkhead_service::{durable::not_found_as_none, durable_dir, env::Rng};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, IoSlice},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The suffix of a link that points to a disk's lock file. It records that the disk exists, even if it has no extents
/// yet.
const LOCK_LINK_SUFFIX: &str = ".disk";
const OWNER_MARKER_PREFIX: &str = "owner-";

/// The links that point into one directory. Maps the name of each link to the name of its target file.
type LinkTargets = BTreeMap<String, String>;

/// The symbolic links in the chunk directory of a node's first disk.
pub(crate) struct ExtentSymlinks {
    dir: PathBuf,
    node: NodeId,
    rng: Rng,
    pub extent_id_allocator: Arc<ExtentIdAllocator>,
    /// The links found at startup, by target directory. Each disk removes its entry from this map when it is first
    /// attached, so that the directory is scanned only once at startup.
    startup_links: Mutex<BTreeMap<PathBuf, LinkTargets>>,
    /// The name of the subdirectory that marks this node's disks, once it has been read or created.
    owner_marker_name: Mutex<Option<String>>,
}

impl ExtentSymlinks {
    /// Reads the links in `dir`, without following them. Also returns the directories that they point to.
    pub fn open(dir: PathBuf, node: NodeId, rng: Rng) -> io::Result<(Self, Vec<PathBuf>)> {
        let links = Self {
            dir,
            node,
            rng,
            extent_id_allocator: Arc::default(),
            startup_links: Mutex::default(),
            owner_marker_name: Mutex::default(),
        };

        let links_by_dir = links.scan()?;
        let target_dirs = links_by_dir.keys().cloned().collect();
        Ok((Self { startup_links: Mutex::new(links_by_dir), ..links }, target_dirs))
    }

    fn scan(&self) -> io::Result<BTreeMap<PathBuf, LinkTargets>> {
        let mut links_by_dir = BTreeMap::<_, LinkTargets>::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            match FileKind::parse(&name) {
                FileKind::Extent(id) | FileKind::Trash(id) | FileKind::Temporary(id) => {
                    self.extent_id_allocator.advance_past(id)
                }
                FileKind::Unrecognised if name.ends_with(LOCK_LINK_SUFFIX) => {}
                FileKind::Unrecognised => continue,
            }

            // Skip a link that has disappeared, because other disks may rename and remove their links during the scan.
            if entry.file_type()?.is_symlink()
                && let Some(target) = not_found_as_none(fs::read_link(entry.path()))?
                && let (Some(dir), Some(file)) = (target.parent(), target.file_name())
            {
                links_by_dir.entry(self.dir.join(dir)).or_default().insert(name, file.to_string_lossy().into_owned());
            }
        }

        Ok(links_by_dir)
    }

    fn owner_marker_name(&self) -> io::Result<String> {
        let mut cached_name = self.owner_marker_name.lock();
        if let Some(name) = &*cached_name {
            return Ok(name.clone());
        }

        let names = fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let existing_name =
            names.collect::<io::Result<Vec<_>>>()?.into_iter().find(|name| name.starts_with(OWNER_MARKER_PREFIX));
        let name = existing_name.unwrap_or_else(|| format!("{OWNER_MARKER_PREFIX}{:032x}", self.rng.u128()));
        fs::create_dir_all(self.dir.join(&name))?;
        self.sync()?;
        Ok(cached_name.insert(name).clone())
    }

    fn take_or_scan_links_to(&self, dir: &Path) -> io::Result<LinkTargets> {
        let startup_links = self.startup_links.lock().remove(dir);
        startup_links.map_or_else(|| Ok(self.scan()?.remove(dir).unwrap_or_default()), Ok)
    }

    /// Moves the extents in another node's directory `from` into this node's directory `to`, which is on the same file
    /// system. They get their links when `to` is next attached. Returns the number of extents that could not be moved.
    /// Safe to retry.
    pub fn take_over_extents(&self, from: &Path, to: &Path) -> io::Result<usize> {
        let source = RealDisk::open(from)?;
        let owner_marker = to.join(self.owner_marker_name()?);
        if !owner_marker.try_exists()?
            && not_found_as_none(fs::read_dir(to))?.is_some_and(|mut entries| entries.next().is_some())
        {
            return Err(io::Error::other(format!("{} has files that this node did not write", to.display())));
        }
        durable_dir::create_durably(&owner_marker)?;

        let mut failed_count = 0;
        for name in source.list()?.into_iter().filter(|name| is_random_extent_file_name(name)) {
            let rewrite_result = source.open(&name).and_then(|file| self.set_owner_in_header(&*file));
            if let Err(error) = rewrite_result.and_then(|()| fs::rename(from.join(&name), to.join(&name))) {
                tracing::error!(dir = %from.display(), name, %error, "cannot take over an extent");
                failed_count += 1;
            }
        }

        File::open(to)?.sync_all()?;
        source.sync_directory().map(|()| failed_count)
    }

    /// Rewrites an extent's header to make this node its owner. A file with neither a valid header nor a valid footer
    /// is left unchanged, because it has no readable chunks.
    fn set_owner_in_header(&self, file: &dyn DiskFile) -> io::Result<()> {
        let len = file.len()?;
        let header = match ExtentHeader::decode(&extent_contents::read(file, 0, PAGE_BYTES.min(len))?) {
            Ok(header) => ExtentHeader { node: self.node, ..header },
            Err(error @ FormatError::UnsupportedVersion(_)) => return Err(io::Error::other(error)),
            Err(_) => {
                let Some((trailer, _)) = extent_contents::read_footer(file, len) else { return Ok(()) };
                ExtentHeader { node: self.node, extent_id: 0, nonce: trailer.nonce }
            }
        };

        // Only the first sector changes, so a power cut leaves either the old header or the new one.
        file.write_at(&mut [IoSlice::new(&header.encode())], 0)?;
        file.sync()
    }

    /// Removes the links to `dir` without changing its files.
    pub fn remove_links_to(&self, dir: &Path) -> io::Result<()> {
        self.take_or_scan_links_to(dir)?.keys().try_for_each(|name| self.remove(name))?;
        self.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        not_found_as_none(fs::remove_file(self.dir.join(name))).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

/// An additional disk of a node. It is not accessed before [`Disk::attach`].
pub(crate) struct LinkedDisk {
    dir: PathBuf,
    links: Arc<ExtentSymlinks>,
    disk: ArcSwapOption<RealDisk>,
    link_targets: Mutex<LinkTargets>,
}

impl LinkedDisk {
    pub fn new(dir: &Path, links: Arc<ExtentSymlinks>) -> Self {
        Self { dir: dir.to_owned(), links, disk: ArcSwapOption::empty(), link_targets: Mutex::default() }
    }

    fn disk(&self) -> io::Result<Arc<RealDisk>> {
        self.disk.load_full().ok_or_else(|| io::Error::other("the disk is not attached"))
    }

    fn target_file_name(&self, name: &str) -> io::Result<String> {
        self.link_targets.lock().get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create_link(&self, link_name: &str, target_name: &str) -> io::Result<()> {
        symlink(self.dir.join(target_name), self.links.dir.join(link_name))?;
        self.link_targets.lock().insert(link_name.to_owned(), target_name.to_owned());
        Ok(())
    }

    /// Returns whether the directory has a lock file or any of the linked files. An empty mount point has neither.
    fn has_lock_or_linked_file(&self, link_targets: &LinkTargets) -> io::Result<bool> {
        for file in [LOCK_FILE].into_iter().chain(link_targets.values().map(String::as_str)) {
            if self.dir.join(file).try_exists()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Creates the owner marker on the disk if it is missing. `files` names the disk's extent files. Fails if the disk
    /// has such files but no marker, and this node has no link to any of them, because they then belong to another
    /// node.
    fn ensure_owner_marker(&self, disk: &RealDisk, files: &BTreeSet<String>) -> io::Result<()> {
        let owner_marker = self.dir.join(self.links.owner_marker_name()?);
        if owner_marker.try_exists()? {
            return Ok(());
        }

        if !files.is_empty()
            && !self.links.scan()?.values().flat_map(LinkTargets::values).any(|file| files.contains(file))
        {
            return Err(io::Error::other("it holds the chunks of another node, cell or fleet"));
        }

        match fs::create_dir(owner_marker) {
            // Ignore these errors, because a full or read-only disk must still be readable. The marker is created when
            // the disk is next opened.
            Err(error) if error.kind() == io::ErrorKind::StorageFull || disk.is_read_only() => Ok(()),
            result => result.and_then(|()| disk.sync_directory()),
        }
    }

    /// Creates links to those of `files` that are extents of this node, and ignores the others.
    fn relink_files(&self, disk: &RealDisk, files: BTreeSet<String>) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }

        // The directory may have been linked under another path before. Remove those links, because a file with two
        // links would be counted as two copies of its chunks.
        for (dir, link_targets) in self.links.scan()? {
            let links_to_same_files = link_targets.values().any(|file| files.contains(file));
            if dir != self.dir && links_to_same_files && disk.is_located_at(&dir)? {
                self.links.remove_links_to(&dir)?;
            }
        }

        for file in files {
            let header_page =
                disk.open(&file).and_then(|extent_file| extent_contents::read(&*extent_file, 0, PAGE_BYTES));
            match header_page.map(|page| ExtentHeader::decode(&page).map(|header| header.node)) {
                Ok(Ok(node)) if node == self.links.node => {
                    self.create_link(&self.links.extent_id_allocator.next().to_string(), &file)?
                }
                owner_result => {
                    tracing::warn!(dir = %self.dir.display(), file, owner = ?owner_result, "ignoring a file without a link")
                }
            }
        }

        self.links.sync()
    }
}

impl Disk for LinkedDisk {
    fn attach(&self, create_if_missing: bool) -> io::Result<()> {
        let link_targets = self.links.take_or_scan_links_to(&self.dir)?;
        // Links point to the disk but none of their targets exist, so it is probably unmounted. Fail, because new files
        // would be created on the file system that contains the mount point.
        if !create_if_missing && !link_targets.is_empty() && !self.has_lock_or_linked_file(&link_targets)? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "its files are missing: it was emptied or unmounted"));
        }

        let disk = RealDisk::open(&self.dir)?;
        let mut files: BTreeSet<_> = disk.list()?.into_iter().collect();
        files.retain(|file| is_random_extent_file_name(file));
        disk.check_present()?;
        self.ensure_owner_marker(&disk, &files)?;

        let (lock_file_links, extent_links): (LinkTargets, LinkTargets) =
            link_targets.into_iter().partition(|(_, file)| file == LOCK_FILE);
        if lock_file_links.is_empty() {
            symlink(
                self.dir.join(LOCK_FILE),
                self.links.dir.join(format!("{:016x}{LOCK_LINK_SUFFIX}", self.links.rng.u64())),
            )?;
            self.links.sync()?;
        }

        let (valid_links, dangling_links): (LinkTargets, LinkTargets) =
            extent_links.into_iter().partition(|(_, file)| files.remove(file));
        dangling_links.keys().try_for_each(|name| self.links.remove(name))?;
        *self.link_targets.lock() = valid_links;
        self.relink_files(&disk, files)?;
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
        Ok(self.link_targets.lock().keys().cloned().collect())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let disk = self.disk()?;
        let target_name = format!("{:032x}", self.links.rng.u128());
        disk.check_present()?;
        self.create_link(name, &target_name)?;
        self.links.sync()?;
        let result = disk.create(&target_name, len).and_then(|result| disk.sync_directory().map(|()| result));
        result.or_else(|error| self.remove(name).and(Err(error)))
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.disk()?.open_for_reuse(&self.target_file_name(name)?, len)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.disk()?.open(&self.target_file_name(name)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let target_name = self.target_file_name(from)?;
        if not_found_as_none(fs::rename(self.links.dir.join(from), self.links.dir.join(to)))?.is_none() {
            self.create_link(to, &target_name)?;
        }

        let mut link_targets = self.link_targets.lock();
        link_targets.remove(from);
        link_targets.insert(to.to_owned(), target_name);
        drop(link_targets);
        self.links.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let disk = self.disk()?;
        disk.check_present()?;
        not_found_as_none(disk.remove(&self.target_file_name(name)?))?;
        disk.sync_directory()?;
        self.link_targets.lock().remove(name);
        self.links.remove(name)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk()?.free_bytes()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.disk.load_full()?.total_bytes()
    }

    fn check_present(&self) -> io::Result<()> {
        self.disk.load_full().map_or_else(|| self.dir.join(LOCK_FILE).metadata().map(drop), |disk| disk.check_present())
    }

    fn probe_write(&self) -> io::Result<()> {
        self.disk()?.probe_write()
    }
}

fn is_random_extent_file_name(file: &str) -> bool {
    file.len() == 32 && file.bytes().all(|byte| byte.is_ascii_hexdigit())
}
