//! The archive manifest: a [`ManifestHeader`] and the [entries](ManifestEntry) in the byte order of their paths, each
//! as one line of JSON.
//!
//! Any client that can write to the bucket can write an archive manifest, so readers treat it as untrusted input.

use crate::{
    Error, RawPath, Result,
    acl::Acl,
    limits::{LINE_BYTES_MAX, PATH_BYTES_MAX},
    names::is_safe_relative_path,
};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    cmp::Ordering,
    io::{BufRead, Read as _},
    ops::Range,
};

pub(crate) const FORMAT_VERSION: u32 = 1;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ManifestHeader {
    #[serde(rename = "bulkhead_archive")]
    pub format_version: u32,
    /// A random id that differs for each invocation of `create`.
    pub id: String,
    #[serde(rename = "started")]
    pub started_at: Timestamp,
    pub directory: RawPath,
    /// Whether the entries record their ACLs. Earlier clients did not record them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_acls: bool,
    /// `None` until the archive is finished.
    pub summary: Option<ArchiveSummary>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ArchiveSummary {
    #[serde(flatten)]
    pub totals: FileTotals,
    /// The number of files that could not be read, or that changed while they were read.
    pub problem_count: u64,
    /// The first paths that could not be read, as many as fit in the header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "unreadable")]
    pub unreadable_paths: Vec<RawPath>,
    /// The digest of all lines after the header.
    pub sha256: String,
    /// The relative key and the ETag of the first file. A deletion of the archive removes this file first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_file: Option<(String, String)>,
}

/// The number and total size of regular files.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct FileTotals {
    pub files: u64,
    pub bytes: u64,
}

impl FileTotals {
    pub(crate) fn add(&mut self, entry: &ManifestEntry) {
        self.files += u64::from(entry.kind == EntryKind::File);
        self.bytes = self.bytes.saturating_add(entry.size);
    }
}

impl ManifestHeader {
    /// Parses the first line of `bytes`, and returns its length too.
    pub(crate) fn parse(bytes: &[u8]) -> Result<(Self, u64)> {
        let line = bytes.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        let header: Self = serde_json::from_slice(line).map_err(invalid_manifest_error)?;
        if header.format_version != FORMAT_VERSION {
            return Err(invalid_manifest_error(format!(
                "format {} requires a newer version of bulkhead",
                header.format_version
            )));
        }
        Ok((header, line.len() as u64))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    #[default]
    File,
    Directory,
    Symlink,
    Fifo,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestEntry {
    /// Empty for the top directory. The paths of other directories end with a slash.
    pub path: RawPath,
    pub kind: EntryKind,
    /// The permission bits. If the file has an ACL, they are reduced to those that are safe to restore without it.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The modification time, as seconds since the Unix epoch and nanoseconds.
    pub mtime: (i64, u32),
    #[serde(default)]
    pub size: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub blake3: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub etag: String,
    /// A file's inode number and ctime. `None` if the file changed while it was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "stamp")]
    pub inode_and_ctime: Option<(u64, i64, u32)>,
    /// The device and inode numbers of a file with several hard links.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "link")]
    pub hard_link_id: Option<(u64, u64)>,
    /// The target of a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "target")]
    pub symlink_target: Option<RawPath>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acl: Option<Acl>,
    /// The ACL that new files in a directory inherit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_acl: Option<Acl>,
    /// The byte range of the line that the entry was read from, counted from the end of the header.
    #[serde(skip)]
    pub(crate) line_range: Range<u64>,
}

impl ManifestEntry {
    /// Whether the file changed while it was read.
    pub(crate) fn changed_while_read(&self) -> bool {
        self.kind == EntryKind::File && self.inode_and_ctime.is_none()
    }

    fn is_valid_after(&self, previous_path: Option<&RawPath>) -> bool {
        let Self { path, kind, .. } = self;
        let is_in_order = match previous_path {
            None => path.0.is_empty() && *kind == EntryKind::Directory,
            // In sorted order, the previous entry is the parent or is below the parent.
            Some(previous_path) => {
                previous_path < path
                    && previous_path.0.starts_with(path.split_parent_and_name().0)
                    && is_safe_relative_path(path.without_trailing_slash())
                    && path.0.ends_with(b"/") == (*kind == EntryKind::Directory)
            }
        };

        let has_valid_etag =
            !self.etag.is_empty() && self.etag.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        is_in_order
            && path.0.len() <= PATH_BYTES_MAX
            && self.mode <= 0o7777
            && self.mtime.1 < 1_000_000_000
            && self.uid.max(self.gid) < u32::MAX
            && self.symlink_target.is_some() == (*kind == EntryKind::Symlink)
            && if *kind == EntryKind::File { has_valid_etag } else { self.size == 0 && self.hard_link_id.is_none() }
    }
}

pub(crate) fn encode_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("manifest headers and entries can always be serialized");
    line.push(b'\n');
    line
}

fn invalid_manifest_error(reason: impl ToString) -> Error {
    Error::InvalidManifest(reason.to_string())
}

pub(crate) fn check_digest(summary: &ArchiveSummary, lines_digest: Sha256) -> Result<()> {
    let is_match = hex::encode(lines_digest.finalize()) == summary.sha256;
    if is_match {
        Ok(())
    } else {
        Err(invalid_manifest_error("its checksum is wrong, so it was truncated or modified"))
    }
}

/// Parses the lines after the header. Every path is relative, and follows the entry of its parent directory.
pub(crate) fn parse_entries(mut lines: impl BufRead) -> impl Iterator<Item = Result<ManifestEntry>> {
    let mut line = Vec::new();
    let mut previous_path = None;
    let mut offset = 0;
    let mut next = move || {
        line.clear();
        let len = lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(Error::TempFile)? as u64;
        if len == 0 {
            return Ok(None);
        }

        let entry = ManifestEntry {
            line_range: offset..offset + len,
            ..serde_json::from_slice(&line).map_err(invalid_manifest_error)?
        };
        if !entry.is_valid_after(previous_path.as_ref()) {
            return Err(invalid_manifest_error(format!(
                "the entry \"{}\" is unsafe, out of order or malformed",
                entry.path
            )));
        }

        previous_path = Some(entry.path.clone());
        offset += len;
        Ok(Some(entry))
    };

    std::iter::from_fn(move || next().transpose())
}

/// Pairs the entries of two sorted streams by path.
pub(crate) fn join_by_path(
    old: impl Iterator<Item = Result<ManifestEntry>>,
    new: impl Iterator<Item = Result<ManifestEntry>>,
) -> impl Iterator<Item = Result<(Option<ManifestEntry>, Option<ManifestEntry>)>> {
    let mut old = old.fuse().peekable();
    let mut new = new.fuse().peekable();
    std::iter::from_fn(move || {
        let order = match (old.peek(), new.peek()) {
            (None, None) => return None,
            (Some(Ok(old)), Some(Ok(new))) => old.path.cmp(&new.path),
            _ => Ordering::Equal,
        };
        let old = old.next_if(|_| order.is_le()).transpose();
        let new = new.next_if(|_| order.is_ge()).transpose();
        Some(old.and_then(|old| Ok((old, new?))))
    })
}
