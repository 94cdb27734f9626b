//! The encodings of everything that the index stores or sends through its Raft log. A *format* is a version of these
//! encodings. [`bulkhead_raft_store::record`] explains how formats work.

mod commands;

use super::{
    access::{BucketAccess, CorsConfig},
    access_logging::LoggingConfig,
    bookkeeping::{
        AccountTotals, BlobState, BucketState, CellState, ClaimFence, DeletedBucket, LifecyclePass, LifecycleReport,
        OutboxMessage, RecordedOutcome, StoredFleetId,
    },
    bucket_import::BucketImportRecord,
    bucket_options::BucketOptions,
    cell_recovery::{GcProtectedEpochs, LastFreshnessMarker, RecoveryRecord, UncheckedAccountRecord},
    coding::{CodedBlob, ErasureCodingDueTime, ErasureCodingUsage},
    command::{BucketModeConflict, CommandResponse, Rejection},
    digest::BucketDigest,
    directory_recovery::{DirectoryRecoveryNotes, StoredTombstone},
    encryption::{AccountKey, RootKeys},
    feed::{Feed, FeedEntry},
    identity::{AccessKeyLastUse, AccountConfigRevision, Identity, IdentityProvider, ManagedPolicy, UserAccessKey},
    lifecycle::{Lifecycle, LifecycleRule},
    metering::{MeteredBucketName, MeteredHour, MeteredTraffic, VersionCountProgress},
    move_state::{AccountSecret, KmsKeyRegion, MoveState, TransferPrivateKey},
    named_key::{KeyAlias, NamedKey},
    notification::{Listeners, NotificationRules},
    queue::{Message, MessageBody, MessagePlacement, MessageTotals, Queue, QueueActivity, QueueBacklog, topic::Topic},
    record::{
        Account, AccountSettingsRecord, BlobId, Bucket, BucketQuotaRecord, Checksum, ChecksumAlgorithm, ContentHeaders,
        Credential, Object, ObjectHead, OpenUploadEpoch, Part, RateLimitsRecord, Segment, Upload, Usage,
    },
    relocation::BlobAncestry,
    replication::{LatestReplicationJob, ReplicationConfig, ReplicationStatus},
    resend::ReplicationSummary,
    restrictions::{OriginalConfigItem, PausedItem, StoredRestriction},
    sharing::{DedupSavings, DeduplicationEnabled, SharedBlob},
    storage_class::StorageClass,
    undo::{
        BlobRefCounts, PreviousValue, UndoDays, UndoLog,
        bucket_history::{BucketHistory, SweepPosition},
        transfer::UndoLogPosition,
    },
    version::{BucketTags, ClientVersionId, DeleteMarker, Version, VersionId},
    website::WebsiteConfig,
};
use crate::{legacy, rewind::Rewind};
use bulkhead_model::tagged_record;
pub use bulkhead_raft_store::record::{FormatError, Record, decode, encode};
use bulkhead_raft_store::{fields_added_later, records};

/// The first format.
const V1: u8 = 1;
/// Adds account settings: quota, suspension, disabled keys.
const V2: u8 = 2;
/// Adds the checksum algorithms beyond S3's first five.
const V3: u8 = 3;
/// Adds versions, tags, object locks and lifecycle rules.
pub(crate) const V4: u8 = 4;
/// Adds bucket policies, public access blocks, CORS rules, websites, users, groups and managed policies.
const V5: u8 = 5;
/// Adds ACLs, and the last uses of access keys.
pub(crate) const V6: u8 = 6;
/// Adds the fleet that the cell belongs to, and the capacity reservations of accounts.
pub(crate) const V7: u8 = 7;
/// Adds identity providers.
const V8: u8 = 8;
/// Adds change feeds, the hashes of buckets' rows, atomic account updates, account imports, access logs and hourly
/// usage.
const V9: u8 = 9;
/// Adds encryption at rest.
pub(crate) const V10: u8 = 10;
/// Adds moves of accounts.
const V11: u8 = 11;
/// Adds undo logs and rewinds.
const V12: u8 = 12;
/// Adds standbys, backups and S3 bucket replication.
const V13: u8 = 13;
/// Adds tombstones, storage classes, queues, notifications, deduplication, and the records that protect data during
/// failovers and restores.
pub const V14: u8 = 14;
/// Adds restrictions (recorded withdrawals of access), the recovery of cells, bucket quotas, bucket imports, the
/// rotation of secrets, and the history of rewritten deduplication packs. From this format on, quotas and capacity
/// count the bytes actually stored.
pub const V15: u8 = 15;
/// Adds the erasure of keys from undo logs, the undo retention of buckets, the permission to read undo logs, bucket
/// options, tagged events, and the correction of dates in the future.
pub const V16: u8 = 16;
/// The newest format that this build reads.
pub const NEWEST_FORMAT: u8 = V16;
/// The first format in which accounts can move between cells, together with their sessions and upload ids.
pub const MOVES_MIN_FORMAT: u8 = V11;
/// The first format in which accounts can have standbys and backups, and buckets can be replicated.
pub const REPLICATION_MIN_FORMAT: u8 = V13;

