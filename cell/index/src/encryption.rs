//! The index's records of encryption at rest: wrapped keys, and which key an object needs. No key is stored in the
//! clear. A *named key* is a KMS key that a tenant manages.
//!
//! ```text
//!  root key ─wraps─► account key ─┬───────────────────────┬─derives─► key of a blob
//!                                 ├─wraps─► named key ────┤
//!                                 └─with an SSE-C key ────┘
//! ```

use super::{
    record::{BlobId, BucketId, Layout, Segment},
    version::ClientVersionId,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, str::FromStr};

/// The number of plaintext bytes that are encrypted and authenticated together. This is part of the stored format.
pub const BLOCK_BYTES: u32 = 64 << 10;
/// The size of the authentication tag that follows each block.
pub const TAG_BYTES: u32 = 16;

/// Returns the encrypted size of a chunk or an inline body with `plain_bytes` of plaintext.
pub const fn encrypted_size(plain_bytes: u32) -> u32 {
    plain_bytes.saturating_add(plain_bytes.div_ceil(BLOCK_BYTES) * TAG_BYTES)
}

impl Segment {
    /// The sizes that this segment has in the chunk store if it is encrypted. The number of chunks is the same.
    pub fn with_encrypted_sizes(self) -> Self {
        let plain_chunk_bytes = u64::from(self.chunk_bytes.max(1));
        let last_chunk_bytes =
            u32::try_from(self.len % plain_chunk_bytes).expect("the remainder is smaller than a chunk");
        let chunk_bytes = encrypted_size(self.chunk_bytes);
        let len = (self.len / plain_chunk_bytes)
            .saturating_mul(chunk_bytes.into())
            .saturating_add(encrypted_size(last_chunk_bytes).into());
        Self { blob: self.blob, len, chunk_bytes }
    }
}

/// How an object, or the parts of an upload, are encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    pub account_key_id: AccountKeyId,
    pub key_kind: EncryptionKeyKind,
    /// The encryption headers of the request. Stored only for multipart uploads, because the policies for the upload's
    /// later calls are evaluated against them.
    pub request_headers: UploadEncryptionHeaders,
    /// For blobs that were copied from another cell, maps each blob's id in this cell to the id under which it was
    /// encrypted.
    pub origin_blob_ids: BTreeMap<BlobId, BlobId>,
}

impl Encryption {
    pub fn new(account_key_id: AccountKeyId, key_kind: EncryptionKeyKind) -> Self {
        Self {
            account_key_id,
            key_kind,
            request_headers: UploadEncryptionHeaders::Unspecified,
            origin_blob_ids: BTreeMap::new(),
        }
    }

    /// The id from which the key of a blob is derived.
    pub fn origin_blob_id(&self, blob: BlobId) -> BlobId {
        self.origin_blob_ids.get(&blob).copied().unwrap_or(blob)
    }
}

/// The key from which the keys of an object's blobs are derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptionKeyKind {
    /// SSE-S3: the account's key.
    Account,
    /// SSE-KMS: a KMS key that the tenant manages.
    Named(Box<NamedKeyRef>),
    /// SSE-C: a key that the client sends with each call. `key_check_value` is derived from the key, and is used to
    /// detect a wrong key.
    Customer { key_check_value: [u8; 16] },
}

/// The encryption context of SSE-KMS: names and values that are bound to the ciphertext, and that policies can test.
pub type EncryptionContext = BTreeMap<String, String>;

/// A version of a named key, as one object uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedKeyRef {
    pub key_id: NamedKeyId,
    /// Counted from 0. Each rotation adds one.
    pub version: u32,
    /// The context as the client sent it, without the ARN that S3 adds.
    pub context: EncryptionContext,
    /// Whether S3 Bucket Keys are enabled, in which case the encryption context contains the bucket's ARN instead of
    /// the object's.
    pub uses_bucket_key: bool,
}

/// The encryption headers of the request that created an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadEncryptionHeaders {
    Unspecified,
    AlgorithmOnly,
    /// The request specified the algorithm and a KMS key, which is stored here as the client named it.
    AlgorithmAndKey(String),
}

/// Id of a named key. Clients see it as a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NamedKeyId(pub [u8; 16]);

impl NamedKeyId {
    pub fn arn(self, region: &str, account: AccountId) -> String {
        format!("arn:aws:kms:{region}:{account}:key/{self}")
    }
}

impl fmt::Display for NamedKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = hex::encode(self.0);
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

/// The text is not the id of a named key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a key id must be a lowercase UUID")]
pub struct InvalidKeyId;

impl FromStr for NamedKeyId {
    type Err = InvalidKeyId;

    fn from_str(text: &str) -> Result<Self, InvalidKeyId> {
        let mut id = Self([0; 16]);
        hex::decode_to_slice(text.replace('-', ""), &mut id.0).map_err(|_| InvalidKeyId)?;
        if id.to_string() == text { Ok(id) } else { Err(InvalidKeyId) }
    }
}

