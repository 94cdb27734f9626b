//! The formats of everything that the index stores or sends through its log. How formats work is in [`bulkhead_replica::record`].

mod commands;
mod rules;

use super::{
    access::{BucketAccess, Cors},
    bookkeeping::{
        AccountTotals, BlobState, BucketState, CellState, DeletedBucket, Fence, LifecyclePass, LifecycleReport,
        OutboxMessage, OwnFleet, RecordedOutcome,
    },
    cell_recovery::{KeptEpochs, LastCheckpoint, RecoveryRecord, UncheckedRecord},
    coding::{CodedBlob, CodingUsage, Due},
    command::{Done, Refusal},
    digest::BucketDigest,
    encryption::{AccountKey, RootKeys},
    feed::{Feed, FeedEntry},
    identity::{Identity, IdentityProvider, KeyUse, ManagedPolicy, Revision, UserKey},
    lifecycle::Lifecycle,
    logging::Logging,
    metering::{MeteredBucket, MeteredHour, MeteredTraffic, VersionsCounted},
    named_key::{Alias, NamedKey},
    notification::{Listeners, Notifications},
    queue::{Activity, Backlog, Message, MessageTotals, Place, Queue, topic::Topic},
    record::{
        Account, BlobId, Bucket, Checksum, ChecksumAlgorithm, ContentHeaders, Credential, LimitsRecord, Object,
        ObjectHead, OpenEpoch, Part, Segment, Settings, Upload, Usage,
    },
    recovery::{FleetNotes, StoredTombstone},
    relocation::Ancestry,
    replication::{LatestJob, Replication, Status},
    resend::Deliveries,
    residence::{AccountSecret, KeyRegion, PrivateKey, Residence},
    restrictions::{Paused, StoredRestriction, Withdrawn},
    sharing::{Deduplication, Savings, SharedBlob},
    storage_class::StorageClass,
    undo::{Before, Shares, UndoDays, UndoLog, transfer::LogPosition},
    version::{BucketTags, Marker, Version, VersionId},
    website::Website,
};
use crate::rewind::Rewind;
pub use bulkhead_replica::record::{FormatError, Record, decode, encode};
use bulkhead_replica::{later_fields, records};
pub(crate) use rules::{StoredRule, of_rules};

/// The first format.
const V1: u8 = 1;
/// Adds account settings: quota, suspension, disabled keys.
const V2: u8 = 2;
/// Adds the checksum algorithms beyond S3's first five.
const V3: u8 = 3;
/// Adds versions, tags, locks and lifecycle rules.
const V4: u8 = 4;
/// Adds policies, blocks of public access, CORS rules and websites of buckets, and users, groups and managed policies.
const V5: u8 = 5;
/// Adds ACLs, and the last uses of access keys.
const V6: u8 = 6;
/// Adds the fleet that the cell belongs to, and reservations of accounts.
const V7: u8 = 7;
/// Adds identity providers.
const V8: u8 = 8;
/// Adds change feeds, digests, accounts as a whole and their import, access logs, and usage by the hour.
const V9: u8 = 9;
/// Adds encryption at rest.
const V10: u8 = 10;
/// Adds moves of accounts.
const V11: u8 = 11;
/// Adds undo logs and restores.
const V12: u8 = 12;
/// Adds standbys, backups and replication by bucket.
const V13: u8 = 13;
/// Adds tombstones, storage classes, queues, notifications, deduplication, and the records that protect data during failovers and restores.
pub const V14: u8 = 14;
/// Adds restrictions, the recovery of cells and the ancestry of rewritten packs. Quotas and capacity count stored bytes.
pub const V15: u8 = 15;
/// The newest format that this build reads.
pub const NEWEST: u8 = V15;
/// The format from which on buckets can have versions.
pub const FORMAT_OF_VERSIONS: u8 = V4;
/// The format from which on accounts can have reservations that differ from their quotas.
pub const FORMAT_OF_RESERVATIONS: u8 = V7;
/// The format from which on one command sets a whole account.
pub const FORMAT_OF_DOCUMENTS: u8 = V9;
/// The format from which on buckets can have access logs.
pub const FORMAT_OF_LOGGING: u8 = V9;
/// The format from which on usage is counted by the hour.
pub const FORMAT_OF_USAGE: u8 = V9;
/// The format from which on new objects are encrypted.
pub const FORMAT_OF_ENCRYPTION: u8 = V10;
/// The format from which on accounts can move, and their sessions and upload ids with them.
pub const FORMAT_OF_MOVES: u8 = V11;
/// The format from which on accounts can go back in time.
pub const FORMAT_OF_UNDO: u8 = V12;
/// The format from which on accounts can have standbys and backups, and buckets replicas.
pub const FORMAT_OF_REPLICAS: u8 = V13;