records! {
    V1;
    Account => "an account",
    AccountTotals => "an account's totals",
    RateLimitsRecord => "an account's limits",
    Credential => "a credential",
    ClaimFence => "a fenced claim",
    BlobState => "a blob's state",
    Segment => "a garbage segment",
    OutboxMessage => "an outbox entry",
    OpenUploadEpoch => "an open epoch",
    Usage => "a cell's ballast";
    V4;
    VersionId => "a version id",
    BucketTags => "a bucket's tags",
    LifecyclePass => "a lifecycle pass",
    LifecycleReport => "a lifecycle report";
    V5;
    CorsConfig => "a bucket's CORS rules",
    WebsiteConfig => "a bucket's website configuration",
    AccountConfigRevision => "a revision of identities",
    Identity => "a user or group",
    ManagedPolicy => "a managed policy";
    V6;
    AccessKeyLastUse => "the last use of an access key";
    V7;
    StoredFleetId => "the cell's fleet";
    V8;
    IdentityProvider => "an identity provider";
    V9;
    LoggingConfig => "a bucket's logging configuration",
    Feed => "a change feed",
    BucketDigest => "a bucket's digest",
    MeteredHour => "a bucket as an hour began",
    VersionCountProgress => "the counted versions",
    MeteredBucketName => "a metered bucket",
    MeteredTraffic => "the requests of an hour";
    V10;
    NamedKey => "a named key",
    KeyAlias => "an alias of a named key",
    AccountKey => "an account's key",
    RootKeys => "the cell's root keys";
    V11;
    MoveState => "an account's residence",
    AccountSecret => "an account's secret";
    V12;
    UndoDays => "the days of an undo log",
    PreviousValue => "an undo record",
    BlobRefCounts => "the shares of a blob";
    V13;
    KmsKeyRegion => "the region of an account's keys";
    V14;
    DirectoryRecoveryNotes => "the control plane's notes",
    StoredTombstone => "a tombstone",
    NotificationRules => "a bucket's notification rules",
    Listeners => "a bucket's listeners",
    DeduplicationEnabled => "a bucket's deduplication setting",
    SharedBlob => "a shared blob",
    BlobId => "the id of a shared blob",
    DedupSavings => "the bytes saved by sharing",
    CodedBlob => "a coded blob",
    ErasureCodingDueTime => "the time at which a blob is to be coded",
    ErasureCodingUsage => "the totals of erasure coding",
    Queue => "a queue",
    Topic => "a topic",
    QueueActivity => "a queue's activity",
    QueueBacklog => "a queue's totals",
    MessageTotals => "the totals of an account's messages";
    V15;
    LastFreshnessMarker => "the last checkpoint",
    RecoveryRecord => "the cell's recovery",
    UncheckedAccountRecord => "an unchecked account",
    GcProtectedEpochs => "the epochs that a recovery keeps",
    BlobAncestry => "the ancestry of a blob",
    BucketQuotaRecord => "a bucket's quota",
    BucketImportRecord => "a bucket's import",
    crate::secrets::CellSecrets => "the cell's secrets",
    StoredRestriction => "a restriction",
    PausedItem => "a paused rule",
    ReplicationSummary => "the deliveries to a destination",
    OriginalConfigItem => "withdrawn access";
}

