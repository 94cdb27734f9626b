//! Reads and writes POSIX access control lists, which Linux stores in extended attributes.
//!
//! The group permission bits of a file with an ACL are only an upper bound on the ACL's entries. Restoring those bits
//! without the ACL could give the file's whole group access. The mode that an archive stores for a file is therefore
//! reduced to permissions that are safe without the ACL.

use crate::{
    Result,
    limits::ACL_BYTES_MAX,
    manifest::{EntryKind, ManifestEntry},
};
use rustix::{
    fs::{self, XattrFlags},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use std::{fs::File, os::fd::AsRawFd as _};

const ACCESS_ACL_ATTRIBUTE: &str = "system.posix_acl_access";
const DEFAULT_ACL_ATTRIBUTE: &str = "system.posix_acl_default";

const HEADER_BYTES: usize = 4;
const ACL_ENTRY_BYTES: usize = 8;
const NAMED_USER: u8 = 0x02;
const OWNING_GROUP: u8 = 0x04;
const NAMED_GROUP: u8 = 0x08;

/// The value of an ACL's extended attribute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Acl(Vec<u8>);

impl TryFrom<String> for Acl {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        hex::decode(text).map(Self)
    }
}

impl From<Acl> for String {
    fn from(acl: Acl) -> Self {
        hex::encode(acl.0)
    }
}

impl Acl {
    /// Returns a mode that, without this ACL, gives no user more access than `mode` does with the ACL.
    fn mode_without_acl(&self, mode: u32) -> u32 {
        let mask = mode >> 3 & 0o7;
        let mut group = mask;
        let mut others = mode & 0o7;

        // Without the ACL, a named user falls back to the permissions of the owning group or of others, and a member of
        // a named group to those of others.
        for acl_entry in self.0.get(HEADER_BYTES..).unwrap_or_default().as_chunks::<ACL_ENTRY_BYTES>().0 {
            let permissions = u32::from(acl_entry[2]) & mask;
            if matches!(acl_entry[0], NAMED_USER | OWNING_GROUP) {
                group &= permissions;
            }
            if matches!(acl_entry[0], NAMED_USER | NAMED_GROUP) {
                others &= permissions;
            }
        }

        mode & !0o77 | group << 3 | others
    }
}

/// Reads the ACLs of the file `name` in the directory `file_or_dir`, and stores them in `entry`. If `name` is empty,
/// reads those of `file_or_dir` itself.
pub fn read(file_or_dir: &File, name: &[u8], entry: &mut ManifestEntry) -> Result<()> {
    entry.acl = get(file_or_dir, name, ACCESS_ACL_ATTRIBUTE)?;
    if let Some(acl) = &entry.acl {
        entry.mode = acl.mode_without_acl(entry.mode);
    }
    if entry.kind == EntryKind::Directory {
        entry.default_acl = get(file_or_dir, name, DEFAULT_ACL_ATTRIBUTE)?;
    }
    Ok(())
}

fn get(file_or_dir: &File, name: &[u8], attribute: &str) -> Result<Option<Acl>> {
    let mut value = [0; ACL_BYTES_MAX];
    let len = if name.is_empty() {
        fs::fgetxattr(file_or_dir, attribute, &mut value[..])
    } else {
        // Read the attribute through a path. Opening the file would need permission to read it, and would wake the
        // writers of a FIFO.
        let path = [format!("/proc/self/fd/{}/", file_or_dir.as_raw_fd()).as_bytes(), name].concat();
        fs::lgetxattr(path, attribute, &mut value[..])
    };

    match len {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        len => Ok(Some(Acl(value[..len?].to_vec()))),
    }
}

/// Removes the ACLs that a file has inherited from its directory.
pub fn clear(file: &File, kind: EntryKind) -> Result<()> {
    let default_attribute = (kind == EntryKind::Directory).then_some(DEFAULT_ACL_ATTRIBUTE);
    for attribute in default_attribute.into_iter().chain([ACCESS_ACL_ATTRIBUTE]) {
        match fs::fremovexattr(file, attribute) {
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Gives `file` the ACLs that are stored in `entry`. This also restores the file's original permission bits.
pub fn write(file: &File, entry: &ManifestEntry) -> Result<(), Errno> {
    for (attribute, acl) in [(ACCESS_ACL_ATTRIBUTE, &entry.acl), (DEFAULT_ACL_ATTRIBUTE, &entry.default_acl)] {
        if let Some(Acl(value)) = acl {
            fs::fsetxattr(file, attribute, value, XattrFlags::empty())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(acl_entries: &[(u8, u8)]) -> Acl {
        let acl_entries = acl_entries.iter().flat_map(|&(tag, permissions)| [tag, 0, permissions, 0, 0, 0, 0, 0]);
        Acl([2, 0, 0, 0].into_iter().chain(acl_entries).collect())
    }

    #[test]
    fn mode_without_acl_grants_nothing_that_the_acl_denies() {
        let cases = [
            ("shared with one user", 0o660, acl(&[(NAMED_USER, 6), (OWNING_GROUP, 0)]), 0o600),
            ("one user is excluded", 0o644, acl(&[(NAMED_USER, 0), (OWNING_GROUP, 4)]), 0o600),
            ("one group is excluded", 0o644, acl(&[(OWNING_GROUP, 4), (NAMED_GROUP, 0)]), 0o640),
            ("the mask limits a user", 0o646, acl(&[(NAMED_USER, 7), (OWNING_GROUP, 7)]), 0o644),
            ("one user may also write", 0o2775, acl(&[(NAMED_USER, 7), (OWNING_GROUP, 5)]), 0o2755),
        ];

        for (case, mode, acl, expected) in cases {
            assert_eq!(acl.mode_without_acl(mode), expected, "{case}");
        }
    }
}
