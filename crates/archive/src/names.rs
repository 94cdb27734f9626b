//! Parses S3 URLs and file paths, and maps the paths in an archive to object keys.

use crate::{
    Error, Result,
    limits::{ARCHIVE_NAME_BYTES_MAX, KEY_BYTES_MAX},
};
pub use bulkhead_pieces::ARCHIVE_MANIFEST_SUFFIX;
use serde::{Deserialize, Serialize};
use std::{
    fmt::{self, Write as _},
    str::FromStr,
};

/// A substring that is reserved for the keys that the client generates. It never appears in an archive's name, or in a
/// key that is a file's literal path.
const RESERVED_KEY_MARKER: &str = ".bulkhead-";

/// `s3://BUCKET[/PATH]`.
#[derive(Debug, Clone)]
pub struct S3Url {
    pub bucket: String,
    pub path: String,
}

impl FromStr for S3Url {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rest = text.strip_prefix("s3://").ok_or("the URL must start with s3://")?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid =
            bucket.len() >= 3 && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        is_valid.then(|| Self { bucket: bucket.into(), path: path.into() }).ok_or("the bucket name is invalid")
    }
}

impl fmt::Display for S3Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}{}{}", self.bucket, if self.path.is_empty() { "" } else { "/" }, self.path)
    }
}

/// The name of an archive in its bucket.
#[derive(Debug, Clone)]
pub struct ArchiveName(pub String);

impl ArchiveName {
    pub fn new(path: &str) -> Result<Self> {
        let name = path.strip_suffix('/').unwrap_or(path);
        if name.len() <= ARCHIVE_NAME_BYTES_MAX && is_safe_in_key(name) && is_safe_relative_path(name.as_bytes()) {
            return Ok(Self(name.into()));
        }
        Err(Error::Usage(format!(
            "{path:?} is not a valid archive name; specify s3://BUCKET/NAME, where NAME is a relative path of up to \
             {ARCHIVE_NAME_BYTES_MAX} bytes without {RESERVED_KEY_MARKER:?}"
        )))
    }

    pub fn manifest_key(&self) -> String {
        format!("{}{ARCHIVE_MANIFEST_SUFFIX}", self.0)
    }

    pub fn prefix(&self) -> String {
        format!("{}/", self.0)
    }

    pub fn object_key(&self, path: &RawPath) -> String {
        self.prefix() + &self.relative_key(path)
    }

    /// Returns a file's key relative to the archive's prefix. It is the path itself if every S3 client can handle that
    /// as a key, and is otherwise derived from the path's hash.
    pub fn relative_key(&self, path: &RawPath) -> String {
        match str::from_utf8(&path.0) {
            Ok(text) if is_safe_in_key(text) && self.0.len() + text.len() < KEY_BYTES_MAX => text.into(),
            Ok(_) | Err(_) => format!("{RESERVED_KEY_MARKER}files/{}", blake3::hash(&path.0)),
        }
    }
}

fn is_safe_in_key(text: &str) -> bool {
    !text.contains(RESERVED_KEY_MARKER)
        && !text.contains(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

/// Whether the path is relative, and has no NUL bytes and no empty, `.` or `..` components.
pub fn is_safe_relative_path(path: &[u8]) -> bool {
    !path.contains(&0) && path.split(|byte| *byte == b'/').all(|name| !matches!(name, b"" | b"." | b".."))
}

/// The bytes of a path. As text, `%`, control characters and invalid UTF-8 are percent-encoded.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct RawPath(pub Vec<u8>);

impl RawPath {
    /// The path without a directory's final slash.
    pub(crate) fn without_trailing_slash(&self) -> &[u8] {
        self.0.strip_suffix(b"/").unwrap_or(&self.0)
    }

    /// The parent directory with its final slash, and the last component.
    pub(crate) fn split_parent_and_name(&self) -> (&[u8], &[u8]) {
        let path = self.without_trailing_slash();
        path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
    }

    /// Whether `other` is this path or below it.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.0.is_empty() || matches!(other.0.strip_prefix(self.without_trailing_slash()), Some([] | [b'/', ..]))
    }
}

impl fmt::Display for RawPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape =
            |f: &mut fmt::Formatter<'_>, bytes: &[u8]| bytes.iter().try_for_each(|byte| write!(f, "%{byte:02X}"));
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                if c == '%' || c.is_control() {
                    escape(f, c.encode_utf8(&mut [0; 4]).as_bytes())?;
                } else {
                    f.write_char(c)?;
                }
            }
            escape(f, chunk.invalid())?;
        }

        Ok(())
    }
}

impl From<String> for RawPath {
    fn from(text: String) -> Self {
        Self(percent_encoding::percent_decode_str(&text).collect())
    }
}

impl From<RawPath> for String {
    fn from(path: RawPath) -> Self {
        path.to_string()
    }
}