tagged_record!(BucketHistory => "the history of a bucket", V16);
tagged_record!(crate::dates::Redating => "the correction of an account's dates", V16);
tagged_record!(SweepPosition => "the position of an erasure", V16);
tagged_record!(BucketOptions => "a bucket's options", V16);

impl Record for UserAccessKey {
    const TYPE_NAME: &'static str = "a user's access key";
    const NEWEST_FORMAT: u8 = V15;

    fn version(&self) -> u8 {
        if self.custom.is_some() { V15 } else { V5 }
    }
}

impl Record for Message {
    const TYPE_NAME: &'static str = "a message";
    const NEWEST_FORMAT: u8 = V16;

    fn version(&self) -> u8 {
        let MessageBody::Event(event) = &self.body else { return V14 };
        if legacy::needs_tagged_form(event) {
            return V16;
        }
        let version_id = event.object.as_ref().and_then(|object| object.version);
        if version_id.is_some_and(ClientVersionId::is_foreign) { V15 } else { V14 }
    }
}

impl Record for MessagePlacement {
    const TYPE_NAME: &'static str = "the place of a message";
    const ALLOWS_TRAILING_BYTES: bool = true;
    const NEWEST_FORMAT: u8 = V16;
}

impl Record for ReplicationConfig {
    const TYPE_NAME: &'static str = "a bucket's replication rules";
    const NEWEST_FORMAT: u8 = V14;

    fn version(&self) -> u8 {
        self.rules.iter().map(|rule| rule.destination.min_format()).fold(V13, u8::max)
    }
}

/// The oldest format that can express these rules.
fn format_for_lifecycle_rules(rules: &[LifecycleRule]) -> u8 {
    if rules.iter().all(|rule| rule.transitions.is_empty()) { V4 } else { V14 }
}

impl Record for Lifecycle {
    const TYPE_NAME: &'static str = "lifecycle rules";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |lifecycle| format_for_lifecycle_rules(&lifecycle.rules); paused_rule_ids: V14 }
}

impl Record for Rewind {
    const TYPE_NAME: &'static str = "a restore";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V12; has_data_loss_safeguards: V14, is_cancelled: V14, managed_key_id: V14 }
}

impl Record for FeedEntry {
    const TYPE_NAME: &'static str = "an entry of a change feed";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V9; is_storage_maintenance: V14 }
}

impl Record for DeleteMarker {
    const TYPE_NAME: &'static str = "a delete marker";
    const NEWEST_FORMAT: u8 = V16;

    fields_added_later! { |marker| if marker.name.is_foreign() { V15 } else { V4 }; replication_status: V13, corrected_date: V16 }
}

/// The oldest format that can express this checksum.
fn format_for_checksum(checksum: Option<&Checksum>) -> u8 {
    format_for_algorithm(checksum.map(|checksum| checksum.algorithm))
}

fn format_for_algorithm(algorithm: Option<ChecksumAlgorithm>) -> u8 {
    if algorithm.is_some_and(ChecksumAlgorithm::needs_format_3) { V3 } else { V1 }
}

impl Record for CellState {
    const TYPE_NAME: &'static str = "the cell's state";
    const NEWEST_FORMAT: u8 = V16;

    fields_added_later! { |_| V1; feed_count: V9, metering_started_at: V9, non_serving_account_count: V11, undo_logs: V12, has_had_permanent_consumer: V13, has_used_replication: V13, queues: V14, blob_sharing: V14, dates: V16 }
}

impl Record for UndoLog {
    const TYPE_NAME: &'static str = "an undo log";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V12; imported_at: V14 }
}

records! {
    V14;
    UndoLogPosition => "the position of a copied undo log",
    LatestReplicationJob => "the number of a replication job",
    TransferPrivateKey => "the cell's private key";
}

impl Record for DeletedBucket {
    const TYPE_NAME: &'static str = "a dropped bucket";
    const NEWEST_FORMAT: u8 = V11;

    fields_added_later! { |_| V1; has_objects: V11, last_deleted_object_key: V11, last_deleted_version_key: V11 }
}

