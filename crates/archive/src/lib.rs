//! Implements `bulkhead archive` and `bulkhead dedup` with a tenant's credentials. Uses only the S3 API and Bulkhead's
//! extensions to it.
//!
//! All functions block, and must run on a blocking thread of a tokio runtime. Directories and archive manifests are
//! processed as sorted streams, so memory use does not depend on the number of files.

mod acl;
mod archive;
mod bucket;
mod create;
mod credentials;
pub mod dedup;
mod delete;
mod diff;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod limits;
pub mod manifest;
mod metadata;
mod monitor;
mod names;
mod objects;
mod pipeline;
mod profile;
mod restore;
mod tree;

pub use archive::{Archive, list};
pub use bucket::BucketClient;
pub use create::{CreateReport, create};
pub use delete::{DeleteReport, DeleteScope, delete};
pub use diff::{Change, diff_archives, diff_directory};
pub use error::{Error, Result};
pub use monitor::{Problems, ProgressMonitor};
pub use names::{RawPath, S3Url};
pub use profile::{Profile, ProfileOverrides};
pub use restore::restore;
