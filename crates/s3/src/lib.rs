//! The S3 API: its calls, and the bucket and key that a request addresses. The router and the cell share this crate
//! because they must agree on both. It also defines the actions of IAM, STS, KMS, SQS and SNS, on which cells and
//! policies must agree.
//!
//! The crate does no I/O. It describes only the API, including Bulkhead's extensions, and not how requests are
//! executed.

pub mod actions;
pub mod address;
pub mod call;
pub mod credential;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod kms;
pub mod messaging;
pub mod minio;
pub mod query;
mod table;
pub mod vouched_request;
pub mod xml;

pub use actions::Action;
pub use address::{BucketAndKey, InvalidBucketOrKey};
pub use call::{BodyKind, Call, CallClass, ResourceKind, WorkKind};
pub use query::Query;