/// The oldest format that can express the checksum, storage class, version id and replication status of an object.
fn format_for_object(object: &Object) -> u8 {
    let is_retagged = matches!(object.replication_status, Some(ReplicationStatus::RetaggedReplica { .. }));
    if is_retagged || object.version().name.is_foreign() {
        return V15;
    }
    if object.replication_status == Some(ReplicationStatus::ReplicaWithSourceLegalHold) {
        return V14;
    }
    format_for_checksum(object.checksum.as_ref()).max(object.headers.storage_class().min_format())
}

impl Record for Object {
    const TYPE_NAME: &'static str = "an object";
    const NEWEST_FORMAT: u8 = V16;

    fields_added_later! { format_for_object;
        version: V4,
        attributes.tags: V4,
        attributes.retention: V4,
        attributes.has_legal_hold: V4,
        attributes.acl: V6,
        encryption: V10,
        replication_status: V13, manifest: V14,
        provisional_retention: V16,
    }
}

impl Record for Upload {
    const TYPE_NAME: &'static str = "an upload";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |upload| format_for_algorithm(upload.checksum.map(|(algorithm, _)| algorithm)).max(upload.headers.storage_class().min_format());
        attributes.tags: V4,
        attributes.retention: V4,
        attributes.has_legal_hold: V4,
        attributes.acl: V6,
        encryption: V10, shared_parts_metadata_size: V14,
    }
}

impl Record for BucketAccess {
    const TYPE_NAME: &'static str = "a bucket's access rules";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V5; ownership: V6, acl_grants: V6, is_acceleration_suspended: V14 }
}

impl Record for Bucket {
    const TYPE_NAME: &'static str = "a bucket";
    const NEWEST_FORMAT: u8 = V10;

    fields_added_later! { |_| V1; mode: V4, encryption: V10 }
}

impl Record for BucketState {
    const TYPE_NAME: &'static str = "a bucket's state";
    const NEWEST_FORMAT: u8 = V11;

    fields_added_later! { |_| V1;
        mode: V4,
        version_counter: V4,
        last_lifecycle_revision: V4,
        storage_meter: V9,
        has_default_kms_key: V10,
        metering_bucket_id: V11,
    }
}

impl Record for Part {
    const TYPE_NAME: &'static str = "a part";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |part| format_for_checksum(part.checksum.as_ref()); manifest: V14, origin_blob_ids: V14 }
}

impl Record for AccountSettingsRecord {
    const TYPE_NAME: &'static str = "an account's settings";
    const NEWEST_FORMAT: u8 = V7;

    fields_added_later! { |_| V2; reserved_capacity: V7 }
}

impl Record for ObjectHead {
    const TYPE_NAME: &'static str = "an object's head";
    const ALLOWS_TRAILING_BYTES: bool = true;
    const NEWEST_FORMAT: u8 = V16;
}

// Outcomes keep the oldest format that can express them, because a `RecordedOutcome` row has its outcome's format.
impl Record for CommandResponse {
    const TYPE_NAME: &'static str = "what a command did";
    const NEWEST_FORMAT: u8 = V15;

    fn version(&self) -> u8 {
        match self {
            Self::ImportedVersionChanged(_) => V15,
            Self::VersionsDeleted(results)
                if results.iter().flatten().any(|result| result.version.is_some_and(ClientVersionId::is_foreign)) =>
            {
                V15
            }
            Self::Versioned { .. } | Self::VersionsDeleted(_) | Self::LifecycleActionsApplied(_) => V4,
            Self::UploadCompleted { checksum, .. } => format_for_checksum(checksum.as_ref()),
            Self::FeedConsumerAdded { .. } | Self::ScanProgress { .. } | Self::MeteringCleanupProgress { .. } => V9,
            Self::Queue(_) => V14,
            Self::Ok
            | Self::UploadEpochOpened { .. }
            | Self::BucketCreated { .. }
            | Self::BucketDeleted
            | Self::ClaimResolved { .. }
            | Self::ObjectPut { .. }
            | Self::ObjectsDeleted(_)
            | Self::UploadCreated { .. }
            | Self::PartPut { .. } => V1,
        }
    }
}

impl Record for Rejection {
    const TYPE_NAME: &'static str = "a refusal";
    const NEWEST_FORMAT: u8 = V15;