records! {
    V1;
    Account => "an account",
    AccountTotals => "an account's totals",
    LimitsRecord => "an account's limits",
    Credential => "a credential",
    Fence => "a fenced claim",
    BlobState => "a blob's state",
    Segment => "a garbage segment",
    OutboxMessage => "an outbox entry",
    OpenEpoch => "an open epoch",
    Usage => "a cell's ballast";
    V4;
    VersionId => "a version id",
    BucketTags => "a bucket's tags",
    LifecyclePass => "a lifecycle pass",
    LifecycleReport => "a lifecycle report";
    V5;
    Cors => "a bucket's CORS rules",
    Website => "a bucket's website configuration",
    Revision => "a revision of identities",
    Identity => "a user or group",
    ManagedPolicy => "a managed policy",
    UserKey => "a user's access key";
    V6;
    KeyUse => "the last use of an access key";
    V7;
    OwnFleet => "the cell's fleet";
    V8;
    IdentityProvider => "an identity provider";
    V9;
    Logging => "a bucket's logging configuration",
    Feed => "a change feed",
    BucketDigest => "a bucket's digest",
    MeteredHour => "a bucket as an hour began",
    VersionsCounted => "the counted versions",
    MeteredBucket => "a metered bucket",
    MeteredTraffic => "the requests of an hour";
    V10;
    NamedKey => "a named key",
    Alias => "an alias of a named key",
    AccountKey => "an account's key",
    RootKeys => "the cell's root keys";
    V11;
    Residence => "an account's residence",
    AccountSecret => "an account's secret";
    V12;
    UndoDays => "the days of an undo log",
    Before => "an undo record",
    Shares => "the shares of a blob";
    V13;
    KeyRegion => "the region of an account's keys";
    V14;
    FleetNotes => "the control plane's notes",
    StoredTombstone => "a tombstone",
    Notifications => "a bucket's notification rules",
    Listeners => "a bucket's listeners",
    Deduplication => "a bucket's deduplication setting",
    SharedBlob => "a shared blob",
    BlobId => "the id of a shared blob",
    Savings => "the bytes saved by sharing",
    CodedBlob => "a coded blob",
    Due => "the time at which a blob is to be coded",
    CodingUsage => "the totals of erasure coding",
    Queue => "a queue",
    Topic => "a topic",
    Message => "a message",
    Activity => "a queue's activity",
    Backlog => "a queue's totals",
    MessageTotals => "the totals of an account's messages";
    V15;
    LastCheckpoint => "the last checkpoint",
    RecoveryRecord => "the cell's recovery",
    UncheckedRecord => "an unchecked account",
    KeptEpochs => "the epochs that a recovery keeps",
    Ancestry => "the ancestry of a blob",
    StoredRestriction => "a restriction",
    Paused => "a paused rule",
    Deliveries => "the deliveries to a destination",
    Withdrawn => "withdrawn access";
}

impl Record for Place {
    const WHAT: &'static str = "the place of a message";
    const IS_FRONT: bool = true;
    const NEWEST: u8 = V14;
}

impl Record for Replication {
    const WHAT: &'static str = "a bucket's replication rules";
    const NEWEST: u8 = V14;

    fn version(&self) -> u8 {
        self.rules.iter().map(|rule| rule.destination.format()).fold(V13, u8::max)
    }
}

impl Record for Lifecycle {
    const WHAT: &'static str = "lifecycle rules";
    const NEWEST: u8 = V14;

    later_fields! { |lifecycle| of_rules(&lifecycle.rules); paused: V14 }
}

impl Record for Rewind {
    const WHAT: &'static str = "a restore";
    const NEWEST: u8 = V14;

