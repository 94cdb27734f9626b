//! Request bodies: a stream of bytes, with the length and digests that the client declares.

use bulkhead_cell_index::record::ChecksumAlgorithm;
use bulkhead_model::rejection::Reason;
use bytes::Bytes;
use futures::Stream;
use std::pin::Pin;

/// Decoded bytes of a request's body, in order. Dropping it stops reading from the client.
pub type BodyStream = Pin<Box<dyn Stream<Item = Result<Bytes, BodyError>> + Send>>;

/// Why a body could not be read to its end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The connection closed early, or the chunked encoding ended before the body was complete.
    #[error("the body ended early: {0}")]
    Incomplete(String),
    #[error("a chunk or the trailer of the body has an invalid signature")]
    SignatureMismatch,
    #[error("the body's framing is malformed: {0}")]
    Malformed(String),
    #[error("the client sent the body too slowly")]
    TooSlow,
    /// The file in a browser form upload (POST) has more bytes than the form's policy allows.
    #[error("the body has more than {max} bytes")]
    TooLarge { max: u64 },
    /// The file in a browser form upload (POST) has fewer bytes than the form's policy requires.
    #[error("the body has fewer than {min} bytes")]
    TooSmall { min: u64 },
    /// The body is read from the source object of a copy request, and that read failed.
    #[error("the copy source cannot be read: {0}")]
    CopySourceUnreadable(String),
    /// The body is read from the source object of a copy request, and admission control rejected one of the reads.
    #[error("the copy source is temporarily unavailable: {0}")]
    CopyReadRejected(Reason),
}

/// A request's body, with the length and digests that the client declares.
pub struct Body {
    pub stream: BodyStream,
    /// The decoded length in bytes, from `x-amz-decoded-content-length` or, if that is absent, `Content-Length`.
    pub len: Option<u64>,
    pub declared_digests: DeclaredDigests,
}

/// The digests that the client declares. All are verified before the object or part is committed.
#[derive(Default)]
pub struct DeclaredDigests {
    /// `Content-MD5`, decoded.
    pub md5: Option<[u8; 16]>,
    /// `x-amz-content-sha256`, if it is a digest.
    pub sha256: Option<[u8; 32]>,
    pub checksum: Option<DeclaredChecksum>,
}

/// A checksum to compute, store and return, and the value to compare it with.
pub struct DeclaredChecksum {
    pub algorithm: ChecksumAlgorithm,
    pub expected: ExpectedChecksum,
}

/// Returns the trailer's checksum as raw bytes, or `None` if the trailer has none. Called once, after the stream has
/// ended.
pub type TrailerChecksumReader = Box<dyn FnOnce() -> Option<Vec<u8>> + Send>;

/// Where the client supplies a checksum's value.
pub enum ExpectedChecksum {
    /// The client specifies at most the algorithm. The checksum is computed and stored, but not compared.
    Undeclared,
    /// The value was sent in a header, and has been decoded to raw bytes.
    Header(Vec<u8>),
    Trailer(TrailerChecksumReader),
}

impl DeclaredChecksum {
    /// A checksum to compute and store, without a value to compare it with.
    pub fn without_expected_value(algorithm: ChecksumAlgorithm) -> Self {
        Self { algorithm, expected: ExpectedChecksum::Undeclared }
    }
}

impl Body {
    /// A body that is in memory already.
    pub fn from_bytes(bytes: Bytes) -> Self {
        Self {
            len: Some(bytes.len() as u64),
            stream: Box::pin(futures::stream::iter([Ok(bytes)])),
            declared_digests: DeclaredDigests::default(),
        }
    }
}
