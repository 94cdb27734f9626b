//! The requests and responses of the archive protocol, with which clients upload deduplicated data. A piece is the unit
//! of deduplication. The order of fields and variants is part of the wire format. ETags have no quotes.

use crate::{
    Fingerprint,
    filter::BloomFilter,
    frame::deserialize_at_most,
    limits::{BATCH_ITEMS_MAX, PIECES_PER_MESSAGE_MAX, PIECES_PER_PAGE_MAX},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Identifies an object. It always refers to the current version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectName {
    pub bucket: String,
    pub key: String,
}

/// A piece and its position in an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub offset: u64,
    pub len: u32,
    pub fingerprint: Fingerprint,
}

/// The response to `GET /BUCKET/KEY?bulkhead-pieces&offset=N`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceList {
    /// The account's [`FingerprintKey`](crate::FingerprintKey).
    pub fingerprint_key: [u8; 32],
    pub etag: String,
    /// The pieces in order. Zeros and bytes that are not deduplicated are omitted.
    #[serde(deserialize_with = "deserialize_at_most::<PIECES_PER_PAGE_MAX, _, _>")]
    pub pieces: Vec<Piece>,
    /// The offset of the next page.
    pub next_offset: Option<u64>,
}

/// The response to `GET /BUCKET?bulkhead-filter`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceFilter {
    /// The account's [`FingerprintKey`](crate::FingerprintKey).
    pub fingerprint_key: [u8; 32],
    pub filter: BloomFilter,
}

/// `POST /BUCKET?bulkhead-find`. The response is [`FoundPieces`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPieces {
    #[serde(deserialize_with = "deserialize_at_most::<PIECES_PER_MESSAGE_MAX, _, _>")]
    pub fingerprints: Vec<Fingerprint>,
}

/// The objects that contain some of the requested pieces. Pieces that are not listed were not found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundPieces {
    #[serde(deserialize_with = "deserialize_at_most::<PIECES_PER_MESSAGE_MAX, _, _>")]
    pub objects: Vec<(ObjectName, Vec<Piece>)>,
}

/// `POST /BUCKET?bulkhead-put`. The response is [`BatchOutcomes`] with ETags.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutObjects {
    /// Keys and contents.
    #[serde(deserialize_with = "deserialize_at_most::<BATCH_ITEMS_MAX, _, _>")]
    pub objects: Vec<(String, Bytes)>,
}

/// `POST /BUCKET?bulkhead-get`. The response is [`BatchOutcomes`] of [`FetchedObject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetObjects {
    #[serde(deserialize_with = "deserialize_at_most::<BATCH_ITEMS_MAX, _, _>")]
    pub keys: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedObject {
    pub etag: String,
    pub bytes: Bytes,
}

/// `POST /BUCKET?bulkhead-copy`: copies `source_prefix + name` to `target_prefix + name` for each of `names`. Either
/// all objects are copied, or none. The response is [`CopyOutcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyObjects {
    pub source_prefix: String,
    pub target_prefix: String,
    #[serde(deserialize_with = "deserialize_at_most::<BATCH_ITEMS_MAX, _, _>")]
    pub names: Vec<String>,
    /// The [`etags_digest`] that the sources must have.
    pub expected_etags_digest: [u8; 32],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyOutcome {
    AllCopied,
    /// No object was copied. Lists the ETag of each source that can be copied, and the error of each one that cannot.
    NoneCopied(BatchOutcomes<String>),
}

/// The SHA-256 of the ETags, each followed by a line feed.
pub fn etags_digest(etags: impl IntoIterator<Item = impl AsRef<str>>) -> [u8; 32] {
    let add = |digest: Sha256, etag: &str| digest.chain_update(etag).chain_update("\n");
    etags.into_iter().fold(Sha256::new(), |digest, etag| add(digest, etag.as_ref())).finalize().into()
}

/// One outcome for each item of a batch, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
pub struct BatchOutcomes<T> {
    #[serde(deserialize_with = "deserialize_at_most::<BATCH_ITEMS_MAX, _, _>")]
    pub items: Vec<Result<T, ItemError>>,
}

/// The S3 error of one item. Retry the item if the status is 500 or above.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{code}: {message}")]
pub struct ItemError {
    pub status: u16,
    pub code: String,
    pub message: String,
}
