//! Restores the owner, permissions and mtime of a file. A restored file is never accessible to more users than the
//! original.

use crate::{Archive, Result, acl, manifest::ManifestEntry};
use rustix::{
    fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, UTIME_OMIT, Uid},
    io::Errno,
};
use std::{fs::File, os::unix::fs::MetadataExt as _};

const SETUID_SETGID_BITS: u32 = 0o6000;

pub struct MetadataRestorer<'a> {
    archive: &'a Archive<'a>,
    runs_as_root: bool,
}

impl<'a> MetadataRestorer<'a> {
    pub fn new(archive: &'a Archive<'a>) -> Self {
        Self { archive, runs_as_root: rustix::process::geteuid().is_root() }
    }

    /// Whether an existing file has all the metadata that this process can restore.
    pub fn matches(&self, existing: &ManifestEntry, entry: &ManifestEntry) -> bool {
        let acl = entry.acl.as_ref().filter(|_| existing.gid == entry.gid);
        (existing.mtime, existing.mode, existing.acl.as_ref())
            == (entry.mtime, safe_mode(entry, existing.uid, existing.gid), acl)
            && (!self.runs_as_root || (existing.uid, existing.gid) == (entry.uid, entry.gid))
    }

    pub fn restore(&self, file: &File, entry: &ManifestEntry) -> Result<()> {
        let (uid, gid) = self.set_owner(file, entry)?;

        // Remove any inherited ACL first, because setting the mode could enable the permissions that it grants.
        if self.archive.manifest.header.has_acls {
            acl::clear(file, entry.kind)?;
        }
        fs::fchmod(file, Mode::from_raw_mode(safe_mode(entry, uid, gid)))?;

        if gid == entry.gid {
            self.report_failure(entry, "ACL", acl::write(file, entry));
        } else if entry.acl.is_some() || entry.default_acl.is_some() {
            let warning =
                format!("Warning: {} has no ACL, because it cannot be given to group {}.", entry.path, entry.gid);
            self.archive.bucket.monitor.print_message(&warning);
        }
        Ok(fs::futimens(file, &file_timestamps(entry))?)
    }

    pub fn restore_symlink(&self, parent: &File, name: &str, entry: &ManifestEntry) -> Result<()> {
        if self.runs_as_root {
            let uid = Uid::from_raw(entry.uid);
            let gid = Gid::from_raw(entry.gid);
            self.report_failure(
                entry,
                "owner",
                fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW),
            );
        }

        Ok(fs::utimensat(parent, name, &file_timestamps(entry), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Returns the resulting owner and group. Users other than root can set only the group, and only to one of their
    /// own.
    fn set_owner(&self, file: &File, entry: &ManifestEntry) -> Result<(u32, u32)> {
        let existing = file.metadata()?;
        let uid = if self.runs_as_root { entry.uid } else { existing.uid() };
        if (existing.uid(), existing.gid()) == (uid, entry.gid) {
            return Ok((uid, entry.gid));
        }

        let result = fs::fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(entry.gid)));
        if self.runs_as_root {
            self.report_failure(entry, "owner", result);
        }
        // Read the owner back, because some file systems accept the call but ignore it.
        let updated = file.metadata()?;
        Ok((updated.uid(), updated.gid()))
    }

    /// Reports a failure to set an owner or ACL as a problem. The restored file is kept, because such failures are
    /// expected in a container that maps only some user ids.
    fn report_failure(&self, entry: &ManifestEntry, attribute: &str, result: Result<(), Errno>) {
        if let Err(error) = result {
            self.archive.bucket.monitor.report_problem(&entry.path, &format!("cannot set the {attribute}: {error}"));
        }
    }
}

/// Returns the entry's mode, without the permissions that would grant more access with this owner and group.
fn safe_mode(entry: &ManifestEntry, uid: u32, gid: u32) -> u32 {
    let mut mode = entry.mode;
    if (uid, gid) != (entry.uid, entry.gid) {
        mode &= !SETUID_SETGID_BITS;
    }

    if gid != entry.gid {
        // The group changes, so users move between the `group` and `other` classes. Give both classes only the
        // permissions that they have in common.
        let common = mode >> 3 & mode & 0o7;
        mode = mode & !0o77 | common << 3 | common;
    }

    mode
}

fn file_timestamps(entry: &ManifestEntry) -> Timestamps {
    let last_modification = Timespec { tv_sec: entry.mtime.0, tv_nsec: entry.mtime.1.into() };
    Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification }
}
