//! Records of the index: accounts, credentials, buckets, objects, uploads, parts.
//!
//! Every record is written through [`crate::format`], which puts the format version in front.

use super::{
    encryption::{BucketEncryption, Encryption},
    manifest::{Manifest, OriginBlobIds},
    version::{BucketMode, DefaultRetention, Version, VersionAttributes},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, ClaimId, Epoch, NodeId, Timestamp,
    api::{
        control_plane::{Quota, ResourceAmounts},
        usage::BucketQuota,
    },
};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

/// Id of a bucket within the cell. Never reused, so a re-created bucket shares nothing with its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u64);

/// An upload epoch: a period in which one node writes blobs. A blob can get its first reference only while its epoch is
/// open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UploadEpoch(pub u64);

/// Identifies a blob: the data that one request has written, which is the body of an object or of a part. Ids are never
/// reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobId {
    pub epoch: UploadEpoch,
    /// The number of the blob within its upload epoch. Each process starts at a random number: see
    /// [`super::upload_epochs`].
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

/// Identifies a multipart upload. It is unique within the cell, and clients see it as 32 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UploadId(pub u128);

impl UploadId {
    /// Generates an id from the time, followed by 64 random bits, so that the uploads of a key sort by when they were
    /// initiated.
    pub fn generate(initiated_at: Timestamp, random: u64) -> Self {
        Self((u128::from(initiated_at.0) << 64) | u128::from(random))
    }

    /// Returns the time at which the upload was initiated.
    pub fn initiated_at(self) -> Timestamp {
        Timestamp(u64::try_from(self.0 >> 64).unwrap_or(u64::MAX))
    }
}

/// A reference to a blob of `len` bytes in the chunk store. The blob is split into chunks of `chunk_bytes`, of which
/// the last may be shorter. Chunk *i* has the id `(blob, i)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub blob: BlobId,
    pub len: u64,
    pub chunk_bytes: u32,
}

/// Where an object's bytes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// The body is stored in the index, in the column family `inline`, under this id.
    Inline(BlobId),
    /// The body is in the chunk store. It is the concatenation of the segments, unless the record has a [`Manifest`].
    Segments(Vec<Segment>),
}

impl Layout {
    /// Returns the number of blobs that the layout references.
    pub fn blob_count(&self) -> usize {
        match self {
            Self::Inline(_) => 1,
            Self::Segments(segments) => segments.len(),
        }
    }

    /// Returns the blobs that are in the chunk store.
    pub fn chunked_blobs(&self) -> impl Iterator<Item = BlobId> {
        let segments = match self {
            Self::Inline(_) => &[][..],
            Self::Segments(segments) => segments,
        };
        segments.iter().map(|segment| segment.blob)
    }
}

/// An MD5 and, for a multipart object, the number of parts. It is formatted as `"<md5>"` or `"<md5>-<parts>"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Etag {
    pub md5: [u8; 16],
    pub part_count: Option<u32>,
}

impl Etag {
    /// The ETag of an object made of parts with these MD5s, in their order.
    pub fn from_parts(parts: impl ExactSizeIterator<Item = [u8; 16]>) -> Self {
        let count = u32::try_from(parts.len()).ok();
        let hasher = parts.fold(Md5::new(), |hasher, part| hasher.chain_update(part));
        Self { md5: hasher.finalize().into(), part_count: count }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumAlgorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
    // The following algorithms require data format 3: see `needs_format_3`.
    Sha512,
    Md5,
    XxHash64,
    XxHash3,
    XxHash128,
}

impl ChecksumAlgorithm {
    /// Whether the algorithm needs format 3, which older builds cannot read.
    pub fn needs_format_3(self) -> bool {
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
    /// The unparsed value, as the client sent it.
    pub expires: Option<String>,
    pub website_redirect_location: Option<String>,
    /// `x-amz-meta-` names (lower case, without the prefix) and values, in the order of their names. A last entry may
    /// hold the [storage class](crate::storage_class), so use [`ContentHeaders::user_metadata`] to read only the user's
    /// metadata.
    pub metadata_entries: Vec<(String, String)>,
}

impl ContentHeaders {
    /// The content type that clients are shown.
    pub fn content_type_or_default(&self) -> &str {
        self.content_type.as_deref().unwrap_or("binary/octet-stream")
    }
}

/// One part of a completed multipart object, as needed for GET and HEAD requests with `partNumber`.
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
    pub modified_at: Timestamp,
    pub checksum: Option<Checksum>,
}

/// A version of an object. Its first fields are those of [`ObjectHead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub len: u64,
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    pub layout: Layout,
    /// Empty unless the object was completed from parts.
    pub parts: Vec<PartSummary>,
    /// `None` for an object written before its bucket had versioning. It is the `null` version.
    pub version: Option<Version>,
    pub attributes: VersionAttributes,
    /// `None` for an object that was written before encryption was introduced. All lengths in this record refer to the
    /// plaintext.
    pub encryption: Option<Encryption>,
    /// `None` unless a replication rule has selected the version, or it is a replica.
    pub replication_status: Option<super::replication::ReplicationStatus>,
    pub manifest: Option<Box<Manifest>>,
    /// The bucket default that the retention comes from, if an unconfirmed clock has dated the version. No other
    /// retention is ever [corrected](crate::dates). Requires data format 16.
    pub provisional_retention: Option<DefaultRetention>,
}

