//! Restores the owner, permissions and time of a file. A restored file is never open to more people than the original.

use crate::{Archive, Result, acl, manifest::Entry};
use rustix::{
    fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, UTIME_OMIT, Uid},
    io::Errno,
};
use std::{fs::File, os::unix::fs::MetadataExt as _};

const SET_ID_BITS: u32 = 0o6000;

pub struct Metadata<'a> {
    archive: &'a Archive<'a>,
    is_root: bool,
}

impl<'a> Metadata<'a> {
    pub fn new(archive: &'a Archive<'a>) -> Self {
        Self { archive, is_root: rustix::process::geteuid().is_root() }
    }

    /// Whether an existing file has all the metadata that this process can restore.
    pub fn matches(&self, found: &Entry, entry: &Entry) -> bool {
        let acl = entry.acl.as_ref().filter(|_| found.gid == entry.gid);
        (found.mtime, found.mode, found.acl.as_ref()) == (entry.mtime, safe_mode(entry, found.uid, found.gid), acl)
            && (!self.is_root || (found.uid, found.gid) == (entry.uid, entry.gid))
    }

    pub fn restore(&self, file: &File, entry: &Entry) -> Result<()> {
        let (uid, gid) = self.set_owner(file, entry)?;

        // The new mode would give effect to an inherited ACL, so that is removed first.
        if self.archive.head.header.has_acls {
            acl::clear(file, entry.kind)?;
        }
        fs::fchmod(file, Mode::from_raw_mode(safe_mode(entry, uid, gid)))?;

        if gid == entry.gid {
            self.report(entry, "ACL", acl::write(file, entry));
        } else if entry.acl.is_some() || entry.default_acl.is_some() {
            let warning =
                format!("Warning: {} has no ACL, because it cannot be given to group {}.", entry.path, entry.gid);
            self.archive.bucket.monitor.note(&warning);
        }
        Ok(fs::futimens(file, &times(entry))?)
    }

    pub fn restore_symlink(&self, parent: &File, name: &str, entry: &Entry) -> Result<()> {
        if self.is_root {
            let uid = Uid::from_raw(entry.uid);
            let gid = Gid::from_raw(entry.gid);
            self.report(entry, "owner", fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW));
        }
        Ok(fs::utimensat(parent, name, &times(entry), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Returns the resulting owner and group. Users other than root can set only the group, and only to one of their own.
    fn set_owner(&self, file: &File, entry: &Entry) -> Result<(u32, u32)> {
        let found = file.metadata()?;
        let uid = if self.is_root { entry.uid } else { found.uid() };
        if (found.uid(), found.gid()) == (uid, entry.gid) {
            return Ok((uid, entry.gid));
        }

        let result = fs::fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(entry.gid)));
        if self.is_root {
            self.report(entry, "owner", result);
        }
        // Some file systems accept the call and ignore it.
        let found = file.metadata()?;
        Ok((found.uid(), found.gid()))
    }

    /// A file is kept even if its owner or ACL cannot be set, as in a container with few user ids.
    fn report(&self, entry: &Entry, what: &str, result: Result<(), Errno>) {
        if let Err(error) = result {
            self.archive.bucket.monitor.problem(&entry.path, &format!("cannot set the {what}: {error}"));
        }
    }
}

/// The entry's mode, without the permissions that would mean more with this owner and group. Pure.
fn safe_mode(entry: &Entry, uid: u32, gid: u32) -> u32 {
    let mut mode = entry.mode;
    if (uid, gid) != (entry.uid, entry.gid) {
        mode &= !SET_ID_BITS;
    }
    if gid != entry.gid {
        // Members of the new group counted as others, and members of the old group do now.
        let common = mode >> 3 & mode & 0o7;
        mode = mode & !0o77 | common << 3 | common;
    }
    mode
}

fn times(entry: &Entry) -> Timestamps {
    let last_modification = Timespec { tv_sec: entry.mtime.0, tv_nsec: entry.mtime.1.into() };
    Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification }
}
