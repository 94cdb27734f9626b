//! Several disks as one: each new file goes to the disk with the most room.
//!
//! The first disk has all names: a file on a further disk is a symbolic link there. So a lost disk leaves links to files that cannot be opened, their names
//! are not used again, and they open again if the disk comes back. A link is made before its file and removed after it, so no file is ever without one.

use super::{Disk, DiskFile, RealDisk, real::LOCK};
use bulkhead_service::env::Rng;
use std::{
    fs::{self, File},
    io::{self, IoSlice},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// An error of a further disk. The other disks are not affected.
#[derive(Debug, thiserror::Error)]
#[error("the disk of {}: {why}", dir.display())]
struct FurtherDiskError {
    dir: PathBuf,
    why: io::Error,
}

/// Whether an error concerns only one of the further disks.
pub fn is_of_further_disk(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<FurtherDiskError>())
}

/// A first disk, and any number of further ones.
pub struct SpreadDisk {
    dir: PathBuf,
    first: RealDisk,
    further: Vec<(Arc<Further>, RealDisk)>,
    reserve_bytes: u64,
    rng: Rng,
    /// Compares the free bytes of the first disk with those of the best further one.
    prefers_first: fn(u64, u64) -> bool,
}

struct Further {
    dir: PathBuf,
    /// A write has failed: the disk gets no more files until the node restarts.
    has_failed: AtomicBool,
}

impl Further {
    /// Fails if the disk was emptied or unmounted, which removes its lock file too.
    fn check(&self) -> io::Result<()> {
        if self.dir.join(LOCK).try_exists()? {
            return Ok(());
        }
        Err(io::Error::other("its files are missing. Restart the node to copy the lost chunks from the other nodes"))
    }

    fn named<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|why| of_further_disk(&self.dir, why))
    }

    fn written<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::StorageFull) {
            self.has_failed.store(true, Relaxed);
        }
        self.named(result)
    }
}

fn of_further_disk(dir: &Path, why: io::Error) -> io::Error {
    io::Error::new(why.kind(), FurtherDiskError { dir: dir.to_owned(), why })
}

impl SpreadDisk {
    /// Opens the directory `dir` of the first disk, and those of the further ones. A further disk that cannot be opened is left out. Of each disk,
    /// `reserve_bytes` do not count as room for the others.
    ///
    /// # Errors
    /// When the first disk cannot be opened.
    pub fn open(dir: &Path, further: &[PathBuf], reserve_bytes: u64, rng: Rng) -> io::Result<Self> {
        let (first, prefers_first) = (RealDisk::open(dir)?, |first, further| first > further);
        let mut disk = Self { dir: dir.to_owned(), first, further: Vec::new(), reserve_bytes, rng, prefers_first };
        let links = disk.links()?;
        for dir in further {
            let dir = std::path::absolute(dir)?;
            // Made anew, the directory would lie on the disk below the mount point, and its files would count as deleted.
            let opened = match links.iter().any(|(_, file)| file.starts_with(&dir)) && !dir.is_dir() {
                true => Err(io::Error::other(
                    "its directory is missing. Mount the disk, or create the directory if the disk is new",
                )),
                false => RealDisk::open(&dir),
            };
            match opened {
                Ok(opened) => disk.further.push((Arc::new(Further { dir, has_failed: false.into() }), opened)),
                Err(error) => tracing::error!(dir = %dir.display(), %error, "a disk is not used"),
            }
        }
        // Left by a crash, or by a disk that was replaced.
        for (name, file) in links {
            if disk.holder(&file).is_some() && file.try_exists().is_ok_and(|exists| !exists) {
                disk.first.remove(&name)?;
            }
        }
        Ok(disk)
    }

    /// Puts new files on a further disk whenever one is usable, however much room the first has.
    #[cfg(test)]
    pub fn preferring_further(self) -> Self {
        Self { prefers_first: |_, _| false, ..self }
    }

