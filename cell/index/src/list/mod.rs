//! Lists pages of objects, uploads, parts and buckets, in the byte order of their keys.
//!
//! All keys under a common prefix are skipped with a single seek. Only the entries that are returned are decoded.

mod buckets;
pub mod deleted_objects;
mod objects;
mod parts;
mod prefix_grouper;
mod uploads;
mod version_cursor;
pub mod version_scan;
mod versions;

pub use buckets::{BucketsPage, BucketsQuery, list_buckets};
pub use objects::{ListPage, ListQuery, ListedObject, list_objects};
pub use parts::{PartsPage, PartsQuery, list_parts};
pub use uploads::{ListedUpload, UploadPageMarker, UploadsPage, UploadsQuery, list_uploads};
pub use version_cursor::{EncodedVersion, StartPosition, VersionCursor};
pub use versions::{ListedVersion, VersionPageMarker, VersionsPage, VersionsQuery, list_versions};

#[cfg(test)]
mod tests;
