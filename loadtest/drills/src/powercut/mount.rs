//! Serves a simulated power-cut volume at a mount point over FUSE. This module only translates system calls; [`Volume`]
//! implements their behaviour.

use super::{InodeNumber, PowerCutLosses, Volume, volume::InodeAttributes};
use crate::limits::UNMOUNT_TIMEOUT;
use bulkhead_loadtest::clock;
use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext,
    SetAttr, WriteFlags,
};
use parking_lot::Mutex;
use rustix::mount::UnmountFlags;
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long the kernel may cache attributes. This can be long because all changes go through the kernel.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(3600);
const BLOCK_BYTES: u32 = 4096;

/// A mounted volume. It is unmounted when this value is dropped.
#[derive(Debug)]
pub struct Mount {
    mount_point: PathBuf,
    volume: Arc<Mutex<Volume>>,
    /// `None` during a simulated power cut, and after a power cut that returned an error.
    session: Option<BackgroundSession>,
}

impl Mount {
    /// Mounts `volume` at the directory `mount_point`.
    ///
    /// # Errors
    /// Fails if the kernel rejects the mount.
    pub fn new(volume: Volume, mount_point: &Path) -> io::Result<Self> {
        let mut mount =
            Self { mount_point: mount_point.to_owned(), volume: Arc::new(Mutex::new(volume)), session: None };
        mount.start_session()?;
        Ok(mount)
    }

    /// The mount point.
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Simulates a power cut: unmounts, drops unsynced changes and mounts again. No process may be using the volume.
    ///
    /// # Errors
    /// Fails if a process is still using the volume, or if unmounting or mounting fails.
    pub async fn cut_power(&mut self) -> io::Result<PowerCutLosses> {
        let mut last_result = Ok(());
        // The threads of a killed process may still be closing their files.
        let retry_unmount = clock::wait_until(UNMOUNT_TIMEOUT, async || {
            last_result = self.force_unmount(UnmountFlags::empty());
            last_result != Err(rustix::io::Errno::BUSY)
        });

        retry_unmount.await;
        last_result?;
        if let Some(session) = self.session.take() {
            // A forced unmount aborts the session if the kernel is passing it a request at that moment.
            let is_aborted = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionAborted;
            session.umount_and_join().or_else(|error| if is_aborted(&error) { Ok(()) } else { Err(error) })?;
        }

        let losses = self.volume.lock().cut_power()?;
        self.start_session()?;
        Ok(losses)
    }

    /// Unmounts, and ends the FUSE session by force. Otherwise the session would last until no mount namespace has a
    /// copy of the mount, and every `ip netns exec` makes one.
    fn force_unmount(&self, flags: UnmountFlags) -> rustix::io::Result<()> {
        rustix::mount::unmount(&self.mount_point, UnmountFlags::FORCE | flags)
    }

    fn start_session(&mut self) -> io::Result<()> {
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("powercut".into())];
        let handler = FuseHandler { volume: self.volume.clone(), open_directories: Mutex::default() };
        self.session = Some(fuser::spawn_mount(handler, &self.mount_point, &config)?);
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.session.is_none() {
            return;
        }

        // A lazy unmount frees the mount point immediately, even if files are open. If the kernel does not permit a
        // forced unmount, try again without force.
        let result = self.force_unmount(UnmountFlags::DETACH);
        if let Err(error) = result.or_else(|_| rustix::mount::unmount(&self.mount_point, UnmountFlags::DETACH)) {
            eprintln!("{} stays mounted: {error}", self.mount_point.display());
        }
    }
}

/// Checks whether file systems can be mounted and forcibly unmounted on this machine.
///
/// # Errors
/// Returns the kernel's error if they cannot.
pub fn check_supported() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let backing_dir = directory.path().join("store");
    let mount_point = directory.path().join("point");
    std::fs::create_dir(&backing_dir)?;
    std::fs::create_dir(&mount_point)?;

    let mut mount = Mount::new(Volume::new(&backing_dir, 0), &mount_point)?;
    mount.force_unmount(UnmountFlags::DETACH)?;
    mount.session = None;
    Ok(())
}

/// The FUSE handler. Files are opened with direct I/O to bypass the kernel's page cache. With the cache, `stat` could
/// report a length that a concurrent read does not see yet, which does not happen on a real file system.
struct FuseHandler {
    volume: Arc<Mutex<Volume>>,
    /// Open directories with their entries at the time of opening, so that removing files while listing skips none.
    open_directories: Mutex<OpenDirectories>,
}

#[derive(Default)]
struct OpenDirectories {
    last_handle: u64,
    entries_by_handle: BTreeMap<u64, Vec<(InodeNumber, FileType, String)>>,
}

fn to_fuse_errno(error: rustix::io::Errno) -> Errno {
    Errno::from_i32(error.raw_os_error())
}

fn to_utf8(name: &OsStr) -> Result<&str, rustix::io::Errno> {
    name.to_str().ok_or(rustix::io::Errno::ILSEQ)
}

fn to_file_attr(inode_attributes: &InodeAttributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(inode_attributes.ino),
        size: inode_attributes.len,
        blocks: inode_attributes.len.div_ceil(512),
        atime: inode_attributes.modified_at,
        mtime: inode_attributes.modified_at,
        ctime: inode_attributes.modified_at,
        crtime: inode_attributes.modified_at,
        kind: file_type(inode_attributes.is_directory),
        perm: inode_attributes.mode,
        nlink: inode_attributes.links,
        uid: rustix::process::getuid().as_raw(),
        gid: rustix::process::getgid().as_raw(),
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

fn file_type(is_directory: bool) -> FileType {
    if is_directory { FileType::Directory } else { FileType::RegularFile }
}

fn reply_entry(reply: ReplyEntry, result: Result<InodeAttributes, rustix::io::Errno>) {
    match result {
        Ok(inode_attributes) => reply.entry(&ATTRIBUTE_TTL, &to_file_attr(&inode_attributes), Generation(0)),
        Err(error) => reply.error(to_fuse_errno(error)),
    }
}

fn reply_empty(reply: ReplyEmpty, result: Result<(), rustix::io::Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(to_fuse_errno(error)),
    }
}