/// The id of an account's key. It is derived from the key, so it can be used to verify that the key was unwrapped
/// correctly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccountKeyId(pub [u8; 8]);

/// The key of an account, wrapped by a root key. It is created at the account's first write, and deleted with the
/// account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountKey {
    pub id: AccountKeyId,
    pub root_key_name: RootKeyName,
    pub wrapped_key: Bytes,
}

/// Identifies a root key in the index and in messages. It reveals nothing about the key's bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeyName(pub String);

impl fmt::Display for RootKeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The root keys that the cell's account keys need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeys {
    /// Wraps every account key that is stored from now on.
    pub current: RootKeyName,
    /// Earlier root keys, which may still wrap some account keys.
    pub retiring: Vec<RootKeyName>,
    /// The number of times that `current` has changed.
    pub revision: u64,
}

impl RootKeys {
    pub fn required_keys(&self) -> impl Iterator<Item = &RootKeyName> {
        std::iter::once(&self.current).chain(&self.retiring)
    }
}

/// A bucket's encryption configuration. The default is that of a new bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketEncryption {
    pub default_encryption: DefaultEncryption,
    /// Whether new objects may use SSE-C.
    pub allows_customer_keys: bool,
}

impl BucketEncryption {
    /// Whether new objects use SSE-KMS unless their requests specify otherwise.
    pub fn has_default_kms_key(&self) -> bool {
        self.default_encryption.key != DefaultKey::Account
    }
}

/// The encryption of new objects whose requests specify none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultEncryption {
    pub key: DefaultKey,
    /// See [`NamedKeyRef::uses_bucket_key`].
    pub uses_bucket_key: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefaultKey {
    #[default]
    Account,
    /// A KMS key, identified by id, ARN or alias. `None` selects the account's default KMS key, which the service
    /// manages.
    Named(Option<String>),
}

/// Changes the keys of accounts, or the root key that wraps them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountKeyCommand {
    /// Gives an account its key. Does nothing if it has one.
    Create { account: AccountId, key: AccountKey },
    /// Makes this the current root key.
    SetRootKey(RootKeyName),
    /// Replaces account keys with the same keys wrapped by the current root key.
    Rewrap(Vec<(AccountId, AccountKey)>),
    /// Records that the current root key of this revision wraps all account keys, so the earlier root keys are no
    /// longer needed.
    RetireOldRootKeys { revision: u64 },
}

/// Replaces the bytes of an unencrypted version with their encrypted form. The version is otherwise unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptObject {
    pub bucket: BucketId,
    pub key: String,
    pub version: ClientVersionId,
    /// The first blob that the version had when it was read: see [`Layout::first_blob`]. If the version now has a
    /// different first blob, it was replaced in the meantime.
    pub expected_first_blob: Option<BlobId>,
    pub layout: Layout,
    pub body: Option<Bytes>,
    pub encryption: Encryption,
}

impl Layout {
    /// Returns the first blob of the body, or `None` for an empty multipart object.
    pub fn first_blob(&self) -> Option<BlobId> {
        match self {
            Self::Inline(blob) => Some(*blob),
            Self::Segments(segments) => segments.first().map(|segment| segment.blob),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{blob_liveness::chunk_count, record::UploadEpoch};

    proptest::proptest! {
        #[test]
        fn encrypted_segment_keeps_chunk_count_and_adds_tag_per_block(len in 0_u64..3_000_000, chunk_bytes in 65_536_u32..600_000) {
            let plain = Segment { blob: BlobId { epoch: UploadEpoch(1), number: 1 }, len, chunk_bytes };
            let encrypted_segment = plain.with_encrypted_sizes();
            proptest::prop_assert_eq!(chunk_count(encrypted_segment.len, encrypted_segment.chunk_bytes), chunk_count(len, chunk_bytes));
            let chunks = (0..len).step_by(chunk_bytes as usize).map(|start| (len - start).min(chunk_bytes.into()));
            proptest::prop_assert_eq!(encrypted_segment.len, chunks.map(|chunk| chunk + chunk.div_ceil(65_536) * 16).sum::<u64>());
        }
    }

    #[test]
    fn named_key_id_is_formatted_and_parsed_as_uuid() {
        let id = NamedKeyId([0xab; 16]);
        let text = "abababab-abab-abab-abab-abababababab";
        assert_eq!((id.to_string().as_str(), text.parse()), (text, Ok(id)));
        for invalid_id in ["", "alias/a", &text.replace('-', ""), &text.to_uppercase()] {
            assert_eq!(invalid_id.parse::<NamedKeyId>(), Err(InvalidKeyId), "{invalid_id}");
        }
    }
}
