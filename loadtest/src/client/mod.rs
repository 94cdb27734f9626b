//! A small S3 client over HTTP/1.1: one connection per [`Session`], with bodies generated and checked while they stream.
//!
//! It never repeats a request that may have been executed, and never reports an unknown outcome as a failure. Whether an answer is correct
//! is judged by the oracle, not here.

mod body;
mod bucket;
mod call;
mod connection;
mod list;
mod multipart;
mod object;
mod outcome;
mod queue;
mod road;
mod session;
mod sign;
#[cfg(test)]
mod tests;

pub use body::Payload;
pub use bucket::first_bucket;
pub use call::{Answer, Call};
pub use list::{ListQuery, Listed, ListedObject, Page};
pub use multipart::{Part, Upload};
pub use object::{Condition, Download, Put, Stored};
pub use outcome::{Lost, Outcome, Refusal};
pub use queue::Message;
pub use road::{Elsewhere, Line};
pub use session::{Credentials, Session, Target, TargetError};
pub use sign::PayloadHash;
