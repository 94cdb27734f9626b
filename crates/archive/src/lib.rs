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
pub use bucket::Bucket;
pub use create::{CreateReport, create};
pub use delete::{DeleteReport, Scope, delete};
pub use diff::{Change, diff_archives, diff_directory};
pub use error::{Error, Result};
pub use monitor::{Monitor, Problems};
pub use names::{RawPath, Url};
pub use profile::{Overrides, Profile};
pub use restore::restore;
