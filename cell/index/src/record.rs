//! Records of the index: accounts, credentials, buckets, objects, uploads, parts.
//!
//! Every record is written through [`crate::format`], which puts the format version in front.

use super::{
    encryption::{BucketEncryption, Encryption},
    manifest::{Manifest, Origins},
    version::{BucketMode, Marks, Version},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::{Figures, Quota},
};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

/// Id of a bucket within the cell. Never reused, so a re-created bucket shares nothing with its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u64);

/// A period in which one node writes blobs. A blob can be referenced for the first time only while its epoch is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UploadEpoch(pub u64);

/// Id of the bytes written by one request: an object's body, or a part's. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobId {
    pub epoch: UploadEpoch,
    /// Number of the blob within its epoch. Each process begins at a random one: see [`super::epochs`].
    pub number: u64,
}

impl From<BlobId> for u128 {
    fn from(blob: BlobId) -> Self {
        (u128::from(blob.epoch.0) << 64) | u128::from(blob.number)
    }
}

impl From<u128> for BlobId {
    fn from(number: u128) -> Self {
        let [epoch, number] =
            [number >> 64, number & u128::from(u64::MAX)].map(|half| u64::try_from(half).expect("half of 128 bits"));
        Self { epoch: UploadEpoch(epoch), number }
    }
}

/// A multipart upload. Unique within the cell; shown to clients as 32 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UploadId(pub u128);

impl UploadId {
    /// A new id: first the time, so that uploads of a key sort by when they were initiated, then 64 random bits.
    pub fn mint(initiated: Timestamp, random: u64) -> Self {
        Self((u128::from(initiated.0) << 64) | u128::from(random))
    }

    /// When it was initiated.
    pub fn initiated(self) -> Timestamp {
        Timestamp(u64::try_from(self.0 >> 64).unwrap_or(u64::MAX))
    }
}

/// `len` bytes of blob `blob`, cut into chunks of `chunk_bytes` (the last may be shorter): chunk *i* is `(blob, i)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub blob: BlobId,
    pub len: u64,
    pub chunk_bytes: u32,
}

/// Where an object's bytes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// In the index: family `inline`, under this id.
    Inline(BlobId),
    /// In the chunk store, one segment after the other, unless the record has a [`Manifest`].
    Segments(Vec<Segment>),
}

impl Layout {
    /// The number of its blobs.
    pub fn blobs(&self) -> usize {
        match self {
            Self::Inline(_) => 1,
            Self::Segments(segments) => segments.len(),
        }
    }
}

/// An MD5, and for an object completed from parts the number of them: printed `"<md5>"` or `"<md5>-<parts>"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Etag {
    pub md5: [u8; 16],
    pub parts: Option<u32>,
}

impl Etag {
    /// The ETag of an object made of parts with these MD5s, in their order.
    pub fn of_parts(parts: impl ExactSizeIterator<Item = [u8; 16]>) -> Self {
        let count = u32::try_from(parts.len()).ok();
        let all = parts.fold(Md5::new(), |all, part| all.chain_update(part));
        Self { md5: all.finalize().into(), parts: count }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumAlgorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
    // These need format 3: see `is_of_format_3`.
    Sha512,
    Md5,
    XxHash64,
    XxHash3,
    XxHash128,
}

impl ChecksumAlgorithm {
    /// Whether the algorithm needs format 3, which older builds cannot read.
    pub fn is_of_format_3(self) -> bool {
        match self {
            Self::Crc32 | Self::Crc32c | Self::Crc64Nvme | Self::Sha1 | Self::Sha256 => false,
            Self::Sha512 | Self::Md5 | Self::XxHash64 | Self::XxHash3 | Self::XxHash128 => true,
        }
    }
}

/// How a multipart object's checksum is computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumKind {
    /// Over all bytes.
    FullObject,
    /// Over the parts' checksums; shown with the suffix `-<parts>`.
    Composite,
}

/// A stored, verified checksum. `value` is raw bytes (big-endian for CRCs), shown in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub algorithm: ChecksumAlgorithm,
    pub kind: ChecksumKind,
    pub value: Vec<u8>,
}

