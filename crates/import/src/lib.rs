//! Copies buckets, their settings and identities from another S3 service into an account, for `bulkhead import`.
//!
//! Each pass compares both sides, so an interrupted import resumes. The control plane records only what is needed to
//! recognise changes that were made by hand. The source is only read. An error, a timeout or a short listing is never
//! taken as proof that something is absent.

pub mod buckets;
pub mod client;
pub mod error;
pub mod findings;
mod finished_buckets;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod hidden_keys;
pub mod identities;
pub mod limits;
pub mod minio_export;
mod mode;
pub mod objects;
pub mod operator;
pub mod pass;
pub mod plan;
mod policy_translation;
mod retries;
pub mod selection;
pub mod settings;
mod xl_meta;
mod zip;

pub use bulkhead_policy::minio::Dialect;
pub use client::{Destination, Endpoint, Source};
pub use error::{Error, Result};
pub use findings::{Finding, FindingCounts, FindingKind, Findings};
pub use mode::Mode;