    later_fields! { |_| V12; is_guarded: V14, is_cancelled: V14, managed_key: V14 }
}

impl Record for FeedEntry {
    const WHAT: &'static str = "an entry of a change feed";
    const NEWEST: u8 = V14;

    later_fields! { |_| V9; is_relocation: V14 }
}

impl Record for Marker {
    const WHAT: &'static str = "a delete marker";
    const NEWEST: u8 = V13;

    later_fields! { |_| V4; replication: V13 }
}

/// The oldest format that can express this checksum.
fn of_checksum(checksum: Option<&Checksum>) -> u8 {
    of_algorithm(checksum.map(|checksum| checksum.algorithm))
}

fn of_algorithm(algorithm: Option<ChecksumAlgorithm>) -> u8 {
    if algorithm.is_some_and(ChecksumAlgorithm::is_of_format_3) { V3 } else { V1 }
}

impl Record for CellState {
    const WHAT: &'static str = "the cell's state";
    const NEWEST: u8 = V14;

    later_fields! { |_| V1; feeds: V9, metering: V9, withheld: V11, undo: V12, has_pins: V13, replicates: V13, queues: V14, sharing: V14 }
}

impl Record for UndoLog {
    const WHAT: &'static str = "an undo log";
    const NEWEST: u8 = V14;

    later_fields! { |_| V12; arrived: V14 }
}

records! {
    V14;
    LogPosition => "the position of a copied undo log",
    LatestJob => "the number of a replication job",
    PrivateKey => "the cell's private key";
}

impl Record for DeletedBucket {
    const WHAT: &'static str = "a dropped bucket";
    const NEWEST: u8 = V11;

    later_fields! { |_| V1; has_objects: V11, objects_to: V11, versions_to: V11 }
}

/// The oldest format that can express the checksum, storage class and replication status of an object.
fn of_object(object: &Object) -> u8 {
    if let Some(Status::RetaggedReplica { .. }) = object.replication {
        return V15;
    }
    if object.replication == Some(Status::HeldReplica) {
        return V14;
    }
    of_checksum(object.checksum.as_ref()).max(object.headers.class().format())
}

impl Record for Object {
    const WHAT: &'static str = "an object";
    const NEWEST: u8 = V15;

    later_fields! { of_object;
        version: V4,
        marks.tags: V4,
        marks.retention: V4,
        marks.legal_hold: V4,
        marks.acl: V6,
        encryption: V10,
        replication: V13, manifest: V14,
    }
}

impl Record for Upload {
    const WHAT: &'static str = "an upload";
    const NEWEST: u8 = V14;

    later_fields! { |upload| of_algorithm(upload.checksum.map(|(algorithm, _)| algorithm)).max(upload.headers.class().format());
        marks.tags: V4,
        marks.retention: V4,
        marks.legal_hold: V4,
        marks.acl: V6,
        encryption: V10, weight: V14,
    }
}

impl Record for BucketAccess {
    const WHAT: &'static str = "a bucket's access rules";
    const NEWEST: u8 = V14;

    later_fields! { |_| V5; ownership: V6, grants: V6, is_acceleration_suspended: V14 }
}

impl Record for Bucket {
    const WHAT: &'static str = "a bucket";
    const NEWEST: u8 = V10;

    later_fields! { |_| V1; mode: V4, encryption: V10 }
}

impl Record for BucketState {
    const WHAT: &'static str = "a bucket's state";
    const NEWEST: u8 = V11;

    later_fields! { |_| V1;
        mode: V4,
        last_version: V4,
        last_lifecycle: V4,
        metered: V9,
        has_default_key: V10,
        metered_as: V11,
    }
}

impl Record for Part {
    const WHAT: &'static str = "a part";
    const NEWEST: u8 = V14;

    later_fields! { |part| of_checksum(part.checksum.as_ref()); manifest: V14, origins: V14 }
}

impl Record for Settings {
    const WHAT: &'static str = "an account's settings";
    const NEWEST: u8 = V7;

    later_fields! { |_| V2; reserved: V7 }
}

impl Record for ObjectHead {
    const WHAT: &'static str = "an object's head";
    const IS_FRONT: bool = true;
    const NEWEST: u8 = V15;
}