/// The headers a client stores with an object and gets back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentHeaders {
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    pub content_language: Option<String>,
    pub content_disposition: Option<String>,
    pub cache_control: Option<String>,
    /// Not parsed: as the client sent it.
    pub expires: Option<String>,
    pub website_redirect_location: Option<String>,
    /// `x-amz-meta-` names (lower case, without the prefix) and values, in the order of their names. The [storage class](crate::storage_class) may follow
    /// them, so read them with [`ContentHeaders::user_metadata`].
    pub user: Vec<(String, String)>,
}

/// One part of a completed multipart object, for `partNumber` reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartSummary {
    pub number: u16,
    pub len: u64,
    pub checksum: Option<Vec<u8>>,
}

/// The first fields of an [`Object`], in the same order. A listing usually decodes only these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectHead {
    pub len: u64,
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<Checksum>,
}

/// A version of an object. Its first fields are those of [`ObjectHead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub len: u64,
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    pub layout: Layout,
    /// Empty unless the object was completed from parts.
    pub parts: Vec<PartSummary>,
    /// `None` for an object written before its bucket had versioning. It is the `null` version.
    pub version: Option<Version>,
    pub marks: Marks,
    /// `None` for an object from before encryption. All lengths in this record are those of the plain bytes.
    pub encryption: Option<Encryption>,
    /// `None` unless a rule of replication has selected it, or it is a replica.
    pub replication: Option<super::replication::Status>,
    pub manifest: Option<Box<Manifest>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
}

/// Rate limits set for an account. Those not set are the cell's defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitsRecord {
    pub limits: AccountLimits,
    /// Increased by the control plane with each change; 0 when nothing was set.
    pub version: u64,
}

/// An account's quota, reservation, suspension and disabled keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Of objects and parts together.
    pub bytes: Option<u64>,
    pub objects: Option<u64>,
    pub buckets: Option<u64>,
    /// All requests of the account are refused.
    pub suspended: bool,
    /// Requests signed with these are refused.
    pub disabled_keys: Vec<AccessKeyId>,
    /// Increased by the control plane with each change; 0 when nothing was set.
    pub version: u64,
    /// What the cell keeps for the account; see [`Settings::reservation`].
    pub reserved: Option<Figures>,
}

impl Settings {
    /// What the cell keeps for the account. As long as the control plane has not said that, it is the quota, unless that equals `default`, which every new
    /// account gets.
    pub fn reservation(&self, default: &Quota) -> Figures {
        let unless = |quota: Option<u64>, default| quota.filter(|_| quota != default).unwrap_or(0);
        let bytes = unless(self.bytes, default.bytes);
        let objects = unless(self.objects, default.objects);
        self.reserved.unwrap_or(Figures { bytes, objects, ..Figures::default() })
    }
}

/// A credential; the secret is encrypted with the cell's key (AES-256-GCM, nonce in front).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub account: AccountId,
    pub sealed_secret: Vec<u8>,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credential {{ account: {}, sealed_secret: <redacted> }}", self.account)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    pub id: BucketId,
    pub owner: AccountId,
    pub created: Timestamp,
    pub claim: ClaimId,
    /// As the client asked for it in `CreateBucketConfiguration`; `None` is `us-east-1`.
    pub location: Option<String>,
    pub mode: BucketMode,
    pub encryption: BucketEncryption,
}

/// Exact: counted inside `apply`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub bytes: u64,
    pub objects: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    pub initiated: Timestamp,
    pub headers: ContentHeaders,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// Those of the object that the upload becomes.
    pub marks: Marks,
    /// The encryption of all its parts. `None` for an upload that began before encryption.
    pub encryption: Option<Encryption>,
    /// The total [weight](super::manifest::weight) of the parts that were written by reference, including replaced ones.
    pub weight: u32,
}

/// An uploaded part. Its bytes are always in the chunk store, however few, so that completing an upload only concatenates segments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub len: u64,
    pub etag: Etag,
    /// Set by `apply`; the proposer's value is ignored.
    pub modified: Timestamp,
    /// Has the upload's algorithm, if the upload has one.
    pub checksum: Option<Checksum>,
    /// Empty when `len` is 0.
    pub segments: Vec<Segment>,
    pub manifest: Option<Box<Manifest>>,
    /// The origins of the part's blobs, in addition to those that its upload records.
    pub origins: Origins,
}

/// The node that writes blobs under an upload epoch, and since when.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEpoch {
    pub node: NodeId,
    pub opened: Timestamp,
}
