//! Listings: pages of objects, uploads, parts and buckets, in byte order of their keys.
//!
//! A common prefix costs one seek, however many keys it stands for. Only listed entries are decoded.

mod buckets;
pub mod deleted;
mod fold;
mod histories;
pub mod lockable;
mod objects;
mod parts;
mod uploads;
mod versions;

pub use buckets::{BucketsPage, BucketsQuery, list_buckets};
pub use histories::{From, Histories, Stored};
pub use objects::{ListPage, ListQuery, ListedObject, list_objects};
pub use parts::{PartsPage, PartsQuery, list_parts};
pub use uploads::{ListedUpload, UploadMarker, UploadsPage, UploadsQuery, list_uploads};
pub use versions::{ListedVersion, VersionMarker, VersionsPage, VersionsQuery, list_versions};

#[cfg(test)]
mod tests;
