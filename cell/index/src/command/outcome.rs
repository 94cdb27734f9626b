//! The outcomes of the index's commands. Outcomes are stored for retried requests, so their existing encodings must
//! never change.

use crate::{
    queue::command::{QueueRejection, QueueResponse},
    record::{BlobId, BucketId, Checksum, Etag, PartSummary, UploadEpoch, UploadId},
    version::{ClientVersionId, Version, VersionId},
};
use bulkhead_model::{Epoch, FleetId, Timestamp};
use bulkhead_transfer::AccountPresence;
use serde::{Deserialize, Serialize};

/// The response of a successful command, or the reason why it was rejected.
pub type Outcome = Result<CommandResponse, Rejection>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResponse {
    /// The command succeeded and has no result.
    Ok,
    UploadEpochOpened {
        epoch: UploadEpoch,
    },
    BucketCreated {
        bucket: BucketId,
    },
    BucketDeleted,
    ClaimResolved {
        bucket_exists: bool,
    },
    ObjectPut {
        etag: Etag,
        modified_at: Timestamp,
    },
    /// One result per object of the command, in the order of the objects.
    ObjectsDeleted(Vec<Result<(), Rejection>>),
    /// The new upload's id. A retried request gets the id of the upload that its first attempt created.
    UploadCreated {
        upload_id: UploadId,
    },
    PartPut {
        modified_at: Timestamp,
    },
    UploadCompleted {
        etag: Etag,
        checksum: Option<Checksum>,
        len: u64,
        parts: Vec<PartSummary>,
    },
    /// The response to a write in a bucket with versioning enabled, together with the version's id.
    Versioned {
        version: VersionId,
        response: Box<CommandResponse>,
    },
    /// One result per object of a deletion in a versioned bucket, in the order of the objects.
    VersionsDeleted(Vec<Result<DeleteResult, Rejection>>),
    /// One result per item of [`Command::ExpireByLifecycle`](super::Command::ExpireByLifecycle) or
    /// [`Command::TransitionStorageClass`](super::Command::TransitionStorageClass), in the order of the items.
    LifecycleActionsApplied(Vec<LifecycleActionOutcome>),
    /// A change feed consumer was added. `next_entry` is the number of the first entry that it will read.
    FeedConsumerAdded {
        next_entry: u64,
    },
    /// Whether a scan that takes several commands, such as hashing a bucket's rows or counting versions, has now
    /// covered all rows.
    ScanProgress {
        is_complete: bool,
    },
    /// The progress of deleting expired metering rows: the key at which to continue, if there are more rows.
    MeteringCleanupProgress {
        resume_key: Option<Vec<u8>>,
    },
    Queue(QueueResponse),
    /// The attributes of the version with this foreign id were changed.
    ImportedVersionChanged(ClientVersionId),
}

impl CommandResponse {
    /// Splits the response into the unversioned response and its version id.
    pub fn split_version(self) -> (Self, Option<VersionId>) {
        match self {
            Self::Versioned { version, response } => (*response, Some(version)),
            response => (response, None),
        }
    }
}

/// The result of deleting one object or version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResult {
    /// The version that was created or removed. `None` in a bucket without versioning.
    pub version: Option<ClientVersionId>,
    /// Whether the version is a delete marker.
    pub is_delete_marker: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LifecycleActionOutcome {
    Applied {
        freed_bytes: u64,
    },
    /// Nothing was deleted, because retention or a legal hold protects the version.
    Locked,
    /// Nothing was done, because the version was changed or deleted in the meantime, or the bucket's rules have
    /// changed.
    ChangedConcurrently,
}