    /// The names of the files on further disks, each with its path there.
    fn links(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let mut links = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if entry.file_type()?.is_symlink() {
                links.push((entry.file_name().to_string_lossy().into_owned(), fs::read_link(entry.path())?));
            }
        }
        Ok(links)
    }

    /// The path of a file on a further disk; `None` if it is on the first.
    fn target(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let path = self.dir.join(name);
        if path.symlink_metadata()?.is_symlink() { fs::read_link(path).map(Some) } else { Ok(None) }
    }

    fn holder(&self, file: &Path) -> Option<&Arc<Further>> {
        self.further.iter().map(|(further, _)| further).find(|further| file.starts_with(&further.dir))
    }

    /// The further disks that take files, with their free bytes.
    fn usable(&self) -> impl Iterator<Item = (u64, &Arc<Further>, &RealDisk)> {
        self.further.iter().filter(|(further, _)| !further.has_failed.load(Relaxed)).filter_map(|(further, disk)| {
            let free = further.written(further.check().and_then(|()| disk.free_bytes()));
            Some((
                free.inspect_err(|error| tracing::error!(%error, "a disk was taken out of service")).ok()?,
                further,
                disk,
            ))
        })
    }

    /// Opens a file that exists, through its link if it has one.
    fn through(
        &self,
        name: &str,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let Some(target) = self.target(name)? else { return open() };
        let dir = target.parent().unwrap_or(&target).to_owned();
        let disk = self.holder(&target).cloned().unwrap_or_else(|| Arc::new(Further { dir, has_failed: true.into() }));
        Ok(Arc::new(FurtherFile { file: disk.named(open())?, disk }))
    }
}

impl Disk for SpreadDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.first.list()?.into_iter().chain(self.links()?.into_iter().map(|(name, _)| name)).collect())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let Some((free, further, disk)) = self.usable().max_by_key(|(free, _, _)| *free) else {
            return self.first.create(name, len);
        };
        if (self.prefers_first)(self.first.free_bytes()?, free) {
            return self.first.create(name, len);
        }
        // A file keeps this name while its link is renamed.
        let own = format!("{:032x}", self.rng.u128());
        std::os::unix::fs::symlink(further.dir.join(&own), self.dir.join(name))?;
        File::open(&self.dir)?.sync_all()?;
        let created = disk.create(&own, len).and_then(|file| File::open(&further.dir)?.sync_all().map(|()| file));
        match further.written(created) {
            Ok(file) => Ok(Arc::new(FurtherFile { file, disk: Arc::clone(further) })),
            Err(error) => self.remove(name).and(Err(error)),
        }
    }

    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let is_usable = |file: PathBuf| self.holder(&file).is_some_and(|further| !further.has_failed.load(Relaxed));
        if self.target(name)?.is_none_or(is_usable) {
            return self.through(name, || self.first.reuse(name, len));
        }
        self.remove(name)?;
        self.create(name, len)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.through(name, || self.first.open(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.first.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if let Some(file) = self.target(name)? {
            let dir = file.parent().unwrap_or(&file);
            match fs::remove_file(&file).and_then(|()| File::open(dir)?.sync_all()) {
                Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(of_further_disk(dir, why)),
                Ok(()) | Err(_) => {}
            }
        }
        self.first.remove(name)
    }

    /// The first disk has the index too. Once it is at its reserve, the room of the others does not help.
    fn free_bytes(&self) -> io::Result<u64> {
        let first = self.first.free_bytes()?;
        let further = self.usable().map(|(free, _, _)| free.saturating_sub(self.reserve_bytes));
        Ok(if first <= self.reserve_bytes { first } else { further.fold(first, u64::saturating_add) })
    }

    fn check(&self) -> io::Result<()> {
        self.further.iter().try_for_each(|(further, _)| further.written(further.check()))
    }
}

/// A file on a further disk, whose errors name that disk.
struct FurtherFile {
    file: Arc<dyn DiskFile>,
    disk: Arc<Further>,
}

impl DiskFile for FurtherFile {
    fn len(&self) -> io::Result<u64> {
        self.disk.named(self.file.len())
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.disk.written(self.file.write_at(buffers, offset))
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.disk.named(self.file.read_at(buffer, len, offset))
    }

    fn read_cached(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        self.file.read_cached(len, offset)
    }

    fn written_end(&self) -> io::Result<u64> {
        self.disk.named(self.file.written_end())
    }

    fn sync(&self) -> io::Result<()> {
        // A deleted file can be synced, but does not survive a restart.
        self.disk.written(self.file.sync().and_then(|()| self.disk.check()))
    }

    fn forget_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.disk.named(self.file.forget_cached(range))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.written(self.file.set_len(len))
    }
}
