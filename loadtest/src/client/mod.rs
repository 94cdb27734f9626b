//! A small S3 client over HTTP/1.1: one connection per [`Session`], with bodies generated and checked while they
//! stream.
//!
//! It never retries a request that may have been executed, and never reports an unknown outcome as a failure. It does
//! not check whether responses are consistent with earlier writes; its callers do that.

mod body;
mod bucket;
mod connection;
mod list;
mod multipart;
mod object;
mod outcome;
mod queue;
mod raw;
mod session;
mod sign;
#[cfg(test)]
mod tests;
mod transport;

pub use body::Payload;
pub use bucket::create_first_bucket;
pub use list::{FullListing, ListPage, ListQuery, ListedObject};
pub use multipart::{MultipartUpload, Part};
pub use object::{GetResponse, PutRequest, PutResponse, WriteCondition};
pub(crate) use outcome::try_outcome;
pub use outcome::{Outcome, Rejection, ResponseError};
pub use queue::QueueMessage;
pub use raw::{RawRequest, RawResponse};
pub use session::{Credentials, S3Target, Session, TargetError};
pub use sign::PayloadSigning;
pub use transport::{ByteStream, CustomNetwork};
