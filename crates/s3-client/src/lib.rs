//! Builds and signs S3 requests and parses the responses. Used by the control plane and by the CLI commands for
//! tenants.

mod request;
pub mod responses;
mod signer;

pub use request::Request;
pub use signer::{CanonicalRequest, Signer, SigningKey};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// The characters that Signature Version 4 requires to be percent-encoded in a query.
pub const QUERY_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