    fn version(&self) -> u8 {
        match self {
            Self::IsDeleteMarker { version, .. } if version.name.is_foreign() => V15,
            Self::BucketModeConflict(BucketModeConflict::ImportWithoutVersioning) => V15,
            Self::AccountQuotaExceeded { .. } => V2,
            Self::ObjectLocked { .. }
            | Self::NoSuchVersion
            | Self::TooManyTags { .. }
            | Self::ObjectLockNotEnabled
            | Self::BucketModeConflict(_)
            | Self::IsDeleteMarker { .. } => V4,
            Self::AccountConfigChanged => V5,
            Self::BelongsToOtherFleet { .. } => V7,
            Self::TooManyFeeds { .. }
            | Self::TooManyConsumersOrListeners { .. }
            | Self::NoChangeFeed
            | Self::ImportOutOfOrder { .. }
            | Self::InvalidImport => V9,
            Self::EncryptionKeysChanged => V10,
            Self::UnexpectedAccountState(_) | Self::ClockBehind => V11,
            Self::RewindInProgress | Self::OutsideUndoLog => V12,
            Self::MayBeLastCopy | Self::BlobNotShareable | Self::Queue(_) => V14,
            Self::BucketQuotaExceeded { .. } | Self::BucketImportInProgress | Self::NoBucketImport => V15,
            Self::AccountMoved { .. }
            | Self::NoSuchAccount
            | Self::AccountNotEmpty { .. }
            | Self::KeyOfAnotherAccount
            | Self::BucketAlreadyOwnedByYou
            | Self::BucketAlreadyExists
            | Self::ClaimFenced
            | Self::NoSuchBucket
            | Self::BucketNotEmpty
            | Self::NoSuchKey
            | Self::PreconditionFailed
            | Self::UploadEpochClosed { .. }
            | Self::NoSuchUpload
            | Self::InvalidPart { .. }
            | Self::InvalidPartOrder
            | Self::EntityTooSmall { .. }
            | Self::EntityTooLarge { .. }
            | Self::BadDigest
            | Self::CellFull { .. }
            | Self::TooManyBuckets { .. }
            | Self::TooManyAccessKeys { .. }
            | Self::TooManyUploads { .. }
            | Self::TooManyKeysInBatch { .. }
            | Self::TooManyRecentRequests { .. } => V1,
        }
    }
}

impl Record for RecordedOutcome {
    const TYPE_NAME: &'static str = "a recorded outcome";
    const NEWEST_FORMAT: u8 = V15;

    fn version(&self) -> u8 {
        self.outcome.version()
    }
}

/// Returns the S3 version of an encoded object. Decodes the whole object only if its format supports versioning.
///
/// # Errors
/// Fails in the same cases as [`decode`].
pub fn decode_object_version(object: &[u8], head: &ObjectHead) -> Result<Version, FormatError> {
    if object.first().is_some_and(|format| *format < V4) {
        return Ok(Version::before_versioning(head.modified_at));
    }
    Ok(decode::<Object>(object)?.version())
}

/// Returns the storage class of an encoded object. Decodes nothing if the object's format predates storage classes, and
/// never decodes the list of parts.
///
/// # Errors
/// Fails in the same cases as [`decode`].
pub fn decode_storage_class(object: &[u8]) -> Result<StorageClass, FormatError> {
    let Some((V14.., body)) = object.split_first() else { return Ok(StorageClass::Standard) };
    let (_, headers): (ObjectHead, ContentHeaders) = postcard::from_bytes(body)
        .map_err(|error| FormatError::MalformedBody { type_name: Object::TYPE_NAME, error })?;
    Ok(headers.storage_class())
}

/// Encodes an inline body as the format version followed by the unmodified bytes.
pub fn encode_inline_body(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + body.len());
    bytes.push(V1);
    bytes.extend_from_slice(body);
    bytes
}

/// Decodes an inline body without copying it.
///
/// # Errors
/// Returns a [`FormatError`] if the format version is missing or unknown.
pub fn decode_inline_body(encoded: &bytes::Bytes) -> Result<bytes::Bytes, FormatError> {
    const TYPE_NAME: &str = "an inline body";
    match encoded.first() {
        None => Err(FormatError::Empty { type_name: TYPE_NAME }),
        Some(&V1) => Ok(encoded.slice(1..)),
        Some(&found) => Err(FormatError::UnsupportedVersion { type_name: TYPE_NAME, found, newest_supported: V1 }),
    }
}