/// The reason why a command was rejected. `cell/s3/src/error.rs` maps each variant to one S3 error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the account is served under epoch {current_epoch}")]
    AccountMoved { current_epoch: Epoch },
    #[error("no such account")]
    NoSuchAccount,
    #[error("the account still has {buckets} buckets")]
    AccountNotEmpty { buckets: u64 },
    #[error("the access key belongs to another account")]
    KeyOfAnotherAccount,
    #[error("the bucket exists and is yours")]
    BucketAlreadyOwnedByYou,
    #[error("the bucket exists and is another account's")]
    BucketAlreadyExists,
    /// This claim (a numbered reservation of the bucket name) is stale. The caller must release it at the control
    /// plane, claim the name again, and retry with the new claim.
    #[error("the claim on this name was released")]
    ClaimFenced,
    #[error("no such bucket")]
    NoSuchBucket,
    #[error("the bucket has objects")]
    BucketNotEmpty,
    #[error("no such key")]
    NoSuchKey,
    #[error("a precondition does not hold")]
    PreconditionFailed,
    #[error("upload epoch {} of blob {} is closed", blob.epoch.0, blob.number)]
    UploadEpochClosed { blob: BlobId },
    #[error("no such upload")]
    NoSuchUpload,
    #[error("part {number} was not uploaded, or its ETag or checksum differs")]
    InvalidPart { number: u16 },
    #[error("parts are not in ascending order")]
    InvalidPartOrder,
    #[error("part {number} has {len} bytes, fewer than the {min} every part but the last must have")]
    EntityTooSmall { number: u16, len: u64, min: u64 },
    #[error("the object would have {len} bytes, more than the {max} allowed")]
    EntityTooLarge { len: u64, max: u64 },
    #[error("the object's checksum or size in the request does not match its parts")]
    BadDigest,
    #[error("the cell holds {used} of at most {max} {dimension}")]
    CellFull { dimension: CapacityDimension, used: u64, max: u64 },
    #[error("the account has {used} of at most {max} buckets")]
    TooManyBuckets { used: u64, max: u64 },
    #[error("the account has {used} of at most {max} access keys")]
    TooManyAccessKeys { used: u64, max: u64 },
    #[error("the account has {used} of at most {max} uploads in progress")]
    TooManyUploads { used: u64, max: u64 },
    #[error("the request deletes {keys} keys, but at most {max} are allowed")]
    TooManyKeysInBatch { keys: u64, max: u64 },
    /// The table of recorded outcomes is full. Expiring an outcome early could execute a retried request twice.
    #[error("the cell has recorded the outcomes of {max} recent requests and accepts no writes until some expire")]
    TooManyRecentRequests { max: u64 },
    #[error("the account holds {used} of at most {max} {dimension}")]
    AccountQuotaExceeded { dimension: CapacityDimension, used: u64, max: u64 },
    /// `until` is `None` for a legal hold.
    #[error("the version is protected by object lock")]
    ObjectLocked { until: Option<Timestamp> },
    #[error("no such version")]
    NoSuchVersion,
    #[error("the bucket would have {tags} tags, but at most {max} are allowed")]
    TooManyTags { tags: u64, max: u64 },
    #[error("the bucket has no object lock")]
    ObjectLockNotEnabled,
    #[error("{0}")]
    BucketModeConflict(BucketModeConflict),
    /// The current version, or the version that the request specifies, is a delete marker.
    #[error("the version is a delete marker")]
    IsDeleteMarker { version: Version, is_current: bool },
    /// The caller must prepare the change again from a new view.
    #[error("the account's users, groups or policies have changed meanwhile")]
    AccountConfigChanged,
    #[error("the cell belongs to fleet {fleet}")]
    BelongsToOtherFleet { fleet: FleetId },
    #[error("the cell has reached its limit of {max} accounts with change feeds")]
    TooManyFeeds { max: u64 },
    #[error("the account's change feed has reached its limit of {max} followers")]
    TooManyConsumersOrListeners { max: u64 },
    #[error("the account has no change feed")]
    NoChangeFeed,
    #[error("the next step of the import is {expected_step}")]
    ImportOutOfOrder { expected_step: u64 },
    #[error("a row of the import does not belong to the account")]
    InvalidImport,
    /// The caller must encrypt the data or wrap the key again, using a new view.
    #[error("the key of the account, the root key or the bucket's default key has changed meanwhile")]
    EncryptionKeysChanged,
    /// A step of an account move or an import is not valid in the account's current state in this cell. The variant
    /// contains that state.
    #[error("{0}")]
    UnexpectedAccountState(AccountPresence),
    #[error("the cell's time is before that of the page")]
    ClockBehind,
    #[error("another restore of the account is running")]
    RewindInProgress,
    #[error("the account's undo log does not have that moment")]
    OutsideUndoLog,
    #[error(
        "this may be the last complete copy of the account: there is no proof that the account was deleted or is \
         readable elsewhere"
    )]
    MayBeLastCopy,
    #[error(transparent)]
    Queue(QueueRejection),
    /// A blob was released meanwhile or belongs to another account, or the upload's manifest would be too large. The
    /// bytes must be stored again.
    #[error("the request refers to stored data that the account cannot share")]
    BlobNotShareable,
    #[error("the bucket holds {used} of at most {max} {dimension}")]
    BucketQuotaExceeded { dimension: CapacityDimension, used: u64, max: u64 },
    #[error("the bucket is being imported, and only that import can change it")]
    BucketImportInProgress,
    #[error("the bucket is not open for importing")]
    NoBucketImport,
}