impl Object {
    /// Returns an object that has none of the optional properties.
    pub fn new(len: u64, etag: Etag, modified_at: Timestamp, layout: Layout) -> Self {
        Self {
            len,
            etag,
            modified_at,
            checksum: None,
            headers: ContentHeaders::default(),
            layout,
            parts: Vec::new(),
            version: None,
            attributes: VersionAttributes::default(),
            encryption: None,
            replication_status: None,
            manifest: None,
            provisional_retention: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
}

/// The rate limits of an account. Limits that are not set use the cell's defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimitsRecord {
    pub limits: AccountLimits,
    /// The control plane increments this with each change. It is 0 if no limits have been set.
    pub version: u64,
}

/// An account's quota, capacity reservation, suspension and disabled access keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountSettingsRecord {
    /// The quota for the total size of objects and parts.
    pub bytes_max: Option<u64>,
    pub objects_max: Option<u64>,
    pub buckets_max: Option<u64>,
    /// Whether all requests of the account are rejected.
    pub is_suspended: bool,
    /// Requests signed with these keys are rejected.
    pub disabled_keys: Vec<AccessKeyId>,
    /// The control plane increments this with each change. It is 0 if no settings have been stored.
    pub version: u64,
    /// The capacity that the cell reserves for the account. See [`AccountSettingsRecord::reservation`].
    pub reserved_capacity: Option<ResourceAmounts>,
}

impl AccountSettingsRecord {
    /// Returns the capacity that the cell reserves for the account. If the control plane has not set a reservation, a
    /// custom quota serves as one. A quota that equals `default_quota`, which every new account gets, reserves nothing.
    pub fn reservation(&self, default_quota: &Quota) -> ResourceAmounts {
        let custom_quota = |quota: Option<u64>, default| quota.filter(|_| quota != default).unwrap_or(0);
        let bytes = custom_quota(self.bytes_max, default_quota.bytes);
        let objects = custom_quota(self.objects_max, default_quota.objects);
        self.reserved_capacity.unwrap_or(ResourceAmounts { bytes, objects, ..ResourceAmounts::default() })
    }
}

/// The quota of a bucket. It is stored only while it limits something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketQuotaRecord(pub BucketQuota);

/// The owner and the secret of an access key. The secret is encrypted with the cell's key (AES-256-GCM, with the nonce
/// in front).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub account: AccountId,
    pub encrypted_secret: Vec<u8>,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credential {{ account: {}, encrypted_secret: <redacted> }}", self.account)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    pub id: BucketId,
    pub owner: AccountId,
    pub created_at: Timestamp,
    pub claim_id: ClaimId,
    /// The location that the client requested in `CreateBucketConfiguration`. `None` means `us-east-1`.
    pub location: Option<String>,
    pub mode: BucketMode,
    pub encryption: BucketEncryption,
}

/// A number of bytes and objects. The counts are exact, because the state machine updates them with every change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub bytes: u64,
    pub objects: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    pub initiated_at: Timestamp,
    pub headers: ContentHeaders,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// The attributes that the completed object will have.
    pub attributes: VersionAttributes,
    /// The encryption of all parts. `None` for an upload that started before encryption was introduced.
    pub encryption: Option<Encryption>,
    /// The total [estimated metadata size](super::manifest::estimated_metadata_size) of the parts that reference
    /// existing blobs, including parts that were later replaced.
    pub shared_parts_metadata_size: u32,
}

/// An uploaded part. Even a small part is stored in the chunk store and never in the index, so that completing an
/// upload only has to concatenate segments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub len: u64,
    pub etag: Etag,
    /// Set by the state machine, which ignores the value in the command.
    pub modified_at: Timestamp,
    /// If the upload specifies a checksum algorithm, this checksum uses it.
    pub checksum: Option<Checksum>,
    /// Empty when `len` is 0.
    pub segments: Vec<Segment>,
    pub manifest: Option<Box<Manifest>>,
    /// The ids under which the part's blobs were encrypted, in addition to those that its upload records.
    pub origin_blob_ids: OriginBlobIds,
}

/// An open upload epoch: the node that writes blobs in it, and the time at which it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenUploadEpoch {
    pub node: NodeId,
    pub opened_at: Timestamp,
}