fn reply_attributes(reply: ReplyAttr, result: Result<InodeAttributes, rustix::io::Errno>) {
    match result {
        Ok(inode_attributes) => reply.attr(&ATTRIBUTE_TTL, &to_file_attr(&inode_attributes)),
        Err(error) => reply.error(to_fuse_errno(error)),
    }
}

fn permissions(mode: Mode, umask: Mode) -> u16 {
    mode.difference(umask).bits()
}

impl Filesystem for FuseHandler {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let volume = self.volume.lock();
        reply_entry(reply, to_utf8(name).and_then(|name| volume.lookup(parent.0, name)));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply_attributes(reply, self.volume.lock().attributes(ino.0));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut volume = self.volume.lock();
        if let Some(mode) = changes.mode {
            volume.set_mode(ino.0, mode.bits());
        }
        let resize_result = changes.size.map_or(Ok(()), |size| volume.set_len(ino.0, size));
        reply_attributes(reply, resize_result.and_then(|()| volume.attributes(ino.0)));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mut volume = self.volume.lock();
        reply_entry(reply, to_utf8(name).and_then(|name| volume.mkdir(parent.0, name, permissions(mode, umask))));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut volume = self.volume.lock();
        reply_empty(reply, to_utf8(name).and_then(|name| volume.unlink(parent.0, name)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut volume = self.volume.lock();
        reply_empty(reply, to_utf8(name).and_then(|name| volume.rmdir(parent.0, name)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let may_replace = flags.is_empty();
        if !may_replace && flags != RenameFlags::RENAME_NOREPLACE {
            return reply.error(Errno::EINVAL);
        }
        let mut volume = self.volume.lock();
        let names = to_utf8(name).and_then(|from| Ok((from, to_utf8(newname)?)));
        reply_empty(
            reply,
            names.and_then(|(from, to)| volume.rename((parent.0, from), (newparent.0, to), may_replace)),
        );
    }

    fn link(&self, _: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let mut volume = self.volume.lock();
        reply_entry(reply, to_utf8(newname).and_then(|name| volume.link(ino.0, newparent.0, name)));
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        match self.volume.lock().open(ino.0) {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(to_fuse_errno(error)),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut volume = self.volume.lock();
        let create_result = to_utf8(name).and_then(|name| volume.create(parent.0, name, permissions(mode, umask)));
        match create_result.and_then(|inode_attributes| volume.open(inode_attributes.ino).map(|()| inode_attributes)) {
            Ok(inode_attributes) => {
                let file_attr = to_file_attr(&inode_attributes);
                reply.created(&ATTRIBUTE_TTL, &file_attr, Generation(0), FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(error) => reply.error(to_fuse_errno(error)),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.volume.lock().read(ino.0, offset, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(to_fuse_errno(error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.volume.lock().write(ino.0, offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(to_fuse_errno(error)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // `close` does not make anything durable.
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.volume.lock().close(ino.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        // Syncs under the lock and before replying, so that a completed `fsync` is always durable.
        reply_empty(reply, self.volume.lock().fsync(ino.0));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        reply_empty(reply, self.volume.lock().fsync(ino.0));
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let volume = self.volume.lock();
        let entries = match volume.entries(ino.0) {
            Ok(entries) => entries,
            Err(error) => return reply.error(to_fuse_errno(error)),
        };

        let dot_entries = [".", ".."].map(|name| (ino.0, FileType::Directory, name.to_owned()));
        let children = entries.iter().map(|(name, child_ino)| {
            let is_directory = volume.entries(*child_ino).is_ok();
            (*child_ino, file_type(is_directory), name.clone())
        });

        let mut open_directories = self.open_directories.lock();
        open_directories.last_handle += 1;
        let handle = open_directories.last_handle;
        open_directories.entries_by_handle.insert(handle, dot_entries.into_iter().chain(children).collect());
        reply.opened(FileHandle(handle), FopenFlags::empty());
    }

    fn readdir(&self, _: &Request, _: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let open_directories = self.open_directories.lock();
        let entries = open_directories.entries_by_handle.get(&fh.0).map(Vec::as_slice).unwrap_or_default();
        for ((ino, kind, name), next_offset) in entries.iter().zip(1..).skip(offset as usize) {
            if reply.add(INodeNo(*ino), next_offset, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.open_directories.lock().entries_by_handle.remove(&fh.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        // Free space is that of the underlying file system.
        match rustix::fs::statvfs(self.volume.lock().backing_dir()) {
            Ok(stats) => reply.statfs(
                stats.f_blocks,
                stats.f_bfree,
                stats.f_bavail,
                stats.f_files,
                stats.f_ffree,
                stats.f_bsize as u32,
                255,
                stats.f_frsize as u32,
            ),
            Err(error) => reply.error(to_fuse_errno(error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);

        let mut volume = self.volume.lock();
        let result = match mode.difference(FallocateFlags::FALLOC_FL_KEEP_SIZE) {
            operation if operation.is_empty() => volume.fallocate(ino.0, offset, length, keeps_size),
            FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE if keeps_size => {
                volume.zero_range(ino.0, offset, length)
            }
            _ => Err(rustix::io::Errno::OPNOTSUPP),
        };

        reply_empty(reply, result);
    }
}