/// Why a bucket's versioning or object lock setting cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BucketModeConflict {
    #[error("object lock needs versioning to be enabled")]
    LockWithoutVersioning,
    #[error("versioning cannot be suspended in a bucket with object lock")]
    SuspendVersioningWithObjectLock,
    #[error("importing versions needs versioning to be enabled or suspended")]
    ImportWithoutVersioning,
}

impl Rejection {
    /// Whether a retried request must get the same rejection. A rejection that is not final is not recorded, because a
    /// retry may succeed.
    pub fn is_final(&self) -> bool {
        match self {
            Self::AccountMoved { .. }
            | Self::UploadEpochClosed { .. }
            | Self::ClaimFenced
            | Self::MayBeLastCopy
            | Self::BlobNotShareable
            | Self::TooManyRecentRequests { .. }
            | Self::AccountConfigChanged
            | Self::ClockBehind
            | Self::EncryptionKeysChanged => false,
            Self::NoSuchAccount
            | Self::AccountNotEmpty { .. }
            | Self::KeyOfAnotherAccount
            | Self::BucketAlreadyOwnedByYou
            | Self::BucketAlreadyExists
            | Self::NoSuchBucket
            | Self::BucketNotEmpty
            | Self::NoSuchKey
            | Self::PreconditionFailed
            | Self::NoSuchUpload
            | Self::InvalidPart { .. }
            | Self::InvalidPartOrder
            | Self::EntityTooSmall { .. }
            | Self::EntityTooLarge { .. }
            | Self::BadDigest
            | Self::CellFull { .. }
            | Self::AccountQuotaExceeded { .. }
            | Self::BucketQuotaExceeded { .. }
            | Self::TooManyBuckets { .. }
            | Self::TooManyAccessKeys { .. }
            | Self::TooManyUploads { .. }
            | Self::TooManyKeysInBatch { .. }
            | Self::ObjectLocked { .. }
            | Self::NoSuchVersion
            | Self::TooManyTags { .. }
            | Self::ObjectLockNotEnabled
            | Self::BucketModeConflict(_)
            | Self::IsDeleteMarker { .. }
            | Self::BelongsToOtherFleet { .. }
            | Self::TooManyFeeds { .. }
            | Self::TooManyConsumersOrListeners { .. }
            | Self::NoChangeFeed
            | Self::ImportOutOfOrder { .. }
            | Self::UnexpectedAccountState(_)
            | Self::RewindInProgress
            | Self::OutsideUndoLog
            | Self::Queue(_)
            | Self::BucketImportInProgress
            | Self::NoBucketImport
            | Self::InvalidImport => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapacityDimension {
    Bytes,
    Objects,
    Accounts,
}

impl std::fmt::Display for CapacityDimension {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Bytes => "bytes",
            Self::Objects => "objects",
            Self::Accounts => "accounts",
        })
    }
}