impl Record for Done {
    const WHAT: &'static str = "what a command did";
    const NEWEST: u8 = V14;

    fn version(&self) -> u8 {
        match self {
            Self::Versioned { .. } | Self::VersionsDeleted(_) | Self::Expired(_) => V4,
            Self::UploadCompleted { checksum, .. } => of_checksum(checksum.as_ref()),
            Self::Following { .. } | Self::Summed { .. } | Self::Expiring { .. } => V9,
            Self::Queue(_) => V14,
            Self::Ok
            | Self::EpochOpened { .. }
            | Self::BucketCreated { .. }
            | Self::BucketDeleted
            | Self::ClaimSettled { .. }
            | Self::ObjectPut { .. }
            | Self::ObjectsDeleted(_)
            | Self::UploadCreated { .. }
            | Self::PartPut { .. } => V1,
        }
    }
}

impl Record for Refusal {
    const WHAT: &'static str = "a refusal";
    const NEWEST: u8 = V14;

    fn version(&self) -> u8 {
        match self {
            Self::AccountFull { .. } => V2,
            Self::Locked { .. }
            | Self::NoSuchVersion
            | Self::TooManyTags { .. }
            | Self::NoObjectLock
            | Self::BucketMode(_)
            | Self::IsMarker { .. } => V4,
            Self::IdentitiesChanged => V5,
            Self::OtherFleet { .. } => V7,
            Self::TooManyFeeds { .. }
            | Self::TooManyFollowers { .. }
            | Self::NotFollowed
            | Self::ImportSkips { .. }
            | Self::NotImported => V9,
            Self::KeysChanged => V10,
            Self::Presence(_) | Self::ClockBehind => V11,
            Self::RewindRuns | Self::OutsideUndoLog => V12,
            Self::MayBeLastCopy | Self::NotShared | Self::Queue(_) => V14,
            Self::Moved { .. }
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
            | Self::EpochClosed { .. }
            | Self::NoSuchUpload
            | Self::InvalidPart { .. }
            | Self::InvalidPartOrder
            | Self::EntityTooSmall { .. }
            | Self::EntityTooLarge { .. }
            | Self::BadDigest
            | Self::CellFull { .. }
            | Self::TooManyBuckets { .. }
            | Self::TooManyKeys { .. }
            | Self::TooManyUploads { .. }
            | Self::TooManyDeletes { .. }
            | Self::TooManyRecent { .. } => V1,
        }
    }
}

impl Record for RecordedOutcome {
    const WHAT: &'static str = "a recorded outcome";
    const NEWEST: u8 = V14;

    fn version(&self) -> u8 {
        self.outcome.version()
    }
}

/// The version of an encoded object. Reads the whole object only if it was written with versioning.
///
/// # Errors
/// As [`decode`].
pub fn version_of(object: &[u8], head: &ObjectHead) -> Result<Version, FormatError> {
    if object.first().is_some_and(|format| *format < V4) {
        return Ok(Version::before_versioning(head.modified));
    }
    Ok(decode::<Object>(object)?.version())
}

/// The storage class of an encoded object. Decodes nothing if the format has no classes, and never decodes the list of parts.
///
/// # Errors
/// As [`decode`].
pub fn class_of(object: &[u8]) -> Result<StorageClass, FormatError> {
    let Some((V14.., body)) = object.split_first() else { return Ok(StorageClass::Standard) };
    let (_, headers): (ObjectHead, ContentHeaders) =
        postcard::from_bytes(body).map_err(|why| FormatError::Body { what: Object::WHAT, why })?;
    Ok(headers.class())
}

/// The persisted form of an inline body: the version, then the bytes as they are.
pub fn encode_body(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + body.len());
    bytes.push(V1);
    bytes.extend_from_slice(body);
    bytes
}

/// Reads an inline body without copying it.
///
/// # Errors
/// [`FormatError`] when the version is not known.
pub fn decode_body(bytes: &bytes::Bytes) -> Result<bytes::Bytes, FormatError> {
    const WHAT: &str = "an inline body";
    match bytes.first() {
        None => Err(FormatError::Empty { what: WHAT }),
        Some(&V1) => Ok(bytes.slice(1..)),
        Some(&found) => Err(FormatError::Version { what: WHAT, found, known: V1 }),
    }
}
